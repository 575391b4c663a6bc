//! Uploads and downloads of files of any size. They go in parts, so that no request runs into its timeout and memory is bounded.

use std::collections::VecDeque;
use std::io::{self, Read, Write};

use futures::executor::block_on;
use object_store::{MultipartUpload, ObjectStoreExt, PutPayload};

use super::object::answered;
use super::{CheckpointStore, CheckpointStoreError, ObjectCheckpointStore, failure};
use crate::device::FileName;

/// The size of a part, unless the file would have more than [`PARTS_MAX`].
const PART_BYTES: u64 = 8 << 20;
/// S3's limit.
const PARTS_MAX: u64 = 10_000;
/// How many parts of one file are transferred at once.
const PARTS_IN_FLIGHT_MAX: usize = 3;

impl ObjectCheckpointStore {
    /// Stores the next `bytes` of `source`, and blocks until they are durable. Unlike [`CheckpointStore::create`] it replaces an
    /// existing file, so no other process may use the name.
    pub fn upload(&self, file: &FileName, bytes: u64, source: &mut dyn Read) -> Result<(), CheckpointStoreError> {
        let store = self.store.clone();
        let path = self.path(file);
        let failed = |error| failure::of_file("upload", file, &error);
        if bytes <= PART_BYTES {
            let data = read_part(file, source, bytes)?;
            let put = async move { answered(bytes as usize, || store.put(&path, data.clone())).await };
            return block_on(self.spawn(put))?.map(drop).map_err(failed);
        }

        let mut upload = block_on(self.spawn(async move { store.put_multipart(&path).await }))?.map_err(failed)?;
        let sent = send_parts(self, file, bytes, source, upload.as_mut());
        let is_sent = sent.is_ok();
        let ended =
            block_on(self.spawn(async move { if is_sent { upload.complete().await.map(drop) } else { upload.abort().await } }));
        sent.and(ended?.map_err(failed))
    }

    /// Writes the first `bytes` of a file to `target`, fewer if the file is shorter. Blocks until then.
    pub fn download(&self, file: &FileName, bytes: u64, target: &mut dyn Write) -> Result<(), CheckpointStoreError> {
        // An empty file is asked for, too, as it may be missing.
        let offsets = (0..bytes.max(1)).step_by(PART_BYTES as usize);
        let mut parts = offsets.map(|offset| self.read_part(file, offset, PART_BYTES.min(bytes - offset) as usize));
        let mut in_flight: VecDeque<_> = parts.by_ref().take(PARTS_IN_FLIGHT_MAX).collect();
        while let Some(part) = in_flight.pop_front() {
            target.write_all(&block_on(part)?).map_err(|error| local("write", file, &error))?;
            in_flight.extend(parts.next());
        }

        Ok(())
    }
}

fn send_parts(
    store: &ObjectCheckpointStore,
    file: &FileName,
    bytes: u64,
    source: &mut dyn Read,
    upload: &mut dyn MultipartUpload,
) -> Result<(), CheckpointStoreError> {
    let part_bytes = PART_BYTES.max(bytes.div_ceil(PARTS_MAX));
    let mut in_flight = VecDeque::new();
    let mut left = bytes;
    loop {
        while left > 0 && in_flight.len() < PARTS_IN_FLIGHT_MAX {
            let length = left.min(part_bytes);
            in_flight.push_back(store.spawn(upload.put_part(read_part(file, source, length)?)));
            left -= length;
        }
        let Some(part) = in_flight.pop_front() else { return Ok(()) };
        block_on(part)?.map_err(|error| failure::of_file("upload", file, &error))?;
    }
}

fn read_part(file: &FileName, source: &mut dyn Read, bytes: u64) -> Result<PutPayload, CheckpointStoreError> {
    let mut data = vec![0; bytes as usize];
    source.read_exact(&mut data).map_err(|error| local("read", file, &error))?;
    Ok(data.into())
}

fn local(verb: &str, file: &FileName, error: &io::Error) -> CheckpointStoreError {
    CheckpointStoreError::Failed {
        what: format!("{verb} the local copy of {file}"),
        because: error.to_string(),
        is_transient: false,
    }
}
