//! One deploy epoch of a process: its ports, its host and its job, until a signal, a failure or a rescale.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use tiderace_crds::admin::v1::RescaleRequest;
use tiderace_crds::admin::{Problem, StopMode, WORKERS_MAX, WorkerState};
use tiderace_engine::error::{Code, Diagnostic};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::clients::Clients;
use super::host::{self, Host};
use super::http::health::{self, Health};
use super::http::listener::{self, Limits};
use super::http::{admin, answer};
use super::machines::Machines;
use super::peers::{self, Membership, Role};
use super::setup::{self, Orders};
use super::{Process, STACK_BYTES, Signals, runs, start};
use crate::args::ServeArgs;
use crate::exit::Exit;
use crate::job::plan_check;
use crate::job_file::{JobFile, Unusable};
use crate::transfer::{self, Transfer};

/// How long a failed process stays up, so that the cause can be read from its status.
const FAILED_LINGER: Duration = Duration::from_secs(2);
/// How long a job may take to end after it is aborted.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The allocator returns freed memory to the OS when it next handles a block of this size, once the delay has passed.
const PURGE_TRIGGER_BYTES: usize = 1 << 20;
const PURGE_DELAY: Duration = Duration::from_secs(2);

/// What the process does next.
pub(super) enum End {
    Exit(Exit),
    Rescale(RescaleRequest),
}

/// A planner has no `file`. An error means that the process can't serve at all.
pub(super) async fn serve(
    process: &mut Process,
    arguments: &ServeArgs,
    file: Option<Result<JobFile, Unusable>>,
) -> Result<End, Diagnostic> {
    let certificates = process.certificates.clone();
    let requests = process.requests.clone();
    let order = setup::order_of(arguments)?;
    let previous_workers = order.as_ref().map_or(0, |order| order.previous_workers.min(WORKERS_MAX) as usize);
    let health_listener = listener::bind(arguments.listen_address, arguments.health_port).await?;

    let mut admin_listeners = Vec::new();
    for port in [arguments.admin_port].into_iter().chain(arguments.transfer_port).filter(|_| certificates.is_some()) {
        admin_listeners.push(listener::bind(arguments.listen_address, port).await?);
    }

    let membership = Membership::open(arguments, certificates.as_ref(), previous_workers).await?;
    let started_ms = host::now_ms();

    // The name comes from the manifest; a job with an unreadable manifest has none.
    let host = file.as_ref().map(|file| new_host(process, arguments, file.as_ref().map_or("", |file| file.name.as_str())));
    let transfer = host.clone().map(|host| Transfer::new(arguments, host, membership.ordinal(), previous_workers));
    if let (Some(host), Some(Ok(JobFile { serving: Some(_), .. })), Some(transfer)) = (&host, &file, &transfer)
        && membership.role() == Role::Worker
    {
        Clients::start(host, arguments, membership.ordinal(), transfer.clone()).await?;
    }

    tracing::info!(
        admin = admin_listeners.first().map(local),
        health = local(&health_listener),
        planner = arguments.planner,
        version = env!("CARGO_PKG_VERSION"),
        "listening"
    );

    let (over, shutdown) = watch::channel(false);
    let health = Health { host: host.clone(), requests: requests.clone(), certificates: certificates.clone(), started_ms };
    let mut plain = health::routes(health);
    if arguments.planner {
        plain = plain.merge(admin::routes(None, Router::new(), admin::REQUEST_TIME_MAX));
    }

    let plain = answer::finished(plain, requests.clone());
    let mut services = vec![tokio::spawn(listener::serve(health_listener, None, plain, Limits::default(), shutdown.clone()))];
    let more = transfer.clone().map_or_else(Router::new, transfer::routes);
    let more = more.merge(process.machines.as_ref().map_or_else(Router::new, Machines::routes));
    let router = answer::finished(admin::routes(host.clone(), more, admin::REQUEST_TIME_MAX), requests);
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
            let flags = arguments.clone();
            let work = move || match file {
                Ok(file) => host_job(&shared, &file, &flags, membership, &Orders { order, transfer }),
                Err(unusable) => shared.fail(&plan_check::problems_of(&unusable.diagnostics)),
            };
            run(host, work, &mut process.signals, arguments).await
        }
        _ => {
            process.signals.next().await;
            Ok(End::Exit(Exit::Success))
        }
    };

    over.send_replace(true);
    for service in services {
        let _panicked = service.await;
    }

    end
}

fn new_host(process: &Process, arguments: &ServeArgs, job: &str) -> Arc<Host> {
    let host = Host::new(job, arguments.deploy_epoch).with_uid(start::uid(arguments));
    let host = host.with_termination_log(arguments.termination_log.clone()).with_hidden(process.hidden.clone());
    let follows_operator = process.machines.is_none();
    let has_more_epochs = !follows_operator || peers::can_rescale(arguments);
    Arc::new(if has_more_epochs { host.with_rescales(process.warm.clone(), follows_operator) } else { host })
}

fn local(listener: &TcpListener) -> String {
    listener.local_addr().as_ref().map_or_else(ToString::to_string, SocketAddr::to_string)
}

/// Runs `work` on the job's thread, and leaves the job when the epoch ends.
async fn run(
    host: Arc<Host>,
    work: impl FnOnce() + Send + 'static,
    signals: &mut Signals,
    arguments: &ServeArgs,
) -> Result<End, Diagnostic> {
    let spawned = host.threads.spawn(std::thread::Builder::new().name("job".to_owned()).stack_size(STACK_BYTES), work);
    spawned.map_err(|error| Diagnostic::new(Code::Internal, format!("cannot start a thread: {error}")))?;

    let end = wait(&host, signals, arguments).await;
    if matches!(end, End::Rescale(_)) {
        tokio::task::spawn_blocking(move || host.end_epoch()).await.map_err(Diagnostic::internal)??;
    } else {
        let _panicked = tokio::task::spawn_blocking(move || host.leave()).await;
    }

    Ok(end)
}

/// Watches the job until the epoch ends.
async fn wait(host: &Arc<Host>, signals: &mut Signals, arguments: &ServeArgs) -> End {
    let mut state = host.follow();
    let rescale = async { host.rescale.as_ref()?.subscribe().wait_for(Option::is_some).await.ok()?.clone() };
    tokio::select! {
        () = signals.next() => End::Exit(drain(host, signals, arguments).await),
        Some(request) = rescale => End::Rescale(request),
        failed = state.wait_for(|state| *state == WorkerState::Failed) => {
            drop(failed);
            tokio::select! {
                () = tokio::time::sleep(FAILED_LINGER) => {}
                () = signals.next() => {}
            }
            End::Exit(Exit::Failed)
        }
    }
}

/// Stops the job after a signal.
async fn drain(host: &Arc<Host>, signals: &mut Signals, arguments: &ServeArgs) -> Exit {
    let mut state = host.follow();
    let is_over = |state: &WorkerState| host::has_ended(*state);
    let grace = Duration::from_secs(arguments.drain_seconds);
    let span = tracing::info_span!("drain", job = host.job(), epoch = host.epoch(), outcome = tracing::field::Empty);
    tracing::info!(parent: &span, seconds = grace.as_secs(), "received a signal; draining");

    if !is_over(&host.state()) {
        host.stop(None, StopMode::Drain);
    }

    let drained = tokio::select! {
        over = tokio::time::timeout(grace, state.wait_for(is_over)) => over.is_ok(),
        () = signals.next() => false,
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

/// Plans the job and runs it to its end, unless it has ended before.
fn host_job(host: &Arc<Host>, file: &JobFile, arguments: &ServeArgs, membership: Membership, orders: &Orders) {
    let ended = match membership.role() {
        Role::Worker => runs::run_job(host, file, arguments, membership, orders),
        Role::Donor => setup::donate(host, file, arguments, &membership, orders),
        Role::Spare => setup::be_spare(host, file, arguments, orders),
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
