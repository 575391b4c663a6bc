//! Rows and the offset after them, which reach the reader together or not at all.

use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use tiderace_connect::connection::Monitor;
use tiderace_connect::connection::capture::Delivery;

use crate::client::{Attempt, Fault};
use crate::decode::Rows;
use crate::offset::{Offset, Progress};
use crate::options::Settings;

/// A transaction of this size stays in one epoch, however small the job's memory is.
const TRANSACTION_BYTES_MIN: usize = 1 << 20;

pub struct Output<'a> {
    pub rows: Rows<'a>,
    pub offset: Offset,
    /// Failed attempts since the server last sent data.
    pub failures: u32,
    delivered: Offset,
    delivered_at: Instant,
    bytes_max: usize,
    sender: &'a SyncSender<Delivery>,
    monitor: &'a Monitor,
}

impl<'a> Output<'a> {
    pub fn new(
        settings: &'a Settings,
        offset: Offset,
        bytes_max: usize,
        sender: &'a SyncSender<Delivery>,
        monitor: &'a Monitor,
    ) -> Attempt<Self> {
        Ok(Self {
            rows: Rows::new(&settings.layout, &settings.namespace, offset.id_types)?,
            delivered: offset.clone(),
            offset,
            failures: 0,
            delivered_at: Instant::now(),
            bytes_max: bytes_max.max(TRANSACTION_BYTES_MIN),
            sender,
            monitor,
        })
    }

    pub fn is_full(&self) -> bool {
        self.rows.bytes() >= self.bytes_max
    }

    /// Blocks under back-pressure.
    pub fn deliver(&mut self) -> Attempt<()> {
        self.deliver_unless_idle(Duration::ZERO)
    }

    /// Like [`Self::deliver`], but an offset without rows is delivered only once per `heartbeat`.
    pub fn deliver_unless_idle(&mut self, heartbeat: Duration) -> Attempt<()> {
        if std::mem::take(&mut self.failures) > 0 {
            self.monitor.waiting.set(None);
        }
        self.offset.id_types = self.rows.id_types;

        let rows = self.rows.take()?;
        let is_due = self.delivered_at.elapsed() >= heartbeat || !self.delivered.is_consistent();
        if !rows.is_empty() || is_due && self.offset != self.delivered {
            let is_snapshot_complete = self.offset.progress == Progress::Complete;
            let delivery = Delivery { rows, entries: vec![self.offset.entry()], is_snapshot_complete };
            self.sender.send(delivery).map_err(|_| Fault::Cancelled)?;
            self.delivered = self.offset.clone();
            self.delivered_at = Instant::now();
        }

        Ok(())
    }

    /// Returns to the last delivery after a failed attempt.
    pub fn roll_back(&mut self, waits_for: String) -> Attempt<()> {
        self.monitor.waiting.set(Some(waits_for));
        self.failures = self.failures.saturating_add(1);
        self.offset = self.delivered.clone();
        self.rows.take()?;
        Ok(())
    }
}
