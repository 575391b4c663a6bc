//! The error responses of the endpoint.

use axum::http::StatusCode;
use tiderace_access::HttpError;
use tiderace_base::error::record::with_values;
use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connect::Rejected;

use crate::options::LOG_SIZE;
use crate::queue::Refusal;
use crate::record::BODY_BYTES_MAX;

const RETRY: &str = "nothing was stored; send the request again";
/// Where the messages of decoders go on to advice about the job, which a client cannot follow.
const ADVICE_ON_JOBS: &str = ": in a new job";

pub(super) fn error(status: StatusCode, code: Code, message: impl Into<String>, hint: &str) -> HttpError {
    HttpError::new(status, Diagnostic::new(code, message).hint(hint))
}

pub(super) fn refused(table: &str, refusal: Refusal) -> HttpError {
    match refusal {
        Refusal::NotRunning => {
            let message = format!("table `{table}` cannot accept rows while the job is starting or stopping");
            Diagnostic::new(Code::IngestUnavailable, message).hint(RETRY).into()
        }
        Refusal::JobBehind => busy(format!("table `{table}` receives rows faster than the job processes them")),
        Refusal::VolumeFull => {
            busy(format!("the log of table `{table}` has half of its volume's space, until the next checkpoint"))
        }
        Refusal::LogFull => busy(format!("the log of table `{table}` has reached '{LOG_SIZE}', until the next checkpoint")),
        Refusal::KeyReused => {
            let message = format!("table `{table}` has accepted another body with this idempotency key");
            error(StatusCode::UNPROCESSABLE_ENTITY, Code::DuplicateKey, message, "use a new key for new rows")
        }
    }
}

pub(super) fn busy(message: impl Into<String>) -> HttpError {
    error(StatusCode::TOO_MANY_REQUESTS, Code::IngestUnavailable, message, RETRY).retry_after(1)
}

pub(super) fn unconfirmed(table: &str) -> HttpError {
    Diagnostic::new(Code::IngestUnavailable, format!("table `{table}` could not confirm that the rows are on disk"))
        .hint("they may have been stored; send the request again with the same idempotency key")
        .into()
}

pub(super) fn unknown_table(table: &str) -> HttpError {
    let hint = "check the name, which is case-sensitive; a table accepts rows only if a query reads it";
    error(StatusCode::NOT_FOUND, Code::UnknownTable, format!("the job reads no webhook table `{table}`"), hint)
}

pub(super) fn too_large() -> HttpError {
    let message = format!("the body is larger than {} MiB, as sent or uncompressed", BODY_BYTES_MAX >> 20);
    error(StatusCode::PAYLOAD_TOO_LARGE, Code::ClientLimit, message, "send the rows in several requests")
}

pub(super) fn bad_body(message: impl Into<String>, code: Code) -> HttpError {
    error(StatusCode::BAD_REQUEST, code, message, "nothing was stored; correct the request and send it again")
}

pub(super) fn no_line_end(table: &str) -> HttpError {
    let message = format!("table `{table}` expects rows after the first line, but the body has no line end");
    let hint = "nothing was stored; with curl, use --data-binary @FILE, because -d removes line ends";
    error(StatusCode::BAD_REQUEST, Code::BadRecord, message, hint)
}

/// The message may quote the record, because it goes only to the client that sent it.
pub(super) fn bad_record(table: &str, bad: &Rejected) -> HttpError {
    let line = bad.position.unwrap_or(1);
    let end = bad.message.find(ADVICE_ON_JOBS).unwrap_or(bad.message.len());
    bad_body(format!("table `{table}`, line {line}: {}", with_values(&bad.message[..end])), bad.code).with("line", line)
}
