//! A key-value store for many threads, over single-writer shards.
//!
//! ```text
//! Session ──batch──▶ Gate: which version? ──▶ shard by the key's hash, each behind its own lock
//! checkpoint ──▶ raise the version ──▶ older batches end ──▶ cut each shard, divide each session
//!   ──▶ slices of each shard in turn, sessions in between ──▶ CheckpointWriter ──▶ manifest
//! ```
//! Sessions number their changes: serial 1, 2, 3, … For each session, a checkpoint holds exactly the changes up to one serial,
//! which it records; batches are included atomically. After a recovery a session continues with the next serial.

mod batch;
mod bugs;
mod gate;
pub(crate) mod report;
mod session;
mod table;

use std::time::Duration;

use crossbeam_utils::CachePadded;
use hashbrown::HashSet;
use tiderace_storage_core::{
    CaptureKind, Checkpoint, CheckpointError, Checkpoints, Device, Part, Shard, ShardOptions, TableId, vnode_of,
};

use crate::sync::{Arc, AtomicU64, AtomicUsize, Mutex, MutexGuard, Ordering, PoisonError, TryLockError};

use bugs::Bug;
use gate::{Gate, Slot};
use table::SessionTable;

pub use batch::{KvKeys, KvSlot};
pub use session::Session;

const TABLE: TableId = TableId(0);
/// Maximum number of sessions that a store remembers, dropped ones included.
const SESSIONS_MAX: usize = 65_536;
/// A checkpoint locks a shard for this many bytes of records at a time: a few microseconds.
const SLICE_BYTES: usize = 8 << 10;
/// Maximum time that a batch waits for batches of an older version.
const BATCH_WAIT_MAX: Duration = Duration::from_secs(30);

/// Longest key.
const KEY_BYTES_MAX: usize = (1 << 26) - 1;
/// Longest value.
const VALUE_BYTES_MAX: usize = 1 << 30;

fn check_key(size_bytes: usize) -> Result<(), KvError> {
    let limit_bytes = KEY_BYTES_MAX;
    if size_bytes > limit_bytes { Err(KvError::TooLarge { what: "key", size_bytes, limit_bytes }) } else { Ok(()) }
}

fn check_value(size_bytes: usize) -> Result<(), KvError> {
    let limit_bytes = VALUE_BYTES_MAX;
    if size_bytes > limit_bytes { Err(KvError::TooLarge { what: "value", size_bytes, limit_bytes }) } else { Ok(()) }
}

/// Options of a store.
#[derive(Clone, Debug)]
pub struct KvOptions {
    /// Shards, 1 to 65 535: 4 to 8 for each core. A recovered store keeps its original count.
    pub shards: u32,
    /// Bytes of the values that [`Session::rmw_batch`] creates, and which are changed in place.
    pub value_bytes: usize,
    /// Memory budget of all shards; batches that would exceed it are rejected.
    pub budget_bytes: usize,
    /// Committed checkpoints that are kept, at least 2.
    pub keep: usize,
}

impl KvOptions {
    /// Defaults for this many cores: 8-byte values and no memory limit.
    #[must_use]
    pub fn new(cores: usize) -> Self {
        let shards = (cores * 8).next_power_of_two().clamp(1, 1024) as u32;
        Self { shards, value_bytes: 8, budget_bytes: usize::MAX, keep: 2 }
    }
}

/// An error of a store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KvError {
    /// The memory limit is reached.
    #[error("the store is full: {used_bytes} B used of a budget of {budget_bytes} B")]
    Full {
        /// The memory in use.
        used_bytes: usize,
        /// The memory budget.
        budget_bytes: usize,
    },
    /// A key or a value is too long. Nothing was changed.
    #[error("a {what} of {size_bytes} B exceeds the limit of {limit_bytes} B")]
    TooLarge {
        /// `key` or `value`.
        what: &'static str,
        /// Its length.
        size_bytes: usize,
        /// The limit.
        limit_bytes: usize,
    },
    /// A thread panicked while it changed a shard. Open the last checkpoint.
    #[error("a thread panicked while modifying the store")]
    Poisoned,
    /// Another checkpoint is being taken.
    #[error("another checkpoint is in progress")]
    Busy,
    /// Earlier batches didn't end in time. The version stays raised; the next checkpoint includes all changes.
    #[error("timed out after {waited_ms} ms waiting for earlier batches to finish")]
    Timeout {
        /// The time waited.
        waited_ms: u64,
    },
    /// There is no such session, or it was forgotten.
    #[error("unknown session {session}")]
    UnknownSession {
        /// Its number.
        session: u64,
    },
    /// Another thread holds the session.
    #[error("session {session} is in use")]
    SessionInUse {
        /// Its number.
        session: u64,
    },
    /// The serial would skip or repeat changes.
    #[error("session {session}: expected serial {expected}, got {got}")]
    SerialGap {
        /// Its number.
        session: u64,
        /// The serial of its next change.
        expected: u64,
        /// The requested serial.
        got: u64,
    },
    /// Too many sessions: forget some.
    #[error("the limit of {limit} sessions has been reached")]
    TooManySessions {
        /// The limit.
        limit: usize,
    },
    /// The store on the device is of another kind.
    #[error("checkpoint {version}: {because}")]
    Foreign {
        /// The checkpoint's version.
        version: u64,
        /// What is different.
        because: String,
    },
    /// The checkpoint can't be written or read.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}

/// A committed checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvCheckpoint {
    /// Its version.
    pub version: u64,
    /// Records in it.
    pub records: u64,
    /// Each session and its last included serial, sorted by session.
    pub serials: Vec<(u64, u64)>,
}

struct Locked {
    shard: Shard,
    /// The version of changes that are made now.
    version: u64,
    /// The last cut, until the checkpoint takes it over.
    cut: Option<Cut>,
}

/// A shard's part of a checkpoint.
#[derive(Clone, Copy)]
struct Cut {
    version: u64,
    kind: CaptureKind,
    records: u64,
}

struct Inner {
    options: KvOptions,
    gate: Gate,
    shards: Vec<CachePadded<Mutex<Locked>>>,
    /// The version that is being captured; 0 for none.
    capturing: AtomicU64,
    /// The version that the capture's changes are relative to; 0 for none.
    base: AtomicU64,
    /// Parts that must be captured in full.
    rewrites: Mutex<HashSet<Part>>,
    used_bytes: AtomicUsize,
    sessions: Mutex<Sessions>,
}

#[derive(Default)]
struct Sessions {
    next: u64,
    live: HashSet<u64>,
}

impl Inner {
    fn shard_of(&self, hash: u64) -> usize {
        vnode_of(hash, self.options.shards) as usize
    }

    /// Locks a shard for changes and reads of version `version`, and cuts it first if necessary.
    fn lock(&self, shard: usize, version: u64) -> Result<MutexGuard<'_, Locked>, KvError> {
        let mut locked = self.shards[shard].lock().map_err(|_| KvError::Poisoned)?;
        if locked.version < version {
            if self.capturing.load(Ordering::SeqCst) == version && !bugs::is_on(Bug::ShardsCutLate) {
                self.cut(shard, &mut locked, version)?;
            }
            locked.version = version;
        }
        Ok(locked)
    }

    /// Cuts a shard for a version, in constant time.
    fn cut(&self, shard: usize, locked: &mut Locked, version: u64) -> Result<(), KvError> {
        let before = locked.shard.used_bytes();
        // Left by a checkpoint that failed while this shard was locked.
        while locked.shard.is_capturing() && locked.shard.abandon_capture(usize::MAX) {}

        let is_rewritten = {
            let rewrites = self.rewrites.lock().unwrap_or_else(PoisonError::into_inner);
            rewrites.contains(&Part::Vnode(shard as u32))
        };
        let base = Some(self.base.load(Ordering::SeqCst)).filter(|base| *base > 0 && !is_rewritten);
        let records = locked.shard.point(TABLE, self.options.value_bytes).len() as u64;
        let kind = locked.shard.begin_capture(version, base)?;
        locked.cut = Some(Cut { version, kind, records });
        self.account(before, locked.shard.used_bytes());
        Ok(())
    }

    /// Abandons the captures of all shards, in slices. A shard that is locked right now is left to its next cut.
    fn abandon_captures(&self) {
        for shard in &self.shards {
            while let Ok(mut locked) = shard.try_lock() {
                locked.cut = None;
                let before = locked.shard.used_bytes();
                let more = locked.shard.is_capturing() && locked.shard.abandon_capture(SLICE_BYTES);
                self.account(before, locked.shard.used_bytes());
                if !more {
                    break;
                }
            }
        }
    }

    /// Updates the memory that a shard holds.
    fn account(&self, before: usize, after: usize) {
        if after > before {
            self.used_bytes.fetch_add(after - before, Ordering::Relaxed);
        } else if after < before {
            self.used_bytes.fetch_sub(before - after, Ordering::Relaxed);
        }
    }

    fn has_room(&self) -> Result<(), KvError> {
        let used_bytes = self.used_bytes.load(Ordering::Relaxed);
        let budget_bytes = self.options.budget_bytes;
        if used_bytes > budget_bytes { Err(KvError::Full { used_bytes, budget_bytes }) } else { Ok(()) }
    }

    fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A key-value store for many threads. Cheap to share by reference; sessions hold what they need.
pub struct ShardedKv<D> {
    inner: Arc<Inner>,
    checkpoints: Mutex<Checkpoints<D>>,
}

impl<D> std::fmt::Debug for ShardedKv<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardedKv").field("options", &self.inner.options).finish_non_exhaustive()
    }
}

impl<D: Device> ShardedKv<D> {
    /// Opens the newest checkpoint in the device's directory, or an empty store when there is none. An unreadable newest checkpoint is an
    /// error.
    pub fn open(device: D, mut options: KvOptions) -> Result<Self, KvError> {
        let mut checkpoints = Checkpoints::open(device, options.keep.max(2))?;
        let newest = checkpoints.newest()?;
        let mut version = 1;
        let mut table = None;
        if let Some(checkpoint) = &newest {
            version = checkpoint.version();
            let foreign = |because: String| KvError::Foreign { version, because };
            let found =
                SessionTable::decode(checkpoint.note()).map_err(|e| foreign(format!("invalid table of sessions: {e}")))?;
            if found.value_bytes as usize != options.value_bytes {
                let because =
                    format!("the stored value size is {} B, but {} B was requested", found.value_bytes, options.value_bytes);
                return Err(foreign(because));
            }

            options.shards = checkpoint.vnode_count();
            table = Some(found);
        }

        let mut shards = Vec::new();
        let mut used = 0;
        for number in 0..options.shards {
            let mut shard = Shard::new(ShardOptions { budget_bytes: options.budget_bytes });
            shard.point(TABLE, options.value_bytes);
            if let Some(checkpoint) = &newest {
                checkpoints.restore(checkpoint, &mut shard, number..number + 1, |_, _| true)?;
            }
            used += shard.used_bytes();
            shards.push(CachePadded::new(Mutex::new(Locked { shard, version, cut: None })));
        }

        let gate = Gate::new(version);
        let mut sessions = Sessions::default();
        if let Some(table) = table {
            sessions.next = table.next_session;
            gate.slots().extend(table.serials.iter().map(|(id, serial)| Arc::new(Slot::new(*id, *serial, version))));
        }

        let inner = Inner {
            options,
            gate,
            shards,
            capturing: AtomicU64::new(0),
            base: AtomicU64::new(0),
            rewrites: Mutex::new(HashSet::new()),
            used_bytes: AtomicUsize::new(used),
            sessions: Mutex::new(sessions),
        };
        Ok(Self { inner: Arc::new(inner), checkpoints: Mutex::new(checkpoints) })
    }

    /// Starts a session with a new, never reused number.
    pub fn start_session(&self) -> Result<Session, KvError> {
        let mut sessions = self.inner.sessions();
        let mut slots = self.inner.gate.slots();
        if slots.len() >= SESSIONS_MAX {
            return Err(KvError::TooManySessions { limit: SESSIONS_MAX });
        }

        let id = sessions.next;
        sessions.next += 1;
        sessions.live.insert(id);

        let slot = Arc::new(Slot::new(id, 0, self.inner.gate.version()));
        slots.push(Arc::clone(&slot));
        drop((slots, sessions));
        Ok(Session::new(Arc::clone(&self.inner), slot))
    }

    /// Resumes a session that no thread holds. `next_serial` must follow the last serial that the store has.
    pub fn resume_session(&self, id: u64, next_serial: u64) -> Result<Session, KvError> {
        let mut sessions = self.inner.sessions();
        let slot = self.inner.gate.slots().iter().find(|slot| slot.id == id).cloned();
        let Some(slot) = slot else { return Err(KvError::UnknownSession { session: id }) };
        if sessions.live.contains(&id) {
            return Err(KvError::SessionInUse { session: id });
        }

        let expected = slot.serial() + 1;
        if next_serial != expected {
            return Err(KvError::SerialGap { session: id, expected, got: next_serial });
        }

        sessions.live.insert(id);
        drop(sessions);
        Ok(Session::new(Arc::clone(&self.inner), slot))
    }

    /// All sessions that are known, with their last serials: after recovery those of the checkpoint.
    #[must_use]
    pub fn sessions(&self) -> Vec<(u64, u64)> {
        let mut serials: Vec<_> = self.inner.gate.slots().iter().map(|slot| (slot.id, slot.serial())).collect();
        serials.sort_unstable();
        serials
    }

    /// Forgets the serial of a session that no thread holds. Its changes stay.
    pub fn forget_session(&self, id: u64) -> Result<(), KvError> {
        let sessions = self.inner.sessions();
        if sessions.live.contains(&id) {
            return Err(KvError::SessionInUse { session: id });
        }
        let mut slots = self.inner.gate.slots();
        let before = slots.len();
        slots.retain(|slot| slot.id != id);
        if slots.len() == before { Err(KvError::UnknownSession { session: id }) } else { Ok(()) }
    }

    /// Takes a checkpoint while sessions continue, and makes it durable. `timeout` bounds the wait for running batches: sessions
    /// that are idle or dropped aren't waited for.
    pub fn checkpoint(&self, timeout: Duration) -> Result<KvCheckpoint, KvError> {
        let mut checkpoints = match self.checkpoints.try_lock() {
            Ok(checkpoints) => checkpoints,
            Err(TryLockError::WouldBlock) => return Err(KvError::Busy),
            Err(TryLockError::Poisoned(_)) => return Err(KvError::Poisoned),
        };

        let inner = &*self.inner;
        let result = Self::cut_and_write(inner, &mut checkpoints, timeout);
        inner.capturing.store(0, Ordering::SeqCst);
        if result.is_err() {
            inner.abandon_captures();
        }

        let (checkpoint, serials) = result?;
        for slot in inner.gate.slots().iter() {
            if let Ok(at) = serials.binary_search_by_key(&slot.id, |(id, _)| *id) {
                slot.durable.fetch_max(serials[at].1, Ordering::Release);
            }
        }

        Ok(KvCheckpoint { version: checkpoint.version(), records: checkpoint.records(), serials })
    }

    /// Returns the checkpoint and its serials. An error may leave captures unfinished.
    fn cut_and_write(
        inner: &Inner,
        checkpoints: &mut Checkpoints<D>,
        timeout: Duration,
    ) -> Result<(Checkpoint, Vec<(u64, u64)>), KvError> {
        let count = inner.options.shards;
        inner.base.store(checkpoints.base(count).unwrap_or(0), Ordering::SeqCst);
        *inner.rewrites.lock().unwrap_or_else(PoisonError::into_inner) = checkpoints.parts_to_rewrite();

        // From here on a batch of the new version that reaches a shard cuts it first.
        let next = inner.gate.version() + 1;
        inner.capturing.store(next, Ordering::SeqCst);
        let version = inner.gate.raise();
        debug_assert_eq!(version, next, "only checkpoints raise the version, one at a time");

        if !inner.gate.wait_drained(version, timeout) {
            return Err(KvError::Timeout { waited_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX) });
        }

        let mut cuts = Vec::with_capacity(inner.shards.len());
        for shard in 0..inner.shards.len() {
            let mut locked = inner.lock(shard, version)?;
            if bugs::is_on(Bug::ShardsCutLate) {
                inner.cut(shard, &mut locked, version)?;
            }
            let Some(cut) = locked.cut.take().filter(|cut| cut.version == version) else {
                unreachable!("each shard is cut once per version")
            };
            cuts.push(cut);
        }

        inner.capturing.store(0, Ordering::SeqCst);
        let serials = inner.gate.cut_all(version);
        let next_session = inner.sessions().next;
        let table = SessionTable { value_bytes: inner.options.value_bytes as u32, next_session, serials };

        let mut writer = checkpoints.begin(version, count)?;
        for (cut, part) in cuts.iter().zip((0..count).map(Part::Vnode)) {
            writer.begin_part(part, cut.kind);
        }
        writer.begin_part(Part::Ordered, CaptureKind::Whole);

        // One slice of each shard in turn, so that no batch waits for more than a slice.
        let mut left: Vec<usize> = (0..inner.shards.len()).collect();
        let mut blocks = Vec::new();
        while !left.is_empty() {
            let mut at = 0;
            while at < left.len() {
                let mut locked = inner.shards[left[at]].lock().map_err(|_| KvError::Poisoned)?;
                let before = locked.shard.used_bytes();
                let more = locked.shard.capture_slice(SLICE_BYTES, &mut blocks);
                inner.account(before, locked.shard.used_bytes());
                drop(locked);
                for block in blocks.drain(..) {
                    writer.push(&block)?;
                }

                if more {
                    at += 1;
                } else {
                    writer.end_vnode(left.swap_remove(at) as u32)?;
                }
            }
        }

        let records = cuts.iter().map(|cut| cut.records).sum();
        let checkpoint = writer.commit(records, &table.encode())?;
        Ok((checkpoint, table.serials))
    }

    /// Calls `f` for each key and value, shard by shard. Each shard is locked meanwhile; others may change.
    pub fn for_each(&self, mut f: impl FnMut(&[u8], &[u8])) -> Result<(), KvError> {
        for shard in 0..self.inner.shards.len() {
            let mut locked = self.inner.shards[shard].lock().map_err(|_| KvError::Poisoned)?;
            let table = locked.shard.point(TABLE, self.inner.options.value_bytes);
            let mut cursor = Some(0);
            let mut found = Vec::new();
            while let Some(at) = cursor {
                found.clear();
                cursor = table.scan(at, 1024, &mut found);
                for record in &found {
                    f(table.key(*record), table.value(*record));
                }
            }
        }

        Ok(())
    }

    /// How many keys there are; locks each shard in turn.
    pub fn len(&self) -> Result<usize, KvError> {
        let mut sum = 0;
        for shard in &self.inner.shards {
            sum += shard.lock().map_err(|_| KvError::Poisoned)?.shard.point(TABLE, self.inner.options.value_bytes).len();
        }
        Ok(sum)
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> Result<bool, KvError> {
        self.len().map(|keys| keys == 0)
    }

    /// The memory that all shards hold.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.inner.used_bytes.load(Ordering::Relaxed)
    }

    /// The number of shards.
    #[must_use]
    pub fn shards(&self) -> u32 {
        self.inner.options.shards
    }

    /// The device. Sessions that are still alive work in memory only.
    pub fn into_device(self) -> Result<D, KvError> {
        Ok(self.checkpoints.into_inner().map_err(|_| KvError::Poisoned)?.into_device())
    }
}
