//! One core's writer: encodes changes as records, for the broker or for the outbox.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, RecordBatchOptions};
use arrow::compute::{cast, filter_record_batch};
use arrow::datatypes::{DataType, Schema, SchemaRef, TimeUnit, TimestampMicrosecondType};
use arrow::util::display::array_value_to_string;
use tiderace_base::ids::Epoch;

use super::committer::{Address, step};
use super::known_topic::KnownTopic;
use super::output_record::OutputRecord;
use super::queue::Chunk;
use super::sender::{Receipts, Sender};
use super::transactions::Transactions;
use super::{Session, Skipped};
use crate::client::RETRY;
use crate::connect::outbox::OutboxWriter;
use crate::connect::{Changes, Options, Rejected, RowKind, SinkWriter, TableSpec};
use crate::error::{Code, Diagnostic, Result};
use crate::format::records::{Decoders, Encoders, RecordDecoder, RecordEncoder, RecordTable, Records};
use crate::layout::{Layout, RecordPart, header_entry, wrong_metadata};
use crate::options::{self, Kind};
use crate::{ffi, frame, internal};

/// The per-core memory limit of `sink.buffer-flush.*`.
const BUFFER_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy)]
enum Partitioner {
    ByKey,
    Fixed,
    RoundRobin,
}

#[derive(Clone)]
struct PartPlan {
    /// Indexes in the table.
    columns: Vec<usize>,
    schema: SchemaRef,
    encoders: Encoders,
}

pub struct WritePlan {
    topic: String,
    kind: Kind,
    key: Option<PartPlan>,
    /// For upserts, if their format can read what it writes.
    key_decoders: Option<Decoders>,
    /// The primary key of a changelog whose records have no key. It only chooses the partition.
    partition_key: Option<PartPlan>,
    value: PartPlan,
    time: Option<usize>,
    headers: Option<usize>,
    partitioner: Partitioner,
    /// How many keys are buffered, and for how long.
    buffer: Option<(usize, Duration)>,
}

impl WritePlan {
    pub fn new(table: &TableSpec<'_>, layout: &Layout, kind: Kind, topic: &str) -> Result<Self> {
        let mut time = None;
        let mut headers = None;
        for (at, key) in &table.metadata {
            let field = &table.schema.fields()[*at];
            match (key.as_str(), field.data_type()) {
                ("timestamp", DataType::Timestamp(TimeUnit::Microsecond, _)) if time.is_none() => time = Some(*at),
                ("headers" | "header-list", kind) if header_entry(kind).is_some() && headers.is_none() => headers = Some(*at),
                ("timestamp", _) if time.is_none() => return Err(wrong_metadata(field, key)),
                ("headers" | "header-list", _) if headers.is_none() => return Err(wrong_metadata(field, key)),
                _ => {
                    let message =
                        format!("column `{}`: metadata '{key}' is read-only, or another column already writes it", field.name());
                    return Err(Diagnostic::new(Code::UnsupportedSchema, message).hint("declare the column as VIRTUAL"));
                }
            }
        }

        let part = |part: &RecordPart, is_key| {
            let schema = part.schema(&part.columns);
            let encoders = table.options.below(part.options_prefix, |options| {
                let declared = schema.clone();
                let schema = schema.clone();
                (part.format.encoders)(&RecordTable {
                    schema,
                    declared,
                    metadata: Vec::new(),
                    is_key,
                    topic: Some(topic),
                    options,
                })
            });

            let columns = part.columns.iter().filter_map(|column| table.schema.index_of(column.name()).ok()).collect();
            encoders.map(|encoders| PartPlan { columns, schema, encoders })
        };

        let key = layout.key.as_ref().map(|key| part(key, true)).transpose()?;
        let key_decoders = layout.key.as_ref().filter(|_| kind == Kind::Upsert).and_then(|key| {
            let schema = key.schema(&key.columns);
            let declared = key.schema(&key.columns);

            // A copy, so that options which only readers take don't count as used.
            let decoders = table.options.clone().below(key.options_prefix, |options| {
                (key.format.decoders)(&RecordTable {
                    schema,
                    declared,
                    metadata: Vec::new(),
                    is_key: true,
                    topic: Some(topic),
                    options,
                })
            });
            decoders.ok()
        });

        let (partitioner, buffer) = match kind {
            Kind::Plain => (partitioner(table.options, key.is_some())?, None),
            Kind::Upsert => (Partitioner::ByKey, buffer(table.options)?),
        };
        let is_keyless_changelog = key.is_none() && !layout.value.format.spec.is_append_only;
        let needs_order = is_keyless_changelog && !table.primary_key.is_empty() && matches!(partitioner, Partitioner::ByKey);
        let partition_key = needs_order.then(|| primary_key(table)).transpose()?;

        Ok(Self {
            topic: topic.to_owned(),
            kind,
            key,
            key_decoders,
            partition_key,
            value: part(&layout.value, false)?,
            time,
            headers,
            partitioner,
            buffer,
        })
    }
}

/// Encodes the primary key as `'key.format' = 'json'` would.
fn primary_key(table: &TableSpec<'_>) -> Result<PartPlan> {
    let json = table.options.connectors().format("json").ok_or_else(|| internal("the json format is not registered"))?;
    let schema = Arc::new(table.schema.project(&table.primary_key).map_err(internal)?);
    let options = &Options::new([("format".to_owned(), "json".to_owned(), None)]);
    let record = RecordTable {
        schema: schema.clone(),
        declared: schema.clone(),
        metadata: Vec::new(),
        is_key: true,
        topic: None,
        options,
    };
    Ok(PartPlan { columns: table.primary_key.clone(), encoders: (json.encoders)(&record)?, schema })
}

fn partitioner(options: &Options, has_key: bool) -> Result<Partitioner> {
    const KEY: &str = "sink.partitioner";

    match options
        .choice(KEY, &["default", "fixed", "round-robin"])
        .map_err(|error| error.hint("Java classes are not supported"))?
    {
        Some("fixed") => Ok(Partitioner::Fixed),
        Some("round-robin") if has_key => Err(options.invalid(KEY, "cannot be 'round-robin' for records with a key")),
        Some("round-robin") => Ok(Partitioner::RoundRobin),
        _ => Ok(Partitioner::ByKey),
    }
}

fn buffer(options: &Options) -> Result<Option<(usize, Duration)>> {
    let rows = options.integer("sink.buffer-flush.max-rows")?.unwrap_or(0) as usize;
    let interval = options::duration(options, "sink.buffer-flush.interval")?.unwrap_or_default();
    if (rows == 0) != interval.is_zero() {
        return Err(options.invalid(
            "sink.buffer-flush.max-rows",
            "and 'sink.buffer-flush.interval' must both be 0, or both be greater than 0",
        ));
    }

    Ok((rows > 0).then_some((rows, interval)))
}

/// Encodes keys or values.
struct PartWriter {
    plan: PartPlan,
    encoder: Box<dyn RecordEncoder>,
    records: Records,
}

impl PartWriter {
    fn new(plan: &PartPlan) -> Result<Self> {
        Ok(Self { encoder: (plan.encoders)()?, plan: plan.clone(), records: Records::default() })
    }

    fn encode(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>, session: &Session) -> Result<()> {
        while let Some(what) = self.encoder.waits_for()? {
            pause_for(what, session)?;
        }

        let columns: Vec<ArrayRef> = self.plan.columns.iter().map(|at| rows.column(*at).clone()).collect();
        let fields = self
            .plan
            .schema
            .fields()
            .iter()
            .zip(&columns)
            .map(|(field, column)| field.as_ref().clone().with_data_type(column.data_type().clone()));

        let schema = Schema::new(fields.collect::<Vec<_>>());
        let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
        let own = RecordBatch::try_new_with_options(Arc::new(schema), columns, &options).map_err(internal)?;
        self.records.clear();
        self.encoder.encode(&own, kinds, &mut self.records)
    }
}

fn pause_for(what: String, session: &Session) -> Result<()> {
    session.note_wait(Some(what));
    session.check_abort()?;
    std::thread::sleep(RETRY);
    session.note_wait(None);
    Ok(())
}

/// Encodes the keys of other producers as this sink would.
pub struct KeySpeller(Box<dyn RecordDecoder>, PartWriter);

impl KeySpeller {
    pub fn new(session: &Session) -> Result<Option<Self>> {
        let Some((key, decoders)) = session.plan.key.as_ref().zip(session.plan.key_decoders.as_ref()) else { return Ok(None) };
        let mut keys = PartWriter::new(&PartPlan { columns: (0..key.columns.len()).collect(), ..key.clone() })?;
        if let Some(id) = session.key_schema.earlier {
            keys.encoder.prefer_schema(id);
        }
        Ok(Some(Self(decoders()?, keys)))
    }

    /// `None` if it is no key of the table.
    pub fn own_spelling(&mut self, key: &[u8], session: &Session) -> Result<Option<&[u8]>> {
        let Self(decoder, keys) = self;
        while let Some(what) = decoder.waits_for(key)? {
            pause_for(what, session)?;
        }
        decoder.push(0, key);
        keys.encode(&decoder.finish()?.rows, None, session)?;
        Ok(keys.records.get(0))
    }
}

/// The headers of each row, for [`frame::headers`], except those named in `omitted`.
fn encode_headers(column: &ArrayRef, omitted: &[&str], out: &mut Records) -> Result<()> {
    let (offsets, entries) = match column.as_map_opt() {
        Some(maps) => (maps.value_offsets(), maps.entries()),
        None => (column.as_list::<i32>().value_offsets(), column.as_list::<i32>().values().as_struct()),
    };
    let bytes = |at| cast(entries.column(at), &DataType::Binary).map(|all| all.as_binary::<i32>().clone()).map_err(internal);
    let names = bytes(0)?;
    let values = bytes(1)?;
    out.clear();

    for (row, ends) in offsets.windows(2).enumerate() {
        for at in (ends[0] as usize..ends[1] as usize).filter(|at| column.is_valid(row) && entries.is_valid(*at)) {
            if omitted.iter().any(|name| name.as_bytes() == names.value(at)) {
                continue;
            }
            frame::push(&mut out.bytes, names.is_valid(at).then(|| names.value(at)));
            frame::push(&mut out.bytes, values.is_valid(at).then(|| values.value(at)));
        }
        out.end(row);
    }

    Ok(())
}

pub enum Target {
    /// `counted`: the deliveries already subtracted from the session's unsent records.
    Broker {
        sender: Arc<Sender>,
        receipts: Arc<Receipts>,
        counted: u64,
    },
    /// With the records that it hasn't handed over yet.
    Queue(Arc<Transactions>, Chunk),
    Outbox(OutboxWriter, Address),
}

impl Target {
    fn put(&mut self, output_record: &[u8]) -> Result<()> {
        match self {
            Self::Broker { sender, receipts, .. } => sender.send(OutputRecord::read(output_record)?, receipts),
            Self::Queue(transactions, chunk) => {
                chunk.push(output_record);
                if chunk.is_full() { transactions.queue.put(chunk) } else { Ok(()) }
            }
            Self::Outbox(outbox, _) => outbox.append(&[output_record]),
        }
    }

    /// Passes on what [`Self::put`] has collected.
    fn hand_over(&mut self) -> Result<()> {
        if let Self::Queue(transactions, chunk) = self { transactions.queue.put(chunk) } else { Ok(()) }
    }

    fn count_deliveries(&mut self, session: &Session) -> Result<()> {
        let Self::Broker { sender, receipts, counted } = self else { return Ok(()) };
        let delivered = receipts.delivered.load(Relaxed);
        session.unsent.fetch_sub(delivered - std::mem::replace(counted, delivered), Relaxed);
        sender.check(receipts)
    }
}

/// The last record of each key, for `sink.buffer-flush.*`.
#[derive(Default)]
struct Buffer {
    output_records: HashMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
    since: Option<Instant>,
}

impl Buffer {
    /// Whether the record replaces another.
    fn put(&mut self, key: &[u8], output_record: &[u8]) -> bool {
        self.since.get_or_insert_with(Instant::now);
        self.bytes += key.len() + output_record.len();
        let old = self.output_records.insert(key.to_vec(), output_record.to_vec());
        self.bytes -= old.as_ref().map_or(0, |old| key.len() + old.len());
        old.is_some()
    }

    fn flush(&mut self, target: &mut Target) -> Result<()> {
        std::mem::take(self).output_records.values().try_for_each(|output_record| target.put(output_record))
    }
}

pub struct Writer {
    plan: Arc<WritePlan>,
    session: Arc<Session>,
    target: Target,
    known: Option<Arc<KnownTopic>>,
    /// Whether it has written since it last checked `known`.
    has_written: bool,
    keys: Option<PartWriter>,
    partition_keys: Option<PartWriter>,
    values: PartWriter,
    headers: Records,
    buffer: Buffer,
    slot: i32,
    output_record: Vec<u8>,
    rejected: Vec<Rejected>,
}

impl Writer {
    pub fn new(
        plan: &Arc<WritePlan>,
        session: Arc<Session>,
        target: Target,
        known: Option<Arc<KnownTopic>>,
        core: u16,
    ) -> Result<Self> {
        let mut keys = plan.key.as_ref().map(PartWriter::new).transpose()?;
        let values = PartWriter::new(&plan.value)?;
        if let Some((keys, id)) = keys.as_mut().zip(session.key_schema.earlier) {
            keys.encoder.prefer_schema(id);
        }

        Ok(Self {
            plan: plan.clone(),
            session,
            target,
            known,
            has_written: false,
            keys,
            partition_keys: plan.partition_key.as_ref().map(PartWriter::new).transpose()?,
            values,
            headers: Records::default(),
            buffer: Buffer::default(),
            slot: core.into(),
            output_record: Vec::new(),
            rejected: Vec::new(),
        })
    }

    fn write_rows(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>) -> Result<()> {
        let of_values = kinds.filter(|_| self.plan.kind != Kind::Upsert);
        // A delete may have nothing but its key.
        let with_values = match kinds.filter(|kinds| self.plan.kind == Kind::Upsert && kinds.contains(&RowKind::Delete)) {
            Some(kinds) => {
                let has_value = BooleanArray::from_iter(kinds.iter().map(|kind| Some(*kind != RowKind::Delete)));
                &filter_record_batch(rows, &has_value).map_err(internal)?
            }
            None => rows,
        };

        let keys =
            self.keys.iter_mut().chain(&mut self.partition_keys).try_for_each(|keys| keys.encode(rows, None, &self.session));
        let error = match keys.and_then(|()| self.values.encode(with_values, of_values, &self.session)) {
            Ok(()) => return self.write_records(rows, kinds),
            Err(error) if error.code == Code::NotOfSchema && rows.num_rows() > 0 => error,
            Err(error) => return Err(error),
        };

        // Formats don't report which row failed, so bisect the batch. The two rows of an update stay together.
        let count = rows.num_rows();
        let half = rows.num_rows().div_ceil(2);
        let may_cut = |at: &usize| (1..count).contains(at) && kinds.is_none_or(|kinds| kinds[at - 1] != RowKind::UpdateBefore);
        let Some(cut) = [half, half - 1].into_iter().find(may_cut) else {
            self.rejected.extend((0..count).map(|row| rejected(&self.plan, rows, row, error.code, error.message.clone())));
            return Ok(());
        };

        self.write_rows(&rows.slice(0, cut), kinds.map(|kinds| &kinds[..cut]))?;
        self.write_rows(&rows.slice(cut, count - cut), kinds.map(|kinds| &kinds[cut..]))
    }

    /// Writes the encoded records of these rows.
    fn write_records(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>) -> Result<()> {
        let schema_ids = [self.keys.as_ref().and_then(|keys| keys.encoder.schema_id()), self.values.encoder.schema_id()];
        schema_ids[0].map_or(Ok(()), |id| self.session.key_schema.store(id))?;

        if let Some(at) = self.plan.headers {
            // A header copied from a source would override the schema id in front of our own bytes.
            let omitted =
                Vec::from_iter(frame::SCHEMA_HEADERS.into_iter().zip(schema_ids).filter_map(|(name, id)| id.map(|_| name)));
            encode_headers(rows.column(at), &omitted, &mut self.headers)?;
        }

        let times = self.plan.time.map(|at| rows.column(at).as_primitive::<TimestampMicrosecondType>());
        let is_upsert = self.plan.kind == Kind::Upsert;
        let mut dropped = 0;
        let count = if is_upsert { rows.num_rows() } else { self.values.records.iter().count() };
        self.session.unsent.fetch_add(count as u64, Relaxed);

        let mut values = self.values.records.iter();
        for at in 0..count {
            let deletes = is_upsert && kinds.is_some_and(|kinds| kinds[at] == RowKind::Delete);
            let encoded = if deletes { Some((at, None)) } else { values.next() };
            let (row, value) = encoded.ok_or_else(|| internal("a format has encoded fewer records than rows"))?;
            let row = if is_upsert { at } else { row };
            let output_record = OutputRecord {
                slot: match self.plan.partitioner {
                    Partitioner::ByKey => self
                        .partition_keys
                        .as_ref()
                        .and_then(|keys| keys.records.get(row))
                        .map(|key| ffi::partition_of_key(key, i32::MAX)),
                    Partitioner::Fixed => Some(self.slot),
                    Partitioner::RoundRobin => {
                        self.slot = self.slot.checked_add(1).unwrap_or(0);
                        Some(self.slot)
                    }
                },
                time_ms: times.filter(|times| times.is_valid(row)).map(|times| times.value(row).div_euclid(1000)),
                key: self.keys.as_ref().and_then(|keys| keys.records.get(row)),
                value,
                headers: self.headers.get(row).unwrap_or_default(),
            };
            output_record.write(&mut self.output_record);

            // Reject here, before a checkpoint depends on the record.
            if let Some((code, message, skipped)) = rejection(&output_record, &self.output_record, &self.session) {
                if let Some(skipped) = skipped.filter(|skipped| skipped.is_allowed) {
                    skipped.add(&self.plan.topic, 1);
                } else {
                    self.rejected.push(rejected(&self.plan, rows, row, code, message));
                }
                dropped += 1;
                continue;
            }

            let Some((keys_max, _)) = self.plan.buffer else {
                self.target.put(&self.output_record)?;
                continue;
            };

            dropped += u64::from(self.buffer.put(output_record.key.unwrap_or_default(), &self.output_record));
            if self.buffer.output_records.len() >= keys_max || self.buffer.bytes >= BUFFER_BYTES_MAX {
                self.buffer.flush(&mut self.target)?;
            }
        }

        self.session.unsent.fetch_sub(dropped, Relaxed);
        Ok(())
    }
}

/// Why the topic would reject a record, and the counter of the option that can drop it.
fn rejection<'s>(
    output_record: &OutputRecord<'_>,
    bytes: &[u8],
    session: &'s Session,
) -> Option<(Code, String, Option<&'s Skipped>)> {
    if let Some(reason) = session.limits.invalid_timestamp(output_record.time_ms) {
        Some((Code::FieldRange, reason, Some(&session.invalid_timestamps)))
    } else if session.limits.needs_key && output_record.key.is_none() {
        Some((Code::MissingField, "the record has no key, which a compacted topic requires".to_owned(), None))
    } else {
        session.limits.excess(bytes).map(|excess| (Code::RecordTooLong, excess, Some(&session.too_large)))
    }
}

/// Each column gets a share of the excerpt, so that a large one doesn't hide those that identify the row.
fn rejected(plan: &WritePlan, rows: &RecordBatch, row: usize, code: Code, message: String) -> Rejected {
    let share = (Rejected::RAW_BYTES_MAX / rows.num_columns().max(1)).saturating_sub(2);
    let shown = |column: &ArrayRef| {
        let text = if column.is_null(row) { "NULL".to_owned() } else { array_value_to_string(column, row).unwrap_or_default() };
        text[..text.floor_char_boundary(share)].to_owned()
    };
    let raw = rows.columns().iter().map(shown).collect::<Vec<_>>().join(", ");
    Rejected { code, message, origin: format!("topic {}", plan.topic), position: None, raw }
}

impl SinkWriter for Writer {
    fn write(&mut self, _epoch: Epoch, changes: &Changes) -> Result<()> {
        if let Some(known) = self.known.as_ref().filter(|_| !self.has_written) {
            known.record.note_write()?;
            self.has_written = true;
        }
        self.write_rows(&changes.rows, changes.kinds.as_deref())?;
        self.target.hand_over()
    }

    fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected)
    }

    fn end_epoch(&mut self, _epoch: Epoch) -> Result<()> {
        if self.plan.buffer.zip(self.buffer.since).is_some_and(|((_, interval), since)| since.elapsed() >= interval) {
            self.buffer.flush(&mut self.target)?;
        }
        self.target.hand_over()?;
        self.target.count_deliveries(&self.session)
    }

    fn prepare(&mut self) -> Result<Vec<String>> {
        self.buffer.flush(&mut self.target)?;
        let mut pieces = Vec::new();
        match &mut self.target {
            Target::Broker { sender, receipts, .. } => sender.flush(receipts)?,
            Target::Queue(transactions, chunk) => transactions.queue.put(chunk).and_then(|()| transactions.queue.flush())?,
            Target::Outbox(outbox, address) => {
                pieces = outbox.prepare()?;
                if !pieces.is_empty() {
                    pieces.push(address.piece());
                    step(&address.id, "prepared")?;
                }
                pieces.extend(self.session.announcement.take());
            }
        }

        // The committer checks for an outbox. Brokers that don't answer are asked again at the next checkpoint.
        if let Some(known) = self.known.as_ref().filter(|_| self.has_written && !matches!(self.target, Target::Outbox(..))) {
            self.has_written = !known.try_check()?;
        }

        self.target.count_deliveries(&self.session).map(|()| pieces)
    }

    fn finish(&mut self) -> Result<()> {
        self.prepare().map(drop)
    }
}
