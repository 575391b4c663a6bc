//! The rule by which a start chooses its state, in a pod, in `tiderace run` and in a program. It does no I/O.
//!
//! A savepoint that was asked for comes first. Otherwise the policy says what to try:
//!
//! | policy | tries, in this order |
//! |---|---|
//! | `Keep` | the newest checkpoint |
//! | `AllowDropped` | the newest checkpoint, dropping what doesn't fit; an empty start |
//! | `KeepOrEmpty` | the newest checkpoint; an earlier one of this very job; an empty start |
//! | `Stateless` | a checkpoint of this very job and shape; an empty start |
#![cfg_attr(not(feature = "cluster"), allow(dead_code, reason = "only start orders have the other policies"))]

use tiderace_base::error::{Code, Diagnostic, Diagnostics};

use crate::first_error;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Policy {
    Keep,
    AllowDropped,
    KeepOrEmpty,
    Stateless,
}

/// How the checkpoint directory compares with that of the revision that ran last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Move {
    /// It is the same, or nothing is known.
    None,
    /// That revision had no checkpoints.
    FromNowhere,
    /// It had the same by default, which applies only with a start order.
    ByDefault,
    FromElsewhere,
}

/// What a start knows when it chooses. `S` and `C` stand for a savepoint and a checkpoint, in whatever form the caller has them.
pub(crate) struct Choice<'a, S, C> {
    pub policy: Policy,
    /// One that was asked for, and is yet to be restored.
    pub savepoint: Option<S>,
    pub newest: Option<C>,
    pub origin: Origin,
    /// Finds the newest whole checkpoint that this very job has left in another folder.
    pub earlier: &'a dyn Fn() -> Option<C>,
    pub moved: Move,
    /// Whether any revision has had a checkpoint.
    pub expects_state: bool,
    /// Whether this very revision has had one.
    pub was_checkpointed: bool,
    /// Whether a source reads a replication slot, which no earlier checkpoint can use again.
    pub has_slot: bool,
}

/// What has written the newest checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Origin {
    /// The starting job, on whatever cores, and apart from options that leave the state valid.
    pub is_same_job: bool,
    pub is_same_shape: bool,
    /// The order that is being carried out.
    pub is_same_order: bool,
    /// Any start order.
    pub had_order: bool,
    /// A job that began without the state of its predecessor, and has not been edited since.
    pub has_replaced_state: bool,
}

/// The state that a job starts from.
#[derive(Debug)]
pub(crate) enum Source<S, C> {
    /// Replaces the newest checkpoint, if there is one.
    Savepoint {
        savepoint: S,
        replaced: Option<C>,
    },
    /// It `is_outdated` if the job has run without this directory since.
    Newest {
        checkpoint: C,
        is_outdated: bool,
    },
    /// The job goes back, and leaves its newest checkpoint behind.
    Earlier {
        checkpoint: C,
        left: C,
    },
    Empty(EmptyStart<C>),
}

/// Why a job starts with empty state, with the checkpoint that it leaves behind.
#[derive(Debug)]
pub(crate) enum EmptyStart<C> {
    First,
    /// Its checkpoints are in another directory.
    Moved,
    /// The checkpoint is not of the revision that ran last.
    Outdated(C),
    /// The text says why the checkpoint isn't used.
    Unfit(C, String),
}

impl<'a, S: 'a, C: Clone + 'a> Choice<'a, S, C> {
    /// For a job without a start order, which has one folder, and keeps its state or doesn't start.
    pub(crate) fn in_one_folder(savepoint: Option<S>, newest: Option<C>) -> Self {
        Self {
            policy: Policy::Keep,
            savepoint,
            newest,
            origin: Origin::default(),
            earlier: &|| None,
            moved: Move::None,
            expects_state: false,
            was_checkpointed: false,
            has_slot: false,
        }
    }

    /// Calls `start_from` with the first source. If that doesn't fit the job and the policy has another, calls it with that.
    pub(crate) fn start<T>(mut self, start_from: impl Fn(Source<S, C>) -> Result<T, Diagnostics>) -> Result<T, Diagnostics> {
        match (self.savepoint.take(), self.newest.take()) {
            (Some(savepoint), replaced) => start_from(Source::Savepoint { savepoint, replaced }),
            (None, Some(newest)) => self.follow_policy(newest, start_from),
            (None, None) => start_from(Source::Empty(self.without_checkpoint()?)),
        }
    }

    fn follow_policy<T>(&self, newest: C, start_from: impl Fn(Source<S, C>) -> Result<T, Diagnostics>) -> Result<T, Diagnostics> {
        let origin = self.origin;
        let is_outdated = self.is_outdated();
        if is_outdated && self.moved == Move::FromElsewhere && self.policy == Policy::Keep {
            return Err(directory_changed().into());
        }

        if is_outdated && (!origin.is_same_job || self.has_slot) {
            return start_from(Source::Empty(EmptyStart::Outdated(newest)));
        }

        let is_unchanged = origin.is_same_job && (origin.is_same_order || origin.is_same_shape);
        if is_unchanged || self.policy == Policy::Keep {
            return start_from(Source::Newest { checkpoint: newest, is_outdated });
        }

        let may_go_back = matches!(self.policy, Policy::KeepOrEmpty | Policy::Stateless) && !self.has_slot;
        let earlier = if may_go_back { (self.earlier)() } else { None };

        // Taking back a change that dropped state asks for that state, even if the little that came since would fit.
        let is_taken_back = earlier.is_some() && !origin.is_same_job && origin.has_replaced_state;
        let mut why = "the job has changed, and its upgrade mode is Stateless".to_owned();
        if self.policy != Policy::Stateless && !is_taken_back {
            match start_from(Source::Newest { checkpoint: newest.clone(), is_outdated }) {
                Err(errors) if errors.0.iter().all(is_incompatible) => why = first_error(errors).message,
                started => return started,
            }
        }

        start_from(match earlier {
            Some(checkpoint) => Source::Earlier { checkpoint, left: newest },
            None => Source::Empty(EmptyStart::Unfit(newest, why)),
        })
    }

    /// Whether the job has run without this directory since its newest checkpoint.
    fn is_outdated(&self) -> bool {
        match self.moved {
            _ if self.origin.is_same_order => false,
            Move::None => false,
            Move::ByDefault => !self.origin.had_order,
            Move::FromNowhere | Move::FromElsewhere => true,
        }
    }

    fn without_checkpoint(&self) -> Result<EmptyStart<C>, Diagnostic> {
        if self.was_checkpointed || self.expects_state && self.moved != Move::FromElsewhere {
            return Err(Diagnostic::new(Code::StateLost, "the job has had a checkpoint, but its checkpoint directory has none")
                .hint(
                    "reattach the job's volume, or restore a snapshot with spec.restoreFrom; `tiderace error TR-5003` has more",
                ));
        }

        match (self.expects_state, self.policy) {
            (false, _) => Ok(EmptyStart::First),
            (true, Policy::Keep) => Err(directory_changed()),
            (true, _) => Ok(EmptyStart::Moved),
        }
    }
}

/// Whether the state doesn't fit the job, as opposed to a failure of a disk or a server.
fn is_incompatible(error: &Diagnostic) -> bool {
    matches!(error.code, Code::CheckpointMismatch | Code::CheckpointUnsupported)
}

fn directory_changed() -> Diagnostic {
    Diagnostic::new(Code::CheckpointMismatch, "'checkpoint.directory' has changed, so the job would lose its state")
        .hint("take the change back; to move the state, take a snapshot and name it in spec.restoreFrom")
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICIES: [Policy; 4] = [Policy::Keep, Policy::AllowDropped, Policy::KeepOrEmpty, Policy::Stateless];

    /// The source that a start ends up with, or the code of its refusal. `facts` has a word for each that holds.
    fn chosen(policy: Policy, facts: &str) -> String {
        let has = |fact: &str| facts.split(' ').any(|word| word == fact);
        let choice = Choice {
            policy,
            savepoint: has("savepoint").then_some(()),
            newest: (!has("none")).then_some(()),
            origin: Origin {
                is_same_job: !has("edited"),
                is_same_shape: !has("rescaled"),
                is_same_order: has("committed"),
                had_order: true,
                has_replaced_state: has("replaced"),
            },
            earlier: &|| has("earlier").then_some(()),
            moved: if has("moved") { Move::FromElsewhere } else { Move::None },
            expects_state: has("expected"),
            was_checkpointed: false,
            has_slot: has("slot"),
        };

        let started = choice.start(|source| match source {
            Source::Savepoint { .. } => Ok("savepoint"),
            Source::Newest { .. } if has("unfit") => Err(Diagnostic::new(Code::CheckpointMismatch, "").into()),
            Source::Newest { .. } if has("damaged") => Err(Diagnostic::new(Code::CheckpointDamaged, "").into()),
            Source::Newest { is_outdated, .. } => Ok(if is_outdated { "outdated" } else { "newest" }),
            Source::Earlier { .. } => Ok("earlier"),
            Source::Empty(_) => Ok("empty"),
        });
        started.map_or_else(|errors| format!("{:?}", first_error(errors).code), str::to_owned)
    }

    #[test]
    fn each_policy_tries_its_sources_in_order() {
        for (facts, expected) in [
            ("", "newest newest newest newest"),
            ("savepoint edited unfit", "savepoint savepoint savepoint savepoint"),
            ("edited", "newest newest newest empty"),
            ("rescaled", "newest newest newest empty"),
            ("rescaled committed", "newest newest newest newest"),
            ("edited unfit", "CheckpointMismatch empty empty empty"),
            ("edited unfit earlier", "CheckpointMismatch empty earlier earlier"),
            ("edited unfit earlier slot", "CheckpointMismatch empty empty empty"),
            ("edited earlier", "newest newest newest earlier"),
            ("edited earlier replaced", "newest newest earlier earlier"),
            ("edited damaged earlier", "CheckpointDamaged CheckpointDamaged CheckpointDamaged earlier"),
            ("moved", "CheckpointMismatch outdated outdated outdated"),
            ("moved committed", "newest newest newest newest"),
            ("moved slot", "CheckpointMismatch empty empty empty"),
            ("moved edited", "CheckpointMismatch empty empty empty"),
            ("none", "empty empty empty empty"),
            ("none expected", "StateLost StateLost StateLost StateLost"),
            ("none expected moved", "CheckpointMismatch empty empty empty"),
        ] {
            assert_eq!(POLICIES.map(|policy| chosen(policy, facts)).join(" "), expected, "{facts}");
        }
    }
}
