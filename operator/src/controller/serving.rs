//! Keeps the roles and the certificate of `spec.serving` in one Secret, which the worker mounts and reloads.
//!
//! A pod's volumes are fixed, so mounting the user's own Secrets would take a restart for each new role. The Secret is written in
//! every state of the job: a revocation must not wait for an upgrade.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::Api;
use kube::core::ObjectMeta;
use serde_json::{Value, json};
use tiderace_crds::admin::{HTTPS_PORT, ROLES_FILE, RoleEntry, SQL_PORT};
use tiderace_crds::v1alpha1::{ServingRole, ServingSpec, ServingStatus, StreamingJobStatus};

use crate::cluster::ownership::{foreign_metadata, is_owned_by};
use crate::controller::context::Context;
use crate::controller::decide::{Job, Reason};
use crate::controller::execute::{ExecuteError, at, gone, only, uid_of};
use crate::controller::observe::{both, contents};
use crate::controller::render::TemplateInput;
use crate::controller::render::names::{self, RENDERED_ANNOTATION};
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
    /// Kinds and objects.
    deletions: Vec<(&'static str, ObjectMeta)>,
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

    fn remove(&mut self, job: &Job, kind: &'static str, found: Option<ObjectMeta>) {
        self.deletions.extend(found.filter(|metadata| is_owned_by(metadata, &job.uid)).map(|metadata| (kind, metadata)));
    }

    /// A role without a password is left out, so deleting its Secret revokes it.
    fn entry(&mut self, role: &ServingRole, secrets: &BTreeMap<String, Contents>) -> Option<RoleEntry> {
        let (name, key) = (&role.password_secret_ref.name, &role.password_secret_ref.key);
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
        ca: Option<&Contents>,
    ) -> Result<ServingChanges, kube::Error> {
        let mut changes = ServingChanges { status: status.serving.clone(), ..ServingChanges::default() };
        let is_relevant = job.deleted_at.is_none() && (job.spec.serving.is_some() || status.serving.is_some());
        let Some(ca) = ca.filter(|_| is_relevant) else { return Ok(changes) };
        let input = self.render_input(job, &job.spec, "", "", self.current_image(job, status));
        self.observe_roles(job, &input, ca, &mut changes).await?;

        let is_issued = job.spec.serving.as_ref().is_some_and(|serving| serving.tls.is_none());
        let maps = Api::<ConfigMap>::namespaced(self.client.clone(), &job.namespace);
        let map = maps.get_opt(&names::ca_config_map(&job.name)).await?.map(|map| (map.metadata, map.data.unwrap_or_default()));
        match ca.get(CA_CERTIFICATE).filter(|_| is_issued) {
            Some(authorities) => changes.compare(job, input.ca_config_map(authorities), map),
            None => changes.remove(job, "ConfigMap", map.map(|(metadata, _)| metadata)),
        }
        if job.spec.serving.is_some() {
            let status = changes.status.insert(ServingStatus::default());
            (status.host, status.sql_port, status.https_port) =
                (names::sql_host(&job.name, &job.namespace), SQL_PORT, HTTPS_PORT);
            status.ca_config_map = is_issued.then(|| names::ca_config_map(&job.name));
        } else {
            let service = self.api("v1", "Service", &job.namespace).get_metadata_opt(&names::sql_service(&job.name)).await?;
            changes.remove(job, "Service", service.map(|service| service.metadata));
            changes.status.take_if(|_| changes.writes.is_empty() && changes.deletions.is_empty());
        }
        Ok(changes)
    }

    /// Without `spec.serving` the Secret stays, with no roles: a rollback may mount it again.
    async fn observe_roles(
        &self,
        job: &Job,
        input: &TemplateInput<'_>,
        ca: &Contents,
        changes: &mut ServingChanges,
    ) -> Result<(), kube::Error> {
        let (api, name) = (Api::<Secret>::namespaced(self.client.clone(), &job.namespace), names::serving_secret(&job.name));
        let (serving, mut secrets) = (job.spec.serving.clone().unwrap_or_default(), BTreeMap::new());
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
        let roles: Vec<RoleEntry> = serving.roles.iter().filter_map(|role| changes.entry(role, &secrets)).collect();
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
        for (kind, metadata) in &changes.deletions {
            let name = metadata.name.as_deref().unwrap_or_default();
            let deleted = self.api("v1", kind, &job.namespace).delete(name, &only(&uid_of(metadata))).await;
            gone(deleted.map(drop)).or_else(at(format!("deleting the {kind} {name}")))?;
        }
        Ok(())
    }
}

fn digest(metadata: &ObjectMeta) -> Option<String> {
    metadata.annotations.as_ref()?.get(RENDERED_ANNOTATION).cloned()
}
