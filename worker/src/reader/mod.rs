//! `tiderace read`: a process that copies a job's views, and answers clients in its place.

mod follow;

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::routing::get;
use clap::Args;
use reqwest::Url;
use tiderace_access::{Access, Role};
use tiderace_crds::MemorySize;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::sync::lock;
use tiderace_node::api::metrics::{self, ReaderFacts};
use tiderace_node::http::listener;
use tiderace_node::job::machine;
use tiderace_node::serving::{Credentials, Listeners, Ports, Upstream, sql_server};
use tiderace_views::{Follower, Options};

use self::follow::{Link, Progress};
use crate::exit::Exit;
use crate::job::connectors::PROTOCOLS;
use crate::listen::{self, PASSWORD_VARIABLE};
use crate::output::console::Console;
use crate::{allocator, args, log, signals};

const CONNECTIONS_MAX: usize = 2000;
const TICK: Duration = Duration::from_millis(250);

pub(crate) const HELP: &str = "\
Example:
  export TIDERACE_PASSWORD=…
  tiderace run shop.sql --listen --http-port 8080 --checkpoint-dir checkpoints &
  tiderace read http://127.0.0.1:8080 --sql-port 5433

Without --serving-directory it listens on 127.0.0.1 without TLS, and clients log in as it does. On Kubernetes, set spec.serving.replicas.";

/// `tiderace read`.
#[derive(Debug, Args)]
pub(crate) struct ReadArgs {
    /// The job's HTTP port, such as http://127.0.0.1:8080
    #[arg(value_name = "URL", value_parser = origin)]
    #[allow(rustdoc::bare_urls, reason = "it is a help text")]
    job: String,

    /// Its login at the job; it copies the views that this role may select. The password is $TIDERACE_PASSWORD, or in roles.json
    #[arg(long, default_value = listen::ROLE)]
    role: String,

    /// Directory with the job's roles.json, tls.crt and tls.key, which are reloaded when they change
    #[arg(long, value_name = "DIR")]
    serving_directory: Option<PathBuf>,

    /// With --serving-directory: the address to listen on [default: all IPv6 and IPv4 addresses]
    #[arg(long, value_name = "ADDRESS", requires = "serving_directory")]
    listen_address: Option<IpAddr>,

    /// Port for PostgreSQL and Flight SQL clients [default: a free port]
    #[arg(long, value_name = "PORT")]
    sql_port: Option<u16>,

    /// Port for event streams and webhook tables [default: a free port]
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,

    /// Port for /metrics, /readyz and /livez [default: a free port]
    #[arg(long, value_name = "PORT")]
    health_port: Option<u16>,

    /// Memory limit for views and queries; the other rows go to $TMPDIR [default: half of the available memory]
    #[arg(long, value_name = "SIZE", value_parser = args::memory)]
    memory: Option<MemorySize>,

    /// How long it goes on answering after SIGTERM, so that a load balancer can remove it
    #[arg(long, value_name = "DURATION", value_parser = args::duration)]
    shutdown_delay: Option<Duration>,
}

fn origin(text: &str) -> Result<String, &'static str> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let origin =
        url.and_then(|url| Some(url.origin().ascii_serialization()).filter(|origin| url.as_str() == format!("{origin}/")));
    origin.ok_or("expected http://HOST:PORT or https://HOST:PORT")
}

pub(crate) fn run(console: &Console, arguments: &ReadArgs) -> Exit {
    allocator::fit_to_container();
    log::start_for_reader(console.style.format);
    log::log_panics();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Diagnostic::internal);
    // The thread that follows the job uses it until the process ends.
    let served = runtime.and_then(|runtime| std::mem::ManuallyDrop::new(runtime).block_on(serve(arguments)));
    served.map_or_else(|error| console.refuse_alone(error), |()| Exit::Success)
}

fn password() -> Result<String> {
    std::env::var(PASSWORD_VARIABLE).ok().filter(|text| !text.is_empty()).ok_or_else(|| {
        Diagnostic::new(Code::InvalidConfig, "the reader has no password for the job")
            .hint(format!("set {PASSWORD_VARIABLE} to the same value for the job and the reader"))
    })
}

async fn serve(arguments: &ReadArgs) -> Result<()> {
    let mut stop = signals::as_stop_requests()?;
    let mut credentials = arguments.serving_directory.as_deref().map(Credentials::load).transpose()?;
    let (access, address) = match &credentials {
        Some(credentials) => (credentials.access.clone(), arguments.listen_address),
        None => (Access::new([Role::new(&arguments.role, password()?).everything()]), Some(Ipv4Addr::LOCALHOST.into())),
    };
    let sql = listener::bind_std(address, arguments.sql_port.unwrap_or(0), "--sql-port").await?;
    let http = listener::bind_std(address, arguments.http_port.unwrap_or(0), "--http-port").await?;
    let health = listener::bind(address, arguments.health_port.unwrap_or(0))
        .await
        .map_err(|error| error.hint("choose another --health-port"))?;
    let mut unannounced =
        Some([sql.local_addr(), http.local_addr(), health.local_addr()].map(|bound| bound.ok().map(|bound| bound.to_string())));

    let link = Arc::new(Link {
        upstream: Upstream::default(),
        role: arguments.role.clone(),
        password: Mutex::new(password().unwrap_or_default()),
        progress: Arc::new(Mutex::new(Progress {
            views: None,
            up_to_date: Instant::now(),
            obstacle: Some("its views".to_owned()),
            fault: None,
        })),
        server: sql_server("", access.clone(), PROTOCOLS).with_connections_max(CONNECTIONS_MAX),
        runtime: tokio::runtime::Handle::current(),
    });

    let listeners = Listeners { sql: Some(sql), http, tls: credentials.as_ref().map(|credentials| credentials.tls.clone()) };
    let router = link.server.router().merge(link.upstream.router(access));
    let _ports = Ports::open(listeners, Some(link.server.clone()), router)?;
    let is_reload_failing = Arc::new(AtomicBool::new(false));
    let (_open, shutdown) = tokio::sync::watch::channel(false);
    tokio::spawn(listener::serve(
        health,
        None,
        health_router(link.clone(), is_reload_failing.clone()),
        listener::Limits::default(),
        shutdown,
    ));

    let mut reload = || {
        is_reload_failing.store(credentials.as_mut().is_some_and(|credentials| !credentials.reload()), Ordering::Relaxed);
        link.upstream.set(&arguments.job, credentials.as_ref().and_then(Credentials::certificate));
        let own = credentials.iter().flat_map(|credentials| &credentials.roles).filter(|role| role.name == link.role);
        for role in own {
            lock(&link.password).clone_from(&role.password);
        }
    };
    reload();

    let by_default = || machine::memory_available_bytes().map_or(listen::MEMORY_BYTES_DEFAULT, |bytes| bytes / 2);
    let options = Options::new(arguments.memory.as_ref().map_or_else(by_default, MemorySize::bytes) as usize)
        .spill_to(std::env::temp_dir());
    let builder = std::thread::Builder::new().name("views".to_owned());
    let shared = link.clone();
    let thread = builder.spawn(move || shared.follow(Follower::new(options))).map_err(Diagnostic::internal)?;
    tracing::info!(job = arguments.job, "loading the views");

    while tokio::time::timeout(TICK, stop.next()).await.is_err() {
        if thread.is_finished() {
            return Err(Diagnostic::internal("the thread that copies views panicked"));
        }
        reload();
        if let Some((database, _)) = &lock(&link.progress).views
            && let Some([sql, http, health]) = unannounced.take()
        {
            tracing::info!(sql, http, health, database, "listening for clients");
        }
    }

    let _second_signal = tokio::time::timeout(arguments.shutdown_delay.unwrap_or_default(), stop.next()).await;
    Ok(())
}

/// While the job is away, a reader that has views is ready, however old they are. One that falls behind by its own fault is not.
fn health_router(link: Arc<Link>, is_reload_failing: Arc<AtomicBool>) -> Router {
    let ready = async |State(link): State<Arc<Link>>| match &*lock(&link.progress) {
        Progress { views: None, obstacle, .. } => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("waiting for the job: {}\n", obstacle.as_deref().unwrap_or_default()))
        }
        Progress { fault: Some(fault), .. } => (StatusCode::SERVICE_UNAVAILABLE, format!("cannot follow the job: {fault}\n")),
        _ => (StatusCode::OK, "ok\n".to_owned()),
    };

    let scrape = move |State(link): State<Arc<Link>>| {
        let Progress { views, up_to_date, .. } = lock(&link.progress).clone();
        let page = metrics::render_reader(&ReaderFacts {
            views: views.map(|(_, views)| views.status()).unwrap_or_default(),
            connections: link.server.connections(),
            is_reload_failing: is_reload_failing.load(Ordering::Relaxed),
            staleness: up_to_date.elapsed(),
        });

        std::future::ready(
            page.map(|page| ([(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], page))
                .map_err(|_| StatusCode::INTERNAL_SERVER_ERROR),
        )
    };
    Router::new().route("/livez", get("ok\n")).route("/readyz", get(ready)).route("/metrics", get(scrape)).with_state(link)
}
