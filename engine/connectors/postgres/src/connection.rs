//! One blocking connection, for statements, `COPY` and replication alike. Messages and logins use `postgres-protocol`.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::ops::Range;
use std::time::Duration;

use bytes::BytesMut;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
pub use postgres_protocol::escape::{escape_identifier as identifier, escape_literal as literal};
use postgres_protocol::message::frontend;
use smallvec::SmallVec;

use crate::fault::{Fault, PgResult, Stop, TICK};
use crate::message::{Body, Cell};
use crate::server::Server;
use crate::tls::Mode;

/// The longest message, and so the longest row, as text.
const MESSAGE_BYTES_MAX: usize = 256 << 20;
/// Bytes that are read at once.
const READ_BYTES: usize = 128 << 10;
/// A server that doesn't respond for this long counts as unreachable.
const SILENCE_MAX: Duration = Duration::from_secs(300);
/// Values must be printed in the same way by every session: a row from the log retracts one from the snapshot.
const SESSION: &str = "SET DateStyle = ISO; SET IntervalStyle = iso_8601; SET TimeZone = UTC; SET extra_float_digits = 3; \
    SET bytea_output = hex; SET client_min_messages = error; SET idle_in_transaction_session_timeout = '5min'";

/// The cells of a row; on the stack, for most tables.
pub type Row<'a> = SmallVec<[Cell<'a>; 32]>;

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

/// Unusable after a [`Fault`], except after a statement's error whose `ReadyForQuery` was awaited.
pub struct Connection {
    stream: Box<dyn Stream>,
    input: Vec<u8>,
    /// The ranges in `input` of the unparsed bytes, and of the last message.
    unread: Range<usize>,
    body: Range<usize>,
    output: BytesMut,
    /// Time spent waiting since bytes last arrived.
    silence: Duration,
    silence_max: Duration,
    stop: Stop,
}

fn dial(server: &Server) -> PgResult<Box<dyn Stream>> {
    let mut socket = Err(io::Error::other("the name has no address"));
    for address in (server.host.as_str(), server.port).to_socket_addrs()? {
        socket = socket.or_else(|_| TcpStream::connect_timeout(&address, server.connect_timeout));
    }
    let mut socket = socket?;
    socket.set_nodelay(true)?;
    let mut answer = [b'N'];
    if server.tls.mode != Mode::Disable {
        let mut request = BytesMut::new();
        frontend::ssl_request(&mut request);
        socket.set_read_timeout(Some(server.connect_timeout))?;
        socket.write_all(&request)?;
        socket.read_exact(&mut answer)?;
    }
    socket.set_read_timeout(Some(TICK))?;
    socket.set_write_timeout(Some(TICK))?;
    match answer {
        [b'S'] => Ok(Box::new(rustls::StreamOwned::new(server.tls.client(&server.host)?, socket))),
        [b'N'] if server.tls.mode < Mode::Require => Ok(Box::new(socket)),
        [b'N'] => Err(Fault::refused("it offers no TLS, which sslmode asks for")),
        [b'E'] => Err(Fault::Away("it takes no connections".into())),
        _ => Err(Fault::garbled()),
    }
}

impl Connection {
    pub fn open(server: &Server, stop: &Stop) -> PgResult<Self> {
        Self::start(server, stop, None)
    }

    /// Opens a connection that accepts replication commands besides SQL.
    pub fn open_replication(server: &Server, stop: &Stop) -> PgResult<Self> {
        Self::start(server, stop, Some(("replication", "database")))
    }

    fn start(server: &Server, stop: &Stop, more: Option<(&str, &str)>) -> PgResult<Self> {
        let mut this = Self {
            stream: dial(server)?,
            input: Vec::new(),
            unread: 0..0,
            body: 0..0,
            output: BytesMut::new(),
            silence: Duration::ZERO,
            silence_max: server.connect_timeout,
            stop: stop.clone(),
        };
        let (user, database) = (server.user.as_str(), server.database.as_str());
        let parameters = [("user", user), ("database", database), ("client_encoding", "UTF8"), ("application_name", "tiderace")];
        frontend::startup_message(parameters.into_iter().chain(more), &mut this.output)?;
        this.log_in(server)?;
        this.until(b'Z')?;
        let mut session = SESSION.to_owned();
        session.extend(
            server.settings.iter().map(|(name, value)| format!("; SELECT set_config('{name}', {}, false)", literal(value))),
        );
        this.execute(&session)?;
        this.silence_max = SILENCE_MAX;
        Ok(this)
    }

    fn log_in(&mut self, server: &Server) -> PgResult<()> {
        let password = server.password.as_bytes();
        let mut scram: Option<ScramSha256> = None;
        loop {
            self.send()?;
            self.until(b'R')?;
            let (mut body, out) = (Body(&self.input[self.body.clone()]), &mut self.output);
            match (body.u32()?, scram.take()) {
                (0, None) => return Ok(()),
                (3, None) => frontend::password_message(password, out)?,
                (5, None) => {
                    frontend::password_message(md5_hash(server.user.as_bytes(), password, body.array()?).as_bytes(), out)?
                }
                (10, None) => {
                    let begun = scram.insert(ScramSha256::new(password, ChannelBinding::unsupported()));
                    frontend::sasl_initial_response(SCRAM_SHA_256, begun.message(), out)?;
                }
                (11, Some(mut begun)) => {
                    begun.update(body.0)?;
                    frontend::sasl_response(scram.insert(begun).message(), out)?;
                }
                (12, Some(mut begun)) => begun.finish(body.0)?,
                _ => return Err(Fault::refused("it asks for a login other than scram-sha-256, md5, password or cert")),
            }
        }
    }

    /// Handles a socket error; returns `Ok` if it is a timeout and waiting should continue.
    fn waited(&mut self, error: io::Error) -> PgResult<()> {
        if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) {
            return Err(error.into());
        }
        self.silence += TICK;
        if self.silence > self.silence_max {
            return Err(Fault::Away(format!("no answer for {} s", self.silence_max.as_secs())));
        }
        if (self.stop)() { Err(Fault::Stopped) } else { Ok(()) }
    }

    fn send(&mut self) -> PgResult<()> {
        let mut sent = 0;
        while sent < self.output.len() {
            match self.stream.write(&self.output[sent..]) {
                Ok(0) => return Err(Fault::Away("the connection was closed".into())),
                Ok(bytes) => sent += bytes,
                Err(error) => self.waited(error)?,
            }
        }
        self.output.clear();
        while let Err(error) = self.stream.flush() {
            self.waited(error)?;
        }
        Ok(())
    }

    /// The tag of the next message, if one comes within a [`TICK`].
    pub fn poll(&mut self) -> PgResult<Option<u8>> {
        loop {
            let mut wanted = READ_BYTES;
            if let [tag, a, b, c, d, ..] = self.input[self.unread.clone()] {
                let length = 1 + u32::from_be_bytes([a, b, c, d]) as usize;
                if !(5..=MESSAGE_BYTES_MAX).contains(&length) {
                    return Err(Fault::refused(format!(
                        "it sends a message of {length} bytes; {MESSAGE_BYTES_MAX} are the most"
                    )));
                }
                if length <= self.unread.len() {
                    self.body = self.unread.start + 5..self.unread.start + length;
                    self.unread.start = self.body.end;
                    return if tag == b'E' { Err(Fault::of_server(self.body().0)) } else { Ok(Some(tag)) };
                }
                wanted = wanted.max(length);
            }
            if self.unread.start > 0 {
                self.input.copy_within(self.unread.clone(), 0);
                self.unread = 0..self.unread.len();
            }
            self.input.resize(wanted, 0);
            self.input.shrink_to(wanted);
            match self.stream.read(&mut self.input[self.unread.end..]) {
                Ok(0) => return Err(Fault::Away("the connection was closed".into())),
                Ok(bytes) => (self.unread.end, self.silence) = (self.unread.end + bytes, Duration::ZERO),
                Err(error) => return self.waited(error).map(|()| None),
            }
        }
    }

    /// The body of the last message.
    pub fn body(&self) -> Body<'_> {
        Body(&self.input[self.body.clone()])
    }

    /// Skips all messages up to one with this tag.
    pub fn until(&mut self, tag: u8) -> PgResult<()> {
        while self.poll()? != Some(tag) {}
        Ok(())
    }

    /// Sends statements without waiting for a response.
    pub fn send_query(&mut self, sql: &str) -> PgResult<()> {
        frontend::query(sql, &mut self.output)?;
        self.send()
    }

    /// The next row of the pending [query](Self::ask); `None` after the last.
    pub fn row(&mut self) -> PgResult<Option<Row<'_>>> {
        loop {
            match self.poll()? {
                Some(b'D') => break,
                Some(b'Z') => return Ok(None),
                _ => {}
            }
        }
        self.cells().map(Some)
    }

    /// The cells of the last `DataRow`.
    pub fn cells(&self) -> PgResult<Row<'_>> {
        let mut body = self.body();
        (0..body.u16()?).map(|_| body.cell()).collect()
    }

    pub fn execute(&mut self, sql: &str) -> PgResult<()> {
        self.send_query(sql)?;
        self.until(b'Z')
    }

    /// Runs a query with a small result; NULL becomes an empty string.
    pub fn rows<const N: usize>(&mut self, sql: &str) -> PgResult<Vec<[String; N]>> {
        self.send_query(sql)?;
        let mut rows = Vec::new();
        while let Some(row) = self.row()? {
            let row = <[Cell<'_>; N]>::try_from(&row[..]).map_err(|_| Fault::garbled())?;
            rows.push(row.map(|cell| cell.unwrap_or_default().to_owned()));
        }
        Ok(rows)
    }

    /// Runs a query that returns one value.
    pub fn value<T: std::str::FromStr>(&mut self, sql: &str) -> PgResult<T> {
        let [text] = self.rows(sql)?.pop().ok_or_else(Fault::garbled)?;
        parsed(&text)
    }

    /// Sends a `CopyData` message.
    pub fn send_data(&mut self, data: &[u8]) -> PgResult<()> {
        frontend::CopyData::new(data)?.write(&mut self.output);
        self.send()
    }

    /// Runs statements, of which one is a `COPY … FROM STDIN` of `data`.
    pub fn copy(&mut self, sql: &str, data: &[u8]) -> PgResult<()> {
        self.send_query(sql)?;
        self.until(b'G')?;
        frontend::CopyData::new(data)?.write(&mut self.output);
        frontend::copy_done(&mut self.output);
        self.send()?;
        self.until(b'Z')
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // This only avoids a line in the server's log, so skip it in the middle of another message.
        if self.output.is_empty() {
            frontend::terminate(&mut self.output);
            let _may_be_gone = self.stream.write(&self.output);
        }
    }
}

/// Parses a value whose format the statement guarantees.
pub fn parsed<T: std::str::FromStr>(text: &str) -> PgResult<T> {
    text.parse().map_err(|_| Fault::garbled())
}

/// Joins parts of a statement with commas.
pub fn list(parts: impl IntoIterator<Item = String>) -> String {
    parts.into_iter().collect::<Vec<_>>().join(", ")
}
