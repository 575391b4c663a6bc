//! The address and login of a replica set.

use std::fmt;

use mongodb::options::ConnectionString;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tiderace_base::error::Result;
use tiderace_connect::connect::{Options, Secrets};

pub const SCHEMES: &[&str] = &["mongodb", "mongodb+srv"];
const PARAMETERS: &str = "connection.options";
/// The driver parses more, but those have no effect on this source.
const KNOWN_PARAMETERS: &str = "appName, authMechanism, authSource, connectTimeoutMS, directConnection, heartbeatFrequencyMS, \
    localThresholdMS, maxIdleTimeMS, maxPoolSize, maxStalenessSeconds, minPoolSize, readPreference, readPreferenceTags, \
    replicaSet, serverSelectionTimeoutMS, srvServiceName, ssl, tls, tlsAllowInvalidCertificates, tlsAllowInvalidHostnames, \
    tlsCAFile, tlsCertificateKeyFile, tlsInsecure";
/// Connection strings commonly have these. They concern writes, of which a source makes none.
const WRITE_PARAMETERS: &str = "journal, retryWrites, w, wtimeoutMS";
const MECHANISMS: &[&str] = &["SCRAM-SHA-256", "SCRAM-SHA-1", "MONGODB-X509", "PLAIN"];

pub struct Server {
    /// Contains the password.
    pub(super) uri: String,
    shown: String,
}

impl Server {
    pub fn read(options: &Options) -> Result<Self> {
        let scheme = options.choice("scheme", SCHEMES)?.unwrap_or("mongodb");
        let hosts = options.required("hosts")?.replace(char::is_whitespace, "");
        if hosts.contains(['@', '/', '?']) {
            return Err(options
                .invalid("hosts", "must be a list of host:port, not a connection string")
                .hint("put the other parts into 'scheme', 'username', 'password' and 'connection.options'"));
        }

        let uri = format!("{scheme}://{}{hosts}/?{}", login(options)?, parameters(options)?);
        let keys = ["hosts", "username", "password", PARAMETERS];
        if keys.iter().all(|key| options.text(key) != Some(Secrets::UNKNOWN)) {
            for (key, uri) in [("hosts", &format!("{scheme}://{hosts}")), (PARAMETERS, &uri)] {
                ConnectionString::parse(uri).map_err(|error| match options.secret_name(key) {
                    Some(_) => options.invalid(key, "is invalid"),
                    None => options.invalid(key, format!("is invalid: {}", error.kind)),
                })?;
            }
        }

        Ok(Self { uri, shown: options.secret_name("hosts").map_or(hosts, |name| format!("SECRET '{name}'")) })
    }
}

fn login(options: &Options) -> Result<String> {
    let encoded = |key| options.text(key).filter(|text| !text.is_empty()).map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
    match (encoded("username"), encoded("password")) {
        (Some(user), Some(password)) => Ok(format!("{user}:{password}@")),
        (Some(user), None) => Ok(format!("{user}@")),
        (None, Some(_)) => Err(options.invalid("password", "requires 'username'")),
        (None, None) => Ok(String::new()),
    }
}

fn parameters(options: &Options) -> Result<&str> {
    let text = options.text(PARAMETERS).filter(|text| *text != Secrets::UNKNOWN).unwrap_or_default();
    for pair in text.split_terminator('&') {
        let Some((key, value)) = pair.split_once('=') else {
            return Err(options.invalid(PARAMETERS, "must have the form name=value&name=value"));
        };

        if !KNOWN_PARAMETERS.split(", ").chain(WRITE_PARAMETERS.split(", ")).any(|known| known.eq_ignore_ascii_case(key)) {
            let error = options.invalid(PARAMETERS, format!("does not support '{key}'"));
            return Err(error.hint(format!("remove it; the supported options are {KNOWN_PARAMETERS}")));
        }

        if key.eq_ignore_ascii_case("authMechanism") && !MECHANISMS.contains(&value) {
            let error = options.invalid(PARAMETERS, format!("does not support the login mechanism {value}"));
            return Err(error.hint(format!("use one of {}", MECHANISMS.join(", "))));
        }
    }

    Ok(text)
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MongoDB at {}", self.shown)
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
