//! The rows that a capture has read and not yet delivered.

use std::sync::Arc;

use serde_json::{Map, Value};
use tiderace_base::batch::Weights;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::copy::ReplacedCount;
use tiderace_connect::connect::{Rejected, SourceBatch};
use tiderace_connect::connection::capture::ROWS;
use tiderace_connect::format::columns::{Column, Decode, FieldSet, Kind};
use tiderace_connect::format::rejected;

use super::offset::Table;
use super::options::{Origin, Settings};
use crate::fault::PgResult;
use crate::message::Cell;
use crate::values::{TextForm, append};

/// A batch ends at this many rows.
pub const BATCH_ROWS: usize = 4096;
/// A batch ends at this many bytes of input.
pub const BATCH_BYTES_MAX: usize = 8 << 20;

pub struct Batch {
    settings: Arc<Settings>,
    fields: FieldSet,
    /// The weights of the valid rows.
    weights: Vec<i64>,
    rejected: Vec<Rejected>,
    replaced: ReplacedCount,
    bytes: usize,
    /// The value of [`Origin::Unchanged`] in the current row.
    unchanged: Vec<u8>,
    /// Earlier batches of the same delivery.
    full: Vec<SourceBatch>,
}

impl Batch {
    pub fn new(settings: &Arc<Settings>) -> Result<Self> {
        Ok(Self {
            fields: FieldSet::new(&settings.schema)?,
            settings: settings.clone(),
            weights: Vec::new(),
            rejected: Vec::new(),
            replaced: ReplacedCount::default(),
            bytes: 0,
            unchanged: Vec::new(),
            full: Vec::new(),
        })
    }

    /// Adds a row whose cells begin with [`Settings::read`]. Old and new rows are validated separately, so a row that was
    /// rejected on insert is never retracted. `update` is set for an upsert of an existing key, and lists the cells that
    /// the job takes from its state.
    pub fn push(
        &mut self,
        table: &Table,
        cells: &[Cell<'_>],
        update: Option<&[usize]>,
        weight: i64,
        committed_us: i64,
    ) -> PgResult<()> {
        let settings = &self.settings;
        let rows = self.fields.rows();
        let unchanged = update.unwrap_or_default();
        self.unchanged.clear();

        if !unchanged.is_empty() {
            let is_unchanged = |origin: &Origin| matches!(origin, Origin::Cell(at) if unchanged.contains(at));
            let byte = |origins: &[Origin]| origins.iter().rfold(0, |byte, origin| byte << 1 | u8::from(is_unchanged(origin)));
            self.unchanged.extend(settings.origins.chunks(8).map(byte));
        }

        let only_key = settings.upsert_key.as_ref().filter(|_| weight < 0);
        let answer = self.fields.columns.iter_mut().zip(&settings.origins).try_for_each(|(column, origin)| {
            match (*origin, &mut column.kind) {
                (Origin::Cell(at), _) if only_key.is_some_and(|key| !key.contains(&settings.read[at])) => column.append_filler(),
                (Origin::Cell(at), _) if unchanged.contains(&at) => column.append_filler(),
                (Origin::Cell(at), _) => {
                    let form = table.columns[settings.read[at]].form;
                    if append_or_replace(column, cells.get(at).copied().flatten(), form, settings)? {
                        self.replaced.add(column.field.name(), weight);
                    }
                }
                (Origin::Database, _) => return append(column, Some(&settings.server.database), TextForm::default()),
                (Origin::Schema, _) => return append(column, Some(&table.schema), TextForm::default()),
                (Origin::Table, _) => return append(column, Some(&table.name), TextForm::default()),
                (Origin::Committed, Kind::Timestamp(times, _)) => times.append_value(committed_us),
                (Origin::Unchanged, Kind::Bytes(bitmaps)) if update.is_some() => bitmaps.append_value(&self.unchanged),
                (Origin::Committed | Origin::Unchanged, _) => column.append_filler(),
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
                let row = Rejected { position: None, ..rejected(*flaw, &table.full_name(), 0, raw.as_bytes()) };
                if let Some(reason) = settings.copy().and_then(|copy| copy.pause_for(&row)) {
                    return Err(table.fault(Diagnostic::new(row.code, reason)));
                }
                self.rejected.push(row);
            }
        }

        self.bytes += cells.iter().flatten().map(|cell| cell.len()).sum::<usize>();
        if self.fields.rows() >= BATCH_ROWS || self.bytes >= BATCH_BYTES_MAX { Ok(self.seal()?) } else { Ok(()) }
    }

    fn seal(&mut self) -> Result<()> {
        if self.fields.rows() > 0 {
            let weights = Weights::from_vec(std::mem::take(&mut self.weights));
            let rejected = std::mem::take(&mut self.rejected);
            self.full.push(SourceBatch { split: ROWS, rows: self.fields.finish()?, weights, rejected });
            lock(&self.settings.replaced).append(std::mem::take(&mut self.replaced));
            self.bytes = 0;
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.fields.rows() == 0 && self.full.is_empty()
    }

    pub fn take(&mut self) -> Result<Vec<SourceBatch>> {
        self.seal().map(|()| std::mem::take(&mut self.full))
    }
}

/// Like [`append`], but returns `true` if it has put NULL for a value that the target of a copy can't hold.
fn append_or_replace(column: &mut Column, cell: Cell<'_>, form: TextForm, settings: &Settings) -> Decode<bool> {
    let Some(replaced) = settings.replaced_values else { return append(column, cell, form).map(|()| false) };
    let is_float = matches!(column.kind, Kind::F32(_) | Kind::F64(_));
    if replaced.non_finite && is_float && matches!(cell, Some("NaN" | "Infinity" | "-Infinity")) && column.field.is_nullable() {
        column.append_filler();
        return Ok(true);
    }

    // The slot of a value that doesn't fit is NULL, but that of an array has its first elements.
    let is_null = |column: &Column| !matches!(column.kind, Kind::List { .. }) || cell.is_some_and(|text| !text.starts_with('{'));
    match append(column, cell, form) {
        Err(_) if column.field.is_nullable() && is_null(column) => Ok(true),
        appended => appended.map(|()| false),
    }
}
