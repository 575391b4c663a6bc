//! HMAC signatures of request bodies.

use axum::http::{HeaderMap, HeaderName};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use tiderace_base::error::{Code, Diagnostic, Result};

#[derive(Clone, Debug)]
pub(crate) struct Signature {
    key: hmac::Key,
    pub header: HeaderName,
    /// Checked when the job starts, because a job may be planned without the values of its secrets.
    pub has_empty_secret: bool,
}

impl Signature {
    pub fn new(secret: &str, header: HeaderName) -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), header, has_empty_secret: secret.is_empty() }
    }

    /// The signature that the request claims to have.
    pub fn claimed(&self, headers: &HeaderMap) -> Result<Vec<u8>> {
        let text = headers.get(&self.header).and_then(|value| value.to_str().ok()).ok_or_else(|| self.refusal())?;
        let text = text.strip_prefix("sha256=").unwrap_or(text);
        hex::decode(text).or_else(|_| STANDARD.decode(text)).map_err(|_| self.refusal())
    }

    /// Checks the body as it was sent, in constant time.
    pub fn verify(&self, headers: &HeaderMap, body: &[u8]) -> Result<()> {
        hmac::verify(&self.key, body, &self.claimed(headers)?).map_err(|_| self.refusal())
    }

    fn refusal(&self) -> Diagnostic {
        Diagnostic::new(Code::LoginFailed, format!("the signature in header `{}` is missing or wrong", self.header))
            .hint("send the HMAC-SHA256 of the exact bytes of the body, in hex or Base64")
    }
}
