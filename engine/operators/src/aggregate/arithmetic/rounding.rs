//! Rounds exact numbers to the nearest double.

/// A positive number `digits · 2^exponent`, with the top of its 128 bits set. `more` is the sticky bit: a nonzero remainder.
#[derive(Clone, Copy, Debug)]
pub(in crate::aggregate) struct Magnitude {
    digits: u128,
    exponent: i32,
    more: bool,
}

const MANTISSA_BITS: i32 = 53;
/// The exponent range of normal doubles.
const POWER_MIN: i32 = -1022;
const POWER_MAX: i32 = 1023;

impl Magnitude {
    /// `(high · 2¹²⁸ + low) · 2^exponent`, plus a fraction of the last digit if `more`, which needs a `high` above 0. `None` for
    /// 0.
    pub(in crate::aggregate) fn new(high: u128, low: u128, exponent: i32, more: bool) -> Option<Self> {
        if high == 0 {
            let zeros = low.leading_zeros();
            return (low != 0).then(|| Self { digits: low << zeros, exponent: exponent - zeros as i32, more });
        }
        let zeros = high.leading_zeros();
        let digits = high << zeros | low >> 1 >> (127 - zeros);
        Some(Self { digits, exponent: exponent + 128 - zeros as i32, more: more || low << zeros != 0 })
    }

    /// Divides by positive integers. All bits of the quotient are exact, or only 63 if the last divisor exceeds 1.
    pub(in crate::aggregate) fn over(self, divisors: impl IntoIterator<Item = u64>) -> Self {
        let mut quotient = self;
        let mut last = 1_u64;
        for divisor in divisors {
            // One division by a product is quicker than two, and rounds once.
            last = last.checked_mul(divisor).unwrap_or_else(|| {
                quotient = quotient.divided(last);
                divisor
            });
        }

        if last == 1 { quotient } else { quotient.divided_at_last(last) }
    }

    /// The quotient at full precision.
    fn divided(self, divisor: u64) -> Self {
        let divisor = u128::from(divisor);
        let quotient = self.digits / divisor;
        let remainder = self.digits % divisor;

        // At most 64, and the remainder has 64 bits: nothing is lost.
        let zeros = quotient.leading_zeros();
        let rest = remainder << zeros;

        Self {
            digits: (quotient << zeros) | (rest / divisor),
            exponent: self.exponent - zeros as i32,
            more: self.more || !rest.is_multiple_of(divisor),
        }
    }

    /// The quotient with 63 bits: a quotient of 64 bits costs one machine instruction.
    fn divided_at_last(self, divisor: u64) -> Self {
        let up = divisor.leading_zeros();
        let half = self.digits >> 1;
        let divisor = u128::from(divisor << up);
        let quotient = half / divisor;
        let more = self.more || self.digits & 1 == 1 || half - quotient * divisor != 0;
        let zeros = quotient.leading_zeros();
        Self { digits: quotient << zeros, exponent: self.exponent + 1 + up as i32 - zeros as i32, more }
    }

    /// Rounds to the nearest double, ties to even; infinity on overflow.
    pub(in crate::aggregate) fn to_double(self) -> f64 {
        let power = self.exponent + 127;
        if power > POWER_MAX {
            return f64::INFINITY;
        }

        // Subnormals have fewer mantissa bits, down to none.
        let bits = MANTISSA_BITS - (POWER_MIN - power).max(0);
        if bits < 0 {
            return 0.0;
        }

        let cut = 128 - bits as u32;
        let (kept, rest) =
            if cut == 128 { (0, self.digits) } else { (self.digits >> cut, self.digits << (128 - cut) >> (128 - cut)) };
        let half = 1 << (cut - 1);
        let up = rest > half || rest == half && (self.more || kept & 1 == 1);

        // The leading bit increments the exponent, as does a carry from rounding.
        let exponent = (power - POWER_MIN).max(0) as u64;
        f64::from_bits((exponent << 52) + kept as u64 + u64::from(up))
    }

    /// The square root of the nearest double, as if doubles had an unbounded exponent.
    pub(in crate::aggregate) fn root(self) -> f64 {
        let half = (self.exponent + 127).div_euclid(2);
        // Scale to between 1 and 4, so the root is between 1 and 2.
        let root = Self { exponent: self.exponent - 2 * half, ..self }.to_double().sqrt().to_bits();
        let digits = root & ((1 << 52) - 1) | 1 << 52;
        let exponent = (root >> 52) as i32 - 1075 + half;
        Self::new(0, digits.into(), exponent, false).map_or(0.0, Self::to_double)
    }
}
