//! Finds rows by key. Each data file has an index file, which is built when it is missing or damaged.
//!
//! An index includes deleted rows, so it stays valid for as long as its data file exists.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use hashbrown::HashSet;
use roaring::RoaringTreemap;
use tempfile::TempDir;
use tiderace_base::error::{Diagnostic, Result};
use twox_hash::XxHash3_64;

use super::columns::Column;
use super::keys::{Entries, KeyEncoder, KeyFile, KeyFileWriter, Probe, Purpose, disk_failed};
use super::target::Target;
use crate::read::FileReader;
use crate::store::in_parallel;
use crate::table::{DataFile, FileRef, Snapshot};

#[derive(Debug)]
pub(super) enum IndexFolder {
    Lasting(PathBuf),
    Temporary(TempDir),
}

impl IndexFolder {
    pub fn new(lasting: Option<PathBuf>, scratch: &Path) -> Result<Self> {
        match lasting {
            Some(folder) => Ok(Self::Lasting(folder)),
            None => TempDir::with_prefix_in("tiderace-index-", scratch).map(Self::Temporary).map_err(disk_failed),
        }
    }

    pub fn path(&self) -> &Path {
        match self {
            Self::Lasting(folder) => folder,
            Self::Temporary(folder) => folder.path(),
        }
    }
}

pub(super) struct Index<'a> {
    target: &'a Target,
    folder: &'a Path,
    snapshot: &'a dyn Snapshot,
    key: &'a [usize],
    /// All that an index depends on, apart from its data file.
    signature: String,
}

impl<'a> Index<'a> {
    pub fn new(target: &'a Target, folder: &'a Path, snapshot: &'a dyn Snapshot, key: &'a [usize]) -> Result<Self> {
        std::fs::create_dir_all(folder).map_err(disk_failed)?;
        let columns = Column::all(snapshot.layout());
        let key_columns: Vec<_> = key.iter().map(|at| &columns[*at]).collect();
        let signature = serde_json::to_string(&(snapshot.table_id(), key_columns)).map_err(Diagnostic::internal)?;
        Ok(Self { target, folder, snapshot, key, signature })
    }

    /// For each file, the positions of all rows that have one of the sorted keys.
    pub fn find(&self, files: &[&FileRef], keys: &Entries) -> Result<Vec<RoaringTreemap>> {
        let probe = Probe::new(keys);
        in_parallel(files, self.target.readers(), |file| {
            self.target.check_running()?;
            let path = self.folder.join(self.name_of(file));
            let find = || KeyFile::open(&path).and_then(|index| probe.find(&index, &index.footer::<()>()?.1));
            find().or_else(|_| self.build(file, &path).and_then(|()| find()))
        })
    }

    /// Removes everything but the indexes of these files.
    pub fn retain(&self, files: &[FileRef]) -> Result<()> {
        let names: HashSet<_> = files.iter().map(|file| self.name_of(file)).collect();
        for entry in std::fs::read_dir(self.folder).map_err(disk_failed)? {
            let entry = entry.map_err(disk_failed)?;
            if !names.contains(&entry.file_name()) {
                std::fs::remove_file(entry.path()).map_err(disk_failed)?;
            }
        }
        Ok(())
    }

    fn name_of(&self, file: &DataFile) -> OsString {
        let identity = [&self.signature, &file.location, &file.partition, &file.bytes.to_string()].map(String::as_str).join("\0");
        let [high, low] = [0, 1].map(|seed| XxHash3_64::oneshot_with_seed(seed, identity.as_bytes()));
        format!("{high:016x}{low:016x}.keys").into()
    }

    fn build(&self, file: &DataFile, path: &Path) -> Result<()> {
        let mut encoder = KeyEncoder::new(&self.snapshot.layout().schema, self.key)?;
        let buffer_bytes = self.target.write.buffer_bytes / 2 / self.target.readers();
        let mut index = KeyFileWriter::create(self.folder, Purpose::Probe, buffer_bytes)?;
        for batch in FileReader::open(self.target.store(), self.snapshot, file, self.key)? {
            self.target.check_running()?;
            let batch = batch?;
            for (key, position) in encoder.encode(batch.rows.columns())?.zip(batch.positions.values()) {
                index.push(key, *position)?;
            }
        }

        index.finish(())?.persist(path).map_err(disk_failed)
    }
}
