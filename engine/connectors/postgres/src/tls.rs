//! TLS, with the meanings that libpq gives to `sslmode`.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tiderace_base::error::{Code, Diagnostic, Result};

pub const MODES: &[&str] = &["disable", "prefer", "require", "verify-ca", "verify-full"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    Disable,
    #[default]
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

impl Mode {
    pub fn named(name: &str) -> Option<Self> {
        let all = [Self::Disable, Self::Prefer, Self::Require, Self::VerifyCa, Self::VerifyFull];
        MODES.iter().position(|mode| *mode == name).map(|at| all[at])
    }
}

/// Each of the three texts is PEM, or the path of a file with PEM. Files are read for each connection, as certificates are renewed.
#[derive(Clone, Default)]
pub struct Tls {
    pub mode: Mode,
    pub roots: Option<String>,
    pub certificate: Option<String>,
    pub key: Option<String>,
}

fn unusable(what: &str, why: impl std::fmt::Display) -> Diagnostic {
    Diagnostic::new(Code::Certificates, format!("cannot use {what}: {why}"))
}

fn pem<T: PemObject>(what: &str, given: &str) -> Result<Vec<T>> {
    let bytes = if given.contains("-----BEGIN") { given.into() } else { std::fs::read(given).map_err(|e| unusable(what, e))? };
    let items = T::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>().ok();
    items.filter(|items| !items.is_empty()).ok_or_else(|| unusable(what, "expected unencrypted PEM data"))
}

impl Tls {
    pub fn client(&self, host: &str) -> Result<ClientConnection> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let trusted = match &self.roots {
            Some(given) => Some(pem::<CertificateDer<'static>>("sslrootcert", given)?),
            None if self.mode == Mode::VerifyFull => Some(rustls_native_certs::load_native_certs().certs),
            None if self.mode == Mode::VerifyCa => {
                return Err(unusable(
                    "sslmode verify-ca",
                    "it requires sslrootcert, or any publicly signed certificate would be accepted",
                ));
            }
            None => None,
        };
        let roots = trusted.map(|trusted| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(trusted);
            roots
        });
        let verifier = Verifier { roots, mode: self.mode, algorithms: provider.signature_verification_algorithms };
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|e| unusable("TLS", e))?.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let config = match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => {
                // The JDBC driver wants its key file in DER.
                let der = |error| std::fs::read(key).ok().and_then(|bytes| PrivateKeyDer::try_from(bytes).ok()).ok_or(error);
                let key = pem::<PrivateKeyDer<'static>>("sslkey", key).map(|mut keys| keys.swap_remove(0)).or_else(der)?;
                builder.with_client_auth_cert(pem("sslcert", certificate)?, key).map_err(|e| unusable("sslkey", e))?
            }
            (None, None) => builder.with_no_client_auth(),
            _ => return Err(unusable("a client certificate", "both sslcert and sslkey are required")),
        };
        let name = ServerName::try_from(host.to_owned()).map_err(|e| unusable("the host name", e))?;
        ClientConnection::new(Arc::new(config), name).map_err(|e| unusable("TLS", e))
    }
}

#[derive(Debug)]
struct Verifier {
    /// `None`: the connection is encrypted, but the peer is not verified.
    roots: Option<RootCertStore>,
    mode: Mode,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(roots) = &self.roots {
            let parsed = ParsedCertificate::try_from(certificate)?;
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, chain, now, self.algorithms.all)?;
            if self.mode == Mode::VerifyFull {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
