//! One core's writer. It rejects the rows that the table would change, while they can still follow `on_error`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use arrow::buffer::BooleanBuffer;
use arrow::compute::cast;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::ids::Epoch;
use tiderace_connect::connect::outbox::{Outbox, OutboxWriter};
use tiderace_connect::connect::{Changes, Rejected, RowKind, SinkWriter};

use crate::block::{BYTES_MAX, Block, Joiner};
use crate::options::Settings;
use crate::publisher::Publisher;
use crate::table::Binding;

const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Writer {
    settings: Arc<Settings>,
    bindings: Arc<[Binding]>,
    outlet: Outlet,
    rejected: Vec<Rejected>,
}

enum Outlet {
    Outbox(OutboxWriter),
    Direct { publisher: Arc<Publisher>, joiner: Joiner, flushed: Instant },
}

impl Writer {
    pub(crate) fn new(publisher: Arc<Publisher>) -> Self {
        let settings = publisher.client.settings.clone();
        let bindings = publisher.bindings.clone();
        if let Some(outbox) = &publisher.outbox {
            return Self::of_outbox(settings, bindings, outbox);
        }

        let outlet = Outlet::Direct { publisher, joiner: Joiner::new(&settings), flushed: Instant::now() };
        Self { settings, bindings, outlet, rejected: Vec::new() }
    }

    pub(crate) fn of_outbox(settings: Arc<Settings>, bindings: Arc<[Binding]>, outbox: &Outbox) -> Self {
        Self { settings, bindings, outlet: Outlet::Outbox(outbox.writer()), rejected: Vec::new() }
    }

    fn without_flaws(&mut self, block: Block) -> Result<Block> {
        let flaws = block.flaws(&self.bindings);
        if flaws.is_empty() {
            return Ok(block);
        }

        self.rejected.extend(flaws.iter().map(|(row, flaw)| block.rejection(&self.settings, *row, Code::FieldRange, flaw)));
        block.take(&block.others(flaws.into_iter().map(|(row, _)| row)))
    }

    /// Stores the block as records of at most `rows_max` rows.
    fn store(&mut self, block: &Block, rows_max: usize) -> Result<()> {
        for start in (0..block.rows.num_rows()).step_by(rows_max) {
            let rows = rows_max.min(block.rows.num_rows() - start);
            let part = block.slice(start, rows);
            let record = part.record(&self.settings)?;
            if record.len() <= BYTES_MAX {
                self.settings.progress.note_taken(rows);
                match &mut self.outlet {
                    Outlet::Outbox(outbox) => outbox.append(&[&record])?,
                    Outlet::Direct { publisher, joiner, .. } => {
                        if let Some(full) = joiner.push(&record)? {
                            self.rejected.extend(publisher.publish_block(&full)?.into_letters());
                        }
                    }
                }
            } else if rows > 1 {
                drop(record);
                self.store(&part, rows.div_ceil(2))?;
            } else {
                let message = format!("the row exceeds {BYTES_MAX} bytes");
                self.rejected.push(part.rejection(&self.settings, 0, Code::RecordTooLong, &message));
            }
        }

        Ok(())
    }
}

impl SinkWriter for Writer {
    fn write(&mut self, _epoch: Epoch, changes: &Changes) -> Result<()> {
        let schema = &self.settings.schema;
        let columns = changes.rows.columns().iter().zip(schema.fields()).map(|(column, field)| cast(column, field.data_type()));
        let rows = columns.collect::<Result<_, _>>().and_then(|columns| RecordBatch::try_new(schema.clone(), columns));

        let deleted = match &changes.kinds {
            Some(kinds) => {
                BooleanBuffer::collect_bool(kinds.len(), |row| matches!(kinds[row], RowKind::Delete | RowKind::UpdateBefore))
            }
            None => BooleanBuffer::new_unset(changes.rows.num_rows()),
        };

        let block = self.without_flaws(Block { rows: rows.map_err(Diagnostic::internal)?, deleted })?;
        self.store(&block, self.settings.rows_max)?;
        if self.settings.refusals.policy.keeps_rows() { self.finish() } else { Ok(()) }
    }

    fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected)
    }

    fn end_epoch(&mut self, _epoch: Epoch) -> Result<()> {
        match self.outlet {
            Outlet::Direct { flushed, .. } if flushed.elapsed() >= self.settings.flush_interval.unwrap_or(FLUSH_INTERVAL) => {
                self.finish()
            }
            _ => Ok(()),
        }
    }

    fn prepare(&mut self) -> Result<Vec<String>> {
        if let Outlet::Outbox(outbox) = &mut self.outlet { outbox.prepare() } else { Ok(Vec::new()) }
    }

    fn finish(&mut self) -> Result<()> {
        if let Outlet::Direct { publisher, joiner, flushed } = &mut self.outlet {
            if let Some(block) = joiner.take()? {
                self.rejected.extend(publisher.publish_block(&block)?.into_letters());
            }
            *flushed = Instant::now();
        }
        Ok(())
    }
}

/// The writer of a worker that doesn't publish.
pub(crate) struct Idle;

impl SinkWriter for Idle {
    fn write(&mut self, _epoch: Epoch, changes: &Changes) -> Result<()> {
        if changes.rows.num_rows() == 0 {
            Ok(())
        } else {
            Err(Diagnostic::internal("the sink got rows on a worker that doesn't publish"))
        }
    }

    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}
