//! Rows that a node gets before any live row, after an edit of the job. They wait in files that the start has prepared.
//!
//! A file is a sequence of frames: length (4 bytes), CRC-32C (4), whether there are weights (1), and an Arrow IPC stream.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::path::PathBuf;

use arrow::buffer::Buffer;

use crate::batch::DeltaBatch;
use crate::checkpoint::{damaged, unusable};
use crate::error::{Diagnostic, Result};
use crate::exchange::ipc;
use crate::operators::Port;

const HEADER_BYTES: usize = 9;

/// The backfills of one node on one core.
#[derive(Debug, Default)]
pub(crate) struct BackfillReader {
    files: Vec<(Port, PathBuf, BufReader<File>)>,
}

impl BackfillReader {
    /// Opens the file of each input. One that is missing has no rows for this core.
    pub fn open(files: &[(Port, PathBuf)]) -> Result<Self> {
        let mut opened = Vec::new();
        for (port, path) in files {
            match File::open(path) {
                Ok(file) => opened.push((*port, path.clone(), BufReader::new(file))),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(unusable(path, &error)),
            }
        }

        Ok(Self { files: opened })
    }

    pub fn is_done(&self) -> bool {
        self.files.is_empty()
    }

    /// The next rows, and the input that they are for. Blocks on the file, which was written just now.
    pub fn read(&mut self) -> Result<Option<(Port, DeltaBatch)>> {
        while let Some((port, path, file)) = self.files.last_mut() {
            let failed = |error: io::Error| unusable(path, &error);
            if file.fill_buf().map_err(failed)?.is_empty() {
                self.files.pop();
                continue;
            }

            let mut header = [0; HEADER_BYTES];
            file.read_exact(&mut header).map_err(failed)?;
            let number = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
            let mut stream = Vec::new();
            file.take(number(0).into()).read_to_end(&mut stream).map_err(failed)?;
            if crc32c::crc32c(&stream) != number(4) {
                return Err(damaged(path, "", "checksum mismatch"));
            }

            let batch = ipc::decode(Buffer::from_vec(stream), header[8] == 1).map_err(|because| damaged(path, "", &because))?;
            return Ok(Some((*port, batch)));
        }

        Ok(None)
    }
}

/// One frame of a backfill file.
pub(crate) fn encode_frame(batch: &DeltaBatch) -> Result<Vec<u8>> {
    let failed = |error: &dyn std::fmt::Display| Diagnostic::internal(format!("cannot encode the rows of a backfill: {error}"));
    let stream = ipc::encode(batch, Vec::new()).map_err(|error| failed(&error))?;
    let length = u32::try_from(stream.len()).map_err(|error| failed(&error))?;
    let checksum = crc32c::crc32c(&stream);
    Ok([&length.to_le_bytes()[..], &checksum.to_le_bytes(), &[u8::from(ipc::has_weights(batch))], &stream].concat())
}
