//! Sends the outbox exactly once. Each transaction also writes a [`Marker`] as a group's offset, which says after any failure what was sent.
//!
//! There is one way back from every failure, in this process or the next: a new producer, whose `init_transactions` ends what its
//! predecessor left open; then the marker is read. The broker gives the same error to a producer that was fenced and to one whose transaction
//! timed out, so it is the marker's owner that tells whether another process has taken over.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::producer::{Producer, ThreadedProducer};
use rdkafka::{Offset, TopicPartitionList};
use twox_hash::XxHash3_64;

use super::Session;
use super::sender::{Receipts, Sender, TOLD_AFTER};
use crate::client::{Client, Context, REQUEST, RETRY, START_PATIENCE, at_start, list};
use crate::connect::outbox::Outbox;
use crate::error::{Code, Diagnostic, Result};
use crate::internal;

/// How often the marker is written without output, as offsets expire.
const RENEWAL: Duration = Duration::from_secs(3600);
/// librdkafka's default of `transaction.timeout.ms`.
const TRANSACTION_TIMEOUT_MS: u64 = 60_000;
/// After so many bytes a transaction waits for the broker and looks at the clock.
const LOOK_BYTES: usize = 8 << 20;
const MARKER_LAYOUT: &str = "tiderace-1";

/// `sink.on-unknown-commit`
#[derive(Clone, Copy)]
pub enum OnUnknown {
    Fail,
    SendAgain,
    WasSent,
}

/// Where an outbox goes. It stands among the pieces of the manifest, for a later revision of the job with other options.
#[derive(Clone)]
pub struct Address {
    pub topic: String,
    /// The transactional id, and the group of the marker.
    pub id: String,
}

impl Address {
    pub fn piece(&self) -> String {
        format!("kafka:{}:{}", self.topic, self.id)
    }

    pub fn of_piece(piece: &str) -> Option<Self> {
        let (topic, id) = piece.strip_prefix("kafka:")?.split_once(':')?;
        Some(Self { topic: topic.to_owned(), id: id.to_owned() })
    }
}

/// The version is the offset, the rest its metadata.
#[derive(Clone, Copy)]
struct Marker {
    /// The last checkpoint of which rows were sent.
    version: u64,
    /// The process that wrote it.
    owner: u64,
    /// The hash of that checkpoint's pieces: a copy of the directory makes others under the same version.
    pieces: u64,
    /// How many of their records were sent.
    records: u64,
}

impl Marker {
    fn metadata(&self) -> String {
        format!("{MARKER_LAYOUT} {} {} {}", self.owner, self.pieces, self.records)
    }

    fn parse(offset: Offset, metadata: &str) -> Option<Self> {
        let Offset::Offset(version) = offset else { return None };
        let mut numbers = metadata.strip_prefix(MARKER_LAYOUT)?.strip_prefix(' ')?.split(' ').map(|number| number.parse().ok());
        Some(Self { version: version as u64, owner: numbers.next()??, pieces: numbers.next()??, records: numbers.next()?? })
    }
}

pub struct Committer {
    session: Arc<Session>,
    address: Address,
    outbox: Outbox,
    on_unknown: OnUnknown,
    group: Arc<Client>,
    owner: u64,
    /// A producer without an open transaction, and the marker that it wrote.
    connected: Option<(Sender, Marker)>,
    /// When this process last wrote the marker.
    marked: Option<Instant>,
    /// The job runs, and can be aborted.
    is_open: bool,
}

impl Committer {
    pub fn new(session: &Arc<Session>, address: Address, outbox: Outbox, on_unknown: OnUnknown) -> Result<Self> {
        let mut config = session.login.consumer(&[]);
        // So the broker doesn't answer while a transaction with the marker is being completed.
        config.set("isolation.level", "read_committed");
        let (group, owner) = (Client::new(&session.login, config, &address.id)?, RandomState::new().hash_one(0));
        Ok(Self {
            session: session.clone(),
            address,
            outbox,
            on_unknown,
            group,
            owner,
            connected: None,
            marked: None,
            is_open: false,
        })
    }

    /// Takes the marker over from earlier processes, and removes what they wrote after their last checkpoint.
    pub fn open(&mut self) -> Result<()> {
        self.commit(0, &[])?;
        self.is_open = true;
        self.outbox.clear()
    }

    pub fn commit(&mut self, version: u64, pieces: &[String]) -> Result<()> {
        let sent = self.outbox.sent()?;
        let files: Vec<String> =
            pieces.iter().filter(|piece| version > sent && Address::of_piece(piece).is_none()).cloned().collect();
        if files.is_empty() && self.marked.is_some_and(|marked| marked.elapsed() < RENEWAL) {
            return Ok(());
        }
        if self.is_open {
            while let Err(error) = self.attempt(sent, version, &files) {
                if !matches!(error.code, Code::SinkUnavailable | Code::BrokerRefuses | Code::UnknownTopic) {
                    return Err(error);
                }
                self.session.note_wait(Some(error.message));
                self.session.check_abort()?;
                std::thread::sleep(RETRY);
            }
            self.session.unsent.fetch_sub(Outbox::records(&files), Relaxed);
        } else {
            at_start(|| self.attempt(sent, version, &files))?;
        }
        self.session.note_wait(None);
        if !files.is_empty() {
            step("committed");
            self.outbox.note_sent(version, &files)?;
            step("noted");
        }
        Ok(())
    }

    /// Sends what the broker lacks of `files`, which are of checkpoint `version`. The outbox knows that it has everything up to `sent`.
    fn attempt(&mut self, sent: u64, version: u64, files: &[String]) -> Result<()> {
        let (sender, found) = match self.connected.take() {
            Some((sender, marker)) => (sender, Some(marker)),
            None => self.connect()?,
        };
        let mut marker = self.start(found, sent, version, files)?;
        let half = Duration::from_millis(
            self.session.login.of_producers("transaction.timeout.ms").unwrap_or(TRANSACTION_TIMEOUT_MS) / 2,
        );
        let (receipts, mut skipped, mut bytes) = (Arc::new(Receipts::default()), 0..marker.records, 0);
        let mut begun = self.begin(&sender)?;
        self.outbox.read(files, &mut |letter| {
            if skipped.next().is_some() {
                return Ok(());
            }
            step("manifest");
            sender.send(letter, &receipts)?;
            marker.records += 1;
            bytes += letter.len();
            if bytes >= LOOK_BYTES || is_step("part") {
                bytes = 0;
                sender.flush(&receipts)?;
                if begun.elapsed() >= half || is_step("part") {
                    self.end(&sender, marker)?;
                    step("part");
                    begun = self.begin(&sender)?;
                }
            }
            Ok(())
        })?;
        sender.flush(&receipts)?;
        self.end(&sender, marker)?;
        (self.connected, self.marked) = (Some((sender, marker)), Some(Instant::now()));
        Ok(())
    }

    /// The marker before the first record that is to be sent, given the broker's.
    fn start(&self, found: Option<Marker>, sent: u64, version: u64, files: &[String]) -> Result<Marker> {
        let (owner, Address { topic, id }) = (self.owner, &self.address);
        let fresh = match files {
            [] => Marker { version: sent, owner, pieces: 0, records: 0 },
            _ => Marker { version, owner, pieces: XxHash3_64::oneshot(files.join(" ").as_bytes()), records: 0 },
        };
        let fenced = |what: String| {
            Err(Diagnostic::new(Code::SinkFenced, what).hint("run the job once, from the directory with its newest checkpoint"))
        };
        match (found, self.on_unknown) {
            (Some(found), _) if self.marked.is_some() && found.owner != owner => {
                fenced(format!("another process has taken over '{id}' and writes to topic '{topic}'"))
            }
            (Some(found), _) if (found.version, found.pieces) == (fresh.version, fresh.pieces) => Ok(Marker { owner, ..found }),
            (Some(found), _) if found.version > sent => fenced(format!(
                "topic '{topic}' has rows of checkpoint {} that this directory doesn't know of: it is an old copy",
                found.version
            )),
            (Some(found), _) if found.version == sent => Ok(if files.is_empty() { Marker { owner, ..found } } else { fresh }),
            _ if files.is_empty() => Ok(fresh),
            (_, OnUnknown::SendAgain) => Ok(fresh),
            (_, OnUnknown::WasSent) => Ok(Marker { records: Outbox::records(files), ..fresh }),
            (_, OnUnknown::Fail) => {
                let message = format!(
                    "{} rows of checkpoint {version} may or may not be in topic '{topic}': the broker has lost the offset of group '{id}'",
                    Outbox::records(files)
                );
                Err(Diagnostic::new(Code::UnknownCommit, message).hint("'sink.on-unknown-commit' = 'send-again' loses nothing, and may repeat them; look at the end of the topic first"))
            }
        }
    }

    fn connect(&self) -> Result<(Sender, Option<Marker>)> {
        let Address { topic, id } = &self.address;
        let sender = Sender::connect(&self.session, topic, Some(id))?;
        self.call(&sender, |producer| producer.init_transactions(REQUEST))?;
        let failed = |error| self.group.context().explain(&error, &format!("group '{id}'"), Code::SinkUnavailable);
        let found = list([(topic.as_str(), 0, Offset::Invalid)])
            .and_then(|asked| self.group.consumer.committed_offsets(asked, REQUEST))
            .map_err(failed)?;
        let found = found
            .find_partition(topic, 0)
            .ok_or_else(|| internal("the broker's answer lacks the partition that was asked for"))?;
        found.error().map_err(failed)?;
        Ok((sender, Marker::parse(found.offset(), found.metadata())))
    }

    fn begin(&self, sender: &Sender) -> Result<Instant> {
        self.call(sender, Producer::begin_transaction).map(|()| Instant::now())
    }

    fn end(&self, sender: &Sender, marker: Marker) -> Result<()> {
        let mut offsets = TopicPartitionList::new();
        let mut one = offsets.add_partition(&self.address.topic, 0);
        one.set_offset(Offset::Offset(marker.version as i64)).map_err(internal)?;
        one.set_metadata(marker.metadata());
        let group = self.group.consumer.group_metadata().ok_or_else(|| internal("a consumer has no group"))?;
        self.call(sender, move |producer| producer.send_offsets_to_transaction(&offsets, &group, REQUEST))?;
        if self.is_open {
            step("sent");
        }
        self.call(sender, |producer| producer.commit_transaction(REQUEST))
    }

    /// Makes a call of the transactional API, again while it says that it may be. On a thread of its own, as `send_offsets_to_transaction`
    /// doesn't keep to its timeout while the broker is away; a call that is left behind is fenced by the next producer.
    fn call(&self, sender: &Sender, call: impl Fn(&ThreadedProducer<Context>) -> KafkaResult<()> + Send + 'static) -> Result<()> {
        let (since, producer, run, (answer, answers)) =
            (Instant::now(), sender.producer.clone(), self.session.run.clone(), channel());
        let calls = move || loop {
            match call(&producer) {
                Err(KafkaError::Transaction(error))
                    if error.is_retriable() && since.elapsed() < START_PATIENCE && !run.is_aborted() =>
                {
                    std::thread::sleep(RETRY)
                }
                done => break drop(answer.send(done)),
            }
        };
        std::thread::Builder::new().name("kafka-commit".to_owned()).spawn(calls).map_err(internal)?;
        let done = loop {
            match answers.recv_timeout(TOLD_AFTER) {
                Ok(done) => break done,
                Err(_) if since.elapsed() >= START_PATIENCE => {
                    break Err(KafkaError::Global(RDKafkaErrorCode::OperationTimedOut));
                }
                Err(_) => self.session.note_wait(Some(sender.context().brokers())),
            }
            self.session.check_abort()?;
        };
        done.map_err(|error| {
            sender.context().explain(&error, &format!("transactional id '{}'", self.address.id), Code::SinkUnavailable)
        })
    }
}

#[cfg(test)]
pub(super) use crate::tests::process::{is_step, step};

/// A step of the protocol, at which tests kill the process.
#[cfg(not(test))]
pub(super) fn step(_name: &str) {}

#[cfg(not(test))]
fn is_step(_name: &str) -> bool {
    false
}
