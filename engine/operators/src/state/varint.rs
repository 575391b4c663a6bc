//! A number of 64 bits, or NULL, in 1 to 9 bytes.
//!
//! The trailing zeros of the first byte encode the length, so a number is read with one load and two shifts, without a loop.
//!
//! ```text
//! NULL              01
//! n < 2^56 − 1      k bytes, little endian: k − 1 zeros, a one, then n + 1 in 7k bits
//! any other         00, then n in 8 bytes, little endian
//! ```

pub(super) const NULL: u8 = 1;
const SHORT_END: u64 = (1 << 56) - 1;
pub(super) const BYTES_MAX: usize = 9;

/// Writes `number` at `*at` and advances it. Needs room for [`BYTES_MAX`] bytes, and may overwrite them all.
#[inline(always)]
pub(super) fn write(bytes: &mut [u8], at: &mut usize, number: u64) {
    let to = &mut bytes[*at..][..BYTES_MAX];
    if number < SHORT_END {
        // Divides by 7; exact for numbers below 64.
        let more = ((number + 1).ilog2() * 37) >> 8;
        to[..8].copy_from_slice(&((((number + 1) << 1) | 1) << more).to_le_bytes());
        *at += more as usize + 1;
    } else {
        to[0] = 0;
        to[1..].copy_from_slice(&number.to_le_bytes());
        *at += BYTES_MAX;
    }
}

/// Takes a number or NULL off the front; `None` when the bytes end too early.
#[inline]
pub(super) fn read(bytes: &mut &[u8]) -> Option<Option<u64>> {
    let length = bytes.first()?.trailing_zeros() as usize + 1;
    let (own, rest) = bytes.split_at_checked(length)?;
    let number = if length == BYTES_MAX {
        Some(u64::from_le_bytes(*own.last_chunk()?))
    } else {
        let word = match bytes.first_chunk() {
            Some(word) => u64::from_le_bytes(*word),
            None => own.iter().rev().fold(0, |word, byte| (word << 8) | u64::from(*byte)),
        };
        ((word << (64 - 8 * length)) >> (64 - 7 * length)).checked_sub(1)
    };

    *bytes = rest;
    Some(number)
}

/// Makes numbers near zero small, whatever their sign.
#[inline]
pub(super) fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}

#[inline]
pub(super) fn unzigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

/// Appends a number: one byte below 127, two below 16,383, nine at most.
#[inline]
pub fn push_varint(out: &mut Vec<u8>, number: u64) {
    let mut at = out.len();
    out.extend_from_slice(&[0; BYTES_MAX]);
    write(out, &mut at, number);
    out.truncate(at);
}

/// Reads a number written by [`push_varint`] from the front of `bytes`; `None` if there is no valid one.
#[inline]
pub fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    read(bytes)?
}

/// Like [`take_varint`], and faster if the number nearly always has one byte.
#[inline(always)]
pub(crate) fn take_small_varint(bytes: &mut &[u8]) -> Option<u64> {
    let (first, rest) = bytes.split_first()?;
    if first & 1 == 0 {
        return take_varint(bytes);
    }
    *bytes = rest;
    u64::from(first >> 1).checked_sub(1)
}

/// Like [`push_varint`], and faster if the number nearly always has one byte.
#[inline(always)]
pub(crate) fn push_small_varint(out: &mut Vec<u8>, number: u64) {
    if number < 127 { out.push(((number as u8 + 1) << 1) | 1) } else { push_varint(out, number) }
}
