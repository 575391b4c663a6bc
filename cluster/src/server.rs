//! The peer port.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::client::{RequestError, Stream};
use crate::context::Context;
use crate::copies::{COPY_MESSAGE_BYTES_MAX, COPY_REQUESTS_MAX};
use crate::links::LinkNetwork;
use crate::raft::message::{self, REQUEST_BYTES_MAX};
use crate::raft::rpc;
use crate::tls::{WORKER_NAME, is_worker};
use crate::{Error, TlsProvider, greeting};

pub(crate) const GREETING_PATH: &str = "/greeting";
pub(crate) const RAFT_PATH: &str = "/raft";
pub(crate) const COPIES_PATH: &str = "/copies";
pub(crate) const LINK_PATH: &str = "/link";
pub(crate) const GROUP_HEADER: &str = "tiderace-group";
pub(crate) const TARGET_HEADER: &str = "tiderace-to";
pub(crate) const SOURCE_HEADER: &str = "tiderace-from";
/// The worker at the far end of a link, which the process of [`TARGET_HEADER`] runs.
pub(crate) const LINK_END_HEADER: &str = "tiderace-seat";
pub(crate) const RUN_HEADER: &str = "tiderace-run";
pub(crate) const LINK_PROTOCOL: &str = "tiderace-link";

/// The maximum size of a greeting, and of any reply other than for copies.
pub(crate) const SMALL_BODY_BYTES_MAX: usize = 64 << 10;
/// The maximum number of connections that haven't finished their TLS handshake.
pub(crate) const HANDSHAKES_MAX: usize = 128;
/// The maximum number of HTTP connections of workers. Each needs up to six, and some for copies.
const CONNECTIONS_MAX: usize = 24 * tiderace_protocol::WORKERS_MAX;
/// A connection without a request is closed after this time, as its peer may be gone.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after `accept` has failed, usually for lack of file descriptors.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The extra time that a request of this size may take: a second for each megabyte.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64)
}

pub(crate) struct Server {
    context: Arc<Context>,
    network: Arc<LinkNetwork>,
    tls: Arc<dyn TlsProvider>,
    connections: Semaphore,
    copy_requests: Arc<Semaphore>,
}

type Reply = Response<Full<Bytes>>;

impl Server {
    pub fn new(context: Arc<Context>, network: Arc<LinkNetwork>, tls: Arc<dyn TlsProvider>) -> Arc<Self> {
        let copy_requests = Arc::new(Semaphore::new(COPY_REQUESTS_MAX));
        Arc::new(Self { context, network, tls, connections: Semaphore::new(CONNECTIONS_MAX), copy_requests })
    }

    pub async fn run(self: Arc<Self>, listener: TcpListener) -> Infallible {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        loop {
            let Ok((socket, address)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
                continue;
            };

            let Ok(permit) = handshakes.clone().try_acquire_owned() else {
                self.refuse(address, &format!("more than {HANDSHAKES_MAX} TLS handshakes are in progress"));
                continue;
            };

            let server = self.clone();
            tokio::spawn(async move {
                let stream = server.handshake(socket, address).await;
                drop(permit);
                if let Some(stream) = stream {
                    server.serve(stream, address).await;
                }
            });
        }
    }

    fn refuse(&self, address: SocketAddr, reason: &str) {
        self.context.reject(Error::PeerMismatch(format!("connection from {}: {reason}", address.ip())));
    }

    async fn handshake(&self, socket: TcpStream, address: SocketAddr) -> Option<Stream> {
        socket.set_nodelay(true).ok()?;
        let accepted = timeout(self.context.timeout, TlsAcceptor::from(self.tls.current().server).accept(socket)).await.ok()?;
        let stream = match accepted {
            Ok(stream) => stream,
            Err(error) => {
                // A client that just went away was not refused.
                if error.kind() == std::io::ErrorKind::InvalidData {
                    self.refuse(address, &RequestError::from_error(&error).to_string());
                }
                return None;
            }
        };

        if !stream.get_ref().1.peer_certificates().and_then(<[_]>::first).is_some_and(is_worker) {
            self.refuse(address, &format!("its certificate does not have the DNS name {WORKER_NAME}"));
            return None;
        }

        Some(stream.into())
    }

    async fn serve(&self, stream: Stream, address: SocketAddr) {
        let Ok(_permit) = self.connections.try_acquire() else {
            return self.refuse(address, &format!("more than {CONNECTIONS_MAX} connections are open"));
        };

        let service = service_fn(|request| async move {
            Ok::<_, Infallible>(self.handle(request, address).await.unwrap_or_else(|status| reply(status, Bytes::new())))
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).auto_date_header(false);

        // The client reports and retries what has failed.
        let _ = builder.serve_connection(TokioIo::new(stream), service).with_upgrades().await;
    }

    async fn handle(&self, request: Request<Incoming>, address: SocketAddr) -> Result<Reply, StatusCode> {
        if request.method() != Method::POST {
            return Err(StatusCode::METHOD_NOT_ALLOWED);
        }

        match request.uri().path() {
            GREETING_PATH => {
                let body = self.read_body(request.into_body(), SMALL_BODY_BYTES_MAX, address).await?;
                Ok(reply(StatusCode::OK, greeting::answer(&self.context, &body)))
            }
            RAFT_PATH => {
                self.check_group(&request, address)?;
                let body = self.read_body(request.into_body(), REQUEST_BYTES_MAX, address).await?;
                let request = message::Request::decode(body).map_err(|error| self.bad_request(address, &error.to_string()))?;
                let raft = self.context.raft.get().ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
                let answer = rpc::answer(raft, request).await.ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
                Ok(reply(StatusCode::OK, serde_json::to_vec(&answer).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?.into()))
            }
            COPIES_PATH => {
                if parse_header(&request, TARGET_HEADER) != Some(self.context.identity.ordinal) {
                    return Err(StatusCode::FORBIDDEN);
                }
                let store = self.context.copies.clone().ok_or(StatusCode::FORBIDDEN)?;
                let permit = self.copy_requests.clone().try_acquire_owned().map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
                let body = self.read_body(request.into_body(), COPY_MESSAGE_BYTES_MAX, address).await?;
                let answer = tokio::task::spawn_blocking(move || (store.answer(&body), permit).0).await;
                Ok(reply(StatusCode::OK, answer.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?.into()))
            }
            LINK_PATH => {
                self.check_group(&request, address)?;
                let worker = |name| parse_header(&request, name).filter(|worker: &usize| *worker < self.context.identity.workers);
                let (Some(source), Some(target), Some(run)) =
                    (worker(SOURCE_HEADER), worker(LINK_END_HEADER), parse_header(&request, RUN_HEADER))
                else {
                    return Err(self.bad_request(address, "its request lacks the worker or run number"));
                };

                let slot = self.network.claim(run, source, target).await.ok_or(StatusCode::CONFLICT)?;
                slot.send(hyper::upgrade::on(request)).map_err(|_| StatusCode::CONFLICT)?;
                let mut reply = reply(StatusCode::SWITCHING_PROTOCOLS, Bytes::new());
                reply.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
                reply.headers_mut().insert(header::UPGRADE, HeaderValue::from_static(LINK_PROTOCOL));
                Ok(reply)
            }
            _ => Err(StatusCode::NOT_FOUND),
        }
    }

    fn check_group(&self, request: &Request<Incoming>, address: SocketAddr) -> Result<(), StatusCode> {
        let group = self.context.group.get().filter(|_| self.context.failure.get().is_none());
        let group = group.ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
        let reason = if request.headers().get(GROUP_HEADER).is_none_or(|id| *id != *group.id) {
            "it belongs to another Raft group"
        } else if parse_header(request, TARGET_HEADER) != Some(self.context.identity.ordinal) {
            "its request is for another worker"
        } else {
            return Ok(());
        };
        self.refuse(address, reason);
        Err(StatusCode::FORBIDDEN)
    }

    async fn read_body(&self, body: Incoming, limit: usize, address: SocketAddr) -> Result<Bytes, StatusCode> {
        let bytes = match body.size_hint().exact() {
            Some(bytes) if bytes <= limit as u64 => bytes as usize,
            Some(bytes) => return Err(self.bad_request(address, &format!("it has {bytes} bytes, the limit is {limit}"))),
            None => return Err(self.bad_request(address, "it has no Content-Length")),
        };
        let collected = timeout(self.context.timeout + transfer_time(bytes), body.collect()).await;
        Ok(collected.map_err(|_| StatusCode::REQUEST_TIMEOUT)?.map_err(|_| StatusCode::BAD_REQUEST)?.to_bytes())
    }

    fn bad_request(&self, address: SocketAddr, reason: &str) -> StatusCode {
        self.context.reject(Error::BadFrame(format!("invalid request from {}: {reason}", address.ip())));
        StatusCode::BAD_REQUEST
    }
}

fn parse_header<T: FromStr>(request: &Request<Incoming>, name: &str) -> Option<T> {
    request.headers().get(name)?.to_str().ok()?.parse().ok()
}

fn reply(status: StatusCode, body: Bytes) -> Reply {
    let mut reply = Response::new(Full::new(body));
    *reply.status_mut() = status;
    reply
}
