//! The header around a manifest's body, the same for all manifests.
//!
//! ```text
//!   0    8  magic     8  4  format     12  4  body bytes     16  4  crc32c of 0..16 and the body     20  body
//! ```
//! All numbers are little endian. A file is exactly one frame.

use crc32c::{crc32c, crc32c_append};

/// Bytes before the body.
pub(crate) const HEADER_BYTES: usize = 20;

/// A kind of file with this header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame {
    /// The first bytes of the file.
    pub(crate) magic: [u8; 8],
    /// The format that this version writes.
    pub(crate) format: u32,
    /// The oldest format that it reads.
    pub(crate) oldest_format: u32,
    /// For messages: `a manifest`.
    pub(crate) name: &'static str,
}

/// Why a file can't be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FrameError {
    /// The bytes are corrupt, or aren't a file of this kind.
    Damaged(String),
    /// The file is intact, but has a newer format.
    Unsupported(String),
}

impl std::fmt::Display for FrameError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self::Damaged(because) | Self::Unsupported(because)) = self;
        f.write_str(because)
    }
}

impl From<&str> for FrameError {
    fn from(because: &str) -> Self {
        Self::Damaged(because.to_owned())
    }
}

impl Frame {
    /// Adds the header to `body`. `length` is its length, which the caller has checked to fit.
    pub(crate) fn seal(&self, body: &[u8], length: [u8; 4]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
        bytes.extend_from_slice(&[0; HEADER_BYTES]);
        bytes.extend_from_slice(body);
        self.seal_around(&mut bytes, length);
        bytes
    }

    /// Writes the header in place; `bytes` holds space for it, followed by the body.
    pub(crate) fn seal_around(&self, bytes: &mut [u8], length: [u8; 4]) {
        let (header, body) = bytes.split_at_mut(HEADER_BYTES);
        header[..8].copy_from_slice(&self.magic);
        header[8..12].copy_from_slice(&self.format.to_le_bytes());
        header[12..16].copy_from_slice(&length);
        let crc = crc32c_append(crc32c(&header[..16]), body);
        header[16..].copy_from_slice(&crc.to_le_bytes());
    }

    /// Checks a file and returns its body.
    pub(crate) fn open<'b>(&self, bytes: &'b [u8]) -> Result<&'b [u8], FrameError> {
        self.open_any(bytes).map(|(_, body)| body)
    }

    /// Like `open`, but also returns the format.
    pub(crate) fn open_any<'b>(&self, bytes: &'b [u8]) -> Result<(u32, &'b [u8]), FrameError> {
        let Some((header, body)) = bytes.split_at_checked(HEADER_BYTES) else {
            return Err("the manifest header is truncated".into());
        };
        if header[..8] != self.magic {
            return Err(FrameError::Damaged(format!("not {} (wrong magic number)", self.name)));
        }

        let number = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
        if number(12) as usize != body.len() {
            return Err(FrameError::Damaged(format!("the body is {} B long, expected {} B", body.len(), number(12))));
        }
        if crc32c_append(crc32c(&header[..16]), body) != number(16) {
            return Err("checksum mismatch".into());
        }
        if !(self.oldest_format..=self.format).contains(&number(8)) {
            return Err(FrameError::Unsupported(format!("format {} is not supported by this version", number(8))));
        }

        Ok((number(8), body))
    }
}
