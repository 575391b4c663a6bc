//! TLS from librdkafka's `ssl.*` settings, with the same library.

use std::error::Error;
use std::net::TcpStream;
use std::path::Path;

use openssl::pkcs12::Pkcs12;
use openssl::pkey::PKey;
use openssl::ssl::{HandshakeError, SslConnector, SslConnectorBuilder, SslMethod, SslStream};
use openssl::x509::X509;
use openssl::x509::store::X509StoreBuilder;
use rdkafka::ClientConfig;

use super::Failure;

type Setup<T> = Result<T, Box<dyn Error>>;

pub struct Tls {
    connector: SslConnector,
    verifies_host: bool,
}

impl Tls {
    pub fn new(config: &ClientConfig) -> Result<Self, Failure> {
        let connector = connector(config).map_err(|error| Failure::Login(format!("cannot set up TLS: {error}")))?;
        let algorithm = config.get("ssl.endpoint.identification.algorithm");
        Ok(Self { connector, verifies_host: !algorithm.is_some_and(|algorithm| algorithm.eq_ignore_ascii_case("none")) })
    }

    pub fn connect(&self, host: &str, socket: TcpStream) -> Result<SslStream<TcpStream>, Failure> {
        let failed = |error: &dyn Error| format!("the TLS handshake failed: {error}");
        let session = self.connector.configure().map_err(|error| Failure::Login(failed(&error)))?;
        session.verify_hostname(self.verifies_host).connect(host, socket).map_err(|error| match &error {
            HandshakeError::Failure(stream) if stream.error().ssl_error().is_some() => Failure::Login(failed(&error)),
            _ => Failure::Network(failed(&error)),
        })
    }
}

fn connector(config: &ClientConfig) -> Setup<SslConnector> {
    let mut builder = SslConnector::builder(SslMethod::tls_client())?;
    builder.set_read_ahead(true);
    trust(&mut builder, config)?;
    identify(&mut builder, config)?;
    Ok(builder.build())
}

/// The user's authorities replace the system's.
fn trust(builder: &mut SslConnectorBuilder, config: &ClientConfig) -> Setup<()> {
    let path = config.get("ssl.ca.location").map(Path::new);
    let text = config.get("ssl.ca.pem");
    if path.is_none() && text.is_none() {
        return Ok(());
    }

    let mut store = X509StoreBuilder::new()?;
    for certificate in text.map_or(Ok(Vec::new()), |text| X509::stack_from_pem(text.as_bytes()))? {
        store.add_cert(certificate)?;
    }
    builder.set_cert_store(store.build());

    match path {
        Some(path) if path.is_dir() => builder.load_verify_locations(None, Some(path))?,
        Some(path) => builder.set_ca_file(path)?,
        None => {}
    }

    Ok(())
}

/// Sets the client's certificate and key, if it has any.
fn identify(builder: &mut SslConnectorBuilder, config: &ClientConfig) -> Setup<()> {
    let pem = |name: &str| match config.get(&format!("ssl.{name}.pem")) {
        Some(text) => Ok(Some(text.as_bytes().to_vec())),
        None => config.get(&format!("ssl.{name}.location")).map(std::fs::read).transpose(),
    };

    let password = |name| config.get(name).unwrap_or_default();
    let (chain, key) = match config.get("ssl.keystore.location") {
        Some(path) => {
            let store = Pkcs12::from_der(&std::fs::read(path)?)?.parse2(password("ssl.keystore.password"))?;
            (store.cert.into_iter().chain(store.ca.into_iter().flatten()).collect(), store.pkey)
        }
        None => {
            let key = |text: Vec<u8>| PKey::private_key_from_pem_passphrase(&text, password("ssl.key.password").as_bytes());
            let chain = pem("certificate")?.map_or(Ok(Vec::new()), |text| X509::stack_from_pem(&text))?;
            (chain, pem("key")?.map(key).transpose()?)
        }
    };

    let mut chain = chain.into_iter();
    chain.next().map_or(Ok(()), |own| builder.set_certificate(&own))?;
    for issuer in chain {
        builder.add_extra_chain_cert(issuer)?;
    }

    Ok(key.map_or(Ok(()), |key| builder.set_private_key(&key))?)
}
