//! The certificates of a job's nodes and of its operator.

use std::fs;
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tiderace_crds::admin::PEER_NAME;

/// A CA's certificate, and one that it has signed with its key; all as PEM.
#[derive(Clone)]
pub struct Identity {
    pub ca: String,
    pub certificate: String,
    pub key: String,
}

pub struct Certificates {
    pub node: Identity,
    pub operator: Identity,
}

impl Certificates {
    pub fn generate() -> Self {
        let ca_key = KeyPair::generate().unwrap();
        let mut authority = CertificateParams::new(Vec::new()).unwrap();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.distinguished_name.push(DnType::CommonName, "simulated CA");

        let ca = authority.self_signed(&ca_key).unwrap().pem();
        let issuer = Issuer::new(authority, ca_key);
        let issue = |name: &str| {
            let key = KeyPair::generate().unwrap();
            let certificate = CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
            Identity { ca: ca.clone(), certificate: certificate.pem(), key: key.serialize_pem() }
        };
        Self { node: issue(PEER_NAME), operator: issue("tiderace-operator") }
    }
}

impl Identity {
    pub fn write_to(&self, folder: &Path) {
        fs::create_dir_all(folder).unwrap();
        for (name, text) in [("ca.crt", &self.ca), ("tls.crt", &self.certificate), ("tls.key", &self.key)] {
            fs::write(folder.join(name), text).unwrap();
        }
    }
}
