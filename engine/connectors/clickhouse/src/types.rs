//! Which values a ClickHouse type holds. The server converts the others silently: NULL becomes '', and 300 becomes 44.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, ArrowPrimitiveType, AsArray, FixedSizeBinaryArray, PrimitiveArray, StringArray, downcast_integer_array,
    new_null_array,
};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Field, FieldRef, Fields, Schema, SchemaRef, TimeUnit, TimestampMicrosecondType,
};
use serde::de::IgnoredAny;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::TableSpec;
use tiderace_connect::format::columns::sql_type;
use uuid::Uuid;

use crate::sql;

const SECOND_US: i128 = 1_000_000;
const DAY_US: i128 = 86_400 * SECOND_US;
/// 1900 to 2299: the range of `Date32` and `DateTime64`.
const DAYS: RangeInclusive<i128> = -25_567..=120_529;
const UTC_NAMES: [&str; 6] = ["UTC", "UCT", "GMT", "Universal", "Zulu", "Greenwich"];

/// The table's columns as they are sent. Strings are copied, as views would bring along all of their buffers.
pub(crate) fn sent_schema(table: &TableSpec<'_>) -> Result<SchemaRef> {
    let column = |(at, field): (usize, &FieldRef)| {
        let refuse = |what| {
            Diagnostic::new(
                Code::UnsupportedSchema,
                format!("column '{}' of type {} cannot be {what}", field.name(), sql_type(field)),
            )
            .hint("cast it to a STRING, an integer or a DECIMAL")
        };
        if table.primary_key.contains(&at) && (field.data_type().is_floating() || field.data_type().is_nested()) {
            return Err(refuse("part of a ClickHouse sink's key"));
        }

        Ok(sent_field(field).ok_or_else(|| refuse("written to ClickHouse"))?.with_nullable(true))
    };
    Ok(Arc::new(Schema::new(table.schema.fields().iter().enumerate().map(column).collect::<Result<Fields>>()?)))
}

fn sent_field(field: &FieldRef) -> Option<Field> {
    use DataType as T;

    let data_type = match field.data_type() {
        T::Utf8View | T::Utf8 => T::Utf8,
        T::List(item) => T::List(sent_field(item)?.into()),
        T::Map(entries, is_sorted) => T::Map(sent_field(entries)?.into(), *is_sorted),
        T::Struct(fields) => T::Struct(fields.iter().map(sent_field).collect::<Option<_>>()?),
        same @ (T::Boolean | T::Binary | T::Date32 | T::Timestamp(TimeUnit::Microsecond, _)) => same.clone(),
        other => other.is_numeric().then(|| other.clone())?,
    };
    Some(Field::new(field.name(), data_type, field.is_nullable()))
}

/// The values of an Arrow type that a ClickHouse type stores unchanged.
pub(crate) struct Domain {
    is_nullable: bool,
    values: Values,
}

enum Values {
    All,
    /// The multiples of a step in a range.
    Numbers(RangeInclusive<i128>, i64),
    OfLength(usize),
    Names(BTreeSet<String>),
    /// In lowercase, so that different keys stay different.
    Uuids,
    Ipv4,
    /// Also IPv4 addresses, which are mapped.
    Ipv6,
    JsonObjects,
    Elements(Box<Domain>),
    Fields(Vec<Domain>),
}

impl Domain {
    /// `None` if the types don't fit. `zone` is the server's.
    pub(crate) fn new(from: &DataType, to: &str, zone: &str) -> Option<Self> {
        use DataType as T;

        let (name, arguments) = sql::call(to);
        // A TIMESTAMP is sent as UTC, and another zone would show another time.
        let shows_unchanged = |own_zone: &[&str]| {
            let zone = sql::unquoted(own_zone.first().unwrap_or(&zone));
            matches!(from, T::Timestamp(_, Some(_))) || UTC_NAMES.contains(&zone.trim_start_matches("Etc/"))
        };

        let values = match (from, name, &arguments[..]) {
            (_, "LowCardinality" | "SimpleAggregateFunction", [.., inner]) => return Self::new(from, inner, zone),
            (_, "Nullable", [inner]) if !from.is_nested() => {
                return Some(Self { is_nullable: true, ..Self::new(from, inner, zone)? });
            }
            (T::Boolean, "Bool" | "UInt8", []) | (T::Float32, "Float32", []) | (T::Float32 | T::Float64, "Float64", []) => {
                Values::All
            }
            (T::Int32, "Int32", []) | (T::Int64, "Int64", []) | (T::Utf8 | T::Binary, "String", []) => Values::All,
            _ if from.is_integer() || matches!(from, T::Decimal128(_, 0)) && name != "Decimal" => {
                let bits = name.trim_start_matches('U').strip_prefix("Int")?.parse::<u32>().ok()?.clamp(8, 126);
                let half = 1_i128 << (bits - 1);
                Values::Numbers(if name.starts_with('U') { 0..=2 * half - 1 } else { -half..=half - 1 }, 1)
            }
            (T::Decimal128(_, own_scale), "Decimal", [precision, scale]) => {
                let added = scale.parse::<u32>().ok()?.checked_sub(u32::try_from(*own_scale).ok()?)?;
                let max = 10_i128.pow(precision.parse::<u32>().ok()?.checked_sub(added)?.min(38)) - 1;
                Values::Numbers(-max..=max, 1)
            }
            (T::Date32, "Date", []) => Values::Numbers(0..=u16::MAX.into(), 1),
            (T::Date32, "Date32", []) => Values::Numbers(DAYS, 1),
            (T::Timestamp(..), "DateTime", own_zone) if shows_unchanged(own_zone) => {
                Values::Numbers(0..=i128::from(u32::MAX) * SECOND_US, SECOND_US as i64)
            }
            (T::Timestamp(..), "DateTime64", [digits, own_zone @ ..]) if shows_unchanged(own_zone) => {
                let digits: u32 = digits.parse().ok()?;
                let last_us = if digits == 9 { i128::from(i64::MAX / 1000) } else { (DAYS.end() + 1) * DAY_US - 1 };
                Values::Numbers(DAYS.start() * DAY_US..=last_us, 10_i64.pow(6_u32.saturating_sub(digits)))
            }
            (T::Utf8 | T::Binary, "FixedString", [length]) => Values::OfLength(length.parse().ok()?),
            (T::Utf8, "UUID", []) => Values::Uuids,
            (T::Utf8, "IPv4", []) => Values::Ipv4,
            (T::Utf8, "IPv6", []) => Values::Ipv6,
            (T::Utf8, "JSON", _) => Values::JsonObjects,
            (T::Utf8, "Enum8" | "Enum16", items) => {
                Values::Names(items.iter().filter_map(|item| Some(sql::unquoted(item.rsplit_once(" = ")?.0))).collect())
            }
            (T::List(item), "Array", [inner]) => Values::Elements(Self::nested(item.data_type(), inner, zone)?.into()),
            (T::Map(entries, _), "Map", [key, value]) => {
                Values::Elements(Self::new(entries.data_type(), &format!("Tuple({key}, {value})"), zone)?.into())
            }
            (T::Struct(fields), "Tuple", items) if fields.len() == items.len() => {
                let domain = |(field, item): (&FieldRef, &&str)| match sql::split(item, ' ')[..] {
                    [name, _] if sql::unquoted(name) != *field.name() => None,
                    [.., inner] => Self::nested(field.data_type(), inner, zone),
                    [] => None,
                };
                Values::Fields(fields.iter().zip(items).map(domain).collect::<Option<_>>()?)
            }
            _ => return None,
        };
        Some(Self { is_nullable: false, values })
    }

    /// Only whole columns are [converted](Self::as_sent).
    fn nested(from: &DataType, to: &str, zone: &str) -> Option<Self> {
        Self::new(from, to, zone).filter(|domain| !matches!(domain.values, Values::Ipv6))
    }

    /// The column in the form that the server reads unchanged. It would take an address of 16 characters for its bytes.
    pub(crate) fn as_sent(&self, column: &ArrayRef) -> Result<ArrayRef> {
        let Values::Ipv6 = self.values else { return Ok(column.clone()) };
        let octets = |text: &str| match text.parse().ok()? {
            IpAddr::V4(address) => Some(address.to_ipv6_mapped().octets()),
            IpAddr::V6(address) => Some(address.octets()),
        };
        let addresses = column.as_string::<i32>().iter().map(|text| text.and_then(octets));
        Ok(Arc::new(FixedSizeBinaryArray::try_from_sparse_iter_with_size(addresses, 16).map_err(Diagnostic::internal)?))
    }

    /// Which values of an array of its Arrow type it contains.
    pub(crate) fn contains(&self, array: &dyn Array) -> BooleanBuffer {
        let each = |test: &dyn Fn(usize) -> bool| BooleanBuffer::collect_bool(array.len(), test);
        let texts = |test: &dyn Fn(&str) -> bool| {
            let texts = array.as_string::<i32>();
            each(&|row| test(texts.value(row)))
        };

        let fits = match &self.values {
            Values::All => BooleanBuffer::new_set(array.len()),
            Values::Numbers(range, step) => downcast_integer_array!(
                array => numbers(array, range, *step),
                DataType::Date32 => numbers(array.as_primitive::<Date32Type>(), range, *step),
                DataType::Decimal128(..) => numbers(array.as_primitive::<Decimal128Type>(), range, *step),
                _ => numbers(array.as_primitive::<TimestampMicrosecondType>(), range, *step),
            ),
            Values::OfLength(length) => match array.as_binary_opt::<i32>() {
                Some(bytes) => each(&|row| bytes.value(row).len() == *length),
                None => texts(&|text| text.len() == *length),
            },
            Values::Names(names) => texts(&|text| names.contains(text)),
            Values::Uuids => texts(&|text| {
                Uuid::try_parse(text).is_ok_and(|id| id.hyphenated().encode_lower(&mut Uuid::encode_buffer()) == text)
            }),
            Values::Ipv4 => texts(&|text| text.parse::<Ipv4Addr>().is_ok()),
            Values::Ipv6 => texts(&|text| text.parse::<IpAddr>().is_ok()),
            Values::JsonObjects => {
                texts(&|text| text.trim_start().starts_with('{') && serde_json::from_str::<IgnoredAny>(text).is_ok())
            }
            Values::Elements(domain) => {
                let (offsets, fits) = match array.as_list_opt::<i32>() {
                    Some(list) => (list.offsets(), domain.contains(list.values())),
                    None => (array.as_map().offsets(), domain.contains(array.as_map().entries())),
                };
                each(&|row| (offsets[row]..offsets[row + 1]).all(|at| fits.value(at as usize)))
            }
            Values::Fields(domains) => {
                let fields = domains.iter().zip(array.as_struct().columns());
                fields.fold(BooleanBuffer::new_set(array.len()), |all, (domain, field)| &all & &domain.contains(field))
            }
        };

        match array.nulls() {
            Some(valid) if self.is_nullable => &fits | &!valid.inner(),
            Some(valid) => &fits & valid.inner(),
            None => fits,
        }
    }

    /// Why it doesn't contain the value in this row.
    pub(crate) fn broken_rule(&self, array: &dyn Array, row: usize) -> String {
        let first_broken = |domain: &Self, values: &dyn Array| {
            let unfit = domain.contains(values).iter().position(|fits| !fits);
            unfit.map(|at| domain.broken_rule(values, at))
        };

        let rule = match &self.values {
            _ if array.is_null(row) => Some("NULL needs a Nullable type".to_owned()),
            Values::All => None,
            Values::Numbers(range, step) => {
                let time = array.as_primitive_opt::<TimestampMicrosecondType>().map(|times| i128::from(times.value(row)));
                Some(match time {
                    Some(time) if range.contains(&time) => {
                        format!("a time may have at most {} fractional digits", 6 - step.ilog10())
                    }
                    _ => "it is out of range".to_owned(),
                })
            }
            Values::OfLength(length) => Some(format!("it must have exactly {length} bytes")),
            Values::Names(_) => Some("it must be one of the enum's names".to_owned()),
            Values::Uuids => Some("a UUID must be in lowercase, with hyphens".to_owned()),
            Values::Ipv4 | Values::Ipv6 => Some("it must be an IP address".to_owned()),
            Values::JsonObjects => Some("it must be a JSON object".to_owned()),
            Values::Elements(domain) => match array.as_list_opt::<i32>() {
                Some(list) => first_broken(domain, &list.value(row)),
                None => first_broken(domain, &array.as_map().value(row)),
            },
            Values::Fields(domains) => {
                let mut fields = domains.iter().zip(array.as_struct().columns());
                fields.find_map(|(domain, field)| first_broken(domain, &field.slice(row, 1)))
            }
        };
        rule.unwrap_or_default()
    }

    /// One value that the server accepts, for the columns of a deleted row.
    pub(crate) fn filler(&self, data_type: &DataType) -> ArrayRef {
        match &self.values {
            Values::Names(names) => Arc::new(StringArray::from(vec![names.first().cloned()])),
            Values::Uuids => Arc::new(StringArray::from(vec![Uuid::nil().to_string()])),
            _ => new_null_array(data_type, 1),
        }
    }
}

fn numbers<T: ArrowPrimitiveType<Native: Into<i128>>>(
    array: &PrimitiveArray<T>,
    range: &RangeInclusive<i128>,
    step: i64,
) -> BooleanBuffer {
    let values = &array.values()[..];
    let low = *range.start();
    let high = *range.end();
    let fits = |value: i128, step: i64| (low <= value) & (value <= high) & (value as i64 % step == 0);

    // A division by a constant is many times faster.
    let all_fit = match step {
        1 => values.iter().all(|value| fits((*value).into(), 1)),
        1000 => values.iter().all(|value| fits((*value).into(), 1000)),
        1_000_000 => values.iter().all(|value| fits((*value).into(), 1_000_000)),
        _ => false,
    };

    if all_fit {
        return BooleanBuffer::new_set(values.len());
    }

    BooleanBuffer::collect_bool(values.len(), |row| fits(values[row].into(), step))
}

#[cfg(test)]
mod tests {
    use arrow::array::{Int32Array, ListArray, TimestampMicrosecondArray};
    use arrow::datatypes::Int32Type;

    use super::*;

    #[test]
    fn a_rejected_value_names_the_rule_that_it_breaks() {
        let time = |us: i64| Arc::new(TimestampMicrosecondArray::from(vec![0, us])) as ArrayRef;
        let text = |fit: &str, unfit: &str| Arc::new(StringArray::from(vec![fit, unfit])) as ArrayRef;
        let lists = ListArray::from_iter_primitive::<Int32Type, _, _>([Some(vec![Some(1)]), Some(vec![Some(1), Some(256)])]);
        for (values, to, rule) in [
            (time(1), "DateTime64(3)", "at most 3 fractional digits"),
            (time(1000), "DateTime", "at most 0 fractional digits"),
            (time(-1_000_000), "DateTime", "out of range"),
            (Arc::new(Int32Array::from(vec![Some(1), None])), "Int32", "Nullable"),
            (text("ab", "a"), "FixedString(2)", "exactly 2 bytes"),
            (text("a", "b"), "Enum8('a' = 1)", "enum's names"),
            (text(&Uuid::nil().to_string(), "0"), "UUID", "lowercase"),
            (Arc::new(lists), "Array(UInt8)", "out of range"),
        ] {
            let domain = Domain::new(values.data_type(), to, "UTC").expect("the types fit");
            assert_eq!(Vec::from_iter(&domain.contains(&values)), [true, false], "{to}");
            assert!(domain.broken_rule(&values, 1).contains(rule), "{to}: {}", domain.broken_rule(&values, 1));
        }
    }
}
