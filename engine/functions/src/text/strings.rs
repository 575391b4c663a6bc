//! String functions.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, Int64Array, Int64Builder};
use arrow::datatypes::DataType;
use datafusion::common::Result;

use super::substrings::Substrings;
use crate::call::{Call, Function, Integer, Text, is_integer, is_text};
use crate::properties::Properties;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "count_char",
        aliases: &[],
        family: "text",
        signature: "count_char(text, character)",
        doc: "The number of occurrences of a character in a string; Nexmark's CountChar.",
        properties: Properties::PLAIN.hoisted(),
        types: |types| match types {
            [a, b] if is_text(a) && is_text(b) => Some((vec![DataType::Utf8View; 2], DataType::Int64)),
            _ => None,
        },
        eval: count_char,
    },
    Function {
        name: "lower",
        aliases: &["lcase"],
        family: "text",
        signature: "lower(text)",
        doc: "Converts a string to lower case.",
        properties: Properties::TOTAL.hoisted(),
        types: one_text,
        eval: |call| change_case(call, &LOWER),
    },
    Function {
        name: "upper",
        aliases: &["ucase"],
        family: "text",
        signature: "upper(text)",
        doc: "Converts a string to upper case.",
        properties: Properties::TOTAL.hoisted(),
        types: one_text,
        eval: |call| change_case(call, &UPPER),
    },
    Function {
        name: "split_index",
        aliases: &[],
        family: "text",
        signature: "split_index(text, separator, index)",
        doc: "Splits a string at a separator and returns the part at `index` (from 0); NULL if there is none.",
        properties: Properties::PLAIN.hoisted(),
        types: |types| match types {
            [a, b, c] if is_text(a) && is_text(b) && is_integer(c) => {
                Some((vec![DataType::Utf8View, DataType::Utf8View, DataType::Int64], DataType::Utf8View))
            }
            // Flink also takes the separator's code point.
            [a, b, c] if is_text(a) && is_integer(b) && is_integer(c) => {
                Some((vec![DataType::Utf8View, DataType::Int64, DataType::Int64], DataType::Utf8View))
            }
            _ => None,
        },
        eval: split_index,
    },
];

fn count_char(call: &Call<'_>) -> Result<ArrayRef> {
    let text = call.text(0)?;
    let wanted = call.text(1)?;
    if let (Text::Column(column), Text::Constant(Some(wanted))) = (text, wanted)
        && let [byte] = wanted.as_bytes()
    {
        // NULL slots hold empty views, and their counts are masked.
        let counts: Vec<i64> = column.bytes_iter().map(|text| memchr::memchr_iter(*byte, text).count() as i64).collect();
        let nulls = arrow::array::Array::nulls(column).cloned();
        return Ok(Arc::new(Int64Array::new(counts.into(), nulls)));
    }

    let mut out = Int64Builder::with_capacity(call.rows);
    for row in 0..call.rows {
        let (Some(text), Some(wanted)) = (text.get(row), wanted.get(row)) else {
            out.append_null();
            continue;
        };
        let mut chars = wanted.chars();
        let count = match chars.next() {
            Some(only) => text.chars().filter(|c| *c == only).count(),
            None => 0,
        };
        out.append_value(count as i64);
    }

    Ok(Arc::new(out.finish()))
}

/// Start and end of part `index` of `text`. An empty separator doesn't split.
fn part(text: &str, separator: &str, index: usize) -> Option<(usize, usize)> {
    if let [byte] = separator.as_bytes() {
        let mut ends = memchr::memchr_iter(*byte, text.as_bytes());
        let start = if index == 0 { 0 } else { ends.nth(index - 1)? + 1 };
        return Some((start, ends.next().unwrap_or(text.len())));
    }

    if separator.is_empty() {
        return (index == 0).then_some((0, text.len()));
    }

    let mut start = 0;
    for _ in 0..index {
        start += text[start..].find(separator)? + separator.len();
    }

    Some((start, text[start..].find(separator).map_or(text.len(), |at| start + at)))
}

fn split_index(call: &Call<'_>) -> Result<ArrayRef> {
    let text = call.text(0)?;
    let index = call.integer(2)?;
    let code_point = call.text(1).is_err().then(|| call.integer(1)).transpose()?;
    let mut out = Substrings::new(text, call.rows);
    if let (Text::Column(column), None, Integer::Constant(Some(index))) = (text, code_point, index)
        && let (Text::Constant(Some(separator)), Ok(index)) = (call.text(1)?, usize::try_from(index))
        && let [byte] = separator.as_bytes()
    {
        for row in 0..call.rows {
            match column.is_valid(row).then(|| part_between(column.value(row).as_bytes(), *byte, index)).flatten() {
                Some(range) => out.push(row, range),
                None => out.push_null(),
            }
        }
        return Ok(out.finish());
    }

    let mut buffer = [0u8; 4];
    for row in 0..call.rows {
        let separator: Option<&str> = match code_point {
            None => call.text(1)?.get(row),
            Some(code) => match code.get(row).and_then(|code| u32::try_from(code).ok()).and_then(char::from_u32) {
                Some(c) => Some(c.encode_utf8(&mut buffer)),
                None => None,
            },
        };

        let found = match (text.get(row), separator, index.get(row)) {
            (Some(text), Some(separator), Some(index)) => {
                usize::try_from(index).ok().and_then(|index| part(text, separator, index)).map(|(start, end)| start..end)
            }
            _ => None,
        };

        match found {
            Some(range) => out.push(row, range),
            None => out.push_null(),
        }
    }

    Ok(out.finish())
}

const LOW_BITS: u64 = 0x7f7f_7f7f_7f7f_7f7f;

/// Sets the high bit of each byte of `word` that equals the byte repeated in `spread`.
#[inline]
fn equal_bytes(word: u64, spread: u64) -> u64 {
    let differs = word ^ spread;
    !((differs & LOW_BITS).wrapping_add(LOW_BITS) | differs | LOW_BITS)
}

/// The number of bytes scanned for separators at once.
const BLOCK_BYTES: usize = 48;

/// A bit for each byte of `block` that equals the one in `spread`.
#[inline]
fn separators(block: &[u8; BLOCK_BYTES], spread: u64) -> u64 {
    block.as_chunks::<8>().0.iter().enumerate().fold(0, |bits, (number, word)| {
        // The product gathers the eight high bits in its top byte.
        let found = equal_bytes(u64::from_le_bytes(*word), spread).wrapping_mul(0x0002_0408_1020_4081) >> 56;
        bits | (found << (8 * number))
    })
}

/// Part `index` of `text` split at the byte `separator`. Within a block no branch depends on separator positions: parts are
/// short, and a mispredicted branch costs as much as the block.
#[inline]
fn part_between(text: &[u8], separator: u8, index: usize) -> Option<std::ops::Range<usize>> {
    let spread = u64::from(separator) * 0x0101_0101_0101_0101;
    // The number of separators to pass before the part begins.
    let mut missing = index;
    let mut start = 0;
    for (number, block) in text.chunks(BLOCK_BYTES).enumerate() {
        let mut found = match block.first_chunk() {
            Some(whole) => separators(whole, spread),
            None => {
                let mut filled = [!separator; BLOCK_BYTES];
                filled[..block.len()].copy_from_slice(block);
                separators(&filled, spread)
            }
        };

        while found != 0 {
            let at = number * BLOCK_BYTES + found.trailing_zeros() as usize;
            if missing == 0 {
                return Some(start..at);
            }
            missing -= 1;
            start = at + 1;
            found &= found - 1;
        }
    }

    (missing == 0).then_some(start..text.len())
}

fn one_text(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    match types {
        [a] if is_text(a) => Some((vec![DataType::Utf8View], DataType::Utf8View)),
        _ => None,
    }
}

/// A case conversion.
struct Case {
    /// The ASCII bytes to convert, by flipping bit 5.
    from: std::ops::RangeInclusive<u8>,
    full: fn(&str) -> String,
}

const LOWER: Case = Case { from: b'A'..=b'Z', full: str::to_lowercase };
const UPPER: Case = Case { from: b'a'..=b'z', full: str::to_uppercase };

/// ASCII texts that don't change are shared, short ones are changed without an allocation.
fn change_case(call: &Call<'_>, case: &Case) -> Result<ArrayRef> {
    let text = call.text(0)?;
    let mut out = Substrings::new(text, call.rows);
    let mut buffer = String::new();
    for row in 0..call.rows {
        let Some(text) = text.get(row) else {
            out.push_null();
            continue;
        };

        // Two loops over all bytes without an early exit, so that they are vectorised.
        let ascii = text.bytes().fold(0, |all, byte| all | byte) < 0x80;
        if !ascii {
            out.push_new(&(case.full)(text));
        } else if !text.bytes().fold(false, |any, byte| any | case.from.contains(&byte)) {
            out.push(row, 0..text.len());
        } else {
            buffer.clear();
            buffer.extend(text.bytes().map(|byte| char::from(if case.from.contains(&byte) { byte ^ 0x20 } else { byte })));
            out.push_new(&buffer);
        }
    }

    Ok(out.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eight_bytes_at_a_time_finds_what_one_at_a_time_finds() {
        let random = tiderace_connect::connect::random::RandomStream::new(3, 1);
        for n in 0..20_000 {
            let mut word = random.word(n);
            let len = word as usize % 120;
            let text: String = (0..len)
                .map(|_| {
                    word = word.rotate_left(7).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                    ['/', 'a', '.', 'é', '\u{af}', '0'][(word >> 40) as usize % 6]
                })
                .collect();

            for index in 0..12 {
                let expected = text.split('/').nth(index);
                let found = part_between(text.as_bytes(), b'/', index).map(|range| &text[range]);
                assert_eq!(found, expected, "part {index} of {text:?}");
                assert_eq!(part(&text, "/", index).map(|(start, end)| &text[start..end]), expected);
            }
        }
    }
}
