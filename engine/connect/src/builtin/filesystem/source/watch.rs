//! Finds the new files of a watched folder.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::growth::Growth;
use super::known::{KnownFiles, name_of};
use super::lull::{Follower, Lull};
use super::sharing::Verifier;
use super::{Shared, Split};
use crate::builtin::filesystem::failure::unreadable;
use crate::builtin::filesystem::listing::{FileInfo, stat_file};
use crate::connect::{CoreInit, Position};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::SplitId;

/// How often a scan also looks for removed files.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);

/// A core's state for discovering new files.
pub(super) struct Watch {
    /// How often the folder is scanned.
    interval: Duration,
    known: KnownFiles,
    growth: Growth,
    /// The number of the next split that this core finds; it grows by the number of cores, so that ids are unique across cores.
    next_id: usize,
    init: CoreInit,
    listed_at: Option<Instant>,
    swept_at: Instant,
    /// Whether it knows the folder only from a checkpoint.
    is_outdated: bool,
    /// Set if the job has several workers.
    verifier: Option<Verifier>,
    follower: Option<Follower>,
}

impl Watch {
    /// Starts after the initial listing, which found `splits`.
    pub fn new(interval: Duration, init: CoreInit, known: KnownFiles, splits: &[Split], verifier: Option<Verifier>) -> Self {
        let next_id = splits.len() + usize::from(init.core.0);
        let mut watch = Self::with(interval, init, known, next_id, verifier);
        for split in splits.iter().filter(|split| split.group.is_none_or(|group| group == 0)) {
            watch.see(&split.file, false);
        }
        watch.known.end_scan();
        watch
    }

    /// Resumes at a previous run's position. The first scan finds the files that it doesn't know.
    pub fn resume(interval: Duration, init: CoreInit, position: &Position, verifier: Option<Verifier>) -> Result<Self> {
        let (known, next_id) = KnownFiles::resume(position, init)?;
        Ok(Self { is_outdated: true, ..Self::with(interval, init, known, next_id, verifier) })
    }

    fn with(interval: Duration, init: CoreInit, known: KnownFiles, next_id: usize, verifier: Option<Verifier>) -> Self {
        if let Some(verifier) = verifier.as_ref().filter(|_| known.is_ordered()) {
            verifier.expect_first_core();
        }

        Self {
            interval,
            known,
            growth: Growth::default(),
            next_id,
            init,
            listed_at: None,
            swept_at: Instant::now(),
            is_outdated: false,
            verifier,
            follower: None,
        }
    }

    /// Follows the watermark of other cores while it has no files.
    pub fn following(self, lull: Arc<Lull>) -> Self {
        let grace = self.verifier.as_ref().map_or(Duration::ZERO, Verifier::grace);
        Self { follower: Some(Follower::new(lull, grace)), ..self }
    }

    /// The watermark that the last scan allows it to take over from other cores.
    pub fn take_watermark_us(&mut self) -> Option<i64> {
        self.follower.as_mut()?.take_due()
    }

    /// Whether another core reads all files.
    pub fn gets_no_files(&self) -> bool {
        self.known.is_ordered() && self.init.core.0 != 0
    }

    /// Whether the folder must be scanned before any row is read. Files that came since the checkpoint hold the watermark too.
    pub fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    /// The changes of its position since the last call.
    pub fn drain_changes(&mut self, changed: &mut Vec<(u64, Value)>) {
        self.known.drain_changes(self.next_id, changed);
    }

    /// Fails if this worker has a file that the worker responsible for it doesn't see.
    pub fn verify_sharing(&mut self) -> Result<()> {
        self.verifier.as_mut().map_or(Ok(()), |verifier| verifier.step(&self.known, Instant::now()))
    }

    /// Returns whether this core reads the file.
    fn see(&mut self, file: &FileInfo, is_renamed: bool) -> bool {
        if let Some(verifier) = &mut self.verifier {
            verifier.add(&file.path);
        }

        let is_read = self.known.see(file, is_renamed);
        if is_read {
            self.growth.follow(file);
        }
        is_read
    }

    fn warn_if_grown(&mut self, table: &str, file: &FileInfo) {
        let Some(size) = self.growth.take_grown(file) else { return };
        tracing::warn!(
            hint = "write each file under a hidden name and rename it when it is complete; copy the missed rows to a new file",
            "table '{table}' has read {} with {size} bytes, and won't read what was added since",
            file.path.display()
        );
    }

    /// This core's new splits, if a scan is due. `is_reading`: it has unfinished ones.
    pub fn scan(&mut self, shared: &Shared, is_reading: bool) -> Result<Vec<(SplitId, Split)>> {
        let is_waiting = self.listed_at.is_some_and(|at| at.elapsed() < self.interval);
        if is_waiting || self.verifier.as_ref().is_some_and(Verifier::is_full) {
            return Ok(Vec::new());
        }

        let began = Instant::now();
        self.listed_at = Some(began);
        self.is_outdated = false;

        let mut present = (self.swept_at.elapsed() >= SWEEP_INTERVAL).then(HashSet::new);
        let mut files = shared.pattern.list_unless(&mut |path| {
            if let Some(present) = &mut present {
                present.insert(name_of(path));
            }
            self.known.has(path) && !self.growth.follows(path)
        })?;
        for file in Vec::from_iter(files.extract_if(.., |file| self.growth.follows(&file.path) && self.known.has(&file.path))) {
            self.warn_if_grown(&shared.table, &file);
        }
        shared.sort(&mut files);

        let earlier = paths_of(shared, &files.iter().filter_map(|file| self.known.name_before(file)).collect())?;
        let mut own = Vec::new();
        let mut freed = HashSet::new();
        for file in files {
            let mut old_name = self.known.name_before(&file);
            // If it still has its old name too, this is a hard link, which counts as another file.
            if let Some(path) = old_name.and_then(|name| earlier.get(&name))
                && identity_at(path)? == file.identity
            {
                old_name = None;
            }
            freed.extend(old_name);
            freed.remove(&name_of(&file.path));
            if self.see(&file, old_name.is_some()) {
                own.push(file);
            }
        }

        let splits = shared.splits_of_all(own)?.into_iter().map(|split| Ok((self.take_id(&shared.table)?, split)));
        let splits = splits.collect::<Result<Vec<_>>>()?;
        // A file that takes the name of a renamed one, as in log rotation, is a new file.
        self.known.forget(&freed);

        if let Some(present) = present {
            self.known.sweep(&present);
            self.swept_at = began;
        }

        self.known.end_scan();
        if let Some(follower) = &mut self.follower {
            follower.scanned(began, is_reading || !splits.is_empty());
        }

        Ok(splits)
    }

    fn take_id(&mut self, table: &str) -> Result<SplitId> {
        let id = u32::try_from(self.next_id).map_err(|_| {
            Diagnostic::new(Code::SourceUnavailable, format!("table '{table}' exceeded the limit of 2^32 splits"))
        })?;
        self.next_id += self.init.cores;
        Ok(SplitId(id))
    }
}

/// The paths of those of `names` that exist.
fn paths_of(shared: &Shared, names: &HashSet<u64>) -> Result<HashMap<u64, PathBuf>> {
    let mut paths = HashMap::new();
    if !names.is_empty() {
        shared.pattern.list_unless(&mut |path| {
            let name = name_of(path);
            if names.contains(&name) {
                paths.insert(name, path.to_owned());
            }
            true
        })?;
    }

    Ok(paths)
}

fn identity_at(path: &Path) -> Result<Option<u64>> {
    Ok(stat_file(path).map_err(|error| unreadable(path, &error))?.and_then(|file| file.identity))
}
