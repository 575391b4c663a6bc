//! The side of the process that runs a worker: it keeps each standby's copy equal to its own files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::{Deref, DerefMut, Range};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_runtime::runtime::files::{Digest, Failure, Progress, Receive, Source, read_in_parts};
use tiderace_runtime::runtime::{CopyScope, Standbys};

use super::claim::{self, Claimed, Own};
use super::integrity::{LogLengths, examine};
use super::link::{Link, NO_ROOM, Outcome, POLL_INTERVAL, Transport, Trouble};
use super::message::{Batch, CONTENT_BYTES_MAX, CopyRecord, Operation, Position};
use super::repair::{self, Repairs};
use super::space::Tables;
use super::store::unusable;
use super::tree::{Digests, Found, Kind, Layout, fingerprint};
use super::upload::Upload;
use super::{Copies, register};

/// How often an update starts over, because a file has vanished or the standby has yet to end its own run of that worker.
const ATTEMPTS_MAX: u32 = 50;
/// An update that fails sooner is repeated once, as the standby may just have restarted.
const QUICK_FAILURE: Duration = Duration::from_secs(1);

/// How long a standby keeps logs and output that are gone here. If that is because the volume is being deleted, the process has
/// noticed by then.
pub(super) const REMOVAL_DELAY: Duration = Duration::from_secs(3);

/// This process's right to run a worker on its files. Drop it only when no thread can write to them any more.
#[derive(Debug)]
pub(crate) struct Claim {
    holder: Arc<Holder>,
    repairer: Thread,
}

#[derive(Debug)]
pub(super) struct Holder {
    pub copies: Arc<Copies>,
    transport: Arc<dyn Transport>,
    pub owner: usize,
    generation: u64,
    layout: Layout,
    /// The folder below the layout's root that runs write their checkpoints to.
    checkpoints: OnceLock<PathBuf>,
    digests: Mutex<Digests>,
    lengths: LogLengths,
    /// `None` while a thread has it. Not a plain mutex, as a wait for it must end with the run.
    state: Mutex<Option<State>>,
    returned: Condvar,
    pub repairs: Mutex<Repairs>,
    /// A run has loaded the state, so it is worth copying.
    pub has_begun: AtomicBool,
    pub is_over: AtomicBool,
}

#[derive(Debug)]
pub(super) struct State {
    pub record: CopyRecord,
    /// A majority has the record, and it names these standbys.
    pub is_recorded: bool,
    /// Each with what it has, if that is known.
    pub standbys: BTreeMap<usize, Option<View>>,
    batches: u64,
    /// Since when each file is gone that waits for [`REMOVAL_DELAY`].
    gone: BTreeMap<String, Instant>,
    /// When a standby was last added.
    pub extended: Instant,
}

/// What a standby has.
#[derive(Clone, Debug)]
pub(super) struct View {
    pub position: Option<Position>,
    /// With its inode here, if it is a log that has had every write since.
    files: BTreeMap<String, (Digest, Option<u64>)>,
}

/// Files that are staged on a standby: by path, what each was here, and its number there.
pub(super) type Staged = BTreeMap<String, (Found, u64, Digest)>;

/// One thread's access to the [`State`].
pub(super) struct Turn<'a>(&'a Holder, Option<State>);

/// A file that is sent to a standby. `pace` is told the size of each part.
struct Outgoing<'a> {
    holder: &'a Holder,
    file: &'a File,
    pace: &'a dyn Fn(usize),
}

impl Claim {
    /// Waits until this process has the worker's state, and no other may change it.
    pub fn take(
        copies: &Arc<Copies>,
        transport: Arc<dyn Transport>,
        owner: usize,
        is_suspect: bool,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Self> {
        let link = Link { copies, transport: &*transport, owner, generation: 0, is_cancelled };
        let claimed = claim::claim(&link, if is_suspect { Own::Suspect } else { Own::Trusted });
        copies.set_wait(owner, None);

        let Claimed { record, layout, digests } = claimed.map_err(|trouble| trouble.diagnostic(owner))?;
        let standbys = record.current.iter().filter(|worker| **worker != record.holder).map(|worker| (*worker, None)).collect();
        let holder = Arc::new(Holder {
            copies: copies.clone(),
            transport,
            owner,
            generation: record.generation,
            layout,
            checkpoints: OnceLock::new(),
            digests: Mutex::new(digests),
            lengths: LogLengths::of(&copies.settings.folder_of(owner)),
            state: Mutex::new(Some(State {
                record,
                is_recorded: true,
                standbys,
                batches: 0,
                gone: BTreeMap::new(),
                extended: Instant::now(),
            })),
            returned: Condvar::new(),
            repairs: Mutex::default(),
            has_begun: false.into(),
            is_over: false.into(),
        });

        let repaired = holder.clone();
        let repairer = thread::Builder::new().name(format!("copies-{owner}")).spawn(move || repair::run(&repaired));
        let repairer = repairer.inspect_err(|_| copies.end_use(owner));
        let repairer =
            repairer.map_err(|error| Diagnostic::internal(format!("cannot start a thread to repair copies: {error}")))?;
        Ok(Self { holder, repairer: repairer.thread().clone() })
    }

    /// Names the folder whose next checkpoint the volume keeps room for.
    pub fn set_checkpoints(&self, folder: &Path) {
        self.holder.checkpoints.get_or_init(|| folder.to_owned());
    }

    pub fn standbys(&self) -> Arc<dyn Standbys> {
        self.holder.clone()
    }

    /// Whether another process is known to have claimed the state since.
    pub fn is_superseded(&self) -> bool {
        self.holder.is_over.load(Ordering::Acquire)
            || self.holder.copies.standing(self.holder.owner).promised > self.holder.generation
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.holder.is_over.store(true, Ordering::Release);
        self.holder.copies.end_use(self.holder.owner);
        self.holder.copies.set_wait(self.holder.owner, None);
        self.holder.copies.forget_refusals(self.holder.owner, |_| true);
        self.repairer.unpark();
    }
}

impl Holder {
    /// Runs `work`, which ends with the claim at the latest.
    pub fn with_link<T>(&self, is_cancelled: &dyn Fn() -> bool, work: impl FnOnce(&Link<'_>) -> Outcome<T>) -> Outcome<T> {
        let is_cancelled = &|| self.is_over.load(Ordering::Acquire) || is_cancelled();
        let link = Link {
            copies: &self.copies,
            transport: &*self.transport,
            owner: self.owner,
            generation: self.generation,
            is_cancelled,
        };

        let outcome = link.check().and_then(|()| work(&link));
        if matches!(outcome, Err(Trouble::Superseded)) {
            self.is_over.store(true, Ordering::Release);
        }

        outcome
    }

    pub fn turn(&self, link: &Link<'_>) -> Outcome<Turn<'_>> {
        loop {
            let waited = self.returned.wait_timeout_while(lock(&self.state), POLL_INTERVAL, |state| state.is_none());
            if let Some(state) = waited.unwrap_or_else(PoisonError::into_inner).0.take() {
                return Ok(Turn(self, Some(state)));
            }
            link.check()?;
        }
    }

    pub fn scan(&self) -> Outcome<BTreeMap<String, Found>> {
        self.layout.scan().map_err(|error| self.cannot_read(error))
    }

    /// Asks a worker what it has. With `compares_logs` no log may change until the view is used, so the caller needs the turn.
    pub fn view_of(&self, link: &Link<'_>, worker: usize, compares_logs: bool) -> Outcome<View> {
        let listing = link.list(worker, false)?;
        let found = self.scan()?;
        let compare = |(path, digest): (&String, Digest)| {
            let log = found.get(path).filter(|file| Kind::of(path) == Kind::Log && (compares_logs || file.is_sealed));
            let inode = log
                .filter(|file| file.bytes == digest.bytes && self.digest(path, file).is_ok_and(|own| own == digest))
                .map(|file| file.inode);
            (path.clone(), (digest, inode))
        };
        Ok(View { position: listing.position, files: listing.files.iter().map(compare).collect() })
    }

    /// The tables in a worker's outdated copy that are gone here.
    pub fn obsolete(&self, view: &View) -> Outcome<Vec<String>> {
        let found = self.scan()?;
        let is_table = |path: &&String| Kind::of(path) == Kind::Data && !self.layout.is_irreplaceable(path);
        Ok(view.files.keys().filter(is_table).filter(|path| !found.contains_key(*path)).cloned().collect())
    }

    /// Stages the data files and full segments that a worker lacks, and returns their size. `pace` is told the size of each part.
    pub fn stage_data(
        &self,
        link: &Link<'_>,
        worker: usize,
        view: &View,
        staged: &mut Staged,
        pace: &dyn Fn(usize),
    ) -> Outcome<u64> {
        let mut upload = Upload::new(*link, worker);
        let mut bytes = 0;
        let mut added = Staged::new();
        for (path, file) in self.scan()?.into_iter().filter(|(path, file)| Kind::of(path) == Kind::Data || file.is_sealed) {
            let is_staged = staged.get(&path).is_some_and(|(known, ..)| *known == file);
            match self
                .has(view, &path, &file)
                .and_then(|has| (!has && !is_staged).then(|| self.send(&mut upload, &path, &file, pace)).transpose())
            {
                Ok(Some(sent)) => {
                    bytes += sent.2.bytes;
                    added.insert(path, sent);
                }
                Ok(None) | Err(Trouble::Changed) => {}
                Err(trouble) => return Err(trouble),
            }
        }

        upload.flush()?;
        staged.extend(added);
        Ok(bytes)
    }

    /// Brings a worker's copy up to date in one batch. Without `may_remove` it keeps the files that are gone here.
    pub fn update(
        &self,
        link: &Link<'_>,
        state: &mut State,
        worker: usize,
        view: &mut View,
        staged: Option<&Staged>,
        may_remove: Option<&dyn Fn() -> bool>,
    ) -> Outcome<()> {
        // What has replaced a file is there once that file is gone, so the second scan finds it.
        let before = may_remove.map(|_| self.scan()).transpose()?;
        let found = self.scan()?;
        let mut upload = Upload::new(*link, worker);
        let mut files = view.files.clone();
        let mut batch = Batch { base: view.position, clears_staged: staged.is_some(), ..Batch::default() };

        for (path, file) in found.iter().filter(|(path, _)| staged.is_some() || Kind::of(path) != Kind::Data) {
            if !self.has(view, path, file)? {
                if Kind::of(path) == Kind::Log {
                    batch.log_lengths.insert(path.clone(), self.lengths.get(path, file.inode));
                }
                let earlier = staged.and_then(|staged| staged.get(path)).filter(|(known, ..)| known == file).cloned();
                let (sent, number, digest) = earlier.map_or_else(|| self.send(&mut upload, path, file, &|_| {}), Ok)?;
                batch.puts.insert(path.clone(), (number, digest));
                files.insert(path.clone(), (digest, Some(sent.inode)));
            }
        }

        if let Some(before) = before.filter(|_| may_remove.is_some_and(|may_remove| may_remove())) {
            batch.removals =
                files.keys().filter(|path| !before.contains_key(*path) && !found.contains_key(*path)).cloned().collect();

            // A copy that is made equal anew may have files of an unfinished batch, which must go at once.
            if staged.is_none() {
                let is_kept = |path: &String| {
                    files.contains_key(path) || state.standbys.values().flatten().any(|other| other.files.contains_key(path))
                };
                state.gone.retain(|path, _| !found.contains_key(path) && is_kept(path));
                let mut is_due =
                    |path: &String| state.gone.entry(path.clone()).or_insert_with(Instant::now).elapsed() >= REMOVAL_DELAY;
                batch.removals.retain(|path| !self.layout.is_irreplaceable(path) || is_due(path));
            }

            for path in &batch.removals {
                files.remove(path);
            }
            lock(&self.digests).0.retain(|path, _| found.contains_key(path));
        }

        // A position of this generation keeps the late writes of earlier holders out.
        if batch.puts.is_empty() && batch.removals.is_empty() && view.position.is_some_and(|(of, _)| of == self.generation) {
            return Ok(());
        }

        state.batches += 1;
        let position = Some((self.generation, state.batches));
        batch.position = position;
        batch.fingerprint = Some(fingerprint(files.iter().map(|(path, (digest, _))| (path, digest.bytes))));
        upload.commit(batch)?;
        *view = View { position, files };
        Ok(())
    }

    /// Has a majority store who the standbys are now, unless it has.
    pub fn record(&self, link: &Link<'_>, state: &mut State) -> Outcome<()> {
        if !state.is_recorded {
            state.record.revision += 1;
            state.record.current = state.standbys.keys().copied().chain([state.record.holder]).collect();
            register::write(link, &state.record)?;
            state.is_recorded = true;
        }
        Ok(())
    }

    /// Has the workers that need the room remove their copies, once the record no longer names them.
    pub fn release(&self, link: &Link<'_>, state: &mut State, workers: &[usize]) -> Outcome<()> {
        for worker in workers {
            state.remove(*worker, self.owner, NO_ROOM);
            self.copies.note_refusal(self.owner, *worker);
        }
        self.record(link, state)?;

        for worker in workers {
            // The next check tries again.
            let _kept = link.call(*worker, Operation::Discard, &[]);
        }

        Ok(())
    }

    /// Tells the volume's account how large the state is, and will be with the next checkpoint.
    fn measure(&self) {
        let bytes = self.copies.size_of(self.owner);
        let next_bytes = self.checkpoints.get().map_or(0, |folder| Tables::of(folder).next_bytes);
        self.copies.note_size(self.owner, bytes);
        self.copies.expect(self.owner, self.generation, bytes + next_bytes);
    }

    /// Calls `step` with each standby and its view, and whether that was just listed. Goes on without those that fail.
    fn for_each_standby(
        &self,
        link: &Link<'_>,
        state: &mut State,
        mut step: impl FnMut(&mut State, (usize, &mut View), bool) -> Outcome<()>,
    ) -> Outcome<()> {
        let mut full = Vec::new();
        for worker in Vec::from_iter(state.standbys.keys().copied()) {
            let began = Instant::now();
            let mut may_repeat = true;

            // A step that is cancelled or fails may have been applied, so the view is put back only after a success.
            let mut known = state.standbys.insert(worker, None).flatten();
            let mut is_listed = false;
            for attempt in 1..=ATTEMPTS_MAX {
                is_listed |= known.is_none();
                let stepped = known.take().map_or_else(|| self.view_of(link, worker, true), Ok).and_then(|view| {
                    let view = known.insert(view);
                    view.position.ok_or_else(|| Trouble::Peer("its copy is missing or damaged".to_owned()))?;
                    step(state, (worker, view), is_listed)
                });

                match stepped {
                    Ok(()) => _ = state.standbys.insert(worker, known),
                    Err(Trouble::Changed) if attempt < ATTEMPTS_MAX => continue,
                    Err(Trouble::InUse) if attempt < ATTEMPTS_MAX => {
                        thread::sleep(POLL_INTERVAL);
                        continue;
                    }
                    Err(Trouble::Peer(_)) if attempt < ATTEMPTS_MAX && began.elapsed() < QUICK_FAILURE && may_repeat => {
                        known = None;
                        may_repeat = false;
                        continue;
                    }
                    Err(Trouble::Peer(reason)) => state.remove(worker, self.owner, &reason),
                    Err(Trouble::Full) => full.push(worker),
                    Err(Trouble::InUse) => state.remove(worker, self.owner, "it still runs that worker itself"),
                    Err(trouble) => return Err(trouble),
                }

                break;
            }
        }

        self.release(link, state, &full)
    }

    fn copy_scope(&self, link: &Link<'_>, scope: CopyScope<'_>) -> Outcome<()> {
        let (has_data, may_remove) = match scope {
            CopyScope::Start(may_remove) => (true, Some(may_remove)),
            CopyScope::Data => (true, None),
            CopyScope::Commit(may_remove) => (false, Some(may_remove)),
            CopyScope::Metadata => (false, None),
        };

        if has_data {
            self.measure();
        }

        // Tables take long, so they are staged while writes to logs go on.
        let mut staged = BTreeMap::<usize, Staged>::new();
        let mut failed = Vec::new();
        if matches!(scope, CopyScope::Data) {
            self.copies.note_checkpoint(self.owner);
            let views = self.turn(link)?.standbys.clone();
            for (worker, view) in views.iter().filter_map(|(worker, view)| Some((*worker, view.as_ref()?))) {
                let began = Instant::now();
                match self.stage_data(link, worker, view, staged.entry(worker).or_default(), &|_| {}) {
                    Err(Trouble::Peer(reason)) if began.elapsed() >= QUICK_FAILURE => failed.push((worker, reason)),
                    Ok(_) | Err(Trouble::Peer(_) | Trouble::InUse | Trouble::Full) => {}
                    Err(trouble) => return Err(trouble),
                }
            }
        }

        let mut state = self.turn(link)?;
        for (worker, reason) in &failed {
            state.remove(*worker, self.owner, reason);
        }

        if matches!(scope, CopyScope::Start(_)) {
            for view in state.standbys.values_mut() {
                *view = None;
            }
        }

        self.for_each_standby(link, &mut state, |state, (worker, view), is_listed| {
            let none = Staged::new();
            let staged = if is_listed { Some(&none) } else { has_data.then(|| staged.get(&worker).unwrap_or(&none)) };
            self.update(link, state, worker, view, staged, may_remove)
        })?;

        let position = (self.generation, state.batches);
        drop(state);

        match scope {
            CopyScope::Start(_) => {
                self.has_begun.store(true, Ordering::Release);
                repair::at_start(self, link)
            }
            CopyScope::Commit(_) => {
                let digests = lock(&self.digests).clone();
                self.copies.note_progress(self.owner, position, digests).map_err(Trouble::Failed)
            }
            CopyScope::Data | CopyScope::Metadata => Ok(()),
        }
    }

    fn copy_range(&self, link: &Link<'_>, path: &str, range: &Range<u64>) -> Outcome<()> {
        let mut state = self.turn(link)?;
        if let Ok((file, _)) = self.open(path) {
            self.lengths.note_write(path, &file, range);
        }

        self.for_each_standby(link, &mut state, |state, (worker, view), is_listed| {
            let (file, found) = self.open(path)?;
            if is_listed || !self.has(view, path, &found)? {
                return self.update(link, state, worker, view, is_listed.then(Staged::new).as_ref(), None);
            }
            for offset in (range.start..range.end.max(range.start + 1)).step_by(CONTENT_BYTES_MAX) {
                let content = self.read(&file, offset, CONTENT_BYTES_MAX.min((range.end - offset) as usize))?;
                let write = Operation::WriteLog { base: view.position, path: path.to_owned(), offset, bytes: found.bytes };
                link.call(worker, write, &content)?;
            }
            Ok(())
        })
    }

    fn has(&self, view: &View, path: &str, file: &Found) -> Outcome<bool> {
        Ok(match view.files.get(path) {
            None => false,
            Some((_, inode)) if Kind::of(path) == Kind::Log => *inode == Some(file.inode),
            Some((digest, _)) => digest.bytes == file.bytes && *digest == self.digest(path, file)?,
        })
    }

    fn digest(&self, path: &str, file: &Found) -> Outcome<Digest> {
        let known = lock(&self.digests).get(path, file);
        known.map_or_else(|| self.verify(path, file), Ok)
    }

    /// Reads a file, and returns its digest unless it is damaged.
    fn verify(&self, path: &str, listed: &Found) -> Outcome<Digest> {
        let file = examine(&self.layout.root, path, &self.lengths).map_err(|error| self.cannot_read(error))?;
        let mut digests = lock(&self.digests);
        if !file.is_intact || digests.contradicts(path, &file.found, file.digest) {
            return Err(Trouble::Damaged(self.layout.root.join(path)));
        }
        digests.insert(path, &Found { is_sealed: listed.is_sealed, ..file.found }, file.digest);
        Ok(file.digest)
    }

    fn send(&self, upload: &mut Upload<'_>, path: &str, listed: &Found, pace: &dyn Fn(usize)) -> Outcome<(Found, u64, Digest)> {
        // Data is too large to read twice, and is checked against its digest below.
        if Kind::of(path) != Kind::Data {
            self.verify(path, listed)?;
        }

        let (file, opened) = self.open(path)?;
        let found = Found { is_sealed: listed.is_sealed, ..opened };
        let source = Outgoing { holder: self, file: &file, pace };
        let (number, digest) = upload.add(&source, path, Digest::of_length(found.bytes), &Progress::silent())?;
        let is_unchanged = file.metadata().is_ok_and(|now| Found::of(&now).stamp == found.stamp);
        let mut digests = lock(&self.digests);
        if is_unchanged && digests.contradicts(path, &found, digest) {
            return Err(Trouble::Damaged(self.layout.root.join(path)));
        }
        digests.insert(path, &found, digest);
        Ok((found, number, digest))
    }

    fn open(&self, path: &str) -> Outcome<(File, Found)> {
        let opened =
            File::open(self.layout.root.join(path)).and_then(|file| file.metadata().map(|found| (file, Found::of(&found))));
        opened.map_err(|error| self.cannot_read(error))
    }

    fn read(&self, file: &File, offset: u64, bytes: usize) -> Outcome<Vec<u8>> {
        let mut content = vec![0; bytes];
        file.read_exact_at(&mut content, offset).map(|()| content).map_err(|error| self.cannot_read(error))
    }

    fn cannot_read(&self, error: io::Error) -> Trouble {
        match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => Trouble::Changed,
            _ => Trouble::Failed(unusable(&self.layout.root, &error)),
        }
    }
}

impl Standbys for Holder {
    fn copy(&self, scope: CopyScope<'_>, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        self.with_link(is_cancelled, |link| self.copy_scope(link, scope)).map_err(|trouble| trouble.diagnostic(self.owner))
    }

    fn copy_write(&self, file: &Path, range: Range<u64>, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        match self.layout.relative(file).filter(|path| Kind::of(path) == Kind::Log) {
            Some(path) => self
                .with_link(is_cancelled, |link| self.copy_range(link, &path, &range))
                .map_err(|trouble| trouble.diagnostic(self.owner)),
            None if !self.layout.has_logs() && !file.starts_with(&self.layout.root) => Ok(()),
            None => Err(Diagnostic::internal(format!("{} is not among the logs that are copied", file.display()))),
        }
    }
}

impl Source for Outgoing<'_> {
    type Error = Trouble;

    /// Reads no further than `bytes`, as a log may grow meanwhile.
    fn read_file(&self, _path: &str, bytes: u64, receive: Receive<'_, Trouble>) -> Result<(), Failure<Trouble>> {
        let read_at = |offset: u64| {
            let part_bytes = (bytes - offset).min(CONTENT_BYTES_MAX as u64) as usize;
            (self.pace)(part_bytes);
            self.holder.read(self.file, offset, part_bytes)
        };
        read_in_parts(bytes, CONTENT_BYTES_MAX as u64, read_at, receive)
    }
}

impl State {
    /// Goes on without a standby. That counts once it is [recorded](Holder::record).
    pub fn remove(&mut self, worker: usize, owner: usize, reason: &str) {
        if self.standbys.remove(&worker).is_some() {
            let whose = if worker == owner { "its own state".to_owned() } else { format!("the state of worker {owner}") };
            tracing::warn!("worker {worker} no longer has a current copy of {whose}: {reason}");
            self.is_recorded = false;
        }
    }
}

impl Deref for Turn<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        self.1.as_ref().expect("it is taken only on drop")
    }
}

impl DerefMut for Turn<'_> {
    fn deref_mut(&mut self) -> &mut State {
        self.1.as_mut().expect("it is taken only on drop")
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        *lock(&self.0.state) = self.1.take();
        self.0.returned.notify_one();
    }
}
