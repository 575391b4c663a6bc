//! Inspects a transactional sink's topic and group as readers see them.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::metadata::{MetadataPartition, MetadataTopic};
use rdkafka::producer::Producer;
use rdkafka::{Offset, TopicPartitionList};

use super::Session;
use super::committer::Address;
use super::intent::Spans;
use super::marker::Marker;
use super::sender::Sender;
use crate::client::{Client, REQUEST, RETRY, START_TIMEOUT, list};
use crate::error::{Code, Diagnostic, Result};
use crate::ffi::{self, Message, Queue};
use crate::internal;

/// An offset for each of some partitions.
pub type Ends = BTreeMap<i32, i64>;

#[derive(Clone, Copy)]
pub enum Isolation {
    /// Partitions end where the oldest open transaction begins, and the marker can't be read while one has written it.
    Committed,
    Uncommitted,
}

/// The outcome of a record whose transaction has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Committed,
    Aborted,
    /// Compacted or expired.
    Gone,
}

/// The oldest open transaction of a partition, compared with one of the sink's own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Blocker {
    /// It hides whether the sink's has ended.
    Older,
    Own,
    /// The sink's has ended.
    Newer,
}

pub struct Witness {
    session: Arc<Session>,
    address: Address,
    /// One per isolation level, created lazily.
    clients: [OnceCell<Arc<Client>>; 2],
}

impl Drop for Witness {
    fn drop(&mut self) {
        for client in self.clients.iter_mut().filter_map(OnceCell::take) {
            self.session.closing.add(client);
        }
    }
}

impl Witness {
    pub fn new(session: &Arc<Session>, address: &Address) -> Self {
        Self { session: session.clone(), address: address.clone(), clients: Default::default() }
    }

    fn connect(&self, isolation: Isolation) -> Result<Arc<Client>> {
        let mut config = self.session.login.consumer(&[
            ("enable.partition.eof", "true"),
            ("auto.offset.reset", "error"),
            ("queued.min.messages", "1"),
            ("fetch.max.bytes", "1048576"),
            ("fetch.queue.backoff.ms", "5"),
            // The marker is read right after a commit, which the broker completes within milliseconds.
            ("retry.backoff.ms", "10"),
        ]);
        config.set("isolation.level", ["read_committed", "read_uncommitted"][isolation as usize]);
        Client::new(&self.session.login, &self.session.run, config, &self.address.id)
    }

    fn client(&self, isolation: Isolation) -> Result<&Arc<Client>> {
        let cell = &self.clients[isolation as usize];
        cell.get().map_or_else(|| self.connect(isolation).map(|client| cell.get_or_init(|| client)), Ok)
    }

    fn failed(&self, client: &Client, error: &KafkaError) -> Diagnostic {
        client.context().explain(error, &format!("topic '{}'", self.address.topic), Code::SinkUnavailable)
    }

    pub fn marker(&self, isolation: Isolation) -> Result<Option<Marker>> {
        self.group_offset(isolation).map(|(offset, metadata)| Marker::parse(offset, &metadata))
    }

    /// The offset that the sink's group has for partition 0, and its metadata.
    pub fn group_offset(&self, isolation: Isolation) -> Result<(Offset, String)> {
        let client = self.client(isolation)?;
        let Address { topic, id } = &self.address;
        let failed = |error| client.context().explain(&error, &format!("group '{id}'"), Code::SinkUnavailable);
        let found = list([(topic.as_str(), 0, Offset::Invalid)])
            .and_then(|asked| client.consumer.committed_offsets(asked, client.lookup_timeout()))
            .map_err(failed)?;
        let found =
            found.find_partition(topic, 0).ok_or_else(|| internal("the broker's response lacks the requested partition"))?;
        found.error().map_err(failed)?;
        Ok((found.offset(), found.metadata().to_owned()))
    }

    /// Sets that offset in the producer's transaction.
    pub fn set_group_offset(&self, sender: &Sender, offset: u64, metadata: String) -> Result<()> {
        let mut offsets = TopicPartitionList::new();
        let mut one = offsets.add_partition(&self.address.topic, 0);
        one.set_offset(Offset::Offset(offset as i64)).map_err(internal)?;
        one.set_metadata(metadata);
        let group = self.client(Isolation::Committed)?.consumer.group_metadata();
        let group = group.ok_or_else(|| internal("a consumer has no group"))?;
        sender.call(move |producer| producer.send_offsets_to_transaction(&offsets, &group, REQUEST))
    }

    /// The names of all groups that the login may see.
    pub fn groups(&self) -> Result<Vec<String>> {
        let client = self.client(Isolation::Uncommitted)?;
        let failed = |error| client.context().explain(&error, "the list of consumer groups", Code::SinkUnavailable);
        ffi::groups(client, client.lookup_timeout()).map_err(failed)
    }

    /// Whether any partition has offsets.
    pub fn has_records(&self) -> Result<bool> {
        let all = self.partitions()?;
        let isolation = Isolation::Uncommitted;
        Ok(self.starts(isolation, all.iter().copied())? != self.ends(isolation, all.into_iter())?)
    }

    /// Whether any record has this timestamp or a later one.
    pub fn has_records_since(&self, time_ms: i64) -> Result<bool> {
        Ok(!self.offsets(Isolation::Uncommitted, Offset::Offset(time_ms), self.partitions()?.into_iter())?.is_empty())
    }

    pub fn partitions(&self) -> Result<Vec<i32>> {
        let client = self.client(Isolation::Uncommitted)?;
        let metadata = client
            .consumer
            .fetch_metadata(Some(&self.address.topic), client.lookup_timeout())
            .map_err(|e| self.failed(client, &e))?;
        Ok(metadata.topics().iter().flat_map(MetadataTopic::partitions).map(MetadataPartition::id).collect())
    }

    pub fn starts(&self, isolation: Isolation, partitions: impl Iterator<Item = i32>) -> Result<Ends> {
        self.offsets(isolation, Offset::Beginning, partitions)
    }

    pub fn ends(&self, isolation: Isolation, partitions: impl Iterator<Item = i32>) -> Result<Ends> {
        self.offsets(isolation, Offset::End, partitions)
    }

    fn offsets(&self, isolation: Isolation, which: Offset, partitions: impl Iterator<Item = i32>) -> Result<Ends> {
        let client = self.client(isolation)?;
        let topic = &self.address.topic;
        let asked: Vec<_> = partitions.map(|partition| (topic.clone(), partition)).collect();
        let ends = client.offsets(&asked, which).or_else(|_| {
            // The client may not know of a new partition or leader yet.
            client.consumer.fetch_metadata(Some(topic), client.lookup_timeout())?;
            client.offsets(&asked, which)
        });
        Ok(ends.map_err(|error| self.failed(client, &error))?.into_iter().map(|((_, at), end)| (at, end)).collect())
    }

    /// The partitions with a transaction that is open below these offsets, and where it begins.
    pub fn open_below(&self, ends: &Ends) -> Result<Ends> {
        let mut stable = self.ends(Isolation::Committed, ends.keys().copied())?;
        stable.retain(|at, stable| ends.get(at).is_some_and(|end| *stable < *end));
        Ok(stable)
    }

    /// Compares the result of [`Self::open_below`] with the sink's transaction, on the partitions that it wrote to.
    pub fn blockers(&self, open: &Ends, spans: &Spans) -> Result<BTreeMap<i32, Blocker>> {
        let both = || open.iter().filter_map(|(at, from)| spans.get(at).map(|(first, last)| (*at, *from, *first, *last)));
        // A transaction whose first records were deleted is reported as open from the start of the log.
        let inside = both().filter(|(_, from, first, last)| first < from && from <= last).map(|(at, ..)| at);
        let lows = self.starts(Isolation::Committed, inside)?;
        let blocker = |at, from, first| match lows.get(&at) {
            _ if from < first => Blocker::Older,
            low if from == first || low.is_some_and(|low| from <= *low) => Blocker::Own,
            _ => Blocker::Newer,
        };
        Ok(both().map(|(at, from, first, _)| (at, blocker(at, from, first))).collect())
    }

    /// Reads the records at these offsets, below which no transaction is open.
    pub fn fates(&self, records: &Ends) -> Result<BTreeMap<i32, Fate>> {
        // In this order, so that a record that is compacted meanwhile isn't mistaken for aborted.
        let committed = self.first_offsets(Isolation::Committed, records)?;
        let stored = self.first_offsets(Isolation::Uncommitted, records)?;
        let fate = |at, offset| match (committed.get(at), stored.get(at)) {
            (Some(first), _) if first == offset => Fate::Committed,
            (Some(_), Some(first)) if first == offset => Fate::Aborted,
            _ => Fate::Gone,
        };
        Ok(records.iter().map(|(at, offset)| (*at, fate(at, offset))).collect())
    }

    /// The first record that a reader gets from these offsets on; `i64::MAX`: none. Partitions that lack the offset are left out.
    fn first_offsets(&self, isolation: Isolation, starts: &Ends) -> Result<Ends> {
        let mut firsts = Ends::new();
        self.read(isolation, starts, |at, first| {
            firsts.insert(at, first.map_or(i64::MAX, Message::offset));
            true
        })?;
        Ok(firsts)
    }

    /// Passes each partition's records from these offsets on to `is_done`, and `None` at its end, until that returns true.
    /// Partitions that lack the offset are left out.
    pub fn read(
        &self,
        isolation: Isolation,
        starts: &Ends,
        mut is_done: impl FnMut(i32, Option<&Message<'_>>) -> bool,
    ) -> Result<()> {
        use RDKafkaErrorCode as E;

        let client = self.connect(isolation)?;
        let topic = self.address.topic.as_str();
        let mut queue = Queue::new(&client);
        let mut left = starts.clone();
        starts.keys().try_for_each(|at| queue.attach(topic, *at)).map_err(internal)?;

        let assigned = list(starts.iter().map(|(at, offset)| (topic, *at, Offset::Offset(*offset))));
        assigned.and_then(|all| client.consumer.incremental_assign(&all)).map_err(internal)?;

        let mut last_received = Instant::now();
        while !left.is_empty() {
            self.session.check_abort()?;
            if last_received.elapsed() >= START_TIMEOUT {
                return Err(self.failed(&client, &KafkaError::Global(E::OperationTimedOut)));
            }
            let Some(message) = queue.take(1, RETRY).pop() else { continue };
            let at = message.partition();
            let Some(start) = left.get(&at) else { continue };

            let is_over = match message.error() {
                None if message.offset() >= *start => is_done(at, Some(&message)),
                Some(E::PartitionEOF) if message.offset() > *start => is_done(at, None),
                Some(E::AutoOffsetReset | E::OffsetOutOfRange) => true,
                None | Some(E::PartitionEOF) => continue,
                // The client may skip records after an error, and they would seem aborted.
                Some(error) => return Err(self.failed(&client, &KafkaError::MessageConsumption(error))),
            };

            last_received = Instant::now();
            if is_over {
                left.remove(&at);
                list([(topic, at, Offset::Invalid)]).and_then(|one| client.consumer.pause(&one)).map_err(internal)?;
            }
        }

        Ok(())
    }
}
