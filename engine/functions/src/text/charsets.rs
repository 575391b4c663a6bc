//! Conversion between strings and bytes in Java's standard character sets.

use arrow::array::ArrayRef;
use datafusion::common::Result;

use crate::call::{Call, Function, error_with_hint};
use crate::error::Code;
use crate::properties::Properties;
use crate::rows::{BYTES, TEXT, takes};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "encode_text",
        aliases: &[],
        family: "text",
        signature: "encode_text(text, charset)",
        doc: "A string as BYTES in UTF-8, UTF-16, UTF-16BE, UTF-16LE, ISO-8859-1 or US-ASCII, with ? for a character that \
             the set lacks. Also encode(text, 'UTF-8').",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, TEXT], 0, BYTES),
        eval: encode,
    },
    Function {
        name: "decode_text",
        aliases: &[],
        family: "text",
        signature: "decode_text(bytes, charset)",
        doc: "The inverse of encode_text, with U+FFFD for invalid bytes. Also decode(bytes, 'UTF-8').",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[BYTES, TEXT], 0, TEXT),
        eval: decode,
    },
];

#[derive(Clone, Copy)]
enum Charset {
    Utf8,
    /// One byte for each code point up to this one.
    UpTo(u8),
    Utf16 {
        is_little_endian: bool,
        has_mark: bool,
    },
}

const CHARSETS: [(&str, Charset); 7] = [
    ("UTF-8", Charset::Utf8),
    ("UTF8", Charset::Utf8),
    ("US-ASCII", Charset::UpTo(127)),
    ("ISO-8859-1", Charset::UpTo(255)),
    ("UTF-16", Charset::Utf16 { is_little_endian: false, has_mark: true }),
    ("UTF-16BE", Charset::Utf16 { is_little_endian: false, has_mark: false }),
    ("UTF-16LE", Charset::Utf16 { is_little_endian: true, has_mark: false }),
];

/// Whether `name` is a supported character set.
pub fn is_charset(name: &str) -> bool {
    charset(name).is_ok()
}

fn charset(name: &str) -> Result<Charset> {
    CHARSETS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, charset)| *charset).ok_or_else(|| {
        let hint = "use UTF-8, UTF-16, UTF-16BE, UTF-16LE, ISO-8859-1 or US-ASCII";
        error_with_hint(Code::InvalidArgument, format!("unknown character set '{name:.80}'"), hint)
    })
}

fn encode(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_bytes(&mut |row, out| {
        let text = row.text(0);
        match charset(row.text(1))? {
            Charset::Utf8 => out.extend_from_slice(text.as_bytes()),
            Charset::UpTo(last) => out.extend(text.chars().map(|ch| if ch <= char::from(last) { ch as u8 } else { b'?' })),
            Charset::Utf16 { is_little_endian, has_mark } => {
                let units = (has_mark && !text.is_empty()).then_some(0xfeff).into_iter().chain(text.encode_utf16());
                out.extend(units.flat_map(if is_little_endian { u16::to_le_bytes } else { u16::to_be_bytes }));
            }
        }
        Ok(true)
    })
}

fn decode(call: &Call<'_>) -> Result<ArrayRef> {
    const INVALID: char = char::REPLACEMENT_CHARACTER;

    call.map_to_text(&mut |row, out| {
        let bytes = row.bytes(0);
        match charset(row.text(1))? {
            Charset::Utf8 => out.push_str(&String::from_utf8_lossy(bytes)),
            Charset::UpTo(last) => out.extend(bytes.iter().map(|byte| if *byte <= last { char::from(*byte) } else { INVALID })),
            Charset::Utf16 { is_little_endian, has_mark } => {
                let (is_little_endian, bytes) = match bytes {
                    [0xfe, 0xff, rest @ ..] if has_mark => (false, rest),
                    [0xff, 0xfe, rest @ ..] if has_mark => (true, rest),
                    _ => (is_little_endian, bytes),
                };
                let (pairs, rest) = bytes.as_chunks::<2>();
                let units = pairs.iter().copied().map(if is_little_endian { u16::from_le_bytes } else { u16::from_be_bytes });
                out.extend(char::decode_utf16(units).map(|ch| ch.unwrap_or(INVALID)).chain(rest.iter().map(|_| INVALID)));
            }
        }

        Ok(true)
    })
}
