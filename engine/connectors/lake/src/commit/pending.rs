//! Turns descriptors into a commit for a given snapshot.

use std::path::Path;
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use roaring::RoaringTreemap;
use tiderace_base::error::{Diagnostic, Result};

use super::columns::{self, Column};
use super::descriptor::{Fetched, Header};
use super::index::Index;
use super::keys::Merge;
use super::rewrite::{Input, Rewrite};
use super::target::{REQUESTS_MAX, Target, deleted_rows};
use crate::store::in_parallel;
use crate::table::{Commit, DataFile, FileRef, NewFile, Snapshot};

/// Keeps its findings between attempts, so that a retry only deals with what other writers have changed.
pub(super) struct Pending<'a> {
    target: &'a Target,
    index_folder: &'a Path,
    /// Oldest first.
    descriptors: Vec<Fetched>,
    /// For each file of each descriptor, the rows that are the last of their keys.
    live: Option<Vec<Vec<RoaringTreemap>>>,
    /// For each searched file of the table, the rows that have a changed key.
    replaced: HashMap<String, RoaringTreemap>,
    /// By the location of their only input.
    rewrites: HashMap<String, Rewrite>,
    /// The outputs of all rewrites, including outdated ones.
    written: Vec<NewFile>,
}

impl<'a> Pending<'a> {
    pub fn fetch(target: &'a Target, index_folder: &'a Path, locations: &[String]) -> Result<Self> {
        let descriptors = Fetched::all(target, locations)?;
        for descriptor in &descriptors {
            target.check_id(&descriptor.header.table_id)?;
        }

        let pending = Self {
            target,
            index_folder,
            descriptors,
            live: None,
            replaced: HashMap::default(),
            rewrites: HashMap::default(),
            written: Vec::new(),
        };
        target.sizes_of_prepared(&Vec::from_iter(pending.prepared().map(|file| file.location.clone())))?;
        Ok(pending)
    }

    /// The commit, without its marker.
    pub fn plan(&mut self, snapshot: &dyn Snapshot, replaces: bool) -> Result<Commit> {
        let key = self.check_columns(snapshot)?;
        snapshot.check_writable(replaces || !key.is_empty())?;

        let mut commit = Commit::default();
        let mut to_rewrite = Vec::new();
        if replaces {
            commit.removed.extend(snapshot.files()?.iter().cloned());
        }

        if !key.is_empty() {
            let files = if replaces { Default::default() } else { snapshot.files()? };
            self.search(&Index::new(self.target, self.index_folder, snapshot, &key)?, &files)?;
            to_rewrite = self.delete_replaced(snapshot, &files, &mut commit)?;
        }

        to_rewrite.extend(self.add_prepared(snapshot, &mut commit));
        self.add_rewritten(snapshot, &to_rewrite, &mut commit)?;
        Ok(commit)
    }

    /// Call it after `commit` was confirmed: from then on, no other attempt can succeed.
    pub fn discard_unused(&self, snapshot: &dyn Snapshot, commit: &Commit) {
        let used: HashSet<_> = commit.added.iter().map(|(file, _)| &file.location).collect();
        let unused: Vec<_> = self.prepared().chain(&self.written).filter(|file| !used.contains(&file.location)).collect();
        self.target.discard(snapshot, &unused);
    }

    fn prepared(&self) -> impl Iterator<Item = &NewFile> {
        self.descriptors.iter().flat_map(|descriptor| &descriptor.header.files)
    }

    /// Returns the key's columns in the snapshot.
    fn check_columns(&self, snapshot: &dyn Snapshot) -> Result<Vec<usize>> {
        let now = Column::all(snapshot.layout());
        let mut keys = Vec::new();
        let locate = |column: &Column| {
            let at = column.position_in(&now).filter(|at| column.has_keys_like(&now[*at]));
            at.ok_or_else(|| self.target.changed(format!("the key column `{}` was dropped or has another type", column.name)))
        };
        for Fetched { header: Header { columns, key, .. }, .. } in &self.descriptors {
            if let Some(reason) = columns::conflict(columns, &now, snapshot) {
                return Err(self.target.changed(reason));
            }
            keys.push(key.iter().map(locate).collect::<Result<Vec<_>>>()?);
        }

        keys.dedup();
        if keys.len() > 1 {
            return Err(Diagnostic::internal(format!("a commit to {} mixes several primary keys", self.target.table.name())));
        }

        Ok(keys.pop().unwrap_or_default())
    }

    /// Fills `live` and `replaced`, in one pass over the changed keys.
    fn search(&mut self, index: &Index<'_>, files: &[FileRef]) -> Result<()> {
        let unsearched: Vec<_> = files.iter().filter(|file| !self.replaced.contains_key(&file.location)).collect();
        if unsearched.is_empty() && self.live.is_some() {
            return Ok(());
        }

        index.retain(files)?;
        let mut merge = Merge::default();
        let mut live = Vec::new();
        for (source, descriptor) in self.descriptors.iter().enumerate() {
            for run in &descriptor.runs {
                merge.add(source, &descriptor.keys, run)?;
            }
            live.push(vec![RoaringTreemap::new(); descriptor.header.files.len()]);
        }

        let mut keep = |source: usize, value| {
            if let Some(row) = self.descriptors[source].row(value)? {
                live[source][row.file as usize].insert(row.position);
            }
            Ok(())
        };

        while let Some(keys) = merge.next(self.target.write.buffer_bytes / 2, &mut keep)? {
            self.target.check_running()?;
            for (file, found) in unsearched.iter().zip(index.find(&unsearched, &keys)?) {
                *self.replaced.entry_ref(file.location.as_str()).or_default() |= found;
            }
        }

        self.live = Some(live);
        Ok(())
    }

    /// Returns the files that must be rewritten for it.
    fn delete_replaced(&self, snapshot: &dyn Snapshot, files: &[FileRef], commit: &mut Commit) -> Result<Vec<Input>> {
        let with_rows = files.iter().filter_map(|file| Some((file, self.replaced.get(&file.location)?)));
        let affected: Vec<_> = with_rows.filter(|(_, rows)| !rows.is_empty()).collect();
        let grown = in_parallel(&affected, REQUESTS_MAX, |&(file, rows)| {
            deleted_rows(snapshot, file).map(|before| (!rows.is_subset(&before)).then(|| (file.clone(), before | rows)))
        })?;

        let mut to_rewrite = Vec::new();
        for (file, deleted) in grown.into_iter().flatten() {
            match file.rows {
                Some(rows) if deleted.len() == rows && deleted.max() < Some(rows) => commit.removed.push(file),
                // A deletion vector needs its file's row count.
                Some(_) if snapshot.layout().has_position_deletes => commit.deleted.push((file, deleted)),
                _ => {
                    commit.removed.push(file.clone());
                    to_rewrite.push(Input::new(file, deleted));
                }
            }
        }

        Ok(to_rewrite)
    }

    /// Returns the files that must be rewritten instead.
    fn add_prepared(&self, snapshot: &dyn Snapshot, commit: &mut Commit) -> Vec<Input> {
        let mut live = self.live.iter().flatten().flatten();
        let mut to_rewrite = Vec::new();
        for file in self.prepared() {
            let mut deleted = RoaringTreemap::new();
            if let Some(live) = live.next() {
                deleted.insert_range(0..file.rows);
                deleted -= live;
            }

            if deleted.len() == file.rows {
                continue;
            }

            if deleted.is_empty() || snapshot.layout().has_position_deletes {
                commit.added.push((file.clone(), deleted));
            } else {
                to_rewrite.push(Input::new(uncommitted(file), deleted));
            }
        }

        to_rewrite
    }

    fn add_rewritten(&mut self, snapshot: &dyn Snapshot, inputs: &[Input], commit: &mut Commit) -> Result<()> {
        let is_done = |input: &Input| {
            let earlier = self.rewrites.get(&input.file.location).map(|rewrite| &rewrite.inputs[0]);
            earlier.is_some_and(|earlier| earlier.deleted == input.deleted && earlier.has_equality_deletes_of(&input.file))
        };
        let due = Vec::from_iter(inputs.iter().filter(|input| !is_done(input)));
        let target = self.target;
        let rewrites = in_parallel(&due, target.readers(), |input| {
            let input = Input::new(input.file.clone(), input.deleted.clone());
            Rewrite::run(target, snapshot, vec![input], target.write.buffer_bytes / target.readers())
        })?;
        self.written.extend(rewrites.iter().flat_map(|rewrite| rewrite.outputs.clone()));
        self.rewrites.extend(due.iter().map(|input| input.file.location.clone()).zip(rewrites));

        let outputs = inputs.iter().flat_map(|input| &self.rewrites[&input.file.location].outputs);
        commit.added.extend(outputs.map(|file| (file.clone(), RoaringTreemap::new())));
        Ok(())
    }
}

fn uncommitted(file: &NewFile) -> FileRef {
    let NewFile { location, bytes, rows, partition, stats } = file.clone();
    let rows = Some(rows);
    let entry = Arc::new(());
    Arc::new(DataFile { location, bytes, rows, partition, stats, deletes: None, equality_deletes: Vec::new(), entry })
}
