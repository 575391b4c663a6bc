//! A pod's part in `spec.serving`: the one that runs worker 0 opens the ports, and all others send it webhooks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use tiderace_console::Sample;
use tiderace_crds::admin::RoleEntry;
use tiderace_engine::error::Result;
use tiderace_engine::runtime::Job;
use tiderace_engine::sync::lock;
use tiderace_runner::RunEnd;
use tiderace_views::{ViewState, ViewStatus};

use super::Host;
use crate::config::Config;
use crate::http::listener;
use crate::serving::{self, Credentials, Forwarder, Listeners, Server};

/// Where the samples of a worker come from.
enum Watched {
    Run(Weak<Job>),
    /// The last one of a job that has finished.
    Finished(Box<Sample>),
}

pub(crate) struct Clients {
    ordinal: usize,
    config: Config,
    runtime: tokio::runtime::Handle,
    /// Always on worker 0, and on another for as long as it does the work of worker 0.
    server: Mutex<Option<Arc<Server>>>,
    /// Those of the server.
    credentials: Mutex<Option<Credentials>>,
    /// Has the HTTPS port while there is no server. Locked while either is opened.
    forwarder: Mutex<Forwarder>,
    /// This worker, and those that it has taken over.
    workers: Mutex<BTreeMap<usize, Watched>>,
    is_reload_failing: AtomicBool,
}

impl std::fmt::Debug for Clients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Clients").field("ordinal", &self.ordinal).finish_non_exhaustive()
    }
}

impl Clients {
    /// Opens the ports if this is worker 0.
    pub async fn start(host: &Host, config: &Config, ordinal: usize) -> Result<Arc<Self>> {
        let config = config.clone();
        let runtime = tokio::runtime::Handle::current();
        let this = Arc::new(Self {
            ordinal,
            config,
            runtime,
            server: Mutex::default(),
            credentials: Mutex::default(),
            forwarder: Mutex::default(),
            workers: Mutex::default(),
            is_reload_failing: AtomicBool::default(),
        });

        if ordinal == 0 {
            this.open(host).await?;
        }
        host.set_clients(this.clone());
        Ok(this)
    }

    pub fn server(&self) -> Option<Arc<Server>> {
        lock(&self.server).clone()
    }

    async fn open(&self, host: &Host) -> Result<()> {
        let (server, credentials) = open(host, &self.config).await?;
        *lock(&self.credentials) = Some(credentials);
        *lock(&self.server) = Some(Arc::new(server));
        Ok(())
    }

    /// Opens the ports in place of worker 0, unless they are open. The job goes on without them if that fails.
    pub fn take_over(&self, host: &Host) -> Option<Arc<Server>> {
        let mut forwarder = lock(&self.forwarder);
        *forwarder = Forwarder::default();
        if self.server().is_none()
            && let Err(error) = self.runtime.block_on(self.open(host))
        {
            tracing::warn!(code = %error.code, hint = error.hint, "cannot serve the clients of worker 0: {}", error.message);
        }
        self.server()
    }

    /// Closes the ports and their connections, so that clients look for worker 0 again.
    pub fn close(&self, host: &Host) {
        let _port = lock(&self.forwarder);
        let server = lock(&self.server).take();
        if let Some(server) = &server {
            server.close();
        }
        *lock(&self.credentials) = None;
        host.set_unserved_views(Vec::new());
    }

    /// Follows changed roles and certificates, on the worker that serves.
    pub fn reload_credentials(&self, host: &Host, server: &Server) {
        if let Some(credentials) = &mut *lock(&self.credentials) {
            self.is_reload_failing.store(!credentials.reload(), Ordering::Relaxed);
            if let Some(views) = &server.views() {
                host.set_unserved_views(unserved(views, &credentials.roles));
            }
        }
    }

    pub fn stop_forwarding(&self) {
        drop(std::mem::take(&mut *lock(&self.forwarder)));
    }

    /// Passes webhooks on to the worker that is `serving`. `hosts` is by ordinal.
    pub fn forward_to(&self, serving: usize, hosts: &[String]) {
        // On a shared host, the port belongs to the worker that serves.
        let has_own_port = self.config.serving.https_port != 0
            && hosts.iter().filter(|host| Some(*host) == hosts.get(self.ordinal)).count() == 1;
        let mut forwarder = lock(&self.forwarder);
        if let Some(host) = hosts.get(serving).filter(|_| has_own_port && serving != self.ordinal && self.server().is_none()) {
            forwarder.direct_to(host, &self.config, &self.runtime);
        }
    }

    pub fn is_reload_failing(&self) -> bool {
        self.is_reload_failing.load(Ordering::Relaxed)
    }

    fn workers(&self) -> MutexGuard<'_, BTreeMap<usize, Watched>> {
        lock(&self.workers)
    }

    /// Samples a worker's run for as long as it exists.
    pub fn watch(&self, worker: usize, job: &Arc<Job>) {
        self.workers().insert(worker, Watched::Run(Arc::downgrade(job)));
    }

    /// Ends a worker's run. A finished job stays readable.
    pub fn end_run(&self, host: &Host, worker: usize, job: &Job, end: &RunEnd) {
        if matches!(end, RunEnd::Finished) {
            self.workers().insert(worker, Watched::Finished(Box::new(serving::sample(worker, Some(job), None))));
        } else if let Some(server) = self.server().filter(|_| worker == 0) {
            server.end_run();
            if let RunEnd::Interrupted(reason) = end {
                server.record_interruption(host.redact(reason));
            }
        }
    }

    /// Of each worker that this process runs.
    pub fn samples(&self, host: &Host) -> Vec<Sample> {
        let raft = host.group().map(|group| group.status());
        let of_worker = |(worker, watched): (&usize, &Watched)| match watched {
            Watched::Run(job) => {
                let mut sample =
                    serving::sample(*worker, Some(&*job.upgrade()?), raft.as_ref().filter(|_| *worker == self.ordinal));
                sample.warnings.extend(host.group().into_iter().flat_map(|group| group.warnings(*worker)));
                Some(sample)
            }
            Watched::Finished(sample) => Some(Sample::clone(sample)),
        };

        let mut samples: Vec<Sample> = self.workers().iter().filter_map(of_worker).collect();
        if samples.iter().all(|sample| sample.worker != self.ordinal) {
            let warnings = host.standing_still().into_iter().collect();
            samples.push(Sample { warnings, ..serving::sample(self.ordinal, None, raft.as_ref()) });
        }

        // Worker 0 says it for the whole job.
        if let Some((first, vnodes)) = samples.iter_mut().find(|sample| sample.worker == 0).zip(host.moving_vnodes()) {
            first.warnings.push(format!("a rescale is moving {vnodes} vnodes to other workers"));
        }

        samples.into_iter().map(|sample| serving::redacted(sample, |text| host.redact(text))).collect()
    }
}

async fn open(host: &Host, config: &Config) -> Result<(Server, Credentials)> {
    let credentials = Credentials::load(&config.serving.serving_directory)?;
    let sql = listener::bind_std(config.listen_address, config.serving.sql_port, "--sql-port").await?;
    let http = listener::bind_std(config.listen_address, config.serving.https_port, "--https-port").await?;
    let address = |listener: &std::net::TcpListener| listener.local_addr().ok().map(|address| address.to_string());
    tracing::info!(sql = address(&sql), https = address(&http), roles = credentials.roles.len(), "listening for clients");
    let listeners = Listeners { sql: Some(sql), http, tls: Some(credentials.tls.clone()) };
    Ok((Server::open(host.job(), config.workers.into(), listeners, credentials.access.clone(), config.protocols)?, credentials))
}

/// One message for each view that has stopped being served, and for each grant of a view that the job doesn't have.
fn unserved(views: &[ViewStatus], roles: &[RoleEntry]) -> Vec<String> {
    let stopped = views.iter().filter_map(|view| {
        let ViewState::Stopped(error) = &view.state else { return None };
        Some(format!(
            "{}: {}{}",
            error.code,
            error.message,
            error.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default()
        ))
    });

    let grants = roles.iter().flat_map(|role| role.select.iter().map(move |name| (&role.name, name)));
    let unknown = grants.filter(|(_, name)| *name != "*" && views.iter().all(|view| view.name != **name));
    stopped
        .chain(
            unknown.map(|(role, name)| format!("role {role} may select `{name}`, which is not a materialized view of the job")),
        )
        .collect()
}
