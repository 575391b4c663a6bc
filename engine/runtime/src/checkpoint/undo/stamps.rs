//! Stores the [stamp](WriteStamp) of a worker's last logged write in `written.<worker>`, beside the undo logs.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use tiderace_protocol::Checkpoint;
use tiderace_storage::sync_directory;

use crate::checkpoint::Start;
use crate::checkpoint::unusable;
use crate::connect::{FileMirror, WriteHistory, WriteStamp};
use crate::error::Result;

pub(super) const PREFIX: &str = "written.";
/// The file has the job's ID, the stamp and the run's [`Stamps::resumed`], a line each. It is overwritten in place, so it is padded to one sector.
const FILE_BYTES: usize = 512;
/// The rest of it is a checksum in hexadecimal, or blank in the files of earlier versions.
const TEXT_BYTES: usize = FILE_BYTES - 8;

/// Shared by the writers of all sinks of a worker.
#[derive(Debug)]
pub(crate) struct Stamps {
    history: Arc<WriteHistory>,
    job: String,
    /// The time and version of the checkpoint that the run resumes from.
    resumed: String,
    folder: PathBuf,
    /// Opened with the first stamp.
    file: Mutex<Option<File>>,
    mirror: Option<Arc<dyn FileMirror>>,
}

impl Stamps {
    /// Reads the stamps in the undo `folders`, of which the first is the worker's own. Changes nothing.
    /// `others` is for [`WriteHistory::beside`], `unknown` for [`WriteHistory::beside_unknown`].
    pub(crate) fn open(
        folders: &[PathBuf],
        job: &str,
        worker: (usize, usize),
        found: Option<&Checkpoint>,
        others: Vec<(String, Option<i64>)>,
        unknown: Option<PathBuf>,
        start: Option<&Start>,
    ) -> Result<Self> {
        let is_rewound = start.is_some_and(|start| start.is_rewound);
        let checkpoint = found.map(|found| (found.time_us, found.version));
        let resumed = checkpoint.map(|(time_us, version)| format!("{time_us} {version}")).unwrap_or_default();

        // Each attempt to rewind has a new ID, and applies the undo logs of the one before.
        let is_own = |of: &str, of_resumed: &str| of == job || is_rewound && of_resumed == resumed;
        let mut logged = Vec::new();
        for folder in folders {
            logged.extend(read_all(folder, is_own).map_err(|error| unusable(folder, &error))?);
        }

        let history = WriteHistory::new(job, worker, checkpoint, logged).beside(others, is_rewound).beside_unknown(unknown);
        let history =
            Arc::new(if start.is_some_and(|start| start.allows_stale_rows) { history.allowing_stale_rows() } else { history });
        Ok(Self { history, job: job.to_owned(), resumed, folder: folders[0].clone(), file: Mutex::default(), mirror: None })
    }

    pub(crate) fn with_mirror(self, mirror: Option<Arc<dyn FileMirror>>) -> Self {
        Self { mirror, ..self }
    }

    pub(crate) fn history(&self) -> Arc<WriteHistory> {
        self.history.clone()
    }

    /// Stamps a write that follows checkpoint `version`. Call it when its undo record is durable, before the writer gets its rows.
    pub(crate) fn advance(&self, time_us: i64, version: u64) -> Result<()> {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let stamp = self.history.next(time_us, version);
        let store = |file: File| {
            let text = format!("{}\n{stamp}\n{}\n", self.job, self.resumed);
            let text = format!("{text:TEXT_BYTES$}");
            file.write_all_at(format!("{text}{}", checksum(text.as_bytes())).as_bytes(), 0)?;
            file.sync_data().map(|()| file)
        };

        let stored = file.take().map_or_else(|| self.create(stamp.worker), Ok).and_then(store);
        *file = Some(stored.map_err(|error| unusable(&self.folder, &error))?);
        if let Some(mirror) = &self.mirror {
            mirror.persist_write(&self.path(stamp.worker), 0..FILE_BYTES as u64)?;
        }
        self.history.record(stamp);
        Ok(())
    }

    fn path(&self, worker: usize) -> PathBuf {
        self.folder.join(format!("{PREFIX}{worker}"))
    }

    fn create(&self, worker: usize) -> io::Result<File> {
        let mut options = File::options();
        let file = options.write(true).create(true).truncate(false).open(self.path(worker))?;
        sync_directory(&self.folder).map(|()| file)
    }
}

fn checksum(text: &[u8]) -> String {
    format!("{:08x}", crc32c::crc32c(text))
}

/// Whether a file matches its checksum, if it has one.
pub(super) fn is_intact(content: &[u8]) -> bool {
    let Some((text, stored)) = content.split_at_checked(TEXT_BYTES) else { return true };
    stored.iter().all(|byte| matches!(byte, b' ' | 0)) || stored == checksum(text).as_bytes()
}

/// The stamps in a folder, which may be missing, whose first and third line `is_own` accepts. A file that a crash left empty covers no write.
fn read_all(folder: &Path, is_own: impl Fn(&str, &str) -> bool) -> io::Result<Vec<WriteStamp>> {
    let entries = match fs::read_dir(folder).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries?,
    };

    let mut stamps = Vec::new();
    for entry in entries.iter().filter(|entry| entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes())) {
        let mut bytes = Vec::new();
        File::open(entry.path())?.take(FILE_BYTES as u64).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        if let [job, stamp, resumed, ..] = text.lines().collect::<Vec<_>>()[..]
            && is_own(job, resumed)
        {
            stamps.extend(WriteStamp::parse(stamp));
        }
    }

    Ok(stamps)
}
