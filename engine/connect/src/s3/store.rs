//! Configures a client from a table's options and the environment.

use std::sync::Arc;

use object_store::RetryConfig;
use tiderace_clients::objects::s3::{self, ALLOW_HTTP, Builder, Key, PROVIDERS};
use tiderace_clients::objects::{Service, Setup, SetupError, Store, azure, gcs, parse_endpoint};

use super::Location;
use super::options::{Config, Login, is_region};
use crate::error::{Code, Diagnostic, Result};

/// Sends no request.
pub(super) fn connect(location: &Location, config: &Config) -> Result<Arc<dyn Store>> {
    let setup = || Setup::new(config.values().clone(), no_retries());
    let connected = match location.service {
        Service::S3 => {
            return builder(&location.bucket, config, &s3::environment())?.build().map_err(|error| {
                Diagnostic::new(Code::InvalidOption, error.to_string()).hint("check the AWS_* environment variables")
            });
        }
        Service::Gcs => gcs::connect(&location.bucket, &setup()),
        Service::Azure => azure::connect(&location.bucket, &setup()),
    };

    connected.map_err(|error| match error {
        SetupError::NoCredentials(_) => {
            Diagnostic::new(Code::MissingOption, error.to_string()).hint(location.service.login_hint())
        }
        _ => Diagnostic::new(Code::InvalidOption, error.to_string()),
    })
}

/// Our own retries show in the job's status.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

fn builder(bucket: &str, config: &Config, environment: &[(String, String)]) -> Result<Builder> {
    let login = config.login()?;
    let is_of_login =
        |key: Key| matches!(key, Key::Token | Key::SkipSignature) || PROVIDERS.iter().any(|keys| keys.contains(&key));

    let mut builder = Builder::new(no_retries());
    for (name, value) in environment.iter().filter(|(_, value)| !value.trim().is_empty()) {
        let key = match name.as_str() {
            "AWS_EC2_METADATA_SERVICE_ENDPOINT" => Some(Key::MetadataEndpoint),
            name => name.to_ascii_lowercase().parse().ok(),
        };
        if let Some(key) = key.filter(|key| matches!(login, Login::Environment) || !is_of_login(*key)) {
            let value = if key == Key::MetadataEndpoint { value.trim_end_matches('/') } else { value.trim() };
            builder = builder.with(key, value);
        }
    }

    let (encryption, kms_key) = config.encryption()?;
    // The library doesn't export the type of these keys.
    for (name, value) in [("aws_server_side_encryption", encryption), ("aws_sse_kms_key_id", kms_key)] {
        if let (Ok(key), Some(value)) = (name.parse(), value) {
            builder = builder.with(key, value);
        }
    }

    with_login(with_service(builder.with(Key::Bucket, bucket), bucket, config)?, &login)
}

fn with_service(mut builder: Builder, bucket: &str, config: &Config) -> Result<Builder> {
    let invalid = |message: &str| Diagnostic::new(Code::InvalidOption, message);
    if let Some(region) = config.region() {
        builder = builder.with(Key::Region, region);
    }

    if builder.get(Key::Region).is_some_and(|region| !is_region(&region)) {
        return Err(invalid("AWS_REGION must be a region such as 'eu-west-1'"));
    }

    let Some(endpoint) = config.endpoint().map(str::to_owned).or_else(|| builder.endpoint()) else {
        // Amazon's certificates don't cover other names.
        let is_host_name = bucket.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
        let is_path_style = config.is_path_style().unwrap_or(!is_host_name);
        return Ok(builder.with(Key::VirtualHostedStyleRequest, (!is_path_style).to_string()));
    };

    let mut url =
        parse_endpoint(&endpoint).ok_or_else(|| invalid("AWS_ENDPOINT_URL must be a URL such as 'https://host:9000'"))?;
    let is_path_style = config.is_path_style().unwrap_or(true);
    if !is_path_style {
        let host = url.domain().map(|domain| format!("{bucket}.{domain}"));
        host.and_then(|host| url.set_host(Some(&host)).ok())
            .ok_or_else(|| invalid("'s3.path.style.access' must be true for an endpoint that is an IP address"))?;
    }

    Ok(builder
        .with(ALLOW_HTTP, (url.scheme() == "http").to_string())
        .with(Key::S3Endpoint, url.as_str().trim_end_matches('/'))
        .with(Key::VirtualHostedStyleRequest, (!is_path_style).to_string()))
}

fn with_login(builder: Builder, login: &Login<'_>) -> Result<Builder> {
    match *login {
        Login::Keys { id, secret, token } => {
            let builder = builder.with(Key::AccessKeyId, id).with(Key::SecretAccessKey, secret);
            Ok(if let Some(token) = token { builder.with(Key::Token, token) } else { builder })
        }
        Login::InstanceRole => Ok(builder),
        // With keys, however empty, the builder sets up no provider of instance metadata.
        Login::Anonymous => {
            Ok(builder.with(Key::SkipSignature, "true").with(Key::AccessKeyId, "").with(Key::SecretAccessKey, ""))
        }
        Login::Environment if builder.get(Key::SkipSignature).as_deref() == Some("true") => {
            with_login(builder, &Login::Anonymous)
        }
        Login::Environment if PROVIDERS.iter().any(|keys| keys.iter().all(|key| builder.get(*key).is_some())) => Ok(builder),
        Login::Environment => Err(Diagnostic::new(Code::MissingOption, "no AWS credentials found").hint(
            "set 's3.access-key' and 's3.secret-key', or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; on EC2, set \
             's3.use-instance-role' = 'true'; for a public bucket, 's3.anonymous' = 'true'",
        )),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeMap;

    use super::*;
    use crate::connect::Options;
    use crate::s3::add_setting;

    const KEYS: &str = "AWS_ACCESS_KEY_ID=env AWS_SECRET_ACCESS_KEY=s AWS_SESSION_TOKEN=env";

    /// Each argument is a list of `key=value`.
    fn configured(table: &str, set: &str, environment: &str) -> Result<Builder> {
        let pairs = |text: &str| -> Vec<(String, String)> {
            text.split(' ').filter_map(|pair| pair.split_once('=')).map(|(key, value)| (key.into(), value.into())).collect()
        };
        let mut options = Options::new(pairs(table).into_iter().map(|(key, value)| (key, value, None)));

        let mut settings = BTreeMap::new();
        for (key, value) in pairs(set) {
            assert!(add_setting(&mut settings, &key, &value)?);
        }
        options.set_settings(&settings);
        builder("b", &Config::read(&options)?, &pairs(environment))
    }

    #[test]
    fn instance_metadata_is_used_only_on_request() {
        for partial in ["", "AWS_ROLE_ARN=r", "AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY=", "AWS_CONTAINER_CREDENTIALS_FULL_URI=u"]
        {
            assert_eq!(configured("", "", partial).map(drop).unwrap_err().message, "no AWS credentials found", "{partial}");
        }
        configured("", "", "AWS_ROLE_ARN=r AWS_WEB_IDENTITY_TOKEN_FILE=f").unwrap();
        configured("", "", "AWS_CONTAINER_CREDENTIALS_FULL_URI=u AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=f").unwrap();
        assert_eq!(configured("s3.use-instance-role=true", "", KEYS).unwrap().get(Key::AccessKeyId), None);
    }

    #[test]
    fn a_login_comes_whole_from_the_table_the_settings_or_the_environment() {
        let login = |table, set| {
            let builder = configured(table, set, KEYS).unwrap();
            [Key::AccessKeyId, Key::Token].map(|key| builder.get(key).unwrap_or_default())
        };
        let set = "s3.access.key=set s3.secret-key=s s3.session-token=set";
        assert_eq!(login("", ""), ["env", "env"]);
        assert_eq!(login("", set), ["set", "set"]);
        assert_eq!(login("s3.access-key-id=table s3.secret-access-key=s", set), ["table", ""]);
    }

    #[test]
    fn the_bucket_joins_the_host_name_unless_access_is_path_style() {
        let environment = format!("{KEYS} AWS_ENDPOINT_URL_S3=http://localhost:1");
        let endpoint = |table| configured(table, "", &environment).unwrap().get(Key::S3Endpoint).unwrap();
        assert_eq!(endpoint(""), "http://localhost:1");
        assert_eq!(endpoint("s3.endpoint=localhost:2 s3.path-style-access=false"), "https://b.localhost:2");
    }

    #[test]
    fn invalid_options_are_refused_without_their_values() {
        for table in [
            "s3.endpoint=http://me:hunter2@localhost",
            "s3.secret-key=hunter2",
            "s3.access-key=a s3.secret-key=hunter2\nb",
            "s3.access-key=a s3.secret-key=hunter2 s3.anonymous=true",
            "gcs.oauth2.token=hunter2 gcs.no-auth=true",
            "adls.access-key=hunter2 adls.sas-token=hunter2",
            "adls.endpoint=https://localhost?sig=hunter2",
            "s3.sse.type=custom",
            "s3.sse.type=s3 s3.sse.key=hunter2",
            "s3.region=a client.region=b",
            "s3.endpoint=http://127.0.0.1 s3.path.style.access=false",
        ] {
            assert!(!configured(table, "", KEYS).map(drop).unwrap_err().to_string().contains("hunter2"), "{table}");
        }
    }
}
