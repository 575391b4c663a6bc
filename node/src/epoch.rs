//! One deploy epoch of a process: its ports, its host and its job, until a signal, a failure or a rescale.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use tiderace_crds::admin::v1::RescaleRequest;
use tiderace_crds::admin::{Problem, StopMode, WORKERS_MAX, WorkerState};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::WarmState;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::api::admin;
use crate::api::health::{self, Health};
use crate::config::Config;
use crate::config::STACK_BYTES;
use crate::host::{self, Clients, Host};
use crate::http::listener::{self, Limits};
use crate::http::tls::Certificates;
use crate::http::{Requests, answer};
use crate::job::plan_check;
use crate::job_file::{JobFile, Unusable};
use crate::machines::Machines;
use crate::peers::{self, Membership, Role};
use crate::secrets::Hidden;
use crate::state::Orders;
use crate::stop::{Exit, StopRequests};
use crate::transfer::{self, Transfer};
use crate::volume::work_directory::WorkLock;
use crate::{runs, setup, start};

/// How long a failed process stays up, so that the cause can be read from its status.
const FAILED_LINGER: Duration = Duration::from_secs(2);
/// How long a job may take to end after it is aborted.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A drain spends at most this part of its time waiting for standbys to catch up.
const WARM_UP_PART: u32 = 3;
const WARM_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The allocator returns freed memory to the OS when it next handles a block of this size, once the delay has passed.
const PURGE_TRIGGER_BYTES: usize = 1 << 20;
const PURGE_DELAY: Duration = Duration::from_secs(2);

/// What outlasts a deploy epoch.
pub(crate) struct Process {
    /// `None` for a planner that serves plain HTTP.
    pub certificates: Option<Arc<Certificates>>,
    pub hidden: Hidden,
    pub stop: StopRequests,
    /// Set on plain machines.
    pub machines: Option<Machines>,
    pub requests: Requests,
    pub warm: Arc<WarmState>,
    pub work_lock: Arc<WorkLock>,
}

/// What the process does next.
pub(crate) enum End {
    Exit(Exit),
    Rescale(RescaleRequest),
}

/// A planner has no `file`. An error means that the process can't serve at all.
pub(crate) async fn serve(
    process: &mut Process,
    config: &Config,
    file: Option<Result<JobFile, Unusable>>,
) -> Result<End, Diagnostic> {
    let certificates = process.certificates.clone();
    let requests = process.requests.clone();
    let order = setup::order_of(config)?;
    let previous_workers = order.as_ref().map_or(0, |order| order.previous_workers.min(WORKERS_MAX) as usize);
    let health_listener = listener::bind(config.listen_address, config.health_port).await?;

    let mut admin_listeners = Vec::new();
    for port in [config.admin_port].into_iter().chain(config.transfer_port).filter(|_| certificates.is_some()) {
        admin_listeners.push(listener::bind(config.listen_address, port).await?);
    }

    let membership = Membership::open(config, certificates.as_ref(), previous_workers).await?;
    let started_ms = host::now_ms();

    // The name comes from the manifest; a job with an unreadable manifest has none.
    let host = file.as_ref().map(|file| new_host(process, config, file.as_ref().map_or("", |file| file.name.as_str())));
    let transfer = host.clone().map(|host| Transfer::new(config, host, membership.ordinal(), previous_workers));
    if let (Some(host), Some(Ok(JobFile { serving: Some(_), .. })), Some(transfer)) = (&host, &file, &transfer)
        && membership.role() == Role::Worker
    {
        transfer.follow_server(Clients::start(host, config, membership.ordinal()).await?)?;
    }

    tracing::info!(
        admin = admin_listeners.first().map(local),
        health = local(&health_listener),
        planner = config.planner,
        version = env!("CARGO_PKG_VERSION"),
        "listening"
    );

    let (over, shutdown) = watch::channel(false);
    let health = Health { host: host.clone(), requests: requests.clone(), certificates: certificates.clone(), started_ms };
    let mut plain = health::routes(health);
    if config.planner {
        plain = plain.merge(admin::routes(None, config.connectors.clone(), Router::new(), admin::REQUEST_TIME_MAX));
    }

    let plain = answer::finished(plain, requests.clone());
    let mut services = vec![tokio::spawn(listener::serve(health_listener, None, plain, Limits::default(), shutdown.clone()))];
    let more = transfer.clone().map_or_else(Router::new, transfer::routes);
    let more = more.merge(process.machines.as_ref().map_or_else(Router::new, Machines::routes));
    let router =
        answer::finished(admin::routes(host.clone(), config.connectors.clone(), more, admin::REQUEST_TIME_MAX), requests);
    for listener in admin_listeners {
        let serving = listener::serve(listener, certificates.clone(), router.clone(), Limits::default(), shutdown.clone());
        services.push(tokio::spawn(serving));
    }

    let end = match (host, file, transfer) {
        (Some(host), Some(file), Some(transfer)) => {
            if let Some(machines) = process.machines.clone() {
                tokio::spawn(machines.follow(host.clone(), transfer.clone()));
            }
            let shared = host.clone();
            let own_config = config.clone();
            let work = move || match file {
                Ok(file) => host_job(&shared, &file, &own_config, membership, &Orders { order, transfer }),
                Err(unusable) => shared.fail(&plan_check::problems_of(&unusable.diagnostics)),
            };
            run(host, work, &mut process.stop, config).await
        }
        _ => {
            process.stop.next().await;
            Ok(End::Exit(Exit::Success))
        }
    };

    over.send_replace(true);
    for service in services {
        let _panicked = service.await;
    }

    end
}

fn new_host(process: &Process, config: &Config, job: &str) -> Arc<Host> {
    let host = Host::new(job, config.deploy_epoch).with_uid(start::uid(config)).with_work_lock(process.work_lock.clone());
    let host = host.with_termination_log(config.termination_log.clone()).with_hidden(process.hidden.clone());
    let follows_operator = process.machines.is_none();
    let has_more_epochs = !follows_operator || peers::can_rescale(config);
    Arc::new(if has_more_epochs { host.with_rescales(process.warm.clone(), follows_operator) } else { host })
}

fn local(listener: &TcpListener) -> String {
    listener.local_addr().as_ref().map_or_else(ToString::to_string, SocketAddr::to_string)
}

/// Runs `work` on the job's thread, and leaves the job when the epoch ends.
async fn run(
    host: Arc<Host>,
    work: impl FnOnce() + Send + 'static,
    stop: &mut StopRequests,
    config: &Config,
) -> Result<End, Diagnostic> {
    let spawned = host.threads.spawn(std::thread::Builder::new().name("job".to_owned()).stack_size(STACK_BYTES), work);
    spawned.map_err(|error| Diagnostic::new(Code::Internal, format!("cannot start a thread: {error}")))?;

    let end = wait(&host, stop, config).await;
    if matches!(end, End::Rescale(_)) {
        tokio::task::spawn_blocking(move || host.end_epoch()).await.map_err(Diagnostic::internal)??;
    } else {
        let _panicked = tokio::task::spawn_blocking(move || host.leave()).await;
    }

    Ok(end)
}

/// Watches the job until the epoch ends.
async fn wait(host: &Arc<Host>, stop: &mut StopRequests, config: &Config) -> End {
    let mut state = host.follow();
    let rescale = async { host.rescale.as_ref()?.subscribe().wait_for(Option::is_some).await.ok()?.clone() };
    tokio::select! {
        () = stop.next() => End::Exit(drain(host, stop, config).await),
        Some(request) = rescale => End::Rescale(request),
        failed = state.wait_for(|state| *state == WorkerState::Failed) => {
            drop(failed);
            tokio::select! {
                () = tokio::time::sleep(FAILED_LINGER) => {}
                () = stop.next() => {}
            }
            End::Exit(Exit::Failed)
        }
    }
}

/// Stops the job after a signal.
async fn drain(host: &Arc<Host>, stop: &mut StopRequests, config: &Config) -> Exit {
    let mut state = host.follow();
    let is_over = |state: &WorkerState| host::has_ended(*state);
    let grace = config.drain_timeout;
    let span = tracing::info_span!("drain", job = host.job(), epoch = host.epoch(), outcome = tracing::field::Empty);
    tracing::info!(parent: &span, seconds = grace.as_secs(), "received a signal; draining");

    let draining = async {
        await_standbys(host, grace / WARM_UP_PART).await;
        if !is_over(&host.state()) {
            host.stop(None, StopMode::Drain);
        }
        let _host_is_alive = state.wait_for(is_over).await;
    };

    let drained = tokio::select! {
        over = tokio::time::timeout(grace, draining) => over.is_ok(),
        () = stop.next() => false,
    };
    span.record("outcome", if drained { "drained" } else { "given up" });
    if !drained {
        tracing::warn!(parent: &span, "the drain did not complete; aborting with rows that have not reached the sinks");
        host.stop(None, StopMode::Cancel);
        let _stuck = tokio::time::timeout(ABORT_TIMEOUT, state.wait_for(is_over)).await;
        return Exit::Failed;
    }

    if host.state() == WorkerState::Failed { Exit::Failed } else { Exit::Success }
}

/// Lets rows flow until the workers that will take over have loaded this one's state, for at most `timeout`.
async fn await_standbys(host: &Host, timeout: Duration) {
    let Some(group) = host.group() else { return };
    group.announce_drain();
    let Some(standby) = group.lagging_standby() else { return };
    tracing::info!(job = host.job(), "waiting for worker {standby} to catch up, as it will take over");

    let caught_up = async {
        while group.lagging_standby().is_some() {
            tokio::time::sleep(WARM_UP_POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(timeout, caught_up).await.is_err() {
        tracing::warn!(job = host.job(), "worker {standby} has not caught up in time, so rows will wait while it loads state");
    }
}

/// Plans the job and runs it to its end, unless it has ended before.
fn host_job(host: &Arc<Host>, file: &JobFile, config: &Config, membership: Membership, orders: &Orders) {
    let ended = match membership.role() {
        Role::Worker => runs::run_job(host, file, config, membership, orders),
        Role::Donor => setup::donate(host, file, config, &membership, orders),
        Role::Spare => setup::be_spare(host, file, config, orders),
    };

    let is_interruption = |problem: &Problem| {
        [Code::RunInterrupted, Code::CheckpointStoreUnavailable].iter().any(|code| problem.code == code.to_string())
    };
    match ended {
        Ok(()) => {}
        // It was still waiting for its state.
        Err(problems) if host.is_asked_to_stop() && problems.iter().all(is_interruption) => {
            host.end(WorkerState::Stopped, |_| {})
        }
        Err(problems) => host.fail(&problems),
    }

    // Return memory to the OS: the process may stay up for a long time, and it shares the node.
    if host.rescale.is_none() {
        host.warm.clear();
    }

    if host.threads.pause(PURGE_DELAY) {
        drop(std::hint::black_box(Vec::<u8>::with_capacity(PURGE_TRIGGER_BYTES)));
    }
}
