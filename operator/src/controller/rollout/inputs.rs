//! Finds the inputs that a job runs with, and compares them with the newest.

use serde_json::json;
use tiderace_crds::include;
use tiderace_crds::v1alpha1::{Defaults, StreamingJobStatus};

use super::defaults::fill;
use super::used_statements::UsedStatements;
use crate::controller::decide::worker_count;
use crate::controller::revisions::is_at_size;
use crate::model::{Job, names};

/// How the name of a change of the defaults begins.
pub(super) const DEFAULTS_CHANGE: &str = "defaults";
/// Digits of the hashes that tell versions of an input apart.
const HASH_DIGITS: usize = 8;

/// What makes a revision of a manifest.
#[derive(Clone, Debug)]
pub(crate) struct Inputs {
    pub defaults: Defaults,
    /// With those of its includes.
    pub statements: String,
}

/// Whether two texts have the same statements of the job's own.
pub(super) fn differs_only_in_includes(one: &str, other: &str) -> bool {
    one[include::split(one).1..] == other[include::split(other).1..]
}

impl Inputs {
    /// The first of the `known` defaults with which the manifest and `statements` are what runs, apart from the size.
    pub(super) fn deployed(manifest: &Job, status: &StreamingJobStatus, known: &[Defaults], statements: &str) -> Option<Self> {
        let revision = &status.deployed.as_ref()?.revision;
        let mut sizes = vec![manifest.spec.replicas, worker_count(&status.workers)];
        sizes.dedup();

        let is_deployed = |defaults: &Defaults| {
            let job = fill(manifest, defaults);
            sizes.iter().any(|size| is_at_size(&job, statements, revision, *size))
        };
        let defaults = known.iter().cloned().chain([Defaults::default()]).find(is_deployed)?;
        Some(Self { defaults, statements: statements.to_owned() })
    }

    /// The inputs of the revision that the operator would name for a manifest, from what a status tells of its settings.
    /// `stored` are the statements of the deployed revision.
    pub(crate) fn of_next_change(manifest: &Job, status: &StreamingJobStatus, current: &str, stored: Option<&str>) -> Self {
        let unchanged = stored.filter(|stored| differs_only_in_includes(stored, current) && uses_same(manifest, stored, current));
        let deployed = Self::deployed(manifest, status, &status.defaults, unchanged.unwrap_or(current));
        let newest = || status.defaults.first().cloned().unwrap_or_default();
        deployed.unwrap_or_else(|| Self { defaults: newest(), statements: current.to_owned() })
    }

    /// The manifest with these defaults.
    pub(crate) fn job(&self, manifest: &Job) -> Job {
        fill(manifest, &self.defaults)
    }

    /// The newest inputs. The statements stay if the job uses none that has changed.
    pub(super) fn updated(&self, manifest: &Job, defaults: Defaults, current: &str) -> Self {
        let statements = if uses_same(manifest, &self.statements, current) { &self.statements } else { current };
        Self { defaults, statements: statements.to_owned() }
    }

    /// What `new` changes. Jobs that get the same change have the same name for it.
    pub(super) fn changes_to(&self, new: &Self, manifest: &Job, status: &StreamingJobStatus, image: &str) -> Vec<String> {
        let short = |text: &str| names::hash_text(text)[..HASH_DIGITS].to_owned();
        let mut changes = Vec::new();
        if manifest.spec.image.is_none() && status.deployed.as_ref().is_some_and(|deployed| deployed.image != image) {
            changes.push(format!("image {image}"));
        }

        let [old_defaults, new_defaults] = [self, new].map(|inputs| {
            let mut defaults = inputs.defaults.clone();
            defaults.image = None;
            defaults
        });
        let revision = names::revision(&manifest.name, &fill(manifest, &old_defaults).spec, "");
        if !is_at_size(&fill(manifest, &new_defaults), "", &revision, manifest.spec.replicas) {
            changes.push(format!("{DEFAULTS_CHANGE} {}", short(&json!(new_defaults).to_string())));
        }

        let (old_parts, _) = include::split(&self.statements);
        let (new_parts, _) = include::split(&new.statements);
        for ((_, old_range), (name, range)) in old_parts.into_iter().zip(new_parts) {
            let text = &new.statements[range];
            if self.statements[old_range] != *text {
                changes.push(format!("include {}/{name} {}", manifest.namespace, short(text)));
            }
        }

        changes
    }
}

fn uses_same(manifest: &Job, one: &str, other: &str) -> bool {
    let used = |statements| UsedStatements::of(statements, &manifest.spec.config);
    one == other || used(one).is_some_and(|one| Some(one) == used(other))
}
