//! Sums that can be retracted: 192-bit integers.

/// A signed 192-bit integer, `high · 2¹²⁸ + low`: holds any sum of 2⁶³ decimals of 38 digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct I192 {
    pub(crate) low: u128,
    pub(crate) high: i64,
}

impl I192 {
    pub(crate) const BYTES: usize = 24;
    /// Addition can't overflow if `high` of both operands is below this.
    pub(crate) const ROOM: u64 = 1 << 62;

    pub(crate) fn add(self, other: Self) -> Self {
        let (low, carry) = self.low.overflowing_add(other.low);
        Self { low, high: self.high.wrapping_add(other.high).wrapping_add(i64::from(carry)) }
    }

    pub(crate) fn negated(self) -> Self {
        let (low, carry) = (!self.low).overflowing_add(1);
        Self { low, high: (!self.high).wrapping_add(i64::from(carry)) }
    }

    /// `value · weight`.
    pub(crate) fn product(value: i128, weight: i64) -> Self {
        if weight == 1 {
            return value.into();
        }
        let (a, b) = (value.unsigned_abs(), u128::from(weight.unsigned_abs()));
        let (low, high) = ((a & u128::from(u64::MAX)) * b, (a >> 64) * b);
        let (sum, carry) = low.overflowing_add(high << 64);
        let magnitude = Self { low: sum, high: (high >> 64) as i64 + i64::from(carry) };
        if (value < 0) == (weight < 0) { magnitude } else { magnitude.negated() }
    }

    /// `self · 2^by`, while `high` stays below [`ROOM`](Self::ROOM).
    pub(crate) fn shifted_left(self, by: u32) -> Option<Self> {
        if by == 0 || self == Self::default() {
            return Some(self);
        }
        let high = i128::from(self.high).checked_shl(by).filter(|high| high >> by == i128::from(self.high))?;
        let high = i64::try_from(high | (self.low >> (128 - by)) as i128).ok()?;
        (high.unsigned_abs() < Self::ROOM).then_some(Self { low: self.low << by, high })
    }

    /// `self / 2^by`, rounded down; `by < 128`.
    pub(crate) fn shifted_right(self, by: u32) -> Self {
        if by == 0 {
            return self;
        }
        let high = i128::from(self.high);
        Self { low: self.low >> by | (high as u128) << (128 - by), high: (high >> by) as i64 }
    }

    /// The number of trailing zero bits; 192 for 0.
    pub(crate) fn trailing_zeros(self) -> u32 {
        if self.low == 0 { 128 + self.high.trailing_zeros() } else { self.low.trailing_zeros() }
    }

    /// The same number in 128 bits, if it fits.
    pub(crate) fn to_i128(self) -> Option<i128> {
        let low = self.low as i128;
        (self.high == (low >> 127) as i64).then_some(low)
    }

    /// `self · 10^digits / count`, rounded half away from zero; `None` when it has more than 38 digits. `count > 0`, `digits <= 38`.
    pub(crate) fn average(self, count: i64, digits: u32) -> Option<i128> {
        let negative = self.high < 0;
        let magnitude = if negative { self.negated() } else { self };
        let divisor = u128::from(count.unsigned_abs());

        // If the dividend fits in 128 bits, divide once instead of once per digit.
        let scaled = 10_u128.checked_pow(digits).and_then(|factor| magnitude.low.checked_mul(factor)?.checked_add(divisor / 2));
        if let (0, Some(scaled)) = (magnitude.high, scaled) {
            let result = i128::try_from(scaled / divisor).ok().filter(|r| *r < DECIMAL_END)?;
            return Some(if negative { -result } else { result });
        }

        let limbs = [magnitude.high as u64, (magnitude.low >> 64) as u64, magnitude.low as u64];
        let mut remainder = 0_u128;
        let mut quotient = [0_u64; 3];
        for (limb, out) in limbs.iter().zip(&mut quotient) {
            let part = (remainder << 64) | u128::from(*limb);
            *out = (part / divisor) as u64;
            remainder = part % divisor;
        }

        if quotient[0] != 0 {
            return None;
        }

        let mut result = (u128::from(quotient[1]) << 64) | u128::from(quotient[2]);
        for _ in 0..digits {
            remainder *= 10;
            result = result.checked_mul(10)?.checked_add(remainder / divisor)?;
            remainder %= divisor;
        }

        if remainder * 2 >= divisor {
            result = result.checked_add(1)?;
        }

        let result = i128::try_from(result).ok().filter(|r| *r < DECIMAL_END)?;
        Some(if negative { -result } else { result })
    }

    pub(crate) fn write(self, out: &mut [u8]) {
        out[..16].copy_from_slice(&self.low.to_le_bytes());
        out[16..24].copy_from_slice(&self.high.to_le_bytes());
    }

    pub(crate) fn read(from: &[u8]) -> Self {
        Self { low: u128::from_le_bytes(array(from, 0)), high: i64::from_le_bytes(array(from, 16)) }
    }
}

impl From<i128> for I192 {
    fn from(value: i128) -> Self {
        Self { low: value as u128, high: (value >> 127) as i64 }
    }
}

/// 10³⁸: the first number that DECIMAL(38) can't hold.
pub(crate) const DECIMAL_END: i128 = 100_000_000_000_000_000_000_000_000_000_000_000_000;

/// `N` bytes of a slot. The layout of a slot is fixed when it is compiled, so the range is always inside.
#[inline]
pub(crate) fn array<const N: usize>(slot: &[u8], at: usize) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(&slot[at..at + N]);
    out
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_192_bit_sum_equals_the_128_bit_one_where_that_fits(values in prop::collection::vec((any::<i64>(), -5_i64..5), 0..50)) {
            let exact: i128 = values.iter().map(|(v, w)| i128::from(*v) * i128::from(*w)).sum();
            let sum = values.iter().fold(I192::default(), |s, (v, w)| s.add(I192::product(i128::from(*v), *w)));
            prop_assert_eq!(sum.to_i128(), Some(exact));
            let mut bytes = [0; I192::BYTES];
            sum.write(&mut bytes);
            prop_assert_eq!(I192::read(&bytes), sum);
        }
    }

    #[test]
    fn sums_beyond_128_bits_come_back() {
        let big = DECIMAL_END - 1;
        let mut sum = I192::default();
        for _ in 0..10 {
            sum = sum.add(I192::product(big, 7));
        }
        assert_eq!(sum.to_i128(), None);
        assert_eq!(sum.average(70, 0), Some(big));

        sum = sum.add(I192::product(big, -69));
        assert_eq!(sum.to_i128(), Some(big));
    }

    #[test]
    fn averages_round_half_away_from_zero() {
        assert_eq!(I192::from(5).average(2, 0), Some(3));
        assert_eq!(I192::from(-5).average(2, 0), Some(-3));
        assert_eq!(I192::from(1).average(3, 4), Some(3333));
        assert_eq!(I192::from(-2).average(3, 4), Some(-6667));
        assert_eq!(I192::from(DECIMAL_END - 1).average(1, 1), None);
    }
}
