//! Takes complete files to their locations.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use tempfile::{NamedTempFile, TempPath};
use tiderace_base::error::Result;

use super::failed;
use crate::store::{Store, in_parallel, is_local};
use crate::table::NewFile;

/// Small files wait for each other, so that their requests or syncs overlap.
const WAITING_FILES_MAX: usize = 64;
const WAITING_BYTES_MAX: u64 = 8 << 20;
const THREADS_MAX: usize = 8;

pub(super) struct Uploads {
    store: Store,
    scratch: PathBuf,
    waiting: Vec<(u32, TempPath, NewFile)>,
    done: BTreeMap<u32, NewFile>,
}

impl Uploads {
    pub fn new(store: Store, scratch: PathBuf) -> Self {
        Self { store, scratch, waiting: Vec::new(), done: BTreeMap::new() }
    }

    /// The local file for a location. A local table's is written in place, since readers only see what is committed.
    pub fn create(&self, root: &str, location: &str) -> Result<NamedTempFile> {
        if !is_local(location) {
            return NamedTempFile::new_in(&self.scratch).map_err(failed);
        }
        // A file in a new folder of that name would be lost when the table is put back.
        fs::metadata(root).map_err(failed)?;
        Path::new(location).parent().map_or(Ok(()), fs::create_dir_all).map_err(failed)?;
        let file = File::create_new(location).map_err(failed)?;
        Ok(NamedTempFile::from_parts(file, TempPath::try_from_path(location).map_err(failed)?))
    }

    pub fn push(&mut self, number: u32, local: TempPath, file: NewFile) -> Result<()> {
        self.waiting.push((number, local, file));
        let bytes: u64 = self.waiting.iter().map(|(.., file)| file.bytes).sum();
        if self.waiting.len() >= WAITING_FILES_MAX || bytes >= WAITING_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    /// All files, by number.
    pub fn finish(mut self) -> Result<Vec<NewFile>> {
        self.flush()?;
        Ok(self.done.into_values().collect())
    }

    fn flush(&mut self) -> Result<()> {
        in_parallel(&self.waiting, THREADS_MAX, |(_, local, file)| self.store.upload(local, &file.location))?;
        for (number, mut local, file) in self.waiting.drain(..) {
            local.disable_cleanup(true);
            self.done.insert(number, file);
        }
        Ok(())
    }
}
