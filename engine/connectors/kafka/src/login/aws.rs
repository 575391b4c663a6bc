//! Amazon MSK with IAM: the token is a URL signed by Signature Version 4.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chrono::{DateTime, Utc};
use object_store::aws::AwsCredential;
use ring::{digest, hmac};

use super::RawProperties;
use super::aws_credentials::{Credentials, Environment, REMAINING_MIN_S, escaped};
use super::jaas::Jaas;
use crate::error::Result;

const SERVICE: &str = "kafka-cluster";
const LIFETIME_S: i64 = 900;

/// Holds the configured values; the rest comes from the environment.
pub struct Signer {
    region: Option<String>,
    credentials: Credentials,
}

impl Signer {
    pub(super) fn read(given: &mut RawProperties<'_>, jaas: &mut Jaas) -> Result<Self> {
        let of_broker = given
            .rest
            .get("bootstrap.servers")
            .copied()
            .and_then(|servers| servers.split_once(".amazonaws.com")?.0.rsplit('.').next());
        let region = given.take("aws.region").or(of_broker).map(str::to_owned);
        Ok(Self { region, credentials: Credentials::read(given, jaas)? })
    }

    /// A token and its lifetime in seconds, which ends with that of temporary credentials.
    pub fn token(&self, now: DateTime<Utc>, environment: Environment<'_>) -> Result<(String, i64), String> {
        let region = self.region.clone().or_else(|| environment("AWS_REGION")).or_else(|| environment("AWS_DEFAULT_REGION"));
        let region = region.ok_or("the AWS region is unknown: set 'properties.aws.region'")?;
        let credential = self.credentials.get(now, &region, environment)?;
        let AwsCredential { key_id: id, secret_key: secret, token: session } = &*credential;
        let host = format!("kafka.{region}.amazonaws.com");
        let time = now.format("%Y%m%dT%H%M%SZ");
        let scope = format!("{}/{region}/{SERVICE}/aws4_request", now.format("%Y%m%d"));

        // Sorted by name, as signing requires.
        let query = format!(
            "Action=kafka-cluster%3AConnect&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}&X-Amz-Date={time}&X-Amz-Expires={LIFETIME_S}{}&X-Amz-SignedHeaders=host",
            escaped(&format!("{id}/{scope}")),
            session.as_ref().map(|session| format!("&X-Amz-Security-Token={}", escaped(session))).unwrap_or_default()
        );

        let sha256 = |text: &str| hex::encode(digest::digest(&digest::SHA256, text.as_bytes()));
        let request = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", sha256(""));
        let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(&request));
        let sign =
            |key: Vec<u8>, text: &str| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec();
        let signature = hex::encode(sign(scope.split('/').fold(format!("AWS4{secret}").into_bytes(), sign), &signed));
        let url = format!("https://{host}/?{query}&X-Amz-Signature={signature}&User-Agent=tiderace");
        Ok((URL_SAFE_NO_PAD.encode(url), if session.is_some() { REMAINING_MIN_S } else { LIFETIME_S }))
    }
}
