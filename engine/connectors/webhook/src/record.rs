//! An accepted request as it is stored: a line of JSON, then the uncompressed body.

use std::collections::BTreeMap;

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

/// The largest body, both as sent and uncompressed.
pub(crate) const BODY_BYTES_MAX: usize = 4 << 20;
/// An allowance for a record's receipt and framing.
const OVERHEAD_BYTES: usize = 256;

/// HTTP headers by their lower-case names.
pub(crate) type Headers = BTreeMap<String, String>;

/// What is needed to answer a request, and its repeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    /// The request's place in the order of its table, over all logs. A crash may leave gaps.
    pub sequence: u64,
    pub time_us: i64,
    pub rows: usize,
    pub rejected: usize,
    pub key: Option<Key>,
}

/// Hashes of an idempotency key, and of the body that it came with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Key {
    pub name: [u64; 2],
    pub body: u64,
}

impl Key {
    /// Each role has its own keys.
    pub fn new(role: &str, key: &[u8], body: &[u8]) -> Self {
        let hash = digest(&SHA256, &[role.as_bytes(), b"\0", key].concat());
        let (words, _) = hash.as_ref().as_chunks();
        Self { name: [words[0], words[1]].map(u64::from_le_bytes), body: XxHash3_64::oneshot(body) }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct RequestRecord {
    pub receipt: Receipt,
    pub headers: Headers,
    #[serde(skip)]
    pub body: Bytes,
}

impl RequestRecord {
    /// What it counts towards the size of the log.
    pub fn charged_bytes(&self) -> usize {
        OVERHEAD_BYTES + header_bytes(&self.headers) + self.body.len()
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.charged_bytes());
        serde_json::to_writer(&mut bytes, self).expect("numbers and strings are valid JSON");
        bytes.push(b'\n');
        bytes.extend_from_slice(&self.body);
        bytes
    }

    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let end = bytes.iter().position(|byte| *byte == b'\n')?;
        Some(Self { body: bytes.slice(end + 1..), ..serde_json::from_slice(&bytes[..end]).ok()? })
    }
}

pub(crate) fn header_bytes(headers: &Headers) -> usize {
    headers.iter().map(|(name, value)| name.len() + value.len()).sum()
}
