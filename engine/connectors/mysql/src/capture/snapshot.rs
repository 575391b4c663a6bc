//! Reads the tables in chunks, in the order of their primary keys, through a series of read views.

use std::time::{Duration, Instant};

use super::log::{self, CatchUp};
use super::{Capture, Table};
use crate::binlog::end_of_log;
use crate::catalog::Variables;
use crate::client::{Attempt, Connection, Fault};
use crate::offset::Progress;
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
    connection.begin_query(&table.description.select(&table.settings, last, rows_max))?;

    let mut row = Row::default();
    let mut rows = 0;
    let mut bytes = 0;
    let forms = table.description.forms.clone();
    while let Some(mut cells) = connection.next_row()? {
        if bytes >= bytes_max {
            continue;
        }

        row.reset(forms.len());
        for at in 0..forms.len() {
            if let Some(cell) = cells.cell().ok_or(Fault::Malformed("row"))? {
                row.cells[at] = Some(row.bytes.len()..row.bytes.len() + cell.len());
                row.bytes.extend_from_slice(cell);
            }
        }

        rows += 1;
        bytes += row.size();
        if table.recent.is_empty() || !table.recent.contains_key(&table.description.key_of(&row)) {
            table.batches.push(&row, &forms, 1, 0)?;
        }
    }

    connection.execute(UNLOCK)?;
    if rows < rows_max && bytes < bytes_max {
        table.complete();
    } else {
        table.offset_mut().progress = Progress::Through(table.description.key_of(&row));
    }
    table.emit_recent(connection)?;
    Ok((if bytes < bytes_max { 2 * rows } else { rows }, bytes))
}
