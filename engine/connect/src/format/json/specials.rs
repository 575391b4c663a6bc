//! Finds the bytes at which a string's plain text ends: quotes, backslashes and control characters.
//!
//! With AVX2, one pass marks them in a whole record, so that the end of most strings is found without a branch on their length.

const ONES: u64 = 0x0101_0101_0101_0101;
const HIGHS: u64 = 0x8080_8080_8080_8080;

/// Memory for the marks of one text at a time.
#[derive(Default)]
pub struct Marker(Vec<u64>);

/// A bit for each byte of a text, and ones for more than 128 bytes after it. Empty if the text wasn't marked.
#[derive(Clone, Copy, Default)]
pub struct Marks<'a>(&'a [u64]);

impl Marker {
    /// Marks nothing in a text of under 64 bytes, or on a CPU without the instructions.
    #[inline]
    pub fn mark(&mut self, bytes: &[u8]) -> Marks<'_> {
        self.0.clear();
        mark(bytes, &mut self.0);
        Marks(&self.0)
    }
}

#[cfg(not(target_arch = "x86_64"))]
fn mark(_bytes: &[u8], _marks: &mut Vec<u64>) {}

#[cfg(target_arch = "x86_64")]
#[allow(unsafe_code, reason = "vector instructions")]
#[inline]
fn mark(bytes: &[u8], marks: &mut Vec<u64>) {
    use std::arch::x86_64::*;

    #[target_feature(enable = "avx2")]
    fn of_block(block: &[u8; 64]) -> u64 {
        let of_half = |half: &[u8]| {
            // SAFETY: each half has 32 bytes, and the load needs no alignment.
            let bytes = unsafe { _mm256_loadu_si256(half.as_ptr().cast()) };
            let is = |byte: u8| _mm256_cmpeq_epi8(bytes, _mm256_set1_epi8(byte as i8));
            let is_control = _mm256_cmpeq_epi8(_mm256_min_epu8(bytes, _mm256_set1_epi8(0x1f)), bytes);
            u64::from(_mm256_movemask_epi8(_mm256_or_si256(_mm256_or_si256(is(b'"'), is(b'\\')), is_control)) as u32)
        };
        of_half(&block[..32]) | of_half(&block[32..]) << 32
    }

    #[target_feature(enable = "avx2")]
    fn of_text(bytes: &[u8], last: &[u8; 64], marks: &mut Vec<u64>) {
        let (blocks, rest) = bytes.as_chunks();
        marks.resize(blocks.len() + 3, u64::MAX);
        for (block, mark) in blocks.iter().zip(marks.iter_mut()) {
            *mark = of_block(block);
        }
        marks[blocks.len()] = of_block(last) >> 1 >> (63 - rest.len()) | u64::MAX << rest.len();
    }

    if let Some(last) = bytes.last_chunk()
        && is_x86_feature_detected!("avx2")
    {
        // SAFETY: the CPU has AVX2.
        unsafe { of_text(bytes, last, marks) }
    }
}

impl Marks<'_> {
    /// The index of the first special byte from `at` on; `bytes.len()` when there is none. `bytes`: the text of these marks.
    #[inline(always)]
    pub fn find(self, bytes: &[u8], mut at: usize) -> usize {
        while let Some(&[low, high]) = self.0.get(at / 64..at / 64 + 2) {
            let window = (u128::from(high) << 64 | u128::from(low)) >> (at % 64);
            if window != 0 {
                return at + window.trailing_zeros() as usize;
            }
            at = at / 64 * 64 + 128;
        }
        search(bytes, at)
    }
}

/// A high bit in each byte of `word` that is special. Only the lowest set bit is reliable.
fn special_bits(word: u64) -> u64 {
    let quote = word ^ (ONES * b'"' as u64);
    let backslash = word ^ (ONES * b'\\' as u64);
    let zero = |x: u64| x.wrapping_sub(ONES) & !x;
    (zero(quote) | zero(backslash) | (word.wrapping_sub(ONES * 0x20) & !word)) & HIGHS
}

/// Like [`Marks::find`], without marks.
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

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn special_bytes_are_found_from_any_place_with_and_without_marks(
            bytes in prop::collection::vec(prop_oneof![12 => Just(b'a'), 1 => any::<u8>()], 0..400),
        ) {
            let mut marker = Marker::default();
            marker.mark(&[b'"'; 500]);
            let marks = marker.mark(&bytes);
            for start in 0..=bytes.len() + 1 {
                let expected = (start..bytes.len()).find(|i| matches!(bytes[*i], b'"' | b'\\' | 0..0x20));
                let expected = expected.unwrap_or(bytes.len().max(start));
                prop_assert_eq!((marks.find(&bytes, start), search(&bytes, start)), (expected, expected));
            }
        }
    }
}
