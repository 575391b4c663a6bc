//! A capture's position, as stored in checkpoints.

use std::collections::BTreeSet;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::Position;
use tiderace_connect::connect::copy::TableState;
use tiderace_connect::connect::log_progress::LogPosition;
pub use tiderace_connect::connect::log_progress::{lsn_text, parse_lsn};

use super::baseline::Baseline;
use super::definition::Definition;
use super::rewrite::Rewrite;
use crate::catalog::Attribute;
use crate::connection::identifier;
use crate::fault::Fault;

/// The storage format version.
const LAYOUT: u64 = 1;
/// The entries of a position. The tables are stored separately, as they rarely change once the hand-over has ended.
const VERSION: u64 = 0;
const LOG: u64 = 1;
const TABLES: u64 = 2;
/// Stored before the capture begins, if a snapshot will follow: until then the tables look empty.
const AWAITS_SNAPSHOT: u64 = 3;
/// The tables' checksums are a field of [`LOG`]: a release that doesn't know them drops them when it moves on.
const CHECKSUMS: &str = "checksums";
/// The size of a page of the log, and that of the longest page header. Every commit record is longer than that.
const PAGE_BYTES: u64 = 8192;
const PAGE_HEADER_BYTES_MAX: u64 = 40;

/// How far the sources of one slot have read. Each stores `log`, and its own tables.
#[derive(Clone, Debug, PartialEq)]
pub struct Offset {
    pub log: LogOffset,
    pub tables: Vec<Table>,
    /// Their changes are only counted.
    pub paused: Vec<Table>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LogOffset {
    /// The cluster's system identifier: LSNs mean nothing in another.
    pub system: u64,
    /// All transactions that were committed before this LSN are delivered.
    pub lsn: u64,
    /// A transaction that is delivered in part: the LSN of its commit, and how many of its changes.
    pub begun: Option<(u64, u64)>,
    pub phase: Phase,
    /// The timeline that the LSNs belong to; 0 in older checkpoints.
    #[serde(default)]
    pub timeline: u32,
    /// The snapshot may show commits up to this LSN.
    #[serde(default)]
    pub snapshot_lsn: u64,
    /// Other slots of the job show other commits, or a rewritten table is not yet checked.
    #[serde(default)]
    pub is_torn: bool,
    /// The oldest transaction that was open when the tables' definitions were last read.
    #[serde(default)]
    pub running_xid: Option<u32>,
    /// A hash of the slot's name; `None` in older checkpoints.
    #[serde(default)]
    pub slot: Option<u64>,
    /// A hash of the OIDs of the tables whose changes `begun` counts; `None` in older checkpoints.
    #[serde(default)]
    pub counted: Option<u64>,
    /// The LSN and time of the last commit with changes. Before the first, the LSN at which the job began, without a time.
    #[serde(default)]
    pub last_commit: Option<(u64, Option<i64>)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Phase {
    #[default]
    Snapshot,
    /// Transactions that were committed before this LSN may be in the snapshot already.
    HandOver(u64),
    Log,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Table {
    /// The index of its source among those of the slot.
    #[serde(skip)]
    pub member: usize,
    pub oid: u32,
    pub schema: String,
    pub name: String,
    pub is_partitioned: bool,
    /// One for each declared physical column.
    pub columns: Vec<Attribute>,
    /// The names of those that are read; `None` in older checkpoints.
    #[serde(default)]
    pub read: Option<Vec<String>>,
    /// The database's primary key.
    pub key: Vec<Attribute>,
    /// The ranges read so far, in key order; empty in [`Phase::Log`].
    pub ranges: Vec<KeyRange>,
    /// The log is read although keys after those ranges are not. The transactions that read them will see all of it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unread_keys: bool,
    /// It is one of [`Offset::paused`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
    /// It has no key, and has had a change other than an insert.
    #[serde(skip)]
    pub is_stale: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<Baseline>,
    /// `None` in older checkpoints, and without a log.
    #[serde(default)]
    pub definition: Option<Definition>,
    #[serde(default)]
    pub rewrite: Option<Rewrite>,
    /// The partitions that have had rows since the job's start; `None` if it has a snapshot, and in older checkpoints.
    #[serde(default)]
    pub used_partitions: Option<BTreeSet<u32>>,
    /// Of the rows emitted so far, for an [audit](super::audit); `None` unless these are known to be all rows.
    #[serde(skip)]
    pub checksum: Option<u64>,
}

/// The keys after the previous range, all read in one transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The last key; `None`: up to the end.
    pub through: Option<Vec<String>>,
    pub seen: Visibility,
}

/// Which committed transactions a reading transaction sees.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Visibility {
    /// `None`: none that the log has yet to show.
    xmax: Option<u32>,
    running: Vec<u32>,
}

impl FromStr for Visibility {
    type Err = ();

    /// `xmin:xmax:running,…`. The log has only the low half of each number.
    fn from_str(text: &str) -> Result<Self, ()> {
        let numbers = text.split([':', ',']).skip(1).filter(|part| !part.is_empty());
        let mut numbers = numbers.map(|part| part.parse::<u64>().map(|xid| xid as u32).map_err(drop));
        Ok(Self { xmax: Some(numbers.next().ok_or(())??), running: numbers.collect::<Result<_, ()>>()? })
    }
}

impl Visibility {
    pub fn sees(&self, xid: u32) -> bool {
        self.xmax.is_some_and(|xmax| (xid.wrapping_sub(xmax) as i32) < 0) && !self.running.contains(&xid)
    }
}

impl Table {
    /// For statements and messages.
    pub fn full_name(&self) -> String {
        format!("{}.{}", identifier(&self.schema), identifier(&self.name))
    }

    pub fn fault(&self, error: Diagnostic) -> Fault {
        Fault::OfTable(self.oid, Box::new(error))
    }

    /// Excludes inheriting tables, whose changes are logged under their own names.
    pub fn alone(&self) -> String {
        format!("{}{}", if self.is_partitioned { "" } else { "ONLY " }, self.full_name())
    }

    /// Whether the snapshot includes this transaction's changes; `None`: that depends on the key.
    pub fn has_seen(&self, xid: u32) -> Option<bool> {
        let unread = usize::from(self.has_unread_keys);
        let seeing = self.ranges.iter().filter(|range| range.seen.sees(xid)).count() + unread;
        (seeing == 0 || seeing == self.ranges.len() + unread).then_some(seeing > 0)
    }

    /// Whether the snapshot lacks some of its keys. Not for [`Phase::Log`].
    pub fn is_unread(&self) -> bool {
        self.ranges.last().is_none_or(|range| range.through.is_some())
    }

    /// Whether its emitted rows are the whole table as of the log's position.
    pub fn is_loaded(&self, phase: Phase) -> bool {
        phase == Phase::Log || matches!(&self.ranges[..], [KeyRange { through: None, seen }] if seen.xmax.is_none())
    }
}

impl Offset {
    pub fn new(log: LogOffset, tables: impl IntoIterator<Item = Table>) -> Self {
        let (paused, tables) = tables.into_iter().partition(|table| table.is_paused);
        Self { log, tables, paused }
    }

    /// The paused tables too.
    pub fn all_tables(&self) -> impl Iterator<Item = &Table> {
        self.tables.iter().chain(&self.paused)
    }

    /// One source's part. `None`: the checkpoint was taken before the capture began.
    pub fn read(position: &Position, member: usize) -> Result<Option<Self>> {
        let Some(version) = position.get(&VERSION) else { return Ok(None) };
        let tables = position.get(&TABLES).and_then(|tables| Vec::<Table>::deserialize(tables).ok());
        match (LogOffset::read(position), tables) {
            (Some(log), Some(tables)) if *version == LAYOUT => {
                let checksum = |at: usize| position.get(&LOG)?.get(CHECKSUMS)?.get(at)?.as_u64();
                let tables = tables.into_iter().enumerate().map(|(at, table)| Table { member, checksum: checksum(at), ..table });
                Ok(Some(Self::new(log, tables)))
            }
            _ => Err(Diagnostic::new(
                Code::CheckpointDamaged,
                format!("cannot read the stored PostgreSQL offset (format {version})"),
            )),
        }
    }

    /// Returns to the snapshot, for tables that are about to be added. The others then go on where they were.
    pub fn reopen_snapshot(&mut self) {
        for table in self.tables.iter_mut().filter(|_| self.log.phase == Phase::Log) {
            table.ranges = vec![KeyRange { through: None, seen: Visibility::default() }];
        }
        self.log.phase = Phase::Snapshot;
    }

    /// Call it when the log has passed all that the snapshot has seen so far.
    pub fn end_hand_over(&mut self) {
        let is_complete = self.tables.iter().all(|table| !table.has_unread_keys);
        self.log.phase = if is_complete { Phase::Log } else { Phase::Snapshot };
        for table in &mut self.tables {
            let read = table.ranges.pop().map(|last| KeyRange { through: last.through, seen: Visibility::default() });
            table.ranges = Vec::from_iter(read.filter(|_| !is_complete));
        }
    }

    /// Whether some of a slot's `members` have no tables yet.
    pub fn lacks_members(&self, members: usize) -> bool {
        BTreeSet::from_iter(self.all_tables().map(|table| table.member)).len() < members
    }

    /// The entries of each source's position.
    pub fn entries(&self, with_tables: &[bool]) -> impl Iterator<Item = Vec<(u64, Value)>> {
        let log = json!(self.log);
        let mut members = vec![Vec::new(); with_tables.len()];
        for table in self.all_tables() {
            members[table.member].push(table);
        }

        members.into_iter().zip(with_tables).map(move |(tables, with_tables)| {
            let mut log = log.clone();
            log[CHECKSUMS] = tables.iter().map(|table| table.checksum).collect();
            let mut entries = vec![(LOG, log)];
            if *with_tables {
                entries.extend([(VERSION, json!(LAYOUT)), (TABLES, json!(tables))]);
            }
            entries
        })
    }
}

impl LogOffset {
    pub fn is_between_transactions(&self) -> bool {
        self.begun.is_none() && !self.is_torn
    }

    /// The highest LSN at which no undelivered commit has ended. After a record that ends with its page, the server's insert LSN
    /// is past the next page's header, where no stream gets until another record follows.
    pub fn reached(&self) -> u64 {
        if self.lsn.is_multiple_of(PAGE_BYTES) { self.lsn.saturating_add(PAGE_HEADER_BYTES_MAX) } else { self.lsn }
    }

    /// The end of the log that the delivered rows depend on.
    pub fn horizon(&self) -> u64 {
        self.lsn.max(self.snapshot_lsn).max(self.begun.map_or(0, |(commit_lsn, _)| commit_lsn + 1))
    }

    pub fn read(position: &Position) -> Option<Self> {
        Self::deserialize(position.get(&LOG)?).ok()
    }
}

/// The entry of a source that has yet to begin its snapshot.
pub fn awaits_snapshot() -> (u64, Value) {
    (AWAITS_SNAPSHOT, json!(true))
}

/// Whether the rows delivered up to this position are the tables as of one commit. The load of a copied table doesn't count, as
/// it holds back only that table.
pub fn is_consistent(position: &Position) -> bool {
    let log = LogOffset::read(position);
    let is_loaded = log.map_or(!position.contains_key(&AWAITS_SNAPSHOT), |log| log.phase == Phase::Log);
    log.is_none_or(|log| log.is_between_transactions()) && (is_loaded || TableState::read(position).is_some())
}

/// How far a table has all its rows; `None` during its snapshot, and while they are in doubt.
pub fn log_position(position: &Position) -> Option<LogPosition> {
    let log = LogOffset::read(position).filter(|log| log.phase == Phase::Log && !log.is_torn)?;
    Some(LogPosition::Lsn { system: log.system, lsn: log.reached() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visibility_holds_where_transaction_numbers_wrap() {
        let seen: Visibility = "4294967290:4294967306:4294967290,4294967301".parse().expect("a snapshot");
        assert_eq!(
            [4294967289, 4294967290, u32::MAX, 4, 5, 9, 10].map(|xid| seen.sees(xid)),
            [true, false, true, true, false, true, false]
        );
    }
}
