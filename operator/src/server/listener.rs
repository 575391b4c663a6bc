//! The operator's ports, with connection limits. The same process renews the Lease, so slow or idle clients must delay neither
//! the renewal nor the kubelet's probes.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use axum_server::accept::Accept;
use axum_server::tls_rustls::{RustlsAcceptor, RustlsConfig};
use axum_server::{Handle, Server};
use futures::future::BoxFuture;
use hyper_util::rt::TokioTimer;
use prometheus::IntGauge;
use tiderace_telemetry::connections::{Answering, Connections, Place};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::Sleep;

use crate::server::metrics::Metrics;

/// Limits on the clients of a port.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The limit on concurrent connections. A new one evicts the oldest idle connection of the client that has the most.
    pub connections_max: usize,
    /// How many request bodies are read concurrently; others wait.
    pub bodies_max: usize,
    /// The largest body, bytes.
    pub body_bytes_max: usize,
    /// Timeout for the TLS handshake.
    pub handshake: Duration,
    /// Timeout for the head of a request, and between two requests.
    pub head: Duration,
    /// Timeout for a request body, including the wait for earlier ones.
    pub body: Duration,
    /// How long a client may stall without reading its response.
    pub stall: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 64,
            bodies_max: 8,
            // Enough for an object, its old state, and the review around them.
            body_bytes_max: 8 << 20,
            handshake: Duration::from_secs(5),
            head: Duration::from_secs(10),
            body: Duration::from_secs(5),
            stall: Duration::from_secs(10),
        }
    }
}

/// Serves `router` until `handle` ends it, over TLS if there is a certificate. `port` is its name in the metrics.
pub async fn serve(
    listener: TcpListener,
    tls: Option<RustlsConfig>,
    router: Router,
    (port, limits): (&'static str, Limits),
    metrics: &Metrics,
    handle: Handle<SocketAddr>,
) -> io::Result<()> {
    let bodies = Bodies { limits, turns: Arc::new(Semaphore::new(limits.bodies_max)) };
    let service = router.layer(middleware::from_fn_with_state(bodies, read_body)).into_make_service();
    let connections = Connections::new(limits.connections_max);
    let door = Door { port, connections, stall: limits.stall, metrics: metrics.clone() };
    let server = Server::from_listener(listener).handle(handle);
    match tls {
        Some(config) => {
            let tls = RustlsAcceptor::new(config).handshake_timeout(limits.handshake).acceptor(door);
            bounded(server.acceptor(tls), limits).serve(service).await
        }
        None => bounded(server.acceptor(door), limits).serve(service).await,
    }
}

fn bounded<A>(server: Server<SocketAddr, A>, limits: Limits) -> Server<SocketAddr, A> {
    // With HTTP/1, a connection has one request in flight at a time.
    let mut server = server.http1_only();
    server.http_builder().http1().timer(TokioTimer::new()).header_read_timeout(limits.head).max_buf_size(64 << 10);
    server
}

#[derive(Clone)]
struct Bodies {
    limits: Limits,
    turns: Arc<Semaphore>,
}

/// Reads the body of a request before anything else is done for it.
async fn read_body(State(bodies): State<Bodies>, request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    let read = async {
        let _turn = bodies.turns.acquire().await;
        to_bytes(body, bodies.limits.body_bytes_max).await
    };
    match tokio::time::timeout(bodies.limits.body, read).await {
        Ok(Ok(bytes)) => next.run(Request::from_parts(head, Body::from(bytes))).await,
        Ok(Err(_)) => StatusCode::PAYLOAD_TOO_LARGE.into_response(),
        Err(_) => StatusCode::REQUEST_TIMEOUT.into_response(),
    }
}

/// Accepts connections.
#[derive(Clone)]
struct Door {
    port: &'static str,
    connections: Connections,
    stall: Duration,
    metrics: Metrics,
}

impl Door {
    fn let_in(&self, stream: TcpStream) -> io::Result<Guest> {
        let peer = stream.peer_addr()?.ip();
        let Some(place) = self.connections.take_in(peer) else {
            self.metrics.count_dropped_connection(self.port);
            return Err(io::Error::other("as many requests as there may be are being answered"));
        };
        stream.set_nodelay(true)?;
        let place = Arc::new(place);
        let (of_guest, metrics, port) = (Arc::clone(&place), self.metrics.clone(), self.port);
        let gives_way = Box::pin(async move {
            of_guest.closed().await;
            metrics.count_dropped_connection(port);
        });
        let open = Open::new(self.metrics.connections(self.port));
        Ok(Guest { stream, place, gives_way: Some(gives_way), stall: self.stall, stalled: None, _open: open })
    }
}

impl<S> Accept<TcpStream, S> for Door {
    type Stream = Guest;
    type Service = Answered<S>;
    type Future = std::future::Ready<io::Result<(Guest, Answered<S>)>>;

    fn accept(&self, stream: TcpStream, service: S) -> Self::Future {
        let guest = self.let_in(stream);
        std::future::ready(guest.map(|guest| {
            let place = Arc::clone(&guest.place);
            (guest, Answered { service, place })
        }))
    }
}

/// A guard that counts an open connection.
struct Open(IntGauge);

impl Open {
    fn new(count: IntGauge) -> Self {
        count.inc();
        Self(count)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// A connection that closes when it is evicted or its client stops reading.
struct Guest {
    stream: TcpStream,
    place: Arc<Place>,
    /// Resolves on eviction; `None` afterwards.
    gives_way: Option<BoxFuture<'static, ()>>,
    stall: Duration,
    stalled: Option<Pin<Box<Sleep>>>,
    _open: Open,
}

impl AsyncRead for Guest {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.gives_way.as_mut().is_none_or(|gives_way| gives_way.as_mut().poll(context).is_ready()) {
            self.gives_way = None;
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Guest {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if let Poll::Ready(written) = Pin::new(&mut self.stream).poll_write(context, bytes) {
            self.stalled = None;
            return Poll::Ready(written);
        }
        let stall = self.stall;
        ready!(self.stalled.get_or_insert_with(|| Box::pin(tokio::time::sleep(stall))).as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// A service whose connection can't be evicted while a request is being answered.
#[derive(Clone)]
struct Answered<S> {
    service: S,
    place: Arc<Place>,
}

impl<R, S: tower::Service<R>> tower::Service<R> for Answered<S>
where
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: R) -> Self::Future {
        let answering = Answering::begin(Arc::clone(&self.place));
        let answer = self.service.call(request);
        Box::pin(async move {
            let answer = answer.await;
            drop(answering);
            answer
        })
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::{get, post};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const LARGE: usize = 64 << 20;
    const PATIENCE: Duration = Duration::from_secs(60);

    /// A server with small limits, and its metrics.
    async fn start(limits: Limits) -> io::Result<(SocketAddr, Metrics)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, metrics) = (listener.local_addr()?, Metrics::new());
        let router = Router::new()
            .route("/livez", get(async || "ok"))
            .route("/large", get(async || "x".repeat(LARGE)))
            .route("/echo", post(async |body: String| body));
        let figures = metrics.clone();
        tokio::spawn(async move { serve(listener, None, router, ("test", limits), &figures, Handle::new()).await });
        Ok((address, metrics))
    }

    /// Sends `request` and reads until the server closes the connection.
    async fn ask(address: SocketAddr, request: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        tokio::time::timeout(PATIENCE, stream.read_to_string(&mut answer)).await??;
        Ok(answer)
    }

    async fn until_open(metrics: &Metrics, count: i64) {
        let counted = async {
            while metrics.connections("test").get() != count {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        assert!(tokio::time::timeout(PATIENCE, counted).await.is_ok(), "not {count} connections");
    }

    const PROBE: &str = "GET /livez HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";

    #[tokio::test]
    async fn who_holds_connections_keeps_no_probe_waiting() -> io::Result<()> {
        let (address, metrics) = start(Limits { connections_max: 4, ..Limits::default() }).await?;
        let mut held = Vec::new();
        for _ in 0..12 {
            let mut stream = TcpStream::connect(address).await?;
            stream.write_all(b"GET /livez HT").await?;
            held.push(stream);
        }
        assert!(ask(address, PROBE).await?.ends_with("ok"));
        // The first connection was evicted.
        assert!(matches!(held[0].read(&mut [0; 8]).await, Ok(0) | Err(_)));
        let text = metrics.text().unwrap_or_default();
        let dropped =
            text.lines().find_map(|line| line.strip_prefix("tiderace_operator_connections_dropped_total{port=\"test\"} "));
        assert!(dropped.and_then(|count| count.parse::<u32>().ok()).is_some_and(|count| count >= 8), "{text}");
        Ok(())
    }

    #[tokio::test]
    async fn who_dawdles_is_left() -> io::Result<()> {
        let short = Duration::from_millis(200);
        let (address, metrics) =
            start(Limits { head: short, body: short, stall: short, bodies_max: 1, ..Limits::default() }).await?;
        // Clients that send nothing, half a head, or half a body.
        assert_eq!(ask(address, "").await?, "");
        assert_eq!(ask(address, "GET /livez HT").await?, "");
        let half = "POST /echo HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 9\r\n\r\nhalf";
        assert!(ask(address, half).await?.starts_with("HTTP/1.1 408"));
        let whole = half.replace("9\r\n\r\nhalf", "5\r\n\r\nwhole");
        assert!(ask(address, &whole).await?.ends_with("whole"), "its turn was given back");
        until_open(&metrics, 0).await;
        // A client that stops reading doesn't get the rest of the response.
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(PROBE.replace("livez", "large").as_bytes()).await?;
        until_open(&metrics, 1).await;
        until_open(&metrics, 0).await;
        let (mut rest, mut count) = (vec![0; 1 << 20], 0);
        while let Ok(read @ 1..) = stream.read(&mut rest).await {
            count += read;
        }
        assert!(count < LARGE, "{count}");
        Ok(())
    }
}
