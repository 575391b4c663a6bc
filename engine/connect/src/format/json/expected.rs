//! For records without a [shape](super::shapes), such as nested ones: reads members for as long as they come in the last
//! record's order and have common values.
//!
//! It never fails. What it doesn't recognize is left unread for the general path, which also makes all messages.

use super::scan::{Scanner, leading_digits, unescaped};
use super::specials;
use crate::format::columns::{Column, Kind};
use crate::format::marks::Marks;
use crate::format::names::{NameTable, Place, Target};
use crate::format::wire::Wire;

const POWERS_OF_TEN: [u64; 8] = [1, 10, 100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000];

/// How much of an object was read.
#[derive(Default)]
pub struct Progress {
    pub place: Place,
    /// The number of columns that have their value.
    pub filled: usize,
}

/// Reads members into `columns`, which had `rows` slots before this object. Stops before an unexpected member, or before a value
/// of another kind, whose target it returns. `ENCODED`: whether columns may have a non-plain [`Wire`].
#[inline(never)]
pub fn members<const ENCODED: bool>(
    scanner: &mut Scanner<'_>,
    columns: &mut [Column],
    names: &NameTable,
    rows: usize,
    progress: &mut Progress,
) -> Option<Target> {
    // Copies, which stay in registers.
    let (text, marks, mut at) = scanner.parts();
    let bytes = text.as_bytes();
    let mut place = progress.place;
    let mut filled = progress.filled;
    let pending = loop {
        let Some(lead) = names.expected(place, &bytes[at..]) else { break None };
        at += lead.len();
        place = lead.place;

        let end = match lead.target {
            Target::Column(index) if !ENCODED || columns[index].wire == Wire::Plain => {
                append(&mut columns[index].kind, rows, text, marks, at).inspect(|_| filled += 1)
            }
            Target::Column(_) | Target::Ambiguous => None,
            Target::Unneeded | Target::Extra if bytes.get(at) == Some(&b'"') => string_end(bytes, marks, at),
            Target::Unneeded | Target::Extra => integer(bytes, at).map(|(_, end)| end),
        };

        let Some(end) = end else { break Some(lead.target) };
        at = end;
    };

    scanner.move_to(at);
    *progress = Progress { place, filled };
    pending
}

/// Appends an integer or a string without escapes, unless the column has its value already. Returns the value's end.
#[inline(always)]
fn append(kind: &mut Kind, rows: usize, text: &str, marks: Marks<'_>, at: usize) -> Option<usize> {
    let bytes = text.as_bytes();
    match kind {
        Kind::I64(builder) if builder.len() == rows => {
            let (value, end) = integer(bytes, at)?;
            builder.append_value(value);
            Some(end)
        }
        Kind::I32(builder) if builder.len() == rows => {
            let (value, end) = integer(bytes, at)?;
            builder.append_value(value.try_into().ok()?);
            Some(end)
        }
        Kind::Text(builder) if builder.len() == rows && bytes.get(at) == Some(&b'"') => {
            let end = specials::find(marks, bytes, at + 1);
            (bytes.get(end) == Some(&b'"')).then(|| {
                builder.append_value(&text[at + 1..end]);
                end + 1
            })
        }
        _ => None,
    }
}

/// The end of the string that opens at `at`, if it has no escapes but the short ones.
#[inline(always)]
fn string_end(bytes: &[u8], marks: Marks<'_>, mut at: usize) -> Option<usize> {
    loop {
        at = specials::find(marks, bytes, at + 1);
        match bytes.get(at..)? {
            [b'"', ..] => return Some(at + 1),
            [b'\\', escaped, ..] if unescaped(*escaped).is_some() => at += 1,
            _ => return None,
        }
    }
}

/// The value and end of an integer of under 16 digits that is directly followed by `,` or `}`.
#[inline(always)]
fn integer(bytes: &[u8], at: usize) -> Option<(i64, usize)> {
    let is_negative = *bytes.get(at)? == b'-';
    let start = at + usize::from(is_negative);
    let first = word(bytes, start)?;

    let (mut count, mut value) = leading_digits(first);
    if count == 8 {
        let (more, rest) = leading_digits(word(bytes, start + 8)?);
        value = value * POWERS_OF_TEN.get(more)? + rest;
        count = 8 + more;
    }

    let is_valid = count == 1 || count > 1 && first as u8 != b'0';
    (is_valid && matches!(bytes.get(start + count), Some(b',' | b'}')))
        .then(|| (if is_negative { -(value as i64) } else { value as i64 }, start + count))
}

/// The eight bytes from `at` on, with zeros after the end.
#[inline(always)]
fn word(bytes: &[u8], at: usize) -> Option<u64> {
    let rest = bytes.get(at..)?;
    match rest.first_chunk() {
        Some(word) => Some(u64::from_le_bytes(*word)),
        None => u64::from_le_bytes(*bytes.last_chunk()?).checked_shr(64 - 8 * rest.len() as u32),
    }
}
