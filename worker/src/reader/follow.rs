//! The thread that keeps a reader's views up to date, and connects to the job again and again.

use std::io::{self, Read};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use reqwest::{Method, Response, StatusCode};
use serde_json::Value;
use tiderace_clients::http;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::sync::lock;
use tiderace_node::serving::Upstream;
use tiderace_pgwire::{JobInfo, REPLICA_PATH, Server};
use tiderace_views::{Followed, Follower, Views};
use tokio::runtime::Handle;
use tokio::time::timeout;

/// The job sends something every second.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// After a refusal, or a stream that could not be applied. It stays below the limit on failed logins.
const FAILURE_INTERVAL: Duration = Duration::from_secs(7);
const ERROR_BYTES_MAX: usize = 4096;

#[derive(Clone)]
pub(crate) struct Progress {
    /// With the job's name.
    pub views: Option<(String, Views)>,
    pub up_to_date: Instant,
    /// Why it isn't following the job.
    pub obstacle: Option<String>,
    /// Why it has failed to follow a job that was there, since it was last up to date.
    pub fault: Option<String>,
}

pub(super) struct Link {
    pub upstream: Upstream,
    pub role: String,
    pub password: Mutex<String>,
    pub progress: Arc<Mutex<Progress>>,
    pub server: Server,
    pub runtime: Handle,
}

impl Link {
    pub fn follow(&self, mut follower: Follower) -> ! {
        loop {
            let outcome = self.runtime.block_on(self.connect()).and_then(|response| {
                let mut input = Input { response, unread: Bytes::new(), runtime: &self.runtime };
                follower.follow(&mut input, &mut |event| self.note(&event))
            });
            let error = outcome.err().unwrap_or_else(|| lost("the connection has ended"));
            let is_absent = error.code == Code::SourceUnavailable;
            if !is_absent {
                lock(&self.progress).fault = Some(error.message.clone());
            }

            if lock(&self.progress).obstacle.replace(error.message.clone()).as_ref() != Some(&error.message) {
                tracing::warn!(code = %error.code, hint = error.hint, "waiting for the job: {}", error.message);
            }
            std::thread::sleep(if is_absent { RETRY_INTERVAL } else { FAILURE_INTERVAL });
        }
    }

    async fn connect(&self) -> Result<Response> {
        let request =
            self.upstream.request(Method::GET, REPLICA_PATH)?.basic_auth(&self.role, Some(lock(&self.password).clone()));
        let sent = timeout(SILENCE_MAX, request.send()).await.map_err(|_| lost("it doesn't answer"))?;
        let mut response = sent.map_err(|error| lost(&http::cause(error)))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }

        let body = timeout(SILENCE_MAX, http::read_body(&mut response, ERROR_BYTES_MAX)).await;
        let answer: Value = body.ok().and_then(|body| serde_json::from_slice(&body.ok()??).ok()).unwrap_or_default();
        let message = answer["message"].as_str().map_or_else(|| format!("it has answered with {status}"), str::to_owned);

        Err(match status {
            StatusCode::UNAUTHORIZED | StatusCode::TOO_MANY_REQUESTS => {
                Diagnostic::new(Code::LoginFailed, message).hint("give the reader the role and the password that the job has")
            }
            _ => lost(&message),
        })
    }

    fn note(&self, event: &Followed<'_>) {
        let mut progress = lock(&self.progress);
        progress.up_to_date = Instant::now();
        progress.fault = None;
        if progress.obstacle.take().is_some() {
            tracing::info!("following the job");
        }

        if let Followed::Views(job, views) = *event {
            let shared = self.progress.clone();
            self.server.replace_views(job, views.clone(), JobInfo::default().with_status(move || lock(&shared).rows()));
            progress.views = Some((job.to_owned(), views.clone()));
        }
    }
}

impl Progress {
    /// For `SHOW JOB`.
    fn rows(&self) -> Vec<(String, String)> {
        let state = if self.obstacle.is_some() { "waiting" } else { "following" };
        let rows = [("state", state.to_owned()), ("staleness in ms", self.up_to_date.elapsed().as_millis().to_string())];
        let waits = self.obstacle.as_ref().map(|obstacle| ("waiting for", format!("the job: {obstacle}")));
        rows.into_iter().chain(waits).map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

fn lost(reason: &str) -> Diagnostic {
    Diagnostic::new(Code::SourceUnavailable, reason)
}

/// A response's body. It ends when the connection fails or falls silent.
struct Input<'a> {
    response: Response,
    unread: Bytes,
    runtime: &'a Handle,
}

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let Ok(Ok(Some(chunk))) = self.runtime.block_on(async { timeout(SILENCE_MAX, self.response.chunk()).await }) else {
                return Ok(0);
            };
            self.unread = chunk;
        }
        (&mut self.unread).reader().read(buffer)
    }
}
