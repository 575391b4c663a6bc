//! The registry's address and login, and blocking calls to it.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use reqwest::{Certificate, Identity, Url};
use serde_json::Value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::Secrets;

use super::Registered;
use crate::options::FormatOptions;

/// The timeout of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of a response, and of all references of a schema together.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// The maximum number of schemas that one may refer to, directly or not.
const REFERENCES_MAX: usize = 256;
/// The registry's codes for no such subject, version, schema.
const NOT_FOUND: [u64; 3] = [40401, 40402, 40403];
const TO_PEM: &str = "keytool -importkeystore -srckeystore store.jks -destkeystore store.p12 && openssl pkcs12 -in store.p12 -nodes -out store.pem";

pub struct Registry {
    urls: Vec<Url>,
    is_secret: bool,
    user_info: Option<String>,
    token: Option<String>,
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
        let (given, is_secret) = (options.all.required(&key)?, options.all.secret_name(&key).is_some());
        let urls = given.split(',').filter(|url| !is_secret || *url != Secrets::UNKNOWN);
        let urls = urls.map(|url| Url::parse(url.trim()).ok().filter(|url| matches!(url.scheme(), "http" | "https")));
        let urls = urls.collect::<Option<_>>().ok_or_else(|| options.invalid("url", "must begin with http:// or https://"))?;
        if let Some(name) =
            ["ssl.truststore.password", "ssl.keystore.password"].into_iter().find(|name| options.text(name).is_some())
        {
            return Err(options.invalid(name, "has no effect here: stores are PEM, without a password").hint(TO_PEM));
        }
        if options.choice("basic-auth.credentials-source", &["USER_INFO", "URL"])? == Some("USER_INFO") {
            options.all.required(&options.key("basic-auth.user-info"))?;
        }
        if options.choice("bearer-auth.credentials-source", &["STATIC_TOKEN"])?.is_some() {
            options.all.required(&options.key("bearer-auth.token"))?;
        }
        let names = ["basic-auth.user-info", "bearer-auth.token", "ssl.truststore.location", "ssl.keystore.location"];
        let [user_info, token, truststore, keystore] = names.map(|name| options.text(name).map(str::to_owned));
        if user_info.is_some() && token.is_some() {
            return Err(options.invalid("bearer-auth.token", "can't stand beside basic-auth"));
        }
        Ok(Arc::new(Self { urls, is_secret, user_info, token, truststore, keystore, running: AtomicUsize::new(0) }))
    }
}

pub enum Failure {
    /// A retry may succeed.
    Away(String),
    Final(Diagnostic),
}

impl From<Diagnostic> for Failure {
    fn from(error: Diagnostic) -> Self {
        Self::Final(error)
    }
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        // The URL may hold a password, and the innermost cause is the most informative.
        let error = error.without_url();
        let mut cause: &dyn Error = &error;
        while let Some(inner) = cause.source() {
            cause = inner;
        }
        Self::Away(cause.to_string())
    }
}

pub type Answer<T> = Result<T, Failure>;

pub struct Client<'a> {
    registry: &'a Registry,
    http: reqwest::Client,
    runtime: tokio::runtime::Runtime,
}

/// Parses PEM given inline or as a file path.
fn store<T>(what: &str, given: &str, parse: impl Fn(&[u8]) -> Option<T>) -> Result<T> {
    let unusable =
        |why: String| Diagnostic::new(Code::Certificates, format!("the {what} for the schema registry can't be used: {why}"));
    let bytes =
        if given.contains("-----BEGIN") { given.into() } else { std::fs::read(given).map_err(|e| unusable(e.to_string()))? };
    parse(&bytes).ok_or_else(|| unusable("it is not PEM".into()).hint(TO_PEM))
}

impl<'a> Client<'a> {
    pub fn new(registry: &'a Registry) -> Answer<Self> {
        let has_tls = registry.urls.iter().any(|url| url.scheme() == "https");
        let mut http = reqwest::Client::builder()
            .timeout(CALL_TIMEOUT)
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .tls_built_in_root_certs(has_tls && registry.truststore.is_none());
        if let Some(given) = &registry.truststore {
            let roots =
                store("truststore", given, |pem| Certificate::from_pem_bundle(pem).ok().filter(|roots| !roots.is_empty()))?;
            http = roots.into_iter().fold(http, reqwest::ClientBuilder::add_root_certificate);
        }
        if let Some(given) = &registry.keystore {
            http = http.identity(store("keystore", given, |pem| Identity::from_pem(pem).ok())?);
        }
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|e| Failure::Away(e.to_string()))?;
        Ok(Self { registry, http: http.build()?, runtime })
    }

    pub fn refusal(&self, what: impl fmt::Display) -> Diagnostic {
        Diagnostic::new(Code::RegistryRefused, format!("{} {what}", self.registry))
    }

    /// A GET, or with a body a POST. `None`: the registry reports "not found".
    pub fn call(&self, path: &[&str], query: Option<&str>, body: Option<&Value>) -> Answer<Option<Value>> {
        let mut answer = Err(Failure::Away("it has no address".into()));
        for mut url in self.registry.urls.iter().cloned() {
            if let Ok(mut segments) = url.path_segments_mut() {
                segments.pop_if_empty().extend(path);
            }
            url.set_query(query);
            answer = self.runtime.block_on(self.exchange(url, &path.join("/"), body));
            if !matches!(answer, Err(Failure::Away(_))) {
                break;
            }
        }
        answer
    }

    async fn exchange(&self, url: Url, path: &str, body: Option<&Value>) -> Answer<Option<Value>> {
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
        let (mut response, mut bytes) = (request.send().await?, Vec::new());
        while let Some(chunk) = response.chunk().await? {
            if bytes.len() + chunk.len() > ANSWER_BYTES_MAX {
                return Err(self.refusal(format!("answers /{path} with more than {} MiB", ANSWER_BYTES_MAX >> 20)).into());
            }
            bytes.extend_from_slice(&chunk);
        }
        let (status, json) = (response.status(), serde_json::from_slice::<Value>(&bytes).unwrap_or_default());
        match status.as_u16() {
            200 if json.is_object() => Ok(Some(json)),
            // Any other 404 means a wrong URL, which must not cause records to be rejected.
            404 if json["error_code"].as_u64().is_some_and(|code| NOT_FOUND.contains(&code)) => Ok(None),
            408 | 429 | 500.. => Err(Failure::Away(format!("it answers {status}"))),
            code => {
                let told: String = json["message"].as_str().unwrap_or("no reason is given").chars().take(500).collect();
                let hint = match code {
                    401 | 403 => "check the format's basic-auth or bearer-auth options, and the rights on the subject",
                    409 | 422 => "make the table fit the subject's newest schema, or write to another subject",
                    _ => "the URL must be the base of Confluent's API; Apicurio has that at /apis/ccompat/v7",
                };
                Err(self.refusal(format!("answers /{path} with {status}: {told}")).hint(hint).into())
            }
        }
    }

    /// The schema in a response, with its references in their exact versions.
    pub fn complete(&self, answer: &Value) -> Answer<Registered> {
        let mut references = Vec::new();
        let text = self.gather(answer, &mut BTreeSet::new(), &mut references)?;
        Ok(Registered { language: answer["schemaType"].as_str().unwrap_or("AVRO").to_owned(), text, references })
    }

    fn gather(&self, answer: &Value, seen: &mut BTreeSet<String>, out: &mut Vec<(String, String)>) -> Answer<String> {
        for reference in answer["references"].as_array().into_iter().flatten() {
            let [name, subject] = ["name", "subject"].map(|key| reference[key].as_str().unwrap_or_default());
            if !seen.insert(name.to_owned()) {
                continue;
            }
            if seen.len() > REFERENCES_MAX || out.iter().map(|(_, text)| text.len()).sum::<usize>() > ANSWER_BYTES_MAX {
                return Err(self
                    .refusal(format!(
                        "has a schema with more than {REFERENCES_MAX} or {} MiB of references",
                        ANSWER_BYTES_MAX >> 20
                    ))
                    .into());
            }
            let version = reference["version"].to_string();
            let found = self.call(&["subjects", subject, "versions", &version], Some("deleted=true"), None)?;
            let found =
                found.ok_or_else(|| self.refusal(format!("lacks version {version} of '{subject}', which a schema refers to")))?;
            let text = self.gather(&found, seen, out)?;
            out.push((name.to_owned(), text));
        }
        Ok(answer["schema"].as_str().ok_or_else(|| self.refusal("answers without a schema"))?.to_owned())
    }
}
