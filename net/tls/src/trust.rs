//! Which certificates a client accepts.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::pem::{BOM, Certificate, certificates, read};

/// What a server's certificate is checked against.
#[derive(Debug)]
#[non_exhaustive]
pub enum Trust {
    /// The system's CAs, and these. The system's are read at the first handshake, so plain HTTP doesn't pay for them.
    SystemAnd(Vec<Certificate>),
    /// Only these CAs.
    Authorities(Vec<Certificate>),
    /// Exactly this certificate, whose issuer and names may be anything.
    Pinned(Certificate),
}

impl Trust {
    /// Only the system's CAs.
    pub const SYSTEM: Self = Self::SystemAnd(Vec::new());

    pub(crate) fn verifier(self) -> Arc<dyn ServerCertVerifier> {
        let algorithms = crate::provider().signature_verification_algorithms;
        Arc::new(Verifier { trust: self, roots: OnceLock::new(), algorithms })
    }
}

/// Reads the system's CAs, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
pub fn system_roots() -> Vec<Certificate> {
    // The library misses the first certificate of a file with a byte order mark.
    let marked = std::env::var("SSL_CERT_FILE").ok().and_then(|path| read(&path).ok()).filter(|pem| pem.starts_with(BOM));
    let marked = marked.and_then(|pem| certificates("SSL_CERT_FILE", &pem).ok()).unwrap_or_default();
    [marked, rustls_native_certs::load_native_certs().certs].concat()
}

/// Whether a certificate in DER format is valid for a name. Doesn't check its issuer.
pub fn has_name(certificate: &[u8], name: &str) -> bool {
    let der = CertificateDer::from(certificate);
    let (Ok(parsed), Ok(name)) = (ParsedCertificate::try_from(&der), ServerName::try_from(name)) else { return false };
    verify_server_name(&parsed, &name).is_ok()
}

#[derive(Debug)]
struct Verifier {
    trust: Trust,
    roots: OnceLock<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

pub(crate) fn root_store(certificates: Vec<Certificate>) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    roots
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let roots = match &self.trust {
            Trust::SystemAnd(given) => self.roots.get_or_init(|| root_store([given.clone(), system_roots()].concat())),
            Trust::Authorities(given) => self.roots.get_or_init(|| root_store(given.clone())),
            Trust::Pinned(pinned) if presented == pinned => return Ok(ServerCertVerified::assertion()),
            Trust::Pinned(_) => return Err(CertificateError::UnknownIssuer.into()),
        };

        let parsed = ParsedCertificate::try_from(presented)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, self.algorithms.all)?;
        verify_server_name(&parsed, name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
