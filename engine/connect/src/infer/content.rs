//! Reads a file as text, detecting its compression and encoding and the table options for them.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use super::given::Given;
use crate::connect::filesystem::compression::Compression;
use crate::connect::filesystem::listing::FileInfo;
use crate::error::{Code, Diagnostic, Result};
use crate::format::encoding::{Charset, HEAD_BYTES, Recoder, foreign, likely, plain_line_ends};
use crate::s3::failure_in;

/// Bytes per read.
const BLOCK_BYTES: usize = 256 * 1024;

/// A file opened for inference.
pub enum Opened {
    /// Parquet, which is self-describing.
    Parquet,
    /// Anything else.
    Text(Content),
}

/// The text of a file.
pub struct Content {
    content: Box<dyn Read + Send>,
    recoder: Option<Recoder>,
    has_returns: bool,
    was_return: bool,
    /// Bytes that were read and are not decoded.
    raw: Vec<u8>,
    /// UTF-8 whose last character may be cut.
    text: Vec<u8>,
    is_at_end: bool,
    /// The required table options: `encoding`, `compression`.
    pub options: Vec<(String, String)>,
}

fn unreadable(path: &Path, error: &io::Error) -> Diagnostic {
    if let Some(failure) = failure_in(error) {
        return failure;
    }

    let path = path.display();
    match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData => {
            Diagnostic::new(Code::CorruptFile, format!("cannot decompress file '{path}': {error}"))
        }
        _ => Diagnostic::new(Code::SourceUnavailable, format!("cannot read file '{path}': {error}")),
    }
}

fn packed_as(start: &[u8]) -> Option<(Compression, &'static str)> {
    match start {
        [0x1F, 0x8B, 0x08, ..] => Some((Compression::Gzip, "gzip")),
        [0x28, 0xB5, 0x2F, 0xFD, ..] => Some((Compression::Zstd, "zstd")),
        _ => None,
    }
}

/// Opens a file and inspects its start.
pub fn open(file: &FileInfo, given: &Given) -> Result<Opened> {
    let path = file.path.as_path();
    let failed = |error: io::Error| unreadable(path, &error);
    let mut start = [0; 4];
    let mut stored = file.open().map_err(failed)?;
    let length = read_full(&mut stored, &mut start).map_err(failed)?;
    if start[..length] == *b"PAR1" {
        return Ok(Opened::Parquet);
    }

    let mut options = Vec::new();
    let by_name = Compression::of_name(path);
    let found = packed_as(&start[..length]);
    let compression = match given.get("compression").and_then(Compression::from_word) {
        Some(given) => given,
        None => {
            let (compression, word) = found.unwrap_or((Compression::None, "none"));
            // For an empty file, trust the name.
            if compression != by_name && length > 0 {
                options.push(("compression".to_owned(), word.to_owned()));
            }
            if length == 0 { Compression::None } else { compression }
        }
    };

    let stored = Box::new(io::Cursor::new(start).take(length as u64).chain(stored));
    let mut content = compression.reader(stored, Arc::default()).map_err(failed)?;
    let mut raw = vec![0; BLOCK_BYTES];
    let length = read_full(&mut content, &mut raw).map_err(failed)?;
    raw.truncate(length);
    if let Some((what, instead)) = foreign(&raw) {
        return Err(Diagnostic::new(Code::CorruptFile, format!("file '{}' {what}", path.display())).hint(instead));
    }

    let declared = given.get("encoding").and_then(Charset::named);
    let (mut charset, mark) = Charset::of_head(&raw, declared);
    if charset == Charset::UTF_8
        && mark == 0
        && declared.is_none()
        && let Some(other) = code_page(&raw)
    {
        options.push(("encoding".to_owned(), other.name().to_owned()));
        charset = other;
    }

    let head = &raw[..raw.len().min(HEAD_BYTES)];
    let has_returns = memchr::memchr(b'\n', head).is_none() && memchr::memchr(b'\r', head).is_some();
    let recoder = (charset != Charset::UTF_8).then(|| Recoder::new(charset));
    raw.drain(..mark);

    Ok(Opened::Text(Content {
        content,
        recoder,
        has_returns,
        was_return: false,
        raw,
        text: Vec::new(),
        is_at_end: length < BLOCK_BYTES,
        options,
    }))
}

/// The likely code page of a text; `None` if it is UTF-8, apart from isolated bad bytes.
fn code_page(raw: &[u8]) -> Option<Charset> {
    let mut sound = 0usize;
    let mut unsound = 0usize;
    let mut around = Vec::new();
    for line in raw.split(|byte| *byte == b'\n') {
        if line.is_ascii() {
            continue;
        }

        for chunk in line.utf8_chunks() {
            sound += chunk.valid().chars().filter(|c| !c.is_ascii()).count();
            unsound += usize::from(!chunk.invalid().is_empty());
        }

        if around.len() < 4096 {
            around.extend_from_slice(line);
            around.push(b'\n');
        }
    }

    // The last character of the block may be cut.
    (unsound > sound && unsound > 1
        || unsound == 1 && sound == 0 && std::str::from_utf8(raw).is_err_and(|e| e.error_len().is_some()))
    .then(|| likely(&around))
}

fn read_full(from: &mut impl Read, block: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < block.len() {
        match from.read(&mut block[filled..]) {
            Ok(0) => break,
            Ok(n) => filled += n,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }

    Ok(filled)
}

impl Content {
    /// Whether the whole file has been returned.
    pub fn is_at_end(&self) -> bool {
        self.is_at_end && self.raw.is_empty()
    }

    /// Appends about `bytes` more to `text`.
    pub fn read(&mut self, path: &Path, bytes: usize, text: &mut String) -> Result<()> {
        let wanted = text.len() + bytes;
        while text.len() < wanted && !self.is_at_end() {
            if self.raw.is_empty() {
                self.raw.resize(BLOCK_BYTES, 0);
                let length = read_full(&mut self.content, &mut self.raw).map_err(|error| unreadable(path, &error))?;
                self.raw.truncate(length);
                self.is_at_end = length < BLOCK_BYTES;
            }

            let mut raw = std::mem::take(&mut self.raw);
            let begin = self.text.len();
            match &mut self.recoder {
                Some(recoder) => {
                    let mut piece = vec![0; 64 * 1024];
                    recoder.recode(&raw, self.is_at_end, &mut piece, |decoded| self.text.extend_from_slice(decoded));
                }
                None => self.text.append(&mut raw),
            }

            if self.has_returns {
                let kept = plain_line_ends(&mut self.text[begin..], &mut self.was_return);
                self.text.truncate(begin + kept);
            }

            let whole = match std::str::from_utf8(&self.text) {
                Err(error) if error.error_len().is_none() && !self.is_at_end => error.valid_up_to(),
                _ => self.text.len(),
            };
            text.push_str(&String::from_utf8_lossy(&self.text[..whole]));
            self.text.drain(..whole);
        }

        Ok(())
    }
}
