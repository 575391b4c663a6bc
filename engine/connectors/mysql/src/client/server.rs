//! Where the server is, and how to reach it. TLS files are read for each connection, so renewed certificates need no restart.

use std::fmt;
use std::time::Duration;

use openssl::error::ErrorStack;
use openssl::pkey::PKey;
use openssl::ssl::{Ssl, SslConnector, SslMethod, SslVerifyMode};
use openssl::x509::X509;
use openssl::x509::store::X509StoreBuilder;
use tiderace_base::error::Result;
use tiderace_connect::connect::Options;

use super::{Attempt, Fault};

pub const TLS_MODE: &str = "debezium.database.ssl.mode";
pub const TLS_MODES: &[&str] = &["disabled", "preferred", "required", "verify_ca", "verify_identity"];
pub const USE_TLS: &str = "jdbc.properties.useSSL";
pub const KEY_RETRIEVAL: &str = "jdbc.properties.allowPublicKeyRetrieval";
pub const CA: &str = "ssl.ca";
pub const CERTIFICATE: &str = "ssl.certificate";
pub const PRIVATE_KEY: &str = "ssl.key";

/// In the order of [`TLS_MODES`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsMode {
    Disabled,
    Preferred,
    Required,
    VerifyCa,
    VerifyIdentity,
}

#[derive(Clone, PartialEq)]
pub struct Server {
    pub host: String,
    pub port: u16,
    pub user: String,
    pub password: String,
    pub tls: TlsMode,
    pub retrieves_key: bool,
    pub timeout: Duration,
    /// How long it may be silent beyond `timeout`.
    pub heartbeat: Duration,
    /// Each a path or PEM text.
    pub ca: Option<String>,
    pub identity: Option<(String, String)>,
    /// Whether its settings come from a URL of `jdbc`, whose parameters hints then name.
    pub has_url: bool,
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MySQL at {}:{}", self.host, self.port)
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Server {
    pub fn read(options: &Options) -> Result<Self> {
        let [ca, certificate, key] = [CA, CERTIFICATE, PRIVATE_KEY].map(|key| options.text(key).map(str::to_owned));
        let tls = match (options.choice(TLS_MODE, TLS_MODES)?, options.bool(USE_TLS)?) {
            (Some(mode), Some(is_used)) if is_used == (mode == "disabled") => {
                return Err(options.invalid(USE_TLS, format!("contradicts '{TLS_MODE}'")));
            }
            (Some("disabled"), _) | (None, Some(false)) => TlsMode::Disabled,
            (Some("required"), _) => TlsMode::Required,
            (Some("verify_ca"), _) => TlsMode::VerifyCa,
            (Some("verify_identity"), _) => TlsMode::VerifyIdentity,
            (None, _) if ca.is_some() => TlsMode::VerifyIdentity,
            _ => TlsMode::Preferred,
        };

        if ca.is_some() && tls < TlsMode::VerifyCa {
            return Err(options.invalid(CA, format!("requires '{TLS_MODE}' = 'verify_ca' or 'verify_identity'")));
        }

        if certificate.is_some() != key.is_some() || key.is_some() && tls == TlsMode::Disabled {
            let given = if key.is_some() { PRIVATE_KEY } else { CERTIFICATE };
            return Err(options.invalid(given, format!("requires TLS, '{CERTIFICATE}' and '{PRIVATE_KEY}'")));
        }

        let time = |key, seconds| match options.duration(key)?.unwrap_or(Duration::from_secs(seconds)) {
            time if (Duration::from_millis(100)..=Duration::from_secs(3600)).contains(&time) => Ok(time),
            _ => Err(options.invalid(key, "must be between 100 ms and 1 h")),
        };

        Ok(Self {
            host: options.required("hostname")?.to_owned(),
            port: options.parsed("port", "a port number", |text| text.parse().ok())?.unwrap_or(3306),
            user: options.required("username")?.to_owned(),
            password: options.text("password").unwrap_or_default().to_owned(),
            tls,
            retrieves_key: options.bool(KEY_RETRIEVAL)?.unwrap_or(false),
            timeout: time("connect.timeout", 30)?,
            heartbeat: time("heartbeat.interval", 5)?,
            ca,
            identity: certificate.zip(key),
            has_url: false,
        })
    }

    pub fn has_address_of(&self, other: &Self) -> bool {
        self.host.eq_ignore_ascii_case(&other.host) && self.port == other.port
    }

    pub(super) fn tls_session(&self) -> Attempt<Ssl> {
        let pem = |key: &str, value: &String| {
            tiderace_tls::read(value).map_err(|error| Fault::Refused(format!("cannot read the file of '{key}': {error}")))
        };
        let ca = self.ca.as_ref().map(|ca| pem(CA, ca)).transpose()?;
        let identity = match &self.identity {
            Some((chain, key)) => Some((pem(CERTIFICATE, chain)?, pem(PRIVATE_KEY, key)?)),
            None => None,
        };

        let session = || -> Result<Ssl, ErrorStack> {
            let mut builder = SslConnector::builder(SslMethod::tls_client())?;
            if self.tls < TlsMode::VerifyCa {
                builder.set_verify(SslVerifyMode::NONE);
            } else {
                let roots = match &ca {
                    Some(pem) => X509::stack_from_pem(pem)?,
                    None => tiderace_tls::system_roots().iter().filter_map(|root| X509::from_der(root).ok()).collect(),
                };
                let mut store = X509StoreBuilder::new()?;
                for root in roots {
                    store.add_cert(root)?;
                }
                builder.set_cert_store(store.build());
            }

            if let Some((chain, key)) = &identity {
                builder.set_certificate(X509::from_pem(chain)?.as_ref())?;
                for issuer in X509::stack_from_pem(chain)?.into_iter().skip(1) {
                    builder.add_extra_chain_cert(issuer)?;
                }
                builder.set_private_key(PKey::private_key_from_pem_passphrase(key, b"")?.as_ref())?;
            }

            builder.build().configure()?.verify_hostname(self.tls == TlsMode::VerifyIdentity).into_ssl(&self.host)
        };
        session().map_err(|error| Fault::Refused(format!("cannot load the TLS files: {error}")))
    }
}
