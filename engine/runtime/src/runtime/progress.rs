//! Where a job is: counts that each core keeps for itself and publishes at marks.

use std::time::Duration;

use crate::error::Code;
use crate::ids::{CoreId, Epoch, NodeId};
use crate::operators::lookup::LookupCounts;
use crate::operators::{LastRejected, Watermark};

/// A source that has had no rows for some seconds, and holds windows and other results open by that: a node behind it waits for event time.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SilentSource {
    /// The source's name.
    pub source: String,
    /// The file or partition without rows; `None`: the source has none open on this core, and waits for one.
    pub split: Option<String>,
    /// The core that reads it.
    pub core: CoreId,
    /// For how long no row has come, in the job's time.
    pub time: Duration,
    /// Where event time stands for that; windows that end later stay open.
    pub watermark: Watermark,
}

impl SilentSource {
    /// A source by its name, what is silent of it, for how long, and where that holds event time.
    #[must_use]
    pub fn new(source: &str, split: Option<String>, core: CoreId, time: Duration, watermark: Watermark) -> Self {
        Self { source: source.to_owned(), split, core, time, watermark }
    }
}

/// Rows that wait in front of a core's nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueUse {
    /// Bytes that wait.
    pub used_bytes: u64,
    /// Bytes that may wait before those who write to it wait: a part of the core's memory budget, less where state leaves less.
    pub budget_bytes: u64,
}

/// Time passes while sources have nothing to read, and nobody falls behind by that: nodes behind quiet sources are measured from these. `inputs` of
/// a node stand before it.
pub(super) fn measure_from_sources<I: Iterator<Item = usize>>(nodes: &mut [NodeProgress], inputs: impl Fn(usize) -> I) {
    // Of each node: where event time stands at its sources, if all of them are quiet or have ended.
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
    /// Reads from outside.
    Source,
    /// Between.
    Operator,
    /// Writes to outside.
    Sink,
}

/// A node on one core, or, in [`JobProgress`], over all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeProgress {
    /// Its place in the graph.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// What it does.
    pub kind: NodeKind,
    /// Rows that came in: for a source, records read, rejected ones too.
    pub rows_in: u64,
    /// Rows that went out on the main output: for a sink, changes given to its writer.
    pub rows_out: u64,
    /// Bytes of rows that came in (source: as decoded).
    pub bytes_in: u64,
    /// Source: bytes read from outside, comparable with [`crate::connect::Source::bytes_hint`].
    pub bytes_read: u64,
    /// Bytes given to the writer of a sink.
    pub bytes_out: u64,
    /// Source: splits opened so far.
    pub splits_opened: u64,
    /// Source: splits that are finished.
    pub splits_finished: u64,
    /// Whether it ended: a source by itself or because the job was stopped, others when nothing comes to them any more.
    pub ended: bool,
    /// The watermark of the last completed mark; over all cores, the least.
    pub watermark: Watermark,
    /// The time of the last mark less the watermark, µs; `None` without a watermark or at its end. 0 for a source that has read all there is and
    /// has had nothing for some seconds; a node behind such sources alone is as far behind as its watermark is behind theirs.
    pub lag_us: Option<i64>,
    /// Late rows, dropped or sent to `LATE DATA TO`.
    pub late_rows: u64,
    /// Of a lookup join: how often it had to ask its table.
    pub lookups: Option<LookupCounts>,
    /// Rows refused, by code.
    pub rejected: Vec<(Code, u64)>,
    /// The last row refused for each of these codes; over all cores, one of theirs.
    pub last_rejected: Vec<LastRejected>,
    /// What its state tables hold, bytes; for a sink, what it holds back for the running epoch and its writer.
    pub state_bytes: u64,
    /// What waits in front of it, bytes.
    pub queued_bytes: u64,
    /// What waits behind it to cross to other cores, bytes.
    pub outbound_bytes: u64,
    /// The last epoch that it completed; over all cores, the least.
    pub epoch: Epoch,
}

/// A core.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoreProgress {
    /// Time spent working.
    pub busy: Duration,
    /// Time spent without work.
    pub idle: Duration,
    /// The longest time between two looks at its rings and the clock since the start.
    pub longest_turn: Duration,
    /// The CPU that it is pinned to.
    pub cpu: Option<usize>,
    /// What its state holds, bytes.
    pub state_bytes: u64,
    /// What its state may hold in memory, bytes.
    pub budget_bytes: u64,
    /// What its state's folder has been used for; `None` without one.
    pub state_io: Option<StateIo>,
}

/// How a core's state reaches its folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoBackend {
    /// By io_uring.
    IoUring,
    /// By threads that read and write.
    Threads,
}

impl IoBackend {
    /// As it stands in metrics and reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::IoUring => "io_uring",
            Self::Threads => "threads",
        }
    }
}

/// What a core's state has written to its folder and read back, since the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateIo {
    /// How.
    pub backend: IoBackend,
    /// Pages written.
    pub pages_written: u64,
    /// Bytes written.
    pub bytes_written: u64,
    /// Pages read.
    pub pages_read: u64,
    /// Those of them for which the core stood and waited.
    pub pages_waited_for: u64,
    /// How much of its memory it gives up now because the process is short of memory, in thousandths.
    pub relief_permille: u32,
}

/// What one core publishes.
#[derive(Clone, Debug, Default)]
pub struct CoreSnapshot {
    /// The core.
    pub core: CoreProgress,
    /// Its nodes, in the graph's order; empty before the first mark.
    pub nodes: Vec<NodeProgress>,
    /// Its sources on which nodes wait in vain.
    pub silent: Vec<SilentSource>,
    /// Its sources that hold no watermark back, as indexes of nodes.
    pub idle: Vec<usize>,
    /// What waits in front of its nodes.
    pub queue: QueueUse,
}

/// Lets the watermark of a source that is idle on a core, such as one without a partition there, follow that of the other cores.
pub(super) fn without_idle(mut snapshots: Vec<CoreSnapshot>) -> Vec<CoreSnapshot> {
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

/// Over all cores, of each source the one that is furthest behind, if that is silent: the others don't hold anything then.
pub(super) fn silent_sources(snapshots: &[CoreSnapshot]) -> Vec<SilentSource> {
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

/// Where a job is. Counts of different nodes may be of different marks.
#[derive(Clone, Debug)]
pub struct JobProgress {
    /// Each node over all cores, in the graph's order.
    pub nodes: Vec<NodeProgress>,
    /// Each core.
    pub cores: Vec<CoreProgress>,
    /// The last epoch that all nodes behind sources completed on all cores.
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

/// How a job ended well.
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
            let (watermark, lag_us) = (Watermark(watermark), Some(lag_us));
            NodeProgress { watermark, lag_us, ..NodeProgress::new(NodeId(0), "n", kind) }
        };
        // Sources: one is quiet since 30, one reads. It is 100.
        let mut nodes =
            [node(Source, 30, 0), node(Source, 90, 10), node(Operator, 30, 70), node(Operator, 30, 70), node(Sink, 25, 75)];
        let inputs: [&[usize]; 5] = [&[], &[], &[0], &[0, 1], &[2]];
        measure_from_sources(&mut nodes, |at| inputs[at].iter().copied());
        let lags = nodes.map(|node| node.lag_us.unwrap_or(-1));
        assert_eq!(lags, [0, 10, 0, 70, 5], "the second operator holds back rows that are read, the sink works on some");
    }
}
