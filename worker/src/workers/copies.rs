//! The copies that the workers of `run --copies` keep of each other's folders.

use std::path::Path;

use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::runtime::remote::is_remote;
use tiderace_runner::copies::{Layout, Place, Settings, recover_all};

use super::directory::{self, Record, WorkerDirectory};
use crate::cli::args::RunArgs;
use crate::job::job_file::JobFile;

/// How many copies the flag or the manifest asks for.
pub(super) fn wanted(file: &JobFile, arguments: &RunArgs, workers: usize, location: &Path) -> Result<usize> {
    let copies = arguments.copies.map_or(file.copies.min(workers), usize::from);
    let (why, hint) = if copies > workers {
        (format!("each of the {workers} workers keeps at most one"), "raise --workers, or lower --copies")
    } else if copies > 1 && is_remote(location) {
        ("the checkpoints are in S3, where every worker can read them already".to_owned(), "use a folder, or --copies 1")
    } else {
        return Ok(copies);
    };
    Err(Diagnostic::new(Code::InvalidConfig, format!("cannot keep {copies} copies: {why}")).hint(hint))
}

pub(super) fn settings(directory: &Path, ordinal: usize, (workers, wanted): (usize, usize), start: String) -> Settings {
    let own = WorkerDirectory::of(directory, ordinal);
    let layout = Layout::of_process(own.path(), Path::new(directory::CHECKPOINTS));
    Settings { ordinal, workers, wanted, start, folder: own.copies(), layout, place: Place::default() }
}

/// Gives each worker's folder its current state, so that the directory can be read like any other. The caller holds its lock.
/// `is_optional` accepts that a state has no copy left.
pub(super) fn bring_home(directory: &Path, record: &Record, is_optional: bool) -> Result<()> {
    let workers = record.shape.workers;
    if (0..workers).all(|ordinal| !WorkerDirectory::of(directory, ordinal).copies().exists()) {
        return Ok(());
    }
    // No start has this name, so every state is claimed.
    let start = format!("after {} in {}", record.epoch, std::process::id());
    recover_all((0..workers).map(|ordinal| settings(directory, ordinal, (workers, workers), start.clone())), is_optional)
}

/// Like [`bring_home`], before a job is planned for `workers` that keep `copies`. Copies that it cannot use are removed.
pub(crate) fn prepare(directory: &Path, workers: usize, copies: usize, arguments: &RunArgs) -> Result<()> {
    let Some(mut record) = Record::read(directory)? else { return Ok(()) };
    let folders = Vec::from_iter((0..record.shape.workers).map(|ordinal| WorkerDirectory::of(directory, ordinal).copies()));
    let lock = folders.iter().any(|folder| folder.exists()).then(|| directory::lock(directory)).transpose()?;
    if !record.discards_copies {
        bring_home(directory, &record, arguments.restore.restore_from.is_some())?;
    }
    if lock.is_some() && (record.discards_copies || copies == 1 || workers != record.shape.workers) {
        // The copies that a crash leaves must not pass for the last ones.
        record.discards_copies = true;
        record.write(directory)?;
        folders.iter().try_for_each(|folder| directory::remove_folder(folder))?;
    }
    Ok(())
}
