//! A TCP stream whose waits end with a timeout or with the job.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tiderace_base::sync::lock;
use tiderace_connect::connect::JobRun;

use super::{Attempt, Fault, Server};

/// How often a waiting thread checks for cancellation.
pub const TICK: Duration = Duration::from_millis(50);

/// What a capture or a sink waits for, and whether it is still wanted.
#[derive(Debug, Default)]
pub struct Monitor {
    is_cancelled: AtomicBool,
    waits_for: Mutex<Option<String>>,
    /// It is cancelled when this run aborts.
    run: Option<JobRun>,
}

impl Monitor {
    pub fn of(run: &JobRun) -> Self {
        Self { run: Some(run.without_sinks()), ..Self::default() }
    }

    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed) || self.run.as_ref().is_some_and(JobRun::is_aborted)
    }

    pub fn waits_for(&self) -> Option<String> {
        lock(&self.waits_for).clone()
    }

    pub fn set_waiting(&self, what: Option<String>) {
        *lock(&self.waits_for) = what;
    }

    pub fn pause(&self, time: Duration) -> Attempt<()> {
        let until = Instant::now() + time;
        while !self.is_cancelled() && Instant::now() < until {
            std::thread::sleep(TICK);
        }
        if self.is_cancelled() { Err(Fault::Cancelled) } else { Ok(()) }
    }
}

pub(super) struct Socket {
    stream: TcpStream,
    silence_max: Duration,
    monitor: Arc<Monitor>,
}

impl Socket {
    pub(super) fn open(server: &Server, monitor: &Arc<Monitor>) -> io::Result<Self> {
        let mut stream = Err(io::Error::other("the host has no address"));
        for address in (server.host.as_str(), server.port).to_socket_addrs()? {
            stream = stream.or_else(|_| TcpStream::connect_timeout(&address, server.timeout));
        }

        let stream = stream?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TICK))?;
        stream.set_write_timeout(Some(TICK))?;
        Ok(Self { stream, silence_max: server.timeout + server.heartbeat, monitor: monitor.clone() })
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
