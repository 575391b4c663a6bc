//! What worker 0's volume knows of the table: which one it is, and the job's last commit to it.

use std::path;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::exactly_once::{self, History, Record, Refusal, Stage, Verdict};
use tiderace_connect::connect::{ACCEPT_LOSS, FILL_AGAIN, RunCheckpoints};
use tiderace_connect::table_files;

use super::declared::Declared;
use crate::table::Snapshot;

/// In [`RunCheckpoints::folder`].
const FILE: &str = "lake-table.json";
/// With this property Delta forgets the marker of a job that is idle.
const MARKER_RETENTION: &str = "delta.setTransactionRetentionDuration";

/// A missing marker doesn't show that the table is another one, as there may have been no rows.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TableRecord {
    job: String,
    target: String,
    pub table_id: String,
    /// The sink that has written it; `None` in older records.
    #[serde(default)]
    pub sink: Option<String>,
    /// The last checkpoint whose commit the table has confirmed.
    #[serde(default)]
    confirmed: AtomicU64,
    #[serde(skip)]
    location: String,
}

impl TableRecord {
    /// `None` if the job has not written this target yet.
    pub fn load(declared: &Declared, checkpoints: &RunCheckpoints) -> Result<Option<Self>> {
        let location = location(checkpoints)?;
        let Some(content) = declared.table.store().get_if_exists(&location)? else { return Ok(None) };
        let record: Self = serde_json::from_slice(&content).map_err(|error| {
            Diagnostic::new(Code::CheckpointDamaged, format!("cannot read '{location}': {error}"))
                .hint("remove the file, if the table is still the one that the job has written")
        })?;
        Ok((record.job == checkpoints.job && record.target == declared.table.name()).then_some(Self { location, ..record }))
    }

    /// The record that the sink had under an earlier name.
    pub fn before_rename(declared: &Declared, checkpoints: &RunCheckpoints) -> Result<Option<Self>> {
        let others = table_files::read_in_other_tables(&checkpoints.folder, FILE)?;
        let location = location(checkpoints)?;
        let mut records = others.iter().filter_map(|text| serde_json::from_str::<Self>(text).ok());
        let record = records.find(|record| record.job == checkpoints.job && record.target == declared.table.name());
        Ok(record.map(|record| Self { location, ..record }))
    }

    pub fn create(declared: &Declared, checkpoints: &RunCheckpoints, snapshot: &dyn Snapshot) -> Result<Self> {
        let job = checkpoints.job.clone();
        let target = declared.table.name();
        let table_id = snapshot.table_id().to_owned();
        let sink = Some(declared.name.clone());
        let record = Self { job, target, table_id, sink, confirmed: AtomicU64::new(0), location: location(checkpoints)? };
        record.confirm(declared, 0).map(|()| record)
    }

    /// The table has the rows of checkpoint `version`.
    pub fn confirm(&self, declared: &Declared, version: u64) -> Result<()> {
        self.confirmed.store(version, Ordering::Relaxed);
        let content = serde_json::to_vec(self).map_err(|error| Diagnostic::internal(error.to_string()))?;
        declared.table.store().put(&self.location, &content.into())
    }
}

/// The verdict on checkpoint `version` of a job that may have committed up to `newest`. A table loses commits when another writer
/// replaces one, or its metadata is restored.
pub(super) fn decide(
    declared: &Declared,
    known: Option<&TableRecord>,
    snapshot: &dyn Snapshot,
    marker: Option<u64>,
    [version, newest]: [u64; 2],
) -> Result<Verdict> {
    let may_be_forgotten = marker.is_none() && snapshot.property(MARKER_RETENTION).is_some();
    let known = known.filter(|_| !may_be_forgotten);
    let sent = known.map_or(0, |known| known.confirmed.load(Ordering::Relaxed));
    let history = History { sent, newest, stage: Stage::Unclaimed };

    let refusal = match exactly_once::decide(marker.map(Record::at), history, version) {
        Ok(verdict) => return Ok(verdict),
        Err(refusal) => refusal,
    };
    let error = refusal.diagnose(Code::CommitMismatch, declared.table.name());
    let (Refusal::LostCommit { .. }, Some(known)) = (refusal, known) else {
        return Err(error.hint(
            "run the job once, from its newest checkpoint; or start from a savepoint with `--rewind`, which writes the later rows \
             again",
        ));
    };

    if declared.options.accepted_loss != Some(sent) {
        return Err(error.hint(format!(
            "{FILL_AGAIN}; or restore the table's newest version; to go on without those rows, set '{ACCEPT_LOSS}' = '{sent}'"
        )));
    }

    tracing::warn!(sink = declared.name, code = %error.code, "{}", error.message);
    known.confirm(declared, marker.unwrap_or(0))?;
    decide(declared, Some(known), snapshot, marker, [version, newest])
}

fn location(checkpoints: &RunCheckpoints) -> Result<String> {
    let file = path::absolute(checkpoints.folder.join(FILE)).ok();
    file.and_then(|file| file.into_os_string().into_string().ok()).ok_or_else(|| {
        Diagnostic::new(Code::CheckpointFailed, format!("cannot resolve the path '{}'", checkpoints.folder.display()))
            .hint("set 'checkpoint.directory' to an absolute path in UTF-8")
    })
}
