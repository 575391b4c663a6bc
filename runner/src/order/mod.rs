//! Prepares the state of a job in pods, as the operator's start order says. See `docs/design/restore.md`.

pub mod changes;
mod newest_snapshot;
mod outcome;
mod owner;
mod prepare;
mod record;
mod starting;

use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use tiderace_base::error::Result;

pub use self::outcome::{Found, Outcome};
pub use self::record::{StartRecord, rank};
pub use self::starting::Starting;
pub use crate::choice::Move;

/// How worker 0 reaches the checkpoints of all workers.
pub trait Volumes {
    /// The folders that have a manifest on any worker's volume, with their ranks, the newest first. Not called for a bucket.
    fn folders(&self) -> Result<Vec<(i64, String)>>;

    /// Collects the manifests and notes in a folder. A bucket has only one, where these are downloaded already.
    fn gather(&self, folder: &str) -> Result<Box<dyn Gathered + '_>>;

    /// Repeats `poll` until it is true; fails if the worker is asked to stop first.
    fn wait_for(&self, what: &str, poll: &mut dyn FnMut() -> Result<bool>) -> Result<()>;

    /// Fetches a savepoint, at least without its tables, and returns its folder.
    fn savepoint(&self, uri: &str) -> Result<PathBuf>;

    /// Adds the tables to that savepoint.
    fn fetch_savepoint_tables(&self) -> Result<()> {
        Ok(())
    }
}

/// One folder of all workers.
pub trait Gathered {
    fn directory(&self) -> &Path;

    /// Fails if a volume lacks its part of the newest checkpoint.
    fn check_whole(&self) -> Result<()>;

    /// Copies the tables of the newest checkpoint.
    fn fetch_state(&self) -> Result<()>;

    /// The first and the last worker that hand their vnodes out by themselves.
    fn exporters(&self) -> Option<(usize, usize)>;

    /// Copies the unpublished output of the workers that go.
    fn fetch_outboxes(&self) -> Result<()>;

    /// Pins the newest checkpoint, in place of another pin of that name. Returns false if there is no checkpoint.
    fn pin(&self, name: &str) -> Result<bool>;
}

/// 16 hexadecimal digits that depend on all of `parts`.
pub fn hash_of(parts: &[&str]) -> String {
    let digest = parts.iter().fold(Sha256::new(), |hash, part| hash.chain_update(part).chain_update([0])).finalize();
    digest[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}
