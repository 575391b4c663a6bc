//! Reads certificates and keys. `name` is their file or option, for messages.

use std::fs::File;
use std::io::{self, Read as _};

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

const FILE_BYTES_MAX: u64 = 16 << 20;
pub(crate) const BOM: &[u8] = "\u{feff}".as_bytes();

/// A certificate in DER format.
pub type Certificate = CertificateDer<'static>;

/// The content of an option that is PEM text or a file's path. Never show the value: it may be a malformed key.
pub fn read(value: &str) -> io::Result<Vec<u8>> {
    if value.contains("-----BEGIN") {
        return Ok(value.into());
    }
    let mut bytes = Vec::new();
    File::open(value)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn without_bom(pem: &[u8]) -> &[u8] {
    pem.strip_prefix(BOM).unwrap_or(pem)
}

/// At least one certificate. Other blocks are skipped, as a file may also hold the key.
pub fn certificates(name: &str, pem: &[u8]) -> Result<Vec<Certificate>, String> {
    let all = CertificateDer::pem_slice_iter(without_bom(pem)).collect::<Result<Vec<_>, _>>();
    all.ok().filter(|all| !all.is_empty()).ok_or_else(|| format!("{name} has no valid PEM certificate"))
}

/// Like [`certificates`], and each must be usable as a CA.
pub fn authorities(name: &str, pem: &[u8]) -> Result<Vec<Certificate>, String> {
    let all = certificates(name, pem)?;
    let mut roots = RootCertStore::empty();
    for root in &all {
        roots.add(root.clone()).map_err(|error| format!("{name}: {error}"))?;
    }
    Ok(all)
}

/// A certificate with its issuers, and a private key.
pub struct Identity {
    pub(crate) chain: Vec<Certificate>,
    pub(crate) key: PrivateKeyDer<'static>,
}

impl Identity {
    /// Reads a key in PKCS #1, PKCS #8 or SEC 1 format. Of several, it takes the certificate's.
    pub fn new(chain: Vec<Certificate>, name: &str, pem: &[u8]) -> Result<Self, String> {
        let mut keys = PrivateKeyDer::pem_slice_iter(without_bom(pem)).map_while(Result::ok);
        let first = keys.next().ok_or_else(|| format!("{name} has no unencrypted PEM private key"))?;
        let fitting = keys.find(|key| CertifiedKey::from_der(chain.clone(), key.clone_key(), &crate::provider()).is_ok());
        Ok(Self { chain, key: fitting.unwrap_or(first) })
    }
}
