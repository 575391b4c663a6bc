//! The thread that reads the collection. After an outage it resumes from its last delivery, as a new run would.

mod collection;
mod event;
mod output;
mod snapshot;
mod stream;

use std::io;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::thread::JoinHandle;

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connection::capture::Delivery;
use tiderace_connect::connection::{Monitor, backoff};

use crate::client::{Attempt, Fault};
use crate::offset::{Offset, Progress};
use crate::options::{Settings, Start};
use collection::Collection;
use output::Output;

/// The driver's futures are large.
const STACK_BYTES: usize = 8 << 20;

/// The thread ends when a snapshot alone is complete. `bytes_max` is the size of a delivery.
pub fn start(
    settings: Arc<Settings>,
    offset: Offset,
    bytes_max: usize,
    sender: SyncSender<Delivery>,
    monitor: Arc<Monitor>,
) -> io::Result<JoinHandle<Result<()>>> {
    spawn(move || {
        if settings.start == Start::Snapshot && offset.progress == Progress::Complete {
            return Ok(());
        }
        Output::new(&settings, offset, bytes_max, &sender, &monitor)
            .and_then(|mut output| read_with_retries(&settings, &monitor, &mut output))
            .map_err(|fault| fault.diagnose(&settings.server, &settings.namespace))
    })
}

/// Fails if the collection was replaced, or the oplog no longer reaches back to `offset`.
pub fn check_resumable(settings: Arc<Settings>, offset: Offset) -> Result<()> {
    if offset.collection.is_none() || settings.start == Start::Snapshot {
        return Ok(());
    }

    // The caller may be on an async runtime, where another one cannot block.
    let thread = spawn(move || {
        Collection::open(&settings, offset.collection.as_deref(), Arc::default(), 0)
            .and_then(|collection| stream::open(&collection, &offset, None).map(drop))
            .map_err(|fault| fault.diagnose(&settings.server, &settings.namespace))
    });
    let thread = thread.map_err(|error| Diagnostic::new(Code::SourceUnavailable, format!("cannot start a thread: {error}")))?;
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<JoinHandle<T>> {
    std::thread::Builder::new().name("mongodb-cdc".into()).stack_size(STACK_BYTES).spawn(work)
}

fn read_with_retries(settings: &Settings, monitor: &Arc<Monitor>, output: &mut Output<'_>) -> Attempt<()> {
    let mut has_connected = output.offset.collection.is_some();
    loop {
        let collection = Collection::open(settings, output.offset.collection.as_deref(), monitor.clone(), output.failures);
        has_connected |= collection.is_ok();
        let why = match collection.and_then(|collection| read(&collection, output)) {
            // A server that has never answered is more likely a mistake than an outage.
            Err(Fault::Unavailable(why)) if has_connected => why,
            Err(Fault::SnapshotExpired) => "it has no snapshot to read from".to_owned(),
            outcome => return outcome,
        };

        let pause = backoff(output.failures.into());
        output.roll_back(format!("{}, which is unavailable: {why}", settings.server))?;
        monitor.pause(pause)?;
    }
}

fn read(collection: &Collection<'_>, output: &mut Output<'_>) -> Attempt<()> {
    output.offset.collection = Some(collection.uuid.clone());
    if let Some(time) = output.offset.last_change {
        stream::check_not_restored(collection, time)?;
    }

    let start = collection.settings.start;
    if output.offset.progress != Progress::Complete {
        match start {
            Start::Initial | Start::Snapshot => snapshot::read(collection, output)?,
            Start::Latest => output.offset.time = collection.opened_at,
            Start::After(time) => output.offset.time = time,
        }
        output.offset.progress = Progress::Complete;
        output.deliver()?;
    }
    if start == Start::Snapshot { Ok(()) } else { stream::follow(collection, output, None) }
}
