//! The files that each commit has added and removed, for a source that follows a table.

use std::collections::HashMap;

use tiderace_base::error::Result;
use tiderace_lake::table::{FileRef, LogEntry, Version};

use crate::log::action::FileAction;
use crate::metadata::action_of;
use crate::state::State;

pub(crate) fn commits_after(state: &State, after: Option<Version>, limit: usize) -> Result<Vec<LogEntry>> {
    let first = after.and_then(|after| u64::try_from(after).ok()).map_or(0, |after| after + 1);
    if first > state.version + 1 {
        return Err(state.log.changed(format!("was rolled back to before version {}, which the job has read", first - 1)));
    }
    (first..=state.version).take(limit).map(|version| entry(state, version)).collect()
}

fn entry(state: &State, version: u64) -> Result<LogEntry> {
    let actions = state.log.read_commit(version)?.ok_or_else(|| state.log.gone(format!("version {version}")))?;
    Ok(LogEntry {
        version: version as Version,
        added: files(state, actions.adds, version)?,
        removed: files(state, actions.removes, version.saturating_sub(1))?,
    })
}

/// The files of the actions that change rows. They are part of the table at `version`.
fn files(state: &State, mut actions: Vec<FileAction>, version: u64) -> Result<Vec<FileRef>> {
    actions.retain(|action| action.data_change != Some(false));
    let is_complete = |action: &FileAction| {
        action.size.is_some() && action.partition_values.as_ref().is_some_and(|values| state.metadata.partitioning.fits(values))
    };
    if !actions.iter().all(is_complete) {
        actions = look_up(state, &actions, version)?;
    }
    actions.into_iter().map(|action| state.metadata.data_file(&state.log, action)).collect()
}

/// A `remove` may have only a path, and missing partition values may mean NULL or an earlier partitioning.
fn look_up(state: &State, actions: &[FileAction], version: u64) -> Result<Vec<FileAction>> {
    let earlier = State::new(&state.log, state.log.open(version)?)?;
    if !earlier.metadata.partitioning.names().eq(state.metadata.partitioning.names()) {
        return Err(state.log.changed(format!("was partitioned differently at version {version}")));
    }
    let known = earlier.files()?.iter().map(|file| action_of(file).map(|add| (&add.path, add)));
    let known = known.collect::<Result<HashMap<_, _>>>()?;
    Ok(actions.iter().filter_map(|action| known.get(&action.path).copied().cloned()).collect())
}
