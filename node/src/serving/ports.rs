//! The threads behind the two ports. They serve nothing else, so clients cannot delay Raft, probes or the admin API.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use axum::Router;
use axum_server::Handle;
use axum_server::tls_rustls::RustlsConfig;
use tiderace_access::Access;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_pgwire::{OtherProtocol, Server};
use tiderace_telemetry::listener::{self, Limits};

use crate::job::machine;

const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 8;
/// Parsing deeply nested SQL needs a large stack.
const STACK_BYTES: usize = 16 << 20;
const HTTP_CONNECTIONS_MAX: usize = 256;
/// How long responses that are on their way may take at the end.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Bound ports.
pub struct Listeners {
    /// `None` on a worker that only forwards webhooks.
    pub sql: Option<TcpListener>,
    pub http: TcpListener,
    /// If set, both ports require TLS. New connections follow its reloads.
    pub tls: Option<RustlsConfig>,
}

/// The server of a SQL port, which also speaks these `protocols`.
pub fn sql_server(job: &str, access: Access, protocols: &[OtherProtocol]) -> Server {
    protocols.iter().copied().fold(Server::new(job, access), Server::with_other_protocol)
}

/// Serves until it is closed or dropped.
pub struct Ports {
    handle: Handle<SocketAddr>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Ports {
    pub fn open(listeners: Listeners, server: Option<Server>, router: Router) -> Result<Self> {
        Self::start(listeners, server, router)
            .map_err(|error| Diagnostic::new(Code::Internal, format!("cannot start the threads for clients: {error}")))
    }

    fn start(Listeners { sql, http, tls }: Listeners, server: Option<Server>, router: Router) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(machine::cores_available().clamp(THREADS_MIN, THREADS_MAX))
            .max_blocking_threads(HTTP_CONNECTIONS_MAX)
            .thread_stack_size(STACK_BYTES)
            .thread_name("clients")
            .enable_all()
            .build()?;

        let register = |listener: TcpListener| {
            let _inside = runtime.enter();
            listener.set_nonblocking(true).and_then(|()| tokio::net::TcpListener::from_std(listener))
        };
        let sql = sql.map(register).transpose()?;
        let http = register(http)?;
        let sql_tls = tls.clone().map(|config| Arc::new(move || config.get_inner()) as tiderace_pgwire::Tls);
        let handle = Handle::new();
        let mut limits = Limits::default();
        limits.connections_max = HTTP_CONNECTIONS_MAX.max(server.as_ref().map_or(0, |server| 2 * server.connections_max()));

        if let Some((server, sql)) = server.zip(sql) {
            runtime.spawn(async move { server.serve(sql, sql_tls).await });
        }

        let serving = listener::serve(http, tls, router, limits, Arc::new(()), handle.clone());
        let thread = std::thread::Builder::new().name("clients".to_owned()).spawn(move || {
            if let Err(error) = runtime.block_on(serving) {
                tracing::error!(%error, "cannot serve clients");
            }
            // Only then is the SQL port free again.
            runtime.shutdown_timeout(SHUTDOWN_GRACE);
        })?;
        Ok(Self { handle, thread: Mutex::new(Some(thread)) })
    }

    /// Blocks for at most twice [`SHUTDOWN_GRACE`].
    pub fn close(&self) {
        self.handle.graceful_shutdown(Some(SHUTDOWN_GRACE));
        let _panicked = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take().map(JoinHandle::join);
    }
}

impl Drop for Ports {
    fn drop(&mut self) {
        self.close();
    }
}
