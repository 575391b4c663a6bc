//! The values of the keys that a round has read, in a temporary file. Which of them are suspects is known only after the round.

use std::fs::File;
use std::io::{BufReader, Read as _, Seek as _, Write as _};

use arrow::row::Rows;
use tiderace_engine::error::Result;

use crate::side_job::session::temporary_failed;

/// A longer key is left out, so its table is read whole while it is a suspect. This limits memory and the length of queries.
const KEY_BYTES_MAX: usize = 1024;

/// Each batch has its table and its length, and then for each key the hash, the length and the bytes.
#[derive(Default)]
pub(super) struct KeyLog {
    file: Option<File>,
    batches: u64,
    buffer: Vec<u8>,
}

impl KeyLog {
    pub fn add(&mut self, table: usize, keys: &Rows, hash: impl Fn(usize) -> u64) -> Result<()> {
        self.buffer.clear();
        for (at, key) in keys.iter().enumerate().filter(|(_, key)| key.data().len() <= KEY_BYTES_MAX) {
            self.buffer.extend(hash(at).to_ne_bytes());
            self.buffer.extend((key.data().len() as u16).to_ne_bytes());
            self.buffer.extend(key.data());
        }

        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile().map_err(temporary_failed)?),
        };
        self.batches += 1;
        let header = [table, self.buffer.len()].map(usize::to_ne_bytes);
        file.write_all(header.as_flattened()).and_then(|()| file.write_all(&self.buffer)).map_err(temporary_failed)
    }

    /// Passes each key to `each`, with its table and its hash. `tick` is called for each batch.
    pub fn read(self, mut tick: impl FnMut() -> Result<()>, mut each: impl FnMut(usize, u64, &[u8])) -> Result<()> {
        let Self { file: Some(mut file), batches, mut buffer } = self else { return Ok(()) };
        file.rewind().map_err(temporary_failed)?;
        let mut file = BufReader::new(file);

        for _ in 0..batches {
            tick()?;
            let mut header = [[0; size_of::<usize>()]; 2];
            file.read_exact(header.as_flattened_mut()).map_err(temporary_failed)?;
            let [table, len] = header.map(usize::from_ne_bytes);
            buffer.resize(len, 0);
            file.read_exact(&mut buffer).map_err(temporary_failed)?;

            let mut rest = buffer.as_slice();
            while let Some((hash, after)) = rest.split_first_chunk()
                && let Some((len, after)) = after.split_first_chunk()
                && let Some((key, after)) = after.split_at_checked(u16::from_ne_bytes(*len).into())
            {
                each(table, u64::from_ne_bytes(*hash), key);
                rest = after;
            }
        }

        Ok(())
    }
}
