//! Merges the streams of several slots of one database in the order of their commits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::capture::Lane;
use super::feed::Feed;
use super::offset::{LogOffset, Phase, lsn_text};
use super::pgoutput::{self, Message, Transaction};
use super::setup;
use super::spool::{HAS_STREAMING, Spool, Taken};
use crate::connection::{Connection, identifier};
use crate::fault::{Fault, PgResult};
use crate::message::Body;

/// The `wal_sender_timeout` of our connections. The server's own may be shorter than a pause under back-pressure.
pub const SENDER_TIMEOUT: Duration = Duration::from_secs(60);
/// How the server reports a change from before the publication existed: an error up to version 17, then a warning.
const NO_PUBLICATION: (&str, &str) = ("42704", "55000");

/// The replication connection of one slot.
pub struct Stream {
    connection: Connection,
    feed: Arc<Feed>,
    is_temporary: bool,
    spool: Option<Spool>,
    has_overflowed: Arc<AtomicBool>,
    /// Whether the last message is the spool's.
    is_spooled: bool,
    /// All commits before this LSN were read.
    received: u64,
    /// The LSN to which the slot was moved, and when the server last heard from us.
    reported: (u64, Instant),
}

impl Stream {
    pub fn start(mut connection: Connection, lane: &Lane, lsn: u64) -> PgResult<Self> {
        let can_stream = connection.version()? >= HAS_STREAMING;
        let spool = lane.spool_folder().filter(|_| can_stream).map(Spool::new);
        let protocol = if spool.is_some() { "proto_version '2', streaming 'on'" } else { "proto_version '1'" };
        connection.send_query(&format!(
            "START_REPLICATION SLOT {} LOGICAL {} ({protocol}, publication_names '{}')",
            identifier(&lane.slot),
            lsn_text(lsn),
            identifier(&lane.feed.settings().publication).replace('\'', "''"),
        ))?;

        connection.until(b'W')?;
        let feed = lane.feed.clone();
        let is_temporary = lane.is_temporary;
        let has_overflowed = lane.has_overflowed.clone();
        let reported = (0, Instant::now());
        Ok(Self { connection, feed, is_temporary, spool, has_overflowed, is_spooled: false, received: lsn, reported })
    }

    /// Whether [`Self::message`] is a new one to handle; `None`: none came in time.
    fn poll(&mut self) -> PgResult<Option<bool>> {
        self.is_spooled = self.spool.as_mut().map_or(Ok(false), Spool::advance).map_err(|error| self.overflow(&error))?;
        if self.is_spooled {
            return Ok(Some(true));
        }

        let is_data = self.receive()?;
        let Some(spool) = self.spool.as_mut().filter(|_| is_data == Some(true)) else { return Ok(is_data) };

        match spool.take(self.connection.body().0)? {
            Taken::No => {}
            Taken::Stored => return Ok(Some(false)),
            Taken::Committed => self.is_spooled = true,
            Taken::Overflow(error) => return Err(self.overflow(&error)),
        }

        Ok(Some(true))
    }

    fn message(&self) -> Body<'_> {
        self.spool.as_ref().filter(|_| self.is_spooled).map_or_else(|| self.connection.body(), Spool::message)
    }

    /// The capture reconnects, and then gets only whole transactions.
    fn overflow(&self, error: &std::io::Error) -> Fault {
        self.has_overflowed.store(true, Ordering::Relaxed);
        Fault::Unavailable(format!("a new connection on which it keeps open transactions itself, as the job cannot: {error}"))
    }

    /// Whether the connection's last message is one of replication; `None`: none came in time.
    fn receive(&mut self) -> PgResult<Option<bool>> {
        let unpublished = || {
            let publication = identifier(&self.feed.settings().publication);
            setup::gone(format!("the slot has changes from a time when publication {publication} did not exist"))
        };
        match self.connection.poll().map_err(|fault| if fault.has_state(NO_PUBLICATION.0) { unpublished() } else { fault })? {
            Some(b'N') if Fault::of_server(self.connection.body().0).has_state(NO_PUBLICATION.1) => Err(unpublished()),
            Some(b'c' | b'C') => Err(Fault::Unavailable("the server ended replication".into())),
            tag => Ok(tag.map(|tag| tag == b'd')),
        }
    }

    /// Tells the server how far the slot may advance, if that has changed or a report is due.
    fn report(&mut self, now: Instant, is_asked: bool, wants_answer: bool) -> PgResult<()> {
        let is_time = now - self.reported.1 >= self.feed.settings().heartbeat.min(SENDER_TIMEOUT / 2);
        let safe = if self.is_temporary && is_time { self.received } else { self.feed.checkpointed.load(Ordering::Acquire) };
        let is_news = safe > self.reported.0;
        if is_news || is_time || is_asked || wants_answer {
            // Without a flush position, a server that is shutting down uses the received position, and doesn't wait for our
            // checkpoint.
            let status = pgoutput::status(self.received, if is_news { safe } else { 0 }, is_time || wants_answer);
            self.connection.send_data(&status)?;
            self.reported = (safe.max(self.reported.0), if is_time { now } else { self.reported.1 });
        }

        Ok(())
    }
}

/// Decides which slot is read next: always the one that may have the earliest commit.
pub struct Order {
    /// By slot: no unread transaction commits before this LSN. And the transaction that has begun there and awaits its turn.
    heads: Vec<(u64, Option<Transaction>)>,
    /// The slot whose transaction is being read.
    open: Option<usize>,
    /// All transactions that were begun commit before this LSN.
    begun: u64,
    /// Rows from before the merge may show commits before this LSN.
    horizon: u64,
}

impl Order {
    pub fn new(offsets: &[LogOffset]) -> Self {
        let horizon = |offset: &LogOffset| offset.horizon().max(if let Phase::HandOver(end) = offset.phase { end } else { 0 });
        Self {
            heads: offsets.iter().map(|offset| (offset.lsn, None)).collect(),
            open: None,
            begun: 0,
            horizon: offsets.iter().map(horizon).max().unwrap_or(0),
        }
    }

    fn turn(&self) -> usize {
        let earliest = || (0..self.heads.len()).min_by_key(|slot| self.heads[*slot].0);
        self.open.or_else(earliest).unwrap_or(0)
    }

    /// Notes a slot's message; returns `false` if it must wait for [`Self::begin`].
    fn note(&mut self, slot: usize, message: &Message<'_>) -> bool {
        let head = &mut self.heads[slot];
        match *message {
            Message::Begin(transaction) => {
                *head = (head.0.max(transaction.commit_lsn), Some(transaction));
                return false;
            }
            Message::KeepAlive { lsn, .. } => head.0 = head.0.max(lsn),
            Message::Commit { end_lsn } => {
                head.0 = head.0.max(end_lsn);
                self.open = None;
            }
            _ => {}
        }

        true
    }

    /// The waiting transaction of the slot whose turn it is.
    fn begin(&mut self, slot: usize) -> Option<Transaction> {
        let transaction = self.heads[slot].1.take()?;
        self.open = Some(slot);
        self.begun = self.begun.max(transaction.commit_lsn.saturating_add(1));
        Some(transaction)
    }

    fn has_passed(&self, lsn: u64) -> bool {
        self.open.is_none() && self.heads.iter().all(|(next, _)| *next >= lsn)
    }

    /// Whether all parts of the transactions that were begun have been read.
    pub fn is_between_transactions(&self) -> bool {
        self.has_passed(self.begun)
    }

    /// Whether all slots show the same commits, even if they resumed at different offsets.
    pub fn is_aligned(&self) -> bool {
        self.has_passed(self.begun.max(self.horizon))
    }
}

pub struct Merge {
    pub order: Order,
    pub streams: Vec<Stream>,
}

impl Merge {
    /// Reads at most one message; returns its size. `take` gets it with its slot's index, and returns the slot's offset after it.
    pub fn poll(&mut self, take: impl FnOnce(usize, &Message<'_>) -> PgResult<u64>) -> PgResult<Option<usize>> {
        let slot = self.order.turn();
        let stream = &mut self.streams[slot];
        if let Some(transaction) = self.order.begin(slot) {
            return take(slot, &Message::Begin(transaction)).map(|_| Some(0));
        }

        match stream.poll()? {
            Some(true) => {}
            Some(false) => return Ok(None),
            None => {
                // A server that is busy decoding other tables' changes tells its position only when asked.
                let is_behind = self.order.heads.iter().any(|(next, _)| *next > self.order.heads[slot].0);
                return stream.report(Instant::now(), false, is_behind && self.order.open.is_none()).map(|()| None);
            }
        }

        let body = stream.message();
        let bytes = body.0.len();
        let message = Message::read(body)?;
        let is_asked = matches!(message, Message::KeepAlive { wants_answer: true, .. });
        let received = self.order.note(slot, &message).then(|| take(slot, &message)).transpose()?;
        drop(message);
        stream.received = received.unwrap_or(stream.received);

        if is_asked {
            stream.report(Instant::now(), true, false)?;
        }

        Ok(Some(bytes))
    }

    /// Keeps all connections alive, and advances their slots.
    pub fn report(&mut self, now: Instant) -> PgResult<()> {
        self.streams.iter_mut().try_for_each(|stream| stream.report(now, false, false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(lsns: [u64; 2]) -> Order {
        Order::new(&lsns.map(|lsn| LogOffset { lsn, phase: Phase::Log, ..LogOffset::default() }))
    }

    /// Passes a message to the slot whose turn it is; returns that slot.
    fn send(order: &mut Order, message: Message<'_>) -> usize {
        let slot = order.turn();
        order.note(slot, &message);
        slot
    }

    fn begin(commit_lsn: u64) -> Message<'static> {
        Message::Begin(Transaction { commit_lsn, committed_us: 0, xid: 0 })
    }

    fn commit(order: &mut Order, end_lsn: u64) -> usize {
        assert!(order.begin(order.turn()).is_some() && !order.is_between_transactions());
        send(order, Message::Commit { end_lsn })
    }

    #[test]
    fn a_transaction_ends_when_every_slot_has_passed_it() {
        let order = &mut order([10, 10]);
        assert_eq!([send(order, begin(20)), send(order, begin(20)), commit(order, 25)], [0, 1, 0]);
        assert!(!order.is_between_transactions());
        assert!(commit(order, 25) == 1 && order.is_aligned());
        // The second slot has nothing of the next one.
        assert_eq!([send(order, begin(30)), send(order, Message::KeepAlive { lsn: 30, wants_answer: false })], [0, 1]);
        assert!(commit(order, 35) == 0 && !order.is_between_transactions());
        assert!(send(order, begin(40)) == 1 && order.is_aligned());
    }

    #[test]
    fn slots_that_resume_apart_are_aligned_once_the_last_has_caught_up() {
        let order = &mut order([50, 10]);
        assert_eq!([send(order, begin(20)), commit(order, 25)], [1, 1]);
        assert!(order.is_between_transactions() && !order.is_aligned());
        assert!(send(order, Message::KeepAlive { lsn: 50, wants_answer: false }) == 1 && order.is_aligned());
    }
}
