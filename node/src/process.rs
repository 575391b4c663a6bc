//! A node from its start to its exit: one deploy epoch after another.

use std::sync::Arc;

use tiderace_engine::error::{Code, Diagnostic};
use tiderace_runner::first_error;
use tokio::runtime::Runtime;

use crate::config::{Config, STACK_BYTES};
use crate::epoch::{self, End, Process};
use crate::http::Requests;
use crate::http::tls::Certificates;
use crate::job::plan_check;
use crate::job_file::{JobFile, Unusable};
use crate::machines::Machines;
use crate::secrets::Hidden;
use crate::stop::{Exit, StopRequests};
use crate::{rescale, termination};

/// Threads for the admin API and probes.
const SERVICE_THREADS: usize = 2;

/// The runtime on which [`run`] must be called.
pub fn runtime() -> Result<Runtime, Diagnostic> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(SERVICE_THREADS)
        .thread_stack_size(STACK_BYTES)
        .thread_name("service")
        .enable_all()
        .build();
    runtime.map_err(|error| Diagnostic::new(Code::Internal, format!("cannot start a thread: {error}")))
}

/// Serves until it is asked to stop or the job fails. `hidden` gets the job's secrets, which a log must not show. The process must
/// exit afterwards, as some threads go on, and the volume stays locked.
pub async fn run(mut config: Config, hidden: Hidden, mut stop: StopRequests) -> Exit {
    // A planner has no secrets and changes nothing, so it serves plain HTTP if it has no certificates.
    let is_plain = config.planner && !config.tls_directory.exists();
    let certificates = match (!is_plain).then(|| Certificates::load(&config.tls_directory)).transpose() {
        Ok(certificates) => certificates,
        Err(error) => return refuse(&config, &error),
    };

    let file = (!config.planner).then(|| JobFile::read(&config.job_directory));
    let machines = match file.as_ref().zip(certificates.as_ref()).filter(|_| config.is_on_machines()) {
        Some((Ok(file), certificates)) => match Machines::join(&mut config, file, certificates, &mut stop).await {
            Ok(None) => return Exit::Success,
            Ok(joined) => joined,
            Err(error) => return refuse(&config, &error),
        },
        Some((Err(unusable), _)) => return refuse(&config, &first_error(unusable.diagnostics.clone())),
        None => None,
    };

    let follow = certificates.clone().map(|certificates| tokio::spawn(certificates.follow()));
    let mut process = Process {
        certificates,
        hidden,
        stop,
        machines,
        requests: Requests::default(),
        warm: Arc::default(),
        work_lock: Arc::default(),
    };
    let exit = serve_epochs(&mut process, &mut config, file).await.unwrap_or_else(|error| refuse(&config, &error));
    if let Some(task) = &follow {
        task.abort();
    }
    exit
}

/// Serves the pod's deploy epoch, and those that rescales begin. A planner has no `file`.
async fn serve_epochs(
    process: &mut Process,
    config: &mut Config,
    mut file: Option<Result<JobFile, Unusable>>,
) -> Result<Exit, Diagnostic> {
    let mut next = rescale::last(config)?;
    loop {
        if let Some(request) = &next {
            tracing::info!(epoch = request.epoch, workers = request.workers, "following a rescale");
            rescale::apply(request, config)?;
            for file in file.iter_mut().flatten() {
                file.replicas = request.workers as usize;
            }
        }

        match epoch::serve(process, config, file.clone()).await? {
            End::Exit(exit) => return Ok(exit),
            End::Rescale(request) => next = Some(request),
        }
    }
}

/// Reports why the process can't serve at all.
fn refuse(config: &Config, error: &Diagnostic) -> Exit {
    let problem = plan_check::problem(error, None);
    tracing::error!(code = problem.code, hint = problem.hint, "{}", problem.message);
    termination::write_problems(&config.termination_log, &[problem]);
    Exit::Failed
}
