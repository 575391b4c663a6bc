//! Completes an upsert whose source left out the values that didn't change.

use crate::error::{Code, Diagnostic, Result};
use crate::state::RowFormat;

const HINT: &str =
    "set REPLICA IDENTITY FULL on the table, then take a new snapshot: use `tiderace resync`, or a new checkpoint directory";

/// Where an upsert marks the values that it lacks; see [`UNCHANGED`](crate::connect::UNCHANGED).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unchanged {
    /// The table, for messages.
    pub table: String,
    /// The column of the bitmap.
    pub column: usize,
    /// For each column, the bits of the values that it is computed from, apart from the key's.
    pub bits: Vec<Vec<usize>>,
}

impl Unchanged {
    /// See the fields.
    #[must_use]
    pub fn new(table: String, column: usize, bits: Vec<Vec<usize>>) -> Self {
        Self { table, column, bits }
    }

    /// Writes to `out` the row `new` with the values of `old` that `bitmap` marks. `old` is the key's row, or why it is unknown.
    pub(crate) fn fill(
        &self,
        format: &RowFormat,
        bitmap: &[u8],
        old: Result<&[u8], &str>,
        mut new: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let lacks = |why: &str| {
            let message = format!("an update of `{}` lacks a TOASTed value that it did not change, and {why}", self.table);
            Diagnostic::new(Code::PartialRow, message).hint(HINT)
        };
        let is_marked = |bit: &usize| bitmap.get(bit / 8).is_some_and(|byte| byte >> (bit % 8) & 1 == 1);
        let mut old = if self.bits.iter().flatten().any(is_marked) { old.map_err(lacks)? } else { format.null_row() };
        out.clear();

        for (at, bits) in self.bits.iter().enumerate() {
            let old = format.take_value(at, &mut old)?;
            let new = format.take_value(at, &mut new)?;
            let marked = bits.iter().filter(|bit| is_marked(bit)).count();
            if marked > 0 && marked < bits.len() {
                let name = format.schema().field(at).name();
                return Err(lacks(&format!("the computed column `{name}` needs it together with other values")));
            }
            // The old row's bitmap is NULL.
            out.extend_from_slice(if marked > 0 || at == self.column { old } else { new });
        }

        Ok(())
    }
}
