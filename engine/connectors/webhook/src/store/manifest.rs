//! The file that describes a table's logs.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::ops::Range;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tiderace_base::error::Result;
use tiderace_storage::replace_file;
use twox_hash::XxHash3_64;

use super::log::failed;

const FILE: &str = "table.json";
/// The version of this file and of the records.
const FORMAT: u32 = 1;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    format: u32,
    pub table: String,
    /// Tells these logs from any that replace them.
    pub id: String,
    /// How many logs of requests there are.
    pub logs: usize,
    /// The format of the bodies.
    pub layout: String,
    /// Requests before this one are in a checkpoint, and may be gone from the logs.
    pub checkpointed: u64,
    /// Requests whose loss the user has accepted. Their keys are void, so that they can be sent again.
    pub lost: Vec<Range<u64>>,
}

impl Manifest {
    pub fn new(table: &str) -> Self {
        let id = format!("{:016x}", RandomState::new().hash_one(table));
        Self { format: FORMAT, table: table.to_owned(), id, ..Self::default() }
    }

    pub fn read(folder: &Path) -> Result<Option<Self>> {
        let text = match fs::read_to_string(folder.join(FILE)) {
            Err(error) if is_absent(&error) => return Ok(None),
            read => read.map_err(|error| failed(folder, error))?,
        };
        let intact = text.trim_end().split_once('\n').filter(|(line, json)| *line == checksum(json));

        let (_, json) = intact.ok_or_else(|| failed(folder, format!("{FILE} is damaged")))?;
        match serde_json::from_str::<Self>(json) {
            Ok(manifest) if manifest.format == FORMAT => Ok(Some(manifest)),
            _ => Err(failed(folder, "it was written by a newer version").hint("run the job with that version")),
        }
    }

    /// Replaces the file atomically and durably.
    pub fn write(&self, folder: &Path) -> Result<()> {
        let json = serde_json::to_string(self).map_err(|error| failed(folder, error))?;
        replace_file(folder, FILE, format!("{}\n{json}\n", checksum(&json)).as_bytes()).map_err(|error| failed(folder, error))
    }
}

pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn checksum(json: &str) -> String {
    format!("xxh3 {:016x}", XxHash3_64::oneshot(json.as_bytes()))
}
