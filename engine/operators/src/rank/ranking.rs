//! The best rows of one partition, and their record.
//!
//! ```text
//! record: flags u8 ‖ entries, the worst first
//! entry:  order length ‖ row length ‖ count (varints) ‖ order ‖ row
//! ```
//! The worst row is stored first because most new rows are only compared with it.

use std::cmp::Ordering;

use tiderace_storage::key_order;

use super::{damaged, take_count};
use crate::error::{Code, Diagnostic, Result};
use crate::state::{Dictionary, push_varint};

/// The greatest rank that a Top-N may ask for: the rows up to it are one record.
pub const RANKS_MAX: u64 = 100_000;
/// The size limit of that record.
const RECORD_BYTES_MAX: usize = 1 << 30;

/// A row that sorts after the worst has no rank.
const IS_FULL: u8 = 1;
/// Rows without a rank may be in the reserve.
const HAS_RESERVE: u8 = 2;

/// How rows are numbered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RankFunction {
    /// 1, 2, 3, 4.
    RowNumber,
    /// 1, 2, 2, 4.
    Rank,
    /// 1, 2, 2, 3.
    DenseRank,
}

/// The requested range of ranks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ranks {
    /// How rows are numbered.
    pub function: RankFunction,
    /// The first, from 1.
    pub from: u64,
    /// The last.
    pub to: u64,
    /// Whether the rank is a column of the result, after the input's.
    pub are_shown: bool,
}

/// How ties in `ORDER BY` are broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ties {
    /// Their bytes decide, so the result doesn't depend on arrival order.
    ByRow,
    /// The one that arrived last. Only for append-only input.
    Newest,
    /// The one that arrived first. Only for append-only input.
    Oldest,
}

/// How a row appears in the result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Placement {
    /// The rank of its first copy; 0 if ranks aren't shown.
    pub(super) rank: u64,
    pub(super) copies: u64,
}

/// A row of a [`Ranking`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    /// Where order and row begin in the ranking's bytes, and where the row ends.
    at: [usize; 3],
    pub(super) count: u64,
    /// Its index in the batch, if it has just arrived.
    pub(super) arrived: Option<u32>,
    pub(super) before: Placement,
    pub(super) now: Placement,
}

/// Assigns ranks to sorted rows.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counter {
    rows: u64,
    rank: u64,
    /// Where the last row's order begins and ends.
    last: Option<(usize, usize)>,
}

impl Counter {
    fn next_rank(&self, function: RankFunction, is_peer: bool) -> u64 {
        match function {
            RankFunction::Rank | RankFunction::DenseRank if is_peer => self.rank,
            RankFunction::DenseRank => self.rank + 1,
            _ => self.rows.saturating_add(1),
        }
    }
}

/// The working copy of a partition's rows.
#[derive(Debug)]
pub(super) struct Ranking {
    ranks: Ranks,
    bytes: Vec<u8>,
    /// The best first.
    pub(super) entries: Vec<Entry>,
    pub(super) has_reserve: bool,
}

impl Ranking {
    pub(super) fn new(ranks: Ranks) -> Self {
        Self { ranks, bytes: Vec::new(), entries: Vec::new(), has_reserve: false }
    }

    /// The sort key beyond which no row can enter a record.
    pub(super) fn threshold(record: &[u8]) -> Result<Option<&[u8]>> {
        if record.first().is_none_or(|flags| flags & IS_FULL == 0) {
            return Ok(None);
        }
        let [order, row, _] = entry_at(record, 1)?.at;
        Ok(Some(&record[order..row]))
    }

    /// Copies a record to `out`. `translate` sets `row` to the new bytes of each row.
    pub(super) fn rewrite(
        record: &[u8],
        mut translate: impl FnMut(&[u8], &mut Vec<u8>) -> Result<()>,
        row: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        out.extend(record.first());
        let mut at = 1;
        while at < record.len() {
            let Entry { at: [order, start, end], count, .. } = entry_at(record, at)?;
            translate(&record[start..end], row)?;
            for number in [(start - order) as u64, row.len() as u64, count] {
                push_varint(out, number);
            }
            out.extend_from_slice(&record[order..start]);
            out.extend_from_slice(row);
            at = end;
        }

        Ok(())
    }

    /// Reads a record, which is empty for a new partition.
    pub(super) fn load(&mut self, record: &[u8]) -> Result<()> {
        self.bytes.clear();
        self.bytes.extend_from_slice(record);
        self.entries.clear();
        self.has_reserve = record.first().is_some_and(|flags| flags & HAS_RESERVE != 0);

        let mut at = 1;
        while at < record.len() {
            let entry = entry_at(record, at)?;
            at = entry.at[2];
            self.entries.push(entry);
        }

        self.entries.reverse();
        self.rank();
        for entry in &mut self.entries {
            entry.before = std::mem::take(&mut entry.now);
        }

        Ok(())
    }

    /// An entry for a row that is not in the record. The caller inserts it in order.
    #[inline]
    pub(super) fn entry(&mut self, order: &[u8], row: &[u8], count: u64) -> Entry {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(order);
        self.bytes.extend_from_slice(row);
        let at = [start, start + order.len(), self.bytes.len()];
        Entry { at, count, arrived: None, before: Placement::default(), now: Placement::default() }
    }

    #[inline]
    pub(super) fn order(&self, entry: &Entry) -> &[u8] {
        &self.bytes[entry.at[0]..entry.at[1]]
    }

    #[inline]
    pub(super) fn row(&self, entry: &Entry) -> &[u8] {
        &self.bytes[entry.at[1]..entry.at[2]]
    }

    /// How an entry sorts against a row that arrived after it.
    #[inline]
    pub(super) fn compare(&self, entry: &Entry, order: &[u8], row: &[u8], ties: Ties, texts: &Dictionary) -> Ordering {
        key_order::compare(self.order(entry), order).then_with(|| match ties {
            Ties::ByRow => texts.compare(self.row(entry), row),
            Ties::Newest => Ordering::Greater,
            Ties::Oldest => Ordering::Less,
        })
    }

    /// Ranks the entries; returns how many are within the last rank.
    pub(super) fn rank(&mut self) -> (usize, Counter) {
        let mut counter = Counter::default();
        let count = (0..self.entries.len()).take_while(|at| self.rank_next(*at, &mut counter)).count();
        (count, counter)
    }

    /// Ranks the entry that follows those counted; `false` if it is beyond the last rank.
    #[inline]
    pub(super) fn rank_next(&mut self, at: usize, counter: &mut Counter) -> bool {
        let entry = &self.entries[at];
        let Ranks { function, from, to, are_shown } = self.ranks;
        if entry.count == 0 {
            return true;
        }

        let has_peers = function != RankFunction::RowNumber;
        let rank = counter
            .next_rank(function, has_peers && counter.last.is_some_and(|(from, to)| &self.bytes[from..to] == self.order(entry)));
        if rank > to {
            return false;
        }

        *counter = Counter { rows: counter.rows.saturating_add(entry.count), rank, last: Some((entry.at[0], entry.at[1])) };
        let first = rank.max(from);
        let copies =
            if has_peers { entry.count * u64::from(rank >= from) } else { (counter.rows.min(to) + 1).saturating_sub(first) };
        self.entries[at].now = Placement { rank: if are_shown && copies > 0 { first } else { 0 }, copies };
        true
    }

    /// Whether a row that sorts after the counted ones, or ties with the last of them, can have a rank.
    pub(super) fn has_room(&self, counter: &Counter) -> bool {
        counter.next_rank(self.ranks.function, true) <= self.ranks.to
    }

    /// The record of the first `count` entries; empty without rows.
    pub(super) fn write(&self, count: usize, counter: &Counter, record: &mut Vec<u8>) -> Result<()> {
        record.clear();
        if counter.rows == 0 {
            return Ok(());
        }

        let is_full = counter.next_rank(self.ranks.function, false) > self.ranks.to;
        record.push(u8::from(is_full) * IS_FULL + u8::from(self.has_reserve) * HAS_RESERVE);

        for entry in self.entries[..count].iter().rev().filter(|entry| entry.count > 0) {
            let [order, row, end] = entry.at;
            if record.len() + (end - order) > RECORD_BYTES_MAX {
                return Err(Diagnostic::new(Code::MemoryExceeded, "the top rows of one partition exceed 1 GiB")
                    .hint("select fewer ranks or columns, or order by more columns so that fewer rows tie; the changed job may lose its state"));
            }
            push_varint(record, (row - order) as u64);
            push_varint(record, (end - row) as u64);
            push_varint(record, entry.count);
            record.extend_from_slice(&self.bytes[order..end]);
        }

        Ok(())
    }
}

#[inline]
fn entry_at(record: &[u8], at: usize) -> Result<Entry> {
    let mut rest = &record[at..];
    let order = take_count(&mut rest)? as usize;
    let row = take_count(&mut rest)? as usize;
    let count = take_count(&mut rest)?;
    if order.saturating_add(row) > rest.len() {
        return Err(damaged());
    }

    let start = record.len() - rest.len();
    let at = [start, start + order, start + order + row];
    Ok(Entry { at, count, arrived: None, before: Placement::default(), now: Placement::default() })
}
