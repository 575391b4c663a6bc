//! Checkpoints of a key-value store: those of shards, and the sessions in them.

use serde::Serialize;
use tiderace_storage_core::Device;
use tiderace_storage_core::inspect::{CheckpointReport, InspectError, Problem, checkpoint_note, inspect_checkpoint};

use super::SessionTable;

/// A session in a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct SessionReport {
    /// Its number.
    pub session: u64,
    /// The serial of its last change that the checkpoint holds.
    pub serial: u64,
}

/// A checkpoint of a key-value store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KvReport {
    /// Bytes of the values that are changed in place.
    pub value_bytes: u32,
    /// The number that the next session gets.
    pub next_session: u64,
    /// Sessions, ascending.
    pub sessions: Vec<SessionReport>,
    /// The checkpoint; its vnodes are the store's shards.
    pub checkpoint: CheckpointReport,
}

/// A checkpoint of the key-value store in a directory: that of `version`, or the newest.
pub fn inspect_kv(device: &mut (impl Device + ?Sized), version: Option<u64>, reads_data: bool) -> Result<KvReport, InspectError> {
    let checkpoint = inspect_checkpoint(device, version, reads_data)?;
    let mut report = KvReport { value_bytes: 0, next_session: 0, sessions: Vec::new(), checkpoint };

    // An unreadable manifest has already been reported as a problem.
    if let Some(note) = checkpoint_note(device, report.checkpoint.version)? {
        match SessionTable::decode(&note) {
            Ok(table) => {
                report.value_bytes = table.value_bytes;
                report.next_session = table.next_session;
                report.sessions =
                    table.serials.iter().map(|(session, serial)| SessionReport { session: *session, serial: *serial }).collect();
            }
            Err(because) => {
                let what = format!("the note is not a valid table of sessions: {because}");
                report.checkpoint.problems.push(Problem { file: report.checkpoint.file.clone(), offset: None, what });
            }
        }
    }

    Ok(report)
}
