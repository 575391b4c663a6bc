//! One worker's part of a checkpoint, for jobs whose volumes are on several machines.

use std::fs;
use std::io;
use std::path::Path;

use futures::executor::block_on;
use tiderace_protocol::{Checkpoint, CorePart};
use tiderace_storage::{CheckpointStore as _, DirectoryStore, read_checkpoint};
use twox_hash::XxHash3_64;

use super::source::{files_of_sinks, has_published, is_correcting};
use crate::checkpoint::directory::{JOB_FILE, damaged, failed, manifest_name, newest, note_name, shown_name, unusable};
use crate::checkpoint::files::{Digest, FileError, FileSet, Folder, Progress};
use crate::checkpoint::identity::RECORD_FILE;
use crate::checkpoint::manifest::{Form, Manifest, decode, encode};
use crate::checkpoint::record::JobRecord;
use crate::checkpoint::tables_failed;
use crate::error::{Code, Diagnostic, Result};
use crate::ids::CoreId;

/// The newest checkpoint whose manifest is on a volume. Neither locks nor changes anything.
pub fn newest_on_volume(volume: &Path) -> Result<Option<Checkpoint>> {
    if !volume.is_dir() {
        return Ok(None);
    }
    let store = DirectoryStore::open(volume).map_err(|error| failed(volume, &error))?;
    let Some(manifest) = newest(volume, &store)? else { return Ok(None) };
    let job = fs::read(volume.join(JOB_FILE)).map_err(|error| damaged(volume, JOB_FILE, &error.to_string()))?;
    let job: String = decode(&job).map_err(|because| damaged(volume, JOB_FILE, &because))?;
    Ok(Some(manifest.checkpoint(&job)))
}

/// The files that one worker has written for a checkpoint. Its volume need not have the manifest.
#[derive(Clone, Copy, Debug)]
pub struct VolumePart<'a> {
    volume: &'a Path,
    checkpoint: &'a Checkpoint,
    worker: usize,
}

/// Whether a file may be missing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Required,
    Optional,
}

impl<'a> VolumePart<'a> {
    /// `None` if the checkpoint has no such worker.
    #[must_use]
    pub fn new(volume: &'a Path, checkpoint: &'a Checkpoint, worker: usize) -> Option<Self> {
        (worker < checkpoint.parts.len()).then_some(Self { volume, checkpoint, worker })
    }

    fn cores(&self) -> impl Iterator<Item = (CoreId, &'a CorePart)> + use<'a> {
        let cores = &self.checkpoint.parts[self.worker].cores;
        (self.worker * cores.len()..).map(|core| CoreId(core as u16)).zip(cores)
    }

    /// Whether the volume has each core's note, and not one of another run.
    pub fn is_present(&self) -> Result<bool> {
        for (core, part) in self.cores() {
            let path = self.volume.join(note_name(part.version, core).as_str());
            match fs::read(&path) {
                Ok(note) if part.checksum.is_none_or(|checksum| checksum == XxHash3_64::oneshot(&note)) => {}
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(unusable(&path, &error)),
                Ok(_) | Err(_) => return Ok(false),
            }
        }

        Ok(true)
    }

    /// Whether the worker's sinks have published all output up to the checkpoint.
    #[must_use]
    pub fn is_published(&self) -> bool {
        let mut output = self.checkpoint.parts[self.worker].output(0);
        output.all(|(.., pieces)| pieces.is_empty()) || has_published(self.volume, self.checkpoint.version)
    }

    /// Whether the worker has marked this checkpoint or a later one as published, and has no keys left to correct after a
    /// failure. Its sinks have then updated their targets and their own files.
    #[must_use]
    pub fn has_marker(&self) -> bool {
        has_published(self.volume, self.checkpoint.version) && !is_correcting(self.volume)
    }

    /// Stores the manifest on a volume that [has the part](Self::is_present), unless it has a later one. Only for a checkpoint
    /// whose manifest another volume has: the next run would complete it in any case.
    pub fn adopt(&self) -> Result<()> {
        if newest_on_volume(self.volume)?.is_some_and(|own| !self.checkpoint.is_newer_than(&own)) {
            return Ok(());
        }
        let bytes = encode(&Manifest::new(self.checkpoint), Form::Readable).map_err(Diagnostic::internal)?;
        let store = DirectoryStore::open(self.volume).map_err(|error| failed(self.volume, &error))?;
        let stored = block_on(store.create(&manifest_name(self.checkpoint.version), bytes.into()));
        stored.map(drop).map_err(|error| failed(self.volume, &error))
    }

    /// The files of the cores' tables, relative to the volume.
    pub fn table_files(&self) -> Result<Vec<String>> {
        let mut files = Vec::new();
        for (core, part) in self.cores() {
            let folder = self.volume.join(format!("core-{core}"));
            let (_, tables) = read_checkpoint(&folder, part.version).map_err(|error| tables_failed(&folder, &error))?;
            files.extend(tables.files().iter().map(|(file, _)| format!("core-{core}/{file}")));
        }
        Ok(files)
    }

    /// Links or copies the state to an empty folder. Fails if a running job removes a file first. Nothing is synced.
    pub fn keep_state_in(&self, folder: &Path) -> Result<()> {
        let notes = self.cores().map(|(core, part)| note_name(part.version, core).to_string());
        self.keep(self.table_files()?.into_iter().chain(notes), Presence::Required, folder)?;

        if !(VolumePart { volume: folder, ..*self }).is_present()? {
            return Err(damaged(self.volume, "", "a core's note belongs to another run than the manifest"));
        }

        let record = JobRecord::file(self.checkpoint.run);
        let manifest = manifest_name(self.checkpoint.version);
        self.keep([record.as_str(), RECORD_FILE, manifest.as_str()].map(str::to_owned), Presence::Optional, folder)?;
        if !folder.join(manifest.as_str()).exists() {
            write(&folder.join(manifest.as_str()), &Manifest::new(self.checkpoint))?;
        }

        write(&folder.join(JOB_FILE), &self.checkpoint.job)
    }

    /// Adds the connectors' files to that folder, and marks its checkpoint as published. Nothing is synced.
    pub fn keep_connectors_in(&self, folder: &Path, is_running: bool) -> Result<()> {
        let version = self.checkpoint.version;
        // The undo logs of a job that has ended belong to its last checkpoint.
        let has_gone_on = !is_running && newest_on_volume(self.volume)?.is_some_and(|last| last.is_newer_than(self.checkpoint));
        if has_gone_on && is_correcting(self.volume) {
            let message = "the job has ended before its sinks corrected the keys that they wrote before its last failure";
            return Err(Diagnostic::new(Code::SavepointFailed, message).hint("take another snapshot"));
        }

        let files =
            files_of_sinks(self.volume, version, is_running || has_gone_on).map_err(|error| unusable(self.volume, &error))?;

        // A sink's marker vanishes when it writes a later one.
        self.keep(files.iter().map(|file| file.to_string_lossy().into_owned()), Presence::Optional, folder)?;
        write(&folder.join(shown_name(version).as_str()), &version)
    }

    fn keep(&self, paths: impl IntoIterator<Item = String>, presence: Presence, folder: &Path) -> Result<()> {
        let mut source = Folder::new(self.volume);
        let mut files = FileSet::default();
        for path in paths {
            let location = self.volume.join(&path);
            // A running job may replace it with a file of another length.
            let found = match source.may_change(&path) {
                true => source.hold(&path),
                false => fs::metadata(&location).map(|found| Digest::of_length(found.len())),
            };
            match found {
                Ok(digest) => files.insert(path, digest),
                Err(error) if error.kind() == io::ErrorKind::NotFound && presence == Presence::Optional => {}
                Err(error) => return Err(unusable(&location, &error)),
            }
        }

        source.copy_to(&files, folder, &Progress::silent()).map(drop).map_err(|FileError { path, error }| unusable(&path, &error))
    }
}

fn write(path: &Path, value: &impl serde::Serialize) -> Result<()> {
    let bytes = encode(value, Form::Readable).map_err(Diagnostic::internal)?;
    let written = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(path, bytes));
    written.map_err(|error| unusable(path, &error))
}
