//! Compares a rewritten table with what the job has read of it.
//!
//! A table's checksum is the sum of its emitted rows' hashes times their weights. Upserts have no old rows, so theirs covers
//! only the keys, and the audit emits all rows again. Without a snapshot, these only replace rows that the job has.

use std::collections::VecDeque;

use arrow::datatypes::DataType;
use tiderace_base::batch::REFRESH_WEIGHT;
use tiderace_connect::connection::Waiting;
use twox_hash::XxHash3_64;

use super::batch::Batch;
use super::offset::{Table, Visibility};
use super::options::{Settings, Start};
use super::rewrite::Rewrite;
use super::{chunk, snapshot};
use crate::catalog::NUMERIC;
use crate::connection::{Connection, list, parsed};
use crate::fault::{Fault, PgResult, Stop};
use crate::message::Cell;

/// How many of the last emitted transactions are checked to be visible to a scan.
const RECENT_MAX: usize = 1024;

/// A row's part of its table's checksum. Stored in checkpoints, so it must never change.
pub fn hash(settings: &Settings, table: &Table, cells: &[Cell<'_>]) -> u64 {
    let skipped = if settings.upsert_key.is_some() { settings.read.len() } else { 0 };
    settings.cells(table).zip(cells).enumerate().skip(skipped).fold(1, |seed, (at, (column, cell))| {
        let Some(mut text) = *cell else { return XxHash3_64::oneshot_with_seed(!seed, &[]) };
        // A number keeps its value when its column gains scale.
        if column.kind.0 == NUMERIC && text.contains('.') && !settings.declared_type(at).is_some_and(DataType::is_string) {
            text = text.trim_end_matches('0').trim_end_matches('.');
        }
        XxHash3_64::oneshot_with_seed(seed, text.as_bytes())
    })
}

/// The last transactions that were emitted. A commit is in the log before it is visible, and a scan must see them all.
#[derive(Default)]
pub struct Recent(VecDeque<u32>);

impl Recent {
    pub fn push(&mut self, xid: u32) {
        if self.0.len() == RECENT_MAX {
            self.0.pop_front();
        }
        self.0.push_back(xid);
    }
}

/// First scans the table, while the log is not read; then follows the log until it has all that the scan saw.
pub struct Audit {
    pub table_index: usize,
    /// The [LSN](super::rewrite::Rewrite::before_lsn) that identifies the table's rewrite.
    pub rewrite_lsn: u64,
    /// `None` after the scan.
    scan: Option<Connection>,
    seen: Option<Visibility>,
    /// The checksum of the scanned rows, less that of the emitted rows that the scan saw.
    pub difference: u64,
    /// The scan saw no commit after this LSN.
    pub end_lsn: u64,
}

/// The result of [`Audit::scan`].
pub enum Scanned {
    /// This many bytes were added to the batch.
    Bytes(usize),
    Nothing,
    End,
    /// The scan began too early, and must be repeated.
    Stale,
}

impl Audit {
    pub fn begin(
        settings: &Settings,
        table: &Table,
        table_index: usize,
        rewrite_lsn: u64,
        waiting: &Waiting,
        stop: &Stop,
    ) -> PgResult<Self> {
        tracing::warn!(table = table.full_name(), "the table has changed outside the log; reading it again to check its rows");
        let mut scan = Connection::open(&settings.server, stop)?.reporting_to(waiting);
        scan.send_query(&format!(
            "{}; SELECT {} FROM {} t; COMMIT",
            snapshot::begin_statement([table], true),
            list(settings.cells(table).map(chunk::column)),
            table.alone()
        ))?;

        let difference = table.checksum.unwrap_or(0).wrapping_neg();
        Ok(Self { table_index, rewrite_lsn, scan: Some(scan), seen: None, difference, end_lsn: u64::MAX })
    }

    pub fn is_scanning(&self) -> bool {
        self.scan.is_some()
    }

    /// Reads at most one row, so that the caller can keep its other connections alive.
    pub fn scan(&mut self, settings: &Settings, table: &Table, recent: &Recent, batch: &mut Batch) -> PgResult<Scanned> {
        let Some(scan) = &mut self.scan else { return Ok(Scanned::End) };
        match scan.poll()? {
            Some(b'D') => {}
            Some(b'Z') => {
                self.scan = None;
                return Ok(Scanned::End);
            }
            _ => return Ok(Scanned::Nothing),
        }

        let cells = scan.cells()?;
        if self.seen.is_none() {
            let seen = self.seen.insert(parsed(cells.first().copied().flatten().ok_or_else(Fault::protocol)?)?);
            return Ok(if recent.0.iter().all(|xid| seen.sees(*xid)) { Scanned::Nothing } else { Scanned::Stale });
        }

        self.difference = self.difference.wrapping_add(hash(settings, table, &cells));
        if settings.upsert_key.is_none() || table.rewrite.as_ref().is_some_and(Rewrite::only_removes) {
            return Ok(Scanned::Nothing);
        }

        batch.push(table, &cells, None, if settings.start == Start::Initial { 1 } else { REFRESH_WEIGHT }, 0)?;
        Ok(Scanned::Bytes(scan.body().0.len()))
    }

    /// Notes a change of the checksum of the table with this index.
    pub fn follow(&mut self, table: usize, xid: u32, change: u64) {
        if table == self.table_index && self.seen.as_ref().is_some_and(|seen| seen.sees(xid)) {
            self.difference = self.difference.wrapping_sub(change);
        }
    }
}
