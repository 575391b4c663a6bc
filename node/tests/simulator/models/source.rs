//! The connector `topic`: a partitioned log like Kafka's, whose records arrive over time and are deleted once confirmed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use arrow::array::{ArrayRef, BinaryViewArray, Int64Array, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{FieldRef, SchemaRef};
use serde_json::Value;
use tiderace_base::batch::Weights;
use tiderace_base::error::Result;
use tiderace_base::ids::SplitId;
use tiderace_base::record_stamp::RecordStamp;
use tiderace_connect::connect::{
    CheckpointListener, ConnectorSpec, CoreInit, OptionSpec, OptionType, PlannedSource, Position, Resumable, Ring, SourceBatch,
    SourceCapabilities, SourceEvent, SourcePoll, SourceReader, SourceRef, TableSpec,
};

use crate::machine::scheduler::{self, NEVER};
use crate::trace::{self, Promise};

pub const SPEC: ConnectorSpec = ConnectorSpec {
    name: "topic",
    doc: "A simulated partitioned log",
    options: &[],
    takes_format: false,
    takes_partitions: false,
    source: Some(plan),
    sink: None,
    metadata: &[],
};
/// A table of this name has upserts by `k`, each of which is in all partitions.
pub const UPSERTS: ConnectorSpec = ConnectorSpec { name: "upserts", ..SPEC };
/// A table of this name inserts and retracts [items](SourceRecord::item).
pub const CHANGES: ConnectorSpec = ConnectorSpec {
    name: "changes",
    options: &[OptionSpec::new("scan.startup.mode", OptionType::Text).doc("Where it starts")],
    metadata: &[("id", "The record")],
    ..SPEC
};

/// The length of the column `text`, which repeats `v`. A hundred of them exceed the memory of a core.
const TEXT_BYTES: usize = 48_000;

/// How long an idle reader on a thread of its own waits for records, µs.
const FETCH_WAIT_US: u64 = 40_000;

/// By table.
static TOPICS: Mutex<BTreeMap<String, Topic>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy, Debug)]
pub struct SourceRecord {
    pub id: i64,
    pub k: i64,
    pub v: i64,
}

impl SourceRecord {
    /// Its own ID, or that of the record that it retracts, which is in the same partition.
    pub fn item(&self) -> i64 {
        if self.id % 36 >= 24 { self.id - 24 } else { self.id }
    }

    pub fn weight(&self, table: &str) -> i64 {
        if table == UPSERTS.name && self.v % 5 == 0 || table == CHANGES.name && self.item() != self.id { -1 } else { 1 }
    }
}

/// How a topic is read.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub partitions: usize,
    pub ring: Ring,
    /// Whether it is told of checkpoints, and deletes what they cover.
    pub follows_checkpoints: bool,
}

/// Record `i` is in partition `i % partitions`. A position has the index of each partition's next record.
struct Topic {
    records: Vec<SourceRecord>,
    /// When each of the first records arrives.
    arrivals_us: Vec<u64>,
    /// When the input ends.
    ends_us: u64,
    /// One more than the highest index that was read.
    read_before: usize,
    /// How many records were read, with repetitions, and which.
    reads: usize,
    read: BTreeSet<usize>,
    /// By partition.
    deleted_before: Vec<usize>,
    reading: Reading,
}

pub fn create(table: &str, records: Vec<SourceRecord>, reading: Reading) {
    let topic = Topic {
        records,
        arrivals_us: Vec::new(),
        ends_us: NEVER,
        read_before: 0,
        reads: 0,
        read: BTreeSet::new(),
        deleted_before: vec![0; reading.partitions],
        reading,
    };
    TOPICS.lock().unwrap().insert(table.to_owned(), topic);
}

/// Lets the records of each topic arrive, up to `percent` of all, within `duration_us`. At 100 percent the input ends.
pub fn produce(percent: usize, duration_us: u64) {
    let now_us = scheduler::now_us();
    for topic in TOPICS.lock().unwrap().values_mut() {
        let count = (topic.records.len() * percent / 100).saturating_sub(topic.arrivals_us.len()) as u64;
        topic.arrivals_us.extend((1..=count).map(|nth| now_us + duration_us * nth / count));
        if percent == 100 {
            topic.ends_us = topic.ends_us.min(now_us + duration_us);
        }
    }
}

/// Whether the newest record that has been produced for `table` was read.
pub fn is_newest_read(table: &str) -> bool {
    with_topic(table, |topic| topic.read_before >= topic.arrivals_us.len())
}

/// How often a record of `table` was read again.
pub fn repeated_reads(table: &str) -> usize {
    with_topic(table, |topic| topic.reads - topic.read.len())
}

fn with_topic<T>(table: &str, access: impl FnOnce(&mut Topic) -> T) -> T {
    access(TOPICS.lock().unwrap().get_mut(table).unwrap())
}

fn plan(table: &TableSpec<'_>) -> Result<SourceRef> {
    // It makes the planner expect deletes of unknown rows, and is refused unless it is read.
    let _mode = table.options.text("scan.startup.mode");
    let reading = with_topic(table.name, |topic| topic.reading);
    Ok(Arc::new(TopicSource { table: table.name.to_owned(), schema: table.schema.clone(), reading }))
}

#[derive(Clone, Debug)]
struct TopicSource {
    table: String,
    schema: SchemaRef,
    reading: Reading,
}

fn indexes(position: &Position) -> impl Iterator<Item = (usize, usize)> {
    position.iter().map(|(partition, next)| (*partition as usize, next.as_u64().unwrap() as usize))
}

impl PlannedSource for TopicSource {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.ring = self.reading.ring;
        capabilities.supports_workers = true;
        capabilities.is_append_only = ![UPSERTS.name, CHANGES.name].contains(&self.table.as_str());
        capabilities.resumable = Some(self);
        if self.reading.follows_checkpoints {
            capabilities.checkpoint_listener = Some(self);
        }
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        let own = (usize::from(init.core.0)..self.reading.partitions).step_by(init.cores);
        let next = own.map(|partition| (partition, partition)).collect();
        Ok(Box::new(Reader { source: self.clone(), next, unfinished: None, is_idle: false }))
    }
}

impl Resumable for TopicSource {
    fn redistribute(&self, positions: &[Position], cores: usize, _workers: usize) -> Result<Vec<Position>> {
        let mut dealt = vec![Position::new(); cores];
        for (partition, next) in positions.iter().flatten() {
            dealt[*partition as usize % cores].insert(*partition, next.clone());
        }
        Ok(dealt)
    }
}

impl CheckpointListener for TopicSource {
    fn checkpointed(&self, positions: &[Position]) -> Result<()> {
        trace::effect(format_args!("confirm the input of {}", self.table));
        for (partition, next) in positions.iter().flat_map(indexes) {
            with_topic(&self.table, |topic| topic.deleted_before[partition] = topic.deleted_before[partition].max(next));
        }
        Ok(())
    }
}

struct Reader {
    source: TopicSource,
    /// By partition.
    next: BTreeMap<usize, usize>,
    /// `None` before the first poll.
    unfinished: Option<Vec<usize>>,
    is_idle: bool,
}

impl SourceReader for Reader {
    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if self.is_idle && self.source.reading.ring == Ring::Io {
            scheduler::sleep(FETCH_WAIT_US);
        }

        let TopicSource { table, schema, reading } = &self.source;
        let now_us = scheduler::now_us();
        let unfinished = self.unfinished.get_or_insert_with(|| {
            out.extend(self.next.keys().map(|partition| SourceEvent::SplitOpened(SplitId(*partition as u32))));
            self.next.keys().copied().collect()
        });
        let mut topics = TOPICS.lock().unwrap();
        let topic = topics.get_mut(table).unwrap();
        let has_arrived = |index: &usize| topic.arrivals_us.get(*index).is_some_and(|at_us| *at_us <= now_us);

        let ready: Vec<usize> = unfinished.iter().copied().filter(|partition| has_arrived(&self.next[partition])).collect();
        if !ready.is_empty() {
            let partition = scheduler::random(|random| random.pick(&ready));
            let next = self.next.get_mut(&partition).unwrap();
            if *next < topic.deleted_before[partition] {
                trace::fail(Promise::ExactRows, format!("record {next} of {table} is read again after it was confirmed"));
            }

            let taken = (*next..).step_by(reading.partitions).take_while(has_arrived).take(rows_max);
            let records: Vec<SourceRecord> = taken.map(|index| topic.records[index]).collect();
            topic.reads += records.len();
            topic.read.extend((*next..).step_by(reading.partitions).take(records.len()));
            *next += records.len() * reading.partitions;
            topic.read_before = topic.read_before.max(*next + 1 - reading.partitions);

            let rows = RecordBatch::try_new(
                schema.clone(),
                schema.fields().iter().map(|field| column(field, partition, &records)).collect(),
            );
            let split = SplitId(partition as u32);
            let weights = Weights::from_vec(records.iter().map(|record| record.weight(table)).collect());
            out.push(SourceEvent::Rows(SourceBatch { split, rows: rows.unwrap(), weights, rejected: Vec::new() }));
        }

        let is_read = |partition: &mut usize| topic.ends_us <= now_us && self.next[partition] >= topic.records.len();
        out.extend(unfinished.extract_if(.., is_read).map(|partition| SourceEvent::SplitFinished(SplitId(partition as u32))));
        self.is_idle = ready.is_empty();

        Ok(match (unfinished.is_empty(), self.is_idle) {
            (true, _) => SourcePoll::Finished,
            (false, true) => SourcePoll::Idle,
            (false, false) => SourcePoll::More,
        })
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        changed.extend(self.next.iter().map(|(partition, next)| (*partition as u64, Value::from(*next))));
    }

    fn resume(&mut self, position: &Position) -> Result<()> {
        self.next.extend(indexes(position));
        Ok(())
    }

    fn split_key(&self, split: SplitId) -> Option<u64> {
        Some(split.0.into())
    }
}

fn column(field: &FieldRef, partition: usize, records: &[SourceRecord]) -> ArrayRef {
    let numbers = |get: fn(&SourceRecord) -> i64| Arc::new(Int64Array::from_iter_values(records.iter().map(get))) as ArrayRef;
    match field.name().as_str() {
        "id" => numbers(|record| record.id),
        "k" => numbers(|record| record.k),
        "v" => numbers(|record| record.v),
        "item" => numbers(SourceRecord::item),
        "__stamp" => Arc::new(BinaryViewArray::from_iter_values(records.iter().map(|record| {
            let mut stamp = RecordStamp::default();
            stamp.partition = partition as u64;
            stamp.time_ms = record.id;
            stamp.encode()
        }))),
        _ => {
            let texts = records.iter().map(|record| format!("{:03}", record.v).repeat(TEXT_BYTES / 3));
            cast(&StringArray::from_iter_values(texts), field.data_type()).unwrap()
        }
    }
}
