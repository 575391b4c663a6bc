//! Signatures of requests: an HMAC of the body, or whatever a SQL condition accepts.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryArray, RecordBatch, StringViewArray, TimestampMicrosecondArray};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use axum::http::{HeaderMap, HeaderName};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::types::timestamp_ltz;
use tiderace_connect::connect::ScanHints;

use crate::metadata::{as_map, joined_headers};
use crate::now_us;
use crate::record::Headers;

#[derive(Clone)]
pub(crate) struct Signature {
    /// Empty if the job is planned without the values of its secrets.
    pub secret: String,
    pub header: HeaderName,
    pub has_check: bool,
}

impl Signature {
    /// Refuses a request before its body is read, if that cannot make it right.
    pub fn check_headers(&self, headers: &HeaderMap) -> Result<()> {
        self.require(if self.has_check { headers.contains_key(&self.header) } else { self.claimed(headers).is_some() })
    }

    /// Checks the body as it was sent.
    pub fn verify(&self, hints: &ScanHints, headers: &HeaderMap, body: &[u8]) -> Result<()> {
        if self.has_check {
            let check = hints.condition.as_ref().ok_or_else(|| Diagnostic::internal("the check of signatures is not planned"))?;
            let row = check_row(&joined_headers(headers, |_| true), body, &self.secret).map_err(Diagnostic::internal)?;
            // The text of an error could show the secret.
            let passed = check.evaluate(&row).and_then(|passed| passed.into_array(1));
            return self.require(passed.is_ok_and(|passed| passed.as_boolean().true_count() == 1));
        }

        let key = hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes());
        self.require(self.claimed(headers).is_some_and(|claimed| hmac::verify(&key, body, &claimed).is_ok()))
    }

    fn claimed(&self, headers: &HeaderMap) -> Option<Vec<u8>> {
        let text = headers.get(&self.header)?.to_str().ok()?;
        let text = text.strip_prefix("sha256=").unwrap_or(text);
        hex::decode(text).or_else(|_| STANDARD.decode(text)).ok()
    }

    fn require(&self, is_right: bool) -> Result<()> {
        if is_right {
            return Ok(());
        }

        let hint = match self.has_check {
            true => "sign the request as the table's 'signature.check' requires",
            false => "send the HMAC-SHA256 of the exact bytes of the body, in hex or Base64",
        };

        Err(Diagnostic::new(Code::LoginFailed, format!("the signature in header `{}` is missing or wrong", self.header))
            .hint(hint))
    }
}

impl fmt::Debug for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signature").field("header", &self.header).finish_non_exhaustive()
    }
}

pub(crate) fn check_columns() -> SchemaRef {
    check_row(&Headers::new(), &[], "").expect("each column has one row").schema()
}

fn check_row(headers: &Headers, body: &[u8], secret: &str) -> Result<RecordBatch, ArrowError> {
    // `concat` would skip a NULL, and so accept any such body with the signature of an empty one.
    let text = String::from_utf8_lossy(body);
    let columns: [(_, ArrayRef); 5] = [
        ("headers", Arc::new(as_map(headers)?)),
        ("body", Arc::new(StringViewArray::from(vec![&*text]))),
        ("body_bytes", Arc::new(BinaryArray::from(vec![body]))),
        ("secret", Arc::new(StringViewArray::from(vec![secret]))),
        ("received", Arc::new(TimestampMicrosecondArray::from_value(now_us(), 1).with_data_type(timestamp_ltz()))),
    ];
    RecordBatch::try_from_iter(columns)
}
