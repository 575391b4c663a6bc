//! The rule by which every sink publishes a checkpoint once. A sink reads and locks its record in the target, asks [`decide`], and
//! writes the record with the rows.

use std::fmt::Display;

use crate::connect::JobRun;
use crate::error::{Code, Diagnostic};

/// What a sink has recorded in its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// The target has all rows up to this checkpoint.
    pub complete: u64,
    /// The last checkpoint of which it has any rows.
    pub begun: u64,
    /// Who has written it, if the sink can tell that this was neither its run nor one that it replaces.
    pub rival: Option<Rival>,
}

impl Record {
    /// The record of a target that takes a checkpoint's rows all at once.
    #[must_use]
    pub fn at(checkpoint: u64) -> Self {
        Self { complete: checkpoint, begun: checkpoint, rival: None }
    }
}

/// Another writer of a sink's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rival {
    /// A process that has claimed the record after this one.
    Process,
    /// A later run of the job's workers, with its number.
    Run(u64),
    /// A copy of the job, which has other rows under the same checkpoint numbers.
    Copy,
}

/// What a run knows of its own output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History {
    /// The last checkpoint whose rows can't be sent again.
    pub sent: u64,
    /// The last checkpoint that the job may have begun to send.
    pub newest: u64,
    /// Decides which record the target must have.
    pub stage: Stage,
}

/// How a run stands to the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// There is a record if any rows were sent.
    Unclaimed,
    /// The run has stored a record.
    Claimed,
    /// See [`JobRun::is_new_target`]: there may be no record.
    NewTarget,
    /// See [`JobRun::is_resync`]: the record may be missing or behind.
    Resync,
}

impl Stage {
    /// The stage of a run that is about to claim the record.
    #[must_use]
    pub fn at_start(run: &JobRun) -> Self {
        if run.is_resync() {
            Self::Resync
        } else if run.is_new_target() {
            Self::NewTarget
        } else {
            Self::Unclaimed
        }
    }
}

/// What a sink does with a checkpoint's rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The target lacks some or all of them.
    Apply,
    /// The target has them, or has no claim to them.
    Skip,
}

/// Why a sink must not write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The target is ahead of the job, whose rows would repeat or be skipped.
    OldCopy {
        /// The checkpoint of which the target has rows.
        found: u64,
        /// See [`History::newest`].
        newest: u64,
    },
    /// The process has been replaced, by the run with this number if that is known.
    TakenOver(Option<u64>),
    /// The target is behind the job, which no longer has the rows in between.
    LostCommit {
        /// The target's last complete checkpoint; `None` without a record.
        found: Option<u64>,
        /// See [`History::sent`].
        sent: u64,
    },
}

/// Decides on the rows of checkpoint `version`. A start asks for the checkpoint that it resumes from.
pub fn decide(record: Option<Record>, history: History, version: u64) -> Result<Verdict, Refusal> {
    let History { sent, newest, stage } = history;
    if let Some(Record { begun, rival, .. }) = record {
        match rival {
            Some(Rival::Process) => return Err(Refusal::TakenOver(None)),
            Some(Rival::Run(run)) => return Err(Refusal::TakenOver(Some(run))),
            None if begun <= newest => {}
            None | Some(Rival::Copy) => return Err(Refusal::OldCopy { found: begun, newest }),
        }
    }

    let found = record.map(|record| record.complete);
    let is_intact = match (found, stage) {
        (_, Stage::Resync) | (None, Stage::NewTarget) => true,
        (None, Stage::Unclaimed) => sent == 0,
        (None, Stage::Claimed) => false,
        (Some(complete), _) => complete >= sent,
    };
    if !is_intact {
        return Err(Refusal::LostCommit { found, sent });
    }

    let published = found.unwrap_or(0).max(sent);
    Ok(if published < version { Verdict::Apply } else { Verdict::Skip })
}

impl Refusal {
    /// The error for the record that is kept in `place`. A sink whose target fences by itself has the code TR-3203, others TR-3274.
    #[must_use]
    pub fn diagnose(self, code: Code, place: impl Display) -> Diagnostic {
        const RUN_ONCE: &str = "run one instance of the job, from its newest checkpoint";
        const REFILL: &str = "check that this is the job's target; or fill it again with `tiderace resync`";

        let (message, hint) = match self {
            Self::OldCopy { found, newest } => {
                let cause = "its checkpoint directory is an old copy, or a second process is running";
                (format!("{place} has rows of checkpoint {found}, but the job is at checkpoint {newest}: {cause}"), RUN_ONCE)
            }
            Self::TakenOver(None) => (format!("another process has taken over {place}"), RUN_ONCE),
            Self::TakenOver(Some(run)) => (format!("run {run} has taken over {place}"), RUN_ONCE),
            Self::LostCommit { found: Some(found), sent } => {
                let cause = "the target has lost rows, as when it is restored to an earlier state";
                (format!("{place} ends at checkpoint {found}, but {sent} was committed: {cause}"), REFILL)
            }
            Self::LostCommit { found: None, .. } => {
                let cause = "the target has lost rows, as when it is emptied or restored, or is a different database";
                (format!("the job's commits are missing from {place}: {cause}"), REFILL)
            }
        };
        Diagnostic::new(code, message).hint(hint)
    }
}

#[cfg(test)]
mod tests {
    use super::Stage::{Claimed, NewTarget, Resync, Unclaimed};
    use super::Verdict::{Apply, Skip};
    use super::*;

    #[test]
    fn each_record_has_its_verdict() {
        let at = |checkpoint| Some(Record::at(checkpoint));
        let half = |complete, begun| Some(Record { complete, begun, rival: None });
        let of = |rival| Some(Record { rival: Some(rival), ..Record::at(6) });
        let old_copy = |found| Err(Refusal::OldCopy { found, newest: 7 });
        let lost = |found, sent| Err(Refusal::LostCommit { found, sent });

        // The job commits checkpoint 6, and may have begun 7.
        let cases = [
            ("the first commit", None, 0, Unclaimed, Ok(Apply)),
            ("the next commit", at(5), 5, Claimed, Ok(Apply)),
            ("an answer that was lost", at(6), 5, Claimed, Ok(Skip)),
            ("a start repeats two commits", at(7), 5, Claimed, Ok(Skip)),
            ("an interrupted commit", half(5, 6), 5, Claimed, Ok(Apply)),
            ("an old copy", at(8), 5, Unclaimed, old_copy(8)),
            ("an old copy, by a few rows", half(7, 8), 5, Unclaimed, old_copy(8)),
            ("an old copy with the same numbers", of(Rival::Copy), 5, Claimed, old_copy(6)),
            ("an old copy on a new volume", at(8), 0, NewTarget, old_copy(8)),
            ("an old copy that resynchronizes", at(8), 5, Resync, old_copy(8)),
            ("a zombie", of(Rival::Process), 5, Claimed, Err(Refusal::TakenOver(None))),
            ("a late start", of(Rival::Run(3)), 5, Resync, Err(Refusal::TakenOver(Some(3)))),
            ("a lost commit", at(4), 5, Unclaimed, lost(Some(4), 5)),
            ("half of a lost commit", half(4, 5), 5, Claimed, lost(Some(4), 5)),
            ("a lost record", None, 5, Unclaimed, lost(None, 5)),
            ("a lost claim", None, 0, Claimed, lost(None, 0)),
            ("a new target", None, 5, NewTarget, Ok(Apply)),
            ("a new target, after the rows went to the old one", None, 6, NewTarget, Ok(Skip)),
            ("a new target that has lost a commit", at(4), 5, NewTarget, lost(Some(4), 5)),
            ("a resync after a lost commit", at(4), 5, Resync, Ok(Apply)),
            ("a resync after a lost record", None, 5, Resync, Ok(Apply)),
        ];
        for (case, record, sent, stage, expected) in cases {
            assert_eq!(decide(record, History { sent, newest: 7, stage }, 6), expected, "{case}");
        }
    }
}
