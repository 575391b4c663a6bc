//! Classifies the errors of the S3 client, and describes them without the response's body: that may quote the request's
//! credentials.

use std::error::Error;

use object_store::client::HttpError;

use super::CheckpointStoreError;
use crate::device::FileName;

/// The client keeps a response's status and body only in its message.
const STATUS_PREFIX: &str = "non-2xx status code: ";

/// Errors that pass, whatever their status, besides the many kinds of throttling.
const TRANSIENT_CODES: &[&str] = &[
    "IncompleteBody",
    "InternalError",
    "NoSuchUpload",
    "RequestLimitExceeded",
    "RequestTimeTooSkewed",
    "RequestTimeout",
    "SlowDown",
];

/// The error of a request about one file.
pub(super) fn of_file(verb: &str, file: &FileName, error: &object_store::Error) -> CheckpointStoreError {
    match error {
        object_store::Error::NotFound { .. } if matches!(error_code(&error.to_string()), None | Some("NoSuchKey")) => {
            CheckpointStoreError::NotFound { file: file.clone() }
        }
        error => of_request(format!("{verb} {file}"), error),
    }
}

/// The error of a request. It is transient only if the same request may succeed without a change of settings.
pub(super) fn of_request(what: String, error: &object_store::Error) -> CheckpointStoreError {
    let text = error.to_string();
    let causes = || std::iter::successors(Some(error as &(dyn Error + 'static)), |cause| (*cause).source());
    let status = text.split_once(STATUS_PREFIX).and_then(|(_, rest)| rest.get(..3)?.parse::<u16>().ok());
    let (because, is_transient) = match (status, error_code(&text)) {
        (_, Some("NoSuchBucket")) => {
            return CheckpointStoreError::Invalid { what, because: "the bucket does not exist".to_owned() };
        }
        (_, Some(code)) if code.contains("Throttl") || TRANSIENT_CODES.contains(&code) => {
            (format!("the service answered {code}"), true)
        }
        (Some(status), code) => {
            let code = code.map(|code| format!(" ({code})")).unwrap_or_default();
            (format!("the service answered with status {status}{code}"), matches!(status, 408 | 409 | 429 | 500 | 502..=599))
        }
        _ if text.contains("redirect without LOCATION") => {
            ("the bucket is in another region; set AWS_REGION to that region".to_owned(), false)
        }
        _ if text.contains("builder error") => {
            ("the endpoint is not a valid https:// URL; for http://, set AWS_ALLOW_HTTP=true".to_owned(), false)
        }
        _ => (causes().last().map_or(text, ToString::to_string), causes().any(<dyn Error>::is::<HttpError>)),
    };
    CheckpointStoreError::Failed { what, because, is_transient }
}

/// The code in an S3 error response.
fn error_code(text: &str) -> Option<&str> {
    let code = text.split_once("<Code>")?.1.split_once("</Code>")?.0;
    code.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.').then_some(code)
}
