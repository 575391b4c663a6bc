//! Builds rows from records by joining the decoded key and value with the metadata.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, AsArray, BinaryViewArray, BinaryViewBuilder, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array,
    new_null_array,
};
use arrow::compute::{nullif, take};
use arrow::datatypes::{FieldRef, SchemaRef};
use arrow::error::ArrowError;
use tiderace_base::batch::Weights;
use tiderace_base::ids::SplitId;
use tiderace_base::record_stamp::{RECORD_STAMP, RecordStamp, RowImage};
use twox_hash::XxHash3_64;

use super::fetched::{Fetched, FetchedRecord, Wanted};
use super::metadata::Metadata;
use super::offset::PartitionOffset;
use crate::connect::{Rejected, SourceBatch, SourceEvent, TableSpec, UNCHANGED};
use crate::error::record::value;
use crate::error::{Code, Diagnostic, Result};
use crate::format::Decoded;
use crate::format::filter::RowFilter;
use crate::format::records::{Decoders, RecordDecoder, RecordTable};
use crate::layout::{Layout, RecordPart};
use crate::options::Kind;
use crate::{frame, internal};

/// How much of a bad record's key its message includes.
const REPORTED_KEY_BYTES_MAX: usize = 256;

/// Where a column comes from.
#[derive(Clone)]
enum Column {
    Key(usize),
    Value(usize),
    /// Metadata of the value's format, after its columns.
    OfFormat(usize),
    Metadata(Metadata),
    /// See [`UNCHANGED`].
    Unchanged,
    Stamp,
}

#[derive(Clone)]
pub struct RowPlan {
    pub schema: SchemaRef,
    /// The columns of the primary key; empty unless it has them all.
    pub key: Vec<usize>,
    wanted: Wanted,
    kind: Kind,
    columns: Vec<Column>,
    /// `None`: no column is read from the key.
    keys: Option<Decoders>,
    values: Decoders,
    value_columns: usize,
    needs_key: bool,
    /// The old and the new row of an update are separate records.
    pub splits_updates: bool,
    pub marks_unchanged: bool,
}

impl RowPlan {
    pub fn new(table: &TableSpec<'_>, layout: &Layout, kind: Kind, topic: Option<&str>) -> Result<Self> {
        let mut of_key = Vec::new();
        let mut of_value = Vec::new();
        let mut of_format = Vec::new();
        let mut columns = Vec::new();
        let mut wanted = Wanted::default();

        for (at, field) in table.schema.fields().iter().enumerate() {
            let metadata = table.metadata.iter().find(|(column, _)| *column == at).map(|(_, key)| key.as_str());

            // For a column in both key and value, Flink reads the value; but a delete has only the key.
            let in_value = layout.value.column(field.name()).filter(|_| kind == Kind::Plain || !table.primary_key.contains(&at));
            columns.push(if let Some(key) = metadata.and_then(|key| key.strip_prefix("value.")) {
                if !layout.value.format.metadata.contains(&key) {
                    let message =
                        format!("column `{}`: format '{}' has no metadata '{key}'", field.name(), layout.value.format.spec.name);
                    return Err(Diagnostic::new(Code::UnsupportedSchema, message));
                }
                of_format.push((field.clone(), key.to_owned()));
                Column::OfFormat(of_format.len() - 1)
            } else if metadata == Some(UNCHANGED) {
                Column::Unchanged
            } else if metadata == Some(RECORD_STAMP) {
                Column::Stamp
            } else if let Some(key) = metadata {
                Column::Metadata(Metadata::new(key, field, &mut wanted)?)
            } else if let Some(declared) = in_value {
                of_value.push(Arc::new(field.as_ref().clone().with_nullable(declared.is_nullable())));
                Column::Value(of_value.len() - 1)
            } else {
                of_key.push(field.clone());
                Column::Key(of_key.len() - 1)
            });
        }

        let decoders = |part: &RecordPart, built: &[FieldRef], metadata, is_key| {
            let schema = part.schema(built);
            let declared = part.schema(&part.columns);
            table.options.below(part.options_prefix, |options| {
                (part.format.decoders)(&RecordTable { schema, declared, metadata, is_key, topic, options })
            })
        };

        let keys = layout.key.as_ref().map(|key| decoders(key, &of_key, Vec::new(), true)).transpose()?;
        Ok(Self {
            schema: table.schema.clone(),
            key: table.primary_key.clone(),
            keys: keys.filter(|_| !of_key.is_empty()),
            values: decoders(&layout.value, &of_value, of_format, false)?,
            value_columns: of_value.len(),
            needs_key: of_key.iter().any(|field| !field.is_nullable()),
            splits_updates: layout.value.format.spec.name == "changelog-json",
            marks_unchanged: matches!(columns.last(), Some(Column::Unchanged)),
            wanted,
            kind,
            columns,
        })
    }

    /// The same plan, whose values are decoded with `filter`; `None` if their format ignores it.
    pub fn with_filter(&self, filter: &RowFilter) -> Option<Self> {
        (self.values)().ok()?.set_filter(filter).then_some(())?;
        let make = self.values.clone();
        let filter = filter.clone();
        let values = move || {
            let mut decoder = make()?;
            decoder.set_filter(&filter);
            Ok(decoder)
        };
        Some(Self { values: Arc::new(values), ..self.clone() })
    }

    /// The stamp of each row, if the table has stamps.
    pub fn stamps<'a>(&self, rows: &'a RecordBatch) -> impl Iterator<Item = RecordStamp> + use<'a> {
        let column = self.columns.iter().position(|column| matches!(column, Column::Stamp));
        column.into_iter().flat_map(|at| rows.column(at).as_binary_view()).flatten().filter_map(RecordStamp::decode)
    }

    fn ignores(&self, record: &FetchedRecord<'_>) -> bool {
        record.value.is_none() && self.kind == Kind::Plain
    }

    /// The value of [`UNCHANGED`] for an update that lacks these value columns.
    fn bitmap(&self, lacking: &[usize]) -> Vec<u8> {
        let is_lacking = |column: &Column| matches!(column, Column::Value(at) if lacking.contains(at));
        let byte = |columns: &[Column]| columns.iter().rfold(0, |byte, column| byte << 1 | u8::from(is_lacking(column)));
        if lacking.is_empty() { Vec::new() } else { self.columns.chunks(8).map(byte).collect() }
    }
}

/// The records of one partition.
pub struct Run<'a> {
    pub split: SplitId,
    pub position: &'a PartitionOffset,
    pub records: &'a Fetched,
    /// Records from this offset on stay where they are.
    pub end: i64,
}

/// The records that a poll has consumed, numbered through its runs.
struct Consumed<'a> {
    runs: &'a [Run<'a>],
    /// The ordinal after each run.
    ends: Vec<usize>,
}

impl<'a> Consumed<'a> {
    fn count(&self) -> usize {
        self.ends.last().copied().unwrap_or(0)
    }

    fn get(&self, ordinal: usize) -> (&'a PartitionOffset, FetchedRecord<'a>) {
        let at = self.ends.partition_point(|end| *end <= ordinal);
        let first = at.checked_sub(1).map_or(0, |before| self.ends[before]);
        (self.runs[at].position, self.runs[at].records.get(ordinal - first))
    }
}

#[derive(Default)]
pub struct Progress {
    /// How many records of each run were consumed.
    pub taken: Vec<usize>,
    pub tombstones: u64,
    pub waits_for: Option<String>,
}

/// For each row: its record, its row among the keys and among the values, and its weight.
#[derive(Default)]
struct Joined {
    records: Vec<i64>,
    keys: Vec<Option<u32>>,
    values: Vec<Option<u32>>,
    weights: Vec<i64>,
}

pub struct RowMaker {
    /// What the stamps of the next records have in common.
    pub stamp: RecordStamp,
    plan: Arc<RowPlan>,
    keys: Option<Box<dyn RecordDecoder>>,
    values: Box<dyn RecordDecoder>,
    reads_schema_headers: bool,
    /// The updates without an old row since the last batch: the ordinal of each record, and the value columns that it lacks.
    updates: Vec<(i64, Vec<usize>)>,
}

impl RowMaker {
    pub fn new(plan: &Arc<RowPlan>) -> Result<Self> {
        let keys = plan.keys.as_ref().map(|make| make()).transpose()?;
        let values = (plan.values)()?;
        let reads_schema_headers = keys.iter().chain([&values]).any(|decoder| decoder.reads_schema_header());
        Ok(Self { stamp: RecordStamp::default(), keys, values, reads_schema_headers, updates: Vec::new(), plan: plan.clone() })
    }

    pub fn wanted(&self) -> Wanted {
        Wanted { headers: self.plan.wanted.headers || self.reads_schema_headers }
    }

    /// A batch without rows, which tells the runtime that a split's records are later than all that were delivered.
    pub fn empty(&self, split: SplitId) -> SourceEvent {
        let rows = RecordBatch::new_empty(self.plan.schema.clone());
        SourceEvent::Rows(SourceBatch { split, rows, weights: Weights::Ones(0), rejected: Vec::new() })
    }

    /// Appends a batch for each run. All are slices of one, so that many small partitions cost no more than a large one.
    pub fn make(&mut self, runs: &[Run<'_>], out: &mut Vec<SourceEvent>) -> Result<Progress> {
        let mut progress = Progress::default();
        let mut records = Consumed { runs, ends: Vec::new() };
        for run in runs {
            let taken = self.push_all(run, records.count(), &mut progress)?;
            progress.taken.push(taken);
            records.ends.push(records.count() + taken);
        }

        if records.count() == 0 {
            return Ok(progress);
        }

        let Decoded { rows, weights, lines, rejected } = self.finish(&records)?;
        let mut rejected = rejected.into_iter().peekable();
        let mut first = 0;
        for (run, end) in runs.iter().zip(records.ends.iter().copied()) {
            let count = lines.partition_point(|record| *record < end as i64) - first;
            let located = |bad: Rejected| Rejected {
                origin: format!("{}{}", Rejected::PARTITION, run.position.name()),
                position: bad.position.map(|record| records.get(record as usize).1.head.offset as u64),
                message: rejection_message(&bad, bad.position.map(|record| records.get(record as usize).1).as_ref()),
                ..bad
            };

            let rejected: Vec<_> =
                std::iter::from_fn(|| rejected.next_if(|bad| bad.position < Some(end as u64))).map(located).collect();
            if count > 0 || !rejected.is_empty() {
                out.push(SourceEvent::Rows(SourceBatch {
                    split: run.split,
                    rows: rows.slice(first, count),
                    weights: weights.slice(first, count),
                    rejected,
                }));
            }

            first += count;
        }

        Ok(progress)
    }

    /// Gives the formats a run's records, with ordinals from `first` on, until one waits. Returns how many they took.
    fn push_all(&mut self, run: &Run<'_>, first: usize, progress: &mut Progress) -> Result<usize> {
        let count = run.records.count_below(run.end);
        let mut at = 0;

        // The values from `at` on that are in one buffer, and the end of the records that may be decoded there.
        let mut input = &[][..];
        let mut values = &[][..];
        let mut plain_end = 0;
        while at < count {
            if values.is_empty() {
                (input, values) = run.records.adjacent_values(at..count);
            }

            if plain_end <= at {
                plain_end = self.end_of_plain(run.records, at..at + values.len())?;
            }

            let decoded = self.values.push_run((first + at) as u64, input, &values[..plain_end - at]);
            if let Some(keys) = &mut self.keys {
                let present = (at..at + decoded).filter_map(|at| Some((first + at, run.records.get(at).key?)));
                for (ordinal, key) in present {
                    keys.push(ordinal as u64, key);
                }
            }

            at += decoded;
            values = values.get(decoded + 1..).unwrap_or_default();
            if at == count {
                break;
            }

            let record = run.records.get(at);
            if self.plan.ignores(&record) {
                progress.tombstones += 1;
            } else if let Some(what) = self.push((first + at) as u64, &record)? {
                progress.waits_for = Some(what);
                break;
            }

            at += 1;
        }

        Ok(at)
    }

    /// The first of these records that needs more than a `push` of its key and its value.
    fn end_of_plain(&mut self, records: &Fetched, among: Range<usize>) -> Result<usize> {
        if self.plan.marks_unchanged || self.keys.as_ref().is_some_and(|keys| keys.reads_schema_header()) {
            return Ok(among.start);
        }

        if self.keys.is_some() || self.reads_schema_headers {
            for at in among.clone() {
                let FetchedRecord { key, headers, .. } = records.get(at);
                let waits_for = self.keys.as_mut().zip(key).map_or(Ok(None), |(keys, key)| keys.waits_for(key))?;
                if waits_for.is_some() || frame::headers(headers).any(|(name, _)| frame::SCHEMA_HEADERS.contains(&&*name)) {
                    return Ok(at);
                }
            }
        }

        Ok(among.end)
    }

    /// Gives a record to the formats, unless one waits for something.
    fn push(&mut self, ordinal: u64, record: &FetchedRecord<'_>) -> Result<Option<String>> {
        let mut parts = [self.keys.as_mut().zip(record.key), Some(&mut self.values).zip(record.value)];
        if self.reads_schema_headers {
            for (part, wanted) in parts.iter_mut().zip(frame::SCHEMA_HEADERS) {
                if let Some((decoder, _)) = part {
                    set_schema_header(decoder.as_mut(), record, wanted);
                }
            }
        }

        for (decoder, bytes) in parts.iter_mut().flatten() {
            if let Some(what) = decoder.waits_for(bytes)? {
                return Ok(Some(what));
            }
        }

        let [key, value] = parts;
        if let Some((decoder, bytes)) = key {
            decoder.push(ordinal, bytes);
        }

        match value {
            Some((decoder, bytes)) if self.plan.marks_unchanged => {
                self.updates.extend(decoder.push_upsert(ordinal, bytes).map(|lacking| (ordinal as i64, lacking)));
            }
            Some((decoder, bytes)) => decoder.push(ordinal, bytes),
            None => {}
        }

        Ok(None)
    }

    /// The rows of all records, in the table's schema.
    fn finish(&mut self, records: &Consumed<'_>) -> Result<Decoded> {
        let mut all = self.values.finish()?;
        let mut of_key = Vec::new();
        let mut of_value = all.rows.columns().to_vec();
        if let Some(keys) = &mut self.keys {
            let keys = keys.finish()?;
            let joined = join(records, &keys, &mut all, &self.plan);
            of_key = picked(&keys.rows, joined.keys).map_err(internal)?;
            of_value = picked(&all.rows, joined.values).map_err(internal)?;
            all.lines = joined.records;
            all.weights = Weights::from_vec(joined.weights);
        }

        let updates = std::mem::take(&mut self.updates);
        let lacking = || all.lines.iter().map(|line| Some(&updates[updates.binary_search_by_key(line, |(of, _)| *of).ok()?].1));
        let has_placeholders = updates.iter().any(|(_, lacking)| !lacking.is_empty());
        let columns = self.plan.columns.iter().zip(self.plan.schema.fields()).map(|(column, field)| match column {
            Column::Key(at) => Ok(of_key[*at].clone()),
            // Computed columns and length checks must not see a placeholder.
            Column::Value(at) if has_placeholders && field.is_nullable() => {
                let is_lacking: BooleanArray = lacking().map(|lacking| lacking.map(|lacking| lacking.contains(at))).collect();
                nullif(&of_value[*at], &is_lacking)
            }
            Column::Unchanged => {
                let bitmaps: BinaryViewArray =
                    lacking().map(|lacking| lacking.map(|lacking| self.plan.bitmap(lacking))).collect();
                Ok(Arc::new(bitmaps) as ArrayRef)
            }
            Column::Stamp => Ok(stamps(self.stamp, self.values.as_mut(), records, &all.lines)),
            Column::Value(at) => Ok(of_value[*at].clone()),
            Column::OfFormat(at) => Ok(of_value[self.plan.value_columns + at].clone()),
            Column::Metadata(metadata) => metadata.column(field, all.lines.iter().map(|record| records.get(*record as usize))),
        });

        let columns = columns.collect::<Result<Vec<_>, _>>();
        let options = RecordBatchOptions::new().with_row_count(Some(all.lines.len()));
        all.rows = columns
            .and_then(|columns| RecordBatch::try_new_with_options(self.plan.schema.clone(), columns, &options))
            .map_err(internal)?;
        Ok(all)
    }
}

fn set_schema_header(decoder: &mut dyn RecordDecoder, record: &FetchedRecord<'_>, header: &str) {
    let found = frame::headers(record.headers).filter(|(name, _)| name == header).last();
    decoder.set_schema_header(found.and_then(|(_, value)| value));
}

/// The stamp of each row, followed by its image if it has one. `ordinals` has the record of each row.
fn stamps(mut stamp: RecordStamp, values: &mut dyn RecordDecoder, records: &Consumed<'_>, ordinals: &[i64]) -> ArrayRef {
    let [_, value_header] = frame::SCHEMA_HEADERS;
    let mut column = BinaryViewBuilder::with_capacity(ordinals.len());
    let mut previous = None;
    let mut images = Vec::new();
    let mut bytes = [0; RecordStamp::BYTES + RowImage::BYTES];

    for rows in ordinals.chunk_by(|a, b| a == b) {
        let (position, record) = records.get(rows[0] as usize);
        if previous.replace(position).is_none_or(|previous| !std::ptr::eq(previous, position)) {
            stamp.partition = position.number();
        }
        stamp.time_ms = record.head.time_ms;
        stamp.value_hash = record.value.map_or(0, XxHash3_64::oneshot) as u32;
        bytes[..RecordStamp::BYTES].copy_from_slice(&stamp.encode());

        images.clear();
        if let Some(value) = record.value {
            if values.reads_schema_header() {
                set_schema_header(values, &record, value_header);
            }
            values.row_images(value, &mut images);
        }

        if images.len() == rows.len() {
            for image in &images {
                bytes[RecordStamp::BYTES..].copy_from_slice(&image.encode());
                column.append_value(bytes);
            }
        } else {
            for _ in rows {
                column.append_value(&bytes[..RecordStamp::BYTES]);
            }
        }
    }

    Arc::new(column.finish())
}

/// Whether a record of `changelog-json` has the old row of an update.
pub fn is_update_before(record: &FetchedRecord<'_>) -> bool {
    #[derive(serde::Deserialize)]
    struct Envelope<'a> {
        op: &'a str,
    }
    record.value.and_then(|value| serde_json::from_slice::<Envelope<'_>>(value).ok()).is_some_and(|envelope| envelope.op == "-U")
}

/// Pairs keys and values by their records. A record is bad if either is; it then appears once in `values.rejected`.
fn join(records: &Consumed<'_>, keys: &Decoded, values: &mut Decoded, plan: &RowPlan) -> Joined {
    let mut rejected: BTreeMap<_, _> = values.rejected.drain(..).map(|bad| (bad.position, bad)).collect();
    let mut bad_keys = keys.rejected.iter().peekable();
    let mut joined = Joined::default();
    let mut key = 0..0;
    let mut value = 0..0;

    for ordinal in 0..records.count() {
        let (_, record) = &records.get(ordinal);
        if plan.ignores(record) {
            continue;
        }

        let next =
            |lines: &[i64], from: usize| from..from + lines[from..].iter().take_while(|line| **line == ordinal as i64).count();
        key = next(&keys.lines, key.end);
        value = next(&values.lines, value.end);

        let position = Some(ordinal as u64);
        let rejection = match (bad_keys.next_if(|bad| bad.position == position), key.len()) {
            (Some(bad), _) => Some((bad.code, format!("invalid key: {}", bad.message))),
            (None, 0) if plan.needs_key => Some((Code::MissingField, "the record has no key".to_owned())),
            (None, 0 | 1) => None,
            (None, _) => Some((Code::BadRecord, "the key decodes to more than one row".to_owned())),
        };

        if let Some((code, message)) = rejection {
            rejected.insert(position, Rejected { code, message, origin: String::new(), position, raw: excerpt(record) });
            continue;
        }

        let rows = value.clone().map(|row| (Some(row as u32), values.weights.get(row)));
        for (row, weight) in rows.chain(record.value.is_none().then_some((None, -1))) {
            joined.records.push(ordinal as i64);
            joined.keys.push(key.clone().next().map(|row| row as u32));
            joined.values.push(row);
            joined.weights.push(weight);
        }
    }

    values.rejected.extend(rejected.into_values());
    joined
}

/// The message about a bad record, with its key.
fn rejection_message(bad: &Rejected, record: Option<&FetchedRecord<'_>>) -> String {
    let mut message = bad.message.clone();
    if bad.raw.starts_with("\0\0") {
        message.push_str(
            "; it seems to start with a schema registry id: use the format 'avro-confluent', 'json-schema' or 'protobuf'",
        );
    }

    if let Some(key) = record.and_then(|record| record.key) {
        message.push_str(&format!("; key {}", value(String::from_utf8_lossy(&key[..key.len().min(REPORTED_KEY_BYTES_MAX)]))));
    }

    message
}

/// Key and value with a tab between them.
fn excerpt(record: &FetchedRecord<'_>) -> String {
    let parts = [record.key, record.value]
        .map(|part| part.map_or(&b"null"[..], |bytes| &bytes[..bytes.len().min(Rejected::RAW_BYTES_MAX)]));
    crate::format::raw_text(&parts.join(&b'\t'))
}

fn picked(rows: &RecordBatch, indexes: Vec<Option<u32>>) -> Result<Vec<ArrayRef>, ArrowError> {
    if indexes.iter().copied().eq((0..rows.num_rows() as u32).map(Some)) {
        return Ok(rows.columns().to_vec());
    }
    let indexes = UInt32Array::from(indexes);
    let pick = |column: &ArrayRef| {
        if rows.num_rows() == 0 { Ok(new_null_array(column.data_type(), indexes.len())) } else { take(column, &indexes, None) }
    };
    rows.columns().iter().map(pick).collect()
}
