//! The first stage of reading text: whatever a file's encoding, the format's decoder gets UTF-8 without a BOM and with `\n` line
//! endings. Plain UTF-8 passes through unchanged.

use super::encoding::{Charset, HEAD_BYTES, Recoder, foreign, plain_line_ends};
use super::filter::RowFilter;
use super::{Decoded, Decoder};
use crate::error::{Code, Result};

/// How much is decoded at once.
const PIECE_BYTES: usize = 64 * 1024;

/// The detection state of the current file.
enum State {
    /// Too little input to detect the encoding; it is buffered in `head`.
    Begun,
    /// No conversion is needed.
    Plain,
    /// The input is transcoded.
    Recoded(Recoder),
    /// Not text: the rest is skipped.
    Refused,
}

/// Wraps a decoder and converts its input to plain UTF-8.
pub struct Recoded {
    inner: Box<dyn Decoder>,
    declared: Option<Charset>,
    /// Lines are raw bytes; only a UTF-8 BOM is stripped.
    takes_bytes: bool,
    state: State,
    charset: Charset,
    /// At most [`HEAD_BYTES`].
    head: Vec<u8>,
    /// Lines end with `\r` alone.
    has_returns: bool,
    was_return: bool,
    piece: Vec<u8>,
}

impl Recoded {
    /// `declared` is the encoding unless a file indicates another. `takes_bytes`: for a table that wants the bytes of lines.
    pub fn new(inner: Box<dyn Decoder>, declared: Option<Charset>, takes_bytes: bool) -> Self {
        Self {
            inner,
            declared,
            takes_bytes,
            state: State::Begun,
            charset: Charset::UTF_8,
            head: Vec::new(),
            has_returns: false,
            was_return: false,
            piece: Vec::new(),
        }
    }

    /// Detects the encoding from the start of the file, then decodes those bytes.
    fn start(&mut self, begun: &[u8]) {
        let head = &begun[..begun.len().min(HEAD_BYTES)];
        if self.takes_bytes {
            self.state = State::Plain;
            return self.inner.push(begun.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(begun));
        }

        if let Some((what, instead)) = foreign(head) {
            self.state = State::Refused;
            return self.inner.break_off(Code::CorruptFile, format!("the file {what}: {instead}"));
        }

        let (charset, mark) = Charset::of_head(head, self.declared);
        self.charset = charset;
        let is_plain = charset == Charset::UTF_8;
        self.state = if is_plain { State::Plain } else { State::Recoded(Recoder::new(charset)) };

        // In UTF-16 either byte may be half of another character. Then either nothing changes, or a `\r` is left unconverted.
        self.has_returns = memchr::memchr(b'\n', head).is_none() && memchr::memchr(b'\r', head).is_some();
        self.flow(&begun[mark..], false);
    }

    fn flow(&mut self, block: &[u8], is_last: bool) {
        let Self { inner, state, has_returns, was_return, piece, .. } = self;
        let mut take = |text: &mut [u8]| {
            let length = if *has_returns { plain_line_ends(text, was_return) } else { text.len() };
            inner.push(&text[..length]);
        };
        match state {
            State::Plain if !*has_returns => inner.push(block),
            State::Plain => take(&mut block.to_vec()),
            State::Recoded(recoder) => {
                piece.resize(PIECE_BYTES, 0);
                recoder.recode(block, is_last, piece, take);
            }
            State::Begun | State::Refused => {}
        }
    }

    /// Detects the encoding from `head` when no more input will arrive.
    fn start_with_head(&mut self) {
        if matches!(self.state, State::Begun) {
            let head = std::mem::take(&mut self.head);
            self.start(&head);
        }
    }
}

impl Decoder for Recoded {
    fn begin(&mut self, origin: &str) {
        self.state = State::Begun;
        self.charset = Charset::UTF_8;
        self.has_returns = false;
        self.was_return = false;
        self.head.clear();
        self.inner.begin(origin);
    }

    fn keep_old_record_boundaries(&mut self) {
        self.inner.keep_old_record_boundaries();
    }

    fn set_filter(&mut self, filter: &RowFilter) {
        self.inner.set_filter(filter);
    }

    fn push(&mut self, block: &[u8]) {
        match self.state {
            State::Begun if self.head.is_empty() && block.len() >= HEAD_BYTES => self.start(block),
            State::Begun => {
                self.head.extend_from_slice(block);
                if self.head.len() >= HEAD_BYTES {
                    self.start_with_head();
                }
            }
            _ => self.flow(block, false),
        }
    }

    fn end(&mut self) {
        self.start_with_head();
        self.flow(&[], true);
        self.inner.end();
    }

    fn break_off(&mut self, code: Code, message: String) {
        self.start_with_head();
        if !matches!(self.state, State::Refused) {
            self.inner.break_off(code, message);
        }
    }

    fn rows(&self) -> usize {
        self.inner.rows()
    }

    fn rejections(&self) -> usize {
        self.inner.rejections()
    }

    fn finish(&mut self) -> Result<Decoded> {
        let mut decoded = self.inner.finish()?;
        if self.charset != Charset::UTF_8 {
            // The inner decoder only knows UTF-8.
            let name = self.charset.name();
            for bad in decoded.rejected.iter_mut().filter(|bad| bad.code == Code::BadUtf8) {
                bad.message = format!("the record is not valid {name}: check the table's 'encoding'");
            }
        }

        Ok(decoded)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::AsArray;
    use arrow::datatypes::{DataType, Field, Schema, SchemaRef};

    use super::*;
    use crate::connect::Options;
    use crate::format::{Format, TextOptions};

    /// A decoder of lines with this `encoding`.
    fn lines(encoding: Option<&str>) -> Box<dyn Decoder> {
        let given = [("format", Some("raw")), ("encoding", encoding)];
        let given = given.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned(), None)));
        let options = Options::new(given);
        let format = Format::read(&options).unwrap();
        let schema: SchemaRef = Arc::new(Schema::new(vec![Field::new("s", DataType::Utf8View, true)]));
        TextOptions::read(&options, &format).unwrap().decoder(&format, &schema, &schema).unwrap()
    }

    fn read(decoder: &mut dyn Decoder, bytes: &[u8], block: usize) -> (Vec<String>, Decoded) {
        decoder.begin("t.txt");
        for block in bytes.chunks(block) {
            decoder.push(block);
        }
        decoder.end();
        let decoded = decoder.finish().unwrap();
        (decoded.rows.column(0).as_string_view().iter().map(|text| text.unwrap().to_owned()).collect(), decoded)
    }

    #[test]
    fn each_encoding_gives_the_same_lines_however_it_is_cut() {
        let wanted = ["Zürich", "", "東京 😀", "end"];
        let text = wanted.join("\n");
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        let utf32 = |text: &str| text.chars().flat_map(|c| u32::from(c).to_be_bytes()).collect::<Vec<_>>();
        for (encoding, bytes) in [
            (None, text.clone().into_bytes()),
            (None, format!("\u{feff}{text}").into_bytes()),
            (None, text.replace('\n', "\r").into_bytes()),
            (None, utf16(&format!("\u{feff}{text}"))),
            (None, utf16(&format!("\u{feff}{}", text.replace('\n', "\r\n")))),
            (None, utf32(&format!("\u{feff}{text}"))),
            (Some("utf-16le"), utf16(&text)),
            (Some("gb18030"), encoding_rs::GB18030.encode(&text).0.into_owned()),
        ] {
            let mut decoder = lines(encoding);
            for block in [1, 3, 1000] {
                let (found, decoded) = read(&mut *decoder, &bytes, block);
                assert_eq!((&found[..], &decoded.lines[..]), (&wanted.map(str::to_owned)[..], &[1, 2, 3, 4][..]), "{bytes:?}");
            }
        }
    }

    #[test]
    fn texts_longer_than_what_is_judged_or_decoded_at_once_are_whole() {
        let wanted: Vec<String> = (0..20_000).map(|i| format!("{i} Zürich")).collect();
        let bytes: Vec<u8> = format!("\u{feff}{}\n", wanted.join("\n")).encode_utf16().flat_map(u16::to_le_bytes).collect();
        for block in [4097, 256 * 1024] {
            assert_eq!(read(&mut *lines(None), &bytes, block).0, wanted);
        }
    }

    #[test]
    fn bytes_without_a_meaning_cost_their_line() {
        let bytes = [&encoding_rs::SHIFT_JIS.encode("東京\n").0[..], b"a\xFFb\nend"].concat();
        let (found, decoded) = read(&mut *lines(Some("shift_jis")), &bytes, 2);
        assert_eq!(found, ["東京", "end"]);
        let bad = &decoded.rejected[0];
        assert!((bad.code, bad.position) == (Code::BadUtf8, Some(2)) && bad.message.contains("Shift_JIS"), "{bad:?}");
    }

    #[test]
    fn what_is_no_text_is_refused_once_and_the_next_file_is_read() {
        let mut decoder = lines(None);
        let book = [&b"PK\x03\x04"[..], &b"\x14\xFF\n".repeat(100)].concat();
        let (found, decoded) = read(&mut *decoder, &book, 10);
        assert_eq!((found.len(), decoded.rejected.len(), decoded.rejected[0].code), (0, 1, Code::CorruptFile));
        assert_eq!(read(&mut *decoder, b"a\nb", 10).0, ["a", "b"]);
    }
}
