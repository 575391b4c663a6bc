//! Revisions of a job: the definitions of its workers, each in an immutable ConfigMap.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ListParams};
use tiderace_crds::v1alpha1::{CpuAmount, Manifest, StreamingJobSpec, StreamingJobStatus};

use crate::cluster::ownership::{foreign_metadata, is_owned_by};
use crate::controller::context::Context;
use crate::controller::decide::Job;
use crate::controller::execute::{ExecuteError, at, gone, only, uid_of};
use crate::controller::observe::Observation;
use crate::controller::render::TemplateInput;
use crate::model::names::{self, JOB_LABEL};

/// How many unused revisions keep their ConfigMaps.
const REVISIONS_KEPT: usize = 3;

impl Context {
    /// The spec and statements of a revision: the manifest's own, or those that its ConfigMap keeps.
    pub(crate) async fn stored(
        &self,
        job: &Job,
        observation: &Observation,
        revision: &str,
    ) -> Result<(StreamingJobSpec, String), ExecuteError> {
        if let Some(statements) = &observation.statements
            && observation.revision.as_deref() == Some(revision)
        {
            return Ok((StreamingJobSpec::clone(&job.spec), statements.clone()));
        }
        self.read_revision(job, revision).await
    }

    /// The spec and statements of a revision, with the job's size of volumes.
    pub(crate) async fn read_revision(&self, job: &Job, revision: &str) -> Result<(StreamingJobSpec, String), ExecuteError> {
        let (mut spec, statements) = self.read_stored(&job.namespace, revision).await?;
        if let (Some(stored), Some(wanted)) = (&mut spec.storage, &job.spec.storage) {
            stored.size = wanted.size.clone();
        }

        Ok((spec, statements))
    }

    /// The spec and statements in a revision's ConfigMap.
    pub(crate) async fn read_stored(&self, namespace: &str, revision: &str) -> Result<(StreamingJobSpec, String), ExecuteError> {
        let maps = Api::<ConfigMap>::namespaced(self.client.clone(), namespace);
        let map = maps.get_opt(revision).await.or_else(at(format!("reading the ConfigMap {revision}")))?;
        let data = map.and_then(|map| map.data).unwrap_or_default();

        let lost = |why: String| {
            ExecuteError::Refused(format!(
                "ConfigMap {revision}, from which the job was started, {why}: change or restart the job"
            ))
        };

        parse_revision(&data).map_err(lost)
    }

    /// Writes the revision's ConfigMap, unless it exists: it is immutable, and another version of the operator may have
    /// serialized it differently.
    pub(crate) async fn store_revision(&self, job: &Job, input: &TemplateInput<'_>) -> Result<(), ExecuteError> {
        let maps = Api::<ConfigMap>::namespaced(self.client.clone(), input.namespace);
        let name = input.revision;
        if let Some(found) = maps.get_metadata_opt(name).await.or_else(at(format!("reading the ConfigMap {name}")))? {
            return match foreign_metadata(&found.metadata, "ConfigMap", &job.uid) {
                Some(problem) => Err(ExecuteError::Refused(problem.message)),
                None => Ok(()),
            };
        }

        let object = input.config_map().map_err(|error| ExecuteError::Refused(error.to_string()))?;
        self.apply(job, &object).await
    }

    /// Deletes old ConfigMaps of revisions that aren't in the history, `mounted`, being planned or the source of the job's state.
    pub(crate) async fn forget_old_revisions(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        mounted: &[String],
    ) -> Result<(), ExecuteError> {
        let maps = self.api("v1", "ConfigMap", &job.namespace);
        let found = maps
            .list_metadata(&ListParams::default().labels(&format!("{JOB_LABEL}={}", job.name)))
            .await
            .or_else(at("listing revisions"))?;

        let in_use: Vec<&str> = [
            status.deployed.as_ref().map(|d| d.revision.as_str()),
            status.stable_revision.as_deref(),
            status.plan.as_ref().map(|p| p.revision.as_str()),
            status.operation.as_ref().and_then(|o| o.target_revision.as_deref()),
            status.state.revision.as_deref(),
        ]
        .into_iter()
        .flatten()
        .chain(status.history.iter().map(|entry| entry.revision.as_str()))
        .chain(mounted.iter().map(String::as_str))
        .collect();

        let mut unused: Vec<_> = found
            .items
            .into_iter()
            .filter(|map| is_owned_by(&map.metadata, &job.uid))
            .filter(|map| names::is_revision(&job.name, map.metadata.name.as_deref().unwrap_or_default()))
            .filter(|map| !in_use.contains(&map.metadata.name.as_deref().unwrap_or_default()))
            .collect();
        unused.sort_by_key(|map| map.metadata.creation_timestamp.as_ref().map(|t| t.0));

        let excess = unused.len().saturating_sub(REVISIONS_KEPT);
        try_join_all(unused.iter().take(excess).map(|map| {
            let name = map.metadata.name.clone().unwrap_or_default();
            let params = only(&uid_of(&map.metadata));
            let maps = maps.clone();
            async move { gone(maps.delete(&name, &params).await.map(drop)).or_else(at(format!("deleting the ConfigMap {name}"))) }
        }))
        .await
        .map(drop)
    }

    /// The job's stored revisions, which can be started regardless of the manifest.
    pub(crate) async fn stored_revisions(&self, job: &Job) -> Result<BTreeSet<String>, kube::Error> {
        let maps = Api::<ConfigMap>::namespaced(self.client.clone(), &job.namespace);
        let found = maps.list_metadata(&ListParams::default().labels(&format!("{JOB_LABEL}={}", job.name))).await?;
        let own = found.items.into_iter().filter(|map| foreign_metadata(&map.metadata, "ConfigMap", &job.uid).is_none());
        Ok(own.filter_map(|map| map.metadata.name).collect())
    }
}

/// The spec and the statements in the data of a revision's ConfigMap, or the end of a sentence that says what is wrong with it.
pub(crate) fn parse_revision(data: &BTreeMap<String, String>) -> Result<(StreamingJobSpec, String), String> {
    let text = data.get("job.yaml").ok_or("no longer exists")?;
    let mut spec = Manifest::parse(text).map_err(|error| format!("is invalid ({error})"))?.job.spec;
    if let Some(request) = data.get(names::CPU_REQUEST_KEY) {
        spec.resources.get_or_insert_default().cpu_request = CpuAmount::parse(request);
    }

    let statements = data.get("job.sql").or(spec.sql.inline.as_ref()).cloned().unwrap_or_default();
    Ok((spec, statements))
}

/// Whether `revision` is the manifest's with this many workers.
pub(crate) fn is_at_size(job: &Job, statements: &str, revision: &str, replicas: u32) -> bool {
    let mut spec = job.spec.clone();
    spec.replicas = replicas;
    names::revision(&job.name, &spec, statements) == revision
        || names::equal_revisions(&job.name, &spec, statements).iter().any(|equal| equal == revision)
}

/// The manifest's revision. A known revision is reused if it is equivalent and only spelled differently.
pub(crate) fn revision(job: &Job, status: &StreamingJobStatus, statements: &str) -> String {
    let revision = names::revision(&job.name, &job.spec, statements);
    let known = [
        status.deployed.as_ref().map(|deployed| &deployed.revision),
        status.operation.as_ref().and_then(|operation| operation.target_revision.as_ref()),
        status.plan.as_ref().map(|plan| &plan.revision),
        status.state.revision.as_ref(),
    ];

    let mut known = known.into_iter().flatten().peekable();
    if known.peek().is_none() || known.clone().any(|known| *known == revision) {
        return revision;
    }

    let equal = names::equal_revisions(&job.name, &job.spec, statements);
    known.find(|known| equal.contains(known)).cloned().unwrap_or(revision)
}
