//! From a request's body to the rows of its table.

use std::sync::Arc;

use arrow::array::{BinaryArray, RecordBatch, RecordBatchOptions, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::{FieldRef, Schema, SchemaRef};
use tiderace_base::batch::Weights;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::types::sql_name;
use tiderace_connect::connect::filesystem::FILE_RECORD;
use tiderace_connect::connect::{Options, Rejected, ScanHints, TableSpec, row_times};
use tiderace_connect::format::{Decoded, Format, FormatKind, TextOptions};

use crate::metadata::Metadata;
use crate::now_us;
use crate::options::SPLITS_BODY;
use crate::record::Headers;

/// The limit on rows is checked after each block.
const BLOCK_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug)]
enum Column {
    /// An index into the decoded columns.
    Body(usize),
    Metadata(Metadata),
    Null,
}

#[derive(Clone, Debug)]
pub(crate) struct BodyFormat {
    /// The columns that the job reads.
    pub schema: SchemaRef,
    pub hints: ScanHints,
    columns: Vec<Column>,
    /// All physical columns, so that what a table accepts doesn't depend on its queries.
    decoded: SchemaRef,
    /// The hidden column with each row's text, for dead letters. It is decoded after the physical ones.
    record: Option<FieldRef>,
    format: Format,
    text: TextOptions,
    /// Whether a body is one row.
    is_whole: bool,
    origin: String,
}

impl BodyFormat {
    pub fn plan(table: &TableSpec<'_>) -> Result<Self> {
        let format = Format::read(table.options)?;
        if !matches!(format.kind, FormatKind::Json(_) | FormatKind::Csv(_) | FormatKind::Raw) {
            return Err(table.options.invalid("format", "must be json, csv or raw for a webhook table"));
        }

        let column = |(index, field): (usize, &FieldRef)| match table.metadata.iter().find(|(at, _)| *at == index) {
            Some((_, key)) if key == FILE_RECORD && format.kind == FormatKind::Raw => Ok(Column::Null),
            Some((_, key)) if key == FILE_RECORD => Ok(Column::Body(table.physical.fields().len())),
            Some((_, key)) => Metadata::plan(key, field).map(Column::Metadata),
            None => table.physical.index_of(field.name()).map(Column::Body).map_err(Diagnostic::internal),
        };

        // The plan may want only some fields of a ROW.
        let as_planned =
            |field: &FieldRef| table.schema.fields().find(field.name()).map_or(field, |(_, planned)| planned).clone();
        let decoded = Arc::new(Schema::new(Vec::from_iter(table.physical.fields().iter().map(as_planned))));
        let is_whole = format.kind == FormatKind::Raw && table.options.bool(SPLITS_BODY)? == Some(false);
        if is_whole && !decoded.fields().iter().all(|field| matches!(&*sql_name(field), "STRING" | "BYTES")) {
            return Err(table.options.invalid(SPLITS_BODY, "needs a column of STRING or BYTES"));
        }

        // The options for lines stay unread, so that the planner reports them.
        let text =
            if is_whole { TextOptions::read(&Options::default(), &format)? } else { TextOptions::read(table.options, &format)? };
        let record = table.metadata.iter().find(|(_, key)| key == FILE_RECORD).map(|(at, _)| table.schema.fields()[*at].clone());
        text.request_decoder(&format, &decoded, record.as_ref())?;

        Ok(Self {
            schema: table.schema.clone(),
            hints: ScanHints::default(),
            columns: table.schema.fields().iter().enumerate().map(column).collect::<Result<_>>()?,
            decoded,
            record,
            format,
            text,
            is_whole,
            origin: format!("POST /v1/tables/{}", table.name),
        })
    }

    /// What must stay the same for stored bodies to keep their meaning. It is stored, too.
    pub fn layout(&self) -> String {
        let names = Vec::from_iter(self.decoded.fields().iter().map(|field| field.name().as_str()));
        match self.format.kind {
            FormatKind::Csv(_) => format!("csv ({})", names.join(", ")),
            FormatKind::Raw if self.is_whole => "raw (whole)".to_owned(),
            FormatKind::Raw => "raw".to_owned(),
            _ => "json".to_owned(),
        }
    }

    pub fn reads_headers(&self) -> bool {
        self.columns.iter().any(|column| matches!(column, Column::Metadata(Metadata::Headers)))
    }

    /// Fails with TR-6003 if the body has more than `records_max` rows and bad records.
    pub fn decode(&self, body: &[u8], records_max: usize) -> Result<Decoded> {
        let mut decoder = self.text.request_decoder(&self.format, &self.decoded, self.record.as_ref())?;
        decoder.begin(&self.origin);
        if self.is_whole {
            return self.one_row(body, decoder.finish()?);
        }

        for block in body.chunks(BLOCK_BYTES) {
            decoder.push(block);
            check_count(decoder.rows() + decoder.rejections(), records_max)?;
        }
        decoder.end();

        let decoded = decoder.finish()?;
        check_count(decoded.rows.num_rows() + decoded.rejected.len(), records_max)?;
        Ok(decoded)
    }

    fn one_row(&self, body: &[u8], mut decoded: Decoded) -> Result<Decoded> {
        let kind = self.decoded.field(0).data_type();
        if let Some(Err(error)) = kind.is_string().then(|| str::from_utf8(body)) {
            let message = format!("the body is not text: {error}");
            let origin = self.origin.clone();
            decoded.rejected.push(Rejected { code: Code::BadRecord, message, origin, position: Some(1), raw: String::new() });
        } else {
            let row = cast(&BinaryArray::from(vec![body]), kind)
                .and_then(|column| RecordBatch::try_new(self.decoded.clone(), vec![column]));
            decoded.rows = row.map_err(Diagnostic::internal)?;
            decoded.weights = Weights::Ones(1);
            decoded.lines = vec![1];
        }

        Ok(decoded)
    }

    /// Whether `body` is a single line without an end that is skipped as a header, as after `curl -d @file`.
    pub fn lacks_line_ends(&self, body: &[u8], decoded: &Decoded) -> bool {
        let FormatKind::Csv(csv) = &self.format.kind else { return false };
        let is_skipped = decoded.rows.num_rows() == 0 && (csv.header || decoded.rejected.is_empty());
        is_skipped && !body.trim_ascii().is_empty() && !body.iter().any(|byte| matches!(byte, b'\n' | b'\r'))
    }

    /// The columns that the job reads, from the decoded ones.
    pub fn project(&self, decoded: &RecordBatch, time_us: i64, headers: &Headers) -> Result<RecordBatch> {
        let count = decoded.num_rows();
        let columns = self.columns.iter().zip(self.schema.fields()).map(|(column, field)| match column {
            Column::Body(index) => Ok(decoded.column(*index).clone()),
            Column::Metadata(metadata) => metadata.column(field, count, time_us, headers),
            Column::Null => Ok(new_null_array(field.data_type(), count)),
        });

        let columns = columns.collect::<Result<_, _>>().map_err(Diagnostic::internal)?;
        let options = RecordBatchOptions::new().with_row_count(Some(count));
        RecordBatch::try_new_with_options(self.schema.clone(), columns, &options).map_err(Diagnostic::internal)
    }

    /// The first record that cannot be decoded, or whose event time would fail the job.
    pub fn first_bad_record(&self, decoded: &Decoded, headers: &Headers) -> Result<Option<Rejected>> {
        let bad_time = self.first_bad_time(decoded, headers)?;
        Ok(decoded.rejected.first().cloned().into_iter().chain(bad_time).min_by_key(|bad| bad.position))
    }

    fn first_bad_time(&self, decoded: &Decoded, headers: &Headers) -> Result<Option<Rejected>> {
        let Some(exprs) = &self.hints.time else { return Ok(None) };
        let now_us = now_us();
        let latest_us = self.hints.max_future_us.map_or(i64::MAX, |ahead_us| now_us.saturating_add(ahead_us));
        let times = row_times::event_times(exprs, &self.project(&decoded.rows, now_us, headers)?)?;
        let bad = times.iter().zip(&decoded.lines).find(|(time_us, _)| time_us.is_none_or(|us| us > latest_us));

        Ok(bad.map(|(time_us, line)| {
            let (code, message) = match time_us {
                None => (Code::NullEventTime, "the event time is missing or cannot be computed"),
                Some(_) => (Code::FutureEventTime, "the event time is further ahead than 'time.max_future' allows"),
            };
            let position = Some(line.unsigned_abs());
            Rejected { code, message: message.to_owned(), origin: self.origin.clone(), position, raw: String::new() }
        }))
    }
}

fn check_count(records: usize, records_max: usize) -> Result<()> {
    if records <= records_max {
        return Ok(());
    }
    Err(Diagnostic::new(Code::ClientLimit, format!("the request has more than {records_max} rows"))
        .hint("send the rows in several requests"))
}
