//! Wide accumulators for doubles and their squares: base-2³² digits covering the whole exponent range.

use super::rounding::Magnitude;

/// The number of fractional digits: the smallest square of a double is 2⁻²¹⁴⁸.
const POINT: usize = 70;
/// All digits: the greatest sum of 2⁶³ squares is 2²¹¹¹.
const DIGITS: usize = 2 * POINT;
const DIGIT_BITS: i32 = 32;
/// How many numbers can be added before carries must be propagated.
const ADDED_MAX: u32 = 1 << 29;

/// An exact number; digit `i` stands for 2^(32 · (i − [`POINT`])). Each digit is signed and has headroom for carries.
#[derive(Clone, Debug)]
pub(in crate::aggregate) struct Digits {
    digits: [i64; DIGITS],
    added: u32,
    /// Nothing was ever added, so most operations can return early.
    is_empty: bool,
}

impl Default for Digits {
    fn default() -> Self {
        Self { digits: [0; DIGITS], added: 0, is_empty: true }
    }
}

/// Normalizes each digit to −2³¹..2³¹ (`balanced`, so small numbers of either sign need few digits) or to 0..2³². The last digit
/// takes the signed remainder.
fn carry(digits: &mut [i128], balanced: bool) {
    let mut over = 0;
    let Some((last, digits)) = digits.split_last_mut() else { return };
    for digit in digits {
        let sum = *digit + over;
        over = (sum + if balanced { 1 << 31 } else { 0 }) >> DIGIT_BITS;
        *digit = sum - (over << DIGIT_BITS);
    }
    *last += over;
}

/// The sign and magnitude of a number whose first digit has weight 2^exponent; `None` for 0.
fn magnitude(digits: &mut [i128], exponent: i32) -> Option<(bool, Magnitude)> {
    carry(digits, true);
    let is_negative = digits.iter().rfind(|d| **d != 0).is_some_and(|d| *d < 0);
    if is_negative {
        for d in digits.iter_mut() {
            *d = -*d;
        }
    }
    carry(digits, false);

    let top = digits.iter().rposition(|d| *d != 0)?;
    let part =
        |from: usize| (from..from + 4).fold(0, |sum, i| sum << DIGIT_BITS | top.checked_sub(i).map_or(0, |i| digits[i] as u128));
    let more = digits[..top.saturating_sub(7)].iter().any(|d| *d != 0);
    let magnitude = Magnitude::new(part(0), part(4), exponent + DIGIT_BITS * (top as i32 - 7), more)?;
    Some((is_negative, magnitude))
}

impl Digits {
    /// Adds or subtracts `magnitude · 2^exponent`.
    pub(in crate::aggregate) fn add(&mut self, magnitude: u128, exponent: i32, is_negative: bool) {
        if magnitude == 0 {
            return;
        }

        self.is_empty = false;
        let position = (exponent + POINT as i32 * DIGIT_BITS) as usize;
        let at = position / DIGIT_BITS as usize;
        let shift = position % DIGIT_BITS as usize;
        let sign = if is_negative { -1 } else { 1 };
        self.digits[at] += sign * i64::from((magnitude as u32) << shift);

        let mut rest = magnitude >> (DIGIT_BITS as usize - shift);
        for digit in &mut self.digits[at + 1..] {
            if rest == 0 {
                break;
            }
            *digit += sign * i64::from(rest as u32);
            rest >>= DIGIT_BITS;
        }

        self.added += 1;
        if self.added >= ADDED_MAX {
            self.carry();
        }
    }

    /// Adds or subtracts `magnitude · factor · 2^exponent`.
    pub(in crate::aggregate) fn add_product(&mut self, magnitude: u128, factor: u64, exponent: i32, is_negative: bool) {
        self.add(u128::from(magnitude as u64) * u128::from(factor), exponent, is_negative);
        self.add((magnitude >> 64) * u128::from(factor), exponent + 64, is_negative);
    }

    /// Adds a finite double.
    pub(in crate::aggregate) fn add_double(&mut self, value: f64) {
        let (magnitude, exponent) = parts(value);
        self.add(magnitude.into(), exponent, value < 0.0);
    }

    pub(in crate::aggregate) fn merge(&mut self, other: &Self) {
        if other.is_empty {
            return;
        }
        self.is_empty = false;
        for (digit, more) in self.digits.iter_mut().zip(&other.digits) {
            *digit += more;
        }
        self.carry();
    }

    fn carry(&mut self) {
        let mut wide = self.digits.map(i128::from);
        carry(&mut wide, true);
        self.digits = wide.map(|digit| digit as i64);
        self.added = 0;
    }

    /// Multiplies by 10^power, then rounds to an integer.
    pub(in crate::aggregate) fn scale_to_integer(&mut self, power: u32) {
        self.carry();
        for _ in 0..power {
            for digit in &mut self.digits {
                *digit *= 10;
            }
            self.carry();
        }

        self.digits[POINT - 1] += 1 << 31;
        let mut wide = self.digits.map(i128::from);
        carry(&mut wide, false);
        wide[..POINT].fill(0);
        self.digits = wide.map(|digit| digit as i64);
        self.carry();
    }

    /// Whether it is negative, and its magnitude; `None` for 0.
    pub(in crate::aggregate) fn magnitude(&self) -> Option<(bool, Magnitude)> {
        magnitude(&mut self.digits.map(i128::from), -(POINT as i32) * DIGIT_BITS)
    }

    /// `count · squares − sum²`.
    pub(in crate::aggregate) fn spread(count: i64, sum: &Self, squares: &Self) -> Option<(bool, Magnitude)> {
        Self::joint_spread(count, [sum, sum], squares)
    }

    /// `count · products − sums[0] · sums[1]`.
    pub(in crate::aggregate) fn joint_spread(count: i64, sums: [&Self; 2], products: &Self) -> Option<(bool, Magnitude)> {
        let [sum, other, products] = [sums[0], sums[1], products].map(|number| {
            let mut number = number.clone();
            number.carry();
            number
        });

        let mut spread = vec![0_i128; 2 * DIGITS];
        for (i, digit) in products.digits.iter().enumerate() {
            spread[i + POINT] += i128::from(*digit) * i128::from(count);
        }

        for (i, a) in sum.digits.iter().enumerate().filter(|(_, a)| **a != 0) {
            for (j, b) in other.digits.iter().enumerate() {
                spread[i + j] -= i128::from(*a) * i128::from(*b);
            }
        }

        magnitude(&mut spread, -2 * POINT as i32 * DIGIT_BITS)
    }

    /// The number as `integer · 2^exponent` with the greatest exponent, if the integer has at most 190 bits. Returns the low 128
    /// bits, the high bits and the exponent.
    pub(in crate::aggregate) fn to_window(&self) -> Option<(u128, i64, i32)> {
        if self.is_empty {
            return Some((0, 0, i32::MAX));
        }

        let mut digits = self.digits.map(i128::from);
        carry(&mut digits, true);
        let Some(first) = digits.iter().position(|d| *d != 0) else { return Some((0, 0, i32::MAX)) };

        let last = digits.iter().rposition(|d| *d != 0)?;
        if last - first >= 7 {
            return None;
        }

        // 7 digits have 224 bits: the low 128 and the signed rest, which fits once trailing zeros are shifted out.
        let zeros = digits[first].trailing_zeros();
        let (mut low, mut high) = (0_u128, 0_i128);
        for i in (first..=last).rev() {
            high = high << DIGIT_BITS | (low >> 96) as i128;
            let (sum, is_over) = (low << DIGIT_BITS).overflowing_add_signed(digits[i]);
            low = sum;
            high += match (is_over, digits[i] < 0) {
                (false, _) => 0,
                (true, true) => -1,
                (true, false) => 1,
            };
        }

        if zeros > 0 {
            low = low >> zeros | (high as u128) << (128 - zeros);
            high >>= zeros;
        }

        let high = i64::try_from(high).ok().filter(|high| high.unsigned_abs() < 1 << 62)?;
        Some((low, high, (first as i32 - POINT as i32) * DIGIT_BITS + zeros as i32))
    }

    /// Writes the digits, trimmed of zeros at both ends: offset, count, then 4 bytes per digit.
    pub(in crate::aggregate) fn write(&self, out: &mut Vec<u8>) {
        if self.is_empty {
            return out.extend_from_slice(&[0, 0]);
        }

        let mut digits = self.clone();
        digits.carry();

        let first = digits.digits.iter().position(|d| *d != 0).unwrap_or(0);
        let end = digits.digits.iter().rposition(|d| *d != 0).map_or(0, |last| last + 1);
        out.extend_from_slice(&[first as u8, (end - first.min(end)) as u8]);
        for digit in &digits.digits[first.min(end)..end] {
            out.extend_from_slice(&(*digit as i32).to_le_bytes());
        }
    }

    /// Reads the output of [`write`](Self::write); also returns the remaining bytes.
    pub(in crate::aggregate) fn read(from: &[u8]) -> (Self, &[u8]) {
        let mut read = Self::default();
        let [first, count, rest @ ..] = from else { return (read, &[]) };
        read.is_empty = *count == 0;
        let (digits, rest) = rest.split_at((4 * usize::from(*count)).min(rest.len()));
        for (digit, bytes) in read.digits.iter_mut().skip(usize::from(*first)).zip(digits.as_chunks::<4>().0) {
            *digit = i32::from_le_bytes(*bytes).into();
        }
        (read, rest)
    }
}

/// Splits the magnitude of a finite double into a 53-bit mantissa and a binary exponent.
pub(in crate::aggregate) fn parts(value: f64) -> (u64, i32) {
    let fraction = value.to_bits() & ((1 << 52) - 1);
    let exponent = (value.to_bits() >> 52) as i32 & 0x7ff;
    if exponent == 0 { (fraction, -1074) } else { (fraction | 1 << 52, exponent - 1075) }
}
