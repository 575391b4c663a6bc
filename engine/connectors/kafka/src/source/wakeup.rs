//! Lets other threads end a reader's wait for its sockets.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

/// A socket that is readable from a call of `wake` until the next `take`.
pub struct Wakeup {
    sender: UnixStream,
    receiver: UnixStream,
}

impl Wakeup {
    pub fn new() -> io::Result<Self> {
        let (sender, receiver) = UnixStream::pair()?;
        sender.set_nonblocking(true)?;
        receiver.set_nonblocking(true)?;
        Ok(Self { sender, receiver })
    }

    pub fn wake(&self) {
        // It only fails if the socket is full, and then the other end is readable.
        let _ = (&self.sender).write(&[0]);
    }

    /// Whether it was woken since the last call.
    pub fn take(&self) -> bool {
        let mut is_woken = false;
        while let Ok(1..) = (&self.receiver).read(&mut [0; 64]) {
            is_woken = true;
        }
        is_woken
    }
}

impl AsFd for Wakeup {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.receiver.as_fd()
    }
}
