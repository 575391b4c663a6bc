//! The capture's thread, as the readers of its tables see it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::thread::{Builder, JoinHandle, Thread};
use std::time::Duration;

use tiderace_base::error::Result;
use tiderace_connect::connect::SourceReader;
use tiderace_connect::connect::copy::Tracker;
use tiderace_connect::connect::log_progress::LogReporter;
use tiderace_connect::connection::capture::{CaptureReader, CaptureThread, DELIVERIES_MAX};

use super::capture::Capture;
use super::group::{Membership, Outlet, Session};
use super::offset::{Offset, awaits_snapshot};
use super::options::Start;
use crate::fault::TICK;

/// In a large group, readers wait longer for a delivery, as each timeout wakes a thread.
const WAIT_PER_READER: Duration = Duration::from_micros(400);
const WAIT_MAX: Duration = Duration::from_millis(200);

struct Member {
    session: Arc<Session>,
    /// One reader of a group holds it until its first poll.
    capture: Option<Capture>,
    thread: Option<JoinHandle<()>>,
    /// Measures the slots.
    watcher: Option<Thread>,
}

pub fn open(
    membership: &Membership,
    offset: Option<Offset>,
    tracker: Option<Tracker>,
    reporter: Option<LogReporter>,
) -> Result<Box<dyn SourceReader>> {
    let feed = membership.feed();
    let (queue, deliveries) = sync_channel(DELIVERIES_MAX);
    let run = feed.run();
    let awaits_start = feed.settings().start == Start::Latest && offset.is_none() && run.checkpoints.is_some();
    let mut entries = Vec::from_iter((offset.is_none() && feed.settings().start.has_snapshot()).then(awaits_snapshot));
    entries.extend(tracker.as_ref().map(Tracker::entry));

    let (session, readers) = membership.join(offset, Outlet { queue, tracker })?;
    let capture = readers.map(|readers| Capture::new(membership.group.clone(), session.clone(), readers));
    let member = Member { session, capture, thread: None, watcher: None };

    let sources = membership.group.sources();
    let reader = CaptureReader::new(member, deliveries, entries)
        .awaiting_start(awaits_start.then_some(run))
        .in_lockstep(sources > 1)
        .reporting(reporter)
        .with_wait((WAIT_PER_READER * sources as u32).clamp(TICK, WAIT_MAX));
    Ok(Box::new(reader))
}

impl CaptureThread for Member {
    fn start(&mut self) -> io::Result<()> {
        let Some(capture) = self.capture.take() else { return Ok(()) };
        self.watcher = Some(Builder::new().name("postgres-slot".into()).spawn(capture.watcher())?.thread().clone());
        self.thread = Some(Builder::new().name("postgres-cdc".into()).spawn(move || capture.run())?);
        Ok(())
    }

    fn note_received(&self) {
        if let Some(thread) = self.session.thread.get() {
            thread.unpark();
        }
    }

    fn outcome(&mut self) -> Option<Result<()>> {
        if let Some(Err(panic)) = self.thread.take().map(JoinHandle::join) {
            std::panic::resume_unwind(panic);
        }
        self.session.outcome.get().cloned()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.session.is_closed.store(true, Ordering::Relaxed);
        if let Some(thread) = &self.watcher {
            thread.unpark();
        }
    }
}
