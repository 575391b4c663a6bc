//! Certificates between the operator and a worker, when writing them goes wrong.

use std::sync::Arc;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use serde_json::json;
use tiderace_crds::admin::v1::StopRequest;
use tiderace_crds::admin::{StopMode, WorkerState};
use tiderace_operator::certificates::client_identity;
use tiderace_operator::names;
use tiderace_operator::worker_client::{CallError, Target};

use crate::api_server::{Fault, NAMESPACE};
use crate::operator::World;

/// Whichever write of a Secret fails, the operator reaches the worker in the end.
#[tokio::test]
async fn a_secret_that_is_not_written_costs_no_worker_its_trust() {
    let writes: Vec<usize> = {
        let mut world = World::new();
        world.change(json!({}));
        world.until_ready("Running").await;
        let state = world.server.state();
        let is_write = |k: &usize| state.asked[k - 1].resource == "secrets" && state.asked[k - 1].verb == "patch";
        (1..=state.calls).filter(is_write).collect()
    };
    assert!(writes.len() >= 2, "{writes:?}");

    for k in writes {
        for fault in [Fault::Answers(k, 500), Fault::DiesBefore(k), Fault::DiesAfter(k)] {
            let mut world = World::new();
            world.server.state().fault = fault.clone();
            world.change(json!({}));
            world.until_ready("Running").await;
            // The files in the pod are a minute old at most.
            world.advance(60);
            world.passes(3).await;
            world.server.state().workers.set(WorkerState::Finished);
            world.until_ready("Finished").await;
        }
    }
}

/// The pair of Secrets is written once for a new job: what its first pod has mounted stays good.
#[tokio::test]
async fn a_new_job_has_one_authority() {
    let mut world = World::new();
    world.change(json!({}));
    world.until_ready("Running").await;
    world.passes(3).await;

    let state = world.server.state();
    let writes = state.asked.iter().filter(|a| a.resource == "secrets" && a.verb == "patch").count();
    let versions = state.objects.iter().filter(|(k, _)| k.0 == "secrets").map(|(_, o)| o["data"]["ca.crt"].clone());
    let authorities: std::collections::BTreeSet<String> = versions.map(|ca| ca.to_string()).collect();
    assert_eq!(authorities.len(), 1);
    assert_eq!(writes, 2, "each Secret once");
}

/// Whoever has a certificate of the job's CA may ask, and the operator alone may order.
#[tokio::test]
async fn workers_take_orders_from_the_operator_alone() {
    let mut world = World::new();
    world.change(json!({}));
    world.until_ready("Running").await;

    let pod = world.server.get("pods", "orders-0").unwrap();
    let mut state = world.server.state();
    let contents = crate::worker::contents(&state, &(NAMESPACE.to_owned(), names::ca_secret("orders")));
    let operator = client_identity(&contents).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&contents["ca.crt"], KeyPair::from_pem(&contents["ca.key"]).unwrap()).unwrap();
    let mut other = CertificateParams::new(vec!["orders-1".to_owned()]).unwrap();
    other.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];

    let certificate = other.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap().pem();
    let order = StopRequest::new("x", 1, StopMode::Drain);
    for (certificate, refused_with) in [(certificate, Some(403)), (operator.certificate.clone(), None)] {
        let target = Target {
            address: pod["status"]["podIP"].as_str().unwrap().parse().unwrap(),
            server_name: names::server_name("orders", NAMESPACE),
            identity: Arc::new(tiderace_operator::certificates::ClientIdentity { certificate, ..operator.clone() }),
            token: u64::MAX,
        };

        let status = match state.stop(&target, &order) {
            Err(CallError::Refused { status, .. }) => Some(status),
            other => other.map(|()| None).unwrap(),
        };
        assert_eq!(status, refused_with);
    }
}
