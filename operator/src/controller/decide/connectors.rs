//! Turns the worker's reports about its sources and sinks into conditions and events.

use jiff::Timestamp;
use tiderace_crds::FAILOVER_AT_RISK;
use tiderace_crds::admin::{Notice, StopMode, WorkerState};
use tiderace_crds::v1alpha1::{Operation, Step};

use super::placement::TOO_FEW_WORKERS;
use super::{Action, Event, Pass, Reason, Worker, after};
use crate::model::conditions::{Wanted, find};

/// A worker whose pod is being deleted exits at the deadline by itself, so it is queried this many seconds earlier.
const LAST_ASKED_SECONDS: i64 = 3;

impl Pass<'_> {
    /// Conditions that are present only while they are True.
    pub(super) fn notices(&self) -> impl Iterator<Item = Wanted> {
        let runs = self.reported.is_some_and(|reported| reported.state == WorkerState::Running);
        let is_unknown = matches!(self.observed.worker, Worker::Unreachable(_));
        let kinds = [
            (Notice::WATERMARK_HELD, "SilentSplit", is_unknown),
            (Notice::CONNECTOR_WAITING, "ServerAway", is_unknown),
            (Notice::VIEW_NOT_SERVED, "ViewUnavailable", is_unknown),
            (FAILOVER_AT_RISK, "InsufficientResources", is_unknown),
            // A slot outlives its worker, and only the status remembers it for the deletion.
            (Notice::REPLICATION_SLOT, if runs || is_unknown { "InUse" } else { "NotRead" }, !runs),
        ];

        kinds.into_iter().filter_map(move |(kind, reason, stays)| {
            let notices = self.reported.iter().flat_map(|reported| &reported.notices).filter(|notice| notice.condition == kind);
            let mut message = notices.map(|notice| notice.message.as_str()).collect::<Vec<_>>().join("; ");
            if message.is_empty() {
                let before = find(&self.before.conditions, kind).filter(|before| stays && before.reason != TOO_FEW_WORKERS);
                message.clone_from(&before?.message);
            }
            Some(Wanted { kind, status: "True", reason, message })
        })
    }

    /// Warns of files that sinks have not found, of paused tables, and of throttling.
    pub(super) fn reported_warnings(&self) -> Vec<Reason> {
        let notices = || self.reported.into_iter().flat_map(|reported| &reported.notices);
        let of = |kind| notices().filter(move |notice| notice.condition == kind).map(move |one| Reason::new(kind, &one.message));
        of(Notice::OUTPUT_MISSING).chain(of(Notice::TABLE_PAUSED)).chain(of(Notice::THROTTLED).take(1)).collect()
    }

    /// Reports the unsent rows of a stopping worker, if any.
    pub(super) fn report_unsent(&mut self, volume_stays: bool) -> Option<String> {
        if self.observed.unsent_rows.is_empty() {
            return None;
        }

        let rows: Vec<_> = self.observed.unsent_rows.iter().map(|(sink, rows)| format!("{rows} rows of sink `{sink}`")).collect();
        let fate = match self.reported {
            Some(reported) if reported.checkpoints_completed.is_none() => "the job keeps no checkpoints",
            _ if volume_stays => "they will be sent if the job resumes from a checkpoint",
            _ => "the job's volume is not kept",
        };

        let message = format!("{} have not been acknowledged; {fate}", rows.join(", "));
        self.events.push(Event { is_warning: true, reason: "RowsNotSent", message: message.clone() });
        Some(message)
    }

    /// Gives up on sinks when a deletion times out, and reports their unsent rows once.
    pub(super) fn give_up_sinks(&mut self, operation: &Operation, deadline: Timestamp) {
        if operation.last_error.is_some() || self.observed.unsent_rows.is_empty() {
            return;
        }

        let by_order = operation.step == Step::Draining && self.observed.pods.iter().all(|pod| !pod.is_deleting);
        let due = if by_order { deadline } else { after(deadline, -LAST_ASKED_SECONDS) };
        if self.now < due && self.reported.is_none_or(|reported| reported.state != WorkerState::Failed) {
            return self.requeue_at(due);
        }

        let reported_text = self.report_unsent(self.observed.keeps_volume(self.job));
        if reported_text.is_some() && by_order {
            // SIGTERM would start another wait of the same length.
            let operation_id = format!("{}-cancel", operation.id);
            self.actions.push(Action::StopWorker { operation_id, epoch: operation.from_epoch, mode: StopMode::Cancel });
        }

        if let Some(operation) = &mut self.status.operation {
            operation.last_error = reported_text;
        }
    }
}
