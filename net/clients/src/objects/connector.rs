//! The connections of object store clients.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientConfigKey, ClientOptions, Error, Result};
use reqwest::ClientBuilder;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tiderace_tls::Trust;

/// The time for one request with its body, unless `AWS_TIMEOUT` is set.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn options() -> ClientOptions {
    ClientOptions::new().with_timeout(REQUEST_TIMEOUT).with_connect_timeout(CONNECT_TIMEOUT)
}

/// Connects with our TLS setup. It knows only those connection settings that the library varies by itself, for instance metadata.
#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient> {
        let setting = |key| options.get_config_value(&key).unwrap_or_default();
        let connect_s = setting(ClientConfigKey::ConnectTimeout).trim_end_matches('s').parse();
        // Without ALPN it speaks HTTP/1, whose separate connections are faster for large objects.
        let builder = ClientBuilder::new().use_preconfigured_tls(tiderace_tls::client(Trust::SYSTEM)).user_agent("tiderace");
        let builder = builder.timeout(REQUEST_TIMEOUT).connect_timeout(connect_s.map_or(CONNECT_TIMEOUT, Duration::from_secs));
        let builder = builder.https_only(setting(ClientConfigKey::AllowHttp) != "true").dns_resolver(Arc::new(Shuffled));
        let client = builder.no_gzip().no_brotli().no_zstd().no_deflate().build();
        client.map(HttpClient::new).map_err(|error| Error::Generic { store: "HTTP", source: error.into() })
    }
}

/// Spreads connections over a host name's addresses.
struct Shuffled;

impl Resolve for Shuffled {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let mut addresses = Vec::from_iter(tokio::net::lookup_host((name.as_str(), 0)).await?);
            let random = RandomState::new();
            addresses.sort_by_key(|address| random.hash_one(address));
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
