//! The rows of the keys that a sink has written last. A rebuilt table has them as they were, and an older dump doesn't.

use std::sync::Mutex;

use tiderace_base::sync::lock;

use super::records::CommitRecord;
use super::target::Target;
use crate::client::{Attempt, Connection, identifier, literal};
use crate::column::Column;

/// Each takes up to two hashes in a record of 255 bytes.
pub const KEYS_MAX: usize = 5;
/// The hexadecimal digits of a hash.
const DIGITS: usize = 16;
/// The record of a sink that has nothing to compare.
const NONE: &str = "- - -";

/// Its record has a hash of the columns' types, the hashes of the keys, and a sum of the hashes of their rows.
pub struct Sample {
    record: CommitRecord,
    /// As literals, the newest last.
    keys: Mutex<Vec<String>>,
}

/// Appends `key`, and forgets the oldest beyond [`KEYS_MAX`].
pub fn remember(keys: &mut Vec<String>, key: &str) {
    keys.retain(|other| other != key);
    keys.push(key.to_owned());
    keys.drain(..keys.len().saturating_sub(KEYS_MAX));
}

impl Sample {
    pub fn new(record: CommitRecord) -> Self {
        Self { record, keys: Mutex::default() }
    }

    /// Follows the rows of a transaction, whose last keys are `written`.
    pub fn note(&self, connection: &mut Connection, target: &Target, written: &[String]) -> Attempt<()> {
        let mut keys = lock(&self.keys);
        for key in written {
            remember(&mut keys, key);
        }
        if keys.is_empty() {
            return self.clear(connection);
        }

        // A key that was deleted has only its literals.
        let names = target.key_layout().columns.join(", ");
        let rows = connection.rows(&format!(
            "{} WHERE ({names}) IN (({})) UNION ALL SELECT {}, '0' FROM (SELECT {}) AS written ({names})",
            select(target),
            keys.join("), ("),
            key_hash(target),
            keys.join(" UNION ALL SELECT "),
        ))?;
        let mut hashes = Vec::from_iter(rows.iter().map(|[key, _]| key.as_str()));
        hashes.sort_unstable();
        hashes.dedup();
        self.record.store(connection, &format!("{} {} {}", types_hash(target.columns()), hashes.join(","), sum(&rows)))
    }

    pub fn clear(&self, connection: &mut Connection) -> Attempt<()> {
        self.record.store(connection, NONE)
    }

    /// Whether the table has other rows for those keys, for which it is scanned. After a change of types that can't be told.
    pub fn differs(&self, connection: &mut Connection, target: &Target) -> Attempt<bool> {
        let Some([types, hashes, noted]) = self.record.lock::<String, 3>(connection)? else { return Ok(false) };
        let now = Column::of_table(connection, &target.name.condition())?;
        if types != types_hash(target.columns().filter_map(|column| now.get(&column.name.to_lowercase()))) {
            return Ok(false);
        }

        let hashes = Vec::from_iter(hashes.split(',').map(literal)).join(", ");
        let rows = connection.rows(&format!("{} WHERE {} IN ({hashes})", select(target), key_hash(target)))?;
        Ok(sum(&rows) != noted)
    }
}

fn key_hash(target: &Target) -> String {
    format!("left({}, {DIGITS})", target.key_hash())
}

/// Selects the hashes of each key and row.
fn select(target: &Target) -> String {
    let values = Vec::from_iter(target.columns().map(|column| format!("ifnull(sha2({}, 256), '')", identifier(&column.name))));
    format!("SELECT {}, left(sha2(concat_ws(' ', {}), 256), {DIGITS}) FROM {}", key_hash(target), values.join(", "), target.name)
}

fn sum(rows: &[[String; 2]]) -> String {
    let hashes = rows.iter().map(|[_, row]| u64::from_str_radix(row, 16).unwrap_or(0));
    format!("{:x}", hashes.fold(0, u64::wrapping_add))
}

fn types_hash<'a>(columns: impl Iterator<Item = &'a Column>) -> String {
    let types = String::from_iter(columns.map(|column| format!("{} {} {};", column.name, column.full_type, column.charset)));
    format!("{:x}", crc32fast::hash(types.as_bytes()))
}
