//! Reads a large table over further connections.
//!
//! Each has a read view of its own, opened with the capture's. Two views differ only in recent changes, which replace what either finds.

use std::collections::HashSet;
use std::sync::Arc;

use tiderace_connect::connect::SourceBatch;
use tiderace_connect::connect::copy::ReplacedCount;
use tiderace_connect::connection::read_ahead::{Emit, Load, PART_BYTES_MAX, open_several, read_in_order};

use super::view::{UNLOCK, View};
use super::{Capture, Table};
use crate::catalog::{Variables, quoted_name};
use crate::client::{Attempt, Connection, Fault};
use crate::key::Order;
use crate::offset::{Key, Progress};
use crate::options::{Settings, Start};
use crate::rows::{Batches, Form, Row};

/// How many connections may read a table at once.
pub fn connections_for(table: &Table, cores: usize) -> usize {
    // Only the log makes several views agree.
    let can_share = table.settings.start != Start::Snapshot && !table.settings.is_keyless_copy();
    if can_share && !table.description.order.needs_sort { table.settings.connections.count(cores) } else { 1 }
}

/// Opens as many connections as a table may use.
pub fn open(capture: &mut Capture, variables: &Variables) -> Vec<Connection> {
    let unread = capture.tables.iter().filter(|table| table.needs_snapshot());
    let count = unread.map(|table| connections_for(table, capture.cores)).max().unwrap_or(0);

    // One may queue behind DDL that waits for another, which waits for its turn. The server can't see that deadlock.
    open_several(count, || {
        let mut connection = capture.connect_again(variables)?;
        connection.execute("SET lock_wait_timeout = 1").map(|()| connection)
    })
}

/// Reads table `at` until it or the view ends. `own` finds where each chunk ends.
pub fn read(capture: &mut Capture, at: usize, view: &mut View, own: &mut Connection, helpers: &mut [Connection]) -> Attempt<()> {
    let table = &capture.tables[at];
    let count = connections_for(table, capture.cores).min(helpers.len());
    let reader = ChunkReader {
        settings: table.settings.clone(),
        order: table.description.order.clone(),
        cells: table.description.cells(),
        forms: table.description.forms.clone(),
        has_server_charsets: table.batches.has_server_charsets,
        recent: table.recent.keys().cloned().collect(),
    };

    let next = table.offset.progress.clone();
    let read_chunk = |connection: &mut Connection, chunk: Chunk, emit: Emit<'_, Part>| reader.read(connection, &chunk, emit);
    read_in_order(&mut Chunks { capture, at, view, own, next }, &mut helpers[..count], &read_chunk)
}

/// `None` is an end of the table.
struct Chunk {
    after: Option<Key>,
    through: Option<Key>,
}

struct Part {
    batches: Vec<SourceBatch>,
    replaced: ReplacedCount,
    /// `None` at the end of the table.
    through: Option<Key>,
    bytes: usize,
}

/// What the threads know of the table.
struct ChunkReader {
    settings: Arc<Settings>,
    order: Order,
    cells: String,
    forms: Arc<[Form]>,
    has_server_charsets: bool,
    /// The keys whose rows come from the log.
    recent: HashSet<Key>,
}

impl ChunkReader {
    fn read(&self, connection: &mut Connection, chunk: &Chunk, emit: Emit<'_, Part>) -> Attempt<()> {
        let Self { settings, order, cells, forms, recent, .. } = self;
        let mut batches = Batches::new(settings)?;
        batches.has_server_charsets = self.has_server_charsets;
        let mut emit = |batches: &mut Batches, through: Option<Key>, bytes: usize| {
            let part = Part { batches: batches.take()?, replaced: std::mem::take(&mut batches.replaced), through, bytes };
            Attempt::Ok(emit(part)?)
        };

        // This view may have more rows there than the one that has chosen the end.
        let name = quoted_name(settings);
        connection.begin_query(&order.select(cells, &name, chunk.after.as_ref(), chunk.through.as_ref(), usize::MAX))?;

        let mut row = Row::default();
        let mut bytes = 0;
        while let Some(cells) = connection.next_row()? {
            row.read(cells, forms.len())?;
            bytes += row.size();
            if recent.is_empty() || !recent.contains(&order.key_of(&row)) {
                batches.push(&row, forms, 1, 0)?;
            }
            if bytes >= PART_BYTES_MAX {
                emit(&mut batches, Some(order.key_of(&row)), std::mem::take(&mut bytes))?;
            }
        }

        connection.execute(UNLOCK)?;
        emit(&mut batches, chunk.through.clone(), bytes)
    }
}

struct Chunks<'a> {
    capture: &'a mut Capture,
    at: usize,
    view: &'a mut View,
    own: &'a mut Connection,
    /// Where the next chunk begins.
    next: Progress,
}

impl Load for Chunks<'_> {
    type Chunk = Chunk;
    type Part = Part;
    type Fault = Fault;

    fn next_chunk(&mut self) -> Attempt<Option<Chunk>> {
        let after = match std::mem::replace(&mut self.next, Progress::Complete) {
            Progress::Complete => return Ok(None),
            _ if self.view.is_over() => return Ok(None),
            Progress::NotStarted => None,
            Progress::Through(key) => Some(key),
        };

        let Table { settings, description, .. } = &self.capture.tables[self.at];
        let through = description.order.find_end(self.own, &quoted_name(settings), after.as_ref(), settings.chunk_rows)?;
        self.own.execute(UNLOCK)?;
        self.next = through.clone().map_or(Progress::Complete, Progress::Through);
        Ok(Some(Chunk { after, through }))
    }

    fn take(&mut self, part: Part) -> Attempt<()> {
        let table = &mut self.capture.tables[self.at];
        table.batches.append(part.batches)?;
        table.batches.replaced.append(part.replaced);
        match part.through {
            Some(key) => table.offset_mut().progress = Progress::Through(key),
            None => table.complete(),
        }
        table.emit_recent(self.own)?;

        self.capture.bytes += part.bytes;
        self.view.end_chunk(self.capture)
    }
}
