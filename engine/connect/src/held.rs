//! Output that a sink [holds back](crate::connect::TwoPhaseCommit::holds_back) until its sources are consistent.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::error::{Code, Diagnostic, Result};

/// The option with which a sink publishes every checkpoint instead.
#[doc(hidden)]
pub const PARTIAL_COMMITS: &str = "sink.allow-partial-commits";
/// Each checkpoint lists all held pieces.
const PIECES_MAX: usize = 100_000;

/// The pieces that wait for a consistent checkpoint. They must survive the removal of uncommitted output.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct HeldPieces(Mutex<Vec<String>>);

impl HeldPieces {
    /// Replaces the held pieces of the sink with this name.
    pub fn hold(&self, sink: &str, pieces: &[String]) -> Result<()> {
        if pieces.len() > PIECES_MAX {
            let message = format!("more than {PIECES_MAX} output files are waiting for a snapshot or transaction to end");
            let hint = format!("set '{PARTIAL_COMMITS}' = 'true' to write them now; the job keeps its checkpoint");
            return Err(Diagnostic::new(Code::CheckpointFailed, message).hint(hint));
        }

        if std::mem::replace(&mut *self.lock(), pieces.to_vec()).is_empty() && !pieces.is_empty() {
            tracing::info!(sink, "holding rows back until the source's snapshot or transaction is complete");
        }

        Ok(())
    }

    /// Call when the pieces are committed.
    pub fn release(&self) {
        self.lock().clear();
    }

    /// Call when these pieces are committed. A table that is held back alone commits none.
    pub fn release_with(&self, pieces: &[String]) {
        if !pieces.is_empty() {
            self.release();
        }
    }

    /// The held pieces.
    #[must_use]
    pub fn pieces(&self) -> Vec<String> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
