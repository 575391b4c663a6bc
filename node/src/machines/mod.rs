//! A job on plain machines. Its workers find each other from one address, and work out the flags that the operator would set.
//! `docs/design/cluster.md` has the reasons.

mod gossip;
mod missed;
mod roster;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use serde_json::Value;
use tiderace_crds::admin::v1::{AbsentWorker, RescaleRequest, StartOrder, StatePolicy};
use tiderace_crds::admin::{PEER_PORT, StopMode, WorkerState};
use tiderace_crds::v1alpha1::Manifest;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::sync::lock;
use tiderace_runner::group::build;
use tiderace_runner::order::hash_of;
use tiderace_runner::workers_text;
use tokio::sync::watch;

use self::gossip::{Gossip, View};
use self::roster::{Agreement, Checkpointed, Own};
use crate::config::Config;
use crate::host::{Host, has_ended};
use crate::http::Requests;
use crate::http::answer;
use crate::http::listener::{self, Limits};
use crate::http::tls::Certificates;
use crate::job::plan_check;
use crate::job_file::JobFile;
use crate::setup;
use crate::stop::StopRequests;
use crate::transfer::Transfer;

/// The fields of a manifest that ask for something that only the operator does.
const OPERATOR_FIELDS: [&str; 4] = ["activeDeadlineSeconds", "autoscale", "restoreFrom", "snapshots"];
/// How often the addresses are passed on, as the Raft node may have been replaced.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a worker waits for the last checkpoint of a start that another replaces.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// This worker among the others, once they agree.
#[derive(Clone)]
pub(crate) struct Machines {
    gossip: Arc<Gossip>,
    /// What the manifest and the flags ask of a start.
    order: StartOrder,
    peer_port: u16,
}

impl Machines {
    /// Waits until all workers have the same job, and completes `config`. `None` if a signal comes first.
    pub async fn join(
        config: &mut Config,
        file: &JobFile,
        certificates: &Arc<Certificates>,
        stop: &mut StopRequests,
    ) -> Result<Option<Self>> {
        let missing = |flag| Diagnostic::new(Code::InvalidConfig, format!("a worker on a plain machine needs --{flag}"));
        let host = config.address.clone().ok_or_else(|| missing("address").hint("name the host at which the others reach it"))?;
        let ordinal = config.ordinal.ok_or_else(|| missing("ordinal").hint("number the workers from 0"))?;
        let order = order_of(config, file)?;
        certificates.for_peers()?;

        let definition = hash_of(&[&build(), &file.source.text, &file.sql, config.start_order.as_deref().unwrap_or_default()]);
        let port = listener::bind(config.listen_address, config.admin_port).await?;
        let own = Own { ordinal: ordinal.into(), workers: file.replicas, host, definition, restores: order.restore.is_some() };
        let gossip = Gossip::start(config, own)?;
        let (over, shutdown) = watch::channel(false);
        let router = answer::finished(gossip.routes(), Requests::default());

        let wait = async {
            let agreed = tokio::select! {
                agreed = await_agreement(gossip.view.subscribe()) => Some(agreed),
                () = stop.next() => None,
            };
            over.send_replace(true);
            agreed
        };

        let ((), agreed) =
            tokio::join!(listener::serve(port, Some(certificates.clone()), router, Limits::default(), shutdown), wait);
        let Some((agreement, hosts)) = agreed.transpose()? else { return Ok(None) };

        let this = Self { gossip, order, peer_port: config.peer_port.unwrap_or(PEER_PORT) };
        let RescaleRequest { epoch, workers, order, .. } = this.request(&agreement);
        config.start_order = Some(serde_json::to_string(&order).map_err(Diagnostic::internal)?);
        config.workers = workers as u16;
        config.deploy_epoch = epoch;
        config.peers = Some(addresses(&hosts, this.peer_port).join(","));
        Ok(Some(this))
    }

    /// What the operator would ask for.
    fn request(&self, agreement: &Agreement) -> RescaleRequest {
        let Agreement { epoch, definition, workers, absent, ordered_in, is_rebalance, previous_workers } = agreement;
        let mut order = if *is_rebalance { StartOrder::new("", StatePolicy::Keep) } else { self.order.clone() };
        order.id = hash_of(&[definition, &ordered_in.to_string()]);
        order.previous_workers = *previous_workers as u32;
        order.has_volume = true;
        order.expects_state = lock(&self.gossip.roster).checkpointed.is_some() && order.state == StatePolicy::Keep;

        // The next worker is its usual standby.
        let pods = agreement.pods();
        let with_host = |worker: &usize| {
            let host = (1..pods).map(|step| (worker + step) % pods).find(|next| next < workers && !absent.contains(next))?;
            Some(AbsentWorker::new(*worker as u32, host as u32))
        };
        order.absent = absent.iter().filter_map(with_host).collect();
        RescaleRequest::new(*epoch, *workers as u32, order)
    }

    /// For the admin port.
    pub fn routes(&self) -> Router {
        self.gossip.routes()
    }

    /// Follows workers that move to other hosts, until the workers agree on another start.
    pub async fn follow(self, host: Arc<Host>, transfer: Arc<Transfer>) {
        let mut views = self.gossip.view.subscribe();
        let error = loop {
            *lock(&self.gossip.state) = host.state();
            self.gossip.has_waiting_connector.store(host.full_status().has_waiting_connector, Ordering::Relaxed);
            let view = views.borrow_and_update().clone();
            match view {
                View::Agreed(Agreement { epoch, workers, .. }, hosts) if epoch == host.epoch() => {
                    let status = host.status();
                    if status.last_checkpoint_version.is_some() && status.started_from.is_some_and(|from| from.is_committed) {
                        let has_failover = host.group().is_some_and(|group| group.has_failover());
                        let has_finished = status.state == WorkerState::Finished;
                        let has_changed_tables = host.has_changed_tables();
                        let mut roster = lock(&self.gossip.roster);
                        roster.checkpointed =
                            Some(Checkpointed { epoch, workers, has_failover, has_finished }).max(roster.checkpointed);
                        if let Some(group) = host.group().filter(|_| has_changed_tables) {
                            roster.start_again(epoch, group.ordinal);
                        }
                    }

                    transfer.set_hosts(&hosts);
                    if let Some(group) = host.group() {
                        group.set_addresses(&addresses(&hosts, self.peer_port));
                    }
                }
                View::Agreed(agreement, _) => return move_on(&host, self.request(&agreement)).await,
                View::Failed(error) => break error,
                // Whoever removes a host stops it, or starts it with the next job file.
                View::Waiting(_) if self.gossip.is_donor() => {}
                View::Waiting(_) => {
                    break Diagnostic::new(Code::PeerMismatch, "the other workers have agreed on a later start of the job")
                        .hint("start this worker again, with their job file and program");
                }
            }

            let _unchanged = tokio::time::timeout(REFRESH_INTERVAL, views.changed()).await;
        };
        host.fail(&[plan_check::problem(&error, None)]);
    }
}

/// Stops the job at a checkpoint, and has this process begin the next epoch.
async fn move_on(host: &Host, next: RescaleRequest) {
    match &Vec::from_iter(next.order.absent.iter().map(|absent| absent.ordinal as usize))[..] {
        _ if host.has_changed_tables() => {}
        [] => tracing::info!("the workers have agreed on a start in which all get equal shares of the vnodes"),
        absent => tracing::warn!("the other workers share the vnodes of {}", workers_text(absent)),
    }
    host.stop(Some(&format!("epoch-{}", next.epoch)), StopMode::Drain);

    // After the timeout, the checkpoint before counts.
    let _late = tokio::time::timeout(STOP_TIMEOUT, host.follow().wait_for(|state| has_ended(*state))).await.map(drop);
    if let Some(rescale) = &host.rescale {
        rescale.send_replace(Some(next.clone()));
    }
}

/// Returns the start and the hosts.
async fn await_agreement(mut views: watch::Receiver<View>) -> Result<(Agreement, Vec<String>)> {
    loop {
        let view = views.borrow_and_update().clone();
        match view {
            View::Waiting(what) => tracing::info!("waiting for {what}"),
            View::Agreed(agreement, hosts) => return Ok((agreement, hosts)),
            View::Failed(error) => return Err(error),
        }
        views.changed().await.map_err(Diagnostic::internal)?;
    }
}

/// The order in the flags, if any, with what the manifest allows a start to do with the job's state.
fn order_of(config: &Config, file: &JobFile) -> Result<StartOrder> {
    let manifest = Manifest::parse(&file.source.text).ok();
    let spec =
        manifest.map_or(Ok(Value::Null), |manifest| serde_json::to_value(manifest.job.spec)).map_err(Diagnostic::internal)?;
    let is_suspended = spec["state"].as_str().is_some_and(|state| state != "Running");
    if let Some(field) = OPERATOR_FIELDS.into_iter().find(|field| !spec[field].is_null()).or(is_suspended.then_some("state")) {
        return Err(Diagnostic::new(Code::InvalidConfig, format!("spec.{field} is not supported on plain machines"))
            .hint("remove it, or run the job on Kubernetes"));
    }

    let shape = serde_json::json!([spec["config"], spec["resources"]["cpu"], file.replicas, file.max_parallelism]);
    let revision = hash_of(&[&file.sql, &shape.to_string()]);
    tracing::info!(revision, "joining job {}", file.name);

    let policy = match (spec["upgrade"]["mode"].as_str(), spec["upgrade"]["allowDroppedState"].as_str()) {
        (Some("Stateless"), _) => StatePolicy::Stateless,
        (_, Some(allowed)) if allowed == revision => StatePolicy::AllowDropped,
        (_, Some(allowed)) => {
            tracing::warn!("spec.upgrade.allowDroppedState names revision {allowed}, but this is revision {revision}");
            StatePolicy::Keep
        }
        (_, None) => StatePolicy::Keep,
    };

    let mut order = setup::order_of(config)?.unwrap_or_else(|| StartOrder::new("", policy));
    if policy != StatePolicy::Keep {
        order.state = policy;
    }
    order.resume_from_copies = spec["upgrade"]["resumeFromCopies"].as_u64().or(order.resume_from_copies);

    Ok(order)
}

fn addresses(hosts: &[String], port: u16) -> Vec<String> {
    hosts.iter().map(|host| format!("{host}:{port}")).collect()
}
