//! A core's reader until the switch.

use std::sync::Arc;

use arrow::array::RecordBatch;
use serde_json::Value;
use tiderace_base::batch::Weights;
use tiderace_base::ids::SplitId;

use crate::barriers::Report;
use crate::connect::{CoreInit, EventTime, Position, SourceBatch, SourceEvent, SourcePoll, SourceReader};
use crate::error::{Diagnostic, Result};
use crate::index::Index;
use crate::position::{PHASE_KEY, Phase};
use crate::progress::Activity;
use crate::run::Run;
use crate::switch::{Boundary, Side};

/// The split of all rows of the history.
const ROWS: SplitId = SplitId(u32::MAX - 4);
/// A split without rows, which keeps the watermark below all unread ones.
pub const FLOOR: SplitId = SplitId(u32::MAX - 3);
/// In the order in which they must be finished: without the floor, the watermark would jump to the latest row.
pub const SPLITS: [SplitId; 2] = [ROWS, FLOOR];

/// A reader's polls, and what the core has [acknowledged](SourceReader::acknowledge).
#[derive(Clone, Copy, Default)]
pub struct Polls {
    pub current: u64,
    pub taken: u64,
    pub epoch: u64,
}

/// The steps after the boundary is known.
#[derive(Clone, Copy)]
enum BackfillStep {
    CheckTopic,
    AwaitChecks,
    Read { watermark_max_us: i64 },
    AwaitCore { last_poll: u64 },
    AwaitSwitch,
    Done,
}

pub struct Backfill {
    run: Arc<Run>,
    reader: Box<dyn SourceReader>,
    /// `None` once the index is complete.
    indexer: Option<Box<dyn SourceReader>>,
    index: Index,
    /// The index has passed on a bad record that ends the job. It must not settle the boundary before the file is corrected.
    has_failed: bool,
    boundary: Option<Arc<Boundary>>,
    step: BackfillStep,
    is_held: bool,
    /// Yet to be reported.
    watermark_us: Option<i64>,
    changed: Vec<(u64, Value)>,
}

impl Backfill {
    /// `stored`: the core's position in the history.
    pub fn open(run: &Arc<Run>, init: CoreInit, stored: Option<Position>) -> Result<Self> {
        let history = &run.table.history;
        let index = &run.table.index;
        let mut reader = history.qualified(match &stored {
            Some(position) => history.source.planned().reopen(init, position),
            None => history.source.planned().open(init),
        })?;
        reader.ignore_event_time();

        let mut start = stored.unwrap_or_default();
        let mut changed = Vec::new();
        reader.position(&mut changed);
        start.extend(changed.iter().cloned());
        start.retain(|_, entry| !entry.is_null());
        if start.contains_key(&PHASE_KEY) {
            return Err(Diagnostic::internal("the history's position uses the key of the hybrid source"));
        }

        // From the same position both passes see the same rows, whatever is added to the history meanwhile.
        let mut indexer = index.qualified(index.source.planned().reopen(init, &start))?;
        indexer.ignore_event_time();
        changed.push(run.restored.entry());

        Ok(Self {
            run: run.clone(),
            reader,
            indexer: Some(indexer),
            index: Index::default(),
            has_failed: false,
            boundary: None,
            step: BackfillStep::CheckTopic,
            is_held: false,
            watermark_us: None,
            changed,
        })
    }

    /// The boundary, once the live source may be opened.
    pub fn finished(&self) -> Option<Arc<Boundary>> {
        self.boundary.clone().filter(|_| matches!(self.step, BackfillStep::Done))
    }

    pub fn poll(&mut self, rows_max: usize, polls: Polls, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if polls.current == 1 {
            out.extend(SPLITS.map(SourceEvent::SplitOpened));
        }

        let activity = if matches!(self.step, BackfillStep::CheckTopic | BackfillStep::AwaitChecks) {
            Activity::Indexing
        } else {
            Activity::Reading
        };
        self.run.progress.note(&self.run.table.name, activity);
        if self.has_failed {
            return Ok(self.wait());
        }
        if let Some(indexer) = self.indexer.take() {
            return self.poll_index(indexer, rows_max, out);
        }

        if self.boundary.is_none() {
            self.boundary = self.run.barriers.boundary(&self.run.table.switch)?;
            self.changed.extend(self.boundary.as_deref().map(|boundary| Phase::History(boundary.clone()).entry()));
        }

        match self.boundary.clone() {
            Some(boundary) => self.advance(&boundary, rows_max, polls, out),
            None => Ok(self.wait()),
        }
    }

    /// Not reported as idle, since the table has more rows.
    fn wait(&self) -> SourcePoll {
        self.run.barriers.pause();
        SourcePoll::More
    }

    fn poll_index(
        &mut self,
        mut indexer: Box<dyn SourceReader>,
        rows_max: usize,
        out: &mut Vec<SourceEvent>,
    ) -> Result<SourcePoll> {
        let Run { table, barriers, progress, skips_bad_records, .. } = &*self.run;
        let (answer, events) = table.index.qualified(poll(&mut *indexer, rows_max))?;
        for event in events {
            if let SourceEvent::SplitFinished(split) = event {
                self.index.finish(split);
            }

            let SourceEvent::Rows(mut batch) = event else { continue };
            progress.count(|counts| counts.indexed += records(&batch));
            let unplaced = self.index.add(&batch, &table.switch)?;

            // Under other policies, the second pass reports them.
            if !skips_bad_records && batch.rejected.len() + unplaced.len() > 0 {
                table.reject(&mut batch, &unplaced, &*self.reader);
                let rows = RecordBatch::new_empty(table.schema.clone());
                out.push(SourceEvent::Rows(SourceBatch { split: ROWS, rows, weights: Weights::Ones(0), ..batch }));
                self.has_failed = true;
                return Ok(SourcePoll::More);
            }
        }

        if answer != SourcePoll::Finished {
            self.indexer = Some(indexer);
            return Ok(answer);
        }

        self.reader.read_in_order(&|split| self.index.unread.least_us_of(split));
        if barriers.boundary(&table.switch)?.is_none() {
            barriers.report(Report::Indexed(self.index.take_summary()));
        }

        Ok(SourcePoll::More)
    }

    fn advance(&mut self, boundary: &Boundary, rows_max: usize, polls: Polls, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        let Run { table, barriers, .. } = &*self.run.clone();
        let checked = table.ask_live(|live| live.watch(&boundary.point))?;
        let next = match self.step {
            BackfillStep::CheckTopic => checked.map(|has_unlisted| {
                barriers.report(Report::Checked { has_unlisted });
                BackfillStep::AwaitChecks
            }),
            BackfillStep::AwaitChecks => barriers.has_unlisted().map(|has_unlisted| {
                let is_unknown = has_unlisted || table.switch.time.is_none();
                BackfillStep::Read { watermark_max_us: if is_unknown { i64::MIN } else { boundary.watermark_us } }
            }),
            BackfillStep::Read { .. } if self.is_held => return Ok(SourcePoll::Idle),
            BackfillStep::Read { watermark_max_us } => {
                let answer = self.read(boundary, rows_max, out)?;
                // The report also has the core acknowledge a last poll without rows.
                if answer != SourcePoll::Idle || !out.is_empty() {
                    self.watermark_us = Some(self.index.unread.least_us().saturating_sub(1).min(watermark_max_us));
                }
                if answer != SourcePoll::Finished {
                    return Ok(answer);
                }
                self.watermark_us = Some(watermark_max_us);
                Some(BackfillStep::AwaitCore { last_poll: polls.current })
            }
            BackfillStep::AwaitCore { last_poll } => (polls.taken >= last_poll).then(|| {
                barriers.report(Report::Finished { epoch: polls.epoch });
                BackfillStep::AwaitSwitch
            }),
            BackfillStep::AwaitSwitch | BackfillStep::Done => {
                (barriers.may_switch(polls.epoch) && table.ask_live(|live| live.switch())?).then_some(BackfillStep::Done)
            }
        };

        let Some(next) = next else { return Ok(self.wait()) };
        self.step = next;
        Ok(SourcePoll::More)
    }

    fn read(&mut self, boundary: &Boundary, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        let (answer, events) = self.run.table.history.qualified(poll(&mut *self.reader, rows_max))?;
        for event in events {
            match event {
                SourceEvent::Rows(batch) if records(&batch) > 0 => {
                    self.run.progress.count(|counts| counts.read += records(&batch));
                    self.index.unread.advance(batch.split, batch.rows.num_rows());
                    let selected = self.run.select(batch, Side::History, boundary, &*self.reader)?;
                    out.extend(selected.map(|batch| SourceEvent::Rows(SourceBatch { split: ROWS, ..batch })));
                }
                SourceEvent::SplitFinished(split) => self.index.unread.finish(split),
                SourceEvent::Rows(_) | SourceEvent::SplitOpened(_) => {}
            }
        }

        Ok(answer)
    }

    pub fn hold(&mut self, splits: &[SplitId]) {
        self.is_held = splits.contains(&FLOOR);
    }

    pub fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        changed.append(&mut self.changed);
        self.reader.position(changed);
    }

    pub fn event_time(&mut self, progress: &mut Vec<(SplitId, EventTime)>) {
        if let Some(us) = self.watermark_us.take() {
            progress.extend(SPLITS.map(|split| (split, EventTime::Reached(us))));
        }
    }

    pub fn bytes_read(&self) -> u64 {
        self.reader.bytes_read()
    }
}

/// Discards the reader's own reports of event time, which the index replaces.
fn poll(reader: &mut dyn SourceReader, rows_max: usize) -> Result<(SourcePoll, Vec<SourceEvent>)> {
    let mut events = Vec::new();
    let answer = reader.poll(rows_max, &mut events)?;
    reader.event_time(&mut Vec::new());
    Ok((answer, events))
}

fn records(batch: &SourceBatch) -> u64 {
    (batch.rows.num_rows() + batch.rejected.len()) as u64
}
