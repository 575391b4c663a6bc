//! Reduces upserts that were held back to the last record of each key. The others are totals over a part of a snapshot or
//! transaction, which the source never had.

use std::collections::HashMap;
use std::path::Path;

use super::output_record::OutputRecord;
use crate::connect::outbox::Outbox;
use crate::error::Result;
use crate::table_files;

/// Names a piece that was held back, so that a later process sends the same records.
const FILE: &str = "held-1";
/// Keys beyond this much memory keep all their records.
const KEYS_BYTES_MAX: usize = 64 << 20;
/// The memory of a key besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The number of each key's last record.
#[derive(Default)]
pub struct Latest(HashMap<Box<[u8]>, u64>);

impl Latest {
    /// Durably records that these pieces are held back.
    pub fn note_held(folder: &Path, pieces: &[String]) -> Result<()> {
        let Some(first) = pieces.first() else { return Ok(()) };
        if table_files::read(folder, FILE)?.as_ref() == Some(first) { Ok(()) } else { table_files::write(folder, FILE, first) }
    }

    /// Empty unless some of the files were held back.
    pub fn read(outbox: &Outbox, folder: &Path, files: &[String]) -> Result<Self> {
        let mut last = HashMap::<Box<[u8]>, u64>::new();
        let mut number = 0;
        let mut bytes = 0;
        if table_files::read(folder, FILE)?.is_some_and(|held| files.contains(&held)) {
            outbox.read(files, &mut |record| {
                let key = OutputRecord::read(record)?.key.unwrap_or_default();
                if let Some(last) = last.get_mut(key) {
                    *last = number;
                } else if bytes < KEYS_BYTES_MAX {
                    bytes += key.len() + KEY_OVERHEAD_BYTES;
                    last.insert(key.into(), number);
                }
                number += 1;
                Ok(())
            })?;
        }

        Ok(Self(last))
    }

    /// Whether a later record replaces the one with this key and number.
    pub fn supersedes(&self, key: Option<&[u8]>, number: u64) -> bool {
        self.0.get(key.unwrap_or_default()).is_some_and(|last| number < *last)
    }
}
