//! Paces a worker's samples, and keeps secrets out of them.

use std::time::Instant;

use tiderace_console::{SAMPLE_INTERVAL, Sample};
use tiderace_engine::runtime::Job;

/// For a loop that polls a job more often than it is sampled.
#[derive(Default)]
pub struct Sampler(Option<(Instant, [bool; 2])>);

impl Sampler {
    /// True once in each interval, and at once when the job has opened or ended.
    pub fn is_due(&mut self, job: &Job) -> bool {
        let stage = [job.is_open(), job.is_settled()];
        let is_due = self.0.is_none_or(|(at, before)| before != stage || at.elapsed() >= SAMPLE_INTERVAL);
        if is_due {
            self.0 = Some((Instant::now(), stage));
        }
        is_due
    }
}

/// Applies `redact` to every text that comes from a connector.
pub fn redacted(mut sample: Sample, redact: impl Fn(&str) -> String) -> Sample {
    let of_nodes = sample
        .nodes
        .iter_mut()
        .flat_map(|node| node.rejected.iter_mut().map(|(problem, _)| &mut problem.message).chain(&mut node.waiting_for));

    let splits = sample.cores.iter_mut().flat_map(|core| &mut core.nodes).flat_map(|node| &mut node.slowest_split);
    for text in of_nodes.chain(splits).chain(&mut sample.warnings).chain(&mut sample.waiting_for) {
        *text = redact(text);
    }

    sample
}
