//! Bearer tokens for the registry, from OAuth's client credentials grant.

use reqwest::Url;
use serde_json::Value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_clients::http::builder_with;
use tiderace_clients::oauth::{self, Tokens};
use tiderace_connect::connect::Secrets;
use tiderace_tls::{Certificate, Trust};

use super::http::{Answer, CALL_TIMEOUT, Failure};
use crate::options::FormatOptions;

const URL: &str = "bearer-auth.issuer.endpoint.url";

pub struct OAuth {
    url: String,
    id: String,
    secret: String,
    scope: Option<String>,
    tokens: Tokens,
}

impl OAuth {
    pub fn read(options: FormatOptions<'_>) -> Result<Self> {
        let required = |name| options.all.required(&options.key(name)).map(str::to_owned);
        let url = required(URL)?;
        let is_loopback = |url: &Url| matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
        let is_safe = |url: Url| url.scheme() == "https" || url.scheme() == "http" && is_loopback(&url);
        if url != Secrets::UNKNOWN && !Url::parse(&url).is_ok_and(is_safe) {
            return Err(options.invalid(URL, "must begin with https://, because the client secret is sent there"));
        }

        Ok(Self {
            url,
            id: required("bearer-auth.client.id")?,
            secret: required("bearer-auth.client.secret")?,
            scope: options.text("bearer-auth.scope").map(str::to_owned),
            tokens: Tokens::default(),
        })
    }

    pub fn forget(&self) {
        self.tokens.forget();
    }

    /// `roots` are trusted in addition to the system's.
    pub async fn token(&self, roots: &[Certificate]) -> Answer<String> {
        let request = || {
            let mut form = vec![("grant_type", "client_credentials")];
            form.extend(self.scope.as_deref().map(|scope| ("scope", scope)));
            let http = builder_with(tiderace_tls::client(Trust::SystemAnd(roots.to_vec())), CALL_TIMEOUT).build()?;
            Ok(http.post(&self.url).basic_auth(&self.id, Some(&self.secret)).form(&form))
        };
        self.tokens.get(request).await.map_err(explain)
    }
}

fn explain(failure: oauth::Failure) -> Failure {
    let transient = |why| Failure::Transient(format!("cannot get an OAuth token: {why}"));
    match failure {
        oauth::Failure::Unreachable(why) => transient(why),
        oauth::Failure::Answered(answer) if answer.is_transient() => transient(format!("HTTP status {}", answer.status)),
        oauth::Failure::Answered(answer) => {
            let json: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
            let reason: String = json["error"].as_str().unwrap_or("no access_token").chars().take(100).collect();
            let message = format!("the token endpoint of the schema registry returned {}: {reason}", answer.status);
            let hint = "check the format's options bearer-auth.issuer.endpoint.url, .client.id, .client.secret and .scope";
            Diagnostic::new(Code::RegistryRefused, message).hint(hint).into()
        }
    }
}
