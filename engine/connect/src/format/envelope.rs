//! The fields around a change event's rows as metadata columns.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanArray, ListBuilder, MapBuilder, RecordBatch, StringArray, StringBuilder, TimestampMicrosecondArray,
};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Schema, TimeUnit};
use arrow::error::ArrowError;
use serde_json::Value;
use tiderace_base::record_stamp::RowImage;

use super::binlog::{CANAL, MAXWELL};
use super::columns::{Decode, FieldSet};
use super::lines::LineDecoder;
use super::run::Run;
use crate::error::{Code, Diagnostic, Result};

/// The metadata of a format, by Flink's names.
pub fn keys_of(format: &str) -> &'static [&'static str] {
    match format {
        "debezium-json" => &[
            "schema",
            "ingestion-timestamp",
            "source.timestamp",
            "source.database",
            "source.schema",
            "source.table",
            "source.properties",
        ],
        CANAL => &["database", "table", "sql-type", "pk-names", "ingestion-timestamp", "event-timestamp"],
        MAXWELL => &["database", "table", "primary-key-columns", "ingestion-timestamp"],
        _ => &[],
    }
}

#[derive(Default)]
pub struct Envelope {
    pub schema: Option<String>,
    /// Debezium's `source`. For other formats, an object of the metadata by its keys.
    pub source: Value,
    pub time_ms: Option<i64>,
}

/// A format whose records have metadata.
pub trait Enveloped: LineDecoder {
    /// The envelope of a record that was decoded, with at least what `columns` need.
    fn envelope_of(&self, text: &str, columns: &[(FieldRef, String)]) -> Option<Envelope>;
}

/// Decodes records, and appends fields of their envelopes as columns.
pub struct WithMetadata<D> {
    rows: D,
    /// The columns to append, with their keys; usually none.
    columns: Vec<(FieldRef, String)>,
    /// The envelope of each record since the last batch, with the index of its first row.
    envelopes: Vec<(usize, Envelope)>,
}

impl<D> WithMetadata<D> {
    /// Refuses columns whose types don't match their keys.
    pub fn new(rows: D, columns: &[(FieldRef, String)]) -> Result<Self> {
        if let Some((field, key)) = columns.iter().find(|(field, key)| !field.is_nullable() || column(field, key, &[]).is_err()) {
            let message = format!("column `{}` has the wrong type for the metadata '{key}'", field.name());
            return Err(Diagnostic::new(Code::UnsupportedSchema, message)
                .hint("declare it without NOT NULL, with the type that `tiderace connectors NAME` lists"));
        }
        Ok(Self { rows, columns: columns.to_vec(), envelopes: Vec::new() })
    }
}

impl<D: Enveloped> LineDecoder for WithMetadata<D> {
    const HAS_KEYS: bool = D::HAS_KEYS;
    const HAS_RUNS: bool = D::HAS_RUNS;

    fn run(&mut self, run: &mut Run<'_>) {
        if self.columns.is_empty() {
            self.rows.run(run);
        }
    }

    fn line(&mut self, text: &str, weights: &mut Vec<i64>) -> Decode<()> {
        let first = weights.len();
        self.rows.line(text, weights)?;
        if !self.columns.is_empty() && weights.len() > first {
            self.envelopes.push((first, self.rows.envelope_of(text, &self.columns).unwrap_or_default()));
        }
        Ok(())
    }

    fn fields(&mut self) -> &mut FieldSet {
        self.rows.fields()
    }

    fn begin(&mut self) {
        self.rows.begin();
    }

    fn accept_unchanged(&mut self) {
        self.rows.accept_unchanged();
    }

    fn take_unchanged(&mut self) -> Option<Vec<usize>> {
        self.rows.take_unchanged()
    }

    fn row_images(&mut self, text: &str, images: &mut Vec<RowImage>) -> Decode<()> {
        self.rows.row_images(text, images)
    }

    fn kept<'a>(&self, record: &'a [u8]) -> &'a [u8] {
        self.rows.kept(record)
    }

    fn append_columns(&mut self, rows: RecordBatch, alive: Option<&BooleanArray>) -> Result<RecordBatch> {
        if self.columns.is_empty() {
            return Ok(rows);
        }

        let all = std::mem::take(&mut self.envelopes);
        let indexes = alive.map_or_else(|| (0..rows.num_rows()).collect(), |alive| Vec::from_iter(alive.values().set_indices()));

        // Each remaining row was appended by a record that succeeded, so an envelope precedes it.
        let of_rows: Vec<&Envelope> =
            indexes.iter().map(|row| &all[all.partition_point(|(first, _)| first <= row) - 1].1).collect();

        let mut fields = rows.schema().fields().to_vec();
        let mut columns = rows.columns().to_vec();
        for (field, key) in &self.columns {
            fields.push(field.clone());
            columns.push(column(field, key, &of_rows).map_err(Diagnostic::internal)?);
        }

        RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(Diagnostic::internal)
    }
}

fn column(field: &FieldRef, key: &str, rows: &[&Envelope]) -> Result<ArrayRef, ArrowError> {
    let rows = rows.iter();
    let kind = field.data_type();
    match (key, kind) {
        ("ingestion-timestamp" | "source.timestamp" | "event-timestamp", DataType::Timestamp(TimeUnit::Microsecond, _)) => {
            let name = if key == "source.timestamp" { "ts_ms" } else { key };
            let times = rows.map(|row| if key == "ingestion-timestamp" { row.time_ms } else { row.source[name].as_i64() });
            let times: TimestampMicrosecondArray = times.map(|ms| ms?.checked_mul(1000)).collect();
            Ok(Arc::new(times.with_data_type(kind.clone())))
        }
        ("source.properties" | "sql-type", DataType::Map(..)) => {
            let mut maps = MapBuilder::new(None, StringBuilder::new(), StringBuilder::new());
            for object in rows.map(|row| if key == "sql-type" { &row.source[key] } else { &row.source }) {
                for (name, value) in object.as_object().into_iter().flatten() {
                    maps.keys().append_value(name);
                    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                    maps.values().append_option((!value.is_null()).then_some(text));
                }
                maps.append(object.is_object())?;
            }
            cast(&maps.finish(), kind)
        }
        ("pk-names" | "primary-key-columns", DataType::List(item)) if item.data_type().is_string() => {
            let mut lists = ListBuilder::new(StringBuilder::new());
            lists.extend(rows.map(|row| row.source[key].as_array().map(|names| names.iter().map(Value::as_str))));
            cast(&lists.finish(), kind)
        }
        ("schema", DataType::Utf8 | DataType::Utf8View) => {
            cast(&rows.map(|row| row.schema.as_deref()).collect::<StringArray>(), kind)
        }
        ("source.database" | "source.schema" | "source.table" | "database" | "table", DataType::Utf8 | DataType::Utf8View) => {
            let name = if key == "source.database" { "db" } else { key.trim_start_matches("source.") };
            cast(&rows.map(|row| row.source[name].as_str()).collect::<StringArray>(), kind)
        }
        _ => Err(ArrowError::CastError(format!("'{key}' cannot be read as {kind}"))),
    }
}
