//! Finds the bytes at which a string's plain text ends: quotes, backslashes and control characters.
//!
//! With AVX2, one pass marks them in a whole record, so that the end of most strings is found without a branch on their length.

use crate::format::marks::{ByteSet, Marks};

const ONES: u64 = 0x0101_0101_0101_0101;
const HIGHS: u64 = 0x8080_8080_8080_8080;

/// The set of those bytes.
#[derive(Clone, Copy)]
pub struct Specials;

impl ByteSet for Specials {
    const HAS_CONTROLS: bool = true;

    fn bytes(self) -> [u8; 2] {
        *b"\"\\"
    }
}

/// The index of the first special byte from `at` on; `bytes.len()` when there is none. `marks`: those of `bytes`, or empty.
#[inline(always)]
pub fn find(marks: Marks<'_>, bytes: &[u8], at: usize) -> usize {
    marks.find(at).unwrap_or_else(|| search(bytes, at))
}

/// A high bit in each byte of `word` that is special. Only the lowest set bit is reliable.
fn special_bits(word: u64) -> u64 {
    let quote = word ^ (ONES * b'"' as u64);
    let backslash = word ^ (ONES * b'\\' as u64);
    let zero = |x: u64| x.wrapping_sub(ONES) & !x;
    (zero(quote) | zero(backslash) | (word.wrapping_sub(ONES * 0x20) & !word)) & HIGHS
}

/// Like [`find`], without marks.
fn search(bytes: &[u8], mut at: usize) -> usize {
    // Without a branch inside, a block becomes a few vector instructions.
    let is_plain =
        |block: &[u8; 16]| !block.iter().fold(false, |any, byte| any | (*byte == b'"') | (*byte == b'\\') | (*byte < 0x20));
    while bytes.get(at..).and_then(|rest| rest.first_chunk()).is_some_and(is_plain) {
        at += 16;
    }

    while let Some(chunk) = bytes.get(at..).and_then(|rest| rest.first_chunk::<8>()) {
        let bits = special_bits(u64::from_le_bytes(*chunk));
        if bits != 0 {
            return at + (bits.trailing_zeros() / 8) as usize;
        }
        at += 8;
    }

    while let Some(byte) = bytes.get(at) {
        if *byte == b'"' || *byte == b'\\' || *byte < 0x20 {
            return at;
        }
        at += 1;
    }

    at
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::format::marks::Marker;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn special_bytes_are_found_from_any_place_with_and_without_marks(
            bytes in prop::collection::vec(prop_oneof![12 => Just(b'a'), 1 => any::<u8>()], 0..400),
        ) {
            let mut marker = Marker::default();
            marker.mark(&[b'"'; 500], Specials);
            let marks = marker.mark(&bytes, Specials);
            for start in 0..=bytes.len() + 1 {
                let expected = (start..bytes.len()).find(|i| matches!(bytes[*i], b'"' | b'\\' | 0..0x20));
                let expected = expected.unwrap_or(bytes.len().max(start));
                prop_assert_eq!((find(marks, &bytes, start), search(&bytes, start)), (expected, expected));
            }
        }
    }
}
