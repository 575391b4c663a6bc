//! What workers tell each other about copies. A message is the length of its JSON, the JSON, and the content of files.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tiderace_runtime::runtime::files::{Digest, FileSet};

/// How much content one message carries.
pub(super) const CONTENT_BYTES_MAX: usize = 2 << 20;

/// How far a copy is: the generation of the holder that has last written it, and the number of that holder's batch.
pub(super) type Position = (u64, u64);

/// Who has a worker's state. The newest record that a majority has stored counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CopyRecord {
    /// Grows with each claim.
    pub generation: u64,
    /// Grows with each record of that claim.
    pub revision: u64,
    /// See [`Settings::start`](super::Settings::start).
    pub start: String,
    /// The workers among which a majority counts.
    pub workers: usize,
    pub holder: usize,
    /// The workers that have everything on which the job has relied so far.
    pub current: BTreeSet<usize>,
}

/// Where a worker runs. Empty if unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub node: String,
    pub zone: String,
}

/// What one worker knows of an owner's state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Standing {
    /// It refuses all earlier generations.
    pub promised: u64,
    /// `None` on a volume that is new, and may have forgotten a promise.
    pub record: Option<CopyRecord>,
    /// `None` unless its copy is whole.
    pub position: Option<Position>,
    /// The file that keeps the copy of an earlier holder from being whole.
    pub damage: Option<String>,
    /// It has files of the owner, if only outdated ones.
    pub has_files: bool,
    /// It runs the owner.
    pub is_in_use: bool,
    /// What it runs itself needs the room of this copy. Only a read tells.
    #[serde(default)]
    pub needs_room: bool,
    pub place: Place,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub start: String,
    #[serde(rename = "seat")]
    pub owner: usize,
    pub generation: u64,
    pub operation: Operation,
}

/// Each may be repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Operation {
    /// Asks for the [`Standing`].
    Read,
    /// The same, after promising to refuse earlier generations.
    Promise,
    /// A volume without a record stores one only if it `enrolls`.
    Write {
        record: CopyRecord,
        enrolls: bool,
    },
    /// Asks for the files of a copy. Its metadata alone may be listed and fetched while it is in use.
    List {
        is_metadata_only: bool,
    },
    Fetch {
        path: String,
        offset: u64,
    },
    /// Stages the message's content, and then applies the batch, if there is one.
    Put {
        chunks: Vec<Chunk>,
        batch: Option<Batch>,
        /// The worker fetches the state to run it, so the files may take room that a copy may not.
        #[serde(default)]
        is_claim: bool,
    },
    /// Asks a worker that is not in the record whether it has room for a copy of up to `bytes`. If room is short, it removes the
    /// `obsolete` files of its outdated copy, or all of them.
    Admit {
        bytes: u64,
        obsolete: Vec<String>,
    },
    /// Writes the message's content into a log, whose length is then `bytes`.
    WriteLog {
        base: Option<Position>,
        path: String,
        offset: u64,
        bytes: u64,
    },
    /// Removes what an earlier attempt has staged.
    Unstage,
    /// The copy is no longer needed.
    Discard,
}

/// A part of a staged file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Chunk {
    pub file: u64,
    pub offset: u64,
    pub bytes: usize,
}

/// Changes that a copy makes atomically.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Batch {
    pub base: Option<Position>,
    pub position: Option<Position>,
    /// The staged file for each path.
    pub puts: BTreeMap<String, (u64, Digest)>,
    /// The [length](super::integrity::LogLengths) of each log among them.
    #[serde(default)]
    pub log_lengths: BTreeMap<String, u64>,
    pub removals: Vec<String>,
    /// The [fingerprint](super::tree::fingerprint) of the result.
    pub fingerprint: Option<u64>,
    /// No other staged file will be used.
    pub clears_staged: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    Done,
    Standing(Standing),
    Listing(Listing),
    /// The volume has no record of the owner.
    Blank,
    /// It has promised a later generation.
    Superseded,
    InUse,
    /// Its volume has no room for the copy.
    Full,
    Failed(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Listing {
    pub position: Option<Position>,
    pub files: FileSet,
    /// As in a [`Batch`].
    #[serde(default)]
    pub log_lengths: BTreeMap<String, u64>,
}

pub(super) fn encode(head: &impl Serialize, content: &[u8]) -> Vec<u8> {
    let json = serde_json::to_vec(head).expect("plain data always serializes");
    [&(json.len() as u32).to_le_bytes(), json.as_slice(), content].concat()
}

pub(super) fn decode<T: DeserializeOwned>(message: &[u8]) -> Result<(T, &[u8]), String> {
    let parts = message.split_first_chunk().and_then(|(bytes, rest)| rest.split_at_checked(u32::from_le_bytes(*bytes) as usize));
    let (json, content) = parts.ok_or("a message is truncated")?;
    Ok((serde_json::from_slice(json).map_err(|error| format!("cannot parse a message: {:.200}", error.to_string()))?, content))
}
