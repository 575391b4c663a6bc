//! Marks a set of bytes in a text with vector instructions, a bit for each byte, so that decoders find them without a search.
//!
//! The instructions are AVX2, detected at run time. Without them nothing is marked, and decoders use their scalar paths.

/// The bytes of text for each word of marks.
const BLOCK_BYTES: usize = 64;

/// The bytes to mark. It is a type, so that the comparisons are compiled for each set.
#[cfg_attr(not(target_arch = "x86_64"), allow(dead_code, reason = "nothing is marked"))]
pub trait ByteSet: Copy {
    /// Whether the set also has all bytes below 0x20.
    const HAS_CONTROLS: bool = false;

    /// Its members; the same one twice if it has only one.
    fn bytes(self) -> [u8; 2];
}

impl ByteSet for u8 {
    fn bytes(self) -> [u8; 2] {
        [self; 2]
    }
}

impl ByteSet for [u8; 2] {
    fn bytes(self) -> [u8; 2] {
        self
    }
}

/// Memory for the marks of one text at a time.
#[derive(Default)]
pub struct Marker(Vec<u64>);

/// A bit for each byte of a text, and ones for more than 128 bytes after it. Empty if the text wasn't marked.
#[derive(Clone, Copy, Default)]
pub struct Marks<'a>(&'a [u64]);

impl Marker {
    /// Marks nothing in a text of under 64 bytes, or on a CPU without the instructions.
    #[inline(always)]
    pub fn mark(&mut self, bytes: &[u8], set: impl ByteSet) -> Marks<'_> {
        let words = bytes.len() / BLOCK_BYTES + 3;
        if self.0.len() < words {
            self.0.resize(words, 0);
        }
        let marks = &mut self.0[..words];
        if mark(bytes, set, marks) { Marks(marks) } else { Marks::default() }
    }
}

#[cfg(not(target_arch = "x86_64"))]
fn mark(_bytes: &[u8], _set: impl ByteSet, _marks: &mut [u64]) -> bool {
    false
}

#[cfg(target_arch = "x86_64")]
#[allow(unsafe_code, reason = "vector instructions")]
#[inline]
fn mark(bytes: &[u8], set: impl ByteSet, marks: &mut [u64]) -> bool {
    use std::arch::x86_64::*;

    #[target_feature(enable = "avx2")]
    fn of_block<S: ByteSet>(block: &[u8; BLOCK_BYTES], set: S) -> u64 {
        let of_half = |half: &[u8]| {
            // SAFETY: each half has 32 bytes, and the load needs no alignment.
            let bytes = unsafe { _mm256_loadu_si256(half.as_ptr().cast()) };
            let is = |byte: u8| _mm256_cmpeq_epi8(bytes, _mm256_set1_epi8(byte as i8));
            let mut found = _mm256_or_si256(is(set.bytes()[0]), is(set.bytes()[1]));
            if S::HAS_CONTROLS {
                found = _mm256_or_si256(found, _mm256_cmpeq_epi8(_mm256_min_epu8(bytes, _mm256_set1_epi8(0x1f)), bytes));
            }
            u64::from(_mm256_movemask_epi8(found) as u32)
        };
        of_half(&block[..32]) | of_half(&block[32..]) << 32
    }

    #[target_feature(enable = "avx2")]
    fn of_text(bytes: &[u8], last: &[u8; BLOCK_BYTES], set: impl ByteSet, marks: &mut [u64]) {
        let (blocks, rest) = bytes.as_chunks();
        for (block, mark) in blocks.iter().zip(marks.iter_mut()) {
            *mark = of_block(block, set);
        }
        let end = of_block(last, set) >> 1 >> (63 - rest.len()) | u64::MAX << rest.len();
        marks[blocks.len()..][..3].copy_from_slice(&[end, u64::MAX, u64::MAX]);
    }

    let Some(last) = bytes.last_chunk().filter(|_| is_x86_feature_detected!("avx2")) else { return false };
    // SAFETY: the CPU has AVX2.
    unsafe { of_text(bytes, last, set, marks) };
    true
}

impl Marks<'_> {
    /// The index of the first mark from `at` on, which is the text's length if it has none. `None` if the text wasn't marked.
    #[inline(always)]
    pub fn find(self, mut at: usize) -> Option<usize> {
        while let Some(&[low, high]) = self.0.get(at / BLOCK_BYTES..at / BLOCK_BYTES + 2) {
            let window = (u128::from(high) << 64 | u128::from(low)) >> (at % BLOCK_BYTES);
            if window != 0 {
                return Some(at + window.trailing_zeros() as usize);
            }
            at = (at / BLOCK_BYTES + 2) * BLOCK_BYTES;
        }
        None
    }

    /// The words with the marks in `start..end`, each with the index of its lowest bit. The text must have been marked.
    #[inline(always)]
    pub fn words(self, start: usize, end: usize) -> impl Iterator<Item = (usize, u64)> {
        let (first, last) = (start / BLOCK_BYTES, end / BLOCK_BYTES);
        let mut from_start = u64::MAX << (start % BLOCK_BYTES);
        self.0[first..last + 1].iter().zip(first..).map(move |(word, block)| {
            let before_end = if block == last { !(u64::MAX << (end % BLOCK_BYTES)) } else { u64::MAX };
            (block * BLOCK_BYTES, word & std::mem::replace(&mut from_start, u64::MAX) & before_end)
        })
    }
}

/// Whether this CPU marks a text of this length. Tests use it to tell a missing vector path from one that fails.
#[cfg(test)]
pub fn is_marked(length: usize) -> bool {
    #[cfg(target_arch = "x86_64")]
    let has_instructions = is_x86_feature_detected!("avx2");
    #[cfg(not(target_arch = "x86_64"))]
    let has_instructions = false;
    has_instructions && length >= BLOCK_BYTES
}
