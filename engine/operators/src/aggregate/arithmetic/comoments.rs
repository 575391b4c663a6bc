//! Covariance, correlation and regression from exact sums, so that they depend on neither order nor retractions.

use tiderace_storage::PointTable;

use super::digits::Digits;
use super::exact::{Exact, Numeric};
use super::rounding::Magnitude;

/// A function of pairs `(y, x)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum PairFunction {
    /// `corr`.
    Correlation,
    /// `covar_pop`.
    PopulationCovariance,
    /// `covar_samp`.
    SampleCovariance,
    /// `regr_slope`.
    Slope,
    /// `regr_intercept`.
    Intercept,
}

/// What a pair adds to the sums: `y`, `x`, their rounded product, and its rounding error.
#[must_use]
pub fn terms(y: f64, x: f64) -> [f64; 4] {
    let product = y * x;
    [y, x, product, y.mul_add(x, -product)]
}

/// The sums over the pairs of one group.
#[derive(Clone, Debug, Default)]
pub struct Comoments {
    y: Exact<true>,
    x: Exact<true>,
    /// Two terms for each pair.
    products: Exact<false>,
}

impl Comoments {
    /// From the states of a slot, one for each of the [`terms`].
    pub(in crate::aggregate) fn read(slot: &[u8], at: [usize; 4], values: &PointTable) -> Self {
        let [y, x] = [at[0], at[1]].map(|at| Exact::read(&slot[at..], Numeric::Float, values));
        let [mut products, errors] = [at[2], at[3]].map(|at| Exact::<false>::read(&slot[at..], Numeric::Float, values));
        products.merge(&errors);
        Self { y, x, products }
    }

    /// Adds a pair `weight` times.
    pub fn add(&mut self, y: f64, x: f64, weight: i64) {
        let [y, x, product, error] = terms(y, x);
        self.y.add_double(y, weight);
        self.x.add_double(x, weight);
        self.products.add_double(product, weight);
        self.products.add_double(error, weight);
    }

    /// Its sums as bytes.
    #[must_use]
    pub fn encode(&self) -> [Vec<u8>; 3] {
        let [mut y, mut x, mut products] = [Vec::new(), Vec::new(), Vec::new()];
        self.y.encode(&mut y);
        self.x.encode(&mut x);
        self.products.encode(&mut products);
        [y, x, products]
    }

    /// Adds the output of [`encode`](Self::encode).
    pub fn merge(&mut self, [y, x, products]: [&[u8]; 3]) {
        self.y.merge(&Exact::decode(y));
        self.x.merge(&Exact::decode(x));
        self.products.merge(&Exact::decode(products));
    }

    /// The result; NaN if a value or a product is not finite.
    #[must_use]
    pub fn evaluate(&self, function: PairFunction) -> Option<f64> {
        let (Some((count, y)), Some((_, x)), Some((_, products))) = (self.y.digits(), self.x.digits(), self.products.digits())
        else {
            return Some(f64::NAN);
        };

        let divisor = count - i64::from(function == PairFunction::SampleCovariance);
        if divisor <= 0 {
            return None;
        }

        let signed = |(is_negative, size): (bool, Magnitude)| {
            let size = size.over([count as u64, divisor as u64]).to_double();
            if is_negative { -size } else { size }
        };
        let covariance = Digits::joint_spread(count, [&y, &x], &products).map_or(0.0, signed);
        let variance = |of: &Exact<true>| of.variance(Numeric::Float, false, false).filter(|variance| *variance != 0.0);

        Some(match function {
            PairFunction::PopulationCovariance | PairFunction::SampleCovariance => covariance,
            PairFunction::Correlation => {
                let (y, x) = (variance(&self.y)?, variance(&self.x)?);
                // One root rounds less than two, unless the product is out of range.
                let scale = if (y * x).is_normal() { (y * x).sqrt() } else { y.sqrt() * x.sqrt() };
                (covariance / scale).clamp(-1.0, 1.0)
            }
            PairFunction::Slope => covariance / variance(&self.x)?,
            PairFunction::Intercept => self.y.over(count) - covariance / variance(&self.x)? * self.x.over(count),
        })
    }
}
