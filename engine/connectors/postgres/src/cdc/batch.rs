//! The rows that a capture has read and not yet delivered.

use std::sync::Arc;

use serde_json::{Map, Value};
use tiderace_base::batch::Weights;
use tiderace_base::error::Result;
use tiderace_connect::connect::{Rejected, SourceBatch};
use tiderace_connect::format::columns::{FieldSet, Kind};
use tiderace_connect::format::rejected;

use super::ROWS;
use super::offset::Table;
use super::options::{Origin, Settings};
use crate::message::Cell;
use crate::values::append;

/// A batch ends at this many rows, unless that would split a transaction.
pub const BATCH_ROWS: usize = 4096;
/// The hard limit on a batch's input bytes.
pub const BATCH_BYTES_MAX: usize = 8 << 20;

pub struct Batch {
    settings: Arc<Settings>,
    fields: FieldSet,
    /// The weights of the valid rows.
    weights: Vec<i64>,
    rejected: Vec<Rejected>,
}

impl Batch {
    pub fn new(settings: &Arc<Settings>) -> Result<Self> {
        Ok(Self {
            fields: FieldSet::new(&settings.schema)?,
            settings: settings.clone(),
            weights: Vec::new(),
            rejected: Vec::new(),
        })
    }

    /// Adds a row whose cells begin with [`Settings::read`]. Old and new rows are validated separately, so a row that was
    /// rejected on insert is never retracted.
    pub fn push(&mut self, table: &Table, cells: &[Cell<'_>], weight: i64, committed_us: i64) {
        let (settings, rows) = (&self.settings, self.fields.rows());
        let only_key = settings.upsert_key.as_ref().filter(|_| weight < 0);
        let answer = self.fields.columns.iter_mut().zip(&settings.origins).try_for_each(|(column, origin)| {
            match (*origin, &mut column.kind) {
                (Origin::Cell(at), _) if only_key.is_some_and(|key| !key.contains(&settings.read[at])) => column.append_filler(),
                (Origin::Cell(at), _) => return append(column, cells.get(at).copied().flatten()),
                (Origin::Database, _) => return append(column, Some(&settings.server.database)),
                (Origin::Schema, _) => return append(column, Some(&table.schema)),
                (Origin::Table, _) => return append(column, Some(&table.name)),
                (Origin::Committed, Kind::Timestamp(times, _)) => times.append_value(committed_us),
                (Origin::Committed, _) => column.append_filler(),
            }
            Ok(())
        });
        match answer {
            Ok(()) => {
                self.fields.end_row();
                self.weights.push(weight);
            }
            Err(flaw) => {
                self.fields.kill_from(rows);
                let named =
                    settings.read.iter().zip(cells).map(|(at, cell)| (settings.declared[*at].clone(), Value::from(*cell)));
                let raw = Value::from(named.collect::<Map<_, _>>()).to_string();
                self.rejected.push(Rejected { position: None, ..rejected(*flaw, &table.full_name(), 0, raw.as_bytes()) });
            }
        }
    }

    pub fn take(&mut self) -> Result<Option<SourceBatch>> {
        if self.fields.rows() == 0 {
            return Ok(None);
        }
        let (weights, rejected) = (Weights::from_vec(std::mem::take(&mut self.weights)), std::mem::take(&mut self.rejected));
        Ok(Some(SourceBatch { split: ROWS, rows: self.fields.finish()?, weights, rejected }))
    }
}
