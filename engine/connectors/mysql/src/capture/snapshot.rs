//! Reads the tables in chunks, in the order of their keys, through a series of read views.

use std::time::{Duration, Instant};

use super::log::{self, CatchUp};
use super::{Capture, Table};
use crate::binlog::end_of_log;
use crate::catalog::{Description, Variables, quoted_name};
use crate::client::{Attempt, Connection, Cursor, Fault};
use crate::offset::{Key, Progress};
use crate::options::Start;
use crate::rows::Row;

/// How long one read view is used. The server keeps old row versions for that long, and its log has to cover it.
const VIEW_AGE_MAX: Duration = Duration::from_secs(60);
/// Chunks begin at this size and double, as the rows' size is unknown.
const FIRST_CHUNK_ROWS: usize = 128;
const CHUNK_BYTES_MAX: usize = 16 << 20;
/// A delivery wakes the reader of each table, so with many tables it has several chunks.
const READERS_PER_CHUNK: usize = 8;
/// Frees a table's metadata lock, for which DDL would wait.
const UNLOCK: &str = "ROLLBACK TO SAVEPOINT unlocked";

pub fn read(capture: &mut Capture, connection: &mut Connection, variables: &Variables) -> Attempt<()> {
    let is_bounded = capture.settings.start == Start::Snapshot;
    while capture.tables.iter().any(|table| !table.offset.is_complete()) {
        if open_view(capture, connection, variables)? {
            let since = Instant::now();
            let bytes_max = capture.bytes_max.min(CHUNK_BYTES_MAX);
            let mut chunks = 0;
            for at in 0..capture.tables.len() {
                let mut rows = FIRST_CHUNK_ROWS;
                while !capture.tables[at].offset.is_complete() && (is_bounded || since.elapsed() < VIEW_AGE_MAX) {
                    let bytes;
                    (rows, bytes) = read_chunk(&mut capture.tables[at], connection, rows, bytes_max)?;
                    capture.bytes += bytes;
                    chunks += 1;
                    if chunks * READERS_PER_CHUNK >= capture.tables.len() || capture.bytes >= bytes_max / 2 {
                        capture.deliver()?;
                        chunks = 0;
                    }
                }
            }

            if chunks > 0 {
                capture.deliver()?;
            }
        }

        connection.execute("COMMIT")?;
    }

    Ok(())
}

/// Opens a read view, and brings the delivered rows to a position that includes all that it sees. `false`: too much has changed
/// meanwhile, and another view is needed.
fn open_view(capture: &mut Capture, connection: &mut Connection, variables: &Variables) -> Attempt<bool> {
    let has_log = capture.settings.start != Start::Snapshot;
    let visible = has_log.then(|| capture.await_position(connection, variables)).transpose()?;
    connection.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")?;
    connection.execute("SAVEPOINT unlocked")?;
    let end = has_log.then(|| end_of_log(connection, capture.tables.iter().map(|table| &*table.settings))).transpose()?;

    for table in &mut capture.tables {
        table.recent.clear();
        table.describe(connection, variables)?;
    }
    connection.execute(UNLOCK)?;

    let Some((visible, end)) = visible.zip(end) else { return Ok(true) };
    let log = capture.connect_again(variables)?;
    let mut catch_up = CatchUp::new(connection, visible, end);
    log::follow(capture, log, variables, Some(&mut catch_up))?;
    Ok(!catch_up.has_overflowed(capture))
}

/// Returns the number of rows for the next chunk, and the size of this one.
fn read_chunk(table: &mut Table, connection: &mut Connection, rows_max: usize, bytes_max: usize) -> Attempt<(usize, usize)> {
    let rows_max = rows_max.min(table.settings.chunk_rows);
    let last = if let Progress::Through(key) = &table.offset.progress { Some(key) } else { None };
    let order = &table.description.order;
    let cells = table.description.cells();
    let name = quoted_name(&table.settings);
    let end = if order.needs_sort {
        read_key(&table.description, connection, &order.select_end(&cells, &name, last, rows_max))?
    } else {
        None
    };
    connection.begin_query(&order.select(&cells, &name, last, end.as_ref(), rows_max))?;

    let mut row = Row::default();
    let mut rows = 0;
    let mut bytes = 0;
    let forms = table.description.forms.clone();
    while let Some(cells) = connection.next_row()? {
        if bytes >= bytes_max {
            continue;
        }

        read_row(cells, forms.len(), &mut row)?;
        rows += 1;
        bytes += row.size();
        if table.recent.is_empty() || !table.recent.contains_key(&table.description.order.key_of(&row)) {
            table.batches.push(&row, &forms, 1, 0)?;
        }
    }

    connection.execute(UNLOCK)?;
    if rows == 0 && end.is_some() {
        return Err(Fault::Malformed("order of keys"));
    }

    if rows < rows_max && bytes < bytes_max && end.is_none() {
        table.complete();
    } else {
        table.offset_mut().progress = Progress::Through(table.description.order.key_of(&row));
    }
    table.emit_recent(connection)?;
    Ok((if bytes < bytes_max { 2 * rows } else { rows }, bytes))
}

/// The key of a query's only row.
fn read_key(description: &Description, connection: &mut Connection, query: &str) -> Attempt<Option<Key>> {
    connection.begin_query(query)?;
    let mut row = Row::default();
    let mut key = None;
    while let Some(cells) = connection.next_row()? {
        read_row(cells, description.forms.len(), &mut row)?;
        key = Some(description.order.key_of(&row));
    }
    Ok(key)
}

fn read_row(mut cells: Cursor<'_>, count: usize, row: &mut Row) -> Attempt<()> {
    row.reset(count);
    for at in 0..count {
        if let Some(cell) = cells.cell().ok_or(Fault::Malformed("row"))? {
            row.cells[at] = Some(row.bytes.len()..row.bytes.len() + cell.len());
            row.bytes.extend_from_slice(cell);
        }
    }
    Ok(())
}
