//! The part of a join condition beyond key and time.

use arrow::array::ArrayRef;
use arrow::datatypes::SchemaRef;

use super::assemble;
use crate::OpCx;
use crate::batch::{DeltaBatch, Weights};
use crate::chain::{ChainCx, FusedChain};
use crate::error::Result;

/// A join's residual condition.
#[derive(Clone, Debug, PartialEq)]
pub struct Condition {
    /// The own columns of the left side, then those of the right.
    pub pairs: SchemaRef,
    /// Keeps the pairs that meet it.
    pub filter: FusedChain,
}

impl Condition {
    /// The indexes of the pairs that meet it, ascending. A pair on which it fails goes to the node's row policy, and is no match.
    pub(crate) fn passing(&self, columns: Vec<ArrayRef>, count: usize, cx: &mut OpCx<'_>) -> Result<Vec<u32>> {
        if count == 0 {
            return Ok(Vec::new());
        }
        // Pass the indexes as weights, which a chain keeps with their rows even when it bisects a failing batch.
        let numbered = DeltaBatch::new(assemble(&self.pairs, columns, count)?, Weights::Signed((1..=count as i64).collect()));
        let kept = self.filter.apply(numbered, &mut ChainCx { time_us: cx.time_us, watermark: cx.watermark, rows: cx.rows })?;
        Ok(kept.iter().flat_map(|part| (0..part.num_rows()).map(|row| part.weights.get(row) as u32 - 1)).collect())
    }
}
