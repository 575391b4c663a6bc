//! Compressed files: gzip of any number of members, zstd of any number of frames.

use std::io::{self, BufRead, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flate2::bufread::GzDecoder;

/// How a file is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// Uncompressed.
    None,
    /// gzip
    Gzip,
    /// Zstandard
    Zstd,
}

/// The values of the `compression` option.
pub const WORDS: &[&str] = &["auto", "none", "gzip", "zstd"];

impl Compression {
    /// Parses one of [`WORDS`]; `None` for `auto`.
    pub fn from_word(word: &str) -> Option<Self> {
        match word {
            "none" => Some(Self::None),
            "gzip" => Some(Self::Gzip),
            "zstd" => Some(Self::Zstd),
            _ => None,
        }
    }

    /// Detects the compression from the file extension.
    pub fn of_name(path: &Path) -> Self {
        match path.extension().map(|e| e.to_string_lossy().to_ascii_lowercase()).as_deref() {
            Some("gz" | "gzip") => Self::Gzip,
            Some("zst" | "zstd") => Self::Zstd,
            _ => Self::None,
        }
    }

    /// The file's content; `count` grows by the bytes that are read from the file itself.
    pub fn reader(self, file: Box<dyn Read + Send>, count: Arc<AtomicU64>) -> io::Result<Box<dyn Read + Send>> {
        let counted = Counted { file, count };
        Ok(match self {
            Self::None => Box::new(counted),
            Self::Gzip => {
                let compressed = io::BufReader::with_capacity(256 * 1024, counted);
                Box::new(Members { member: Some(GzDecoder::new(compressed)) })
            }
            Self::Zstd => Box::new(zstd::stream::read::Decoder::new(counted)?),
        })
    }
}

/// A file that counts what is read from it.
struct Counted {
    file: Box<dyn Read + Send>,
    count: Arc<AtomicU64>,
}

impl Read for Counted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.file.read(buffer)?;
        self.count.fetch_add(n as u64, Ordering::Relaxed);
        Ok(n)
    }
}

/// Reads the members of a gzip file in sequence. Trailing zeros (block padding from tapes and devices) count as end of file.
struct Members<R> {
    member: Option<GzDecoder<R>>,
}

impl<R: BufRead> Read for Members<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(mut member) = self.member.take() {
            let read = member.read(buffer);
            if buffer.is_empty() || !matches!(read, Ok(0)) {
                self.member = Some(member);
                return read;
            }
            let mut rest = member.into_inner();
            self.member = has_member(&mut rest)?.then(|| GzDecoder::new(rest));
        }

        Ok(0)
    }
}

/// Whether anything but zeros follows.
fn has_member(rest: &mut impl BufRead) -> io::Result<bool> {
    let mut zeros = 0;
    loop {
        let buffer = match rest.fill_buf() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            buffer => buffer?,
        };
        let length = buffer.len();
        match buffer.iter().position(|byte| *byte != 0) {
            _ if length == 0 => return Ok(false),
            None => rest.consume(length),
            Some(0) if zeros == 0 => return Ok(true),
            Some(_) => return Err(io::Error::new(io::ErrorKind::InvalidData, "unexpected padding between gzip members")),
        }

        zeros += length;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::io::Write as _;

    use super::*;

    fn member(text: &str) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
        encoder.finish().unwrap()
    }

    fn read(bytes: &[u8]) -> io::Result<String> {
        let mut text = String::new();
        // Buffers end within members and within the zeros.
        let compressed = io::BufReader::with_capacity(7, bytes);
        Members { member: Some(GzDecoder::new(compressed)) }.read_to_string(&mut text).map(|_| text)
    }

    #[test]
    fn members_follow_each_other_and_zeros_end_them() {
        let two = [member("one\n"), member(""), member("two\n")].concat();
        assert_eq!(read(&two).unwrap(), "one\ntwo\n");
        assert_eq!(read(&[&two[..], &[0; 1000]].concat()).unwrap(), "one\ntwo\n");
        assert_eq!(read(&[&two[..], &[0; 20], &two[..]].concat()).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert!(read(&[&two[..], b"text"].concat()).is_err());
        assert_eq!(read(&two[..two.len() - 3]).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
