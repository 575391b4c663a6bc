//! Checks that an edit lets no outdated upsert replace a newer one. A job orders the records of a key by their stamps, but it has
//! none for what it read under an earlier plan version, and it forgets those of deletes once its topics are read past them.

use std::collections::HashMap;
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
use super::offset::{PartitionOffset, number};
use super::rows::{RowMaker, RowPlan, Run};
use super::scan::{Scan, Topics};
use crate::client::{Client, RETRY, START_TIMEOUT, at_start, list};
use crate::connect::{JobRun, Position, SourceEvent};
use crate::error::{Code, Diagnostic, Result};
use crate::ffi::{self, BATCH, Message, Queue};
use crate::login::Login;
use crate::options::SCAN_ACCEPT_LOSS;

/// How many keys are compared at a time, in about 40 MB. The unread records are fetched again for each further share.
const KEYS_MAX: usize = if cfg!(test) { 100 } else { 900_000 };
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
    pub progress: &'a dyn Fn(&str),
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
        let client = self.connect(login)?;
        let failed = |error| failed(&client, &error);
        let names = self.scan.topics.names(&client, true).map_err(failed)?;
        let topics = ffi::describe(&client, &names, client.lookup_timeout()).map_err(failed)?;
        let keys = Vec::from_iter(topics.iter().flat_map(|topic| (0..topic.partitions).map(|at| (topic.name.clone(), at))));
        if keys.len() < 2 {
            return Ok(());
        }
        let stored: HashMap<_, _> = stored.iter().map(|position| (position.key(), position)).collect();
        let offsets = |which| client.offsets(&keys, which).map_err(failed);
        let (lows, highs) = (offsets(Offset::Beginning)?, offsets(Offset::End)?);
        let span = |key: &(String, i32), offsets: Range<i64>| {
            let offsets = offsets.start.max(*lows.get(key)?)..offsets.end.min(*highs.get(key)?);
            let partition = PartitionOffset { topic: key.0.clone(), partition: key.1, ..PartitionOffset::default() };
            (!offsets.is_empty()).then_some(Span { partition, offsets })
        };
        let unread_of = |key: &(String, i32)| match stored.get(key) {
            Some(position) => span(key, position.offset..position.end.unwrap_or(i64::MAX)),
            None => span(key, 0..i64::MAX).filter(|_| self.scan.end.is_none()),
        };
        let unread = Vec::from_iter(keys.iter().filter(|(topic, _)| self.doubts(topic)).filter_map(unread_of));
        if unread.is_empty() {
            return Ok(());
        }
        self.report("finding the oldest of", &unread, "unread");
        let mut oldest_ms = i64::MAX;
        self.fetch(login, &unread, |_, records| {
            oldest_ms = records.iter().map(|record| record.head.time_ms).fold(oldest_ms, i64::min);
            Ok(())
        })?;
        let firsts = offsets(Offset::Offset(oldest_ms.max(0)))?;
        let (mut unstamped, mut stamped) = (Vec::new(), Vec::new());
        for (key, first, position) in firsts.iter().filter_map(|(key, first)| Some((key, *first, stored.get(key)?))) {
            let from = position.stamped_from.unwrap_or(i64::MAX).min(position.offset);
            unstamped.extend(span(key, first..from));
            stamped.extend(span(key, first.max(from)..position.offset));
        }
        // The newest record of each key, if the job may lack its stamp.
        let mut newest: HashMap<u64, RecordStamp> = HashMap::new();
        for (read, has_stamps) in [(unstamped, false), (stamped, true)].into_iter().filter(|(read, _)| !read.is_empty()) {
            self.report("collecting the keys of", &read, "earlier");
            self.fetch_keys(login, &read, |_, key, stamp, is_delete| {
                if newest.len() == KEYS_MAX && (is_delete || !has_stamps) {
                    self.probe(login, &unread, &std::mem::take(&mut newest))?;
                }
                match newest.get(&key) {
                    Some(last) if last.partition != stamp.partition && last.time_ms > stamp.time_ms => None,
                    _ if has_stamps && !is_delete => newest.remove(&key),
                    _ => newest.insert(key, stamp),
                };
                Ok(())
            })?;
        }
        self.probe(login, &unread, &newest)
    }

    /// Fails if an `unread` record isn't newer than the one that its key's hash has in `newest`.
    fn probe(&self, login: &Arc<Login>, unread: &[Span], newest: &HashMap<u64, RecordStamp>) -> Result<()> {
        if newest.is_empty() {
            return Ok(());
        }
        self.report("comparing the keys of", unread, "unread");
        self.fetch_keys(login, unread, |partition, key, stamp, _| {
            let differs = |last: &&RecordStamp| last.partition != stamp.partition && last.value_hash != stamp.value_hash;
            let Some(last) = newest.get(&key).filter(differs).filter(|last| last.time_ms >= stamp.time_ms) else { return Ok(()) };
            let (name, unread_ms, read_ms) = (partition.name(), stamp.time_ms, last.time_ms);
            let effect = if last.value_hash == NO_VALUE {
                "bring back a key that the job has deleted"
            } else {
                "replace a record of its key that the job has read from another partition"
            };
            let message = format!("an outdated record of partition {name} ({unread_ms} ms) would {effect} ({read_ms} ms)");
            Err(Diagnostic::new(Code::RecordsGone, message))
        })
    }

    fn report(&self, doing: &str, spans: &[Span], kind: &str) {
        let count: i64 = spans.iter().map(|span| span.offsets.end - span.offsets.start).sum();
        (self.progress)(&format!("checking the order of table `{}`: {doing} {count} {kind} records", self.scan.table));
    }

    fn connect(&self, login: &Arc<Login>) -> Result<Arc<Client>> {
        let run = JobRun::default();
        Client::new(login, &run, feed::config(login, &run), &Group::new(self.scan, &run).name)
    }

    /// Passes each row's partition, the hash of its key, its stamp, and whether it deletes. Bad records are left to the job.
    fn fetch_keys(
        &self,
        login: &Arc<Login>,
        spans: &[Span],
        mut each: impl FnMut(&PartitionOffset, u64, RecordStamp, bool) -> Result<()>,
    ) -> Result<()> {
        let (mut maker, mut keys) = (RowMaker::new(self.rows)?, Keys::default());
        let mut codec = KeyCodec::new(&self.rows.schema, &self.rows.key)?;
        self.fetch(login, spans, |position, records| {
            let (mut events, since) = (Vec::new(), Instant::now());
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
                    each(position, keys.hashes[at], stamp, is_delete)?;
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
        if spans.is_empty() {
            return Ok(());
        }
        let (client, wanted) = (self.connect(login)?, RowMaker::new(self.rows)?.wanted());
        let failed = |error| failed(&client, &error);
        let not_read = |code| failed(KafkaError::MessageConsumption(code));
        let mut queue = Queue::new(&client);
        spans.iter().try_for_each(|span| queue.attach(&span.partition.topic, span.partition.partition)).map_err(failed)?;
        let starts = spans
            .iter()
            .map(|Span { partition, offsets }| (partition.topic.as_str(), partition.partition, Offset::Offset(offsets.start)));
        list(starts).and_then(|starts| client.consumer.incremental_assign(&starts)).map_err(failed)?;
        let mut open: HashMap<u64, &Span> = spans.iter().map(|span| (span.partition.number(), span)).collect();
        let (mut headers, mut progressed) = (Vec::new(), Instant::now());
        while !open.is_empty() {
            for run in queue.take(BATCH, WAIT).chunk_by(Message::is_of_same_partition) {
                let (topic, partition) = (run[0].topic(), run[0].partition());
                let Some(span) = open.get(&number(topic, partition)).copied() else { continue };
                let (mut records, mut is_over) = (Fetched::default(), false);
                for message in run {
                    match message.error() {
                        None if message.offset() < span.offsets.end => {
                            with_record(message, wanted, &mut headers, |record| records.push(record)).map_err(not_read)?;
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
                each(&span.partition, &mut records)?;
                progressed = Instant::now();
            }
            if progressed.elapsed() > START_TIMEOUT {
                return Err(not_read(RDKafkaErrorCode::OperationTimedOut));
            }
        }
        Ok(())
    }
}

fn failed(client: &Client, error: &KafkaError) -> Diagnostic {
    client.context().explain(error, "the table's topics", Code::SourceUnavailable)
}
