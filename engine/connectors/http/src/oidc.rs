//! Bearer tokens from an OAuth 2 endpoint.

use std::time::{Duration, Instant};

use reqwest::header::{CONTENT_TYPE, HeaderValue};
use reqwest::{Client, StatusCode, Url};
use serde_json::Value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::Options;
use tokio::sync::Mutex;

use crate::client::{Attempt, Fault, Reply, parse_url, url_text};
use crate::options::{TOKEN_MARGIN, TOKEN_REQUEST, TOKEN_URL};

const LIFETIME_MAX_S: u64 = 86_400;

pub(crate) struct Tokens {
    pub(crate) url: Url,
    form: String,
    margin: Duration,
    /// With the time of its renewal.
    current: Mutex<Option<(HeaderValue, Instant)>>,
    /// When the endpoint was last unavailable, why, and the pause that it asked for.
    outage: Mutex<Option<(Instant, String, Duration)>>,
}

impl Tokens {
    pub(crate) fn read(options: &Options) -> Result<Option<Self>> {
        if !options.contains(TOKEN_URL) && !options.contains(TOKEN_REQUEST) {
            return Ok(None);
        }

        Ok(Some(Self {
            url: parse_url(options, TOKEN_URL, url_text(options, TOKEN_URL)?)?,
            form: options.required(TOKEN_REQUEST)?.trim().to_owned(),
            margin: options.duration(TOKEN_MARGIN)?.unwrap_or(Duration::from_secs(1)),
            current: Mutex::default(),
            outage: Mutex::default(),
        }))
    }

    /// The value of `Authorization`. Concurrent callers share one request, and its failure.
    pub(crate) async fn get(&self, client: &Client, rejected: Option<&HeaderValue>) -> Attempt<HeaderValue> {
        let asked = Instant::now();
        let mut current = self.current.lock().await;
        if let Some((token, _)) = current.as_ref().filter(|(token, until)| Some(token) != rejected && asked < *until) {
            return Ok(token.clone());
        }

        let mut outage = self.outage.lock().await;
        let (_, why, pause) = match outage.as_ref().filter(|(at, ..)| asked < *at) {
            Some(outage) => outage.clone(),
            None => match self.request(client).await {
                Err(Fault::Unavailable(why, pause)) => outage.insert((Instant::now(), why, pause)).clone(),
                token => return Ok(current.insert(token?).0.clone()),
            },
        };
        Err(Fault::Unavailable(format!("its token endpoint: {why}"), pause))
    }

    async fn request(&self, client: &Client) -> Attempt<(HeaderValue, Instant)> {
        let request = client.post(self.url.clone()).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let reply = Reply::of(request.body(self.form.clone())).await?;
        if reply.status.is_server_error() || reply.status == StatusCode::TOO_MANY_REQUESTS {
            return Err(Fault::Unavailable(format!("status {}", reply.status), reply.retry_after()));
        }

        let answer: Value = serde_json::from_slice(&reply.body.unwrap_or_default()).unwrap_or_default();
        let token = answer["access_token"].as_str().and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok());
        let Some(token) = token else {
            let message = format!("{} issued no token: status {}", self.url.origin().ascii_serialization(), reply.status);
            return Err(Diagnostic::new(Code::HttpRefused, message)
                .hint(format!("check '{TOKEN_URL}' and '{TOKEN_REQUEST}'"))
                .into());
        };

        let lifetime = Duration::from_secs(answer["expires_in"].as_u64().unwrap_or(u64::MAX).min(LIFETIME_MAX_S));
        Ok((token, Instant::now() + lifetime.saturating_sub(self.margin)))
    }
}
