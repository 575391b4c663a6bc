//! Combines the status replies of several workers into one for the job.

use std::collections::BTreeMap;

use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::StatusReply;

/// By ordinal, what each running worker answered, or why it did not.
pub(crate) type Replies = BTreeMap<u32, Result<StatusReply, String>>;

/// By the ordinal of a lost worker, the running worker that says it does that one's work.
pub(crate) fn hosts(replies: &Replies) -> BTreeMap<u32, u32> {
    let running = replies.iter().filter_map(|(ordinal, reply)| Some((*ordinal, reply.as_ref().ok()?)));
    let views = running.filter(|(_, reply)| reply.state == WorkerState::Running);
    let peers = views.flat_map(|(host, reply)| reply.cluster.iter().flat_map(|view| &view.workers).map(move |peer| (host, peer)));
    peers.filter(|(host, peer)| peer.hosted_by == Some(*host)).map(|(host, peer)| (peer.ordinal, host)).collect()
}

/// The status of a job with `count` workers; `None` if none answered. Amounts are sums over the workers that did.
pub(crate) fn combine(replies: &Replies, count: u32) -> Option<StatusReply> {
    let epoch = replies.values().flatten().map(|reply| reply.epoch).max()?;
    let hosts = hosts(replies);

    // A hosted worker has no say until it is back at work.
    let at_work = replies.iter().filter(|(ordinal, _)| !hosts.contains_key(ordinal)).flat_map(|(_, reply)| reply);
    let answers: Vec<&StatusReply> = at_work.filter(|reply| reply.epoch == epoch).collect();
    let expected = (count as usize).saturating_sub(hosts.len());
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

        job.checkpoint_format = job.checkpoint_format.max(reply.checkpoint_format);
        job.moving_vnodes = job.moving_vnodes.max(reply.moving_vnodes);
        job.has_shared_checkpoints |= reply.has_shared_checkpoints;
        job.standing_still = job.standing_still.take().or_else(|| reply.standing_still.clone());
        job.started_from = job.started_from.take().or_else(|| reply.started_from.clone());
        if let (Some(sum), Some(bytes)) = (&mut job.last_checkpoint_bytes, reply.last_checkpoint_bytes) {
            *sum = sum.saturating_add(bytes);
        }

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

    if let Some(from) = &mut job.started_from {
        let is_committed = |reply: &&StatusReply| reply.started_from.as_ref().is_some_and(|from| from.is_committed);
        from.is_committed = answers.len() == expected && answers.iter().all(is_committed);
    }
    job.state = state(&answers, expected);
    Some(job)
}

fn state(answers: &[&StatusReply], expected: usize) -> WorkerState {
    let in_state = |state| answers.iter().filter(move |reply| reply.state == state);
    let any = |state| in_state(state).next().is_some();
    if any(WorkerState::Draining) {
        WorkerState::Draining
    } else if any(WorkerState::Running) {
        if in_state(WorkerState::Running).count() == expected { WorkerState::Running } else { WorkerState::Starting }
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
