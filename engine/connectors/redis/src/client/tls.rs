//! TLS settings. Files are read for each connection, so renewed certificates need no restart.

use std::fs::File;
use std::io::Read;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use tiderace_base::error::Result;
use tiderace_connect::connect::Options;

use super::{Attempt, Fault};
use crate::options::{CA, CERTIFICATE, PRIVATE_KEY};

const PEM_BYTES_MAX: u64 = 4 << 20;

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
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match &self.ca {
            Some(ca) => certificates(CA, ca)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().map_err(Fault::tls)?.with_root_certificates(roots);
        let config = match &self.identity {
            Some((chain, key)) => {
                let key = PrivateKeyDer::from_pem_slice(&pem(PRIVATE_KEY, key)?)
                    .map_err(|_| Fault::tls(format!("'{PRIVATE_KEY}' has no unencrypted PEM private key")))?;
                builder.with_client_auth_cert(certificates(CERTIFICATE, chain)?, key).map_err(Fault::tls)?
            }
            None => builder.with_no_client_auth(),
        };
        ClientConnection::new(Arc::new(config), ServerName::try_from(host.to_owned()).map_err(Fault::tls)?).map_err(Fault::tls)
    }
}

fn pem(option: &str, value: &str) -> Attempt<Vec<u8>> {
    if value.contains("-----BEGIN") {
        return Ok(value.into());
    }
    let mut bytes = Vec::new();
    // The value isn't shown: it may be a malformed key rather than a path.
    let read = File::open(value).and_then(|file| file.take(PEM_BYTES_MAX).read_to_end(&mut bytes));
    read.map(|_| bytes).map_err(|error| Fault::tls(format!("cannot read the file of '{option}': {error}")))
}

fn certificates(option: &str, value: &str) -> Attempt<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_slice_iter(&pem(option, value)?).collect::<Result<Vec<_>, _>>();
    all.ok().filter(|all| !all.is_empty()).ok_or_else(|| Fault::tls(format!("'{option}' has no valid PEM certificate")))
}
