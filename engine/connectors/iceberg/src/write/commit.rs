//! Commits a snapshot together with the sink's marker.

use std::collections::HashMap;

use iceberg::TableUpdate;
use iceberg::spec::{MAIN_BRANCH, Snapshot};
use tiderace_base::error::Result;
use tiderace_lake::store::in_parallel;
use tiderace_lake::table::{Commit, Outcome};

use super::definition::check_writable;
use super::draft::Draft;
use super::summary::summarize;
use super::{files, manifests, vectors};
use crate::manifest::{Entry, Handle, Listed, REQUESTS_MAX, encode_list};
use crate::metadata::{now_ms, properties};
use crate::state::State;

/// Even a marker alone gets a snapshot, because a catalog cannot make a commit conditional on a property.
pub(crate) fn publish(base: &State, commit: &Commit) -> Result<Outcome> {
    check_writable(base)?;
    let draft = Draft::new(base);
    let mut updates = base.retyped.as_ref().map(|retyped| retyped.updates.clone()).unwrap_or_default();
    updates.extend([
        TableUpdate::AddSnapshot { snapshot: write_snapshot(&draft, commit)? },
        TableUpdate::SetSnapshotRef { ref_name: MAIN_BRANCH.to_owned(), reference: base.metadata.history.main_at(draft.id) },
    ]);
    if let Some(marker) = &commit.marker {
        let mut changed = HashMap::from_iter(base.shared.declared.clone());
        changed.retain(|key, value| base.metadata.property(key) != Some(value.as_str()));
        changed.insert(properties::marker(&marker.key), marker.version.to_string());
        updates.push(TableUpdate::SetProperties { updates: changed });
    }

    match base.shared.catalog.commit(base.stored(), base.unchanged(), updates)? {
        Outcome::Committed => Ok(Outcome::Committed),
        Outcome::Unconfirmed => settle(draft),
    }
}

fn write_snapshot(draft: &Draft<'_>, commit: &Commit) -> Result<Snapshot> {
    let base = draft.base;
    let metadata = &draft.base.metadata;
    let added = added_files(draft, commit)?;
    let removed = removed_files(commit)?;
    let mut list = manifests::write(draft, &added, &removed)?;
    let location = format!("{}/snap-{}.avro", metadata.folder()?, draft.id);
    let snapshot = Snapshot::builder()
        .with_snapshot_id(draft.id)
        .with_parent_snapshot_id(base.id())
        .with_sequence_number(draft.sequence_number)
        .with_timestamp_ms(now_ms().max(metadata.updated_ms()))
        .with_manifest_list(metadata.path_of(&location))
        .with_summary(summarize(base, commit.marker.is_none(), &added, &removed))
        .with_schema_id(metadata.table.current_schema_id());

    let snapshot = match metadata.history.next_row_id.filter(|_| metadata.is_version_3()) {
        Some(first) => snapshot.with_row_range(first, manifests::assign_row_ids(draft, &mut list, first)?).build(),
        None => snapshot.build(),
    };
    draft.put(location, &encode_list(&snapshot, &list)?)?;
    base.shared.lists.put(snapshot.manifest_list(), &list);
    Ok(snapshot)
}

fn added_files(draft: &Draft<'_>, commit: &Commit) -> Result<Vec<Listed>> {
    let mut added = Vec::new();
    let mut deletes = Vec::new();
    for (file, positions) in &commit.added {
        let listed = files::data_file(draft, file)?;
        deletes.push((listed.entry.clone(), positions));
        added.push(listed);
    }

    for (file, positions) in &commit.deleted {
        deletes.push((Handle::of(file)?.entry.clone(), positions));
    }
    deletes.retain(|(_, positions)| !positions.is_empty());

    let written = if draft.base.metadata.is_version_3() {
        vectors::write(draft, &deletes)?
    } else {
        in_parallel(&deletes, REQUESTS_MAX, |(data, positions)| files::delete_file(draft, data, positions))?
    };

    for (listed, (_, positions)) in written.iter().zip(deletes) {
        draft.base.shared.written_deletes.put(listed.entry.name(), positions);
    }
    added.extend(written);
    Ok(added)
}

/// A delete file that also serves other data files has to stay.
fn removed_files(commit: &Commit) -> Result<Vec<&Entry>> {
    let mut removed = commit.removed.iter().map(|file| Ok(&*Handle::of(file)?.entry)).collect::<Result<Vec<_>>>()?;
    for file in commit.removed.iter().chain(commit.deleted.iter().map(|(file, _)| file)) {
        removed.extend(Handle::of(file)?.position_deletes.iter().map(|it| &*it.entry).filter(|entry| entry.target().is_some()));
    }
    Ok(removed)
}

/// A conflict may be with our own first attempt. The draft has surely lost only if another snapshot has its sequence number.
fn settle(draft: Draft<'_>) -> Result<Outcome> {
    let Some(newest) = draft.base.reload()? else { return Ok(Outcome::Unconfirmed) };
    let history = &newest.metadata.history;
    if history.find(draft.id).is_some() {
        return Ok(Outcome::Committed);
    }

    if history.ancestors(newest.id()).any(|record| record.sequence_number == draft.sequence_number) {
        draft.discard();
    }

    Ok(Outcome::Unconfirmed)
}
