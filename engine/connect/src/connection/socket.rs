//! A TCP stream whose waits end with a timeout or with the job.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::monitor::{Monitor, TICK};

/// A longer silence may be reported as what the job waits for.
const REPORT_AFTER: Duration = Duration::from_secs(3);

/// A blocking stream.
#[derive(Debug)]
pub struct Socket {
    stream: TcpStream,
    silence_max: Duration,
    monitor: Arc<Monitor>,
    /// What the job waits for during a long silence.
    awaited: Option<String>,
}

impl Socket {
    /// Connects to the first address of the host that answers within `connect_timeout`. That wait can't be cancelled.
    pub fn open(
        address: (&str, u16),
        connect_timeout: Duration,
        silence_max: Duration,
        monitor: &Arc<Monitor>,
    ) -> io::Result<Self> {
        let mut stream = Err(io::Error::other("the host has no address"));
        for resolved in address.to_socket_addrs()? {
            stream = stream.or_else(|_| TcpStream::connect_timeout(&resolved, connect_timeout));
        }

        let stream = stream?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TICK))?;
        stream.set_write_timeout(Some(TICK))?;
        Ok(Self { stream, silence_max, monitor: monitor.clone(), awaited: None })
    }

    /// Reports a long silence, for a server that always answers at once.
    #[must_use]
    pub fn awaiting(self, what: String) -> Self {
        Self { awaited: Some(what), ..self }
    }

    fn wait(&mut self, mut transfer: impl FnMut(&mut TcpStream) -> io::Result<usize>) -> io::Result<usize> {
        let since = Instant::now();
        while !self.monitor.is_cancelled() {
            match transfer(&mut self.stream) {
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                done => return done,
            }
            if since.elapsed() >= self.silence_max {
                return Err(io::Error::other(format!("no response for {:?}", self.silence_max)));
            }
            if self.awaited.is_some() && since.elapsed() >= REPORT_AFTER {
                self.monitor.waiting.set(self.awaited.clone());
            }
        }

        Err(io::Error::other("the job has ended"))
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.wait(|stream| stream.read(buffer))
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wait(|stream| stream.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
