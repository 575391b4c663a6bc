//! The queue from the cores to a link's task.
//!
//! Waking a tokio task from another thread locks the scheduler's queue, and cores take no locks. So a sender wakes the task
//! through a socket, and only if the task is asleep.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};

use tokio::io::AsyncReadExt;

#[derive(Debug)]
struct Signal {
    is_asleep: AtomicBool,
    /// Shared, so the receiver never reads an end of file.
    socket: UnixStream,
    /// Keeps the other end open, so a sender never gets SIGPIPE.
    other_end: UnixStream,
}

#[derive(Debug)]
pub(super) struct Sender {
    frames: mpsc::Sender<Vec<u8>>,
    signal: Arc<Signal>,
}

pub(super) struct Receiver {
    frames: mpsc::Receiver<Vec<u8>>,
    signal: Arc<Signal>,
    socket: tokio::net::UnixStream,
}

/// Must be called in the context of the receiver's runtime.
pub(super) fn new() -> io::Result<(Sender, Receiver)> {
    let (socket, other_end) = UnixStream::pair()?;
    socket.set_nonblocking(true)?;
    other_end.set_nonblocking(true)?;
    let signal = Arc::new(Signal { is_asleep: AtomicBool::new(false), socket, other_end });
    let socket = tokio::net::UnixStream::from_std(signal.other_end.try_clone()?)?;
    let (sender, frames) = mpsc::channel();
    Ok((Sender { frames: sender, signal: signal.clone() }, Receiver { frames, signal, socket }))
}

impl Sender {
    /// Drops the frame if the receiver is gone.
    pub fn send(&self, frame: Vec<u8>) {
        // Both sides swap the flag: either this sees it set, or the receiver's next look sees the frame.
        if self.frames.send(frame).is_ok() && self.signal.is_asleep.swap(false, Ordering::AcqRel) {
            // If the socket is full, the receiver wakes anyway.
            let _ = (&self.signal.socket).write(&[0]);
        }
    }
}

impl Receiver {
    pub fn try_next(&mut self) -> Option<Vec<u8>> {
        self.frames.try_recv().ok()
    }

    /// Cancel safe.
    pub async fn next(&mut self) -> io::Result<Vec<u8>> {
        loop {
            if let Some(frame) = self.try_next() {
                return Ok(frame);
            }
            self.signal.is_asleep.swap(true, Ordering::AcqRel);
            if let Some(frame) = self.try_next() {
                return Ok(frame);
            }
            let _signals = self.socket.read(&mut [0; 64]).await?;
        }
    }
}
