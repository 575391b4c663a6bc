//! Mutual TLS between workers.

use std::fmt;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::Error;

/// The DNS name that a worker's certificate must have, as a server and as a client.
pub const WORKER_NAME: &str = "tiderace-worker";

/// Supplies the certificates. It is asked for each new connection, so they can be replaced while the node runs.
pub trait TlsProvider: fmt::Debug + Send + Sync {
    /// The current configuration. Must not block.
    fn current(&self) -> TlsConfigs;
}

/// The TLS configuration of both ends of a connection. It is also a [`TlsProvider`] that never changes.
#[derive(Clone)]
pub struct TlsConfigs {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
}

impl TlsConfigs {
    /// Builds the configuration from the contents of `ca.crt`, `tls.crt` and `tls.key`.
    ///
    /// # Errors
    /// If one cannot be parsed, the key doesn't match, or the certificate lacks the name [`WORKER_NAME`].
    pub fn from_pem(ca: &[u8], certificate: &[u8], key: &[u8]) -> Result<Self, Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut roots = RootCertStore::empty();
        for certificate in certificates("ca.crt", ca)? {
            roots.add(certificate).map_err(invalid("ca.crt"))?;
        }
        let roots = Arc::new(roots);
        let chain = certificates("tls.crt", certificate)?;
        if !chain.first().is_some_and(is_worker) {
            return Err(Error::InvalidConfig(format!("tls.crt does not have the DNS name {WORKER_NAME}")));
        }
        // The parser's message could quote the key.
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| Error::InvalidConfig("cannot parse tls.key".to_owned()))?;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(invalid("TLS"))?
            .with_client_cert_verifier(verifier.build().map_err(invalid("ca.crt"))?)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(invalid("tls.crt and tls.key"))?;
        // A resumed session would skip the check of a certificate that has expired since.
        server.send_tls13_tickets = 0;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(invalid("TLS"))?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .map_err(invalid("tls.crt and tls.key"))?;
        Ok(Self { server: Arc::new(server), client: Arc::new(client) })
    }
}

impl fmt::Debug for TlsConfigs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsConfigs")
    }
}

impl TlsProvider for TlsConfigs {
    fn current(&self) -> TlsConfigs {
        self.clone()
    }
}

pub(crate) fn worker_name() -> ServerName<'static> {
    ServerName::try_from(WORKER_NAME).expect("the constant is a valid DNS name")
}

/// Whether a certificate has a worker's name. The CA also signs those of the operator and of clients.
pub(crate) fn is_worker(certificate: &CertificateDer<'_>) -> bool {
    ParsedCertificate::try_from(certificate)
        .is_ok_and(|parsed| rustls::client::verify_server_name(&parsed, &worker_name()).is_ok())
}

fn certificates(file: &'static str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let all: Vec<_> = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(invalid(file))?;
    if all.is_empty() {
        return Err(Error::InvalidConfig(format!("{file} has no certificate")));
    }
    Ok(all)
}

fn invalid<E: fmt::Display>(what: &'static str) -> impl Fn(E) -> Error {
    move |error| Error::InvalidConfig(format!("{what}: {error}"))
}
