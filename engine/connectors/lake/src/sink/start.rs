//! Loads or creates the table at the start of a run, and checks that it goes with the checkpoint.

use std::path;

use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{JobRun, RunCheckpoints};

use super::declared::Declared;
use super::stamps::Stamps;
use crate::table::{At, Snapshot, SnapshotRef};

/// The file of the [`TableRecord`] in [`RunCheckpoints::folder`].
const RECORD_FILE: &str = "lake-table.json";

/// Which table a job writes. A missing marker doesn't show that the table is another one, as there may have been no rows.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct TableRecord {
    job: String,
    target: String,
    table_id: String,
}

/// Returns a snapshot that fits the sink. Only for worker 0.
pub(super) fn open_table(declared: &Declared, run: &JobRun, marker_key: &str) -> Result<SnapshotRef> {
    let resumed = run.checkpoints.as_ref().filter(|checkpoints| checkpoints.version > 0);
    let known_id = resumed.map(|checkpoints| recorded_id(declared, checkpoints)).transpose()?.flatten();
    let found = declared.table.load(At::Latest)?;
    if known_id.is_some() && known_id.as_deref() != found.as_ref().map(|snapshot| snapshot.table_id()) {
        return Err(declared.replaced());
    }
    let snapshot = found.map_or_else(|| declared.table.create(&declared.definition).and_then(|()| declared.load()), Ok)?;
    check_marker(declared, snapshot.marker(marker_key)?, resumed.map_or(0, |checkpoints| checkpoints.version))?;
    Stamps::of(declared, run).map_or(Ok(()), |stamps| stamps.begin(&*snapshot))?;
    let snapshot = declared.evolve(snapshot)?;
    if let Some(checkpoints) = run.checkpoints.as_ref().filter(|_| known_id.is_none()) {
        if declared.has_key() && !snapshot.files()?.is_empty() {
            let table = declared.table.name();
            tracing::warn!(sink = declared.name, "{table} already has rows; keys that this job does not write stay in it");
        }
        record(declared, checkpoints, &*snapshot)?;
        run.persist_files()?;
    }
    Ok(snapshot)
}

/// Refuses a table that is ahead of the job: its next commits would be skipped, or repeat rows.
pub(super) fn check_marker(declared: &Declared, marker: Option<u64>, version: u64) -> Result<()> {
    let Some(marker) = marker.filter(|marker| *marker > version) else { return Ok(()) };
    let message = format!(
        "{} has rows of checkpoint {marker}, but this job is at checkpoint {version}: its checkpoint directory is an old copy, or it runs twice",
        declared.table.name()
    );
    Err(Diagnostic::new(Code::CommitMismatch, message).hint(
        "run the job once, from its newest checkpoint; or start from a savepoint with `--rewind`, which writes the later rows again",
    ))
}

fn recorded_id(declared: &Declared, checkpoints: &RunCheckpoints) -> Result<Option<String>> {
    let location = record_location(checkpoints)?;
    let Some(content) = declared.table.store().get_if_exists(&location)? else { return Ok(None) };
    let record: TableRecord = serde_json::from_slice(&content).map_err(|error| {
        Diagnostic::new(Code::CheckpointDamaged, format!("cannot read '{location}': {error}"))
            .hint("remove the file, if the table is still the one that the job has written")
    })?;
    Ok((record.job == checkpoints.job && record.target == declared.table.name()).then_some(record.table_id))
}

fn record(declared: &Declared, checkpoints: &RunCheckpoints, snapshot: &dyn Snapshot) -> Result<()> {
    let record =
        TableRecord { job: checkpoints.job.clone(), target: declared.table.name(), table_id: snapshot.table_id().to_owned() };
    let content = serde_json::to_vec(&record).map_err(|error| Diagnostic::internal(error.to_string()))?;
    declared.table.store().put(&record_location(checkpoints)?, &content.into())
}

fn record_location(checkpoints: &RunCheckpoints) -> Result<String> {
    let file = path::absolute(checkpoints.folder.join(RECORD_FILE)).ok();
    file.and_then(|file| file.into_os_string().into_string().ok()).ok_or_else(|| {
        Diagnostic::new(Code::CheckpointFailed, format!("cannot resolve the path '{}'", checkpoints.folder.display()))
            .hint("set 'checkpoint.directory' to an absolute path in UTF-8")
    })
}
