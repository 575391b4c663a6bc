//! A diagnostic with its SQLSTATE.

use std::fmt::Display;

use arrow::error::ArrowError;
use pgwire::error::PgWireError;
use pgwire::messages::response::ErrorResponse;
use tiderace_base::error::{Code, Diagnostic};

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Drivers know this message and its routine, and prepare the statement again.
pub(crate) const OUTDATED_PLAN: &str = "cached plan must not change result type";

#[derive(Debug)]
pub(crate) struct Error {
    pub diagnostic: Diagnostic,
    pub state: &'static str,
    /// The connection closes after it.
    pub is_fatal: bool,
    /// The character of the SQL that it points to, counted from 1.
    pub position: Option<u32>,
}

impl Error {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Diagnostic::new(code, message).into()
    }

    /// A request that doesn't fit the state of the session.
    pub fn request(state: &'static str, message: impl Into<String>) -> Self {
        Self::new(Code::BadRequest, message).state(state)
    }

    pub fn protocol(message: impl Display) -> Self {
        Self::request("08P01", format!("protocol violation: {message}"))
    }

    pub fn unsupported(what: impl Display) -> Self {
        Self::new(Code::Unsupported, format!("{what} is not supported"))
    }

    pub fn limit(message: impl Into<String>, hint: &str) -> Self {
        Self::new(Code::ClientLimit, message).state("54000").hint(hint)
    }

    pub fn state(self, state: &'static str) -> Self {
        Self { state, ..self }
    }

    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { diagnostic: self.diagnostic.hint(hint), ..self }
    }

    pub fn fatal(self) -> Self {
        Self { is_fatal: true, ..self }
    }

    pub fn response(&self) -> ErrorResponse {
        let severity = if self.is_fatal { "FATAL" } else { "ERROR" };
        let message = format!("{}: {}", self.diagnostic.code, self.diagnostic.message);
        let position = self.position.map(|position| position.to_string());
        let fields = [(b'S', severity), (b'V', severity), (b'C', self.state), (b'M', &message)]
            .into_iter()
            .chain(self.diagnostic.hint.as_deref().map(|hint| (b'H', hint)))
            .chain((self.diagnostic.message == OUTDATED_PLAN).then_some((b'R', "RevalidateCachedQuery")))
            .chain(position.as_deref().map(|position| (b'P', position)));

        // A NUL from a row would end the field early.
        ErrorResponse::new(fields.map(|(kind, text)| (kind, text.replace('\0', "\\0"))).collect())
    }
}

impl From<Diagnostic> for Error {
    fn from(diagnostic: Diagnostic) -> Self {
        Self { state: default_state(diagnostic.code), diagnostic, is_fatal: false, position: None }
    }
}

impl From<Error> for Diagnostic {
    fn from(error: Error) -> Self {
        error.diagnostic
    }
}

impl From<ArrowError> for Error {
    fn from(error: ArrowError) -> Self {
        Self::new(Code::InvalidCast, error.to_string())
    }
}

impl From<PgWireError> for Error {
    fn from(error: PgWireError) -> Self {
        Self::protocol(error).fatal()
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::request("08006", format!("connection failed: {error}")).fatal()
    }
}

fn default_state(code: Code) -> &'static str {
    match code {
        Code::Syntax => "42601",
        Code::UnknownTable | Code::UnknownView => "42P01",
        Code::UnknownColumn => "42703",
        Code::UnknownFunction => "42883",
        Code::AmbiguousName => "42702",
        Code::TypeMismatch => "42804",
        Code::UnknownType | Code::UnsupportedSetting => "42704",
        Code::NotGrouped => "42803",
        Code::InvalidArgument => "22023",
        Code::QueryTooLarge => "54001",
        Code::Overflow => "22003",
        Code::DivisionByZero => "22012",
        Code::InvalidCast => "22P02",
        Code::SubqueryRows => "21000",
        Code::LoginFailed => "28P01",
        Code::PermissionDenied => "42501",
        Code::ReadOnly => "25006",
        Code::ClientLimit => "53000",
        Code::QueryCanceled => "57014",
        Code::ViewNotServed => "55000",
        Code::HistoryGone => "72000",
        other => match other as u16 {
            1000..1500 => "42000",
            1500..2000 => "0A000",
            2000..3000 => "22000",
            _ => "XX000",
        },
    }
}
