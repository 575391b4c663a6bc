//! The open attempts of a partition. An attempt is the search for a match that starts at a given row.

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hash, Hasher};
use std::ops::Range;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use super::rows::PartitionRows;
use crate::error::Result;
use crate::rank::{damaged, take_count};
use crate::state::{Rows, push_varint};

/// So many runs are searched for an equal one in turn; further ones are hashed.
const UNHASHED_RUNS: usize = 4;

/// A row's number and time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Point {
    pub row: u64,
    pub time_us: i64,
}

/// A partial match.
#[derive(Clone, Copy)]
pub(super) struct Thread {
    /// The position that the next row must fit.
    pub position: u32,
    /// Indexes the states of the operands that later conditions read.
    pub context: u32,
    /// During a replay, its last segment.
    pub segment: Option<u32>,
}

/// Attempts that have the same future, and so advance as one.
#[derive(Clone)]
pub(super) struct Run {
    /// The start of the first attempt. The gap of each start leads to the next.
    pub first: Point,
    pub last: u64,
    /// The last row of the best match so far. All threads are preferred to it.
    pub end: Option<Point>,
    /// The preferred one first.
    pub threads: Range<usize>,
}

#[derive(Default)]
pub(super) struct Attempts {
    /// In the order of their first starts.
    pub runs: VecDeque<Run>,
    pub threads: Vec<Thread>,
    pub contexts: Rows,
    /// The hash and index of runs, while they are being [pushed](Self::push).
    hashed: HashTable<(u64, usize)>,
    hasher: RandomState,
}

impl Attempts {
    pub(super) fn clear(&mut self) {
        self.runs.clear();
        self.threads.clear();
        self.contexts.clear();
        self.hashed.clear();
    }

    /// All that a thread's future depends on.
    #[inline]
    pub(super) fn identity(&self, thread: Thread) -> (u32, &[u8]) {
        (thread.position, self.contexts.row(thread.context as usize))
    }

    /// Adds an attempt that starts at `first`.
    pub(super) fn open(&mut self, first: Point, positions: &[u32]) {
        let from = self.threads.len();
        let context = self.contexts.len() as u32;
        self.contexts.push(&[]);
        self.threads.extend(positions.iter().map(|position| Thread { position: *position, context, segment: None }));
        self.runs.push_back(Run { first, last: first.row, end: None, threads: from..self.threads.len() });
    }

    /// Adds a run whose threads are the last ones, or joins it to an equal run whose attempts all start earlier.
    pub(super) fn push(&mut self, run: Run, rows: &mut PartitionRows<'_>) -> Result<()> {
        let identities = |run: &Run| self.threads[run.threads.clone()].iter().map(|thread| self.identity(*thread));
        let fits = |other: &Run| other.last < run.first.row && other.end == run.end && identities(other).eq(identities(&run));

        let mut found = self.runs.iter().take(UNHASHED_RUNS).position(fits);
        if found.is_none() && self.runs.len() >= UNHASHED_RUNS {
            let mut hasher = self.hasher.build_hasher();
            run.end.map(|end| end.row).hash(&mut hasher);
            for identity in identities(&run) {
                identity.hash(&mut hasher);
            }
            let hash = hasher.finish();
            found = self.hashed.find(hash, |(_, at)| fits(&self.runs[*at])).map(|(_, at)| *at);
            if found.is_none() {
                self.hashed.insert_unique(hash, (hash, self.runs.len()), |(hash, _)| *hash);
            }
        }

        let Some(before) = found.map(|at| &mut self.runs[at]) else {
            self.runs.push_back(run);
            return Ok(());
        };

        if run.first.row > before.last + 1 {
            rows.set_gap(before.last, run.first.row - before.last - 1)?;
        }

        before.last = run.last;
        self.threads.truncate(run.threads.start);
        Ok(())
    }

    /// Removes the first attempt of a run.
    pub(super) fn pop(&mut self, at: usize, rows: &mut PartitionRows<'_>) -> Result<()> {
        let run = &mut self.runs[at];
        if run.first.row == run.last {
            self.runs.remove(at);
        } else {
            let row = run.first.row + rows.get(run.first.row)?.header.gap + 1;
            run.first = Point { row, time_us: rows.get(row)?.header.time_us };
            let overtaking = self.runs.range(at + 1..).take_while(|other| other.first.row < row).count();
            for at in at..at + overtaking {
                self.runs.swap(at, at + 1);
            }
        }

        Ok(())
    }

    /// Removes the attempts that start before `row`.
    pub(super) fn skip_to(&mut self, row: u64, rows: &mut PartitionRows<'_>) -> Result<()> {
        while let Some(run) = self.runs.front().filter(|run| run.first.row < row) {
            if run.last < row {
                self.runs.pop_front();
            } else {
                self.pop(0, rows)?;
            }
        }
        Ok(())
    }

    /// The earliest end of a match that is found but not yet emitted.
    pub(super) fn pending_us(&self) -> Option<i64> {
        self.runs.iter().filter_map(|run| Some(run.end?.time_us)).min()
    }

    pub(super) fn write(&self, record: &mut Vec<u8>) {
        for run in &self.runs {
            let (end_row, end_us) = run.end.map_or((0, 0), |end| (end.row + 1, end.time_us as u64));
            for number in [run.first.row, run.first.time_us as u64, run.last, end_row, end_us, run.threads.len() as u64] {
                push_varint(record, number);
            }
            for thread in &self.threads[run.threads.clone()] {
                let (position, context) = self.identity(*thread);
                push_varint(record, position.into());
                push_sized(record, context);
            }
        }
    }

    pub(super) fn read(&mut self, mut record: &[u8]) -> Result<()> {
        self.clear();
        while !record.is_empty() {
            let mut number = || take_count(&mut record);
            let first = Point { row: number()?, time_us: number()? as i64 };
            let last = number()?;
            let end_row = number()?.checked_sub(1);
            let time_us = number()? as i64;
            let from = self.threads.len();

            for _ in 0..number()? {
                let position = take_count(&mut record)? as u32;
                self.threads.push(Thread { position, context: self.contexts.len() as u32, segment: None });
                self.contexts.push(take_sized(&mut record)?);
            }

            let end = end_row.map(|row| Point { row, time_us });
            self.runs.push_back(Run { first, last, end, threads: from..self.threads.len() });
        }

        Ok(())
    }
}

/// Appends bytes after their length.
pub(super) fn push_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    push_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(super) fn take_sized<'r>(record: &mut &'r [u8]) -> Result<&'r [u8]> {
    let length = take_count(record)? as usize;
    record.split_off(..length).ok_or_else(damaged)
}
