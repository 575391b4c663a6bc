//! The parent's handle of a worker process: its socket, and the threads that forward its output.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::SyncSender;
use std::thread::JoinHandle;
use std::time::Duration;

use super::child::COMMAND;
use super::messages::{self, Assignment, Order, Report};

/// How long a worker may take to read a message.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
const FORWARD_BUFFER_BYTES: usize = 64 << 10;

/// What happened to a worker.
pub(super) enum Event {
    Report(usize, Report),
    /// Its socket is closed, after all its reports.
    Closed(usize),
    /// What it prints cannot be written.
    OutputFailed(io::Error),
}

/// A worker process; killed on drop.
pub(super) struct Process {
    child: Child,
    socket: UnixStream,
}

impl Process {
    /// Starts a worker, and returns the threads that forward its stdout and stderr. It is killed when the calling thread ends.
    pub fn start(assignment: &Assignment, events: &SyncSender<Event>) -> io::Result<(Self, [JoinHandle<()>; 2])> {
        let ordinal = assignment.node.ordinal;
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;

        let (stdout, their_stdout) = io::pipe()?;
        let (stderr, their_stderr) = io::pipe()?;

        // This is the running program even if its file has been replaced.
        let child = Command::new("/proc/self/exe")
            .arg0("tiderace")
            .args([COMMAND, &ordinal.to_string()])
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(their_stdout)
            .stderr(their_stderr)
            .spawn()?;

        let mut process = Self { child, socket };
        let forwarders = [forwarder(stdout, io::stdout(), events.clone())?, forwarder(stderr, io::stderr(), events.clone())?];
        let mut reports = BufReader::new(process.socket.try_clone()?);
        let events = events.clone();
        std::thread::Builder::new().name(format!("worker-{ordinal}")).spawn(move || {
            while let Ok(report) = messages::receive(&mut reports) {
                if events.send(Event::Report(ordinal, report)).is_err() {
                    return;
                }
            }
            let _parent_is_done = events.send(Event::Closed(ordinal));
        })?;

        match messages::send(&process.socket, assignment) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(error),
            Err(_) => process.kill(),
            Ok(()) => {}
        }

        Ok((process, forwarders))
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn send(&self, order: &Order) {
        // If it has died, that is an event of its own.
        let _died = messages::send(&self.socket, order);
    }

    /// Asks it to exit at once.
    pub fn dismiss(&self) {
        let _died = self.socket.shutdown(Shutdown::Write);
    }

    fn kill(&mut self) {
        let _has_exited = self.child.kill();
    }

    /// How it ended. One that has closed its socket but still runs is killed.
    pub fn reap(mut self) -> io::Result<ExitStatus> {
        self.kill();
        self.child.wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        let _reaped = self.child.wait();
    }
}

fn forwarder(from: io::PipeReader, to: impl Write + Send + 'static, events: SyncSender<Event>) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name("forward".to_owned()).spawn(move || match forward(from, to) {
        // The worker's pipe is closed too, so it learns that nobody reads.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => drop(events.send(Event::OutputFailed(error))),
        _ => {}
    })
}

/// Copies whole lines, so that those of several workers don't mix. The unfinished last line of a killed worker is dropped.
fn forward(from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut from = BufReader::with_capacity(FORWARD_BUFFER_BYTES, from);
    let mut lines = Vec::new();
    loop {
        from.read_until(b'\n', &mut lines)?;
        if lines.last() != Some(&b'\n') {
            return Ok(());
        }

        let complete = from.buffer().iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        lines.extend_from_slice(&from.buffer()[..complete]);
        from.consume(complete);

        // Stdout and stderr hold their lock during the call.
        to.write_all(&lines)?;
        to.flush()?;
        lines.clear();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    struct Writes(Vec<String>);

    impl Write for Writes {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.push(String::from_utf8_lossy(bytes).into_owned());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn only_whole_lines_are_forwarded() {
        let mut writes = Writes(Vec::new());
        forward(b"a\nb\nc".chain(&b"d"[..]).chain(&b"e\ntorn"[..]), &mut writes).unwrap();
        assert_eq!(writes.0, ["a\nb\n", "cde\n"]);
    }
}
