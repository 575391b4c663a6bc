//! The operator's ports, with connection limits. The same process renews the Lease, so slow or idle clients must delay neither
//! the renewal nor the kubelet's probes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use axum_server::Handle;
use axum_server::tls_rustls::RustlsConfig;
use tiderace_telemetry::listener::{self, Observer};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use crate::metrics::Metrics;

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
    let bodies = Bodies { limits, permits: Arc::new(Semaphore::new(limits.bodies_max)) };
    let router = router.layer(middleware::from_fn_with_state(bodies, read_body));
    let mut connection = listener::Limits::default();
    connection.connections_max = limits.connections_max;
    connection.handshake = limits.handshake;
    connection.head = limits.head;
    connection.stall = limits.stall;
    listener::serve(listener, tls, router, connection, Arc::new(PortMetrics { port, metrics: metrics.clone() }), handle).await
}

#[derive(Clone)]
struct Bodies {
    limits: Limits,
    permits: Arc<Semaphore>,
}

/// Reads the body of a request before anything else is done for it.
async fn read_body(State(bodies): State<Bodies>, request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    let read = async {
        let _permit = bodies.permits.acquire().await;
        to_bytes(body, bodies.limits.body_bytes_max).await
    };
    match tokio::time::timeout(bodies.limits.body, read).await {
        Ok(Ok(bytes)) => next.run(Request::from_parts(head, Body::from(bytes))).await,
        Ok(Err(_)) => StatusCode::PAYLOAD_TOO_LARGE.into_response(),
        Err(_) => StatusCode::REQUEST_TIMEOUT.into_response(),
    }
}

/// Counts the connections of one port.
struct PortMetrics {
    port: &'static str,
    metrics: Metrics,
}

impl Observer for PortMetrics {
    fn opened(&self) {
        self.metrics.connections(self.port).inc();
    }

    fn closed(&self) {
        self.metrics.connections(self.port).dec();
    }

    fn dropped(&self) {
        self.metrics.count_dropped_connection(self.port);
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::{get, post};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    const LARGE: usize = 64 << 20;
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A server with small limits, and its metrics.
    async fn start(limits: Limits) -> io::Result<(SocketAddr, Metrics)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let metrics = Metrics::new();
        let router = Router::new()
            .route("/livez", get(async || "ok"))
            .route("/large", get(async || "x".repeat(LARGE)))
            .route("/echo", post(async |body: String| body));
        let counters = metrics.clone();
        tokio::spawn(async move { serve(listener, None, router, ("test", limits), &counters, Handle::new()).await });
        Ok((address, metrics))
    }

    /// Sends `request` and reads until the server closes the connection.
    async fn ask(address: SocketAddr, request: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        tokio::time::timeout(TIMEOUT, stream.read_to_string(&mut answer)).await??;
        Ok(answer)
    }

    async fn until(what: &str, is_done: impl Fn() -> bool) {
        let wait = async {
            while !is_done() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        assert!(tokio::time::timeout(TIMEOUT, wait).await.is_ok(), "timed out waiting for {what}");
    }

    /// Limits that no test reaches.
    fn generous() -> Limits {
        let long = 10 * TIMEOUT;
        Limits { head: long, body: long, stall: long, ..Limits::default() }
    }

    const PROBE: &str = "GET /livez HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";

    #[tokio::test]
    async fn idle_connections_do_not_block_a_probe() -> io::Result<()> {
        let (address, metrics) = start(Limits { connections_max: 4, ..generous() }).await?;
        let mut held = Vec::new();
        for _ in 0..12 {
            let mut stream = TcpStream::connect(address).await?;
            stream.write_all(b"GET /livez HT").await?;
            held.push(stream);
        }
        assert!(ask(address, PROBE).await?.ends_with("ok"));

        // The first connection was evicted.
        assert!(matches!(held[0].read(&mut [0; 8]).await, Ok(0) | Err(_)));
        let dropped = || {
            let text = metrics.text().ok()?;
            let series = "tiderace_operator_connections_dropped_total{port=\"test\"} ";
            text.lines().find_map(|line| line.strip_prefix(series)?.parse::<u32>().ok())
        };
        until("8 dropped connections", || dropped() >= Some(8)).await;
        Ok(())
    }

    #[tokio::test]
    async fn slow_clients_are_disconnected() -> io::Result<()> {
        let short = Duration::from_millis(200);
        let (address, _) = start(Limits { head: short, ..generous() }).await?;
        assert_eq!(ask(address, "").await?, "");

        // The connection may be reset instead, if it was closed before these bytes arrived.
        assert!(
            ask(address, "GET /livez HT").await.map_or_else(|error| error.kind() != io::ErrorKind::TimedOut, |a| a.is_empty())
        );

        let (address, _) = start(Limits { body: short, bodies_max: 1, ..generous() }).await?;
        let half = "POST /echo HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 9\r\n\r\nhalf";
        assert!(ask(address, half).await?.starts_with("HTTP/1.1 408"));

        // The permit is released: a complete request succeeds, if not at once on a busy machine.
        let whole = half.replace("9\r\n\r\nhalf", "5\r\n\r\nwhole");
        tokio::time::timeout(TIMEOUT, async { while !ask(address, &whole).await.is_ok_and(|a| a.ends_with("whole")) {} }).await?;

        // A client that stops reading doesn't get the rest of the response.
        let (address, metrics) = start(Limits { stall: short, ..generous() }).await?;
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(PROBE.replace("livez", "large").as_bytes()).await?;
        stream.read_u8().await?;
        until("the connection to close", || metrics.connections("test").get() == 0).await;

        let mut rest = vec![0; 1 << 20];
        let mut count = 0;
        while let Ok(read @ 1..) = stream.read(&mut rest).await {
            count += read;
        }
        assert!(count < LARGE, "{count}");

        Ok(())
    }
}
