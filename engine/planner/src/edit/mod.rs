//! Decides what an edit of a job does to its state, before anything runs. `docs/design/state.md` has the rules.
//!
//! ```text
//! stream plan ─▶ terms and flows ─▶ descriptors ─▶ pairing ─▶ a decision for each node ─▶ the runtime's migration
//! ```

mod backfill;
mod choices;
mod columns;
mod compare;
pub(crate) mod databases;
mod delta_joins;
mod descriptor;
mod flow;
mod join_orders;
mod limits;
mod listers;
mod moved_conditions;
mod operators;
mod outline;
mod owners;
mod pairing;
mod query_hashes;
mod record;
mod redact;
mod remedies;
mod replay;
mod restore;
mod resync;
mod search;
mod sinks;
mod sources;
mod subject;
mod targets;
mod term;
mod uses;

use std::fmt;

use crate::error::{Code, Diagnostic, Span};
use crate::job::JobPlan;
use crate::job::planner::Planner;
use crate::runtime::restore::Migration;
use crate::settings::resync::ResyncRequest;

/// How many operators an error names.
const NAMED_MAX: usize = 5;
const REPLAY: &str = "pass --replay to fill it by reading the history again";

/// The job that wrote a checkpoint, or the old side of a [`Planner::diff`].
#[derive(Clone)]
pub struct PreviousJob {
    planner: Planner,
    sql: String,
}

impl PreviousJob {
    /// `planner` has the variables and settings that the job ran with.
    #[must_use]
    pub fn new(planner: Planner, sql: impl Into<String>) -> Self {
        Self { planner, sql: sql.into() }
    }
}

// The SQL may contain passwords.
impl fmt::Debug for PreviousJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PreviousJob").finish_non_exhaustive()
    }
}

/// What the user says about a restore.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The job before the edit, for a checkpoint that doesn't record its SQL.
    pub previous: Option<PreviousJob>,
    /// The operators, by name or id, whose state may be dropped or left incomplete. An empty list allows all.
    pub allow_dropped_state: Option<Vec<String>>,
    /// Whether the checkpoint is a savepoint.
    pub is_savepoint: bool,
    /// Requests beside those of the job's settings. Those for tables that the job doesn't have are ignored.
    pub resync: Vec<ResyncRequest>,
    /// Whether to ask the databases that the job copies for their tables, which is I/O. Otherwise it keeps the checkpoint's.
    pub lists_tables: bool,
    /// Whether operators that lack their earlier rows are filled by reading the sources again.
    pub replays: bool,
}

/// What happens to the state of a source, an operator or a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Verdict {
    /// It is used as it is.
    Keep,
    /// It is rewritten into the state that the new SQL would have made.
    Convert,
    /// It is kept: earlier rows count by the old SQL, later ones by the new.
    Forward,
    /// It is computed again from the state of its inputs.
    Rebuild,
    /// Results will be incomplete, or reflect rows that the new SQL excludes.
    Partial,
    /// There was none, and nothing is missing.
    New,
    /// The new job has no use for it.
    Dropped,
    /// The job cannot resume.
    Refuse,
    /// It is computed again from the history of the sources.
    Replay,
}

impl Verdict {
    /// Orders verdicts by how far the results are from those of the new SQL.
    fn severity(self) -> u8 {
        match self {
            Self::Keep => 0,
            Self::Convert => 1,
            Self::New => 2,
            Self::Rebuild | Self::Replay => 3,
            Self::Forward => 4,
            Self::Partial | Self::Dropped => 5,
            Self::Refuse => 6,
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Keep => "keep",
            Self::Convert => "convert",
            Self::Forward => "forward",
            Self::Rebuild => "rebuild",
            Self::Partial => "partial",
            Self::New => "new",
            Self::Dropped => "dropped",
            Self::Refuse => "refuse",
            Self::Replay => "replay",
        })
    }
}

/// The verdict on a source, a stateful operator or a sink.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct OperatorVerdict {
    /// Identifies it across edits.
    pub id: String,
    /// Its name in EXPLAIN; in that of the old job if it is dropped.
    pub name: String,
    /// What it is in the SQL, such as "the aggregation by shop in `totals`".
    pub subject: String,
    /// Its index in the plan that has this name.
    #[doc(hidden)]
    pub node: usize,
    /// Its statement in the new SQL.
    pub statement: Option<Span>,
    /// What happens to its state.
    pub verdict: Verdict,
    /// Why.
    pub reason: String,
    /// What to do about a refusal.
    pub hint: Option<String>,
    /// Whether the verdict only follows from that of an input. It then needs no consent of its own.
    pub is_inherited: bool,
}

/// A plan to run, and how it takes over a checkpoint.
#[non_exhaustive]
pub struct RestorePlan {
    /// The plan, which may be of the checkpoint's edition or plan version.
    pub plan: JobPlan,
    /// Sources, stateful operators and sinks in the order of the plan, then what is dropped.
    pub verdicts: Vec<OperatorVerdict>,
    /// How the tables of copied databases have changed since the checkpoint.
    pub changes: Vec<String>,
    /// Whether [`RestoreOptions::replays`] would give earlier rows that this plan lacks, and lose no state.
    pub can_replay: bool,
    migration: Migration,
    removes_sinks: bool,
}

impl RestorePlan {
    /// Fails if an operator is refused, or if state would be dropped or left incomplete without consent.
    pub fn check(&self, options: &RestoreOptions) -> Result<(), Diagnostic> {
        let own = || self.verdicts.iter().filter(|one| !one.is_inherited);
        let refused: Vec<&OperatorVerdict> = own().filter(|one| one.verdict == Verdict::Refuse).collect();
        if let Some(first) = refused.first() {
            let message = format!("the checkpoint does not fit the edited job: {}", list(&refused));
            let hint = first.hint.as_deref().unwrap_or(compare::SECOND_JOB);
            let hint = if self.can_replay { format!("{REPLAY}; or {hint}") } else { hint.to_owned() };
            return Err(Diagnostic::new(Code::CheckpointMismatch, message).at(first.statement).hint(hint));
        }

        let is_allowed = |one: &OperatorVerdict| {
            let is_named = |name: &String| name.eq_ignore_ascii_case(&one.id) || name.eq_ignore_ascii_case(&one.name);
            options.allow_dropped_state.as_ref().is_some_and(|names| names.is_empty() || names.iter().any(is_named))
        };
        let lossy: Vec<&OperatorVerdict> =
            own().filter(|one| matches!(one.verdict, Verdict::Partial | Verdict::Dropped)).collect();
        let denied: Vec<&OperatorVerdict> = lossy.iter().copied().filter(|one| !is_allowed(one)).collect();
        let Some(first) = denied.first() else { return Ok(()) };

        let ids: Vec<&str> = lossy.iter().map(|one| one.id.as_str()).collect();
        let message = format!("the edited job would lose state of its checkpoint, or give incomplete results: {}", list(&denied));
        Err(Diagnostic::new(Code::CheckpointMismatch, message).at(first.statement).hint(format!(
            "{}. To accept the loss instead, pass --allow-dropped-state={}",
            if self.can_replay { REPLAY } else { compare::SECOND_JOB },
            ids.join(",")
        )))
    }

    /// Whether all state is used as it is, and nothing is added or removed.
    #[must_use]
    pub fn is_unchanged(&self) -> bool {
        !self.removes_sinks && self.verdicts.iter().all(|one| one.verdict == Verdict::Keep)
    }

    /// The plan, and what the runtime needs to start it. Call [`check`](Self::check) first.
    #[must_use]
    pub fn into_parts(self) -> (JobPlan, Migration) {
        (self.plan, self.migration)
    }

    /// The runtime's part of it.
    #[doc(hidden)]
    #[must_use]
    pub fn migration(&self) -> &Migration {
        &self.migration
    }
}

impl fmt::Debug for RestorePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RestorePlan").field("verdicts", &self.verdicts).finish_non_exhaustive()
    }
}

fn list(verdicts: &[&OperatorVerdict]) -> String {
    let mut parts: Vec<String> = verdicts.iter().take(NAMED_MAX).map(|one| format!("{}: {}", one.subject, one.reason)).collect();
    parts.extend((verdicts.len() > NAMED_MAX).then(|| format!("and {} more", verdicts.len() - NAMED_MAX)));
    parts.join("; ")
}
