//! AWS credentials, from the providers that the S3 client uses, and optionally of a role that is assumed with them.

use std::sync::{Arc, Mutex};

use chrono::{DateTime, TimeDelta, Utc};
use object_store::aws::{AwsAuthorizer, AwsCredential, AwsCredentialProvider};
use object_store::client::HttpRequest;
use object_store::{ClientConfigKey, RetryConfig, StaticCredentialProvider};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{CONTENT_TYPE, HeaderValue};
use serde::Deserialize;
use tiderace_clients::objects::s3::{Builder, Key, PROVIDERS};

use super::jaas::Jaas;
use super::token::{REQUEST_TIMEOUT, block_on, send};
use super::{RawProperties, missing};
use crate::error::Result;
use crate::lock;

/// Temporary credentials are renewed when less than this is left, by the providers too.
pub const REMAINING_MIN_S: i64 = 300;
/// Always the same, because a broker refuses a renewal by another principal.
const SESSION_NAME: &str = "tiderace";
const INSTANCE_OPTION: &str = "aws.instance.credentials";
const POD_TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Percent-encodes as Signature Version 4 requires.
pub fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// `awsRoleArn` and the fields that go with it.
struct Role {
    arn: String,
    session_name: Option<String>,
    external_id: Option<String>,
    region: Option<String>,
}

/// What a table's clients share, so that they don't each call STS.
#[derive(Default)]
struct Cache {
    provider: Option<AwsCredentialProvider>,
    assumed: Option<(Arc<AwsCredential>, DateTime<Utc>)>,
}

#[derive(Default)]
pub struct Credentials {
    /// Id, secret and session token from the table's options.
    keys: Option<(String, String, Option<String>)>,
    asks_instance: bool,
    role: Option<Role>,
    cache: Mutex<Cache>,
}

impl Credentials {
    pub(super) fn read(given: &mut RawProperties<'_>, jaas: &mut Jaas) -> Result<Self> {
        let role = jaas.take("awsRoleArn").map(|arn| Role {
            arn,
            session_name: jaas.take("awsRoleSessionName"),
            external_id: jaas.take("awsRoleExternalId"),
            region: jaas.take("awsStsRegion"),
        });

        let asks_instance = match given.take(INSTANCE_OPTION).filter(|_| given.is_known(INSTANCE_OPTION)) {
            None | Some("false") => false,
            Some("true") => true,
            Some(_) => return Err(given.invalid(INSTANCE_OPTION, "must be true or false")),
        };

        let mut either = |name: &str, field| given.take(name).map(str::to_owned).or_else(|| jaas.take(field));
        let mut keys = None;
        if let Some(id) = either("aws.access.key.id", "awsRoleAccessKeyId") {
            let secret = either("aws.secret.access.key", "awsRoleSecretAccessKey");
            let secret = secret.ok_or_else(|| missing("aws.secret.access.key", "the access key"))?;
            keys = Some((id, secret, either("aws.session.token", "awsRoleSessionToken")));
        }

        Ok(Self { keys, asks_instance, role, cache: Mutex::default() })
    }

    /// Credentials that are valid for at least [`REMAINING_MIN_S`], unless their source has none that last so long.
    pub fn get(&self, now: DateTime<Utc>, region: &str, environment: Environment<'_>) -> Result<Arc<AwsCredential>, String> {
        let mut cache = lock(&self.cache);
        let is_fresh = |(_, expires): &&(_, DateTime<Utc>)| *expires - now > TimeDelta::seconds(REMAINING_MIN_S);
        if let Some((assumed, _)) = cache.assumed.as_ref().filter(is_fresh) {
            return Ok(assumed.clone());
        }

        // The provider would panic.
        if let Some(path) = environment(POD_TOKEN_FILE)
            && std::fs::read(&path).is_ok_and(|token| HeaderValue::from_bytes(&token).is_err())
        {
            return Err(format!("token file {path} contains a line break or another control character"));
        }

        let provider = match &cache.provider {
            Some(provider) => provider.clone(),
            None => cache.provider.insert(self.provider(region, environment)?).clone(),
        };
        let own = block_on(provider.get_credential())?.map_err(|error| match error {
            // Without the name of the store, which is S3.
            object_store::Error::Generic { source, .. } => format!("cannot get AWS credentials: {source}"),
            other => format!("cannot get AWS credentials: {other}"),
        })?;

        let Some(role) = &self.role else { return Ok(own) };
        let assumed = role.assume(&own, region, environment).map_err(|why| format!("cannot assume role {}: {why}", role.arn))?;
        Ok(cache.assumed.insert(assumed).0.clone())
    }

    fn provider(&self, region: &str, environment: Environment<'_>) -> Result<AwsCredentialProvider, String> {
        let of_environment =
            || Some((environment("AWS_ACCESS_KEY_ID")?, environment("AWS_SECRET_ACCESS_KEY")?, environment("AWS_SESSION_TOKEN")));
        if let Some((key_id, secret_key, token)) = self.keys.clone().or_else(of_environment) {
            return Ok(Arc::new(StaticCredentialProvider::new(AwsCredential { key_id, secret_key, token })));
        }

        let settings = |keys: &&[Key]| -> Option<Vec<(Key, String)>> {
            keys.iter().map(|key| Some((*key, environment(&key.as_ref().to_ascii_uppercase())?))).collect()
        };

        // Without any of these settings the builder falls back to instance metadata.
        let mut settings = PROVIDERS.iter().find_map(settings).or(self.asks_instance.then(Vec::new)).ok_or(
            "no AWS credentials found in 'properties.aws.access.key.id', AWS_ACCESS_KEY_ID, AWS_WEB_IDENTITY_TOKEN_FILE or \
             AWS_CONTAINER_CREDENTIALS_FULL_URI; to use the role of the EC2 instance, set 'properties.aws.instance.credentials' = 'true'",
        )?;
        settings.push((Key::RoleSessionName, environment("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| SESSION_NAME.to_owned())));
        settings.push((Key::StsEndpoint, sts_url(region, environment)));

        let instance_url = environment("AWS_EC2_METADATA_SERVICE_ENDPOINT");
        settings.extend(instance_url.map(|url| (Key::MetadataEndpoint, url.trim_end_matches('/').to_owned())));

        // Each call has a runtime of its own, which a pooled connection wouldn't outlive.
        let mut builder = Builder::new(RetryConfig { max_retries: 1, ..RetryConfig::default() })
            .with(Key::Client(ClientConfigKey::PoolMaxIdlePerHost), "0")
            .with(Key::Client(ClientConfigKey::Timeout), format!("{}s", REQUEST_TIMEOUT.as_secs()));
        for (key, value) in settings {
            match key {
                Key::StsEndpoint | Key::MetadataEndpoint | Key::ContainerCredentialsFullUri => drop(request_to(&value)?),
                Key::ContainerCredentialsRelativeUri => drop(request_to(&format!("http://localhost{value}"))?),
                _ => {}
            }
            builder = builder.with(key, value);
        }

        builder.credentials().map_err(|error| error.to_string())
    }
}

fn sts_url(region: &str, environment: Environment<'_>) -> String {
    environment("AWS_ENDPOINT_URL_STS").unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com/"))
}

/// Also validates a URL for object_store, which panics on a malformed one.
fn request_to(url: &str) -> Result<HttpRequest, String> {
    let invalid = || format!("the AWS endpoint '{url}' is not a valid URL");
    reqwest::Url::parse(url).ok().filter(reqwest::Url::has_host).ok_or_else(invalid)?;
    let mut request = HttpRequest::new(String::new().into());
    *request.uri_mut() = url.parse().map_err(|_| invalid())?;
    Ok(request)
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AssumeRoleResponse {
    assume_role_result: AssumeRoleResult,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AssumeRoleResult {
    credentials: SessionCredentials,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SessionCredentials {
    access_key_id: String,
    secret_access_key: String,
    session_token: String,
    expiration: String,
}

impl Role {
    /// Calls `AssumeRole`, for which object_store has the signature but no provider.
    fn assume(
        &self,
        own: &AwsCredential,
        region: &str,
        environment: Environment<'_>,
    ) -> Result<(Arc<AwsCredential>, DateTime<Utc>), String> {
        let region = self.region.as_deref().unwrap_or(region);
        if [&own.key_id, own.token.as_deref().unwrap_or_default(), region].iter().any(|text| HeaderValue::from_str(text).is_err())
        {
            return Err("the access key id, session token or region contains a control character".to_owned());
        }

        let body = format!(
            "Action=AssumeRole&Version=2011-06-15&RoleArn={}&RoleSessionName={}{}",
            escaped(&self.arn),
            escaped(self.session_name.as_deref().unwrap_or(SESSION_NAME)),
            self.external_id.as_ref().map(|id| format!("&ExternalId={}", escaped(id))).unwrap_or_default()
        );

        let url = sts_url(region, environment);
        let mut request = request_to(&url)?;
        *request.method_mut() = reqwest::Method::POST;
        *request.body_mut() = body.clone().into();
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        AwsAuthorizer::new(own, "sts", region).authorize(&mut request, None);
        let answer = send(|client| client.post(&url).headers(request.headers().clone()).body(body))?;

        // The parser's message could quote a secret.
        let malformed = "the response of AWS STS has no valid credentials";
        let response: AssumeRoleResponse = quick_xml::de::from_str(&answer).map_err(|_| malformed)?;
        let session = response.assume_role_result.credentials;
        let credential = AwsCredential {
            key_id: session.access_key_id,
            secret_key: session.secret_access_key,
            token: Some(session.session_token),
        };
        Ok((Arc::new(credential), session.expiration.trim().parse().map_err(|_| malformed)?))
    }
}
