//! Reads ranges of one order of a view as batches.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use arrow::array::RecordBatch;
use futures::{StreamExt, stream};
use tiderace_base::error::{Code, Diagnostic, Result};

use super::Rows;
use crate::store::order::Decoder;
use crate::store::scan::Scan;
use crate::store::{Snapshot, Store};

#[derive(Clone, Debug)]
pub(super) struct Reader {
    pub store: Arc<Store>,
    pub snapshot: Snapshot,
    pub view: usize,
    pub order: usize,
    pub decoder: Arc<Decoder>,
    pub scan: Scan,
    pub rows_left: usize,
}

impl Reader {
    /// Batches begin at `first_rows`, and double.
    pub fn into_stream(self, first_rows: usize) -> Rows {
        let batches = stream::try_unfold((self, first_rows), |(mut reader, batch_rows)| async move {
            let Some(batch) = reader.read(batch_rows)? else { return Ok(None) };
            if !reader.is_done() {
                // A long scan takes turns with other clients.
                tokio::task::yield_now().await;
            }
            Ok(Some((batch, (reader, batch_rows.saturating_mul(2)))))
        });
        batches.fuse().boxed()
    }

    fn is_done(&self) -> bool {
        self.scan.is_done() || self.rows_left == 0
    }

    pub fn read(&mut self, batch_rows: usize) -> Result<Option<RecordBatch>> {
        if self.is_done() {
            return Ok(None);
        }

        let content = self.store.content(&self.snapshot, self.view)?;
        let entries = self.scan.read(content.orders[self.order].sum(), self.rows_left.min(batch_rows))?;
        if entries.iter().any(|(_, weight)| weight < 0) {
            let message = format!("materialized view `{}` has a row with a negative count", self.store.infos[self.view].name);
            return Err(Diagnostic::new(Code::NegativeWeight, message).hint("the input retracted a row that was never inserted"));
        }

        self.rows_left -= entries.len();
        self.store.counters[self.view].rows_read.fetch_add(entries.len() as u64, Ordering::Relaxed);
        (!entries.is_empty()).then(|| self.decoder.decode(entries.iter().map(|(row, _)| row))).transpose()
    }
}
