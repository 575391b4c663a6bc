//! Where a table's requests go, what they carry besides rows, and what the statuses of their responses mean.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use reqwest::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue, TRANSFER_ENCODING};
use reqwest::{Client, Method, StatusCode, Url};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::{Rejected, TableSpec};
use tiderace_connect::format::cells::row_json;

use crate::client::{Attempt, Fault, Reply, Tls, parse_url, url_text};
use crate::codes::Codes;
use crate::gateway;
use crate::oidc::Login;
use crate::options::{self, NO_ROW_CODES, RETRY_CODES, TLS, TOKEN_URL, URL, URL_MAP};
use crate::template::{Template, Values};

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
const URL_BYTES_MAX: usize = 32 << 10;
/// Only some replicas of a gateway may lack the route, so one confirmation could be chance.
const NOT_FOUND_CONFIRMATIONS: usize = 4;

pub(crate) struct Endpoint {
    /// Names the server in messages. The rest of the URL may be a secret.
    pub(crate) origin: String,
    pub(crate) url: Template,
    pub(crate) method: Method,
    headers: Vec<(HeaderName, Template)>,
    success: Codes,
    retried: Codes,
    ignored: Ignored,
    timeout: Duration,
    tls: Tls,
    login: Option<Login>,
    /// A `Retry-After` holds back all requests of the table in this process.
    paused_until: Mutex<Instant>,
    /// The last lookup that has found a row.
    last_hit: Mutex<Option<Request>>,
}

/// The responses that are neither a success nor a failure.
pub(crate) enum Ignored {
    /// A 404 of the service itself. One of a gateway is an outage.
    OwnNotFound,
    /// These statuses, whoever sends them.
    Statuses(Codes),
}

impl Ignored {
    fn contains(&self, status: StatusCode) -> bool {
        match self {
            Self::OwnNotFound => status == StatusCode::NOT_FOUND,
            Self::Statuses(codes) => codes.contains(status),
        }
    }
}

/// The same in each try.
#[derive(Clone)]
pub(crate) struct Request {
    url: Url,
    headers: HeaderMap,
    pub(crate) body: Bytes,
}

pub(crate) enum Outcome {
    Accepted(Reply),
    Ignored,
    Refused(Reply),
}

impl Endpoint {
    /// `prefix` begins the options that lookups and the sink each have.
    pub(crate) fn read(table: &TableSpec<'_>, prefix: &str, method: &str, ignored: Ignored) -> Result<Arc<Self>> {
        let options = table.options;
        let (url, sample) = read_url(table)?;
        let headers = read_headers(table, prefix)?;
        let login = Login::read(options)?;
        let logins = [login.is_some(), sample.authority().contains('@'), headers.iter().any(|(name, _)| name == AUTHORIZATION)];
        if logins.into_iter().filter(|is_given| *is_given).count() > 1 {
            let hint = format!("keep one of: a user in '{URL}', the header Authorization, and '{TOKEN_URL}'");
            return Err(Diagnostic::new(Code::InvalidOption, "the table has more than one login").hint(hint));
        }

        let uses_tls = login.iter().map(|login| &login.url).chain([&sample]).any(|url| url.scheme() == "https");
        Ok(Arc::new(Self {
            origin: sample.origin().ascii_serialization(),
            url,
            method: method.parse().map_err(Diagnostic::internal)?,
            headers,
            success: Codes::read(options, &format!("{prefix}success-codes"), "2XX")?,
            retried: Codes::read(options, &format!("{prefix}retry-codes"), RETRY_CODES)?,
            ignored,
            timeout: options::timeout(options, &format!("{prefix}request.timeout"))?,
            tls: Tls::read(options, TLS, uses_tls)?,
            login,
            paused_until: Mutex::new(Instant::now()),
            last_hit: Mutex::new(None),
        }))
    }

    pub(crate) fn connect(&self) -> Result<Client> {
        self.tls.client(self.timeout)
    }

    /// The columns in its URL and headers.
    pub(crate) fn columns(&self) -> impl Iterator<Item = &str> {
        self.url.columns().chain(self.headers.iter().flat_map(|(_, value)| value.columns()))
    }

    /// Whether idempotency keys are made of columns, so that a replay gives the same ones.
    pub(crate) fn has_row_keys(&self) -> bool {
        self.headers.iter().any(|(name, _)| name == IDEMPOTENCY_KEY)
    }

    /// A request without its body. `url` is [`Self::url`], perhaps with more parameters.
    pub(crate) fn request(
        &self,
        url: &Template,
        values: &Values,
        key: &str,
        media_type: Option<&str>,
    ) -> Result<Request, String> {
        let url = Url::parse(&url.text(values)?).map_err(|error| format!("the URL is invalid: {error}"))?;
        if url.as_str().len() > URL_BYTES_MAX {
            return Err(format!("the URL is longer than {URL_BYTES_MAX} bytes"));
        }

        let value = |text: &str| HeaderValue::from_bytes(text.as_bytes()).map_err(|error| error.to_string());
        let mut headers = HeaderMap::new();
        headers.insert(IDEMPOTENCY_KEY, value(key)?);
        if let Some(media_type) = media_type {
            headers.insert(CONTENT_TYPE, value(media_type)?);
        }

        for (name, template) in &self.headers {
            headers.insert(name, value(&template.text(values)?)?);
        }

        Ok(Request { url, headers, body: Bytes::new() })
    }

    /// The rest of the pause that the server has asked for.
    pub(crate) fn pause(&self) -> Option<Duration> {
        lock(&self.paused_until).checked_duration_since(Instant::now())
    }

    /// Tries once. Callers wait for the end of [`Self::pause`] first.
    pub(crate) async fn send(&self, client: &Client, request: &Request) -> Attempt<Outcome> {
        self.outcome(self.send_to_service(client, request).await)
    }

    pub(crate) fn is_conflict(&self, reply: &Reply) -> bool {
        let status = reply.status;
        status == StatusCode::CONFLICT && !self.ignored.contains(status) && !self.success.contains(status)
    }

    /// What the result of [`Self::send_to_service`] means.
    pub(crate) fn outcome(&self, reply: Attempt<Reply>) -> Attempt<Outcome> {
        let outcome = reply.and_then(|reply| match reply.status {
            status if self.ignored.contains(status) => Ok(Outcome::Ignored),
            status if self.success.contains(status) => Ok(Outcome::Accepted(reply)),
            status if self.retried.contains(status) => Err(Fault::Unavailable(retry_reason(&reply), reply.retry_after())),
            _ => Ok(Outcome::Refused(reply)),
        });

        if let Err(Fault::Unavailable(_, pause)) = &outcome {
            let mut until = lock(&self.paused_until);
            *until = (Instant::now() + *pause).max(*until);
        }

        outcome
    }

    /// A service's 404 may look like a gateway's. It is the service's if it comes again while another key still has its row.
    pub(crate) async fn send_to_service(&self, client: &Client, request: &Request) -> Attempt<Reply> {
        let mut reply = self.send_with_login(client, request).await?;
        if !matches!(self.ignored, Ignored::OwnNotFound) {
            return Ok(reply);
        }

        for _ in 0..NOT_FOUND_CONFIRMATIONS {
            if !gateway::has_no_route(&reply) {
                break;
            }
            if !self.repeats_last_hit(client).await? {
                let why = format!(
                    "status 404 from what seems to be a gateway (if it means that the key has no row, set '{NO_ROW_CODES}' = '404')"
                );
                return Err(Fault::Unavailable(why, reply.retry_after()));
            }
            reply = self.send_with_login(client, request).await?;
        }
        if self.success.contains(reply.status) {
            *lock(&self.last_hit) = Some(request.clone());
        }
        Ok(reply)
    }

    async fn repeats_last_hit(&self, client: &Client) -> Attempt<bool> {
        let Some(hit) = lock(&self.last_hit).clone() else { return Ok(false) };
        Ok(self.success.contains(self.send_with_login(client, &hit).await?.status))
    }

    async fn send_with_login(&self, client: &Client, request: &Request) -> Attempt<Reply> {
        let build = || {
            client.request(self.method.clone(), request.url.clone()).headers(request.headers.clone()).body(request.body.clone())
        };
        let Some(login) = &self.login else { return Reply::of(build()).await };

        let token = login.token(client).await?;
        let reply = Reply::of(build().bearer_auth(&token)).await?;
        if reply.status != StatusCode::UNAUTHORIZED {
            return Ok(reply);
        }

        // A token may be revoked before it expires.
        login.tokens.reject(&token);
        let token = login.token(client).await?;
        Reply::of(build().bearer_auth(token)).await
    }

    /// The error for [`Outcome::Refused`]. `hint` is for a request whose content is at fault.
    pub(crate) fn refusal(&self, what: &str, reply: &Reply, hint: &str) -> Diagnostic {
        // The first three tend to quote the URL or the login.
        let (excerpt, hint) = match reply.status.as_u16() {
            300..=399 => {
                (String::new(), "set 'url' to the final address: redirects are not followed, as they would carry the login")
            }
            401 | 403 | 407 => (String::new(), "check the table's login"),
            404 | 405 => (String::new(), "check the table's URL and method"),
            _ => (reply.excerpt(), hint),
        };

        let colon = if excerpt.is_empty() { "" } else { ": " };
        Diagnostic::new(
            Code::HttpRefused,
            format!("{} rejected {what} with status {}{colon}{excerpt}", self.origin, reply.status),
        )
        .hint(hint)
    }

    /// A row that no request can carry.
    pub(crate) fn rejected(&self, rows: &RecordBatch, row: usize, message: String) -> Rejected {
        let columns = rows.schema_ref().fields().iter().map(AsRef::as_ref).zip(rows.columns());
        let raw = row_json(columns, row, Rejected::RAW_BYTES_MAX);
        Rejected { code: Code::FieldRange, message, origin: self.origin.clone(), position: None, raw }
    }
}

/// A conflict may never pass, so the user needs the server's words. Other bodies tend to be a gateway's page, or to quote the URL.
fn retry_reason(reply: &Reply) -> String {
    let excerpt = if reply.status == StatusCode::CONFLICT { reply.excerpt() } else { String::new() };
    if excerpt.is_empty() { format!("status {}", reply.status) } else { format!("status {}: {excerpt}", reply.status) }
}

/// The template, and a URL that it gives.
fn read_url(table: &TableSpec<'_>) -> Result<(Template, Url)> {
    let options = table.options;
    let pair = |pair: &str| pair.split_once(':').map(|(column, alias)| (column.trim().to_owned(), alias.trim().to_owned()));
    let aliases: Option<Vec<_>> =
        options.parsed(URL_MAP, "a list of column:placeholder", |text| text.split(',').map(pair).collect())?;
    let url = Template::url(url_text(options, URL)?, &aliases.unwrap_or_default());

    // Text that follows a complete host and port can't change them.
    let ends_host = |prefix| Url::parse(&format!("{prefix}x")).is_ok_and(|url| url.path() != "/" || url.query().is_some());
    if !url.prefix().is_none_or(ends_host) {
        return Err(options
            .invalid(URL, "can have placeholders only in its path and query")
            .hint("declare a table for each server"));
    }

    url.check(options, URL, &table.physical)?;
    parse_url(options, URL, &url.sample("x")).map(|sample| (url, sample))
}

fn read_headers(table: &TableSpec<'_>, prefix: &str) -> Result<Vec<(HeaderName, Template)>> {
    let options = table.options;
    let is_raw = options.bool(&format!("{prefix}use-raw-authorization-header"))?.unwrap_or(false);
    let prefix = format!("{prefix}header.");
    let mut headers = Vec::new();
    for (key, text) in options.with_prefix(&prefix) {
        let name = HeaderName::try_from(&key[prefix.len()..]).map_err(|_| options.invalid(&key, "is not a valid header name"))?;
        let text = text.trim();
        let mut value = if options.secret_name(&key).is_some() { Template::literal(text) } else { Template::header(text) };
        let is_fixed = value.prefix().is_none();
        if name == AUTHORIZATION && is_fixed && !is_raw && text.split_once(':').is_some_and(|(user, _)| !user.contains(' ')) {
            value = Template::literal(&format!("Basic {}", BASE64_STANDARD.encode(text)));
        }

        let problems = [
            (text.contains(char::is_control), "cannot contain a control character"),
            (name == CONTENT_LENGTH || name == TRANSFER_ENCODING, "names a header that the connector sets"),
            (name == HOST && !is_fixed, "cannot have placeholders: rows must not choose the server"),
            (name == IDEMPOTENCY_KEY && is_fixed, "needs a placeholder, or all requests would have the same key"),
            (headers.iter().any(|(other, _)| *other == name), "repeats a header"),
        ];
        if let Some((_, problem)) = problems.iter().find(|(applies, _)| *applies) {
            return Err(options.invalid(&key, problem));
        }

        value.check(options, &key, &table.physical)?;
        headers.push((name, value));
    }

    Ok(headers)
}
