//! Amazon MSK with IAM: the token is a URL signed by Signature Version 4.
//!
//! Credentials come from the table's options, the environment, or a web identity file. Instance metadata is never queried.

use std::sync::Mutex;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chrono::{DateTime, Utc};
use ring::{digest, hmac};

use super::token::{post, read_file};
use super::{RawProperties, missing};
use crate::error::Result;
use crate::lock;

const SERVICE: &str = "kafka-cluster";

/// How long a table's clients share the credentials of one STS call. Those last an hour, which covers this and a token's lifetime.
const CREDENTIALS_REUSE_S: i64 = 600;

type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

#[derive(Clone)]
struct Credentials {
    id: String,
    secret: String,
    session: Option<String>,
}

/// Holds the configured values; the rest comes from the environment.
#[derive(Default)]
pub struct Signer {
    region: Option<String>,
    credentials: Option<Credentials>,
    /// Those from the environment, and when they were fetched.
    cached: Mutex<Option<(DateTime<Utc>, Credentials)>>,
}

impl Signer {
    pub const LIFETIME_S: i64 = 900;

    pub(super) fn read(given: &mut RawProperties<'_>) -> Result<Self> {
        let of_broker = given
            .rest
            .get("bootstrap.servers")
            .copied()
            .and_then(|servers| servers.split_once(".amazonaws.com")?.0.rsplit('.').next());
        let region = given.take("aws.region").or(of_broker).map(str::to_owned);
        let Some(id) = given.take("aws.access.key.id") else { return Ok(Self { region, ..Self::default() }) };
        let secret = given.take("aws.secret.access.key").ok_or_else(|| missing("aws.secret.access.key", "the access key"))?;
        let session = given.take("aws.session.token").map(str::to_owned);
        Ok(Self {
            region,
            credentials: Some(Credentials { id: id.to_owned(), secret: secret.to_owned(), session }),
            ..Self::default()
        })
    }

    fn cached_credentials(&self, now: DateTime<Utc>, region: &str, environment: Environment<'_>) -> Result<Credentials, String> {
        let mut cached = lock(&self.cached);
        match &*cached {
            Some((fetched, credentials)) if (0..CREDENTIALS_REUSE_S).contains(&(now - *fetched).num_seconds()) => {
                Ok(credentials.clone())
            }
            _ => Ok(cached.insert((now, credentials(region, environment)?)).1.clone()),
        }
    }

    pub fn token(&self, now: DateTime<Utc>, environment: Environment<'_>) -> Result<String, String> {
        let region = self.region.clone().or_else(|| environment("AWS_REGION")).or_else(|| environment("AWS_DEFAULT_REGION"));
        let region = region.ok_or("the AWS region is unknown: set 'properties.aws.region'")?;
        let Credentials { id, secret, session } =
            self.credentials.clone().map_or_else(|| self.cached_credentials(now, &region, environment), Ok)?;
        let (host, time) = (format!("kafka.{region}.amazonaws.com"), now.format("%Y%m%dT%H%M%SZ"));
        let scope = format!("{}/{region}/{SERVICE}/aws4_request", now.format("%Y%m%d"));
        // Sorted by name, as signing requires.
        let query = format!(
            "Action=kafka-cluster%3AConnect&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}&X-Amz-Date={time}&X-Amz-Expires={}{}&X-Amz-SignedHeaders=host",
            escaped(&format!("{id}/{scope}")),
            Self::LIFETIME_S,
            session.map(|session| format!("&X-Amz-Security-Token={}", escaped(&session))).unwrap_or_default()
        );
        let sha256 = |text: &str| hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref());
        let request = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", sha256(""));
        let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(&request));
        let sign =
            |key: Vec<u8>, text: &str| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec();
        let signature = hex(&sign(scope.split('/').fold(format!("AWS4{secret}").into_bytes(), sign), &signed));
        Ok(URL_SAFE_NO_PAD.encode(format!("https://{host}/?{query}&X-Amz-Signature={signature}&User-Agent=tiderace")))
    }
}

fn credentials(region: &str, environment: Environment<'_>) -> Result<Credentials, String> {
    if let (Some(id), Some(secret)) = (environment("AWS_ACCESS_KEY_ID"), environment("AWS_SECRET_ACCESS_KEY")) {
        return Ok(Credentials { id, secret, session: environment("AWS_SESSION_TOKEN") });
    }
    let (Some(file), Some(role)) = (environment("AWS_WEB_IDENTITY_TOKEN_FILE"), environment("AWS_ROLE_ARN")) else {
        return Err(
            "no AWS credentials found in 'properties.aws.access.key.id', AWS_ACCESS_KEY_ID or AWS_WEB_IDENTITY_TOKEN_FILE"
                .to_owned(),
        );
    };
    let url = environment("AWS_ENDPOINT_URL_STS").unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com/"));
    // Always the same name: a broker refuses a renewal by another principal.
    let (name, identity) = (environment("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "tiderace".to_owned()), read_file(&file)?);
    let form = [
        ("Action", "AssumeRoleWithWebIdentity"),
        ("Version", "2011-06-15"),
        ("RoleArn", role.as_str()),
        ("RoleSessionName", name.as_str()),
        ("WebIdentityToken", identity.as_str()),
    ];
    let answer = post(&url, &form, None)?;
    // The three values are base64, which needs no XML escaping.
    let element = |name: &str| {
        let text = answer.split_once(&format!("<{name}>")).and_then(|(_, rest)| rest.split_once('<'));
        text.map(|(text, _)| text.trim().to_owned()).ok_or_else(|| format!("the AWS STS response has no {name}"))
    };
    Ok(Credentials { id: element("AccessKeyId")?, secret: element("SecretAccessKey")?, session: Some(element("SessionToken")?) })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn escaped(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
    text.bytes().map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }).collect()
}
