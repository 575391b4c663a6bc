//! Which certificate a job's worker must present.

use std::sync::Arc;

use anyhow::Context as _;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::Api;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio_rustls::TlsConnector;

use crate::plugin::{Session, explain_error};

/// Trusts the job's CA or, with `spec.serving.tls`, exactly that certificate, whose issuer and names may be anything.
pub(super) async fn connector(session: &Session, name: &str) -> anyhow::Result<(TlsConnector, ServerName<'static>)> {
    let job = session.job(name).await?;
    let not_ready = || format!("the job {name} is not serving yet: see `kubectl tiderace status {name}`");
    let status = job.status.and_then(|status| status.serving).with_context(not_ready)?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;
    let builder = if let Some(tls) = job.spec.serving.and_then(|serving| serving.tls) {
        let pem = read_secret(session, &tls.secret_name, "tls.crt").await?;
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).context("cannot parse tls.crt of spec.serving.tls")?;
        let pinned = Pinned { certificate, algorithms: provider.signature_verification_algorithms };
        builder.dangerous().with_custom_certificate_verifier(Arc::new(pinned))
    } else {
        builder.with_root_certificates(read_roots(session, &status.ca_config_map.with_context(not_ready)?).await?)
    };
    Ok((Arc::new(builder.with_no_client_auth()).into(), status.host.try_into()?))
}

pub(super) async fn read_secret(session: &Session, name: &str, key: &str) -> anyhow::Result<String> {
    let what = format!("the Secret {}/{name}", session.namespace);
    let secret = Api::<Secret>::namespaced(session.client.clone(), &session.namespace).get(name).await;
    let value = secret.map_err(|error| explain_error(error, &what))?.data.unwrap_or_default().remove(key);
    value.and_then(|value| String::from_utf8(value.0).ok()).with_context(|| format!("{what} has no text under the key {key}"))
}

async fn read_roots(session: &Session, name: &str) -> anyhow::Result<RootCertStore> {
    let what = format!("the ConfigMap {}/{name}", session.namespace);
    let map = Api::<ConfigMap>::namespaced(session.client.clone(), &session.namespace).get(name).await;
    let pem = map.map_err(|error| explain_error(error, &what))?.data.unwrap_or_default().remove("ca.crt").unwrap_or_default();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok));
    anyhow::ensure!(!roots.is_empty(), "{what} has no certificate under the key ca.crt");
    Ok(roots)
}

#[derive(Debug)]
struct Pinned {
    certificate: CertificateDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (*presented == self.certificate).then(ServerCertVerified::assertion).ok_or(CertificateError::UnknownIssuer.into())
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
