//! The phases that a worker goes through in a start. Its routes answer the other workers by the current one.
//!
//! ```text
//!            ┌▶ Deciding (worker 0) ──┬▶ Refused
//!            │                        ▼
//! Offering ──┼────────────────────▶ Importing ─▶ Rewriting ─▶ Prepared
//!            │                        ▲                          │
//!            ├▶ Following (others) ───┘  ◀── with a bucket, before each run until the first checkpoint
//!            └▶ Resumed
//! ```
//! A worker that has stored the decision before a restart goes straight on to `Importing`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tiderace_crds::admin::Problem;
use tiderace_engine::error::{Diagnostic, Result};
use tiderace_engine::runtime::savepoint::newest_on_volume;

use super::gather::Lead;
use super::rewrite::Rewriter;
use super::start::{Agreed, Decision, DecisionReply, Role, Store, tidy};
use super::wait::Fault;
use super::{Transfer, lock};
use crate::job::plan_check::problem;

/// The last part of a worker's folder in its download of a bucket, and the name under which it offers that.
const BUCKET_FOLDER: &str = "checkpoints";

/// Chooses and prepares the state, on worker 0.
pub(crate) type Decide<'a> = &'a dyn Fn(&Lead<'_>) -> Result<Decision, Vec<Problem>>;

#[derive(Clone, Debug, Default)]
pub(super) enum Phase {
    /// The worker gets its files back, and offers its checkpoints. It stays here if it has nothing to agree on, as a donor does.
    #[default]
    Offering,
    /// Worker 0 gathers the manifests, chooses the state and prepares it.
    Deciding,
    /// It has found no state that the job may start from.
    Refused(Vec<Problem>),
    /// Another worker fetches the decision and its files. It may have those of the preparation with the ID `installed`.
    Following { installed: Option<String> },
    /// The worker fetches the vnodes that it gains.
    Importing(Arc<Agreed>),
    /// It converts its share of the state, and exchanges the results with the others.
    Rewriting(Arc<Agreed>),
    /// It may join a run.
    Prepared(Arc<Agreed>),
    /// The order has a checkpoint already, in this folder.
    Resumed(Decision, PathBuf),
}

impl Phase {
    /// Set while the volume has the `.start` of this start, and not that of an earlier change.
    pub fn agreed(&self) -> Option<&Agreed> {
        match self {
            Self::Importing(agreed) | Self::Rewriting(agreed) | Self::Prepared(agreed) => Some(agreed),
            Self::Offering | Self::Deciding | Self::Refused(_) | Self::Following { .. } | Self::Resumed(..) => None,
        }
    }

    fn installed(&self) -> Option<String> {
        match (self, self.agreed().map(|agreed| &agreed.role)) {
            (Self::Following { installed }, _) | (_, Some(Role::Follower { installed })) => installed.clone(),
            _ => None,
        }
    }
}

/// A worker other than 0, whose checkpoints are in a bucket. That keeps no `.start`, so worker 0 prepares another when it restarts.
pub(crate) struct BucketFollower {
    pub transfer: Arc<Transfer>,
    pub rewriter: Rewriter,
}

impl BucketFollower {
    /// Fetches the start again before a run, unless it has a checkpoint. `root` has the download.
    pub fn follow_again(&self, root: &Path) -> Result<()> {
        let Self { transfer, rewriter } = self;
        if transfer.is_committed() {
            return Ok(());
        }

        let following = Phase::Following { installed: transfer.phase().installed() };
        let never_decides: Decide<'_> = &|_| Err(Vec::new());
        transfer.advance(following, Store::Bucket { root }, rewriter, never_decides).map(drop)
    }
}

impl Transfer {
    /// Takes this worker through a start. All workers call it, and `decide` runs on worker 0. When it returns, this volume has its
    /// part of what `decide` has prepared.
    pub fn agree(&self, store: Store<'_>, rewriter: &Rewriter, decide: Decide<'_>) -> Result<Decision, Vec<Problem>> {
        let ended = self.advance(Phase::Offering, store, rewriter, decide);
        ended.unwrap_or_else(|error: Diagnostic| Err(vec![problem(&error, None)]))
    }

    /// For a worker whose `volume` shows that the start is committed. Another volume may lack that manifest.
    pub fn resume(&self, decision: Decision, volume: &Path) {
        *lock(&self.phase) = Phase::Resumed(decision, volume.to_owned());
        tidy(&self.scratch);
    }

    pub(super) fn phase(&self) -> Phase {
        lock(&self.phase).clone()
    }

    /// Goes from `phase` to a last one. The inner error is a refusal by `decide`.
    fn advance(
        &self,
        mut phase: Phase,
        store: Store<'_>,
        rewriter: &Rewriter,
        decide: Decide<'_>,
    ) -> Result<Result<Decision, Vec<Problem>>> {
        loop {
            *lock(&self.phase) = phase.clone();
            phase = match phase {
                Phase::Offering => match self.stored_decision(store)? {
                    Some(agreed) => Phase::Importing(agreed.into()),
                    None if self.ordinal == 0 => Phase::Deciding,
                    None => Phase::Following { installed: None },
                },
                Phase::Deciding => match self.lead(store, decide) {
                    Ok(agreement) => Phase::Importing(self.conclude(agreement, store)?.into()),
                    Err(problems) => Phase::Refused(problems),
                },
                Phase::Following { installed } => {
                    Phase::Importing(self.watched(|watcher| self.follow(store, installed, watcher))?.into())
                }
                Phase::Importing(agreed) => {
                    self.host.set_moving_vnodes(agreed.decision.moving_vnodes);
                    self.fetch_imports(&agreed.volume, offered_folder(&agreed.decision))?;
                    Phase::Rewriting(agreed)
                }
                Phase::Rewriting(agreed) => {
                    let Agreed { decision, volume, .. } = &*agreed;
                    self.rewrite(rewriter, volume, offered_folder(decision), decision.savepoint.as_ref())?;
                    Phase::Prepared(agreed)
                }
                Phase::Prepared(agreed) => return Ok(Ok(agreed.decision.clone())),
                Phase::Resumed(decision, _) => return Ok(Ok(decision)),
                Phase::Refused(problems) => return Ok(Err(problems)),
            };
        }
    }

    /// Worker 0's answer to the others.
    pub(super) fn decision_reply(&self) -> Result<DecisionReply, Fault> {
        // A running job may remove the manifest while it is read.
        let newest = |volume: &Path| newest_on_volume(volume).map_err(|error| Fault::Wait(error.message));
        let phase = self.phase();
        if let Some(Agreed { volume, role: Role::Leader { agreement, before }, .. }) = phase.agreed() {
            let first = newest(volume)?.filter(|newest| Some((newest.run, newest.version)) != *before);
            return Ok(DecisionReply::Prepared(agreement.clone().into(), first));
        }

        match phase {
            Phase::Resumed(decision, volume) => Ok(DecisionReply::Committed(decision, newest(&volume)?)),
            Phase::Refused(problems) => {
                let reason = problems.first().map(|problem| format!("it has failed: {}: {}", problem.code, problem.message));
                Err(Fault::Wait(reason.unwrap_or_default()))
            }
            _ => Err(Fault::Wait(String::new())),
        }
    }
}

/// The name under which every pod offers the checkpoints that the job starts from.
fn offered_folder(decision: &Decision) -> &str {
    if decision.folder.is_empty() { BUCKET_FOLDER } else { &decision.folder }
}
