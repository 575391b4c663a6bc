//! What watches have reported about each job, and whether it needs a full pass. Keyed by name, as watch events are.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use tiderace_crds::v1alpha1::{AutoscaleStatus, StreamingJobStatus};

use crate::cluster::election::Monotonic;

/// The rate limit on progress-only status writes, across all jobs.
const PROGRESS_WRITES_PER_SECOND: f64 = 3.0;
/// The minimum age of the row counts in a status before they are rewritten.
const PROGRESS_AGE: Duration = Duration::from_secs(300);

/// Namespace and name of a job.
pub type JobKey = (String, String);

/// A job's watch events and the findings of its last full pass.
#[derive(Debug)]
struct Watched {
    uid: String,
    /// How often a watch reported a change.
    changes: u64,
    /// How many of those changes concerned a setting, as opposed to the job, its StatefulSet, pods, volumes or a check.
    setting_changes: u64,
    /// The time of the last activity: a change, or a pass that acted.
    active_at: Duration,
    /// Whether somebody changed the manifest since the last pass.
    is_urgent: bool,
    /// The settings last found up to date: their fingerprint, `setting_changes` at that time, and when this entry expires.
    settings_seen: Option<(u64, u64, Duration)>,
    /// What to poll, and when the next full pass is due; `None` while there is work to do.
    idle: Option<(HealthPoll, Duration)>,
    /// The status as stored in the API server.
    stored: Option<Box<StoredStatus>>,
    /// When its row counts were last written to the status.
    progress_at: Option<Duration>,
    /// The ConfigMaps that it takes its statements from.
    config_maps: BTreeSet<String>,
}

impl Watched {
    fn new(uid: &str, now: Duration) -> Self {
        Self {
            uid: uid.to_owned(),
            changes: 0,
            setting_changes: 0,
            active_at: now,
            is_urgent: false,
            settings_seen: None,
            idle: None,
            stored: None,
            progress_at: None,
            config_maps: BTreeSet::new(),
        }
    }
}

/// The data needed to poll an idle job: one that is running and has no watch events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthPoll {
    /// The running workers, by ordinal.
    pub workers: Vec<IpAddr>,
    /// The sum of the versions of their notices that the job's conditions reflect.
    pub notices_version: u64,
    /// The end of the frequent polling that follows a start.
    pub early_until: Timestamp,
    /// Where the statements come from, if not from the manifest.
    pub statements: Option<StatementsVersion>,
    /// When the job reaches its run time limit.
    pub deadline: Option<Timestamp>,
}

/// A user's ConfigMap with statements, as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementsVersion {
    /// Its name.
    pub config_map: String,
    /// Its resourceVersion.
    pub resource_version: String,
}

/// A status as it was read or written.
#[derive(Clone, Debug)]
pub struct StoredStatus {
    /// The job's uid.
    pub uid: String,
    /// The object's resourceVersion; `None` if it has been written since and not read back.
    pub version: Option<String>,
    /// The status.
    pub status: StreamingJobStatus,
}

#[derive(Debug, Default)]
struct Jobs {
    by_name: HashMap<JobKey, Watched>,
    /// Jobs by the ConfigMap that they take their statements from: namespace and name.
    by_config_map: HashMap<JobKey, BTreeSet<String>>,
    /// The Secrets that a job restarts for, for the few jobs that do.
    secrets: HashMap<JobKey, BTreeSet<String>>,
    /// The remaining budget of progress-only writes, and when it was computed.
    progress_writes: Option<(f64, Duration)>,
}

impl Jobs {
    fn set_config_maps(&mut self, key: &JobKey, names: BTreeSet<String>) {
        let Some(job) = self.by_name.get_mut(key) else { return };
        for before in std::mem::replace(&mut job.config_maps, names.clone()) {
            let at = (key.0.clone(), before);
            if let Some(jobs) = self.by_config_map.get_mut(&at) {
                jobs.remove(&key.1);
                if jobs.is_empty() {
                    self.by_config_map.remove(&at);
                }
            }
        }

        for name in names {
            self.by_config_map.entry((key.0.clone(), name)).or_default().insert(key.1.clone());
        }
    }
}

/// Tracks changes to jobs, so that an unchanged job is not read again.
#[derive(Debug)]
pub(crate) struct WatchCache {
    jobs: Mutex<Jobs>,
    clock: Monotonic,
}

impl WatchCache {
    pub fn new(clock: Monotonic) -> Self {
        Self { jobs: Mutex::default(), clock }
    }

    fn lock(&self) -> MutexGuard<'_, Jobs> {
        // Each update is a statement or two, so a panic can't leave it half done.
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn watched<T>(&self, key: &JobKey, change: impl FnOnce(&mut Watched) -> T) -> Option<T> {
        self.lock().by_name.get_mut(key).map(change)
    }

    // === job lifecycle

    /// Begins a full pass; returns the number of changes reported so far.
    pub fn begin_pass(&self, key: &JobKey, uid: &str) -> u64 {
        let now = self.clock.now();
        let mut jobs = self.lock();
        let job = jobs.by_name.entry(key.clone()).or_insert_with(|| Watched::new(uid, now));
        uid.clone_into(&mut job.uid);
        job.is_urgent = false;
        // This pass may find the job unhealthy. A later successful poll must not then skip the pass that reports its recovery.
        job.idle = None;
        job.changes
    }

    /// Records that a watch has seen a job. The first pass of a new job is urgent.
    pub fn expect_pass(&self, key: &JobKey, uid: &str) {
        let now = self.clock.now();
        self.lock().by_name.entry(key.clone()).or_insert_with(|| Watched { is_urgent: true, ..Watched::new(uid, now) });
    }

    /// Whether the entry of that name belongs to the job with this uid.
    pub fn is_of(&self, key: &JobKey, uid: &str) -> bool {
        self.watched(key, |job| job.uid == uid).unwrap_or(false)
    }

    /// The size of the largest index.
    pub fn entries(&self) -> usize {
        let jobs = self.lock();
        jobs.by_name.len().max(jobs.by_config_map.len())
    }

    /// The keys and uids of the jobs in a namespace, or in all, that are not in `listed`.
    pub fn unlisted(&self, namespace: Option<&str>, listed: &HashSet<JobKey>) -> Vec<(JobKey, String)> {
        let is_gone = |key: &JobKey| namespace.is_none_or(|namespace| key.0 == namespace) && !listed.contains(key);
        self.lock().by_name.iter().filter(|(key, _)| is_gone(key)).map(|(key, job)| (key.clone(), job.uid.clone())).collect()
    }

    /// Forgets the changes of a job that is gone.
    pub fn remove(&self, key: &JobKey) {
        let mut jobs = self.lock();
        jobs.set_config_maps(key, BTreeSet::new());
        jobs.secrets.remove(key);
        jobs.by_name.remove(key);
    }

    // === what watches report

    /// A watch reported a change of the job, or of something it owns: the next pass is a full one.
    pub fn mark_changed(&self, key: JobKey) {
        let now = self.clock.now();
        self.watched(&key, |job| {
            job.changes += 1;
            job.active_at = now;
            job.idle = None;
        });
    }

    /// Records a change to a setting, such as a Service or a Secret.
    pub fn mark_setting_changed(&self, key: JobKey) {
        self.watched(&key, |job| job.setting_changes += 1);
        self.mark_changed(key);
    }

    /// Gives the job's next pass priority, because its manifest changed.
    pub fn mark_urgent(&self, key: JobKey) {
        self.watched(&key, |job| job.is_urgent = true);
        self.mark_changed(key);
    }

    /// Whether the job's next pass has priority.
    #[must_use]
    pub fn is_urgent(&self, key: &JobKey) -> bool {
        self.watched(key, |job| job.is_urgent).unwrap_or(false)
    }

    /// Records which ConfigMap, if any, the job reads its statements from.
    pub fn follow_config_maps<'a>(&self, key: &JobKey, names: impl IntoIterator<Item = &'a str>) {
        self.lock().set_config_maps(key, names.into_iter().map(str::to_owned).collect());
    }

    /// Records which Secrets the job restarts for.
    pub fn follow_secrets(&self, key: &JobKey, names: BTreeSet<String>) {
        let mut jobs = self.lock();
        if names.is_empty() || !jobs.by_name.contains_key(key) {
            jobs.secrets.remove(key);
        } else {
            jobs.secrets.insert(key.clone(), names);
        }
    }

    /// Records the change of a user's Secret; returns the jobs that follow it.
    #[must_use]
    pub fn mark_secret_changed(&self, namespace: &str, name: &str) -> Vec<JobKey> {
        let follows =
            |(key, names): (&JobKey, &BTreeSet<String>)| (key.0 == namespace && names.contains(name)).then(|| key.clone());
        let changed: Vec<JobKey> = self.lock().secrets.iter().filter_map(follows).collect();
        for key in &changed {
            self.mark_changed(key.clone());
        }
        changed
    }

    /// Records a ConfigMap change; returns the jobs that take their statements from it, and haven't read this version.
    #[must_use]
    pub fn mark_config_map_changed(&self, namespace: &str, name: &str, version: Option<&str>) -> Vec<JobKey> {
        let at = (namespace.to_owned(), name.to_owned());
        let mut changed: Vec<JobKey> = Vec::new();
        {
            let jobs = self.lock();
            for job in jobs.by_config_map.get(&at).into_iter().flatten() {
                let key = (namespace.to_owned(), job.clone());
                let read = jobs.by_name.get(&key).and_then(|job| job.idle.as_ref()?.0.statements.as_ref());
                if read.is_none_or(|read| read.config_map != name || Some(read.resource_version.as_str()) != version) {
                    changed.push(key);
                }
            }
        }

        for key in &changed {
            self.mark_changed(key.clone());
        }

        changed
    }

    /// How many changes were reported of the job.
    pub fn changes(&self, key: &JobKey) -> u64 {
        self.watched(key, |job| job.changes).unwrap_or(0)
    }

    /// How many changes were reported of the job's settings.
    pub fn setting_changes(&self, key: &JobKey) -> u64 {
        self.watched(key, |job| job.setting_changes).unwrap_or(0)
    }

    // === cached findings

    /// Records that the settings with this fingerprint were up to date as of `changes`, so they needn't be read until the next
    /// change.
    pub fn set_settings_seen(&self, key: &JobKey, fingerprint: u64, changes: u64, interval: Duration) {
        if !interval.is_zero() {
            let until = self.clock.now() + interval;
            self.watched(key, |job| job.settings_seen = Some((fingerprint, changes, until)));
        }
    }

    /// Whether settings with this fingerprint were read, and no watch has reported a change of any since.
    pub fn are_settings_seen(&self, key: &JobKey, fingerprint: u64) -> bool {
        let now = self.clock.now();
        let is_seen = |job: &mut Watched| {
            job.settings_seen
                .is_some_and(|(seen, changes, until)| seen == fingerprint && changes == job.setting_changes && now < until)
        };
        self.watched(key, is_seen).unwrap_or(false)
    }

    /// Records that a full pass begun at `changes` found nothing to do. Until the next change, the job is only polled.
    pub fn set_idle(&self, key: &JobKey, changes: u64, poll: HealthPoll, interval: Duration) {
        let until = self.clock.now() + jitter(interval, key);
        self.watched(key, |job| {
            if job.changes == changes && !interval.is_zero() {
                job.idle = Some((poll, until));
            }
        });
    }

    /// The poll data of the job, if it is idle.
    pub fn idle(&self, key: &JobKey) -> Option<HealthPoll> {
        let now = self.clock.now();
        self.watched(key, |job| job.idle.as_ref().filter(|(_, until)| now < *until).map(|(poll, _)| poll.clone()))?
    }

    /// Records that a pass acted, which resets the requeue backoff.
    pub fn mark_active(&self, key: &JobKey) {
        let now = self.clock.now();
        self.watched(key, |job| job.active_at = now);
    }

    /// The time since the job's last activity.
    #[must_use]
    pub fn inactive_for(&self, key: &JobKey) -> Duration {
        let now = self.clock.now();
        self.watched(key, |job| now.saturating_sub(job.active_at)).unwrap_or_default()
    }

    // === rows in the status

    /// Records the status as stored in the API server.
    pub fn set_stored_status(&self, key: &JobKey, stored: Option<StoredStatus>) {
        self.watched(key, |job| job.stored = stored.map(Box::new));
    }

    /// The autoscaler's part of the stored status.
    pub fn autoscale_status(&self, key: &JobKey) -> Option<AutoscaleStatus> {
        self.watched(key, |job| job.stored.as_ref()?.status.autoscale.clone())?
    }

    /// Returns the status if its row counts are due for an update and the rate limit allows one.
    #[must_use]
    pub fn due_progress(&self, key: &JobKey) -> Option<StoredStatus> {
        let now = self.clock.now();
        let is_due = self.watched(key, |job| job.stored.is_some() && is_progress_old(job, now))?;
        (is_due && self.may_write_progress(key)).then(|| self.watched(key, |job| job.stored.as_deref().cloned())?).flatten()
    }

    /// Whether a progress-only status write is allowed; if so, counts it against the rate limit.
    #[must_use]
    pub fn may_write_progress(&self, key: &JobKey) -> bool {
        let now = self.clock.now();
        let mut jobs = self.lock();
        if !jobs.by_name.get(key).is_some_and(|job| is_progress_old(job, now)) {
            return false;
        }

        let (left, at) = jobs.progress_writes.unwrap_or((PROGRESS_WRITES_PER_SECOND, now));
        let left = (left + now.saturating_sub(at).as_secs_f64() * PROGRESS_WRITES_PER_SECOND).min(PROGRESS_WRITES_PER_SECOND);
        let may = left >= 1.0;
        jobs.progress_writes = Some((if may { left - 1.0 } else { left }, now));

        if let Some(job) = jobs.by_name.get_mut(key).filter(|_| may) {
            job.progress_at = Some(now);
        }

        may
    }

    /// Records that the status was written, including its row counts.
    pub fn mark_progress_written(&self, key: &JobKey) {
        let now = self.clock.now();
        self.watched(key, |job| job.progress_at = Some(now));
    }
}

fn is_progress_old(job: &Watched, now: Duration) -> bool {
    job.progress_at.is_none_or(|at| now.saturating_sub(at) >= PROGRESS_AGE)
}

/// Jitters `interval` to between 75 and 100 % by the job's name, so that jobs started together don't stay in lockstep.
fn jitter(interval: Duration, key: &JobKey) -> Duration {
    let hash = key.1.bytes().chain(key.0.bytes()).fold(0_u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    interval.mul_f64(0.75 + f64::from(hash % 1000) / 4000.0)
}
