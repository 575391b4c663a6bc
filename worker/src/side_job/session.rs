//! What all steps of a command with side jobs share: its inputs, its messages, and waits that a signal ends.

use std::cell::Cell;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use tiderace_crds::MemorySize;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::runtime::restore::Shape;
use tiderace_node::job::machine;
use tiderace_node::job::planning::{Demand, Given};
use tiderace_node::job_file::JobFile;

use crate::output::console::Console;
use crate::output::events::Events;
use crate::output::progress::{bytes, duration};

const MEMORY_BYTES_DEFAULT: u64 = 1 << 30;
/// For each core. Half of it is state, which needs 4 MiB to spill.
const MEMORY_BYTES_MIN: u64 = 8 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const SLEEP_STEP: Duration = Duration::from_millis(50);
/// How long a read may deliver nothing.
const STALL_TIME_MAX: Duration = Duration::from_secs(300);

pub(crate) struct Session<'a> {
    pub console: &'a Console,
    pub file: &'a JobFile,
    pub given: Given,
    pub cores: usize,
    memory_bytes: usize,
    events: Events,
    signals: Option<Receiver<u8>>,
    signal: Cell<Option<u8>>,
    progress_shown: Cell<Instant>,
}

impl<'a> Session<'a> {
    /// `asked_cores` and `memory` are the user's flags.
    pub fn start(
        console: &'a Console,
        file: &'a JobFile,
        given: Given,
        asked_cores: Option<u16>,
        memory: Option<&MemorySize>,
    ) -> Result<Self> {
        let available = || machine::memory_available_bytes().map_or(u64::MAX, |bytes| bytes / 2).min(MEMORY_BYTES_DEFAULT);
        let memory_bytes = memory.map_or_else(available, MemorySize::bytes);
        let cores = Demand::decide(file, asked_cores, machine::cores_available())?.cores;
        let affordable = usize::try_from(memory_bytes / MEMORY_BYTES_MIN).unwrap_or(usize::MAX);
        if affordable < asked_cores.map_or(1, usize::from) {
            let message = format!("a comparison needs at least {} of memory for each core", bytes(MEMORY_BYTES_MIN));
            return Err(Diagnostic::new(Code::InvalidConfig, message).hint("raise --memory"));
        }

        Ok(Self {
            console,
            file,
            events: Events::collect(given.secrets.clone()),
            given,
            cores: cores.min(affordable),
            memory_bytes: usize::try_from(memory_bytes).unwrap_or(usize::MAX),
            signals: crate::signals::listen(),
            signal: Cell::new(None),
            progress_shown: Cell::new(Instant::now()),
        })
    }

    /// Where a side job runs whose plan is not that of a checkpoint.
    pub fn shape(&self) -> Shape {
        Shape::new(1, self.cores, self.file.max_parallelism)
    }

    /// For the state of operators. Connectors take a third as much for their buffers.
    pub fn state_bytes(&self) -> usize {
        self.memory_bytes / 2
    }

    /// For the hashes of rows.
    pub fn sorter_bytes(&self) -> usize {
        self.memory_bytes / 4
    }

    pub fn say(&self, text: &str) {
        self.console.info(&self.given.secrets.redact(text));
        self.progress_shown.set(Instant::now());
    }

    /// The signal that has arrived, if any.
    pub fn signal(&self) -> Option<u8> {
        self.signal.set(self.signal.get().or_else(|| self.signals.as_ref()?.try_recv().ok()));
        self.signal.get()
    }

    /// Fails after a signal, so that temporary files are removed on the way out.
    pub fn check_signal(&self) -> Result<()> {
        for text in &self.events.take() {
            self.say(text);
        }
        self.signal().map_or(Ok(()), |_| Err(Diagnostic::internal("interrupted")))
    }

    /// Call it often during long work.
    pub fn tick(&self, progress: impl FnOnce() -> String) -> Result<()> {
        if self.progress_shown.get().elapsed() >= PROGRESS_INTERVAL {
            self.say(&progress());
        }
        self.check_signal()
    }

    pub fn sleep(&self, time: Duration) -> Result<()> {
        let began = Instant::now();
        while let Some(rest) = time.checked_sub(began.elapsed()) {
            self.check_signal()?;
            std::thread::sleep(rest.min(SLEEP_STEP));
        }
        self.progress_shown.set(Instant::now());
        self.check_signal()
    }
}

/// Notices a read that has stopped.
pub(crate) struct Stall {
    count: u64,
    since: Instant,
}

impl Stall {
    pub fn new() -> Self {
        Self { count: 0, since: Instant::now() }
    }

    /// `count` grows while the read of `what` advances.
    pub fn check(&mut self, count: u64, what: &str) -> Result<()> {
        if count != self.count {
            self.count = count;
            self.since = Instant::now();
        } else if self.since.elapsed() >= STALL_TIME_MAX {
            let message = format!("no rows have come from {what} for {}", duration(STALL_TIME_MAX));
            return Err(Diagnostic::new(Code::SourceUnavailable, message).hint("check the server, and try again"));
        }
        Ok(())
    }
}

pub(crate) fn temporary_failed(error: std::io::Error) -> Diagnostic {
    Diagnostic::new(Code::WorkDirectory, format!("cannot use a temporary file: {error}"))
        .hint("set TMPDIR to a writable directory with enough room")
}
