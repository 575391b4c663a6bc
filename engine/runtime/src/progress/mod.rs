//! Job progress: counters that each core keeps locally and publishes at marks.

pub(crate) mod checkpoints;
pub(crate) mod profile;

use std::time::Duration;

use crate::error::Code;
use crate::ids::{CoreId, Epoch, NodeId, SplitId};
use crate::operators::lookup::LookupCounts;
use crate::operators::{LastRejected, Watermark};

/// A source that has had no rows for some seconds, which keeps windows and other results open because a downstream node waits for
/// event time.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SilentSource {
    /// The source's name.
    pub source: String,
    /// The file or partition without rows; `None`: the source has none open on this core, and waits for one.
    pub split: Option<String>,
    /// The core that reads it.
    pub core: CoreId,
    /// Time since the last row, by the job's clock.
    pub time: Duration,
    /// The stalled watermark; windows that end later stay open.
    pub watermark: Watermark,
}

impl SilentSource {
    /// Describes a silent source or split.
    #[must_use]
    pub fn new(source: &str, split: Option<String>, core: CoreId, time: Duration, watermark: Watermark) -> Self {
        Self { source: source.to_owned(), split, core, time, watermark }
    }
}

/// Usage of the input queues of a core's nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueUse {
    /// Queued bytes.
    pub used_bytes: u64,
    /// Bytes that may be queued before writers wait: a share of the core's memory budget, which shrinks when state needs more.
    pub budget_bytes: u64,
}

/// Measures the lag of nodes downstream of quiet sources relative to those sources, since time without input isn't lag. A node's
/// `inputs` must precede it.
pub(crate) fn measure_from_sources<I: Iterator<Item = usize>>(nodes: &mut [NodeProgress], inputs: impl Fn(usize) -> I) {
    // For each node, the watermark at its sources, if all of them are quiet or have ended.
    let mut quiet: Vec<Option<Watermark>> = Vec::with_capacity(nodes.len());
    for (at, node) in nodes.iter_mut().enumerate() {
        if node.kind == NodeKind::Source {
            quiet.push((node.ended || node.lag_us == Some(0)).then_some(node.watermark));
            continue;
        }
        let sources = inputs(at).map(|input| quiet[input]).reduce(|one, other| Some(one?.min(other?))).flatten();
        if let (Some(sources), Some(lag_us)) = (sources, &mut node.lag_us) {
            *lag_us = sources.0.saturating_sub(node.watermark.0).clamp(0, (*lag_us).max(0));
        }
        quiet.push(sources);
    }
}

/// What a node does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeKind {
    /// Reads from an external system.
    Source,
    /// An intermediate operator.
    Operator,
    /// Writes to an external system.
    Sink,
}

/// A node's progress on one core or, in [`JobProgress`], over all cores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeProgress {
    /// Its index in the graph.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// What it does.
    pub kind: NodeKind,
    /// Rows received; for a source, records read, including rejected ones.
    pub rows_in: u64,
    /// Rows emitted on the main output: for a sink, changes given to its writer.
    pub rows_out: u64,
    /// Bytes of rows received (source: as decoded).
    pub bytes_in: u64,
    /// Source: bytes read from outside, comparable with [`crate::connect::KnownInput::bytes_hint`].
    pub bytes_read: u64,
    /// Bytes given to the writer of a sink.
    pub bytes_out: u64,
    /// Source: splits opened so far.
    pub splits_opened: u64,
    /// Source: splits that are finished.
    pub splits_finished: u64,
    /// Whether it ended: a source by itself or because the job was stopped, others when their inputs have ended.
    pub ended: bool,
    /// The watermark of the last completed mark; over all cores, the minimum.
    pub watermark: Watermark,
    /// The time of the last mark minus the watermark, µs; `None` without a watermark or at its end. 0 for a source that has
    /// caught up and been quiet for some seconds. A node fed only by such sources lags by the distance between its watermark and
    /// theirs.
    pub lag_us: Option<i64>,
    /// Late rows, dropped or sent to `LATE DATA TO`.
    pub late_rows: u64,
    /// For a lookup join, how often it had to query its table.
    pub lookups: Option<LookupCounts>,
    /// Rows refused, by code.
    pub rejected: Vec<(Code, u64)>,
    /// The last row refused for each of these codes; over all cores, that of any one core.
    pub last_rejected: Vec<LastRejected>,
    /// Bytes in its state tables; for a sink, bytes buffered for the current epoch and its writer.
    pub state_bytes: u64,
    /// Bytes queued at its inputs.
    pub queued_bytes: u64,
    /// Bytes of output in transit to other cores.
    pub outbound_bytes: u64,
    /// The last epoch that it completed; over all cores, the minimum.
    pub epoch: Epoch,
}

/// A core's progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoreProgress {
    /// Time spent working.
    pub busy: Duration,
    /// Time spent without work.
    pub idle: Duration,
    /// The longest time between two checks of its rings and the clock since the start.
    pub longest_turn: Duration,
    /// The CPU that it is pinned to.
    pub cpu: Option<usize>,
    /// The size of its state, bytes.
    pub state_bytes: u64,
    /// The memory budget of its state, bytes.
    pub budget_bytes: u64,
    /// I/O statistics of its state folder; `None` without one.
    pub state_io: Option<StateIo>,
}

/// The I/O backend of a core's state folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoBackend {
    /// Uses io_uring.
    IoUring,
    /// Uses blocking I/O on threads.
    Threads,
}

impl IoBackend {
    /// The name used in metrics and reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::IoUring => "io_uring",
            Self::Threads => "threads",
        }
    }
}

/// Cumulative I/O statistics of a core's state folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateIo {
    /// The backend in use.
    pub backend: IoBackend,
    /// Pages written.
    pub pages_written: u64,
    /// Bytes written.
    pub bytes_written: u64,
    /// Pages read.
    pub pages_read: u64,
    /// Page reads that blocked the core.
    pub pages_waited_for: u64,
    /// The share of its memory currently given up due to memory pressure, in thousandths.
    pub relief_permille: u32,
}

/// What one core has done since the start. All counts date from the same moment, so that rates can be taken from them.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CoreActivity {
    /// The core.
    pub core: CoreProgress,
    /// Its nodes, in the graph's order; empty at first.
    pub nodes: Vec<NodeActivity>,
}

/// What a node has done on one core.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NodeActivity {
    /// See [`NodeProgress::rows_in`].
    pub rows_in: u64,
    /// See [`NodeProgress::rows_out`].
    pub rows_out: u64,
    /// See [`NodeProgress::state_bytes`].
    pub state_bytes: u64,
    /// Time spent in its calls.
    pub busy: Duration,
    /// Time in which a downstream queue was full, or a source waited for a checkpoint.
    pub blocked: Duration,
    /// Time spent waiting for a sink's writer, a lookup table or state on disk.
    pub waiting: Duration,
    /// Its watermark; `None` for a source that is idle on this core.
    pub watermark: Option<Watermark>,
    /// The split that holds a source's watermark back.
    pub slowest_split: Option<String>,
    /// The split whose name was last requested.
    pub(crate) requested_split: Option<SplitId>,
}

/// The progress that one core publishes.
#[derive(Clone, Debug, Default)]
pub struct CoreSnapshot {
    /// The core.
    pub core: CoreProgress,
    /// Its nodes, in the graph's order; empty before the first mark.
    pub nodes: Vec<NodeProgress>,
    /// Its silent sources that stall downstream nodes.
    pub silent: Vec<SilentSource>,
    /// Its sources that hold no watermark back, as indexes of nodes.
    pub idle: Vec<usize>,
    /// How many reports of event time each source has taken, with the index of its node.
    pub time_reports: Vec<(usize, u64)>,
    /// The lookup tables that it cannot reach, each with the reason.
    pub outages: Vec<(String, String)>,
    /// Usage of its nodes' input queues.
    pub queue: QueueUse,
    /// Refreshed less often than the rest.
    pub activity: CoreActivity,
}

/// Lets the watermark of a source that is idle on a core, such as one without a partition there, follow that of the other cores.
pub(crate) fn without_idle(mut snapshots: Vec<CoreSnapshot>) -> Vec<CoreSnapshot> {
    for core in 0..snapshots.len() {
        for at in snapshots[core].idle.clone() {
            let others = snapshots.iter().filter(|other| !other.idle.contains(&at)).filter_map(|other| other.nodes.get(at));
            if let Some(least) = others.map(|node| node.watermark).filter(|watermark| *watermark < Watermark::MAX).min() {
                let own = &mut snapshots[core].nodes[at].watermark;
                *own = least.max(*own);
            }
        }
    }

    snapshots
}

/// For each source, the instance that lags most over all cores, if it is silent. The others don't hold the watermark back.
pub(crate) fn silent_sources(snapshots: &[CoreSnapshot]) -> Vec<SilentSource> {
    let mut found: Vec<SilentSource> = Vec::new();
    for silent in snapshots.iter().flat_map(|snapshot| &snapshot.silent) {
        let of_source = snapshots.iter().flat_map(|snapshot| &snapshot.nodes).filter(|node| node.name == silent.source);
        if of_source.map(|node| node.watermark).min().is_some_and(|least| least < silent.watermark) {
            continue;
        }
        match found.iter_mut().find(|other| other.source == silent.source) {
            Some(other) if other.time < silent.time => other.clone_from(silent),
            Some(_) => {}
            None => found.push(silent.clone()),
        }
    }

    found
}

/// A job's progress. Counters of different nodes may date from different marks.
#[derive(Clone, Debug)]
pub struct JobProgress {
    /// Each node over all cores, in the graph's order.
    pub nodes: Vec<NodeProgress>,
    /// Each core.
    pub cores: Vec<CoreProgress>,
    /// The last epoch that all nodes downstream of sources completed on all cores.
    pub epoch: Epoch,
    /// Time since the start.
    pub elapsed: Duration,
    /// Whether all threads have ended.
    pub finished: bool,
}

impl JobProgress {
    /// The node of that name.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&NodeProgress> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// The sources.
    pub fn sources(&self) -> impl Iterator<Item = &NodeProgress> {
        self.nodes.iter().filter(|node| node.kind == NodeKind::Source)
    }

    /// The sinks.
    pub fn sinks(&self) -> impl Iterator<Item = &NodeProgress> {
        self.nodes.iter().filter(|node| node.kind == NodeKind::Sink)
    }
}

/// The report of a job that ended without error.
#[derive(Clone, Debug)]
pub struct JobReport {
    /// The last counts.
    pub progress: JobProgress,
}

impl NodeProgress {
    /// A node before its first row.
    #[must_use]
    pub fn new(id: NodeId, name: &str, kind: NodeKind) -> Self {
        Self {
            id,
            name: name.to_owned(),
            kind,
            rows_in: 0,
            rows_out: 0,
            bytes_in: 0,
            bytes_read: 0,
            bytes_out: 0,
            splits_opened: 0,
            splits_finished: 0,
            ended: false,
            watermark: Watermark::MIN,
            lag_us: None,
            late_rows: 0,
            lookups: None,
            rejected: Vec::new(),
            last_rejected: Vec::new(),
            state_bytes: 0,
            queued_bytes: 0,
            outbound_bytes: 0,
            epoch: Epoch(0),
        }
    }

    /// Adds another core's counts of the same node.
    pub fn merge(&mut self, other: &Self) {
        debug_assert_eq!(self.id, other.id);
        self.rows_in += other.rows_in;
        self.rows_out += other.rows_out;
        self.bytes_in += other.bytes_in;
        self.bytes_read += other.bytes_read;
        self.bytes_out += other.bytes_out;
        self.splits_opened += other.splits_opened;

        self.splits_finished += other.splits_finished;
        self.ended &= other.ended;
        self.watermark = self.watermark.min(other.watermark);
        self.lag_us = self.lag_us.max(other.lag_us);
        self.late_rows += other.late_rows;

        if let Some(lookups) = other.lookups {
            *self.lookups.get_or_insert_default() += lookups;
        }

        for (code, n) in &other.rejected {
            match self.rejected.iter_mut().find(|(mine, _)| mine == code) {
                Some((_, sum)) => *sum += n,
                None => self.rejected.push((*code, *n)),
            }
        }

        for last in &other.last_rejected {
            if !self.last_rejected.iter().any(|mine| mine.code == last.code) {
                self.last_rejected.push(last.clone());
            }
        }

        self.state_bytes += other.state_bytes;
        self.queued_bytes += other.queued_bytes;
        self.outbound_bytes += other.outbound_bytes;
        self.epoch = self.epoch.min(other.epoch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_falls_behind_a_source_that_has_nothing_to_read() {
        use NodeKind::{Operator, Sink, Source};

        let node = |kind, watermark, lag_us| {
            let watermark = Watermark(watermark);
            let lag_us = Some(lag_us);
            NodeProgress { watermark, lag_us, ..NodeProgress::new(NodeId(0), "n", kind) }
        };

        // One source has been quiet since 30, the other is reading. The time is 100.
        let mut nodes =
            [node(Source, 30, 0), node(Source, 90, 10), node(Operator, 30, 70), node(Operator, 30, 70), node(Sink, 25, 75)];
        let inputs: [&[usize]; 5] = [&[], &[], &[0], &[0, 1], &[2]];
        measure_from_sources(&mut nodes, |at| inputs[at].iter().copied());

        let lags = nodes.map(|node| node.lag_us.unwrap_or(-1));
        assert_eq!(lags, [0, 10, 0, 70, 5], "the second operator holds back rows that are read, the sink works on some");
    }
}
