//! Lets only a few jobs change at a time, and none get a change that has failed.
//!
//! This mirrors the jobs' statuses. A new leader reads them all before it gives a turn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use kube::ResourceExt;
use kube::api::ListParams;
use tiderace_crds::v1alpha1::{Rollout, RolloutStage, StreamingJobStatus};
use tokio::sync::OnceCell;

use super::inputs::DEFAULTS_CHANGE;
use super::stage::is_ready;
use crate::controller::cache::JobKey;
use crate::controller::context::{Context, resource};
use crate::controller::job_status::read_status;
use crate::controller::watches::dynamic_api;
use crate::model::{Job, names};

/// Jobs in a page of the list.
const PAGE_SIZE: u32 = 100;
/// So many waiting jobs look for a turn often. A turn takes longer than the others need to move up.
const NEXT_IN_LINE: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Turns {
    jobs: Mutex<Jobs>,
    listed: OnceCell<()>,
}

/// Each job with its changes.
#[derive(Debug, Default)]
struct Jobs {
    running: BTreeSet<JobKey>,
    failed: BTreeMap<JobKey, Vec<String>>,
    /// Only those that are ready for a turn.
    waiting: BTreeMap<JobKey, Vec<String>>,
}

/// The first of `changes` that is among those of a rollout that has `failed`.
pub(crate) fn halting_change<'a>(changes: &'a [String], failed: &[String]) -> Option<&'a String> {
    changes.iter().find(|change| failed.contains(change))
}

impl Jobs {
    fn is_halted(&self, changes: &[String]) -> bool {
        self.failed.values().any(|failed| halting_change(changes, failed).is_some())
    }

    fn has_turn_for(&self, key: &JobKey, changes: &[String], max_concurrent: usize) -> bool {
        // Each job finds room for its own new pods, and two could count on the same rest of their quota.
        let may_need_room = changes.iter().any(|change| change.starts_with(DEFAULTS_CHANGE));
        let is_behind_neighbor = may_need_room && self.running.iter().any(|(namespace, _)| *namespace == key.0);
        self.running.len() < max_concurrent && !is_behind_neighbor && !self.is_halted(changes)
    }

    fn remove(&mut self, key: &JobKey) {
        self.running.remove(key);
        self.failed.remove(key);
        self.waiting.remove(key);
    }

    fn insert(&mut self, key: JobKey, rollout: &Rollout, is_ready: bool) {
        match rollout.stage {
            RolloutStage::Running => drop(self.running.insert(key)),
            RolloutStage::Failed => drop(self.failed.insert(key, rollout.changes.clone())),
            RolloutStage::Waiting if is_ready => drop(self.waiting.insert(key, rollout.changes.clone())),
            _ => {}
        }
    }
}

impl Turns {
    fn lock(&self) -> MutexGuard<'_, Jobs> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a status that is stored.
    pub fn note(&self, job: &Job, status: &StreamingJobStatus) {
        let key = (job.namespace.clone(), job.name.clone());
        let mut jobs = self.lock();
        jobs.remove(&key);
        if let Some(rollout) = &status.rollout {
            jobs.insert(key, rollout, is_ready(job, status));
        }
    }

    pub fn forget(&self, key: &JobKey) {
        self.lock().remove(key);
    }

    /// Whether a waiting job would get a turn now.
    pub fn is_due(&self, key: &JobKey, max_concurrent: usize) -> bool {
        let jobs = self.lock();
        jobs.waiting.get(key).is_some_and(|changes| jobs.has_turn_for(key, changes, max_concurrent))
    }

    /// Whether a job is among the next to get a turn.
    pub fn is_next(&self, key: &JobKey) -> bool {
        let jobs = self.lock();
        let mut next = jobs.waiting.iter().filter(|(_, changes)| !jobs.is_halted(changes)).take(NEXT_IN_LINE);
        jobs.waiting.contains_key(key) && next.any(|(other, _)| other == key)
    }
}

impl Context {
    /// Takes a turn for a job, if there is one for these changes.
    pub(super) async fn take_turn(&self, job: &Job, rollout: &Rollout) -> Result<bool, kube::Error> {
        self.turns.listed.get_or_try_init(|| self.list_rollouts()).await?;

        let key = (job.namespace.clone(), job.name.clone());
        let mut jobs = self.turns.lock();
        jobs.remove(&key);
        let has_turn = jobs.has_turn_for(&key, &rollout.changes, self.rollout_settings.max_concurrent);
        if has_turn {
            jobs.running.insert(key);
        }
        Ok(has_turn)
    }

    async fn list_rollouts(&self) -> Result<(), kube::Error> {
        let namespaces = &self.rollout_settings.namespaces;
        let all = if namespaces.is_empty() { vec![None] } else { namespaces.iter().map(|name| Some(name.as_str())).collect() };
        for namespace in all {
            let api = dynamic_api(&self.client, namespace, &resource(names::API_VERSION, "StreamingJob"));
            let mut parameters = ListParams::default().limit(PAGE_SIZE);
            loop {
                let page = api.list(&parameters).await?;
                for object in &page.items {
                    self.note_listed((object.namespace().unwrap_or_default(), object.name_any()), &read_status(object));
                }

                match page.metadata.continue_.filter(|token| !token.is_empty()) {
                    Some(token) => parameters = parameters.continue_token(&token),
                    None => break,
                }
            }
        }

        Ok(())
    }

    fn note_listed(&self, key: JobKey, status: &StreamingJobStatus) {
        let Some(rollout) = status.rollout.as_ref().filter(|rollout| rollout.stage != RolloutStage::Waiting) else { return };
        // The list may be older than the job's last pass, so the next one has to look.
        self.turns.lock().insert(key.clone(), rollout, false);
        self.cache.watches.mark_changed(key);
    }
}
