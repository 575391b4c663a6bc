//! A TCP stream whose waits end with a timeout or with the job.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use super::url::Address;
use super::wait::{TICK, Waiter};

/// A longer silence is reported as what the job waits for.
const REPORT_AFTER: Duration = Duration::from_secs(3);
/// Connecting can't be cancelled, so it gets a shorter timeout.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(5);

pub(super) struct Socket {
    stream: TcpStream,
    address: Address,
    timeout: Duration,
    waiter: Waiter,
}

impl Socket {
    pub(super) fn open(address: &Address, timeout: Duration, waiter: &Waiter) -> io::Result<Self> {
        let mut stream = Err(io::Error::other("the host has no address"));
        for resolved in (address.host.as_str(), address.port).to_socket_addrs()? {
            stream = stream.or_else(|_| TcpStream::connect_timeout(&resolved, timeout.min(CONNECT_TIMEOUT_MAX)));
        }

        let stream = stream?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TICK))?;
        stream.set_write_timeout(Some(TICK))?;
        Ok(Self { stream, address: address.clone(), timeout, waiter: waiter.clone() })
    }

    fn wait(&mut self, mut transfer: impl FnMut(&mut TcpStream) -> io::Result<usize>) -> io::Result<usize> {
        let since = Instant::now();
        while !self.waiter.run.is_aborted() {
            match transfer(&mut self.stream) {
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                done => return done,
            }
            if since.elapsed() >= self.timeout {
                return Err(io::Error::other(format!("no response for {:?}", self.timeout)));
            }
            if since.elapsed() >= REPORT_AFTER {
                self.waiter.waiting.set(Some(format!("a response of Redis at {}", self.address)));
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
