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
use crate::fault::{Fault, PgResult};

/// An open transaction holds VACUUM back, so after this time the next chunk is read by a new one.
const TRANSACTION_MAX: Duration = Duration::from_secs(60);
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

/// Reads what is left of the tables of the capture's current lane.
pub fn read(capture: &mut Capture, connection: &mut Connection, offset: &mut Offset) -> PgResult<()> {
    let is_unread = |table: &Table| table.ranges.last().is_none_or(|range| range.through.is_some());
    let mut undelivered = Undelivered::default();
    if capture.lane().feed.settings().start == Start::Snapshot {
        // Without the log, reads from several transactions couldn't be made consistent.
        let unread: Vec<usize> = (0..offset.tables.len()).filter(|at| is_unread(&offset.tables[*at])).collect();
        if !unread.is_empty() {
            let seen = connection.value(&begin_statement(unread.iter().map(|at| &offset.tables[*at]), true))?;
            for at in unread {
                read_range(capture, connection, offset, at, &seen, &mut undelivered)?;
            }
            connection.execute("COMMIT")?;
        }
        offset.log.phase = Phase::Log;
    } else {
        for at in 0..offset.tables.len() {
            while is_unread(&offset.tables[at]) {
                let seen = connection.value(&begin_statement([&offset.tables[at]], capture.lane().is_temporary))?;
                offset.log.snapshot_lsn = connection.value("SELECT pg_current_wal_insert_lsn() - '0/0'")?;
                read_range(capture, connection, offset, at, &seen, &mut undelivered)?;
                connection.execute("COMMIT")?;
            }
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

fn read_range(
    capture: &mut Capture,
    connection: &mut Connection,
    offset: &mut Offset,
    at: usize,
    seen: &Visibility,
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
    let began = Instant::now();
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
        connection.send_query(&format!(
            "SELECT {columns} FROM {} t {behind} ORDER BY {key} LIMIT {}",
            table.alone(),
            settings.chunk_rows
        ))?;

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

            if rows == settings.chunk_rows || rows.is_multiple_of(BATCH_ROWS as u64) || bytes >= BATCH_BYTES_MAX {
                last = Some(cells.iter().skip(settings.read.len()).map(|cell| cell.unwrap_or_default().to_owned()).collect());
                deliver(&mut batch, last.clone(), checksum, std::mem::take(&mut bytes))?;
            }
        }

        if rows < settings.chunk_rows {
            return deliver(&mut batch, None, checksum, bytes);
        }
        if began.elapsed() >= TRANSACTION_MAX && settings.start != Start::Snapshot {
            return Ok(());
        }
    }
}

/// The values of a key as expressions of its columns' types.
pub fn typed(table: &Table, key: &[impl AsRef<str>]) -> String {
    list(key.iter().zip(&table.key).map(|(value, attribute)| format!("{}::{}", literal(value.as_ref()), attribute.cast)))
}

/// The range in which each key lies. Only the server knows the order of its types and collations.
pub fn ranges_of<'t>(connection: &mut Connection, table: &'t Table, keys: &[Vec<&str>]) -> PgResult<Vec<&'t KeyRange>> {
    let ends = list(table.ranges.iter().filter_map(|range| range.through.as_ref()).map(|end| format!("({})", typed(table, end))));
    let values = list(keys.iter().enumerate().map(|(at, key)| format!("({}, {at})", typed(table, key))));
    let of = |name: &str| list((1..=table.key.len()).map(|number| format!("{name}.column{number}")));
    let found = connection.rows(&format!(
        "SELECT (SELECT count(*) FROM (VALUES {ends}) e WHERE ({}) > ({})) FROM (VALUES {values}) k ORDER BY k.column{}",
        of("k"),
        of("e"),
        table.key.len() + 1
    ))?;
    found.iter().map(|[at]| table.ranges.get(parsed::<usize>(at)?).ok_or_else(Fault::protocol)).collect()
}
