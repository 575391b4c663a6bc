//! Converts a file's columns to the table's types, preserving every value that the target type can hold.

use std::fmt::Write as _;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, ListArray, MapArray, StringBuilder, StructArray, make_array, new_null_array,
};
use arrow::compute::kernels::cmp::distinct;
use arrow::compute::{CastOptions, cast, cast_with_options, nullif};
use arrow::datatypes::{DataType, Date32Type, Field, FieldRef, Fields, TimeUnit, TimestampMicrosecondType};
use arrow::error::ArrowError;
use arrow::util::display::FormatOptions;
use chrono::NaiveDate;

use super::int96;
use crate::format::names::{NameTable, Place, Target};

/// The outcome of converting one value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slot {
    /// The value was converted.
    #[default]
    Whole,
    /// A value is out of the range of its type.
    OutOfRange,
    /// A non-nullable value is NULL.
    Missing,
}

/// A converted column and the outcome for each slot; `None`: all succeeded.
pub type Converted = (ArrayRef, Option<Vec<Slot>>);

/// Finds the index in `names` that matches `name`.
pub fn find<'a>(names: impl Iterator<Item = &'a str> + Clone, name: &str) -> Target {
    NameTable::new(names.clone(), names).find(&mut Place::default(), name)
}

/// Whether a column of this type can be read as `to`.
pub fn fits(from: &DataType, to: &Field) -> bool {
    use DataType::{
        Binary, BinaryView, Date32, Date64, Decimal32, Decimal64, Decimal128, Decimal256, Dictionary, FixedSizeBinary, Float16,
        Float32, Float64, LargeBinary, LargeUtf8, List, Map, Null, Struct, Time32, Time64, Timestamp, Utf8, Utf8View,
    };

    match (from, to.data_type()) {
        (a, b) if a == b => true,
        // A column without any value, as pandas writes it.
        (Null, _) => true,
        (Dictionary(_, value), _) => fits(value, to),
        (a, b) if a.is_integer() && b.is_integer() => true,
        (a, Decimal128(..)) if a.is_integer() => true,
        (Float16 | Float32, Float32 | Float64) => true,
        // No DECIMAL holds all its values, so each is checked.
        (Decimal256(39.., _), Decimal128(..)) => true,
        (Decimal32(_, s1) | Decimal64(_, s1) | Decimal128(_, s1) | Decimal256(_, s1), Decimal128(_, s2)) => s1 <= s2,
        // Some writers don't annotate their bytes as text.
        (Utf8 | LargeUtf8 | Utf8View | Binary | LargeBinary | BinaryView, Utf8 | LargeUtf8 | Utf8View) => true,
        (Binary | LargeBinary | BinaryView | FixedSizeBinary(_), Binary | LargeBinary | BinaryView) => true,
        // A UUID.
        (FixedSizeBinary(16), Utf8 | LargeUtf8 | Utf8View) => true,
        (Date32 | Date64, Date32) | (Time32(_) | Time64(_), Time32(_) | Time64(_)) => true,
        (Timestamp(_, a), Timestamp(_, b)) => a.is_some() == b.is_some() || int96::is_marked(a.as_deref()),
        (from, List(to)) => element(from).is_some_and(|from| fits(from.data_type(), to)),
        (Struct(from), Struct(to)) => to.iter().all(|to| match find(names(from), to.name()) {
            Target::Column(at) => fits(from[at].data_type(), to),
            _ => to.is_nullable(),
        }),
        (Map(from, _), Map(to, _)) => match (from.data_type(), to.data_type()) {
            (Struct(from), Struct(to)) => {
                from.len() == to.len() && from.iter().zip(to).all(|(from, to)| fits(from.data_type(), to))
            }
            _ => false,
        },
        _ => false,
    }
}

fn names(fields: &Fields) -> impl Iterator<Item = &str> + Clone {
    fields.iter().map(|field| field.name().as_str())
}

fn element(list: &DataType) -> Option<&FieldRef> {
    use DataType::{FixedSizeList, LargeList, LargeListView, List, ListView};
    match list {
        List(element) | LargeList(element) | ListView(element) | LargeListView(element) | FixedSizeList(element, _) => {
            Some(element)
        }
        _ => None,
    }
}

/// Whether a nested type has dates or timestamps, whose range must be checked.
fn has_nested_times(kind: &DataType) -> bool {
    let has_times = |field: &FieldRef| field.data_type().is_temporal() || has_nested_times(field.data_type());
    match kind {
        DataType::List(child) | DataType::Map(child, _) => has_times(child),
        DataType::Struct(fields) => fields.iter().any(has_times),
        _ => false,
    }
}

/// Converts `given` to `to`, which it [fits].
pub fn convert(given: &ArrayRef, to: &Field) -> Result<Converted, ArrowError> {
    let (column, inside) = match (given.data_type(), to.data_type()) {
        (from, to) if from == to && !has_nested_times(to) => (Arc::clone(given), None),
        (DataType::Null, to) => (new_null_array(to, given.len()), None),
        (DataType::Dictionary(_, value), _) => return convert(&cast(given, value)?, to),
        (DataType::FixedSizeBinary(16), DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View) => {
            return convert(&uuids(given), to);
        }
        (from, DataType::List(child)) if element(from).is_some() => list(given, child)?,
        (DataType::Struct(from), DataType::Struct(fields)) => row(given.as_struct(), from, fields)?,
        (DataType::Map(..), DataType::Map(entries, is_sorted)) => map(given.as_map(), entries, *is_sorted)?,
        (from @ DataType::Decimal256(_, given_scale), to @ DataType::Decimal128(_, scale)) if given_scale > scale => {
            let rounded = cast_or_null(given, to)?;
            let is_changed = distinct(&cast_or_null(&rounded, from)?, given)?;
            (nullif(&rounded, &is_changed)?, None)
        }
        (_, to) => (cast_or_null(given, to)?, None),
    };

    let column = within_calendar(column)?;
    let may_miss = !to.is_nullable() && column.null_count() > 0;
    if inside.is_none() && !may_miss && column.null_count() == given.logical_null_count() {
        return Ok((column, None));
    }

    let had_value = given.logical_nulls();
    let had_value = |slot: usize| had_value.as_ref().is_none_or(|nulls| nulls.is_valid(slot));
    let mut slots = inside.unwrap_or_else(|| vec![Slot::Whole; column.len()]);
    for (at, slot) in slots.iter_mut().enumerate().filter(|(at, _)| column.is_null(*at)) {
        *slot = match had_value(at) {
            true => Slot::OutOfRange,
            false if may_miss => Slot::Missing,
            // The children of a NULL don't matter.
            false => Slot::Whole,
        };
    }

    let is_whole = slots.iter().all(|slot| *slot == Slot::Whole);
    Ok((column, (!is_whole).then_some(slots)))
}

/// Replaces dates and timestamps that no calendar function can handle with NULL.
fn within_calendar(column: ArrayRef) -> Result<ArrayRef, ArrowError> {
    const DAY_US: i64 = 86_400_000_000;

    // With a margin for time zones.
    let days = i64::from(NaiveDate::MIN.to_epoch_days()) + 2..i64::from(NaiveDate::MAX.to_epoch_days());
    let micros = days.start * DAY_US..days.end * DAY_US;
    let is_outside = match column.data_type() {
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            BooleanArray::from_unary(column.as_primitive::<TimestampMicrosecondType>(), |us| !micros.contains(&us))
        }
        DataType::Date32 => BooleanArray::from_unary(column.as_primitive::<Date32Type>(), |day| !days.contains(&i64::from(day))),
        _ => return Ok(column),
    };
    if is_outside.true_count() == 0 { Ok(column) } else { nullif(&column, &is_outside) }
}

fn cast_or_null(given: &ArrayRef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    cast_with_options(given, to, &CastOptions { safe: true, format_options: FormatOptions::default() })
}

/// Formats 16-byte values as hyphenated UUIDs.
fn uuids(given: &ArrayRef) -> ArrayRef {
    let mut texts = StringBuilder::with_capacity(given.len(), 36 * given.len());
    for value in given.as_fixed_size_binary() {
        for (at, byte) in value.unwrap_or_default().iter().enumerate() {
            let _infallible = write!(texts, "{}{byte:02x}", if matches!(at, 4 | 6 | 8 | 10) { "-" } else { "" });
        }
        // Ends the value written above.
        texts.append_option(value.map(|_| ""));
    }

    Arc::new(texts.finish())
}

/// Converts the children of lists, rows and maps. A forbidden NULL is replaced by an arbitrary value, since either its row is
/// rejected or its parent is NULL.
fn inner(given: &ArrayRef, to: &FieldRef) -> Result<Converted, ArrowError> {
    let (column, slots) = convert(given, to)?;
    if to.is_nullable() || column.null_count() == 0 {
        return Ok((column, slots));
    }
    Ok((make_array(column.to_data().into_builder().nulls(None).build()?), slots))
}

/// For each of the lists that end at `offsets`, the worst outcome among its elements.
fn of_lists(elements: Option<Vec<Slot>>, offsets: &[i32]) -> Option<Vec<Slot>> {
    let elements = elements?;
    let worst = |ends: &[i32]| elements[ends[0] as usize..ends[1] as usize].iter().copied().max().unwrap_or_default();
    Some(offsets.windows(2).map(worst).collect())
}

fn list(given: &ArrayRef, child: &FieldRef) -> Result<Converted, ArrowError> {
    // First convert other list layouts, keeping the element type.
    let lists = match element(given.data_type()) {
        Some(element) if !matches!(given.data_type(), DataType::List(_)) => cast(given, &DataType::List(Arc::clone(element)))?,
        _ => Arc::clone(given),
    };
    let lists = lists.as_list::<i32>();
    let (elements, slots) = inner(lists.values(), child)?;
    let slots = of_lists(slots, lists.offsets());
    Ok((Arc::new(ListArray::try_new(Arc::clone(child), lists.offsets().clone(), elements, lists.nulls().cloned())?), slots))
}

fn map(given: &MapArray, entries: &FieldRef, is_sorted: bool) -> Result<Converted, ArrowError> {
    let DataType::Struct(pair) = entries.data_type() else {
        return Err(ArrowError::CastError("expected map entries with a key and a value".to_owned()));
    };

    let (keys, key_slots) = inner(given.keys(), &pair[0])?;
    let (values, value_slots) = inner(given.values(), &pair[1])?;
    let slots = either(of_lists(key_slots, given.offsets()), of_lists(value_slots, given.offsets()));
    let content = StructArray::try_new(pair.clone(), vec![keys, values], None)?;
    let map = MapArray::try_new(Arc::clone(entries), given.offsets().clone(), content, given.nulls().cloned(), is_sorted)?;
    Ok((Arc::new(map), slots))
}

fn row(given: &StructArray, from: &Fields, to: &Fields) -> Result<Converted, ArrowError> {
    let mut slots = None;
    let mut columns = Vec::with_capacity(to.len());
    for field in to {
        let (column, its) = match find(names(from), field.name()) {
            Target::Column(at) => inner(given.column(at), field)?,
            _ => (new_null_array(field.data_type(), given.len()), None),
        };
        columns.push(column);
        slots = either(slots, its);
    }

    let rows = StructArray::try_new_with_length(to.clone(), columns, given.nulls().cloned(), given.len())?;
    Ok((Arc::new(rows), slots))
}

fn either(a: Option<Vec<Slot>>, b: Option<Vec<Slot>>) -> Option<Vec<Slot>> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.into_iter().zip(b).map(|(a, b)| a.max(b)).collect()),
        (a, b) => a.or(b),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use arrow::array::{FixedSizeListArray, Int64Array, NullArray};
    use arrow::datatypes::{Int32Type, Int64Type};

    use super::*;

    fn list_of(kind: DataType, is_nullable: bool) -> Field {
        Field::new("l", DataType::List(Arc::new(Field::new("item", kind, is_nullable))), true)
    }

    #[test]
    fn lists_of_fixed_size_are_lists_and_a_value_inside_that_is_lost_is_told() {
        let values = vec![Some(vec![Some(1), Some(2)]), None, Some(vec![Some(1 << 40), None])];
        let given: ArrayRef = Arc::new(FixedSizeListArray::from_iter_primitive::<Int64Type, _, _>(values, 2));
        let to = list_of(DataType::Int32, true);
        assert!(fits(given.data_type(), &to));

        let (lists, slots) = convert(&given, &to).unwrap();
        assert_eq!(lists.as_list::<i32>().value(0).as_primitive::<Int32Type>().values().to_vec(), [1, 2]);
        assert!(lists.is_null(1));
        assert_eq!(slots, Some(vec![Slot::Whole, Slot::Whole, Slot::OutOfRange]));

        let (_, slots) = convert(&given, &list_of(DataType::Int64, false)).unwrap();
        assert_eq!(slots, Some(vec![Slot::Whole, Slot::Whole, Slot::Missing]));
    }

    #[test]
    fn uuids_are_read_as_strings() {
        let values = [None, Some(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff_u128.to_be_bytes())].into_iter();
        let given: ArrayRef = Arc::new(arrow::array::FixedSizeBinaryArray::try_from_sparse_iter_with_size(values, 16).unwrap());
        let (texts, _) = convert(&given, &Field::new("u", DataType::Utf8View, true)).unwrap();
        assert!(texts.as_string_view().iter().eq([None, Some("00112233-4455-6677-8899-aabbccddeeff")]));
    }

    #[test]
    fn rows_are_matched_by_name_and_may_lack_fields() {
        let fields = Fields::from(vec![Field::new("Unused", DataType::Utf8, true), Field::new("ID", DataType::Int64, true)]);
        let columns = vec![new_null_array(&DataType::Utf8, 2), Arc::new(Int64Array::from(vec![7, 8])) as ArrayRef];
        let given: ArrayRef = Arc::new(StructArray::new(fields, columns, None));
        let wanted = vec![Field::new("note", DataType::Utf8View, true), Field::new("id", DataType::Int32, true)];
        let to = Field::new("r", DataType::Struct(wanted.into()), true);
        assert!(fits(given.data_type(), &to));

        let (rows, slots) = convert(&given, &to).unwrap();
        assert_eq!(rows.as_struct().column(1).as_primitive::<Int32Type>().values().to_vec(), [7, 8]);
        assert_eq!((rows.as_struct().column(0).null_count(), slots), (2, None));
    }

    #[test]
    fn a_column_without_type_is_null_in_any_and_missing_where_it_may_not_be() {
        let given: ArrayRef = Arc::new(NullArray::new(2));
        for kind in [DataType::Utf8View, DataType::Decimal128(10, 2), list_of(DataType::Int32, true).data_type().clone()] {
            assert!(fits(&DataType::Null, &Field::new("x", kind.clone(), true)));
            let (column, slots) = convert(&given, &Field::new("x", kind.clone(), true)).unwrap();
            assert_eq!((column.data_type(), column.null_count(), slots), (&kind, 2, None));
            let (_, slots) = convert(&given, &Field::new("x", kind, false)).unwrap();
            assert_eq!(slots, Some(vec![Slot::Missing; 2]));
        }
    }
}
