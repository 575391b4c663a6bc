//! What a start finds in a folder, and what it tells all workers in the end.

use serde::{Deserialize, Serialize};
use tiderace_base::error::Diagnostic;
use tiderace_crds::admin::v1::{StartOrder, StartSource, StartedFrom};
use tiderace_planner::plan::Planner;
use tiderace_runtime::runtime::restore::StoredCheckpoint;

use super::StartRecord;

/// What all workers need to start the run that was prepared.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// The folder on each volume; empty in a bucket.
    pub folder: String,
    /// The job record, with its [`StartRecord`].
    pub record: String,
    pub started: StartedFrom,
    pub reopens_finished: bool,
    /// The format of the job's newest checkpoint before this start.
    pub format: Option<u32>,
    /// The workers that own no vnodes.
    pub idle_workers: Vec<usize>,
}

/// The newest checkpoint of a folder.
pub struct Found {
    pub folder: String,
    pub stored: StoredCheckpoint,
    pub start: Option<StartRecord>,
    /// Whether the starting job wrote it, on whatever cores, and apart from options that leave the state valid.
    pub is_same_job: bool,
}

impl Outcome {
    /// The planner with which every worker plans the job.
    pub fn planner(&self, planner: &Planner) -> Result<Planner, Diagnostic> {
        let start = StartRecord::of(&self.record)?.ok_or_else(|| Diagnostic::internal("a prepared start has no record"))?;
        Ok(start.with_rules(planner)?.inherit(&self.record))
    }
}

impl Found {
    /// Whether the order has this checkpoint of its own.
    pub fn is_of(&self, order: &StartOrder) -> bool {
        self.start.as_ref().is_some_and(|start| start.started.order_id == order.id)
    }

    /// The start of a worker whose order is done, and whose state needs no preparation.
    pub fn as_outcome(&self, order: &StartOrder) -> Outcome {
        Outcome {
            folder: self.folder.clone(),
            record: self.stored.record().unwrap_or_default().to_owned(),
            started: self.resumed(order),
            reopens_finished: false,
            format: Some(self.stored.format()),
            idle_workers: self.stored.idle_workers(),
        }
    }

    pub(super) fn resumed(&self, order: &StartOrder) -> StartedFrom {
        let version = self.stored.version();
        let mut started = StartedFrom::new(&order.id, StartSource::Checkpoint, format!("resumed from checkpoint {version}"));
        started.checkpoint = Some(version);

        if let Some(StartRecord { started: first, .. }) = self.start.clone().filter(|_| self.is_of(order)) {
            started.changes = first.changes;
            started.dropped = first.dropped;
            started.pin = first.pin;
            started.advice = first.advice;
            started.is_committed = true;
        }

        started
    }

    pub(super) fn restores(&self) -> Vec<String> {
        self.start.as_ref().map(StartRecord::restores).unwrap_or_default()
    }
}
