//! Reads a job's checkpoint from outside, also while the job runs.

use std::path::Path;

use tiderace_engine::error::{Code, Diagnostic, Diagnostics};
use tiderace_engine::plan::{JobPlan, Planner};
use tiderace_engine::runtime::remote::LocalCopy;
use tiderace_engine::runtime::restore::{StoredCheckpoint, StoredPositions};

use crate::output::console::Console;

/// A running job may remove a checkpoint between two reads.
const ATTEMPTS_MAX: usize = 5;

/// A checkpoint with the positions of its tables.
pub(crate) struct Stored {
    pub copy: LocalCopy,
    pub checkpoint: StoredCheckpoint,
    pub positions: StoredPositions,
}

impl Stored {
    /// Needs only the manifest, and so no other worker's volume.
    pub fn without_positions(console: &Console, location: &Path) -> Result<Self, Diagnostic> {
        let (copy, checkpoint) = open_stored(console, location)?;
        Ok(Self { copy, checkpoint, positions: StoredPositions::default() })
    }

    pub fn open(console: &Console, location: &Path) -> Result<Self, Diagnostic> {
        let mut attempts = 1;
        loop {
            let (copy, checkpoint) = open_stored(console, location)?;
            match StoredPositions::read(&checkpoint) {
                Err(_) if attempts < ATTEMPTS_MAX => attempts += 1,
                positions => return Ok(Self { copy, checkpoint, positions: positions? }),
            }
        }
    }
}

/// Opens a checkpoint directory or a savepoint for reading. The copy must be kept while the checkpoint is read.
pub(crate) fn open_stored(console: &Console, location: &Path) -> Result<(LocalCopy, StoredCheckpoint), Diagnostic> {
    let copy = LocalCopy::open(location, &|text| console.info(text))?;
    let stored = StoredCheckpoint::open(copy.path())?.ok_or_else(|| {
        Diagnostic::new(Code::FileUnreadable, format!("there is no checkpoint in {}", location.display()))
            .hint("give the job's --checkpoint-dir, or a savepoint")
    })?;
    Ok((copy, stored))
}

/// The plan that wrote a checkpoint.
pub(crate) fn plan_of(planner: &Planner, checkpoint: &StoredCheckpoint) -> Result<JobPlan, Diagnostics> {
    // Spans are those of the stored SQL, which isn't shown.
    let plain = |errors: Diagnostics| Diagnostics(errors.0.into_iter().map(|error| Diagnostic { span: None, ..error }).collect());
    planner.plan_stored(checkpoint, None).map(|(plan, _)| plan).map_err(plain)
}
