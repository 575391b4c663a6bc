//! Opens a socket and answers the server's authentication requests.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Once;

use bytes::BytesMut;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256};
use postgres_protocol::message::frontend;
use tiderace_connect::connection::BatchingSocket;

use crate::fault::{Fault, PgResult, TICK};
use crate::message::Body;
use crate::server::Server;
use crate::tls::{self, Binding, Mode};

/// The SQLSTATE when `pg_hba.conf` has no entry for a connection, or a channel binding doesn't match.
const NOT_AUTHORIZED: &str = "28000";

pub trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

/// One attempt to connect and log in.
pub struct Login<'a> {
    server: &'a Server,
    wants_tls: bool,
    wants_binding: bool,
    progress: Progress,
    end_point: Option<Vec<u8>>,
    scram: Option<ScramSha256>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Plain,
    Handshake,
    Encrypted,
    Bound,
}

/// Runs `attempt`, and once more in another way if the server refuses it and the modes allow that.
pub fn negotiate<T>(server: &Server, attempt: impl Fn(&mut Login<'_>) -> PgResult<T>) -> PgResult<T> {
    let mode = server.tls.mode;
    let binding = server.tls.binding;
    let wants_tls = mode > Mode::Allow || mode == Mode::Allow && binding == Binding::Require;
    let mut first = Login::new(server, wants_tls, binding != Binding::Disable);
    let fault = match attempt(&mut first) {
        Err(fault) if binding != Binding::Require => fault,
        other => return other,
    };
    let is_rejected = fault.has_state(NOT_AUTHORIZED);
    let has_tls_failed = fault.has_state("") || first.progress == Progress::Handshake && matches!(fault, Fault::Unavailable(_));

    let (mut second, how) = match first.progress {
        // A proxy that ends TLS passes on the server's offer to bind, but shows another certificate.
        Progress::Bound if is_rejected => (Login::new(server, true, false), "without channel binding"),
        Progress::Plain if mode == Mode::Allow && is_rejected => (Login::new(server, true, true), "with TLS"),
        // Whoever names a CA wants no login with a server that fails its check.
        Progress::Handshake if server.tls.roots.is_some() => return Err(fault),
        Progress::Handshake | Progress::Encrypted if mode == Mode::Prefer && (is_rejected || has_tls_failed) => {
            (Login::new(server, false, false), "without TLS")
        }
        _ => return Err(fault),
    };

    match (attempt(&mut second), fault) {
        (Ok(connected), Fault::Refused { message: why, .. } | Fault::Unavailable(why)) if first.wants_tls => {
            static WARNED: Once = Once::new();
            WARNED.call_once(|| tracing::warn!("connected to {server} {how}, after the first attempt failed: {why}"));
            Ok(connected)
        }
        (Err(Fault::Refused { state, message }), Fault::Refused { message: before, .. }) if before != message => {
            Err(Fault::Refused { state, message: format!("{before}; {how}: {message}") })
        }
        (Err(Fault::Refused { .. }), first) => Err(first),
        (other, _) => other,
    }
}

impl<'a> Login<'a> {
    fn new(server: &'a Server, wants_tls: bool, wants_binding: bool) -> Self {
        Self { server, wants_tls, wants_binding, progress: Progress::Plain, end_point: None, scram: None }
    }

    /// The stream's reads and writes time out after a [`TICK`].
    pub fn dial(&mut self, host: &str, port: u16) -> PgResult<Box<dyn Stream>> {
        let tls = &self.server.tls;
        let timeout = self.server.connect_timeout;
        let mut socket = Err(io::Error::other("the host name has no address"));
        for address in (host, port).to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, timeout));
        }

        let mut socket = socket?;
        socket.set_nodelay(true)?;

        let time_out =
            |socket: &TcpStream, after| socket.set_read_timeout(Some(after)).and(socket.set_write_timeout(Some(after)));

        let mut answer = *b"N";
        if self.wants_tls {
            let mut request = BytesMut::new();
            frontend::ssl_request(&mut request);
            time_out(&socket, timeout)?;
            socket.write_all(&request)?;
            socket.read_exact(&mut answer)?;
        }

        match answer {
            [b'S'] => {
                self.progress = Progress::Handshake;
                let stream = tls.connect(host, BatchingSocket::new(socket))?;
                time_out(stream.get_ref().get_ref(), TICK)?;
                self.progress = Progress::Encrypted;
                self.end_point = tls::end_point(&stream);
                Ok(Box::new(stream))
            }
            [b'N'] if tls.mode < Mode::Require => {
                time_out(&socket, TICK)?;
                Ok(Box::new(BatchingSocket::new(socket)))
            }
            [b'N'] => Err(Fault::refused("the server does not support TLS, but sslmode requires it")),
            [b'E'] => Err(Fault::Unavailable("the server is not accepting connections".into())),
            _ => Err(Fault::protocol()),
        }
    }

    /// Writes the answer to an authentication request; returns whether the login is complete.
    pub fn answer(&mut self, mut request: Body<'_>, out: &mut BytesMut) -> PgResult<bool> {
        let password = self.server.password.as_bytes();
        let kind = request.u32()?;
        let offers_binding = kind == 10 && request.0.split(|byte| *byte == 0).any(|name| name == SCRAM_SHA_256_PLUS.as_bytes());
        let end_point = self.end_point.take().filter(|_| offers_binding && self.wants_binding);
        if self.server.tls.binding == Binding::Require && end_point.is_none() && self.progress != Progress::Bound {
            return Err(Fault::refused("channelBinding is 'require', but the server does not offer scram-sha-256 bound to TLS"));
        }

        match (kind, self.scram.take()) {
            (0, None) => return Ok(true),
            (3 | 5 | 10, None) if self.progress == Progress::Bound => return Err(Fault::protocol()),
            (3, None) => frontend::password_message(password, out)?,
            (5, None) => {
                frontend::password_message(md5_hash(self.server.user.as_bytes(), password, request.array()?).as_bytes(), out)?;
            }
            (10, None) => {
                let (mechanism, binding) = match end_point {
                    Some(hash) => {
                        self.progress = Progress::Bound;
                        (SCRAM_SHA_256_PLUS, ChannelBinding::tls_server_end_point(hash))
                    }
                    None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
                };

                frontend::sasl_initial_response(
                    mechanism,
                    self.scram.insert(ScramSha256::new(password, binding)).message(),
                    out,
                )?;
            }
            (11, Some(mut begun)) => {
                begun.update(request.0)?;
                frontend::sasl_response(self.scram.insert(begun).message(), out)?;
            }
            (12, Some(mut begun)) => begun.finish(request.0)?,
            _ => return Err(Fault::refused("unsupported authentication method; use scram-sha-256, md5, password or cert")),
        }

        Ok(false)
    }
}
