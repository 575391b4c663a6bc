//! Counters that continue over the runs of a job. Each run counts from zero.

use tiderace_engine::ids::Epoch;
use tiderace_engine::runtime::{JobProgress, NodeProgress};

/// Adds the counters of earlier runs to `now`. Gauges, such as watermarks and the size of state, stay those of `now`.
pub fn carry(now: &mut JobProgress, earlier: &JobProgress) {
    now.elapsed += earlier.elapsed;
    now.epoch = Epoch(now.epoch.0 + earlier.epoch.0);

    for (node, earlier) in now.nodes.iter_mut().zip(&earlier.nodes) {
        node.merge(&NodeProgress {
            ended: node.ended,
            watermark: node.watermark,
            lag_us: node.lag_us,
            epoch: node.epoch,
            state_bytes: 0,
            queued_bytes: 0,
            outbound_bytes: 0,
            ..earlier.clone()
        });
    }

    now.cores.resize(now.cores.len().max(earlier.cores.len()), Default::default());
    for (core, earlier) in now.cores.iter_mut().zip(&earlier.cores) {
        core.busy += earlier.busy;
        core.idle += earlier.idle;
        core.longest_turn = core.longest_turn.max(earlier.longest_turn);
    }
}

/// The last counts of a run whose state is freed.
pub fn without_state(mut progress: JobProgress) -> JobProgress {
    for core in &mut progress.cores {
        core.state_bytes = 0;
    }

    for node in &mut progress.nodes {
        node.state_bytes = 0;
        node.queued_bytes = 0;
        node.outbound_bytes = 0;
    }

    progress
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tiderace_engine::error::Code;
    use tiderace_engine::ids::NodeId;
    use tiderace_engine::operators::Watermark;
    use tiderace_engine::runtime::{CoreProgress, NodeKind};

    use super::*;

    fn progress(count: u64) -> JobProgress {
        let node = NodeProgress {
            rows_in: count,
            state_bytes: count,
            watermark: Watermark(count as i64),
            rejected: vec![(Code::FieldType, count)],
            ..NodeProgress::new(NodeId(0), "t", NodeKind::Source)
        };

        let time = Duration::from_secs(count);
        let core = CoreProgress { busy: time, state_bytes: count, ..CoreProgress::default() };
        JobProgress { nodes: vec![node], cores: vec![core], epoch: Epoch(count), elapsed: time, finished: false }
    }

    #[test]
    fn counters_add_up_and_gauges_are_current() {
        let mut now = progress(7);
        carry(&mut now, &progress(3));
        let node = &now.nodes[0];
        let core = &now.cores[0];
        assert_eq!([node.rows_in, node.rejected[0].1, core.busy.as_secs(), now.epoch.0, now.elapsed.as_secs()], [10; 5]);
        assert_eq!([node.state_bytes, core.state_bytes, node.watermark.0 as u64], [7; 3]);
    }
}
