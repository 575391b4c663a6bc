//! HTTPS to the pod that serves a job's clients, through `kubectl port-forward`, which is started again when the pod has been replaced.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tiderace_crds::admin::HTTPS_PORT;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, oneshot};
use tokio_rustls::TlsConnector;

use super::trust;
use crate::model::names;
use crate::plugin::Session;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Connections kept for reuse.
const POOL_MAX: usize = 8;

pub(super) struct Tunnel {
    session: Session,
    job: String,
    forward: Mutex<Option<Forward>>,
    pool: Mutex<Vec<SendRequest<Body>>>,
}

impl Tunnel {
    /// Fails if the worker cannot be reached or has the wrong certificate.
    pub async fn open(session: Session, job: &str) -> anyhow::Result<Self> {
        let tunnel = Self { session, job: job.to_owned(), forward: Mutex::default(), pool: Mutex::default() };
        let first = tunnel.connect().await?;
        Ok(Self { pool: Mutex::new(vec![first]), ..tunnel })
    }

    pub async fn send(&self, request: Request) -> anyhow::Result<Response> {
        let idle = self.pool.lock().await.extract_if(.., |sender| sender.is_ready()).next();
        let mut sender = if let Some(idle) = idle { idle } else { self.connect().await? };
        let response = sender.send_request(request).await?;
        let mut pool = self.pool.lock().await;
        pool.retain(|sender| !sender.is_closed());

        if pool.len() < POOL_MAX {
            pool.push(sender);
        }

        Ok(response.map(Body::new))
    }

    async fn connect(&self) -> anyhow::Result<SendRequest<Body>> {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, async {
            let mut forward = self.forward.lock().await;
            if let Some(forward) = &*forward
                && let Ok(sender) = forward.connect().await
            {
                return Ok(sender);
            }
            forward.insert(Forward::start(&self.session, &self.job).await?).connect().await
        });
        connected.await.context("timed out").flatten().with_context(|| format!("cannot connect to the job {}", self.job))
    }
}

struct Forward {
    _kubectl: KillOnDrop,
    address: SocketAddr,
    connector: TlsConnector,
    name: ServerName<'static>,
}

impl Forward {
    async fn start(session: &Session, job: &str) -> anyhow::Result<Self> {
        let (connector, name) = trust::connector(session, job).await?;
        let (program, connection) = session.kubectl.split_first().context("kubectl is not configured")?;
        let mut command = Command::new(program);
        command.args(connection).args(["port-forward", "--namespace", &session.namespace, "--address", "127.0.0.1"]);

        command
            .args([
                format!("pod/{}", names::serving_pod(job, &session.job(job).await?.status.unwrap_or_default())),
                format!(":{HTTPS_PORT}"),
            ])
            .stdin(Stdio::null())
            .stdout(Stdio::piped());

        let mut kubectl = KillOnDrop(command.spawn().context("cannot run kubectl: is it in PATH?")?);
        let mut lines = BufReader::new(kubectl.0.stdout.take().context("kubectl has no output")?).lines().map_while(Result::ok);
        let (sender, receiver) = oneshot::channel();
        std::thread::spawn(move || {
            let address = lines.find_map(|line| line.strip_prefix("Forwarding from ")?.split(' ').next()?.parse().ok());
            if sender.send(address).is_ok() {
                // kubectl prints a line for each connection, and would block on a full pipe.
                lines.for_each(drop);
            }
        });

        let address = receiver.await?.context("kubectl port-forward failed")?;
        Ok(Self { _kubectl: kubectl, address, connector, name })
    }

    async fn connect(&self) -> anyhow::Result<SendRequest<Body>> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(self.connector.connect(self.name.clone(), stream).await?)).await?;
        tokio::spawn(connection);
        Ok(sender)
    }
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _may_have_exited = self.0.kill().and_then(|()| self.0.wait());
    }
}
