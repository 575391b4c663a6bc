//! Throwaway certificates for workers on one machine. They never reach the disk, and keep other users off the ports.

use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use serde::{Deserialize, Serialize};
use tiderace_cluster::{TlsConfigs, WORKER_NAME};

/// A CA, and a worker certificate with its key.
#[derive(Clone, Serialize, Deserialize)]
pub struct Pem {
    ca: String,
    certificate: String,
    key: String,
}

impl Pem {
    pub fn generate() -> Result<Self, rcgen::Error> {
        let ca_key = KeyPair::generate()?;
        let key = KeyPair::generate()?;
        let mut ca = CertificateParams::new(Vec::new())?;
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.distinguished_name.push(DnType::CommonName, "tiderace run");

        let mut worker = CertificateParams::new(vec![WORKER_NAME.to_owned()])?;
        worker.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];

        let ca_pem = ca.self_signed(&ca_key)?.pem();
        let certificate = worker.signed_by(&key, &Issuer::new(ca, ca_key))?.pem();
        Ok(Self { ca: ca_pem, certificate, key: key.serialize_pem() })
    }

    pub fn configs(&self) -> Result<TlsConfigs, tiderace_cluster::Error> {
        TlsConfigs::from_pem(self.ca.as_bytes(), self.certificate.as_bytes(), self.key.as_bytes())
    }
}
