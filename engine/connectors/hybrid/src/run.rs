//! What the readers of a table share.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use tiderace_base::batch::Weights;

use crate::barriers::Barriers;
use crate::connect::composite::Continuation;
use crate::connect::row_times::project;
use crate::connect::{SourceBatch, SourceReader};
use crate::error::{Diagnostic, Result};
use crate::nested::Nested;
use crate::position::Phase;
use crate::progress::Progress;
use crate::switch::{Boundary, Side, Switch};

/// A planned hybrid table.
#[derive(Clone, Debug)]
pub struct Table {
    pub name: String,
    pub schema: SchemaRef,
    pub history: Nested,
    /// The history again, with only the columns of offsets and event times.
    pub index: Nested,
    pub live: Nested,
    pub switch: Switch,
}

impl Table {
    pub fn nested(&self) -> [&Nested; 3] {
        [&self.history, &self.index, &self.live]
    }

    pub fn ask_live<T>(&self, ask: impl FnOnce(&dyn Continuation) -> Result<T>) -> Result<T> {
        let live = self.live.source.capabilities().continuation;
        self.live.qualified(ask(live.ok_or_else(|| Diagnostic::internal("the source continues no history"))?))
    }

    /// Adds these rows of a batch to its bad records.
    pub fn reject(&self, batch: &mut SourceBatch, rows: &[usize], reader: &dyn SourceReader) {
        if !rows.is_empty() {
            let origin = reader.split_name(batch.split).unwrap_or_else(|| self.name.clone());
            batch.rejected.extend(rows.iter().map(|row| self.switch.reject(&batch.rows.slice(*row, 1), &origin)));
        }
    }
}

/// One run of a table on one worker.
pub struct Run {
    pub table: Arc<Table>,
    /// The most advanced phase of this worker's cores in the checkpoint.
    pub restored: Phase,
    pub skips_bad_records: bool,
    pub barriers: Barriers,
    pub progress: Progress,
}

impl Run {
    /// Keeps the rows that `side` delivers, in the table's columns. `None` if that leaves nothing, as an empty batch has a
    /// [meaning of its own](SourceReader::manage_idleness).
    pub fn select(
        &self,
        mut batch: SourceBatch,
        side: Side,
        boundary: &Boundary,
        reader: &dyn SourceReader,
    ) -> Result<Option<SourceBatch>> {
        let (rows, unplaced) = self.table.switch.select(&batch.rows, side, boundary)?;
        self.table.reject(&mut batch, &unplaced, reader);

        let dropped = (batch.rows.num_rows() - rows.num_rows() - unplaced.len()) as u64;
        if dropped > 0 {
            self.progress.count(|counts| match side {
                Side::History => counts.after_switch += dropped,
                Side::Live => counts.before_switch += dropped,
            });
            if rows.num_rows() == 0 && batch.rejected.is_empty() {
                return Ok(None);
            }
        }

        Ok(Some(SourceBatch { weights: Weights::Ones(rows.num_rows()), rows: project(&rows, &self.table.schema)?, ..batch }))
    }
}
