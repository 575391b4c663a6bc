//! TLS settings. Files are read for each connection, so renewed certificates need no restart.

use std::sync::Arc;

use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use tiderace_base::error::Result;
use tiderace_connect::connect::Options;
use tiderace_tls::{Certificate, Identity, Trust};

use super::{Attempt, Fault};
use crate::options::{CA, CERTIFICATE, PRIVATE_KEY};

/// Each value is a path or PEM text.
#[derive(Clone)]
pub(super) struct Tls {
    ca: Option<String>,
    /// The client's certificate and private key.
    identity: Option<(String, String)>,
}

impl Tls {
    pub(super) fn read(options: &Options, is_enabled: bool) -> Result<Option<Self>> {
        let keys = [CA, CERTIFICATE, PRIVATE_KEY];
        if let Some(key) = keys.iter().find(|key| !is_enabled && options.text(key).is_some()) {
            return Err(options.invalid(key, "requires a URL that begins with rediss://"));
        }

        match keys.map(|key| options.text(key).map(str::to_owned)) {
            [_, Some(_), None] => Err(options.invalid(CERTIFICATE, format!("requires '{PRIVATE_KEY}'"))),
            [_, None, Some(_)] => Err(options.invalid(PRIVATE_KEY, format!("requires '{CERTIFICATE}'"))),
            [ca, certificate, key] => Ok(is_enabled.then(|| Self { ca, identity: certificate.zip(key) })),
        }
    }

    pub(super) fn session(&self, host: &str) -> Attempt<ClientConnection> {
        let roots = self.ca.as_ref().map(|ca| certificates(CA, ca)).transpose().map_err(Fault::tls)?;
        let identity = self.identity.as_ref().map(|(chain, key)| {
            Identity::new(certificates(CERTIFICATE, chain)?, &format!("'{PRIVATE_KEY}'"), &pem(PRIVATE_KEY, key)?)
        });
        let trust = roots.map_or(Trust::SYSTEM, Trust::Authorities);
        let config = identity.transpose().and_then(|identity| tiderace_tls::client_as(identity, trust)).map_err(Fault::tls)?;
        ClientConnection::new(Arc::new(config), ServerName::try_from(host.to_owned()).map_err(Fault::tls)?).map_err(Fault::tls)
    }
}

fn pem(option: &str, value: &str) -> Result<Vec<u8>, String> {
    tiderace_tls::read(value).map_err(|error| format!("cannot read the file of '{option}': {error}"))
}

fn certificates(option: &str, value: &str) -> Result<Vec<Certificate>, String> {
    tiderace_tls::certificates(&format!("'{option}'"), &pem(option, value)?)
}
