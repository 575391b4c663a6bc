//! Errors, classified by whether a retry may help.

use std::io;

use redis::ServerError;
use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connection::{Classify, Outage};

use super::Server;

/// The maximum length of a server's message that is repeated.
const MESSAGE_CHARS_MAX: usize = 200;
/// Errors that end without a change to the job: a restart, a script, a failover, a full disk or full memory.
const TRANSIENT: &[&str] =
    &["LOADING", "BUSY", "TRYAGAIN", "MASTERDOWN", "READONLY", "UNBLOCKED", "NOREPLICAS", "MISCONF", "OOM"];

pub(crate) type Attempt<T> = Result<T, Fault>;

#[derive(Debug)]
pub(crate) enum Fault {
    /// A retry may help.
    Unavailable(String),
    /// The server rejects the job, or is unusable.
    Refused { why: String, hint: &'static str },
    /// The job can't continue.
    Job(Diagnostic),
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

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(cause) => Self::tls(cause),
            None if error.kind() == io::ErrorKind::UnexpectedEof => Self::closed(),
            None => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<ServerError> for Fault {
    fn from(error: ServerError) -> Self {
        let full = format!("{} {}", error.code(), error.details().unwrap_or_default());
        // An unknown command's arguments are quoted, and may be a password or a row.
        let message = full.split(", with args").next().unwrap_or_default();

        // EXEC wraps the error that would have stopped one of its commands.
        let message = message.strip_prefix("EXECABORT Transaction discarded because of: ").unwrap_or(message);
        let why: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
        let hint = match message.split(' ').next().unwrap_or_default() {
            code if TRANSIENT.contains(&code) || message.contains("max number of clients") => return Self::Unavailable(why),
            "MOVED" | "ASK" | "CROSSSLOT" | "CLUSTERDOWN" => return Self::cluster(),
            "NOAUTH" => return Self::refused("it requires a login", "set 'password', or 'sentinel.password' for a Sentinel"),
            "WRONGPASS" => "check the user name and the password",
            "NOPERM" => "allow the user this command and the table's keys; a sink also needs the keys ~__tiderace:*",
            _ => "check the table's options and the server's configuration",
        };
        Self::Refused { why, hint }
    }
}

impl Fault {
    pub(crate) fn refused(why: impl Into<String>, hint: &'static str) -> Self {
        Self::Refused { why: why.into(), hint }
    }

    pub(crate) fn protocol() -> Self {
        Self::refused("the response violates the Redis protocol", "check the port, and use rediss:// if the server requires TLS")
    }

    pub(super) fn closed() -> Self {
        Self::Unavailable("the server closed the connection".to_owned())
    }

    pub(super) fn cluster() -> Self {
        Self::refused("Redis Cluster is not supported", "use a server without cluster mode, alone or with Sentinel")
    }

    pub(super) fn tls(cause: impl std::fmt::Display) -> Self {
        Self::refused(format!("TLS failed: {cause}"), "check the host name, 'ssl.ca', 'ssl.certificate' and 'ssl.private-key'")
    }

    /// `unavailable` is the code for a server that cannot be reached.
    pub(crate) fn diagnose(self, server: &Server, unavailable: Code) -> Diagnostic {
        match self {
            Self::Unavailable(why) => Diagnostic::new(unavailable, format!("{server} is unavailable: {why}"))
                .hint("check the server and 'url', which begins with rediss:// only if the server uses TLS")
                .of_outage(),
            Self::Refused { why, hint } => {
                Diagnostic::new(Code::DatabaseRefused, format!("cannot use {server}: {why}")).hint(hint)
            }
            Self::Job(error) => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(reply: &str) -> Fault {
        let value = redis::parse_redis_value(format!("-{reply}\r\n").as_bytes()).expect("a complete reply");
        crate::client::checked(value).expect_err("an error reply")
    }

    #[test]
    fn transient_errors_are_retried_and_arguments_are_not_repeated() {
        for reply in
            ["LOADING x", "BUSY x", "EXECABORT Transaction discarded because of: OOM x", "ERR max number of clients reached"]
        {
            assert!(matches!(fault(reply), Fault::Unavailable(_)), "{reply}");
        }
        let unknown = fault("ERR unknown command 'AUTH', with args beginning with: 'hunter2'");
        assert!(matches!(unknown, Fault::Refused { why, .. } if why == "ERR unknown command 'AUTH'"));
    }
}
