//! The folders with a job's checkpoints on one worker's volume.
//!
//! ```text
//! checkpoints/.revisions    every folder here is one of this job
//!             <16 hex>/     a state. The job stays in it through edits and rescales; only an empty start begins another
//!             <16 hex> ─▶   a link from the name under which a worker without a start order looks for the job
//! ```

use std::cmp::Reverse;
use std::fs::{self, DirEntry};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::StoredJobs;
use tiderace_engine::runtime::restore::{Shape, StoredCheckpoint};
use tiderace_runner::order::{hash_of, rank};

use crate::job::checkpoints;

/// How many links are kept. A start makes up to three.
const LINKS_MAX: usize = 64;

/// Where a worker has its folders. Workers may share a directory outside of their working directory, so each has its own below it.
pub(crate) fn base(work: &Path, directory: &Path, ordinal: usize, workers: usize) -> PathBuf {
    let shared = work.join(directory);
    let own = work.join(directory).join(format!("worker-{ordinal}"));
    if checkpoints::is_private(directory) {
        return shared;
    }

    // Worker 0 stays where its state is when it gains or loses peers.
    let rank = |base: &Path| newest(base).map(|folder| folder.rank);
    let is_shared = ordinal == 0 && if workers == 1 { rank(&shared) >= rank(&own) } else { rank(&shared) > rank(&own) };
    if is_shared { shared } else { own }
}

/// A folder that has a checkpoint.
pub(crate) struct Folder {
    pub name: String,
    /// As far as this volume knows it.
    pub checkpoint: Result<StoredCheckpoint, Diagnostic>,
    pub rank: i64,
}

/// The folders that have a checkpoint, the newest first.
pub(crate) fn all(base: &Path) -> Vec<Folder> {
    let open = |entry: DirEntry| {
        let checkpoint = StoredCheckpoint::open(&entry.path()).transpose()?;
        let modified_us = || modified(&entry).duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as i64);
        let rank = checkpoint.as_ref().map_or_else(|_| modified_us(), rank);
        Some(Folder { name: entry.file_name().into_string().ok()?, checkpoint, rank })
    };

    let mut folders: Vec<Folder> = entries(base).filter(|entry| !entry.path().is_symlink()).filter_map(open).collect();
    folders.sort_by_key(|folder| Reverse(folder.rank));
    folders
}

pub(crate) fn newest(base: &Path) -> Option<Folder> {
    all(base).into_iter().next()
}

/// Marks `base` as the job's, and links the names of `definitions` to `folder`. An earlier release that is started with one of
/// these definitions then finds a checkpoint that it must refuse, instead of starting empty or from an outdated one.
pub(crate) fn adopt(base: &Path, folder: &str, definitions: &[String], shape: Shape) -> Result<(), Diagnostic> {
    let stored = StoredJobs::in_revisions(base, shape.cores, shape.max_parallelism)?;
    stored.mark_revisions()?;
    let names = definitions.iter().map(|definition| stored.key(definition)).filter(|name| name != folder);

    // Some file systems have no links. The operator refuses such a rollback in any case.
    if let Err(error) = remove_old_links(base).and_then(|()| names.into_iter().try_for_each(|name| link(base, &name, folder))) {
        tracing::warn!(
            code = %Code::CheckpointFailed,
            %error,
            "cannot create links in {}; an earlier release would start without state there",
            base.display()
        );
    }

    Ok(())
}

fn link(base: &Path, name: &str, folder: &str) -> io::Result<()> {
    let path = base.join(name);
    if path.is_symlink() {
        fs::remove_file(&path)?;
    } else if path.exists() {
        // No release has several workers, and their folder must have the same name on all volumes.
        if StoredCheckpoint::open(&path).is_ok_and(|stored| stored.is_some_and(|stored| stored.shape().workers > 1)) {
            return Ok(());
        }
        fs::rename(&path, base.join(hash_of(&[name, folder])))?;
    }

    std::os::unix::fs::symlink(folder, path)
}

fn remove_old_links(base: &Path) -> io::Result<()> {
    let mut links: Vec<DirEntry> = entries(base).filter(|entry| entry.path().is_symlink()).collect();
    links.sort_by_key(|link| Reverse(modified(link)));
    let mut unused = links.iter().enumerate().filter(|(age, link)| *age >= LINKS_MAX || !link.path().exists());
    unused.try_for_each(|(_, link)| fs::remove_file(link.path()))
}

/// A directory that can't be listed counts as empty here. The start then fails on it.
fn entries(base: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    let is_revision = |name: &[u8]| name.len() == 16 && name.iter().all(u8::is_ascii_hexdigit);
    fs::read_dir(base).into_iter().flatten().flatten().filter(move |entry| is_revision(entry.file_name().as_encoded_bytes()))
}

fn modified(entry: &DirEntry) -> SystemTime {
    entry.metadata().and_then(|metadata| metadata.modified()).unwrap_or(UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn links_are_bounded_and_displace_no_state() {
        let base = tempfile::tempdir().unwrap();
        let shape = Shape::new(1, 1, 128);
        let base = base.path();
        let own = hash_of(&["own"]);
        let outdated = base.join(StoredJobs::in_revisions(base, 1, 128).unwrap().key("job 0"));
        for folder in [base.join(&own), outdated.clone()] {
            fs::create_dir(folder).unwrap();
        }
        adopt(base, &own, &["job 0".to_owned()], shape).unwrap();
        assert_eq!(fs::read_link(outdated).unwrap(), Path::new(&own));

        for edit in 1..2 * LINKS_MAX {
            adopt(base, &own, &[format!("job {edit}")], shape).unwrap();
        }

        let (links, folders): (Vec<_>, Vec<_>) = entries(base).partition(|entry| entry.path().is_symlink());
        assert_eq!((links.len(), folders.len()), (LINKS_MAX + 1, 2));
    }
}
