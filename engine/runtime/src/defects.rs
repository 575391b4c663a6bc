//! Defects of earlier releases, which the simulator puts back to show that it finds them (`docs/contributing/testing.md`).
//!
//! No flag, setting or variable leads here, and builds without debug assertions compile the defects out.

use std::sync::atomic::{AtomicU8, Ordering};

/// A bit for each defect that is switched on.
static ENABLED: AtomicU8 = AtomicU8::new(0);

/// A defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Defect {
    /// A start skips the output of sink nodes that its plan lacks, and deletes it, before it checks the plan against the state.
    PublishesBeforeChecking,
    /// Checkpoints that became due while the last one was being written are all made up.
    MakesUpCheckpoints,
    /// A run starts at the latest clock of its workers, however far ahead that is.
    TrustsEveryClock,
    /// A worker joins with the pieces of all workers in one log entry.
    JoinsWithAllPieces,
    /// A worker takes a copy of another one, however little room its volume has.
    CopiesWithoutRoom,
    /// A worker that a rescale adds needs the volume of its first claim, although that has no state.
    NeedsVolumeWithoutState,
    /// A host refuses its stored roster if two members have the same address there, before it can learn of their new ones.
    TrustsStoredRoster,
    /// A worker with a damaged Raft log fails at every start.
    KeepsDamagedRaftLog,
}

impl Defect {
    /// Switches it on for the rest of the process. Only for tests.
    pub fn enable(self) {
        ENABLED.fetch_or(1 << self as u8, Ordering::Relaxed);
    }

    /// Always false outside the simulator.
    pub fn is_on(self) -> bool {
        cfg!(debug_assertions) && ENABLED.load(Ordering::Relaxed) & (1 << self as u8) != 0
    }
}
