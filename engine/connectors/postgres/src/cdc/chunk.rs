//! The queries of a snapshot. Each reads one chunk of a table, in the order of its key.

use std::sync::Arc;

use tiderace_connect::connect::SourceBatch;

use super::audit;
use super::batch::{BATCH_ROWS, Batch};
use super::offset::Table;
use super::options::Settings;
use crate::catalog::Attribute;
use crate::connection::{Connection, identifier, list, literal};
use crate::fault::PgResult;
use crate::message::Cell;
use crate::selection;

/// The values of a table's key.
pub type Key = Vec<String>;

/// The next rows of a chunk.
pub struct Part {
    pub batches: Vec<SourceBatch>,
    /// The last key; `None` at the end of the table.
    pub through: Option<Key>,
    /// What the rows add to [`Table::checksum`].
    pub checksum: u64,
    pub bytes: usize,
}

pub struct ChunkReader {
    pub table: Table,
    pub settings: Arc<Settings>,
    /// A part ends at this many bytes of input.
    pub part_bytes_max: usize,
    pub chunk_rows: u64,
    columns: String,
    key: String,
    /// The cells that are also the key, which the server then needn't print twice.
    repeated: Vec<usize>,
    /// The condition for the rows to read, unless all are.
    selected: Option<String>,
}

impl ChunkReader {
    pub fn new(table: Table, settings: Arc<Settings>, part_bytes_max: usize) -> Self {
        let mut columns = Vec::from_iter(settings.cells(&table).map(column));
        let (read, of_key) = columns.split_at(settings.read.len());
        let repeated: Option<Vec<usize>> = of_key.iter().map(|part| read.iter().position(|column| column == part)).collect();
        let repeated = repeated.unwrap_or_default();
        columns.truncate(columns.len() - repeated.len());

        let find = |name: &str| table.columns.get(settings.declared.iter().position(|declared| declared == name)?);
        let selected = settings.selected_keys.as_ref().and_then(|keys| selection::condition(keys, find));
        let key = list(table.key.iter().map(column));
        Self { columns: list(columns), key, repeated, selected, table, chunk_rows: settings.chunk_rows, settings, part_bytes_max }
    }

    /// Reads the chunk after a key. A table without a key is one chunk.
    pub fn read(
        &self,
        connection: &mut Connection,
        batch: &mut Batch,
        after: Option<&Key>,
        mut emit: impl FnMut(Part) -> PgResult<()>,
    ) -> PgResult<()> {
        let Self { table, settings, columns, .. } = self;
        let chunk_rows = if table.key.is_empty() { u64::MAX } else { self.chunk_rows };
        let chunk = if table.key.is_empty() { String::new() } else { format!("{} LIMIT {chunk_rows}", self.in_order(after)) };
        connection.send_query(&format!("SELECT {columns} FROM {} t {chunk}", table.alone()))?;

        let mut rows = 0_u64;
        let mut bytes = 0;
        let mut checksum = 0_u64;
        while let Some(mut cells) = connection.row()? {
            for at in &self.repeated {
                cells.push(cells.get(*at).copied().flatten());
            }
            batch.push(table, &cells, None, 1, 0)?;
            if table.checksum.is_some() {
                checksum = checksum.wrapping_add(audit::hash(settings, table, &cells));
            }
            rows += 1;
            bytes += cells.iter().flatten().map(|cell| cell.len()).sum::<usize>();

            if rows == chunk_rows || rows.is_multiple_of(BATCH_ROWS as u64) || bytes >= self.part_bytes_max {
                let through = Some(key_of(cells.iter().skip(settings.read.len())));
                emit(Part { batches: batch.take()?, through, checksum, bytes })?;
                checksum = 0;
                bytes = 0;
            }
        }

        if rows < chunk_rows { emit(Part { batches: batch.take()?, through: None, checksum, bytes }) } else { Ok(()) }
    }

    /// The key at which [`Self::read`] would end; `None` if the chunk is the table's last.
    pub fn end(&self, connection: &mut Connection, after: Option<&Key>) -> PgResult<Option<Key>> {
        let Self { table, key, .. } = self;
        let skipped = self.chunk_rows - 1;
        connection.send_query(&format!(
            "SELECT {key} FROM {} t {} OFFSET {skipped} LIMIT 1",
            table.alone(),
            self.in_order(after)
        ))?;

        let mut end = None;
        while let Some(cells) = connection.row()? {
            end = Some(key_of(cells.iter()));
        }
        Ok(end)
    }

    /// The clauses that select the rows after a key.
    fn in_order(&self, after: Option<&Key>) -> String {
        let key = &self.key;
        let is_after = after.map(|after| format!("({key}) > ({})", typed(&self.table, after)));
        let conditions = Vec::from_iter(is_after.into_iter().chain(self.selected.clone())).join(" AND ");
        let filter = if conditions.is_empty() { conditions } else { format!("WHERE {conditions}") };
        format!("{filter} ORDER BY {key}")
    }
}

/// A column of the table with the alias `t`.
pub fn column(attribute: &Attribute) -> String {
    format!("t.{}", identifier(&attribute.name))
}

/// The values of a key as expressions of its columns' types.
pub fn typed(table: &Table, key: &[impl AsRef<str>]) -> String {
    list(key.iter().zip(&table.key).map(|(value, attribute)| format!("{}::{}", literal(value.as_ref()), attribute.cast)))
}

fn key_of<'a>(cells: impl Iterator<Item = &'a Cell<'a>>) -> Key {
    cells.map(|cell| cell.unwrap_or_default().to_owned()).collect()
}
