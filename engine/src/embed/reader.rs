//! The job's side of an [`Input`](super::Input): one core reads it and tracks the position.

use std::iter;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::task::Waker;
use std::time::Instant;

use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use serde_json::{Value, json};
use twox_hash::XxHash3_64;

use super::input::{Feed, FeedItem, RECHECK_INTERVAL, Start, held_bytes};
use super::queue::Waiting;
use crate::batch::{DeltaBatch, Weights};
use crate::connect::memory::project::project;
use crate::connect::{
    CoreInit, EventTime, PlannedSource, Position, Resumable, Ring, SourceBatch, SourceCapabilities, SourceEvent, SourcePoll,
    SourceReader,
};
use crate::error::{Diagnostic, Result};
use crate::ids::SplitId;

const SPLIT: SplitId = SplitId(0);
/// The byte limit of a poll, which always takes at least one batch. Dozens of polls may be queued for the core.
const POLL_BYTES_MAX: usize = 256 << 10;
/// Batches of up to this many rows are cheaper to copy than to process one by one.
const JOINED_ROWS_MAX: usize = 16;
/// The only entry in the source's position.
const ENTRY: u64 = 0;

/// The source of a table that the program feeds.
#[derive(Debug)]
pub(super) struct FeedSource {
    pub(super) feed: Arc<Feed>,
    /// The columns that the plan needs.
    pub(super) schema: SchemaRef,
}

impl FeedSource {
    /// Tables of one job are spread over its cores, the same way at each start.
    fn reading_core(&self, cores: usize) -> usize {
        (XxHash3_64::oneshot(self.feed.table.as_bytes()) % cores as u64) as usize
    }

    fn reader(&self, init: CoreInit, position: Option<&Position>) -> Box<dyn SourceReader> {
        if self.reading_core(init.cores) != usize::from(init.core.0) {
            return Box::new(Elsewhere { feed: self.feed.clone(), is_announced: false, is_on_core: false });
        }

        let entry = position.and_then(|position| position.get(&ENTRY));
        let field = |name: &str| entry.and_then(|entry| entry.get(name));
        let start = Start { rows: field("rows").and_then(Value::as_u64).unwrap_or(0), at: field("at").cloned() };
        let mut waiting = self.feed.queue.look();
        waiting.is_closed |= field("closed").is_some();
        self.feed.start.get_or_init(|| start.clone());
        self.feed.queue.tell(waiting);

        Box::new(FeedReader {
            feed: self.feed.clone(),
            schema: self.schema.clone(),
            is_announced: false,
            has_moved: false,
            is_finished: false,
            at: start,
            told: Vec::new(),
            taken: Vec::new(),
        })
    }
}

impl PlannedSource for FeedSource {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.ring = if self.feed.is_read_on_core.load(Ordering::Relaxed) { Ring::Core } else { Ring::Io };
        capabilities.is_append_only = !self.feed.is_changelog;
        capabilities.resumable = Some(self);
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        Ok(self.reader(init, None))
    }

    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        Ok(self.reader(init, Some(position)))
    }
}

impl Resumable for FeedSource {
    fn redistribute(&self, positions: &[Position], cores: usize, _workers: usize) -> Result<Vec<Position>> {
        let mut dealt = vec![Position::new(); cores];
        dealt[self.reading_core(cores)].extend(positions.iter().flatten().map(|(number, entry)| (*number, entry.clone())));
        Ok(dealt)
    }
}

/// The reader on cores that don't read the table. It holds nothing back and ends with the table. Ending earlier would end event
/// time on this core, even for other tables that are idle and later resume.
struct Elsewhere {
    feed: Arc<Feed>,
    is_announced: bool,
    is_on_core: bool,
}

impl SourceReader for Elsewhere {
    fn set_waker(&mut self, waker: &Waker) -> bool {
        self.feed.end.remember(waker);
        self.is_on_core = true;
        true
    }

    fn poll(&mut self, _rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if !self.is_announced {
            out.push(SourceEvent::SplitOpened(SPLIT));
            return Ok(SourcePoll::More);
        }

        let has_ended = if self.is_on_core { self.feed.end.has_come() } else { self.feed.end.wait(RECHECK_INTERVAL) };
        if !has_ended {
            return Ok(SourcePoll::Idle);
        }

        out.push(SourceEvent::SplitFinished(SPLIT));
        Ok(SourcePoll::Finished)
    }

    fn event_time(&mut self, told: &mut Vec<(SplitId, EventTime)>) {
        if !std::mem::replace(&mut self.is_announced, true) {
            told.push((SPLIT, EventTime::Idle));
        }
    }
}

struct FeedReader {
    feed: Arc<Feed>,
    schema: SchemaRef,
    is_announced: bool,
    is_finished: bool,
    /// The last delivered position, and whether it has changed since it was last queried.
    at: Start,
    has_moved: bool,
    told: Vec<(SplitId, EventTime)>,
    /// The batches of one poll; kept for its capacity.
    taken: Vec<DeltaBatch>,
}

/// Whether to join a batch with others that have queued up, so that a backlog of single rows drains quickly.
fn is_small(batch: &DeltaBatch) -> bool {
    matches!(batch.weights, Weights::Ones(rows) if rows <= JOINED_ROWS_MAX)
}

/// Locks the queue: on the core only if that needs no waiting, and on a thread when there is something to read or it is time to
/// check for a stop.
fn lock_queue(feed: &Feed) -> Option<MutexGuard<'_, Waiting<FeedItem>>> {
    if feed.reader.get().is_some() {
        return feed.queue.try_look();
    }

    let mut waiting = feed.queue.look();
    let until = Instant::now() + RECHECK_INTERVAL;
    while waiting.is_empty() && !waiting.is_closed && Instant::now() < until {
        waiting = feed.queue.wait(waiting, until.saturating_duration_since(Instant::now()));
    }

    Some(waiting)
}

impl SourceReader for FeedReader {
    fn set_waker(&mut self, waker: &Waker) -> bool {
        // Under the lock, so that a push either sees the waker or is seen by the first poll.
        let _waiting = self.feed.queue.look();
        self.feed.reader.set(waker.clone()).is_ok()
    }

    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if self.is_finished {
            return Ok(SourcePoll::Finished);
        }

        if !std::mem::replace(&mut self.is_announced, true) {
            out.push(SourceEvent::SplitOpened(SPLIT));
        }

        let Some(mut waiting) = lock_queue(&self.feed) else { return Ok(SourcePoll::More) };
        let mut rows = 0;
        let mut bytes = 0;
        while rows < rows_max.max(1)
            && bytes < POLL_BYTES_MAX
            && let Some(fed) = waiting.take()
        {
            match fed {
                FeedItem::Rows(batch, at) => {
                    rows += batch.num_rows();
                    bytes += held_bytes(&batch.rows);
                    self.at.rows += batch.num_rows() as u64;
                    self.at.at = at.or(self.at.at.take().filter(|_| batch.num_rows() == 0));
                    self.has_moved = true;
                    self.taken.push(batch);
                }
                FeedItem::Time(time) => {
                    self.told.push((SPLIT, time));
                    // The message applies from this point, so end the poll here.
                    break;
                }
            }
        }

        let is_over = waiting.is_closed && waiting.is_empty();
        // An inline core needs no second poll to learn that it has everything.
        let is_idle = if self.feed.life.is_inline { waiting.is_empty() } else { self.taken.is_empty() && self.told.is_empty() };
        self.feed.queue.tell(waiting);

        let mut taken = self.taken.drain(..).filter(|batch| batch.num_rows() > 0).peekable();
        while let Some(mut batch) = taken.next() {
            let more: Vec<_> = iter::from_fn(|| taken.next_if(|next| is_small(&batch) && is_small(next))).collect();
            if !more.is_empty() {
                let rows = concat_batches(&self.feed.columns, iter::once(&batch).chain(&more).map(|batch| &batch.rows));
                batch = DeltaBatch::append(rows.map_err(Diagnostic::internal)?);
            }
            let DeltaBatch { rows, weights } = batch;
            let rows = if *rows.schema_ref() == self.schema { rows } else { project(&rows, &self.schema)? };
            out.push(SourceEvent::Rows(SourceBatch { split: SPLIT, rows, weights, rejected: Vec::new() }));
        }

        if is_over {
            self.is_finished = true;
            self.has_moved = true;
            self.feed.end.come();
            out.push(SourceEvent::SplitFinished(SPLIT));
            return Ok(SourcePoll::Finished);
        }

        Ok(if is_idle { SourcePoll::Idle } else { SourcePoll::More })
    }

    fn event_time(&mut self, told: &mut Vec<(SplitId, EventTime)>) {
        told.append(&mut self.told);
    }

    fn split_key(&self, _split: SplitId) -> Option<u64> {
        Some(ENTRY)
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        if !std::mem::take(&mut self.has_moved) {
            return;
        }

        let mut entry = json!({ "rows": self.at.rows });
        if let Some(at) = &self.at.at {
            entry["at"] = at.clone();
        }

        if self.is_finished {
            entry["closed"] = Value::Bool(true);
        }
        changed.push((ENTRY, entry));
    }
}

impl Drop for FeedReader {
    fn drop(&mut self) {
        let mut waiting = self.feed.queue.look();
        waiting.abandon();
        self.feed.queue.tell(waiting);
    }
}
