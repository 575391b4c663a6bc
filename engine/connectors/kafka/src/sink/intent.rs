//! A file in the outbox that describes a transaction from before its commit until it has ended on every partition: one line of JSON, then
//! the hash of that line.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::marker::Marker;
use crate::error::{Code, Diagnostic, Result};

/// The name includes the layout version.
const FILE: &str = "intent-1";
const UNFINISHED: &str = "intent.new";
/// Enough for a million partitions.
const FILE_BYTES_MAX: u64 = 64 << 20;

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
        let mut bytes = Vec::new();
        match File::open(folder.join(FILE)).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| failed(folder, &error))?,
        };
        let text = String::from_utf8_lossy(&bytes);
        let line = text.split_once('\n').filter(|(line, stored)| hash(line) == *stored);
        line.and_then(|(line, _)| serde_json::from_str(line).ok()).map(Some).ok_or_else(|| {
            Diagnostic::new(Code::CheckpointDamaged, format!("the outbox file {} is damaged", folder.join(FILE).display()))
                .hint("bring the file back from a copy: it says where the last transaction's records are")
        })
    }

    pub fn write(&self, folder: &Path) -> Result<()> {
        let write = || {
            let (line, mut file) = (serde_json::to_string(self)?, File::create(folder.join(UNFINISHED))?);
            file.write_all(format!("{line}\n{}", hash(&line)).as_bytes())?;
            file.sync_all()?;
            fs::rename(folder.join(UNFINISHED), folder.join(FILE))?;
            File::open(folder)?.sync_all()
        };
        write().map_err(|error| failed(folder, &error))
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
    Diagnostic::new(Code::CheckpointFailed, format!("the outbox file {}: {error}", folder.join(FILE).display()))
}
