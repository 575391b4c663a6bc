//! A job's load over a window of readings.

use jiff::Timestamp;

use super::reading::{Core, Reading, Source, Worker};

/// A core that works for this share of its time is saturated.
pub(super) const SATURATED: f64 = 0.9;
/// A worker or core with less than this share of the busiest one's load has time to spare.
pub(super) const SPARE: f64 = 0.5;
/// The most that a growing lag multiplies a source's rate by. A watermark that stands still would make it infinite.
const LAG_DEMAND_MAX: f64 = 4.0;

/// Rates are rows per second, and utilizations are shares of the time.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Load {
    pub workers: u32,
    /// The utilization of the busiest core.
    pub busiest: f64,
    /// The mean utilization of the cores.
    pub mean: f64,
    /// The share of the time in which the worker that is worst off had work, but no CPU.
    pub throttled: f64,
    pub read_rate: f64,
    pub arrival_rate: f64,
    /// The unread rows at each reading, oldest first. Empty if no source tells.
    pub backlogs: Vec<f64>,
    /// Whether a sink held rows back at most readings.
    pub is_sink_blocked: bool,
    /// The rows that were in the sinks' outboxes for the whole window, beyond those that wait for a checkpoint.
    pub unsent_rows: f64,
    /// The rate at which the sinks are given rows.
    pub write_rate: f64,
    /// The most workers that can read, if that is known.
    pub readers_max: Option<u32>,
    /// Whether the busiest worker reads input that cannot be divided, while one that reads nothing has time to spare.
    pub is_reader_bound: bool,
    /// The share of its budget that the fullest core's state takes; 0 if state can spill to disk.
    pub state_share: f64,
    /// The size of the whole job's state in its checkpoint.
    pub checkpoint_bytes: u64,
    /// Whether a rescale moves vnodes, as opposed to rewriting all state on the first worker.
    pub moves_vnodes: bool,
}

impl Load {
    /// Takes the readings of one run, oldest first. `None` if they show no time passing.
    pub(super) fn of(readings: &[(Timestamp, Reading)]) -> Option<Self> {
        let (began, first) = readings.first()?;
        let (ended, last) = readings.last()?;
        let seconds = Some(ended.duration_since(*began).as_secs_f64()).filter(|seconds| *seconds > 0.0)?;
        let workers: Vec<WorkerLoad> =
            first.workers.iter().zip(&last.workers).map(|(first, last)| WorkerLoad::of(first, last)).collect::<Option<_>>()?;
        let busiest = workers.iter().max_by(|a, b| a.busiest.total_cmp(&b.busiest))?;
        let is_sink_blocked = readings.iter().filter(|(_, reading)| reading.is_sink_blocked).count() * 2 > readings.len();

        // A watermark also trails by its declared delay, and while the input is quiet. Only a job at its limit is really behind.
        let trusts_lag = busiest.busiest >= SATURATED || is_sink_blocked;
        let mut backlogs = Vec::new();
        for name in last.sources.keys() {
            let history: Option<Vec<Source>> = readings.iter().map(|(_, reading)| reading.sources.get(name).copied()).collect();
            if let Some(own) = history.and_then(|history| backlogs_of(&history, seconds, trusts_lag)) {
                backlogs.resize(own.len(), 0.0);
                for (sum, own) in backlogs.iter_mut().zip(own) {
                    *sum += own;
                }
            }
        }

        let read_rate = workers.iter().map(|worker| worker.rows).sum::<f64>() / seconds;
        let write_rate = (last.rows_out - first.rows_out).max(0.0) / seconds;
        let unsent_rows = readings.iter().map(|(_, reading)| reading.unsent_rows).reduce(f64::min)?;
        let growth = backlogs.last().zip(backlogs.first()).map_or(0.0, |(last, first)| last - first);
        let mut not_reading = workers.iter().filter(|worker| worker.rows == 0.0);
        let partitions = last.sources.values().map(|source| source.partitions as u32).max().filter(|most| *most > 0);
        let cores = last.workers.iter().flat_map(|worker| worker.cores.values());
        let limited = cores.filter(|core| !last.can_spill && core.budget_bytes > 0.0);

        Some(Self {
            workers: workers.len() as u32,
            busiest: busiest.busiest,
            mean: workers.iter().map(|worker| worker.mean).sum::<f64>() / workers.len() as f64,
            throttled: workers.iter().map(|worker| worker.throttled_seconds / seconds).fold(0.0, f64::max),
            read_rate,
            arrival_rate: (read_rate + growth / seconds).max(0.0),
            backlogs,
            is_sink_blocked,
            unsent_rows: (unsent_rows - write_rate * last.checkpoint_interval_seconds).max(0.0),
            write_rate,
            readers_max: partitions.or_else(|| not_reading.clone().next().map(|_| workers.len() as u32)),
            is_reader_bound: busiest.rows > 0.0
                && busiest.partitions <= 1.0
                && not_reading.any(|worker| worker.busiest < busiest.busiest * SPARE),
            state_share: limited.map(|core| core.state_bytes / core.budget_bytes).fold(0.0, f64::max),
            checkpoint_bytes: last.state_bytes.or(last.checkpoint_bytes).unwrap_or(0.0) as u64,
            moves_vnodes: last.rewrites_state == Some(0.0),
        })
    }

    /// The newest backlog.
    pub(super) fn backlog(&self) -> f64 {
        self.backlogs.last().copied().unwrap_or(0.0)
    }

    /// The smallest backlog of the newest `count` readings, which a burst just before one of them does not raise.
    pub(super) fn lasting_backlog(&self, count: usize) -> f64 {
        self.backlogs.iter().rev().take(count).copied().reduce(f64::min).unwrap_or(0.0)
    }
}

struct WorkerLoad {
    busiest: f64,
    mean: f64,
    throttled_seconds: f64,
    rows: f64,
    partitions: f64,
}

impl WorkerLoad {
    fn of(first: &Worker, last: &Worker) -> Option<Self> {
        let utilization = |(first, last): (&Core, &Core)| {
            let busy = (last.busy_seconds - first.busy_seconds).max(0.0);
            let idle = last.idle_seconds - first.idle_seconds;
            (busy + idle > 0.0).then(|| busy / (busy + idle))
        };

        let cores: Vec<f64> = first.cores.values().zip(last.cores.values()).map(utilization).collect::<Option<_>>()?;
        Some(Self {
            busiest: cores.iter().copied().reduce(f64::max)?,
            mean: cores.iter().sum::<f64>() / cores.len() as f64,
            throttled_seconds: last.throttled_seconds - first.throttled_seconds,
            rows: last.rows_in - first.rows_in,
            partitions: last.partitions,
        })
    }
}

/// A source's backlog at each reading: its own figure, or else the rows that arrive during its lag.
fn backlogs_of(history: &[Source], seconds: f64, trusts_lag: bool) -> Option<Vec<f64>> {
    history.iter().map(|source| source.backlog).collect::<Option<_>>().or_else(|| {
        let lags: Vec<f64> = history.iter().map(|source| source.lag_seconds.filter(|_| trusts_lag)).collect::<Option<_>>()?;
        let event_seconds = (seconds - (lags.last()? - lags.first()?)).max(seconds / LAG_DEMAND_MAX);
        let arrival_rate = (history.last()?.rows_in - history.first()?.rows_in) / event_seconds;
        Some(lags.iter().map(|lag| lag * arrival_rate).collect())
    })
}
