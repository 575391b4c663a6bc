//! Errors of the server and the network, classified by whether a retry may help.

use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connection::{Cancelled, Classify, Outage};

use super::{Cursor, Server};

pub const START_OVER: &str =
    "take a new snapshot with `tiderace resync`, or start the job without its checkpoints and write to new targets";

/// Too many connections, shutdowns, lock timeouts, deadlocks, killed queries, a table that was rebuilt, and a server that is
/// read-only.
const TRANSIENT: &[u64] =
    &[1040, 1053, 1152, 1158, 1159, 1160, 1161, 1203, 1205, 1213, 1290, 1317, 1412, 1836, 3024, 3032, 3101, 4031];
const LOG_UNREADABLE: u64 = 1236;
const DENIED: &[u64] = &[1044, 1045, 1130, 1142, 1143, 1227];

pub type Attempt<T> = Result<T, Fault>;

#[derive(Debug)]
pub enum Fault {
    Unavailable(String),
    /// The server can't send its log, perhaps only for now.
    LogUnreadable(String),
    Denied(String),
    Refused(String),
    /// The server has sent something that can't be parsed; says what.
    Malformed(&'static str),
    /// The job can't continue.
    Job(Diagnostic),
    /// The job has ended.
    Cancelled,
}

impl Classify for Fault {
    fn outage(&self) -> Option<Outage<'_>> {
        if let Self::Unavailable(why) = self { Some(Outage::new(why)) } else { None }
    }
}

impl From<Cancelled> for Fault {
    fn from(_: Cancelled) -> Self {
        Self::Cancelled
    }
}

impl From<Diagnostic> for Fault {
    fn from(error: Diagnostic) -> Self {
        Self::Job(error)
    }
}

impl From<std::io::Error> for Fault {
    fn from(error: std::io::Error) -> Self {
        let is_closed = error.kind() == std::io::ErrorKind::UnexpectedEof;
        Self::Unavailable(if is_closed { "it has closed the connection".to_owned() } else { error.to_string() })
    }
}

impl Fault {
    /// Parses an error packet after its first byte.
    pub(super) fn of_server(mut packet: Cursor<'_>) -> Self {
        let code = packet.little(2).unwrap_or(0);
        let message = packet.0.strip_prefix(b"#").and_then(|rest| rest.get(5..)).unwrap_or(packet.0);
        let why = format!("{} (error {code})", String::from_utf8_lossy(message));
        match code {
            LOG_UNREADABLE => Self::LogUnreadable(why),
            _ if TRANSIENT.contains(&code) => Self::Unavailable(why),
            _ if DENIED.contains(&code) => Self::Denied(why),
            _ => Self::Refused(why),
        }
    }

    /// Whether the server has refused a statement with one of these error numbers.
    pub fn has_number(&self, numbers: &[u64]) -> bool {
        let (Self::Refused(why) | Self::Denied(why)) = self else { return false };
        let number = why.rsplit_once("(error ").and_then(|(_, rest)| rest.trim_end_matches(')').parse().ok());
        number.is_some_and(|number| numbers.contains(&number))
    }

    /// The error of a source.
    pub fn diagnose(self, server: &Server) -> Diagnostic {
        self.explain(server, "read from", Code::SourceUnavailable, "SELECT")
    }

    pub fn diagnose_sink(self, server: &Server) -> Diagnostic {
        self.explain(server, "write to", Code::SinkUnavailable, "SELECT, INSERT, UPDATE and DELETE")
    }

    fn explain(self, server: &Server, action: &str, unavailable: Code, privileges: &str) -> Diagnostic {
        let failed = |code, why: &str| Diagnostic::new(code, format!("cannot {action} {server}: {why}"));
        let (address, for_log) = match server.has_url {
            true => ("'url'", ""),
            false => ("'hostname' and 'port'", ", and REPLICATION SLAVE and REPLICATION CLIENT"),
        };
        match self {
            Self::Unavailable(why) => failed(unavailable, &why).hint(format!("check {address}")).of_outage(),
            Self::Denied(why) => failed(Code::DatabaseRefused, &why)
                .hint(format!("check 'username' and 'password'; the user needs {privileges} on the table{for_log}")),
            Self::LogUnreadable(why) => failed(Code::ChangesGone, &why).hint(format!("try a replica; {START_OVER}")),
            Self::Refused(why) => failed(Code::DatabaseRefused, &why),
            Self::Malformed(what) => failed(Code::DatabaseRefused, &format!("it has sent an invalid {what}")),
            Self::Job(error) => error,
            Self::Cancelled => failed(unavailable, "the job has ended"),
        }
    }
}
