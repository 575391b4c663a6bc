//! Why a request failed. A response's body is never quoted: it may repeat the request's credentials.

use object_store::Error::{InvalidPath, NotFound, Precondition};
use object_store::client::HttpError;
use reqwest::StatusCode;

use crate::http::causes;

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
/// Azure sends these with status 409, which otherwise passes.
const PERMANENT_CONFLICTS: &[&str] =
    &["BlobArchived", "BlobImmutableDueToLegalHold", "BlobImmutableDueToPolicy", "InvalidBlobType", "SnapshotsPresent"];
/// Starts the error codes of Microsoft Entra ID.
const ENTRA: &str = "AADSTS";
/// Stands for an error code where the metadata server refuses a token.
pub(super) const NO_TOKEN: &str = "NoTokenFromMetadataServer";

/// What a caller can do about a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The same request may succeed later.
    Transient,
    /// The credentials are wrong, or lack a permission.
    Denied,
    /// The bucket is in another region.
    WrongRegion,
    /// The bucket does not exist.
    NoBucket,
    /// The object does not exist.
    NoObject,
    /// A multipart upload was aborted, or is complete already.
    NoUpload,
    /// The object is no longer the one that was listed.
    Replaced,
    /// The client cannot represent a key.
    InvalidKey,
    /// Any other permanent failure.
    Other,
}

/// What is known about a failed request.
#[derive(Debug)]
#[non_exhaustive]
pub struct Failure {
    /// What to do about it.
    pub kind: Kind,
    /// The response's HTTP status.
    pub status: Option<u16>,
    /// The service's error code.
    pub code: Option<String>,
    /// The innermost error, if there is neither a status nor a code.
    pub cause: String,
}

impl From<&object_store::Error> for Failure {
    fn from(error: &object_store::Error) -> Self {
        // The library exposes a response's status and body only in its message.
        let text = error.to_string();
        let after = |mark: &str| text.split_once(mark)?.1.split(|c: char| !c.is_ascii_alphanumeric() && c != '.').next();
        let status = after("status code: ").and_then(|digits| digits.parse::<u16>().ok());
        let entra = after(&format!("\"{ENTRA}")).map(|number| format!("{ENTRA}{number}"));
        let code = after("<Code>").or(entra.as_deref());

        let kind = match (error, status, code) {
            (InvalidPath { .. }, ..) => Kind::InvalidKey,
            (.., Some("NoSuchBucket" | "ContainerNotFound")) => Kind::NoBucket,
            (.., Some("NoSuchUpload" | "InvalidBlockList")) => Kind::NoUpload,
            (.., Some("PublicAccessNotPermitted")) => Kind::Denied,
            (.., Some(code)) if PERMANENT_CONFLICTS.contains(&code) => Kind::Other,
            (.., Some(code)) if code.contains("Throttl") || TRANSIENT_CODES.contains(&code) => Kind::Transient,
            (NotFound { .. }, ..) => Kind::NoObject,
            (Precondition { .. }, ..) | (_, Some(416), _) => Kind::Replaced,
            (_, Some(408 | 409 | 429 | 500 | 502..), _) => Kind::Transient,
            (.., Some("AuthorizationHeaderMalformed" | "IllegalLocationConstraintException")) => Kind::WrongRegion,
            (.., Some("ExpiredToken" | "InvalidToken" | NO_TOKEN)) | (_, Some(401 | 403), _) => Kind::Denied,
            _ if entra.is_some() => Kind::Denied,
            _ if text.contains("redirect without LOCATION") => Kind::WrongRegion,
            _ if causes(error).any(<dyn std::error::Error>::is::<HttpError>) => Kind::Transient,
            _ => Kind::Other,
        };

        let cause = causes(error).last().filter(|_| status.is_none() && code.is_none());
        Self { kind, status, code: code.map(str::to_owned), cause: cause.map(ToString::to_string).unwrap_or_default() }
    }
}

/// The error of one of our own requests, worded as the library's are.
pub(super) fn refusal(status: StatusCode, code: Option<&str>) -> object_store::Error {
    other(format!("status code: {status}{}", code.map(|code| format!(" <Code>{code}</Code>")).unwrap_or_default()))
}

pub(super) fn other(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic { store: "object store", source: source.into() }
}
