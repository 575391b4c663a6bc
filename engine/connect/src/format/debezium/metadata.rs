//! Debezium envelope fields as metadata columns.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, MapBuilder, RecordBatch, StringArray, StringBuilder, TimestampMicrosecondArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Schema, TimeUnit};
use arrow::error::ArrowError;
use serde_json::Value;

use super::DebeziumLines;
use crate::error::{Code, Diagnostic, Result};
use crate::format::changelog::members;
use crate::format::columns::{Decode, FieldSet};
use crate::format::lines::LineDecoder;
use crate::format::run::Run;

/// Flink's names.
pub const KEYS: &[&str] = &[
    "schema",
    "ingestion-timestamp",
    "source.timestamp",
    "source.database",
    "source.schema",
    "source.table",
    "source.properties",
];

#[derive(Default)]
struct Envelope {
    schema: Option<String>,
    source: Value,
    time_ms: Option<i64>,
}

impl Envelope {
    fn of(text: &str, keeps_schema: bool) -> Option<Self> {
        let scratch = &mut String::new();
        let [schema, payload, source, time] = members(text, ["schema", "payload", "source", "ts_ms"], scratch).ok()?;
        let [source, time] = match payload {
            Some(payload) => members(payload, ["source", "ts_ms"], scratch).ok()?,
            None => [source, time],
        };
        Some(Self {
            schema: schema.filter(|_| keeps_schema).map(str::to_owned),
            source: source.and_then(|source| serde_json::from_str(source).ok()).unwrap_or_default(),
            time_ms: time.and_then(|time| time.parse().ok()),
        })
    }
}

/// Decodes Debezium records, and appends fields of their envelopes as columns.
pub struct WithMetadata {
    rows: DebeziumLines,
    /// The columns to append, with their keys; usually none.
    columns: Vec<(FieldRef, String)>,
    /// The envelope of each record since the last batch, with the index of its first row.
    envelopes: Vec<(usize, Envelope)>,
}

impl WithMetadata {
    /// Refuses columns whose types don't match their keys.
    pub fn new(rows: DebeziumLines, columns: &[(FieldRef, String)]) -> Result<Self> {
        if let Some((field, key)) = columns.iter().find(|(field, key)| !field.is_nullable() || column(field, key, &[]).is_err()) {
            let message = format!("column `{}` has the wrong type for the metadata '{key}'", field.name());
            return Err(Diagnostic::new(Code::UnsupportedSchema, message)
                .hint("declare it without NOT NULL, with the type that `tiderace connectors NAME` lists"));
        }
        Ok(Self { rows, columns: columns.to_vec(), envelopes: Vec::new() })
    }
}

impl LineDecoder for WithMetadata {
    const HAS_KEYS: bool = DebeziumLines::HAS_KEYS;
    const HAS_RUNS: bool = DebeziumLines::HAS_RUNS;

    fn run(&mut self, run: &mut Run<'_>) {
        if self.columns.is_empty() {
            self.rows.run(run);
        }
    }

    fn line(&mut self, text: &str, weights: &mut Vec<i64>) -> Decode<()> {
        let first = weights.len();
        self.rows.line(text, weights)?;
        if !self.columns.is_empty() && weights.len() > first {
            let keeps_schema = self.columns.iter().any(|(_, key)| key == "schema");
            let after_key = || Envelope::of(text.split_once("}\t")?.1, keeps_schema);
            self.envelopes.push((first, Envelope::of(text, keeps_schema).or_else(after_key).unwrap_or_default()));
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
        let (mut fields, mut columns) = (rows.schema().fields().to_vec(), rows.columns().to_vec());
        for (field, key) in &self.columns {
            fields.push(field.clone());
            columns.push(column(field, key, &of_rows).map_err(Diagnostic::internal)?);
        }
        RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(Diagnostic::internal)
    }
}

fn column(field: &FieldRef, key: &str, rows: &[&Envelope]) -> Result<ArrayRef, ArrowError> {
    let (rows, kind) = (rows.iter(), field.data_type());
    match (key, kind) {
        ("ingestion-timestamp" | "source.timestamp", DataType::Timestamp(TimeUnit::Microsecond, _)) => {
            let times = rows.map(|row| if key == "source.timestamp" { row.source["ts_ms"].as_i64() } else { row.time_ms });
            let times: TimestampMicrosecondArray = times.map(|ms| ms?.checked_mul(1000)).collect();
            Ok(Arc::new(times.with_data_type(kind.clone())))
        }
        ("source.properties", DataType::Map(..)) => {
            let mut maps = MapBuilder::new(None, StringBuilder::new(), StringBuilder::new());
            for row in rows {
                for (name, value) in row.source.as_object().into_iter().flatten() {
                    maps.keys().append_value(name);
                    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                    maps.values().append_option((!value.is_null()).then_some(text));
                }
                maps.append(row.source.is_object())?;
            }
            cast(&maps.finish(), kind)
        }
        ("schema", DataType::Utf8 | DataType::Utf8View) => {
            cast(&rows.map(|row| row.schema.as_deref()).collect::<StringArray>(), kind)
        }
        ("source.database" | "source.schema" | "source.table", DataType::Utf8 | DataType::Utf8View) => {
            let name = if key == "source.database" { "db" } else { key.trim_start_matches("source.") };
            cast(&rows.map(|row| row.source[name].as_str()).collect::<StringArray>(), kind)
        }
        _ => Err(ArrowError::CastError(format!("'{key}' cannot be read as {kind}"))),
    }
}
