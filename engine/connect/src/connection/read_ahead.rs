//! Reads the chunks of a large table over several connections. Their rows are taken in order, so a position is still one key.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::mpsc::sync_channel;

use super::Cancelled;
use crate::connect::{OptionSpec, OptionType, Options};
use crate::error::{Diagnostic, Result};

/// The name of [`OPTION`].
pub const CONNECTIONS: &str = "scan.snapshot.connections";
/// For the sources that read ahead.
pub const OPTION: OptionSpec = OptionSpec::new(CONNECTIONS, OptionType::Integer)
    .doc("How many connections read a large table's initial load at once, up to 16. Default: one for each core, up to 4.");
const CONNECTIONS_MAX: usize = 16;
const DEFAULT_CONNECTIONS_MAX: usize = 4;

/// A table counts as large after this many chunks.
pub const LARGE_TABLE_CHUNKS: usize = 16;
/// A part ends at this many bytes of input.
pub const PART_BYTES_MAX: usize = 1 << 20;
/// How many parts of a chunk may wait for their turn.
const PARTS_MAX: usize = 4;

/// The value of [`OPTION`].
#[derive(Clone, Copy, Debug)]
pub struct Connections(Option<usize>);

impl Connections {
    /// Fails if it is out of range.
    pub fn read(options: &Options) -> Result<Self> {
        let parse = |text: &str| text.parse().ok().filter(|count| (1..=CONNECTIONS_MAX).contains(count));
        options.parsed(CONNECTIONS, &format!("between 1 and {CONNECTIONS_MAX}"), parse).map(Self)
    }

    /// For a worker with so many cores.
    #[must_use]
    pub fn count(self, cores: usize) -> usize {
        self.0.unwrap_or(cores.clamp(1, DEFAULT_CONNECTIONS_MAX))
    }
}

/// Opens up to `count` further connections, as the server may allow fewer. None unless there are two, as one would gain nothing.
pub fn open_several<C, F: Debug>(count: usize, mut open_one: impl FnMut() -> Result<C, F>) -> Vec<C> {
    let mut connections = Vec::new();
    while connections.len() < count {
        match open_one() {
            Ok(connection) => connections.push(connection),
            Err(cause) => {
                tracing::debug!(?cause, "could open only {} of {count} further connections for a load", connections.len());
                break;
            }
        }
    }

    if connections.len() > 1 { connections } else { Vec::new() }
}

/// Hands on a part of a chunk. It blocks while earlier chunks are taken.
pub type Emit<'a, P> = &'a mut dyn FnMut(P) -> Result<(), Cancelled>;

/// The side of a load that stays on the capture's thread.
pub trait Load {
    /// What tells a connection which rows to read.
    type Chunk: Send;
    /// Some of those rows.
    type Part: Send;
    /// The connector's own.
    type Fault: From<Diagnostic> + Send;

    /// Not called again after `None`.
    fn next_chunk(&mut self) -> Result<Option<Self::Chunk>, Self::Fault>;
    /// Gets the parts of all chunks in their order.
    fn take(&mut self, part: Self::Part) -> Result<(), Self::Fault>;
}

/// Reads each chunk with one of the connections, on a thread of its own. After a failure they may be within a query.
pub fn read_in_order<L: Load, C: Send>(
    load: &mut L,
    connections: &mut [C],
    read: &(impl Fn(&mut C, L::Chunk, Emit<'_, L::Part>) -> Result<(), L::Fault> + Sync),
) -> Result<(), L::Fault> {
    std::thread::scope(|scope| {
        let mut idle = Vec::from_iter(connections);
        let mut running = VecDeque::new();
        let mut has_more = true;
        loop {
            while has_more && let Some(connection) = idle.pop() {
                let Some(chunk) = load.next_chunk()? else {
                    has_more = false;
                    break;
                };

                let (sender, parts) = sync_channel(PARTS_MAX);
                let work = move || {
                    read(connection, chunk, &mut |part| sender.send(part).map_err(|_| Cancelled))?;
                    Ok::<_, L::Fault>(connection)
                };
                let thread = std::thread::Builder::new().name("read-ahead".to_owned()).spawn_scoped(scope, work);
                running.push_back((parts, thread.map_err(Diagnostic::internal)?));
            }

            let Some((parts, thread)) = running.pop_front() else { return Ok(()) };
            parts.iter().try_for_each(|part| load.take(part))?;
            idle.push(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
    })
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::Barrier;

    use super::*;

    /// More than may wait, so that readers block.
    const PARTS: usize = 3 * PARTS_MAX;

    struct Numbers {
        chunks: Range<usize>,
        taken: Vec<usize>,
    }

    impl Load for Numbers {
        type Chunk = usize;
        type Part = usize;
        type Fault = Diagnostic;

        fn next_chunk(&mut self) -> Result<Option<usize>> {
            Ok(self.chunks.next())
        }

        fn take(&mut self, part: usize) -> Result<()> {
            self.taken.push(part);
            Ok(())
        }
    }

    #[test]
    fn chunks_are_read_at_once_and_taken_in_order_up_to_a_failure() {
        for failing in [4, 9] {
            let all_have_begun = Barrier::new(3);
            let read = |(): &mut (), chunk: usize, emit: Emit<'_, usize>| {
                if chunk < 3 {
                    all_have_begun.wait();
                }
                let mut parts = chunk * PARTS..(chunk + 1) * PARTS;
                let is_whole = chunk != failing && parts.try_for_each(emit).is_ok();
                if is_whole { Ok(()) } else { Err(Diagnostic::internal(chunk)) }
            };

            let mut load = Numbers { chunks: 0..9, taken: Vec::new() };
            assert_eq!(read_in_order(&mut load, &mut [(); 3], &read).is_ok(), failing == 9);
            assert_eq!(load.taken, Vec::from_iter(0..failing * PARTS));
        }
    }
}
