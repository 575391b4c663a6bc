//! One core's writer: turns rows into messages.

use std::sync::Arc;

use arrow::array::RecordBatch;
use tiderace_base::error::Result;
use tiderace_base::ids::Epoch;
use tiderace_connect::connect::outbox::{Outbox, OutboxWriter};
use tiderace_connect::connect::{Changes, Rejected, RowKind, SinkWriter};
use tiderace_connect::format::records::{RecordEncoder, Records};
use twox_hash::XxHash3_64;
use uuid::Uuid;

use super::message::Message;
use super::publisher::Publisher;
use super::queue::Queue;
use super::sender::Sender;
use super::settings::{BODY_BYTES_MAX, Batching, Settings};
use crate::delivery::renamed;
use crate::template::{Columns, Template, Values};

pub(super) struct Writer {
    settings: Arc<Settings>,
    encoder: Box<dyn RecordEncoder>,
    outlet: Outlet,
    batch: Vec<u8>,
    batch_rows: u64,
    rejected: Vec<Rejected>,
}

enum Outlet {
    Outbox(OutboxWriter),
    Direct(Arc<Sender>, Queue),
}

impl Writer {
    pub(super) fn new(publisher: &Publisher) -> Result<Self> {
        let settings = publisher.sender.settings.clone();
        let outbox = publisher.outbox.as_ref().filter(|_| settings.waits_for_checkpoint).map(Outbox::writer);
        let outlet = outbox.map_or_else(|| Outlet::Direct(publisher.sender.clone(), Queue::default()), Outlet::Outbox);
        Ok(Self { encoder: (settings.encoders)()?, settings, outlet, batch: Vec::new(), batch_rows: 0, rejected: Vec::new() })
    }

    fn encode(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>) -> Result<Records> {
        let mut records = Records::default();
        let Some(body) = &self.settings.body else { return self.encoder.encode(rows, kinds, &mut records).map(|()| records) };
        let columns = Columns::new(rows, body.columns(), self.settings.standard)?;

        let mut text = String::new();
        for row in 0..rows.num_rows() {
            text.clear();
            body.write_json(&columns, row, &mut text);
            records.bytes.extend_from_slice(text.as_bytes());
            records.end(row);
        }

        Ok(records)
    }

    fn add_to_batch(&mut self, batching: Batching, record: &[u8]) -> Result<()> {
        let [open, separator, close] = batching.punctuation;
        if self.batch_rows == batching.rows_max
            || self.batch.len() + separator.len() + record.len() + close.len() > batching.bytes_max
        {
            self.end_batch()?;
        }

        self.batch.extend_from_slice(if self.batch_rows == 0 { open } else { separator }.as_bytes());
        self.batch.extend_from_slice(record);
        self.batch_rows += 1;
        Ok(())
    }

    fn end_batch(&mut self) -> Result<()> {
        let Some(Batching { punctuation: [.., close], .. }) = self.settings.batching.filter(|_| self.batch_rows > 0) else {
            return Ok(());
        };
        self.batch.extend_from_slice(close.as_bytes());
        let rows = std::mem::take(&mut self.batch_rows);
        let body = std::mem::take(&mut self.batch);
        self.emit(0, rows, Values::new(), body)
    }

    fn emit(&mut self, lane: u64, rows: u64, values: Values, body: Vec<u8>) -> Result<()> {
        let message = Message {
            idempotency_key: Uuid::new_v4().to_string(),
            lane: self.settings.is_ordered().then_some(lane),
            rows,
            media_type: self.settings.media_type.to_owned(),
            values,
            body: body.into(),
        };

        self.settings.progress.note_taken(rows as usize);
        match &mut self.outlet {
            Outlet::Outbox(outbox) => outbox.append(&[message.head().as_bytes(), &message.body]),
            Outlet::Direct(_, queue) => {
                queue.push(message);
                if queue.is_full() { self.send_queue() } else { Ok(()) }
            }
        }
    }

    fn send_queue(&mut self) -> Result<()> {
        if let Outlet::Direct(sender, queue) = &mut self.outlet {
            self.rejected.extend(queue.send(sender, || Ok(()))?.into_letters());
        }
        Ok(())
    }
}

impl SinkWriter for Writer {
    fn write(&mut self, epoch: Epoch, changes: &Changes) -> Result<()> {
        let settings = self.settings.clone();
        let endpoint = &settings.endpoint;
        let rows = renamed(&changes.rows, &settings.schema)?;
        let in_head = Columns::new(&rows, endpoint.columns(), settings.standard)?;
        let in_key = Columns::new(&rows, settings.key.iter().flat_map(Template::columns), settings.standard)?;

        let mut key = String::new();
        for (row, record) in self.encode(&rows, changes.kinds.as_deref())?.iter() {
            let Some(record) = record.filter(|record| record.len() <= BODY_BYTES_MAX) else {
                self.rejected.push(endpoint.rejected(
                    &rows,
                    row,
                    format!("the body is NULL, or longer than {BODY_BYTES_MAX} bytes"),
                ));
                continue;
            };

            if let Some(batching) = settings.batching {
                self.add_to_batch(batching, record)?;
                continue;
            }

            // A request that can't be built must not enter the outbox.
            let values = in_head.values(row);
            if let Err(why) = endpoint.request(&endpoint.url, &values, "", None) {
                self.rejected.push(endpoint.rejected(&rows, row, why));
                continue;
            }

            key.clear();
            if let Some(template) = &settings.key {
                template.write_json(&in_key, row, &mut key);
            }
            self.emit(XxHash3_64::oneshot(key.as_bytes()), 1, values, record.to_vec())?;
        }

        if settings.refusals.policy.keeps_rows() { self.end_epoch(epoch) } else { Ok(()) }
    }

    fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected)
    }

    fn end_epoch(&mut self, _epoch: Epoch) -> Result<()> {
        if matches!(self.outlet, Outlet::Direct(..)) { self.finish() } else { Ok(()) }
    }

    fn prepare(&mut self) -> Result<Vec<String>> {
        self.end_batch()?;
        match &mut self.outlet {
            Outlet::Outbox(outbox) => outbox.prepare(),
            Outlet::Direct(..) => self.send_queue().map(|()| Vec::new()),
        }
    }

    fn finish(&mut self) -> Result<()> {
        self.prepare().map(drop)
    }
}
