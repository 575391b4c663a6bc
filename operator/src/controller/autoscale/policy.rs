//! `spec.autoscale` with its defaults applied.

use jiff::SignedDuration;
use tiderace_crds::admin::{CORES_MAX, WORKERS_MAX};
use tiderace_crds::v1alpha1::{Autoscale, StreamingJobSpec};

use super::load::Load;
use crate::controller::decide::FAILOVER_WORKERS_MIN;
use crate::model::names;

const TARGET_PERCENT: u32 = 70;
const LAG_SECONDS: u32 = 300;
const WINDOW_SECONDS: u32 = 120;
const SCALE_DOWN_DELAY_SECONDS: i64 = 1800;
/// By default a job shrinks only after this many times its pause, so that it spends little of its time rescaling.
const SCALE_DOWN_DELAY_PAUSES: i64 = 20;
/// A rescale that passes the job's state through the first worker needs up to this many times that state on its volume.
const GATHERING_ROOM_FACTOR: u64 = 3;
/// The number of intervals between the readings of a window.
const INTERVALS: i32 = 4;

/// How a job is sized. One without `spec.autoscale` is advised by the defaults.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Policy {
    pub replicas_min: u32,
    pub replicas_max: u32,
    /// The size that keeps the job's copies and its failover, unless `minReplicas` says otherwise. It is no bound: a job that an
    /// earlier operator has shrunk further is not restarted for it.
    pub replicas_for_copies: u32,
    /// The share of its time that the busiest core should work.
    pub target: f64,
    pub lag_seconds_max: f64,
    pub window: SignedDuration,
    scale_down_delay_seconds: Option<u32>,
    pub volume_bytes: u64,
    copies: u64,
    /// Whether the checkpoints are in a bucket, from which the first worker fetches the state of those that go.
    pub has_bucket: bool,
}

impl Policy {
    pub fn of(spec: &StreamingJobSpec) -> Self {
        let autoscale = spec.autoscale.clone().unwrap_or_else(|| Autoscale::new(possible_replicas(spec)));
        let copies = spec.storage.as_ref().and_then(|storage| storage.copies).unwrap_or(1);
        let follows_copies = copies > 1 && autoscale.min_replicas.is_none();
        Self {
            replicas_min: autoscale.min_replicas.unwrap_or(1),
            replicas_max: autoscale.max_replicas,
            replicas_for_copies: if follows_copies { copies.max(FAILOVER_WORKERS_MIN) } else { 1 },
            target: f64::from(autoscale.target_utilization_percent.unwrap_or(TARGET_PERCENT)) / 100.0,
            lag_seconds_max: autoscale.max_lag_seconds.unwrap_or(LAG_SECONDS).into(),
            window: SignedDuration::from_secs(autoscale.window_seconds.unwrap_or(WINDOW_SECONDS).into()),
            scale_down_delay_seconds: autoscale.scale_down_delay_seconds,
            volume_bytes: spec.storage.as_ref().map_or(0, |storage| storage.size.bytes()),
            copies: copies.into(),
            has_bucket: false,
        }
    }

    /// The room that a rescale to `to` workers may need on a volume.
    pub(super) fn room_bytes(&self, load: &Load, to: u32) -> u64 {
        if !load.moves_vnodes || self.has_bucket && to < load.workers {
            return load.checkpoint_bytes.saturating_mul(GATHERING_ROOM_FACTOR);
        }
        let [before, after] = [load.workers, to].map(|workers| load.checkpoint_bytes / u64::from(workers.max(1)));
        // Each copy has the old checkpoint and the first new one, and the worker also what it has fetched.
        before.saturating_add(after).saturating_mul(self.copies).saturating_add(after)
    }

    /// The nearest size within the bounds. Unlike `clamp`, it accepts bounds that validation is about to refuse.
    pub fn bound(&self, replicas: u32) -> u32 {
        replicas.min(self.replicas_max).max(self.replicas_min)
    }

    /// The time between two readings.
    pub fn interval(&self) -> SignedDuration {
        self.window / INTERVALS
    }

    pub fn scale_down_delay(&self, pause_seconds: u32) -> SignedDuration {
        let default = SCALE_DOWN_DELAY_SECONDS.max(i64::from(pause_seconds) * SCALE_DOWN_DELAY_PAUSES);
        SignedDuration::from_secs(self.scale_down_delay_seconds.map_or(default, i64::from))
    }
}

/// The most workers that the job can have.
fn possible_replicas(spec: &StreamingJobSpec) -> u32 {
    let cores = u32::try_from(names::cores(spec)).unwrap_or(u32::MAX);
    let can_scale = spec.storage.is_some() && spec.allows_checkpoints();
    if can_scale { (spec.max_parallelism.min(CORES_MAX) / cores).clamp(1, WORKERS_MAX) } else { 1 }
}
