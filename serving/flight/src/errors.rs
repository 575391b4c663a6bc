//! Diagnostics as gRPC statuses, and back.

use tiderace_base::error::{Class, Code, Diagnostic};
use tonic::Status;

const HINT: &str = "; hint: ";
/// Clients limit the size of headers.
const CHARACTERS_MAX: usize = 600;

pub(crate) fn status(error: Diagnostic) -> Status {
    let code = match (error.code, error.class()) {
        (Code::LoginFailed, _) => tonic::Code::Unauthenticated,
        (Code::PermissionDenied, _) => tonic::Code::PermissionDenied,
        (Code::UnknownView, _) => tonic::Code::NotFound,
        (Code::ClientLimit, _) => tonic::Code::ResourceExhausted,
        (Code::QueryCanceled, _) => tonic::Code::DeadlineExceeded,
        (Code::Unsupported, _) => tonic::Code::Unimplemented,
        (_, Class::User) => tonic::Code::InvalidArgument,
        (_, Class::Retryable) => tonic::Code::Unavailable,
        (_, Class::Fatal) => tonic::Code::Internal,
    };

    let text = format!("{}: {}{}", error.code, error.message, error.hint.map(|hint| format!("{HINT}{hint}")).unwrap_or_default());
    Status::new(code, String::from_iter(text.chars().take(CHARACTERS_MAX)))
}

/// A status without a code of ours comes from the network, or from a proxy.
pub(crate) fn diagnostic(status: &Status) -> Diagnostic {
    let coded = Code::ALL.iter().find_map(|code| Some((*code, status.message().strip_prefix(&format!("{code}: "))?)));
    let (code, text) = coded.unwrap_or((Code::SourceUnavailable, status.message()));
    text.split_once(HINT).map_or_else(|| Diagnostic::new(code, text), |(message, hint)| Diagnostic::new(code, message).hint(hint))
}
