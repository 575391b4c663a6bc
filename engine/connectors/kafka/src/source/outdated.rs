//! Checks that an edit lets no outdated upsert replace a newer one. A job orders the records of a key by their stamps, but it has
//! none for what it read under an earlier plan version, and it forgets those of deletes once its topics are read past them.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::Offset;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use tiderace_base::ids::SplitId;
use tiderace_base::key::{KeyCodec, Keys};
use tiderace_base::record_stamp::RecordStamp;

use super::feed::{self, with_record};
use super::fetched::Fetched;
use super::group::Group;
use super::offset::{DELETED, PartitionOffset, number};
use super::rows::{RowMaker, RowPlan, Run};
use super::scan::{Scan, Topics};
use super::stamp_file::{Entry, StampFile, find_outdated};
use crate::client::{Client, RETRY, START_TIMEOUT, at_start, list, unknown_topic};
use crate::connect::{EditContext, JobRun, Position, SourceEvent};
use crate::error::{Code, Diagnostic, Result};
use crate::ffi::{self, BATCH, Message, Queue};
use crate::login::Login;
use crate::options::SCAN_ACCEPT_LOSS;

/// How long an open transaction is waited for: the brokers' default for `transaction.max.timeout.ms`, and a minute to abort it.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(16 * 60);
/// The hash of the value of all deletes, which have the same effect in any order.
const NO_VALUE: u32 = 0;
/// How long a scan waits for a full batch.
const WAIT: Duration = Duration::from_millis(20);

/// Some records of a partition.
struct Span {
    partition: PartitionOffset,
    offsets: Range<i64>,
}

/// The check of one table.
pub struct OrderCheck<'a> {
    pub scan: &'a Scan,
    pub rows: &'a Arc<RowPlan>,
    /// The topics before the edit, if the job has stamped their records. `None` if it has no stamps.
    pub stamped: Option<&'a Topics>,
    pub context: EditContext<'a>,
}

impl OrderCheck<'_> {
    /// Whether the job may be unable to order the unread records of this topic.
    fn doubts(&self, topic: &str) -> bool {
        self.stamped.is_none_or(|stamped| !stamped.contains(topic))
    }

    /// Fails if an unread record would replace a newer one of another partition. `positions` are those of all cores.
    pub fn run(&self, positions: &[Position], login: impl FnOnce() -> Result<Arc<Login>>) -> Result<()> {
        let has_doubts = match &self.scan.topics {
            Topics::Named(names) => names.iter().any(|name| self.doubts(name)),
            Topics::Pattern(_) => self.stamped.is_none(),
        };
        let stored = self.scan.partitions(positions)?;
        let Some(accepted_loss) = stored.iter().map(|position| position.accepted_loss).max() else { return Ok(()) };
        if !has_doubts || self.rows.key.is_empty() || self.scan.continues_after_loss || accepted_loss < self.scan.accepted_loss {
            return Ok(());
        }

        let login = login()?;
        at_start(&JobRun::default(), || self.compare(&login, &stored)).map_err(|error| match error.code {
            Code::RecordsGone => error.hint(format!(
                "for exact results, empty the job's targets and start with a new checkpoint directory; to go on although such \
                 keys get outdated values, set '{SCAN_ACCEPT_LOSS}' = '{}'{}",
                accepted_loss + 1,
                if self.stamped.is_none() { ", or keep the earlier 'plan.version'" } else { "" }
            )),
            _ => error,
        })
    }

    fn compare(&self, login: &Arc<Login>, stored: &[PartitionOffset]) -> Result<()> {
        let client = Client::without_group(login, &JobRun::default())?;
        let keys = self.partitions(&client, login, stored)?;
        if keys.len() < 2 {
            return Ok(());
        }

        let stored: HashMap<_, _> = stored.iter().map(|position| (position.key(), position)).collect();
        let offsets = |which| client.offsets(&keys, which).map_err(|error| failed(&client, &error));
        let lows = offsets(Offset::Beginning)?;
        let highs = offsets(Offset::End)?;
        let span = |key: &(String, i32), offsets: Range<i64>| {
            let offsets = offsets.start.max(*lows.get(key)?)..offsets.end.min(*highs.get(key)?);
            let partition = PartitionOffset { topic: key.0.clone(), partition: key.1, ..PartitionOffset::default() };
            (!offsets.is_empty()).then_some(Span { partition, offsets })
        };

        let unread_of = |key: &(String, i32)| match stored.get(key) {
            Some(position) => span(key, position.offset..position.end.unwrap_or(i64::MAX)),
            None => span(key, 0..i64::MAX).filter(|_| self.scan.end.is_none()),
        };
        let doubted = Vec::from_iter(keys.iter().filter(|(topic, _)| self.doubts(topic)).filter_map(unread_of));
        if doubted.is_empty() {
            return Ok(());
        }

        let folder = self.context.scratch;
        let no_file = |error| self.no_file(&error);
        std::fs::create_dir_all(folder).map_err(no_file)?;

        let mut unread = StampFile::new(folder).map_err(no_file)?;
        let mut read = StampFile::new(folder).map_err(no_file)?;
        let mut oldest_ms = None::<i64>;
        self.fetch_keys(login, &doubted, "unread", |key, stamp, _| {
            oldest_ms = Some(oldest_ms.map_or(stamp.time_ms, |oldest_ms| oldest_ms.min(stamp.time_ms)));
            unread.push(&Entry { key, stamp, is_remembered: false })
        })?;

        let Some(oldest_ms) = oldest_ms else { return Ok(()) };
        let firsts = offsets(Offset::Offset(oldest_ms.max(0)))?;
        let mut unstamped = Vec::new();
        let mut stamped = Vec::new();
        for (key, first, position) in firsts.iter().filter_map(|(key, first)| Some((key, *first, stored.get(key)?))) {
            let from = position.stamped_from.unwrap_or(i64::MAX).min(position.offset);
            unstamped.extend(span(key, first..from));
            stamped.extend(span(key, first.max(from)..position.offset));
        }

        for (spans, has_stamps) in [(unstamped, false), (stamped, true)] {
            self.fetch_keys(login, &spans, "earlier", |key, stamp, is_delete| {
                read.push(&Entry { key, stamp, is_remembered: has_stamps && !is_delete })
            })?;
        }

        let Some((outdated, newer)) = find_outdated(unread, read, folder).map_err(no_file)? else { return Ok(()) };
        let span = doubted.iter().find(|span| span.partition.number() == outdated.partition);
        let name = span.map(|span| span.partition.name()).unwrap_or_default();
        let unread_ms = outdated.time_ms;
        let read_ms = newer.time_ms;

        let effect = if newer.value_hash == NO_VALUE {
            "bring back a key that the job has deleted"
        } else {
            "replace a record of its key that the job has read from another partition"
        };

        let message = format!("an outdated record of partition {name} ({unread_ms} ms) would {effect} ({read_ms} ms)");
        Err(Diagnostic::new(Code::RecordsGone, message))
    }

    /// The table's partitions. The check runs only once, so it waits for those that are missing.
    fn partitions(&self, client: &Arc<Client>, login: &Login, stored: &[PartitionOffset]) -> Result<Vec<(String, i32)>> {
        let failed = |error| failed(client, &error);
        let since = Instant::now();

        let mut has_reported = false;
        loop {
            self.check_wanted()?;
            let names = self.scan.topics.names(client, true).map_err(failed)?;
            let topics = ffi::describe(client, &names, client.lookup_timeout()).map_err(failed)?;
            let counts: HashMap<_, _> = topics.iter().map(|topic| (&topic.name, topic.partitions)).collect();
            let mut known = stored.iter().filter(|position| !position.is_missing && position.topic_id != DELETED);
            let gone = known.find(|position| counts.get(&position.topic).is_none_or(|count| *count <= position.partition));
            let is_added = |name: &&String| self.doubts(name) && stored.iter().all(|position| position.topic != **name);

            let (topic, error) = match (gone, names.iter().filter(|name| !counts.contains_key(name)).find(is_added)) {
                (Some(gone), _) => {
                    let message = format!("partition {} no longer exists, so its keys cannot be compared", gone.name());
                    (&gone.topic, Diagnostic::new(Code::RecordsGone, message))
                }
                (None, Some(added)) => (added, unknown_topic(added, login)),
                (None, None) => {
                    return Ok(topics
                        .iter()
                        .flat_map(|topic| (0..topic.partitions).map(|at| (topic.name.clone(), at)))
                        .collect());
                }
            };
            if since.elapsed() >= self.scan.missing_topic_timeout {
                return Err(error);
            }

            if !std::mem::replace(&mut has_reported, true) {
                self.report(&format!("waiting for topic '{topic}', which the brokers do not know"));
            }
            std::thread::sleep(RETRY);
        }
    }

    fn check_wanted(&self) -> Result<()> {
        let stopped = || Diagnostic::new(Code::RunInterrupted, format!("stopped while checking table `{}`", self.scan.table));
        if (self.context.is_cancelled)() { Err(stopped()) } else { Ok(()) }
    }

    fn no_file(&self, error: &io::Error) -> Diagnostic {
        let message = format!("cannot keep the table's keys in a file in {}: {error}", self.context.scratch.display());
        Diagnostic::new(Code::StateUnavailable, message).hint("the volume needs up to 80 free bytes for each record")
    }

    fn report(&self, doing: &str) {
        (self.context.progress)(&format!("checking the order of table `{}`: {doing}", self.scan.table));
    }

    /// Passes the hash of each row's key, its stamp, and whether it deletes. Bad records are left to the job.
    fn fetch_keys(
        &self,
        login: &Arc<Login>,
        spans: &[Span],
        kind: &str,
        mut each: impl FnMut(u64, RecordStamp, bool) -> io::Result<()>,
    ) -> Result<()> {
        if spans.is_empty() {
            return Ok(());
        }

        let count: i64 = spans.iter().map(|span| span.offsets.end - span.offsets.start).sum();
        self.report(&format!("reading the keys of {count} {kind} records"));

        let mut maker = RowMaker::new(self.rows)?;
        let mut keys = Keys::default();
        let mut codec = KeyCodec::new(&self.rows.schema, &self.rows.key)?;

        self.fetch(login, spans, |position, records| {
            let mut events = Vec::new();
            let since = Instant::now();
            loop {
                let made = maker.make(&[Run { split: SplitId(0), position, records: &*records, end: i64::MAX }], &mut events)?;
                records.skip(made.taken[0]);
                match made.waits_for {
                    None => break,
                    Some(what) if since.elapsed() > START_TIMEOUT => {
                        return Err(Diagnostic::new(Code::SourceUnavailable, format!("timed out waiting for {what}")).of_outage());
                    }
                    Some(_) => std::thread::sleep(RETRY),
                }
            }

            for event in events {
                let SourceEvent::Rows(batch) = event else { continue };
                codec.encode(&batch.rows, &mut keys)?;
                for (at, mut stamp) in self.rows.stamps(&batch.rows).enumerate() {
                    let is_delete = batch.weights.get(at) < 0;
                    stamp.value_hash = if is_delete { NO_VALUE } else { stamp.value_hash };
                    each(keys.hashes[at], stamp, is_delete).map_err(|error| self.no_file(&error))?;
                }
            }

            Ok(())
        })
    }

    /// Passes the records of `spans`, some of one partition at a time.
    fn fetch(
        &self,
        login: &Arc<Login>,
        spans: &[Span],
        mut each: impl FnMut(&PartitionOffset, &mut Fetched) -> Result<()>,
    ) -> Result<()> {
        let run = JobRun::default();
        let wanted = RowMaker::new(self.rows)?.wanted();
        let client = Client::new(login, &run, feed::config(login, &run), &Group::new(self.scan, &run).name)?;
        let failed = |error| failed(&client, &error);
        let not_read = |code| failed(KafkaError::MessageConsumption(code));
        let starts =
            spans.iter().map(|Span { partition, offsets }| (partition.topic.as_str(), partition.partition, offsets.start));
        let queue = Queue::reading(&client, starts).map_err(failed)?;

        let mut open: HashMap<u64, &Span> = spans.iter().map(|span| (span.partition.number(), span)).collect();
        let mut headers = Vec::new();
        let mut progressed = Instant::now();
        let mut in_transaction = BTreeSet::new();

        while !open.is_empty() {
            self.check_wanted()?;
            for run in queue.take(BATCH, WAIT).chunk_by(Message::is_of_same_partition) {
                let topic = run[0].topic();
                let partition = run[0].partition();
                let Some(span) = open.get(&number(topic, partition)).copied() else { continue };

                let mut records = Fetched::default();
                let mut is_over = false;
                for message in run {
                    match message.error() {
                        None if message.offset() < span.offsets.end => {
                            with_record(message, wanted, &mut headers, |record| records.push(record, None)).map_err(not_read)?;
                        }
                        // Committed records end where an open transaction begins.
                        Some(RDKafkaErrorCode::PartitionEOF) if message.offset() < span.offsets.end => {
                            if in_transaction.insert(span.partition.name()) {
                                self.report(&format!("waiting for an open transaction in partition {}", span.partition.name()));
                            }
                        }
                        None | Some(RDKafkaErrorCode::PartitionEOF) => is_over = true,
                        Some(code @ RDKafkaErrorCode::AutoOffsetReset) => return Err(not_read(code)),
                        // The client retries.
                        Some(_) => {}
                    }
                }

                if is_over {
                    list([(topic, partition, Offset::Invalid)]).and_then(|one| client.consumer.pause(&one)).map_err(failed)?;
                    open.remove(&span.partition.number());
                } else if records.is_empty() {
                    continue;
                }

                // A run of records may end with the next transaction.
                if is_over || run.last().is_some_and(|last| last.error().is_none()) {
                    in_transaction.remove(&span.partition.name());
                }
                each(&span.partition, &mut records)?;
                progressed = Instant::now();
            }

            match in_transaction.first() {
                Some(name) if progressed.elapsed() > TRANSACTION_TIMEOUT => {
                    let message = format!("timed out waiting for an open transaction in partition {name}");
                    return Err(Diagnostic::new(Code::SourceUnavailable, message)
                        .hint("start the job again when its producer has committed or aborted it"));
                }
                None if progressed.elapsed() > START_TIMEOUT => return Err(not_read(RDKafkaErrorCode::OperationTimedOut)),
                _ => {}
            }
        }

        Ok(())
    }
}

fn failed(client: &Client, error: &KafkaError) -> Diagnostic {
    client.context().explain(error, "the table's topics", Code::SourceUnavailable)
}
