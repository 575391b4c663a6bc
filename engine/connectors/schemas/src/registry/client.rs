//! The registry's address and login, and blocking calls to it.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use reqwest::header::HeaderValue;
use reqwest::{Response, StatusCode, Url};
use serde_json::Value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_clients::http::builder_with;
use tiderace_connect::connect::Secrets;
use tiderace_tls::{Certificate, Identity, Trust, authorities, certificates};

use super::http::{Answer, CALL_TIMEOUT, Failure, RESPONSE_BYTES_MAX, read_json};
use super::oauth::OAuth;
use super::{Registered, SchemaId};
use crate::options::{BEARER_SOURCES, FormatOptions};

/// Options with which Confluent Cloud routes a token, and their headers.
const ROUTING: [(&str, &str); 2] =
    [("bearer-auth.logical.cluster", "target-sr-cluster"), ("bearer-auth.identity.pool.id", "confluent-identity-pool-id")];
/// The maximum number of schemas that one may refer to, directly or not.
const REFERENCES_MAX: usize = 256;
/// How long a new id or version is asked for before it counts as missing, since a registry's nodes learn of it with a delay.
pub const NEW_ID_GRACE: Duration = Duration::from_secs(3);
pub const NEW_ID_RETRY: Duration = Duration::from_millis(250);
/// The registry's codes for no such subject, version, schema.
const NOT_FOUND: [u64; 3] = [40401, 40402, 40403];
const PEM_HINT: &str = "convert the store with: keytool -importkeystore -srckeystore store.jks -destkeystore store.p12 && openssl pkcs12 -in store.p12 -nodes -out store.pem";

pub struct Registry {
    urls: Vec<Url>,
    is_secret: bool,
    user_info: Option<String>,
    token: Option<String>,
    oauth: Option<OAuth>,
    headers: Vec<(&'static str, HeaderValue)>,
    truststore: Option<String>,
    keystore: Option<String>,
    /// Requests in flight.
    pub(super) running: AtomicUsize,
}

impl fmt::Display for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.urls.first().filter(|_| !self.is_secret) {
            Some(url) => write!(f, "the schema registry at {}", url.origin().ascii_serialization()),
            None => f.write_str("the schema registry"),
        }
    }
}

impl Registry {
    pub fn read(options: FormatOptions<'_>) -> Result<Arc<Self>> {
        let key = options.key("url");
        let given = options.all.required(&key)?;
        let is_secret = options.all.secret_name(&key).is_some();
        let urls = given.split(',').filter(|url| !is_secret || *url != Secrets::UNKNOWN);
        let urls = urls.map(|url| Url::parse(url.trim()).ok().filter(|url| matches!(url.scheme(), "http" | "https")));
        let urls = urls.collect::<Option<_>>().ok_or_else(|| options.invalid("url", "must begin with http:// or https://"))?;
        if let Some(name) =
            ["ssl.truststore.password", "ssl.keystore.password"].into_iter().find(|name| options.text(name).is_some())
        {
            return Err(options
                .invalid(name, "is not supported: key stores and trust stores must be unencrypted PEM")
                .hint(PEM_HINT));
        }

        if options.choice("basic-auth.credentials-source", &["USER_INFO", "URL"])? == Some("USER_INFO") {
            options.all.required(&options.key("basic-auth.user-info"))?;
        }

        let oauth = match options.choice("bearer-auth.credentials-source", BEARER_SOURCES)? {
            Some("OAUTHBEARER") => Some(OAuth::read(options)?),
            Some(_) => options.all.required(&options.key("bearer-auth.token")).map(|_| None)?,
            None => None,
        };

        let mut headers = Vec::new();
        for (name, header) in ROUTING {
            let Some(text) = options.text(name).filter(|text| *text != Secrets::UNKNOWN) else { continue };
            headers.push((header, text.trim().parse().map_err(|_| options.invalid(name, "contains a control character"))?));
        }

        let names = ["basic-auth.user-info", "bearer-auth.token", "ssl.truststore.location", "ssl.keystore.location"];
        let [user_info, token, truststore, keystore] = names.map(|name| options.text(name).map(str::to_owned));
        if user_info.is_some() && token.is_some() {
            return Err(options.invalid("bearer-auth.token", "cannot be combined with basic-auth"));
        }
        if oauth.is_some() && (user_info.is_some() || token.is_some()) {
            return Err(options.invalid("bearer-auth.credentials-source", "cannot be combined with basic-auth or a static token"));
        }

        let running = AtomicUsize::new(0);
        Ok(Arc::new(Self { urls, is_secret, user_info, token, oauth, headers, truststore, keystore, running }))
    }
}

pub struct Client<'a> {
    registry: &'a Registry,
    http: reqwest::Client,
    roots: Vec<Certificate>,
    runtime: tokio::runtime::Runtime,
}

/// The `:.NAME:` at the start of a subject; empty if it names no context.
fn context(subject: &str) -> &str {
    subject.strip_prefix(":.").and_then(|rest| rest.find(':')).map_or("", |end| &subject[..end + 3])
}

/// Parses PEM given inline or as a file path.
fn store<T>(what: &str, given: &str, parse: impl Fn(&str, &[u8]) -> Result<T, String>) -> Result<T> {
    let unusable = |why: String| Diagnostic::new(Code::Certificates, format!("cannot load the schema registry's {what}: {why}"));
    let bytes = tiderace_tls::read(given).map_err(|e| unusable(e.to_string()))?;
    parse("it", &bytes).map_err(|why| unusable(why).hint(PEM_HINT))
}

impl<'a> Client<'a> {
    pub fn new(registry: &'a Registry) -> Answer<Self> {
        let roots = registry.truststore.as_ref().map(|given| store("truststore", given, authorities)).transpose()?;
        let parse = |name: &str, pem: &[u8]| Identity::new(certificates(name, pem)?, name, pem);
        let identity = registry.keystore.as_ref().map(|given| store("keystore", given, parse)).transpose()?;
        let tls = tiderace_tls::client_as(identity, roots.clone().map_or(Trust::SYSTEM, Trust::Authorities));
        let http = builder_with(tls.map_err(Failure::Transient)?, CALL_TIMEOUT).no_proxy().build()?;
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|e| Failure::Transient(e.to_string()))?;
        Ok(Self { registry, http, roots: roots.unwrap_or_default(), runtime })
    }

    pub fn refusal(&self, what: impl fmt::Display) -> Diagnostic {
        Diagnostic::new(Code::RegistryRefused, format!("{} {what}", self.registry))
    }

    /// A GET, or with a body a POST. `None`: the registry reports "not found".
    pub fn call(&self, path: &[&str], query: &[(&str, &str)], body: Option<&Value>) -> Answer<Option<Value>> {
        let mut answer = Err(Failure::Transient("no URL is configured".into()));
        for mut url in self.registry.urls.iter().cloned() {
            if let Ok(mut segments) = url.path_segments_mut() {
                segments.pop_if_empty().extend(path);
            }
            url.set_query(None);
            for (name, value) in query {
                url.query_pairs_mut().append_pair(name, value);
            }

            match self.runtime.block_on(self.exchange(url, &path.join("/"), body)) {
                Err(Failure::Transient(_)) if answer.is_ok() => {}
                // This node may lag behind the others.
                next @ (Ok(None) | Err(Failure::Transient(_))) => answer = next,
                done => return done,
            }
        }

        answer
    }

    /// The schema with this id. `subject` tells the registry in which context to look.
    pub fn schema(&self, id: SchemaId, subject: Option<&str>) -> Answer<Option<Registered>> {
        let name = id.to_string();
        let is_number = matches!(id, SchemaId::Number(_));
        let path = ["schemas", if is_number { "ids" } else { "guids" }, &name];
        if let Some(subject) = subject.filter(|_| is_number) {
            match self.call(&path, &[("subject", subject)], None) {
                // The subject is a guess unless it names a context: records may have been written under another.
                Ok(None) | Err(Failure::Final(_)) if context(subject).is_empty() => {}
                found => return found?.map(|answer| self.complete(&answer, subject)).transpose(),
            }
        }

        self.call(&path, &[], None)?.map(|answer| self.complete(&answer, "")).transpose()
    }

    async fn send(&self, url: Url, body: Option<&Value>) -> Answer<Response> {
        let mut request = match body {
            Some(body) => {
                self.http.post(url).header("content-type", "application/vnd.schemaregistry.v1+json").body(body.to_string())
            }
            None => self.http.get(url),
        };

        if let Some(info) = &self.registry.user_info {
            let (user, password) = info.split_once(':').unwrap_or((info, ""));
            request = request.basic_auth(user, Some(password));
        }

        if let Some(token) = &self.registry.token {
            request = request.bearer_auth(token.trim());
        }

        if let Some(oauth) = &self.registry.oauth {
            request = request.bearer_auth(oauth.token(&self.roots).await?);
        }

        for (name, value) in &self.registry.headers {
            request = request.header(*name, value);
        }

        Ok(request.send().await?)
    }

    async fn exchange(&self, url: Url, path: &str, body: Option<&Value>) -> Answer<Option<Value>> {
        let mut response = self.send(url.clone(), body).await?;
        if let (StatusCode::UNAUTHORIZED, Some(oauth)) = (response.status(), &self.registry.oauth) {
            // The token may have been revoked, or expired sooner than assumed.
            oauth.forget();
            response = self.send(url, body).await?;
        }

        let too_large = || self.refusal(format!("returned more than {} MiB for /{path}", RESPONSE_BYTES_MAX >> 20));
        let status = response.status();
        let json = read_json(response).await?.ok_or_else(too_large)?;
        match status.as_u16() {
            200 if json.is_object() || path == "subjects" && json.is_array() => Ok(Some(json)),
            // Any other 404 means a wrong URL, which must not cause records to be rejected.
            404 if json["error_code"].as_u64().is_some_and(|code| NOT_FOUND.contains(&code)) => Ok(None),
            408 | 429 | 500.. => Err(Failure::Transient(format!("HTTP status {status}"))),
            code => {
                let reason: String = json["message"].as_str().unwrap_or("no reason given").chars().take(500).collect();
                let hint = match code {
                    401 | 403 => "check the format's basic-auth or bearer-auth options, and the permissions on the subject",
                    409 | 422 => "change the table to match the subject's latest schema, or write to another subject",
                    _ => "the URL must be the base of a Confluent-compatible API; for Apicurio it ends in /apis/ccompat/v7",
                };
                Err(self.refusal(format!("returned {status} for /{path}: {reason}")).hint(hint).into())
            }
        }
    }

    /// The schema in a response, with its references in their exact versions.
    pub fn complete(&self, answer: &Value, subject: &str) -> Answer<Registered> {
        let mut references = Vec::new();
        let text = self.gather(answer, subject, &mut BTreeSet::new(), &mut references)?;
        Ok(Registered { language: answer["schemaType"].as_str().unwrap_or("AVRO").to_owned(), text, references })
    }

    fn gather(
        &self,
        answer: &Value,
        subject: &str,
        seen: &mut BTreeSet<String>,
        out: &mut Vec<(String, String)>,
    ) -> Answer<String> {
        // References inherit the context of the schema that has them.
        let inherited = answer["subject"].as_str().map(context).filter(|own| !own.is_empty()).unwrap_or(context(subject));
        for reference in answer["references"].as_array().into_iter().flatten() {
            let [name, subject] = ["name", "subject"].map(|key| reference[key].as_str().unwrap_or_default());
            if !seen.insert(name.to_owned()) {
                continue;
            }

            if seen.len() > REFERENCES_MAX || out.iter().map(|(_, text)| text.len()).sum::<usize>() > RESPONSE_BYTES_MAX {
                return Err(self
                    .refusal(format!(
                        "returned a schema whose references exceed the limit of {REFERENCES_MAX} schemas or {} MiB",
                        RESPONSE_BYTES_MAX >> 20
                    ))
                    .into());
            }

            let subject = &format!("{}{subject}", if context(subject).is_empty() { inherited } else { "" });
            let version = reference["version"].to_string();
            let since = Instant::now();
            let found = loop {
                match self.call(&["subjects", subject, "versions", &version], &[("deleted", "true")], None)? {
                    None if since.elapsed() < NEW_ID_GRACE => std::thread::sleep(NEW_ID_RETRY),
                    found => break found,
                }
            };

            let found = found.ok_or_else(|| {
                self.refusal(format!("has no version {version} of subject '{subject}', which another schema references"))
            })?;
            let text = self.gather(&found, subject, seen, out)?;
            out.push((name.to_owned(), text));
        }

        Ok(answer["schema"].as_str().ok_or_else(|| self.refusal("returned a response without a schema"))?.to_owned())
    }
}
