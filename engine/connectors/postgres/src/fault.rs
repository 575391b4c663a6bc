//! Server communication errors, classified by whether a retry may help.

use std::sync::Arc;
use std::time::Duration;

use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connection::{self, Cancelled, Classify, Outage, backoff};

use crate::server::Server;

pub const NO_IAM_LOGIN: &str = "Amazon RDS's IAM login is not supported: use a role with a password and without rds_iam";
/// How often a waiting thread checks for cancellation.
pub const TICK: Duration = Duration::from_millis(20);

/// Returns whether the job has ended, which cancels all waits.
pub type Stop = Arc<dyn Fn() -> bool + Send + Sync>;

pub type PgResult<T> = Result<T, Fault>;

#[derive(Debug)]
pub enum Fault {
    /// The network or the server is down.
    Unavailable(String),
    /// The server answered with an error, or is unusable. `state` is the SQLSTATE, or empty.
    Refused { state: String, message: String },
    /// The job can't continue.
    Job(Diagnostic),
    /// It can't continue with the table of this OID. A copy of a database pauses that table.
    OfTable(u32, Box<Diagnostic>),
    /// The copied table of this OID has other columns than when the job was planned.
    Altered(u32),
    /// See [`Stop`].
    Stopped,
}

impl Classify for Fault {
    fn outage(&self) -> Option<Outage<'_>> {
        if let Self::Unavailable(why) = self { Some(Outage::new(why)) } else { None }
    }
}

impl From<Diagnostic> for Fault {
    fn from(error: Diagnostic) -> Self {
        Self::Job(error)
    }
}

impl From<std::io::Error> for Fault {
    fn from(error: std::io::Error) -> Self {
        use std::io::ErrorKind::{InvalidData, InvalidInput};

        let of_tls = error.get_ref().and_then(|inner| inner.downcast_ref::<openssl::ssl::Error>()?.ssl_error());
        if let Some(stack) = of_tls {
            Self::refused(format!("TLS failed: {}", crate::tls::reason(stack)))
        } else if matches!(error.kind(), InvalidData | InvalidInput) {
            // SCRAM reports a peer that it doesn't trust in this way.
            Self::refused(error)
        } else {
            Self::Unavailable(error.to_string())
        }
    }
}

impl Fault {
    pub fn refused(why: impl ToString) -> Self {
        Self::Refused { state: String::new(), message: why.to_string() }
    }

    #[cold]
    pub fn protocol() -> Self {
        Self::refused("the response violates the PostgreSQL protocol")
    }

    /// Parses the body of an `ErrorResponse`.
    pub fn of_server(body: &[u8]) -> Self {
        let field = |tag: u8| {
            let found = body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[tag]));
            String::from_utf8_lossy(found.unwrap_or_default()).into_owned()
        };

        let state = field(b'C');
        let mut message = field(b'M');
        if state.starts_with("22") {
            // A data exception quotes the value, and rows stay out of logs.
            let quotes = ['"', '«', '»'];
            if let (Some((before, _)), Some((_, after))) = (message.split_once(quotes), message.rsplit_once(quotes)) {
                message = format!("{before}…{after}");
            }
        }

        // Connections, deadlocks, resources, shutdowns and cancels, timeouts, a primary that has become a standby.
        let transient = ["080", "40", "53100", "53200", "53300", "57P", "57014", "25P03", "25P04", "25006", "55P03"];

        // PgBouncer reports all its errors as protocol violations, without the source file that PostgreSQL always names.
        let is_of_pooler = state == "08P01" && field(b'F').is_empty();
        let is_bad_login = ["authentication failed", "no such ", "not allowed"].iter().any(|part| message.contains(part));
        if transient.iter().any(|class| state.starts_with(class)) || is_of_pooler && !is_bad_login {
            Self::Unavailable(message)
        } else {
            Self::Refused { state, message }
        }
    }

    pub fn has_state(&self, wanted: &str) -> bool {
        matches!(self, Self::Refused { state, .. } if state == wanted)
    }

    /// Converts to a diagnostic; `unavailable` is the code for a server that cannot be reached.
    pub fn diagnose(self, server: &Server, unavailable: Code) -> Diagnostic {
        match self {
            Self::Unavailable(why) => Diagnostic::new(unavailable, format!("{server} is unavailable: {why}")).of_outage(),
            Self::Refused { state, message } if state.is_empty() => {
                Diagnostic::new(Code::DatabaseRefused, format!("cannot use {server}: {message}"))
            }
            Self::Refused { state, message } => {
                // Amazon RDS checks the tokens of a role with rds_iam by PAM.
                let hint = message.contains("PAM authentication failed").then(|| format!("check the password; {NO_IAM_LOGIN}"));
                let message = format!("{server} returned an error: {message} (SQLSTATE {state})");
                Diagnostic { hint, ..Diagnostic::new(Code::DatabaseRefused, message) }
            }
            Self::Job(error) => error,
            Self::OfTable(_, error) => *error,
            Self::Altered(oid) => Diagnostic::new(Code::CapturedTableChanged, format!("table {oid} of {server} was altered")),
            Self::Stopped => Diagnostic::new(unavailable, format!("the job ended while waiting for {server}")),
        }
    }
}

/// Waits before attempt number `failures + 1`.
pub fn pause(failures: u32, stop: &Stop) -> PgResult<()> {
    connection::pause(backoff(failures.into()), &**stop).map_err(|Cancelled| Fault::Stopped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outages_behind_a_pooler_and_timeouts_are_retried() {
        let is_retried = |fields: &str| matches!(Fault::of_server(fields.replace('|', "\0").as_bytes()), Fault::Unavailable(_));
        for fields in ["C08P01|Mserver conn crashed?", "C08P01|Mquery_wait_timeout", "C57014|Fpostgres.c", "C25P04|Fpostgres.c"] {
            assert!(is_retried(fields), "{fields}");
        }
        for fields in ["C08P01|Minvalid message format|Fpqformat.c", "C08P01|MSASL authentication failed", "C42501|Faclchk.c"] {
            assert!(!is_retried(fields), "{fields}");
        }
    }
}
