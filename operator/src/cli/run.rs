//! `tiderace-operator run`: wires everything together.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum_server::Handle;
use kube::Client;
use kube::api::{Api, DynamicObject};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::args::{JobDefaults, LogFormat, RunArgs};
use crate::cli::check::outdated_crd;
use crate::cluster::count_requests;
use crate::cluster::election::{Candidate, Leadership};
use crate::cluster::server_time::ServerTime;
use crate::controller::context::{Clock, Context, Options, resource};
use crate::controller::rollout::invalid_defaults;
use crate::controller::watches::jobs;
use crate::metrics::Metrics;
use crate::model::names::API_VERSION;
use crate::server::health::Health;
use crate::server::listener;
use crate::server::listener::Limits;
use crate::server::webhook;
use crate::workers::certificates::Lifetimes;
use crate::workers::client::Network;

/// How often to check for the CRDs while they are missing.
const DEFINITIONS_RETRY: Duration = Duration::from_secs(2);

/// How long an idle job is only health-polled between full passes. Certificates live a day at least, and are due after two thirds
/// of that.
const WHOLE_PASS_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// How long shutdown waits for its last spans to be sent.
const SPANS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long shutdown waits for in-flight passes, while still the leader and after losing leadership.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

const LOST_LEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until SIGTERM, or until another operator leads. `Ok(false)` in the second case: the process must exit.
pub async fn run(args: RunArgs) -> Result<bool> {
    run_with(args, JobDefaults::default()).await
}

pub(crate) async fn run_with(args: RunArgs, defaults: JobDefaults) -> Result<bool> {
    let ended = CancellationToken::new();
    let spans = start_log(&args)?.map(|exporter| tokio::spawn(exporter.run(ended.clone().cancelled_owned())));
    let result = serve(args, defaults).await;
    ended.cancel();

    if let Some(spans) = spans {
        // Flush the remaining spans; an unreachable collector must not block shutdown.
        let _sent = tokio::time::timeout(SPANS_TIMEOUT, spans).await;
    }

    result
}

async fn serve(args: RunArgs, defaults: JobDefaults) -> Result<bool> {
    let of_namespaces = defaults.namespace_defaults.iter().map(|(_, defaults)| defaults);
    if let Some(why) = defaults.job_defaults.iter().chain(of_namespaces).find_map(invalid_defaults) {
        anyhow::bail!("the defaults for jobs are invalid: {why}");
    }

    // Another library may have installed the same provider already.
    let _already = tiderace_tls::provider().install_default();
    let stop = CancellationToken::new();
    tokio::spawn(stop_on_signal(stop.clone()));

    let metrics = Metrics::new();
    metrics.set_job_labels(defaults.metric_label);
    let health = Health::new(metrics.clone());
    let listener = TcpListener::bind(SocketAddr::new(args.listen_address, args.health_port))
        .await
        .with_context(|| format!("cannot listen on port {}", args.health_port))?;
    tracing::info!(address = %listener.local_addr()?, version = env!("CARGO_PKG_VERSION"), "serving health and metrics");

    let router = health.clone().router();
    let counters = metrics.clone();
    tokio::spawn(async move {
        if let Err(error) = listener::serve(listener, None, router, ("health", Limits::default()), &counters, Handle::new()).await
        {
            tracing::error!(%error, "the health and metrics server stopped");
        }
    });

    let config = kube::Config::infer()
        .await
        .context("no cluster configuration found: set KUBECONFIG, or run in a pod with a service account")?;
    let time = ServerTime::default();
    let client = count_requests::client_by(config, metrics.clone(), time.clone())?;
    let identity = args.identity.clone().unwrap_or_else(own_name);
    let leadership = Leadership::default();
    let lifetimes = Lifetimes {
        leaf_seconds: u64::from(args.certificate_days) * 86_400,
        authority_seconds: u64::from(args.certificate_days) * 4 * 86_400 + 86_400,
    };

    let options = Options {
        default_image: args.default_image.clone(),
        image_pull_policy: args.image_pull_policy.clone(),
        operator_namespace: args.lease_namespace.clone(),
        planner_url: args.planner_url.clone(),
        whole_pass_interval: WHOLE_PASS_INTERVAL,
        image_pull_secrets: args.image_pull_secret.clone(),
        pod_monitor_labels: args.pod_monitor_label.iter().cloned().collect(),
        allow_privileged_pods: args.allow_privileged_pods,
        worker_otlp_endpoint: args.worker_otlp_endpoint.as_ref().map(ToString::to_string),
        lifetimes,
    };

    let context = Context::with_api(client.clone(), options, Arc::new(Network), metrics.clone(), leadership.clone(), &identity)
        .with_clock(Clock::Server(time))
        .with_default_upgrade_mode(defaults.default_upgrade_mode)
        .with_worker_architecture(defaults.worker_architecture)
        .with_node_autoscaler(defaults.node_autoscaler)
        .with_job_defaults(defaults.job_defaults.unwrap_or_default(), defaults.namespace_defaults.into_iter().collect())
        .with_rollouts(defaults.rollout_max_concurrent, defaults.rollout_paused, args.watch_namespaces.clone());
    context.set_concurrency(args.concurrency);
    let context = Arc::new(context);

    if !wait_for_definitions(&client, &args.watch_namespaces, &metrics, &stop).await {
        return Ok(true);
    }

    health.set_ready(true);
    if args.webhook {
        // Followers serve the webhook too: the API server may call any of them.
        webhook::serve(&args, Arc::clone(&context), stop.clone()).await?;
    }

    let leases = Api::namespaced(client.clone(), &args.lease_namespace);
    let mut candidate = Candidate::new(leases, &args.lease_name, &identity, leadership.clone());
    tracing::info!(%identity, lease = %args.lease_name, namespace = %args.lease_namespace, "waiting for leadership");
    if !candidate.wait(&stop).await {
        return Ok(true);
    }

    tracing::info!(token = leadership.token(), "became the leader");
    metrics.set_leader(true);

    let controllers = CancellationToken::new();
    let mut running = JoinSet::new();

    // A controller for each namespace: watches of several can't share one store.
    let all =
        if args.watch_namespaces.is_empty() { vec![None] } else { args.watch_namespaces.iter().cloned().map(Some).collect() };
    for namespace in all {
        running.spawn(jobs(client.clone(), namespace.clone(), Arc::clone(&context), controllers.clone()));
        running.spawn(crate::snapshots::run(client.clone(), namespace, Arc::clone(&context), controllers.clone()));
    }

    let is_asked = lead(&mut candidate, running, &controllers, &stop, SHUTDOWN_TIMEOUT).await;
    metrics.set_leader(false);
    if !is_asked {
        tracing::error!("lost leadership, or the API server is unreachable; exiting");
    }

    Ok(is_asked)
}

/// Holds the Lease while the controllers run. On shutdown it is released after the last pass, so that the next leader never
/// overlaps with one; if that takes longer than `patience`, the Lease expires instead. Returns `false` if the process ends for
/// another reason.
pub async fn lead(
    candidate: &mut Candidate,
    mut running: JoinSet<()>,
    controllers: &CancellationToken,
    stop: &CancellationToken,
    time_limit: Duration,
) -> bool {
    let release = CancellationToken::new();
    let mut keeping = std::pin::pin!(candidate.keep(&release));
    let (is_asked, is_lost) = tokio::select! {
        () = &mut keeping => (false, true),
        () = stop.cancelled() => (true, false),
        _ = running.join_next() => { tracing::error!("a controller stopped unexpectedly"); (false, false) }
    };

    controllers.cancel();
    let all = async { while running.join_next().await.is_some() {} };
    if is_lost {
        // In-flight passes notice the lost leadership before their next write.
        let _ended = tokio::time::timeout(LOST_LEASE_TIMEOUT, all).await;
        return false;
    }

    let have_ended = tokio::select! {
        ended = tokio::time::timeout(time_limit, all) => ended.is_ok(),
        () = &mut keeping => false,
    };
    if have_ended {
        release.cancel();
        keeping.await;
    } else {
        tracing::warn!("reconciliations are still running; letting the lease expire instead of releasing it");
    }

    is_asked
}

/// Sends log lines to stderr, and spans to a collector if one is configured.
fn start_log(args: &RunArgs) -> Result<Option<tiderace_telemetry::Exporter>> {
    use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
    use tracing_subscriber::util::SubscriberInitExt as _;
    use tracing_subscriber::{EnvFilter, fmt, registry};

    let given = std::env::var(EnvFilter::DEFAULT_ENV).ok().filter(|filter| !filter.trim().is_empty());
    let filter = given.as_deref().unwrap_or("info,kube=warn,kube_client=error");
    let filter =
        EnvFilter::try_new(filter).with_context(|| format!("{}: invalid log filter '{filter}'", EnvFilter::DEFAULT_ENV))?;
    let lines = match args.log_format {
        LogFormat::Text => fmt::layer().with_writer(std::io::stderr).boxed(),
        LogFormat::Json => fmt::layer().json().with_writer(std::io::stderr).boxed(),
    };

    let source = tiderace_telemetry::Source {
        service: "tiderace-operator".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        attributes: vec![
            ("service.instance.id".to_owned(), args.identity.clone().unwrap_or_else(own_name)),
            ("k8s.namespace.name".to_owned(), args.lease_namespace.clone()),
        ],
    };
    let (spans, exporter) = args.otlp_endpoint.clone().map(|endpoint| tiderace_telemetry::export(endpoint, source, None)).unzip();

    // A second subscriber in one process is refused; the first stays.
    let spans = spans.map(|spans| spans.with_filter(tiderace_telemetry::own_spans()));
    let _already = registry().with(lines.with_filter(filter)).with(spans).try_init();
    Ok(exporter)
}

async fn stop_on_signal(stop: CancellationToken) {
    use tokio::signal::unix::{SignalKind, signal};

    let (Ok(mut terminate), Ok(mut interrupt)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt())) else {
        tracing::error!("cannot install signal handlers: SIGTERM will end the process immediately");
        return;
    };

    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    tracing::info!("stopping");
    stop.cancel();
}

fn own_name() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{}-{}-{}", host.trim(), std::process::id(), jiff::Timestamp::now().as_millisecond())
}

/// Waits until the API server serves the custom resources; `false` if shutdown comes first.
async fn wait_for_definitions(client: &Client, namespaces: &[String], metrics: &Metrics, stop: &CancellationToken) -> bool {
    let mut has_warned = false;
    loop {
        let mut missing = false;
        for kind in ["StreamingJob", "StreamingSnapshot"] {
            let resource = resource(API_VERSION, kind);
            let api: Api<DynamicObject> = match namespaces.first() {
                Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
                None => Api::all_with(client.clone(), &resource),
            };

            let found = api.list_metadata(&kube::api::ListParams::default().limit(1)).await;
            if let Err(error) = &found
                && !has_warned
            {
                tracing::warn!(%error, kind, "waiting for the CRD: install the tiderace-crds chart, or run `tiderace-operator crds | kubectl apply --server-side -f -`");
            }

            if found.is_ok()
                && let Some(outdated) = outdated_crd(client, &resource.plural).await
            {
                tracing::warn!("{outdated}");
            }
            metrics.set_crd_missing(&format!("{}.tiderace.dev", resource.plural), found.is_err());
            missing |= found.is_err();
        }

        if !missing {
            return true;
        }

        has_warned = true;
        tokio::select! {
            () = stop.cancelled() => return false,
            () = tokio::time::sleep(DEFINITIONS_RETRY) => {}
        }
    }
}
