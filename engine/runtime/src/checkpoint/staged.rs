//! Writes a staged checkpoint: a stored one in the plan and shape of the next run, in each volume's `.start` folder.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tiderace_protocol::{Checkpoint, CorePart};
use tiderace_storage::{Checkpoints, Shard, create_directory, open_device};
use twox_hash::XxHash3_64;

use super::core::{VNODES_MAX, tables_failed};
use super::directory::{JOB_FILE, damaged, manifest_name, note_name, shown_name, unusable};
use super::manifest::{CoreNote, Form, Manifest, decode, encode};
use super::start::Start;
use super::{KEPT, columns};
use crate::error::Result;
use crate::ids::CoreId;
use crate::state::make_room;

/// Bytes that are captured at a time.
const SLICE_BYTES: usize = 1 << 20;
/// The longest single wait for evicted records.
const DEVICE_WAIT: Duration = Duration::from_millis(1);

/// Writes a core's tables and note to a `start` folder, as `version`.
pub(crate) fn write_core(
    start: &Path,
    core: CoreId,
    version: u64,
    vnodes: u32,
    shard: &mut Shard,
    note: &CoreNote,
) -> Result<CorePart> {
    let folder = start.join(format!("core-{core}"));
    let failed = |error| tables_failed(&folder, &error);
    let (device, _) = open_device(&folder, false).map_err(|error| unusable(&folder, &error))?;
    let mut checkpoints = Checkpoints::open(device, KEPT).map_err(failed)?;
    let mut writer = checkpoints.begin(version, vnodes.min(VNODES_MAX)).map_err(failed)?;
    writer.begin_all(shard.begin_capture(version, None).map_err(failed)?);

    let mut blocks = Vec::new();
    let mut more = true;
    while more {
        more = shard.capture_slice(SLICE_BYTES, &mut blocks);
        if shard.is_capture_waiting() {
            shard.complete_pending(DEVICE_WAIT);
        }
        make_room(shard)?;
        blocks.drain(..).try_for_each(|block| writer.push(&block)).map_err(failed)?;
    }

    writer.commit(note.records, &columns::of_note(note).map_err(|error| unusable(&folder, &error))?).map_err(failed)?;
    write_note(start, core, version, note)
}

/// Writes a core's note to a start's `folder`, as `version`.
pub(crate) fn write_note(folder: &Path, core: CoreId, version: u64, note: &CoreNote) -> Result<CorePart> {
    create_directory(folder).map_err(|error| unusable(folder, &error))?;
    let bytes = write(folder, note_name(version, core).as_str(), encode(note, Form::Dense))?;
    Ok(CorePart { version, checksum: Some(XxHash3_64::oneshot(&bytes)) })
}

/// Reads what [`write_note`] has written.
pub(crate) fn read_note(folder: &Path, core: CoreId, version: u64) -> Result<CoreNote> {
    let file = note_name(version, core);
    let bytes = fs::read(folder.join(file.as_str())).map_err(|error| unusable(&folder.join(file.as_str()), &error))?;
    decode(&bytes).map_err(|because| damaged(folder, file.as_str(), &because))
}

/// Writes the manifest, and gives a new volume the job's ID.
pub(crate) fn write_manifest(volume: &Path, checkpoint: &Checkpoint, is_published: bool) -> Result<()> {
    let folder = Start::folder(volume);
    let version = checkpoint.version;
    create_directory(&folder).map_err(|error| unusable(&folder, &error))?;
    write(&folder, manifest_name(version).as_str(), encode(&Manifest::new(checkpoint), Form::Readable))?;

    if is_published {
        write(&folder, shown_name(version).as_str(), encode(&version, Form::Readable))?;
    }

    if !volume.join(JOB_FILE).exists() {
        write(&folder, JOB_FILE, encode(&checkpoint.job, Form::Readable))?;
        let synced = fs::File::open(folder.join(JOB_FILE)).and_then(|file| file.sync_all());
        // The run makes the new name durable before it stores a manifest.
        synced.and_then(|()| fs::rename(folder.join(JOB_FILE), volume.join(JOB_FILE))).map_err(|e| unusable(volume, &e))?;
    }

    Ok(())
}

fn write(folder: &Path, file: &str, bytes: Result<Vec<u8>, String>) -> Result<Vec<u8>> {
    let bytes = bytes.map_err(|because| unusable(folder, &because))?;
    fs::write(folder.join(file), &bytes).map_err(|error| unusable(&folder.join(file), &error))?;
    Ok(bytes)
}
