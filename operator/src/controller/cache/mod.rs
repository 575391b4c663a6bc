//! Per-job state cached between passes. All of it can be rebuilt, and it is dropped with the job.
//!
//! Watches identify a job by name, passes by uid. An entry is created for the job or by its first pass, never by events about
//! objects that a job left behind.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use tiderace_crds::{StreamingJobStatus, WorkersStatus};

use crate::controller::context::Context;
use crate::controller::decide::{Check, Reason};
use crate::workers::certificates::{self, CertificateError, Contents, Issued};

/// How long a namespace's rejection is cached; it may be fixed without a change to the job.
const FORBIDDEN_LIFE: Duration = Duration::from_secs(15);
/// The retry delay after a non-blocking rejection.
const WARNING_LIFE: Duration = Duration::from_secs(60);
/// The initial and the maximum delay before a failed check is retried.
const CHECK_RETRY: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(300));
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
    moved_at: Duration,
    /// Whether somebody changed the manifest since the last pass.
    is_urgent: bool,
    /// The settings last found up to date: their fingerprint, `setting_changes` at that time, and when this entry expires.
    settings_seen: Option<(u64, u64, Duration)>,
    /// What to poll, and when the next full pass is due; `None` while there is work to do.
    idle: Option<(HealthPoll, Duration)>,
    /// The status as stored in the API server.
    shown: Option<Box<Shown>>,
    /// When its row counts were last written to the status.
    progress_at: Option<Duration>,
    /// Its workers, while it is idle.
    polled: PolledWorkers,
    /// The ConfigMap that it takes its statements from.
    config_map: Option<String>,
}

impl Watched {
    fn new(uid: &str, now: Duration) -> Self {
        Self {
            uid: uid.to_owned(),
            changes: 0,
            setting_changes: 0,
            moved_at: now,
            is_urgent: false,
            settings_seen: None,
            idle: None,
            shown: None,
            progress_at: None,
            polled: PolledWorkers::default(),
            config_map: None,
        }
    }
}

/// The data needed to poll an idle job: one that is running and has no watch events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthPoll {
    /// The running worker.
    pub worker: IpAddr,
    /// The end of the frequent polling that follows a start.
    pub early_until: Timestamp,
    /// Where the statements come from, if not from the manifest.
    pub statements: Option<StatementsVersion>,
    /// When the job reaches its run time limit.
    pub deadline: Option<Timestamp>,
}

/// The workers of an idle job, as its last full pass found them.
#[derive(Clone, Debug, Default)]
pub(crate) struct PolledWorkers {
    /// All but [`HealthPoll::worker`].
    pub others: Vec<IpAddr>,
    /// The sum of the versions of their notices that the job's conditions reflect.
    pub notices_version: u64,
    /// `status.workers`, which a write of the row counts must keep.
    pub status: WorkersStatus,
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
pub struct Shown {
    /// The job's uid.
    pub uid: String,
    /// The object's resourceVersion; `None` if it has been written since and not read back.
    pub version: Option<String>,
    /// The status.
    pub status: StreamingJobStatus,
}

/// A job's cached state between passes. All of it can be rebuilt.
#[derive(Debug, Default)]
pub struct JobMemory {
    /// Outcome of the check of a revision by an image.
    check: Option<(String, Check, Duration)>,
    /// The number of consecutive failed checks.
    check_failures: u32,
    /// The error of the last action.
    failure: Option<Reason>,
    /// Non-blocking rejections, by subject.
    warnings: BTreeMap<String, (Reason, Option<Duration>)>,
    /// Whether the API server reported that the namespace is terminating.
    namespace_is_terminating: bool,
    /// Failed passes in a row.
    errors: u32,
    /// A hash of the fields that we last owned in each setting, by kind and name. Changing a field transfers its ownership.
    fields: HashMap<String, u64>,
    /// Whether this pass has issued certificates.
    has_issued: bool,
}

/// The cached state of all jobs.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    by_uid: HashMap<String, JobMemory>,
    by_name: HashMap<JobKey, Watched>,
    /// Jobs by the ConfigMap that they take their statements from: namespace and name.
    by_config_map: HashMap<JobKey, BTreeSet<String>>,
    /// The remaining budget of progress-only writes, and when it was computed.
    progress_writes: Option<(f64, Duration)>,
}

impl Jobs {
    fn set_config_map(&mut self, key: &JobKey, config_map: Option<&str>) {
        let Some(job) = self.by_name.get_mut(key) else { return };
        let before = std::mem::replace(&mut job.config_map, config_map.map(ToOwned::to_owned));
        if before.as_deref() == config_map {
            return;
        }
        if let Some(before) = before {
            let at = (key.0.clone(), before);
            if let Some(jobs) = self.by_config_map.get_mut(&at) {
                jobs.remove(&key.1);
                if jobs.is_empty() {
                    self.by_config_map.remove(&at);
                }
            }
        }
        if let Some(name) = config_map {
            self.by_config_map.entry((key.0.clone(), name.to_owned())).or_default().insert(key.1.clone());
        }
    }
}

impl Context {
    fn jobs(&self) -> MutexGuard<'_, Jobs> {
        // Each update is a statement or two, so a panic can't leave it half done.
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remember<T>(&self, uid: &str, change: impl FnOnce(&mut JobMemory) -> T) -> T {
        change(self.jobs().by_uid.entry(uid.to_owned()).or_default())
    }

    fn recall<T: Default>(&self, uid: &str, read: impl FnOnce(&JobMemory) -> T) -> T {
        self.jobs().by_uid.get(uid).map_or_else(T::default, read)
    }

    fn watched<T>(&self, key: &JobKey, change: impl FnOnce(&mut Watched) -> T) -> Option<T> {
        self.jobs().by_name.get_mut(key).map(change)
    }

    // === job lifecycle

    /// Begins a full pass; returns the number of changes reported so far.
    pub fn begin_pass(&self, key: &JobKey, uid: &str) -> u64 {
        let now = self.uptime();
        let mut jobs = self.jobs();
        jobs.by_uid.entry(uid.to_owned()).or_default().has_issued = false;
        let job = jobs.by_name.entry(key.clone()).or_insert_with(|| Watched::new(uid, now));
        uid.clone_into(&mut job.uid);
        job.is_urgent = false;
        // This pass may find the job unwell. A later successful poll must not then skip the pass that reports its recovery.
        job.idle = None;
        job.changes
    }

    /// Records that a watch has seen a job. The first pass of a new job is urgent.
    pub fn expect_pass(&self, key: &JobKey, uid: &str) {
        let now = self.uptime();
        self.jobs().by_name.entry(key.clone()).or_insert_with(|| Watched { is_urgent: true, ..Watched::new(uid, now) });
    }

    /// Forgets a deleted job; another with the same name may already exist.
    pub fn forget_job(&self, key: &JobKey, uid: &str) {
        if self.watched(key, |job| job.uid == uid).unwrap_or(false) {
            self.forget_changes(key);
        }
        self.forget(uid);
        self.metrics.forget(uid);
        self.teller.forget(uid);
    }

    /// How many jobs are known.
    #[must_use]
    pub fn known_jobs(&self) -> usize {
        let jobs = self.jobs();
        jobs.by_uid.len().max(jobs.by_name.len()).max(jobs.by_config_map.len())
    }

    /// Forgets all jobs of a namespace, or of all, that aren't listed in `there`.
    pub fn forget_others(&self, namespace: Option<&str>, there: &HashSet<JobKey>) {
        let is_gone = |key: &JobKey| namespace.is_none_or(|namespace| key.0 == namespace) && !there.contains(key);
        let gone: Vec<_> =
            self.jobs().by_name.iter().filter(|(key, _)| is_gone(key)).map(|(key, job)| (key.clone(), job.uid.clone())).collect();
        for (key, uid) in gone {
            self.forget_job(&key, &uid);
        }
    }

    /// Forgets the changes of a job that is gone.
    pub fn forget_changes(&self, key: &JobKey) {
        let mut jobs = self.jobs();
        jobs.set_config_map(key, None);
        jobs.by_name.remove(key);
    }

    /// Forgets a job that is gone.
    pub fn forget(&self, uid: &str) {
        self.jobs().by_uid.remove(uid);
    }

    // === what watches report

    /// A watch reported a change of the job, or of something it owns: the next pass is a full one.
    pub fn mark_changed(&self, key: JobKey) {
        let now = self.uptime();
        self.watched(&key, |job| {
            job.changes += 1;
            job.moved_at = now;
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
    pub fn follow_config_map(&self, key: &JobKey, config_map: Option<&str>) {
        self.jobs().set_config_map(key, config_map);
    }

    /// Records a ConfigMap change; returns the jobs that take their statements from it, and haven't read this version.
    #[must_use]
    pub fn mark_config_map_changed(&self, namespace: &str, name: &str, version: Option<&str>) -> Vec<JobKey> {
        let at = (namespace.to_owned(), name.to_owned());
        let mut changed: Vec<JobKey> = Vec::new();
        {
            let jobs = self.jobs();
            for job in jobs.by_config_map.get(&at).into_iter().flatten() {
                let key = (namespace.to_owned(), job.clone());
                let read = jobs.by_name.get(&key).and_then(|job| job.idle.as_ref()?.0.statements.as_ref());
                if read.is_none_or(|read| Some(read.resource_version.as_str()) != version) {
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
    pub fn set_settings_seen(&self, key: &JobKey, fingerprint: u64, changes: u64) {
        let interval = self.options.whole_pass_interval;
        if !interval.is_zero() {
            let until = self.uptime() + interval;
            self.watched(key, |job| job.settings_seen = Some((fingerprint, changes, until)));
        }
    }

    /// Whether settings with this fingerprint were read, and no watch has reported a change of any since.
    pub fn are_settings_seen(&self, key: &JobKey, fingerprint: u64) -> bool {
        let now = self.uptime();
        let is_seen = |job: &mut Watched| {
            job.settings_seen
                .is_some_and(|(seen, changes, until)| seen == fingerprint && changes == job.setting_changes && now < until)
        };
        self.watched(key, is_seen).unwrap_or(false)
    }

    /// Records that a full pass begun at `changes` found nothing to do. Until the next change, the job is only polled.
    pub fn set_idle(&self, key: &JobKey, changes: u64, poll: HealthPoll) {
        let interval = self.options.whole_pass_interval;
        let until = self.uptime() + spread(interval, key);
        self.watched(key, |job| {
            if job.changes == changes && !interval.is_zero() {
                job.idle = Some((poll, until));
            }
        });
    }

    pub(crate) fn set_polled(&self, key: &JobKey, polled: PolledWorkers) {
        self.watched(key, |job| job.polled = polled);
    }

    pub(crate) fn polled(&self, key: &JobKey) -> Option<PolledWorkers> {
        self.watched(key, |job| job.polled.clone())
    }

    /// The poll data of the job, if it is idle.
    pub fn idle(&self, key: &JobKey) -> Option<HealthPoll> {
        let now = self.uptime();
        self.watched(key, |job| job.idle.as_ref().filter(|(_, until)| now < *until).map(|(poll, _)| poll.clone()))?
    }

    #[doc(hidden)]
    pub fn set_quiet(&self, key: &JobKey, changes: u64, poll: HealthPoll) {
        self.set_idle(key, changes, poll);
    }

    #[doc(hidden)]
    pub fn quiet(&self, key: &JobKey) -> Option<HealthPoll> {
        self.idle(key)
    }

    /// Records that a pass acted, which resets the requeue backoff.
    pub fn mark_moved(&self, key: &JobKey) {
        let now = self.uptime();
        self.watched(key, |job| job.moved_at = now);
    }

    /// The time since the job's last activity.
    #[must_use]
    pub fn rested_for(&self, key: &JobKey) -> Duration {
        let now = self.uptime();
        self.watched(key, |job| now.saturating_sub(job.moved_at)).unwrap_or_default()
    }

    // === rows in the status

    /// Records the status as stored in the API server.
    pub fn set_shown(&self, key: &JobKey, shown: Option<Shown>) {
        self.watched(key, |job| job.shown = shown.map(Box::new));
    }

    /// Returns the status if its row counts are due for an update and the rate limit allows one.
    #[must_use]
    pub fn due_progress(&self, key: &JobKey) -> Option<Shown> {
        let now = self.uptime();
        let is_due = self.watched(key, |job| job.shown.is_some() && is_progress_old(job, now))?;
        (is_due && self.may_write_progress(key)).then(|| self.watched(key, |job| job.shown.as_deref().cloned())?).flatten()
    }

    /// Whether a progress-only status write is allowed; if so, counts it against the rate limit.
    #[must_use]
    pub fn may_write_progress(&self, key: &JobKey) -> bool {
        let now = self.uptime();
        let mut jobs = self.jobs();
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
        let now = self.uptime();
        self.watched(key, |job| job.progress_at = Some(now));
    }

    // === checks of plans

    /// Whether the result of the last check is cached, because it was planned synchronously.
    pub fn has_remembered_check(&self, uid: &str) -> bool {
        self.recall(uid, |memory| memory.check.is_some())
    }

    /// The cached result of the check `key`, if still valid.
    pub fn remembered_check(&self, uid: &str, key: &str) -> Option<Check> {
        let now = self.uptime();
        self.recall(uid, |memory| {
            let (found, check, at) = memory.check.as_ref()?;
            let life = match check {
                Check::Forbidden(_) => FORBIDDEN_LIFE,
                Check::None | Check::Running(_) | Check::Done(_) | Check::Broken(_) => Duration::MAX,
            };
            (found == key && now.saturating_sub(*at) < life).then(|| check.clone())
        })
    }

    /// Caches the result of the check `key`.
    pub fn remember_check(&self, uid: &str, key: &str, check: Check) {
        let now = self.uptime();
        self.remember(uid, |memory| {
            memory.check_failures = if matches!(check, Check::Broken(_)) { memory.check_failures.saturating_add(1) } else { 0 };
            memory.check = Some((key.to_owned(), check, now));
        });
    }

    /// Whether a failed check is due for a retry.
    pub fn may_check_again(&self, uid: &str) -> bool {
        let now = self.uptime();
        self.remember(uid, |memory| {
            let Some((_, Check::Broken(_), at)) = &memory.check else { return true };
            let doublings = memory.check_failures.saturating_sub(1).min(10);
            now.saturating_sub(*at) >= (CHECK_RETRY.0 * (1 << doublings)).min(CHECK_RETRY.1)
        })
    }

    /// Forgets all checks of a job.
    pub fn forget_checks(&self, uid: &str) {
        self.remember(uid, |memory| memory.check = None);
    }

    // === outcomes of passes

    /// The error of the last action, if it failed.
    pub fn failure(&self, uid: &str) -> Option<Reason> {
        self.recall(uid, |memory| memory.failure.clone())
    }

    /// Records the outcome of the last actions.
    pub fn remember_failure(&self, uid: &str, failure: Option<Reason>) {
        self.remember(uid, |memory| memory.failure = failure);
    }

    /// The job's non-blocking rejections.
    pub fn warnings(&self, uid: &str) -> Vec<Reason> {
        self.recall(uid, |memory| memory.warnings.values().map(|(trouble, _)| trouble.clone()).collect())
    }

    /// Whether `about` was rejected too recently to retry.
    pub fn is_refused(&self, uid: &str, about: &str) -> bool {
        let now = self.uptime();
        self.recall(uid, |memory| {
            let refused_at = memory.warnings.get(about).and_then(|(_, at)| *at);
            refused_at.is_some_and(|at| now.saturating_sub(at) < WARNING_LIFE)
        })
    }

    /// Allows rejected requests to be retried at once, after a change to the manifest.
    pub fn try_again(&self, uid: &str) {
        self.remember(uid, |memory| memory.warnings.values_mut().for_each(|(_, at)| *at = None));
    }

    /// Records the outcome of a non-blocking request.
    pub fn remember_warning(&self, uid: &str, about: &str, trouble: Option<Reason>) {
        let now = self.uptime();
        self.remember(uid, |memory| match trouble {
            Some(trouble) => memory.warnings.insert(about.to_owned(), (trouble, Some(now))),
            None => memory.warnings.remove(about),
        });
    }

    /// Whether the namespace was reported as terminating.
    pub fn namespace_is_terminating(&self, uid: &str) -> bool {
        self.recall(uid, |memory| memory.namespace_is_terminating)
    }

    /// Records that the namespace is terminating.
    pub fn remember_terminating(&self, uid: &str) {
        self.remember(uid, |memory| memory.namespace_is_terminating = true);
    }

    /// Whether we own the same fields of a setting as last time. The first call sets the baseline.
    pub fn are_fields_as_before(&self, uid: &str, setting: &str, fields: u64) -> bool {
        self.remember(uid, |memory| *memory.fields.entry(setting.to_owned()).or_insert(fields) == fields)
    }

    /// Remembers which fields of a setting are ours after it was written.
    pub fn remember_fields(&self, uid: &str, setting: &str, fields: u64) {
        self.remember(uid, |memory| memory.fields.insert(setting.to_owned(), fields));
    }

    /// Counts a failed pass, and returns how many there were in a row.
    pub fn count_error(&self, uid: &str) -> u32 {
        let mut jobs = self.jobs();
        let Some(memory) = jobs.by_uid.get_mut(uid) else { return 1 };
        memory.errors = memory.errors.saturating_add(1);
        memory.errors
    }

    /// Failed passes in a row until now.
    #[must_use]
    pub fn errors(&self, uid: &str) -> u32 {
        self.recall(uid, |memory| memory.errors)
    }

    /// Resets the error count after a successful pass.
    pub fn clear_errors(&self, uid: &str) {
        self.remember(uid, |memory| memory.errors = 0);
    }

    /// Issues a job's due certificates, at most once per pass: afterwards the Secrets that were read are stale.
    pub fn issue_certificates(
        &self,
        (job, namespace, uid): (&str, &str, &str),
        ca: Option<&Contents>,
        worker: Option<&Contents>,
    ) -> Result<Option<Issued>, CertificateError> {
        let now = self.now();
        if !certificates::is_due(ca, worker, now) || self.remember(uid, |memory| std::mem::replace(&mut memory.has_issued, true))
        {
            return Ok(None);
        }
        certificates::issue(job, namespace, ca, worker, self.options.lifetimes, now).map(Some)
    }
}

fn is_progress_old(job: &Watched, now: Duration) -> bool {
    job.progress_at.is_none_or(|at| now.saturating_sub(at) >= PROGRESS_AGE)
}

/// Jitters `interval` to between 75 and 100 % by the job's name, so that jobs started together don't stay in lockstep.
fn spread(interval: Duration, key: &JobKey) -> Duration {
    let hash = key.1.bytes().chain(key.0.bytes()).fold(0_u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    interval.mul_f64(0.75 + f64::from(hash % 1000) / 4000.0)
}
