//! Notices that the target of a sink's updates was emptied, has gone back, or was replaced by another of the same name. A job writes a
//! key only when it changes, so the target would lack all other keys for good.

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::connect::JobRun;
use crate::error::{Code, Diagnostic, Result};
use crate::table_files;

/// The option that accepts one loss in a sink's target. Its value names that loss, so a later one stops the job again.
#[doc(hidden)]
pub const ACCEPT_LOSS: &str = "sink.accept-loss";

/// Begins the hint of an error about one target that has lost rows.
#[doc(hidden)]
pub const FILL_AGAIN: &str = "fill it again with `tiderace resync` or a new checkpoint directory";

/// See [`FILL_AGAIN`].
#[doc(hidden)]
#[must_use]
pub fn is_loss_of_rows(error: &Diagnostic) -> bool {
    error.hint.as_ref().is_some_and(|hint| hint.starts_with(FILL_AGAIN))
}

/// What a target's server says of it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[doc(hidden)]
pub struct TargetIdentity {
    /// Changes when the target is created again. Empty if the server has no IDs.
    pub id: String,
    /// Changes when all that the server holds is copied to another. Empty if unknown.
    pub server: String,
    /// Changes when the target is emptied at once, and perhaps when it is rewritten. Empty if the server can't tell.
    #[serde(default)]
    pub storage: String,
    /// How many partitions the keys are spread over; 0 if the server places them.
    pub partitions: i32,
}

#[derive(Debug, Serialize, Deserialize)]
struct TargetRecord {
    name: String,
    identity: TargetIdentity,
    is_written: bool,
    /// See [`KnownTarget::contents`].
    #[serde(default)]
    contents: Value,
}

/// What one worker's volume knows of a target.
#[derive(Debug)]
#[doc(hidden)]
pub struct KnownTarget {
    folder: PathBuf,
    accepted: Option<String>,
    record: Mutex<TargetRecord>,
}

impl KnownTarget {
    /// In the table's folder beside the checkpoints.
    pub const FILE: &str = "target-1.json";

    /// Loads the record of the target `name`, which is now `found`; [`Self::check`] compares them. `accepted` is the value of
    /// [`ACCEPT_LOSS`]. `None` unless the job has checkpoints and updates rows.
    pub fn load(run: &JobRun, name: &str, found: &TargetIdentity, accepted: Option<&str>) -> Result<Option<Self>> {
        let Some(checkpoints) = run.checkpoints.as_ref().filter(|_| run.has_updates()) else { return Ok(None) };
        let mut files = table_files::read_in_revisions(&checkpoints.folder, Self::FILE)?;
        files.extend(table_files::read(&checkpoints.folder, Self::FILE)?);

        let records = files.iter().map(|text| serde_json::from_str::<TargetRecord>(text)).collect::<Result<Vec<_>, _>>();
        let own = records.map_err(|error| table_files::damaged(&checkpoints.folder, Self::FILE, &error))?;
        let is_here =
            |old: &TargetRecord| old.identity.id == found.id || !found.server.is_empty() && old.identity.server == found.server;

        let mut earlier = own.into_iter().find(|old| old.name == name);
        if earlier.is_none() {
            let others = table_files::read_in_other_tables(&checkpoints.folder, Self::FILE)?;
            earlier =
                others.iter().filter_map(|text| serde_json::from_str(text).ok()).filter(is_here).find(|old| old.name == name);
        }

        // A job without state writes all its rows again.
        let earlier = earlier.filter(|old| checkpoints.version > 0 || old.identity.id == found.id);
        let new = || TargetRecord { name: name.to_owned(), identity: found.clone(), is_written: false, contents: Value::Null };
        let mut record = earlier.filter(|_| !run.is_resync()).unwrap_or_else(new);
        if checkpoints.version == 0 {
            record.contents = Value::Null;
        }

        let this = Self { folder: checkpoints.folder.clone(), accepted: accepted.map(str::to_owned), record: record.into() };
        this.store(&this.record())?;
        Ok(Some(this))
    }

    /// Fails with TR-3274 if `found` has replaced the target that the job has written to. One that has moved to another server
    /// with its rows is accepted.
    pub fn check<E: From<Diagnostic>>(
        &self,
        found: &TargetIdentity,
        has_rows: impl FnOnce() -> Result<bool, E>,
    ) -> Result<(), E> {
        let mut record = self.record();
        let name = &record.name;
        let known = &record.identity;
        let is_other_server = !found.server.is_empty() && found.server != known.server;
        if found.id == known.id || found.id.is_empty() {
            if found.storage != known.storage {
                if record.is_written && !known.storage.is_empty() && !has_rows()? {
                    self.accept(&found.storage, format!("{name} was truncated, so it lacks the rows that the job has written"))?;
                }
            } else if !is_other_server {
                return Ok(());
            }

            record.identity.storage.clone_from(&found.storage);
            if is_other_server {
                record.identity.server.clone_from(&found.server);
                record.contents = Value::Null;
            }
            return Ok(self.store(&record)?);
        }

        let is_moved = known.id.is_empty() || is_other_server && !known.server.is_empty() && has_rows()?;
        if record.is_written && !is_moved {
            self.accept(
                &found.id,
                format!("{name} was deleted and created again, so it may lack the rows that the job has written"),
            )?;
        }

        let partitions = if is_moved { known.partitions.min(found.partitions) } else { found.partitions };
        record.identity = TargetIdentity { partitions, ..found.clone() };
        record.contents = Value::Null;
        Ok(self.store(&record)?)
    }

    /// What the sink has noted of the target's contents. It is forgotten when the target is replaced or moves to another server.
    #[must_use]
    pub fn contents<T: DeserializeOwned + Default>(&self) -> T {
        T::deserialize(&self.record().contents).unwrap_or_default()
    }

    /// Stores [`Self::contents`] if they have changed.
    pub fn note_contents(&self, contents: &impl Serialize) -> Result<()> {
        let mut record = self.record();
        let new = serde_json::to_value(contents).map_err(Diagnostic::internal)?;
        if std::mem::replace(&mut record.contents, new) == record.contents { Ok(()) } else { self.store(&record) }
    }

    /// Fails with TR-3274 if the job has written to the target, unless the user has accepted the loss `id`.
    pub fn report_loss(&self, id: &str, evidence: &str) -> Result<()> {
        let record = self.record();
        if record.is_written { self.accept(id, format!("{} has lost records: {evidence}", record.name)) } else { Ok(()) }
    }

    /// Call it before rows are written.
    pub fn note_write(&self) -> Result<()> {
        let mut record = self.record();
        if std::mem::replace(&mut record.is_written, true) { Ok(()) } else { self.store(&record) }
    }

    /// How many partitions the target had at the job's first start.
    #[must_use]
    pub fn partitions(&self) -> i32 {
        self.record().identity.partitions
    }

    /// Fails with `message` unless the user has accepted the loss `id`.
    fn accept(&self, id: &str, message: String) -> Result<()> {
        if self.accepted.as_deref() == Some(id) {
            tracing::warn!(code = %Code::CommitMismatch, "{message}");
            return Ok(());
        }
        let hint = format!("{FILL_AGAIN}; if it has those rows, or to go on without them, set '{ACCEPT_LOSS}' = '{id}'");
        Err(Diagnostic::new(Code::CommitMismatch, message).hint(hint))
    }

    fn record(&self) -> MutexGuard<'_, TargetRecord> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn store(&self, record: &TargetRecord) -> Result<()> {
        let text = serde_json::to_string(record).map_err(|error| Diagnostic::internal(error.to_string()))?;
        table_files::write(&self.folder, Self::FILE, &text)
    }
}
