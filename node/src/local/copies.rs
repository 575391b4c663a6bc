//! The copies that the workers of `run --copies` keep of each other's folders.

use std::fs::File;
use std::ops::Range;
use std::path::Path;

use tiderace_engine::error::Result;
use tiderace_runner::copies::{Layout, Place, Settings, recover_all};

use super::directory::{self, DirectoryRecord, WorkerDirectory};

pub(super) fn settings(directory: &Path, ordinal: usize, workers: usize, wanted: usize, start: String) -> Settings {
    let own = WorkerDirectory::of(directory, ordinal);
    let layout = Layout::of_process(own.path(), Path::new(directory::CHECKPOINTS));
    Settings { ordinal, workers, wanted, start, folder: own.copies(), layout, place: Place::default() }
}

/// Gives each worker's folder its current state, so that the directory can be read like any other. The caller holds its lock.
/// `is_optional` accepts that a state has no copy left.
pub fn bring_home(directory: &Path, record: &DirectoryRecord, is_optional: bool) -> Result<()> {
    if !has_copies(directory, record) {
        return Ok(());
    }
    // No start has this name, so every state is claimed.
    let start = format!("after {} in {}", record.epoch, std::process::id());
    let workers = record.shape.workers;
    let volumes = (0..record.folders()).map(|ordinal| settings(directory, ordinal, workers, workers, start.clone()));
    recover_all(volumes, if is_optional { 0..record.folders() } else { record.rescaled.clone() })
}

fn has_copies(directory: &Path, record: &DirectoryRecord) -> bool {
    (0..record.folders()).any(|ordinal| WorkerDirectory::of(directory, ordinal).copies().exists())
}

/// The directory's record and its lock, if any worker has copies.
fn lock_if_any(directory: &Path) -> Result<Option<(DirectoryRecord, File)>> {
    let record = DirectoryRecord::read(directory)?.filter(|record| has_copies(directory, record));
    record.map(|record| Ok((record, directory::lock(directory)?))).transpose()
}

/// Like [`bring_home`], before a job is planned. A job that `is_restored` from a savepoint needs none of its state.
pub fn recover(directory: &Path, is_restored: bool) -> Result<()> {
    match lock_if_any(directory)? {
        Some((record, _lock)) if !record.discards_copies => bring_home(directory, &record, is_restored),
        _ => Ok(()),
    }
}

/// Removes all copies, unless the job keeps several `copies`. A job that is refused must not get here.
pub fn remove_unwanted(directory: &Path, copies: usize) -> Result<()> {
    let Some((mut record, _lock)) = lock_if_any(directory)? else { return Ok(()) };
    if !record.discards_copies && copies > 1 {
        return Ok(());
    }
    // The copies that a crash leaves must not pass for the last ones.
    record.discards_copies = true;
    record.write(directory)?;
    remove_folders(directory, 0..record.folders())
}

pub(super) fn remove_folders(directory: &Path, mut ordinals: Range<usize>) -> Result<()> {
    ordinals.try_for_each(|ordinal| directory::remove_folder(&WorkerDirectory::of(directory, ordinal).copies()))
}

/// Removes the copies of workers that the checkpoint of `stored_workers` doesn't have. A new worker would take them for its state.
pub(super) fn forget_former_workers(directory: &Path, record: &DirectoryRecord, stored_workers: usize) -> Result<()> {
    let folders = record.folders();
    (0..folders).try_for_each(|ordinal| {
        let volume = settings(directory, ordinal, folders, folders, String::new());
        (stored_workers..folders).try_for_each(|worker| directory::remove_folder(&volume.folder_of(worker)))
    })
}
