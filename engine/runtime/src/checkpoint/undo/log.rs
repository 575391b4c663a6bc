//! The files of a writer's undo log: `<writer>-<run>-<version>` has what that run wrote after checkpoint `version`.
//!
//! ```text
//! record   length u32 · CRC-32C u32 · an Arrow IPC stream of one batch          (little-endian)
//! ```
//! A run's first file begins with all that earlier runs left to correct, so only the newest run's files count.
//!
//! The empty file `correcting.<run>.<writer>` exists until the target has those corrections.

use std::fs::{self, File};
use std::io::{self, Seek as _, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Schema};
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use tiderace_storage::sync_directory;

use crate::checkpoint::{damaged, unusable};
use crate::connect::FileMirror;
use crate::error::{Diagnostic, Result};
use crate::exchange::compact::compact;

const HEADER_BYTES: u64 = 8;
const CORRECTING_PREFIX: &str = "correcting.";

#[derive(Debug)]
pub(crate) struct UndoLog {
    folder: PathBuf,
    writer: String,
    run: u64,
    pub(super) version: u64,
    /// Created with the version's first record.
    file: Option<File>,
    mirror: Option<Arc<dyn FileMirror>>,
}

/// Where a record's payload is.
#[derive(Debug)]
pub(super) struct UndoRecord {
    path: PathBuf,
    offset: u64,
    bytes: u32,
    checksum: u32,
}

impl UndoLog {
    /// The log of a run that resumes from checkpoint `version`. Touches no file.
    pub(crate) fn new(folder: PathBuf, writer: String, run: u64, version: u64) -> Self {
        Self { folder, writer, run, version, file: None, mirror: None }
    }

    pub(super) fn with_mirror(self, mirror: Option<Arc<dyn FileMirror>>) -> Self {
        Self { mirror, ..self }
    }

    /// The records since the checkpoint, oldest first.
    pub(super) fn records(&self) -> Result<Vec<UndoRecord>> {
        let files = self.files()?;
        let newest = files.last().map(|(run, _)| *run);
        let mut records = Vec::new();
        for (run, version) in files.into_iter().filter(|(run, version)| Some(*run) == newest && *version >= self.version) {
            scan(&self.path(run, version), &mut records).map_err(|error| self.failed(&error))?;
        }
        Ok(records)
    }

    /// Reads rows of `schema` with their flag.
    pub(super) fn read(&self, record: &UndoRecord, schema: &Schema) -> Result<RecordBatch> {
        let damaged = |because| damaged(&record.path, "", because);
        let payload = record.payload().map_err(|error| self.failed(&error))?.ok_or_else(|| damaged("checksum mismatch"))?;
        let rows = StreamReader::try_new(payload.as_slice(), None).ok().and_then(|mut stream| stream.next()?.ok());
        let expected = schema.fields().iter().map(|field| field.data_type()).chain([&DataType::Boolean]);
        let rows = rows.filter(|rows| rows.schema_ref().fields().iter().map(|field| field.data_type()).eq(expected));
        rows.ok_or_else(|| damaged("its rows don't match the sink's columns"))
    }

    /// Atomically replaces the files of earlier runs with `pending`.
    pub(super) fn replace_earlier_runs(&mut self, pending: &[RecordBatch]) -> Result<()> {
        if self.files()?.iter().any(|(_, version)| *version >= self.version) {
            let temporary = self.folder.join(format!("{}.tmp", self.writer));
            let replace = || {
                let mut file = File::create(&temporary)?;
                for rows in pending {
                    write(&mut file, rows)?;
                }
                file.sync_data()?;
                fs::rename(&temporary, self.path(self.run, self.version))?;
                sync_directory(&self.folder).map(|()| file)
            };
            self.file = Some(replace().map_err(|error| self.failed(&error))?);
        }

        self.remove(|run, _| run != self.run)
    }

    /// Creates or removes the writer's [marker](correcting_markers). Only savepoints of a running job read it, so it isn't synced.
    pub(super) fn mark_correcting(&self, is_correcting: bool) -> Result<()> {
        let path = self.folder.join(format!("{CORRECTING_PREFIX}{}.{}", self.run, self.writer));
        let marked = if is_correcting { File::create(path).map(drop) } else { fs::remove_file(path) };
        marked.map_err(|error| self.failed(&error))
    }

    /// Returns when the record is durable.
    pub(super) fn append(&mut self, rows: &RecordBatch) -> Result<()> {
        let file = self.file.take().map_or_else(|| self.create(), Ok);
        let append = |mut file: File| {
            let start = file.stream_position()?;
            write(&mut file, rows).and_then(|()| file.sync_data())?;
            Ok((start..file.stream_position()?, file))
        };

        let (written, file) = file.and_then(append).map_err(|error| self.failed(&error))?;
        self.file = Some(file);
        self.mirror.as_ref().map_or(Ok(()), |mirror| mirror.persist_write(&self.path(self.run, self.version), written))
    }

    /// Checkpoint `version` was cut, so the one before it is complete.
    pub(super) fn begin(&mut self, version: u64) -> Result<()> {
        self.version = version;
        self.file = None;
        self.remove(|_, old| old + 1 < version)
    }

    /// Removes all files. The oldest rows of a key count, so their file goes last, and files that never counted go first.
    pub(super) fn remove_all(&self) -> Result<()> {
        let files = self.files()?;
        let newest = files.last().map(|(run, _)| *run);
        self.remove(|run, _| Some(run) != newest)?;
        files
            .iter()
            .rev()
            .filter(|(run, _)| Some(*run) == newest)
            .try_for_each(|file| self.remove(|run, version| (run, version) == *file))
    }

    fn create(&self) -> io::Result<File> {
        fs::create_dir_all(&self.folder)?;
        let file = File::create_new(self.path(self.run, self.version))?;
        self.folder.ancestors().take(2).try_for_each(sync_directory).map(|()| file)
    }

    fn remove(&self, is_obsolete: impl Fn(u64, u64) -> bool) -> Result<()> {
        let mut obsolete = self.files()?.into_iter().filter(|(run, version)| is_obsolete(*run, *version));
        obsolete.try_for_each(|(run, version)| fs::remove_file(self.path(run, version)).map_err(|error| self.failed(&error)))
    }

    /// The runs and versions of this writer's files, ascending.
    fn files(&self) -> Result<Vec<(u64, u64)>> {
        let all = log_files(&self.folder).map_err(|error| self.failed(&error))?;
        let mut files: Vec<_> =
            all.iter().filter(|file| file.writer == self.writer).map(|file| (file.run, file.version)).collect();
        files.sort_unstable();
        Ok(files)
    }

    fn path(&self, run: u64, version: u64) -> PathBuf {
        self.folder.join(format!("{}-{run}-{version}", self.writer))
    }

    fn failed(&self, error: &io::Error) -> Diagnostic {
        unusable(&self.folder, error)
    }
}

/// A file of some writer's log.
pub(super) struct LogFile {
    pub path: PathBuf,
    pub writer: String,
    pub run: u64,
    version: u64,
}

/// The files of all logs in a folder, which may be missing.
pub(super) fn log_files(folder: &Path) -> io::Result<Vec<LogFile>> {
    let entries = match fs::read_dir(folder).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries?,
    };

    let parse = |entry: &fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let (rest, version) = name.rsplit_once('-')?;
        let (writer, run) = rest.rsplit_once('-')?;
        Some(LogFile { path: entry.path(), writer: writer.to_owned(), run: run.parse().ok()?, version: version.parse().ok()? })
    };
    Ok(entries.iter().filter_map(parse).collect())
}

/// A file for each writer that has keys left to correct, with its run. An unreadable folder has none.
pub(crate) fn correcting_markers(folder: &Path) -> Vec<(PathBuf, u64)> {
    let parse = |entry: fs::DirEntry| {
        let run = entry.file_name().to_str()?.strip_prefix(CORRECTING_PREFIX)?.split_once('.')?.0.parse().ok()?;
        Some((entry.path(), run))
    };
    fs::read_dir(folder).into_iter().flatten().flatten().filter_map(parse).collect()
}

impl UndoRecord {
    /// `None` if the checksum doesn't match.
    fn payload(&self) -> io::Result<Option<Vec<u8>>> {
        let mut payload = vec![0; self.bytes as usize];
        File::open(&self.path)?.read_exact_at(&mut payload, self.offset)?;
        Ok((crc32c::crc32c(&payload) == self.checksum).then_some(payload))
    }
}

fn write(file: &mut File, rows: &RecordBatch) -> io::Result<()> {
    let encode = || {
        let mut stream = StreamWriter::try_new(Vec::new(), rows.schema_ref())?;
        stream.write(&compact(rows.clone(), 1)?)?;
        stream.into_inner()
    };

    let payload = encode().map_err(io::Error::other)?;
    let bytes = u32::try_from(payload.len()).map_err(io::Error::other)?;
    file.write_all([bytes, crc32c::crc32c(&payload)].map(u32::to_le_bytes).as_flattened())?;
    file.write_all(&payload)
}

/// Lists a file's records. The last may be torn; its rows were never written, as they wait for it to be durable.
fn scan(path: &Path, records: &mut Vec<UndoRecord>) -> io::Result<()> {
    let file = File::open(path)?;
    let mut offset = HEADER_BYTES;
    let length = file.metadata()?.len();
    while offset <= length {
        let mut header = [[0; 4]; 2];
        file.read_exact_at(header.as_flattened_mut(), offset - HEADER_BYTES)?;
        let [bytes, checksum] = header.map(u32::from_le_bytes);
        let record = UndoRecord { path: path.to_owned(), offset, bytes, checksum };
        let end = offset + u64::from(bytes);
        if bytes == 0 || end > length || end == length && record.payload()?.is_none() {
            break;
        }
        records.push(record);
        offset = end + HEADER_BYTES;
    }

    Ok(())
}

/// The length of a file's whole records; `None` if one before the last is damaged.
pub(super) fn intact_bytes(content: &[u8]) -> Option<usize> {
    let mut rest = content;
    while let Some((length, after)) = rest.split_first_chunk()
        && let Some((checksum, after)) = after.split_first_chunk()
        && let Some((payload, after)) = after.split_at_checked(u32::from_le_bytes(*length) as usize)
        && !payload.is_empty()
    {
        if crc32c::crc32c(payload) != u32::from_le_bytes(*checksum) {
            return after.is_empty().then_some(content.len() - rest.len());
        }
        rest = after;
    }

    Some(content.len() - rest.len())
}
