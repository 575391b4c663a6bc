//! Rows on their way to the table: as records of the outbox, and joined into inserts.
//!
//! ```text
//! record = "TRCH" 0 0 0 1, hash of the target u64, row limit of its insert u64, Arrow stream of one batch      little endian
//! ```
//! The batch's last column says which rows are deletes.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, UInt8Array, UInt64Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{concat_batches, interleave, take_record_batch};
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use bytes::Bytes;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::Rejected;
use tiderace_connect::format::cells::row_json;
use twox_hash::XxHash3_64;

use crate::options::Settings;
use crate::sql;
use crate::table::{Binding, Mode, Table};

const MAGIC: [u8; 8] = *b"TRCH\0\0\0\x01";
/// Less than the server's default block size.
pub(crate) const ROWS_MAX: usize = 1_000_000;
/// The limit of an insert, and of a row. It is part of the format: a retry must group the records as the first try did.
pub(crate) const BYTES_MAX: usize = 32 << 20;

pub(crate) struct Block {
    pub(crate) rows: RecordBatch,
    pub(crate) deleted: BooleanBuffer,
}

/// What a delete has in the columns outside its key.
#[derive(Clone, Copy)]
pub(crate) enum Deletes {
    /// Defaults, as the row stays in the table for good.
    Blank,
    /// The deleted row's values, where it has them. The table has accepted those before.
    WithValues,
}

/// Rows as the server reads them.
pub(crate) struct Insert {
    /// Their quoted names.
    pub(crate) columns: Vec<String>,
    pub(crate) data: Bytes,
}

impl Insert {
    pub(crate) fn statement(&self, table: &str) -> String {
        format!("INSERT INTO {table} ({}) FORMAT ArrowStream", self.columns.join(", "))
    }
}

/// How each of a sink's records begins.
pub(crate) fn signature(settings: &Settings) -> Vec<u8> {
    [MAGIC, XxHash3_64::oneshot(settings.target().as_bytes()).to_le_bytes()].concat()
}

impl Block {
    pub(crate) fn slice(&self, start: usize, length: usize) -> Self {
        Self { rows: self.rows.slice(start, length), deleted: self.deleted.slice(start, length) }
    }

    /// The rows at these positions.
    pub(crate) fn take(&self, rows: &[usize]) -> Result<Self> {
        let positions = UInt64Array::from_iter_values(rows.iter().map(|row| *row as u64));
        let deleted = rows.iter().map(|row| self.deleted.value(*row)).collect();
        Ok(Self { rows: take_record_batch(&self.rows, &positions).map_err(Diagnostic::internal)?, deleted })
    }

    /// The positions of all rows but these.
    pub(crate) fn others(&self, rows: impl IntoIterator<Item = usize>) -> Vec<usize> {
        let mut is_other = vec![true; self.rows.num_rows()];
        for row in rows {
            is_other[row] = false;
        }
        (0..is_other.len()).filter(|row| is_other[*row]).collect()
    }

    pub(crate) fn rejection(&self, settings: &Settings, row: usize, code: Code, message: &str) -> Rejected {
        let columns = self.rows.schema_ref().fields().iter().map(AsRef::as_ref).zip(self.rows.columns());
        let raw = row_json(columns, row, Rejected::RAW_BYTES_MAX);
        Rejected { code, message: message.to_owned(), origin: settings.target(), position: None, raw }
    }

    pub(crate) fn has_deletes(&self) -> bool {
        self.deleted.count_set_bits() > 0
    }

    /// The rows that the table would change, each with the reason. Of a delete only the key matters.
    pub(crate) fn flaws(&self, bindings: &[Binding]) -> Vec<(usize, String)> {
        let mut flaws = Vec::new();
        for (binding, column) in bindings.iter().zip(self.rows.columns()) {
            let unfit = !&binding.domain.contains(column);
            let rows = unfit.set_indices().filter(|row| binding.is_key || !self.deleted.value(*row));
            flaws.extend(rows.map(|row| (row, binding.flaw(column, row))));
        }

        flaws.sort_by_key(|(row, _)| *row);
        flaws.dedup_by_key(|(row, _)| *row);
        flaws
    }

    pub(crate) fn record(&self, settings: &Settings) -> Result<Vec<u8>> {
        let mut head = signature(settings);
        head.extend((settings.rows_max as u64).to_le_bytes());
        let mut columns = self.columns();
        columns.push(("", Arc::new(BooleanArray::from(self.deleted.clone()))));
        stream(head, columns).map_err(Diagnostic::internal)
    }

    /// The data is a single batch, so the server can't take a part of it for the whole.
    pub(crate) fn insert(
        &self,
        settings: &Settings,
        table: &Table,
        versions: impl IntoIterator<Item = u64>,
        deletes: Deletes,
    ) -> Result<Insert> {
        let bindings = table.columns.bind(settings, self.rows.schema_ref())?;
        if let Some((_, flaw)) = self.flaws(&bindings).first() {
            return Err(Diagnostic::new(Code::DatabaseRefused, format!("{} was altered: {flaw}", settings.target()))
                .hint("give the column its earlier type, and resume the job"));
        }

        let mut columns = self.columns();
        let has_deletes = self.has_deletes();
        for ((_, column), binding) in columns.iter_mut().zip(&bindings).filter(|(_, binding)| has_deletes && !binding.is_key) {
            let is_filled = match deletes {
                Deletes::Blank => self.deleted.clone(),
                Deletes::WithValues => &self.deleted & &!&binding.domain.contains(column),
            };
            let sources =
                Vec::from_iter(is_filled.iter().enumerate().map(|(row, is_filled)| if is_filled { (1, 0) } else { (0, row) }));
            *column =
                interleave(&[&**column, &*binding.domain.filler(column.data_type())], &sources).map_err(Diagnostic::internal)?;
        }

        for ((_, column), binding) in columns.iter_mut().zip(&bindings) {
            *column = binding.domain.as_sent(column)?;
        }

        match &table.mode {
            Mode::Upsert { version, deleted } => {
                columns.push((version, Arc::new(UInt64Array::from_iter_values(versions))));
                let mut flags = vec![0; self.deleted.len()];
                for row in self.deleted.set_indices() {
                    flags[row] = 1;
                }
                columns.push((deleted, Arc::new(UInt8Array::from(flags))));
            }
            Mode::Append(_) if has_deletes => return Err(edited()),
            Mode::Append(_) => {}
        }

        let names = columns.iter().map(|(name, _)| sql::name(name)).collect();
        Ok(Insert { columns: names, data: stream(Vec::new(), columns).map_err(Diagnostic::internal)?.into() })
    }

    fn columns(&self) -> Vec<(&str, ArrayRef)> {
        self.rows
            .schema_ref()
            .fields()
            .iter()
            .map(|field| field.name().as_str())
            .zip(self.rows.columns().iter().cloned())
            .collect()
    }
}

fn stream(mut head: Vec<u8>, columns: Vec<(&str, ArrayRef)>) -> Result<Vec<u8>, ArrowError> {
    /// Room for a column's description and padding.
    const OVERHEAD_BYTES: usize = 1024;

    // Growing would copy the rows again. Every column is written with a bitmap of its NULLs.
    let bytes = |array: &ArrayRef| array.to_data().get_slice_memory_size().unwrap_or(0) + array.len() / 8 + OVERHEAD_BYTES;
    head.reserve(columns.iter().map(|(_, array)| bytes(array)).sum::<usize>().min(2 * BYTES_MAX));

    let batch = RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, array)| (name, array, true)))?;
    let mut writer = StreamWriter::try_new(head, batch.schema_ref())?;
    writer.write(&batch)?;
    writer.into_inner()
}

fn edited() -> Diagnostic {
    Diagnostic::new(Code::CheckpointMismatch, "the checkpoint has unpublished rows that were written for another table or key")
        .hint("resume once with the job's previous SQL, which publishes them; then make the change")
}

/// Joins records into large blocks, as each insert makes parts that the server must merge. The result depends only on the records.
pub(crate) struct Joiner {
    signature: Vec<u8>,
    batches: Vec<RecordBatch>,
    rows: usize,
    bytes: usize,
}

impl Joiner {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self { signature: signature(settings), batches: Vec::new(), rows: 0, bytes: 0 }
    }

    /// Returns the earlier records if this one begins a new block.
    pub(crate) fn push(&mut self, record: &[u8]) -> Result<Option<Block>> {
        let (rows_max, data) = record.strip_prefix(&self.signature[..]).and_then(<[u8]>::split_first_chunk).ok_or_else(edited)?;
        let batch = StreamReader::try_new(data, None).and_then(|mut reader| reader.next().transpose());
        let batch = batch.map_err(Diagnostic::internal)?.ok_or_else(|| Diagnostic::internal("a record has no rows"))?;
        let fits = (self.rows + batch.num_rows()) as u64 <= u64::from_le_bytes(*rows_max)
            && self.bytes + record.len() <= BYTES_MAX
            && self.batches.first().is_none_or(|first| first.schema_ref() == batch.schema_ref());
        let full = if fits { None } else { self.take()? };

        self.rows += batch.num_rows();
        self.bytes += record.len();
        self.batches.push(batch);
        Ok(full)
    }

    pub(crate) fn take(&mut self) -> Result<Option<Block>> {
        let batches = std::mem::take(&mut self.batches);
        self.rows = 0;
        self.bytes = 0;
        let Some(first) = batches.first() else { return Ok(None) };
        let mut rows = concat_batches(first.schema_ref(), &batches).map_err(Diagnostic::internal)?;
        let deleted = rows.remove_column(rows.num_columns() - 1).as_boolean().values().clone();
        Ok(Some(Block { rows, deleted }))
    }
}
