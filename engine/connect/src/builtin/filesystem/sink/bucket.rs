//! Part files on S3. They wait in the sink's outbox, and a commit uploads them under their final names; see `docs/design/connectors.md`.

use std::fs::{self, File, Permissions};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tempfile::TempDir;

use super::destination::{Destination, check_published, version_of};
use crate::builtin::filesystem::part::{self, PartFile, poisoned};
use crate::connect::{ConnectorStatus, JobRun, RunCheckpoints};
use crate::error::{Code, Diagnostic, Result};
use crate::outbox::Outbox;
use crate::s3::{self, Client, Upload};

/// How many markers of earlier runs a run removes.
const OLD_MARKERS_MAX: usize = 1000;
/// S3's limit.
const KEY_BYTES_MAX: usize = 1024;
const READ_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct Bucket {
    client: Arc<Client>,
    root: PathBuf,
    /// Whether readers depend on the order of files, as in a changelog.
    is_ordered: bool,
    run: Mutex<Run>,
}

#[derive(Debug, Default)]
struct Run {
    /// Where parts are written: the outbox, or `temporary` in a job without checkpoints.
    staging: Option<PathBuf>,
    temporary: Option<TempDir>,
    worker: usize,
    resumed_version: u64,
    /// The keys of markers that a later one makes obsolete.
    markers: Vec<String>,
}

/// `<file>:<rows>:<bytes>:<crc32c>:<URL>`. It starts like any outbox piece, so checkpoints mirror and move its file.
struct Piece<'a> {
    file: &'a str,
    bytes: u64,
    checksum: u32,
    url: &'a Path,
}

impl<'a> Piece<'a> {
    fn parse(piece: &'a str) -> Option<Self> {
        let [file, _rows, bytes, checksum, url] = Vec::from_iter(piece.splitn(5, ':'))[..] else { return None };
        Some(Self { file, bytes: bytes.parse().ok()?, checksum: checksum.parse().ok()?, url: Path::new(url) })
    }
}

impl Bucket {
    pub fn new(client: Arc<Client>, is_ordered: bool) -> Self {
        Self { root: client.location.to_string().into(), client, is_ordered, run: Mutex::default() }
    }

    fn run(&self) -> MutexGuard<'_, Run> {
        self.run.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn staging(&self) -> Result<PathBuf> {
        self.run().staging.clone().ok_or_else(|| Diagnostic::internal("the sink has not begun"))
    }

    fn key_of(&self, path: &Path) -> Result<String> {
        let below = path.strip_prefix(&self.root).ok().and_then(Path::to_str);
        let key = below.map(|below| self.client.location.key_of(below));
        key.filter(|key| key.len() <= KEY_BYTES_MAX && object_store::path::Path::parse(key).is_ok()).ok_or_else(|| {
            let message =
                format!("cannot write to '{}': a key is invalid or longer than {KEY_BYTES_MAX} bytes", self.root.display());
            Diagnostic::new(Code::SinkPoisoned, message).hint("shorten the partition values, and check 'partition.default-name'")
        })
    }

    /// The key prefix of a job's markers: empty objects whose names end with a checkpoint that a worker has begun to publish.
    fn markers_of(&self, job: &str) -> String {
        self.client.location.key_of(&format!("_tiderace-{job}-"))
    }

    /// The newest marked checkpoint of a job, and the keys of its markers.
    fn read_markers(&self, job: &str) -> Result<(u64, Vec<String>)> {
        let mut newest = 0;
        let mut keys = Vec::new();
        self.client.list(&self.markers_of(job), &mut |marker| {
            newest = newest.max(version_of(marker.key()).unwrap_or(0));
            keys.extend((keys.len() < OLD_MARKERS_MAX).then(|| marker.key().to_owned()));
            Ok(())
        })?;
        Ok((newest, keys))
    }

    /// Returns the marker's key.
    fn mark(&self, job: &str, version: u64) -> Result<String> {
        let key = format!("{}{}-v{version}", self.markers_of(job), self.run().worker);
        self.client.put(&key, &Bytes::new())?;
        Ok(key)
    }

    /// Uploads pieces from an outbox and removes them there. `is_repeated`: an earlier run may have begun to.
    fn send(&self, folder: &Path, pieces: &[String], version: u64, is_repeated: bool) -> Result<()> {
        let outbox = Outbox::open(folder)?;
        let mut uploads = Vec::new();
        let is_sent = outbox.sent()? >= version;
        for piece in pieces {
            let piece = Piece::parse(piece).ok_or_else(|| damaged(folder, "the checkpoint names an invalid piece"))?;
            let upload = Upload { file: folder.join(piece.file), bytes: piece.bytes, key: self.key_of(piece.url)? };
            match measure(&upload.file) {
                Err(error) if is_sent && error.kind() == io::ErrorKind::NotFound => {}
                // A second upload would notify the bucket's subscribers again.
                _ if is_repeated && self.exists(&upload)? => {}
                Ok(found) if found == (piece.bytes, piece.checksum) => uploads.push(upload),
                Ok(_) => return Err(damaged(&upload.file, "checksum mismatch")),
                Err(error) => return Err(damaged(&upload.file, &error.to_string())),
            }
        }

        let at_once = if self.is_ordered { 1 } else { usize::MAX };
        for uploads in uploads.chunks(at_once) {
            s3::upload_all(&self.client, uploads)?;
        }

        outbox.note_sent(version, pieces)
    }

    /// By a listing, so that a sink needs no permission to read.
    fn exists(&self, upload: &Upload) -> Result<bool> {
        let mut exists = false;
        self.client.list(&upload.key, &mut |object| {
            exists |= object.key() == upload.key && object.size() == upload.bytes;
            Ok(())
        })?;
        Ok(exists)
    }
}

impl Destination for Bucket {
    fn root(&self) -> &Path {
        &self.root
    }

    fn folder(&self) -> Option<&Path> {
        None
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.client.retries.begin(run);
        let Some(RunCheckpoints { job, version, folder, .. }) = &run.checkpoints else {
            // Finds a wrong bucket or wrong keys before any input is read.
            self.read_markers("")?;
            let temporary = tempfile::Builder::new().prefix("tiderace-s3-").permissions(Permissions::from_mode(0o700)).tempdir();
            let temporary =
                temporary.map_err(|error| poisoned(&std::env::temp_dir(), &error).hint("set TMPDIR to a writable folder"))?;
            *self.run() = Run { staging: Some(temporary.path().to_owned()), temporary: Some(temporary), ..Run::default() };
            return Ok(());
        };

        let (newest, markers) = self.read_markers(job)?;
        *self.run() =
            Run { staging: Some(folder.clone()), temporary: None, worker: run.worker(), resumed_version: *version, markers };
        check_published(&self.root, &format!("{{part,_tiderace}}-{job}-"), newest, *version)
    }

    fn open(&self) {
        self.client.retries.wait_out_outages();
    }

    fn end(&self) {
        self.run().temporary = None;
    }

    fn status(&self) -> ConnectorStatus {
        self.client.status()
    }

    fn local_name(&self, folder: &Path, name: &str) -> Result<(PathBuf, String)> {
        // Once in a checkpoint, a key that S3 refuses would block the job for good.
        let key = self.key_of(&folder.join(name))?;
        let [high, low] = [0, 1].map(|_| RandomState::new().hash_one(&key));
        Ok((self.staging()?, format!("{high:016x}{low:016x}.out")))
    }

    fn publish(&self, part: PartFile, path: &Path) -> Result<()> {
        let file = part.path().to_owned();
        part.finish(&self.staging()?)?;
        let bytes = file.metadata().map_err(|error| poisoned(&file, &error))?.len();
        s3::upload_all(&self.client, &[Upload { file: file.clone(), bytes, key: self.key_of(path)? }])?;
        fs::remove_file(&file).map_err(|error| poisoned(&file, &error))
    }

    fn prepare(&self, part: PartFile, path: &Path) -> Result<String> {
        let file = part.path().to_owned();
        let rows = part.rows();
        part.finish(&self.staging()?)?;
        let (bytes, checksum) = measure(&file).map_err(|error| poisoned(&file, &error))?;
        Ok(format!("{}:{rows}:{bytes}:{checksum}:{}", file.file_name().unwrap_or_default().display(), path.display()))
    }

    fn create_empty(&self, path: &Path) -> Result<()> {
        Ok(self.client.put(&self.key_of(path)?, &Bytes::new())?)
    }

    fn commit(&self, job: Option<&str>, pieces: &[String]) -> Result<()> {
        let (job, version) = job.zip(newest_version(pieces)).ok_or_else(|| Diagnostic::internal("a commit has no checkpoint"))?;
        let marker = self.mark(job, version)?;
        let is_repeated = version <= self.run().resumed_version;
        self.send(&self.staging()?, pieces, version, is_repeated)?;
        self.run().markers.push(marker);

        // Only lower ones, so that a process that was paused can't remove the newest.
        let obsolete = self.run().markers.extract_if(.., |key| version_of(key) < Some(version)).collect();
        self.client.discard(obsolete);
        Ok(())
    }

    fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        let is_own = |piece: &String| Piece::parse(piece).is_some_and(|piece| piece.url.starts_with(&self.root));
        let is_due = pieces.iter().all(is_own) && Outbox::records_in(&earlier.folder, pieces) > 0;
        let Some(version) = newest_version(pieces).filter(|_| is_due) else { return Ok(()) };
        self.mark(&earlier.job, version)?;
        self.send(&earlier.folder, pieces, version, true)
    }

    fn piece_bytes(&self, pieces: &[String]) -> u64 {
        Outbox::bytes(pieces)
    }

    fn published_version(&self, job: &str) -> Result<u64> {
        Ok(self.read_markers(job)?.0)
    }

    fn remove_uncommitted(&self, _job: &str, _run: u64, held: &[String]) -> Result<()> {
        let folder = self.staging()?;
        Outbox::open(&folder)?.clear_except(held)?;
        part::remove_hidden(&folder, &|_| true, 0)
    }
}

fn newest_version(pieces: &[String]) -> Option<u64> {
    pieces.iter().filter_map(|piece| version_of(piece)).max()
}

/// A file's length and checksum.
fn measure(file: &Path) -> io::Result<(u64, u32)> {
    let mut checksum = crc32c::Crc32cWriter::new(io::sink());
    let bytes = io::copy(&mut io::BufReader::with_capacity(READ_BYTES, File::open(file)?), &mut checksum)?;
    Ok((bytes, checksum.crc32c()))
}

fn damaged(file: &Path, reason: &str) -> Diagnostic {
    Diagnostic::new(Code::CheckpointDamaged, format!("cannot upload outbox file {}: {reason}", file.display()))
        .hint("restore the file from a backup: it holds the only copy of its rows")
}
