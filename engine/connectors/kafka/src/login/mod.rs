//! `properties.*`: the settings of Java's client, translated for librdkafka.

pub mod aws;
mod aws_credentials;
pub mod jaas;
pub mod renewal;
pub mod token;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::error::KafkaError;

use crate::client::REQUEST;
use crate::connect::Options;
use crate::error::{Code, Diagnostic, Result};
use crate::lock;
use jaas::Jaas;
use token::Tokens;

const PREFIX: &str = "properties.";
const JAAS: &str = "sasl.jaas.config";

/// Settings that mean the same in both clients, and some that only librdkafka has.
const COMMON_PROPERTIES: &[&str] = &[
    "bootstrap.servers",
    "client.id",
    "client.rack",
    "client.dns.lookup",
    "security.protocol",
    "connections.max.idle.ms",
    "reconnect.backoff.ms",
    "reconnect.backoff.max.ms",
    "retry.backoff.ms",
    "retry.backoff.max.ms",
    "socket.connection.setup.timeout.ms",
    "sasl.username",
    "sasl.password",
    "ssl.key.password",
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.certificate.location",
    "ssl.certificate.pem",
    "ssl.key.location",
    "ssl.key.pem",
    "allow.auto.create.topics",
];
const CONSUMER_PROPERTIES: &[&str] =
    &["fetch.min.bytes", "fetch.max.bytes", "max.partition.fetch.bytes", "check.crcs", "isolation.level"];
const PRODUCER_PROPERTIES: &[&str] =
    &["linger.ms", "batch.size", "compression.type", "transaction.timeout.ms", "max.in.flight.requests.per.connection"];
/// Java's name, and librdkafka's.
const RENAMED: &[(&str, &str)] = &[
    ("request.timeout.ms", "socket.timeout.ms"),
    ("metadata.max.age.ms", "topic.metadata.refresh.interval.ms"),
    ("send.buffer.bytes", "socket.send.buffer.bytes"),
    ("receive.buffer.bytes", "socket.receive.buffer.bytes"),
    ("ssl.truststore.certificates", "ssl.ca.pem"),
    ("ssl.keystore.certificate.chain", "ssl.certificate.pem"),
    ("ssl.keystore.key", "ssl.key.pem"),
];
/// Settings that the connector controls, with the compatible values and the reason.
const FIXED: &[(&str, &[&str], &str)] = &[
    ("enable.auto.commit", &["false"], "offsets are committed after each checkpoint"),
    ("auto.commit.interval.ms", &[], "offsets are committed after each checkpoint"),
    ("transactional.id", &[], "it is derived from 'sink.transactional-id-prefix' and the job"),
    ("acks", &["all", "-1"], "a record counts as written only when all in-sync replicas have it"),
    ("enable.idempotence", &["true"], "retries must not duplicate or reorder records"),
];
/// Common settings of Java's client that can't change a result here. They are accepted with a warning, which gives this reason.
const WITHOUT_EFFECT: &[(&str, &str)] = &[
    ("retries", "a sink retries until the broker is back"),
    ("delivery.timeout.ms", "a sink retries until the broker is back"),
    ("max.poll.records", "the engine chooses batch sizes"),
    ("max.poll.interval.ms", "a source does not join its consumer group"),
    ("session.timeout.ms", "a source does not join its consumer group"),
    ("heartbeat.interval.ms", "a source does not join its consumer group"),
];
/// librdkafka's default of `message.max.bytes`, below which it rejects a consumer's `fetch.max.bytes`; and its minimum.
const MESSAGE_BYTES: std::ops::RangeInclusive<i64> = 1000..=1_000_000;
/// The limit of an idempotent producer.
const IN_FLIGHT_MAX: i64 = 5;
/// The source reads these itself.
const SOURCE_PROPERTIES: &[&str] = &["group.id", "auto.offset.reset"];

type Settings = BTreeMap<String, String>;

/// The `properties.*` of a table. A job may be planned without the values of its secrets, so they are translated again when it runs.
#[derive(Debug)]
pub struct Properties(Mutex<Options>);

impl Properties {
    pub fn read(options: &Options) -> Result<Self> {
        options.required("properties.bootstrap.servers")?;
        Login::translate(options, false)?;
        Ok(Self(Mutex::new(options.clone())))
    }

    pub fn login(&self) -> Result<Arc<Login>> {
        let login = Login::translate(&lock(&self.0), true)?;
        for warning in &login.warnings {
            tracing::warn!("{warning}");
        }
        Ok(Arc::new(login))
    }
}

/// How clients reach the brokers. Not `Debug`: it holds passwords.
#[derive(Default)]
pub struct Login {
    all: Settings,
    consumers: Settings,
    producers: Settings,
    pub tokens: Option<Arc<Tokens>>,
    /// The newest token that a client was given.
    token: Mutex<Option<String>>,
    /// SASL extensions, by name.
    pub extensions: Vec<(String, String)>,
    warnings: Vec<String>,
}

/// The properties that are not translated yet.
struct RawProperties<'a> {
    options: &'a Options,
    rest: BTreeMap<&'a str, &'a str>,
    knows_secrets: bool,
}

impl<'a> RawProperties<'a> {
    fn take(&mut self, name: &str) -> Option<&'a str> {
        self.rest.remove(name)
    }

    fn is_known(&self, name: &str) -> bool {
        self.knows_secrets || self.options.secret_name(&format!("{PREFIX}{name}")).is_none()
    }

    fn invalid(&self, name: &str, reason: impl std::fmt::Display) -> Diagnostic {
        self.options.invalid(&format!("{PREFIX}{name}"), reason)
    }
}

fn missing(name: &str, needed_by: &str) -> Diagnostic {
    Diagnostic::new(Code::MissingOption, format!("option '{PREFIX}{name}' is required for {needed_by}"))
}

impl Login {
    pub fn servers(&self) -> &str {
        self.all.get("bootstrap.servers").map_or("", String::as_str)
    }

    pub fn token(&self) -> Option<String> {
        lock(&self.token).clone()
    }

    /// For a consumer; the user's settings win over `defaults`.
    pub fn consumer(&self, defaults: &[(&str, &str)]) -> ClientConfig {
        self.config(defaults, &self.consumers)
    }

    /// Like `consumer`, for a producer.
    pub fn producer(&self, defaults: &[(&str, &str)]) -> ClientConfig {
        self.config(defaults, &self.producers)
    }

    /// A number that the user has set for producers.
    pub fn of_producers(&self, name: &str) -> Option<u64> {
        self.producers.get(name)?.parse().ok()
    }

    /// How long a request for metadata or offsets may take.
    pub fn lookup_timeout(&self) -> Duration {
        let set = self.all.get("socket.timeout.ms").and_then(|millis| millis.parse().ok());
        set.map_or(REQUEST, Duration::from_millis).max(REQUEST)
    }

    pub fn compresses(&self) -> bool {
        self.producers.get("compression.type").is_some_and(|codec| !codec.eq_ignore_ascii_case("none"))
    }

    fn config(&self, defaults: &[(&str, &str)], own: &Settings) -> ClientConfig {
        // MSK throttles IAM logins, and asks for at least a second between them.
        let is_aws = matches!(self.tokens.as_deref(), Some(Tokens::Aws(_)));
        let (backoff_ms, backoff_max_ms) = if is_aws { ("1000", "10000") } else { ("100", "1000") };

        // librdkafka rejects a minimum above the maximum, so a user who sets either gets no default for the other.
        let has_backoff = self.all.keys().any(|name| name.starts_with("reconnect.backoff."));
        let backoff = [("reconnect.backoff.ms", backoff_ms), ("reconnect.backoff.max.ms", backoff_max_ms)];

        // Some clouds drop a connection after four idle minutes.
        let common =
            [("client.id", "tiderace"), ("socket.keepalive.enable", "true"), ("topic.metadata.refresh.interval.ms", "180000")];
        let defaults = common
            .iter()
            .chain(backoff.iter().filter(|_| !has_backoff))
            .chain(defaults)
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));

        let mut config = ClientConfig::new();
        config.extend(defaults.chain(self.all.clone()).chain(own.clone()));
        config
    }

    fn set(&mut self, name: &str, value: &str) {
        self.all.insert(name.to_owned(), value.to_owned());
    }

    fn translate(options: &Options, knows_secrets: bool) -> Result<Self> {
        let rest = options.iter().filter_map(|(key, _)| Some((key.strip_prefix(PREFIX)?, options.text(key)?))).collect();
        let mut given = RawProperties { options, rest, knows_secrets };
        let mut login = Self::default();
        let protocol = options
            .choice("properties.security.protocol", &["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"])?
            .unwrap_or("PLAINTEXT");
        for (family, part) in [("ssl.", "SSL"), ("sasl.", "SASL")] {
            if let Some(name) = given.rest.keys().find(|name| name.starts_with(family) && !protocol.contains(part)) {
                return Err(given.invalid(name, format!("has no effect with 'properties.security.protocol' = '{protocol}'")));
            }
        }

        login.tls(&mut given)?;
        if protocol.contains("SASL") {
            login.sasl(&mut given)?;
        }

        for (name, value) in std::mem::take(&mut given.rest) {
            login.other(&given, name, value)?;
        }

        Ok(login)
    }

    fn other(&mut self, given: &RawProperties<'_>, name: &str, value: &str) -> Result<()> {
        if let Some((_, same, because)) = FIXED.iter().find(|(fixed, ..)| *fixed == name) {
            return if same.contains(&value) {
                Ok(())
            } else {
                Err(given.invalid(name, format!("cannot be changed: {because}")).hint("remove the option"))
            };
        }

        if let Some((_, because)) = WITHOUT_EFFECT.iter().find(|(ignored, _)| *ignored == name) {
            self.warnings.push(format!("'{PREFIX}{name}' has no effect: {because}"));
            return Ok(());
        }

        // Values that Java's client accepts, and librdkafka spells differently or rejects only when a client is created.
        let value = match (name, value.parse::<i64>()) {
            ("send.buffer.bytes" | "receive.buffer.bytes", Ok(-1)) => "0",
            ("batch.size", Ok(0)) => "1",
            ("metadata.max.age.ms", Ok(0..1000)) => "1000",
            ("metadata.max.age.ms", Ok(3_600_000..)) => "3600000",
            ("max.in.flight.requests.per.connection", Ok(requests)) if requests > IN_FLIGHT_MAX => {
                return Err(
                    given.invalid(name, format!("must be at most {IN_FLIGHT_MAX}, so that retries keep records in order"))
                );
            }
            ("fetch.max.bytes", Ok(bytes)) if (0..*MESSAGE_BYTES.end()).contains(&bytes) => {
                let bytes = bytes.max(*MESSAGE_BYTES.start()).to_string();
                self.consumers.extend([name, "message.max.bytes"].map(|name| (name.to_owned(), bytes.clone())));
                return Ok(());
            }
            _ => value,
        };

        let (settings, own) = match (name, RENAMED.iter().find(|(java, _)| *java == name)) {
            (_, Some((_, own))) => (&mut self.all, *own),
            ("fetch.max.wait.ms", _) => (&mut self.consumers, "fetch.wait.max.ms"),
            ("max.request.size", _) => (&mut self.producers, "message.max.bytes"),
            _ if COMMON_PROPERTIES.contains(&name) => (&mut self.all, name),
            _ if CONSUMER_PROPERTIES.contains(&name) => (&mut self.consumers, name),
            _ if PRODUCER_PROPERTIES.contains(&name) => (&mut self.producers, name),
            _ if SOURCE_PROPERTIES.contains(&name) => return Ok(()),
            _ => {
                let error = given.invalid(name, "is not a supported client setting, or does not apply with the other options");
                return Err(error.hint("remove the option; the Kafka guide lists the supported settings"));
            }
        };

        match ClientConfig::new().set(own, value).create_native_config() {
            Err(KafkaError::ClientConfig(_, because, ..)) if given.is_known(name) => {
                Err(given.invalid(name, format!("is invalid: {because}")))
            }
            _ => {
                settings.insert(own.to_owned(), value.to_owned());
                Ok(())
            }
        }
    }

    fn tls(&mut self, given: &mut RawProperties<'_>) -> Result<()> {
        if let Some(algorithm) = given.take("ssl.endpoint.identification.algorithm") {
            self.set("ssl.endpoint.identification.algorithm", if algorithm.is_empty() { "none" } else { algorithm });
        }

        match store(given, "ssl.truststore") {
            None => {}
            Some((path, Store::Pem)) => self.set("ssl.ca.location", path),
            Some(_) => {
                return Err(given
                    .invalid("ssl.truststore.location", "must be a PEM file")
                    .hint("convert the store with: keytool -list -rfc -keystore STORE > ca.pem"));
            }
        }

        match store(given, "ssl.keystore") {
            None => {}
            Some((path, Store::Pem)) => {
                self.set("ssl.certificate.location", path);
                self.set("ssl.key.location", path);
            }
            Some((path, Store::Pkcs12)) => {
                self.set("ssl.keystore.location", path);
                self.set("ssl.keystore.password", given.take("ssl.keystore.password").unwrap_or_default());
            }
            Some((_, Store::Java)) => {
                let error = given.invalid("ssl.keystore.location", "must be a PEM or PKCS12 file");
                return Err(
                    error.hint("convert the store with: keytool -importkeystore -srckeystore STORE -destkeystore client.p12 -deststoretype PKCS12")
                );
            }
        }

        Ok(())
    }

    fn sasl(&mut self, given: &mut RawProperties<'_>) -> Result<()> {
        let mechanism = given.take("sasl.mechanism").ok_or_else(|| missing("sasl.mechanism", "SASL"))?.to_ascii_uppercase();
        let is_known = given.is_known(JAAS);
        let mut jaas = match given.take(JAAS).filter(|_| is_known) {
            Some(text) => Jaas::parse(text)
                .ok_or_else(|| given.invalid(JAAS, "must have the form: LoginModule required name=\"value\" …;"))?,
            None => Jaas::default(),
        };

        let mut is_aws = mechanism == "AWS_MSK_IAM";
        for name in ["sasl.login.callback.handler.class", "sasl.client.callback.handler.class"] {
            match given.take(name).and_then(|class| class.rsplit('.').next()) {
                None | Some("OAuthBearerLoginCallbackHandler") => {}
                Some("IAMClientCallbackHandler" | "IAMOAuthBearerLoginCallbackHandler") => is_aws = true,
                Some(_) => return Err(given.invalid(name, "names an unsupported Java class")),
            }
        }

        match mechanism.as_str() {
            "PLAIN" | "SCRAM-SHA-256" | "SCRAM-SHA-512" => {
                for (field, name) in [("username", "sasl.username"), ("password", "sasl.password")] {
                    match jaas.take(field) {
                        Some(value) => self.set(name, &value),
                        None if is_known && !given.rest.contains_key(name) => {
                            return Err(missing(name, &format!("{mechanism} unless '{JAAS}' sets {field}")));
                        }
                        None => {}
                    }
                }
            }
            "AWS_MSK_IAM" | "OAUTHBEARER" if is_aws => {
                self.tokens = Some(Arc::new(Tokens::Aws(aws::Signer::read(given, &mut jaas)?)))
            }
            "OAUTHBEARER" => {
                self.tokens = Some(Arc::new(Tokens::read(given, &mut jaas, is_known)?));
                self.extensions = extensions(given, &mut jaas)?;
            }
            _ => {
                return Err(
                    given.invalid("sasl.mechanism", "must be PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or AWS_MSK_IAM")
                );
            }
        }

        if self.tokens.as_deref().is_some_and(Tokens::is_unencrypted) {
            self.warnings.push("the OAuth token endpoint uses http, so the client secret is sent unencrypted".to_owned());
        }
        self.set("sasl.mechanism", if self.tokens.is_some() { "OAUTHBEARER" } else { &mechanism });

        jaas.unused()
            .map_or(Ok(()), |field| Err(given.invalid(JAAS, format!("sets `{field}`, which is not supported with {mechanism}"))))
    }
}

/// SASL extensions as Java's client takes them, `extension_NAME="value"`, and as librdkafka does, `NAME=value,…`.
fn extensions(given: &mut RawProperties<'_>, jaas: &mut Jaas) -> Result<Vec<(String, String)>> {
    const LIST: &str = "sasl.oauthbearer.extensions";

    let listed = given.take(LIST).filter(|_| given.is_known(LIST)).into_iter().flat_map(|list| list.split(','));
    let listed = listed.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let listed = Vec::from_iter(listed.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())));
    let of_jaas = jaas.take_all("extension_");

    // RFC 7628, section 3.1.
    let is_valid = |(name, value): &(String, String)| {
        let is_name = !name.is_empty() && name != "auth" && name.bytes().all(|byte| byte.is_ascii_alphabetic());
        is_name && !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ')
    };
    if let Some((option, _)) = [(LIST, &listed), (JAAS, &of_jaas)].into_iter().find(|(_, all)| !all.iter().all(is_valid)) {
        let reason =
            "has an invalid SASL extension: it needs a name of letters other than 'auth', and a value of printable ASCII";
        return Err(given.invalid(option, reason));
    }

    Ok([listed, of_jaas].concat())
}

enum Store {
    Pem,
    Pkcs12,
    Java,
}

/// The file of a key store or trust store. The type defaults to what the file name suggests.
fn store<'a>(given: &mut RawProperties<'a>, name: &str) -> Option<(&'a str, Store)> {
    let kind = given.take(&format!("{name}.type"));
    let path = given.take(&format!("{name}.location"))?;
    let kind = match kind.or(path.rsplit('.').next()).unwrap_or_default().to_ascii_lowercase().as_str() {
        "pem" | "crt" => Store::Pem,
        "pkcs12" | "p12" | "pfx" => Store::Pkcs12,
        _ => Store::Java,
    };
    Some((path, kind))
}
