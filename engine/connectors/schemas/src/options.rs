//! The options that the formats share, each prefixed with its format's name.

use tiderace_base::error::{Diagnostic, Result};
use tiderace_connect::connect::Options;

pub const STRATEGIES: &[&str] = &["topic", "record", "topic-record"];
pub const BEARER_SOURCES: &[&str] = &["STATIC_TOKEN", "OAUTHBEARER"];

/// The options of a format with a registry, and then its own.
macro_rules! with_registry {
    ($format:literal $(, $own:expr)* $(,)?) => {{
        use tiderace_connect::connect::OptionSpec;
        use tiderace_connect::connect::OptionType::{Bool, Choice, Text};
        use $crate::options::{BEARER_SOURCES, STRATEGIES};
        &[
            OptionSpec::new(concat!($format, ".url"), Text).doc("The URL of the schema registry. Several URLs, separated by commas, are tried in order."),
            OptionSpec::new(concat!($format, ".subject"), Text).doc("The subject; by default derived by `subject-name-strategy`. For a source, `:.CONTEXT:NAME` selects the context of schema ids."),
            OptionSpec::new(concat!($format, ".subject-name-strategy"), Choice(STRATEGIES)).default("topic").doc("How a sink names its subject: `<topic>-value` or `-key`, `<record>`, or `<topic>-<record>`."),
            OptionSpec::new(concat!($format, ".auto.register.schemas"), Bool).default("true").doc("Whether a sink may register a new schema."),
            OptionSpec::new(concat!($format, ".basic-auth.credentials-source"), Choice(&["USER_INFO", "URL"])).default("USER_INFO").doc("Where the user name and password come from."),
            OptionSpec::new(concat!($format, ".basic-auth.user-info"), Text).doc("Credentials for basic authentication, as `user:password`."),
            OptionSpec::new(concat!($format, ".bearer-auth.credentials-source"), Choice(BEARER_SOURCES)).default("STATIC_TOKEN").doc("Where the token comes from."),
            OptionSpec::new(concat!($format, ".bearer-auth.token"), Text).doc("The bearer token."),
            OptionSpec::new(concat!($format, ".bearer-auth.issuer.endpoint.url"), Text).doc("For `OAUTHBEARER`: the HTTPS URL of the token endpoint."),
            OptionSpec::new(concat!($format, ".bearer-auth.client.id"), Text).doc("For `OAUTHBEARER`: the client id."),
            OptionSpec::new(concat!($format, ".bearer-auth.client.secret"), Text).doc("For `OAUTHBEARER`: the client secret."),
            OptionSpec::new(concat!($format, ".bearer-auth.scope"), Text).doc("For `OAUTHBEARER`: the scope to request."),
            OptionSpec::new(concat!($format, ".bearer-auth.logical.cluster"), Text).doc("The registry's cluster id in Confluent Cloud, such as `lsrc-abc123`."),
            OptionSpec::new(concat!($format, ".bearer-auth.identity.pool.id"), Text).doc("The identity pool in Confluent Cloud."),
            OptionSpec::new(concat!($format, ".ssl.truststore.location"), Text).doc("Trusted certificates, as PEM text or the path of a PEM file. Defaults to the system's."),
            OptionSpec::new(concat!($format, ".ssl.keystore.location"), Text).doc("The client certificate and key, as PEM text or the path of a PEM file."),
            OptionSpec::new(concat!($format, ".ssl.*.password"), Text).doc("Not supported: stores must be unencrypted PEM."),
            OptionSpec::new(concat!($format, ".schema-registry.*"), Text).doc("Older names for `url`, `subject` and `schema`."),
            $($own,)*
        ]
    }};
}

/// The registry options that don't affect results.
macro_rules! of_running {
    ($format:literal $(, $own:expr)*) => {
        &[
            concat!($format, ".url"),
            concat!($format, ".schema-registry.url"),
            concat!($format, ".auto.register.schemas"),
            concat!($format, ".basic-auth.*"),
            concat!($format, ".bearer-auth.*"),
            concat!($format, ".ssl.*"),
            $($own,)*
        ]
    };
}

/// A table's options, without the name of the format.
#[derive(Clone, Copy)]
pub struct FormatOptions<'a> {
    pub all: &'a Options,
    pub format: &'static str,
}

impl<'a> FormatOptions<'a> {
    /// The full key, as the user writes it.
    pub fn key(self, name: &str) -> String {
        let older = format!("{}.schema-registry.{name}", self.format);
        if self.all.iter().any(|(key, _)| key == older) { older } else { format!("{}.{name}", self.format) }
    }

    pub fn text(self, name: &str) -> Option<&'a str> {
        self.all.text(&self.key(name))
    }

    pub fn bool(self, name: &str) -> Result<Option<bool>> {
        self.all.bool(&self.key(name))
    }

    pub fn choice(self, name: &str, choices: &[&'static str]) -> Result<Option<&'static str>> {
        self.all.choice(&self.key(name), choices)
    }

    pub fn invalid(self, name: &str, why: impl std::fmt::Display) -> Diagnostic {
        self.all.invalid(&self.key(name), why)
    }

    /// Skips options meant for the other side of a table that is both read and written.
    pub fn pass_over(self, names: &[&str]) {
        for name in names {
            self.all.pass_over(&self.key(name));
        }
    }

    pub fn record_bytes_max(self) -> Result<usize> {
        match self.all.bytes("max-record-size")?.unwrap_or(1 << 20) {
            bytes @ 16..=0x1000_0000 => Ok(bytes as usize),
            _ => Err(self.all.invalid("max-record-size", "must be between 16 B and 256 MiB")),
        }
    }
}
