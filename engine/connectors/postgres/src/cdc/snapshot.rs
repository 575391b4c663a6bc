//! The initial snapshot, read in key order by short transactions.

use std::time::{Duration, Instant};

use tiderace_connect::connect::SourceBatch;

use super::audit;
use super::batch::{BATCH_BYTES_MAX, BATCH_ROWS, Batch};
use super::capture::{Capture, Update};
use super::offset::{KeyRange, Offset, Phase, Table, Visibility};
use super::options::Start;
use super::setup;
use crate::catalog::Attribute;
use crate::connection::{Connection, identifier, list, literal, parsed};
use crate::fault::PgResult;

/// An open transaction holds VACUUM back, so after this time the next chunk is read by a new one.
const TRANSACTION_MAX: Duration = Duration::from_secs(60);
/// A copy reads for this long, and then follows the log, so that its other tables and its slot move on.
const SLICE_TIME: Duration = Duration::from_secs(2);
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
                read_range(capture, connection, offset, at, &seen, None, &mut undelivered)?;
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
                read_range(capture, connection, offset, at, &seen, Some(end), &mut undelivered)?;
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

/// A column of the table with the alias `t`.
pub fn column(attribute: &Attribute) -> String {
    format!("t.{}", identifier(&attribute.name))
}

/// Begins no chunk after `end`. A table without a key is one chunk.
fn read_range(
    capture: &mut Capture,
    connection: &mut Connection,
    offset: &mut Offset,
    at: usize,
    seen: &Visibility,
    end: Option<Instant>,
    undelivered: &mut Undelivered,
) -> PgResult<()> {
    let table = offset.tables[at].clone();
    let settings = capture.lane().feed.members[table.member].clone();
    let mut columns = Vec::from_iter(settings.cells(&table).map(column));
    let key = list(table.key.iter().map(column));

    // The server needn't print the key twice.
    let (read, of_key) = columns.split_at(settings.read.len());
    let repeated: Option<Vec<usize>> = of_key.iter().map(|part| read.iter().position(|column| column == part)).collect();
    let repeated = repeated.unwrap_or_default();
    columns.truncate(columns.len() - repeated.len());

    let columns = list(columns);
    let chunk_rows = if table.key.is_empty() { u64::MAX } else { settings.chunk_rows };
    let mut last = table.ranges.last().and_then(|range| range.through.clone());
    let mut batch = Batch::new(&settings)?;
    let mut checksum = table.checksum;
    let mut deliver = |batch: &mut Batch, through: Option<Vec<String>>, checksum: Option<u64>, bytes: usize| {
        offset.tables[at].checksum = checksum;
        let ranges = &mut offset.tables[at].ranges;
        ranges.truncate(table.ranges.len());
        ranges.push(KeyRange { through, seen: seen.clone() });
        undelivered.add(table.member, batch.take()?, bytes);
        let is_due = undelivered.batches * READERS_PER_BATCH >= capture.group.sources() || undelivered.bytes >= BATCH_BYTES_MAX;
        if is_due { undelivered.deliver(capture, offset) } else { Ok(()) }
    };

    loop {
        let behind = last.as_ref().map(|last| format!("WHERE ({key}) > ({})", typed(&table, last))).unwrap_or_default();
        let chunk = if table.key.is_empty() { String::new() } else { format!("{behind} ORDER BY {key} LIMIT {chunk_rows}") };
        connection.send_query(&format!("SELECT {columns} FROM {} t {chunk}", table.alone()))?;

        let mut rows = 0_u64;
        let mut bytes = 0;
        while let Some(mut cells) = connection.row()? {
            for at in &repeated {
                cells.push(cells.get(*at).copied().flatten());
            }
            batch.push(&table, &cells, None, 1, 0)?;
            checksum = checksum.map(|sum| sum.wrapping_add(audit::hash(&settings, &table, &cells)));
            rows += 1;
            bytes += cells.iter().flatten().map(|cell| cell.len()).sum::<usize>();

            if rows == chunk_rows || rows.is_multiple_of(BATCH_ROWS as u64) || bytes >= BATCH_BYTES_MAX {
                last = Some(cells.iter().skip(settings.read.len()).map(|cell| cell.unwrap_or_default().to_owned()).collect());
                deliver(&mut batch, last.clone(), checksum, std::mem::take(&mut bytes))?;
            }
        }

        if rows < chunk_rows {
            return deliver(&mut batch, None, checksum, bytes);
        }
        if end.is_some_and(|end| Instant::now() >= end) {
            return Ok(());
        }
    }
}

/// The values of a key as expressions of its columns' types.
pub fn typed(table: &Table, key: &[impl AsRef<str>]) -> String {
    list(key.iter().zip(&table.key).map(|(value, attribute)| format!("{}::{}", literal(value.as_ref()), attribute.cast)))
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
