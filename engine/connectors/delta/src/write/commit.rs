//! Commits data files and deletion vectors.

use std::collections::BTreeSet;

use roaring::RoaringTreemap;
use serde_json::json;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_lake::table::{Commit, DataFile, Marker, NewFile, Outcome};

use super::{check_features, publish_next, row_tracking};
use crate::log::action::{Action, FileAction, Transaction, Vector};
use crate::log::{Log, now_ms, path};
use crate::metadata::{action_of, partition, stats};
use crate::state::State;

/// A file as it is after the commit, but still without its vector.
struct Addition<'a> {
    action: FileAction,
    rows: u64,
    deleted: &'a RoaringTreemap,
}

pub(crate) fn commit(state: &State, commit: &Commit) -> Result<Outcome> {
    let log = &state.log;
    let data_change = commit.marker.is_some();
    let is_append = commit.removed.is_empty() && commit.deleted.is_empty();
    check_features(log, &state.metadata, data_change && !is_append)?;

    let mut actions = Vec::from_iter(commit.marker.as_ref().map(transaction).transpose()?);
    if state.is_retyped {
        commit.check_removes_all(state.files()?.len())?;
        let config = &state.metadata.config;
        actions.extend([Action::Protocol(config.protocol().clone()), Action::MetaData(config.metadata().clone())]);
    }

    for file in commit.removed.iter().chain(commit.deleted.iter().map(|(file, _)| file)) {
        actions.push(removal(action_of(file)?, data_change));
    }

    let new = commit.added.iter().map(|(file, deleted)| Addition::of_new(state, file, deleted));
    let old = commit.deleted.iter().map(|(file, deleted)| Addition::of_old(file, deleted));
    let mut additions = new.chain(old).collect::<Result<Vec<_>>>()?;
    actions.extend(row_tracking::assign(state, additions.iter_mut().map(|added| (&mut added.action, added.rows)))?);

    let vectors = attach_vectors(log, &mut additions)?;
    actions.extend(additions.into_iter().map(|added| Action::Add(FileAction { data_change: Some(data_change), ..added.action })));

    let operation = match (data_change, is_append) {
        (true, true) => "STREAMING UPDATE",
        (true, false) => "MERGE",
        (false, _) => "OPTIMIZE",
    };

    let mut info = json!({"operation": operation, "isBlindAppend": is_append});
    if row_tracking::columns(&state.metadata).is_some() {
        // An upserted row gets a new ID.
        info["tags"] = json!({"delta.rowTracking.preserved": (is_append || !data_change).to_string()});
    }

    let outcome = publish_next(state, info, &actions)?;
    // Only another writer's commit in this place proves that nothing refers to the vectors.
    if outcome == Outcome::Unconfirmed && !vectors.is_empty() && is_taken_by_another(state, &vectors)? {
        let files = vectors.iter().map(|vector| log.vector_location(vector)).collect::<Result<BTreeSet<_>>>()?;
        for file in files.iter().flatten() {
            log.store.delete(file)?;
        }
    }

    Ok(outcome)
}

fn is_taken_by_another(state: &State, ours: &[Vector]) -> Result<bool> {
    let is_ours = |add: &FileAction| add.deletion_vector.as_ref().map(Vector::id) == ours.first().map(Vector::id);
    Ok(state.log.read_commit(state.version + 1)?.is_some_and(|actions| !actions.adds.iter().any(is_ours)))
}

fn transaction(marker: &Marker) -> Result<Action> {
    let version = marker.version.try_into().map_err(Diagnostic::internal)?;
    Ok(Action::Txn(Transaction { app_id: marker.key.clone(), version, last_updated: Some(now_ms()) }))
}

/// Without statistics, since checkpoints carry it for the whole retention.
fn removal(add: &FileAction, data_change: bool) -> Action {
    Action::Remove(FileAction {
        data_change: Some(data_change),
        deletion_timestamp: Some(now_ms()),
        extended_file_metadata: Some(true),
        modification_time: None,
        stats: None,
        clustering_provider: None,
        ..add.clone()
    })
}

fn attach_vectors(log: &Log, additions: &mut [Addition<'_>]) -> Result<Vec<Vector>> {
    let with_deletes: Vec<_> = additions.iter_mut().filter(|added| !added.deleted.is_empty()).collect();
    let vectors = log.write_vectors(&with_deletes.iter().map(|added| added.deleted).collect::<Vec<_>>())?;
    for (added, vector) in with_deletes.into_iter().zip(&vectors) {
        added.action.stats = Some(stats::with_deletes(added.action.stats.as_deref(), added.rows));
        added.action.deletion_vector = Some(vector.clone());
    }
    Ok(vectors)
}

impl<'a> Addition<'a> {
    fn of_new(state: &State, file: &NewFile, deleted: &'a RoaringTreemap) -> Result<Self> {
        let log = &state.log;
        let values = partition::values_of(&file.partition)?;
        if !state.metadata.partitioning.fits(&values) {
            return Err(log.changed("was partitioned differently when the job wrote its files"));
        }

        let action = FileAction {
            path: path::relative_uri(&log.root, &file.location).ok_or_else(|| log.changed("has moved"))?,
            partition_values: Some(values),
            size: Some(file.bytes),
            modification_time: Some(now_ms()),
            stats: Some(stats::write(file, &state.metadata.layout.schema)),
            ..FileAction::default()
        };
        Ok(Self { action, rows: file.rows, deleted })
    }

    fn of_old(file: &DataFile, deleted: &'a RoaringTreemap) -> Result<Self> {
        let rows = file.rows.ok_or_else(|| Diagnostic::internal("a deletion vector needs the number of rows in its file"))?;
        Ok(Self { action: FileAction { deletion_vector: None, ..action_of(file)?.clone() }, rows, deleted })
    }
}
