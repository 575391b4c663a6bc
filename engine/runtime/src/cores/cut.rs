//! A core's cut: its part of a checkpoint, taken when all of its nodes have completed an epoch.

use tiderace_protocol::{Ending, WithheldRows};

use crate::checkpoint::{CoreCheckpoints, CoreNote, NodeNote, SharedPosition};
use crate::control::at_node;
use crate::error::Result;

use super::{Core, Node, Stage};

impl Core {
    /// Cuts when all nodes have completed the epoch of a checkpoint, and continues the capture. Returns whether there is more to
    /// do.
    pub(super) fn advance_checkpoint(&mut self) -> Result<bool> {
        let Some(mut checkpoints) = self.checkpoints.take() else { return Ok(false) };
        let kept_bytes = |node: &Node| if let Stage::Sink(sink) = &node.stage { sink.kept_bytes() } else { 0 };
        let has_moved = checkpoints.move_next_cut(|| self.nodes.iter().map(kept_bytes).sum());
        let is_due = self.is_cut_due(&checkpoints);
        let began_us = (is_due || checkpoints.is_capturing()).then(|| self.env.now_us());
        let cut = if is_due { self.cut(&mut checkpoints) } else { Ok(()) };
        let more = checkpoints.turn(&mut self.state.shard);

        if let Some(began_us) = began_us {
            self.control.checkpoints.paused(self.env.now_us() - began_us);
        }
        self.checkpoints = Some(checkpoints);
        cut.map(|()| is_due | more | has_moved)
    }

    pub(super) fn may_free_vnodes(&self) -> bool {
        self.checkpoints.as_ref().is_some_and(CoreCheckpoints::may_free_vnodes)
    }

    fn is_cut_due(&mut self, checkpoints: &CoreCheckpoints) -> bool {
        if checkpoints.has_cut_last() {
            return false;
        }

        let mut nodes = self.nodes.iter().zip(&self.inboxes);
        let has_come = nodes.all(|(node, inbox)| {
            let epoch = match &node.stage {
                Stage::Source(source) => source.epoch(),
                Stage::Operator(_) | Stage::Union | Stage::Sink(_) => inbox.epoch(),
            };
            node.done || !checkpoints.allows(self.tick_of(epoch))
        });

        if !has_come {
            return false;
        }

        if !checkpoints.may_cut() {
            checkpoints.hold(self.env.now_us());
            return false;
        }

        let is_last = self.nodes.iter().all(|node| node.done);
        !is_last || self.is_done()
    }

    fn cut(&mut self, checkpoints: &mut CoreCheckpoints) -> Result<()> {
        let is_last = self.nodes.iter().all(|node| node.done);
        let has_finished = || {
            self.nodes.iter().all(|node| match &node.stage {
                Stage::Source(source) => source.has_finished(),
                Stage::Operator(_) | Stage::Union | Stage::Sink(_) => true,
            })
        };

        let ending = is_last.then(|| if has_finished() { Ending::Finished } else { Ending::Stopped });
        for node in self.nodes.iter().filter(|_| is_last) {
            if let Stage::Operator(operator) = &node.stage
                && let Some((count, code)) = operator.withheld_rows()
            {
                checkpoints.note_withheld(WithheldRows::new(&node.name, count, code as u16));
            }
        }

        let notes = self.nodes.iter().zip(&self.inboxes).enumerate().map(|(at, (node, inbox))| {
            let (watermark, numbers, position) = match &node.stage {
                Stage::Source(source) => (source.watermark(), source.save(), source.position()),
                Stage::Operator(operator) => (inbox.watermark(), operator.save(), SharedPosition::default()),
                Stage::Union | Stage::Sink(_) => (inbox.watermark(), Vec::new(), SharedPosition::default()),
            };
            NodeNote { name: node.name.clone(), watermark_us: watermark.0, numbers, position, catalog: self.catalog.entry(at) }
        });

        let note =
            CoreNote { records: self.state.shard.records(), nodes: notes.collect(), routes_by_prefix: self.routes_by_prefix };
        let times = self.nodes.iter().zip(&self.inboxes).map(|(node, inbox)| match &node.stage {
            Stage::Source(source) => source.time_us(),
            Stage::Operator(_) | Stage::Union | Stage::Sink(_) => inbox.time_us(),
        });
        let time_us = times.max().unwrap_or(i64::MIN);
        let version = checkpoints.version();
        checkpoints.cut(&mut self.state.shard, note, time_us, ending)?;
        self.control.feed.set_next_checkpoint(self.id, checkpoints.version());

        for node in &mut self.nodes {
            if let Stage::Sink(sink) = &mut node.stage {
                sink.prepare(version, is_last).map_err(|failure| at_node(failure, "sink", &node.name))?;
            }
        }

        Ok(())
    }
}
