//! Rows that a keyed target has before a job's first write. A snapshot has only the rows that exist, so it can't remove those that
//! were deleted since an earlier job. But the target may also have the rows of other jobs. It keeps a [`SoleWriter`] to tell.

use std::collections::BTreeSet;
use std::sync::Mutex;

use tiderace_base::sync::lock;
use twox_hash::XxHash3_64;

use crate::connect::JobRun;

/// The one job that has written a target since that was empty. Both numbers fit a signed integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SoleWriter {
    /// See [`JobRun::with_query_hash`].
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
    #[must_use]
    pub fn review(self, run: &JobRun) -> Option<SoleWriter> {
        let Self { sink, target, is_filled, writer } = self;
        let history = run.write_history().filter(|_| run.has_updates());
        let own =
            history.zip(run.query_hash()).map(|(history, query)| SoleWriter { query: query >> 1, job: hash_of(history.job()) });
        let is_first_start = run.checkpoints.as_ref().is_none_or(|checkpoints| checkpoints.version == 0);
        let is_own = history.zip(writer).is_some_and(|(history, writer)| history.jobs().any(|job| hash_of(job) == writer.job));
        let is_successor = is_first_start && own.zip(writer).is_some_and(|(own, writer)| own.query == writer.query);

        if is_filled && is_successor {
            tracing::warn!(sink, "{target} has the rows of an earlier job with the same query and sources; they are replaced");
            lock(&run.earlier_rows().replaced).insert(sink.to_owned());
        } else if is_filled {
            tracing::warn!(
                sink,
                hint = "if they are from an earlier copy of the same database table, and nothing else writes to the job's targets, \
                        start it with --set resync=1 to replace them",
                "{target} already has rows; keys that this job does not write stay in it"
            );
            lock(&run.earlier_rows().kept).extend(run.has_updates().then(|| target.to_owned()));
        }

        let is_alone = !is_filled && (is_own || is_first_start && writer.is_none());
        let new = match (run.is_resync() || is_successor || is_alone, own) {
            (true, Some(own)) => Some(own),
            (true, None) if is_own => writer,
            _ => writer.map(|_| SoleWriter::NONE),
        };
        new.filter(|_| new != writer)
    }
}
