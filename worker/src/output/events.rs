//! The log events of connectors, as notes for commands that have no log.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use tiderace_engine::connect::Secrets;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, SubscriberExt as _};

use super::layout::printable;

/// Further events are counted until the queue is read.
const QUEUED_MAX: usize = 256;
/// The longest prefix applies. Our crates that aren't listed are connectors, or log nothing.
const TARGETS: [(&str, LevelFilter); 16] = [
    ("tiderace_", LevelFilter::INFO),
    ("tiderace_runner::tables", LevelFilter::WARN),
    ("tiderace_access", LevelFilter::WARN),
    ("tiderace_pgwire", LevelFilter::WARN),
    ("tiderace_views", LevelFilter::WARN),
    ("tiderace_webhook", LevelFilter::WARN),
    ("tiderace_connect", LevelFilter::WARN),
    ("tiderace_runtime::checkpoint::remote", LevelFilter::WARN),
    ("tiderace_runtime::cores::affinity", LevelFilter::WARN),
    ("tiderace_runtime", LevelFilter::OFF),
    ("tiderace_runner::copies", LevelFilter::WARN),
    ("tiderace_runner", LevelFilter::OFF),
    ("tiderace_cluster", LevelFilter::OFF),
    ("tiderace_storage", LevelFilter::OFF),
    ("tiderace_telemetry", LevelFilter::OFF),
    ("tiderace_worker", LevelFilter::OFF),
];

/// A queue of events. The command prints them, so that they don't garble its progress lines.
#[derive(Debug)]
pub(crate) struct Events {
    queue: Receiver<String>,
    dropped: Arc<AtomicU64>,
    secrets: Secrets,
}

impl Events {
    /// Collects the events of this process from now on, unless it already has a subscriber.
    pub fn collect(secrets: Secrets) -> Self {
        let (events, subscriber) = Self::new(secrets);
        let _already_set = tracing::subscriber::set_global_default(subscriber);
        events
    }

    fn new(secrets: Secrets) -> (Self, impl Subscriber + Send + Sync) {
        let (sender, queue) = sync_channel(QUEUED_MAX);
        let dropped = Arc::<AtomicU64>::default();
        let layer = Collector { sender, dropped: dropped.clone() }.with_filter(Targets::new().with_targets(TARGETS));
        (Self { queue, dropped, secrets }, tracing_subscriber::registry().with(layer))
    }

    /// One line for each event since the last call.
    pub fn take(&self) -> Vec<String> {
        let mut lines: Vec<_> =
            self.queue.try_iter().take(QUEUED_MAX).map(|line| printable(&self.secrets.redact(&line))).collect();
        let dropped = self.dropped.swap(0, Ordering::Relaxed);
        lines.extend((dropped > 0).then(|| format!("… and {dropped} more messages from connectors")));
        lines
    }
}

struct Collector {
    sender: SyncSender<String>,
    dropped: Arc<AtomicU64>,
}

impl<S: Subscriber> Layer<S> for Collector {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = Line::default();
        event.record(&mut line);
        let prefix = if *event.metadata().level() <= Level::WARN { "warning: " } else { "" };
        let fields = if line.fields.is_empty() { String::new() } else { format!(" ({})", line.fields.join(", ")) };
        if self.sender.try_send(format!("{prefix}{}{fields}", line.message)).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[derive(Default)]
struct Line {
    message: String,
    fields: Vec<String>,
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            name => self.fields.push(format!("{name}={value:?}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_of_connectors_become_a_bounded_number_of_lines_without_secrets() {
        let (events, subscriber) = Events::new(Secrets::new([("db".to_owned(), "hunter2".to_owned())].into()));
        tracing::subscriber::with_default(subscriber, || {
            tracing::warn!(target: "tiderace_kafka::source", partition = 3, "cannot log in with hunter2");
            tracing::info!(target: "tiderace_connect::filesystem", "not shown");
            tracing::error!(target: "tiderace_storage_core::log", "not shown");
            tracing::error!(target: "openraft", "not shown");
            assert_eq!(events.take(), ["warning: cannot log in with SECRET 'db' (partition=3)"]);
            for _ in 0..QUEUED_MAX + 2 {
                tracing::info!(target: "tiderace_postgres", "reconnected");
            }
            assert_eq!(events.take()[QUEUED_MAX - 1..], ["reconnected", "… and 2 more messages from connectors"]);
        });
    }
}
