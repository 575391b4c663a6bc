//! HTTP/2 connections, and logging in.

mod calls;
mod listings;
mod results;
mod sql_info;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ConnectInfo;
use axum::http::{HeaderValue, Request, Response, header};
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_pgwire::{Server, Tls};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::errors::status;

const STREAMS_MAX: u32 = 32;
/// After this time without a new call, a connection closes once its calls have ended. Clients then connect again unasked.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// For a request to arrive and its response to begin.
const CALL_TIMEOUT: Duration = Duration::from_secs(40);
const PING_INTERVAL: Duration = Duration::from_secs(60);
/// Headers that stand for settings.
const SETTINGS: [(&str, &str); 3] =
    [("tiderace-after", "tiderace.after"), ("tiderace-read", "tiderace.read"), ("tiderace-timezone", "TimeZone")];

type Connection = BoxFuture<'static, ()>;

/// Serves a connection until a call has logged in, and returns the rest of it. Pass it to [`Server::with_other_protocol`].
pub fn accept(server: Server, socket: TcpStream, tls: Option<Tls>) -> BoxFuture<'static, Option<Connection>> {
    Box::pin(async move {
        let peer = socket.peer_addr().ok()?;
        let Some(tls) = tls else { return serve(server, Box::new(socket), peer).await };
        let mut config = Arc::unwrap_or_clone(tls());
        config.alpn_protocols = vec![b"h2".to_vec()];
        serve(server, Box::new(TlsAcceptor::from(Arc::new(config)).accept(socket).await.ok()?), peer).await
    })
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

async fn serve(server: Server, stream: Box<dyn Stream>, peer: SocketAddr) -> Option<Connection> {
    let admitted = Arc::new(Notify::new());
    let calls = admitted.clone();
    let service = hyper::service::service_fn(move |request| {
        let answer = answer(server.clone(), request, peer, admitted.clone());
        answer.map(|answer| Ok::<_, Infallible>(answer.unwrap_or_else(|error| status(error).into_http()))).boxed()
    });
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.timer(TokioTimer::new()).max_concurrent_streams(STREAMS_MAX).keep_alive_interval(PING_INTERVAL);

    let mut connection = Box::pin(builder.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        _ = &mut connection => return None,
        () = calls.notified() => {}
    }

    Some(Box::pin(async move {
        loop {
            tokio::select! {
                _ = &mut connection => return,
                called = timeout(IDLE_TIMEOUT, calls.notified()) => if called.is_err() {
                    connection.as_mut().graceful_shutdown();
                },
            }
        }
    }))
}

async fn answer(
    server: Server,
    request: Request<Incoming>,
    peer: SocketAddr,
    admitted: Arc<Notify>,
) -> Result<Response<tonic::body::Body>> {
    let (mut head, body) = request.into_parts();
    // The bearer token is the Basic credentials, so that all readers accept it. Some clients leave out their padding.
    let given = head.headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    let credentials = given.map(|(_, text)| format!("{text:=<0$}", text.len().next_multiple_of(4))).unwrap_or_default();
    let as_header = |scheme: &str| HeaderValue::try_from(format!("{scheme} {credentials}")).map_err(Diagnostic::internal);
    head.headers.insert(header::AUTHORIZATION, as_header("Basic")?);
    head.extensions.insert(ConnectInfo(peer));

    let login = server.access().log_in_request(&head)?;
    admitted.notify_one();

    let mut client = server.client(login)?;
    for (name, setting) in SETTINGS {
        if let Some(value) = &head.headers.get(name) {
            client.set(setting, &String::from_utf8_lossy(value.as_bytes()))?;
        }
    }

    let is_handshake = head.uri.path().ends_with("/Handshake");
    let late = |_| Diagnostic::new(Code::ClientLimit, format!("the request took longer than {} seconds", CALL_TIMEOUT.as_secs()));
    let mut response = timeout(CALL_TIMEOUT, calls::call(client, Request::from_parts(head, body))).await.map_err(late)??;
    if is_handshake {
        response.headers_mut().insert(header::AUTHORIZATION, as_header("Bearer")?);
    }

    Ok(response)
}
