//! Turns encoded left rows and their versions into output rows.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, Int64Array, RecordBatch, TimestampMicrosecondArray, UInt32Array};

use super::AsOfPlan;
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::state::Rows;
use crate::time_join::input::Side;
use crate::time_join::{LEFT, RIGHT, assemble, taken};
use crate::{OpCx, Output, PORT_MAIN, SLICE_BYTES, SLICE_ROWS};

/// Results of one call.
#[derive(Default)]
pub(in crate::time_join) struct Joined {
    left: Rows,
    /// For each left row: the time it looked up, and which of `right` it matched.
    times: Vec<i64>,
    partners: Vec<Option<u32>>,
    right: Rows,
    /// Empty if all rows are inserts.
    pub weights: Vec<i64>,
}

impl Joined {
    /// A version is its time, then its row.
    pub(in crate::time_join) fn push(&mut self, left: &[u8], time_us: i64, version: Option<&[u8]>) {
        self.left.push(left);
        self.times.push(time_us);
        self.partners.push(version.map(|_| self.right.len() as u32));
        if let Some(version) = version {
            self.right.push(&version[8..]);
        }
    }

    pub(in crate::time_join) fn is_full(&self) -> bool {
        self.left.len() >= SLICE_ROWS || self.left.byte_len() + self.right.byte_len() >= SLICE_BYTES
    }

    pub(in crate::time_join) fn emit(
        self,
        plan: &AsOfPlan,
        sides: &[Side; 2],
        cx: &mut OpCx<'_>,
        out: &mut Output,
    ) -> Result<()> {
        let Self { left, mut times, mut partners, right, weights } = self;
        if left.is_empty() {
            return Ok(());
        }

        let mut weights = if weights.is_empty() { Weights::Ones(left.len()) } else { Weights::from_vec(weights) };
        let with_partner = |partners: &[Option<u32>]| -> UInt32Array {
            UInt32Array::from_iter_values((0..partners.len() as u32).filter(|row| partners[*row as usize].is_some()))
        };

        let mut columns = sides[LEFT].format.decode_columns(left.iter())?;
        let mut versions = sides[RIGHT].format.decode_columns(right.iter())?;
        if let Some(condition) = &plan.condition {
            let rows = with_partner(&partners);
            let pairs = [taken(&columns, &rows)?, versions.clone()].concat();
            partners.fill(None);
            for pair in condition.passing(pairs, rows.len(), cx)? {
                partners[rows.value(pair as usize) as usize] = Some(pair);
            }
        }

        if partners.contains(&None) {
            if !plan.is_outer {
                let rows = with_partner(&partners);
                columns = taken(&columns, &rows)?;
                times = rows.values().iter().map(|row| times[*row as usize]).collect();
                weights = weights.take(rows.values());
                partners.retain(Option::is_some);
            }
            versions = taken(&versions, &partners.into())?;
        }

        columns.extend(versions);
        out.emit(PORT_MAIN, DeltaBatch::new(output_rows(plan, columns, times)?, weights));
        Ok(())
    }
}

/// The output for the columns of both sides; `times` are the left rows' lookup times.
pub(super) fn output_rows(plan: &AsOfPlan, mut columns: Vec<ArrayRef>, times: Vec<i64>) -> Result<RecordBatch> {
    let count = times.len();
    let left = &plan.inputs[LEFT];
    if let Some(at) = left.time.filter(|_| plan.shows_offsets) {
        let own = left.times(&columns, count)?;
        let offsets_ms = Int64Array::from_iter_values(times.iter().zip(&own).map(|(asked, own)| asked.wrapping_sub(*own) / 1000));
        let asked = TimestampMicrosecondArray::new(times.into(), columns[at].nulls().cloned());
        let asked = asked.with_data_type(columns[at].data_type().clone());
        columns.extend([Arc::new(offsets_ms) as ArrayRef, Arc::new(asked)]);
    }

    assemble(&plan.output, columns, count)
}
