//! The TLS configurations of all clients and servers that use rustls; see `docs/design/connectors.md`.
//!
//! Errors are reasons, to which callers add their own code. They never quote a certificate or a key. The arguments `ca`,
//! `certificate` and `key` are the contents of a Secret's `ca.crt`, `tls.crt` and `tls.key`.
#![doc(hidden)]

mod pem;
mod trust;

use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::crypto::CryptoProvider;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, ConfigBuilder, DEFAULT_VERSIONS, ServerConfig, SupportedProtocolVersion};

pub use pem::{Certificate, Identity, authorities, certificates, read};
pub use trust::{Trust, has_name, system_roots};

type Versions<'a> = &'a [&'static SupportedProtocolVersion];

/// The cryptography of all our uses of rustls.
#[expect(
    deprecated,
    reason = "it lacks post-quantum key exchange, but our other libraries link ring too, and aws-lc is a large C build"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// A client without a certificate of its own.
pub fn client(trust: Trust) -> ClientConfig {
    client_builder(DEFAULT_VERSIONS, trust).with_no_client_auth()
}

/// A client that presents `identity`, if it has one. Fails if the key doesn't fit the certificate.
pub fn client_as(identity: Option<Identity>, trust: Trust) -> Result<ClientConfig, String> {
    let Some(Identity { chain, key }) = identity else { return Ok(client(trust)) };
    client_builder(DEFAULT_VERSIONS, trust).with_client_auth_cert(chain, key).map_err(|error| error.to_string())
}

/// A client of a worker's admin API.
pub fn mutual_client(ca: &[u8], certificate: &[u8], key: &[u8]) -> Result<ClientConfig, String> {
    secret_client(DEFAULT_VERSIONS, ca, certificate, key)
}

/// A server that offers only HTTP/1, which the listeners' limits assume. With `ca`, clients need a certificate from it.
pub fn https_server(ca: Option<&[u8]>, certificate: &[u8], key: &[u8]) -> Result<Arc<ServerConfig>, String> {
    let mut server = secret_server(DEFAULT_VERSIONS, ca, certificate, key)?;
    server.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(server))
}

/// Both ends of a connection between workers.
pub fn peers(ca: &[u8], certificate: &[u8], key: &[u8]) -> Result<(ServerConfig, ClientConfig), String> {
    let versions = [&rustls::version::TLS13];
    let mut server = secret_server(&versions, Some(ca), certificate, key)?;
    // A resumed session would skip the check of a certificate that has expired since.
    server.send_tls13_tickets = 0;
    Ok((server, secret_client(&versions, ca, certificate, key)?))
}

fn client_builder(versions: Versions<'_>, trust: Trust) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let builder = ClientConfig::builder_with_provider(provider().into()).with_protocol_versions(versions);
    builder.expect("ring supports TLS 1.2 and 1.3").dangerous().with_custom_certificate_verifier(trust.verifier())
}

fn secret_client(versions: Versions<'_>, ca: &[u8], certificate: &[u8], key: &[u8]) -> Result<ClientConfig, String> {
    let builder = client_builder(versions, Trust::Authorities(authorities("ca.crt", ca)?));
    let Identity { chain, key } = Identity::new(certificates("tls.crt", certificate)?, "tls.key", key)?;
    builder.with_client_auth_cert(chain, key).map_err(|error| format!("tls.crt and tls.key: {error}"))
}

fn secret_server(versions: Versions<'_>, ca: Option<&[u8]>, certificate: &[u8], key: &[u8]) -> Result<ServerConfig, String> {
    let mut clients = WebPkiClientVerifier::no_client_auth();
    if let Some(ca) = ca {
        let roots = trust::root_store(authorities("ca.crt", ca)?);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider().into());
        clients = verifier.build().map_err(|error| format!("ca.crt: {error}"))?;
    }

    let Identity { chain, key } = Identity::new(certificates("tls.crt", certificate)?, "tls.key", key)?;
    ServerConfig::builder_with_provider(provider().into())
        .with_protocol_versions(versions)
        .and_then(|builder| builder.with_client_cert_verifier(clients).with_single_cert(chain, key))
        .map_err(|error| format!("tls.crt and tls.key: {error}"))
}
