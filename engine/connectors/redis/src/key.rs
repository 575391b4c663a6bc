//! The Redis key of a row, and the text of a single value.

use arrow::array::RecordBatch;
use tiderace_base::error::Result;
use tiderace_connect::format::cells::Cells;
use tiderace_connect::format::scalar::TimestampStandard;

/// The sink's own keys begin with this.
pub(crate) const RESERVED_PREFIX: &str = "__tiderace:";

/// Prints the values of one column: strings and bytes as they are, other types as SQL does.
pub(crate) struct Printer {
    cells: Cells,
    text: String,
}

impl Printer {
    pub(crate) fn new(rows: &RecordBatch, column: usize) -> Result<Self> {
        Ok(Self { cells: Cells::new(rows.schema_ref().field(column), rows.column(column))?, text: String::new() })
    }

    /// `None` for NULL.
    pub(crate) fn get(&mut self, row: usize) -> Option<&[u8]> {
        if self.cells.is_null(row) {
            return None;
        }
        if let Some(bytes) = self.cells.bytes(row) {
            return Some(bytes);
        }

        self.text.clear();
        self.cells.write_text(row, TimestampStandard::Sql, &mut self.text);
        Some(self.text.as_bytes())
    }
}

/// The keys of a batch: the prefix, then the key columns joined by `:`.
pub(crate) struct Keys<'a> {
    prefix: &'a str,
    columns: Vec<Printer>,
    key: Vec<u8>,
}

impl<'a> Keys<'a> {
    pub(crate) fn new(prefix: &'a str, rows: &RecordBatch, columns: &[usize]) -> Result<Self> {
        let columns = columns.iter().map(|column| Printer::new(rows, *column)).collect::<Result<_>>()?;
        Ok(Self { prefix, columns, key: Vec::new() })
    }

    /// `None` if a column is NULL.
    pub(crate) fn get(&mut self, row: usize) -> Option<&[u8]> {
        self.key.clear();
        self.key.extend_from_slice(self.prefix.as_bytes());

        let (last, others) = self.columns.split_last_mut()?;
        for column in others {
            for byte in column.get(row)? {
                if matches!(byte, b':' | b'\\') {
                    self.key.push(b'\\');
                }
                self.key.push(*byte);
            }
            self.key.push(b':');
        }

        // The last column needs no escapes, so a single column can name any key that another program has written.
        self.key.extend_from_slice(last.get(row)?);
        Some(&self.key)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use arrow::array::{ArrayRef, StringArray};

    use super::*;

    #[test]
    fn composite_keys_never_collide() -> Result<()> {
        let texts = ["", ":", "\\", "a", "::", ":\\", "\\:", "\\\\", "a:", ":a"];
        let column =
            |step: usize| Arc::new(StringArray::from_iter_values((0..1000).map(|row| texts[row / step % 10]))) as ArrayRef;
        let rows = RecordBatch::try_from_iter([("a", column(1)), ("b", column(10)), ("c", column(100))]).expect("equal lengths");
        let mut keys = Keys::new("p:", &rows, &[0, 1, 2])?;
        assert_eq!(keys.get(831), Some(&b"p:\\::a:a:"[..]));
        assert_eq!((0..1000).map(|row| keys.get(row).map(<[u8]>::to_vec)).collect::<BTreeSet<_>>().len(), 1000);
        Ok(())
    }
}
