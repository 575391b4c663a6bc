//! Stand-ins for the non-constant arguments of a call. The planner evaluates the call with them, to find invalid constants before
//! the first row.

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::ScalarValue;

/// Arguments that accept only some values of their type, such as units, flags and zones: function and positions, from 0. A
/// stand-in there could itself be the invalid argument.
const RESTRICTED: &[(&str, &[usize])] = &[
    ("array_sort", &[1, 2]),
    (crate::datetime::zone::AT_TIME_ZONE, &[1]),
    ("convert_tz", &[1, 2]),
    ("date_add", &[2]),
    ("date_bin", &[3]),
    ("date_subtract", &[2]),
    ("date_trunc", &[0, 2]),
    ("decode_text", &[1]),
    ("encode_text", &[1]),
    ("from_unixtime", &[2]),
    ("json_exists", &[1]),
    ("json_exists_with", &[1]),
    ("json_query", &[1]),
    ("json_query_with", &[1]),
    ("json_value", &[1]),
    ("json_value_with", &[1]),
    ("like_escape", &[0]),
    ("map_from_arrays", &[0, 1]),
    ("parse_url", &[1]),
    ("regexp_count", &[3]),
    ("regexp_extract", &[1, 2]),
    ("regexp_instr", &[4]),
    ("regexp_like", &[2]),
    ("regexp_match", &[2]),
    ("regexp_replace", &[3]),
    ("sha2", &[1]),
    ("timestampdiff", &[0]),
    ("to_char", &[1]),
    ("to_timestamp_ltz", &[1, 2]),
    ("try_unix_timestamp", &[2]),
    ("unix_timestamp", &[2]),
];

/// Whether `function` is one of DataFusion's that accept every [`placeholder`], so that an error is caused by a constant.
#[must_use]
pub fn fails_only_on_constants(function: &str) -> bool {
    const NAMES: &[&str] = &[
        "array_slice",
        "array_sort",
        "date_bin",
        "date_part",
        "date_trunc",
        "decode",
        "digest",
        "encode",
        "lpad",
        "make_date",
        "overlay",
        "regexp_count",
        "regexp_instr",
        "regexp_like",
        "regexp_match",
        "regexp_replace",
        "rpad",
        "split_part",
        "substr",
    ];

    NAMES.contains(&function)
}

/// A valid value for the argument of `function` at `position`, or `None` if none is known.
#[must_use]
pub fn placeholder(function: &str, position: usize, kind: &DataType) -> Option<ScalarValue> {
    if RESTRICTED.iter().any(|(name, positions)| *name == function && positions.contains(&position)) {
        return None;
    }

    // Only the empty string is valid in every encoding.
    let text = if (function, position) == ("decode", 0) { "" } else { "a" };
    Some(match kind {
        DataType::Utf8 => ScalarValue::Utf8(Some(text.into())),
        DataType::LargeUtf8 => ScalarValue::LargeUtf8(Some(text.into())),
        DataType::Utf8View => ScalarValue::Utf8View(Some(text.into())),
        DataType::Binary => ScalarValue::Binary(Some(text.into())),
        DataType::LargeBinary => ScalarValue::LargeBinary(Some(text.into())),
        DataType::BinaryView => ScalarValue::BinaryView(Some(text.into())),
        DataType::Boolean => ScalarValue::Boolean(Some(true)),
        DataType::Date32 => ScalarValue::Date32(Some(0)),
        DataType::Timestamp(TimeUnit::Microsecond, zone) => ScalarValue::TimestampMicrosecond(Some(0), zone.clone()),
        DataType::List(item) => {
            let element = placeholder(function, position, item.data_type())?;
            ScalarValue::List(ScalarValue::new_list(&[element], item.data_type(), item.is_nullable()))
        }
        number if number.is_numeric() => ScalarValue::new_one(number).ok()?,
        _ => return None,
    })
}
