//! Converts columns from their SQL types to the types of a table, without loss.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray as _, FixedSizeBinaryArray, ListArray, MapArray, RecordBatch, StructArray, new_null_array,
};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef, TimestampMicrosecondType};
use arrow::error::ArrowError;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::time::Zone;
use tiderace_base::types::data_type_name;
use tiderace_connect::connect::LOCAL_TIME_ZONE;
use uuid::Uuid;

/// The index of a field: by its exact name, or else ignoring case.
pub(super) fn find(fields: &Fields, name: &str) -> Option<usize> {
    let exact = fields.iter().position(|field| field.name() == name);
    exact.or_else(|| fields.iter().position(|field| field.name().eq_ignore_ascii_case(name)))
}

/// For each field of `to`, the field of `from` that fills it.
pub(super) fn origins(from: &Fields, to: &Fields) -> Vec<Option<usize>> {
    let mut origins = vec![None; to.len()];
    for (at, field) in from.iter().enumerate() {
        if let Some(target) = find(to, field.name()) {
            origins[target] = Some(at);
        }
    }
    origins
}

/// Whether values of one stored type keep their meaning in another. Nested NULLs, fixed lengths and the range of nanoseconds are
/// checked by value.
pub(super) fn fits(from: &DataType, to: &DataType) -> bool {
    use DataType as T;

    match (from, to) {
        (T::Struct(from), T::Struct(to)) => {
            let origins = origins(from, to);
            let is_filled = |(origin, to): (&Option<usize>, &FieldRef)| {
                origin.map_or(to.is_nullable(), |at| fits(from[at].data_type(), to.data_type()))
            };
            origins.iter().flatten().count() == from.len() && origins.iter().zip(to).all(is_filled)
        }
        (T::List(from), T::List(to)) => fits(from.data_type(), to.data_type()),
        (T::Map(from, _), T::Map(to, _)) => {
            children(from).iter().zip(&children(to)).all(|(from, to)| fits(from.data_type(), to.data_type()))
        }
        (T::Decimal128(digits, scale), T::Decimal128(to_digits, to_scale)) => {
            scale <= to_scale && i16::from(*digits) - i16::from(*scale) <= i16::from(*to_digits) - i16::from(*to_scale)
        }
        (T::Timestamp(unit, zone), T::Timestamp(to_unit, to_zone)) => unit <= to_unit && (zone.is_none() || to_zone.is_some()),
        (T::Float32, T::Float64) | (T::Binary, T::FixedSizeBinary(_)) => true,
        // Iceberg's uuid.
        (T::Utf8, T::FixedSizeBinary(16)) => true,
        _ if from.is_signed_integer() && to.is_signed_integer() => from.primitive_width() <= to.primitive_width(),
        _ => from == to,
    }
}

fn children(field: &Field) -> Fields {
    if let DataType::Struct(fields) = field.data_type() { fields.clone() } else { Fields::empty() }
}

/// Converts the rows of one statement.
pub(super) struct Converter {
    table: SchemaRef,
    /// For each of the table's columns: the statement's column, and the zone of its local times if they become instants.
    origins: Vec<Option<(usize, Option<Zone>)>>,
}

impl Converter {
    /// The columns of `input` must [fit](fits) those of `table`.
    pub fn new(input: &Schema, table: SchemaRef) -> Self {
        let with_zone = |(origin, to): (Option<usize>, &FieldRef)| {
            let zone = input.field(origin?).metadata().get(LOCAL_TIME_ZONE).and_then(|name| Zone::parse(name));
            Some((origin?, zone.filter(|_| matches!(to.data_type(), DataType::Timestamp(_, Some(_))))))
        };
        Self { origins: origins(input.fields(), table.fields()).into_iter().zip(table.fields()).map(with_zone).collect(), table }
    }

    pub fn rows(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        let columns = (0..self.origins.len()).map(|at| self.column(rows, at)).collect::<Result<_>>()?;
        RecordBatch::try_new(self.table.clone(), columns).map_err(|error| Diagnostic::internal(error.to_string()))
    }

    /// The statement's values for one of the table's columns.
    pub fn origin<'r>(&self, rows: &'r RecordBatch, at: usize) -> Option<&'r ArrayRef> {
        self.origins[at].map(|(from, _)| rows.column(from))
    }

    /// One of the table's columns.
    pub fn column(&self, rows: &RecordBatch, at: usize) -> Result<ArrayRef> {
        let field = self.table.field(at);
        let values = match self.origins[at] {
            None => return Ok(new_null_array(field.data_type(), rows.num_rows())),
            Some((from, None)) => rows.column(from).clone(),
            Some((from, Some(zone))) => in_utc(rows.column(from), zone, field)?,
        };

        // Arrow's message may quote the value.
        let converted = convert(&values, field.data_type()).ok();
        converted.filter(|values| field.is_nullable() || values.null_count() == 0).ok_or_else(|| {
            let message = format!(
                "a value does not fit column `{}` of type {}: it has a NULL where the table forbids one, is out of range, or is no UUID",
                field.name(),
                data_type_name(field.data_type())
            );
            Diagnostic::new(Code::NotOfSchema, message).hint("replace such values in the query, or change the table's column")
        })
    }
}

fn in_utc(local: &ArrayRef, zone: Zone, field: &Field) -> Result<ArrayRef> {
    let instants = local.as_primitive::<TimestampMicrosecondType>().try_unary::<_, TimestampMicrosecondType, _>(|local_us| {
        zone.instant_us(local_us).filter(|first| Some(*first) == zone.last_instant_us(local_us)).ok_or_else(|| {
            let message = format!("column `{}` stores instants, and got a TIMESTAMP that occurs twice in {zone}", field.name());
            Diagnostic::new(Code::UnsupportedSchema, message)
                .hint("declare the column as TIMESTAMP_LTZ and write the instant itself")
        })
    })?;
    Ok(Arc::new(instants))
}

fn convert(values: &ArrayRef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    let cast = |values: &dyn Array, to| cast_with_options(values, to, &CastOptions { safe: false, ..CastOptions::default() });
    let nulls = values.nulls().cloned();

    Ok(match (values.data_type(), to) {
        (DataType::Struct(from), DataType::Struct(to)) => Arc::new(convert_struct(values.as_struct(), &origins(from, to), to)?),
        (DataType::List(_), DataType::List(element)) => {
            let list = values.as_list::<i32>();
            let elements = convert(list.values(), element.data_type())?;
            Arc::new(ListArray::try_new(element.clone(), list.offsets().clone(), elements, nulls)?)
        }
        (DataType::Map(..), DataType::Map(entry, is_sorted)) => {
            let map = values.as_map();
            let entries = convert_struct(map.entries(), &[Some(0), Some(1)], &children(entry))?;
            Arc::new(MapArray::try_new(entry.clone(), map.offsets().clone(), entries, nulls, *is_sorted)?)
        }
        // Only relabelled: a cast would look up the zone for each value.
        (DataType::Timestamp(unit, None), DataType::Timestamp(to_unit, Some(_))) if unit == to_unit => {
            cast(&cast(values, &DataType::Int64)?, to)?
        }
        (DataType::BinaryView, DataType::FixedSizeBinary(_)) => cast(&cast(values, &DataType::Binary)?, to)?,
        (from, DataType::FixedSizeBinary(16)) if from.is_string() => {
            let texts = cast(values, &DataType::Utf8View)?;
            let uuids =
                texts.as_string_view().iter().map(|text| text.map(Uuid::try_parse).transpose()).collect::<Result<Vec<_>, _>>();
            let uuids = uuids.map_err(|error| ArrowError::CastError(error.to_string()))?;
            Arc::new(FixedSizeBinaryArray::try_from_sparse_iter_with_size(
                uuids.into_iter().map(|uuid| uuid.map(Uuid::into_bytes)),
                16,
            )?)
        }
        _ => cast(values, to)?,
    })
}

fn convert_struct(values: &StructArray, origins: &[Option<usize>], to: &Fields) -> Result<StructArray, ArrowError> {
    let child = |(origin, field): (&Option<usize>, &FieldRef)| match origin {
        Some(at) => convert(values.column(*at), field.data_type()),
        None => Ok(new_null_array(field.data_type(), values.len())),
    };
    StructArray::try_new(to.clone(), origins.iter().zip(to).map(child).collect::<Result<_, _>>()?, values.nulls().cloned())
}
