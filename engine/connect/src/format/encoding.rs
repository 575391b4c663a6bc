//! Character encodings: byte order marks, UTF-16 without one, and declared or guessed code pages.

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// The number of leading bytes used to detect the encoding.
pub(crate) const HEAD_BYTES: usize = 64 * 1024;

/// A character encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Charset {
    /// One of the WHATWG's list, UTF-8 among them.
    Listed(&'static Encoding),
    /// UTF-32, big endian.
    Utf32Be,
    /// UTF-32, little endian.
    Utf32Le,
}

impl Charset {
    /// The default encoding.
    pub const UTF_8: Self = Self::Listed(UTF_8);

    /// Looks up a WHATWG label (`windows-1252`, `latin1`, `shift_jis`, `utf-16le`), ignoring case.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Encoding::for_label_no_replacement(name.trim().as_bytes()).map(Self::Listed)
    }

    /// Its name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Listed(encoding) => encoding.name(),
            Self::Utf32Be => "UTF-32BE",
            Self::Utf32Le => "UTF-32LE",
        }
    }

    /// The encoding of the BOM at the start of `text`, and the BOM's length.
    fn marked(text: &[u8]) -> Option<(Self, usize)> {
        match text {
            // Checked before UTF-16, whose BOM is a prefix of this one. A text in UTF-16 doesn't begin with the character 0.
            [0xFF, 0xFE, 0, 0, ..] => Some((Self::Utf32Le, 4)),
            [0, 0, 0xFE, 0xFF, ..] => Some((Self::Utf32Be, 4)),
            _ => Encoding::for_bom(text).map(|(encoding, length)| (Self::Listed(encoding), length)),
        }
    }

    /// Detects the encoding and BOM length from `head`, the start of a text. A BOM overrides `declared`, and so do the zero bytes
    /// of Latin letters in UTF-16, which no other text has.
    #[must_use]
    pub(crate) fn of_head(head: &[u8], declared: Option<Self>) -> (Self, usize) {
        let head = &head[..head.len().min(HEAD_BYTES)];
        Self::marked(head).unwrap_or_else(|| (unmarked_utf16(head).or(declared).unwrap_or(Self::UTF_8), 0))
    }
}

/// Detects UTF-16 without a BOM, if certain: high bytes are often zero and low bytes hardly ever, no character is 0, and the text
/// is valid.
fn unmarked_utf16(head: &[u8]) -> Option<Charset> {
    memchr::memchr(0, head)?;
    let mut first = 0usize;
    let mut second = 0usize;
    let mut all = 0usize;
    for pair in head.as_chunks::<2>().0 {
        if *pair == [0, 0] {
            return None;
        }
        first += usize::from(pair[0] == 0);
        second += usize::from(pair[1] == 0);
        all += 1;
    }

    let is_often = |many: usize, few: usize| many > 8 * few && many * 8 >= all;
    let encoding = match (is_often(second, first), is_often(first, second)) {
        (true, _) => UTF_16LE,
        (_, true) => UTF_16BE,
        _ => return None,
    };

    // The last character may be cut in two.
    let whole = &head[..head.len().saturating_sub(4) / 2 * 2];
    encoding.decode_without_bom_handling_and_without_replacement(whole).map(|_| Charset::Listed(encoding))
}

/// Recognises a binary file by its first bytes; returns a description and a hint. A checkpoint finds a file with new
/// content only by its name.
pub(crate) fn foreign(head: &[u8]) -> Option<(&'static str, &'static str)> {
    const KINDS: &[(&[u8], &str, &str)] = &[
        (b"\x1F\x8B\x08", "is compressed with gzip", "add the extension .gz, or in a new job set 'compression' = 'gzip'"),
        (
            b"\x28\xB5\x2F\xFD",
            "is compressed with Zstandard",
            "add the extension .zst, or in a new job set 'compression' = 'zstd'",
        ),
        (b"\xFD7zXZ\0", "is compressed with xz", "decompress it, and keep its name"),
        (b"BZh91AY&SY", "is compressed with bzip2", "decompress it, and keep its name"),
        (
            b"PK\x03\x04",
            "is a ZIP archive or an Excel workbook",
            "extract the archive or save the sheet as CSV, and keep the file's name",
        ),
        (b"\xD0\xCF\x11\xE0\xA1\xB1\x1A\xE1", "is an Excel workbook", "save the sheet as CSV, and keep the file's name"),
        (b"PAR1\x15", "is a Parquet file", "in a new job, set 'format' = 'parquet'"),
        (b"ORC\x08", "is an ORC file", "convert it to JSON or CSV, and keep its name"),
        (b"Obj\x01", "is an Avro file", "convert it to JSON or CSV, and keep its name"),
        (b"%PDF-", "is a PDF", "export the table as CSV, and keep the file's name"),
    ];

    KINDS.iter().find(|(magic, ..)| head.starts_with(magic)).map(|(_, what, instead)| (*what, *instead))
}

/// Decodes a text piece by piece.
pub(crate) enum Recoder {
    /// Decoded by `encoding_rs`.
    Listed(Box<encoding_rs::Decoder>),
    /// UTF-32, which is rare. `begun` holds an incomplete character.
    Utf32 { is_big: bool, begun: Vec<u8> },
}

impl Recoder {
    /// Replaces undecodable input. It is invalid UTF-8, so the enclosing record is rejected.
    const BAD: &'static [u8] = b"\xFF";

    /// The caller must skip the BOM.
    pub fn new(charset: Charset) -> Self {
        match charset {
            Charset::Listed(encoding) => Self::Listed(Box::new(encoding.new_decoder_without_bom_handling())),
            Charset::Utf32Be => Self::Utf32 { is_big: true, begun: Vec::new() },
            Charset::Utf32Le => Self::Utf32 { is_big: false, begun: Vec::new() },
        }
    }

    /// Hands the text of `bytes` to `take` as UTF-8, in pieces of at most the size of `piece`.
    pub fn recode(&mut self, mut bytes: &[u8], is_last: bool, piece: &mut [u8], mut take: impl FnMut(&mut [u8])) {
        match self {
            Self::Listed(decoder) => loop {
                let (result, read, written) = decoder.decode_to_utf8_without_replacement(bytes, piece, is_last);
                bytes = &bytes[read..];
                if written > 0 {
                    take(&mut piece[..written]);
                }
                match result {
                    DecoderResult::InputEmpty => return,
                    DecoderResult::OutputFull => {}
                    DecoderResult::Malformed(..) => take(&mut Self::BAD.to_vec()),
                }
            },
            Self::Utf32 { is_big, begun } => {
                begun.extend_from_slice(bytes);
                let (units, rest) = begun.as_chunks::<4>();
                let rest = rest.to_vec();

                let mut filled = 0;
                for &unit in units {
                    let number = if *is_big { u32::from_be_bytes(unit) } else { u32::from_le_bytes(unit) };
                    if piece.len() - filled < 4 {
                        take(&mut piece[..filled]);
                        filled = 0;
                    }

                    match char::from_u32(number) {
                        Some(c) => filled += c.encode_utf8(&mut piece[filled..]).len(),
                        None => {
                            piece[filled] = Self::BAD[0];
                            filled += 1;
                        }
                    }
                }

                take(&mut piece[..filled]);
                if is_last && !rest.is_empty() {
                    take(&mut Self::BAD.to_vec());
                }
                *begun = if is_last { Vec::new() } else { rest };
            }
        }
    }
}

/// Converts `\r` and `\r\n` to `\n` in place; returns the new length. `was_return`: whether the text before ended with `\r`.
pub(crate) fn plain_line_ends(text: &mut [u8], was_return: &mut bool) -> usize {
    let mut kept = 0;
    for at in 0..text.len() {
        let byte = text[at];
        let is_second = byte == b'\n' && *was_return;
        *was_return = byte == b'\r';
        if !is_second {
            text[kept] = if byte == b'\r' { b'\n' } else { byte };
            kept += 1;
        }
    }

    kept
}

/// Guesses the code page of bytes that aren't UTF-8.
#[must_use]
pub(crate) fn likely(bytes: &[u8]) -> Charset {
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(&bytes[..bytes.len().min(4096)], true);
    Charset::Listed(detector.guess(None, Utf8Detection::Deny))
}

/// The message for a record that isn't UTF-8.
pub(super) fn record_not_utf8(record: &[u8]) -> String {
    let good = std::str::from_utf8(record).err().map_or(record.len(), |error| error.valid_up_to());
    let column = String::from_utf8_lossy(&record[..good]).chars().count() + 1;
    let byte = record.get(good).copied().unwrap_or_default();
    format!("the record is not UTF-8: byte 0x{byte:02X} at column {column}")
}

/// The same for a line of a file, with advice on its encoding.
pub(super) fn not_utf8(record: &[u8]) -> String {
    let place = record_not_utf8(record);
    let mut sound = 0;
    let mut unsound = 0;
    for chunk in record.utf8_chunks() {
        sound += chunk.valid().chars().filter(|c| !c.is_ascii()).count();
        unsound += usize::from(!chunk.invalid().is_empty());
    }

    let charset = likely(record);
    if sound > unsound && matches!(charset, Charset::Listed(encoding) if encoding.is_single_byte()) {
        return format!("{place}; the rest of the line is UTF-8, so correct this line");
    }

    let name = charset.name();
    // One letter is often the same in both.
    let or_else =
        if charset == Charset::Listed(encoding_rs::WINDOWS_1252) { " (for Central European files: 'windows-1250')" } else { "" };

    format!(
        "{place}; it looks like {name}: if the whole file uses that encoding, set 'encoding' = '{name}'{or_else} on the table"
    )
}

/// Why bytes can't be decoded as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoText {
    /// Completes "the file …".
    pub what: String,
    /// What to do.
    pub hint: String,
}

/// Decodes a small hand-written file: statements, a manifest, a secret. Uses the BOM, else UTF-16 if certain, else UTF-8. Strips
/// the BOM.
pub fn text_of(bytes: Vec<u8>) -> Result<String, NoText> {
    if let Some((what, _)) = foreign(&bytes) {
        return Err(NoText { what: what.to_owned(), hint: "provide plain text in UTF-8".to_owned() });
    }

    let (charset, mark) = Charset::of_head(&bytes, None);
    let text = if charset == Charset::UTF_8 {
        let mut bytes = bytes;
        bytes.drain(..mark);
        bytes
    } else {
        let mut text = Vec::with_capacity(bytes.len());
        let mut piece = vec![0; 4096];
        Recoder::new(charset).recode(&bytes[mark..], true, &mut piece, |decoded| text.extend_from_slice(decoded));
        text
    };

    String::from_utf8(text).map_err(|error| {
        let good = error.utf8_error().valid_up_to();
        let text = error.as_bytes();
        let line = memchr::memchr_iter(b'\n', &text[..good]).count() + 1;
        if charset != Charset::UTF_8 {
            let what = format!("is marked as {}, but line {line} is not valid in that encoding", charset.name());
            return NoText { what, hint: "save the file as UTF-8".to_owned() };
        }
        let what = format!("is not UTF-8: byte 0x{:02X} in line {line}", text[good]);
        NoText { what, hint: format!("save the file as UTF-8; it appears to be {}", likely(text).name()) }
    })
}

/// Converts line endings to `\n` if all are a bare `\r`, so that comments end with their line.
#[must_use]
pub fn with_plain_line_ends(text: String) -> String {
    if text.contains('\n') { text } else { text.replace('\r', "\n") }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// `text` in UTF-16 or UTF-32.
    pub fn wide(text: &str, width: usize, is_big: bool) -> Vec<u8> {
        let order = |mut bytes: Vec<u8>| {
            if is_big {
                bytes.reverse();
            }
            bytes
        };

        match width {
            2 => text.encode_utf16().flat_map(|unit| order(unit.to_le_bytes().to_vec())).collect(),
            _ => text.chars().flat_map(|c| order(u32::from(c).to_le_bytes().to_vec())).collect(),
        }
    }

    #[test]
    fn a_text_is_the_same_in_each_unicode_form() {
        let text = "SELECT 'Zürich', '東京', '😀' -- ß\nFROM t;\n";
        assert_eq!(text_of(text.into()).unwrap(), text);
        assert_eq!(text_of(format!("\u{feff}{text}").into()).unwrap(), text);

        for (width, is_big) in [(2, false), (2, true), (4, false), (4, true)] {
            assert_eq!(text_of(wide(&format!("\u{feff}{text}"), width, is_big)).unwrap(), text, "{width} {is_big}");
        }

        assert_eq!(text_of(wide(text, 2, false)).unwrap(), text, "without a mark");
        assert_eq!(text_of(wide(text, 2, true)).unwrap(), text, "without a mark");
        assert_eq!(text_of(Vec::new()).unwrap(), "");
        assert_eq!(text_of(b"\xFF\xFE".to_vec()).unwrap(), "");
    }

    #[test]
    fn lines_that_end_with_a_return_alone_end() {
        assert_eq!(with_plain_line_ends("SELECT 1 -- one\rFROM t\r".to_owned()), "SELECT 1 -- one\nFROM t\n");
        assert_eq!(with_plain_line_ends("a\r\nb\rc".to_owned()), "a\r\nb\rc", "here it may be meant");
    }

    #[test]
    fn what_is_no_text_is_told_with_its_line_and_likely_code_page() {
        let refused = text_of(b"SELECT 1,\n  'Z\xFCrich';".to_vec()).unwrap_err();
        assert_eq!(refused.what, "is not UTF-8: byte 0xFC in line 2");
        assert!(refused.hint.contains("windows-1252"), "{refused:?}");
        assert!(text_of(b"\x1F\x8B\x08\0\0".to_vec()).unwrap_err().what.contains("gzip"));
        let half = wide("\u{feff}ab\n", 2, false).into_iter().chain([0x00, 0xD8, 0x61, 0]).collect();
        assert!(text_of(half).unwrap_err().what.contains("UTF-16LE, but line 2"));
    }

    #[test]
    fn zeros_in_a_text_do_not_make_it_utf_16() {
        for text in ["a,b\n1,x\0y\n2,a longer text without any\n", "", "\0", "ab\0\0"] {
            assert_eq!(Charset::of_head(text.as_bytes(), None), (Charset::UTF_8, 0), "{text:?}");
        }
    }

    #[test]
    fn code_pages_are_told_apart() {
        let record = |charset: &str, text: &str| Encoding::for_label(charset.as_bytes()).unwrap().encode(text).0.into_owned();
        for (charset, text) in [
            ("windows-1252", "3,Zürich,2.5"),
            ("windows-1252", "7;Curaçao;Café crème"),
            ("windows-1251", "4,Москва,Санкт-Петербург"),
            ("Shift_JIS", "5,東京都千代田区,ひらがなとカタカナ"),
            ("GBK", "6,北京市朝阳区,中文字符"),
        ] {
            assert_eq!(likely(&record(charset, text)).name(), charset, "{text}");
        }

        let told = not_utf8(b"3,Z\xFCrich");
        assert!(told.contains("byte 0xFC at column 4; it looks like windows-1252") && told.contains("'windows-1250'"), "{told}");
        assert!(
            not_utf8("3,Zürich,Málaga,".as_bytes().iter().copied().chain([0xFC]).collect::<Vec<_>>().as_slice())
                .contains("correct this line")
        );
    }
}
