//! The copies that the workers of `run --copies` keep of each other's folders.

use std::fs::File;
use std::ops::Range;
use std::path::Path;

use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::runtime::remote::is_remote;
use tiderace_node::job_file::JobFile;
use tiderace_runner::copies::{Layout, Place, Settings, recover_all};

use super::directory::{self, Directory, DirectoryRecord, WorkerDirectory};
use crate::args::RunArgs;

/// How many copies the flag or the manifest asks for.
pub(super) fn wanted(file: &JobFile, arguments: &RunArgs, workers: usize, location: &Path) -> Result<usize> {
    let copies = arguments.copies.map_or(file.copies.min(workers), usize::from);
    let (why, hint) = if copies > workers {
        (format!("each of the {workers} workers keeps at most one"), "raise --workers, or lower --copies")
    } else if copies > 1 && is_remote(location) {
        ("the checkpoints are in a bucket, where every worker can read them already".to_owned(), "use a folder, or --copies 1")
    } else {
        return Ok(copies);
    };
    Err(Diagnostic::new(Code::InvalidConfig, format!("cannot keep {copies} copies: {why}")).hint(hint))
}

pub(super) fn settings(directory: &Path, ordinal: usize, workers: usize, wanted: usize, start: String) -> Settings {
    let own = WorkerDirectory::of(directory, ordinal);
    let layout = Layout::of_process(own.path(), Path::new(directory::CHECKPOINTS));
    Settings { ordinal, workers, wanted, start, folder: own.copies(), layout, place: Place::default() }
}

/// Gives each worker's folder its current state, so that the directory can be read like any other. The caller holds its lock.
/// `is_optional` accepts that a state has no copy left.
pub(super) fn bring_home(directory: &Path, record: &DirectoryRecord, is_optional: bool) -> Result<()> {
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

/// Like [`bring_home`], before a job is planned.
pub(crate) fn recover(directory: &Path, arguments: &RunArgs) -> Result<()> {
    match lock_if_any(directory)? {
        Some((record, _lock)) if !record.discards_copies => {
            bring_home(directory, &record, arguments.restore.restore_from.is_some())
        }
        _ => Ok(()),
    }
}

/// Removes all copies, unless the job keeps several `copies`. A job that is refused must not get here.
pub(crate) fn remove_unwanted(directory: &Path, copies: usize) -> Result<()> {
    let Some((mut record, _lock)) = lock_if_any(directory)? else { return Ok(()) };
    if !record.discards_copies && copies > 1 {
        return Ok(());
    }
    // The copies that a crash leaves must not pass for the last ones.
    record.discards_copies = true;
    record.write(directory)?;
    remove_folders(directory, 0..record.folders())
}

fn remove_folders(directory: &Path, mut ordinals: Range<usize>) -> Result<()> {
    ordinals.try_for_each(|ordinal| directory::remove_folder(&WorkerDirectory::of(directory, ordinal).copies()))
}

/// Removes the copies of workers that the checkpoint of `stored_workers` doesn't have. A new worker would take them for its state.
pub(super) fn forget_former_workers(directory: &Directory, stored_workers: usize) -> Result<()> {
    let folders = directory.record.folders();
    (0..folders).try_for_each(|ordinal| {
        let volume = settings(&directory.path, ordinal, folders, folders, String::new());
        (stored_workers..folders).try_for_each(|worker| directory::remove_folder(&volume.folder_of(worker)))
    })
}

/// Call it once the start has a checkpoint: the copies in the folders of former workers no longer count.
pub(super) fn end_rescale(directory: &mut Directory) -> Result<()> {
    if directory.record.rescaled.is_empty() {
        return Ok(());
    }
    remove_folders(&directory.path, directory.record.shape.workers..directory.record.folders())?;
    directory.record.rescaled = 0..0;
    directory.write()
}
