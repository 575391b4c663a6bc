//! Calls to a worker's admin API, mTLS with the job's own CA, and to a planner.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Request, StatusCode, Uri};
use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::body::Body as _;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tiderace_crds::admin::snapshots::{SNAPSHOTS_PATH, SnapshotReply, SnapshotRequest};
use tiderace_crds::admin::v1::{PlanCheckReply, PlanCheckRequest, PrefetchRequest, RescaleRequest, StatusReply, StopRequest};
use tiderace_crds::admin::{
    ADMIN_PORT, DropSlotsReply, DropSlotsRequest, HEALTH_PORT, JOB_UID_HEADER, NOTICES_HEADER, TOKEN_HEADER,
};
use tiderace_crds::v1alpha1::{Lag, Rows};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::workers::certificates::ClientIdentity;

/// How long a call may take, connecting included.
const CALL_TIME_MAX: Duration = Duration::from_secs(3);
/// How long planning may take.
const PLAN_TIME_MAX: Duration = Duration::from_secs(20);
/// How long dropping slots may take.
const DROP_TIME_MAX: Duration = Duration::from_secs(20);
/// How long a snapshot call may take: worker 0 asks the others in turn.
const SNAPSHOT_TIME_MAX: Duration = Duration::from_secs(10);
/// The size limit of a poll response.
const POLL_BYTES_MAX: u64 = 4096;
/// The largest answer that is read.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// A worker to call: its address, its expected identity and the caller's credentials.
#[derive(Clone, Debug)]
pub struct Target {
    /// The pod's address.
    pub address: IpAddr,
    /// The name in its certificate.
    pub server_name: String,
    /// The operator's certificate for this job.
    pub identity: Arc<ClientIdentity>,
    /// The operator's fencing token: a worker that has seen a higher one refuses orders.
    pub token: u64,
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The worker is unreachable or has the wrong identity.
    #[error("{0}")]
    Unreachable(String),
    /// The worker returned an error status.
    #[error("{status}: {body}")]
    Refused {
        /// HTTP status.
        status: u16,
        /// The response body.
        body: String,
    },
}

/// A call in flight.
pub type Call<'a, T> = BoxFuture<'a, Result<T, CallError>>;

/// A worker's progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Progress {
    /// Rows since its start.
    pub rows: Rows,
    /// Its lag, if its rows have an event time.
    pub lag: Option<Lag>,
}

/// A call to the snapshot routes of worker 0.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum SnapshotCall<'a> {
    /// Asks for a snapshot, or for its state if it was asked for before.
    Take(&'a SnapshotRequest),
    /// Asks for the state of the snapshot with this name.
    Read(&'a str),
    /// Releases the pin of the snapshot with this name.
    Release(&'a str),
}

/// The operator's calls to workers. A trait, so that tests can mock them.
pub trait WorkerApi: Send + Sync {
    /// `GET /v1/status`.
    fn status<'a>(&'a self, target: &'a Target) -> Call<'a, StatusReply>;
    /// Polls `/readyz` over plain HTTP, and returns the version of the worker's notices if the job is running.
    fn notices_version(&self, address: IpAddr) -> Call<'_, Option<u64>>;
    /// Row counts and lag from a pod's `/metrics`, also over plain HTTP.
    fn progress(&self, address: IpAddr) -> Call<'_, Progress>;
    /// A pod's `/metrics` page; `None` if this client cannot fetch it.
    fn metrics(&self, _address: IpAddr) -> Call<'_, Option<String>> {
        Box::pin(async { Ok(None) })
    }
    /// The unsent rows by sink, from `/metrics`.
    fn unsent_rows(&self, address: IpAddr) -> Call<'_, BTreeMap<String, u64>>;
    /// `POST /v1/stop`.
    fn stop<'a>(&'a self, target: &'a Target, request: &'a StopRequest) -> Call<'a, ()>;
    /// `POST /v1/prefetch`.
    fn prefetch<'a>(&'a self, _target: &'a Target, _request: &'a PrefetchRequest) -> Call<'a, ()> {
        Box::pin(async { Err(CallError::Unreachable("this client does not implement `prefetch`".to_owned())) })
    }
    /// `POST /v1/rescale`.
    fn rescale<'a>(&'a self, _target: &'a Target, _request: &'a RescaleRequest) -> Call<'a, ()> {
        Box::pin(async { Err(CallError::Unreachable("this client does not implement `rescale`".to_owned())) })
    }
    /// `POST /v1/slots:drop`.
    fn drop_slots<'a>(&'a self, target: &'a Target, request: &'a DropSlotsRequest) -> Call<'a, DropSlotsReply>;
    /// `POST /v1/plan:check` of a worker.
    fn check_plan<'a>(&'a self, target: &'a Target, request: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply>;
    /// `POST /v1/plan:check` of a planner, in plain HTTP.
    fn check_plan_by<'a>(&'a self, planner: &'a Uri, request: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply>;
    /// A snapshot route. Returns `None` if the worker doesn't know the snapshot or the route, and after a release.
    fn snapshot<'a>(&'a self, _target: &'a Target, _call: SnapshotCall<'a>) -> Call<'a, Option<SnapshotReply>> {
        Box::pin(async { Err(CallError::Unreachable("this client does not implement `snapshot`".to_owned())) })
    }
}

/// Workers over the network.
#[derive(Clone, Copy, Debug, Default)]
pub struct Network;

impl WorkerApi for Network {
    fn status<'a>(&'a self, target: &'a Target) -> Call<'a, StatusReply> {
        Box::pin(async move { answer(CALL_TIME_MAX, over_tls(target, Method::GET, "/v1/status", None::<&()>)).await })
    }

    fn notices_version(&self, address: IpAddr) -> Call<'_, Option<u64>> {
        Box::pin(within(CALL_TIME_MAX, poll(SocketAddr::new(address, HEALTH_PORT))))
    }

    fn progress(&self, address: IpAddr) -> Call<'_, Progress> {
        Box::pin(async move {
            let page = plain(address, "/metrics").await?;
            progress_of(&String::from_utf8_lossy(&page))
                .ok_or_else(|| CallError::Unreachable(format!("{address} reports no job metrics")))
        })
    }

    fn metrics(&self, address: IpAddr) -> Call<'_, Option<String>> {
        Box::pin(async move { plain(address, "/metrics").await.map(|page| Some(String::from_utf8_lossy(&page).into_owned())) })
    }

    fn unsent_rows(&self, address: IpAddr) -> Call<'_, BTreeMap<String, u64>> {
        Box::pin(async move { plain(address, "/metrics").await.map(|page| unsent_of(&String::from_utf8_lossy(&page))) })
    }

    fn stop<'a>(&'a self, target: &'a Target, order: &'a StopRequest) -> Call<'a, ()> {
        Box::pin(async move { within(CALL_TIME_MAX, over_tls(target, Method::POST, "/v1/stop", Some(order))).await.map(drop) })
    }

    fn prefetch<'a>(&'a self, target: &'a Target, request: &'a PrefetchRequest) -> Call<'a, ()> {
        Box::pin(
            async move { within(CALL_TIME_MAX, over_tls(target, Method::POST, "/v1/prefetch", Some(request))).await.map(drop) },
        )
    }

    fn rescale<'a>(&'a self, target: &'a Target, request: &'a RescaleRequest) -> Call<'a, ()> {
        Box::pin(
            async move { within(CALL_TIME_MAX, over_tls(target, Method::POST, "/v1/rescale", Some(request))).await.map(drop) },
        )
    }

    fn drop_slots<'a>(&'a self, target: &'a Target, order: &'a DropSlotsRequest) -> Call<'a, DropSlotsReply> {
        Box::pin(async move { answer(DROP_TIME_MAX, over_tls(target, Method::POST, "/v1/slots:drop", Some(order))).await })
    }

    fn check_plan<'a>(&'a self, target: &'a Target, request: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply> {
        Box::pin(async move { answer(PLAN_TIME_MAX, over_tls(target, Method::POST, "/v1/plan:check", Some(request))).await })
    }

    fn check_plan_by<'a>(&'a self, planner: &'a Uri, request: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply> {
        Box::pin(async move {
            let call = async {
                let authority = planner.authority().ok_or_else(|| CallError::Unreachable(format!("{planner} has no host")))?;
                let address = format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(80));
                let stream = TcpStream::connect(&address).await.map_err(|e| CallError::Unreachable(format!("{address}: {e}")))?;
                exchange(TokioIo::new(stream), authority.as_str(), &[], Method::POST, "/v1/plan:check", Some(request)).await
            };
            answer(PLAN_TIME_MAX, call).await
        })
    }

    fn snapshot<'a>(&'a self, target: &'a Target, call: SnapshotCall<'a>) -> Call<'a, Option<SnapshotReply>> {
        Box::pin(async move {
            let (method, path, body) = match call {
                SnapshotCall::Take(request) => (Method::POST, SNAPSHOTS_PATH.to_owned(), Some(request)),
                SnapshotCall::Read(name) => (Method::GET, format!("{SNAPSHOTS_PATH}/{name}"), None),
                SnapshotCall::Release(name) => (Method::DELETE, format!("{SNAPSHOTS_PATH}/{name}"), None),
            };

            let sent = over_tls(target, method, &path, body);
            let result = match call {
                SnapshotCall::Release(_) => within(SNAPSHOT_TIME_MAX, sent).await.map(|_| None),
                _ => answer(SNAPSHOT_TIME_MAX, sent).await.map(Some),
            };
            if matches!(result, Err(CallError::Refused { status: 404, .. })) { Ok(None) } else { result }
        })
    }
}

/// The version of the notices, if `/readyz` answers that the job runs; anything else triggers a full pass. Uses raw HTTP, since
/// this is the operator's most frequent call.
async fn poll(address: SocketAddr) -> Result<Option<u64>, CallError> {
    let lost = |error: std::io::Error| CallError::Unreachable(format!("{address}: {error}"));
    let mut stream = TcpStream::connect(address).await.map_err(lost)?;
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.map_err(lost)?;

    let mut answer = Vec::with_capacity(512);
    stream.take(POLL_BYTES_MAX).read_to_end(&mut answer).await.map_err(lost)?;

    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    let version = head.lines().find_map(|line| line.strip_prefix(NOTICES_HEADER)?.strip_prefix(':')?.trim().parse::<u64>().ok());
    Ok((head.split(' ').nth(1) == Some("200") && body.starts_with("Running")).then_some(version.unwrap_or(0)))
}

/// Sends a request to a pod's plain HTTP port.
async fn plain(address: IpAddr, path: &str) -> Result<Bytes, CallError> {
    let address = SocketAddr::new(address, HEALTH_PORT);
    let call = async {
        let stream = TcpStream::connect(address).await.map_err(|e| CallError::Unreachable(format!("{address}: {e}")))?;
        exchange(TokioIo::new(stream), &address.to_string(), &[], Method::GET, path, None::<&()>).await
    };
    within(CALL_TIME_MAX, call).await
}

/// Sums over a worker's page of metrics; `None` where it has no source yet.
pub(crate) fn progress_of(page: &str) -> Option<Progress> {
    let mut progress = Progress::default();
    let mut has_source = false;
    for line in page.lines().filter(|line| !line.starts_with('#')) {
        let Some((series, value)) = line.rsplit_once(' ') else { continue };
        let Ok(value) = value.parse::<f64>() else { continue };

        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "counts and seconds; a cast of a float saturates"
        )]
        match series.split('{').next().unwrap_or_default() {
            "tiderace_rows_in_total" => {
                has_source = true;
                progress.rows.read += value as u64;
            }
            "tiderace_rows_out_total" => progress.rows.written += value as u64,
            "tiderace_rows_dropped_total" => progress.rows.dropped += value as u64,
            "tiderace_lag_seconds" if series.contains("kind=\"source\"") => {
                let seconds = value as i64;
                progress.lag = Some(Lag { seconds: progress.lag.map_or(seconds, |lag| lag.seconds.max(seconds)) });
            }
            _ => {}
        }
    }

    has_source.then_some(progress)
}

fn unsent_of(page: &str) -> BTreeMap<String, u64> {
    let sinks = page
        .lines()
        .filter_map(|line| line.strip_prefix("tiderace_connector_behind_records{kind=\"sink\",node=\"")?.rsplit_once("\"} "));
    sinks.filter_map(|(sink, rows)| Some((sink.to_owned(), rows.parse::<u64>().ok().filter(|rows| *rows > 0)?))).collect()
}

async fn within<T>(limit: Duration, call: impl Future<Output = Result<T, CallError>>) -> Result<T, CallError> {
    tokio::time::timeout(limit, call)
        .await
        .unwrap_or_else(|_| Err(CallError::Unreachable(format!("no response within {} s", limit.as_secs()))))
}

async fn answer<T: DeserializeOwned>(
    limit: Duration,
    call: impl Future<Output = Result<Bytes, CallError>>,
) -> Result<T, CallError> {
    let bytes = within(limit, call).await?;
    serde_json::from_slice(&bytes).map_err(|error| CallError::Unreachable(format!("invalid response: {error}")))
}

async fn over_tls<T: Serialize>(target: &Target, method: Method, path: &str, body: Option<&T>) -> Result<Bytes, CallError> {
    let ClientIdentity { authorities, certificate, key, .. } = &*target.identity;
    let config = tiderace_tls::mutual_client(authorities.as_bytes(), certificate.as_bytes(), key.as_bytes())
        .map_err(|reason| CallError::Unreachable(format!("the job's certificates: {reason}")))?;
    let address = SocketAddr::new(target.address, ADMIN_PORT);
    let stream = TcpStream::connect(address).await.map_err(|e| CallError::Unreachable(format!("{address}: {e}")))?;
    let name = ServerName::try_from(target.server_name.clone())
        .map_err(|e| CallError::Unreachable(format!("{}: {e}", target.server_name)))?;
    let stream = TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await
        .map_err(|e| CallError::Unreachable(format!("{address}: TLS: {e}")))?;

    let mut headers = vec![(TOKEN_HEADER, target.token.to_string())];
    if !target.identity.job_uid.is_empty() {
        headers.push((JOB_UID_HEADER, target.identity.job_uid.clone()));
    }

    exchange(TokioIo::new(stream), &target.server_name, &headers, method, path, body).await
}

async fn exchange<S, T>(
    stream: S,
    host: &str,
    headers: &[(&str, String)],
    method: Method,
    path: &str,
    body: Option<&T>,
) -> Result<Bytes, CallError>
where
    S: hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
    T: Serialize,
{
    let lost = |error: hyper::Error| CallError::Unreachable(error.to_string());
    let body = match body {
        Some(body) => serde_json::to_vec(body).map_err(|e| CallError::Unreachable(e.to_string()))?,
        None => Vec::new(),
    };
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.map_err(lost)?;

    let mut request = Request::builder().method(method).uri(path).header("host", host).header(CONTENT_TYPE, "application/json");
    for (name, value) in headers {
        request = request.header(*name, value);
    }
    let request = request.body(axum::body::Body::from(body)).map_err(|e| CallError::Unreachable(e.to_string()))?;

    // The connection is driven beside the call and dropped with it.
    let call = async {
        let response = sender.send_request(request).await.map_err(lost)?;
        let status = response.status();
        let body = response.into_body();
        if body.size_hint().lower() > ANSWER_BYTES_MAX as u64 {
            return Err(CallError::Unreachable("response too large".to_owned()));
        }

        let bytes = axum::body::to_bytes(axum::body::Body::new(body), ANSWER_BYTES_MAX)
            .await
            .map_err(|e| CallError::Unreachable(e.to_string()))?;
        if status.is_success() {
            return Ok(bytes);
        }

        Err(CallError::Refused { status: status.as_u16(), body: excerpt(status, &bytes) })
    };
    tokio::pin!(call);

    tokio::select! {
        done = &mut call => done,
        ended = connection => match ended {
            // The server closed after its answer, which may still be on the way to us.
            Ok(()) => call.await,
            Err(error) => Err(lost(error)),
        },
    }
}

fn excerpt(status: StatusCode, bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let text: String = text.chars().take(500).collect();
    if text.is_empty() { status.canonical_reason().unwrap_or_default().to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_poll_hears_whether_the_job_runs() -> std::io::Result<()> {
        for (answer, runs) in [
            ("HTTP/1.1 200 OK\r\ncontent-length: 8\r\n\r\nRunning\n", Some(0)),
            ("HTTP/1.1 200 OK\r\ntiderace-notices-version: 7\r\n\r\nRunning\n", Some(7)),
            ("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nFinished\n", None),
            ("HTTP/1.1 503 Service Unavailable\r\n\r\nRunning\n", None),
            ("", None),
        ] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
            let address = listener.local_addr()?;
            let server = async {
                let (mut stream, _) = listener.accept().await?;
                let mut request = [0; 256];
                let length = stream.read(&mut request).await?;
                assert!(request[..length].starts_with(b"GET /readyz HTTP/1.1\r\n"));
                stream.write_all(answer.as_bytes()).await
            };

            let (served, version) = futures::join!(server, poll(address));
            served?;
            assert_eq!(version.ok(), Some(runs), "{answer}");
        }

        Ok(())
    }

    #[test]
    fn unsent_rows_are_read_from_a_page_of_metrics() {
        let lines = [("sink", "a", 7), ("sink", "b", 0), ("source", "c", 9)]
            .map(|(kind, node, rows)| format!("tiderace_connector_behind_records{{kind=\"{kind}\",node=\"{node}\"}} {rows}\n"));
        assert_eq!(unsent_of(&lines.concat()), BTreeMap::from([("a".to_owned(), 7)]));
    }

    #[test]
    fn progress_is_read_from_a_page_of_metrics() {
        let page = "# HELP tiderace_rows_in_total Rows.\n# TYPE tiderace_rows_in_total counter\n\
            tiderace_rows_in_total{source=\"a b\"} 7\ntiderace_rows_in_total{source=\"c\"} 1e3\ntiderace_rows_out_total{sink=\"s\"} 5\n\
            tiderace_node_rows_in_total{kind=\"source\",node=\"c\"} 9\ntiderace_rows_dropped_total{cause=\"late\",node=\"n\"} 2\n\
            tiderace_lag_seconds{kind=\"source\",node=\"a\"} 3.9\ntiderace_lag_seconds{kind=\"source\",node=\"c\"} 1\n\
            tiderace_lag_seconds{kind=\"sink\",node=\"s\"} 90\nnonsense\ntiderace_rows_out_total NaN\n";
        let rows = Rows { read: 1007, written: 5, dropped: 2 };
        assert_eq!(progress_of(page), Some(Progress { rows, lag: Some(Lag { seconds: 3 }) }));
        assert_eq!(progress_of(""), None);
    }
}
