//! Why a request failed. A response's body is never quoted: it may repeat the request's credentials.

use std::error::Error;
use std::io;

use object_store::client::HttpError;

use crate::error::{Code, Diagnostic};

/// Errors that pass, whatever their status, besides the many kinds of throttling.
const TRANSIENT_CODES: &[&str] = &[
    "IDPCommunicationError",
    "IncompleteBody",
    "InternalError",
    "RequestLimitExceeded",
    "RequestTimeTooSkewed",
    "RequestTimeout",
    "SlowDown",
    "TooManyRequestsException",
];

/// What a caller can do about a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The same request may succeed later.
    Transient,
    Denied,
    WrongRegion,
    NoBucket,
    NoObject,
    /// A multipart upload was aborted, or is complete already.
    NoUpload,
    /// The object is no longer the one that was listed.
    Replaced,
    InvalidKey,
    Other,
}

/// A failed request.
#[derive(Debug)]
pub struct Failure {
    pub kind: Kind,
    pub error: Diagnostic,
}

impl Failure {
    /// `action` completes "cannot …". `unavailable` is the code unless the kind has its own.
    pub(super) fn new(kind: Kind, unavailable: Code, action: &str, reason: &str) -> Self {
        let code = if matches!(kind, Kind::NoBucket | Kind::NoObject) { Code::PathNotFound } else { unavailable };
        let hint = match kind {
            Kind::Transient | Kind::Other => "check the service, and 's3.endpoint' or AWS_ENDPOINT_URL",
            Kind::Denied => "check the credentials, and their permissions on this path",
            Kind::WrongRegion => "set 's3.region' or AWS_REGION to the bucket's region",
            Kind::NoBucket => "create the bucket, or correct the path or 's3.endpoint'",
            Kind::NoObject => "restore the object and resume; do not remove objects before they are read",
            Kind::NoUpload => "check for a rule or a program that aborts the bucket's multipart uploads",
            Kind::Replaced => "run the job again; give each new object a key of its own",
            Kind::InvalidKey => {
                "rename the object: keys with '//', a folder '.' or '..', or a control character are not supported"
            }
        };
        Self { kind, error: Diagnostic::new(code, format!("cannot {action}: {reason}")).hint(hint) }
    }
}

impl From<Failure> for Diagnostic {
    fn from(failure: Failure) -> Self {
        failure.error
    }
}

/// The failed request behind an I/O error. It says nothing about the content, so it must never count as a damaged file.
pub fn failure_in(error: &io::Error) -> Option<Diagnostic> {
    error.get_ref()?.downcast_ref().cloned()
}

/// The kind of an error, and its reason for a message.
pub(super) fn classify(error: &object_store::Error) -> (Kind, String) {
    use object_store::Error::{InvalidPath, NotFound, Precondition};
    // The library exposes a response's status and body only in its message.
    let text = error.to_string();
    let after = |mark: &str| text.split_once(mark)?.1.split(|c: char| !c.is_ascii_alphanumeric() && c != '.').next();
    let (status, code) = (after("status code: ").and_then(|digits| digits.parse::<u16>().ok()), after("<Code>"));
    let kind = match (error, status, code) {
        (InvalidPath { source }, ..) => return (Kind::InvalidKey, source.to_string().replace(char::is_control, "?")),
        (.., Some("NoSuchBucket")) => return (Kind::NoBucket, "the bucket does not exist".to_owned()),
        (.., Some("NoSuchUpload")) => Kind::NoUpload,
        (NotFound { .. }, ..) => return (Kind::NoObject, "the object does not exist".to_owned()),
        (Precondition { .. }, ..) | (_, Some(416), _) => {
            return (Kind::Replaced, "the object was replaced after it was listed".to_owned());
        }
        (.., Some(code)) if code.contains("Throttl") || TRANSIENT_CODES.contains(&code) => Kind::Transient,
        (_, Some(408 | 409 | 429 | 500 | 502..), _) => Kind::Transient,
        (.., Some("AuthorizationHeaderMalformed" | "IllegalLocationConstraintException")) => Kind::WrongRegion,
        (.., Some("ExpiredToken" | "InvalidToken")) | (_, Some(401 | 403), _) => Kind::Denied,
        (_, None, None) => return without_response(error),
        _ => Kind::Other,
    };
    let answer: Vec<String> = status.iter().map(u16::to_string).chain(code.map(str::to_owned)).collect();
    (kind, format!("the service answered {}", answer.join(" ")))
}

fn without_response(error: &(dyn Error + 'static)) -> (Kind, String) {
    let (mut cause, mut kind) = (error, Kind::Other);
    while let Some(next) = cause.source() {
        cause = next;
        if cause.is::<HttpError>() {
            kind = Kind::Transient;
        }
    }
    match cause.to_string() {
        text if text.contains("redirect without LOCATION") => (Kind::WrongRegion, "the bucket is in another region".to_owned()),
        text => (kind, text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_pass_are_known_by_their_code() {
        for (status, code, kind) in [
            (400, "KMS.ThrottlingException", Kind::Transient),
            (400, "IncompleteBody", Kind::Transient),
            (403, "RequestTimeTooSkewed", Kind::Transient),
            (400, "InvalidArgument", Kind::Other),
            (403, "AccessDenied", Kind::Denied),
        ] {
            let source = format!("non-2xx status code: {status} Error: <Code>{code}</Code>").into();
            assert_eq!(classify(&object_store::Error::Generic { store: "S3", source }).0, kind, "{code}");
        }
    }
}
