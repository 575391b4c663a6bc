//! Sends a [fenced](super::fence) sink's records in short transactions, one after the other. Each takes what has arrived during the
//! previous one, so they grow with the load.
//!
//! A broker may leave a committed transaction open on a partition (KAFKA-20734), where the next abort would discard it. So records
//! are kept until the partitions' last stable offsets have passed them, and sent again otherwise.

use std::collections::{BTreeSet, VecDeque};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rdkafka::Offset;
use rdkafka::producer::Producer;

use super::Session;
use super::committer::{RENEWAL, step};
use super::fence::Fence;
use super::intent::Spans;
use super::output_record::OutputRecord;
use super::queue::{Chunk, Queue};
use super::sender::{REPORT_AFTER, Sender, queue_bytes, transaction_timeout};
use super::stamps::Stamps;
use super::witness::Ends;
use crate::client::{REQUEST, RETRY, list};
use crate::error::{Code, Diagnostic, Result};
use crate::{ffi, internal, lock};

/// Unless a writer waits, one request confirms the transactions of this much time.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest pause between such requests.
const CONFIRM_PAUSE_MIN: Duration = Duration::from_millis(2);
/// How long the end of a run waits for the thread, and that for the abort of its transaction.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The thread of a sink. Dropping this discards what it hasn't committed.
pub struct Transactions {
    pub queue: Arc<Queue>,
    ended: Mutex<Receiver<()>>,
}

impl Transactions {
    pub fn spawn(session: &Arc<Session>, fence: Fence, stamps: Option<Stamps>, sender: Sender) -> Result<Self> {
        let queue = Arc::new(Queue::new(session, queue_bytes(session) / 2));
        let (ending, ended) = channel();
        let mut thread = Thread {
            session: session.clone(),
            queue: queue.clone(),
            fence,
            stamps,
            open_timeout: REQUEST.min(transaction_timeout(&session.login) / 4),
            partitions: sender.partitions,
            bytes_max: queue.bytes_max / 3,
            unconfirmed: VecDeque::new(),
            blocked: None,
        };

        let run = move || {
            let sent = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| thread.run(sender)));
            if let Err(failure) = sent.unwrap_or_else(|_| Err(internal("the thread of a Kafka sink has panicked"))) {
                thread.queue.fail(failure);
            }
            drop(ending);
        };
        std::thread::Builder::new().name("kafka-sink".to_owned()).spawn(run).map_err(internal)?;
        Ok(Self { queue, ended: Mutex::new(ended) })
    }
}

impl Drop for Transactions {
    fn drop(&mut self) {
        self.queue.close();
        // A thread that takes longer is fenced by the next run.
        let _timeout = lock(&self.ended).recv_timeout(CLOSE_TIMEOUT);
    }
}

struct Transaction {
    chunks: Vec<Chunk>,
    spans: Spans,
    committed: Instant,
}

/// Why readers can't see a committed transaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    Hidden,
    Open,
}

struct Thread {
    session: Arc<Session>,
    queue: Arc<Queue>,
    fence: Fence,
    stamps: Option<Stamps>,
    /// A transaction that is still open this long after its commit is sent again, well before the broker would abort it.
    open_timeout: Duration,
    /// As of the start, so that a slot keeps its partition.
    partitions: i32,
    /// Of one transaction. Halved after a failure, which may have been a timeout.
    bytes_max: usize,
    unconfirmed: VecDeque<Transaction>,
    /// What holds up the oldest of them, and since when.
    blocked: Option<(Obstacle, Instant)>,
}

impl Thread {
    fn run(&mut self, first: Sender) -> Result<()> {
        let mut first = Some(first);
        loop {
            let sent = first.take().map_or_else(|| self.fence.connect(), Ok).and_then(|mut sender| {
                sender.partitions = self.partitions;
                self.session.note_wait(None);
                // Readers would otherwise wait for the transaction until the next producer connects.
                self.send_all(&sender).inspect_err(|_| drop(sender.producer.abort_transaction(CLOSE_TIMEOUT)))
            });

            match sent {
                Err(error) if matches!(error.code, Code::SinkUnavailable | Code::UnknownTopic) => {
                    self.session.note_wait(Some(error.message));
                }
                done => return done,
            }

            self.queue.give_back(self.unconfirmed.drain(..).flat_map(|transaction| transaction.chunks).collect());
            self.bytes_max = (self.bytes_max / 2).max(1);
            self.blocked = None;
            std::thread::sleep(RETRY);
            self.session.check_abort()?;
            if self.queue.is_closed() {
                return Ok(());
            }
        }
    }

    /// Returns when the queue is closed.
    fn send_all(&mut self, sender: &Sender) -> Result<()> {
        let linger_ms = self.session.login.of_producers("linger.ms").unwrap_or(self.session.default_linger_ms());
        let linger = Duration::from_millis(linger_ms);
        let mut claimed = Instant::now();
        let mut checked = Instant::now();
        self.renew_stamp(sender)?;

        loop {
            let timeout = match self.unconfirmed.front() {
                None => RENEWAL.saturating_sub(claimed.elapsed()),
                Some(oldest) if self.queue.is_pressed() => (oldest.committed.elapsed() / 2).clamp(CONFIRM_PAUSE_MIN, RETRY),
                Some(_) => CONFIRM_INTERVAL.saturating_sub(checked.elapsed()),
            };

            let Some(chunks) = self.queue.take(self.bytes_max, linger, timeout) else { return Ok(()) };
            if !chunks.is_empty() {
                self.session.check_abort()?;
                let spans = self.commit(sender, &chunks);
                let transaction = Transaction { chunks, spans: spans.clone().unwrap_or_default(), committed: Instant::now() };
                self.unconfirmed.push_back(transaction);
                spans?;
                self.bytes_max = (2 * self.bytes_max).min(self.queue.bytes_max / 3);
            }

            if !self.unconfirmed.is_empty() && (self.queue.is_pressed() || checked.elapsed() >= CONFIRM_INTERVAL) {
                self.confirm(sender)?;
                checked = Instant::now();
            }

            if claimed.elapsed() >= RENEWAL {
                self.fence.renew(sender)?;
                self.renew_stamp(sender)?;
                claimed = Instant::now();
            }
        }
    }

    /// Stores the stamp although it may not have changed: its transaction may have been aborted, and offsets expire.
    fn renew_stamp(&mut self, sender: &Sender) -> Result<()> {
        let Some(stamps) = &mut self.stamps else { return Ok(()) };
        sender.call(Producer::begin_transaction)?;
        stamps.store(sender)?;
        sender.call(|producer| producer.commit_transaction(REQUEST))
    }

    fn commit(&mut self, sender: &Sender, chunks: &[Chunk]) -> Result<Spans> {
        let receipts = sender.begin()?;
        for record in chunks.iter().flat_map(Chunk::iter) {
            sender.send(OutputRecord::read(record)?, &receipts)?;
        }
        sender.flush(&receipts)?;

        // The commit polls for 100 ms if a delivery report is still being handled.
        ffi::flush(sender.producer.client(), RETRY);
        if let Some(stamps) = self.stamps.as_mut().filter(|stamps| stamps.is_outdated()) {
            stamps.store(sender)?;
        }
        step(&self.fence.address().id, "sent")?;
        sender.commit(&receipts)?;

        // A broker may acknowledge a repeated batch without its offset.
        Ok(receipts.spans().unwrap_or_default())
    }

    /// Frees the transactions that readers can see. Fails if one was left open.
    fn confirm(&mut self, sender: &Sender) -> Result<()> {
        let topic = self.fence.address().topic;
        let partitions = self.unconfirmed.iter().flat_map(|transaction| transaction.spans.keys().copied()).collect();
        let Some(stable) = stable_offsets(sender, &topic, &partitions) else {
            self.blocked = None;
            self.session.note_wait(Some(sender.context().brokers()));
            return self.session.check_abort();
        };

        while let Some(oldest) = self.unconfirmed.front() {
            let obstacles = oldest.spans.iter().filter_map(|(at, (first, _))| match stable.get(at)?.cmp(first) {
                std::cmp::Ordering::Less => Some((Obstacle::Hidden, *at)),
                std::cmp::Ordering::Equal => Some((Obstacle::Open, *at)),
                std::cmp::Ordering::Greater => None,
            });

            let found = obstacles.max();
            let since =
                |obstacle| self.blocked.filter(|(known, _)| *known == obstacle).map_or_else(Instant::now, |(_, since)| since);
            self.blocked = found.map(|(obstacle, _)| (obstacle, since(obstacle)));
            if let Some(((obstacle, since), (_, at))) = self.blocked.zip(found) {
                if obstacle == Obstacle::Open && since.elapsed() >= self.open_timeout {
                    let message = format!("the broker left a transaction open on partition {topic}/{at}");
                    return Err(Diagnostic::new(Code::SinkUnavailable, message));
                }
                // Behind another producer's transaction, ours may be open too. Its records are kept until that one has ended.
                let what = || format!("an open transaction on partition {topic}/{at}");
                self.session.note_wait((since.elapsed() >= REPORT_AFTER).then(what));
                return Ok(());
            }

            self.queue.confirm(&oldest.chunks);
            self.unconfirmed.pop_front();
        }

        self.session.note_wait(None);
        Ok(())
    }
}

/// Where the oldest open transaction of each partition begins, or its end. `None` if a leader doesn't answer.
fn stable_offsets(sender: &Sender, topic: &str, partitions: &BTreeSet<i32>) -> Option<Ends> {
    let mut offsets = list(partitions.iter().map(|at| (topic, *at, Offset::End))).ok()?;
    if !partitions.is_empty() {
        ffi::list_offsets(sender.producer.client(), &mut offsets, REQUEST).ok()?;
    }

    let found = offsets.elements().into_iter().map(|one| match (one.error(), one.offset()) {
        (Ok(()), Offset::Offset(offset)) => Some((one.partition(), offset)),
        _ => None,
    });
    found.collect()
}
