//! The options of a webhook table.

use std::time::Duration;

use axum::http::HeaderName;
use tiderace_base::error::Result;
use tiderace_connect::connect::{OptionSpec, OptionType, Options};

use crate::keys::KeyLimits;
use crate::signature::Signature;

pub(crate) const LOG_ENABLED: &str = "log.enabled";
pub(crate) const LOG_SIZE: &str = "log.max-size";
pub(crate) const ACCEPT_LOSS: &str = "log.accept-loss";
pub(crate) const SECRET: &str = "signature.secret";
pub(crate) const CHECK: &str = "signature.check";
pub(crate) const SPLITS_BODY: &str = "body.split";
const SIGNATURE_HEADER: &str = "signature.header";
const KEY_HEADER: &str = "idempotency.header";
const KEY_RETENTION: &str = "idempotency.retention";
const KEY_COUNT: &str = "idempotency.max-keys";

pub(crate) const IDEMPOTENCY_KEY: &str = "idempotency-key";
const GITHUB_SIGNATURE: &str = "x-hub-signature-256";
const KEYS_MAX: u64 = 10_000_000;

pub(crate) const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new(LOG_ENABLED, OptionType::Bool)
        .default("true")
        .doc("Whether requests are written to disk before they are acknowledged. Without the log, a crash loses rows."),
    OptionSpec::new(LOG_SIZE, OptionType::Bytes)
        .default("512 MiB")
        .doc("How much the log may hold that is not in a checkpoint. Further requests get status 429."),
    OptionSpec::new(ACCEPT_LOSS, OptionType::Text)
        .doc("The value from a TR-6009 error, to start without the rows that it reports as missing."),
    OptionSpec::new(KEY_HEADER, OptionType::Text).default(IDEMPOTENCY_KEY).doc("The header that identifies a repeated request."),
    OptionSpec::new(KEY_RETENTION, OptionType::Duration).default("24 h").doc("How long an idempotency key is remembered."),
    OptionSpec::new(KEY_COUNT, OptionType::Integer)
        .default("100000")
        .doc("How many idempotency keys are remembered. The oldest are forgotten first."),
    OptionSpec::new(SECRET, OptionType::Text)
        .doc("Requests need an HMAC-SHA256 of their body with this key, instead of a role and a password."),
    OptionSpec::new(SIGNATURE_HEADER, OptionType::Text)
        .default(GITHUB_SIGNATURE)
        .doc("The header with the signature: hex or Base64, optionally after `sha256=`."),
    OptionSpec::new(CHECK, OptionType::Text)
        .doc("A SQL condition over `headers`, `body`, `body_bytes`, `secret` and `received` that takes the place of the HMAC."),
    OptionSpec::new(SPLITS_BODY, OptionType::Bool)
        .default("true")
        .doc("With the format `raw`: whether each line is a row. Otherwise the whole body is one."),
];

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// `None` if the log is switched off.
    pub log: Option<LogSettings>,
    pub key_header: HeaderName,
    pub keys: KeyLimits,
    pub signature: Option<Signature>,
}

#[derive(Clone, Debug)]
pub(crate) struct LogSettings {
    pub bytes_max: u64,
    pub accepted_loss: Option<String>,
}

impl Settings {
    /// Leaves options that would have no effect unread, so that the planner reports them.
    pub fn read(options: &Options) -> Result<Self> {
        let log = options.bool(LOG_ENABLED)?.unwrap_or(true).then(|| read_log(options)).transpose()?;
        let has_check = options.text(CHECK).is_some();
        for key in [SECRET, SIGNATURE_HEADER].into_iter().filter(|_| has_check) {
            options.required(key)?;
        }

        let signature = match options.text(SECRET) {
            Some(secret) => Some(Signature {
                secret: secret.to_owned(),
                header: read_header(options, SIGNATURE_HEADER, GITHUB_SIGNATURE)?,
                has_check,
            }),
            None => None,
        };
        Ok(Self { log, key_header: read_header(options, KEY_HEADER, IDEMPOTENCY_KEY)?, keys: read_keys(options)?, signature })
    }
}

fn read_log(options: &Options) -> Result<LogSettings> {
    let bytes_max = options.bytes(LOG_SIZE)?.unwrap_or(512 << 20);
    if bytes_max == 0 {
        return Err(options.invalid(LOG_SIZE, "must be greater than 0"));
    }
    Ok(LogSettings { bytes_max, accepted_loss: options.text(ACCEPT_LOSS).map(str::to_owned) })
}

fn read_keys(options: &Options) -> Result<KeyLimits> {
    let retention = options.duration(KEY_RETENTION)?.unwrap_or(Duration::from_hours(24));
    if retention.is_zero() {
        return Err(options.invalid(KEY_RETENTION, "must be greater than 0"));
    }

    let count = options.integer(KEY_COUNT)?.unwrap_or(100_000);
    if !(1..=KEYS_MAX).contains(&count) {
        return Err(options.invalid(KEY_COUNT, format!("must be between 1 and {KEYS_MAX}")));
    }

    Ok(KeyLimits { retention_us: retention.as_micros().try_into().unwrap_or(i64::MAX), count_max: count as usize })
}

fn read_header(options: &Options, key: &str, default: &'static str) -> Result<HeaderName> {
    let name = options.parsed(key, "the name of an HTTP header", |name| name.parse().ok())?;
    Ok(name.unwrap_or_else(|| HeaderName::from_static(default)))
}
