//! Selects snapshots, and finds what each one changed.

use std::collections::HashMap;
use std::sync::Arc;

use chrono::DateTime;
use iceberg::spec::{MAIN_BRANCH, ManifestContentType};
use tiderace_base::error::Result;
use tiderace_lake::table::{At, FileRef, LogEntry};

use super::files;
use crate::catalog::Snapshots;
use crate::error::gone;
use crate::metadata::history::{History, SnapshotRecord};
use crate::state::{Shared, State};

pub(crate) fn load(shared: &Arc<Shared>, at: At) -> Result<Option<State>> {
    let Some(metadata) = shared.catalog.load(if at == At::Latest { shared.snapshots } else { Snapshots::All })? else {
        return Ok(None);
    };

    let history = &metadata.history;
    let name = &shared.reference;
    if name != MAIN_BRANCH && !history.refs.contains_key(name) {
        return Err(gone(format!("the branch or tag '{name}'")).hint("check its name"));
    }

    let record = match at {
        At::Version(id) => Some(find(history, id)?),
        At::Time(time_ms) => Some(find(history, id_at(history, name, time_ms)?)?),
        _ => history.head(name),
    };

    let metadata = match record.and_then(|record| record.schema_id) {
        Some(id) if shared.is_time_travel && id != metadata.table.current_schema_id() => Arc::new(metadata.with_schema(id)?),
        _ => metadata.clone(),
    };
    Ok(Some(State { shared: shared.clone(), record: record.cloned(), metadata, retyped: None }))
}

fn find(history: &History, id: i64) -> Result<&Arc<SnapshotRecord>> {
    history.find(id).ok_or_else(|| gone(format!("snapshot {id}")))
}

/// Only the main branch has a log, which also shows rollbacks.
fn id_at(history: &History, name: &str, time_ms: i64) -> Result<i64> {
    let id = if name == MAIN_BRANCH && !history.log.is_empty() {
        history.log.iter().rfind(|entry| entry.timestamp_ms <= time_ms).map(|entry| entry.snapshot_id)
    } else {
        history.ancestors(history.head(name).map(|head| head.id)).find(|it| it.timestamp_ms <= time_ms).map(|it| it.id)
    };
    id.ok_or_else(|| gone(format!("the time {}", DateTime::from_timestamp_millis(time_ms).unwrap_or_default())))
}

pub(crate) fn after(state: &State, after: Option<i64>, limit: usize) -> Result<Vec<LogEntry>> {
    let newer: Vec<_> = state.metadata.history.ancestors(state.id()).take_while(|record| Some(record.id) != after).collect();
    if newer.last().map_or(state.id(), |oldest| oldest.parent) != after {
        return Err(gone(after.map_or("the first snapshot".to_owned(), |id| format!("snapshot {id}"))));
    }
    newer.into_iter().rev().take(limit).map(|record| changes(state, record)).collect()
}

fn changes(state: &State, record: &Arc<SnapshotRecord>) -> Result<LogEntry> {
    let added = match record.summary()["operation"].as_str() {
        Some("replace") => Some(Vec::new()),
        Some("append") => appended(state, record)?,
        _ => None,
    };

    if let Some(added) = added {
        return Ok(LogEntry { version: record.id, added, removed: Vec::new() });
    }

    let parent = record.parent.map(|id| find(&state.metadata.history, id)).transpose()?;
    let (old, new) = (files::of(state, parent)?, files::of(state, Some(record))?);
    Ok(LogEntry { version: record.id, added: difference(&new, &old), removed: difference(&old, &new) })
}

/// Reads only the snapshot's own manifests. `None` if they may delete rows, whatever the summary says.
fn appended(state: &State, record: &Arc<SnapshotRecord>) -> Result<Option<Vec<FileRef>>> {
    let own: Vec<_> = state.list(Some(record))?.iter().filter(|it| it.file.added_snapshot_id == record.id).cloned().collect();
    if own.iter().any(|it| it.file.content == ManifestContentType::Deletes || it.file.has_deleted_files()) {
        return Ok(None);
    }
    let mut added = state.live(&own)?;
    added.retain(|listed| listed.entry.snapshot_id == record.id);
    files::with_deletes(&state.metadata, &added).map(Some)
}

fn difference(files: &[FileRef], others: &[FileRef]) -> Vec<FileRef> {
    let others: HashMap<_, _> = others.iter().map(|file| (&file.location, (&file.deletes, &file.equality_deletes))).collect();
    files.iter().filter(|file| others.get(&file.location) != Some(&(&file.deletes, &file.equality_deletes))).cloned().collect()
}
