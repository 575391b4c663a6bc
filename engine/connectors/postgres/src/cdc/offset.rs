//! A capture's position, as stored in checkpoints.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::Position;

use crate::catalog::Attribute;
use crate::connection::identifier;

/// The storage format version.
const LAYOUT: u64 = 1;
/// The entries of a position. The tables are stored separately, as they change only until the hand-over ends.
const VERSION: u64 = 0;
const LOG: u64 = 1;
const TABLES: u64 = 2;

#[derive(Clone, Debug, PartialEq)]
pub struct Place {
    pub log: LogPlace,
    pub tables: Vec<Table>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LogPlace {
    /// The cluster's system identifier: LSNs mean nothing in another.
    pub system: u64,
    /// All transactions that were committed before this LSN are delivered.
    pub lsn: u64,
    /// A transaction that is delivered in part: the LSN of its commit, and how many of its changes.
    pub begun: Option<(u64, u64)>,
    pub phase: Phase,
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
    pub oid: u32,
    pub schema: String,
    pub name: String,
    pub is_partitioned: bool,
    /// One for each declared physical column.
    pub columns: Vec<Attribute>,
    /// The database's primary key.
    pub key: Vec<Attribute>,
    /// The ranges read so far, in key order; empty in [`Phase::Log`].
    pub ranges: Vec<KeyRange>,
}

/// The keys after the previous range, all read in one transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The last key; `None`: up to the end.
    pub through: Option<Vec<String>>,
    pub seen: Visibility,
}

/// Which committed transactions a reading transaction sees.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Visibility {
    xmax: u32,
    running: Vec<u32>,
}

impl FromStr for Visibility {
    type Err = ();

    /// `xmin:xmax:running,…`. The log has only the low half of each number.
    fn from_str(text: &str) -> Result<Self, ()> {
        let numbers = text.split([':', ',']).skip(1).filter(|part| !part.is_empty());
        let mut numbers = numbers.map(|part| part.parse::<u64>().map(|xid| xid as u32).map_err(drop));
        Ok(Self { xmax: numbers.next().ok_or(())??, running: numbers.collect::<Result<_, ()>>()? })
    }
}

impl Visibility {
    pub fn sees(&self, xid: u32) -> bool {
        (xid.wrapping_sub(self.xmax) as i32) < 0 && !self.running.contains(&xid)
    }
}

impl Table {
    /// For statements and messages.
    pub fn full_name(&self) -> String {
        format!("{}.{}", identifier(&self.schema), identifier(&self.name))
    }

    /// Excludes inheriting tables, whose changes are logged under their own names.
    pub fn alone(&self) -> String {
        format!("{}{}", if self.is_partitioned { "" } else { "ONLY " }, self.full_name())
    }

    /// Whether the snapshot includes this transaction's changes; `None`: that depends on the key.
    pub fn has_seen(&self, xid: u32) -> Option<bool> {
        let seeing = self.ranges.iter().filter(|range| range.seen.sees(xid)).count();
        (seeing == 0 || seeing == self.ranges.len()).then_some(seeing > 0)
    }
}

impl Place {
    /// `None`: the checkpoint was taken before the capture began.
    pub fn read(position: &Position) -> Result<Option<Self>> {
        let Some(version) = position.get(&VERSION) else { return Ok(None) };
        let tables = position.get(&TABLES).and_then(|tables| Vec::deserialize(tables).ok());
        match (LogPlace::read(position), tables) {
            (Some(log), Some(tables)) if *version == LAYOUT => Ok(Some(Self { log, tables })),
            _ => Err(Diagnostic::new(
                Code::CheckpointDamaged,
                format!("a position in PostgreSQL of layout {version} can't be read"),
            )),
        }
    }

    /// The entries of the position.
    pub fn entries(&self, with_tables: bool) -> Vec<(u64, Value)> {
        let mut entries = vec![(LOG, json!(self.log))];
        if with_tables {
            entries.extend([(VERSION, json!(LAYOUT)), (TABLES, json!(self.tables))]);
        }
        entries
    }
}

impl LogPlace {
    pub fn read(position: &Position) -> Option<Self> {
        Self::deserialize(position.get(&LOG)?).ok()
    }
}

/// An LSN as PostgreSQL writes it.
pub fn lsn_text(lsn: u64) -> String {
    format!("{:X}/{:X}", lsn >> 32, lsn as u32)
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
