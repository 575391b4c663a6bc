//! Discovers partitions, assigns them to cores, and checks that no unread record was lost. Runs on its own thread.
//!
//! A partition's core follows from its name alone, so workers need not agree on a listing. Each tracks only its own partitions.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rdkafka::Offset;
use rdkafka::error::KafkaError;

use super::compaction::{Retentions, now_ms};
use super::group::{Group, Resolved};
use super::offset::{self, BROKEN, DELETED, LAYOUT, PartitionOffset};
use super::probe::Probe;
use super::scan::{Bound, Scan, Topics};
use super::shared::{SharedState, Split, no_leader};
use super::standby::{self, Extent, Stage, Standby};
use super::surveyor::Surveyor;
use super::{audit, feed, mirror};
use crate::client::{Client, Offsets, at_start, unknown_topic};
use crate::connect::JobRun;
use crate::connect::composite::SwitchPoint;
use crate::error::{Code, Diagnostic, Result};
use crate::ffi::{self, Topic};
use crate::login::Login;
use crate::options::{Kind, RESUME_OFFSETS};
use crate::{internal, lock};

/// How often topic ids, new partitions and end offsets are looked up.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of partitions per source.
const PARTITIONS_MAX: usize = 100_000;

pub struct Assigner {
    scan: Arc<Scan>,
    login: Arc<Login>,
    run: JobRun,
    client: Arc<Client>,
    shared: Arc<SharedState>,
    splits: Vec<Arc<Split>>,
    /// Since when the broker hasn't listed a split, by its index.
    unlisted: HashMap<usize, Instant>,
    /// The splits whose losses the user has accepted for this start.
    excused: HashSet<usize>,
    /// The splits whose end this run has seen.
    seen: HashSet<usize>,
    retentions: Retentions,
    probe: Option<Probe>,
}

/// The occasion for a check.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Refresh {
    FirstStart,
    Restore,
    Discovery,
    Check,
}

/// The topics and partitions that the brokers report.
struct Listing {
    topics: HashMap<String, Topic>,
    /// Those of this worker's cores that have a leader.
    partitions: Vec<(String, i32)>,
    leaderless: BTreeSet<(String, i32)>,
    lows: Offsets,
    highs: Offsets,
}

/// Whether a core of this worker reads the partition with this number.
fn is_local(run: &JobRun, number: u64) -> bool {
    run.workers() == 1 || run.local_cores().contains(&offset::core_of(number, run.cores))
}

fn has_other_id(position: &PartitionOffset, topic: &Topic) -> bool {
    !position.topic_id.is_empty() && !topic.id.is_empty() && position.topic_id != topic.id
}

/// The start of each partition, given the next offsets of those that a history has.
fn after_history(next: &BTreeMap<i32, i64>, listing: &Listing) -> Resolved {
    let offsets = listing.partitions.iter().map(|key| (key.clone(), next.get(&key.1).copied().unwrap_or(0)));
    Resolved { offsets: offsets.collect(), foreign: BTreeSet::new() }
}

fn connect(group: &Group, login: &Arc<Login>, run: &JobRun) -> Result<Arc<Client>> {
    Client::new(login, run, feed::config(login, run), &group.name)
}

impl Assigner {
    /// Assigns the existing partitions and starts the thread.
    pub fn start(scan: &Arc<Scan>, login: Arc<Login>, run: &JobRun, standby: Option<Standby>) -> Result<Arc<SharedState>> {
        let shared = Arc::new(SharedState::new(scan, &login, run, standby));
        let restored = run.checkpoints.as_ref().filter(|checkpoints| checkpoints.version > 0 && shared.stage() != Stage::Waiting);
        let partitions = restored.map_or(Ok(Vec::new()), |checkpoints| scan.partitions(&checkpoints.positions))?;
        let excused = (0..partitions.len()).filter(|at| partitions[*at].accepted_loss < scan.accepted_loss).collect();

        let split = |position: PartitionOffset| {
            let accepted_loss = position.accepted_loss.max(scan.accepted_loss);
            let stamped_from = scan.has_stamps.then(|| position.stamped_from.unwrap_or(position.offset));
            Split::new(PartitionOffset { accepted_loss, stamped_from, ..position }, 0, 0)
        };

        let mut assigner = Self {
            client: connect(&shared.group, &login, run)?,
            scan: scan.clone(),
            login,
            run: run.clone(),
            shared: shared.clone(),
            splits: partitions.into_iter().map(split).collect(),
            unlisted: HashMap::new(),
            excused,
            seen: HashSet::new(),
            retentions: Retentions::default(),
            probe: None,
        };
        at_start(run, || assigner.refresh(if restored.is_some() { Refresh::Restore } else { Refresh::FirstStart }))?;

        let thread = std::thread::Builder::new().name("kafka-assigner".to_owned()).spawn(move || assigner.watch());
        *lock(&shared.thread) = Some(thread.map_err(internal)?);

        let surveyor = Surveyor::new(shared.clone(), scan.clone(), run.clone());
        if let Err(error) = std::thread::Builder::new().name("kafka-surveyor".to_owned()).spawn(move || surveyor.serve()) {
            shared.close();
            return Err(internal(error));
        }

        Ok(shared)
    }

    fn watch(mut self) {
        let mut discovered = Instant::now();
        loop {
            std::thread::park_timeout(self.scan.discovery.map_or(REFRESH_INTERVAL, |interval| interval.min(REFRESH_INTERVAL)));
            if self.shared.is_closed.load(Relaxed) || self.run.is_aborted() {
                self.shared.surveys.close();
                return self.shared.change(|assignment| assignment.client = None);
            }

            let is_wanted = self.shared.wants_discovery.swap(false, Relaxed);
            let discovers = self.scan.discovery.is_some_and(|interval| is_wanted || discovered.elapsed() >= interval);
            match self.refresh(if discovers { Refresh::Discovery } else { Refresh::Check }) {
                Ok(()) => {
                    discovered = if discovers { Instant::now() } else { discovered };
                    if let Err(error) = self.probe() {
                        tracing::debug!(table = self.scan.table, "{error}");
                    }
                    self.shared.checks.fetch_add(1, Relaxed);
                }
                Err(Diagnostic { code: Code::SourceUnavailable | Code::BrokerRefuses, message, .. }) => {
                    // The brokers that come back may not know their topics at first.
                    self.unlisted.clear();
                    *lock(&self.shared.outage) = Some(message)
                }
                Err(failure) => self.shared.change(|assignment| assignment.failure = Some(failure)),
            }
        }
    }

    /// Looks for silent partitions that hold the watermark although they have only aborted records. Starts over after an error.
    fn probe(&mut self) -> Result<()> {
        let failed = |error| Diagnostic::new(Code::SourceUnavailable, format!("cannot read the start of a partition: {error}"));
        let mut probe = match self.probe.take() {
            Some(probe) => probe,
            None => {
                let splits = Vec::from_iter(self.splits.iter().filter(|split| split.needs_probe.load(Relaxed)).cloned());
                if splits.is_empty() || !self.shared.surveys.is_enabled() {
                    return Ok(());
                }
                Probe::start(&connect(&self.shared.group, &self.login, &self.run)?, splits).map_err(failed)?
            }
        };

        if !probe.advance().map_err(failed)? {
            self.probe = Some(probe);
        }

        Ok(())
    }

    fn failed(&self, error: &KafkaError, what: &str) -> Diagnostic {
        self.client.context().explain(error, what, Code::SourceUnavailable)
    }

    fn refresh(&mut self, refresh: Refresh) -> Result<()> {
        // Read before the listing, which must be no older than the history.
        let stage = self.shared.stage();
        let point = self.switch_point();

        let assigns_new = match refresh {
            _ if stage != Stage::Reading => stage == Stage::Switching,
            Refresh::FirstStart => true,
            Refresh::Restore => self.scan.end.is_none(),
            Refresh::Discovery | Refresh::Check => self.scan.discovery.is_some(),
        };

        let listed_ms = now_ms();
        let listing = self.list(assigns_new && refresh != Refresh::Check)?;
        if let (Refresh::FirstStart, Topics::Named(names)) = (refresh, &self.scan.topics)
            && let Some(name) = names.iter().find(|name| !listing.topics.contains_key(*name))
        {
            return Err(unknown_topic(name, &self.login));
        }

        if let Some(point) = point.filter(|_| stage != Stage::Reading) {
            self.check_switch(&point, &listing, stage)?;
        }

        // A partition without a leader has no offsets to start from. Discovery picks it up later, but from its beginning.
        let can_wait = self.scan.discovery.is_some() && (refresh != Refresh::FirstStart || self.scan.start == Bound::Earliest);
        let is_new = |key: &&(String, i32)| self.splits.iter().all(|split| split.start.key() != **key);
        if assigns_new
            && !can_wait
            && let Some((topic, partition)) = listing.leaderless.iter().find(is_new)
        {
            return Err(no_leader(topic, *partition));
        }

        if refresh == Refresh::Restore {
            self.follow_copies(&listing)?;
        }

        let before = self.splits.len();
        let mut has_jumped = false;
        for at in 0..before {
            has_jumped |= self.check(at, &listing, refresh)?;
        }

        if refresh == Refresh::Restore {
            for at in &self.excused {
                self.splits[*at].is_excused.store(true, Relaxed);
            }
        }

        if has_jumped {
            // The old client has stopped fetching those partitions, or has fetched from the wrong topic.
            self.client = connect(&self.shared.group, &self.login, &self.run)?;
        }

        if assigns_new {
            let new = self.new_splits(&listing, refresh)?;
            self.seen.extend(before..before + new.len());
            self.splits.extend(new);
        }

        for split in self.splits.iter().filter(|_| self.scan.has_deletes) {
            let retention = self.retentions.of(&self.client, &split.start.topic, self.scan.kind);
            let end = listing.highs.get(&split.start.key()).copied();
            split.tombstones.observe(retention, split.offset.load(Relaxed), end, listed_ms);
        }

        let unknown =
            self.unlisted.keys().min().map(|at| format!("the brokers do not know partition {}", self.splits[*at].start.name()));
        *lock(&self.shared.outage) =
            listing.leaderless.first().map(|(topic, partition)| no_leader(topic, *partition).message).or(unknown);

        let has_changed = has_jumped || self.splits.len() > before;
        if refresh != Refresh::Check || has_changed {
            self.shared.change(|assignment| {
                assignment.client = Some(self.client.clone());
                assignment.splits.clone_from(&self.splits);
                assignment.topics = listing.topics.into_keys().collect();
            });
        }

        let has_all_topics = match refresh {
            Refresh::FirstStart | Refresh::Restore => false,
            Refresh::Discovery => true,
            Refresh::Check => self.scan.discovery.is_none() || matches!(self.scan.topics, Topics::Named(_)),
        };

        if has_all_topics && !has_changed && lock(&self.shared.outage).is_none() {
            self.shared.frontier.set_listed(listed_ms);
        }

        if stage == Stage::Switching
            && let Some(standby) = &self.shared.standby
        {
            standby.mark_assigned();
        }

        Ok(())
    }

    fn switch_point(&self) -> Option<Arc<SwitchPoint>> {
        self.shared.standby.as_ref()?.point()
    }

    /// Checks that the partitions which aren't assigned yet have all records after the history.
    fn check_switch(&self, point: &SwitchPoint, listing: &Listing, stage: Stage) -> Result<()> {
        let known: HashSet<_> = self.splits.iter().map(|split| split.start.key()).collect();
        if let Some((topic, partition)) = listing.leaderless.iter().find(|key| !known.contains(*key)) {
            return Err(no_leader(topic, *partition));
        }

        if known.is_empty() {
            standby::check_topics(&self.scan, point, &listing.topics)?;
        }

        let needed = match point {
            SwitchPoint::Offsets(next) => after_history(next, listing),
            SwitchPoint::Time(us) => self.offsets(&Bound::Time(us.div_euclid(1000).max(0)), listing)?,
        };

        let mut has_unlisted = false;
        for key in listing.partitions.iter().filter(|key| !known.contains(*key)) {
            let extent = Extent { key, low: listing.lows[key], high: listing.highs[key], needed: needed.offsets[key] };
            has_unlisted |= extent.is_unlisted(point);
            extent.check(&self.scan, point, stage)?;
        }

        if let Some(standby) = &self.shared.standby {
            standby.mark_checked(has_unlisted);
        }

        Ok(())
    }

    fn list(&self, wants_new_topics: bool) -> Result<Listing> {
        let mut names: BTreeSet<String> = self.splits.iter().map(|split| split.start.topic.clone()).collect();
        names.extend(lock(&self.shared.assignment).topics.iter().cloned());
        names.extend(self.scan.topics.names(&self.client, wants_new_topics).map_err(|e| self.failed(&e, "the list of topics"))?);

        let names = Vec::from_iter(names);
        let failed = |error| {
            self.failed(
                &error,
                &self.scan.topics.only().map_or_else(|| "the table's topics".to_owned(), |name| format!("topic '{name}'")),
            )
        };

        let topics = ffi::describe(&self.client, &names, self.client.lookup_timeout()).map_err(failed)?;
        if topics.iter().map(|topic| topic.partitions as usize).sum::<usize>() > PARTITIONS_MAX {
            return Err(Diagnostic::new(Code::InvalidOption, format!("the topics have more than {PARTITIONS_MAX} partitions")));
        }

        let mut partitions = Vec::new();
        let mut leaderless = BTreeSet::new();
        for topic in &topics {
            for at in (0..topic.partitions).filter(|at| is_local(&self.run, offset::number(&topic.name, *at))) {
                if topic.leaderless.contains(&at) {
                    leaderless.insert((topic.name.clone(), at));
                } else {
                    partitions.push((topic.name.clone(), at));
                }
            }
        }

        Ok(Listing {
            lows: self.client.offsets(&partitions, Offset::Beginning).map_err(failed)?,
            highs: self.client.offsets(&partitions, Offset::End).map_err(failed)?,
            topics: topics.into_iter().map(|topic| (topic.name.clone(), topic)).collect(),
            partitions,
            leaderless,
        })
    }

    /// Gives splits the id of a topic that has replaced theirs, if it has the records that the job has last read.
    fn follow_copies(&mut self, listing: &Listing) -> Result<()> {
        let mut replaced: BTreeMap<&str, Vec<(usize, PartitionOffset)>> = BTreeMap::new();
        for (at, split) in self.splits.iter().enumerate().filter(|(_, split)| split.start.topic_id != DELETED) {
            if let Some(topic) = listing.topics.get(&split.start.topic).filter(|topic| has_other_id(&split.start, topic)) {
                replaced.entry(topic.name.as_str()).or_default().push((at, split.position()));
            }
        }

        for (topic, splits) in replaced {
            if let Some((_, position)) = splits.iter().find(|(_, position)| listing.leaderless.contains(&position.key())) {
                return Err(no_leader(topic, position.partition));
            }

            if self.scan.resume_offsets.keys().any(|(id, _)| *id == listing.topics[topic].id) {
                for (at, position) in splits {
                    self.splits[at] = Split::new(self.given_offset(position, listing)?, 0, 0);
                }
                continue;
            }

            let reaches =
                |position: &PartitionOffset| listing.highs.get(&position.key()).is_some_and(|high| *high >= position.offset);
            let is_retained =
                |position: &PartitionOffset, offset: i64| listing.lows.get(&position.key()).is_some_and(|low| *low <= offset);
            let last = splits.iter().filter_map(|(_, position)| Some((position, position.last?)));
            let last = Vec::from_iter(last.filter(|(position, last)| is_retained(position, last.offset)));
            let is_copy = match splits.iter().all(|(_, position)| reaches(position)) {
                false => false,
                true if last.is_empty() => splits.iter().all(|(_, position)| position.offset == 0),
                true => mirror::has_last_records(&connect(&self.shared.group, &self.login, &self.run)?, &last)
                    .map_err(|error| self.failed(&error, &format!("topic '{topic}'")))?,
            };

            if is_copy {
                tracing::info!(
                    table = self.scan.table,
                    "topic '{topic}' has a new id, but the same records; resuming at the stored offsets"
                );
                for (at, position) in splits {
                    self.splits[at] =
                        Split::new(PartitionOffset { topic_id: listing.topics[topic].id.clone(), epoch: None, ..position }, 0, 0);
                }
            }
        }

        Ok(())
    }

    /// The position that [`RESUME_OFFSETS`] gives in the topic that has replaced that of `old`.
    fn given_offset(&self, old: PartitionOffset, listing: &Listing) -> Result<PartitionOffset> {
        let topic_id = listing.topics[&old.topic].id.clone();
        let name = old.name();
        let invalid = |what: &str| Diagnostic::new(Code::InvalidOption, format!("'{RESUME_OFFSETS}' {what}"));
        let given = self.scan.resume_offsets.get(&(topic_id.clone(), old.partition));
        let offset = *given.ok_or_else(|| invalid(&format!("has no offset for partition {name}")))?;
        let (low, high) = (listing.lows.get(&old.key()), listing.highs.get(&old.key()));
        if !low.zip(high).is_some_and(|(low, high)| (*low..=*high).contains(&offset)) {
            return Err(invalid(&format!("has offset {offset} for partition {name}, which the topic does not have")));
        }
        if old.end.is_some() {
            return Err(invalid("cannot be combined with 'scan.bounded.mode'"));
        }

        tracing::info!(table = self.scan.table, "partition {name} is in a new topic; resuming at the given offset {offset}");
        Ok(PartitionOffset { topic_id, offset, first: Some(BROKEN), last: None, epoch: None, ..old })
    }

    fn recreated_hint(&self, position: &PartitionOffset, topic: &Topic) -> String {
        format!(
            "check the broker address, and restart the job: it resumes on a copy with the same records at the same offsets. If the \
             copy has other offsets, give the next one of each partition in '{RESUME_OFFSETS}', as 'topic-id:{},partition:{},offset:N;…'. \
             To read another topic from its start, on top of what was read, set {}; records that both have then count twice",
            topic.id,
            position.partition,
            self.shared.consent(position)
        )
    }

    /// Waits for a partition that the brokers don't list, and then goes on without it. Returns whether its split was replaced.
    fn miss(&mut self, at: usize, position: PartitionOffset) -> Result<bool> {
        if position.topic_id == DELETED || position.is_missing {
            return Ok(false);
        }
        if self.unlisted.entry(at).or_insert_with(Instant::now).elapsed() < self.scan.missing_topic_timeout {
            return Ok(false);
        }

        let unread = self.splits[at].high.load(Relaxed) - position.offset;
        // The topics of a pattern come and go. While the job was stopped, one may have had more records.
        let was_seen = self.seen.contains(&at);
        if matches!(self.scan.topics, Topics::Pattern(_)) && was_seen && unread <= 0 {
            tracing::info!(
                table = self.scan.table,
                "partition {} was deleted after it had been read to its end",
                position.name()
            );
        } else {
            self.shared.lose(&position, "the partition no longer exists", unread, self.excused.contains(&at) && !was_seen)?;
        }

        self.unlisted.remove(&at);
        // If it comes back, only its id can show that the offset still applies.
        let position = if position.topic_id.is_empty() || position.end.is_some() {
            PartitionOffset {
                topic_id: DELETED.to_owned(),
                end: position.end.map(|_| 0),
                offset: 0,
                first: Some(BROKEN),
                last: None,
                epoch: None,
                ..position
            }
        } else {
            PartitionOffset { is_missing: true, ..position }
        };
        self.splits[at] = Split::new(position, 0, 0);
        Ok(true)
    }

    /// Whether the split has to be fetched anew.
    fn check(&mut self, at: usize, listing: &Listing, refresh: Refresh) -> Result<bool> {
        let split = self.splits[at].clone();
        if split.is_finished() {
            self.unlisted.remove(&at);
            return Ok(false);
        }

        let is_out_of_range = split.is_out_of_range.load(std::sync::atomic::Ordering::Acquire);
        let position = split.position();
        let key = split.start.key();
        if listing.leaderless.contains(&key) {
            self.unlisted.remove(&at);
            if refresh == Refresh::Restore {
                let high = position.end.unwrap_or(position.offset);
                self.splits[at] = Split::new(position, 0, high);
            }
            return Ok(false);
        }

        let (Some(topic), Some(&low), Some(&high)) =
            (listing.topics.get(&position.topic), listing.lows.get(&key), listing.highs.get(&key))
        else {
            return self.miss(at, position);
        };

        self.unlisted.remove(&at);
        let is_first_look = self.seen.insert(at) || refresh == Refresh::Restore;
        let is_back = position.is_missing;
        let position = PartitionOffset { is_missing: false, ..position };
        let is_recreated = position.topic_id == DELETED || has_other_id(&position, topic);
        let is_excused_at_start = self.excused.contains(&at) && is_first_look;

        // While the job runs, records below the first offset may have been fetched in time.
        let offset = if is_recreated {
            let what = "the topic was recreated, or this is a different cluster";
            let lost = self.shared.lose(&position, what, split.high.load(Relaxed) - position.offset, is_excused_at_start);
            lost.map_err(|error| error.hint(self.recreated_hint(&position, topic)))?;
            low
        } else if is_out_of_range && position.offset >= low {
            let end = position.offset.min(high);
            let divergence = audit::divergence(&self.shared, &position, low.min(end)..end)?;
            let is_rewritten = split.is_rewritten.load(Relaxed);
            let what = match position.offset - divergence {
                0 if is_rewritten => {
                    Some("the last record that was read has changed: the log was truncated or recreated".to_owned())
                }
                // Only the record to compare with has expired.
                0 if position.last.is_some_and(|last| last.offset < low) => None,
                _ if divergence == high => {
                    Some(format!("it ends at {high}: the log was truncated, or never reached that offset"))
                }
                _ => Some(format!("the log was truncated or recreated, and has other records from offset {divergence} on")),
            };

            // After a restart, a job finds the truncation before it reads anything.
            let is_excused = split.is_excused.load(Relaxed) && position.offset == split.start.offset;
            what.map_or(Ok(()), |what| self.shared.lose(&position, &what, 0, is_excused))?;
            divergence
        } else if is_out_of_range || (refresh == Refresh::Restore || is_back) && position.offset < low {
            self.within(&position, low, is_excused_at_start || split.excuses(position.offset))?
        } else {
            split.high.store(high, Relaxed);
            if refresh == Refresh::Restore || is_back {
                let last = position.last.filter(|last| last.offset >= low && position.offset <= high);
                self.splits[at] = Split::new(PartitionOffset { last, ..position }, low, high);
            }
            return Ok(is_back);
        };

        let end = position.end.map(|end| end.min(high));
        let first = if is_recreated || offset != position.offset { Some(BROKEN) } else { position.first };
        self.splits[at] = Split::new(
            PartitionOffset { topic_id: topic.id.clone(), offset, first, end, last: None, epoch: None, ..position },
            low,
            high,
        );

        Ok(true)
    }

    /// Where to resume in place of an offset that has expired.
    fn within(&self, position: &PartitionOffset, low: i64, is_excused: bool) -> Result<i64> {
        let gone = low - position.offset;
        let what = format!("it now starts at offset {low}, so {gone} records are lost");
        self.shared.lose(position, &what, gone, is_excused).map(|()| low)
    }

    fn new_splits(&self, listing: &Listing, refresh: Refresh) -> Result<Vec<Arc<Split>>> {
        let known: HashSet<_> = self.splits.iter().map(|split| split.start.key()).collect();
        let start = if refresh == Refresh::FirstStart { &self.scan.start } else { &Bound::Earliest };
        let starts = match (self.switch_point().as_deref(), &self.scan.start) {
            (Some(SwitchPoint::Offsets(next)), _) => after_history(next, listing),
            (Some(SwitchPoint::Time(_)), given @ Bound::Time(_)) => self.offsets(given, listing)?,
            _ => self.offsets(start, listing)?,
        };

        let ends = self.scan.end.as_ref().map(|end| self.offsets(end, listing)).transpose()?;
        let group = &self.shared.group;
        let published = if refresh == Refresh::FirstStart { group.published_earlier()? } else { BTreeMap::new() };

        let mut splits = Vec::new();
        let mut without_offset = 0;
        for key in listing.partitions.iter().filter(|key| !known.contains(*key)) {
            let (topic, partition) = key.clone();
            let low = listing.lows[key];
            let high = listing.highs[key];
            let no_offset = |bound: &str, detail: &str| {
                let message = format!(
                    "consumer group '{}' has no offset at which to {bound} partition {topic}/{partition}{detail}",
                    group.name
                );
                Diagnostic::new(Code::InvalidOption, message)
            };

            // A group's offset that has expired is no loss if the table says what to do without one.
            let has_expired = |offset: i64| *start == Bound::Group && self.scan.reset.is_some() && offset < low;
            let published = published.get(&format!("{topic}/{partition}"));
            let replaced = published.and_then(Option::as_ref).filter(|_| starts.foreign.contains(key));
            let found = starts.offsets.get(key).or(replaced).filter(|offset| !has_expired(**offset));
            without_offset += usize::from(found.is_none());

            let offset = match (found, self.scan.reset) {
                (Some(offset), _) => *offset,
                (None, Some("latest")) => high,
                (None, Some("none")) => return Err(no_offset("start", ", and 'properties.auto.offset.reset' is 'none'")),
                (None, None) if low < high && published.is_some() => {
                    return Err(no_offset("start", ": the offset of the job's previous revision has expired or was replaced").hint(
                        "set 'properties.auto.offset.reset' = 'earliest' to read the whole partition again, which repeats its output",
                    ));
                }
                (None, _) => low,
            };

            let end = match ends.as_ref().map(|ends| ends.offsets.get(key)) {
                Some(None) if offset < high => {
                    return Err(no_offset("end", "").hint(
                        "check 'properties.group.id', or give the end of every partition in 'scan.bounded.specific-offsets'",
                    ));
                }
                end => end.map(|end| end.copied().unwrap_or(low)),
            };

            let topic_id = listing.topics[&topic].id.clone();
            let mut position = PartitionOffset {
                layout: LAYOUT,
                topic_id,
                topic,
                partition,
                offset,
                first: Some(offset.max(low)),
                end,
                is_empty: false,
                last: None,
                caught_up: None,
                epoch: None,
                is_missing: false,
                accepted_loss: self.scan.accepted_loss,
                stamped_from: self.scan.has_stamps.then_some(0),
            };

            if offset < low && !self.scan.has_replayed(key, offset) {
                position.offset = self.within(&position, low, self.scan.accepted_loss > 0)?;
            }
            splits.push(Split::new(position, low, high));
        }

        if matches!(start, Bound::Group | Bound::Offsets(_)) && !splits.is_empty() {
            self.log_start(without_offset, splits.len(), !starts.foreign.is_empty());
        }

        match (refresh, self.scan.kind == Kind::Upsert && !self.scan.has_stamps, splits.len()) {
            (Refresh::FirstStart, ..) | (.., 0) => {}
            _ if self.shared.stage() == Stage::Switching => {}
            (_, false, partitions) => tracing::info!(table = self.scan.table, partitions, "reading new partitions"),
            (_, true, partitions) => {
                tracing::warn!(
                    table = self.scan.table,
                    partitions,
                    "reading new partitions; old and new records of a key that has moved may arrive out of order"
                );
            }
        }

        Ok(splits)
    }

    /// Says where a job without a checkpoint begins, when that depends on the group.
    fn log_start(&self, without_offset: usize, partitions: usize, has_foreign: bool) {
        let table = &self.scan.table;
        let group = &self.shared.group.name;
        let reset = self.scan.reset.unwrap_or("earliest");
        let fallback = format!("reading {without_offset} of {partitions} partitions from the {reset} offset");
        if has_foreign {
            let fallback = if without_offset > 0 { &fallback } else { "starting where this job's previous revision stopped" };
            tracing::warn!(
                table,
                "consumer group '{group}' has the offsets of another job with the same name; {fallback}. Set 'properties.group.id' to keep the jobs apart"
            );
        } else if without_offset > 0 && self.shared.group.is_named && self.scan.reset.is_none() {
            tracing::warn!(table, "no offsets found in consumer group '{group}'; {fallback}");
        } else if without_offset > 0 {
            tracing::info!(table, "no offsets found in consumer group '{group}'; {fallback}");
        } else if self.scan.start == Bound::Group {
            tracing::info!(table, "starting at the offsets of consumer group '{group}'");
        }
    }

    /// Resolves a start or end bound to current offsets.
    fn offsets(&self, bound: &Bound, listing: &Listing) -> Result<Resolved> {
        let ask = |which, what: &str| self.client.offsets(&listing.partitions, which).map_err(|error| self.failed(&error, what));
        let group = &self.shared.group;
        let mut foreign = BTreeSet::new();
        let mut of_group = || -> Result<Offsets> {
            let committed = group.committed(&self.client, &listing.partitions);
            let committed = committed.map_err(|error| self.failed(&error, &format!("group '{}'", group.name)))?;
            foreign = committed.foreign;
            Ok(committed.offsets)
        };

        let offsets = match bound {
            Bound::Earliest => listing.lows.clone(),
            Bound::Latest => listing.highs.clone(),
            Bound::Group => of_group()?,
            Bound::Read(read) => {
                listing.partitions.iter().map(|key| (key.clone(), read.get(key).copied().unwrap_or(0))).collect()
            }
            Bound::Time(ms) => listing.highs.clone().into_iter().chain(ask(Offset::Offset(*ms), "offsets by time")?).collect(),
            Bound::Offsets(given) => {
                let topic = self.scan.topics.only().unwrap_or_default();
                let count = listing.topics.get(topic).map_or(0, |topic| topic.partitions);
                if let Some(partition) = given.keys().find(|partition| **partition >= count) {
                    return Err(Diagnostic::new(
                        Code::InvalidOption,
                        format!("an offset is given for partition {partition}, but topic '{topic}' has only {count} partitions"),
                    ));
                }

                // As in Flink, the other partitions use the group's offsets.
                let others = if given.len() < count as usize { of_group()? } else { Offsets::new() };
                others
                    .into_iter()
                    .chain(given.iter().map(|(partition, offset)| ((topic.to_owned(), *partition), *offset)))
                    .collect()
            }
        };
        Ok(Resolved { offsets, foreign })
    }
}
