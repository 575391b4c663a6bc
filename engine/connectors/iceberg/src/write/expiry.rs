//! Expires old snapshots, and deletes the files that only they refer to.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use iceberg::spec::SnapshotRetention;
use iceberg::{TableRequirement, TableUpdate};
use tiderace_base::error::Result;
use tiderace_base::sync::lock;
use tiderace_lake::store::{in_parallel, is_below};

use crate::manifest::{Manifest, REQUESTS_MAX, list_path};
use crate::metadata::history::{History, SnapshotRecord};
use crate::metadata::properties::{GC, SNAPSHOT_AGE_MAX, SNAPSHOTS_MIN};
use crate::metadata::{Metadata, location_of, now_ms};
use crate::state::State;

const DEFAULT_AGE_MS: i64 = 5 * 24 * 3600 * 1000;
/// Expiry runs ten times per retention period, and at least this often.
const INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The most that expire at once, since the next commit waits.
const SNAPSHOTS_MAX: usize = 64;

pub(crate) fn run_if_due(state: &State) -> Result<()> {
    let interval = Duration::from_millis(age_ms(&state.metadata)?.unsigned_abs() / 10).min(INTERVAL_MAX);
    let mut last = lock(&state.shared.last_expiry);
    if last.is_some_and(|last| last.elapsed() < interval) || !state.metadata.parsed(GC)?.unwrap_or(true) {
        return Ok(());
    }

    *last = Some(Instant::now());
    let Some(state) = state.reload()? else { return Ok(()) };

    let expired = select(&state.metadata, now_ms())?;
    if expired.len() == SNAPSHOTS_MAX {
        *last = None;
    }
    if expired.is_empty() { Ok(()) } else { expire(&state, expired) }
}

fn age_ms(metadata: &Metadata) -> Result<i64> {
    Ok(metadata.parsed(SNAPSHOT_AGE_MAX)?.unwrap_or(DEFAULT_AGE_MS))
}

/// The oldest snapshots that no branch or tag retains.
fn select(metadata: &Metadata, now_ms: i64) -> Result<Vec<Arc<SnapshotRecord>>> {
    let history = &metadata.history;
    let age_ms = age_ms(metadata)?;
    let count = metadata.parsed(SNAPSHOTS_MIN)?.unwrap_or(1);
    let is_old = |record: &SnapshotRecord, age_ms: i64| record.timestamp_ms < now_ms.saturating_sub(age_ms);

    let mut retained = HashSet::new();
    for reference in history.refs.values() {
        retained.insert(reference.snapshot_id);
        let SnapshotRetention::Branch { min_snapshots_to_keep, max_snapshot_age_ms, .. } = reference.retention else { continue };
        let count = min_snapshots_to_keep.unwrap_or(count);
        let age_ms = max_snapshot_age_ms.unwrap_or(age_ms);
        // A snapshot ages from the time it is replaced: until then, readers start on it.
        let ancestors = (1..).zip(history.ancestors(Some(reference.snapshot_id)));
        retained.extend(ancestors.take_while(|(nth, it)| *nth < count || !is_old(it, age_ms)).filter_map(|(_, it)| it.parent));
    }

    let mut expired: Vec<_> =
        history.snapshots.iter().filter(|it| !retained.contains(&it.id) && is_old(it, age_ms)).cloned().collect();
    expired.sort_by_key(|record| record.sequence_number);
    expired.truncate(SNAPSHOTS_MAX);
    Ok(expired)
}

fn expire(state: &State, mut expired: Vec<Arc<SnapshotRecord>>) -> Result<()> {
    let mut requirements = vec![TableRequirement::UuidMatch { uuid: state.metadata.table.uuid() }];
    for (name, to) in &state.metadata.history.refs {
        requirements.push(TableRequirement::RefSnapshotIdMatch { r#ref: name.clone(), snapshot_id: Some(to.snapshot_id) });
    }

    // Older catalogs take only one snapshot per update.
    let updates = expired.iter().map(|record| TableUpdate::RemoveSnapshots { snapshot_ids: vec![record.id] }).collect();

    // Whatever the answer, only the table itself shows what is gone.
    let _outcome = state.shared.catalog.commit(&state.metadata, requirements, updates)?;
    let Some(state) = state.reload()? else { return Ok(()) };
    expired.retain(|record| state.metadata.history.find(record.id).is_none());
    let mut unused = unused_files(&state, &expired)?;

    // Imported files belong to someone else.
    let folders = [&state.metadata.layout.data_folder, &state.metadata.folder()?];
    unused.retain(|location| folders.iter().any(|folder| is_below(location, folder)));
    in_parallel(&Vec::from_iter(unused), REQUESTS_MAX, |location| state.shared.store.delete(location)).map(drop)
}

fn unused_files(state: &State, expired: &[Arc<SnapshotRecord>]) -> Result<HashSet<String>> {
    let Some(newest) = expired.last() else { return Ok(HashSet::new()) };
    let kept = manifests_of(state, &guards(&state.metadata.history, newest.sequence_number))?;
    let mut dropped = manifests_of(state, expired)?;
    dropped.retain(|location, _| !kept.contains_key(location));
    let mut unused: HashSet<_> = dropped.keys().cloned().collect();

    // One at a time, to bound the memory.
    for manifest in dropped.into_values() {
        unused.extend(state.live(&[manifest])?.iter().map(|listed| listed.file.location.clone()));
    }

    for manifest in kept.into_values() {
        for listed in state.live(&[manifest])? {
            unused.remove(&listed.file.location);
        }
    }

    for record in expired {
        if state.metadata.history.snapshots.iter().all(|other| other.manifest_list != record.manifest_list) {
            unused.insert(location_of(list_path(record)?)?);
        }
    }

    Ok(unused)
}

/// The snapshots to check for files up to a sequence number. The others can only have inherited them from one of these.
fn guards(history: &History, sequence_number: i64) -> Vec<Arc<SnapshotRecord>> {
    let ids: HashSet<_> = history.snapshots.iter().map(|record| record.id).collect();
    let is_guard = |record: &&Arc<SnapshotRecord>| {
        record.sequence_number <= sequence_number
            || record.parent.is_none_or(|parent| !ids.contains(&parent))
            || history.refs.values().any(|to| to.snapshot_id == record.id)
            || record.summary().get("source-snapshot-id").is_some()
    };
    history.snapshots.iter().filter(is_guard).cloned().collect()
}

/// By location.
fn manifests_of(state: &State, records: &[Arc<SnapshotRecord>]) -> Result<HashMap<String, Arc<Manifest>>> {
    let lists = in_parallel(records, REQUESTS_MAX, |record| state.list_once(record))?;
    lists.iter().flat_map(|list| list.iter()).map(|it| Ok((location_of(&it.file.manifest_path)?, it.clone()))).collect()
}
