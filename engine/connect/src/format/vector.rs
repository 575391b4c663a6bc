//! The vector instructions that read records by their shape: AVX2, detected at run time.

/// The bytes that one instruction compares.
pub const LANES: usize = 32;

/// A bit for each of [`LANES`] bytes of JSON.
#[derive(Clone, Copy)]
#[cfg_attr(not(target_arch = "x86_64"), allow(dead_code, reason = "there is no `Vector`"))]
pub struct Classes {
    pub quotes: u32,
    pub backslashes: u32,
    /// Control characters, and what isn't ASCII.
    pub unusual: u32,
}

/// Proof that the CPU has the instructions.
#[derive(Clone, Copy)]
#[cfg(target_arch = "x86_64")]
pub struct Vector(());

#[cfg(target_arch = "x86_64")]
#[allow(unsafe_code, reason = "vector instructions")]
mod x86 {
    use std::arch::x86_64::*;

    use super::{Classes, LANES, Vector};

    /// The 16 bytes from index `n` on are the shuffle that moves `n` bytes to the end, after zeros.
    static RIGHT_ALIGNED: [i8; 32] =
        [-1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, -1, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15];

    impl Vector {
        pub fn detect() -> Option<Self> {
            (is_x86_feature_detected!("avx2")
                && is_x86_feature_detected!("bmi1")
                && is_x86_feature_detected!("bmi2")
                && is_x86_feature_detected!("popcnt"))
            .then_some(Self(()))
        }

        /// Compiles `work` for these instructions. It and what it calls must be `#[inline(always)]`, or each becomes a call.
        #[inline(always)]
        pub fn enable<T>(self, work: impl FnOnce() -> T) -> T {
            #[target_feature(enable = "avx2,bmi1,bmi2,popcnt")]
            fn enabled<T>(work: impl FnOnce() -> T) -> T {
                work()
            }
            // SAFETY: `self` proves that the CPU has them.
            unsafe { enabled(work) }
        }

        /// A bit for each byte that differs.
        #[inline(always)]
        pub fn differences(self, a: &[u8; LANES], b: &[u8; LANES]) -> u32 {
            // SAFETY: the CPU has AVX2, both have 32 bytes, and the loads need no alignment.
            unsafe {
                let a = _mm256_loadu_si256(a.as_ptr().cast());
                let b = _mm256_loadu_si256(b.as_ptr().cast());
                !(_mm256_movemask_epi8(_mm256_cmpeq_epi8(a, b)) as u32)
            }
        }

        #[inline(always)]
        pub fn classes(self, bytes: &[u8; LANES]) -> Classes {
            // SAFETY: the CPU has AVX2, there are 32 bytes, and the load needs no alignment.
            unsafe {
                let bytes = _mm256_loadu_si256(bytes.as_ptr().cast());
                Classes {
                    quotes: _mm256_movemask_epi8(_mm256_cmpeq_epi8(bytes, _mm256_set1_epi8(b'"' as i8))) as u32,
                    backslashes: _mm256_movemask_epi8(_mm256_cmpeq_epi8(bytes, _mm256_set1_epi8(b'\\' as i8))) as u32,
                    unusual: _mm256_movemask_epi8(_mm256_cmpgt_epi8(_mm256_set1_epi8(0x20), bytes)) as u32,
                }
            }
        }

        /// A bit for each byte that is no digit.
        #[inline(always)]
        pub fn non_digits(self, bytes: &[u8; LANES]) -> u32 {
            // SAFETY: the CPU has AVX2, there are 32 bytes, and the load needs no alignment.
            unsafe {
                let digits = _mm256_sub_epi8(_mm256_loadu_si256(bytes.as_ptr().cast()), _mm256_set1_epi8(b'0' as i8));
                _mm256_movemask_epi8(_mm256_adds_epu8(digits, _mm256_set1_epi8(118))) as u32
            }
        }

        /// How many digits `bytes` begin with, and their value.
        #[inline(always)]
        pub fn digits(self, bytes: &[u8; 16]) -> (usize, i64) {
            // SAFETY: the CPU has AVX2, both loads have 16 bytes, and they need no alignment.
            unsafe {
                let digits = _mm_sub_epi8(_mm_loadu_si128(bytes.as_ptr().cast()), _mm_set1_epi8(b'0' as i8));
                let count = (_mm_movemask_epi8(_mm_adds_epu8(digits, _mm_set1_epi8(118))) as u16).trailing_zeros() as usize;
                let digits = _mm_shuffle_epi8(digits, _mm_loadu_si128(RIGHT_ALIGNED[count..][..16].as_ptr().cast()));
                let pairs = _mm_maddubs_epi16(digits, _mm_set1_epi16(1 << 8 | 10));
                let fours = _mm_madd_epi16(pairs, _mm_set1_epi32(1 << 16 | 100));
                let eights = _mm_cvtsi128_si64(_mm_madd_epi16(_mm_packus_epi32(fours, fours), _mm_set1_epi32(1 << 16 | 10_000)));
                (count, (eights & 0xffff_ffff) * 100_000_000 + (eights >> 32))
            }
        }
    }
}

#[derive(Clone, Copy)]
#[cfg(not(target_arch = "x86_64"))]
pub enum Vector {}

#[cfg(not(target_arch = "x86_64"))]
impl Vector {
    pub fn detect() -> Option<Self> {
        None
    }

    pub fn enable<T>(self, _work: impl FnOnce() -> T) -> T {
        match self {}
    }

    pub fn differences(self, _a: &[u8; LANES], _b: &[u8; LANES]) -> u32 {
        match self {}
    }

    pub fn classes(self, _bytes: &[u8; LANES]) -> Classes {
        match self {}
    }

    pub fn non_digits(self, _bytes: &[u8; LANES]) -> u32 {
        match self {}
    }

    pub fn digits(self, _bytes: &[u8; 16]) -> (usize, i64) {
        match self {}
    }
}

/// The `N` bytes from `at` on. Where the compiler knows the length of `bytes` and a limit of `at`, nothing is checked.
#[inline(always)]
pub fn chunk<const N: usize>(bytes: &[u8], at: usize) -> &[u8; N] {
    bytes[at..].first_chunk().expect("callers check that a whole window follows")
}
