//! One core's partitions: takes their records from the core's feed and emits them as rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::{Duration, Instant};

use serde_json::Value;
use tiderace_base::ids::SplitId;

use super::audit::{Auditor, Finding};
use super::compaction::{ReadKeys, now_ms};
use super::feed::{self, Feed, Read};
use super::fetched::{Spares, Wanted};
use super::frontier::Goal;
use super::gate::{Gate, Passage};
use super::handover::{Ends, NOT_READ, Promises};
use super::intake::{Intake, Taken};
use super::offset::{self, PartitionOffset};
use super::partition::{History, Needs, Partition};
use super::rows::{RowMaker, RowPlan, Run};
use super::shared::SharedState;
use super::wakeup::Wakeup;
use crate::client::Client;
use crate::connect::{EventTime, SourceEvent, SourcePoll, SourceReader};
use crate::error::Result;
use crate::options::Kind;
use crate::{internal, lock};

/// How long a poll waits while records or promises depend on the core, which doesn't announce its progress.
const WAIT: Duration = Duration::from_millis(20);
/// How long it waits otherwise: the most that a reader may block.
const IDLE_WAIT: Duration = Duration::from_millis(100);
/// An empty poll that was shorter isn't reported as idle. The runtime would pause after it, and delay the next record.
const IDLE_POLL_MIN: Duration = Duration::from_millis(2);
/// How long a poll audits gaps.
const AUDIT_TIME: Duration = Duration::from_millis(50);
/// A partition that is not at its end and has delivered nothing for this long is lagging, and must not be treated as idle.
const BEHIND_AFTER: Duration = Duration::from_millis(250);
/// At most this much of the time between two polls that have caught up counts towards the idle timeout.
const WAITED_STEP_MAX: Duration = Duration::from_millis(250);
/// An idle placeholder for a core without partitions, as a source without splits would hold the watermark.
const NO_PARTITION: SplitId = SplitId(u32::MAX);
/// A placeholder that holds the watermark while it is unknown which partitions have records.
const UNSURVEYED: SplitId = SplitId(u32::MAX - 1);

const TOMBSTONES_HINT: &str = "to resume, though deleted or replaced rows may remain; for exact results, empty the job's targets and start with a new checkpoint directory, which recomputes them from what the topics still have if it reads that within their delete.retention.ms";

pub struct Reader {
    shared: Arc<SharedState>,
    core: usize,
    splits_updates: bool,
    maker: RowMaker,
    wanted: Wanted,
    needs: Needs,
    auditor: Auditor,
    /// Partitions with gaps to audit.
    doubted: BTreeSet<u64>,
    /// With the client of its assignment.
    feed: Option<(Box<dyn Feed>, Arc<Client>)>,
    wakeup: Arc<Wakeup>,
    generation: u64,
    checks: u64,
    /// By [`offset::number`], like the sets.
    partitions: BTreeMap<u64, Partition>,
    /// Partitions with new records or events.
    touched: BTreeSet<u64>,
    /// Partitions whose position must be reported.
    moved: BTreeSet<u64>,
    /// Partitions whose promise has changed.
    unpromised: BTreeSet<u64>,
    held: Vec<SplitId>,
    open_splits: usize,
    has_no_partition: bool,
    /// `None` if its rows have no stamps.
    goal: Option<Goal>,
    /// `None` if records needn't wait for surveys.
    gate: Option<Gate>,
    /// Records were delivered without a survey, and the gate hasn't opened since.
    is_holding_watermark: bool,
    polls: u64,
    /// As [acknowledged](SourceReader::acknowledge). A caller that never does is taken to apply events at once.
    taken_polls: u64,
    epoch: u64,
    /// The epoch by which the last split was open.
    opened_by_epoch: u64,
    idle_timeout: Option<Duration>,
    /// The total time for which it has had nothing to read, and when that was last so.
    waited: (Duration, Instant),
    /// The size of the records that wait for a survey.
    unsurveyed_bytes: usize,
    reported_times: Vec<(SplitId, EventTime)>,
    spares: Spares,
    /// The last fetch error and its partition.
    fetch_error: Option<(u64, String)>,
    has_delivered: bool,
    was_drained: bool,
    bytes: u64,
}

impl Reader {
    /// `others`: the job's other Kafka tables.
    pub fn new(shared: Arc<SharedState>, others: Vec<Arc<SharedState>>, rows: &Arc<RowPlan>, core: usize) -> Result<Self> {
        let maker = RowMaker::new(rows)?;
        let wakeup = Arc::new(Wakeup::new().map_err(internal)?);
        shared.surveys.add_reader(core, &wakeup);

        let mut reader = Self {
            gate: shared.scan.reads_new_records().then(|| Gate::new(core, shared.clone(), others)),
            needs: match (shared.scan.has_deletes, shared.scan.kind, shared.scan.is_read_as_upserts) {
                (false, ..) => Needs::Nothing,
                (true, Kind::Upsert, _) => Needs::Tombstones,
                (true, Kind::Plain, true) => Needs::Deletes(ReadKeys::default()),
                (true, Kind::Plain, false) => Needs::Changes,
            },
            auditor: Auditor::new(shared.clone()),
            doubted: BTreeSet::new(),
            goal: shared.scan.has_stamps.then(Goal::default),
            shared,
            core,
            splits_updates: rows.splits_updates,
            wanted: maker.wanted(),
            maker,
            is_holding_watermark: false,
            polls: 0,
            taken_polls: u64::MAX,
            epoch: 0,
            opened_by_epoch: 0,
            idle_timeout: None,
            waited: (Duration::ZERO, Instant::now()),
            unsurveyed_bytes: 0,
            feed: None,
            wakeup,
            generation: 0,
            checks: 0,
            partitions: BTreeMap::new(),
            touched: BTreeSet::new(),
            moved: BTreeSet::new(),
            unpromised: BTreeSet::new(),
            held: Vec::new(),
            open_splits: 0,
            has_no_partition: false,
            reported_times: Vec::new(),
            spares: Spares::default(),
            fetch_error: None,
            has_delivered: false,
            was_drained: false,
            bytes: 0,
        };

        reader.sync_assignment()?;
        Ok(reader)
    }

    fn sync_assignment(&mut self) -> Result<()> {
        let generation = self.shared.generation.load(Relaxed);
        if std::mem::replace(&mut self.generation, generation) == generation {
            return Ok(());
        }

        let assignment = lock(&self.shared.assignment).clone();
        assignment.failure.map_or(Ok(()), Err)?;
        let Some(client) = assignment.client else { return Ok(()) };

        let is_new = self.feed.take_if(|(_, old)| !Arc::ptr_eq(old, &client)).is_some();
        if self.feed.is_none() {
            self.feed = Some((feed::open(&self.shared, &client, &self.wakeup, self.wanted)?, client));
        }

        let mut assigned = Vec::new();
        for (at, split) in assignment.splits.iter().enumerate() {
            let number = split.start.number();
            let old = self.partitions.get(&number);
            if offset::core_of(number, self.shared.cores) != self.core || old.is_some() && !is_new {
                continue;
            }

            let mut partition = Partition::new(SplitId(at as u32), split);
            if let Some(old) = old {
                partition.succeed(old);
            }

            partition.is_assigned = !partition.is_over();
            assigned.extend(partition.is_assigned.then(|| (&split.start, partition.first_to_fetch())));
            self.partitions.insert(number, partition);
            if self.doubted.remove(&number) {
                self.auditor.reset();
            }
            self.touched.insert(number);
            self.moved.insert(number);
        }

        self.feed.as_mut().filter(|_| !assigned.is_empty()).map_or(Ok(()), |(feed, _)| feed.assign(&assigned))
    }

    /// Replaces a feed that can't go on.
    fn fall_back(&mut self, reason: &str) -> Result<()> {
        let Some((feed, client)) = &mut self.feed else { return Ok(()) };
        *feed = feed::fall_back(&self.shared, client, &self.wakeup, self.wanted, reason)?;

        for (number, partition) in &mut self.partitions {
            partition.is_assigned = !partition.is_over();
            partition.is_paused = false;
            self.touched.insert(*number);
        }

        let assigned = self.partitions.values().filter(|one| one.is_assigned);
        feed.assign(&Vec::from_iter(assigned.map(|one| (&one.split.start, one.first_to_fetch()))))
    }

    /// Takes note of what the assigner's checks have found.
    fn sync_checks(&mut self) {
        let checks = self.shared.checks.load(Relaxed);
        if std::mem::replace(&mut self.checks, checks) == checks {
            return;
        }

        for (number, partition) in &mut self.partitions {
            if partition.history == History::Inferred && partition.split.has_only_aborted.load(Relaxed) {
                partition.history = History::Empty;
                self.touched.insert(*number);
                self.moved.insert(*number);
            }
            if partition.split.tombstones.caught_up().is_some_and(|now| now.supersedes(partition.caught_up)) {
                self.moved.insert(*number);
            }
        }
    }

    /// Has partitions hold the watermark up to these offsets; returns the promises for partitions that the job doesn't read.
    fn accept(&mut self, requests: Ends) -> Promises {
        let mut promises = Promises::default();
        for (number, end) in requests {
            match self.partitions.get_mut(&number) {
                Some(partition) => {
                    partition.high = partition.high.max(end);
                    self.touched.insert(number);
                }
                None if self.shared.scan.discovery.is_some() => self.shared.request_discovery(),
                None => promises.offsets.extend([(number, NOT_READ)]),
            }
        }

        promises
    }

    /// Releases the records that may pass the gate; returns why surveys fail.
    fn check_gate(&mut self, out: &mut Vec<SourceEvent>) -> Option<String> {
        match self.gate.as_mut()?.check(self.epoch) {
            Passage::Closed => {}
            Passage::Open(earlier) => {
                for (number, partition) in &mut self.partitions {
                    let written_earlier = earlier.ends.get(number).copied().unwrap_or(0);
                    partition.surveyed = partition.surveyed.max(partition.awaiting).max(written_earlier);
                }
                out.extend(std::mem::take(&mut self.is_holding_watermark).then_some(SourceEvent::SplitFinished(UNSURVEYED)));
            }
            Passage::Unsurveyed(reason) => {
                let was_holding = std::mem::replace(&mut self.is_holding_watermark, true);
                out.extend((!was_holding).then_some(SourceEvent::SplitOpened(UNSURVEYED)));
                return Some(reason);
            }
        }

        None
    }

    /// Requests surveys if records or the watermark wait for them.
    fn request_survey(&mut self) {
        let Some(gate) = &mut self.gate else { return };
        let mut covers = self.is_holding_watermark.then(|| gate.request());
        self.unsurveyed_bytes = 0;

        for number in &self.touched {
            let Some(partition) = self.partitions.get_mut(number).filter(|one| one.awaits_survey()) else { continue };
            if *covers.get_or_insert_with(|| gate.request()) {
                partition.awaiting = partition.fetched;
            }
            self.unsurveyed_bytes += partition.records.bytes();
        }
    }

    /// Adds the promises of the partitions that the core is known to count, and publishes all.
    fn promise(&mut self, mut promises: Promises) {
        self.unpromised.retain(|number| {
            let Some(partition) = self.partitions.get_mut(number) else { return false };
            if partition.watermarking.opened_in.is_some_and(|poll| poll > self.taken_polls) {
                return true;
            }

            if partition.watermarking.opened_in.take().is_some() {
                self.opened_by_epoch = self.epoch;
            }

            let offset = partition.promise(self.idle_timeout.is_some());
            partition.watermarking.promised = Some(offset);
            promises.offsets.insert(*number, offset);
            false
        });

        if !promises.is_empty() {
            self.shared.surveys.promise(&Promises { epoch: self.opened_by_epoch, ..promises });
        }
    }

    /// Called when there is nothing to read. A partition with unread records never times out, even if it can't be read yet.
    fn time_out(&mut self) {
        let Some(timeout) = self.idle_timeout else { return };
        let now = Instant::now();
        let waited = self.waited.0 + (now - self.waited.1).min(WAITED_STEP_MAX);
        self.waited = (waited, now);

        for (number, partition) in self.partitions.iter_mut().filter(|(_, one)| one.watermarking.is_open) {
            if partition.has_unread() || is_held(&self.held, partition) {
                partition.watermarking.active_at = waited;
            } else if waited - partition.watermarking.active_at >= timeout {
                partition.watermarking.is_idle = true;
                self.touched.insert(*number);
            }
        }
    }

    /// Whether it has work that it can finish without new records.
    fn has_pending(&self) -> bool {
        !self.touched.is_empty() || !self.unpromised.is_empty() || self.is_holding_watermark
    }

    /// Moves records from the feed to their partitions; returns whether the feed is drained.
    fn fetch(&mut self, rows_max: usize, wait: Duration) -> Result<bool> {
        let Some((feed, _)) = &mut self.feed else { return Ok(true) };
        let mut intake = Intake {
            partitions: &mut self.partitions,
            touched: &mut self.touched,
            doubted: &mut self.doubted,
            spares: &mut self.spares,
            needs: &mut self.needs,
            fetch_error: &mut self.fetch_error,
            waited: self.waited.0,
            taken: Taken { items: 0, items_max: rows_max, bytes: 0 },
        };

        let read = feed.read(&mut intake, wait)?;
        self.bytes += intake.taken.bytes as u64;

        match read {
            Read::Full => Ok(false),
            Read::Drained => Ok(true),
            Read::Unsupported(reason) => self.fall_back(&reason).map(|()| false),
        }
    }

    /// Audits gaps for a while; returns what it waits for.
    fn audit(&mut self) -> Result<Option<String>> {
        let deadline = Instant::now() + AUDIT_TIME;
        while let Some(number) = self.doubted.first().copied() {
            let Some(partition) = self.partitions.get_mut(&number) else { break };
            match self.auditor.check(&partition.split.start, &mut partition.gaps, deadline)? {
                Finding::Pending(waits_for) => return Ok(waits_for),
                Finding::Complete => {}
                Finding::Missing(offset, reason) => {
                    let position = PartitionOffset { offset, ..partition.split.start.clone() };
                    let lost = self.shared.lose(&position, &reason, 0, partition.split.excuses(offset));
                    lost.map_err(|error| error.hint(format!("set {} {TOMBSTONES_HINT}", self.shared.consent(&position))))?;
                    partition.split.tombstones.accept_loss(now_ms());
                    partition.gaps.clear();
                }
            }

            self.doubted.remove(&number);
            self.touched.insert(number);
        }

        Ok(None)
    }

    /// Decodes the records of all partitions that aren't held; returns what a format waits for.
    fn deliver(&mut self, skips_gate: bool, out: &mut Vec<SourceEvent>) -> Result<Option<String>> {
        for number in &self.touched {
            let Some(partition) = self.partitions.get_mut(number) else { continue };
            if skips_gate {
                partition.surveyed = partition.fetched;
            }

            partition.deliverable = match (partition.gaps.is_empty(), self.splits_updates) {
                (false, _) => 0,
                (true, true) => partition.end_of_whole_updates(),
                (true, false) => partition.surveyed,
            };

            if partition.holds_watermark() && !std::mem::replace(&mut partition.watermarking.is_open, true) {
                self.open_splits += 1;
                partition.watermarking.opened_in = Some(self.polls);
                out.push(SourceEvent::SplitOpened(partition.id));
                out.extend((partition.watermarking.was_closed && self.gate.is_some()).then(|| self.maker.empty(partition.id)));
            }
        }

        let touched = self.touched.iter().map(|number| &self.partitions[number]);
        let ready = touched.filter(|one| one.has_deliverable() && !is_held(&self.held, one));
        let runs: Vec<Run<'_>> = ready
            .map(|one| Run { split: one.id, position: &one.split.start, records: &one.records, end: one.deliverable })
            .collect();
        let numbers: Vec<u64> = runs.iter().map(|run| run.position.number()).collect();

        if self.goal.is_some() && !runs.is_empty() {
            let stamp = &mut self.maker.stamp;
            stamp.read_s = (now_ms() / 1000) as u32;
            stamp.complete_s = stamp.complete_s.max(self.shared.frontier.time_s(self.epoch));
        }

        let progress = self.maker.make(&runs, out)?;
        self.shared.tombstones.fetch_add(progress.tombstones, Relaxed);
        self.has_delivered = progress.taken.iter().any(|taken| *taken > 0);

        for (number, taken) in numbers.into_iter().zip(progress.taken) {
            if let Some(partition) = self.partitions.get_mut(&number)
                && let Some((last, epoch)) = partition.records.skip(taken)
            {
                partition.last = Some(last);
                partition.split.epoch.store(epoch, Relaxed);
            }
        }

        Ok(progress.waits_for)
    }

    /// Records partition progress, finishes completed partitions, and pauses those that aren't being consumed.
    fn settle(&mut self, out: &mut Vec<SourceEvent>) -> Result<()> {
        let is_full = self.touched.iter().map(|number| self.partitions[number].records.bytes()).sum::<usize>()
            > self.shared.parked_bytes_max;

        let mut finished = Vec::new();
        for number in std::mem::take(&mut self.touched) {
            let (Some(partition), Some((feed, _))) = (self.partitions.get_mut(&number), &mut self.feed) else { continue };
            if partition.split.offset.swap(partition.offset(), Relaxed) != partition.offset() {
                self.moved.insert(number);
            }

            let is_parked = !partition.records.is_empty();
            if is_parked {
                partition.records.detach();
                self.touched.insert(number);
            } else {
                self.spares.reclaim(&mut partition.records);
                partition.split.is_rewritten.store(partition.is_rewritten, Relaxed);
                partition.split.is_out_of_range.store(partition.is_out_of_range || partition.is_rewritten, Release);
            }

            if !partition.holds_watermark() && std::mem::take(&mut partition.watermarking.is_open) {
                self.open_splits -= 1;
                partition.watermarking.was_closed = true;
                finished.push(SourceEvent::SplitFinished(partition.id));
            }

            if self.gate.is_some() && partition.watermarking.promised != Some(partition.promise(self.idle_timeout.is_some())) {
                self.unpromised.insert(number);
            }

            let pauses = partition.is_over() || partition.has_deliverable() && (is_full || partition.is_paused);
            if partition.is_assigned && std::mem::replace(&mut partition.is_paused, pauses) != pauses {
                feed.set_paused(&partition.split.start, pauses)?;
            }
        }

        // The placeholder comes first, so that partitions that time out together leave the watermark at the slowest.
        match (std::mem::replace(&mut self.has_no_partition, self.open_splits == 0), self.has_no_partition) {
            (false, true) => {
                out.push(SourceEvent::SplitOpened(NO_PARTITION));
                self.reported_times.push((NO_PARTITION, EventTime::Idle));
            }
            (true, false) => out.push(SourceEvent::SplitFinished(NO_PARTITION)),
            _ => {}
        }

        out.append(&mut finished);
        Ok(())
    }

    fn advance_frontier(&mut self) {
        let Some(goal) = &mut self.goal else { return };
        goal.check(self.polls, |number, end| {
            // A truncated log has a lower end now.
            self.partitions.get(&number).is_none_or(|one| one.is_over() || one.offset() >= end.min(one.split.high.load(Relaxed)))
        });
        let ends = self.partitions.iter().map(|(number, one)| (*number, one.split.high.load(Relaxed)));
        goal.renew(&self.shared.frontier, self.core, self.taken_polls, self.epoch, ends);
    }

    /// Whether all available records have been read.
    fn has_caught_up(&self) -> bool {
        let now = Instant::now();
        let is_current =
            |one: &Partition| one.is_at_end || one.last_received.is_some_and(|last_received| now - last_received < BEHIND_AFTER);
        lock(&self.shared.outage).is_none()
            && self.partitions.values().all(|one| is_current(one) || one.is_over() || is_held(&self.held, one))
    }
}

fn is_held(held: &[SplitId], partition: &Partition) -> bool {
    held.binary_search_by_key(&partition.id.0, |split| split.0).is_ok()
}

impl SourceReader for Reader {
    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        let began = Instant::now();
        let is_full = self.unsurveyed_bytes > self.shared.parked_bytes_max / 2;
        let awaits_survey = self.unsurveyed_bytes > 0;
        let timeout = if is_full || awaits_survey && self.was_drained { WAIT } else { Duration::ZERO };
        self.polls += 1;

        if self.polls == 1 && self.gate.is_some() && self.shared.standby.is_some() {
            // Other tables' records have passed their gates without a survey of this one.
            self.is_holding_watermark = true;
            out.push(SourceEvent::SplitOpened(UNSURVEYED));
        }

        let requests = self.gate.as_mut().map(|gate| gate.wait(timeout)).unwrap_or_default();
        self.sync_assignment()?;
        self.sync_checks();

        let may_deliver_more = self.has_delivered && self.has_pending();
        let may_wait = !may_deliver_more && !awaits_survey && requests.is_empty();
        let promises = self.accept(requests);
        let failure = self.check_gate(out);

        let wait = match (may_wait && out.is_empty(), self.has_pending() || !self.was_drained) {
            (false, _) => Duration::ZERO,
            (true, true) => WAIT,
            (true, false) => IDLE_WAIT,
        };

        let is_drained = !is_full && self.doubted.is_empty() && self.fetch(rows_max, wait)?;
        let failure_of_audit = self.audit()?;
        let is_drained = is_drained && self.doubted.is_empty();
        self.was_drained = is_drained;

        let waits_for = self.deliver(self.gate.is_none() || failure.is_some(), out)?;
        let waits_for = waits_for.or_else(|| self.fetch_error.clone().map(|(_, fetch_error)| fetch_error)).or(failure);
        let waits_for = waits_for.or(failure_of_audit).or_else(|| self.feed.as_ref()?.0.waits_for());
        self.settle(out)?;
        self.advance_frontier();
        self.promise(promises);
        self.request_survey();

        let is_over = self.shared.scan.end.is_some() && self.partitions.values().all(Partition::is_over);
        if is_over && self.unpromised.is_empty() {
            if self.gate.is_some() {
                self.promise(Promises { finished: [self.core].into(), ..Promises::default() });
            }
            return Ok(SourcePoll::Finished);
        }

        let is_idle = is_drained && waits_for.is_none() && self.has_caught_up();
        if is_idle {
            self.time_out();
        }
        lock(&self.shared.waits)[self.core] = waits_for;

        let was_cut_short = out.is_empty() && self.feed.is_some() && began.elapsed() < IDLE_POLL_MIN;
        Ok(if is_idle && !was_cut_short { SourcePoll::Idle } else { SourcePoll::More })
    }

    fn hold(&mut self, splits: &[SplitId]) {
        splits.clone_into(&mut self.held);
        // Parked records may be free now, so the next poll doesn't wait.
        self.has_delivered = true;
    }

    fn ignore_event_time(&mut self) {
        self.gate = None;
        self.shared.surveys.disable();
    }

    fn manage_idleness(&mut self, timeout: Option<Duration>) -> bool {
        self.idle_timeout = timeout;
        true
    }

    fn acknowledge(&mut self, polls: u64, epoch: u64) {
        self.taken_polls = polls;
        self.epoch = epoch;
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        for number in std::mem::take(&mut self.moved) {
            let Some(partition) = self.partitions.get_mut(&number) else { continue };
            partition.caught_up = partition.split.tombstones.caught_up();
            let position = PartitionOffset {
                offset: partition.offset(),
                is_empty: partition.history == History::Empty,
                last: partition.last,
                caught_up: partition.caught_up,
                epoch: partition.split.last_epoch(),
                ..partition.split.start.clone()
            };
            changed.push((number, serde_json::json!(position)));
        }
    }

    fn event_time(&mut self, reported_times: &mut Vec<(SplitId, EventTime)>) {
        reported_times.append(&mut self.reported_times);
    }

    fn split_key(&self, split: SplitId) -> Option<u64> {
        lock(&self.shared.assignment).splits.get(split.0 as usize).map(|split| split.start.number())
    }

    fn split_name(&self, split: SplitId) -> Option<String> {
        if split == UNSURVEYED {
            return Some("partitions whose end offsets are unknown".to_owned());
        }
        self.partitions.values().find(|one| one.id == split).map(|one| one.split.start.name())
    }

    fn bytes_read(&self) -> u64 {
        self.bytes
    }
}
