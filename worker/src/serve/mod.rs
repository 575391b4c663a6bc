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
//! and the kubelet restarts it. After a stop, `/v1/rescale` has it begin another deploy epoch (`epoch`).

mod allocator;
mod clients;
mod credentials;
mod epoch;
mod forwarder;
pub(crate) mod host;
pub(crate) mod http;
mod log;
mod machines;
mod peers;
pub(crate) mod reader;
pub(crate) mod rescale;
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
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::WarmState;
use tiderace_runner::first_error;

pub use http::metrics::{METRICS, MetricKind, MetricSpec, metrics_markdown};
pub use http::openapi::{document_text as openapi_text, markdown as openapi_markdown};

use crate::args::ServeArgs;
use crate::exit::Exit;
use crate::job::plan_check;
use crate::job_file::{JobFile, Unusable};
use crate::output::console::Console;

use self::epoch::End;
use self::http::tls::Certificates;
use self::machines::Machines;
use self::secrets::Hidden;

/// How long shutdown waits for its last spans to be sent.
const SPAN_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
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

/// What outlasts a deploy epoch.
struct Process {
    /// `None` for a planner that serves plain HTTP.
    certificates: Option<Arc<Certificates>>,
    hidden: Hidden,
    signals: Signals,
    /// Set on plain machines.
    machines: Option<Machines>,
    requests: Requests,
    warm: Arc<WarmState>,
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

    let follow = certificates.clone().map(|certificates| tokio::spawn(certificates.follow()));
    let mut process = Process { certificates, hidden, signals, machines, requests: Requests::default(), warm: Arc::default() };
    let exit = serve_epochs(&mut process, &mut arguments, file).await.unwrap_or_else(|error| refuse(&arguments, &error));
    if let Some(task) = &follow {
        task.abort();
    }
    tracing::info!(exit = exit.code(), "exiting");
    exit
}

/// Serves the pod's deploy epoch, and those that rescales begin. A planner has no `file`.
async fn serve_epochs(
    process: &mut Process,
    arguments: &mut ServeArgs,
    mut file: Option<Result<JobFile, Unusable>>,
) -> Result<Exit, Diagnostic> {
    let mut next = rescale::last(arguments)?;
    loop {
        if let Some(request) = &next {
            tracing::info!(epoch = request.epoch, workers = request.workers, "following a rescale");
            rescale::apply(request, arguments)?;
            for file in file.iter_mut().flatten() {
                file.replicas = request.workers as usize;
            }
        }

        match epoch::serve(process, arguments, file.clone()).await? {
            End::Exit(exit) => return Ok(exit),
            End::Rescale(request) => next = Some(request),
        }
    }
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
