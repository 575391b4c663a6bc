//! The results of each job's earlier passes: plan checks, rejected requests and errors. Keyed by uid.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::cluster::election::Monotonic;
use crate::controller::decide::{Check, Reason};

/// How long a namespace's rejection is cached; it may be fixed without a change to the job.
const FORBIDDEN_LIFE: Duration = Duration::from_secs(15);
/// The retry delay after a non-blocking rejection.
const WARNING_LIFE: Duration = Duration::from_secs(60);
/// The initial and the maximum delay before a failed check is retried.
const CHECK_RETRY: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(300));

/// A job's cached state between passes. All of it can be rebuilt.
#[derive(Debug, Default)]
pub struct PassResults {
    /// Outcome of the check of a revision by an image.
    check: Option<(String, Check, Duration)>,
    /// The number of consecutive failed checks.
    check_failures: u32,
    /// The key of a check whose pod found no room on any node.
    check_without_room: Option<String>,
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

/// Keeps what one pass learned for the next.
#[derive(Debug)]
pub(crate) struct PassCache {
    jobs: Mutex<HashMap<String, PassResults>>,
    clock: Monotonic,
}

impl PassCache {
    pub fn new(clock: Monotonic) -> Self {
        Self { jobs: Mutex::default(), clock }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, PassResults>> {
        // Each update is a statement or two, so a panic can't leave it half done.
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update<T>(&self, uid: &str, change: impl FnOnce(&mut PassResults) -> T) -> T {
        change(self.lock().entry(uid.to_owned()).or_default())
    }

    fn read<T: Default>(&self, uid: &str, read: impl FnOnce(&PassResults) -> T) -> T {
        self.lock().get(uid).map_or_else(T::default, read)
    }

    /// The number of jobs.
    pub fn entries(&self) -> usize {
        self.lock().len()
    }

    /// Drops the results of a job that is gone.
    pub fn remove(&self, uid: &str) {
        self.lock().remove(uid);
    }

    /// Records whether the current pass has issued certificates; returns the previous value.
    pub fn set_issued(&self, uid: &str, has_issued: bool) -> bool {
        self.update(uid, |job| std::mem::replace(&mut job.has_issued, has_issued))
    }

    // === checks of plans

    /// Whether the result of the last check is cached, because it was planned synchronously.
    pub fn has_check(&self, uid: &str) -> bool {
        self.read(uid, |job| job.check.is_some())
    }

    /// The cached result of the check `key`, if still valid.
    pub fn cached_check(&self, uid: &str, key: &str) -> Option<Check> {
        let now = self.clock.now();
        self.read(uid, |job| {
            let (found, check, at) = job.check.as_ref()?;
            let life = match check {
                Check::Forbidden(_) => FORBIDDEN_LIFE,
                Check::None | Check::Running(_) | Check::Done(_) | Check::Broken(_) => Duration::MAX,
            };
            (found == key && now.saturating_sub(*at) < life).then(|| check.clone())
        })
    }

    /// Caches the result of the check `key`.
    pub fn set_check(&self, uid: &str, key: &str, check: Check) {
        let now = self.clock.now();
        self.update(uid, |job| {
            job.check_failures = if matches!(check, Check::Broken(_)) { job.check_failures.saturating_add(1) } else { 0 };
            job.check = Some((key.to_owned(), check, now));
        });
    }

    /// Notes that no node had room for the pod of the check `key`.
    pub(crate) fn note_no_room(&self, uid: &str, key: &str) {
        self.update(uid, |job| job.check_without_room = Some(key.to_owned()));
    }

    /// Whether that was the last failure of the check `key`. Answers so once.
    pub(crate) fn take_no_room(&self, uid: &str, key: &str) -> bool {
        self.update(uid, |job| job.check_without_room.take().is_some_and(|noted| noted == key))
    }

    /// Whether a failed check is due for a retry.
    pub fn may_check_again(&self, uid: &str) -> bool {
        let now = self.clock.now();
        self.update(uid, |job| {
            let Some((_, Check::Broken(_), at)) = &job.check else { return true };
            let doublings = job.check_failures.saturating_sub(1).min(10);
            now.saturating_sub(*at) >= (CHECK_RETRY.0 * (1 << doublings)).min(CHECK_RETRY.1)
        })
    }

    /// Forgets all checks of a job.
    pub fn clear_check(&self, uid: &str) {
        self.update(uid, |job| job.check = None);
    }

    // === outcomes of passes

    /// The error of the last action, if it failed.
    pub fn failure(&self, uid: &str) -> Option<Reason> {
        self.read(uid, |job| job.failure.clone())
    }

    /// Records the outcome of the last actions.
    pub fn set_failure(&self, uid: &str, failure: Option<Reason>) {
        self.update(uid, |job| job.failure = failure);
    }

    /// The job's non-blocking rejections.
    pub fn warnings(&self, uid: &str) -> Vec<Reason> {
        self.read(uid, |job| job.warnings.values().map(|(problem, _)| problem.clone()).collect())
    }

    /// Whether `about` was rejected too recently to retry.
    pub fn is_refused(&self, uid: &str, about: &str) -> bool {
        let now = self.clock.now();
        self.read(uid, |job| {
            let refused_at = job.warnings.get(about).and_then(|(_, at)| *at);
            refused_at.is_some_and(|at| now.saturating_sub(at) < WARNING_LIFE)
        })
    }

    /// Allows rejected requests to be retried at once, after a change to the manifest.
    pub fn try_again(&self, uid: &str) {
        self.update(uid, |job| {
            for (_, at) in job.warnings.values_mut() {
                *at = None;
            }
        });
    }

    /// Records the outcome of a non-blocking request.
    pub fn set_warning(&self, uid: &str, about: &str, problem: Option<Reason>) {
        let now = self.clock.now();
        self.update(uid, |job| match problem {
            Some(problem) => job.warnings.insert(about.to_owned(), (problem, Some(now))),
            None => job.warnings.remove(about),
        });
    }

    /// Whether the namespace was reported as terminating.
    pub fn namespace_is_terminating(&self, uid: &str) -> bool {
        self.read(uid, |job| job.namespace_is_terminating)
    }

    /// Records that the namespace is terminating.
    pub fn set_terminating(&self, uid: &str) {
        self.update(uid, |job| job.namespace_is_terminating = true);
    }

    /// Whether we own the same fields of a setting as last time. The first call sets the baseline.
    pub fn are_fields_as_before(&self, uid: &str, setting: &str, fields: u64) -> bool {
        self.update(uid, |job| *job.fields.entry(setting.to_owned()).or_insert(fields) == fields)
    }

    /// Remembers which fields of a setting are ours after it was written.
    pub fn set_fields(&self, uid: &str, setting: &str, fields: u64) {
        self.update(uid, |job| job.fields.insert(setting.to_owned(), fields));
    }

    /// Counts a failed pass, and returns how many there were in a row.
    pub fn count_error(&self, uid: &str) -> u32 {
        let mut jobs = self.lock();
        let Some(job) = jobs.get_mut(uid) else { return 1 };
        job.errors = job.errors.saturating_add(1);
        job.errors
    }

    /// Failed passes in a row until now.
    #[must_use]
    pub fn errors(&self, uid: &str) -> u32 {
        self.read(uid, |job| job.errors)
    }

    /// Resets the error count after a successful pass.
    pub fn clear_errors(&self, uid: &str) {
        self.update(uid, |job| job.errors = 0);
    }
}
