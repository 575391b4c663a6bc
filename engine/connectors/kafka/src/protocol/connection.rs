//! A non-blocking connection to a broker, with one request in flight.

use std::cell::Cell;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use openssl::ssl::SslStream;
use rustix::event::{PollFd, PollFlags, Timespec};

use super::versions::Versions;
use super::{BYTES_MAX, Failure};

/// Each message begins with its length.
const LENGTH_BYTES: usize = 4;
/// After a response of this size, the next is expected to be as large.
const LARGE_BYTES: usize = 128 << 10;
/// More than TLS may have taken from the socket without delivering it.
const TLS_BUFFER_BYTES: usize = 64 << 10;

pub enum Stream {
    Plain(TcpStream),
    Tls(SslStream<TcpStream>),
}

impl Stream {
    fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => stream.get_ref(),
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.write(bytes),
            Self::Tls(stream) => stream.write(bytes),
        }
    }

    /// Reads until `buffer` has `length` bytes; returns false if they haven't arrived yet.
    fn fill(&mut self, buffer: &mut Vec<u8>, length: usize) -> io::Result<bool> {
        let missing = length.saturating_sub(buffer.len());
        buffer.reserve_exact(missing);

        let read = match self {
            Self::Plain(socket) => socket.take(missing as u64).read_to_end(buffer),
            Self::Tls(stream) => stream.take(missing as u64).read_to_end(buffer),
        };
        match read {
            Ok(_) if buffer.len() >= length => Ok(true),
            Ok(_) => Err(io::Error::new(ErrorKind::UnexpectedEof, "the broker closed the connection")),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error),
        }
    }
}

pub struct Connection {
    stream: Stream,
    client_id: StrBytes,
    correlation_id: i32,
    unsent: Bytes,
    received: Vec<u8>,
    last_response_bytes: usize,
    /// The socket's `SO_RCVLOWAT`.
    low_watermark: Cell<usize>,
    /// When a request was last queued, or bytes last arrived.
    active_at: Instant,
    /// When to replace the connection, because its login will expire.
    pub expires_at: Option<Instant>,
    /// Known once the broker has listed its own.
    pub versions: Versions,
}

impl Connection {
    pub fn new(stream: Stream, client_id: StrBytes) -> io::Result<Self> {
        stream.socket().set_nonblocking(true)?;
        Ok(Self {
            stream,
            client_id,
            correlation_id: 0,
            unsent: Bytes::new(),
            received: Vec::new(),
            last_response_bytes: 0,
            low_watermark: Cell::new(1),
            active_at: Instant::now(),
            expires_at: None,
            versions: Versions::default(),
        })
    }

    /// Linux delays acknowledgements while nobody reads a socket, unless it holds fewer bytes than this. A broker's small send
    /// buffer would then stall the response that is meant to arrive while the previous one is decoded.
    #[allow(unsafe_code, reason = "neither socket2 nor rustix has this option")]
    fn set_low_watermark(&self, bytes: usize) {
        if self.low_watermark.replace(bytes) != bytes {
            let socket = self.stream.socket().as_raw_fd();
            let value = bytes as libc::c_int;
            let size = size_of_val(&value) as libc::socklen_t;
            // SAFETY: the socket is open, and the value has this size. A failure only costs speed.
            unsafe { libc::setsockopt(socket, libc::SOL_SOCKET, libc::SO_RCVLOWAT, (&raw const value).cast(), size) };
        }
    }

    /// How many bytes are certain to arrive. Waking for each part of a response would cost more than reading it.
    fn awaited_bytes(&self) -> usize {
        let length = self.received.first_chunk().map_or(0, |length| u32::from_be_bytes(*length) as usize + LENGTH_BYTES);
        let buffered = if matches!(self.stream, Stream::Tls(_)) { TLS_BUFFER_BYTES } else { 0 };
        length.saturating_sub(self.received.len() + buffered).max(1)
    }

    pub fn silent_for(&self) -> Duration {
        self.active_at.elapsed()
    }

    pub fn is_expired(&self) -> bool {
        self.expires_at.is_some_and(|time| Instant::now() >= time)
    }

    /// Starts to send a request. The previous one must have been answered.
    pub fn send<R: Request>(&mut self, request: &R, version: i16) -> Result<(), Failure> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(self.client_id.clone()));

        let mut message = vec![0; LENGTH_BYTES];
        let encoded =
            header.encode(&mut message, R::header_version(version)).and_then(|()| request.encode(&mut message, version));
        encoded.map_err(|error| Failure::Unsupported(format!("cannot encode a request: {error}")))?;

        let length = (message.len() - LENGTH_BYTES) as u32;
        message[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
        self.unsent = message.into();
        self.active_at = Instant::now();
        self.set_low_watermark(if self.last_response_bytes < LARGE_BYTES { 1 } else { 2 * self.last_response_bytes });
        Ok(self.flush()?)
    }

    fn flush(&mut self) -> io::Result<()> {
        while !self.unsent.is_empty() {
            match self.stream.write(&self.unsent) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => self.unsent = self.unsent.slice(written..),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }

        Ok(())
    }

    /// The response to the request that was sent, once all of it has arrived.
    pub fn receive<R: Request>(&mut self, version: i16) -> Result<Option<R::Response>, Failure> {
        self.flush()?;
        let before = self.received.len();
        if !self.read_message()? {
            if self.received.len() > before {
                self.active_at = Instant::now();
            }
            return Ok(None);
        }

        self.active_at = Instant::now();
        self.last_response_bytes = self.received.len();

        let mut message = Bytes::from(std::mem::take(&mut self.received)).slice(LENGTH_BYTES..);
        let unreadable = |error| Failure::Unsupported(format!("cannot decode a response: {error}"));
        let header = ResponseHeader::decode(&mut message, R::Response::header_version(version)).map_err(unreadable)?;
        if header.correlation_id != self.correlation_id {
            return Err(Failure::Network("the broker answered a different request".to_owned()));
        }

        R::Response::decode(&mut message, version).map(Some).map_err(unreadable)
    }

    fn read_message(&mut self) -> Result<bool, Failure> {
        self.stream.fill(&mut self.received, LENGTH_BYTES)?;
        let Some(length) = self.received.first_chunk().map(|length| u32::from_be_bytes(*length) as usize) else {
            return Ok(false);
        };
        if length > BYTES_MAX {
            return Err(Failure::Unsupported(format!("a response has {length} bytes, and the limit is {BYTES_MAX}")));
        }
        Ok(self.stream.fill(&mut self.received, LENGTH_BYTES + length)?)
    }

    /// Sends a request and waits for its response.
    pub fn call<R: Request>(&mut self, request: &R, version: i16, timeout: Duration) -> Result<R::Response, Failure> {
        let deadline = Instant::now() + timeout;
        self.send(request, version)?;

        loop {
            if let Some(response) = self.receive::<R>(version)? {
                return Ok(response);
            }
            match deadline.checked_duration_since(Instant::now()) {
                Some(left) => _ = wait([&*self], None, left),
                None => return Err(Failure::Network(format!("no response within {timeout:?}"))),
            }
        }
    }
}

/// Waits until one of these connections can make progress. All must have returned `None` from `receive`, as TLS buffers bytes.
/// Returns true if the wait has ended because `wakeup` is readable.
pub fn wait<'a>(
    connections: impl IntoIterator<Item = &'a Connection>,
    wakeup: Option<BorrowedFd<'a>>,
    timeout: Duration,
) -> bool {
    let events = |one: &Connection| if one.unsent.is_empty() { PollFlags::IN } else { PollFlags::IN | PollFlags::OUT };
    let connections = connections.into_iter().inspect(|one| one.set_low_watermark(one.awaited_bytes()));
    let mut sockets = Vec::from_iter(connections.map(|one| PollFd::new(one.stream.socket(), events(one))));
    sockets.extend(wakeup.map(|wakeup| PollFd::from_borrowed_fd(wakeup, PollFlags::IN)));
    let timeout = Timespec { tv_sec: timeout.as_secs() as i64, tv_nsec: timeout.subsec_nanos().into() };
    // An interrupted wait is only shorter, and the next read reports a broken socket.
    let _ = rustix::event::poll(&mut sockets, Some(&timeout));
    wakeup.is_some() && sockets.last().is_some_and(|last| !last.revents().is_empty())
}
