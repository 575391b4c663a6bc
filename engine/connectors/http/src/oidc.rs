//! Bearer tokens from an OAuth 2 endpoint.

use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Url};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_clients::oauth::{Answer, Failure, Tokens};
use tiderace_connect::connect::Options;

use crate::client::{Attempt, Fault, Reply, parse_url, url_text};
use crate::options::{TOKEN_MARGIN, TOKEN_REQUEST, TOKEN_URL};

pub(crate) struct Login {
    pub(crate) url: Url,
    form: String,
    pub(crate) tokens: Tokens,
}

impl Login {
    pub(crate) fn read(options: &Options) -> Result<Option<Self>> {
        if !options.contains(TOKEN_URL) && !options.contains(TOKEN_REQUEST) {
            return Ok(None);
        }

        Ok(Some(Self {
            url: parse_url(options, TOKEN_URL, url_text(options, TOKEN_URL)?)?,
            form: options.required(TOKEN_REQUEST)?.trim().to_owned(),
            tokens: Tokens::with_margin(options.duration(TOKEN_MARGIN)?.unwrap_or(Duration::from_secs(1))),
        }))
    }

    pub(crate) async fn token(&self, client: &Client) -> Attempt<String> {
        let request = || {
            let request = client.post(self.url.clone()).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
            Ok(request.body(self.form.clone()))
        };
        self.tokens.get(request).await.map_err(|failure| self.fault(failure))
    }

    fn fault(&self, failure: Failure) -> Fault {
        let unavailable = |why: String, pause| Fault::Unavailable(format!("its token endpoint: {why}"), pause);
        match failure {
            Failure::Unreachable(why) => unavailable(why, Duration::ZERO),
            Failure::Answered(answer) if answer.is_transient() => {
                let Answer { status, headers, .. } = *answer;
                unavailable(format!("status {status}"), Reply { status, headers, body: None }.retry_after())
            }
            Failure::Answered(answer) => {
                let message = format!("{} issued no token: status {}", self.url.origin().ascii_serialization(), answer.status);
                Diagnostic::new(Code::HttpRefused, message).hint(format!("check '{TOKEN_URL}' and '{TOKEN_REQUEST}'")).into()
            }
        }
    }
}
