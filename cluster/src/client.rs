//! HTTP connections to a peer.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Request, StatusCode, header, http};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, TlsStream};

use crate::COPY_MESSAGE_BYTES_MAX;
use crate::context::Context;
use crate::greeting::Process;
use crate::peer::Peer;
use crate::server::{GROUP_HEADER, SMALL_BODY_BYTES_MAX, TARGET_HEADER, transfer_time};
use crate::tls::{WORKER_NAME, worker_name};

/// How long one address is tried. The address of a deleted pod often doesn't answer at all.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The stream under an HTTP connection, in either direction.
pub(crate) type Stream = TlsStream<TcpStream>;
pub(crate) type Sender = SendRequest<Full<Bytes>>;

/// Why a request has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// The peer's certificate, or ours, was not accepted.
    #[error("TLS handshake failed: {0}")]
    Certificate(String),
    #[error("{0}")]
    Other(String),
}

impl RequestError {
    pub fn timed_out(time: Duration) -> Self {
        Self::Other(format!("no answer within {time:?}"))
    }

    pub fn from_error(error: &(dyn std::error::Error + 'static)) -> Self {
        let causes = || std::iter::successors(Some(error), |error| error.source());
        let tls = causes().find_map(|cause| cause.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref::<rustls::Error>());
        match tls {
            Some(tls @ (rustls::Error::InvalidCertificate(_) | rustls::Error::AlertReceived(_))) => {
                Self::Certificate(tls.to_string())
            }
            _ => Self::Other(causes().last().unwrap_or(error).to_string()),
        }
    }
}

pub(crate) struct Connection {
    sender: Sender,
    process: Option<Process>,
    _task: JoinSet<()>,
}

/// Holds an idle connection, and is locked during a request.
pub(crate) type Slot = Arc<tokio::sync::Mutex<Option<Connection>>>;

/// One connection to a peer, opened when needed, for one request at a time.
#[derive(Clone)]
pub(crate) struct Client {
    context: Arc<Context>,
    target: usize,
    connection: Slot,
    timeout: Duration,
    reply_bytes_max: usize,
}

impl Client {
    pub fn new(context: Arc<Context>, target: usize) -> Self {
        Self { timeout: context.timeout, reply_bytes_max: SMALL_BODY_BYTES_MAX, context, target, connection: Arc::default() }
    }

    /// The connection for greetings and votes. Greetings keep it open, so an election needs no TLS handshake.
    pub fn control(context: Arc<Context>, target: usize) -> Self {
        Self { connection: context.peers[target].control.clone(), ..Self::new(context, target) }
    }

    /// These requests wait for the peer's disk.
    pub fn for_copies(context: Arc<Context>, target: usize, connection: Slot) -> Self {
        Self { timeout: context.fault_timeout(), reply_bytes_max: COPY_MESSAGE_BYTES_MAX, context, target, connection }
    }

    pub fn to_control(&self) -> Self {
        Self::control(self.context.clone(), self.target)
    }

    pub fn peer(&self) -> &Peer {
        &self.context.peers[self.target]
    }

    pub async fn disconnect(&self) {
        *self.connection.lock().await = None;
    }

    /// Sends a request, and returns the body of a successful reply.
    pub async fn post(&self, path: &'static str, body: Bytes) -> Result<Bytes, RequestError> {
        let mut slot = self.connection.clone().lock_owned().await;
        let Self { context, target, timeout: time_max, reply_bytes_max, .. } = self.clone();

        // openraft cancels a slow request. It goes on in a task of its own, as cancelling it would close the connection.
        let task = tokio::spawn(async move {
            let mut processes = context.peers[target].process.subscribe();
            let attempts = async {
                loop {
                    let process = *processes.borrow_and_update();
                    // A request to an earlier process may hang, and every request is safe to repeat.
                    tokio::select! {
                        biased;
                        result = exchange(&context, target, process, &mut slot, path, body.clone(), reply_bytes_max) => return result,
                        _ = processes.changed() => {}
                    }
                }
            };

            let result = timeout(time_max + transfer_time(body.len()), attempts).await;
            result.unwrap_or_else(|_| Err(RequestError::timed_out(time_max)))
        });
        task.await.map_err(|error| RequestError::from_error(&error))?
    }
}

/// Sends a request on the connection in `slot`, or a new one. The connection is put back only if it is still good.
async fn exchange(
    context: &Context,
    target: usize,
    process: Option<Process>,
    slot: &mut Option<Connection>,
    path: &str,
    body: Bytes,
    reply_bytes_max: usize,
) -> Result<Bytes, RequestError> {
    let mut connection = match slot.take().filter(|connection| connection.process == process && !connection.sender.is_closed()) {
        Some(connection) => connection,
        None => {
            let (sender, task) = connect(context, target).await?;
            Connection { sender, process, _task: task }
        }
    };

    let (status, reply) = send(&mut connection.sender, request(context, target, path), body, reply_bytes_max).await?;
    // After a refusal the name is resolved again: the address may belong to another pod by now.
    *slot = (status != StatusCode::FORBIDDEN).then_some(connection);
    if status == StatusCode::OK { Ok(reply) } else { Err(RequestError::Other(format!("it answered {status}"))) }
}

/// A request that names the group and the worker that it is meant for.
pub(crate) fn request(context: &Context, target: usize, path: &str) -> http::request::Builder {
    let request = Request::post(path).header(header::HOST, WORKER_NAME).header(TARGET_HEADER, target);
    match context.group.get() {
        Some(group) => request.header(GROUP_HEADER, &group.id),
        None => request,
    }
}

async fn send(
    sender: &mut Sender,
    request: http::request::Builder,
    body: Bytes,
    reply_bytes_max: usize,
) -> Result<(StatusCode, Bytes), RequestError> {
    let request = request.body(Full::new(body)).map_err(|error| RequestError::from_error(&error))?;
    sender.ready().await.map_err(|error| RequestError::from_error(&error))?;
    let (head, body) = sender.send_request(request).await.map_err(|error| RequestError::from_error(&error))?.into_parts();
    let body = Limited::new(body, reply_bytes_max).collect().await.map_err(|error| RequestError::from_error(&*error))?;
    Ok((head.status, body.to_bytes()))
}

/// Opens a connection, which lives as long as the returned task. The caller limits the time.
pub(crate) async fn connect(context: &Context, target: usize) -> Result<(Sender, JoinSet<()>), RequestError> {
    let tls = context.tls.as_ref().ok_or_else(|| RequestError::Other("this worker has no peers".to_owned()))?;
    let failed = |error: std::io::Error| RequestError::from_error(&error);
    let socket = dial(&context.peers[target]).await.map_err(RequestError::Other)?;
    socket.set_nodelay(true).map_err(failed)?;

    let stream = TlsConnector::from(tls.current().client).connect(worker_name(), socket).await.map_err(failed)?;
    let (sender, connection) =
        http1::handshake(TokioIo::new(Stream::from(stream))).await.map_err(|error| RequestError::from_error(&error))?;

    // Errors reach the sender.
    let mut task = JoinSet::new();
    task.spawn(async move { drop(connection.with_upgrades().await) });
    Ok((sender, task))
}

/// Tries the address that the peer has advertised, then those of its name.
async fn dial(peer: &Peer) -> Result<TcpStream, String> {
    let advertised = peer.state().advertised;
    let name = peer.state().address.clone();
    if let Some(address) = advertised
        && let Ok(socket) = dial_address(address).await
    {
        return Ok(socket);
    }

    let mut last_error = format!("cannot resolve {name}");
    for address in resolve(peer, &name).await? {
        match dial_address(address).await {
            Ok(socket) => return Ok(socket),
            Err(error) => last_error = error,
        }
    }

    Err(last_error)
}

async fn dial_address(address: SocketAddr) -> Result<TcpStream, String> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    connected
        .unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))
        .map_err(|error| format!("cannot connect to {address}: {error}"))
}

async fn resolve(peer: &Peer, name: &str) -> Result<Vec<SocketAddr>, String> {
    if let Ok(address) = name.parse() {
        return Ok(vec![address]);
    }

    let permit = peer.lookup.clone().acquire_owned().await;
    let owned = name.to_owned();
    let lookup = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        owned.to_socket_addrs().map(Iterator::collect)
    });
    lookup.await.map_err(std::io::Error::other).flatten().map_err(|error| format!("cannot resolve {name}: {error}"))
}
