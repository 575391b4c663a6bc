//! An HTTP/1 server with limits on its clients, for the ports of the operator and the worker. Slow or idle clients must not delay
//! the kubelet's probes.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::ConnectInfo;
use axum::http::{HeaderValue, Request, header};
use axum::response::Response;
use axum_server::accept::Accept;
use axum_server::tls::{TlsInfo, TlsService};
use axum_server::tls_rustls::{RustlsAcceptor, RustlsConfig};
use axum_server::{Handle, Server};
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper_util::rt::TokioTimer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Sleep;
use tower::Service;

use crate::connections::{Answering, Connections, Place};

const HEAD_BYTES_MAX: usize = 64 << 10;

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Limits on the clients of a port.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// The limit on concurrent connections; see [`Connections`] for which one is evicted.
    pub connections_max: usize,
    /// Timeout for the TLS handshake.
    pub handshake: Duration,
    /// Timeout for the head of a request, and between two requests.
    pub head: Duration,
    /// How long a client may stall without reading its response.
    pub stall: Duration,
    /// An older connection is closed after its next response, so that rotated certificates take effect.
    pub age: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 128,
            handshake: Duration::from_secs(5),
            head: Duration::from_secs(10),
            stall: Duration::from_secs(10),
            age: Duration::from_secs(600),
        }
    }
}

/// Counts connections for metrics; `()` counts nothing.
pub trait Observer: Send + Sync {
    /// A connection was accepted.
    fn opened(&self) {}
    /// An accepted connection has ended.
    fn closed(&self) {}
    /// A connection was refused or evicted because of the limit.
    fn dropped(&self) {}
}

impl Observer for () {}

/// The client's verified certificate in DER; an extension of each request over mutual TLS.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientCertificate(pub Arc<[u8]>);

/// Serves `router` until `handle` ends it, over TLS if there is a configuration.
pub async fn serve(
    listener: TcpListener,
    tls: Option<RustlsConfig>,
    router: Router,
    limits: Limits,
    observer: Arc<dyn Observer>,
    handle: Handle<SocketAddr>,
) -> io::Result<()> {
    let admission =
        Admission { router, connections: Connections::new(limits.connections_max), limits, observer: observer.clone() };
    let acceptor = PlainAcceptor { stall: limits.stall, observer };
    let mut server = Server::from_listener(listener).handle(handle);
    server.http_builder().http1().timer(TokioTimer::new()).header_read_timeout(limits.head).max_buf_size(HEAD_BYTES_MAX);

    // With HTTP/1, a connection has one request in flight at a time, and no untimed wait for the protocol's first bytes.
    // `acceptor` resets that choice, so it comes after.
    match tls {
        Some(config) => {
            let acceptor = RustlsAcceptor::new(config).handshake_timeout(limits.handshake).acceptor(acceptor);
            server.acceptor(TlsAcceptor(acceptor)).http1_only().serve(admission).await
        }
        None => server.acceptor(acceptor).http1_only().serve(admission).await,
    }
}

/// Admits connections. It runs in the accept loop, so an earlier connection never evicts a later one.
struct Admission {
    router: Router,
    connections: Connections,
    limits: Limits,
    observer: Arc<dyn Observer>,
}

impl Service<SocketAddr> for Admission {
    type Response = Session;
    type Error = io::Error;
    type Future = Ready<io::Result<Session>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, peer: SocketAddr) -> Self::Future {
        let Some(permit) = self.connections.take_in(peer.ip()) else {
            self.observer.dropped();
            return ready(Err(io::Error::other("too many requests in progress")));
        };
        let router = self.router.clone();
        let permit = Arc::new(permit);
        ready(Ok(Session { router, peer, permit, opened: Instant::now(), age_max: self.limits.age }))
    }
}

/// Handles the requests of one connection, which cannot be evicted between the end of a request and its response.
#[derive(Clone)]
struct Session {
    router: Router,
    peer: SocketAddr,
    permit: Arc<Place>,
    opened: Instant,
    age_max: Duration,
}

impl Service<Request<Incoming>> for Session {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Incoming>) -> Self::Future {
        request.extensions_mut().insert(ConnectInfo(self.peer));
        if let Some(der) = request.extensions().get::<Arc<TlsInfo>>().and_then(|tls| tls.peer_certificates.first()) {
            let certificate = ClientCertificate(der.as_slice().into());
            request.extensions_mut().insert(certificate);
        }

        let busy = Arc::new(OnceLock::new());
        let request = request.map(|body| Upload { body, place: self.permit.clone(), busy: busy.clone() }.begin());
        let response = self.router.call(request);
        let is_expired = self.opened.elapsed() >= self.age_max;

        Box::pin(async move {
            let mut response = response.await?;
            drop(busy);
            if is_expired {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            Ok(response)
        })
    }
}

/// A request's body. Its connection becomes busy only at its end, so that stalled uploads can't fill the port.
struct Upload {
    body: Incoming,
    place: Arc<Place>,
    busy: Arc<OnceLock<Answering>>,
}

impl Upload {
    fn begin(self) -> Self {
        self.note_end(false);
        self
    }

    fn note_end(&self, has_ended: bool) {
        if has_ended || self.body.is_end_stream() {
            self.busy.get_or_init(|| Answering::begin(self.place.clone()));
        }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        self.note_end(matches!(frame, Poll::Ready(None)));
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[derive(Clone)]
struct PlainAcceptor {
    stall: Duration,
    observer: Arc<dyn Observer>,
}

impl Accept<TcpStream, Session> for PlainAcceptor {
    type Stream = LimitedStream;
    type Service = Session;
    type Future = Ready<io::Result<(LimitedStream, Session)>>;

    fn accept(&self, stream: TcpStream, session: Session) -> Self::Future {
        // Don't delay small responses.
        let _unimportant: io::Result<()> = stream.set_nodelay(true);
        let permit = session.permit.clone();
        let observer = self.observer.clone();
        let evicted: BoxFuture<()> = Box::pin(async move { permit.closed().await });
        observer.opened();
        ready(Ok((LimitedStream { stream, evicted: Some(evicted), stall: self.stall, stalled: None, observer }, session)))
    }
}

/// Logs why a handshake has failed.
#[derive(Clone)]
struct TlsAcceptor(RustlsAcceptor<PlainAcceptor>);

impl Accept<TcpStream, Session> for TlsAcceptor {
    type Stream = <RustlsAcceptor<PlainAcceptor> as Accept<TcpStream, Session>>::Stream;
    type Service = TlsService<Session>;
    type Future = BoxFuture<io::Result<(Self::Stream, Self::Service)>>;

    fn accept(&self, stream: TcpStream, session: Session) -> Self::Future {
        let handshake = self.0.accept(stream, session);
        Box::pin(async move { handshake.await.inspect_err(|error| tracing::debug!(%error, "TLS handshake failed")) })
    }
}

/// A connection that closes when it is evicted or its client stops reading.
struct LimitedStream {
    stream: TcpStream,
    /// Resolves on eviction; `None` afterwards.
    evicted: Option<BoxFuture<()>>,
    stall: Duration,
    stalled: Option<Pin<Box<Sleep>>>,
    observer: Arc<dyn Observer>,
}

impl Drop for LimitedStream {
    fn drop(&mut self) {
        self.observer.closed();
    }
}

impl AsyncRead for LimitedStream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.evicted.take_if(|evicted| evicted.as_mut().poll(context).is_ready()).is_some() {
            self.observer.dropped();
        }
        if self.evicted.is_none() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for LimitedStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if let Poll::Ready(written) = Pin::new(&mut self.stream).poll_write(context, bytes) {
            self.stalled = None;
            return Poll::Ready(written);
        }
        let stall = self.stall;
        let timer = self.stalled.get_or_insert_with(|| Box::pin(tokio::time::sleep(stall)));
        timer.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
