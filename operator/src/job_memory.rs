//! What is remembered of jobs between two passes. All of it can be found out again, and it goes with the job.
//!
//! Watches know a job by its name, passes by its uid. An entry begins with the job or its first pass: what is reported of things that a job left behind
//! makes none.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use tiderace_crds::StreamingJobStatus;

use crate::certificates::{self, CertificateError, Contents, Issued};
use crate::context::Context;
use crate::decide::{Check, Reason};

/// How long an answer about what a namespace forbids is believed: it may be mended without a change of the job.
const FORBIDDEN_LIFE: Duration = Duration::from_secs(15);
/// How long what was refused, and holds nothing up, isn't tried again.
const WARNING_LIFE: Duration = Duration::from_secs(60);
/// The first wait before a check that went wrong is made again, and the longest.
const CHECK_RETRY: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(300));
/// How many status writes a second may tell of rows alone, of all jobs together.
const PROGRESS_WRITES_PER_SECOND: f64 = 3.0;
/// How old a job's rows in its status are at least when they are written anew.
const PROGRESS_AGE: Duration = Duration::from_secs(300);

/// Namespace and name of a job.
pub type JobKey = (String, String);

/// What the watches of a job have reported, and what was found when it was last looked at in full.
#[derive(Debug)]
struct Watched {
    uid: String,
    /// How often a watch reported a change.
    changes: u64,
    /// How often one of them was of a setting: neither of the job, its StatefulSet, pods or volumes, nor of a check.
    setting_changes: u64,
    /// When anything last happened to it: a change, or a pass that did something.
    moved_at: Duration,
    /// Whether somebody changed the manifest since the last pass.
    is_urgent: bool,
    /// The settings that were found as they should be: their fingerprint, what `setting_changes` was, and until when that is believed.
    settings_seen: Option<(u64, u64, Duration)>,
    /// What to look at, and when the next whole pass is due; none while there is something to do.
    idle: Option<(HealthPoll, Duration)>,
    /// The status as it stands at the API server.
    shown: Option<Box<Shown>>,
    /// When its rows were last written to the status.
    progress_at: Option<Duration>,
    /// Of the worker's notices that its conditions have.
    notices_version: u64,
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
            notices_version: 0,
            config_map: None,
        }
    }
}

/// What is polled of an idle job: it runs, and no watch reports a change of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthPoll {
    /// The running worker.
    pub worker: IpAddr,
    /// Until when it is looked at often: shortly after its start.
    pub early_until: Timestamp,
    /// Where the statements come from, if not from the manifest.
    pub statements: Option<StatementsVersion>,
    /// When the job has run for as long as it may.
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
pub struct Shown {
    /// The job.
    pub uid: String,
    /// The object's version with it; none where it was written since and not read.
    pub version: Option<String>,
    /// It.
    pub status: StreamingJobStatus,
}

/// What is remembered of a job between two passes. All of it can be found out again.
#[derive(Debug, Default)]
pub struct JobMemory {
    /// Outcome of the check of a revision by an image.
    check: Option<(String, Check, Duration)>,
    /// How often checks went wrong in a row.
    check_failures: u32,
    /// What the last action failed with.
    failure: Option<Reason>,
    /// What was refused and holds nothing else up, by what it is about.
    warnings: BTreeMap<String, (Reason, Option<Duration>)>,
    /// Whether the API server said that the namespace is going away.
    namespace_is_terminating: bool,
    /// Failed passes in a row.
    errors: u32,
    /// What of each setting was ours when it was last looked at, by kind and name: somebody who changes a field takes it from us.
    fields: HashMap<String, u64>,
    /// Whether this pass has issued certificates.
    has_issued: bool,
}

/// All of it.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    by_uid: HashMap<String, JobMemory>,
    by_name: HashMap<JobKey, Watched>,
    /// Jobs by the ConfigMap that they take their statements from: namespace and name.
    by_config_map: HashMap<JobKey, BTreeSet<String>>,
    /// What is left of the writes that tell of rows alone, and when that was.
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
        // Each change of it is a statement or two: nothing is left half done by a panic.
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

    // === from its first pass until it is gone

    /// A whole pass over a job begins: the number of changes that were reported until now.
    pub fn begin_pass(&self, key: &JobKey, uid: &str) -> u64 {
        let now = self.uptime();
        let mut jobs = self.jobs();
        jobs.by_uid.entry(uid.to_owned()).or_default().has_issued = false;
        let job = jobs.by_name.entry(key.clone()).or_insert_with(|| Watched::new(uid, now));
        uid.clone_into(&mut job.uid);
        job.is_urgent = false;
        job.changes
    }

    /// A watch reports a job that is there: where it is new, somebody waits for its first pass.
    pub fn expect_pass(&self, key: &JobKey, uid: &str) {
        let now = self.uptime();
        self.jobs().by_name.entry(key.clone()).or_insert_with(|| Watched { is_urgent: true, ..Watched::new(uid, now) });
    }

    /// A job is gone, with all that was known of it; another of its name may be there already.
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

    /// Forgets all jobs of a namespace, or of all, that aren't on the list of those that are there.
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

    /// A watch reported a change of the job, or of something it owns: the next pass is a whole one.
    pub fn mark_changed(&self, key: JobKey) {
        let now = self.uptime();
        self.watched(&key, |job| {
            job.changes += 1;
            job.moved_at = now;
            job.idle = None;
        });
    }

    /// The same, of a setting: a Service, a Secret and the like.
    pub fn mark_setting_changed(&self, key: JobKey) {
        self.watched(&key, |job| job.setting_changes += 1);
        self.mark_changed(key);
    }

    /// Somebody changed the manifest: its next pass goes before those that nobody waits for.
    pub fn mark_urgent(&self, key: JobKey) {
        self.watched(&key, |job| job.is_urgent = true);
        self.mark_changed(key);
    }

    /// Whether somebody waits for the next pass.
    #[must_use]
    pub fn is_urgent(&self, key: &JobKey) -> bool {
        self.watched(key, |job| job.is_urgent).unwrap_or(false)
    }

    /// The job takes its statements from this ConfigMap, or from none.
    pub fn follow_config_map(&self, key: &JobKey, config_map: Option<&str>) {
        self.jobs().set_config_map(key, config_map);
    }

    /// A ConfigMap changed: the jobs that take their statements from it, and haven't read this version.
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

    // === what was found

    /// Settings with this fingerprint, read after `changes` had been reported, are as they should be: until the next change they needn't be read again.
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

    /// A whole pass, begun when `changes` had been reported, found nothing to do: until the next change no more than this is looked at.
    pub fn set_idle(&self, key: &JobKey, changes: u64, poll: HealthPoll) {
        let interval = self.options.whole_pass_interval;
        let until = self.uptime() + spread(interval, key);
        self.watched(key, |job| {
            if job.changes == changes && !interval.is_zero() {
                job.idle = Some((poll, until));
            }
        });
    }

    /// The job's conditions have its worker's notices of this version.
    pub(crate) fn set_notices_version(&self, key: &JobKey, version: u64) {
        self.watched(key, |job| job.notices_version = version);
    }

    pub(crate) fn notices_version(&self, key: &JobKey) -> Option<u64> {
        self.watched(key, |job| job.notices_version)
    }

    /// What to poll of a job that is idle.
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

    /// A pass did something: the next ones look soon again.
    pub fn mark_moved(&self, key: &JobKey) {
        let now = self.uptime();
        self.watched(key, |job| job.moved_at = now);
    }

    /// For how long nothing has happened to the job.
    #[must_use]
    pub fn rested_for(&self, key: &JobKey) -> Duration {
        let now = self.uptime();
        self.watched(key, |job| now.saturating_sub(job.moved_at)).unwrap_or_default()
    }

    // === rows in the status

    /// The status as it stands at the API server.
    pub fn set_shown(&self, key: &JobKey, shown: Option<Shown>) {
        self.watched(key, |job| job.shown = shown.map(Box::new));
    }

    /// The status whose rows are old enough to be written anew, if there is room for such a write.
    #[must_use]
    pub fn due_progress(&self, key: &JobKey) -> Option<Shown> {
        let now = self.uptime();
        let is_due = self.watched(key, |job| job.shown.is_some() && is_progress_old(job, now))?;
        (is_due && self.may_write_progress(key)).then(|| self.watched(key, |job| job.shown.as_deref().cloned())?).flatten()
    }

    /// Whether the status may be written for its rows alone; that it is, is counted.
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

    /// The status was written, its rows included.
    pub fn mark_progress_written(&self, key: &JobKey) {
        let now = self.uptime();
        self.watched(key, |job| job.progress_at = Some(now));
    }

    // === checks of plans

    /// Whether it is known what became of the last check: it was planned at once.
    pub fn has_remembered_check(&self, uid: &str) -> bool {
        self.recall(uid, |memory| memory.check.is_some())
    }

    /// What became of the check `key`, where that is remembered and still true.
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

    /// Remembers what became of the check `key`.
    pub fn remember_check(&self, uid: &str, key: &str, check: Check) {
        let now = self.uptime();
        self.remember(uid, |memory| {
            memory.check_failures = if matches!(check, Check::Broken(_)) { memory.check_failures.saturating_add(1) } else { 0 };
            memory.check = Some((key.to_owned(), check, now));
        });
    }

    /// Whether a check that went wrong has waited long enough to be made again.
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

    // === how passes went

    /// What the last action failed with, if it did.
    pub fn failure(&self, uid: &str) -> Option<Reason> {
        self.recall(uid, |memory| memory.failure.clone())
    }

    /// Remembers how the last actions went.
    pub fn remember_failure(&self, uid: &str, failure: Option<Reason>) {
        self.remember(uid, |memory| memory.failure = failure);
    }

    /// What was refused and holds nothing else up.
    pub fn warnings(&self, uid: &str) -> Vec<Reason> {
        self.recall(uid, |memory| memory.warnings.values().map(|(trouble, _)| trouble.clone()).collect())
    }

    /// Whether something was refused a short while ago: it needn't be tried again just now.
    pub fn is_refused(&self, uid: &str, about: &str) -> bool {
        let now = self.uptime();
        self.recall(uid, |memory| {
            let refused_at = memory.warnings.get(about).and_then(|(_, at)| *at);
            refused_at.is_some_and(|at| now.saturating_sub(at) < WARNING_LIFE)
        })
    }

    /// What was refused is tried again at once: the manifest has changed.
    pub fn try_again(&self, uid: &str) {
        self.remember(uid, |memory| memory.warnings.values_mut().for_each(|(_, at)| *at = None));
    }

    /// Remembers how something went that holds nothing else up.
    pub fn remember_warning(&self, uid: &str, about: &str, trouble: Option<Reason>) {
        let now = self.uptime();
        self.remember(uid, |memory| match trouble {
            Some(trouble) => memory.warnings.insert(about.to_owned(), (trouble, Some(now))),
            None => memory.warnings.remove(about),
        });
    }

    /// Whether the namespace was said to be going away.
    pub fn namespace_is_terminating(&self, uid: &str) -> bool {
        self.recall(uid, |memory| memory.namespace_is_terminating)
    }

    /// Remembers that it is.
    pub fn remember_terminating(&self, uid: &str) {
        self.remember(uid, |memory| memory.namespace_is_terminating = true);
    }

    /// Whether the fields of a setting that are ours are those of the last look; the first look takes them as they are.
    pub fn are_fields_as_before(&self, uid: &str, setting: &str, fields: u64) -> bool {
        self.remember(uid, |memory| *memory.fields.entry(setting.to_owned()).or_insert(fields) == fields)
    }

    /// Remembers which fields of a setting are ours after it was written.
    pub fn remember_fields(&self, uid: &str, setting: &str, fields: u64) {
        self.remember(uid, |memory| memory.fields.insert(setting.to_owned(), fields));
    }

    /// Counts a failed pass, and says how many there were in a row.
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

    /// A pass went well.
    pub fn clear_errors(&self, uid: &str) {
        self.remember(uid, |memory| memory.errors = 0);
    }

    /// Certificates of a job that are due, once a pass: what was read of the Secrets is old after the first time.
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

/// Between three quarters of an interval and all of it, by the job's name: jobs that were started together aren't looked at together for ever.
fn spread(interval: Duration, key: &JobKey) -> Duration {
    let hash = key.1.bytes().chain(key.0.bytes()).fold(0_u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    interval.mul_f64(0.75 + f64::from(hash % 1000) / 4000.0)
}
