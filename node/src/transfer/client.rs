//! A blocking client for the file routes of a worker, or of `snapshot-serve`.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use reqwest::header::HeaderMap;
use reqwest::{Method, StatusCode, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tiderace_clients::http;
use tiderace_crds::admin::ErrorReply;
use tiderace_engine::error::{Code, Diagnostic, Result};
use twox_hash::XxHash3_64;

use super::files::{self, CHUNK_BYTES_MAX, MESSAGE_BYTES_MAX};
use super::lock;
use super::wait::Fault;

/// Response header with the XXH3-64 hash of a chunk.
pub(super) const CHECKSUM_HEADER: &str = "tiderace-checksum";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A little longer than a server allows itself.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(35);
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn checksum(chunk: &[u8]) -> String {
    format!("{:016x}", XxHash3_64::oneshot(chunk))
}

/// A server, and how to call it.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    /// For messages: `worker 2`, or a URL.
    pub label: String,
    /// Shared with its clients, so that they follow it when it moves.
    pub host: Arc<Mutex<String>>,
    pub port: u16,
    /// What its certificate must be valid for.
    pub name: String,
    /// Tried instead of DNS, until it fails.
    pub advertised: Arc<Mutex<Option<IpAddr>>>,
    pub headers: HeaderMap,
    pub tls_directory: PathBuf,
    /// For each request.
    pub timeout: Duration,
}

impl Server {
    /// The server at `https://HOST:PORT`.
    pub fn at(url: &str, tls_directory: &Path) -> Result<Self> {
        let parsed = Url::parse(url).ok().filter(|url| url.scheme() == "https" && url.path() == "/" && url.username().is_empty());
        let Some((host, port)) = parsed.as_ref().and_then(|url| url.host_str().zip(url.port_or_known_default())) else {
            return Err(Diagnostic::new(Code::InvalidConfig, format!("expected https://HOST:PORT, found '{url}'")));
        };
        Ok(Self { label: url.to_owned(), ..Self::of_host(host, port, host, tls_directory) })
    }

    pub fn of_host(host: &str, port: u16, name: &str, tls_directory: &Path) -> Self {
        let advertised = Arc::default();
        let headers = HeaderMap::new();
        let tls_directory = tls_directory.to_owned();

        Self {
            label: host.to_owned(),
            host: Arc::new(host.to_owned().into()),
            port,
            name: name.to_owned(),
            advertised,
            headers,
            tls_directory,
            timeout: REQUEST_TIMEOUT,
        }
    }

    /// Reads the certificates and asks DNS anew, as both change while pods start.
    fn connect(&self) -> Result<reqwest::Client, String> {
        let read = |name: &str| std::fs::read(self.tls_directory.join(name)).map_err(|error| format!("{name}: {error}"));
        let tls = tiderace_tls::mutual_client(&read("ca.crt")?, &read("tls.crt")?, &read("tls.key")?)?;
        let advertised = *lock(&self.advertised);
        let addresses: Vec<SocketAddr> = match advertised {
            Some(address) => vec![SocketAddr::new(address, self.port)],
            None => {
                let host = lock(&self.host).clone();
                format!("{host}:{}", self.port).to_socket_addrs().map_err(|_| format!("cannot resolve {host}"))?.collect()
            }
        };

        let builder = http::builder_with(tls, self.timeout).resolve_to_addrs(&self.name, &addresses).no_proxy();
        builder.default_headers(self.headers.clone()).connect_timeout(CONNECT_TIMEOUT).build().map_err(http::cause)
    }
}

/// Keeps one connection to a server.
pub(crate) struct Client {
    server: Server,
    connected: Option<reqwest::Client>,
    runtime: tokio::runtime::Runtime,
}

impl Client {
    pub fn new(server: Server) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Diagnostic::internal)?;
        Ok(Self { server, connected: None, runtime })
    }

    pub fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, Fault> {
        self.json(Method::GET, path, Vec::new())
    }

    pub fn post<T: DeserializeOwned>(&mut self, path: &str, body: &impl Serialize) -> Result<T, Fault> {
        self.json(Method::POST, path, serde_json::to_vec(body).map_err(Diagnostic::internal)?)
    }

    pub fn post_bytes(&mut self, path: &str, body: Vec<u8>) -> Result<Vec<u8>, Fault> {
        self.send(Method::POST, path, body, MESSAGE_BYTES_MAX).map(|(_, reply)| reply)
    }

    pub fn post_for_bytes(&mut self, path: &str, body: &impl Serialize, bytes_max: usize) -> Result<Vec<u8>, Fault> {
        self.send(Method::POST, path, serde_json::to_vec(body).map_err(Diagnostic::internal)?, bytes_max).map(|(_, reply)| reply)
    }

    pub fn delete(&mut self, path: &str) -> Result<(), Fault> {
        self.json(Method::DELETE, path, Vec::new())
    }

    fn json<T: DeserializeOwned>(&mut self, method: Method, path: &str, body: Vec<u8>) -> Result<T, Fault> {
        let (_, reply) = self.send(method, path, body, MESSAGE_BYTES_MAX)?;
        serde_json::from_slice(&reply).map_err(|error| self.unexpected(&error.to_string()).into())
    }

    /// A chunk of the file `path` below the route `root`.
    pub fn chunk(&mut self, root: &str, path: &str, offset: u64) -> Result<Vec<u8>, Fault> {
        files::below(Path::new(""), path)?;
        let route = format!("{root}/files/{path}?offset={offset}");
        let (headers, chunk) = self.send(Method::GET, &route, Vec::new(), CHUNK_BYTES_MAX as usize)?;
        if headers.get(CHECKSUM_HEADER).is_none_or(|expected| *expected != checksum(&chunk)) {
            return Err(self.unexpected(&format!("checksum mismatch in {path}")).into());
        }
        Ok(chunk)
    }

    fn send(&mut self, method: Method, path: &str, body: Vec<u8>, bytes_max: usize) -> Result<(HeaderMap, Vec<u8>), Fault> {
        let sent = self.connected.take().map_or_else(|| self.server.connect(), Ok).and_then(|client| {
            let request = client.request(method, format!("https://{}:{}{path}", self.server.name, self.server.port)).body(body);
            self.runtime.block_on(receive(request, bytes_max)).map(|reply| (client, reply))
        });
        let (client, (status, headers, reply)) = sent.map_err(|reason| {
            *lock(&self.server.advertised) = None;
            Fault::Wait(reason)
        })?;

        // A pod of an earlier epoch may still answer at the address: with a conflict, or without knowing the route.
        let is_other_pod = matches!(status, StatusCode::CONFLICT | StatusCode::NOT_FOUND);
        self.connected = (!is_other_pod).then_some(client);
        if status.is_success() {
            return Ok((headers, reply));
        }

        let ErrorReply { error } = serde_json::from_slice(&reply).map_err(|_| self.unexpected(&format!("status {status}")))?;
        if is_other_pod || matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::REQUEST_TIMEOUT) {
            return Err(Fault::Wait(error.message));
        }

        let code = Code::ALL.iter().copied().find(|code| code.to_string() == error.code).unwrap_or(Code::CheckpointFailed);
        Err(Diagnostic { code, message: format!("{}: {}", self.server.label, error.message), hint: error.hint, span: None }
            .into())
    }

    pub(super) fn unexpected(&self, what: &str) -> Diagnostic {
        Diagnostic::new(Code::CheckpointFailed, format!("unexpected response from {}: {what}", self.server.label))
            .hint("check that all pods of the job run the same image; the job's checkpoints are unchanged")
    }
}

async fn receive(request: reqwest::RequestBuilder, bytes_max: usize) -> Result<(StatusCode, HeaderMap, Vec<u8>), String> {
    let mut response = request.send().await.map_err(http::cause)?;
    let body = http::read_body(&mut response, bytes_max).await.map_err(http::cause)?;
    let body = body.ok_or_else(|| format!("its response exceeds {bytes_max} bytes"))?;
    Ok((response.status(), response.headers().clone(), body))
}
