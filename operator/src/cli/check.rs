//! `tiderace-operator check`: verifies the operator's prerequisites. `helm test` runs it.

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::Client;
use kube::api::{Api, DynamicObject, ListParams, PostParams};

use crate::args::CheckArgs;
use crate::cluster::rbac::{RIGHTS, Right, Scope};
use crate::controller::context::resource;
use crate::model::names::API_VERSION;

/// The maximum age of the Lease's last renewal by the local clock, in seconds: twice its duration, to allow for clock skew.
const LEASE_SECONDS_MAX: i64 = 30;

/// Runs the checks and returns a sentence for each problem.
pub async fn check(args: &CheckArgs) -> Result<Vec<String>> {
    // Another library may have installed the same provider already.
    let _already = tiderace_tls::provider().install_default();
    let config = kube::Config::infer()
        .await
        .context("no cluster configuration found: set KUBECONFIG, or run in a pod with a service account")?;
    let client = Client::try_from(config)?;
    let mut problems = definitions(&client, &args.watch_namespaces).await;
    problems.extend(rights(&client, args).await?);
    problems.extend(lease(&client, args).await?);
    Ok(problems)
}

async fn definitions(client: &Client, namespaces: &[String]) -> Vec<String> {
    let mut problems = Vec::new();
    for kind in ["StreamingJob", "StreamingSnapshot"] {
        let resource = resource(API_VERSION, kind);
        let api: Api<DynamicObject> = match namespaces.first() {
            Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
            None => Api::all_with(client.clone(), &resource),
        };
        if let Err(error) = api.list_metadata(&ListParams::default().limit(1)).await {
            problems.push(format!("cannot list {kind}s ({error}): is the tiderace-crds chart installed?"));
        } else if let Some(outdated) = outdated_crd(client, &resource.plural).await {
            problems.push(outdated);
        }
    }

    problems
}

/// Describes the fields that the installed CRD of `plural` silently drops because it is older than this operator. Skipped if the
/// operator may not read the CRD.
pub(crate) async fn outdated_crd(client: &Client, plural: &str) -> Option<String> {
    let name = format!("{plural}.tiderace.dev");
    let installed = Api::<CustomResourceDefinition>::all(client.clone()).get_opt(&name).await.ok()??;
    let missing = tiderace_crds::missing_fields(&installed);

    (!missing.is_empty()).then(|| {
        format!(
            "CRD {name} is older than this operator and lacks the fields {}: upgrade the tiderace-crds chart",
            missing.join(", ")
        )
    })
}

/// Where a permission is needed: in the operator's namespace, in each watched one, or (`None`) in the whole cluster.
fn namespaces_for(right: &Right, args: &CheckArgs) -> Vec<Option<String>> {
    match right.scope {
        Scope::Own => vec![Some(args.lease_namespace.clone())],
        Scope::Jobs if args.watch_namespaces.is_empty() => vec![None],
        Scope::Jobs => args.watch_namespaces.iter().cloned().map(Some).collect(),
        // A namespace-scoped operator doesn't need cluster-wide permissions.
        Scope::Cluster if args.watch_namespaces.is_empty() => vec![None],
        Scope::Cluster => Vec::new(),
    }
}

async fn rights(client: &Client, args: &CheckArgs) -> Result<Vec<String>> {
    let reviews = Api::<SelfSubjectAccessReview>::all(client.clone());
    let mut problems = Vec::new();
    for right in RIGHTS {
        let (resource, subresource) = right.resource.split_once('/').map_or((right.resource, None), |(r, s)| (r, Some(s)));
        for (scope, verb) in
            namespaces_for(right, args).iter().flat_map(|scope| right.verbs.iter().map(move |verb| (scope, verb)))
        {
            let attributes = ResourceAttributes {
                group: Some(right.group.to_owned()),
                resource: Some(resource.to_owned()),
                subresource: subresource.map(ToOwned::to_owned),
                verb: Some((*verb).to_owned()),
                namespace: scope.clone(),
                ..ResourceAttributes::default()
            };

            let review = SelfSubjectAccessReview {
                spec: SelfSubjectAccessReviewSpec {
                    resource_attributes: Some(attributes),
                    ..SelfSubjectAccessReviewSpec::default()
                },
                ..SelfSubjectAccessReview::default()
            };

            let answer = reviews.create(&PostParams::default(), &review).await.context("cannot check permissions")?;
            if !answer.status.is_some_and(|status| status.allowed) {
                let scope =
                    scope.as_deref().map_or_else(|| "the whole cluster".to_owned(), |namespace| format!("namespace {namespace}"));
                problems.push(format!("missing permission to {verb} {} in {scope} (needed for: {})", right.resource, right.why));
            }
        }
    }

    Ok(problems)
}

async fn lease(client: &Client, args: &CheckArgs) -> Result<Option<String>> {
    let leases = Api::<Lease>::namespaced(client.clone(), &args.lease_namespace);
    let name = format!("{}/{}", args.lease_namespace, args.lease_name);
    let Some(lease) = leases.get_opt(&args.lease_name).await.with_context(|| format!("cannot read Lease {name}"))? else {
        return Ok(Some(format!("Lease {name} not found: no operator has been elected yet")));
    };

    let spec = lease.spec.unwrap_or_default();
    let holder = spec.holder_identity.unwrap_or_default();
    if holder.is_empty() {
        return Ok(Some(format!("Lease {name} has no holder: there is no leader")));
    }

    let age = spec.renew_time.map_or(i64::MAX, |at| Timestamp::now().as_second().saturating_sub(at.0.as_second()));
    Ok((age > LEASE_SECONDS_MAX).then(|| format!("{holder} has not renewed Lease {name} for {age} s: there is no leader")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(namespaces: &[&str]) -> CheckArgs {
        CheckArgs {
            watch_namespaces: namespaces.iter().map(ToString::to_string).collect(),
            lease_name: "l".to_owned(),
            lease_namespace: "own".to_owned(),
        }
    }

    #[test]
    fn rights_are_asked_for_where_they_are_needed() {
        let count = |scope: Scope, namespaces: &[&str]| {
            let right = RIGHTS.iter().find(|right| right.scope == scope);
            right.map(|right| namespaces_for(right, &args(namespaces)))
        };
        assert_eq!(count(Scope::Own, &["a", "b"]), Some(vec![Some("own".to_owned())]));
        assert_eq!(count(Scope::Jobs, &["a", "b"]), Some(vec![Some("a".to_owned()), Some("b".to_owned())]));
        assert_eq!(count(Scope::Jobs, &[]), Some(vec![None]));
        assert_eq!(count(Scope::Cluster, &["a"]), Some(vec![]));
    }
}
