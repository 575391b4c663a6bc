//! The capture's thread, as the source's reader sees it.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use tiderace_base::error::{Diagnostic, Result};
use tiderace_connect::connect::{JobRun, SourceReader};
use tiderace_connect::connection::Monitor;
use tiderace_connect::connection::capture::{CaptureReader, CaptureThread, DELIVERIES_MAX, Delivery};

use crate::capture;
use crate::offset::{Offset, Progress};
use crate::options::{Settings, Start};

struct Thread {
    settings: Arc<Settings>,
    monitor: Arc<Monitor>,
    bytes_max: usize,
    /// Until the first poll.
    unstarted: Option<(Offset, SyncSender<Delivery>)>,
    running: Option<JoinHandle<Result<()>>>,
}

pub fn open(settings: Arc<Settings>, offset: Offset, run: &JobRun, monitor: Arc<Monitor>) -> Box<dyn SourceReader> {
    let (sender, deliveries) = sync_channel(DELIVERIES_MAX);
    let entries = vec![offset.entry()];
    let is_complete = offset.progress == Progress::Complete;
    let awaits_start = settings.start == Start::Latest && run.checkpoints.is_some() && offset.collection.is_none();
    let [snapshot, changes] = ["snapshot", "changes"].map(|part| format!("the {part} of '{}'", settings.namespace));

    let bytes_max = run.buffer_bytes / (DELIVERIES_MAX + 2);
    let thread = Thread { settings, monitor, bytes_max, unstarted: Some((offset, sender)), running: None };
    let reader = CaptureReader::new(thread, deliveries, entries)
        .awaiting_start(awaits_start.then(|| run.clone()))
        .after_snapshot(is_complete)
        .with_split_names(snapshot, changes);
    Box::new(reader)
}

impl CaptureThread for Thread {
    fn start(&mut self) -> io::Result<()> {
        let Some((offset, sender)) = self.unstarted.take() else { return Ok(()) };
        self.running = Some(capture::start(self.settings.clone(), offset, self.bytes_max, sender, self.monitor.clone())?);
        Ok(())
    }

    fn outcome(&mut self) -> Option<Result<()>> {
        let joined = self.running.take()?.join();
        Some(joined.unwrap_or_else(|_| Err(Diagnostic::internal("the thread of 'mongodb-cdc' has panicked"))))
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.monitor.cancel();
    }
}
