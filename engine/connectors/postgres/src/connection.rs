//! One blocking connection, for statements, `COPY` and replication alike. Messages use `postgres-protocol`.

use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::time::Duration;

use bytes::BytesMut;
pub use postgres_protocol::escape::{escape_identifier as identifier, escape_literal as literal};
use postgres_protocol::message::frontend;
use smallvec::SmallVec;
use tiderace_connect::connection::Waiting;

use crate::fault::{Fault, PgResult, Stop, TICK};
use crate::login::{self, Login, Stream};
use crate::message::{Body, Cell};
use crate::server::{Preference, Server, schema_list};

/// The longest message, and so the longest row, as text.
const MESSAGE_BYTES_MAX: usize = 256 << 20;
/// Bytes that are read at once.
const READ_BYTES: usize = 128 << 10;
/// When a statement without a response is first looked up on the server, and how often after that.
const PROBE_AFTER: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(30));
/// Behind a pooler, a probe may queue for the very session that it asks about.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Values must be printed in the same way by every session: a row from the log retracts one from the snapshot.
const SETTINGS: [(&str, &str); 7] = [
    ("DateStyle", "ISO"),
    ("IntervalStyle", "iso_8601"),
    ("TimeZone", "UTC"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    ("client_min_messages", "warning"),
    ("idle_in_transaction_session_timeout", "5min"),
];

/// The cells of a row; on the stack, for most tables.
pub type Row<'a> = SmallVec<Cell<'a>, 32>;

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
    /// The value of `silence` at which the server counts as unavailable.
    deadline: Duration,
    silence_max: Duration,
    stop: Stop,
    /// `SET LOCAL` statements that begin each transaction. Behind a pooler, a session's settings would reach other clients.
    prelude: String,
    is_in_transaction: bool,
    /// The server's process ID; behind a pooler, a random number.
    backend: u32,
    /// `None` while logging in, and for probes and replication.
    probe: Option<Box<Probe>>,
    version: Option<u32>,
}

/// Tells a slow statement from a lost server, by asking through a second connection.
struct Probe {
    server: Server,
    waiting: Waiting,
    /// The silence at which the server was last asked.
    asked: Option<Duration>,
}

/// Runs statements; returns the server's message if it refuses one.
pub fn refusal(connection: &mut Connection, work: impl FnOnce(&mut Connection) -> PgResult<()>) -> PgResult<Option<String>> {
    match work(connection) {
        Err(Fault::Refused { state, message }) if !state.is_empty() => {
            connection.until(b'Z')?;
            connection.execute("ROLLBACK").map(|()| Some(message))
        }
        other => other.map(|()| None),
    }
}

/// The statements that apply all settings; `scope` is `LOCAL` or `SESSION`.
fn settings(server: &Server, scope: &str) -> String {
    let given = server.settings.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let all = given.chain(SETTINGS).map(|(name, value)| (name, literal(value)));
    let path = server.search_path.as_deref().map(|path| ("search_path", schema_list(path)));
    all.chain(path).map(|(name, value)| format!("SET {scope} {name} TO {value}; ")).collect()
}

impl Connection {
    /// Connects to the first host that is available and of the preferred kind.
    pub fn open(server: &Server, stop: &Stop) -> PgResult<Self> {
        let mut other_kind = None;
        let mut failure = Fault::Unavailable("no host matches targetServerType".into());
        for (host, port) in std::iter::once((server.host.clone(), server.port)).chain(server.fallbacks.iter().cloned()) {
            let opened = Self::start(server, &host, port, stop, None).and_then(|mut this| {
                let fits = match server.preference {
                    Preference::Any => true,
                    Preference::Prefer(is_standby) | Preference::Require(is_standby) => {
                        this.value::<bool>("SELECT pg_is_in_recovery()::text")? == is_standby
                    }
                };
                let server = Server { host, port, connect_timeout: PROBE_TIMEOUT, silence_max: PROBE_TIMEOUT, ..server.clone() };
                this.probe = Some(Box::new(Probe { server, waiting: Waiting::default(), asked: None }));
                Ok((this, fits))
            });

            match opened {
                Ok((mut this, fits)) => {
                    this.prelude = settings(server, "LOCAL");
                    if fits {
                        return Ok(this);
                    }
                    other_kind = other_kind.or(Some(this));
                }
                Err(fault @ Fault::Unavailable(_)) => failure = fault,
                Err(fault) => return Err(fault),
            }
        }

        other_kind.filter(|_| matches!(server.preference, Preference::Prefer(_))).ok_or(failure)
    }

    /// Opens a connection that accepts replication commands besides SQL. No pooler shares its session.
    pub fn open_replication(server: &Server, stop: &Stop) -> PgResult<Self> {
        let mut this = Self::start(server, &server.host, server.port, stop, Some(("replication", "database")))?;
        this.execute(&settings(server, "SESSION"))?;
        Ok(this)
    }

    /// A `SQL_ASCII` database stores any bytes. To send them as UTF-8 it would fail for the whole row, even in its log.
    pub fn accept_any_bytes(&mut self) -> PgResult<()> {
        self.execute(
            "SELECT set_config('client_encoding', 'SQL_ASCII', false) WHERE current_setting('server_encoding') = 'SQL_ASCII'",
        )
    }

    /// Shows slow statements in this status.
    pub fn reporting_to(mut self, waiting: &Waiting) -> Self {
        if let Some(probe) = &mut self.probe {
            probe.waiting = waiting.clone();
        }
        self
    }

    fn start(server: &Server, host: &str, port: u16, stop: &Stop, more: Option<(&str, &str)>) -> PgResult<Self> {
        login::negotiate(server, |login| Self::log_in(server, login.dial(host, port)?, login, stop, more))
    }

    fn log_in(
        server: &Server,
        stream: Box<dyn Stream>,
        login: &mut Login<'_>,
        stop: &Stop,
        more: Option<(&str, &str)>,
    ) -> PgResult<Self> {
        let mut this = Self {
            stream,
            input: Vec::new(),
            unread: 0..0,
            body: 0..0,
            output: BytesMut::new(),
            silence: Duration::ZERO,
            deadline: server.connect_timeout,
            silence_max: server.connect_timeout,
            stop: stop.clone(),
            prelude: String::new(),
            is_in_transaction: false,
            backend: 0,
            probe: None,
            version: None,
        };

        let user = server.user.as_str();
        let database = server.database.as_str();
        let application = server.application.as_str();
        let parameters = [("user", user), ("database", database), ("client_encoding", "UTF8"), ("application_name", application)];
        frontend::startup_message(parameters.into_iter().chain(more), &mut this.output)?;

        loop {
            this.send()?;
            this.until(b'R')?;
            if login.answer(Body(&this.input[this.body.clone()]), &mut this.output)? {
                break;
            }
        }

        this.until(b'Z')?;
        this.silence_max = server.silence_max;
        this.end_silence();
        Ok(this)
    }

    /// Handles a socket error; returns `Ok` if it is a timeout and waiting should continue.
    fn waited(&mut self, error: io::Error) -> PgResult<()> {
        if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) {
            return Err(error.into());
        }

        self.silence += TICK;
        if let Some(probe) = &mut self.probe
            && (self.silence >= probe.asked.map_or(PROBE_AFTER.0, |asked| asked + PROBE_AFTER.1) || self.silence > self.deadline)
        {
            probe.asked = Some(self.silence);
            let blockers = Self::blockers(&probe.server, self.backend, &self.stop).ok().flatten();
            if blockers.is_some() {
                // Reconnecting would leave this backend behind, and queue another for the same lock.
                self.deadline = self.silence + self.silence_max;
            }

            probe.waiting.set(Some(match blockers.as_deref() {
                None => format!("a response from {}", probe.server),
                Some("") => format!("a slow statement in {} (process {})", probe.server, self.backend),
                Some(processes) => format!("a lock in {}, blocked by process {processes}", probe.server),
            }));
        }

        if self.silence > self.deadline {
            return Err(Fault::Unavailable(format!("no response for {} s", self.silence_max.as_secs())));
        }

        if (self.stop)() { Err(Fault::Stopped) } else { Ok(()) }
    }

    /// The processes that block a backend; `None` unless it is working on a statement.
    fn blockers(server: &Server, backend: u32, stop: &Stop) -> PgResult<Option<String>> {
        let mut found = Self::start(server, &server.host, server.port, stop, None)?.rows(&format!(
            "SELECT array_to_string(pg_blocking_pids(pid), ', ') FROM pg_stat_activity WHERE pid = {backend} \
               AND pid <> pg_backend_pid() AND state = 'active' AND wait_event_type IS DISTINCT FROM 'Client'"
        ))?;
        Ok(found.pop().map(|[processes]| processes))
    }

    fn end_silence(&mut self) {
        self.silence = Duration::ZERO;
        self.deadline = self.silence_max;
        if let Some(probe) = &mut self.probe
            && probe.asked.take().is_some()
        {
            probe.waiting.set(None);
        }
    }

    fn send(&mut self) -> PgResult<()> {
        let mut sent = 0;
        while sent < self.output.len() {
            match self.stream.write(&self.output[sent..]) {
                Ok(0) => return Err(Fault::Unavailable("the connection was closed".into())),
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
                        "invalid message length {length}; the limit is {MESSAGE_BYTES_MAX} bytes"
                    )));
                }

                if length <= self.unread.len() {
                    self.body = self.unread.start + 5..self.unread.start + length;
                    self.unread.start = self.body.end;
                    match tag {
                        b'Z' => self.is_in_transaction = self.body().0 != b"I",
                        b'K' => self.backend = self.body().u32()?,
                        _ => {}
                    }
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
                Ok(0) => return Err(Fault::Unavailable("the connection was closed".into())),
                Ok(bytes) => {
                    self.unread.end += bytes;
                    self.end_silence();
                }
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
        let prelude = if self.is_in_transaction { "" } else { &self.prelude };
        frontend::query(&format!("{prelude}{sql}"), &mut self.output)?;
        self.send()
    }

    /// The next row of the pending [query](Self::send_query); `None` after the last.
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
        let mut cells = Row::new();
        for _ in 0..body.u16()? {
            cells.push(body.cell()?);
        }
        Ok(cells)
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
            let row = <[Cell<'_>; N]>::try_from(&row[..]).map_err(|_| Fault::protocol())?;
            rows.push(row.map(|cell| cell.unwrap_or_default().to_owned()));
        }
        Ok(rows)
    }

    /// Runs a query that returns one value.
    pub fn value<T: std::str::FromStr>(&mut self, sql: &str) -> PgResult<T> {
        let [text] = self.rows(sql)?.pop().ok_or_else(Fault::protocol)?;
        parsed(&text)
    }

    /// The server's version, such as 150006.
    pub fn version(&mut self) -> PgResult<u32> {
        let version = self.version.map_or_else(|| self.value("SHOW server_version_num"), Ok)?;
        Ok(*self.version.insert(version))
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
    text.parse().map_err(|_| Fault::protocol())
}

/// Joins parts of a statement with commas.
pub fn list(parts: impl IntoIterator<Item = String>) -> String {
    parts.into_iter().collect::<Vec<_>>().join(", ")
}
