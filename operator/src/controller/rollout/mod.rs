//! What a job takes from outside its manifest: the default image, the operator's defaults and its includes.
//!
//! ```text
//! manifest ─┬─ with these inputs it is what runs ──▶ keep them until the job has its turn ─┐
//!           └─ it was edited ─────────────────────▶ take the newest inputs ───────────────┴─▶ an ordinary change
//! ```
//! The inputs are filled in before the job is observed, so a rollout has the plan check, snapshot and rollback of any change.

mod defaults;
mod inputs;
mod stage;
mod turns;
mod used_statements;

use std::collections::BTreeMap;

use tiderace_crds::v1alpha1::{Defaults, Rollout, RolloutStage, StreamingJobStatus};

pub(crate) use self::defaults::{invalid_defaults, without_defaults};
pub(crate) use self::inputs::Inputs;
pub(crate) use self::turns::{Turns, halting_change};
use crate::controller::cache::StatementsVersion;
use crate::controller::context::Context;
use crate::controller::execute::ExecuteError;
use crate::controller::revisions::revision;
use crate::model::{Job, Reason};

/// The operator's settings for all jobs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    pub defaults: Defaults,
    /// They take precedence.
    pub namespace_defaults: BTreeMap<String, Defaults>,
    /// How many jobs are changed at a time; 0 turns rollouts off.
    pub max_concurrent: usize,
    pub is_paused: bool,
    /// Where the operator has jobs; all namespaces if empty.
    pub namespaces: Vec<String>,
}

/// A manifest with the inputs that it is to run with.
pub(crate) struct Resolved {
    /// With its defaults.
    pub job: Job,
    /// With the version of their last ConfigMap.
    pub statements: Result<(String, Option<StatementsVersion>), Reason>,
    /// Whether only an include has changed, which is no reason for another image.
    pub keeps_image: bool,
    pub facts: Facts,
}

/// What the status records of a job's inputs.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    pub defaults: Vec<Defaults>,
    pub rollout: Option<Rollout>,
}

impl Settings {
    fn is_on(&self) -> bool {
        self.max_concurrent > 0
    }
}

impl Context {
    /// Chooses the inputs of a manifest. It may take a turn for the job, which [`Turns::note`] confirms or gives back.
    pub(crate) async fn resolve(&self, manifest: &Job, status: &StreamingJobStatus) -> Result<Resolved, kube::Error> {
        let settings = &self.rollout_settings;
        let image = &self.options.default_image;
        let newest = defaults::newest(settings, image, &manifest.namespace, status);
        let known = defaults::with_newest(&status.defaults, newest.clone());
        let read = self.statements(manifest).await?;
        let current = read.as_ref().ok().map(|(text, _)| text.as_str());

        let mut deployed = current.and_then(|text| Inputs::deployed(manifest, status, &known, text));
        if deployed.is_none()
            && let Some(text) = self.deployed_statements(manifest, status).await?
            && current.is_none_or(|current| inputs::differs_only_in_includes(&text, current))
        {
            deployed = Inputs::deployed(manifest, status, &known, &text);
        }

        let (Some(deployed), Some(current)) = (&deployed, current) else {
            // Either the manifest was edited, or nothing can change as its statements are missing.
            let job = defaults::fill(manifest, deployed.as_ref().map_or(&newest, |deployed| &deployed.defaults));
            let facts = Facts { defaults: known, rollout: status.rollout.clone().filter(|_| deployed.is_some()) };
            return Ok(Resolved { job, statements: read, keeps_image: false, facts });
        };

        let offered = deployed.updated(manifest, newest, current);
        let changes = deployed.changes_to(&offered, manifest, status, image);
        let next = revision(&offered.job(manifest), status, &offered.statements);
        let mut rollout = stage::next(settings, manifest, status, changes, next);
        if let Some(rollout) = rollout.as_mut().filter(|_| stage::is_ready(manifest, status))
            && rollout.stage == RolloutStage::Waiting
            && self.take_turn(manifest, rollout).await?
        {
            rollout.stage = RolloutStage::Running;
        }

        let has_turn = rollout.as_ref().is_some_and(|rollout| rollout.stage == RolloutStage::Running);
        let follows_include = !settings.is_on() && offered.statements != deployed.statements;
        let chosen = if has_turn || follows_include { &offered } else { deployed };
        let defaults = if stage::is_settled(status) { defaults::in_use(&offered.defaults, &deployed.defaults) } else { known };
        Ok(Resolved {
            job: chosen.job(manifest),
            statements: read.map(|(_, version)| (chosen.statements.clone(), version)),
            keeps_image: follows_include,
            facts: Facts { defaults, rollout },
        })
    }

    /// The statements that run, if they come from ConfigMaps.
    async fn deployed_statements(&self, job: &Job, status: &StreamingJobStatus) -> Result<Option<String>, kube::Error> {
        let Some(deployed) = status.deployed.as_ref().filter(|_| job.spec.sql_config_maps().next().is_some()) else {
            return Ok(None);
        };

        match self.read_revision(job, &deployed.revision).await {
            Ok((_, statements)) => Ok(Some(statements)),
            Err(ExecuteError::Kube { error, .. }) => Err(*error),
            Err(_) => Ok(None),
        }
    }
}
