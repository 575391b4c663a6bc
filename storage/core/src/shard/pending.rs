//! Operations on keys whose records may be evicted. Those on one key keep their order; different keys don't wait for each other.
//!
//! ```text
//! submit ──▶ in memory, or nowhere: done
//!        └─▶ on the device: queue of the key ─▶ read its record ─▶ look again, from the index ─▶ done, next of the queue
//! ```
//! An operation on an evicted record reads it, then writes to the tail. Later operations on the key join its queue.

use std::collections::VecDeque;
use std::fmt;
use std::time::{Duration, Instant};

use hashbrown::HashMap;

use super::memory::{BudgetShortfall, NoRoom, Room};
use super::record_reads::WantedRecord;
use super::{Shard, TableId};
use crate::bugs::{self, Bug};
use crate::memory::Account;
use crate::page_store::{ReadTicket, StoreError};
use crate::point::{KeyBatch, Located, PageRead, STAMP_BYTES};

/// Maximum number of waiting operations; more are refused as [`NoRoom::Busy`].
const WAITING_MAX: usize = 1 << 16;
/// Longest single wait for the device.
const WAIT: Duration = Duration::from_millis(5);

/// Rounds of reads that [`Shard::complete_pending`] continues beyond its time, while the device answers at once.
const EAGER_ROUNDS_MAX: usize = 8;

/// Rounds of reads after which [`Shard::fetch_now`] gives up, as memory may be too short to hold its keys at once.
const BLOCKING_ROUNDS_MAX: usize = 200;

/// How many keys ahead [`Shard::fetch`] prefetches buckets.
const BUCKETS_AHEAD: usize = 16;

/// An operation on one key.
pub enum Operation {
    /// Reads the value.
    Read,
    /// Sets the value.
    Upsert(Vec<u8>),
    /// Computes a new value from the old one, if there is one.
    Rmw(Box<dyn FnOnce(Option<&[u8]>) -> Vec<u8> + Send>),
    /// Removes the key.
    Delete,
}

impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "Read",
            Self::Upsert(_) => "Upsert",
            Self::Rmw(_) => "Rmw",
            Self::Delete => "Delete",
        })
    }
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The value that a read found.
    Value(Option<Vec<u8>>),
    /// The result of a write.
    Done {
        /// Whether the key existed before the operation.
        existed: bool,
    },
}

/// Identifies a waiting operation; see [`Shard::take_completed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// The result of [`Shard::submit`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Submitted {
    /// The operation is complete.
    Done(Answer),
    /// The answer will come later, with this ticket.
    Pending(Ticket),
}

/// Whether the records of some keys are in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Residency {
    /// All existing records are in memory, and there is room for new ones: until the next call of the [`Shard`], no use of these keys will
    /// wait for the device or exceed the budget.
    Resident,
    /// This many keys' records are being read; none if the device is still freeing memory for them.
    Pending(usize),
}

enum Task {
    Answer(Ticket, Operation),
    /// Loads all records that may have this hash.
    Fetch,
}

struct Waiting {
    key: Vec<u8>,
    value_width: usize,
    task: Task,
    bytes: usize,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Waiting>,
    /// Addresses, with page numbers, that turned out to belong to other keys.
    refused: Vec<(u64, u64)>,
    /// The first operation waits for this much memory; nothing is read for it until then.
    room: Room,
}

/// What an operation needs before it can continue.
enum BlockedOn {
    /// The evicted record at this address.
    Record(u64),
    /// This much memory.
    Room(Room),
    /// More memory than the budget allows.
    Budget(Box<BudgetShortfall>),
}

pub(super) type QueueId = (TableId, u64);

/// A read of a page, or of a part of it.
pub(super) struct Read {
    pub(super) page: (TableId, u64),
    pub(super) start: usize,
    pub(super) waiters: Vec<QueueId>,
}

/// Waiting operations.
pub(super) struct Pending {
    queues: HashMap<QueueId, Queue>,
    pub(super) reads: HashMap<ReadTicket, Read>,
    /// Records to be read singly that aren't requested yet.
    pub(super) wanted: Vec<WantedRecord>,
    /// The reads of whole pages.
    by_page: HashMap<(TableId, u64), ReadTicket>,
    /// Queues that wait for memory or for the device.
    pub(super) stalled: VecDeque<QueueId>,
    completed: Vec<(Ticket, Result<Answer, StoreError>)>,
    /// Why a fetch can never succeed; kept until it is returned to the caller.
    unfetched: Option<BudgetShortfall>,
    /// The last batch whose evicted keys were all requested: its table, its length, and its first and last hash.
    requested: Option<(TableId, usize, u64, u64)>,
    waiting: usize,
    waiting_bytes: usize,
    next_ticket: u64,
    account: Account,
}

impl fmt::Debug for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pending({} operations on {} keys, {} reads)", self.waiting, self.queues.len(), self.reads.len())
    }
}

impl BlockedOn {
    fn room(room: Room, none: NoRoom) -> Self {
        match none {
            NoRoom::Busy { .. } => Self::Room(room),
            NoRoom::BudgetTooSmall(shortfall) => Self::Budget(Box::new(shortfall)),
        }
    }
}

impl Pending {
    pub(super) fn new(account: Account) -> Self {
        Self {
            queues: HashMap::new(),
            reads: HashMap::new(),
            wanted: Vec::new(),
            by_page: HashMap::new(),
            stalled: VecDeque::new(),
            completed: Vec::new(),
            unfetched: None,
            requested: None,
            waiting: 0,
            waiting_bytes: 0,
            next_ticket: 0,
            account,
        }
    }

    fn push(&mut self, id: QueueId, waiting: Waiting) {
        self.waiting += 1;
        self.waiting_bytes += waiting.bytes;
        // Most queues never get a second operation.
        let queue = self.queues.entry(id).or_insert_with(|| Queue { waiting: VecDeque::with_capacity(1), ..Queue::default() });
        queue.waiting.push_back(waiting);
        self.account.settle(self.waiting_bytes);
    }
}

impl Shard {
    /// Performs one operation on one key, at once if possible. If the device is needed, the result is delivered later by
    /// [`take_completed`](Self::take_completed), once [`complete_pending`](Self::complete_pending) has completed it. Operations
    /// on one key take effect in the order of submission. Calls on the table itself don't wait for pending ones.
    ///
    /// `value_width` as in [`point`](Self::point).
    pub fn submit(
        &mut self,
        table: TableId,
        value_width: usize,
        hash: u64,
        key: &[u8],
        operation: Operation,
    ) -> Result<Submitted, NoRoom> {
        let id = (table, hash);
        let located = if self.pending.queues.contains_key(&id) {
            None
        } else {
            match self.point(table, value_width).locate_now(hash, key, None, &[]) {
                Located::OnDevice(_) => None,
                located => Some(located),
            }
        };

        if let Some(located) = located {
            self.reserve_for(table, value_width, key, &operation, located, None)?;
            let (operation, existed) = self.make_value(table, value_width, operation, located, None);
            if existed.is_none() || self.reserve_for(table, value_width, key, &operation, located, None).is_ok() {
                return Ok(Submitted::Done(self.perform(table, value_width, hash, key, operation, located, None)));
            }

            // The computed value is longer than expected, so it must wait for memory.
            let Operation::Upsert(value) = &operation else { unreachable!("what was made is to be set") };
            let bytes = key.len() + value.len() + 2 * size_of::<Waiting>();
            self.pending.next_ticket += 1;

            let ticket = Ticket(self.pending.next_ticket);
            self.pending.push(id, Waiting { key: key.to_vec(), value_width, task: Task::Answer(ticket, operation), bytes });
            self.pending.stalled.push_back(id);
            return Ok(Submitted::Pending(ticket));
        }

        let upsert = if let Operation::Upsert(value) = &operation { value.len() } else { 0 };
        let bytes = key.len() + upsert + 2 * size_of::<Waiting>();
        if self.pending.waiting >= WAITING_MAX {
            return Err(NoRoom::Busy { bytes_needed: bytes });
        }

        // Every operation but the first must leave memory for those already waiting.
        let is_alone = self.pending.waiting == 0;
        let mut limit_bytes = self.admitted_bytes();
        let removal_limit_bytes = self.removal_limit_bytes();
        let point = self.point(table, value_width);
        let room = match &operation {
            Operation::Read => 0,
            Operation::Upsert(value) => point.memory_for_deferred_insert(key.len() + value.len() + STAMP_BYTES),
            Operation::Rmw(_) => point.memory_for_deferred_insert(key.len() + value_width + 16 + STAMP_BYTES),
            Operation::Delete => {
                limit_bytes = removal_limit_bytes;
                point.memory_for_deferred_copy(key.len() + 8)
            }
        };
        self.reserve_room(Room { bytes: bytes + if is_alone { 0 } else { room }, limit_bytes })?;
        self.pending.next_ticket += 1;

        let ticket = Ticket(self.pending.next_ticket);
        let is_first = !self.pending.queues.contains_key(&id);
        self.pending.push(id, Waiting { key: key.to_vec(), value_width, task: Task::Answer(ticket, operation), bytes });

        if is_first {
            self.advance(id, None);
            self.start_record_reads();
        }

        Ok(Submitted::Pending(ticket))
    }

    /// Loads the records of these keys, and makes room for [`entries`](crate::PointTable::entries) of them. Fails if memory is
    /// short and the device isn't freeing any, or the batch is large for the budget: make it smaller, or drop others.
    pub fn fetch(&mut self, table: TableId, value_width: usize, keys: &KeyBatch<'_>) -> Result<Residency, NoRoom> {
        if let Some(shortfall) = self.pending.unfetched.take() {
            return Err(shortfall.into());
        }

        let room = self.point(table, value_width).room_for_entries(keys);
        match self.request(table, value_width, keys, room) {
            // A caller that went on would read a whole page for each key, and hold all these pages at once.
            Err(NoRoom::Busy { .. }) if room <= self.options.budget_bytes / 4 && self.is_device_busy() => {
                Ok(Residency::Pending(self.pending.waiting))
            }
            residency => residency,
        }
    }

    pub(super) fn is_device_busy(&self) -> bool {
        !self.pending.wanted.is_empty() || self.store.as_ref().is_some_and(|store| store.lock().is_busy())
    }

    fn request(&mut self, table: TableId, value_width: usize, keys: &KeyBatch<'_>, room: usize) -> Result<Residency, NoRoom> {
        // Reserve first, because reserving may evict.
        self.reserve(room)?;
        if !self.point(table, value_width).has_evicted_pages() && self.pending.queues.is_empty() {
            return Ok(Residency::Resident);
        }

        // Callers ask again after each poll, and probing is pointless until the reads have arrived.
        let batch = keys.hashes.first().zip(keys.hashes.last()).map(|(first, last)| (table, keys.len(), *first, *last));
        if batch.is_some() && batch == self.pending.requested && self.pending.waiting > 0 {
            self.start_record_reads();
            return Ok(Residency::Pending(self.pending.waiting));
        }

        self.pending.requested = None;
        // Keys that wait already would only miss the cache again.
        let is_queued =
            !self.pending.queues.is_empty() && keys.hashes.iter().any(|hash| self.pending.queues.contains_key(&(table, *hash)));
        if !is_queued && self.fetch_cached(table, keys.hashes, room) {
            return Ok(Residency::Resident);
        }

        let mut pending = 0;
        for (i, hash) in keys.hashes.iter().enumerate() {
            let id = (table, *hash);
            if self.pending.queues.contains_key(&id) {
                pending += 1;
                continue;
            }

            let point = self.point(table, value_width);
            if let Some(ahead) = keys.hashes.get(i + BUCKETS_AHEAD) {
                point.prefetch_bucket(*ahead);
            }

            if point.first_evicted(*hash).is_none() {
                continue;
            }

            let key = keys.key(i).to_vec();
            let bytes = key.len() + 2 * size_of::<Waiting>();
            let is_alone = self.pending.waiting == 0;
            let room =
                if is_alone { 0 } else { self.point(table, value_width).memory_for_deferred_copy(key.len() + value_width) };
            self.reserve(bytes + room)?;
            pending += 1;
            self.pending.push(id, Waiting { key, value_width, task: Task::Fetch, bytes });
            self.advance(id, None);
        }

        self.start_record_reads();
        self.pending.requested = batch.filter(|_| pending > 0);
        Ok(if pending == 0 { Residency::Resident } else { Residency::Pending(pending) })
    }

    /// Drops all waiting operations, without answers.
    pub(crate) fn discard_pending(&mut self) {
        let pending = Pending { next_ticket: self.pending.next_ticket, ..Pending::new(Account::new(self.used_bytes.clone())) };
        let reads = std::mem::replace(&mut self.pending, pending).reads;
        if let Some(store) = &self.store {
            for ticket in reads.keys() {
                store.lock().forget_read(*ticket);
            }
        }
    }

    /// Loads the records of these keys, and blocks for that. Those that it leaves out are read by whole pages when they are used.
    pub(crate) fn fetch_now(&mut self, table: TableId, value_width: usize, keys: &KeyBatch<'_>) -> Result<(), StoreError> {
        for _ in 0..BLOCKING_ROUNDS_MAX {
            let Ok(Residency::Pending(_)) = self.fetch(table, value_width, keys) else { break };
            self.maintain()?;
            self.complete_pending(WAIT);
        }
        self.discard_pending();
        Ok(())
    }

    /// Whether any operation waits.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.pending.waiting
    }

    /// Whether records of waiting operations are being read.
    #[must_use]
    pub fn is_reading(&self) -> bool {
        !self.pending.reads.is_empty()
    }

    /// Appends the answers of completed operations.
    pub fn take_completed(&mut self, out: &mut Vec<(Ticket, Result<Answer, StoreError>)>) {
        out.append(&mut self.pending.completed);
    }

    /// Lets the device work for at most about `budget`, and continues waiting operations; returns how many were completed.
    /// Returns early when nothing waits. Never blocks with a budget of zero.
    pub fn complete_pending(&mut self, budget: Duration) -> usize {
        let Some(store) = self.store.clone() else { return 0 };
        let start = Instant::now();
        let before = self.pending.waiting;

        let mut rounds = 0;
        loop {
            let arrived: Vec<_> = {
                let mut store = store.lock();
                // An error stays in the page store; durable pages can still be read.
                let _ = store.step(true);
                self.pending.reads.keys().filter_map(|ticket| store.take_read(*ticket).map(|page| (*ticket, page))).collect()
            };

            let mut progress = !arrived.is_empty() | self.take_block_reads();
            for (ticket, page) in arrived {
                self.page_arrived(ticket, page);
            }
            progress |= self.advance_stalled();

            let has_requested = self.start_record_reads();
            progress |= has_requested;
            rounds += 1;
            if self.pending.waiting == 0 && !store.lock().is_busy() {
                break;
            }
            if start.elapsed() >= budget && !(has_requested && rounds < EAGER_ROUNDS_MAX) {
                break;
            }

            if !progress {
                if self.pending.reads.is_empty() && !store.lock().is_busy() {
                    // Operations are only waiting for memory, and the device can't free any.
                    self.relieve_stalled();
                    if !store.lock().is_busy() {
                        break;
                    }
                }
                let left = budget.saturating_sub(start.elapsed());
                store.lock().wait(left.min(WAIT));
            }
        }

        before.saturating_sub(self.pending.waiting)
    }

    /// Continues operations that wait for memory or for a free read slot, if possible; returns whether any made progress.
    fn advance_stalled(&mut self) -> bool {
        // Memory that other operations are about to take doesn't count. An operation that needs more than was missing keeps
        // waiting.
        let mut progress = false;
        let mut granted = 0;
        let mut missing = usize::MAX;
        for _ in 0..self.pending.stalled.len() {
            let Some(id) = self.pending.stalled.pop_front() else { break };
            let room = self.room_before_reading(id);
            if room.bytes > 0 {
                let beside_others = Room { bytes: granted + room.bytes, ..room };
                let is_missing = room.bytes >= missing
                    || self.reserve_room(beside_others).is_err()
                        && matches!(self.reserve_room(room), Ok(()) | Err(NoRoom::Busy { .. }));
                if is_missing {
                    missing = missing.min(room.bytes);
                    self.pending.stalled.push_back(id);
                    continue;
                }
                granted += room.bytes;
            }

            self.advance(id, None);
            progress |= self.pending.stalled.back() != Some(&id);
        }

        progress
    }

    /// The memory that must be free before a page is read for the first operation of a queue. 0 if nothing has to be read, or the write
    /// fits on the current page.
    fn room_before_reading(&mut self, id: QueueId) -> Room {
        let Some(queue) = self.pending.queues.get(&id).filter(|queue| queue.room.bytes > 0) else { return Room::default() };
        let (Some(first), Some(table)) = (queue.waiting.front(), self.point.get(&id.0)) else { return Room::default() };
        let has_to_read = match first.task {
            Task::Fetch => table.first_evicted(id.1).is_some(),
            Task::Answer(..) => matches!(table.locate_now(id.1, &first.key, None, &queue.refused), Located::OnDevice(_)),
        };
        if has_to_read && !table.fits_at_tail() { queue.room } else { Room::default() }
    }

    fn relieve_stalled(&mut self) {
        let wanted = self.options.budget_bytes / 16;
        self.evict(wanted);
        self.write_out(wanted, 0);
        if let Some(store) = self.store.clone() {
            let _ = store.lock().step(true);
        }
    }

    fn page_arrived(&mut self, ticket: ReadTicket, page: Result<Vec<u8>, StoreError>) {
        let Some(read) = self.pending.reads.remove(&ticket) else { return };
        self.pending.by_page.remove(&read.page);

        match page {
            Ok(bytes) => {
                for id in read.waiters {
                    self.advance(id, Some(PageRead { number: read.page.1, start: read.start, bytes: &bytes }));
                }
            }
            Err(error) => {
                if let Some(store) = &self.store {
                    store.lock().fail(error.clone());
                }
                for id in read.waiters {
                    self.fail_queue(id, &error);
                }
            }
        }
    }

    fn fail_queue(&mut self, id: QueueId, error: &StoreError) {
        let Some(queue) = self.pending.queues.remove(&id) else { return };
        for waiting in queue.waiting {
            if let Task::Answer(ticket, _) = waiting.task {
                self.pending.completed.push((ticket, Err(error.clone())));
            }
            self.finish(waiting.bytes);
        }
    }

    /// Performs the operations of a queue as far as possible, with the page that was read for it, if any.
    fn advance(&mut self, id: QueueId, read: Option<PageRead<'_>>) {
        let (table, hash) = id;
        loop {
            let Some(queue) = self.pending.queues.get_mut(&id) else { return };
            if bugs::is_on(Bug::PendingOutOfOrder) {
                queue.waiting.rotate_left(1);
            }

            let Some(first) = queue.waiting.pop_front() else {
                self.pending.queues.remove(&id);
                return;
            };

            let refused = std::mem::take(&mut queue.refused);
            match self.attempt(table, hash, first, read, &refused) {
                Ok(()) => {}
                Err((first, BlockedOn::Budget(shortfall))) => {
                    match first.task {
                        Task::Answer(ticket, _) => self.pending.completed.push((ticket, Err((*shortfall).into()))),
                        Task::Fetch => self.pending.unfetched = Some(*shortfall),
                    }
                    self.finish(first.bytes);
                }
                Err((first, lacks)) => {
                    let mut refused = refused;
                    let width = first.value_width;

                    // Either the page has the record, or its candidates belong to other keys.
                    let is_there = |shard: &mut Self| {
                        matches!(shard.point(table, width).locate_now(hash, &first.key, read, &refused), Located::Read(_))
                    };
                    if let Some(read) = read
                        && (matches!(lacks, BlockedOn::Record(_)) || !is_there(self))
                    {
                        refused
                            .extend(self.point(table, width).candidates_in(hash, read).iter().map(|(at, _)| (*at, read.number)));
                    }

                    if let Some(queue) = self.pending.queues.get_mut(&id) {
                        queue.waiting.push_front(first);
                        queue.refused = refused;
                        queue.room = if let BlockedOn::Room(room) = lacks { room } else { Room::default() };
                    }

                    let reads = matches!(lacks, BlockedOn::Record(at) if self.read_for(id, width, at));
                    if !reads {
                        self.pending.stalled.push_back(id);
                    }
                    return;
                }
            }
        }
    }

    /// Performs one operation, or returns it with what it needs.
    fn attempt(
        &mut self,
        table: TableId,
        hash: u64,
        first: Waiting,
        read: Option<PageRead<'_>>,
        refused: &[(u64, u64)],
    ) -> Result<(), (Waiting, BlockedOn)> {
        let width = first.value_width;
        if let Task::Fetch = first.task {
            if let Some(read) = read {
                let bytes = self.point(table, width).memory_for_fetch(hash, read);
                let room = Room { bytes, limit_bytes: self.admitted_bytes() };
                if let Err(none) = self.reserve_room(room) {
                    return Err((first, BlockedOn::room(room, none)));
                }
                self.point(table, width).fetch_from(hash, read);
            }

            if let Some(at) = self.point(table, width).first_evicted(hash) {
                return Err((first, BlockedOn::Record(at)));
            }

            self.finish(first.bytes);
            return Ok(());
        }

        let located = self.point(table, width).locate_now(hash, &first.key, read, refused);
        if let Located::OnDevice(at) = located {
            return Err((first, BlockedOn::Record(at)));
        }

        let Waiting { key, value_width, task, bytes } = first;
        let Task::Answer(ticket, operation) = task else { return Ok(()) };

        let (operation, _) = self.make_value(table, width, operation, located, read);
        let room = self.room_for(table, width, &key, &operation, located, read);
        if let Err(none) = self.reserve_some(room) {
            return Err((
                Waiting { key, value_width, task: Task::Answer(ticket, operation), bytes },
                BlockedOn::room(room, none),
            ));
        }

        let answer = self.perform(table, width, hash, &key, operation, located, read);
        self.pending.completed.push((ticket, Ok(answer)));
        self.finish(bytes);
        Ok(())
    }

    fn finish(&mut self, bytes: usize) {
        self.pending.waiting -= 1;
        self.pending.waiting_bytes -= bytes;
        self.pending.account.settle(self.pending.waiting_bytes);
    }

    /// Requests a record, or its page if that is small; returns whether that was possible.
    fn read_for(&mut self, id: QueueId, width: usize, at: u64) -> bool {
        let table = self.point(id.0, width);
        let (page, bytes) = table.page_of(at);
        if table.part_of(at, page).is_some() {
            self.pending.wanted.push(WantedRecord { queue: id, page, address: at });
            return true;
        }

        if let Some(ticket) = self.pending.by_page.get(&(id.0, page)) {
            if let Some(read) = self.pending.reads.get_mut(ticket) {
                read.waiters.push(id);
            }
            return true;
        }

        // A sixteenth of the budget is for pages from the device; a single one is always allowed if it fits at all.
        let limit = self.options.budget_bytes;
        if self.used_bytes() + 2 * bytes > limit {
            self.evict(2 * bytes);
            if self.used_bytes() + 2 * bytes > limit {
                return false;
            }
        }

        let Some((ticket, number)) = self.point(id.0, width).start_read(at) else { return false };
        self.pending.by_page.insert((id.0, number), ticket);
        self.pending.reads.insert(ticket, Read { page: (id.0, number), start: 0, waiters: vec![id] });
        true
    }

    /// Makes room for what an operation may write.
    fn reserve_for(
        &mut self,
        table: TableId,
        width: usize,
        key: &[u8],
        operation: &Operation,
        located: Located,
        read: Option<PageRead<'_>>,
    ) -> Result<(), NoRoom> {
        let room = self.room_for(table, width, key, operation, located, read);
        self.reserve_some(room)
    }

    /// Like [`reserve_room`](Self::reserve_room), but always succeeds for zero bytes.
    fn reserve_some(&mut self, room: Room) -> Result<(), NoRoom> {
        if room.bytes == 0 { Ok(()) } else { self.reserve_room(room) }
    }

    /// An upper bound on the memory that an operation takes.
    fn room_for(
        &mut self,
        table: TableId,
        width: usize,
        key: &[u8],
        operation: &Operation,
        located: Located,
        read: Option<PageRead<'_>>,
    ) -> Room {
        let limit_bytes = self.admitted_bytes();
        let removal_limit_bytes = self.removal_limit_bytes();
        let table = self.point(table, width);
        let value = match operation {
            Operation::Read => return Room::default(),
            Operation::Upsert(value) => value.len() + STAMP_BYTES,
            // The length of the computed value isn't known yet; see `make_value`.
            Operation::Rmw(_) => 16 + STAMP_BYTES + table.value_located(located, read).map_or(width, <[u8]>::len),
            // A removal needs no space in the index, so it works even when there is none left.
            Operation::Delete => {
                return Room { bytes: table.memory_for_removal(key.len()), limit_bytes: removal_limit_bytes };
            }
        };
        Room { bytes: table.room_for(1, key.len() + value), limit_bytes }
    }

    /// Computes the new value of a read-modify-write, and whether there was an old one.
    fn make_value(
        &mut self,
        table: TableId,
        width: usize,
        operation: Operation,
        located: Located,
        read: Option<PageRead<'_>>,
    ) -> (Operation, Option<bool>) {
        let Operation::Rmw(make) = operation else { return (operation, None) };
        let forgets = bugs::is_on(Bug::RmwMissesCold) && matches!(located, Located::Read(_));
        let old = self.point(table, width).value_located(located, read).filter(|_| !forgets);
        (Operation::Upsert(make(old)), Some(old.is_some()))
    }

    #[expect(clippy::too_many_arguments, reason = "one key of one table, and where it is")]
    fn perform(
        &mut self,
        table: TableId,
        width: usize,
        hash: u64,
        key: &[u8],
        operation: Operation,
        located: Located,
        read: Option<PageRead<'_>>,
    ) -> Answer {
        let table = self.point(table, width);
        let existed = table.exists(located, read);

        match operation {
            Operation::Read => return Answer::Value(table.value_located(located, read).map(<[u8]>::to_vec)),
            Operation::Upsert(value) => table.put_located(hash, key, &value, located, read),
            Operation::Rmw(make) => {
                let value = make(table.value_located(located, read));
                table.put_located(hash, key, &value, located, read);
            }
            Operation::Delete => {
                table.remove_located(hash, key, located, read);
            }
        }

        Answer::Done { existed }
    }
}
