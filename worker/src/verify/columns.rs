//! Which columns are compared, and how their values become what the target stores.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BinaryViewArray, StringViewBuilder, make_array};
use arrow::compute::cast;
use arrow::datatypes::{
    DataType, Decimal128Type, Field, Float32Type, Float64Type, Int64Type, TimeUnit, TimestampMicrosecondType,
};
use arrow::error::ArrowError;
use serde_json::Value;
use tiderace_engine::connect::LOCAL_TIME_ZONE;
use tiderace_engine::connect::key_selection::Spelling;
use tiderace_engine::functions::least_digits;
use tiderace_engine::time::Zone;

/// The metadata by which a database's connector tells the name of a column's type.
const DATABASE_TYPE: &str = "tiderace.database-type";
/// 2000-01-01, from which PostgreSQL counts.
const POSTGRES_EPOCH_US: i64 = 946_684_800_000_000;

/// The kind of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Store {
    Postgres,
    MySql,
    Lake,
    Topic,
}

/// What a target does to a value. Applying it twice changes nothing, so both sides get it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    None,
    /// Rounds to a multiple of this many units. Halves go away from the second number.
    Round(i128, i64),
    ToReal,
    /// Drops trailing blanks or zero bytes.
    Trim,
    Uuid,
    Json,
}

/// A column that is compared.
#[derive(Clone, Debug)]
pub(super) struct Column {
    /// Its place among the columns that the job writes.
    pub written_at: usize,
    /// As it is read from the target.
    pub field: Field,
    /// Set if the job writes local times of this zone, and the target stores instants.
    zone: Option<Zone>,
    change: Change,
}

impl Column {
    /// `stored` is the target's own column, if it has types. `None`: what the target makes of the values is not known.
    pub fn new(written_at: usize, written: &Field, stored: Option<&Field>, store: Store) -> Option<Self> {
        let mut field = written.clone().with_nullable(true);
        let stores_instants = stored.is_some_and(|stored| matches!(stored.data_type(), DataType::Timestamp(_, Some(_))));
        let zone = written.metadata().get(LOCAL_TIME_ZONE).and_then(|name| Zone::parse(name)).filter(|_| stores_instants);
        if let (DataType::Timestamp(unit, None), true) = (written.data_type(), stores_instants && store == Store::Lake) {
            field.set_data_type(DataType::Timestamp(*unit, Some("UTC".into())));
        }

        let change = match (stored, store) {
            (Some(stored), Store::Postgres | Store::MySql) => in_database(written, stored, store)?,
            _ if stored.is_some_and(|stored| stored.data_type() == &DataType::FixedSizeBinary(16)) && is_text(written) => {
                Change::Uuid
            }
            _ => Change::None,
        };
        Some(Self { written_at, field, zone, change })
    }

    /// Which values of either side a compared value stands for. `None` if no list of values finds them. `origin` is the source's
    /// column.
    pub fn spelling(&self, written: &Field, origin: &Field) -> Option<Spelling> {
        let time_step = 10_i128.pow(6 - u32::from(least_digits(origin)));
        match self.change {
            _ if self.zone.is_some() || self.field.data_type() != written.data_type() => None,
            Change::None => Some(Spelling::Exact),
            Change::Round(step, _) if step <= time_step => Some(Spelling::Exact),
            Change::Trim => Some(Spelling::Padded),
            Change::Uuid => Some(Spelling::Uuid),
            Change::Round(..) | Change::ToReal | Change::Json => None,
        }
    }

    /// A column that the job writes, as it would be read from the target.
    pub fn of_result(&self, values: &ArrayRef) -> Result<ArrayRef, ArrowError> {
        match self.zone.zip(values.as_primitive_opt::<TimestampMicrosecondType>()) {
            Some((zone, times)) => {
                let instants = times.unary::<_, TimestampMicrosecondType>(|us| zone.instant_us(us).unwrap_or(us));
                self.of_target(&(Arc::new(instants) as ArrayRef))
            }
            None => self.of_target(values),
        }
    }

    /// Makes values identical that the target takes for the same.
    pub fn of_target(&self, values: &ArrayRef) -> Result<ArrayRef, ArrowError> {
        let kind = self.field.data_type();
        let values = match (values.data_type(), kind) {
            (from, to) if from == to => values.clone(),
            // Only relabelled: both count from 1970 in UTC.
            (DataType::Timestamp(from, _), DataType::Timestamp(to, _)) if from == to => {
                cast(&cast(values, &DataType::Int64)?, kind)?
            }
            _ => cast(values, kind)?,
        };

        let changed = match (self.change, kind) {
            (Change::None, _) => values,
            (Change::Round(step, middle), DataType::Decimal128(..)) => {
                let rounded = values.as_primitive::<Decimal128Type>().unary::<_, Decimal128Type>(|n| round(n, step, middle));
                Arc::new(rounded.with_data_type(kind.clone()))
            }
            (Change::Round(step, middle), _) => {
                let numbers = cast(&values, &DataType::Int64)?;
                cast(&numbers.as_primitive::<Int64Type>().unary::<_, Int64Type>(|n| round(n.into(), step, middle) as i64), kind)?
            }
            (Change::ToReal, _) => cast(&values, &DataType::Float32)?,
            (Change::Trim, _) if !kind.is_string() => {
                let values = cast(&values, &DataType::BinaryView)?;
                let end = |bytes: &[u8]| bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
                Arc::new(BinaryViewArray::from_iter(values.as_binary_view().iter().map(|bytes| bytes.map(|b| &b[..end(b)]))))
            }
            (Change::Trim, _) => map_texts(&values, |text, out| out.push_str(text.trim_end_matches(' ')))?,
            (Change::Uuid, _) => map_texts(&values, write_uuid)?,
            (Change::Json, _) => map_texts(&values, |text, out| match serde_json::from_str(text) {
                Ok(value) => out.push_str(&canonical(value).to_string()),
                Err(_) => out.push_str(text),
            })?,
        };
        with_plain_floats(changed)
    }
}

fn is_text(field: &Field) -> bool {
    field.data_type().is_string()
}

fn in_database(written: &Field, stored: &Field, store: Store) -> Option<Change> {
    use DataType as T;

    let name = stored.metadata().get(DATABASE_TYPE).map_or("", String::as_str);
    let cut =
        |digits: i32, middle: i64| if digits > 0 { Change::Round(10_i128.pow(digits as u32), middle) } else { Change::None };

    Some(match (written.data_type(), stored.data_type()) {
        (T::List(item), T::List(stored_item)) => {
            let stored_item = stored_item.as_ref().clone().with_metadata(stored.metadata().clone());
            in_database(item, &stored_item, store).filter(|change| *change == Change::None)?
        }
        (from, to) if from.is_string() && to.is_string() => match name {
            "bpchar" | "char" => Change::Trim,
            "uuid" => Change::Uuid,
            "json" if store == Store::Postgres => Change::None,
            "json" | "jsonb" => Change::Json,
            // Enums of PostgreSQL have no name here.
            "" | "varchar" | "enum" => Change::None,
            _ => name.ends_with("text").then_some(Change::None)?,
        },
        (from, _) if from.is_string() => return None,
        (T::Float64, T::Float32) => Change::ToReal,
        (from, to) if from.is_numeric() && to.is_numeric() && from.is_floating() != to.is_floating() => return None,
        (T::Decimal128(_, scale), T::Decimal128(_, kept)) => cut(i32::from(*scale) - i32::from(*kept), 0),
        (T::Decimal128(_, scale), to) if to.is_integer() => cut((*scale).into(), 0),
        (T::Timestamp(TimeUnit::Microsecond, _), T::Timestamp(..)) | (T::Time64(TimeUnit::Microsecond), T::Time64(_))
            if least_digits(stored) < least_digits(written) =>
        {
            let is_counted_from_2000 = store == Store::Postgres && matches!(stored.data_type(), T::Timestamp(..));
            cut(6 - i32::from(least_digits(stored)), if is_counted_from_2000 { POSTGRES_EPOCH_US } else { i64::MIN })
        }
        // The digits of MySQL's TIME are not described.
        (T::Time64(_), _) if store == Store::MySql && least_digits(written) > 0 => return None,
        (T::Timestamp(..), T::Date32) => return None,
        _ if name == "binary" => Change::Trim,
        _ => Change::None,
    })
}

fn round(value: i128, step: i128, middle: i64) -> i128 {
    let half = step / 2 - i128::from(value < middle.into());
    value.saturating_add(half).div_euclid(step).saturating_mul(step)
}

fn map_texts(values: &ArrayRef, write: impl Fn(&str, &mut String)) -> Result<ArrayRef, ArrowError> {
    let mut texts = StringViewBuilder::with_capacity(values.len());
    let mut buffer = String::new();
    for text in cast(values, &DataType::Utf8View)?.as_string_view() {
        buffer.clear();
        if let Some(text) = text {
            write(text, &mut buffer);
        }
        texts.append_option(text.map(|_| &buffer));
    }

    Ok(Arc::new(texts.finish()))
}

fn write_uuid(text: &str, out: &mut String) {
    for (at, digit) in text.trim_start_matches("urn:uuid:").chars().filter(char::is_ascii_hexdigit).enumerate() {
        out.extend(matches!(at, 8 | 12 | 16 | 20).then_some('-').into_iter().chain([digit.to_ascii_lowercase()]));
    }
}

/// With sorted keys, and one spelling of each number.
fn canonical(value: Value) -> Value {
    match value {
        Value::Number(number) => match number.as_f64() {
            Some(float) if number.is_f64() && float.fract() == 0.0 && float.abs() < 9e18 => (float as i64).into(),
            _ => number.into(),
        },
        Value::Array(items) => items.into_iter().map(canonical).collect(),
        Value::Object(mut members) => {
            members.sort_keys();
            Value::Object(members.into_iter().map(|(key, value)| (key, canonical(value))).collect())
        }
        plain => plain,
    }
}

/// With one NaN and one zero, at any depth.
fn with_plain_floats(values: ArrayRef) -> Result<ArrayRef, ArrowError> {
    Ok(match values.data_type() {
        DataType::Float32 => Arc::new(
            values.as_primitive::<Float32Type>().unary::<_, Float32Type>(|x| if x.is_nan() { f32::NAN } else { x + 0.0 }),
        ),
        DataType::Float64 => Arc::new(
            values.as_primitive::<Float64Type>().unary::<_, Float64Type>(|x| if x.is_nan() { f64::NAN } else { x + 0.0 }),
        ),
        kind if kind.is_nested() => {
            let data = values.to_data();
            let children = data.child_data().iter().map(|child| Ok(with_plain_floats(make_array(child.clone()))?.to_data()));
            let children = children.collect::<Result<_, ArrowError>>()?;
            make_array(data.into_builder().child_data(children).build()?)
        }
        _ => values,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halves_are_rounded_away_from_the_middle() {
        assert_eq!([14, 15, -14, -15, -16].map(|n| round(n, 10, 0)), [10, 20, -10, -20, -20]);
        assert_eq!([15, 25, -15].map(|n| round(n, 10, 20)), [10, 30, -20]);
        assert_eq!(round(-15, 10, i64::MIN), -10);
    }
}
