//! One core's writer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::ids::Epoch;
use tiderace_connect::connect::outbox::{Outbox, OutboxWriter};
use tiderace_connect::connect::{Changes, Rejected, SinkWriter};
use tiderace_connect::format::records::RecordEncoder;

use super::ledger::{TRANSACTION_BYTES_MAX, TRANSACTION_ROWS_MAX};
use super::publisher::Publisher;
use super::settings::Settings;
use super::{SharedPublisher, change};

/// How often a writer without checkpoints checks that Redis still has its rows.
const VERIFY_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Writer {
    settings: Arc<Settings>,
    encoder: Option<Box<dyn RecordEncoder>>,
    rejected: Vec<Rejected>,
    outlet: Outlet,
}

enum Outlet {
    Outbox(OutboxWriter),
    Direct(Buffer),
    /// Another worker publishes.
    None,
}

/// The rows of the next transaction.
struct Buffer {
    publisher: SharedPublisher,
    records: Vec<Vec<u8>>,
    bytes: usize,
    verified: Instant,
}

impl Buffer {
    fn push(&mut self, record: Vec<u8>) -> Result<()> {
        self.bytes += record.len();
        self.records.push(record);
        if self.records.len() >= TRANSACTION_ROWS_MAX || self.bytes >= TRANSACTION_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        let records = std::mem::take(&mut self.records);
        let send =
            |publisher: &mut Publisher| if records.is_empty() { publisher.verify() } else { publisher.publish_records(&records) };
        self.publisher.with(send).unwrap_or_else(|| Err(Diagnostic::internal("the sink's run has ended")))?;
        self.bytes = 0;
        self.verified = Instant::now();
        Ok(())
    }
}

impl Writer {
    pub(super) fn new(settings: &Arc<Settings>, publisher: &SharedPublisher) -> Result<Self> {
        let outlet = match publisher.with(|publisher| publisher.outbox.as_ref().map(Outbox::writer)) {
            Some(Some(outbox)) => Outlet::Outbox(outbox),
            Some(None) => {
                Outlet::Direct(Buffer { publisher: publisher.clone(), records: Vec::new(), bytes: 0, verified: Instant::now() })
            }
            None => Outlet::None,
        };

        Self::with_outlet(settings, outlet)
    }

    pub(super) fn of_outbox(settings: &Arc<Settings>, outbox: &Outbox) -> Result<Self> {
        Self::with_outlet(settings, Outlet::Outbox(outbox.writer()))
    }

    fn with_outlet(settings: &Arc<Settings>, outlet: Outlet) -> Result<Self> {
        let encoder = settings.encoders.as_ref().map(|make| make()).transpose()?;
        Ok(Self { settings: settings.clone(), encoder, rejected: Vec::new(), outlet })
    }
}

impl SinkWriter for Writer {
    fn write(&mut self, _epoch: Epoch, changes: &Changes) -> Result<()> {
        self.settings.unsent.fetch_add(changes.rows.num_rows() as u64, Ordering::Relaxed);
        self.rejected = change::encode(&self.settings, self.encoder.as_mut(), changes, |parts| match &mut self.outlet {
            Outlet::Outbox(outbox) => outbox.append(parts),
            Outlet::Direct(buffer) => buffer.push(parts.concat()),
            Outlet::None => Err(Diagnostic::internal("the sink got rows on a worker that doesn't publish")),
        })?;
        self.settings.note_sent(self.rejected.len() as u64);
        Ok(())
    }

    fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected)
    }

    fn end_epoch(&mut self, _epoch: Epoch) -> Result<()> {
        match &mut self.outlet {
            Outlet::Direct(buffer) if !buffer.records.is_empty() || buffer.verified.elapsed() >= VERIFY_INTERVAL => {
                buffer.flush()
            }
            _ => Ok(()),
        }
    }

    fn prepare(&mut self) -> Result<Vec<String>> {
        if let Outlet::Outbox(outbox) = &mut self.outlet { outbox.prepare() } else { Ok(Vec::new()) }
    }

    fn finish(&mut self) -> Result<()> {
        if let Outlet::Direct(buffer) = &mut self.outlet { buffer.flush() } else { Ok(()) }
    }
}
