//! A read view of a snapshot: how long it is used, and when its rows are delivered.

use std::time::{Duration, Instant};

use super::Capture;
use crate::client::{Attempt, Connection};

/// Frees a table's metadata lock, for which DDL would wait.
pub const UNLOCK: &str = "ROLLBACK TO SAVEPOINT unlocked";
const CHUNK_BYTES_MAX: usize = 16 << 20;
/// A delivery wakes the reader of each table, so with many tables it has several chunks.
const READERS_PER_CHUNK: usize = 8;

/// Gives the connection a new read view.
pub fn begin(connection: &mut Connection) -> Attempt<()> {
    connection.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")?;
    connection.execute("SAVEPOINT unlocked")
}

pub struct View {
    since: Instant,
    age_max: Duration,
    /// Of one chunk.
    pub bytes_max: usize,
    /// Since the last delivery.
    chunks: usize,
}

impl View {
    pub fn new(capture: &Capture, age_max: Duration) -> Self {
        Self { since: Instant::now(), age_max, bytes_max: capture.bytes_max.min(CHUNK_BYTES_MAX), chunks: 0 }
    }

    pub fn is_over(&self) -> bool {
        self.since.elapsed() >= self.age_max
    }

    /// Delivers if that is due.
    pub fn end_chunk(&mut self, capture: &mut Capture) -> Attempt<()> {
        self.chunks += 1;
        let is_due = self.chunks * READERS_PER_CHUNK >= capture.tables.len() || capture.bytes >= self.bytes_max / 2;
        if is_due { self.deliver(capture) } else { Ok(()) }
    }

    pub fn deliver(&mut self, capture: &mut Capture) -> Attempt<()> {
        if std::mem::take(&mut self.chunks) > 0 { capture.deliver() } else { Ok(()) }
    }
}
