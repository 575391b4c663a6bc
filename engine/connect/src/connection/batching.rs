//! Reads a server's stream of small messages with few system calls.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::time::Duration;

const BUFFER_BYTES: usize = 256 << 10;
/// After a read of less than this, the reader is ahead of the server.
const SHORT_READ_BYTES: usize = 64 << 10;
/// An answer that takes more reads than this is a stream.
const ANSWER_READS_MAX: u32 = 4;
const PAUSE: Duration = Duration::from_micros(300);

/// A buffered socket. A reader that keeps up with its server would be woken for each message, which costs both more than the
/// message itself. So within a stream it pauses, and takes all that has arrived meanwhile. It belongs below TLS, which returns
/// one record at a time.
#[derive(Debug)]
pub struct BatchingSocket<S> {
    socket: BufReader<S>,
    reads_since_write: u32,
    is_ahead: bool,
}

impl<S: Read> BatchingSocket<S> {
    /// Wraps a blocking socket.
    pub fn new(socket: S) -> Self {
        Self { socket: BufReader::with_capacity(BUFFER_BYTES, socket), reads_since_write: 0, is_ahead: false }
    }

    /// The socket itself.
    pub fn get_ref(&self) -> &S {
        self.socket.get_ref()
    }
}

impl<S: Read> Read for BatchingSocket<S> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.socket.buffer().is_empty() {
            if std::mem::take(&mut self.is_ahead) && self.reads_since_write > ANSWER_READS_MAX {
                std::thread::sleep(PAUSE);
            }
            self.is_ahead = self.socket.fill_buf()?.len() < SHORT_READ_BYTES;
            self.reads_since_write = self.reads_since_write.saturating_add(1);
        }

        let count = self.socket.buffer().read(out)?;
        self.socket.consume(count);
        Ok(count)
    }
}

impl<S: Write> Write for BatchingSocket<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.reads_since_write = 0;
        self.socket.get_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.get_mut().flush()
    }
}
