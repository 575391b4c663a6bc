//! Opens connections with the settings that librdkafka gets. Everything here blocks.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, str};

use kafka_protocol::messages::ApiVersionsRequest;
use kafka_protocol::protocol::StrBytes;
use rdkafka::ClientConfig;
use socket2::{Domain, Socket, Type};

use super::connection::{Connection, Stream};
use super::tls::Tls;
use super::versions::Versions;
use super::{Failure, sasl};
use crate::client::REQUEST;
use crate::login::Login;

const DEFAULT_PORT: u16 = 9092;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub host: String,
    pub port: u16,
}

impl Address {
    /// Parses `[protocol://]host[:port]`.
    fn parse(text: &str) -> Self {
        let text = text.rsplit("://").next().unwrap_or(text).trim_end_matches('/');
        let with_port = text.rsplit_once(':').filter(|(host, _)| !host.contains(':') || host.ends_with(']'));
        let (host, port) = with_port.and_then(|(host, port)| Some((host, port.parse().ok()?))).unwrap_or((text, DEFAULT_PORT));
        let host = host.trim_matches(['[', ']']);
        Self { host: if host.is_empty() { "localhost" } else { host }.to_owned(), port }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

pub struct Dialer {
    config: ClientConfig,
    login: Arc<Login>,
    tls: Option<Tls>,
    has_sasl: bool,
}

impl Dialer {
    pub fn new(config: ClientConfig, login: &Arc<Login>) -> Result<Self, Failure> {
        let protocol = config.get("security.protocol").unwrap_or_default().to_ascii_uppercase();
        let tls = protocol.ends_with("SSL").then(|| Tls::new(&config)).transpose()?;
        Ok(Self { config, login: login.clone(), tls, has_sasl: protocol.starts_with("SASL") })
    }

    /// A numeric setting, which librdkafka has validated.
    pub fn number<T: str::FromStr>(&self, name: &str) -> Option<T> {
        self.config.get(name)?.trim().parse().ok()
    }

    pub fn lookup_timeout(&self) -> Duration {
        self.login.lookup_timeout()
    }

    pub fn bootstrap_servers(&self) -> impl Iterator<Item = Address> {
        self.login.servers().split([',', ' ']).filter(|text| !text.is_empty()).map(Address::parse)
    }

    pub fn connect(&self, address: &Address) -> Result<Connection, Failure> {
        let socket = self.open_any(address)?;
        let stream = match &self.tls {
            // Certificates are renewed. While their files are incomplete, the first ones serve.
            Some(first) => Stream::Tls(Tls::new(&self.config).as_ref().unwrap_or(first).connect(&address.host, socket)?),
            None => Stream::Plain(socket),
        };

        let client_id = StrBytes::from_string(self.config.get("client.id").unwrap_or_default().to_owned());
        let mut connection = Connection::new(stream, client_id)?;
        let offered = connection.call(&ApiVersionsRequest::default(), 0, REQUEST)?.api_keys;
        connection.versions = Versions::agree(&offered)?;

        if self.has_sasl {
            sasl::authenticate(&mut connection, &offered, &self.config, &self.login)?;
        }

        Ok(connection)
    }

    fn open_any(&self, address: &Address) -> io::Result<TcpStream> {
        let mut opened = Err(io::Error::new(ErrorKind::NotFound, "the host has no address"));
        for resolved in (address.host.as_str(), address.port).to_socket_addrs()? {
            opened = opened.or_else(|_| self.open(resolved));
        }
        opened
    }

    fn open(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let timeout = self.number("socket.connection.setup.timeout.ms").map_or(REQUEST, Duration::from_millis);
        let size = |name| self.number(name).filter(|bytes| *bytes > 0);
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        size("socket.receive.buffer.bytes").map_or(Ok(()), |bytes| socket.set_recv_buffer_size(bytes))?;
        size("socket.send.buffer.bytes").map_or(Ok(()), |bytes| socket.set_send_buffer_size(bytes))?;
        socket.set_keepalive(true)?;
        socket.set_tcp_nodelay(true)?;
        socket.connect_timeout(&address.into(), timeout)?;

        // For the TLS handshake.
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        Ok(socket.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed_in_each_spelling() {
        for (text, host, port) in [
            ("broker:1", "broker", 1),
            ("broker", "broker", 9092),
            ("SASL_SSL://broker.example:9093", "broker.example", 9093),
            ("[::1]:2", "::1", 2),
            ("::1", "::1", 9092),
            (":3", "localhost", 3),
        ] {
            assert_eq!(Address::parse(text), Address { host: host.to_owned(), port }, "{text}");
        }
    }
}
