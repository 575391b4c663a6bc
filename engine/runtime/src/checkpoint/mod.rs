//! Job checkpoints: after a crash, a job resumes as if nothing had happened.
//!
//! ```text
//! core:   … epoch E ends on all nodes ─▶ cut: the shard's capture begins; positions, watermarks, numbers are noted ─▶ epoch E + 1 …
//!                                              │ blocks, in slices                 │ prepare
//!                                              ▼                                    ▼
//! threads:                            writer of the core's folder              sink's thread: pieces, durable but not visible
//!                                              └───────────────┬────────────────────┘
//!                                                              ▼ all cores and sinks of all workers
//!                      committed in the log ─▶ manifest on every volume ─▶ sinks' pieces are queued ─▶ the next may begin
//! ```
//! The next cut is an interval after the last, or [later](postpone) if that checkpoint is late. A node that has completed that epoch waits
//! until all nodes of its core have; so the core's single cut is the state of all of them at that mark. Rows wait in their lanes meanwhile.
//! (Chandy, Lamport, "Distributed snapshots"; aligned as in Carbone et al., "Lightweight asynchronous snapshots for distributed
//! dataflows".)
//!
//! A core that is done takes a final cut. When all cores have, the manifest records whether all input was read; such a job isn't
//! run again. A job that was stopped resumes from there.
//!
//! ```text
//! DIRECTORY/.lock                 held by the process that uses it
//!           job.json              the unique job name: sinks recognize their unfinished files by it
//!           identity.json         which definition a job with adjustable options began with
//!           run-<number>          the newest run that has used it
//!           plan-<run>.json       the job's SQL without secrets, and what its state means
//!           .start/               scratch: how the next run gets from the newest checkpoint to its own plan and cores
//!           core-0/ …             a local core's tables (storage's checkpoints)
//!           v<version>-core-0.json   other state of the core: positions, watermarks, numbers, the catalog of tables
//!           table-<hash>/         a sink's own files: its outbox
//!           undo/                 what at-least-once sinks have overwritten since the checkpoint
//!           v<version>.json       the manifest
//!           v<version>-shown.json    sinks have published its output, which consumers may now remove
//! ```

mod catalog;
mod columns;
mod coordinator;
mod core;
pub(crate) mod core_state;
mod directory;
pub(crate) mod files;
mod handover;
mod identity;
mod integrity;
mod manifest;
mod mirror;
mod moves;
mod node_state;
mod offline;
mod postpone;
mod prefetched;
mod preloaded;
mod publisher;
mod record;
mod refused;
pub(crate) mod remote;
mod removal;
mod revisions;
pub(crate) mod savepoint;
mod shared_position;
pub(crate) mod staged;
mod start;
mod stored;
mod target;
pub(crate) mod undo;
mod unlocked;
mod warm;

use std::io;

pub(crate) use self::core::{CoreCheckpoints, CoreFolder, Restored, VNODES_MAX, restore_tables, tables_failed};
pub(crate) use catalog::Catalog;
pub(crate) use coordinator::{Coordinator, SinkShare};
pub use directory::find_checkpoint;
pub use directory::positions;
pub(crate) use directory::{Directory, claim_directory, damaged, lock, new_job_id, unusable};
pub(crate) use handover::hand_over;
pub(crate) use identity::definition_hash;
pub use identity::{CheckpointLocation, StoredJob, StoredJobs};
pub use integrity::intact_bytes;
pub use manifest::Found;
pub(crate) use manifest::{CoreNote, NodeNote};
pub(crate) use moves::{CoreMoves, Layout, Moves, PREFIXES, PrefixSet, Share};
pub(crate) use node_state::NodeState;
pub(crate) use prefetched::EarlyCopy;
pub(crate) use preloaded::{Preloaded, expected_bytes};
pub(crate) use refused::{RefusedRows, may_have_dead_letters};
pub(crate) use removal::purge_job;
pub use revisions::remove_finished;
pub(crate) use shared_position::SharedPosition;
pub(crate) use start::{RewriteOrder, Start, StartNode};
pub use stored::StoredCheckpoint;
pub(crate) use stored::Volume;
pub use target::{Scratch, Shape, Target, worker_volume};
pub(crate) use warm::WarmCore;
pub use warm::WarmState;

use crate::error::{Code, Diagnostic};
pub use crate::options::CheckpointOptions;

/// Checkpoints retained per core: the newest committed one, one that is being written, and the previous one.
pub(crate) const KEPT: usize = 3;

/// How many earlier revisions of a job keep their checkpoints ([`CheckpointOptions::for_revision`]): enough for a change and a failed
/// attempt to correct it.
pub const REVISIONS_KEPT: usize = 2;

impl CheckpointOptions {
    /// Returns the options for one revision of a job, in a folder of its own below [`directory`](Self::directory). A changed job
    /// starts from scratch; an unchanged one, or one that is changed back, resumes. Folders of other revisions stay until the job
    /// has a checkpoint of its own; then the newest [`REVISIONS_KEPT`] with a checkpoint are kept.
    pub fn for_revision(self, cores: usize, max_parallelism: u32) -> io::Result<Self> {
        let revision = self.revision(cores, max_parallelism);
        Ok(Self { directory: self.directory.join(revision), ..self })
    }

    fn revision(&self, cores: usize, max_parallelism: u32) -> String {
        revisions::revision(&self.definition, cores, max_parallelism)
    }

    /// Whether [`for_revision`](Self::for_revision) would find the job's checkpoints.
    #[must_use]
    pub fn has_revision(&self, cores: usize, max_parallelism: u32) -> bool {
        self.directory.join(self.revision(cores, max_parallelism)).join(directory::JOB_FILE).is_file()
    }

    /// Whether the newest checkpoint in the directory belongs to a job with this definition. False if it is unreadable.
    #[must_use]
    pub fn is_of_definition(&self) -> bool {
        directory::definition(&self.directory).is_some_and(|found| found == identity::definition_hash(self))
    }
}

pub(crate) fn not_resumable(source: &str) -> Diagnostic {
    let message = format!("source `{source}` cannot resume from a stored position, so the job cannot have checkpoints");
    Diagnostic::new(Code::CheckpointUnsupported, message)
}
