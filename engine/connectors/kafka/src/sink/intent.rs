//! A file in the outbox that describes a transaction from before its commit until it has ended on every partition: one line of JSON, then
//! the hash of that line.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::marker::Marker;
use crate::error::{Code, Diagnostic, Result};
use crate::table_files;

/// The name includes the layout version.
const FILE: &str = "intent-1";

/// The first and the last offset of a transaction's records, by partition.
pub type Spans = BTreeMap<i32, (i64, i64)>;

#[derive(Serialize, Deserialize)]
pub struct Intent {
    /// The broker's marker if the transaction is aborted, and if it is committed.
    pub before: Option<Marker>,
    pub after: Marker,
    /// Its records are those from this one up to `after.records`.
    pub first: u64,
    /// The number of partitions that the records were spread over.
    pub partitions: i32,
    pub spans: Spans,
    /// The partitions whose outcome can't be inferred from the marker.
    pub doubted: BTreeSet<i32>,
}

impl Intent {
    pub fn read(folder: &Path) -> Result<Option<Self>> {
        let Some(text) = table_files::read(folder, FILE)? else { return Ok(None) };
        let line = text.split_once('\n').filter(|(line, stored)| hash(line) == *stored);
        line.and_then(|(line, _)| serde_json::from_str(line).ok()).map(Some).ok_or_else(|| {
            Diagnostic::new(Code::CheckpointDamaged, format!("outbox file {} is corrupt", folder.join(FILE).display()))
                .hint("restore the file from a backup; it records the offsets of the last transaction")
        })
    }

    pub fn write(&self, folder: &Path) -> Result<()> {
        let line = serde_json::to_string(self).map_err(Diagnostic::internal)?;
        table_files::write(folder, FILE, &format!("{line}\n{}", hash(&line)))
    }

    /// Not durable: a file that reappears after a crash is still correct.
    pub fn remove(folder: &Path) -> Result<()> {
        match fs::remove_file(folder.join(FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(folder, &error)),
            _ => Ok(()),
        }
    }
}

fn hash(line: &str) -> String {
    format!("{:016x}", XxHash3_64::oneshot(line.as_bytes()))
}

fn failed(folder: &Path, error: &io::Error) -> Diagnostic {
    Diagnostic::new(Code::CheckpointFailed, format!("cannot remove {}: {error}", folder.join(FILE).display()))
}
