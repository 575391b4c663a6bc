//! Bounded, cancellable requests for connectors that speak HTTP.

mod tls;

use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use reqwest::header::{DATE, HeaderMap, RETRY_AFTER};
use reqwest::{RequestBuilder, StatusCode, Url};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_clients::Runtime;
use tiderace_clients::http::{cause, read_body};
use tiderace_connect::connect::{JobRun, Options, Secrets};
use tiderace_connect::connection::{Classify, Outage, TICK};

pub use tls::Tls;

pub(crate) const RESPONSE_BYTES_MAX: usize = 16 << 20;
const EXCERPT_CHARS_MAX: usize = 400;
/// The longest pause before a retry, whatever the server asks for.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(3600);

static RUNTIME: Runtime = Runtime::new("http");

/// The result of one try.
pub type Attempt<T> = Result<T, Fault>;

/// Why a try has failed.
#[derive(Debug)]
pub enum Fault {
    /// It may succeed later, and should not be repeated before this time has passed.
    Unavailable(String, Duration),
    /// Trying again won't help.
    Failed(Diagnostic),
}

impl Classify for Fault {
    fn outage(&self) -> Option<Outage<'_>> {
        if let Self::Unavailable(why, pause_min) = self { Some(Outage { why, pause_min: *pause_min }) } else { None }
    }
}

impl From<Diagnostic> for Fault {
    fn from(error: Diagnostic) -> Self {
        Self::Failed(error)
    }
}

/// A whole response.
pub struct Reply {
    pub status: StatusCode,
    pub headers: HeaderMap,
    /// `None` if it is too large.
    pub body: Option<Vec<u8>>,
}

impl Reply {
    /// Sends a request once.
    pub async fn of(request: RequestBuilder) -> Attempt<Self> {
        let unavailable = |error| Fault::Unavailable(cause(error), Duration::ZERO);
        let mut response = request.send().await.map_err(unavailable)?;
        let body = read_body(&mut response, RESPONSE_BYTES_MAX).await.map_err(unavailable)?;
        Ok(Self { status: response.status(), headers: std::mem::take(response.headers_mut()), body })
    }

    /// The start of the body, on one line.
    pub fn excerpt(&self) -> String {
        let text = String::from_utf8_lossy(self.body.as_deref().unwrap_or_default());
        text.trim().chars().take(EXCERPT_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
    }

    /// The pause that the server asks for. A date is compared with the server's own clock, if it tells that.
    pub fn retry_after(&self) -> Duration {
        let text = |name| self.headers.get(name)?.to_str().ok();
        let date_s = |name| Some(chrono::DateTime::parse_from_rfc2822(text(name)?).ok()?.timestamp());
        let until_date =
            || u64::try_from(date_s(RETRY_AFTER)? - date_s(DATE).unwrap_or_else(|| chrono::Utc::now().timestamp())).ok();
        let seconds = text(RETRY_AFTER).and_then(|text| text.parse().ok()).or_else(until_date);
        Duration::from_secs(seconds.unwrap_or(0)).min(PAUSE_MAX)
    }
}

/// Waits for `work`, and cancels it if the run is aborted.
pub fn block_on<T: Send + 'static>(run: &JobRun, work: impl Future<Output = T> + Send + 'static) -> Result<T> {
    block_on_with(run, work, || Ok(()))
}

/// Like [`block_on`], and calls `meanwhile` from time to time.
pub(crate) fn block_on_with<T: Send + 'static>(
    run: &JobRun,
    work: impl Future<Output = T> + Send + 'static,
    mut meanwhile: impl FnMut() -> Result<()>,
) -> Result<T> {
    let (sender, receiver) = sync_channel(1);
    let task = RUNTIME.spawn(async move { drop(sender.send(work.await)) }).map_err(Diagnostic::internal)?;
    loop {
        match receiver.recv_timeout(TICK) {
            Ok(result) => return Ok(result),
            Err(RecvTimeoutError::Disconnected) => return Err(Diagnostic::internal("an HTTP request has panicked")),
            Err(RecvTimeoutError::Timeout) if run.is_aborted() => {
                task.abort();
                return Err(Diagnostic::new(Code::SinkUnavailable, "the job was aborted during a request"));
            }
            Err(RecvTimeoutError::Timeout) => meanwhile().inspect_err(|_| task.abort())?,
        }
    }
}

/// The text of an option that is a URL. A check of the job may not know its secrets.
pub fn url_text<'a>(options: &'a Options, key: &str) -> Result<&'a str> {
    let text = options.required(key)?.trim();
    Ok(if text == Secrets::UNKNOWN && options.secret_name(key).is_some() { "https://secret.invalid" } else { text })
}

/// Parses the `text` of an option. The error omits it, as it may hold a token.
pub fn parse_url(options: &Options, key: &str, text: &str) -> Result<Url> {
    let url = Url::parse(text).map_err(|error| options.invalid(key, format!("is not a valid URL: {error}")))?;
    if !["http", "https"].contains(&url.scheme()) {
        return Err(options.invalid(key, "must begin with http:// or https://"));
    }
    if url.fragment().is_some() {
        return Err(options.invalid(key, "cannot contain '#'").hint("write it as %23"));
    }
    Ok(url)
}
