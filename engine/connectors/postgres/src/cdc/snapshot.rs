//! The initial snapshot, read in key order by short transactions.

use std::time::{Duration, Instant};

use tiderace_connect::connect::SourceBatch;
use tiderace_connect::connection::read_ahead::{LARGE_TABLE_CHUNKS, PART_BYTES_MAX};

use super::batch::{BATCH_BYTES_MAX, Batch};
use super::capture::{Capture, Update};
use super::chunk::{ChunkReader, Key, Part, typed};
use super::offset::{KeyRange, Offset, Phase, Table, Visibility};
use super::options::Start;
use super::{read_ahead, setup};
use crate::connection::{Connection, list, parsed};
use crate::fault::PgResult;

/// An open transaction holds VACUUM back, so after this time the next chunk is read by a new one.
const TRANSACTION_MAX: Duration = Duration::from_secs(60);
/// A copy reads for this long, and then follows the log, so that its other tables and its slot move on.
const SLICE_TIME: Duration = Duration::from_secs(1);
/// The server is idle between two chunks. So a single connection's chunks double while they take less than this.
const QUICK_CHUNK_TIME: Duration = Duration::from_millis(50);
/// A delivery wakes the reader of each source, so with many sources it has several batches.
const READERS_PER_BATCH: usize = 8;

/// Rows that the offset includes, and that wait for the next delivery.
#[derive(Default)]
struct Undelivered {
    /// By member.
    rows: Vec<Vec<SourceBatch>>,
    batches: usize,
    bytes: usize,
}

impl Undelivered {
    fn add(&mut self, member: usize, batches: Vec<SourceBatch>, bytes: usize) {
        self.rows.resize_with(self.rows.len().max(member + 1), Vec::new);
        self.rows[member].extend(batches);
        self.batches += 1;
        self.bytes += bytes;
    }

    fn deliver(&mut self, capture: &mut Capture, offset: &Offset) -> PgResult<()> {
        capture.deliver_current(Update { rows: std::mem::take(self).rows, offset, has_new_tables: true })
    }
}

/// Reads what is left of the tables of the capture's current lane; for a copy, only the next part of it.
pub fn read(capture: &mut Capture, connection: &mut Connection, offset: &mut Offset) -> PgResult<()> {
    let mut undelivered = Undelivered::default();
    if capture.lane().feed.settings().start == Start::Snapshot {
        // Without the log, reads from several transactions couldn't be made consistent.
        let unread: Vec<usize> = (0..offset.tables.len()).filter(|at| offset.tables[*at].is_unread()).collect();
        if !unread.is_empty() {
            let seen = connection.value(&begin_statement(unread.iter().map(|at| &offset.tables[*at]), true))?;
            for at in unread {
                Range::new(capture, offset, at, &seen, &mut undelivered).read(connection, None)?;
            }
            connection.execute("COMMIT")?;
        }
        offset.log.phase = Phase::Log;
    } else {
        let is_copy = capture.lanes.len() == 1 && capture.lane().feed.members.iter().all(|member| member.copied.is_some());
        let slice_end = is_copy.then(|| Instant::now() + SLICE_TIME);

        // A small table of a copy doesn't wait for the end of a large one.
        let mut order = Vec::from_iter(0..offset.tables.len());
        order.sort_by_key(|at| is_copy && !offset.tables[*at].ranges.is_empty());

        for at in order {
            while offset.tables[at].is_unread() && slice_end.is_none_or(|end| Instant::now() < end) {
                let table = &offset.tables[at];
                let seen = connection.value(&begin_statement([table], capture.lane().is_temporary || table.key.is_empty()))?;
                offset.log.snapshot_lsn = connection.value("SELECT pg_current_wal_insert_lsn() - '0/0'")?;
                let end = slice_end.unwrap_or_else(|| Instant::now() + TRANSACTION_MAX);
                Range::new(capture, offset, at, &seen, &mut undelivered).read(connection, Some(end))?;
                connection.execute("COMMIT")?;
            }
        }

        for table in &mut offset.tables {
            table.has_unread_keys = table.is_unread();
        }
        offset.log.phase = Phase::HandOver(setup::reachable_lsn(connection)?);
    }

    undelivered.deliver(capture, offset)
}

/// Begins a transaction and selects its [`Visibility`]. One that can't be repeated must outlast any back-pressure.
pub fn begin_statement<'a>(tables: impl IntoIterator<Item = &'a Table>, must_last: bool) -> String {
    let timeout = if must_last { "SET LOCAL idle_in_transaction_session_timeout = 0;" } else { "" };
    // The lock comes first: a table that is rewritten looks empty to older snapshots. No policy may hide rows that the log has.
    format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET LOCAL row_security = off; {timeout} \
         LOCK {} IN ACCESS SHARE MODE; SELECT txid_current_snapshot()",
        list(tables.into_iter().map(Table::alone))
    )
}

/// The keys of a table that one transaction reads.
struct Range<'a> {
    capture: &'a mut Capture,
    offset: &'a mut Offset,
    /// The index of the table, and of this among its ranges.
    table: usize,
    number: usize,
    seen: &'a Visibility,
    undelivered: &'a mut Undelivered,
}

impl<'a> Range<'a> {
    fn new(
        capture: &'a mut Capture,
        offset: &'a mut Offset,
        table: usize,
        seen: &'a Visibility,
        undelivered: &'a mut Undelivered,
    ) -> Self {
        Self { number: offset.tables[table].ranges.len(), capture, offset, table, seen, undelivered }
    }

    /// Begins no chunk after `end`. Without one there is no log, and a pooler may be in the way, so it uses one connection.
    fn read(mut self, connection: &mut Connection, end: Option<Instant>) -> PgResult<()> {
        let table = self.offset.tables[self.table].clone();
        let settings = self.capture.lane().feed.members[table.member].clone();
        let connections = settings.connections.count(self.capture.lane().cores());
        let mut batch = Batch::new(&settings)?;
        let mut reader = ChunkReader::new(table, settings, BATCH_BYTES_MAX);

        // A table is large if an earlier transaction has not finished it.
        let mut chunks = if self.number > 0 { LARGE_TABLE_CHUNKS } else { 0 };
        loop {
            let after = self.last_key();
            if let Some(end) = end.filter(|_| chunks == LARGE_TABLE_CHUNKS && connections > 1) {
                let mut helpers = read_ahead::open(connection, &reader, connections, &self.capture.stop)?;
                if !helpers.is_empty() {
                    reader.part_bytes_max = PART_BYTES_MAX;
                    return read_ahead::read(connection, &mut helpers, &reader, after, end, |part| self.take(part));
                }
            }

            let began = Instant::now();
            reader.read(connection, &mut batch, after.as_ref(), |part| self.take(part))?;
            if connections == 1 && reader.settings.has_default_chunks && began.elapsed() < QUICK_CHUNK_TIME {
                reader.chunk_rows *= 2;
            }

            chunks += 1;
            if !self.offset.tables[self.table].is_unread() || end.is_some_and(|end| Instant::now() >= end) {
                return Ok(());
            }
        }
    }

    fn last_key(&self) -> Option<Key> {
        self.offset.tables[self.table].ranges.last()?.through.clone()
    }

    fn take(&mut self, part: Part) -> PgResult<()> {
        let table = &mut self.offset.tables[self.table];
        table.checksum = table.checksum.map(|sum| sum.wrapping_add(part.checksum));
        table.ranges.truncate(self.number);
        table.ranges.push(KeyRange { through: part.through, seen: self.seen.clone() });

        let undelivered = &mut *self.undelivered;
        undelivered.add(table.member, part.batches, part.bytes);
        let is_due =
            undelivered.batches * READERS_PER_BATCH >= self.capture.group.sources() || undelivered.bytes >= BATCH_BYTES_MAX;
        if is_due { undelivered.deliver(self.capture, self.offset) } else { Ok(()) }
    }
}

/// The range in which each key lies, unless it is unread. Only the server knows the order of its types and collations.
pub fn ranges_of<'t>(connection: &mut Connection, table: &'t Table, keys: &[Vec<&str>]) -> PgResult<Vec<Option<&'t KeyRange>>> {
    let ends = list(table.ranges.iter().filter_map(|range| range.through.as_ref()).map(|end| format!("({})", typed(table, end))));
    let values = list(keys.iter().enumerate().map(|(at, key)| format!("({}, {at})", typed(table, key))));
    let of = |name: &str| list((1..=table.key.len()).map(|number| format!("{name}.column{number}")));
    let found = connection.rows(&format!(
        "SELECT (SELECT count(*) FROM (VALUES {ends}) e WHERE ({}) > ({})) FROM (VALUES {values}) k ORDER BY k.column{}",
        of("k"),
        of("e"),
        table.key.len() + 1
    ))?;
    found.iter().map(|[at]| Ok(table.ranges.get(parsed::<usize>(at)?))).collect()
}
