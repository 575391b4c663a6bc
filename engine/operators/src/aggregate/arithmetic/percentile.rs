//! The arithmetic of percentiles, shared by jobs and batch queries.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Decimal128Array, Float64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Decimal128Type, Float64Type};

use crate::error::{Diagnostic, Result};

/// Where a continuous percentile is among `count > 0` sorted values: an index, and the part of the way to the next value.
#[must_use]
pub fn continuous_position(fraction: f64, count: i64) -> (i64, f64) {
    let position = fraction * (count - 1) as f64;
    ((position as i64).clamp(0, count - 1), position.fract())
}

/// The index of a discrete percentile among `count > 0` sorted values.
#[must_use]
pub fn discrete_position(fraction: f64, count: i64) -> i64 {
    // The product may be rounded up past a whole number: 0.07 * 100 is more than 7.
    ((fraction * count as f64 * (1.0 - 2.0 * f64::EPSILON)).ceil() as i64).clamp(1, count) - 1
}

/// The value `part` of the way from `lower` to `upper`.
#[must_use]
pub fn interpolate(lower: f64, upper: f64, part: f64) -> f64 {
    match upper - lower {
        _ if part == 0.0 || lower == upper => lower,
        distance if distance.is_finite() => lower + part * distance,
        _ => lower * (1.0 - part) + upper * part,
    }
}

/// For each row, the value between `lower` and `upper`. Decimals only have medians, which are rounded towards zero.
pub(in crate::aggregate) fn between(lower: &ArrayRef, upper: &ArrayRef, parts: &[f64], is_median: bool) -> Result<ArrayRef> {
    if let (Some(lows), Some(highs)) = (lower.as_primitive_opt::<Decimal128Type>(), upper.as_primitive_opt::<Decimal128Type>()) {
        let rows = lows.iter().zip(highs).zip(parts);
        let middles = rows.map(|((low, high), part)| if *part == 0.0 { low } else { Some(low?.midpoint(high?)) });
        return Ok(Arc::new(middles.collect::<Decimal128Array>().with_data_type(lower.data_type().clone())));
    }

    let doubles = |column| cast(column, &DataType::Float64).map_err(Diagnostic::internal);
    let lows = doubles(lower)?;
    let highs = doubles(upper)?;
    let rows = lows.as_primitive::<Float64Type>().iter().zip(highs.as_primitive::<Float64Type>()).zip(parts);
    let values = rows.map(|((low, high), part)| {
        Some(if is_median && *part != 0.0 { low?.midpoint(high?) } else { interpolate(low?, high?, *part) })
    });
    Ok(Arc::new(values.collect::<Float64Array>()))
}
