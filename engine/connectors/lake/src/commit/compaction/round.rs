//! One compaction: rewrites files beside other commits, then carries their newer deletes over.

use hashbrown::{HashMap, HashSet};
use roaring::RoaringTreemap;
use tiderace_base::error::Result;

use super::policy;
use crate::commit::columns::Column;
use crate::commit::rewrite::{Input, Rewrite};
use crate::commit::target::{Target, deleted_rows};
use crate::store::in_parallel;
use crate::table::{Commit, FileRef, Outcome, Snapshot};

const ATTEMPTS_MAX: u32 = 10;

/// What one round tells the next.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// Small files from a merge that left no fewer files. Merging them again would never end.
    unmergeable: HashSet<String>,
    /// Whether the last round could not replace all its inputs.
    has_lost: bool,
}

impl Rounds {
    /// Returns whether it has changed the table.
    pub fn run(&mut self, target: &Target) -> Result<bool> {
        let turn = target.take_turn();
        let base = target.load()?;
        let files = base.files()?;
        let present: HashSet<_> = files.iter().map(|file| &file.location).collect();
        self.unmergeable.retain(|location| present.contains(location));

        let groups = policy::choose(&files, target.write.file_bytes, &self.unmergeable);
        if groups.is_empty() {
            return Ok(false);
        }

        base.check_writable(false)?;
        // Upserts that rewrite files might take the inputs away every time, so after one such loss they wait.
        let turn = (self.has_lost && !base.layout().has_position_deletes).then_some(turn);
        let readers = target.readers().min(groups.len());
        let rewrites = in_parallel(&groups, readers, |group| {
            let inputs = group.iter().map(|file| Ok(Input::new(file.clone(), deleted_rows(&*base, file)?)));
            Rewrite::run(target, &*base, inputs.collect::<Result<_>>()?, target.write.buffer_bytes / readers)
        })?;
        let futile = rewrites.iter().filter(|rewrite| is_futile(rewrite));
        self.unmergeable.extend(futile.flat_map(|rewrite| &rewrite.outputs).map(|file| file.location.clone()));

        let _turn = turn.unwrap_or_else(|| target.take_turn());
        let replaced = commit(target, &*base, &rewrites)?;
        self.has_lost = replaced < groups.iter().map(Vec::len).sum();
        Ok(replaced > 0)
    }
}

fn is_futile(Rewrite { inputs, outputs }: &Rewrite) -> bool {
    outputs.len() >= inputs.len() && !inputs.iter().any(|input| policy::has_many_deletes(&input.file))
}

/// Returns the number of files that it has replaced.
fn commit(target: &Target, base: &dyn Snapshot, rewrites: &[Rewrite]) -> Result<usize> {
    // A file that was in any attempt may be in the table's history.
    let mut offered = HashSet::new();
    let mut replaced = 0;
    let mut is_committed = false;
    for attempt in 0..ATTEMPTS_MAX {
        let snapshot = target.load()?;
        let files = snapshot.files()?;
        is_committed = files.iter().any(|file| offered.contains(&file.location));
        if is_committed
            || Column::all(snapshot.layout()) != Column::all(base.layout())
            || snapshot.lineage_columns() != base.lineage_columns()
        {
            break;
        }

        snapshot.check_writable(false)?;
        let files = files.iter().map(|file| (file.location.as_str(), file)).collect();
        let mut commit = Commit::default();
        for rewrite in rewrites {
            replace_inputs(rewrite, &*snapshot, &files, &mut commit)?;
        }
        replaced = commit.removed.len();
        if replaced == 0 {
            break;
        }

        offered.extend(commit.added.iter().map(|(file, _)| file.location.clone()));
        is_committed = snapshot.commit(&commit)? == Outcome::Committed;
        if is_committed {
            break;
        }

        target.back_off(attempt)?;
    }

    let outputs = rewrites.iter().flat_map(|rewrite| &rewrite.outputs);
    target.discard(base, &Vec::from_iter(outputs.filter(|file| !offered.contains(&file.location))));
    Ok(if is_committed { replaced } else { 0 })
}

/// Adds as much of a rewrite to the commit as leaves the snapshot's rows unchanged.
fn replace_inputs(
    rewrite: &Rewrite,
    snapshot: &dyn Snapshot,
    files: &HashMap<&str, &FileRef>,
    commit: &mut Commit,
) -> Result<()> {
    let mut deleted = vec![RoaringTreemap::new(); rewrite.outputs.len()];
    let mut removed = Vec::new();
    for input in &rewrite.inputs {
        if let Some(&file) = files.get(input.file.location.as_str())
            && let Some(newer) = newer_deletes(input, snapshot, file)?
        {
            input.delete_copies(&newer, &mut deleted);
            removed.push(file.clone());
        } else {
            // Whatever is left of its rows is in a file that stays.
            input.delete_all_copies(&mut deleted);
        }
    }

    let added: Vec<_> =
        rewrite.outputs.iter().cloned().zip(deleted).filter(|(file, deleted)| deleted.len() < file.rows).collect();
    if snapshot.layout().has_position_deletes || added.iter().all(|(_, deleted)| deleted.is_empty()) {
        commit.added.extend(added);
        commit.removed.extend(removed);
    }

    Ok(())
}

/// `None` if positions can't express the change: a rollback has restored rows, they got IDs, or there are other deletes by value.
fn newer_deletes(input: &Input, snapshot: &dyn Snapshot, now: &FileRef) -> Result<Option<RoaringTreemap>> {
    if !input.has_equality_deletes_of(now) || snapshot.lineage(&input.file) != snapshot.lineage(now) {
        return Ok(None);
    }
    if now.deletes == input.file.deletes {
        return Ok(Some(RoaringTreemap::new()));
    }
    let deleted = deleted_rows(snapshot, now)?;
    Ok(input.deleted.is_subset(&deleted).then(|| deleted - &input.deleted))
}
