//! What a core reports: its progress, and the causes of its failures.

use std::time::Duration;

use crate::error::{Code, Diagnostic, RefusedRecord};
use crate::ids::{Epoch, NodeId};
use crate::operators::RowPolicy;
use crate::progress::{CoreSnapshot, NodeActivity, NodeProgress, SilentSource};

use super::source::SourceStage;
use super::{Core, Stage, micros};

/// Epochs can be far shorter than this, and finding the slowest split visits every split.
const ACTIVITY_INTERVAL: Duration = Duration::from_millis(250);

impl Core {
    /// The row that caused this core to fail, if any.
    pub fn refused(&mut self) -> Option<RefusedRecord> {
        let failed =
            self.nodes.iter_mut().find(|node| node.accounts.policy == RowPolicy::Fail && !node.accounts.dead_letters.is_empty());
        failed.and_then(|node| node.accounts.dead_letters.pop()).map(RefusedRecord::new)
    }

    pub(super) fn memory_exceeded(&mut self) -> Diagnostic {
        self.count_state();
        let used = self.used_bytes();
        let budget = self.state.shard.budget_bytes();
        let most = self.nodes.iter().max_by_key(|node| node.state_bytes);
        let (name, bytes) = most.map_or(("?", 0), |node| (node.name.as_str(), node.state_bytes));

        Diagnostic::new(
            Code::MemoryExceeded,
            format!("operator `{name}` holds {bytes} of the {used} bytes of state on core {}, whose limit is {budget} bytes", self.id),
        )
        .hint(if self.state.shard.has_device() {
            "give the job more memory (`--memory`): the key index (about 13 bytes per key), the current batch and its groups are always in memory"
        } else if self.checkpoints.is_some() {
            "give the job more memory (`--memory`) or a directory for what doesn't fit (`--state-dir`); it then resumes from its last checkpoint"
        } else {
            "give the job more memory (`--memory`) or a directory for what doesn't fit (`--state-dir`), or bound the state by a window or a shorter key"
        })
    }

    /// When state is loaded and evicted between calls, the growth during calls says nothing about a node's memory.
    fn count_state(&mut self) {
        if self.state.shard.has_device() {
            let bytes = self.state.bytes_by_node(self.nodes.len());
            let operators = self.nodes.iter_mut().zip(bytes).filter(|(node, _)| !matches!(node.stage, Stage::Sink(_)));
            for (node, bytes) in operators {
                node.state_bytes = bytes;
            }
        }
    }

    pub(super) fn fill(&mut self, snapshot: &mut CoreSnapshot) {
        let elapsed_us = self.env.now_us() - self.started_us;
        self.progress.idle = micros(self.idle_us);
        self.progress.busy = micros(elapsed_us - self.idle_us);
        self.progress.state_bytes = self.state.shard.used_bytes() as u64;
        self.progress.budget_bytes = self.state.shard.budget_bytes() as u64;
        self.progress.state_io = self.state.io();
        snapshot.queue.used_bytes = self.inboxes.iter().map(|inbox| inbox.queued_bytes() as u64).sum();
        snapshot.queue.budget_bytes = (self.lane_bytes_max * self.exchange.lane_count()) as u64;

        snapshot.silent.clear();
        snapshot.idle.clear();
        snapshot.outages.clear();
        snapshot.time_reports.clear();
        self.count_state();
        snapshot.core.clone_from(&self.progress);

        if snapshot.nodes.is_empty() {
            let names = self.nodes.iter().enumerate();
            snapshot.nodes =
                names.map(|(at, node)| NodeProgress::new(NodeId(at as u32), &node.name, node.stage.kind())).collect();
        }

        for (at, (node, to)) in self.nodes.iter().zip(&mut snapshot.nodes).enumerate() {
            let inbox = &self.inboxes[at];
            to.rows_in = node.rows_in;
            to.rows_out = node.rows_out;
            to.bytes_in = node.bytes_in;
            to.late_rows = node.accounts.late;

            if to.rejected != node.accounts.rejected {
                to.rejected.clone_from(&node.accounts.rejected);
                to.last_rejected.clone_from(&node.accounts.last_rejected);
            }
            to.queued_bytes = inbox.queued_bytes() as u64;
            to.outbound_bytes = self.exchange.outbound_bytes(at);
            to.state_bytes = u64::try_from(node.state_bytes).unwrap_or(0);

            let time_us = match &node.stage {
                Stage::Source(source) => {
                    (to.splits_opened, to.splits_finished) = source.split_counts();
                    to.bytes_read = source.bytes_read();
                    to.epoch = Epoch(source.epoch().0 - 1);
                    to.watermark = source.watermark();
                    to.ended = source.is_closed();
                    source.time_us()
                }
                Stage::Operator(_) | Stage::Union | Stage::Sink(_) => {
                    to.epoch = Epoch(inbox.epoch().0 - 1);
                    to.watermark = inbox.watermark();
                    to.ended = node.done;
                    inbox.time_us()
                }
            };

            if let Stage::Operator(operator) = &node.stage {
                to.lookups = operator.lookups();
                snapshot.outages.extend(operator.outage());
            }

            if let Stage::Sink(sink) = &node.stage {
                (to.rows_out, to.bytes_out) = sink.written();
                to.state_bytes = sink.held_bytes() as u64;
            }

            let known = to.watermark > crate::operators::Watermark::MIN && to.watermark < crate::operators::Watermark::MAX;
            to.lag_us = known.then(|| time_us.saturating_sub(to.watermark.0));
            if let Stage::Source(source) = &node.stage {
                if let Some((split, us)) = source.silence().filter(|_| node.waits_for_time) {
                    snapshot.silent.push(SilentSource::new(&node.name, split, self.id, micros(us), source.watermark()));
                }
                snapshot.time_reports.push((at, source.time_reports()));
                snapshot.idle.extend(source.is_idle().then_some(at));
                // A source with nothing to read has no lag.
                to.lag_us = to.lag_us.map(|us| if source.is_quiet() { 0 } else { us });
            }
        }

        let last = &snapshot.activity.core;
        if micros(elapsed_us) >= last.busy + last.idle + ACTIVITY_INTERVAL || self.nodes.iter().all(|node| node.done) {
            self.fill_activity(snapshot);
        }
    }

    fn fill_activity(&self, CoreSnapshot { activity, nodes, .. }: &mut CoreSnapshot) {
        activity.core.clone_from(&self.progress);
        activity.nodes.resize_with(nodes.len(), NodeActivity::default);

        for ((node, progress), to) in self.nodes.iter().zip(nodes).zip(&mut activity.nodes) {
            to.rows_in = progress.rows_in;
            to.rows_out = progress.rows_out;
            to.state_bytes = progress.state_bytes;
            to.busy = node.times.busy;
            to.blocked = node.times.full.elapsed();
            to.waiting = node.times.waiting.elapsed();
            to.watermark = Some(progress.watermark);

            match &node.stage {
                Stage::Source(source) => fill_source(source, to),
                Stage::Sink(_) => to.waiting += std::mem::take(&mut to.blocked),
                Stage::Operator(_) | Stage::Union => {}
            }
        }
    }
}

fn fill_source(source: &SourceStage, to: &mut NodeActivity) {
    to.watermark = to.watermark.filter(|_| !source.is_idle());
    // A name arrives some time after it is requested, so while splits take turns at being last, the previous one is reported.
    let previous = to.requested_split.and_then(|split| source.split_name(split));
    to.requested_split = source.slowest_split();
    to.slowest_split =
        to.requested_split.map(|split| source.split_name(split).or(previous).unwrap_or_else(|| format!("split {split}")));
}
