//! `tiderace serve`: runs a node with the process's flags, log and signals.

use std::path::Path;
use std::time::Duration;

use tiderace_engine::error::{Code, Diagnostic};
pub use tiderace_node::api::metrics::{METRICS, MetricKind, MetricSpec, metrics_markdown};
pub use tiderace_node::api::openapi::{document_text as openapi_text, markdown as openapi_markdown};
use tiderace_node::config::{ServingConfig, TERMINATION_LOG};
use tiderace_node::{Config, Hidden};

use crate::args::ServeArgs;
use crate::exit::Exit;
use crate::job::connectors;
use crate::output::console::Console;
use crate::{allocator, log, signals};

/// How long shutdown waits for its last spans to be sent.
const SPAN_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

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
    let runtime = match tiderace_node::runtime() {
        Ok(runtime) => runtime,
        Err(error) => return console.refuse_alone(error),
    };
    let exit = runtime.block_on(async {
        let (end, ended) = tokio::sync::oneshot::channel::<()>();
        let spans = exporter.map(|exporter| {
            tokio::spawn(exporter.run(async {
                // Whether the sender fired or was dropped, the process is exiting.
                let _over = ended.await;
            }))
        });

        let exit = serve(config_of(arguments), hidden).await.unwrap_or_else(|error| console.refuse_alone(error));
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

async fn serve(config: Config, hidden: Hidden) -> Result<Exit, Diagnostic> {
    let exit = match tiderace_node::run(config, hidden, signals::as_stop_requests()?).await {
        tiderace_node::Exit::Success => Exit::Success,
        tiderace_node::Exit::Failed => Exit::Failed,
    };
    tracing::info!(exit = exit.code(), "exiting");
    Ok(exit)
}

fn config_of(arguments: ServeArgs) -> Config {
    let mut config = Config {
        connectors: connectors::all(),
        protocols: connectors::PROTOCOLS,
        planner: arguments.planner,
        job_directory: arguments.job_directory,
        previous_directory: arguments.previous_directory,
        tls_directory: arguments.tls_directory,
        secrets_directory: arguments.secrets_directory,
        work_directory: arguments.work_directory,
        termination_log: arguments.termination_log,
        job_uid: arguments.job_uid,
        deploy_epoch: arguments.deploy_epoch,
        start_order: arguments.start_order,
        rescale: arguments.rescale,
        workers: arguments.workers,
        ordinal: arguments.ordinal,
        peers: arguments.peers,
        pod_name: arguments.pod_name,
        pod_ip: arguments.pod_ip,
        node: arguments.node,
        zone: arguments.zone,
        address: arguments.address,
        join: arguments.join,
        share_delay: arguments.share_delay,
        listen_address: arguments.listen_address,
        admin_port: arguments.admin_port,
        health_port: arguments.health_port,
        peer_port: arguments.peer_port,
        transfer_port: arguments.transfer_port,
        serving: ServingConfig {
            serving_directory: arguments.serving.serving_directory,
            sql_port: arguments.serving.sql_port,
            https_port: arguments.serving.https_port,
        },
        drain_timeout: Duration::from_secs(arguments.drain_seconds),
        link_timeout: arguments.link_timeout,
        failover_timeout: arguments.failover_timeout,
        pin: !arguments.pinning.no_pin,
        shares_cores: arguments.shares_cores,
    };

    // The default suits only a pod.
    if config.is_on_machines() && config.termination_log == Path::new(TERMINATION_LOG) {
        config.termination_log = config.work_directory.join("termination-log");
    }
    config
}
