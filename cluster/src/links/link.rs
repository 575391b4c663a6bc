//! One link: its connection, and the task that reads and writes it.

use std::io::{self, Cursor};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http_body_util::Full;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper::{StatusCode, header};
use hyper_util::rt::TokioIo;
use tiderace_protocol::{LinkError, Receiver};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::frame::{self, HEADER_BYTES};
use super::{CLAIM_TIMEOUT, Counters, queue};
use crate::client::{self, Stream};
use crate::context::Context;
use crate::server::{LINK_END_HEADER, LINK_PATH, LINK_PROTOCOL, RUN_HEADER, SOURCE_HEADER};

/// Small frames are collected into writes of this size, if they are already queued.
const BUFFER_BYTES: usize = 64 << 10;
/// An idle link sends a ping this often, or five times per timeout if that is more often.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed attempt to connect. It doubles up to the maximum.
const DIAL_RETRY_INTERVAL: Duration = Duration::from_millis(20);
const DIAL_RETRY_INTERVAL_MAX: Duration = Duration::from_millis(500);

pub(super) struct Link {
    pub context: Arc<Context>,
    pub counters: Arc<Counters>,
    pub run: u64,
    /// The workers at its two ends.
    pub own: usize,
    pub peer: usize,
    /// The worker whose process runs the peer.
    pub host: usize,
    pub receiver: Arc<dyn Receiver>,
    pub closed: CancellationToken,
}

impl Link {
    /// Gets its connection from `incoming`, or else dials, and runs until the link is lost or closed.
    pub async fn run(self, incoming: Option<oneshot::Receiver<OnUpgrade>>, queue: io::Result<queue::Receiver>) {
        let result = async {
            let queue = queue.map_err(closed)?;
            let Some(upgraded) = self.closed.run_until_cancelled(self.establish(incoming)).await else { return Ok(()) };
            self.transfer(upgraded?, queue).await
        };

        if let Err(error) = result.await
            && !self.closed.is_cancelled()
        {
            self.receiver.lost(self.peer, error);
        }
    }

    async fn establish(&self, incoming: Option<oneshot::Receiver<OnUpgrade>>) -> Result<Upgraded, LinkError> {
        if let Some(incoming) = incoming {
            return incoming
                .await
                .map_err(|_| closed("connection closed: a newer run of the job has connected"))?
                .await
                .map_err(closed);
        }

        let mut pause = DIAL_RETRY_INTERVAL;
        loop {
            // Greetings report why a peer cannot be reached.
            if let Ok(Some(upgraded)) = timeout(self.context.timeout + CLAIM_TIMEOUT, self.dial()).await {
                return Ok(upgraded);
            }
            sleep(pause).await;
            pause = DIAL_RETRY_INTERVAL_MAX.min(pause * 2);
        }
    }

    async fn dial(&self) -> Option<Upgraded> {
        self.context.group.get()?;
        let request = client::request(&self.context, self.host, LINK_PATH)
            .header(SOURCE_HEADER, self.own)
            .header(LINK_END_HEADER, self.peer)
            .header(RUN_HEADER, self.run)
            .header(header::CONNECTION, "upgrade")
            .header(header::UPGRADE, LINK_PROTOCOL);

        let (mut sender, _task) = client::connect(&self.context, self.host).await.ok()?;
        let response = sender.send_request(request.body(Full::default()).ok()?).await.ok()?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return None;
        }

        hyper::upgrade::on(response).await.ok()
    }

    async fn transfer(&self, upgraded: Upgraded, queue: queue::Receiver) -> Result<(), LinkError> {
        let parts = upgraded.downcast::<TokioIo<Stream>>().map_err(|_| closed("unexpected type of connection"))?;
        let mut stream = parts.io.into_inner();
        move_to_this_runtime(stream.get_mut().0).map_err(closed)?;

        let (reader, writer) = tokio::io::split(stream);
        self.receiver.connected(self.peer);

        let write = async {
            match self.write(BufWriter::with_capacity(BUFFER_BYTES, writer), queue).await {
                Err(error @ LinkError::BadFrame(_)) => Err(error),
                // The reader ends the link. It may still have frames to deliver, and closing a socket with unread data resets
                // the connection, which would discard what the peer hasn't read yet.
                _ => std::future::pending().await,
            }
        };

        let deadline = async {
            self.closed.cancelled().await;
            sleep(self.context.timeout).await;
        };

        tokio::select! {
            // TLS already buffers what it has decrypted.
            error = self.read(Cursor::new(parts.read_buf).chain(reader)) => Err(error),
            result = write => result,
            () = deadline => Ok(()),
        }
    }

    async fn read(&self, mut reader: impl AsyncRead + Unpin) -> LinkError {
        loop {
            let frame = match frame::read(&mut reader, self.context.timeout).await {
                Ok(frame) => frame,
                Err(error) => return error,
            };
            self.counters.received_frames.fetch_add(1, Ordering::Relaxed);
            self.counters.received_bytes.fetch_add((HEADER_BYTES + frame.len()) as u64, Ordering::Relaxed);
            if !self.closed.is_cancelled() {
                self.receiver.frame(self.peer, frame);
            }
        }
    }

    async fn write(&self, mut writer: impl AsyncWrite + Unpin, mut queue: queue::Receiver) -> Result<(), LinkError> {
        let ping_interval = PING_INTERVAL.min(self.context.timeout / 5);
        loop {
            let (mut next, is_last) = tokio::select! {
                biased;
                () = self.closed.cancelled() => (queue.try_next(), true),
                frame = queue.next() => (Some(frame.map_err(closed)?), false),
                () = sleep(ping_interval) => {
                    writer.write_all(&frame::ping()).await.map_err(closed)?;
                    (None, false)
                }
            };

            while let Some(frame) = next {
                writer.write_all(&frame::header(&frame)?).await.map_err(closed)?;
                writer.write_all(&frame).await.map_err(closed)?;
                self.counters.sent_frames.fetch_add(1, Ordering::Relaxed);
                self.counters.sent_bytes.fetch_add((HEADER_BYTES + frame.len()) as u64, Ordering::Relaxed);
                next = queue.try_next();
            }

            writer.flush().await.map_err(closed)?;
            if is_last {
                return writer.shutdown().await.map_err(closed);
            }
        }
    }
}

/// An accepted socket is polled by the Raft thread, which rows must not wake.
fn move_to_this_runtime(socket: &mut TcpStream) -> io::Result<()> {
    *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
    Ok(())
}

fn closed(reason: impl ToString) -> LinkError {
    LinkError::Closed(reason.to_string())
}
