//! Deletes data files, deletion vectors and log files after the table's retention.

use std::collections::HashMap;

use tiderace_base::error::Result;
use tiderace_lake::store::{Entry, in_parallel, is_below};

use crate::log::action::FileAction;
use crate::log::{Log, REQUESTS_MAX, now_ms};
use crate::metadata::action_of;
use crate::metadata::properties::{self, FILE_RETENTION, LOG_CLEANUP, LOG_RETENTION};
use crate::state::State;

/// Log files are deleted one by one, which delays the next commit. The rest follows after later checkpoints.
const LOG_DELETES_MAX: usize = 1000;

/// Deletes the files that only expired tombstones name. Files that the log doesn't know may belong to a pending commit.
pub(super) fn remove_files(state: &State) -> Result<()> {
    let Some(cutoff_ms) = cutoff_ms(state, FILE_RETENTION) else { return Ok(()) };
    let log = &state.log;
    let mut has_expired = HashMap::new();
    log.visit_tombstones(state.kernel()?.as_ref(), |tombstone| {
        for location in files_of(log, &tombstone)? {
            *has_expired.entry(location).or_insert(true) &= tombstone.deletion_timestamp.is_some_and(|ms| ms <= cutoff_ms);
        }
        Ok(())
    })?;

    for file in state.files()? {
        for location in files_of(log, action_of(file)?)? {
            has_expired.remove(&location);
        }
    }

    let log_folder = log.file("");
    has_expired.retain(|location, expired| *expired && is_below(location, &log.root) && !location.starts_with(&log_folder));
    in_parallel(&Vec::from_iter(has_expired.keys()), REQUESTS_MAX.get(), |location| log.store.delete(location)).map(drop)
}

fn files_of(log: &Log, action: &FileAction) -> Result<impl Iterator<Item = String>> {
    let vector = action.deletion_vector.as_ref().map_or(Ok(None), |vector| log.vector_location(vector))?;
    Ok([log.location(&action.path)?].into_iter().chain(vector))
}

/// Deletes what precedes the newest expired checkpoint, so every version within the retention stays readable. Readers may still
/// be starting from `previous_checkpoint`.
pub(super) fn clean_log(state: &State, previous_checkpoint: u64) -> Result<()> {
    let is_enabled = properties::is_true(state.metadata.properties(), LOG_CLEANUP);
    let Some(cutoff_ms) = cutoff_ms(state, LOG_RETENTION).filter(|_| is_enabled) else { return Ok(()) };

    let store = &state.log.store;
    let folder = state.log.file("");
    let mut expired = Vec::new();
    store.list(&folder, &mut |Entry { location, modified_ms, .. }| {
        let version = location.strip_prefix(&folder).and_then(version_of);
        expired.extend(version.filter(|_| modified_ms <= cutoff_ms).map(|version| (version, location)));
        Ok(())
    })?;

    // Oldest first, so that the log never has a gap.
    expired.sort_unstable();
    let kept = expired.iter().rfind(|(version, file)| *version <= previous_checkpoint && file.ends_with(".checkpoint.parquet"));
    let Some((first_kept, _)) = kept else { return Ok(()) };

    expired
        .iter()
        .take_while(|(version, _)| version < first_kept)
        .take(LOG_DELETES_MAX)
        .try_for_each(|(_, file)| store.delete(file))
}

fn version_of(name: &str) -> Option<u64> {
    name.split_once('.').filter(|(digits, _)| digits.len() == 20)?.0.parse().ok()
}

/// The time up to which things have expired; `None` if the table is younger.
fn cutoff_ms(state: &State, retention: &str) -> Option<i64> {
    let cutoff_ms = now_ms().saturating_sub(properties::retention_ms(state.metadata.properties(), retention));
    (state.metadata.config.metadata().created_time().unwrap_or(0) <= cutoff_ms).then_some(cutoff_ms)
}
