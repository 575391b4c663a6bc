//! States of layout 1: sums as two doubles, about 106 bits, rounded when they needed more.
//!
//! Restored slots of this layout stay as they are until their group receives a row, so that an emitted result is retracted with
//! the same digits. Then [`Exact`](super::exact::Exact) continues from the value of the old sum.

use super::numeric::array;

/// Two doubles that do not overlap, the greater one first.
type Doubled = (f64, f64);

fn two_sum(a: f64, b: f64) -> Doubled {
    let sum = a + b;
    let other = sum - a;
    (sum, (a - (sum - other)) + (b - other))
}

/// Veltkamp's and Dekker's exact product: `a · b` is the sum of both, if nothing overflows.
fn two_product(a: f64, b: f64) -> Doubled {
    const SPLIT: f64 = 134_217_729.0; // 2²⁷ + 1

    let split = |x: f64| {
        let t = SPLIT * x;
        let high = t - (t - x);
        (high, x - high)
    };

    let product = a * b;
    let (ah, al) = split(a);
    let (bh, bl) = split(b);
    (product, ((ah * bh - product) + ah * bl + al * bh) + al * bl)
}

fn add(a: Doubled, b: Doubled) -> Doubled {
    let (sum, error) = two_sum(a.0, b.0);
    let (low, low_error) = two_sum(a.1, b.1);
    let (sum, error) = two_sum(sum, error + low);
    two_sum(sum, error + low_error)
}

fn square(a: Doubled) -> Doubled {
    let (high, low) = two_product(a.0, a.0);
    two_sum(high, low + (a.0 * a.1 + a.1 * a.0))
}

fn divided(a: Doubled, by: f64) -> Doubled {
    let first = a.0 / by;
    let (high, low) = if by == 1.0 { (-first, 0.0) } else { two_product(-first, by) };
    let rest = add(a, (high, if low.is_finite() { low } else { 0.0 }));
    two_sum(first, rest.0 / by)
}

fn double(slot: &[u8], at: usize) -> f64 {
    f64::from_le_bytes(array(slot, at))
}

fn long(slot: &[u8], at: usize) -> i64 {
    i64::from_le_bytes(array(slot, at))
}

/// A sum of doubles.
#[derive(Clone, Copy, Debug)]
pub(in crate::aggregate) struct DoubledSum {
    pub(in crate::aggregate) high: f64,
    pub(in crate::aggregate) low: f64,
    /// Weights of finite values.
    pub(in crate::aggregate) finite: i64,
    pub(in crate::aggregate) nan: i64,
    pub(in crate::aggregate) positive: i64,
    pub(in crate::aggregate) negative: i64,
}

impl DoubledSum {
    pub(in crate::aggregate) fn read(slot: &[u8]) -> Self {
        Self {
            high: double(slot, 0),
            low: double(slot, 8),
            finite: long(slot, 16),
            nan: long(slot, 24),
            positive: long(slot, 32),
            negative: long(slot, 40),
        }
    }

    pub(in crate::aggregate) fn value(&self) -> f64 {
        if self.nan != 0 || (self.positive != 0 && self.negative != 0) {
            f64::NAN
        } else if self.positive != 0 {
            f64::INFINITY
        } else if self.negative != 0 {
            f64::NEG_INFINITY
        } else if self.finite == 0 {
            0.0
        } else if self.high.is_finite() {
            self.high + self.low + 0.0
        } else {
            self.high
        }
    }
}

/// Sum and squares of numbers as doubles, even for integers and decimals.
#[derive(Clone, Copy, Debug)]
pub(in crate::aggregate) struct DoubledMoments {
    pub(in crate::aggregate) sum: Doubled,
    pub(in crate::aggregate) squares: Doubled,
    /// Weights of finite values.
    pub(in crate::aggregate) finite: i64,
    /// Weights of NaN, infinite values and values whose square is infinite.
    pub(in crate::aggregate) infinite: i64,
}

impl DoubledMoments {
    pub(in crate::aggregate) fn read(slot: &[u8]) -> Self {
        Self {
            sum: (double(slot, 0), double(slot, 8)),
            squares: (double(slot, 16), double(slot, 24)),
            finite: long(slot, 32),
            infinite: long(slot, 40),
        }
    }

    pub(in crate::aggregate) fn variance(&self, sample: bool) -> Option<f64> {
        let count = self.finite + self.infinite;
        let divisor = if sample { count - 1 } else { count };
        if divisor <= 0 {
            return None;
        }
        if self.infinite != 0 {
            return Some(f64::NAN);
        }

        let mean_square = divided(square(self.sum), count as f64);
        let rest = add(self.squares, (-mean_square.0, -mean_square.1));
        let rest = rest.0 + rest.1;
        Some(if rest <= self.squares.0.abs() * 1e-28 { 0.0 } else { rest / divisor as f64 })
    }
}
