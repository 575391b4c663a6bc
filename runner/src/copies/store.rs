//! What this worker keeps of each worker's state, and its answers to the holders.
//!
//! ```text
//! FOLDER/worker-<owner>/record.json   its promise, and the newest record that it has seen
//!                      index.json     how far its copy is, and the digests of the files
//!                      lengths/       up to where each log was written
//!                      staged/        files that are arriving
//!                      volume/        the copy. That of its own state is where the worker has it anyway
//! FOLDER/reserve                      space for a start on a full volume
//! ```

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_cluster::CopyStore;
use tiderace_protocol::WORKERS_MAX;
use tiderace_runtime::runtime::files::{Digest, if_found};

use super::integrity::examine;
use super::link::NO_ROOM;
use super::message::{self, Batch, CopyRecord, Operation, Place, Position, Reply, Request, Standing};
use super::replica::{Error, Replica, read_checked, write_checked};
use super::room::Room;
use super::tree::{Digests, Kind, Layout};

const RECORD_FILE: &str = "record.json";
/// How fast a standby reads its copies to find damage.
const SCRUB_BYTES_PER_SECOND: f64 = (16 << 20) as f64;

#[derive(Clone, Debug)]
pub struct Settings {
    pub ordinal: usize,
    pub workers: usize,
    /// How many copies each worker's state should have, counting its holder's.
    pub wanted: usize,
    /// The same for all processes of one deploy epoch of one job, and for no others.
    pub start: String,
    /// On the same file system as the layout's root.
    pub folder: PathBuf,
    pub layout: Layout,
    pub place: Place,
}

impl Settings {
    /// Where this worker keeps its copy of the state of `owner`, and the record of who has one.
    pub fn folder_of(&self, owner: usize) -> PathBuf {
        self.folder.join(format!("worker-{owner}"))
    }

    /// Where the files of `owner` are on this volume.
    pub(super) fn layout_of(&self, owner: usize) -> Layout {
        if owner == self.ordinal { self.layout.clone() } else { self.layout.at(self.folder_of(owner).join("volume")) }
    }
}

/// One worker's share of the copies.
#[derive(Debug)]
pub struct Copies {
    pub(super) settings: Settings,
    /// The job asks for copies, even if it has too few workers for any.
    pub(super) is_asked_for: bool,
    slots: Vec<Slot>,
    pub(super) room: Room,
    /// Numbers the files that this process stages anywhere.
    staged: AtomicU64,
    /// By owner: what it waits for, and since when it waits.
    waits: Mutex<BTreeMap<usize, (String, Instant)>>,
    failure: OnceLock<Diagnostic>,
}

/// What this worker keeps of one owner.
#[derive(Debug)]
struct Slot {
    folder: PathBuf,
    /// Never locked during I/O.
    standing: Mutex<Standing>,
    /// Locked while the record is written.
    recording: Mutex<()>,
    replica: Mutex<Replica>,
}

/// The content of [`RECORD_FILE`].
#[derive(Default, Serialize, Deserialize)]
struct Stored {
    promised: u64,
    record: Option<CopyRecord>,
}

impl Copies {
    /// Reads what the volume has. Creates nothing.
    pub fn open(mut settings: Settings) -> Result<Arc<Self>> {
        let is_asked_for = settings.wanted > 1;
        settings.wanted = settings.wanted.clamp(1, settings.workers);
        let room = Room::open(&settings);

        let open = |owner: usize| {
            let folder = settings.folder_of(owner);
            let replica = Replica::open(folder.clone(), settings.layout_of(owner))?;
            let Stored { promised, record } = read_checked(&folder, RECORD_FILE)?.unwrap_or_default();
            let standing = Mutex::new(Standing { promised, record, place: settings.place.clone(), ..Standing::default() });
            Ok(Slot { folder, standing, recording: Mutex::default(), replica: Mutex::new(replica) })
        };

        let slots = (0..WORKERS_MAX).map(open).collect::<io::Result<_>>().map_err(|error| unusable(&settings.folder, &error))?;
        let this = Self {
            settings,
            is_asked_for,
            slots,
            room,
            staged: AtomicU64::new(0),
            waits: Mutex::default(),
            failure: OnceLock::new(),
        };
        this.verify();

        // A start reads these before it claims the state.
        this.check(this.settings.ordinal, &|path| Kind::of(path) == Kind::Metadata)?;
        this.failure().map_or(Ok(Arc::new(this)), Err)
    }

    /// How many copies each worker's state should have; 1 if the job keeps none.
    pub fn wanted(&self) -> usize {
        self.settings.wanted
    }

    /// The workers that have a current copy of the state of `owner`, other than the one that runs it, as far as this worker
    /// knows.
    pub fn standbys(&self, owner: usize) -> Vec<usize> {
        let record = self.standing(owner).record;
        record.iter().flat_map(|record| record.current.iter().copied().filter(|worker| *worker != record.holder)).collect()
    }

    /// Completes "waiting for".
    pub fn waiting_for(&self) -> Option<String> {
        lock(&self.waits).values().next().map(|(what, _)| what.clone())
    }

    /// Set once the volume has failed. The process must then exit.
    pub fn failure(&self) -> Option<Diagnostic> {
        self.failure.get().cloned()
    }

    /// Where the copy of `owner` has what this worker's own state has at `path`.
    pub fn path_of(&self, owner: usize, path: &Path) -> PathBuf {
        let root = lock(&self.slots[owner].replica).layout.root.clone();
        path.strip_prefix(&self.settings.layout.root).map_or_else(|_| path.to_owned(), |below| root.join(below))
    }

    /// Whether the volume has anything of copies.
    pub(crate) fn is_used(&self) -> bool {
        self.is_asked_for || self.settings.folder.exists()
    }

    /// Notices files that are missing or changed.
    pub(crate) fn verify(&self) {
        for owner in 0..WORKERS_MAX {
            _ = self.change(owner, Replica::verify);
        }
    }

    /// Reads all copies slowly, to notice any other damage. `pause` returns false to end that.
    pub(crate) fn scrub(&self, pause: &dyn Fn(Duration) -> bool) {
        let pace = |bytes: u64| match pause(Duration::from_secs_f64(bytes as f64 / SCRUB_BYTES_PER_SECOND)) {
            true => Ok(()),
            false => Err(io::Error::other("ended")),
        };
        for (at, slot) in self.slots.iter().enumerate() {
            let replica = lock(&slot.replica);
            let root = replica.layout.root.clone();
            let lengths = replica.lengths.clone();
            let files = replica.checkable();
            drop(replica);

            for (path, expected) in files {
                let is_intact = if Kind::of(&path) == Kind::Log {
                    examine(&root, &path, &lengths).is_ok_and(|log| log.is_intact && pace(log.digest.bytes).is_ok())
                } else {
                    File::open(root.join(&path))
                        .and_then(|file| Digest::of_file(&file, &pace))
                        .is_ok_and(|found| found == expected)
                };

                if !pause(Duration::ZERO)
                    || !is_intact && self.change(at, |replica| replica.report_damage(&path, expected)).is_err()
                {
                    return;
                }
            }
        }
    }

    /// Removes what the job no longer needs. Call it once the start has a checkpoint: until then it may be taken back.
    pub(crate) fn remove_unused(&self) {
        let Settings { workers, wanted, ordinal, folder, .. } = &self.settings;
        for (at, slot) in self.slots.iter().enumerate().filter(|(at, _)| at >= workers && at != ordinal) {
            if slot.folder.exists() && self.change(at, Replica::discard).is_ok() {
                let _recording = lock(&slot.recording);
                lock(&slot.standing).record = None;
                warn_unless_removed(&slot.folder);
            }
        }

        if *wanted == 1 {
            warn_unless_removed(folder);
        }
    }

    pub(super) fn standing(&self, owner: usize) -> Standing {
        lock(&self.slots[owner].standing).clone()
    }

    /// Whether this worker's own state is from a time without copies.
    pub(super) fn has_unrecorded_state(&self) -> bool {
        let Standing { record, has_files, .. } = self.standing(self.settings.ordinal);
        record.is_none() && !has_files && self.settings.layout.scan().is_ok_and(|files| !files.is_empty())
    }

    pub(super) fn next_staged(&self) -> u64 {
        self.staged.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns how long the holder of `owner` has waited.
    pub(super) fn set_wait(&self, owner: usize, what: Option<String>) -> Duration {
        let mut waits = lock(&self.waits);
        let since = waits.remove(&owner).map_or_else(Instant::now, |(_, since)| since);
        waits.extend(what.map(|what| (owner, (what, since))));
        since.elapsed()
    }

    /// Reads the chosen files of a copy that is not in use, so that its [`Standing`] shows any damage.
    pub(super) fn check(&self, owner: usize, is_chosen: &dyn Fn(&str) -> bool) -> Result<()> {
        self.change(owner, |replica| {
            if self.standing(owner).is_in_use {
                return Ok(());
            }
            match replica.check(&|path, _, _| is_chosen(path)) {
                Err(Error::Fatal(error)) => Err(error),
                // Whoever needs a file that cannot be read reports that.
                Ok(()) | Err(Error::Refused(_)) => Ok(()),
            }
        })
    }

    /// Keeps other workers out of the files of `owner`, so that it can run on them. `None` if a later generation has come first.
    pub(super) fn begin_use(&self, owner: usize, generation: u64) -> Result<Option<(Layout, Digests)>> {
        self.change(owner, |replica| {
            if self.standing(owner).promised != generation {
                return Ok(None);
            }
            let digests = replica.digests().clone();
            replica.hold((generation, 0), digests.clone())?;
            lock(&self.slots[owner].standing).is_in_use = true;
            Ok(Some((replica.layout.clone(), digests)))
        })
    }

    /// Records how far the standbys of a copy in use are.
    pub(super) fn note_progress(&self, owner: usize, position: Position, digests: Digests) -> Result<()> {
        self.change(owner, |replica| {
            let is_own =
                self.standing(owner).is_in_use && replica.position().is_some_and(|(generation, _)| generation == position.0);
            if is_own { replica.verify().and_then(|()| replica.hold(position, digests)) } else { Ok(()) }
        })
    }

    pub(super) fn end_use(&self, owner: usize) {
        lock(&self.slots[owner].standing).is_in_use = false;
    }

    /// Answers a request of this or another worker.
    pub(super) fn handle(&self, request: &Request, content: &[u8]) -> (Reply, Vec<u8>) {
        let mut fetched = Vec::new();
        let reply = match self.failure() {
            Some(failure) => Err(Error::Refused(failure.message)),
            None if request.start != self.settings.start => Err(Error::Refused("it belongs to another start".to_owned())),
            None if request.owner >= WORKERS_MAX => Err(Error::Refused(format!("there is no worker {}", request.owner))),
            None => self.perform(request, content, &mut fetched),
        };

        match reply {
            Ok(reply) => (reply, fetched),
            Err(Error::Refused(reason)) => (Reply::Failed(reason), Vec::new()),
            Err(Error::Fatal(error)) => (Reply::Failed(self.fail(&error).message), Vec::new()),
        }
    }

    fn perform(&self, request: &Request, content: &[u8], fetched: &mut Vec<u8>) -> Result<Reply, Error> {
        let at = request.owner;
        let generation = request.generation;
        let slot = &self.slots[at];
        let is_own = at == self.settings.ordinal;
        match &request.operation {
            Operation::Read => {
                let mut standing = self.standing(at);
                standing.needs_room = standing.has_files && !standing.is_in_use && !is_own && !self.has_room(0);
                return Ok(Reply::Standing(standing));
            }
            Operation::Write { record, enrolls } => return slot.record(generation, Some((record, *enrolls))),
            Operation::Promise if matches!(slot.record(generation, None)?, Reply::Superseded) => return Ok(Reply::Superseded),
            _ => {}
        }

        // A promise waits here for a batch that is being applied, and later ones see it.
        let mut replica = lock(&slot.replica);
        let Standing { promised, is_in_use, .. } = self.standing(at);
        let done = match &request.operation {
            Operation::Promise => replica.verify().map_err(Error::Fatal),
            Operation::List { is_metadata_only: true } => return replica.list_metadata().map(Reply::Listing),
            Operation::Fetch { path, offset } if Kind::of(path) == Kind::Metadata || !is_in_use => {
                replica.fetch(path, *offset).map(|content| *fetched = content)
            }
            _ if generation < promised => return Ok(Reply::Superseded),
            _ if is_in_use => return Ok(Reply::InUse),
            Operation::List { .. } => {
                let listing = replica.list();
                slot.show(&replica);
                return listing.map(Reply::Listing);
            }
            Operation::Put { chunks, batch, is_claim } => {
                let bytes = content.len() as u64;
                let will_run = is_own || *is_claim;
                let fits = if will_run { self.can_write(at, generation, bytes) } else { self.has_room(bytes) };
                if !fits {
                    replica.unstage();
                    slot.show(&replica);
                    return Ok(if will_run { Reply::Failed(NO_ROOM.to_owned()) } else { Reply::Full });
                }

                replica.stage(generation, chunks, content)?;
                let committed = batch.iter().try_for_each(|batch| replica.commit(generation, batch));
                self.note_size(at, replica.bytes());
                committed
            }
            Operation::Admit { bytes, obsolete } => {
                let reply = self.admit(request, &mut replica, *bytes, obsolete);
                slot.show(&replica);
                return reply;
            }
            Operation::WriteLog { base, path, offset, bytes } => replica.write_log(*base, path, *offset, *bytes, content),
            Operation::Unstage => {
                replica.unstage();
                Ok(())
            }
            Operation::Discard if !is_own => replica.discard().map_err(Error::Fatal),
            Operation::Discard | Operation::Read | Operation::Write { .. } | Operation::Fetch { .. } => Ok(()),
        };

        slot.show(&replica);
        done.map(
            |()| if matches!(request.operation, Operation::Promise) { Reply::Standing(self.standing(at)) } else { Reply::Done },
        )
    }

    /// See [`Operation::Admit`]. A worker always takes its own state.
    fn admit(&self, request: &Request, replica: &mut Replica, bytes: u64, obsolete: &[String]) -> Result<Reply, Error> {
        let Request { owner, generation, .. } = *request;
        if !obsolete.is_empty() && !self.has_room_for_copy(owner, bytes.saturating_add(self.size_of(owner))) {
            replica.commit(generation, &Batch { base: replica.position(), removals: obsolete.to_vec(), ..Batch::default() })?;
        }

        if owner == self.settings.ordinal {
            self.expect(owner, generation, bytes);
        } else if !self.has_room_for_copy(owner, bytes) {
            if replica.has_files() {
                replica.discard().map_err(Error::Fatal)?;
            }
            return Ok(Reply::Full);
        }

        // It counts from now on, so that no other copy is promised the same room.
        replica.expect_files();
        self.note_size(owner, bytes);
        Ok(Reply::Done)
    }

    fn change<T>(&self, owner: usize, change: impl FnOnce(&mut Replica) -> io::Result<T>) -> Result<T> {
        let mut replica = lock(&self.slots[owner].replica);
        let changed = change(&mut replica);
        self.slots[owner].show(&replica);
        changed.map_err(|error| self.fail(&error))
    }

    fn fail(&self, error: &io::Error) -> Diagnostic {
        self.failure.get_or_init(|| unusable(&self.settings.folder, error)).clone()
    }
}

impl Slot {
    fn show(&self, replica: &Replica) {
        let mut standing = lock(&self.standing);
        standing.position = replica.position();
        standing.damage = replica.damage().cloned();
        standing.has_files = replica.has_files();
    }

    /// Stores a promise, and a record if there is one.
    fn record(&self, generation: u64, record: Option<(&CopyRecord, bool)>) -> Result<Reply, Error> {
        let _recording = lock(&self.recording);
        let Standing { promised, record: known, .. } = lock(&self.standing).clone();
        if generation < promised {
            return Ok(Reply::Superseded);
        }
        if known.is_none() && record.is_some_and(|(_, enrolls)| !enrolls) {
            return Ok(Reply::Blank);
        }

        let newest =
            known.iter().chain(record.map(|(record, _)| record)).max_by_key(|record| (record.generation, record.revision));

        let stored = Stored { promised: generation, record: newest.cloned() };
        if (stored.promised, &stored.record) != (promised, &known) {
            write_checked(&self.folder, RECORD_FILE, &stored).map_err(Error::Fatal)?;
            let mut standing = lock(&self.standing);
            standing.promised = stored.promised;
            standing.record = stored.record;
        }

        Ok(Reply::Done)
    }
}

impl CopyStore for Copies {
    fn answer(&self, message: &[u8]) -> Vec<u8> {
        let (reply, content) = match message::decode(message) {
            Ok((request, content)) => self.handle(&request, content),
            Err(reason) => (Reply::Failed(reason), Vec::new()),
        };
        message::encode(&reply, &content)
    }

    fn has_copy(&self, owner: usize, worker: usize) -> bool {
        self.standing(owner).record.is_some_and(|record| record.current.contains(&worker))
    }
}

pub(super) fn unusable(folder: &Path, error: &io::Error) -> Diagnostic {
    Diagnostic::new(Code::CheckpointFailed, format!("cannot use the copies of checkpoints in {}: {error}", folder.display()))
        .hint("check the volume's free space and permissions, then restart the worker; the others have copies of its state")
}

fn warn_unless_removed(folder: &Path) {
    if let Err(error) = if_found(fs::remove_dir_all(folder)) {
        tracing::warn!(%error, "cannot remove {}, which the job no longer needs", folder.display());
    }
}
