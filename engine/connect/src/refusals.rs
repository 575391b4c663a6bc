//! The rule for rows that a target refuses after they have left the job: a refused unit is halved until single rows remain, and
//! those follow the `on_error` of the sink's own table. A sink only tells a refusal from an outage.
//!
//! The job's `on_error` doesn't apply. It is set for bad input, and would let a wrong table swallow all output.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use tiderace_base::error::record::{ended_by, without_values};
use tiderace_base::sync::lock;

use crate::connect::table_options::ON_ERROR;
use crate::connect::{JobRun, Options, Rejected, SinkCapabilities, refused_files};
use crate::error::{Code, Diagnostic, RefusedRecord, Result};

/// Ends the hint of an error for a refused row.
pub const HINT: &str = "to go on without such rows, set 'on_error' = 'dead_letter(<table>)' or 'skip' on the sink's table";

/// The most dead letters of one unit. More point to a fault of the target rather than of the rows.
const LETTER_BYTES_MAX: usize = 256 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    #[default]
    Fail,
    Skip,
    DeadLetter,
}

impl Policy {
    /// The planner has checked the option's text.
    #[must_use]
    pub fn of(options: &Options) -> Self {
        match options.text(ON_ERROR).map(|text| text.trim().to_ascii_lowercase()) {
            Some(text) if text == "skip" => Self::Skip,
            Some(text) if text.starts_with("dead_letter") => Self::DeadLetter,
            _ => Self::Fail,
        }
    }

    /// Whether the job goes on without a refused row.
    #[must_use]
    pub fn is_lenient(self) -> bool {
        self != Self::Fail
    }

    #[must_use]
    pub fn keeps_rows(self) -> bool {
        self == Self::DeadLetter
    }
}

/// Sends the rows `0..count`, and halves what is refused. `send` returns the reason of a refusal, and must then have changed nothing.
/// Yields the rows that are refused by themselves, in order, and sends nothing further than it is asked for.
pub fn sift<R, E>(
    count: usize,
    mut send: impl FnMut(Range<usize>) -> Result<Option<R>, E>,
) -> impl Iterator<Item = Result<(usize, R), E>> {
    let mut unsent = Vec::from_iter((count > 0).then_some(0..count));

    std::iter::from_fn(move || {
        loop {
            let rows = unsent.pop()?;
            match send(rows.clone()) {
                Ok(None) => {}
                Ok(Some(reason)) if rows.len() == 1 => return Some(Ok((rows.start, reason))),
                Ok(Some(_)) => {
                    let middle = rows.start.midpoint(rows.end);
                    unsent.push(middle..rows.end);
                    unsent.push(rows.start..middle);
                }
                Err(fault) => {
                    unsent.clear();
                    return Some(Err(fault));
                }
            }
        }
    })
}

/// The rows that a target has refused in one unit, such as a transaction.
#[derive(Clone, Debug, Default)]
pub struct Refused {
    policy: Policy,
    count: u64,
    /// Only the first, unless the policy keeps rows.
    rows: Vec<Rejected>,
    bytes: usize,
}

impl Refused {
    #[must_use]
    pub fn new(policy: Policy) -> Self {
        Self { policy, ..Self::default() }
    }

    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn add(&mut self, mut row: Rejected) -> Result<()> {
        self.count += 1;
        if !self.policy.keeps_rows() && !self.rows.is_empty() {
            return Ok(());
        }

        row.raw.truncate(row.raw.floor_char_boundary(Rejected::RAW_BYTES_MAX));
        self.bytes += row.raw.len() + row.message.len() + row.origin.len();
        if self.bytes > LETTER_BYTES_MAX {
            let why = without_values(row.code, &row.message);
            let message = format!("{} has refused more than {} rows of one commit; the last: {why}", row.origin, self.count);
            return Err(Diagnostic::new(Code::SinkUnavailable, message).hint("correct the target, and resume the job"));
        }
        self.rows.push(row);
        Ok(())
    }

    pub fn append(&mut self, other: Self) -> Result<()> {
        self.count += other.count - other.rows.len() as u64;
        other.rows.into_iter().try_for_each(|row| self.add(row))
    }

    /// Forgets all but the first `count` rows, whose successors were rolled back.
    pub fn truncate(&mut self, count: u64) {
        self.count = count;
        self.rows.truncate(count as usize);
    }

    /// The dead letters of a writer that sends rows itself, for [`take_rejected`](crate::connect::SinkWriter::take_rejected). Such a
    /// writer must send all rows of a `write` before it returns, if the policy [keeps rows](Policy::keeps_rows).
    #[must_use]
    pub fn into_letters(self) -> Vec<Rejected> {
        if self.policy.keeps_rows() { self.rows } else { Vec::new() }
    }
}

/// A sink table's policy, and its count of refused rows.
#[derive(Debug, Default)]
pub struct Refusals {
    pub policy: Policy,
    count: AtomicU64,
    run: Mutex<Option<JobRun>>,
}

impl Refusals {
    #[must_use]
    pub fn new(policy: Policy) -> Self {
        Self { policy, ..Self::default() }
    }

    pub fn declare(&self, capabilities: &mut SinkCapabilities<'_>) {
        capabilities.rejects_rows |= self.policy.keeps_rows();
        capabilities.stores_refused_rows = self.policy.keeps_rows();
    }

    pub fn begin(&self, run: &JobRun) {
        *lock(&self.run) = Some(run.without_sinks());
    }

    /// Call it before failing on a row, with `words` of the error. The error itself goes to logs, so only a terminal shows the row.
    pub fn note_cause(&self, words: &str, row: Rejected) {
        if let Some(run) = &*lock(&self.run) {
            run.note_cause(RefusedRecord::of_output(words, row));
            run.refuse_table(words);
        }
    }

    /// See [`JobRun::refuse_table`].
    pub fn refuse_table(&self, words: &str) {
        if let Some(run) = &*lock(&self.run) {
            run.refuse_table(words);
        }
    }

    /// Makes the dead letters of a unit durable. Call it before the unit can count as sent. `unit` must be the same when a commit is
    /// repeated, whose letters then replace these.
    pub fn store(&self, unit: &str, refused: &Refused) -> Result<()> {
        if !self.policy.keeps_rows() {
            return Ok(());
        }

        let run = lock(&self.run).clone().filter(JobRun::takes_refused_rows);
        let Some((run, checkpoints)) = run.as_ref().and_then(|run| Some((run, run.checkpoints.as_ref()?))) else {
            let hint =
                "correct the target: this commit can't produce dead letters, as it is outside a run or has dead letters itself";
            return refused.rows.first().map_or(Ok(()), |row| Err(ended_by(row).hint(hint)));
        };

        let has_changed = refused_files::write(&checkpoints.folder, unit, &refused.rows)?;
        if has_changed { run.persist_files() } else { Ok(()) }
    }

    /// Counts the refused rows of a unit that was sent, and logs the table's first.
    pub fn note(&self, refused: &Refused) {
        let Some(first) = refused.rows.first() else { return };
        if self.count.fetch_add(refused.count, Ordering::Relaxed) == 0 {
            let message = without_values(first.code, &first.message);
            let fate = if self.policy.keeps_rows() {
                "such rows go to the dead-letter table"
            } else {
                "the job goes on without such rows"
            };
            tracing::warn!(code = %first.code, "{message}; {fate}, and later ones are not logged");
        }
    }

    /// The dropped rows, for [`ConnectorStatus::counts`](crate::connect::ConnectorStatus::counts). The job counts dead letters.
    #[must_use]
    pub fn count(&self) -> (&'static str, u64) {
        ("refused", if self.policy.keeps_rows() { 0 } else { self.count.load(Ordering::Relaxed) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halving_finds_exactly_the_refused_rows_and_sends_the_others_once_in_order() {
        for count in 1..=7 {
            for bad in 0..1_u32 << count {
                let is_bad = |row: &usize| bad >> row & 1 == 1;
                let mut accepted = Vec::new();
                let refused = sift::<_, ()>(count, |rows| {
                    let reason = rows.clone().find(is_bad);
                    accepted.extend(rows.filter(|_| reason.is_none()));
                    Ok(reason)
                });
                let refused = Result::from_iter(refused);

                assert_eq!(refused, Ok(Vec::from_iter((0..count).filter(is_bad).map(|row| (row, row)))));
                assert_eq!(accepted, Vec::from_iter((0..count).filter(|row| !is_bad(row))));
            }
        }
    }

    #[test]
    fn an_outage_ends_the_halving() {
        let outcome = sift(8, |rows| if rows.len() > 2 { Ok(Some("refused")) } else { Err("down") });
        assert_eq!(Vec::from_iter(outcome), [Err("down")]);
    }
}
