//! Keeps a volume's log up to date with its files in the working directory.
//!
//! Files are of two kinds. *Data* (the cores' tables, outbox pieces) is uploaded once for each checkpoint. The rest is small, and
//! is read again for each record, always after the data: whatever has replaced a vanished piece is then there.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::log::{Entry, Log, VolumeRecord};
use crate::checkpoint::files::{Digest, FileError, Progress, Stamp, THREADS_MAX, if_found, in_parallel, is_plain, walk};
use crate::checkpoint::unusable;
use crate::error::Result;

/// Text files up to this size are stored in the record.
const TEXT_BYTES_MAX: u64 = 8 << 10;
/// How often small files are listed again because one was replaced meanwhile.
const SCANS_MAX: usize = 20;
/// How often a claim is tried. A request of this session's previous process may arrive late.
const CLAIMS_MAX: usize = 3;

/// What the next record says. A file without a stamp hasn't been compared yet.
type Files = BTreeMap<String, (Entry, Option<Stamp>)>;

/// Mirrors one volume. That of worker 0 includes all that belongs to no other worker, so it is also the one of a single process.
#[derive(Debug)]
pub(super) struct Mirror {
    root: PathBuf,
    worker: usize,
    log: Log<'static>,
    /// The number of the record that began this run, and how many objects the run has named.
    claim: AtomicU64,
    uploads: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    sequence: u64,
    recorded: VolumeRecord,
    files: Files,
    /// The objects of this and earlier runs that haven't been removed.
    objects: BTreeSet<String>,
}

impl State {
    fn insert(&mut self, changed: Files) {
        self.objects.extend(changed.values().filter_map(|(entry, _)| entry.object().map(str::to_owned)));
        self.files.extend(changed);
    }
}

/// Whether a path is that of an outbox piece.
pub(crate) fn is_piece(path: &str) -> bool {
    path.ends_with(".out")
}

/// Whether a path is in the folder of a core.
#[must_use]
pub fn is_of_tables(path: &str) -> bool {
    path.rsplit('/').nth(1).is_some_and(|folder| folder.starts_with("core-"))
}

fn is_data(path: &str) -> bool {
    is_piece(path) || is_of_tables(path)
}

impl Mirror {
    pub(super) fn new(root: &Path, worker: usize, log: Log<'static>) -> Self {
        Self {
            root: root.to_owned(),
            worker,
            log,
            claim: AtomicU64::default(),
            uploads: AtomicU64::default(),
            state: Mutex::default(),
        }
    }

    /// Takes the log over. The working directory must not be behind it: the newest record is the one that was `downloaded`, or
    /// one of this session.
    pub(super) fn claim(&self, session: &str, run: u64, downloaded: u64) -> Result<()> {
        for _ in 0..CLAIMS_MAX {
            let (newest, found) = self.log.newest()?;
            if newest != downloaded && found.owner != session {
                break;
            }

            let sequence = newest + 1;
            let recorded = VolumeRecord::new(session, run, found.files);
            if self.log.append(sequence, &recorded)? {
                self.claim.store(sequence, Ordering::Relaxed);
                let is_earlier =
                    |name: &String| name.split_once('-').is_some_and(|(of, _)| of.parse().is_ok_and(|of: u64| of < sequence));
                let objects = self.log.data.list()?.into_iter().filter(is_earlier).collect();
                let files = recorded.files.iter().map(|(path, entry)| (path.clone(), (entry.clone(), None))).collect();
                *self.state() = State { sequence, recorded, files, objects };
                return Ok(());
            }
        }

        Err(self.log.in_use())
    }

    /// Uploads new data, without keeping others from writing records.
    pub(super) fn upload_data(&self) -> Result<()> {
        let paths = self.scan(true)?;
        let known = self.state().files.clone();
        let changed = in_parallel(&paths, THREADS_MAX, |path| self.entry(path, &known))?;
        self.state().insert(changed.into_iter().flatten().collect());
        Ok(())
    }

    /// Writes a record, unless it would repeat the last. A file that is gone locally is dropped only if `may_drop` agrees, and
    /// nothing is written unless `check` accepts the paths: the working directory may be in the middle of being deleted.
    pub(super) fn record(
        &self,
        may_drop: impl Fn(&str) -> bool,
        check: impl FnOnce(&BTreeMap<String, Entry>) -> Result<()>,
    ) -> Result<()> {
        let mut state = self.state();
        let gone: Vec<String> = state.files.keys().filter(|path| may_drop(path) && self.is_gone(path)).cloned().collect();
        self.read_small_files(&mut state)?;

        // Some names come back.
        let gone: BTreeSet<String> = gone.into_iter().filter(|path| self.is_gone(path)).collect();
        let files = state.files.iter().filter(|(path, _)| !gone.contains(*path));
        let record = state.recorded.with_files(files.map(|(path, (entry, _))| (path.clone(), entry.clone())).collect());
        check(&record.files)?;

        if record != state.recorded {
            if !self.log.append(state.sequence + 1, &record)? {
                return Err(self.log.superseded());
            }
            state.sequence += 1;
            state.recorded = record;
        }

        state.files.retain(|path, _| !gone.contains(path));
        Ok(())
    }

    /// Removes objects that neither the last record nor the next names. This is safe even if another process has taken over:
    /// it began with that record or a later one, and its own objects have a higher claim.
    pub(super) fn remove_unused(&self) {
        let unused: Vec<String> = {
            let state = self.state();
            let entries = state.recorded.files.values().chain(state.files.values().map(|(entry, _)| entry));
            let used: BTreeSet<&str> = entries.filter_map(Entry::object).collect();
            state.objects.iter().filter(|name| !used.contains(name.as_str())).cloned().collect()
        };

        match self.log.data.remove(&unused) {
            Ok(()) => {
                let mut state = self.state();
                for name in &unused {
                    state.objects.remove(name);
                }
            }
            Err(error) => tracing::warn!("cannot remove files of old checkpoints: {}", error.message),
        }
    }

    /// Whether the volume of a worker above 0 was removed locally.
    pub(super) fn is_removed(&self) -> bool {
        self.is_gone(&volume(self.worker))
    }

    fn is_gone(&self, path: &str) -> bool {
        matches!(self.root.join(path).try_exists(), Ok(false))
    }

    fn read_small_files(&self, state: &mut State) -> Result<()> {
        for _ in 0..SCANS_MAX {
            let entries = self.scan(false)?.iter().map(|path| self.entry(path, &state.files)).collect::<Result<Vec<_>>>()?;
            let is_whole = entries.iter().all(Option::is_some);
            state.insert(entries.into_iter().flatten().collect());
            if is_whole {
                return Ok(());
            }
        }

        Err(unusable(&self.root, &"its files keep vanishing while they are read"))
    }

    /// A file's entry; uploads the file if the bucket lacks it. `None` if it has vanished.
    fn entry(&self, path: &str, known: &Files) -> Result<Option<(String, (Entry, Option<Stamp>))>> {
        let local = self.root.join(path);
        let failed = |error: io::Error| unusable(&local, &error);
        let Some(file) = if_found(File::open(&local)).map_err(failed)? else { return Ok(None) };
        let found = file.metadata().map_err(failed)?;
        let bytes = found.len();

        let stamp = Some(Stamp::of(&found));
        let done = |entry| Ok(Some((path.to_owned(), (entry, stamp))));
        if bytes <= TEXT_BYTES_MAX && !is_data(path) {
            let mut content = Vec::new();
            (&file).take(bytes).read_to_end(&mut content).map_err(failed)?;
            if let Ok(text) = String::from_utf8(content) {
                return done(Entry::Text(text));
            }
        }

        let read_digest = || Digest::of_file(&file, &|_| Ok(())).map_err(failed);
        match known.get(path) {
            Some((entry, known)) if *known == stamp => return done(entry.clone()),
            Some((entry, None)) if entry.digest() == read_digest()? => return done(entry.clone()),
            Some(_) | None => {}
        }

        let name = format!("{}-{}", self.claim.load(Ordering::Relaxed), self.uploads.fetch_add(1, Ordering::Relaxed));
        let digest = self.log.data.upload(&name, &file, bytes, &Progress::silent())?;
        done(Entry::Object { name, digest })
    }

    /// The paths of the volume's data files, or of the others.
    fn scan(&self, wants_data: bool) -> Result<Vec<String>> {
        // Hidden files are scratch.
        let is_mirrored = |path: &str| is_plain(path) && !path.ends_with(".new");
        let is_volume = |path: &str| path.starts_with("worker-") && !path.contains('/');
        let includes = |path: &str| is_mirrored(path) && !is_volume(path);
        let mut folders = vec![format!("{}/", volume(self.worker))];
        folders.extend((self.worker == 0).then(String::new));

        let mut files = Vec::new();
        for folder in folders {
            let walked = walk(&self.root, &folder, &includes, &mut |path, _| {
                if includes(&path) && is_data(&path) == wants_data {
                    files.push(path);
                }
                Ok(())
            });
            walked.map_err(|FileError { path, error }| unusable(&path, &error))?;
        }

        Ok(files)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // After a panic the job has failed.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The path of a worker's volume in the job's directory.
pub(super) fn volume(worker: usize) -> String {
    crate::checkpoint::target::worker_volume(Path::new(""), worker).to_string_lossy().into_owned()
}
