//! The last checkpoints, merged over workers and kept across runs.

use std::collections::BTreeMap;

use crate::sample::CheckpointSample;

const CHECKPOINTS_MAX: usize = 100;

/// By version, then by worker.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints(BTreeMap<u64, BTreeMap<usize, CheckpointSample>>);

impl Checkpoints {
    pub fn record(&mut self, worker: usize, parts: &[CheckpointSample]) {
        for part in parts {
            self.0.entry(part.version).or_default().insert(worker, *part);
        }
        while self.0.len() > CHECKPOINTS_MAX {
            self.0.pop_first();
        }
    }

    /// Newest first. Sizes are sums, and times are those of the slowest worker.
    pub fn merged(&self) -> Vec<CheckpointSample> {
        let merge = |sum: CheckpointSample, part: CheckpointSample| CheckpointSample {
            bytes: sum.bytes + part.bytes,
            pause_us: sum.pause_us.max(part.pause_us),
            write_us: sum.write_us.max(part.write_us),
            total_us: sum.total_us.max(part.total_us),
            ..sum
        };
        self.0.values().rev().filter_map(|parts| parts.values().copied().reduce(merge)).collect()
    }
}
