//! The `s3.*`, `gcs.*` and `adls.*` options of a table, and the settings of the same names.

use std::collections::BTreeMap;
use std::fmt;

use tiderace_clients::objects::{Service, azure, gcs, parse_endpoint};

use crate::connect::{OptionSpec, OptionType, Options};
use crate::error::{Code, Diagnostic, Result};

/// The spellings of one option, the main one first.
type Names = &'static [&'static str];

const ENDPOINT: Names = &["s3.endpoint"];
const REGION: Names = &["s3.region", "s3.endpoint.region", "client.region"];
const PATH_STYLE: Names = &["s3.path.style.access", "s3.path-style-access"];
const ACCESS_KEY: Names = &["s3.access-key", "s3.access.key", "s3.access-key-id"];
const SECRET_KEY: Names = &["s3.secret-key", "s3.secret.key", "s3.secret-access-key"];
const SESSION_TOKEN: Names = &["s3.session-token"];
const INSTANCE_ROLE: Names = &["s3.use-instance-role"];
const ANONYMOUS: Names = &["s3.anonymous"];
const ENCRYPTION: Names = &["s3.sse.type"];
const KMS_KEY: Names = &["s3.sse.key"];
/// Iceberg's names for the kinds of encryption, and S3's.
const ENCRYPTIONS: [(&str, Option<&str>); 4] =
    [("none", None), ("s3", Some("AES256")), ("kms", Some("aws:kms")), ("dsse-kms", Some("aws:kms:dsse"))];
const SERVICE: [Names; 7] = [ENDPOINT, REGION, PATH_STYLE, ENCRYPTION, KMS_KEY, &[gcs::ENDPOINT], &[azure::ENDPOINT]];
const GCS_LOGIN: [Names; 3] = [&[gcs::CREDENTIALS], &[gcs::TOKEN], &[gcs::ANONYMOUS]];
const AZURE_LOGIN: [Names; 3] = [&[azure::ACCESS_KEY], &[azure::SAS_TOKEN], &[azure::ANONYMOUS]];
const S3_LOGIN: [Names; 5] = [ACCESS_KEY, SECRET_KEY, SESSION_TOKEN, INSTANCE_ROLE, ANONYMOUS];

/// The options of every table in an object store.
pub const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new(ENDPOINT[0], OptionType::Text)
        .doc("URL of an S3-compatible service. Default: AWS_ENDPOINT_URL, or Amazon S3."),
    OptionSpec::new(REGION[0], OptionType::Text).doc("The bucket's region. Default: AWS_REGION, or us-east-1."),
    OptionSpec::new(PATH_STYLE[0], OptionType::Bool)
        .doc("Put the bucket in the URL's path instead of its host name. Default: true with an endpoint."),
    OptionSpec::new(ACCESS_KEY[0], OptionType::Text).doc("Access key ID. Default: AWS_ACCESS_KEY_ID, or the pod's identity."),
    OptionSpec::new(SECRET_KEY[0], OptionType::Text).doc("Secret access key."),
    OptionSpec::new(SESSION_TOKEN[0], OptionType::Text).doc("Session token of temporary keys."),
    OptionSpec::new(INSTANCE_ROLE[0], OptionType::Bool)
        .default("false")
        .doc("Get credentials from the EC2 instance metadata service."),
    OptionSpec::new(ANONYMOUS[0], OptionType::Bool).default("false").doc("Send no credentials, for a public bucket."),
    OptionSpec::new(REGION[1], OptionType::Text).doc("Same as `s3.region`."),
    OptionSpec::new(REGION[2], OptionType::Text).doc("Same as `s3.region`."),
    OptionSpec::new(PATH_STYLE[1], OptionType::Bool).doc("Same as `s3.path.style.access`."),
    OptionSpec::new(ACCESS_KEY[1], OptionType::Text).doc("Same as `s3.access-key`."),
    OptionSpec::new(ACCESS_KEY[2], OptionType::Text).doc("Same as `s3.access-key`."),
    OptionSpec::new(SECRET_KEY[1], OptionType::Text).doc("Same as `s3.secret-key`."),
    OptionSpec::new(SECRET_KEY[2], OptionType::Text).doc("Same as `s3.secret-key`."),
    OptionSpec::new(ENCRYPTION[0], OptionType::Text)
        .doc("Server-side encryption of new objects: `s3`, `kms` or `dsse-kms`. Default, and `none`: the bucket's."),
    OptionSpec::new(KMS_KEY[0], OptionType::Text).doc("ID or ARN of the key, for `kms` and `dsse-kms`."),
    OptionSpec::new(gcs::ENDPOINT, OptionType::Text).doc("URL of Cloud Storage. Default: STORAGE_EMULATOR_HOST, or Google's."),
    OptionSpec::new(gcs::CREDENTIALS, OptionType::Text)
        .doc("Content of a service account's key file. Default: GOOGLE_APPLICATION_CREDENTIALS, or GCE_METADATA_HOST."),
    OptionSpec::new(gcs::TOKEN, OptionType::Text).doc("An access token, which is not renewed."),
    OptionSpec::new(gcs::ANONYMOUS, OptionType::Bool).default("false").doc("Send no credentials, for a public bucket."),
    OptionSpec::new(azure::ENDPOINT, OptionType::Text)
        .doc("URL of the account's Blob service. Default: AZURE_STORAGE_ENDPOINT, or that of the path's account."),
    OptionSpec::new(azure::ACCESS_KEY, OptionType::Text)
        .doc("The storage account's key. Default: AZURE_STORAGE_ACCOUNT_KEY, or the pod's identity."),
    OptionSpec::new(azure::SAS_TOKEN, OptionType::Text).doc("A shared access signature. Default: AZURE_STORAGE_SAS_TOKEN."),
    OptionSpec::new(azure::ANONYMOUS, OptionType::Bool).default("false").doc("Send no credentials, for a public container."),
];

/// Where credentials come from.
pub(super) enum Login<'a> {
    Environment,
    Keys { id: &'a str, secret: &'a str, token: Option<&'a str> },
    InstanceRole,
    Anonymous,
}

/// Checked values, by the main spelling of their options.
#[derive(Clone, Default)]
pub struct Config(BTreeMap<&'static str, String>);

impl Config {
    /// Reads a table's options, with the job's settings as defaults. Does no I/O, and ignores the environment.
    pub fn read(options: &Options) -> Result<Self> {
        let mut config = Self::default();
        for names in all_names() {
            for (key, value) in names.iter().filter_map(|key| Some((*key, options.text(key)?))) {
                if is_flag(names) {
                    // Refuses a SECRET.
                    options.bool(key)?;
                }
                check(names, value).map_err(|expected| options.invalid(key, format!("must be {expected}")))?;
                if config.0.insert(names[0], value.trim().to_owned()).is_some() {
                    return Err(options.invalid(key, "is also given in another spelling").hint("remove one of the two"));
                }
            }
        }

        config.with_defaults(options.settings())
    }

    /// Adds defaults in any spelling, and ignores other keys.
    pub(super) fn with_vended(&self, vended: &BTreeMap<String, String>, bucket: &str) -> Result<Self> {
        let mut defaults = BTreeMap::new();
        // Only the user may have the instance's credentials used.
        for (key, value) in vended.iter().filter(|(key, value)| !key.eq_ignore_ascii_case(INSTANCE_ROLE[0]) && !value.is_empty())
        {
            add_setting(&mut defaults, key, value)?;
        }

        // Catalogs name a signature after its account, or after the account's host.
        if let Some((_, host)) = bucket.split_once('@') {
            let mut names = [host].into_iter().chain(host.split('.').next());
            if let Some(token) = names.find_map(|name| vended.get(&format!("{}.{name}", azure::SAS_TOKEN))) {
                add_setting(&mut defaults, azure::SAS_TOKEN, token)?;
            }
        }

        self.clone().with_defaults(&defaults)
    }

    fn with_defaults(mut self, defaults: &BTreeMap<String, String>) -> Result<Self> {
        // A login replaces the default one as a whole, so that its keys don't get another login's token.
        self.login()?;
        let logins: [&[Names]; 3] = [&S3_LOGIN, &GCS_LOGIN, &AZURE_LOGIN];

        let missing = Vec::from_iter(logins.into_iter().filter(|login| self.count_set(login) == 0).flatten());
        for names in SERVICE.iter().chain(missing) {
            if let Some(value) = defaults.get(names[0]) {
                self.0.entry(names[0]).or_insert_with(|| value.clone());
            }
        }

        if let Some(login) = [GCS_LOGIN, AZURE_LOGIN].into_iter().find(|login| self.count_set(login) > 1) {
            return Err(only_one_of(login));
        }

        Ok(self)
    }

    fn count_set(&self, options: &[Names]) -> usize {
        options.iter().filter(|names| self.flag(names).is_some_and(|is_true| is_true || !is_flag(names))).count()
    }

    pub(super) fn values(&self) -> &BTreeMap<&'static str, String> {
        &self.0
    }

    /// The kind of encryption as S3 names it, and the KMS key.
    pub(super) fn encryption(&self) -> Result<(Option<&str>, Option<&str>)> {
        let name = self.text(ENCRYPTION).unwrap_or_default().to_ascii_lowercase();
        if self.text(KMS_KEY).is_some() && !name.ends_with("kms") {
            return Err(Diagnostic::new(Code::InvalidOption, "'s3.sse.key' needs 's3.sse.type' = 'kms' or 'dsse-kms'"));
        }
        Ok((ENCRYPTIONS.iter().find(|known| known.0 == name).and_then(|known| known.1), self.text(KMS_KEY)))
    }

    pub(super) fn endpoint(&self) -> Option<&str> {
        self.text(ENDPOINT)
    }

    pub(super) fn region(&self) -> Option<&str> {
        self.text(REGION)
    }

    pub(super) fn is_path_style(&self) -> Option<bool> {
        self.flag(PATH_STYLE)
    }

    pub(super) fn login(&self) -> Result<Login<'_>> {
        let keys = match [ACCESS_KEY, SECRET_KEY, SESSION_TOKEN].map(|names| self.text(names)) {
            [None, None, None] => None,
            [Some(id), Some(secret), token] => Some(Login::Keys { id, secret, token }),
            [id, ..] => {
                let missing = if id.is_none() { ACCESS_KEY[0] } else { SECRET_KEY[0] };
                return Err(Diagnostic::new(Code::MissingOption, format!("option '{missing}' is missing"))
                    .hint("give both keys in the table's options, or both as settings"));
            }
        };

        match (keys, self.flag(INSTANCE_ROLE) == Some(true), self.flag(ANONYMOUS) == Some(true)) {
            (keys, false, false) => Ok(keys.unwrap_or(Login::Environment)),
            (None, true, false) => Ok(Login::InstanceRole),
            (None, false, true) => Ok(Login::Anonymous),
            _ => Err(only_one_of([ACCESS_KEY, INSTANCE_ROLE, ANONYMOUS])),
        }
    }

    fn text(&self, names: Names) -> Option<&str> {
        self.0.get(names[0]).map(String::as_str)
    }

    fn flag(&self, names: Names) -> Option<bool> {
        self.text(names).map(|value| value.eq_ignore_ascii_case("true"))
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Checks a setting and stores it under its main spelling, for [`Options::set_settings`]. `false`: it is not one of these.
pub fn add_setting(settings: &mut BTreeMap<String, String>, key: &str, value: &str) -> Result<bool> {
    let key = key.to_ascii_lowercase();
    let Some(names) = all_names().find(|names| names.contains(&key.as_str())) else { return Ok(false) };
    check(names, value)
        .map_err(|expected| Diagnostic::new(Code::InvalidConfig, format!("setting '{key}' must be {expected}")))?;
    settings.insert(names[0].to_owned(), value.trim().to_owned());
    Ok(true)
}

/// The service that one of [`OPTIONS`] is for.
pub(crate) fn service_of(option: &str) -> Service {
    match option.split('.').next() {
        Some("gcs") => Service::Gcs,
        Some("adls") => Service::Azure,
        _ => Service::S3,
    }
}

fn all_names() -> impl Iterator<Item = Names> {
    SERVICE.into_iter().chain(S3_LOGIN).chain(GCS_LOGIN).chain(AZURE_LOGIN)
}

fn only_one_of(options: [Names; 3]) -> Diagnostic {
    let [first, second, third] = options.map(|names| names[0]);
    Diagnostic::new(Code::InvalidOption, format!("only one of '{first}', '{second}' and '{third}' may be set"))
}

fn is_flag(names: Names) -> bool {
    [PATH_STYLE, INSTANCE_ROLE, ANONYMOUS, &[gcs::ANONYMOUS], &[azure::ANONYMOUS]].contains(&names)
}

/// The error says what is expected, and never quotes the value.
fn check(names: Names, value: &str) -> Result<(), &'static str> {
    let value = value.trim();
    let (is_valid, expected) = if is_flag(names) {
        (value.to_ascii_lowercase().parse::<bool>().is_ok(), "true or false")
    } else if [ENDPOINT[0], gcs::ENDPOINT, azure::ENDPOINT].contains(&names[0]) {
        (parse_endpoint(value).is_some(), "a URL such as 'https://host:9000', without a user or a query")
    } else if names == ENCRYPTION {
        (ENCRYPTIONS.iter().any(|(name, _)| name.eq_ignore_ascii_case(value)), "none, s3, kms or dsse-kms")
    } else if names == [gcs::CREDENTIALS] {
        (!value.is_empty(), "the content of a key file")
    } else if names == REGION {
        (is_region(value), "a region such as 'eu-west-1'")
    } else {
        (!value.is_empty() && !value.contains(char::is_control), "one line of text")
    };
    if is_valid { Ok(()) } else { Err(expected) }
}

pub(super) fn is_region(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
}
