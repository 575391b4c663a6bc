//! Changes as lists of SQL literals, the statements that apply them, and their form in the outbox.
//!
//! ```text
//! record = length of the layout u32, layout as JSON, is a delete u8, length of the key u32, literals     little endian
//! ```
//! Only the first record of a piece has a layout. With it, a changed job can apply what the old one has left.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::outbox::OutboxWriter;

use super::values::has_key;
use crate::client::Cursor;

/// A batch ends with the change that passes this size.
const BATCH_BYTES: usize = 1 << 20;
/// The error of [`Layout::statement`] for a row that has a unique value of another key's row.
pub const OTHER_KEY: u64 = 1690;

/// Where the values of a change go. Names are quoted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    pub table: String,
    /// Those of the key come first.
    pub columns: Vec<String>,
    /// For each column of the key, an expression that tells the job's values apart. When a key changes only its spelling, the job
    /// deletes one and inserts the other, in any order. So an upsert waits for that delete, which applies only to its own spelling.
    pub key: Vec<String>,
    pub has_all_columns: bool,
    /// Whether a foreign key refers to the table.
    pub is_referenced: bool,
}

impl Layout {
    pub fn key_columns(&self) -> &[String] {
        &self.columns[..self.key.len()]
    }

    /// The key's columns whose collation takes different texts for equal.
    pub fn merging_columns(&self) -> impl Iterator<Item = &String> {
        self.columns.iter().zip(&self.key).filter(|(name, spelled)| name != spelled).map(|(name, _)| name)
    }

    pub fn merges_keys(&self) -> bool {
        self.key_columns() != self.key
    }

    /// Deletes the keys of the changes.
    pub fn delete(&self, changes: &[Change<'_>]) -> String {
        format!("DELETE FROM {} WHERE {}", self.table, has_key(self.key_columns(), &self.key, changes.iter().map(Change::key)))
    }

    /// Inserts the rows, or updates those of their keys.
    pub fn statement(&self, changes: &[Change<'_>]) -> String {
        let rows = Vec::from_iter(changes.iter().map(|change| &*change.values)).join("),(");
        let insert = format!("INSERT INTO {} ({}) VALUES ({rows})", self.table, self.columns.join(", "));
        let ([first, others @ ..], 1..) = (&self.columns[..], self.key.len()) else { return insert };

        // The clause applies to a duplicate in any unique index. If that is another key's row, the sum overflows.
        let mut is_same = Vec::from_iter(self.key_columns().iter().map(|name| format!("{name} <=> VALUES({name})")));
        let spelled = self.merging_columns();
        is_same.extend(spelled.map(|name| format!("CAST({name} AS BINARY) <=> CAST(VALUES({name}) AS BINARY)")));

        let guarded = format!("{first} = IF(~0 + (NOT ({})), VALUES({first}), NULL)", is_same.join(" AND "));
        let updates = Vec::from_iter([guarded].into_iter().chain(others.iter().map(|name| format!("{name} = VALUES({name})"))));
        format!("{insert} ON DUPLICATE KEY UPDATE {}", updates.join(", "))
    }
}

#[derive(Clone)]
pub struct Change<'a> {
    pub is_delete: bool,
    /// How much of `values` is the key; for a delete, all.
    pub key_bytes: usize,
    pub values: Cow<'a, str>,
}

impl<'a> Change<'a> {
    pub fn key(&self) -> &str {
        &self.values[..self.key_bytes]
    }

    pub fn to_owned(&self) -> Change<'static> {
        Change { values: self.values.to_string().into(), is_delete: self.is_delete, key_bytes: self.key_bytes }
    }

    /// `layout` is JSON, or empty.
    pub fn store(&self, layout: &[u8], outbox: &mut OutboxWriter) -> Result<()> {
        let [layout_bytes, key_bytes] = [layout.len(), self.key_bytes].map(|count| (count as u32).to_le_bytes());
        outbox.append(&[&layout_bytes, layout, &[self.is_delete.into()], &key_bytes, self.values.as_bytes()])
    }

    pub fn load(record: &'a [u8]) -> Option<(Option<Layout>, Self)> {
        let mut record = Cursor(record);
        let layout = Some(record.prefixed(4)?).filter(|json| !json.is_empty()).map(serde_json::from_slice).transpose().ok()?;
        let is_delete = record.byte()? == 1;
        let key_bytes = record.little(4)? as usize;
        let values = std::str::from_utf8(record.0).ok().filter(|values| values.is_char_boundary(key_bytes))?;
        Some((layout, Self { is_delete, key_bytes, values: values.into() }))
    }
}

pub fn unknown_format() -> Diagnostic {
    Diagnostic::new(Code::CheckpointDamaged, "the outbox holds rows for MySQL in an unknown format")
}

/// Changes in their order.
#[derive(Default)]
pub struct Batch {
    values: String,
    /// Whether each is a delete, the length of its key, and its end.
    changes: Vec<(bool, usize, usize)>,
}

impl Batch {
    pub fn push(&mut self, change: &Change<'_>) {
        self.values.push_str(&change.values);
        self.changes.push((change.is_delete, change.key_bytes, self.values.len()));
    }

    pub fn rows(&self) -> u64 {
        self.changes.len() as u64
    }

    pub fn bytes(&self) -> usize {
        self.values.len()
    }

    pub fn is_full(&self) -> bool {
        self.values.len() >= BATCH_BYTES
    }

    pub fn clear(&mut self) {
        self.values.clear();
        self.changes.clear();
    }

    pub fn changes(&self) -> Vec<Change<'_>> {
        let mut start = 0;
        let change = |&(is_delete, key_bytes, end): &(bool, usize, usize)| Change {
            is_delete,
            key_bytes,
            values: self.values[std::mem::replace(&mut start, end)..end].into(),
        };
        self.changes.iter().map(change).collect()
    }
}
