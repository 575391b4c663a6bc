//! Combines the status replies of several workers into one for the job.

use std::collections::BTreeMap;

use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::StatusReply;

/// By ordinal, what each running worker answered, or why it did not.
pub(crate) type Replies = BTreeMap<u32, Result<StatusReply, String>>;

/// The status of a job with `count` workers; `None` if none answered. Amounts are sums over the workers that did.
pub(crate) fn combine(replies: &Replies, count: u32) -> Option<StatusReply> {
    let epoch = replies.values().flatten().map(|reply| reply.epoch).max()?;
    let answers: Vec<&StatusReply> = replies.values().flatten().filter(|reply| reply.epoch == epoch).collect();
    let (first, others) = answers.split_first()?;
    let mut job = (*first).clone();
    if count == 1 {
        return Some(job);
    }
    for reply in others {
        job.rows_in = job.rows_in.saturating_add(reply.rows_in);
        job.rows_out = job.rows_out.saturating_add(reply.rows_out);
        job.rows_dropped = job.rows_dropped.saturating_add(reply.rows_dropped);
        job.lag_ms = job.lag_ms.max(reply.lag_ms);
        job.plan_hash = job.plan_hash.take().or_else(|| reply.plan_hash.clone());
        job.checkpoints_completed = job.checkpoints_completed.max(reply.checkpoints_completed);
        job.notices_version = job.notices_version.wrapping_add(reply.notices_version);
        for notice in &reply.notices {
            if !job.notices.contains(notice) {
                job.notices.push(notice.clone());
            }
        }
        for (sink, rows) in &reply.unsent_rows {
            let sum = job.unsent_rows.entry(sink.clone()).or_default();
            *sum = sum.saturating_add(*rows);
        }
    }
    job.state = state(&answers, count);
    Some(job)
}

fn state(answers: &[&StatusReply], count: u32) -> WorkerState {
    let in_state = |state| answers.iter().filter(move |reply| reply.state == state);
    let any = |state| in_state(state).next().is_some();
    if any(WorkerState::Draining) {
        WorkerState::Draining
    } else if any(WorkerState::Running) {
        if in_state(WorkerState::Running).count() == count as usize { WorkerState::Running } else { WorkerState::Starting }
    } else if any(WorkerState::Finished) {
        // A worker finishes only after all have published the last checkpoint.
        WorkerState::Finished
    } else if any(WorkerState::Failed) {
        WorkerState::Failed
    } else if in_state(WorkerState::Stopped).any(|reply| reply.operation_id.is_some()) {
        // Without an order it was a signal: that process exits, and its successor joins again.
        WorkerState::Stopped
    } else {
        WorkerState::Starting
    }
}
