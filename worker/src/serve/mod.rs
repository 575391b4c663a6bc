//! `tiderace serve`: the process of a worker, in a pod or on a plain machine.
//!
//! ```text
//! job.yaml, job.sql, secrets ─▶ plan ─▶ Host ── Job (pinned cores)
//!            volume ─ WorkDirectory ─────┤  ▲
//!                                        │  └ SIGTERM, /v1/stop
//!   operator ── mTLS ── admin ───────────┤
//!   kubelet, Prometheus ── health, metrics
//! ```
//! It finds its state as the operator's start order says (`setup`).
//! The process joins the job's Raft group, also as its only worker, and takes part in one run after another. If the job ends normally,
//! the process stays up, so that the final status can be read and nothing restarts the job. If this worker fails, the process exits
//! and the kubelet restarts it.

mod allocator;
mod clients;
mod credentials;
pub(crate) mod host;
pub(crate) mod http;
mod log;
mod machines;
mod peers;
mod runs;
mod secrets;
mod setup;
mod start;
pub(crate) mod state;
pub(crate) mod termination;
pub(crate) mod volume;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use tiderace_crds::admin::{Problem, StopMode, WORKERS_MAX, WorkerState};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_runner::first_error;
use tokio::net::TcpListener;
use tokio::sync::watch;

pub use http::metrics::{METRICS, MetricKind, MetricSpec, metrics_markdown};
pub use http::openapi::{document_text as openapi_text, markdown as openapi_markdown};

use crate::cli::args::ServeArgs;
use crate::cli::exit::Exit;
use crate::job::job_file::JobFile;
use crate::job::plan_check;
use crate::output::console::Console;
use crate::transfer::{self, Transfer};

use self::clients::Clients;
use self::host::Host;
use self::http::health::{self, Health};
use self::http::listener::{self, Limits};
use self::http::tls::Certificates;
use self::http::{admin, answer};
use self::machines::Machines;
use self::peers::Membership;
use self::secrets::Hidden;
use self::setup::Orders;

/// How long a failed process stays up, so that the cause can be read from its status.
const FAILED_LINGER: Duration = Duration::from_secs(2);
/// How long a job may take to end after it is aborted.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long shutdown waits for its last spans to be sent.
const SPAN_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The allocator returns freed memory to the OS when it next handles a block of this size, once the delay has passed.
const PURGE_TRIGGER_BYTES: usize = 1 << 20;
const PURGE_DELAY: Duration = Duration::from_secs(2);
/// Threads for the admin API and probes.
const SERVICE_THREADS: usize = 2;
/// Plans of deeply nested SQL need a large stack.
const STACK_BYTES: usize = 16 << 20;

/// Requests that were answered, by path and status. Paths are those of the routes, so their number is bounded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Requests(Arc<Mutex<BTreeMap<(String, u16), u64>>>);

impl Requests {
    fn count(&self, path: &str, status: u16) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner).entry((path.to_owned(), status)).or_default() += 1;
    }

    fn counts(&self) -> BTreeMap<(String, u16), u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Serves until a signal arrives or the job fails.
pub(crate) fn run(console: &Console, arguments: ServeArgs) -> Exit {
    allocator::fit_to_container();
    let hidden = Hidden::default();
    let exporter = match log::start(&arguments, hidden.clone()) {
        Ok(exporter) => exporter,
        Err(reason) => {
            let error = Diagnostic::new(Code::InvalidConfig, reason).hint("for example: info,tiderace_engine=debug");
            return console.refuse_alone(error);
        }
    };
    log::log_panics();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(SERVICE_THREADS)
        .thread_stack_size(STACK_BYTES)
        .thread_name("service")
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return console.refuse_alone(Diagnostic::new(Code::Internal, format!("cannot start a thread: {error}"))),
    };
    let exit = runtime.block_on(async {
        let (end, ended) = tokio::sync::oneshot::channel::<()>();
        let spans = exporter.map(|exporter| {
            tokio::spawn(exporter.run(async {
                // Whether the sender fired or was dropped, the process is exiting.
                let _over = ended.await;
            }))
        });
        let exit = serve(arguments, hidden).await;
        drop(end);
        if let Some(spans) = spans {
            // Flush the remaining spans; an unreachable collector must not block shutdown.
            let _sent = tokio::time::timeout(SPAN_FLUSH_TIMEOUT, spans).await;
        }
        exit
    });
    // An abandoned planning task may still be running.
    runtime.shutdown_timeout(Duration::from_secs(1));
    exit
}

async fn serve(mut arguments: ServeArgs, hidden: Hidden) -> Exit {
    let is_on_machines = Machines::are_wanted(&mut arguments);
    let mut signals = match Signals::listen() {
        Ok(signals) => signals,
        Err(error) => {
            return refuse(&arguments, &Diagnostic::new(Code::Internal, format!("cannot install signal handlers: {error}")));
        }
    };
    // A planner has no secrets and changes nothing, so it serves plain HTTP if it has no certificates.
    let is_plain = arguments.planner && !arguments.tls_directory.exists();
    let certificates = match (!is_plain).then(|| Certificates::load(&arguments.tls_directory)).transpose() {
        Ok(certificates) => certificates,
        Err(error) => return refuse(&arguments, &error),
    };
    let file = (!arguments.planner).then(|| JobFile::read(&arguments.job_directory));
    let machines = match file.as_ref().zip(certificates.as_ref()).filter(|_| is_on_machines) {
        Some((Ok(file), certificates)) => match Machines::join(&mut arguments, file, certificates, &mut signals).await {
            Ok(None) => return Exit::Success,
            Ok(joined) => joined,
            Err(error) => return refuse(&arguments, &error),
        },
        Some((Err(unusable), _)) => return refuse(&arguments, &first_error(unusable.diagnostics.clone())),
        None => None,
    };
    let arguments = Arc::new(arguments);
    let order = match setup::order_of(&arguments) {
        Ok(order) => order,
        Err(error) => return refuse(&arguments, &error),
    };
    let previous_workers = order.as_ref().map_or(0, |order| order.previous_workers.min(WORKERS_MAX) as usize);
    let address = arguments.listen_address;
    let bound = async {
        let health = listener::bind(address, arguments.health_port).await?;
        let mut admin = Vec::new();
        for port in [arguments.admin_port].into_iter().chain(arguments.transfer_port).filter(|_| certificates.is_some()) {
            admin.push(listener::bind(address, port).await?);
        }
        let membership = Membership::open(&arguments, certificates.as_ref(), previous_workers).await?;
        Ok::<_, Diagnostic>((health, admin, membership))
    };
    let (health_listener, admin_listeners, membership) = match bound.await {
        Ok(listeners) => listeners,
        Err(error) => return refuse(&arguments, &error),
    };
    let started_ms = host::now_ms();
    // The name comes from the manifest; a job with an unreadable manifest has none.
    let host = file.as_ref().map(|file| {
        let name = file.as_ref().map_or("", |file| file.name.as_str());
        let host = Host::new(name, arguments.deploy_epoch).with_uid(start::uid(&arguments));
        Arc::new(host.with_termination_log(arguments.termination_log.clone()).with_hidden(hidden))
    });
    let transfer = host.clone().map(|host| Transfer::new(&arguments, host, membership.ordinal(), previous_workers));
    if let (Some(host), Some(Ok(JobFile { serving: Some(_), .. })), Some(transfer)) = (&host, &file, &transfer)
        && !membership.is_donor()
        && let Err(error) = Clients::start(host, &arguments, membership.ordinal(), transfer.clone()).await
    {
        return refuse(&arguments, &error);
    }
    tracing::info!(
        admin = admin_listeners.first().map(local),
        health = local(&health_listener),
        planner = arguments.planner,
        version = env!("CARGO_PKG_VERSION"),
        "listening"
    );
    let requests = Requests::default();
    let (over, shutdown) = watch::channel(false);
    let health = Health { host: host.clone(), requests: requests.clone(), certificates: certificates.clone(), started_ms };
    let mut plain = health::routes(health);
    if arguments.planner {
        plain = plain.merge(admin::routes(None, Router::new(), admin::REQUEST_TIME_MAX));
    }
    let plain = answer::finished(plain, requests.clone());
    let mut services = vec![tokio::spawn(listener::serve(health_listener, None, plain, Limits::default(), shutdown.clone()))];
    let mut follow = None;
    if let Some(certificates) = certificates {
        let more = transfer.clone().map_or_else(Router::new, transfer::routes);
        let more = more.merge(machines.as_ref().map_or_else(Router::new, Machines::routes));
        let router = answer::finished(admin::routes(host.clone(), more, admin::REQUEST_TIME_MAX), requests);
        for listener in admin_listeners {
            let serving =
                listener::serve(listener, Some(certificates.clone()), router.clone(), Limits::default(), shutdown.clone());
            services.push(tokio::spawn(serving));
        }
        follow = Some(tokio::spawn(certificates.follow()));
    }
    let exit = match (host, file, transfer) {
        (Some(host), Some(file), Some(transfer)) => {
            if let Some(machines) = machines {
                tokio::spawn(machines.follow(host.clone(), transfer.clone()));
            }
            let (thread_host, thread_arguments) = (host.clone(), arguments.clone());
            let thread = std::thread::Builder::new().name("job".to_owned()).stack_size(STACK_BYTES).spawn(move || {
                let file = match file {
                    Ok(file) => file,
                    Err(unusable) => {
                        return thread_host.fail(&plan_check::problems_of(&unusable.diagnostics));
                    }
                };
                host_job(&thread_host, &file, &thread_arguments, membership, &Orders { order, transfer });
            });
            match thread {
                Ok(_) => {
                    let exit = wait(&host, &mut signals, &arguments).await;
                    let _panicked = tokio::task::spawn_blocking(move || host.leave()).await;
                    exit
                }
                Err(error) => refuse(&arguments, &Diagnostic::new(Code::Internal, format!("cannot start a thread: {error}"))),
            }
        }
        _ => {
            signals.next().await;
            Exit::Success
        }
    };
    if let Some(follow) = follow {
        follow.abort();
    }
    over.send_replace(true);
    for service in services {
        let _panicked = service.await;
    }
    tracing::info!(exit = exit.code(), "exiting");
    exit
}

fn local(listener: &TcpListener) -> String {
    listener.local_addr().as_ref().map_or_else(ToString::to_string, SocketAddr::to_string)
}

/// Reports why the process can't serve at all.
fn refuse(arguments: &ServeArgs, error: &Diagnostic) -> Exit {
    let problem = plan_check::problem(error, None);
    tracing::error!(code = problem.code, hint = problem.hint, "{}", problem.message);
    termination::write_problems(&arguments.termination_log, &[problem]);
    Exit::Failed
}

/// SIGTERM and SIGINT.
pub(crate) struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

impl Signals {
    pub(crate) fn listen() -> std::io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Watches the job until the process must exit.
async fn wait(host: &Arc<Host>, signals: &mut Signals, arguments: &ServeArgs) -> Exit {
    let mut state = host.follow();
    let is_over = |state: &WorkerState| matches!(state, WorkerState::Stopped | WorkerState::Finished | WorkerState::Failed);
    tokio::select! {
        () = signals.next() => {}
        failed = state.wait_for(|state| *state == WorkerState::Failed) => {
            drop(failed);
            tokio::select! {
                () = tokio::time::sleep(FAILED_LINGER) => {}
                () = signals.next() => {}
            }
            return Exit::Failed;
        }
    }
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
    let ended = match membership.is_donor() {
        true => setup::donate(host, file, arguments, &membership, orders),
        false => runs::run_job(host, file, arguments, membership, orders),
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
    std::thread::sleep(PURGE_DELAY);
    drop(std::hint::black_box(Vec::<u8>::with_capacity(PURGE_TRIGGER_BYTES)));
}
