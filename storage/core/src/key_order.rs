//! Compares keys a word at a time. Most are a few words long, and calling `memcmp` costs more than comparing them inline.

use std::cmp::Ordering;

/// Longer keys go to `memcmp`.
const SHORT_BYTES: usize = 32;

#[inline(always)]
fn ends<const N: usize>(key: &[u8]) -> (Option<&[u8; N]>, Option<&[u8; N]>) {
    (key.first_chunk(), key.last_chunk())
}

/// `a == b`.
#[inline(always)]
#[must_use]
pub fn equal(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len()
        && match a.len() {
            8..=16 => ends::<8>(a) == ends::<8>(b),
            17..=SHORT_BYTES => ends::<16>(a) == ends::<16>(b),
            4..=7 => ends::<4>(a) == ends::<4>(b),
            0 => true,
            _ => a == b,
        }
}

/// `a.cmp(b)`.
#[inline(always)]
#[must_use]
pub fn compare(a: &[u8], b: &[u8]) -> Ordering {
    let common = a.len().min(b.len());
    let (x, y) = (&a[..common], &b[..common]);

    // Where the ends overlap, the second repeats bytes that were equal.
    match (ends::<16>(x), ends::<16>(y), ends::<8>(x), ends::<8>(y)) {
        _ if common > SHORT_BYTES => x.cmp(y),
        ((Some(x0), Some(x1)), (Some(y0), Some(y1)), ..) => {
            (u128::from_be_bytes(*x0), u128::from_be_bytes(*x1)).cmp(&(u128::from_be_bytes(*y0), u128::from_be_bytes(*y1)))
        }
        (.., (Some(x0), Some(x1)), (Some(y0), Some(y1))) => joined(*x0, *x1).cmp(&joined(*y0, *y1)),
        _ => x.cmp(y),
    }
    .then(a.len().cmp(&b.len()))
}

#[inline(always)]
fn joined(high: [u8; 8], low: [u8; 8]) -> u128 {
    (u128::from(u64::from_be_bytes(high)) << 64) | u128::from(u64::from_be_bytes(low))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agree_with_slices_wherever_keys_differ() {
        let key = |len: usize, odd: usize| (0..len).map(|at| if at == odd { 200 } else { 7 }).collect::<Vec<u8>>();
        let keys: Vec<_> = (0..36).flat_map(|len| (0..=len).map(move |odd| key(len, odd))).collect();
        for a in &keys {
            for b in &keys {
                assert_eq!((equal(a, b), compare(a, b)), (a == b, a.cmp(b)), "{a:?} {b:?}");
            }
        }
    }
}
