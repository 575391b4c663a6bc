//! The webhook's own certificate: externally managed files, or a Secret that the operator and its replicas share.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use k8s_openapi::api::admissionregistration::v1::ValidatingWebhookConfiguration;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::json;

use crate::args::RunArgs;
use crate::controller::context::Context;
use crate::model::names;
use crate::model::names::FIELD_MANAGER;
use crate::workers::certificates;

/// Where the certificate comes from.
pub(super) enum Source {
    /// Externally managed files.
    Directory(std::path::PathBuf),
    /// A Secret that this operator and its replicas share.
    Own { context: Arc<Context>, namespace: String, service: String, configuration: Option<String> },
}

impl Source {
    pub(super) fn of(args: &RunArgs, context: Arc<Context>) -> Self {
        match &args.webhook_certificate_directory {
            Some(folder) => Self::Directory(folder.clone()),
            None => Self::Own {
                context,
                namespace: args.lease_namespace.clone(),
                service: args.webhook_service.clone(),
                configuration: args.webhook_configuration.clone(),
            },
        }
    }

    /// Returns the certificate and key as PEM, issuing new ones if they are due.
    pub(super) async fn read(&self) -> Result<(String, String)> {
        let (context, namespace, service, configuration) = match self {
            Self::Directory(folder) => {
                let certificate = tokio::fs::read_to_string(folder.join("tls.crt")).await.context("tls.crt")?;
                let key = tokio::fs::read_to_string(folder.join("tls.key")).await.context("tls.key")?;
                return Ok((certificate, key));
            }
            Self::Own { context, namespace, service, configuration } => (context, namespace, service, configuration),
        };

        let secrets: Api<Secret> = Api::namespaced(context.client.clone(), namespace);
        let name = format!("{service}-tls");
        let now = context.now();
        let mut found = secrets.get_opt(&name).await?;
        let mut contents = found.as_ref().map(texts).unwrap_or_default();
        if certificates::is_due_server(&contents, now) {
            let host = format!("{service}.{namespace}.svc");
            let issued =
                certificates::issue_server(&[host.clone(), format!("{host}.cluster.local")], context.options.lifetimes, now)?;

            // The previous CA stays trusted for a while: the API server may call a replica that has the old certificate.
            let before = contents
                .get(certificates::CA_CERTIFICATE)
                .and_then(|pem| certificates::first_certificate(pem))
                .unwrap_or_default();
            let data =
                BTreeMap::from([("ca.crt", format!("{}{before}", issued.0)), ("tls.crt", issued.1), ("tls.key", issued.2)]);
            let labels = json!({names::MANAGED_BY_LABEL: FIELD_MANAGER, "app.kubernetes.io/part-of": "tiderace"});
            let version = found.as_ref().and_then(|s| s.metadata.resource_version.clone());
            let secret = json!({
                "apiVersion": "v1", "kind": "Secret", "type": "Opaque", "stringData": data,
                "metadata": {"name": name, "namespace": namespace, "labels": labels, "resourceVersion": version},
            });

            // If two replicas find the Secret missing, one writes it and the other uses the result.
            let written = match &found {
                Some(_) => secrets.patch(&name, &PatchParams::apply(FIELD_MANAGER).force(), &Patch::Apply(&secret)).await,
                None => secrets.create(&PostParams::default(), &serde_json::from_value(secret)?).await,
            };
            match written {
                Ok(_) => {}
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                Err(error) => return Err(error).context("the webhook's Secret"),
            }
            found = secrets.get_opt(&name).await?;
            contents = found.as_ref().map(texts).unwrap_or_default();
        }

        if let Some(configuration) = configuration
            && let Err(error) = publish(context, configuration, &contents).await
        {
            tracing::warn!(%error, configuration, "cannot write the CA to the webhook configuration");
        }

        let get = |key: &str| contents.get(key).cloned().with_context(|| format!("the Secret {name} has no {key}"));
        Ok((get("tls.crt")?, get("tls.key")?))
    }
}

/// Writes the CA into the webhook configuration if it differs.
async fn publish(context: &Context, name: &str, contents: &certificates::Contents) -> Result<(), kube::Error> {
    let Some(ca) = contents.get(certificates::CA_CERTIFICATE) else { return Ok(()) };
    let api: Api<ValidatingWebhookConfiguration> = Api::all(context.client.clone());
    let Some(found) = api.get_opt(name).await? else { return Ok(()) };

    let webhooks = found.webhooks.unwrap_or_default();
    let bundle = k8s_openapi::ByteString(ca.clone().into_bytes());
    if webhooks.iter().all(|w| w.client_config.ca_bundle.as_ref() == Some(&bundle)) {
        return Ok(());
    }

    let webhooks: Vec<_> = webhooks
        .iter()
        .map(|w| json!({"name": w.name, "admissionReviewVersions": w.admission_review_versions, "sideEffects": w.side_effects, "clientConfig": {"caBundle": bundle}}))
        .collect();
    let patch = json!({"webhooks": webhooks});

    // Patch by name, so that the webhook's other fields are left alone.
    api.patch(
        name,
        &PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() },
        &Patch::Strategic(&patch),
    )
    .await?;

    Ok(())
}

fn texts(secret: &Secret) -> certificates::Contents {
    let data = secret.data.clone().unwrap_or_default();
    data.into_iter().filter_map(|(key, value)| Some((key, String::from_utf8(value.0).ok()?))).collect()
}
