//! Copies the views to a reader in another process.
//!
//! The stream has a catalog, and then versions. Each is sent as its difference from the last latest version, so a slow reader
//! skips versions and nothing is queued for it.

mod follower;
mod sender;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::ipc::convert::{IpcSchemaEncoder, fb_to_schema};
use arrow::ipc::writer::DictionaryTracker;
use serde::{Deserialize, Serialize};

pub use self::follower::{Followed, Follower};
pub use self::sender::ReplicaStream;
use crate::ViewInfo;
use crate::store::captured::CapturedTable;

/// Changes with the frames, and with the encoding of rows.
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
enum Note {
    Catalog(Catalog),
    Version(VersionNote),
    Heartbeat { has_ended: bool },
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Catalog {
    format: u32,
    job: String,
    zone: String,
    views: Vec<Described>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct VersionNote {
    is_committed: bool,
    time: u64,
    /// For each view, or why it is not served.
    digests: Vec<Result<u64, String>>,
    writes: BTreeMap<u64, u64>,
    /// Older jobs send none.
    #[serde(default)]
    tables: Vec<CapturedTable>,
    lacks_checkpoints: bool,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Described {
    name: String,
    schema: Vec<u8>,
    key: Vec<usize>,
    indexes: Vec<(String, Vec<usize>)>,
}

impl Described {
    fn of(ViewInfo { name, schema, key, indexes }: ViewInfo) -> Self {
        let mut dictionaries = DictionaryTracker::new(false);
        let encoded = IpcSchemaEncoder::new().with_dictionary_tracker(&mut dictionaries).schema_to_fb(&schema);
        Self { name, schema: encoded.finished_data().to_vec(), key, indexes }
    }

    fn info(self) -> Option<ViewInfo> {
        let Self { name, schema, key, indexes } = self;
        let schema = Arc::new(fb_to_schema(arrow::ipc::root_as_schema(&schema).ok()?));
        let is_valid = indexes.iter().flat_map(|(_, columns)| columns).chain(&key).all(|column| *column < schema.fields().len());
        is_valid.then_some(ViewInfo { name, schema, key, indexes })
    }
}
