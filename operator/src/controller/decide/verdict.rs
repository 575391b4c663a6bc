//! Decides whether the manifest can be run.

use tiderace_crds::v1alpha1::{Plan, StreamingJobStatus};

use super::order::{accepted_image, state_owner};
use super::wording::{problem_text, problems_text};
use super::{Action, Check, Event, Job, MISSING_MS, Pass, REQUEUE_MS, Reason, Target};

/// The result of validating the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It can be run.
    Valid {
        /// The revision to run.
        revision: String,
        /// The image to run it with.
        image: String,
    },
    /// It is being checked; includes what blocks the check, if anything.
    Pending(Option<Reason>),
    /// It can't be run, and must change.
    Refused(Reason),
    /// A prerequisite is missing.
    Missing(Reason),
    /// Not checked, because the job isn't meant to run.
    Idle,
}

impl Verdict {
    pub(super) fn revision(&self) -> Option<&str> {
        if let Self::Valid { revision, .. } = self { Some(revision) } else { None }
    }
}

/// The recorded check of `revision` with `image`, unless another revision has written the job's state since.
pub(crate) fn checked_plan<'a>(job: &Job, status: &'a StreamingJobStatus, revision: &str, image: &str) -> Option<&'a Plan> {
    let owner = state_owner(&job.spec, status);
    let plan = status.plan.as_ref().filter(|plan| plan.revision == revision && plan.image == image);
    plan.filter(|plan| plan.state_of.is_none() || plan.state_of.as_deref() == owner)
}

impl Pass<'_> {
    /// Determines whether the target can be run, starting a plan check if that is unknown.
    pub(super) fn validate(&mut self) -> Verdict {
        let verdict = self.judge();
        if !matches!(verdict, Verdict::Pending(_) | Verdict::Missing(_)) && self.status.checking.take().is_some() {
            // The check is no longer needed: it has finished, or the manifest was reverted.
            self.actions.push(Action::ForgetChecks);
        }
        verdict
    }

    fn judge(&mut self) -> Verdict {
        let revision = match &self.observed.target {
            Target::Refused(problem) => return Verdict::Refused(problem.clone()),
            Target::Missing(problem) if self.wants_to_run() => return Verdict::Missing(problem.clone()),
            Target::Missing(_) => return Verdict::Idle,
            Target::Revision(revision) => revision.clone(),
        };

        if let Some(plan) = self.status.plan.as_ref().filter(|plan| plan.reason.as_deref() == Some("RolledBack")) {
            if plan.revision == revision {
                // Regardless of the image: a new default image is no reason to retry.
                return Verdict::Refused(Reason::new("RolledBack", plan.message.clone().unwrap_or_default()));
            }
            // The manifest has changed, so the rolled-back revision may be retried from now on.
            self.status.plan = None;
        }

        if let Some(image) = accepted_image(self.job, &self.status, &revision) {
            return Verdict::Valid { image: image.to_owned(), revision };
        }

        let image = self.observed.image.clone();
        if let Some(plan) = checked_plan(self.job, &self.status, &revision, &image) {
            return if plan.valid {
                self.judge_state(revision, image)
            } else {
                Verdict::Refused(Reason::new("PlanInvalid", plan.message.clone().unwrap_or_default()))
            };
        }

        if !self.wants_to_run() {
            return Verdict::Idle;
        }

        if self.observed.namespace_is_terminating {
            return Verdict::Missing(Reason::new(
                "NamespaceTerminating",
                "the namespace is being deleted: no pods can be created in it",
            ));
        }

        if let Some(problem) = self.unavailable_worker().filter(|_| !matches!(self.observed.check, Check::Done(_))) {
            // A check's pod can be tied to the lost node, and would still be after that worker has moved.
            self.actions.extend(self.status.checking.take().map(|_| Action::ForgetChecks));
            return Verdict::Missing(problem);
        }

        let key = format!("{revision} by {image}");
        match &self.observed.check {
            Check::None => {
                if self.status.checking.as_ref().is_some_and(|c| *c != key) {
                    self.actions.push(Action::ForgetChecks);
                }
                self.status.checking = Some(key);
                self.actions.push(Action::StartCheck);
                self.requeue(REQUEUE_MS);
                Verdict::Pending(None)
            }
            Check::Running(problem) => Verdict::Pending(problem.clone()),
            Check::Forbidden(message) => {
                self.requeue(MISSING_MS);
                Verdict::Missing(Reason::new("ForbiddenTemplate", message.clone()))
            }
            Check::Broken(message) => {
                self.actions.push(Action::StartCheck);
                self.requeue(MISSING_MS);
                Verdict::Pending(Some(Reason::new("PlanCheckFailed", message.clone())))
            }
            Check::Done(reply) => {
                let message = (!reply.valid).then(|| problems_text(&reply.errors));
                let valid = reply.valid;
                let mut plan = Plan::new(revision.clone(), image.clone(), valid);
                plan.reason = (!valid).then(|| "PlanInvalid".to_owned());
                plan.message.clone_from(&message);
                plan.plan_hash.clone_from(&reply.plan_hash);
                plan.engine_version = Some(reply.engine_version.clone()).filter(|version| !version.is_empty());
                self.note_diff(&mut plan, reply);
                self.status.plan = Some(plan);

                if valid {
                    for warning in reply.warnings.iter().take(3) {
                        let message = problem_text(warning);
                        self.events.push(Event { is_warning: true, reason: "PlanWarning", message });
                    }
                    self.judge_state(revision, image)
                } else {
                    Verdict::Refused(Reason::new("PlanInvalid", message.unwrap_or_default()))
                }
            }
        }
    }
}
