//! Gets one core's records from the brokers: by fetching them directly, or through librdkafka.

mod backoff;
mod broker;
mod chunk;
mod cursor;
mod fetcher;
mod lookup;
mod queue;
mod session;
mod task;
mod topic_check;

use std::sync::Arc;
use std::time::Duration;

use rdkafka::ClientConfig;

use super::fetched::Wanted;
use super::intake::Intake;
use super::offset::PartitionOffset;
use super::scan::ReaderChoice;
use super::shared::SharedState;
use super::wakeup::Wakeup;
use crate::client::{Client, RECORD_OVERHEAD_BYTES};
use crate::connect::JobRun;
use crate::error::{Code, Diagnostic, Result};
use crate::login::Login;
use fetcher::Fetcher;
use queue::QueueFeed;
pub use queue::with_record;

/// A core's queue takes half of the core's share of the table's memory, between these bounds.
const QUEUE_BYTES: (usize, usize) = (2 << 20, 32 << 20);

/// The settings of both feeds.
pub fn config(login: &Login, run: &JobRun) -> ClientConfig {
    // The limits apply to each core's queue, however many partitions feed it: half for bytes, half for the records' overhead.
    let half = (run.buffer_bytes / run.local_cores().len().max(1) / 2).clamp(QUEUE_BYTES.0, QUEUE_BYTES.1) / 2;
    login.consumer(&[
        ("queued.max.messages.kbytes", &(half >> 10).to_string()),
        ("queued.min.messages", &(half / RECORD_OVERHEAD_BYTES).to_string()),
        ("fetch.min.bytes", "1"),
        ("fetch.max.bytes", "2097152"),
        ("max.partition.fetch.bytes", "1048576"),
        ("fetch.queue.backoff.ms", "5"),
        // Below the wait of an idle reader, which then wakes only for the broker's empty responses.
        ("fetch.wait.max.ms", "90"),
        ("enable.partition.eof", "true"),
        ("auto.offset.reset", "error"),
        ("isolation.level", "read_committed"),
        ("check.crcs", "true"),
    ])
}

/// How a feed's read has ended.
pub enum Read {
    /// The poll has no room for more.
    Full,
    Drained,
    /// The feed can't go on, for this reason. What it has delivered stands.
    Unsupported(String),
}

pub trait Feed: Send {
    /// Starts to read partitions from these offsets.
    fn assign(&mut self, partitions: &[(&PartitionOffset, i64)]) -> Result<()>;

    /// Records that were fetched before a pause may still be delivered.
    fn set_paused(&mut self, partition: &PartitionOffset, is_paused: bool) -> Result<()>;

    /// Delivers what is there, and waits up to `wait` if nothing is. The reader's [`Wakeup`] ends a long wait.
    fn read(&mut self, intake: &mut Intake<'_>, wait: Duration) -> Result<Read>;

    /// Why a partition can't be fetched, unless that was delivered as its error.
    fn waits_for(&self) -> Option<String> {
        None
    }
}

/// The feed that the table asks for.
pub fn open(shared: &SharedState, client: &Arc<Client>, wakeup: &Arc<Wakeup>, wanted: Wanted) -> Result<Box<dyn Feed>> {
    let choice = shared.scan.reader;
    if choice == ReaderChoice::Librdkafka {
        return Ok(Box::new(QueueFeed::new(shared, client, wakeup, wanted)?));
    }
    match Fetcher::new(config(&shared.login, &shared.run), &shared.login, wakeup, wanted, choice == ReaderChoice::Auto) {
        Ok(fetcher) => Ok(Box::new(fetcher)),
        Err(failure) => fall_back(shared, client, wakeup, wanted, &failure.to_string()),
    }
}

/// The feed that replaces one that is [unsupported](Read::Unsupported).
pub fn fall_back(
    shared: &SharedState,
    client: &Arc<Client>,
    wakeup: &Arc<Wakeup>,
    wanted: Wanted,
    reason: &str,
) -> Result<Box<dyn Feed>> {
    if shared.scan.reader == ReaderChoice::Native {
        let message = format!("the native reader cannot read from Kafka at {}: {reason}", shared.login.servers());
        return Err(Diagnostic::new(Code::InvalidOption, message).hint("remove 'scan.reader', so that librdkafka can take over"));
    }
    tracing::info!(table = shared.scan.table, "reading with librdkafka, which takes more CPU: {reason}");
    Ok(Box::new(QueueFeed::new(shared, client, wakeup, wanted)?))
}
