//! Debezium envelope fields as metadata columns.

use std::sync::Arc;

use arrow::array::{ArrayRef, MapBuilder, RecordBatch, StringArray, StringBuilder, TimestampMicrosecondArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Schema, TimeUnit};
use arrow::error::ArrowError;
use serde_json::Value;

use crate::error::{Code, Diagnostic, Result};
use crate::format::Decoded;
use crate::format::changelog::members;
use crate::format::records::RecordDecoder;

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

/// Wraps `rows` to append the columns `wanted`.
pub fn beside(rows: Box<dyn RecordDecoder>, wanted: &[(FieldRef, String)]) -> Result<Box<dyn RecordDecoder>> {
    if let Some((field, key)) = wanted.iter().find(|(field, key)| !field.is_nullable() || column(field, key, &[]).is_err()) {
        let message = format!("column `{}` can't take the metadata 'value.{key}'", field.name());
        return Err(Diagnostic::new(Code::UnsupportedSchema, message)
            .hint("declare it without NOT NULL, with the type that `tiderace connectors kafka` lists"));
    }
    Ok(if wanted.is_empty() { rows } else { Box::new(WithMetadata { rows, wanted: wanted.to_vec(), envelopes: Vec::new() }) })
}

#[derive(Default)]
struct Envelope {
    schema: Option<String>,
    source: Value,
    time_ms: Option<i64>,
}

impl Envelope {
    fn of(record: &[u8], keeps_schema: bool) -> Option<Self> {
        let (text, scratch) = (std::str::from_utf8(record).ok()?, &mut String::new());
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

struct WithMetadata {
    rows: Box<dyn RecordDecoder>,
    wanted: Vec<(FieldRef, String)>,
    envelopes: Vec<(i64, Envelope)>,
}

impl RecordDecoder for WithMetadata {
    fn push(&mut self, ordinal: u64, record: &[u8]) {
        self.rows.push(ordinal, record);
        let keeps_schema = self.wanted.iter().any(|(_, key)| key == "schema");
        self.envelopes.push((ordinal as i64, Envelope::of(record, keeps_schema).unwrap_or_default()));
    }

    fn finish(&mut self) -> Result<Decoded> {
        let internal = |error: ArrowError| Diagnostic::new(Code::Internal, error.to_string());
        let (decoded, all) = (self.rows.finish()?, std::mem::take(&mut self.envelopes));
        let of_rows: Vec<&Envelope> = decoded.lines.iter().map(|line| &all[all.partition_point(|(at, _)| at < line)].1).collect();
        let (mut fields, mut columns) = (decoded.rows.schema().fields().to_vec(), decoded.rows.columns().to_vec());
        for (field, key) in &self.wanted {
            fields.push(field.clone());
            columns.push(column(field, key, &of_rows).map_err(internal)?);
        }
        Ok(Decoded { rows: RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(internal)?, ..decoded })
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
        _ => Err(ArrowError::CastError(format!("'{key}' is no {kind}"))),
    }
}
