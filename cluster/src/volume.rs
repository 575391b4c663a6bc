//! What a worker keeps on its volume.
//!
//! ```text
//! volume.json   the volume's ID, its incarnation, and its group
//! log-GROUP/    the group's Raft log
//! lock          held while a node runs
//! ```

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tiderace_storage::{FileDevice, create_directory, remove_file, sync_directory};

use crate::greeting::Identity;
use crate::raft::{Entry, Store, first_entry};
use crate::{Error, random, record};

const RECORD_FILE: &str = "volume.json";
const LOG_PREFIX: &str = "log-";

/// The volumes that form a Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Group {
    pub id: String,
    /// By ordinal; [`Self::ABSENT`] for a worker that is no member.
    pub volumes: Vec<u64>,
}

impl Group {
    /// Names no volume, so that worker never votes.
    pub const ABSENT: u64 = 0;

    /// The ID covers the build, so that a log is only ever read by the program that wrote it.
    pub fn new(identity: &Identity, volumes: Vec<u64>) -> Self {
        let text = serde_json::json!([identity.job, identity.epoch, identity.build, volumes]).to_string();
        let hash = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
        Self { id: hash.as_ref()[..16].iter().map(|byte| format!("{byte:02x}")).collect(), volumes }
    }

    /// Whether it is a group of this job, epoch, build and size.
    pub fn matches(&self, identity: &Identity) -> bool {
        self.volumes.len() == identity.workers && *self == Self::new(identity, self.volumes.clone())
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct VolumeRecord {
    id: u64,
    incarnation: u64,
    group: Option<Group>,
}

/// The node's directory, locked. All calls block.
#[derive(Debug)]
pub(crate) struct Volume {
    directory: PathBuf,
    record: VolumeRecord,
    _lock: File,
}

impl Volume {
    /// Opens or creates the directory, and counts this start. With a damaged record it is a new volume, whose logs are not used.
    pub fn open(directory: &Path) -> Result<Self, Error> {
        let failed = |error| cannot_use(directory, &error);
        create_directory(directory).map_err(failed)?;

        let lock = File::create(directory.join("lock")).map_err(failed)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => cannot_use(directory, &"another worker is using it"),
            TryLockError::Error(error) => failed(error),
        })?;

        let mut record = match record::read(&directory.join(RECORD_FILE)).map_err(failed)? {
            Some(record) => record,
            None => VolumeRecord { id: random()?.max(1), incarnation: 0, group: None },
        };
        record.incarnation = record.incarnation.saturating_add(1);

        let volume = Self { directory: directory.to_owned(), record, _lock: lock };
        volume.save().map_err(failed)?;
        Ok(volume)
    }

    /// Makes the next [`Self::open`] give the directory a new ID. Its logs are removed when it joins a group.
    pub fn forget(directory: &Path) -> Result<(), Error> {
        let removed = fs::remove_file(directory.join(RECORD_FILE)).and_then(|()| sync_directory(directory));
        removed.map_err(|error| cannot_use(directory, &error))
    }

    /// The error to report if the directory is in no group because its record was damaged.
    pub fn damage(directory: &Path) -> Option<Error> {
        let path = directory.join(RECORD_FILE);
        record::damaged(&path).exists().then(|| Error::RaftFailed(format!("the Raft record {} is damaged", path.display())))
    }

    pub fn id(&self) -> u64 {
        self.record.id
    }

    pub fn incarnation(&self) -> u64 {
        self.record.incarnation
    }

    /// The group that this worker has joined before. A job's only worker always starts a new one.
    pub fn group(&self, identity: &Identity) -> Option<Group> {
        self.record.group.clone().filter(|group| identity.workers > 1 && group.matches(identity))
    }

    /// Opens the log of the recorded group. If the volume `can_be_renewed`, a damaged log counts as lost.
    pub fn reopen(&self, group: &Group, can_be_renewed: bool) -> Result<Store, Error> {
        let path = self.directory.join(log_name(group));
        let store = open_log(&path, random()?, None).map_err(|error| {
            if error.kind() != io::ErrorKind::InvalidData {
                return cannot_use(&path, &error);
            }
            let message = format!("the Raft log in {} is damaged: {error}", path.display());
            if can_be_renewed { Error::StateLost(message) } else { Error::RaftFailed(message) }
        })?;

        if store.progress().entries == 0 {
            store.close();
            return Err(Error::StateLost(format!("the Raft log in {} is missing", self.directory.display())));
        }
        Ok(store)
    }

    /// Creates the log of a new group, records the group, and removes all other logs.
    pub fn join(&mut self, group: &Group) -> Result<Store, Error> {
        let directory = self.directory.clone();
        let name = log_name(group);
        let failed = |error| cannot_use(&directory, &error);
        self.remove_logs(|other| other == name).map_err(failed)?;

        // The log comes first, so a recorded group without one proves a loss.
        let path = directory.join(&name);
        let store =
            open_log(&path, random()?, Some(first_entry(group.volumes.len()))).map_err(|error| cannot_use(&path, &error))?;
        if self.record.group.as_ref() != Some(group) {
            self.record.group = Some(group.clone());
            self.save().map_err(failed)?;
        }

        self.remove_logs(|other| other != name).map_err(failed)?;
        remove_file(&directory, &record::damaged(Path::new(RECORD_FILE)).to_string_lossy()).map_err(failed)?;
        Ok(store)
    }

    fn remove_logs(&self, is_obsolete: impl Fn(&str) -> bool) -> io::Result<()> {
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            if entry.file_name().to_str().is_some_and(|name| name.starts_with(LOG_PREFIX) && is_obsolete(name)) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(())
    }

    fn save(&self) -> io::Result<()> {
        record::write(&self.directory, RECORD_FILE, &self.record)
    }
}

fn open_log(path: &Path, salt: u64, first: Option<Entry>) -> io::Result<Store> {
    // Plain file I/O: the log has a thread of its own, and pods may forbid io_uring.
    Store::open(FileDevice::open(path).map_err(io::Error::other)?, salt, first)
}

fn log_name(group: &Group) -> String {
    format!("{LOG_PREFIX}{}", group.id)
}

fn cannot_use(directory: &Path, reason: &dyn std::fmt::Display) -> Error {
    Error::RaftFailed(format!("cannot use the Raft directory {}: {reason}", directory.display()))
}
