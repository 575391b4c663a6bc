//! Notices that a sink has updated rows which the job's volume has no record of.
//!
//! A backup of the volume, a savepoint and an earlier revision's checkpoint don't know which keys were written later, and a replay
//! doesn't rewrite a key whose changes cancel out. So each write gets a stamp, which the target stores no later than the rows. The
//! volume accounts for it first, by an undo log or by the checkpoint that is published. A start compares the two.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::error::{Code, Diagnostic, Result};

/// Ends the first part of a rewound job's ID, which is the ID of the job that it descends from.
const LINEAGE_END: char = '_';

/// Orders the writes of one worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct WriteStamp {
    /// The job's time at the end of the write's epoch, µs since 1970.
    pub time_us: i64,
    /// The checkpoint that the write follows. An epoch that ends early has the time of the one before it.
    pub version: u64,
    /// Counts the worker's writes.
    pub sequence: u64,
    /// The worker's ordinal.
    pub worker: usize,
}

impl WriteStamp {
    /// Parses the text of [`fmt::Display`].
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let [time_us, version, sequence, worker] = text.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        Some(Self {
            time_us: time_us.parse().ok()?,
            version: version.parse().ok()?,
            sequence: sequence.parse().ok()?,
            worker: worker.parse().ok()?,
        })
    }
}

impl fmt::Display for WriteStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", self.time_us, self.version, self.sequence, self.worker)
    }
}

/// The writes that one worker's volume accounts for.
#[derive(Debug)]
pub struct WriteHistory {
    /// The job's lineage.
    job: String,
    /// The IDs of other revisions and of a replaced job, each with the time of its newest checkpoint if that is known.
    others: Vec<(String, Option<i64>)>,
    /// The folder of a revision whose ID cannot be read.
    unknown: Option<PathBuf>,
    is_rewound: bool,
    worker: usize,
    workers: usize,
    /// The time and version of the checkpoint that the run resumes from.
    checkpoint: Option<(i64, u64)>,
    /// The last stamp in each undo log that the run found.
    logged: Vec<WriteStamp>,
    latest: Mutex<Option<WriteStamp>>,
    /// The time of the checkpoint whose output is being published.
    publishing_us: AtomicI64,
}

impl WriteHistory {
    /// The history of `worker` of `workers`. `job` is [`RunCheckpoints::job`](crate::connect::RunCheckpoints::job).
    #[must_use]
    pub fn new(job: &str, (worker, workers): (usize, usize), checkpoint: Option<(i64, u64)>, logged: Vec<WriteStamp>) -> Self {
        let latest = Mutex::new(logged.iter().copied().filter(|stamp| stamp.worker == worker).max());
        let job = lineage(job).to_owned();
        let publishing_us = AtomicI64::new(checkpoint.map_or(0, |(time_us, _)| time_us));

        Self {
            job,
            others: Vec::new(),
            unknown: None,
            is_rewound: false,
            worker,
            workers,
            checkpoint,
            logged,
            latest,
            publishing_us,
        }
    }

    /// The ID for a job that is rewound or forked from `job`. Both store their stamps under one name, so each sees the other's.
    #[must_use]
    pub fn descendant_id(job: &str, unique: &str) -> String {
        format!("{}{LINEAGE_END}{unique}", lineage(job))
    }

    /// Sets the other jobs that have used the volume, each with the time of its newest checkpoint if that is known, and whether
    /// this run rewinds or forks a savepoint.
    #[must_use]
    pub fn beside(self, others: Vec<(String, Option<i64>)>, is_rewound: bool) -> Self {
        Self { others, is_rewound, ..self }
    }

    /// Sets the folder of a revision whose ID cannot be read. Its stamps can't be found, so the job may be set back.
    #[must_use]
    pub fn beside_unknown(self, folder: Option<PathBuf>) -> Self {
        Self { unknown: folder.filter(|_| self.checkpoint.is_some()), ..self }
    }

    /// Accepts whatever the targets hold, as a job without a checkpoint does. The run's first checkpoint is later than those writes.
    #[must_use]
    pub fn allowing_stale_rows(self) -> Self {
        Self { checkpoint: None, is_rewound: false, unknown: None, ..self }
    }

    /// The name under which the target stores this run's stamps.
    #[must_use]
    pub fn job(&self) -> &str {
        &self.job
    }

    /// The names whose stamps a start must [check](Self::check).
    pub fn jobs(&self) -> impl Iterator<Item = &str> {
        let others = self.others.iter().map(|(job, _)| lineage(job));
        others.chain([self.job.as_str()]).collect::<BTreeSet<_>>().into_iter()
    }

    /// Whether the job is known to have gone on after the checkpoint that it resumes from, or may have.
    #[must_use]
    pub fn is_set_back(&self) -> bool {
        self.is_rewound
            || self.unknown.is_some()
            || self.others.iter().any(|(_, time_us)| time_us.is_some_and(|time_us| !self.has(time_us, 0)))
    }

    /// A stamp before all writes, by which a target shows that it has kept a record.
    #[must_use]
    pub fn origin(&self) -> WriteStamp {
        WriteStamp { time_us: 0, version: 0, sequence: 0, worker: self.worker }
    }

    /// The output of the checkpoint with this time is published next.
    pub fn begin_publishing(&self, time_us: i64) {
        self.publishing_us.store(time_us, Ordering::Release);
    }

    /// The stamp that an exactly-once sink commits with the updates of checkpoint `version`.
    #[must_use]
    pub fn published(&self, version: u64) -> WriteStamp {
        WriteStamp { time_us: self.publishing_us.load(Ordering::Acquire), version: version.saturating_sub(1), ..self.origin() }
    }

    /// The stamp for the unpublished updates of the revision `job`. Fails if they are later than this run's checkpoint.
    pub fn left_by(&self, job: &str, target: &str) -> Result<WriteStamp> {
        let time_us = self.others.iter().filter(|(other, _)| other == job).find_map(|(_, time_us)| *time_us).unwrap_or(0);
        if self.has(time_us, 0) {
            return Ok(WriteStamp { time_us, ..self.origin() });
        }
        Err(outdated(&format!("a later revision of the job has unpublished rows for {target}")))
    }

    /// The stamp that a target must store with, or before, any rows that its writers have been given so far.
    #[must_use]
    pub fn latest(&self) -> Option<WriteStamp> {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The stamp for a write. Calls must not overlap until it is [recorded](Self::record).
    #[must_use]
    pub fn next(&self, time_us: i64, version: u64) -> WriteStamp {
        // The job's clock may have been reset to before its checkpoint.
        let time_us = self.checkpoint.map_or(time_us, |(found_us, _)| found_us.max(time_us));
        let first = WriteStamp { time_us, version, sequence: 0, worker: self.worker };
        self.latest().map_or(first, |last| WriteStamp { sequence: last.sequence + 1, ..first.max(last) })
    }

    /// The volume has stored `stamp`.
    pub fn record(&self, stamp: WriteStamp) {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = Some(stamp);
    }

    /// Fails if `target` has a stamp of `job` that this worker is responsible for, and that its volume doesn't account for.
    pub fn check(&self, job: &str, found: WriteStamp, target: &str) -> Result<()> {
        self.check_unknown(target)?;
        let is_own = found.worker == self.worker || self.worker == 0 && found.worker >= self.workers;
        let is_logged = job == self.job && self.logged.iter().any(|logged| logged.worker == found.worker && *logged >= found);
        if !is_own || is_logged || self.has(found.time_us, found.version) {
            return Ok(());
        }
        Err(outdated(&format!("{target} has rows that the job wrote after the checkpoint or savepoint that it starts from")))
    }

    /// Call it for a target that has no stamp of any of [`Self::jobs`], and may have rows. Fails if the job [is set
    /// back](Self::is_set_back).
    pub fn check_unstamped(&self, target: &str) -> Result<()> {
        self.check_unknown(target)?;
        if !self.is_set_back() {
            return Ok(());
        }
        Err(outdated(&format!("the job goes back to an earlier state, and {target} has no record of its last write")))
    }

    /// The latest time that the volume knows the job to have run at, µs since 1970; `None` if the job starts anew.
    #[must_use]
    pub fn last_active_us(&self) -> Option<i64> {
        self.checkpoint.map(|(time_us, _)| self.logged.iter().map(|stamp| stamp.time_us).fold(time_us, i64::max))
    }

    /// The error for a target that has lost its stamps, and has rows from after [`Self::last_active_us`].
    #[must_use]
    pub fn later_rows(target: &str) -> Diagnostic {
        outdated(&format!(
            "{target} has rows that are newer than the job's checkpoint, and no longer has a record of who wrote them"
        ))
    }

    fn check_unknown(&self, target: &str) -> Result<()> {
        let Some(folder) = &self.unknown else { return Ok(()) };
        let message = format!(
            "cannot tell whether the revision in {} has updated {target} since this job's checkpoint: its ID cannot be read",
            folder.display()
        );
        Err(Diagnostic::new(Code::SinkFenced, message).hint(
            "restore that folder from a backup; or, if its revision has not run since this one last ran, move it elsewhere",
        ))
    }

    /// Whether the checkpoint has a write of this time and version. A job without one starts anew, whatever was written.
    fn has(&self, time_us: i64, version: u64) -> bool {
        self.checkpoint.is_none_or(|checkpoint| (time_us, version) < checkpoint)
    }
}

fn lineage(job: &str) -> &str {
    job.split_once(LINEAGE_END).map_or(job, |(first, _)| first)
}

fn outdated(cause: &str) -> Diagnostic {
    Diagnostic::new(Code::SinkFenced, format!("{cause}; resuming could leave wrong rows for keys that have changed since")).hint(
        "resume from the job's newest checkpoint, with the revision that wrote it, or write to a new target; to accept such rows, set \
         'sink.fencing' = 'false' until the job has taken a checkpoint, or for a snapshot set spec.restoreFrom.allowStaleRows",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writes_in_the_checkpoint_or_the_undo_log_are_accounted_for() {
        let stamp = |time_us, version, sequence, worker| WriteStamp { time_us, version, sequence, worker };
        let history = WriteHistory::new("job", (0, 2), Some((100, 5)), vec![stamp(120, 5, 7, 0)]);
        for (job, found, is_known) in [
            ("job", stamp(120, 5, 7, 0), true),
            ("job", stamp(120, 5, 8, 0), false),
            ("job", stamp(130, 5, 0, 1), true),
            ("job", stamp(110, 5, 0, 2), false),
            ("old", stamp(100, 4, 9, 0), true),
            ("old", stamp(100, 5, 1, 0), false),
        ] {
            assert_eq!(history.check(job, found, "t").is_ok(), is_known, "{job} {found}");
            assert_eq!(WriteStamp::parse(&found.to_string()), Some(found));
        }

        assert_eq!(history.next(90, 6), stamp(120, 5, 8, 0), "stamps grow although the clock was set back");
    }

    #[test]
    fn published_output_is_accounted_for_by_its_checkpoint_but_by_no_earlier_one() {
        let resumed = |job: &str, checkpoint| WriteHistory::new(job, (0, 1), Some(checkpoint), Vec::new());
        let running = resumed(&WriteHistory::descendant_id(&WriteHistory::descendant_id("a", "b"), "c"), (100, 5));
        running.begin_publishing(200);
        assert_eq!(running.job(), "a");
        for (checkpoint, is_known) in [((100, 5), false), ((200, 6), false), ((200, 7), true), ((300, 8), true)] {
            assert_eq!(resumed("a", checkpoint).check("a", running.published(7), "t").is_ok(), is_known, "{checkpoint:?}");
        }
    }

    #[test]
    fn a_revision_without_a_readable_id_stops_a_resume_but_not_a_first_start() {
        for checkpoint in [None, Some((100, 5))] {
            let history = WriteHistory::new("a", (0, 1), checkpoint, Vec::new()).beside_unknown(Some("/old".into()));
            assert_eq!(history.is_set_back(), checkpoint.is_some());
            for checked in [history.check("a", history.origin(), "t"), history.check_unstamped("t")] {
                assert_eq!(checked.err().map(|error| error.message.contains("/old")), checkpoint.map(|_| true));
            }
        }
    }

    #[test]
    fn only_a_later_revision_sets_the_job_back() {
        for (time_us, is_later) in [(None, false), (Some(90), false), (Some(110), true)] {
            let history = WriteHistory::new("a", (0, 1), Some((100, 5)), Vec::new()).beside(vec![("b".into(), time_us)], false);
            assert_eq!(Vec::from_iter(history.jobs()), ["a", "b"]);
            assert_eq!([history.left_by("b", "t").is_err(), history.check_unstamped("t").is_err()], [is_later; 2]);
        }
    }
}
