//! A worker's part in one run: its access to the log, and how the run ended for it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tiderace_operators::in_final_result;
use tiderace_protocol::{Command, Join, LocalLog, Log, Outcome, Phase, Proposal, State, Step, StopReason, Ticket};

use super::standbys::Standbys;
use crate::error::record::ended_by;
use crate::error::{Code, Diagnostic, Result};

/// Shared by the threads that propose commands for a run.
#[derive(Debug)]
pub(crate) struct Participant {
    log: Arc<dyn Log>,
    pub worker: usize,
    ticket: Ticket,
    /// The fields of its `Join` that don't depend on the run.
    pub join: Join,
    /// See [`super::Worker::with_job_uid`].
    pub job_uid: Option<String>,
    /// See [`super::Worker::with_standbys`].
    pub standbys: Option<Arc<dyn Standbys>>,
    /// Set by the first request to stop.
    pub stop_request: OnceLock<StopReason>,
    /// Set when the run has finished or stopped on all workers.
    pub outcome: OnceLock<Outcome>,
}

impl Participant {
    pub(crate) fn new(log: Arc<dyn Log>, worker: usize, ticket: Ticket, join: Join) -> Self {
        Self { log, worker, ticket, join, job_uid: None, standbys: None, stop_request: OnceLock::new(), outcome: OnceLock::new() }
    }

    /// The only participant of a job that runs in this process alone.
    pub fn alone() -> Self {
        Self::new(Arc::new(LocalLog::new(State::new(1))), 0, Ticket::default(), Join::default())
    }

    pub fn propose(&self, command: Command) {
        self.log.propose(Proposal { worker: self.worker as u16, ticket: self.ticket, command });
    }

    /// See [`Log::wait`].
    pub fn wait(&self, applied: u64, timeout: Duration) -> Arc<State> {
        self.log.wait(applied, timeout)
    }

    pub fn step<'a>(&self, state: &'a State) -> Step<'a> {
        state.step(self.worker, &self.ticket)
    }

    /// Whether `state` describes the run that it takes part in.
    pub fn is_in_run(&self, state: &State) -> bool {
        state.phase != Phase::Join && state.members.get(self.worker).is_some_and(|member| member.ticket == Some(self.ticket))
    }

    /// How the run has ended, if it has; an error unless it finished or stopped.
    pub fn end<'a>(&self, state: &'a State) -> Option<Result<&'a Outcome>> {
        let outcome = match self.step(state) {
            Step::Wait | Step::Work(_) => return None,
            Step::Superseded => {
                let message = format!(
                    "the volume of worker {} is outdated: the other workers have run the job since it was last used",
                    self.worker
                );
                return Some(Err(state_lost(&message)));
            }
            Step::End(outcome) => outcome,
        };

        Some(match outcome {
            Outcome::Finished | Outcome::Stopped(_) => Ok(outcome),
            Outcome::Aborted { worker, cause } => Err(interrupted(&format!("worker {worker} {cause}"))),
            Outcome::Mismatch(difference) => Err(Diagnostic::new(Code::PeerMismatch, difference.clone())
                .hint("start all workers with the same build, job and core count, each on its own volume")),
            Outcome::StateLost => Err(state_lost("the job had a checkpoint, but no worker's volume has one")),
            Outcome::InputDiffers { node, worker } => {
                let message = format!("worker {worker} and worker 0 see different input for `{node}`");
                Err(Diagnostic::new(Code::InputDiffers, message)
                    .hint("give all workers the same files, and don't change them while the job starts"))
            }
            Outcome::RowsFailed(rows) => {
                let code = Code::from_number(rows.code);
                Err(ended_by(&in_final_result(code.unwrap_or(Code::RowExpression), &rows.node)))
            }
        })
    }

    /// What the other workers have yet to do before this one can continue.
    pub fn waiting_for(&self) -> Option<String> {
        let state = self.log.state();
        if self.step(&state) != Step::Wait {
            return None;
        }
        if state.members.get(self.worker)?.ticket != Some(self.ticket) {
            return Some("a majority of the workers to accept its request to join".to_owned());
        }

        let task = match (state.phase, state.version()) {
            (Phase::Join, _) => "join".to_owned(),
            (Phase::Store | Phase::Publish, 0) => "start".to_owned(),
            (Phase::Store, version) => format!("store checkpoint {version}"),
            (Phase::Publish, version) => format!("publish checkpoint {version}"),
            (Phase::Restore, _) => "connect and open sources and sinks".to_owned(),
            (Phase::Run, version) => format!("prepare checkpoint {}", version + 1),
        };

        let workers: Vec<String> = state.awaited().map(|worker| worker.to_string()).collect();
        Some(format!("worker{} {} to {task}", if workers.len() == 1 { "" } else { "s" }, workers.join(", ")))
    }
}

/// The error of a run that ended for a cause outside this worker.
pub(crate) fn interrupted(cause: &str) -> Diagnostic {
    Diagnostic::new(Code::RunInterrupted, format!("the run was interrupted: {cause}"))
        .hint("the job resumes from its last checkpoint when all workers have joined again")
}

/// The error of a volume that lacks what the job needs.
pub(crate) fn state_lost(message: &str) -> Diagnostic {
    Diagnostic::new(Code::StateLost, message).hint(
        "nothing was changed; attach the original volume again. Starting all workers on empty volumes loses the job's state and \
         repeats its output",
    )
}
