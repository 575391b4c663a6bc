//! Describes the parameters that some functions have besides their arguments.
//!
//! Checkpoints store digests of these texts, and a job resumes only if it gives the same. So they must never change, whatever the
//! fields are called.

use arrow::datatypes::DataType;
use datafusion::logical_expr::ScalarUDF;

use crate::datetime::cast;
use crate::number::decimal_math;
use crate::time::Zone;

/// The parameters of a function, if it has any.
#[must_use]
pub fn stored_parameters(function: &ScalarUDF) -> Option<String> {
    decimal_math::stored_parameters(function).or_else(|| cast::stored_parameters(function))
}

pub(crate) fn type_text(data_type: &DataType) -> String {
    match data_type {
        DataType::Decimal128(digits, scale) => format!("Decimal128({digits}, {scale})"),
        DataType::Float32 => "Float32".to_owned(),
        DataType::Float64 => "Float64".to_owned(),
        DataType::Utf8 => "Utf8".to_owned(),
        DataType::LargeUtf8 => "LargeUtf8".to_owned(),
        DataType::Utf8View => "Utf8View".to_owned(),
        other => other.to_string(),
    }
}

pub(crate) fn zone_text(zone: Zone) -> String {
    match zone {
        Zone::Named(zone) => format!("Named({})", zone.name()),
        Zone::Fixed(seconds) => format!("Fixed({seconds})"),
    }
}
