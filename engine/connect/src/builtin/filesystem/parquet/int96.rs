//! Timestamps of type INT96, which Spark and Flink write by default. In nanoseconds only the years 1677 to 2262 fit in 64 bits,
//! and others would silently overflow, so these timestamps are read in microseconds.

use std::sync::Arc;

use ::parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use ::parquet::basic::Type as PhysicalType;
use ::parquet::errors::Result;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, TimeUnit};

use crate::s3::ParquetInput;

/// The zone that marks INT96 columns. They are instants in Spark and local times in Flink, so the table's type decides.
const ZONE: &str = "+00:00";

/// Whether this zone marks an INT96 column.
pub fn is_marked(zone: Option<&str>) -> bool {
    zone == Some(ZONE)
}

/// A file's metadata, with INT96 columns in microseconds.
pub fn load(file: &ParquetInput, options: ArrowReaderOptions) -> Result<ArrowReaderMetadata> {
    let found = ArrowReaderMetadata::try_new(Arc::new(super::footer::read(file)?), options)?;
    let physical: Vec<PhysicalType> = found.parquet_schema().columns().iter().map(|leaf| leaf.physical_type()).collect();
    if !physical.contains(&PhysicalType::INT96) {
        return Ok(found);
    }

    let mut leaves = physical.into_iter();
    let fields: Fields = found.schema().fields().iter().map(|field| in_micros(field, &mut leaves)).collect();
    let schema = Arc::new(Schema::new_with_metadata(fields, found.schema().metadata().clone()));
    ArrowReaderMetadata::try_new(Arc::clone(found.metadata()), ArrowReaderOptions::new().with_schema(schema))
}

/// `leaves`: the physical types of the stored columns, one per primitive field.
fn in_micros(field: &FieldRef, leaves: &mut impl Iterator<Item = PhysicalType>) -> FieldRef {
    let kind = match field.data_type() {
        DataType::List(child) => DataType::List(in_micros(child, leaves)),
        DataType::LargeList(child) => DataType::LargeList(in_micros(child, leaves)),
        DataType::ListView(child) => DataType::ListView(in_micros(child, leaves)),
        DataType::LargeListView(child) => DataType::LargeListView(in_micros(child, leaves)),
        DataType::FixedSizeList(child, size) => DataType::FixedSizeList(in_micros(child, leaves), *size),
        DataType::Map(entries, is_sorted) => DataType::Map(in_micros(entries, leaves), *is_sorted),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(|field| in_micros(field, leaves)).collect()),
        other => match leaves.next() {
            Some(PhysicalType::INT96) => DataType::Timestamp(TimeUnit::Microsecond, Some(ZONE.into())),
            _ => other.clone(),
        },
    };
    Arc::new(Field::clone(field).with_data_type(kind))
}
