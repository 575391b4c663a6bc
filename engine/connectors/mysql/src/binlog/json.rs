//! Writes the server's binary JSON as it prints it.

use std::io::Write;

use super::text;
use crate::client::Cursor;

/// The server's own limit.
const DEPTH_MAX: usize = 100;
/// No text is longer than this many times its binary form, unless values overlap.
const GROWTH_MAX: usize = 32;
const BASE64_LINE_BYTES: usize = 57;

pub fn write(stored: &[u8], out: &mut Vec<u8>) -> Option<()> {
    // A column that is NOT NULL and has never got a value is empty.
    let (kind, rest) = stored.split_first().unwrap_or((&4, &[0]));
    Writer { end_max: out.len() + GROWTH_MAX * (stored.len() + 1), out }.value(*kind, Cursor(rest), 0)
}

struct Writer<'a> {
    out: &'a mut Vec<u8>,
    end_max: usize,
}

impl Writer<'_> {
    fn value(&mut self, kind: u8, mut input: Cursor<'_>, depth: usize) -> Option<()> {
        let out = &mut *self.out;
        match kind {
            0..=3 if depth <= DEPTH_MAX => {
                self.container(kind < 2, if kind.is_multiple_of(2) { 2 } else { 4 }, input.0, depth)?
            }
            4 => out.extend(["null", "true", "false"].get(usize::from(input.byte()?))?.as_bytes()),
            5 | 7 | 9 => text::signed(input.signed(1 << ((kind - 3) / 2))?, out),
            6 | 8 | 10 => text::digits(input.little(1 << ((kind - 4) / 2))?, 1, out),
            11 => {
                let start = out.len();
                text::double(f64::from_bits(input.little(8)?), out);
                if !out[start..].iter().any(|byte| matches!(byte, b'.' | b'e')) {
                    out.extend(b".0");
                }
            }
            12 => string(counted(&mut input)?, out),
            15 => opaque(input.byte()?, Cursor(counted(&mut input)?), out)?,
            _ => return None,
        }

        (self.out.len() <= self.end_max).then_some(())
    }

    /// A count, a size, the keys' entries, and the values' entries. `width` is that of counts and offsets.
    fn container(&mut self, is_object: bool, width: usize, whole: &[u8], depth: usize) -> Option<()> {
        let mut entries = Cursor(whole);
        let count = entries.little(width)? as usize;
        let _size = entries.take(width)?;
        let mut keys = Cursor(entries.take(if is_object { count * (width + 2) } else { 0 })?);
        self.out.push(if is_object { b'{' } else { b'[' });

        for at in 0..count {
            self.out.extend(if at > 0 { &b", "[..] } else { b"" });
            if is_object {
                let offset = keys.little(width)? as usize;
                let length = keys.little(2)? as usize;
                string(whole.get(offset..offset + length)?, self.out);
                self.out.extend(b": ");
            }

            let kind = entries.byte()?;
            let field = entries.take(width)?;
            let is_inline = matches!(kind, 4..=6) || matches!(kind, 7 | 8) && width == 4;
            let value = if is_inline { field } else { whole.get(Cursor(field).little(width)? as usize..)? };
            self.value(kind, Cursor(value), depth + 1)?;
        }

        self.out.push(if is_object { b'}' } else { b']' });
        Some(())
    }
}

/// Bytes after their count, which has 7 bits in each of its bytes.
fn counted<'a>(input: &mut Cursor<'a>) -> Option<&'a [u8]> {
    let mut count = 0;
    for shift in (0..35).step_by(7) {
        let byte = input.byte()?;
        count |= usize::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return input.take(count);
        }
    }

    None
}

fn string(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for byte in text.iter().copied() {
        match byte {
            b'"' | b'\\' => out.extend([b'\\', byte]),
            8..=10 | 12 | 13 => out.extend([b'\\', b"btn_fr"[usize::from(byte - 8)]]),
            ..0x20 => drop(write!(out, "\\u{byte:04x}")),
            _ => out.push(byte),
        }
    }

    out.push(b'"');
}

/// A value of an SQL type.
fn opaque(kind: u8, mut value: Cursor<'_>, out: &mut Vec<u8>) -> Option<()> {
    if kind == 246 {
        let precision = value.byte()?;
        let scale = value.byte()?;
        return text::decimal(value.0, precision, scale, out);
    }

    out.push(b'"');
    if matches!(kind, 7 | 10..=12) {
        let time = value.signed(8)?;
        let packed = time.unsigned_abs() >> 24;
        let micros = time.unsigned_abs() % (1 << 24);
        out.extend((time < 0).then_some(b'-'));
        match kind {
            10 => text::packed_date(packed, out),
            11 => text::time(packed, micros, 6, out),
            _ => text::date_time(packed, micros, 6, out),
        }
    } else {
        let lines = Vec::from_iter(value.0.chunks(BASE64_LINE_BYTES).map(openssl::base64::encode_block));
        let _infallible = write!(out, "base64:type{kind}:{}", lines.join(r"\n"));
    }

    out.push(b'"');
    Some(())
}
