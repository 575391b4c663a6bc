//! Rows of a file, read by the connector `filesystem` as a job reads them.

use std::path::Path;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use tiderace_engine::batch::{DeltaBatch, Weights};
use tiderace_engine::connect::{CoreInit, Options, Rejected, SourceEvent, SourcePoll, TableSpec, connector, table_options};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::ids::CoreId;
use tiderace_engine::infer::{self, Given, folded};
use tiderace_engine::sql::closest_name;

use super::test_file::{FileRows, invalid};
use crate::output::console::Console;

/// The number of rows requested per poll.
const POLL_ROWS: usize = 8192;

/// The contents of a file.
pub(super) struct Read {
    pub batches: Vec<DeltaBatch>,
    pub rejected: Vec<Rejected>,
}

impl FileRows {
    /// Warns of a name that resembles a column which the file lacks. Other extra columns are common in samples of real data.
    fn check_names(&self, path: &Path, given: &Given, table: &str, schema: &SchemaRef, console: &Console) {
        if given.get("csv.header") == Some("false") {
            return;
        }

        // The reader reports unreadable files.
        let Ok(found) = infer::find(&path.display().to_string(), given) else { return };
        let columns = || schema.fields().iter().map(|field| field.name().as_str());
        let in_file: Vec<String> = found.column_names().map(folded).collect();
        let in_table: Vec<String> = columns().map(folded).collect();

        // All very short names resemble each other.
        let missing: Vec<&str> = columns().filter(|column| column.len() > 2 && !in_file.contains(&folded(column))).collect();
        for name in found.column_names().filter(|name| !in_table.contains(&folded(name))) {
            if let Some(near) = closest_name(name, missing.iter().copied()) {
                console.info(&format!(
                    "'{}': `{name}` is ignored, as `{table}` has no such column; did you mean `{near}`?",
                    self.path
                ));
            }
        }
    }

    /// Reads the file, whose path is relative to `folder`, as columns of `schema`; at most about `rows_max` rows.
    pub fn read(&self, folder: &Path, console: &Console, table: &str, schema: &SchemaRef, rows_max: usize) -> Result<Read> {
        let at_file = |error: Diagnostic| Diagnostic { span: invalid("", &self.span).span, ..error };
        let Some(format) = self.format.as_deref().or_else(|| format_of(&self.path)) else {
            return Err(invalid(format!("cannot infer the format of '{}' from its name", self.path), &self.span)
                .hint("add `format:` next to `file:`, such as csv, json, parquet or debezium-json"));
        };

        let path = folder.join(&self.path);
        let mut values = vec![
            ("connector".to_owned(), "filesystem".to_owned(), None),
            ("path".to_owned(), path.display().to_string(), None),
            ("format".to_owned(), format.to_owned(), None),
        ];

        for (key, value, span) in &self.options {
            if ["path", "format", "connector"].contains(&key.as_str()) {
                return Err(invalid(format!("`{key}` cannot be set in `options`"), span));
            }
            values.push((key.clone(), value.clone(), invalid("", span).span));
        }

        // Test CSV files have a header by default.
        if format.eq_ignore_ascii_case("csv") && !values.iter().any(|(key, ..)| key == "csv.header") {
            values.push(("csv.header".to_owned(), "true".to_owned(), None));
        }

        if ["csv", "json", "parquet"].contains(&format) {
            let given = values[2..].iter().fold(Given::default(), |given, (key, value, _)| given.with(key, value));
            self.check_names(&path, &given, table, schema, console);
        }

        let options = Options::new(values);
        let spec = TableSpec {
            name: table,
            schema: schema.clone(),
            physical: schema.clone(),
            metadata: Vec::new(),
            primary_key: Vec::new(),
            partitioned_by: Vec::new(),
            options: &options,
        };

        let source = connector("filesystem").and_then(|filesystem| filesystem.source);
        let source = source.ok_or_else(|| Diagnostic::new(Code::Internal, "the filesystem connector is missing"))?;
        let source = source(&spec).map_err(|error| if error.span.is_some() { error } else { at_file(error) })?;
        options.pass_over("connector");
        if let Err(mut unknown) = options.finish(&table_options::options_of(&options)) {
            return Err(unknown.remove(0));
        }

        let mut reader = source.planned().open(CoreInit { core: CoreId(0), cores: 1 }).map_err(at_file)?;
        let mut read = Read { batches: Vec::new(), rejected: Vec::new() };
        let mut rows = 0;
        loop {
            let mut events = Vec::new();
            let polled = reader.poll(POLL_ROWS, &mut events).map_err(at_file)?;
            for event in events {
                if let SourceEvent::Rows(batch) = event {
                    rows += batch.rows.num_rows();
                    read.rejected.extend(batch.rejected);
                    read.batches.push(DeltaBatch::new(batch.rows, batch.weights));
                }
            }

            if rows > rows_max {
                return Err(invalid(format!("'{}' has more than {rows_max} rows, the limit for a case", self.path), &self.span));
            }
            if polled == SourcePoll::Finished {
                return Ok(read);
            }
        }
    }
}

impl Read {
    /// Splits the rows into steps; a retracted row shares a step with the replacement that follows it.
    pub fn steps(&self) -> impl Iterator<Item = DeltaBatch> {
        self.batches.iter().flat_map(|batch| {
            let mut at = 0;
            std::iter::from_fn(move || {
                let weight = |row: usize| (row < batch.num_rows()).then(|| batch.weights.get(row));
                let first = weight(at)?;
                let len = if first < 0 && weight(at + 1).is_some_and(|next| next > 0) { 2 } else { 1 };
                let step = DeltaBatch::new(batch.rows.slice(at, len), batch.weights.slice(at, len));
                at += len;
                Some(step)
            })
        })
    }

    /// The rows of a file that only inserts.
    pub fn inserted(&self, file: &FileRows) -> Result<Vec<RecordBatch>> {
        if let Some(bad) = self.rejected.first() {
            let message = bad.message.replace(['\u{2068}', '\u{2069}'], "");
            let line = bad.position.map(|line| format!(", line {line}")).unwrap_or_default();
            return Err(invalid(format!("'{}'{line}: {message}", file.path), &file.span));
        }

        let is_append = |batch: &DeltaBatch| match &batch.weights {
            Weights::Ones(_) => true,
            Weights::Signed(weights) => weights.iter().all(|weight| *weight == 1),
        };
        if !self.batches.iter().all(is_append) {
            return Err(invalid(
                format!("'{}' contains retractions, which a file of expected rows cannot have", file.path),
                &file.span,
            ));
        }

        Ok(self.batches.iter().map(|batch| batch.rows.clone()).collect())
    }
}

/// Infers the format from a file name, ignoring any compression suffix.
fn format_of(path: &str) -> Option<&'static str> {
    let mut parts = path.rsplit('.').map(str::to_ascii_lowercase);
    let last = parts.next()?;
    let last = if ["gz", "gzip", "zst", "zstd"].contains(&last.as_str()) { parts.next()? } else { last };
    match last.as_str() {
        "csv" | "tsv" => Some("csv"),
        "json" | "jsonl" | "ndjson" => Some("json"),
        "parquet" => Some("parquet"),
        _ => None,
    }
}
