//! Sockets with limits: how many connections, how long a handshake, a head, a request and a connection may take.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_telemetry::connections::{Answering, Connections, Place};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::tls::{self, Certificates};

/// Limits on connections and their duration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The limit on concurrent connections; see [`Connections`] for which one is evicted.
    pub connections_max: usize,
    /// Timeout for the TLS handshake.
    pub handshake: Duration,
    /// Timeout for the head of a request, and between two requests.
    pub head: Duration,
    /// A connection is closed after its current request once it reaches this age.
    pub connection: Duration,
    /// Grace period for the current request when its connection expires or the process shuts down.
    pub last_request: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 128,
            handshake: Duration::from_secs(5),
            head: Duration::from_secs(10),
            connection: Duration::from_secs(600),
            last_request: Duration::from_secs(5),
        }
    }
}

/// How long to pause after `accept` fails (out of file descriptors).
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// How often shutdown checks whether all connections have closed.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Listens on `port` of `address`, or of all addresses.
pub(crate) async fn bind(address: Option<IpAddr>, port: u16) -> Result<TcpListener, Diagnostic> {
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
        Diagnostic::new(Code::PortUnavailable, format!("port {port} can't be listened on: {error}"))
            .hint("another process may hold it; --admin-port and --health-port choose others")
    })
}

/// The caller's identity according to its certificate; attached to each request as an extension.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caller {
    /// It has the operator's certificate.
    pub is_operator: bool,
}

/// Serves `router` until `shutdown` is true, then finishes in-flight requests within their time limit.
pub(crate) async fn serve(
    listener: TcpListener,
    certificates: Option<Arc<Certificates>>,
    router: Router,
    limits: Limits,
    mut shutdown: watch::Receiver<bool>,
) {
    let connections = Connections::new(limits.connections_max);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = shutdown.wait_for(|over| *over) => break,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "a connection could not be taken");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let Some(place) = connections.take_in(peer.ip()) else {
            tracing::debug!(%peer, "a connection was refused: as many requests as there may be are being answered");
            continue;
        };
        let (router, certificates, shutdown) = (router.clone(), certificates.clone(), shutdown.clone());
        tokio::spawn(async move {
            let place = Arc::new(place);
            tokio::select! {
                () = connection(stream, certificates, router, limits, shutdown, place.clone()) => {}
                () = place.closed() => tracing::debug!(%peer, "an idle connection gave way to another"),
            }
        });
    }
    let over = async {
        while !connections.is_empty() {
            tokio::time::sleep(SHUTDOWN_POLL_INTERVAL).await;
        }
    };
    let _late = tokio::time::timeout(limits.last_request, over).await;
}

async fn connection(
    stream: TcpStream,
    certificates: Option<Arc<Certificates>>,
    router: Router,
    limits: Limits,
    shutdown: watch::Receiver<bool>,
    place: Arc<Place>,
) {
    // Don't delay small responses.
    let _unimportant: io::Result<()> = stream.set_nodelay(true);
    let Some(certificates) = certificates else {
        return requests(stream, router, limits, shutdown, (place, Caller::default())).await;
    };
    let acceptor = TlsAcceptor::from(certificates.current());
    match tokio::time::timeout(limits.handshake, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => {
            let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let caller = Caller { is_operator: certificate.is_some_and(tls::is_operator) };
            requests(stream, router, limits, shutdown, (place, caller)).await;
        }
        Ok(Err(error)) => tracing::debug!(%error, "a TLS handshake failed"),
        Err(_) => tracing::debug!("a TLS handshake took too long"),
    }
}

async fn requests(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    router: Router,
    limits: Limits,
    mut shutdown: watch::Receiver<bool>,
    (place, caller): (Arc<Place>, Caller),
) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(caller);
        let answering = Answering::begin(place.clone());
        let answer = router.call(request);
        async move {
            let answer = answer.await;
            drop(answering);
            answer
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.head)
        .max_buf_size(64 << 10)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let done = tokio::select! {
        done = connection.as_mut() => Some(done),
        _ = shutdown.wait_for(|over| *over) => None,
        () = tokio::time::sleep(limits.connection) => None,
    };
    let done = match done {
        Some(done) => done,
        None => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(limits.last_request, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = done {
        tracing::debug!(%error, "a connection ended early");
    }
}
