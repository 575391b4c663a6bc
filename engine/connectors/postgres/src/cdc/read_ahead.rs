//! Reads a large table over further connections, which share the snapshot of the capture's transaction.

use std::time::Instant;

use tiderace_connect::connection::read_ahead::{Emit, Load, open_several, read_in_order};

use super::batch::Batch;
use super::chunk::{ChunkReader, Key, Part};
use crate::connection::{Connection, literal};
use crate::fault::{Fault, PgResult, Stop};

/// A further connection, and the rows that it has read.
pub struct Helper(Connection, Batch);

/// Opens up to `count` connections that see what the transaction of `own` sees.
pub fn open(own: &mut Connection, reader: &ChunkReader, count: usize, stop: &Stop) -> PgResult<Vec<Helper>> {
    let export = "SELECT pg_export_snapshot(), current_setting('idle_in_transaction_session_timeout')";
    let [snapshot, timeout] = own.rows(export)?.pop().ok_or_else(Fault::protocol)?;

    // A statement that waits for the lock of `own` would keep these waiting, and the server could not see that deadlock.
    let begin = format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT {}; SET LOCAL row_security = off; \
         SET LOCAL idle_in_transaction_session_timeout = {}; LOCK {} IN ACCESS SHARE MODE NOWAIT",
        literal(&snapshot),
        literal(&timeout),
        reader.table.alone()
    );
    let open_one = || {
        let mut connection = Connection::open(&reader.settings.server, stop)?;
        connection.accept_any_bytes()?;
        connection.execute(&begin)?;
        PgResult::Ok(Helper(connection, Batch::new(&reader.settings)?))
    };

    Ok(open_several(count, open_one))
}

/// Reads the chunks `after` a key, but begins none after `end`. `own` finds where each begins.
pub fn read(
    own: &mut Connection,
    helpers: &mut [Helper],
    reader: &ChunkReader,
    after: Option<Key>,
    end: Instant,
    take: impl FnMut(Part) -> PgResult<()>,
) -> PgResult<()> {
    let read_chunk = |Helper(connection, batch): &mut Helper, after: Option<Key>, emit: Emit<'_, Part>| {
        reader.read(connection, batch, after.as_ref(), |part| emit(part).map_err(|_| Fault::Stopped))
    };
    read_in_order(&mut Chunks { own, reader, after, has_begun: false, end, take }, helpers, &read_chunk)
}

struct Chunks<'a, F> {
    own: &'a mut Connection,
    reader: &'a ChunkReader,
    /// The key before the newest chunk.
    after: Option<Key>,
    has_begun: bool,
    end: Instant,
    take: F,
}

impl<F: FnMut(Part) -> PgResult<()>> Load for Chunks<'_, F> {
    type Chunk = Option<Key>;
    type Part = Part;
    type Fault = Fault;

    fn next_chunk(&mut self) -> PgResult<Option<Option<Key>>> {
        if std::mem::replace(&mut self.has_begun, true) {
            if Instant::now() >= self.end {
                return Ok(None);
            }
            let Some(end) = self.reader.end(self.own, self.after.as_ref())? else { return Ok(None) };
            self.after = Some(end);
        }
        Ok(Some(self.after.clone()))
    }

    fn take(&mut self, part: Part) -> PgResult<()> {
        (self.take)(part)
    }
}
