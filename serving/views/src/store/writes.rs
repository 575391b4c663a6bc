//! Which writes a version includes. Each origin, such as the log of a webhook table, numbers its own. A captured table has a
//! position in its database's log.

use std::collections::{BTreeMap, VecDeque};

use tiderace_base::error::Result;
use tiderace_runtime::runtime::gtid::GtidSet;
use tiderace_runtime::runtime::log_progress::{LogPosition, parse_lsn};

use super::captured::{CapturedTable, missing_gtids, missing_lsn};

/// Epochs of one origin or table. Beyond it the oldest writes wait for a later epoch than they need.
const PENDING_MAX: usize = 4096;

#[derive(Clone, Debug, Default)]
pub(crate) struct Included {
    /// By origin, the first write that may be missing.
    pub numbers: BTreeMap<u64, u64>,
    pub tables: Vec<CapturedTable>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Writes {
    pub included: Included,
    /// The same for later epochs: by origin, and by the index of the table.
    numbers: BTreeMap<u64, VecDeque<(u64, u64)>>,
    positions: BTreeMap<usize, VecDeque<(u64, LogPosition)>>,
}

impl Writes {
    pub fn expect(&mut self, origin: u64, next: u64, epoch: u64) {
        push(self.numbers.entry(origin).or_default(), epoch, next);
    }

    pub fn expect_position(&mut self, table: usize, position: LogPosition, epoch: u64) {
        push(self.positions.entry(table).or_default(), epoch, position);
    }

    /// Returns whether more writes are included now.
    pub fn reach(&mut self, epoch: u64) -> bool {
        let mut has_grown = false;
        for (origin, pending) in &mut self.numbers {
            if let Some(next) = take_through(pending, epoch) {
                has_grown |= self.included.numbers.insert(*origin, next) != Some(next);
            }
        }

        for (table, pending) in &mut self.positions {
            if let Some((table, position)) = self.included.tables.get_mut(*table).zip(take_through(pending, epoch)) {
                has_grown |= table.position.as_ref() != Some(&position);
                table.position = Some(position);
            }
        }

        has_grown
    }

    /// What the version lacks of these writes, if anything. Fails if no version can have one of them.
    pub fn missing(&self, writes: &[AwaitedWrite]) -> Result<Option<String>> {
        let Included { numbers, tables } = &self.included;
        let mut first = None;
        for write in writes {
            first = first.or(match write {
                AwaitedWrite::Request(WriteToken { origin, number }) => {
                    let is_missing = numbers.get(origin).is_none_or(|next| number >= next);
                    is_missing.then(|| format!("no table has read the request {origin:016x}.{number}"))
                }
                AwaitedWrite::Lsn(lsn) => missing_lsn(tables, *lsn)?,
                AwaitedWrite::Gtids(gtids) => missing_gtids(tables, gtids)?,
            });
        }

        Ok(first)
    }
}

fn push<T>(pending: &mut VecDeque<(u64, T)>, epoch: u64, reached: T) {
    pending.pop_back_if(|(last, _)| *last == epoch);
    pending.push_back((epoch, reached));
    pending.drain(..pending.len().saturating_sub(PENDING_MAX));
}

/// Removes the entries up to `epoch`, and returns the last.
fn take_through<T>(pending: &mut VecDeque<(u64, T)>, epoch: u64) -> Option<T> {
    std::iter::from_fn(|| pending.pop_front_if(|(first, _)| *first <= epoch)).last().map(|(_, reached)| reached)
}

/// Anything that a read can wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AwaitedWrite {
    /// A request to a webhook table.
    Request(WriteToken),
    /// PostgreSQL's commits up to this LSN.
    Lsn(u64),
    /// Transactions of one MySQL server.
    Gtids(GtidSet),
}

impl AwaitedWrite {
    /// Parses a list with commas, which also separate the servers of a set of GTIDs.
    #[must_use]
    pub fn parse_list(text: &str) -> Option<Vec<Self>> {
        text.split_terminator(',').map(|item| Self::parse(item.trim())).collect()
    }

    fn parse(text: &str) -> Option<Self> {
        let lsn = || parse_lsn(text).map(Self::Lsn);
        let gtids = || GtidSet::parse(text).filter(|gtids| !gtids.is_empty()).map(Self::Gtids);
        WriteToken::parse(text).map(Self::Request).or_else(lsn).or_else(gtids)
    }
}

/// Names a request to a webhook table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteToken {
    origin: u64,
    number: u64,
}

impl WriteToken {
    /// Parses `ORIGIN.NUMBER`, with the origin in hexadecimal.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (origin, number) = text.trim().split_once('.')?;
        Some(Self { origin: u64::from_str_radix(origin, 16).ok()?, number: number.parse().ok()? })
    }
}
