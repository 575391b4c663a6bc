//! The files of a volume that are copied, and how to tell that one has changed.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};
use tiderace_runtime::runtime::files::{Digest, Stamp, if_found, is_plain, walk};
use twox_hash::XxHash3_64;

/// Files up to this size are compared by content, as one may be replaced twice within a tick of the file system's clock.
const SMALL_BYTES_MAX: u64 = 8 << 10;
/// The files beside the folders of revisions. All other hidden files are scratch.
const MARKERS: [&str; 2] = [".revisions", "checkpoints-owner.json"];
const SEGMENT_ENDING: &str = ".seg";

/// Where a worker's state is on its volume.
#[derive(Clone, Debug)]
pub struct Layout {
    pub(super) root: PathBuf,
    /// Relative to the root: empty, or with a final slash.
    checkpoints: String,
    /// The folder of webhook logs, likewise. A volume with one has its checkpoints in a folder for each revision.
    logs: Option<String>,
}

/// How a file changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Tables and outbox pieces: large, and needed only once a checkpoint is prepared.
    Data,
    /// Written in place. Its writer reports each change.
    Log,
    /// Small, and replaced as a whole.
    Metadata,
}

/// A file as its folder lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Found {
    pub bytes: u64,
    pub inode: u64,
    /// Changes with the file.
    pub stamp: String,
    /// It is a segment of a log that a later one follows, so it no longer changes.
    pub is_sealed: bool,
}

/// The digests that were computed so far, each with the stamp that its file had.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Digests(pub BTreeMap<String, (String, Digest)>);

impl Layout {
    /// The working directory of `serve`, with the two folders relative to it.
    pub fn of_pod(root: &Path, checkpoints: &Path, logs: &str) -> Self {
        Self { root: root.to_owned(), checkpoints: folder_text(checkpoints), logs: Some(format!("{logs}/")) }
    }

    /// A worker's folder in a directory that the workers share, and that has the webhook logs itself.
    pub fn of_process(root: &Path, checkpoints: &Path) -> Self {
        Self { root: root.to_owned(), checkpoints: folder_text(checkpoints), logs: None }
    }

    pub(super) fn at(&self, root: PathBuf) -> Self {
        Self { root, ..self.clone() }
    }

    /// Whether a file has input or output that nothing else can bring back.
    pub(super) fn is_irreplaceable(&self, path: &str) -> bool {
        Kind::of(path) == Kind::Log || path.ends_with(".out") || self.logs.as_ref().is_some_and(|logs| path.starts_with(logs))
    }

    pub(super) fn has_logs(&self) -> bool {
        self.logs.is_some()
    }

    /// Whether a file or folder is copied. Such a path stays below the root.
    pub(super) fn includes(&self, path: &str) -> bool {
        let is_plain = |path: &str| is_plain(path) && !path.ends_with(".new") && !path.ends_with(".tmp");
        if let Some(rest) = self.logs.as_ref().and_then(|logs| path.strip_prefix(logs)) {
            return is_plain(rest);
        }
        let Some(rest) = path.strip_prefix(&self.checkpoints) else { return false };

        let is_revision = |name: &str| name.len() == 16 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        MARKERS.contains(&rest) || is_plain(rest) && (self.logs.is_none() || rest.split('/').next().is_some_and(is_revision))
    }

    /// The path of a file that is copied, relative to the root.
    pub(super) fn relative(&self, file: &Path) -> Option<String> {
        let mut path = folder_text(file.strip_prefix(&self.root).ok()?);
        path.pop();
        self.includes(&path).then_some(path)
    }

    /// All files that are copied. Links are not followed.
    pub(super) fn scan(&self) -> io::Result<BTreeMap<String, Found>> {
        let mut files = BTreeMap::new();
        for folder in [&self.checkpoints].into_iter().chain(&self.logs) {
            let walked = walk(&self.root, folder, &|path| self.includes(path), &mut |path, entry| {
                if self.includes(&path)
                    && let Some(found) = if_found(entry.metadata())?.filter(Metadata::is_file)
                {
                    files.insert(path, Found::of(&found));
                }
                Ok(())
            });
            walked.map_err(|failure| failure.error)?;
        }

        let mut later = None;
        for (path, file) in files.iter_mut().rev().filter(|(path, _)| path.ends_with(SEGMENT_ENDING)) {
            let folder = path.rsplit_once('/').map(|(folder, _)| folder);
            file.is_sealed = std::mem::replace(&mut later, folder) == folder;
        }

        Ok(files)
    }
}

impl Kind {
    pub fn of(path: &str) -> Self {
        let folder = path.rsplit('/').nth(1).unwrap_or_default();
        if folder == "undo" || path.ends_with(SEGMENT_ENDING) {
            Self::Log
        } else if folder.starts_with("core-") || path.ends_with(".out") {
            Self::Data
        } else {
            Self::Metadata
        }
    }
}

impl Found {
    pub fn of(file: &Metadata) -> Self {
        Self { bytes: file.len(), inode: file.ino(), stamp: Stamp::of(file).to_string(), is_sealed: false }
    }
}

impl Digests {
    /// `None` if the file must be read to know it.
    pub fn get(&self, path: &str, found: &Found) -> Option<Digest> {
        let is_reliable = match Kind::of(path) {
            Kind::Data => true,
            Kind::Log => found.is_sealed,
            Kind::Metadata => found.bytes > SMALL_BYTES_MAX,
        };
        self.0.get(path).filter(|(stamp, _)| is_reliable && *stamp == found.stamp).map(|(_, digest)| *digest)
    }

    /// Whether a file has other content than before, although nothing has written to it.
    pub fn contradicts(&self, path: &str, found: &Found, digest: Digest) -> bool {
        // A sink's small files have no checksums of their own. They are replaced by a rename, which changes the stamp.
        let is_of_sink = path.rsplit('/').nth(1).is_some_and(|folder| folder.starts_with("table-"));
        let is_comparable = match Kind::of(path) {
            Kind::Data => true,
            Kind::Log => false,
            Kind::Metadata => is_of_sink || found.bytes > SMALL_BYTES_MAX,
        };
        is_comparable && self.0.get(path).is_some_and(|(stamp, known)| *stamp == found.stamp && *known != digest)
    }

    pub fn insert(&mut self, path: &str, found: &Found, digest: Digest) {
        let may_change_unseen = Kind::of(path) == Kind::Log && !found.is_sealed;
        self.0.insert(path.to_owned(), (if may_change_unseen { String::new() } else { found.stamp.clone() }, digest));
    }
}

/// Stands for a set of files with their lengths. That of a log doesn't count, as it changes between two batches.
pub(super) fn fingerprint<'a>(files: impl Iterator<Item = (&'a String, u64)>) -> u64 {
    let hash = |(path, bytes): (&String, u64)| {
        XxHash3_64::oneshot_with_seed(if Kind::of(path) == Kind::Log { 0 } else { bytes }, path.as_bytes())
    };
    files.map(hash).fold(0, u64::wrapping_add)
}

fn folder_text(path: &Path) -> String {
    let names = path.components().filter(|part| *part != Component::CurDir);
    names.map(|name| format!("{}/", name.as_os_str().to_string_lossy())).collect()
}
