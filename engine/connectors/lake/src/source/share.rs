//! Reads a core's splits of one step.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tiderace_base::error::Result;
use tiderace_base::ids::SplitId;
use tiderace_connect::connect::filesystem::parquet::decode;
use tiderace_connect::connect::{SourceBatch, SourceEvent};

use super::lock;
use super::position::{Cursor, Lanes};
use super::scan::Scan;
use super::session::Session;
use super::step::{ReadStep, Split};
use super::watermark::{FLOOR, greatest_us};
use crate::read::{FileReader, FileRows};

struct Unread {
    id: SplitId,
    split: Split,
    start: u64,
    /// The position at which a replay leaves it.
    end: u64,
}

pub struct Share {
    pub cursor: Cursor,
    pub step: Arc<ReadStep>,
    /// By least event time, unless [`Self::sort`] was called.
    queue: VecDeque<Unread>,
    /// Reads the first split.
    reader: Option<FileReader>,
    is_announced: bool,
}

impl Share {
    /// `None` until there is a commit at `cursor`. Takes split IDs from `next_id` on.
    pub fn load(session: &Session, lanes: &Lanes, cursor: Cursor, next_id: &mut u32) -> Result<Option<Self>> {
        let scan = &session.scan;
        let Some(step) = lock(&session.log).step(scan, &lanes.origin, cursor, lanes.digest(cursor))? else {
            return if lanes.has_passed(cursor) { Err(scan.rolled_back()) } else { Ok(None) };
        };

        let id = |number: u32| next_id.wrapping_add(number) % FLOOR.0;
        let unread = lanes.unread(scan, cursor, &step)?.into_iter();
        let end = |split: &Split| session.end.as_ref().map_or(u64::MAX, |end| end.end_of(cursor, split));
        let unread = unread.map(|(split, start)| Unread { id: SplitId(id(split.number)), end: end(&split), split, start });
        let mut queue = Vec::from_iter(unread.filter(|unread| unread.start < unread.end));
        *next_id = id(step.splits.last().map_or(0, |split| split.number + 1));
        queue.sort_by_key(|unread| unread.split.least_us);
        session.unread_rows.fetch_add(queue.iter().map(|unread| estimated_rows(&unread.split)).sum(), Ordering::Relaxed);
        Ok(Some(Self { cursor, step, queue: queue.into(), reader: None, is_announced: false }))
    }

    /// Call it before the first read.
    pub fn sort(&mut self, rank: &dyn Fn(SplitId) -> i64) {
        self.queue.make_contiguous().sort_by_cached_key(|unread| rank(unread.id));
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub fn least_unread_us(&self) -> i64 {
        self.queue.front().map_or(i64::MAX, |unread| unread.split.least_us)
    }

    pub fn location_of(&self, id: SplitId) -> Option<String> {
        self.queue.iter().find(|unread| unread.id == id).map(|unread| unread.split.change.file.location.clone())
    }

    /// Opens all splits at once. Otherwise each is opened when it is read.
    pub fn announce(&mut self, out: &mut Vec<SourceEvent>) {
        if !std::mem::replace(&mut self.is_announced, true) {
            out.extend(self.queue.iter().map(|unread| SourceEvent::SplitOpened(unread.id)));
        }
    }

    /// Delivers one batch, or finishes a split and returns its size.
    pub fn read(&mut self, session: &Session, lanes: &mut Lanes, out: &mut Vec<SourceEvent>) -> Result<u64> {
        let Some(Unread { id, split, start, end }) = self.queue.front() else { return Ok(0) };
        let reader = match &mut self.reader {
            Some(reader) => reader,
            unopened => {
                out.extend((!self.is_announced).then_some(SourceEvent::SplitOpened(*id)));
                unopened.insert(self.step.open(&session.scan, split, *start, &session.equality)?)
            }
        };

        let next = if reader.next_position() < *end { reader.next().transpose()? } else { None };
        let Some(rows) = next.map(|rows| before(&rows, *end)) else {
            let bytes = split.bytes.end - split.bytes.start;
            lanes.advance(&self.step, split, None, None);
            session.unread_rows.fetch_sub(estimated_rows(split), Ordering::Relaxed);
            out.push(SourceEvent::SplitFinished(*id));
            self.reader = None;
            self.queue.pop_front();
            return Ok(bytes);
        };

        let batch = in_declared_types(&session.scan, *id, split, &rows)?;
        let watermark_us = greatest_us(&session.scan.hints, &batch.rows)?;
        if let Some(us) = watermark_us {
            lock(&session.progress).observe(self.cursor.step, us);
        }

        lanes.advance(&self.step, split, Some(reader.next_position()), watermark_us);
        out.extend((!rows.positions.is_empty()).then_some(SourceEvent::Rows(batch)));
        Ok(0)
    }
}

fn before(FileRows { rows, positions }: &FileRows, end: u64) -> FileRows {
    let count = positions.values().partition_point(|position| *position < end);
    FileRows { rows: rows.slice(0, count), positions: positions.slice(0, count) }
}

fn in_declared_types(scan: &Scan, id: SplitId, split: &Split, FileRows { rows, positions }: &FileRows) -> Result<SourceBatch> {
    let indexes = Vec::from_iter((0..rows.num_columns()).map(Some));
    let lines = positions.values().iter().map(|position| *position as i64 + 1).collect();
    let decoded = decode(rows, &indexes, &scan.schema, &split.change.file.location, lines)?;
    let weights = if split.change.is_removal { decoded.weights.negated() } else { decoded.weights };
    Ok(SourceBatch { split: id, rows: decoded.rows, weights, rejected: decoded.rejected })
}

fn estimated_rows(Split { change, bytes, .. }: &Split) -> u64 {
    change.file.rows.unwrap_or(0).saturating_mul(bytes.end - bytes.start) / change.file.bytes.max(1)
}
