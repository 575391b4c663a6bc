//! A blocking PostgreSQL client for simple queries, which costs far less than starting psql.

use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::frontend;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::PATIENCE;

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// One connection. The server's errors are returned as `SQLSTATE message`.
pub struct Client(BufReader<Box<dyn Stream>>);

fn closed(error: io::Error) -> String {
    format!("connection closed: {error}")
}

impl Client {
    /// With `tls`, the server's certificate must be valid for `localhost`.
    pub fn connect(address: &str, login: (&str, &str), database: &str, tls: Option<Arc<ClientConfig>>) -> Result<Self, String> {
        let mut socket = TcpStream::connect(address).map_err(closed)?;
        socket.set_read_timeout(Some(PATIENCE)).and_then(|()| socket.set_nodelay(true)).map_err(closed)?;

        let stream: Box<dyn Stream> = match tls {
            Some(config) => {
                let mut request = BytesMut::new();
                frontend::ssl_request(&mut request);
                socket.write_all(&request).and_then(|()| socket.read_exact(&mut [0])).map_err(closed)?;
                Box::new(StreamOwned::new(ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap(), socket))
            }
            None => Box::new(socket),
        };

        let mut client = Self(BufReader::new(stream));
        client.log_in(login, database)?;
        Ok(client)
    }

    fn log_in(&mut self, (role, password): (&str, &str), database: &str) -> Result<(), String> {
        let mut scram = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
        self.send(|out| frontend::startup_message([("user", role), ("database", database)], out))?;
        self.challenge()?;
        self.send(|out| frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), out))?;
        scram.update(&self.challenge()?).unwrap();
        self.send(|out| frontend::sasl_response(scram.message(), out))?;
        scram.finish(&self.challenge()?).unwrap();
        self.results().map(drop)
    }

    fn challenge(&mut self) -> Result<Bytes, String> {
        let (tag, body) = self.receive()?;
        if tag == b'R' { Ok(body.slice(4..)) } else { Err(error_text(&body)) }
    }

    /// The rows of all statements in `sql`, such as `a|1|NULL`.
    pub fn query(&mut self, sql: &str) -> Result<Vec<String>, String> {
        self.send(|out| frontend::query(sql, out))?;
        self.results()
    }

    /// Runs a prepared statement without parameters.
    pub fn execute(&mut self, name: &str) -> Result<Vec<String>, String> {
        self.send(|out| {
            frontend::bind("", name, [], [(); 0], |(), _| unreachable!(), [], out).map_err(|_| io::ErrorKind::InvalidInput)?;
            frontend::execute("", 0, out).map(|()| frontend::sync(out))
        })?;
        self.results()
    }

    fn results(&mut self) -> Result<Vec<String>, String> {
        let mut rows = Vec::new();
        let mut error = None;
        loop {
            match self.receive() {
                Ok((b'D', body)) => rows.push(row_text(body)),
                Ok((b'E', body)) => error = Some(error_text(&body)),
                Ok((b'Z', _)) => return error.map_or(Ok(rows), Err),
                Ok(_) => {}
                Err(closed) => return Err(error.unwrap_or(closed)),
            }
        }
    }

    /// Sends messages of `postgres_protocol::message::frontend`.
    pub fn send(&mut self, encode: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> Result<(), String> {
        let mut message = BytesMut::new();
        encode(&mut message).unwrap();
        self.0.get_mut().write_all(&message).map_err(closed)
    }

    /// The type and the body of the next message.
    pub fn receive(&mut self) -> Result<(u8, Bytes), String> {
        let mut head = [0; 5];
        self.0.read_exact(&mut head).map_err(closed)?;
        let mut body = vec![0; (&head[1..]).get_u32() as usize - 4];
        self.0.read_exact(&mut body).map_err(closed)?;
        Ok((head[0], body.into()))
    }
}

fn row_text(mut body: Bytes) -> String {
    let cells = (0..body.get_u16()).map(|_| match usize::try_from(body.get_i32()) {
        Ok(length) => String::from_utf8_lossy(&body.split_to(length)).into_owned(),
        Err(_) => "NULL".to_owned(),
    });
    cells.collect::<Vec<_>>().join("|")
}

fn error_text(body: &[u8]) -> String {
    let fields = String::from_utf8_lossy(body);
    ['C', 'M'].map(|kind| fields.split('\0').find_map(|field| field.strip_prefix(kind)).unwrap_or_default()).join(" ")
}
