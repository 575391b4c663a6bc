//! Keeps the committed rows and history of the views that have subscribers in files, so that tokens outlast the process.
//!
//! A log has the steps of the history, then the rows after them, then later steps. Each prefix that includes the rows is valid.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::frame::{self, Frame};
use super::history::{History, HistoryStep, Past};
use super::levels::Levels;
use super::run::{Run, RunBuilder};
use super::space::{Space, available_bytes};
use crate::ViewInfo;

const FORMAT: u32 = 1;
/// A log is written anew when it has doubled, and grown by this much.
const GROWTH_BYTES_MIN: u64 = if cfg!(test) { 4 << 10 } else { 16 << 20 };
/// How long the previous run may take to write its last checkpoint.
const LOCK_WAIT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
enum Note {
    Format(u32),
    Start { time: u64, digest: u64 },
    Step { time: u64, digest: u64, followed_at: u64 },
    Run,
    EndOfRows { followed_at: u64 },
}

pub(super) enum Failure {
    /// Serving can go on without the log.
    Write(io::Error),
    /// What the disk holds is unknown.
    Sync(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Write(error)
    }
}

pub(super) struct Logs {
    folder: PathBuf,
    lock: Option<File>,
    /// By the view's identity, with the size at which each is written anew.
    files: BTreeMap<u64, (File, u64)>,
}

impl Logs {
    pub fn new(folder: PathBuf) -> Self {
        Self { folder, lock: None, files: BTreeMap::new() }
    }

    fn path(&self, view: u64) -> PathBuf {
        self.folder.join(format!("{view:016x}.log"))
    }

    fn lock(&mut self) -> io::Result<()> {
        let began = Instant::now();
        while self.lock.is_none() {
            let folder = fs::create_dir_all(&self.folder).and_then(|()| File::open(&self.folder))?;
            match folder.try_lock() {
                Ok(()) => self.lock = Some(folder),
                Err(fs::TryLockError::WouldBlock) if began.elapsed() < LOCK_WAIT => std::thread::sleep(LOCK_WAIT / 500),
                Err(error) => return Err(error.into()),
            }
        }

        Ok(())
    }

    /// What earlier runs have left of `views`, by their numbers. Removes all other logs, and those without recent subscribers.
    pub fn load(&mut self, views: &[ViewInfo], space: &Arc<Space>) -> io::Result<BTreeMap<usize, Past>> {
        let paths = Vec::from_iter(views.iter().map(|view| self.path(view.identity())));
        let mut found = BTreeMap::new();
        if self.folder.exists() {
            self.lock()?;
            for entry in fs::read_dir(&self.folder)? {
                let path = entry?.path();
                let past = paths.iter().position(|known| *known == path).and_then(|view| Some((view, read(&path, space)?)));
                if !past.as_ref().is_some_and(|(_, past)| past.history.is_followed()) {
                    fs::remove_file(path)?;
                }
                found.extend(past);
            }
        }

        Ok(found)
    }

    pub fn has(&self, view: u64) -> bool {
        self.files.contains_key(&view)
    }

    pub fn remove(&mut self, view: u64) {
        self.files.remove(&view);
        for path in [self.path(view), self.folder.join("next")] {
            let _may_be_missing = fs::remove_file(path);
        }
    }

    /// Returns `false` if the log must be written anew instead.
    pub fn append(&mut self, view: u64, step: &HistoryStep, followed_at: u64) -> Result<bool, Failure> {
        let Some((file, bytes_max)) = self.files.get_mut(&view) else { return Ok(false) };
        let bytes = file.stream_position()? + step.changes.bytes() as u64;
        if bytes > *bytes_max || bytes > available_bytes(&self.folder) as u64 / 2 {
            return Ok(false);
        }
        write_step(file, step, followed_at)?;
        file.sync_data().map(|()| true).map_err(Failure::Sync)
    }

    pub fn rewrite(&mut self, view: u64, Past { rows, history }: &Past) -> Result<(), Failure> {
        self.lock()?;
        if rows.sum().bytes() + history.memory_bytes() + history.disk_bytes() > available_bytes(&self.folder) / 3 {
            return Err(io::Error::other("it would take more than a third of the volume's free space").into());
        }

        let next = self.folder.join("next");
        let (time, digest) = history.start();
        let followed_at = history.followed_at();
        let mut file = File::create(&next)?;
        file.write_all(&frame::note(&Note::Format(FORMAT)))?;
        file.write_all(&frame::note(&Note::Start { time, digest }))?;

        for step in history.steps() {
            write_step(&mut file, step, followed_at)?;
        }

        for run in &rows.runs {
            write_run(&mut file, run, &Note::Run)?;
        }

        file.write_all(&frame::note(&Note::EndOfRows { followed_at }))?;
        file.sync_data().map_err(Failure::Sync)?;
        fs::rename(next, self.path(view))?;
        if let Some(lock) = &self.lock {
            lock.sync_all().map_err(Failure::Sync)?;
        }

        let bytes_max = 2 * file.stream_position()? + GROWTH_BYTES_MIN;
        self.files.insert(view, (file, bytes_max));
        Ok(())
    }
}

fn write_step(file: &mut File, step: &HistoryStep, followed_at: u64) -> io::Result<()> {
    write_run(file, &step.changes, &Note::Step { time: step.time, digest: step.digest, followed_at })
}

fn write_run(file: &mut File, run: &Run, note: &Note) -> io::Result<()> {
    for block in run.blocks() {
        file.write_all(&frame::rows(0, &*block.map_err(|error| io::Error::other(error.message))?))?;
    }
    file.write_all(&frame::note(note))
}

/// Reads up to the end, or the first damage.
fn read(path: &Path, space: &Arc<Space>) -> Option<Past> {
    let warn = |reason: &dyn std::fmt::Display| {
        tracing::warn!("cannot read all of {}, so some tokens won't resume: {reason}", path.display())
    };
    let mut input = BufReader::new(File::open(path).inspect_err(|error| warn(error)).ok()?);
    let mut run = RunBuilder::on_disk(space);
    let mut rows = Levels::default();
    let mut history = History::default();
    let mut has_rows = false;

    let take = |run: &mut RunBuilder| std::mem::replace(run, RunBuilder::on_disk(space)).finish();
    loop {
        let frame = match frame::read(&mut input) {
            Ok(frame) => frame,
            // A crash may have cut off the last step, before its token was handed out.
            Err(error) if has_rows && error.kind() == io::ErrorKind::UnexpectedEof => break,
            Err(error) => break warn(&error),
        };

        match frame {
            Frame::Note(Note::Format(FORMAT)) => {}
            Frame::Note(Note::Format(other)) => break warn(&format!("it has format {other}, not {FORMAT}")),
            Frame::Rows(_, block) => {
                for entry in block.entries() {
                    run.push(entry);
                }
            }
            Frame::Note(Note::Start { time, digest }) => history.restart(time, digest),
            Frame::Note(Note::Run) => rows.runs.push(take(&mut run)),
            Frame::Note(Note::EndOfRows { followed_at }) => {
                has_rows = true;
                history.last_followed = followed_at;
            }
            Frame::Note(Note::Step { time, digest, followed_at }) => {
                let changes = take(&mut run);
                if has_rows {
                    rows.add(changes.clone(), space).inspect_err(|error| warn(&error.message)).ok()?;
                }
                history.push(HistoryStep::new(time, changes, digest));
                history.last_followed = followed_at;
            }
        }

        while history.memory_bytes() > space.options.history_bytes() {
            history.drop_oldest();
        }
    }

    has_rows.then_some(Past { rows, history })
}
