//! Measures for how long a worker that shares its cores had work, but got no CPU.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use tiderace_crds::admin::Notice;
use tiderace_engine::runtime::CoreProgress;

use super::{Host, lock};

const PERIOD: Duration = Duration::from_secs(10);
/// A worker counts as throttled from the first share of a period on, and until it is below the second.
const BEGIN_SHARE: f64 = 0.25;
const END_SHARE: f64 = 0.1;

#[derive(Debug, Default)]
pub(super) struct Throttling {
    /// Averaged over the cores.
    total: Duration,
    is_throttled: bool,
    last: Option<Sample>,
}

#[derive(Debug)]
struct Sample {
    at: Instant,
    /// Of all cores.
    busy: Duration,
    /// By thread ID.
    threads: BTreeMap<u32, Scheduled>,
}

/// The scheduler's account of a thread.
#[derive(Clone, Copy, Debug, Default)]
struct Scheduled {
    running: Duration,
    waiting: Duration,
}

impl Host {
    pub(crate) fn measure_throttling(&self) {
        lock(&self.facts).throttling.get_or_insert_default();
    }

    /// `None` unless it is measured.
    pub(crate) fn throttled_time(&self) -> Option<Duration> {
        lock(&self.facts).throttling.as_ref().map(|throttling| throttling.total)
    }
}

impl Throttling {
    pub fn observe(&mut self, cores: &[CoreProgress]) {
        if self.last.as_ref().is_none_or(|last| last.at.elapsed() >= PERIOD) {
            let sample = Sample { at: Instant::now(), busy: cores.iter().map(|core| core.busy).sum(), threads: threads() };
            self.add(sample, cores.len().max(1) as u32);
        }
    }

    pub fn notice(&self) -> Option<Notice> {
        let message = "a worker waits for CPU time that other pods on its node take: raise spec.resources.cpuRequest";
        self.is_throttled.then(|| Notice { condition: Notice::THROTTLED.to_owned(), message: message.to_owned() })
    }

    fn add(&mut self, sample: Sample, cores: u32) {
        if let Some(last) = &self.last {
            let gained = |time: fn(&Scheduled) -> Duration| -> Duration {
                let before = |id| last.threads.get(id).map(time).unwrap_or_default();
                sample.threads.iter().map(|(id, thread)| time(thread).saturating_sub(before(id))).sum()
            };

            // Threads also wait for each other and at the container's limit, which is load. And a core may wait for a disk.
            let denied = sample.busy.saturating_sub(last.busy).saturating_sub(gained(|thread| thread.running));
            let throttled = denied.min(gained(|thread| thread.waiting)) / cores;
            let share = throttled.div_duration_f64(sample.at - last.at);
            self.total += throttled;
            self.is_throttled = share >= if self.is_throttled { END_SHARE } else { BEGIN_SHARE };
        }
        self.last = Some(sample);
    }
}

/// Empty if the kernel keeps no such account.
fn threads() -> BTreeMap<u32, Scheduled> {
    let read = |thread: fs::DirEntry| {
        let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        let mut times = text.split(' ').map(|nanoseconds| nanoseconds.parse().ok().map(Duration::from_nanos));
        Some((thread.file_name().to_str()?.parse().ok()?, Scheduled { running: times.next()??, waiting: times.next()?? }))
    };
    fs::read_dir("/proc/self/task").into_iter().flatten().flatten().filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The throttled seconds after each period, and whether there is a notice. A period has the seconds for which the only core
    /// was busy, and for which the threads ran and waited.
    fn after(periods: &[[u64; 3]]) -> Vec<(u64, bool)> {
        let mut throttling = Throttling::default();
        let mut at = Instant::now();
        let mut busy = Duration::ZERO;
        let mut thread = Scheduled::default();
        throttling.add(Sample { at, busy, threads: BTreeMap::new() }, 1);

        let pass = |period: &[u64; 3]| {
            let [worked, running, waiting] = period.map(Duration::from_secs);
            at += PERIOD;
            busy += worked;
            thread = Scheduled { running: thread.running + running, waiting: thread.waiting + waiting };
            throttling.add(Sample { at, busy, threads: [(1, thread)].into() }, 1);
            (throttling.total.as_secs(), throttling.notice().is_some())
        };
        periods.iter().map(pass).collect()
    }

    #[test]
    fn a_busy_worker_that_waits_for_a_cpu_is_throttled_until_that_has_almost_ended() {
        assert_eq!(after(&[[10, 8, 2], [10, 3, 9], [10, 8, 2], [10, 10, 0]]), [(2, false), (9, true), (11, true), (11, false)]);
    }

    #[test]
    fn waits_at_the_limit_for_a_disk_or_without_work_are_no_throttling() {
        assert_eq!(after(&[[10, 10, 9], [10, 1, 0], [0, 0, 6]]), [(0, false); 3]);
    }
}
