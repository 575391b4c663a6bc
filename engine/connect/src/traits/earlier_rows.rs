//! Rows that a keyed target has before a job's first write. A snapshot has only the rows that exist, so it can't remove those that
//! were deleted since an earlier job. But the target may also have the rows of other jobs. It keeps a [`SoleWriter`] to tell.

use std::collections::BTreeSet;
use std::sync::Mutex;

use tiderace_base::sync::lock;
use twox_hash::XxHash3_64;

use crate::connect::JobRun;
use crate::error::Result;

/// The one job that is known to write a target. Both numbers fit a signed integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SoleWriter {
    /// See [`JobRun::with_query_hash`]. 0 unless the job has filled the target from empty.
    query: u64,
    job: u64,
}

impl SoleWriter {
    /// The record of a target that several jobs have written. A job stores it if another has changed the record meanwhile.
    pub const NONE: Self = Self { query: 0, job: 0 };

    /// Reads what [`Self::numbers`] has returned.
    #[must_use]
    pub fn from_numbers([query, job]: [u64; 2]) -> Self {
        Self { query, job }
    }

    /// What a target stores.
    #[must_use]
    pub fn numbers(self) -> [u64; 2] {
        [self.query, self.job]
    }
}

/// Whose rows a target has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// It has none, or only this job has written it.
    ThisJob,
    /// Another job has written it.
    Shared,
    /// It has rows, but no record.
    Unknown,
}

impl Owner {
    /// Asks the target of `sink`, and warns if an edit must leave its rows alone.
    pub fn ask(target: &dyn OwnedTarget, sink: &str, job: &str) -> Self {
        let owner = target.owner(job).unwrap_or_else(|error| {
            tracing::warn!(sink, "cannot tell whether other jobs write to the target ({}: {})", error.code, error.code.title());
            Self::Unknown
        });
        if owner == Self::Shared {
            tracing::warn!(sink, "another job has written to the target, so only a resync replaces its earlier rows");
        }
        owner
    }

    /// The owner, as `job` sees it.
    #[must_use]
    pub fn of(has_rows: bool, writer: Option<SoleWriter>, job: &str) -> Self {
        match writer {
            _ if !has_rows => Self::ThisJob,
            Some(writer) if writer.job == hash_of(job) => Self::ThisJob,
            Some(_) => Self::Shared,
            None => Self::Unknown,
        }
    }
}

/// A sink whose target keeps a [`SoleWriter`].
pub trait OwnedTarget {
    /// Asks the target once, before a run of `job`. Changes nothing.
    fn owner(&self, job: &str) -> Result<Owner>;
}

fn hash_of(job: &str) -> u64 {
    XxHash3_64::oneshot(job.as_bytes()) >> 1
}

/// What the sinks of a run have found in their targets. They begin before the sources do.
#[derive(Debug, Default)]
pub struct EarlierRows {
    kept: Mutex<BTreeSet<String>>,
    replaced: Mutex<BTreeSet<String>>,
}

impl EarlierRows {
    /// The targets that keep them, although the job updates its rows.
    #[must_use]
    pub fn kept(&self) -> Vec<String> {
        lock(&self.kept).iter().cloned().collect()
    }

    /// The sinks whose first commit must replace them.
    #[must_use]
    pub fn replaced(&self) -> BTreeSet<String> {
        lock(&self.replaced).clone()
    }
}

/// What a sink finds when it begins.
#[derive(Clone, Copy, Debug)]
pub struct FoundTarget<'a> {
    /// The sink's name in the job.
    pub sink: &'a str,
    /// For messages.
    pub target: &'a str,
    /// Whether it has rows, although this job has written none and isn't resynchronizing it.
    pub is_filled: bool,
    /// Its record.
    pub writer: Option<SoleWriter>,
}

impl FoundTarget<'_> {
    /// Decides what becomes of the earlier rows. Returns the record to store, if that has changed. Only for worker 0.
    pub fn review(self, run: &JobRun) -> Option<SoleWriter> {
        let Self { is_filled, writer, .. } = self;
        let history = run.write_history();
        let query = run.query_hash().filter(|_| run.has_updates()).map(|hash| hash >> 1);
        let is_first_start = run.checkpoints.as_ref().is_none_or(|checkpoints| checkpoints.version == 0);
        let is_own = |writer: SoleWriter| history.is_some_and(|history| history.jobs().any(|job| hash_of(job) == writer.job));
        let is_successor = is_first_start && writer.is_some_and(|writer| Some(writer.query) == query);

        if is_filled {
            self.report_rows(run, is_successor);
        }

        let of_job =
            |query: Option<u64>| history.map(|history| SoleWriter { query: query.unwrap_or(0), job: hash_of(history.job()) });
        let new = match writer {
            _ if run.is_resync() || is_successor => of_job(query),
            None => of_job(query.filter(|_| is_first_start && !is_filled)),
            Some(old) if is_own(old) => of_job(query.or(Some(old.query)).filter(|_| old.query != 0 && !is_filled)),
            Some(_) => None,
        };
        new.or(writer.map(|_| SoleWriter::NONE)).filter(|new| Some(*new) != writer)
    }

    fn report_rows(self, run: &JobRun, replaces_them: bool) {
        let Self { sink, target, .. } = self;
        if replaces_them {
            tracing::warn!(sink, "{target} has the rows of an earlier job with the same query and sources; they are replaced");
            lock(&run.earlier_rows().replaced).insert(sink.to_owned());
            return;
        }

        tracing::warn!(
            sink,
            hint = "if they are from an earlier copy of the same database table, and nothing else writes to the job's targets, \
                    start it with --set resync=1 to replace them",
            "{target} already has rows; keys that this job does not write stay in it"
        );
        lock(&run.earlier_rows().kept).extend(run.has_updates().then(|| target.to_owned()));
    }
}
