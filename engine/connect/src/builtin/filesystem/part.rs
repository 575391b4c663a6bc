//! A part file of a sink: hidden while it grows, then made durable and renamed atomically.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Component, Path, PathBuf};
use std::time::Instant;

use ::parquet::arrow::ArrowWriter;
use ::parquet::file::properties::WriterProperties;
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use tiderace_storage::{create_directory, rename_new, sync_directory};

use super::compression::Compression;
use crate::connect::RowKind;
use crate::error::{Code, Diagnostic, Result};
use crate::format::{Encoder, FormatKind, TableFormat};

/// Encoded bytes are handed to the system in pieces of about this size.
const WRITE_BYTES: usize = 256 * 1024;
/// The suffix of a hidden part.
const HIDDEN_END: &str = ".inprogress";
/// A Parquet row group is closed when it has this many bytes.
const ROW_GROUP_BYTES: usize = 64 << 20;

/// A part file that is being written. Dropped before [`PartFile::finish`], it leaves nothing behind.
pub struct PartFile {
    hidden: PathBuf,
    name: PathBuf,
    /// `None` once finished or failed.
    output: Option<Output>,
    opened: Instant,
    rows: u64,
    is_done: bool,
}

enum Output {
    Text { encoder: Box<dyn Encoder>, buffer: Vec<u8>, stream: Stream },
    Parquet(Box<ArrowWriter<Counted>>),
}

enum Stream {
    Plain(Counted),
    Gzip(Box<flate2::write::GzEncoder<Counted>>),
    Zstd(Box<zstd::stream::write::Encoder<'static, Counted>>),
}

/// A file that counts what is written to it.
pub struct Counted {
    file: File,
    written_bytes: u64,
}

impl Write for Counted {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let n = self.file.write(bytes)?;
        self.written_bytes += n as u64;
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Stream {
    fn new(compression: Compression, file: Counted) -> io::Result<Self> {
        Ok(match compression {
            Compression::None => Self::Plain(file),
            Compression::Gzip => Self::Gzip(Box::new(flate2::write::GzEncoder::new(file, flate2::Compression::default()))),
            Compression::Zstd => Self::Zstd(Box::new(zstd::stream::write::Encoder::new(file, 3)?)),
        })
    }

    fn writer(&mut self) -> &mut dyn Write {
        match self {
            Self::Plain(file) => file,
            Self::Gzip(encoder) => encoder,
            Self::Zstd(encoder) => encoder,
        }
    }

    fn written_bytes(&self) -> u64 {
        match self {
            Self::Plain(file) => file.written_bytes,
            Self::Gzip(encoder) => encoder.get_ref().written_bytes,
            Self::Zstd(encoder) => encoder.get_ref().written_bytes,
        }
    }

    fn finish(self) -> io::Result<Counted> {
        match self {
            Self::Plain(file) => Ok(file),
            Self::Gzip(encoder) => encoder.finish(),
            Self::Zstd(encoder) => encoder.finish(),
        }
    }
}

/// The error that ends a sink: which file, and why.
pub fn poisoned(path: &Path, error: &dyn std::fmt::Display) -> Diagnostic {
    Diagnostic::new(Code::SinkPoisoned, format!("cannot write file '{}': {error}", without_values(path).display()))
        .hint("completed files are kept; the incomplete file is removed")
}

/// Redacts the partition values in a path (`region=…`): they are row data, which errors must not expose.
fn without_values(path: &Path) -> PathBuf {
    let part = |part: Component<'_>| match part.as_os_str().to_str().and_then(|text| text.split_once('=')) {
        Some((column, _)) if matches!(part, Component::Normal(_)) => PathBuf::from(format!("{column}=…")),
        _ => PathBuf::from(part.as_os_str()),
    };
    path.components().map(part).collect()
}

impl PartFile {
    /// Creates the hidden file for `folder/name`; neither may exist. Creates the folder if it is missing.
    pub fn create(folder: &Path, name: &str, format: &TableFormat, schema: &SchemaRef, compression: Compression) -> Result<Self> {
        let hidden = hidden_name(folder, name);
        let name = folder.join(name);
        let open = || -> io::Result<File> {
            if !folder.is_dir() {
                create_directory(folder)?;
            }
            File::options().write(true).create_new(true).open(&hidden)
        };
        let file = Counted { file: open().map_err(|e| poisoned(&name, &e))?, written_bytes: 0 };

        // From here on the hidden file is removed by `drop`.
        let mut part = Self { hidden, name, output: None, opened: Instant::now(), rows: 0, is_done: false };
        part.output = Some(match &format.kind {
            FormatKind::Parquet(options) => {
                let properties = WriterProperties::builder().set_compression(options.codec).build();
                let writer =
                    ArrowWriter::try_new(file, schema.clone(), Some(properties)).map_err(|e| poisoned(&part.name, &e))?;
                Output::Parquet(Box::new(writer))
            }
            _ => {
                let mut encoder = format.encoder(schema)?;
                let mut buffer = Vec::new();
                encoder.start(&mut buffer);
                let stream = Stream::new(compression, file).map_err(|e| poisoned(&part.name, &e))?;
                Output::Text { encoder, buffer, stream }
            }
        });

        Ok(part)
    }

    /// Its path once it is finished.
    pub fn path(&self) -> &Path {
        &self.name
    }

    /// How many rows were written.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// When it was created.
    pub fn opened(&self) -> Instant {
        self.opened
    }

    /// The approximate current file size.
    pub fn size_bytes(&self) -> u64 {
        match &self.output {
            Some(Output::Text { buffer, stream, .. }) => stream.written_bytes() + buffer.len() as u64,
            Some(Output::Parquet(writer)) => writer.bytes_written() as u64 + writer.in_progress_size() as u64,
            None => 0,
        }
    }

    /// Appends rows. After an error nothing but `drop` may follow.
    pub fn write(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>) -> Result<()> {
        self.rows += rows.num_rows() as u64;
        match &mut self.output {
            Some(Output::Text { encoder, buffer, stream }) => {
                encoder.encode(rows, kinds, buffer)?;
                if buffer.len() >= WRITE_BYTES {
                    stream.writer().write_all(buffer).map_err(|e| poisoned(&self.name, &e))?;
                    buffer.clear();
                }
                Ok(())
            }
            Some(Output::Parquet(writer)) => {
                writer.write(rows).map_err(|e| poisoned(&self.name, &e))?;
                if writer.in_progress_size() >= ROW_GROUP_BYTES {
                    writer.flush().map_err(|e| poisoned(&self.name, &e))?;
                }
                Ok(())
            }
            None => Err(Diagnostic::internal(format!("cannot write to closed file '{}'", self.name.display()))),
        }
    }

    /// Syncs the content, renames the file, then syncs its folders up to `root`.
    pub fn finish(mut self, root: &Path) -> Result<()> {
        let name = self.name.clone();
        self.try_finish(root).map_err(|e| poisoned(&name, &e))
    }

    /// Syncs the content under the hidden name and returns the final name. [`publish`] renames it, possibly in another process.
    pub fn close(mut self, root: &Path) -> Result<PathBuf> {
        let name = self.name.clone();
        let closed = self.end().and_then(|()| {
            self.is_done = true;
            sync_folders(&self.hidden, root)
        });
        closed.map_err(|e| poisoned(&name, &e))?;
        Ok(name)
    }

    fn try_finish(&mut self, root: &Path) -> io::Result<()> {
        self.end()?;
        rename_new(&self.hidden, &self.name)?;
        self.is_done = true;
        sync_folders(&self.name, root)
    }

    /// Flushes and syncs the remaining data.
    fn end(&mut self) -> io::Result<()> {
        let file = match self.output.take() {
            Some(Output::Text { buffer, mut stream, .. }) => {
                stream.writer().write_all(&buffer)?;
                stream.finish()?
            }
            Some(Output::Parquet(writer)) => writer.into_inner().map_err(io::Error::other)?,
            None => return Err(io::Error::other("an earlier write failed")),
        };
        file.file.sync_all()
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        if !self.is_done
            && let Err(error) = fs::remove_file(&self.hidden)
        {
            // Nobody sees a hidden file; it only takes space.
            tracing::warn!(file = %without_values(&self.hidden).display(), %error, "cannot remove incomplete file");
        }
    }
}

fn hidden_name(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!(".{name}{HIDDEN_END}"))
}

/// Durably renames [closed](PartFile::close) parts to their final names. `parts`: paths below `root`. Returns those that have
/// neither name, without partition values: a reader has taken them after an earlier call, or they are on another disk.
pub fn publish(parts: &[String], root: &Path) -> Result<Vec<PathBuf>> {
    let mut folders = BTreeSet::new();
    let mut missing = Vec::new();
    for part in parts {
        let name = root.join(part);
        let (Some(folder), Some(file)) = (name.parent(), name.file_name().and_then(|f| f.to_str())) else {
            return Err(poisoned(&name, &"invalid file name"));
        };

        match rename_new(&hidden_name(folder, file), &name) {
            Err(e) if e.kind() == io::ErrorKind::NotFound && !name.exists() => missing.push(without_values(Path::new(part))),
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) => {
                tracing::debug!(file = %without_values(&name).display(), "file was already published");
            }
            shown => shown.map_err(|e| poisoned(&name, &e))?,
        }

        folders.extend(folders_of(&name, root).map(Path::to_owned));
    }

    for folder in folders {
        match sync_directory(&folder) {
            // The folder was removed along with its files.
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            synced => synced.map_err(|e| poisoned(&folder, &e))?,
        }
    }

    Ok(missing)
}

/// Records in an extended attribute of `root` that a job publishes checkpoint `version`. Unlike its files, this stays when a
/// reader has taken them. [`publish`] makes it durable. Not every file system has such attributes, or room for another.
pub fn note_version(root: &Path, job: &str, version: u64) -> io::Result<()> {
    let version = version.max(noted_version(root, job)).to_string();
    Ok(rustix::fs::setxattr(root, version_attribute(job), version.as_bytes(), rustix::fs::XattrFlags::empty())?)
}

/// The newest version of [`note_version`]; 0: none.
pub fn noted_version(root: &Path, job: &str) -> u64 {
    let mut digits = [0_u8; 20];
    let length = rustix::fs::getxattr(root, version_attribute(job), &mut digits[..]).unwrap_or(0);
    std::str::from_utf8(&digits[..length]).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn version_attribute(job: &str) -> String {
    format!("user.tiderace.{job}")
}

/// The size of a closed part while it is hidden. `part`: a path below `root`.
pub fn hidden_bytes(part: &str, root: &Path) -> u64 {
    let name = root.join(part);
    let hidden =
        name.parent().zip(name.file_name().and_then(|file| file.to_str())).map(|(folder, file)| hidden_name(folder, file));
    hidden.and_then(|hidden| hidden.metadata().ok()).map_or(0, |file| file.len())
}

/// Removes the hidden parts whose names are `stale`, down to `levels` folders deep: leftovers of runs that didn't reach a checkpoint.
pub fn remove_hidden(folder: &Path, stale: &dyn Fn(&str) -> bool, levels: usize) -> Result<()> {
    visit_files(folder, levels, &mut |name, entry| {
        if !name.strip_prefix('.').is_some_and(|name| name.ends_with(HIDDEN_END) && stale(name)) {
            return Ok(());
        }
        match fs::remove_file(entry.path()) {
            // Another worker has removed it.
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    })
}

/// Calls `visit` with the name of each file, down to `levels` folders deep. A missing folder has no files.
pub fn visit_files(folder: &Path, levels: usize, visit: &mut dyn FnMut(&str, &fs::DirEntry) -> io::Result<()>) -> Result<()> {
    let mut list = || -> io::Result<Vec<PathBuf>> {
        let mut below = Vec::new();
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                below.push(entry.path());
            } else if let Some(name) = entry.file_name().to_str() {
                visit(name, &entry)?;
            }
        }
        Ok(below)
    };

    let below = match list() {
        Ok(below) => below,
        Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(e) => return Err(poisoned(folder, &e)),
    };
    if levels == 0 { Ok(()) } else { below.iter().try_for_each(|folder| visit_files(folder, levels - 1, visit)) }
}

/// A file's ancestor folders, up to the parent of `root`.
fn folders_of<'a>(file: &'a Path, root: &'a Path) -> impl Iterator<Item = &'a Path> {
    let below = file.ancestors().skip(1).take_while(move |folder| *folder != root);
    below.chain([root]).chain(root.parent().filter(|parent| !parent.as_os_str().is_empty()))
}

/// Syncs the directory entries of a file and its ancestors, up to and including that of `root`.
pub fn sync_folders(file: &Path, root: &Path) -> io::Result<()> {
    folders_of(file, root).try_for_each(sync_directory)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::StringViewArray;
    use arrow::datatypes::{DataType, Field, Schema};

    use super::*;
    use crate::connect::Options;

    fn batch(bytes: usize) -> RecordBatch {
        let schema = Arc::new(Schema::new(vec![Field::new("a", DataType::Utf8View, true)]));
        RecordBatch::try_new(schema, vec![Arc::new(StringViewArray::from_iter_values(["x".repeat(bytes)]))]).unwrap()
    }

    fn files(folder: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(folder).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn create(folder: &Path) -> PartFile {
        let format = TableFormat::read(&Options::new([("format".to_owned(), "json".to_owned(), None)])).unwrap();
        PartFile::create(folder, "part", &format, &batch(1).schema(), Compression::None).unwrap()
    }

    #[test]
    fn a_part_is_hidden_until_it_is_whole_and_replaces_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let mut part = create(dir.path());
        part.write(&batch(3), None).unwrap();
        assert_eq!(files(dir.path()), [".part.inprogress"]);

        part.finish(dir.path()).unwrap();
        assert_eq!(files(dir.path()), ["part"]);
        assert_eq!(fs::read_to_string(dir.path().join("part")).unwrap(), "{\"a\":\"xxx\"}\n");

        let second = create(dir.path());
        assert_eq!(second.finish(dir.path()).unwrap_err().code, Code::SinkPoisoned);
        assert_eq!(files(dir.path()), ["part"]);
    }

    #[test]
    fn a_folder_keeps_the_newest_version_of_each_job() {
        let dir = tempfile::tempdir().unwrap();
        let noted = [7, 5].map(|version| note_version(dir.path(), "a", version).map_err(|error| error.kind()));
        let expected = if noted[0] == Err(io::ErrorKind::Unsupported) { 0 } else { 7 };
        assert_eq!(["a", "b"].map(|job| noted_version(dir.path(), job)), [expected, 0]);
    }

    #[test]
    fn a_full_disk_names_the_file_and_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        for bytes in [WRITE_BYTES, 10] {
            let mut part = create(dir.path());
            let Some(Output::Text { stream, .. }) = &mut part.output else { panic!("json is text") };
            // A device on which each write fails for lack of space.
            let full = File::options().write(true).open("/dev/full").unwrap();
            *stream = Stream::Plain(Counted { file: full, written_bytes: 0 });
            let answer = part.write(&batch(bytes), None).and_then(|()| part.finish(dir.path()));
            let error = answer.unwrap_err();
            assert_eq!(error.code, Code::SinkPoisoned);
            assert!(error.message.contains("/part'") && error.message.contains("No space left"), "{error}");
            assert!(files(dir.path()).is_empty());
        }
    }
}
