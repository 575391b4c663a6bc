//! Finds the splits that a job has read up to a checkpoint, and where it has stopped in each.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use super::known::{KnownFiles, name_of};
use super::position::{LISTING, Skip};
use super::{Shared, Split, assignment};
use crate::builtin::filesystem::listing::FileInfo;
use crate::connect::replay::gone;
use crate::connect::{CoreInit, Position};
use crate::error::Result;
use crate::ids::{CoreId, SplitId};

/// See [`Replayable::until`](crate::connect::replay::Replayable::until).
pub(super) fn until(shared: &Shared, positions: &[Position]) -> Result<Shared> {
    let taken =
        if shared.monitor_interval.is_some() { of_watched_folder(shared, positions)? } else { listed(shared, positions)? };

    let mut unfinished = HashMap::<(PathBuf, Option<usize>), Skip>::new();
    for position in positions {
        let (mut resumed, queue) = shared.resume(position, None)?;
        unfinished.extend(queue.into_iter().map(|(id, split)| ((split.file.path.clone(), split.group), *resumed.skip(id))));
    }

    let mut splits = Vec::new();
    let mut ends = HashMap::new();
    for split in taken {
        let end = unfinished.get(&(split.file.path.clone(), split.group));
        if end.is_none_or(Skip::has_records) {
            ends.extend(end.map(|end| (SplitId(splits.len() as u32), end.inverse())));
            splits.push(split);
        }
    }

    Ok(Shared { monitor_interval: None, splits: OnceLock::from(Ok(splits)), ends: Arc::new(ends), ..shared.clone() })
}

fn listed(shared: &Shared, positions: &[Position]) -> Result<Vec<Split>> {
    let splits = shared.splits()?;
    match positions.iter().find_map(|position| position.get(&LISTING)?.as_u64()) {
        Some(digest) if digest == assignment::digest(splits) => Ok(splits.to_vec()),
        Some(_) => Err(gone("files were added, removed or changed since the job began")),
        None => Err(gone("the job began in a release that did not record its files")),
    }
}

fn of_watched_folder(shared: &Shared, positions: &[Position]) -> Result<Vec<Split>> {
    let mut files = shared.pattern.list()?;
    let present = HashSet::from_iter(files.iter().map(|file| name_of(&file.path)));
    let mut known = Vec::new();
    for (core, position) in positions.iter().enumerate() {
        let (mut of_core, _) = KnownFiles::resume(position, CoreInit { core: CoreId(core as u16), cores: positions.len() })?;
        of_core.follow_renames(&files);
        if !of_core.has_only(&present) {
            return Err(gone("files that the job has read were removed, or are too many to be known by name"));
        }
        known.push(of_core);
    }

    let reader_of = |file: &FileInfo| known.iter().find(|known| known.has_taken(name_of(&file.path)));
    files.retain(|file| reader_of(file).is_some());
    if let Some(file) = files.iter().find(|file| reader_of(file).is_some_and(|known| known.has_changed(file))) {
        return Err(gone(format_args!("file '{}' has changed since the job found it", file.path.display())));
    }

    shared.sort(&mut files);
    shared.splits_of_all(files)
}
