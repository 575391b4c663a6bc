//! Writes a query result in the requested format.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Instant;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use parquet::arrow::ArrowWriter;
use tiderace_engine::connect::Options;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::format::{Encoder, Format};
use tiderace_engine::functions::with_interval_texts;
use tiderace_engine::plan::batch::{Answer, Reply};

use super::grid::{Grid, Screen};
use super::target::Target;
use super::waiting::Waiting;
use crate::args::AnswerFormat;
use crate::output::console::Console;
use crate::output::text_table::TextTable;

/// How one answer is written.
pub struct Output {
    /// The output format.
    pub format: AnswerFormat,
    /// Whether CSV is separated by tabs.
    pub is_tsv: bool,
    /// The size limits of a table.
    pub screen: Screen,
    /// The progress line to clear before the first row is written.
    pub waiting: Waiting,
    /// The query's start time, if its duration is to be printed.
    pub started: Option<Instant>,
}

impl Output {
    /// Writes a reply. Returns false if the reader has closed the output.
    pub fn write(&mut self, console: &Console, reply: Reply, target: &mut Target) -> Result<bool> {
        let written = match reply {
            Reply::Done => return Ok(true),
            Reply::Text(text, columns) => {
                self.waiting.end();
                target.write_all(listed(&text, columns).as_bytes())
            }
            Reply::Rows(answer) => {
                for note in answer.notes() {
                    console.info(note);
                }
                return self.rows(*answer, target);
            }
        };
        is_read(written.and_then(|()| target.flush()), target)
    }

    fn rows(&mut self, mut answer: Answer, target: &mut Target) -> Result<bool> {
        match self.format {
            AnswerFormat::Table => {
                let mut grid = Grid::new(&answer, self.screen, self.started);
                while !grid.is_full() {
                    let Some(batch) = answer.next_batch()? else { break };
                    if let Some(text) = grid.add(&batch)? {
                        self.waiting.end();
                        let written = target.write_all(text.as_bytes());
                        if !is_read(written, target)? {
                            return Ok(false);
                        }
                    }
                }

                self.waiting.end();
                let written = target.write_all(grid.finish().as_bytes()).and_then(|()| target.flush());
                is_read(written, target)
            }
            AnswerFormat::Csv | AnswerFormat::Json => {
                let is_csv = self.format == AnswerFormat::Csv;
                let schema = if is_csv { in_cells(answer.schema()) } else { with_texts(answer.schema()) };
                let mut encoder = encoder(is_csv.then_some(if self.is_tsv { "\\t" } else { "," }), &schema)?;
                let mut text = Vec::new();
                encoder.start(&mut text);

                while let Some(batch) = answer.next_batch()? {
                    let batch = if is_csv { as_cells(&with_intervals(&batch)?, &schema)? } else { with_intervals(&batch)? };
                    encoder.encode(&batch, None, &mut text)?;
                    self.waiting.end();
                    let written = target.write_all(&text);
                    text.clear();
                    if !is_read(written, target)? {
                        return Ok(false);
                    }
                }

                self.waiting.end();
                let written = target.write_all(&text).and_then(|()| target.flush());
                is_read(written, target)
            }
            AnswerFormat::Parquet => {
                let failed = |error: parquet::errors::ParquetError| {
                    Diagnostic::new(Code::SinkUnavailable, format!("cannot write the result as Parquet: {error}"))
                };
                let mut writer = ArrowWriter::try_new(&mut *target, answer.schema().clone(), None).map_err(failed)?;
                while let Some(batch) = answer.next_batch()? {
                    writer.write(&batch).map_err(failed)?;
                }
                writer.close().map_err(failed)?;
                self.waiting.end();
                Ok(true)
            }
        }
    }
}

/// Whether the output still has a reader. A closed pipe (`| head`) is not a failure.
fn is_read(written: io::Result<()>, target: &Target) -> Result<bool> {
    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Diagnostic::new(Code::SinkUnavailable, format!("cannot write '{}': {error}", target.name().display()))),
    }
}

/// Formats tab-separated lines under their column names.
fn listed(text: &str, columns: &[&str]) -> String {
    if columns.is_empty() {
        return format!("{}\n", text.trim_end());
    }

    let lines = || text.lines().map(|line| line.split('\t'));
    // Omit empty columns.
    let filled = (0..columns.len()).filter(|at| lines().any(|mut cells| cells.nth(*at).is_some_and(|cell| !cell.is_empty())));
    let filled: Vec<usize> = filled.collect();

    let mut table = TextTable::new(filled.iter().map(|at| columns[*at]));
    for cells in lines() {
        let cells: Vec<&str> = cells.collect();
        table.row(filled.iter().map(|at| cells.get(*at).copied().unwrap_or_default()));
    }

    format!("{}\n", table.with_rule())
}

/// An encoder of CSV if there is a delimiter, else of JSON.
fn encoder(delimiter: Option<&str>, schema: &SchemaRef) -> Result<Box<dyn Encoder>> {
    let csv = [
        ("format", "csv"),
        ("csv.header", "true"),
        ("csv.null-literal", ""),
        ("csv.field-delimiter", delimiter.unwrap_or_default()),
    ];

    let options = if delimiter.is_some() { &csv[..] } else { &[("format", "json")] };
    let options = Options::new(options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned(), None)));
    Format::read(&options)?.encoder(schema)
}

/// Converts intervals to strings, since no format supports them.
fn with_intervals(batch: &RecordBatch) -> Result<RecordBatch> {
    with_interval_texts(batch).map_err(Diagnostic::internal)
}

fn with_texts(schema: &SchemaRef) -> SchemaRef {
    with_interval_texts(&RecordBatch::new_empty(schema.clone())).map_or_else(|_| schema.clone(), |batch| batch.schema())
}

/// The schema for flat output: lists and records become JSON strings.
fn in_cells(schema: &SchemaRef) -> SchemaRef {
    let flat = |field: &FieldRef| match field.data_type().is_nested() {
        true => Arc::new(Field::new(field.name(), DataType::Utf8, true)),
        false => field.clone(),
    };
    Arc::new(Schema::new(with_texts(schema).fields().iter().map(flat).collect::<Vec<_>>()))
}

fn as_cells(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    let given = batch.schema();
    let columns = batch.columns().iter().zip(given.fields()).map(|(column, field)| match field.data_type().is_nested() {
        true => json_texts(column, field),
        false => Ok(column.clone()),
    });
    RecordBatch::try_new(schema.clone(), columns.collect::<Result<_>>()?).map_err(Diagnostic::internal)
}

/// Each value as JSON.
fn json_texts(column: &ArrayRef, field: &FieldRef) -> Result<ArrayRef> {
    let field = Arc::new(field.as_ref().clone().with_name("v"));
    let schema = Arc::new(Schema::new(vec![field]));
    let rows = RecordBatch::try_new(schema.clone(), vec![column.clone()]).map_err(Diagnostic::internal)?;
    let mut text = Vec::new();
    encoder(None, &schema)?.encode(&rows, None, &mut text)?;
    let text = String::from_utf8(text).map_err(Diagnostic::internal)?;

    // Each line is {"v":…}.
    let values = text.lines().map(|line| line.strip_prefix("{\"v\":").and_then(|rest| rest.strip_suffix('}')));
    Ok(Arc::new(values.map(|value| value.filter(|value| *value != "null")).collect::<StringArray>()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn lists_are_tables_without_empty_columns() {
        let columns = ["column", "type", "notes"];
        assert_eq!(
            listed("id\tBIGINT\t\nk\tSTRING\t", &columns),
            " column | type\n--------+--------\n id     | BIGINT\n k      | STRING\n\n"
        );
        assert_eq!(listed("a\nb", &[]), "a\nb\n");
    }
}
