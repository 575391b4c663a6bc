//! Reads the tables in chunks, in the order of their keys, through a series of read views.

use std::time::{Duration, Instant};

use tiderace_connect::connection::read_ahead::LARGE_TABLE_CHUNKS;

use super::log::{self, CatchUp};
use super::view::{self, UNLOCK, View};
use super::{Capture, Table, read_ahead};
use crate::binlog::end_of_log;
use crate::catalog::{Description, Variables, quoted_name};
use crate::client::{Attempt, Connection, Fault};
use crate::offset::{Key, Progress};
use crate::options::Start;
use crate::rows::Row;

/// How long one read view is used. The server keeps old row versions for that long, and its log has to cover it.
const VIEW_AGE_MAX: Duration = Duration::from_secs(60);
/// The other tables of a copy get their changes between two views. So there a view lasts only so many times as long as it took to
/// open, or else the least time.
const VIEW_AGE_FACTOR: u32 = 8;
const VIEW_AGE_MIN: Duration = Duration::from_secs(1);
/// How often a table without a key waits for a view that is opened while nobody writes it.
const SKIPPED_VIEWS_MAX: u32 = 10;
/// Chunks begin at this size and double, as the rows' size is unknown.
const FIRST_CHUNK_ROWS: usize = 128;
/// The server is idle between two chunks, so by default those of a single connection grow up to this.
const GROWN_CHUNK_ROWS: usize = 1 << 16;

/// The further connections that read large tables.
struct Helpers {
    connections: Vec<Connection>,
    /// They are opened once, for the view after the one that has met a large table.
    may_open: bool,
    are_wanted: bool,
}

pub fn read(capture: &mut Capture, connection: &mut Connection, variables: &Variables) -> Attempt<()> {
    // They may be why the last attempt has failed, as when the user has few connections.
    let mut helpers = Helpers { connections: Vec::new(), may_open: capture.failures == 0, are_wanted: false };
    while capture.tables.iter().any(Table::needs_snapshot) {
        if std::mem::take(&mut helpers.are_wanted) {
            helpers.may_open = false;
            helpers.connections = read_ahead::open(capture, variables);
        }

        let began = Instant::now();
        if open_view(capture, connection, &mut helpers.connections, variables)? {
            let is_copy = capture.tables.len() > 1 && capture.tables.iter().any(|table| table.tracker.is_some());
            let age_max = match capture.settings.start {
                Start::Snapshot => Duration::MAX,
                _ if is_copy => (began.elapsed() * VIEW_AGE_FACTOR).clamp(VIEW_AGE_MIN, VIEW_AGE_MAX),
                _ => VIEW_AGE_MAX,
            };
            read_in_view(capture, connection, &mut helpers, age_max)?;
        }

        connection.execute("COMMIT")?;
        helpers.connections.iter_mut().try_for_each(|helper| helper.execute("COMMIT"))?;
    }

    Ok(())
}

fn read_in_view(capture: &mut Capture, connection: &mut Connection, helpers: &mut Helpers, age_max: Duration) -> Attempt<()> {
    let mut view = View::new(capture, age_max);

    // A small table of a copy doesn't wait for the end of a large one.
    let mut order = Vec::from_iter(0..capture.tables.len());
    order.sort_by_key(|at| capture.tables[*at].tracker.is_some() && capture.tables[*at].offset.progress != Progress::NotStarted);

    for at in order {
        let mut rows = FIRST_CHUNK_ROWS;
        // A table is large if an earlier view has not finished it.
        let mut chunks = if capture.tables[at].offset.progress == Progress::NotStarted { 0 } else { LARGE_TABLE_CHUNKS };
        while capture.tables[at].needs_snapshot() && !view.is_over() {
            let table = &mut capture.tables[at];
            let connections = read_ahead::connections_for(table, capture.cores);
            let is_shared = chunks >= LARGE_TABLE_CHUNKS && connections > 1;
            if is_shared && helpers.may_open {
                helpers.are_wanted = true;
                return view.deliver(capture);
            } else if is_shared && !helpers.connections.is_empty() {
                read_ahead::read(capture, at, &mut view, connection, &mut helpers.connections)?;
                break;
            } else if !table.settings.is_keyless_copy() {
                let bytes;
                (rows, bytes) = read_chunk(table, connection, rows.min(chunk_rows_max(table, connections)), view.bytes_max)?;
                capture.bytes += bytes;
            } else if table.has_recent_rows && table.skipped_views < SKIPPED_VIEWS_MAX {
                table.skipped_views += 1;
                break;
            } else {
                read_without_key(capture, at, connection, view.bytes_max)?;
            }

            chunks += 1;
            view.end_chunk(capture)?;
        }
    }

    view.deliver(capture)
}

fn chunk_rows_max(table: &Table, connections: usize) -> usize {
    let may_grow = connections == 1 && table.settings.has_default_chunks && !table.description.order.needs_sort;
    if may_grow { GROWN_CHUNK_ROWS } else { table.settings.chunk_rows }
}

/// Reads a whole table in one query, as nothing tells where a chunk would end.
fn read_without_key(capture: &mut Capture, at: usize, connection: &mut Connection, bytes_max: usize) -> Attempt<()> {
    let table = &mut capture.tables[at];
    if table.has_recent_rows {
        table.mark_stale("has no key, and was written when its load began");
    }
    table.offset_mut().progress = Progress::Through(Key::new());

    // The query must outlast any back-pressure.
    connection.execute("SET SESSION net_write_timeout = 31536000")?;
    connection.begin_query(&format!("SELECT {} FROM {}", table.description.cells(), quoted_name(&table.settings)))?;

    let forms = table.description.forms.clone();
    let mut row = Row::default();
    while let Some(cells) = connection.next_row()? {
        row.read(cells, forms.len())?;
        capture.tables[at].batches.push(&row, &forms, 1, 0)?;
        capture.bytes += row.size();
        if capture.bytes >= bytes_max / 2 {
            capture.deliver()?;
        }
    }

    connection.execute(UNLOCK)?;
    capture.tables[at].complete();
    Ok(())
}

/// Opens a read view, and brings the delivered rows to a position that includes all that it sees. `false`: too much has changed
/// meanwhile, and another view is needed.
fn open_view(
    capture: &mut Capture,
    connection: &mut Connection,
    helpers: &mut [Connection],
    variables: &Variables,
) -> Attempt<bool> {
    let has_log = capture.settings.start != Start::Snapshot;
    let visible = has_log.then(|| capture.await_position(connection, variables)).transpose()?;
    view::begin(connection)?;
    helpers.iter_mut().try_for_each(view::begin)?;
    let end = has_log.then(|| end_of_log(connection, capture.tables.iter().map(|table| &*table.settings))).transpose()?;

    for table in &mut capture.tables {
        table.recent.clear();
        table.has_recent_rows = false;
        if table.needs_snapshot() || !table.is_described {
            table.describe(connection, variables)?;
        }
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

        row.read(cells, forms.len())?;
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
        row.read(cells, description.forms.len())?;
        key = Some(description.order.key_of(&row));
    }
    Ok(key)
}
