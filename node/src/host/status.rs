//! What a host reports about its job.

use std::collections::BTreeMap;

use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::{CHECKPOINT_FORMAT, StatusReply};
use tiderace_crds::admin::{ExceptionsReply, Notice};
use tiderace_engine::connect::SourceRef;
use tiderace_engine::error::Code;
use tiderace_engine::plan::TableCheck;
use tiderace_engine::runtime::{JobProgress, NodeKind};

use super::cluster_status::cluster_status;
use super::{Host, Kept, Moment, Planned, lock};
use crate::host::tally::Tally;

impl Host {
    /// By source, the partitions that this worker reads.
    pub fn partitions(&self) -> BTreeMap<String, Vec<String>> {
        let sources = lock(&self.facts).sources.clone();
        let named = |source: &SourceRef| source.planned().assigned_splits().iter().map(|split| self.redact(split)).collect();
        sources.iter().map(|(name, source)| (name.clone(), named(source))).collect()
    }

    /// The totals of all runs, including the current one.
    pub(super) fn tally(&self) -> Tally {
        let (ended, running) = lock(&self.runs).clone();
        match running {
            Some(job) => ended.plus(&job),
            None => ended,
        }
    }

    /// The job's current progress.
    pub fn moment(&self) -> Moment {
        let (planned, slots, tables) = {
            let facts = lock(&self.facts);
            (facts.planned.clone(), facts.slots.taken(), facts.table_check.as_ref().map(TableCheck::statuses))
        };
        let running = self.running();

        Moment {
            state: self.state(),
            planned,
            tally: self.tally(),
            silent: running.as_ref().map(|job| job.silent_sources()).unwrap_or_default(),
            connectors: running.as_ref().map(|job| job.connectors()).unwrap_or_default(),
            slots,
            tables: tables.unwrap_or_default(),
            queues: running.as_ref().map(|job| job.queues()).unwrap_or_default(),
            exceptions_total: lock(&self.exceptions).total(),
        }
    }

    /// The state and the counters, which the end marker stores.
    pub fn status(&self) -> StatusReply {
        let moment = self.moment();
        let facts = lock(&self.facts);
        if let Some(before) = &facts.before {
            let mut status = before.clone();
            status.operation_id = facts.operation_id.clone();
            status.started_ms = self.started_ms;
            return status;
        }

        let progress = moment.tally.progress.as_ref();
        let sum = |count: fn(&JobProgress) -> u64| progress.map_or(0, count);
        let mut status = StatusReply::new(&self.job, self.epoch, moment.state);
        status.plan_hash = moment.planned.as_ref().map(|planned| planned.plan_hash.clone());
        status.cores = moment.planned.as_ref().map_or(0, |planned| u32::try_from(planned.cores).unwrap_or(u32::MAX));
        status.rows_in = sum(|p| p.sources().map(|node| node.rows_in).sum());
        status.rows_out = sum(|p| p.sinks().map(|node| node.rows_out).sum());
        status.rows_dropped = progress.map_or(0, |p| dropped(p, moment.planned.as_ref()));

        status.state_bytes = sum(|p| p.cores.iter().map(|core| core.state_bytes).sum());
        status.state_budget_bytes = moment.planned.as_ref().map_or(0, |planned| planned.budget_bytes as u64);
        status.lag_ms = progress.and_then(|p| p.sources().filter_map(|node| node.lag_us).max()).map(|us| us / 1000);
        status.watermark_us = progress.and_then(|p| p.sources().filter_map(|node| watermark_us(node.watermark.0)).min());
        status.started_ms = self.started_ms;
        status.error = facts.error.clone();
        status.operation_id = facts.operation_id.clone();

        let started = facts.started.as_ref();
        let last = moment.tally.checkpoints.and_then(|checkpoints| checkpoints.last);
        status.started_from = started.map(|started| started.from.clone());
        status.plan_version = started.map(|started| started.plan_version);
        status.has_shared_checkpoints = started.is_some_and(|started| started.is_shared);
        status.checkpoint_format = last.map(|_| CHECKPOINT_FORMAT).or_else(|| started?.format);
        (status.last_checkpoint_version, status.last_checkpoint_bytes) = last.map(|last| (last.version, last.bytes)).unzip();

        let sources = moment.connectors.iter().filter(|(kind, ..)| *kind == NodeKind::Source);
        status.behind_records = sources.filter_map(|(.., source)| source.behind).reduce(u64::saturating_add);
        status
    }

    /// The full response of `/v1/status`.
    pub fn full_status(&self) -> StatusReply {
        let silent = self.running().map(|job| job.silent_sources()).unwrap_or_default();
        let mut reply = self.status();
        reply.silent_sources = silent.iter().map(crate::text::silent_reply).collect();

        let checkpoints = self.tally().checkpoints;
        let mut partitions = self.partitions();
        partitions.retain(|_, splits| !splits.is_empty());
        reply.standing_still = self.standing_still();
        reply.has_waiting_connector = self.state() == WorkerState::Running && lock(&self.facts).notices.has_waiting_connector();
        reply.can_rescale = self.follows_operator;
        reply.moving_vnodes = self.moving_vnodes();

        let facts = lock(&self.facts);
        let redacted = |notice: &Notice| Notice { condition: notice.condition.clone(), message: self.redact(&notice.message) };
        reply.notices = facts.notices.reported.iter().map(redacted).collect();
        reply.prefetch.clone_from(&facts.prefetch);
        reply.notices_version = facts.notices.version;

        reply.unsent_rows.clone_from(&facts.unsent_rows);
        reply.running_since_ms = facts.running_since_ms;
        reply.checkpoints_completed = checkpoints.map(|checkpoints| checkpoints.completed);
        reply.last_checkpoint_ms = checkpoints.and_then(|checkpoints| checkpoints.last).map(|last| last.time_us / 1000);

        reply.cluster = self.group().map(|group| {
            let mut cluster = cluster_status(group, facts.planned.as_ref().map_or(1, |planned| planned.cores));
            cluster.waiting_for = group.waiting_for().filter(|_| !self.has_ended());
            cluster.takeover_obstacle = group.takeover_obstacle().map(|why| self.redact(&why));
            cluster.standby_lag = group.standby_lag().into_iter().map(|(worker, lag)| (worker.to_string(), lag)).collect();
            cluster.partitions = partitions;
            cluster.busy = facts.load.busy_share();
            cluster
        });

        reply
    }

    /// The answer of `/v1/exceptions`: no message shows a secret.
    pub fn exceptions(&self, since_ms: i64) -> ExceptionsReply {
        lock(&self.exceptions).reply(since_ms, |text| self.redact(text))
    }
}

/// A meaningful watermark: neither before the first row nor at the end of the input.
pub(crate) fn watermark_us(watermark: i64) -> Option<i64> {
    Some(watermark).filter(|us| *us != i64::MIN && *us != i64::MAX)
}

/// Rows that are lost: late or refused, and not kept.
fn dropped(progress: &JobProgress, planned: Option<&Planned>) -> u64 {
    let is_kept = |node: &str, kept| planned.is_some_and(|p| p.kept.contains(&(node.to_owned(), kept)));
    let nodes = progress.nodes.iter().map(|node| {
        let late = if is_kept(&node.name, Kept::Late) { 0 } else { node.late_rows };
        let rejected = node.rejected.iter().filter(|(code, _)| *code != Code::LateRow).map(|(_, rows)| rows).sum();
        late + if is_kept(&node.name, Kept::Rejected) { 0 } else { rejected }
    });
    nodes.sum()
}
