//! Errors of the server and the driver, classified by whether a retry may help.

use mongodb::Namespace;
use mongodb::error::{Error, ErrorKind, RESUMABLE_CHANGE_STREAM_ERROR, RETRYABLE_ERROR, SYSTEM_OVERLOADED_ERROR};
use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connection::Cancelled;

use super::server::Server;

pub const START_OVER: &str =
    "take a new snapshot with `tiderace resync`, or start the job without its checkpoints and write to new targets";

/// The server's codes for network errors, elections, shutdowns, timeouts, and killed operations and cursors.
const TRANSIENT: &[i32] =
    &[6, 7, 24, 43, 50, 89, 91, 94, 133, 134, 136, 175, 189, 211, 237, 262, 9001, 10107, 11600, 11601, 11602, 13435, 13436];
const UNAUTHORIZED: i32 = 13;
const SNAPSHOT_TOO_OLD: i32 = 239;
const SNAPSHOT_UNAVAILABLE: i32 = 246;
const RESUME_TOKEN_NOT_FOUND: i32 = 280;
const HISTORY_LOST: i32 = 286;

pub type Attempt<T> = Result<T, Fault>;

#[derive(Debug)]
pub enum Fault {
    Unavailable(String),
    /// The server can no longer read at the requested time.
    SnapshotExpired,
    OplogLost,
    Denied(String),
    Refused(String),
    /// The job can't continue.
    Job(Diagnostic),
    /// The job has ended.
    Cancelled,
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

impl From<mongodb::bson::error::Error> for Fault {
    fn from(error: mongodb::bson::error::Error) -> Self {
        Self::Refused(format!("invalid reply: {error}"))
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        let labels = [RESUMABLE_CHANGE_STREAM_ERROR, RETRYABLE_ERROR, SYSTEM_OVERLOADED_ERROR];
        let is_retryable = labels.iter().any(|label| error.contains_label(label));
        match &*error.kind {
            ErrorKind::Command(failure) => match failure.code {
                SNAPSHOT_TOO_OLD | SNAPSHOT_UNAVAILABLE => Self::SnapshotExpired,
                RESUME_TOKEN_NOT_FOUND | HISTORY_LOST => Self::OplogLost,
                UNAUTHORIZED => Self::Denied("the user is not authorized".into()),
                code if is_retryable || TRANSIENT.contains(&code) => Self::Unavailable(failure.code_name.clone()),
                code => Self::Refused(format!("{} (error {code})", without_documents(&failure.message))),
            },
            ErrorKind::Authentication { message, .. } => Self::Denied(message.clone()),
            ErrorKind::ServerSelection { message, .. } | ErrorKind::ConnectionPoolCleared { message, .. } => {
                Self::Unavailable(cause(message).to_owned())
            }
            ErrorKind::InvalidTlsConfig { message, .. } => Self::Refused(format!("cannot load the TLS files: {message}")),
            kind @ (ErrorKind::Io(_) | ErrorKind::DnsResolve { .. }) => Self::Unavailable(kind.to_string()),
            kind => Self::Refused(kind.to_string()),
        }
    }
}

/// The server quotes commands and documents, and rows stay out of logs.
fn without_documents(message: &str) -> &str {
    message.split_once('{').map_or(message, |(before, _)| before).trim_end()
}

/// Finds the first member's error in the driver's description of the whole replica set.
fn cause(message: &str) -> &str {
    match message.split_once("Kind: ") {
        Some((_, error)) => error.split_once(", labels:").map_or(error, |(kind, _)| kind),
        None => "no suitable member of the replica set answers",
    }
}

impl Fault {
    pub fn diagnose(self, server: &Server, namespace: &Namespace) -> Diagnostic {
        let unreadable = |code, why: &str| Diagnostic::new(code, format!("cannot read '{namespace}' from {server}: {why}"));
        match self {
            Self::Unavailable(why) if why.contains("certificate verify failed") => {
                unreadable(Code::DatabaseRefused, "the server's certificate is not trusted, or is for another host")
                    .hint("name its CA with tlsCAFile in 'connection.options', and use a host name that it lists")
            }
            Self::Unavailable(why) => unreadable(Code::SourceUnavailable, &why)
                .hint("check 'hosts', and tls and replicaSet in 'connection.options'")
                .of_outage(),
            Self::SnapshotExpired => unreadable(Code::SourceUnavailable, "the snapshot has expired"),
            Self::OplogLost => unreadable(Code::ChangesGone, "the oplog no longer has the job's position")
                .hint(format!("keep the oplog longer with replSetResizeOplog; {START_OVER}")),
            Self::Denied(why) => unreadable(Code::DatabaseRefused, &why).hint(format!(
                "check 'username', 'password', and authSource in 'connection.options'; the user needs the role `read` on '{}'",
                namespace.db
            )),
            Self::Refused(why) => unreadable(Code::DatabaseRefused, &why),
            Self::Job(error) => error,
            Self::Cancelled => unreadable(Code::SourceUnavailable, "the job has ended"),
        }
    }
}
