//! Rows of several tables in a fixed order on a simulated clock, for testing jobs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arrow::array::{RecordBatch, RecordBatchOptions, new_null_array};
use arrow::datatypes::{Schema, SchemaRef};

use super::project;
use crate::batch::DeltaBatch;
use crate::connect::{
    CoreInit, PlannedSource, Rejected, Ring, SourceBatch, SourceCapabilities, SourceEvent, SourcePoll, SourceReader, SourceRef,
};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::SplitId;

/// Steps that a job takes one after another: each is an epoch, with rows of one table or a move of the clock. The output depends
/// neither on the machine's clock nor on the number of cores. The job must be started with [`Self::start_us`], and all of its
/// sources replaced by this one's.
#[derive(Clone, Debug)]
pub struct Timeline {
    start_us: i64,
    /// When each epoch ends.
    ends_us: Vec<i64>,
    /// By table and epoch.
    rows: BTreeMap<String, BTreeMap<usize, GivenRows>>,
    is_open: bool,
    /// The number of readers with rows to deliver, and how many of them are done.
    readers: Arc<(AtomicUsize, AtomicUsize)>,
}

/// A table's input in one step.
#[derive(Clone, Debug)]
pub struct GivenRows {
    /// Rows with their weights. Columns that the job reads and that are not here are NULL.
    pub rows: DeltaBatch,
    /// Records that could not be read, for the table's `on_error`.
    pub rejected: Vec<Rejected>,
}

impl Timeline {
    /// Creates an empty timeline that starts at `start_us`, in µs since 1970.
    #[must_use]
    pub fn new(start_us: i64) -> Self {
        Self { start_us, ends_us: Vec::new(), rows: BTreeMap::new(), is_open: false, readers: Arc::default() }
    }

    /// The start time.
    #[must_use]
    pub fn start_us(&self) -> i64 {
        self.start_us
    }

    /// The current time.
    #[must_use]
    pub fn now_us(&self) -> i64 {
        self.ends_us.last().copied().unwrap_or(self.start_us)
    }

    /// Advances the clock; it never goes back.
    pub fn move_to(&mut self, time_us: i64) {
        self.ends_us.push(time_us.max(self.now_us()));
    }

    /// Adds rows for `table` at the current time.
    pub fn give(&mut self, table: &str, rows: GivenRows) {
        self.rows.entry(table.to_owned()).or_default().insert(self.ends_us.len(), rows);
        self.ends_us.push(self.now_us());
    }

    /// Keeps the input open after the last step, so event time stops advancing. The caller must stop the job once
    /// [`Self::is_through`].
    pub fn stay_open(&mut self) {
        self.is_open = true;
    }

    /// Whether the job has consumed all steps of an input that stays open.
    #[must_use]
    pub fn is_through(&self) -> bool {
        let readers = self.readers.0.load(Ordering::Acquire);
        let through = self.readers.1.load(Ordering::Acquire);
        readers > 0 && through == readers
    }

    /// The source that `table` reads in place of `source`, which is never opened.
    pub fn in_place_of(&self, table: &str, source: &SourceRef) -> SourceRef {
        let timeline = self.clone();
        Arc::new(TimelineSource {
            timeline,
            table: table.to_owned(),
            schema: source.planned().schema(),
            append_only: source.capabilities().is_append_only,
        })
    }

    /// Runs `source`, a bounded source of constant rows, on this clock.
    pub fn with_clock(&self, source: &SourceRef) -> SourceRef {
        Arc::new(ConstantSource { source: source.clone(), time_us: self.start_us })
    }
}

#[derive(Debug)]
struct TimelineSource {
    timeline: Timeline,
    table: String,
    schema: SchemaRef,
    append_only: bool,
}

impl PlannedSource for TimelineSource {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.ring = Ring::Core;
        capabilities.is_bounded = !self.timeline.is_open;
        capabilities.is_append_only = self.append_only;
    }

    /// One core reads everything, so that a row's lateness depends on all rows before it.
    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        let reads = init.core.0 == 0;
        if reads {
            self.timeline.readers.0.fetch_add(1, Ordering::AcqRel);
        }

        Ok(Box::new(TimelineReader {
            rows: self.timeline.rows.get(&self.table).filter(|_| reads).cloned().unwrap_or_default(),
            ends_us: if reads { self.timeline.ends_us.clone() } else { Vec::new() },
            readers: self.timeline.readers.clone(),
            is_open: reads && self.timeline.is_open,
            schema: self.schema.clone(),
            end_us: Some(self.timeline.start_us),
            next: 0,
        }))
    }
}

struct TimelineReader {
    rows: BTreeMap<usize, GivenRows>,
    ends_us: Vec<i64>,
    readers: Arc<(AtomicUsize, AtomicUsize)>,
    is_open: bool,
    schema: SchemaRef,
    end_us: Option<i64>,
    next: usize,
}

impl SourceReader for TimelineReader {
    fn epoch_end_us(&self) -> Option<i64> {
        self.end_us
    }

    fn poll(&mut self, _rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        let split = SplitId(0);
        let step = self.next;
        self.next += 1;
        if step == 0 && (self.is_open || !self.ends_us.is_empty()) {
            out.push(SourceEvent::SplitOpened(split));
        }

        let Some(end_us) = self.ends_us.get(step) else {
            if !self.is_open {
                return Ok(SourcePoll::Finished);
            }
            if self.end_us.take().is_some() {
                self.readers.1.fetch_add(1, Ordering::AcqRel);
            }
            return Ok(SourcePoll::Idle);
        };

        self.end_us = Some(*end_us);
        let Some(given) = self.rows.remove(&step) else { return Ok(SourcePoll::Idle) };
        let rows = project::project(&with_nulls(&given.rows.rows, &self.schema)?, &self.schema)?;
        out.push(SourceEvent::Rows(SourceBatch { split, rows, weights: given.rows.weights, rejected: given.rejected }));
        Ok(SourcePoll::More)
    }
}

/// `rows` with a column of NULLs for each of `wanted` that they lack.
fn with_nulls(rows: &RecordBatch, wanted: &SchemaRef) -> Result<RecordBatch> {
    let mut fields = rows.schema().fields().to_vec();
    let mut columns = rows.columns().to_vec();
    for field in wanted.fields().iter().filter(|field| rows.column_by_name(field.name()).is_none()) {
        fields.push(field.clone());
        columns.push(new_null_array(field.data_type(), rows.num_rows()));
    }

    let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)
        .map_err(|e| Diagnostic::new(Code::UnsupportedSchema, e.to_string()))
}

#[derive(Debug)]
struct ConstantSource {
    source: SourceRef,
    time_us: i64,
}

impl PlannedSource for ConstantSource {
    fn schema(&self) -> SchemaRef {
        self.source.planned().schema()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.ring = self.source.capabilities().ring;
        capabilities.is_bounded = self.source.capabilities().is_bounded;
        capabilities.is_append_only = self.source.capabilities().is_append_only;
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(ConstantReader { reader: self.source.planned().open(init)?, time_us: self.time_us }))
    }
}

struct ConstantReader {
    reader: Box<dyn SourceReader>,
    time_us: i64,
}

impl SourceReader for ConstantReader {
    fn epoch_end_us(&self) -> Option<i64> {
        Some(self.time_us)
    }

    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        self.reader.poll(rows_max, out)
    }
}
