//! A volume in a bucket: a log of records, each of which lists all of the volume's files, and the objects that they name.
//!
//! ```text
//! PREFIX/volume-<worker>/log/<sequence>.json      the newest counts
//!                        data/<claim>-<number>    the content of a file
//! ```
//! A record is created only if its number is free, and counts as written only if no higher one exists afterwards. The newest is
//! never removed, so a process that was paused can't succeed with a number that has been cleaned up since.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::bucket::Bucket;
use crate::checkpoint::files::{Digest, hexadecimal, is_plain};
use crate::checkpoint::manifest::{Form, Format, decode, encode};
use crate::checkpoint::{damaged, unusable};
use crate::error::{Code, Diagnostic, Result};

const FORMAT: u32 = 1;
const VOLUME_PREFIX: &str = "volume-";
/// When the log has this many records, all but [`RECORDS_KEPT`] are removed with one request.
const RECORDS_MAX: usize = 12;
const RECORDS_KEPT: usize = 4;
/// How often a reader looks for the newest record again because a writer has removed the one it found.
const READ_ATTEMPTS_MAX: usize = 10;

/// The state of a volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct VolumeRecord {
    format: u32,
    /// The session that wrote it.
    pub owner: String,
    /// For people who read the log.
    run: u64,
    /// By path in the job's directory.
    pub files: BTreeMap<String, Entry>,
}

impl VolumeRecord {
    pub(super) fn new(owner: &str, run: u64, files: BTreeMap<String, Entry>) -> Self {
        Self { format: FORMAT, owner: owner.to_owned(), run, files }
    }

    pub(super) fn with_files(&self, files: BTreeMap<String, Entry>) -> Self {
        Self::new(&self.owner, self.run, files)
    }
}

/// The content of a file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Entry {
    /// Small files are stored in the record, which saves requests.
    Text(String),
    Object {
        name: String,
        #[serde(with = "hexadecimal")]
        digest: Digest,
    },
}

impl Entry {
    pub(super) fn object(&self) -> Option<&str> {
        match self {
            Self::Text(_) => None,
            Self::Object { name, .. } => Some(name),
        }
    }

    pub(super) fn digest(&self) -> Digest {
        match self {
            Self::Text(text) => Digest::of(text.as_bytes()),
            Self::Object { digest, .. } => *digest,
        }
    }
}

/// One volume's part of the bucket.
#[derive(Debug)]
pub(super) struct Log<'a> {
    url: String,
    records: Bucket<'a>,
    pub data: Bucket<'a>,
}

impl<'a> Log<'a> {
    pub(super) fn of(job: &Bucket<'a>, worker: usize) -> Self {
        let volume = job.below(&format!("{VOLUME_PREFIX}{worker}"));
        Self { url: job.url().to_owned(), records: volume.below("log"), data: volume.below("data") }
    }

    /// The worker whose volume is in a folder of this name.
    pub(super) fn worker_of(folder: &str) -> Option<usize> {
        folder.strip_prefix(VOLUME_PREFIX)?.parse().ok()
    }

    /// The newest record and its number; 0 if there is none.
    pub(super) fn newest(&self) -> Result<(u64, VolumeRecord)> {
        for _ in 0..READ_ATTEMPTS_MAX {
            let Some(sequence) = self.sequences()?.pop() else { return Ok((0, VolumeRecord::default())) };
            if let Some(bytes) = self.records.read(&name(sequence))? {
                return self.decode(sequence, &bytes).map(|record| (sequence, record));
            }
        }
        Err(in_use(&self.url))
    }

    fn decode(&self, sequence: u64, bytes: &[u8]) -> Result<VolumeRecord> {
        let damaged = |because: String| damaged(Path::new(self.records.url()), &name(sequence), &because);
        let Format { format } = decode(bytes).map_err(damaged)?;
        if format > FORMAT {
            let message = format!("{} has layout {format}, but this version of Tiderace supports only layout {FORMAT}", self.url);
            return Err(Diagnostic::new(Code::CheckpointMismatch, message)
                .hint("resume with the version of Tiderace that wrote it, or a later one"));
        }

        let record: VolumeRecord = decode(bytes).map_err(damaged)?;
        match record.files.iter().find(|(path, entry)| !is_plain(path) || !entry.object().is_none_or(is_plain)) {
            Some((path, _)) => Err(damaged(format!("invalid entry for `{path}`"))),
            None => Ok(record),
        }
    }

    /// Returns false if another process has written this record or a later one.
    pub(super) fn append(&self, sequence: u64, record: &VolumeRecord) -> Result<bool> {
        let failed = |because: &str| unusable(Path::new(&self.url), &because);
        let bytes = encode(record, Form::Dense).map_err(|because| failed(&because))?;
        if !self.records.create(&name(sequence), bytes)? {
            return Ok(false);
        }

        let sequences = self.sequences()?;
        if sequences.last() > Some(&sequence) {
            return Ok(false);
        }

        if !sequences.contains(&sequence) || sequence > 1 && !sequences.contains(&(sequence - 1)) {
            return Err(failed("objects that this job has just written are not listed")
                .hint("nothing else may delete objects below the prefix, and the service must list new objects at once"));
        }

        if sequences.len() >= RECORDS_MAX {
            let old: Vec<_> = sequences[..sequences.len() - RECORDS_KEPT].iter().copied().map(name).collect();
            if let Err(error) = self.records.remove(&old) {
                tracing::warn!("cannot remove old records: {}", error.message);
            }
        }

        Ok(true)
    }

    /// Ascending.
    fn sequences(&self) -> Result<Vec<u64>> {
        Ok(self.records.list()?.iter().filter_map(|name| name.strip_suffix(".json")?.parse().ok()).collect())
    }

    pub(super) fn superseded(&self) -> Diagnostic {
        unusable(Path::new(&self.url), &"another process has taken over the job")
            .hint("run only one instance of a job; the other one continues from the last checkpoint")
    }

    pub(super) fn in_use(&self) -> Diagnostic {
        in_use(&self.url)
    }
}

pub(super) fn in_use(url: &str) -> Diagnostic {
    unusable(Path::new(url), &"the location is in use by another process, which is writing checkpoints")
        .hint("stop the other process first: only one can run a job at a time")
}

fn name(sequence: u64) -> String {
    format!("{sequence:020}.json")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tiderace_storage::ObjectCheckpointStore;

    use super::*;

    #[test]
    fn a_paused_writer_cannot_commit_a_record_that_was_cleaned_up() {
        let bucket = Bucket::of_store("s3://bucket", ObjectCheckpointStore::in_memory(), Code::CheckpointFailed, &|_| {});
        let log = Log::of(&bucket, 0);
        let record = |owner| VolumeRecord::new(owner, 1, BTreeMap::new());
        assert!(log.append(1, &record("paused")).unwrap());
        assert!(log.append(2, &record("successor")).unwrap());
        assert!(!log.append(2, &record("paused")).unwrap());
        assert!((3..40).all(|sequence| log.append(sequence, &record("successor")).unwrap()));
        assert!(!log.sequences().unwrap().contains(&2));
        assert!(!log.append(2, &record("paused")).unwrap());
        assert_eq!(log.newest().unwrap(), (39, record("successor")));
    }
}
