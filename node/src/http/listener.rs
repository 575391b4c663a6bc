//! The worker's HTTP ports.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum_server::Handle;
use tiderace_engine::error::{Code, Diagnostic};
pub use tiderace_telemetry::listener::Limits;
use tiderace_telemetry::listener::{self, ClientCertificate};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::tls::{self, Certificates};

/// How long requests in progress may take once the process shuts down.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// Listens on `port` of `address`, or of all addresses.
pub async fn bind(address: Option<IpAddr>, port: u16) -> Result<TcpListener, Diagnostic> {
    let bound = match address {
        Some(address) => TcpListener::bind(SocketAddr::new(address, port)).await,
        // An IPv6 socket accepts IPv4 too, but the machine may lack IPv6.
        None => match TcpListener::bind(SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port)).await {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                TcpListener::bind(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port)).await
            }
            bound => bound,
        },
    };

    bound.map_err(|error| {
        Diagnostic::new(Code::PortUnavailable, format!("cannot listen on port {port}: {error}"))
            .hint("another process may be using it; choose other ports with --admin-port and --health-port")
    })
}

/// Like [`bind`], for a port that another runtime serves. `flag` chooses it.
pub async fn bind_std(address: Option<IpAddr>, port: u16, flag: &str) -> Result<std::net::TcpListener, Diagnostic> {
    let bound = bind(address, port).await.map_err(|error| error.hint(format!("choose another port with {flag}")))?;
    bound.into_std().map_err(|error| Diagnostic::new(Code::PortUnavailable, format!("cannot listen on port {port}: {error}")))
}

/// The caller's identity according to its certificate; attached to each request as an extension.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// It has the operator's certificate.
    pub is_operator: bool,
}

/// Serves `router` until `shutdown` is true, then finishes in-flight requests within their time limit.
pub async fn serve(
    listener: TcpListener,
    certificates: Option<Arc<Certificates>>,
    router: Router,
    limits: Limits,
    mut shutdown: watch::Receiver<bool>,
) {
    let handle = Handle::new();
    let router = router.layer(axum::middleware::map_request(identify));
    let tls = certificates.map(|certificates| certificates.config());
    let serving = listener::serve(listener, tls, router, limits, Arc::new(()), handle.clone());

    let stopping = async {
        // A dropped sender also means that the process is exiting.
        let _closed = shutdown.wait_for(|over| *over).await.is_err();
        handle.graceful_shutdown(Some(SHUTDOWN_GRACE));
    };

    if let (Err(error), ()) = tokio::join!(serving, stopping) {
        tracing::error!(%error, "cannot serve HTTP requests");
    }
}

async fn identify(mut request: Request) -> Request {
    if let Some(certificate) = request.extensions().get::<ClientCertificate>() {
        let caller = Caller { is_operator: tls::is_operator(&certificate.0) };
        request.extensions_mut().insert(caller);
    }
    request
}
