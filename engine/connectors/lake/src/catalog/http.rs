//! HTTP requests, with the store's retries.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use reqwest::{Client, Request, RequestBuilder, StatusCode, Url};
use serde::Deserialize;
use serde_json::Value as Json;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_clients::http::{builder, cause, read_body};
use tiderace_clients::oauth::{Failure, Tokens};
use tiderace_connect::connect::{Options, Secrets};

use super::shorten;
use crate::store::Store;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 256 << 20;
const GET_TOKEN: &str = "get an OAuth token";

/// What differs between kinds of catalogs.
pub struct Protocol {
    /// The options that say where the catalog is, for hints.
    pub options: &'static str,
    /// Whether the answer to a request for this path is transient although its status says otherwise.
    pub is_transient: fn(&str, &Response) -> bool,
}

pub struct Http {
    protocol: &'static Protocol,
    pub store: Store,
    client: OnceLock<Client>,
}

pub struct Response {
    pub status: StatusCode,
    body: Vec<u8>,
    action: &'static str,
    options: &'static str,
}

impl Http {
    pub fn new(store: Store, protocol: &'static Protocol) -> Self {
        Self { protocol, store, client: OnceLock::new() }
    }

    /// `build` is called for each attempt. `action` completes "cannot …".
    pub fn send(&self, action: &'static str, build: impl Fn(&Client) -> Result<Request>) -> Result<Response> {
        let client = self.client()?;
        self.store.request(action, &self.outage_hint(), || Ok(execute(client.clone(), build(client)?, action, self.protocol)))
    }

    /// The current OAuth token, or a new one. The inner error is the endpoint's refusal.
    pub fn token(&self, tokens: &Arc<Tokens>, build: impl Fn(&Client) -> RequestBuilder) -> Result<Result<String>> {
        let client = self.client()?;
        self.store.request(GET_TOKEN, &self.outage_hint(), || {
            Ok(get_token(tokens.clone(), client.clone(), finish(build(client))?, self.protocol))
        })
    }

    fn outage_hint(&self) -> String {
        format!("check {}, and that the catalog is running", self.protocol.options)
    }

    fn client(&self) -> Result<&Client> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        let client =
            builder(REQUEST_TIMEOUT).user_agent("tiderace").connect_timeout(CONNECT_TIMEOUT).build().map_err(unsendable)?;
        Ok(self.client.get_or_init(|| client))
    }
}

impl Response {
    pub fn success(&self) -> Result<()> {
        let hint: &str = match self.status.as_u16() {
            200..300 => return Ok(()),
            401 | 403 | 419 => "check 'token', 'credential' or the AWS keys, and their permissions",
            _ => &format!("check {}, and the catalog's log", self.options),
        };
        Err(self.refused(&self.reason()).hint(hint))
    }

    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        self.success()?;
        // The parser's message could quote a credential.
        serde_json::from_slice(&self.body)
            .map_err(|_| self.refused("the response is not a catalog's").hint(format!("check {}", self.options)))
    }

    /// The status, and the message of a catalog or an OAuth server.
    pub fn reason(&self) -> String {
        let json: Json = serde_json::from_slice(&self.body).unwrap_or_default();
        // A message about a failed login may quote the request's headers.
        let detail = if matches!(self.status.as_u16(), 401 | 419) { "type" } else { "message" };
        let message =
            [&json["error"][detail], &json["error"], &json[detail], &json["Message"]].into_iter().find_map(Json::as_str);
        let message = message.and_then(|text| text.lines().next()).map(|line| format!(": {}", shorten(line)));
        format!("HTTP status {}{}", self.status, message.unwrap_or_default())
    }

    /// Whether it is an error that contains one of these texts.
    pub fn is_error(&self, texts: &[&str]) -> bool {
        !self.status.is_success() && texts.iter().any(|text| String::from_utf8_lossy(&self.body).contains(text))
    }

    fn refused(&self, reason: &str) -> Diagnostic {
        Diagnostic::new(Code::CatalogRefused, format!("cannot {}: {reason}", self.action))
    }
}

pub fn finish(request: RequestBuilder) -> Result<Request> {
    request.build().map_err(unsendable)
}

/// Checks the URL in an option, and never quotes it.
pub fn parse_url(options: &Options, key: &str, text: &str) -> Result<String> {
    let is_plain = |url: &Url| url.username().is_empty() && url.password().is_none() && url.query().or(url.fragment()).is_none();
    if text == Secrets::UNKNOWN || Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https") && is_plain(&url)) {
        return Ok(text.trim().to_owned());
    }
    Err(options.invalid(key, "must be a URL such as 'https://host:8181', without a user or a query"))
}

async fn execute(client: Client, request: Request, action: &'static str, protocol: &Protocol) -> Result<Response, String> {
    let path = request.url().path().to_owned();
    let mut stream = client.execute(request).await.map_err(|error| format!("the catalog is unreachable: {}", cause(error)))?;
    let body = read_body(&mut stream, RESPONSE_BYTES_MAX).await.map_err(cause)?;
    let body = body.ok_or_else(|| format!("the catalog's response exceeds {RESPONSE_BYTES_MAX} bytes"))?;

    unless_transient(&path, Response { status: stream.status(), body, action, options: protocol.options }, protocol)
}

async fn get_token(tokens: Arc<Tokens>, client: Client, request: Request, protocol: &Protocol) -> Result<Result<String>, String> {
    let path = request.url().path().to_owned();
    let answer = match tokens.get(|| Ok(RequestBuilder::from_parts(client, request))).await {
        Ok(token) => return Ok(Ok(token)),
        Err(Failure::Unreachable(why)) => return Err(format!("the catalog is unreachable: {why}")),
        Err(Failure::Answered(answer)) => *answer,
    };

    let response = Response { status: answer.status, body: answer.body, action: GET_TOKEN, options: protocol.options };
    let response = unless_transient(&path, response, protocol)?;
    Ok(response.success().and_then(|()| Err(response.refused("the response has no token"))))
}

fn unless_transient(path: &str, response: Response, protocol: &Protocol) -> Result<Response, String> {
    match (response.status.as_u16(), (protocol.is_transient)(path, &response)) {
        (404, true) => Err(format!("a gateway in front of the catalog returned {}", response.reason())),
        (408 | 429 | 500 | 502.., _) | (_, true) => Err(format!("the catalog returned {}", response.reason())),
        _ => Ok(response),
    }
}

fn unsendable(error: reqwest::Error) -> Diagnostic {
    Diagnostic::new(Code::CatalogRefused, format!("invalid request: {}", cause(error))).hint("check the catalog's options")
}
