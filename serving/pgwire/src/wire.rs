//! Messages over a socket, with limits in both directions. Every method can be canceled without losing bytes.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use pgwire::messages::{DecodeContext, Message, PgWireFrontendMessage, ProtocolVersion};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;

use crate::error::{Error, Result};
use crate::limits::{LOGIN_MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX, WRITE_TIMEOUT};

const READ_BYTES: usize = 4096;
const FLUSH_BYTES: usize = 64 << 10;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) trait Socket: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Socket for T {}

/// Which messages are expected.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(crate) enum Phase {
    Encryption,
    Startup,
    Password,
    Session,
}

pub(crate) struct Wire {
    socket: Box<dyn Socket>,
    input: BytesMut,
    output: BytesMut,
}

impl Wire {
    pub fn new(socket: impl Socket + 'static) -> Self {
        Self { socket: Box::new(socket), input: BytesMut::new(), output: BytesMut::new() }
    }

    pub async fn start_tls(&mut self, config: &ServerConfig) -> Result<()> {
        // Such bytes would count as sent by the encrypted peer.
        if !self.input.is_empty() {
            return Err(Error::protocol("unencrypted data follows the request for TLS"));
        }

        let mut config = config.clone();
        config.alpn_protocols = vec![b"postgresql".to_vec()];

        let plain = std::mem::replace(&mut self.socket, Box::new(tokio::io::empty()));
        self.socket = Box::new(TlsAcceptor::from(Arc::new(config)).accept(plain).await?);
        Ok(())
    }

    pub async fn receive(&mut self, phase: Phase) -> Result<PgWireFrontendMessage> {
        let mut context = DecodeContext::new(ProtocolVersion::PROTOCOL3_0);
        context.awaiting_frontend_ssl = phase == Phase::Encryption;
        context.awaiting_frontend_startup = phase <= Phase::Startup;

        loop {
            self.check_length(phase)?;
            if let Some(message) = PgWireFrontendMessage::decode(&mut self.input, &context)? {
                return Ok(message);
            }
            self.read().await?;
        }
    }

    fn check_length(&self, phase: Phase) -> Result<()> {
        let start = usize::from(phase > Phase::Startup);
        let length = self.input.get(start..start + 4).map_or(0, |mut bytes| bytes.get_u32() as usize);
        let limit = if phase == Phase::Session { MESSAGE_BYTES_MAX } else { LOGIN_MESSAGE_BYTES_MAX };
        if length > limit {
            let message = format!("a message of {length} bytes exceeds the limit of {limit}");
            return Err(Error::limit(message, "send a shorter statement or smaller parameters").fatal());
        }
        Ok(())
    }

    async fn read(&mut self) -> io::Result<()> {
        self.input.reserve(READ_BYTES);
        if self.socket.read_buf(&mut self.input).await? == 0 { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }

    /// Completes when the client has gone. Keeps the messages that it sends meanwhile.
    pub async fn disconnected(&mut self) -> Error {
        while self.input.len() < MESSAGE_BYTES_MAX {
            if let Err(error) = self.read().await {
                return error.into();
            }
        }
        std::future::pending().await
    }

    /// Buffers a message.
    pub fn send(&mut self, message: impl Message) -> Result<()> {
        Ok(message.encode(&mut self.output)?)
    }

    /// Buffers a row. The library's messages would need an allocation for each.
    pub fn send_row(&mut self, kind: u8, body: &[u8]) {
        self.output.put_u8(kind);
        self.output.put_u32(body.len() as u32 + 4);
        self.output.put_slice(body);
    }

    /// Flushes if the buffer is full. Now and then it also lets other connections run.
    pub async fn make_room(&mut self) -> Result<()> {
        tokio::task::coop::consume_budget().await;
        if self.output.len() >= FLUSH_BYTES { self.flush().await } else { Ok(()) }
    }

    pub async fn flush(&mut self) -> Result<()> {
        let stalled = |_| slow_reader();
        let is_oversized = self.output.len() > 4 * FLUSH_BYTES;

        while !self.output.is_empty() {
            if timeout(WRITE_TIMEOUT, self.socket.write_buf(&mut self.output)).await.map_err(stalled)?? == 0 {
                return Err(io::Error::from(ErrorKind::WriteZero).into());
            }
        }

        if is_oversized {
            self.output = BytesMut::new();
        }

        Ok(timeout(WRITE_TIMEOUT, self.socket.flush()).await.map_err(stalled)??)
    }

    /// Sends a last error, if the client still listens.
    pub async fn close(mut self, error: Option<Error>) {
        let close = async {
            error.map_or(Ok(()), |error| self.send(error.fatal().response()))?;
            self.flush().await?;
            self.socket.shutdown().await?;
            // Closing with unread input resets the connection, and the client may lose the error.
            Result::Ok(tokio::io::copy(&mut self.socket, &mut tokio::io::sink()).await?)
        };
        let _nobody_to_tell = timeout(CLOSE_TIMEOUT, close).await;
    }
}

pub(crate) fn slow_reader() -> Error {
    let message = format!("the client has read nothing for {} seconds", WRITE_TIMEOUT.as_secs());
    Error::limit(message, "read the result as it arrives").fatal()
}
