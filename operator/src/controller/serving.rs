//! Keeps the roles and the certificate of `spec.serving` in one Secret, which the worker mounts and reloads.
//!
//! A pod's volumes are fixed, so mounting the user's own Secrets would take a restart for each new role. The Secret is written in
//! every state of the job: a revocation must not wait for an upgrade.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kube::api::{Api, ListParams};
use kube::core::ObjectMeta;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tiderace_crds::admin::{HTTPS_PORT, ROLES_FILE, RoleEntry, SQL_PORT};
use tiderace_crds::v1alpha1::{ServingRole, ServingSpec, ServingStatus, StreamingJobSpec, StreamingJobStatus};

use crate::cluster::ownership::{foreign_metadata, is_owned_by};
use crate::controller::context::Context;
use crate::controller::decide::{Job, Reason, Target};
use crate::controller::execute::{ExecuteError, at, gone, only, uid_of};
use crate::controller::observe::{both, contents, readers};
use crate::controller::render::TemplateInput;
use crate::model::names::{self, RENDERED_ANNOTATION};
use crate::workers::certificates::{self, CA_CERTIFICATE, CERTIFICATE, Contents, KEY};

const PASSWORD_BYTES_MAX: usize = 1024;

/// How a job's objects for serving differ from its manifest.
#[derive(Clone, Default)]
pub(crate) struct ServingChanges {
    /// Stays after `spec.serving` is removed, until nothing is left to clean up.
    pub status: Option<ServingStatus>,
    pub warnings: Vec<Reason>,
    pub foreign: Option<Reason>,
    /// The hash of the Secret as it is stored. The private key salts it.
    pub digest: Option<String>,
    writes: Vec<Value>,
    /// API versions, kinds and objects.
    deletions: Vec<(String, String, ObjectMeta)>,
    /// The pods that mount the Secret beside the workers.
    pub readers: Vec<Pod>,
    /// Those that a dead node never confirms the end of.
    lost_readers: Vec<ObjectMeta>,
}

/// The user's Secrets that `serving` refers to.
pub(crate) fn secret_names(serving: &ServingSpec) -> BTreeSet<String> {
    let passwords = serving.roles.iter().map(|role| role.password_secret_ref.name.clone());
    passwords.chain(serving.tls.iter().map(|tls| tls.secret_name.clone())).collect()
}

impl ServingChanges {
    /// Plans to write `wanted`, unless it is stored already or its name is taken. `found` has the stored object's data.
    fn compare(&mut self, job: &Job, wanted: Value, found: Option<(ObjectMeta, Contents)>) {
        if let Some((metadata, data)) = found {
            if let Some(problem) = foreign_metadata(&metadata, wanted["kind"].as_str().unwrap_or_default(), &job.uid) {
                self.foreign = both(self.foreign.take(), Some(problem));
                return;
            }

            let mut entries = wanted.get("stringData").unwrap_or(&wanted["data"]).as_object().into_iter().flatten();
            if entries.all(|(key, value)| data.get(key).map(String::as_str) == value.as_str())
                && is_owned_by(&metadata, &job.uid)
                && digest(&metadata).as_deref() == wanted["metadata"]["annotations"][RENDERED_ANNOTATION].as_str()
            {
                return;
            }
        }

        self.writes.push(wanted);
    }

    fn remove(&mut self, job: &Job, version: &str, kind: &str, found: Option<ObjectMeta>) {
        self.deletions.extend(
            found
                .filter(|metadata| is_owned_by(metadata, &job.uid))
                .map(|metadata| (version.to_owned(), kind.to_owned(), metadata)),
        );
    }

    /// A role without a password is left out, so deleting its Secret revokes it.
    fn entry(&mut self, role: &ServingRole, secrets: &BTreeMap<String, Contents>) -> Option<RoleEntry> {
        let name = &role.password_secret_ref.name;
        let key = &role.password_secret_ref.key;
        let problem = match secrets.get(name).map(|data| data.get(key).map(|text| text.trim_end_matches(['\r', '\n']))) {
            Some(Some(password)) if (1..=PASSWORD_BYTES_MAX).contains(&password.len()) => {
                return Some(RoleEntry::new(role, password));
            }
            Some(_) => format!("needs a key {key} with 1 to {PASSWORD_BYTES_MAX} bytes of text"),
            None => "not found".to_owned(),
        };

        let message = format!("role {} cannot log in: Secret {name} (spec.serving.roles) {problem}", role.name);
        self.warnings.push(Reason::new("SecretMissing", message));
        None
    }

    /// The user's certificate and key; while they are unusable, the stored ones.
    fn own_certificate(&mut self, name: &str, own: Option<&Contents>, stored: Option<&Contents>) -> Option<(String, String)> {
        own.and_then(certificates::server_pair).or_else(|| {
            let problem = if own.is_some() { "needs a tls.crt and a matching tls.key in PEM format" } else { "not found" };
            let message =
                format!("Secret {name} (spec.serving.tls) {problem}; clients get the previous certificate, or an issued one");
            self.warnings.push(Reason::new("SecretMissing", message));
            stored.and_then(certificates::server_pair)
        })
    }
}

impl Context {
    /// Costs no call for a job that doesn't serve. Nothing is written before the job has its CA.
    pub(crate) async fn observe_serving(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        target: &Target,
        ca: Option<&Contents>,
    ) -> Result<ServingChanges, kube::Error> {
        let mut changes = ServingChanges { status: status.serving.clone(), ..ServingChanges::default() };
        let is_relevant = job.deleted_at.is_none() && (job.spec.serving.is_some() || status.serving.is_some());
        let Some(ca) = ca.filter(|_| is_relevant) else { return Ok(changes) };
        let input = self.settings_input(job, status);
        self.observe_roles(job, &input, ca, &mut changes).await?;

        let is_issued = job.spec.serving.as_ref().is_some_and(|serving| serving.tls.is_none());
        let maps = Api::<ConfigMap>::namespaced(self.client.clone(), &job.namespace);
        let map = maps.get_opt(&names::ca_config_map(&job.name)).await?.map(|map| (map.metadata, map.data.unwrap_or_default()));
        match ca.get(CA_CERTIFICATE).filter(|_| is_issued) {
            Some(authorities) => changes.compare(job, input.ca_config_map(authorities), map),
            None => changes.remove(job, "v1", "ConfigMap", map.map(|(metadata, _)| metadata)),
        }
        self.observe_object(job, input.ingest_service(), job.spec.serving.is_some(), &mut changes).await?;

        let spec = self.spec_of_readers(job, status, target).await?;
        let ready_readers = self.observe_readers(job, status, &TemplateInput { spec: &spec, ..input }, &mut changes).await?;
        if job.spec.serving.is_some() {
            let status = changes.status.insert(ServingStatus::default());
            status.host = names::sql_host(&job.name, &job.namespace);
            status.sql_port = SQL_PORT;
            status.https_port = HTTPS_PORT;
            status.reader_host = ready_readers.map(|_| format!("{}.{}.svc", names::readers(&job.name), job.namespace));
            status.ready_readers = ready_readers;
            status.ca_config_map = is_issued.then(|| names::ca_config_map(&job.name));
        } else {
            let service = self.api("v1", "Service", &job.namespace).get_metadata_opt(&names::sql_service(&job.name)).await?;
            changes.remove(job, "v1", "Service", service.map(|service| service.metadata));
            changes.status.take_if(|_| changes.writes.is_empty() && changes.deletions.is_empty());
        }

        Ok(changes)
    }

    /// The manifest, with the pod of the deployed revision: a change reaches the readers only once the workers have accepted it.
    async fn spec_of_readers(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        target: &Target,
    ) -> Result<StreamingJobSpec, kube::Error> {
        let mut spec = job.spec.clone();
        let has_readers = spec.serving.as_ref().is_some_and(|serving| serving.replicas > Some(0));
        let deployed = status.deployed.as_ref().map(|deployed| &deployed.revision).filter(|_| has_readers);
        let Some(deployed) = deployed.filter(|deployed| *target != Target::Revision((*deployed).clone())) else {
            return Ok(spec);
        };

        match self.read_revision(job, deployed).await {
            Ok((stored, _)) => {
                spec.resources = stored.resources;
                spec.template = stored.template;
                spec.seccomp = stored.seccomp;
                spec.image_pull_secrets = stored.image_pull_secrets;
            }
            Err(ExecuteError::Kube { error, .. }) => return Err(*error),
            Err(_) => {}
        }

        Ok(spec)
    }

    /// Plans to write or delete an object, and returns it as it is stored. The job runs without it if its name is taken.
    async fn observe_object(
        &self,
        job: &Job,
        object: Value,
        is_wanted: bool,
        changes: &mut ServingChanges,
    ) -> Result<Option<Value>, kube::Error> {
        let [version, kind, name] =
            [&object["apiVersion"], &object["kind"], &object["metadata"]["name"]].map(|text| text.as_str().unwrap_or_default());
        let api = self.api(version, kind, &job.namespace);
        let found = existing(api.get(name).await)?;
        let (metadata, stored) = found.map(|found| (found.metadata, found.data)).unzip();
        if let Some(problem) = metadata.as_ref().and_then(|metadata| foreign_metadata(metadata, kind, &job.uid)) {
            changes.warnings.extend(is_wanted.then_some(problem));
            return Ok(None);
        }

        if !is_wanted {
            changes.remove(job, version, kind, metadata);
        } else if kind != "PodMonitor" || existing(api.get(&job.name).await)?.is_some() {
            // A cluster without PodMonitors has none for the workers either.
            let is_scaled = stored.as_ref().is_some_and(|stored| stored["spec"]["replicas"] != object["spec"]["replicas"]);
            changes.compare(job, object, metadata.filter(|_| !is_scaled).map(|metadata| (metadata, Contents::new())));
        }

        Ok(stored)
    }

    /// The number of ready readers, while the job wants readers or has any of their objects.
    async fn observe_readers(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        input: &TemplateInput<'_>,
        changes: &mut ServingChanges,
    ) -> Result<Option<u32>, kube::Error> {
        let serving = job.spec.serving.clone().unwrap_or_default();
        let mut ready = (serving.replicas > Some(0)).then_some(0);

        // The status says so first, so that no object is forgotten.
        if changes.status.as_ref().is_none_or(|status| status.reader_host.is_none()) {
            return Ok(ready);
        }

        for (object, is_wanted) in input.reader_objects(&serving) {
            let stored = self.observe_object(job, object, is_wanted, changes).await?;
            ready = ready.max(stored.map(|stored| stored["status"]["readyReplicas"].as_u64().unwrap_or(0) as u32));
        }

        let selector =
            Vec::from_iter(names::reader_selector(&job.name).iter().map(|(key, value)| format!("{key}={value}"))).join(",");
        changes.readers =
            Api::namespaced(self.client.clone(), &job.namespace).list(&ListParams::default().labels(&selector)).await?.items;
        changes.lost_readers = readers::lost(&changes.readers, self.now());
        changes.warnings.extend(self.reader_problem(job, status, &changes.readers).await?);
        Ok(ready)
    }

    /// Without `spec.serving` the Secret stays, with no roles: a rollback may mount it again.
    async fn observe_roles(
        &self,
        job: &Job,
        input: &TemplateInput<'_>,
        ca: &Contents,
        changes: &mut ServingChanges,
    ) -> Result<(), kube::Error> {
        let api = Api::<Secret>::namespaced(self.client.clone(), &job.namespace);
        let name = names::serving_secret(&job.name);
        let serving = job.spec.serving.clone().unwrap_or_default();
        let mut secrets = BTreeMap::new();
        for name in secret_names(&serving) {
            secrets.extend(api.get_opt(&name).await?.map(|secret| (name, contents(secret))));
        }

        let found = api.get_opt(&name).await?.map(|secret| (secret.metadata.clone(), contents(secret)));
        changes.digest = found.as_ref().and_then(|(metadata, _)| digest(metadata));

        let stored = found.as_ref().map(|(_, data)| data);
        let own = serving.tls.and_then(|tls| changes.own_certificate(&tls.secret_name, secrets.get(&tls.secret_name), stored));
        let issue = || certificates::for_clients(&job.name, &job.namespace, ca, stored, self.options.lifetimes, self.now());

        // A broken CA is repaired by this pass, which causes another.
        let Some((certificate, key)) = own.or_else(issue) else { return Ok(()) };
        let mut roles: Vec<RoleEntry> = serving.roles.iter().filter_map(|role| changes.entry(role, &secrets)).collect();
        roles.extend((serving.replicas > Some(0)).then(|| reader_role(stored, ca)));

        let data = BTreeMap::from([(ROLES_FILE, json!(roles).to_string()), (CERTIFICATE, certificate), (KEY, key)]);
        changes.compare(job, input.secret(&name, "Opaque", &data), found);
        Ok(())
    }

    pub(crate) async fn apply_serving(&self, job: &Job, changes: &ServingChanges) -> Result<(), ExecuteError> {
        if !self.leadership.is_held() {
            return Ok(());
        }

        for object in &changes.writes {
            self.apply(job, object).await?;
        }

        for (version, kind, metadata) in &changes.deletions {
            let name = metadata.name.as_deref().unwrap_or_default();
            let deleted = self.api(version, kind, &job.namespace).delete(name, &only(&uid_of(metadata))).await;
            gone(deleted.map(drop)).or_else(at(format!("deleting the {kind} {name}")))?;
        }

        let pods = Api::<Pod>::namespaced(self.client.clone(), &job.namespace);
        for metadata in &changes.lost_readers {
            let name = metadata.name.as_deref().unwrap_or_default();
            let deleted = pods.delete(name, &only(&uid_of(metadata)).grace_period(0)).await;
            gone(deleted.map(drop)).or_else(at(format!("deleting the pod {name}")))?;
        }

        Ok(())
    }
}

/// Unlike `get_opt`, it also takes a kind that the cluster lacks for a missing object.
fn existing<T>(answer: Result<T, kube::Error>) -> Result<Option<T>, kube::Error> {
    match answer {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        answer => answer.map(Some),
    }
}

/// Its password is derived from the CA's key, which no pod has, and then kept.
fn reader_role(stored: Option<&Contents>, ca: &Contents) -> RoleEntry {
    let roles: Option<Vec<RoleEntry>> = stored.and_then(|stored| serde_json::from_str(stored.get(ROLES_FILE)?).ok());
    let derived =
        || Sha256::digest(json!([RoleEntry::READER, ca]).to_string()).iter().map(|byte| format!("{byte:02x}")).collect();
    RoleEntry::of_readers(
        roles.into_iter().flatten().find(|role| role.name == RoleEntry::READER).map_or_else(derived, |role| role.password),
    )
}

fn digest(metadata: &ObjectMeta) -> Option<String> {
    metadata.annotations.as_ref()?.get(RENDERED_ANNOTATION).cloned()
}
