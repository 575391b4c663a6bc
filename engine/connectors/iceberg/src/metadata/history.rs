//! The part of the metadata that grows with every commit. Snapshots stay JSON text, so a commit only copies them.

use std::collections::{BTreeMap, HashMap};
use std::iter;
use std::sync::Arc;

use iceberg::TableUpdate;
use iceberg::spec::{MAIN_BRANCH, MetadataLog, SnapshotLog, SnapshotReference, SnapshotRetention};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Error, Result, Value as Json};

/// A snapshot in the metadata file.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct SnapshotRecord {
    #[serde(rename = "snapshot-id")]
    pub id: i64,
    #[serde(rename = "parent-snapshot-id")]
    pub parent: Option<i64>,
    #[serde(default)]
    pub sequence_number: i64,
    pub timestamp_ms: i64,
    pub manifest_list: Option<String>,
    pub schema_id: Option<i32>,
    first_row_id: Option<u64>,
    added_rows: Option<u64>,
    #[serde(skip)]
    json: Box<RawValue>,
}

impl SnapshotRecord {
    fn parse(json: Box<RawValue>) -> Result<Arc<Self>> {
        let record: Self = serde_json::from_str(json.get())?;
        Ok(Arc::new(Self { json, parent: record.parent.filter(is_snapshot), ..record }))
    }

    /// Null if there is none.
    pub fn summary(&self) -> Json {
        serde_json::from_str::<Json>(self.json.get()).unwrap_or_default()["summary"].clone()
    }
}

#[derive(Clone, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct History {
    pub last_sequence_number: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_row_id: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    current_snapshot_id: Option<i64>,
    pub refs: BTreeMap<String, SnapshotReference>,
    #[serde(serialize_with = "verbatim")]
    pub snapshots: Vec<Arc<SnapshotRecord>>,
    #[serde(rename = "snapshot-log")]
    pub log: Vec<SnapshotLog>,
    #[serde(rename = "metadata-log")]
    pub files: Vec<MetadataLog>,
}

impl History {
    pub const LAST_SEQUENCE: &str = "last-sequence-number";
    pub const NEXT_ROW_ID: &str = "next-row-id";
    pub const KEYS: [&str; 7] =
        [Self::LAST_SEQUENCE, Self::NEXT_ROW_ID, "current-snapshot-id", "refs", "snapshots", "snapshot-log", "metadata-log"];

    pub fn parse(fields: &BTreeMap<String, &RawValue>) -> Result<Self> {
        let [sequence, row_id, current, refs, snapshots, log, files] = Self::KEYS.map(|key| fields.get(key).copied());
        let mut history = Self {
            last_sequence_number: or_default(sequence)?,
            next_row_id: or_default(row_id)?,
            current_snapshot_id: or_default::<Option<i64>>(current)?.filter(is_snapshot),
            refs: or_default(refs)?,
            snapshots: or_default::<Vec<_>>(snapshots)?.into_iter().map(SnapshotRecord::parse).collect::<Result<_>>()?,
            log: or_default(log)?,
            files: or_default(files)?,
        };

        if let Some(id) = history.current_snapshot_id {
            history.refs.insert(MAIN_BRANCH.to_owned(), history.main_at(id));
        }

        if let Some((name, _)) = history.refs.iter().find(|(_, to)| history.find(to.snapshot_id).is_none()) {
            return Err(Error::custom(format!("the snapshot of '{name}' is missing")));
        }

        Ok(history)
    }

    pub fn find(&self, id: i64) -> Option<&Arc<SnapshotRecord>> {
        self.snapshots.iter().rfind(|record| record.id == id)
    }

    /// The snapshot of a branch or tag.
    pub fn head(&self, name: &str) -> Option<&Arc<SnapshotRecord>> {
        self.find(self.refs.get(name)?.snapshot_id)
    }

    /// A snapshot and its ancestors that have not expired, newest first.
    pub fn ancestors(&self, id: Option<i64>) -> impl Iterator<Item = &Arc<SnapshotRecord>> {
        // Removing the visited ones ends a cycle in a damaged file.
        let mut by_id: HashMap<_, _> = self.snapshots.iter().map(|record| (record.id, record)).collect();
        iter::successors(id.and_then(|id| by_id.remove(&id)), move |record| by_id.remove(&record.parent?))
    }

    /// The main branch at another snapshot, with the retention that it has now.
    pub fn main_at(&self, id: i64) -> SnapshotReference {
        let retention = self.refs.get(MAIN_BRANCH).map(|main| main.retention.clone());
        SnapshotReference::new(id, retention.unwrap_or(SnapshotRetention::branch(None, None, None)))
    }

    /// The library serializes a snapshot only as part of its update.
    pub(super) fn add(&mut self, update: &TableUpdate) -> Result<()> {
        let record = SnapshotRecord::parse(to_raw_value(&serde_json::to_value(update)?["snapshot"])?)?;
        self.last_sequence_number = record.sequence_number;
        self.next_row_id = record.first_row_id.zip(record.added_rows).map(|(first, count)| first + count);
        self.snapshots.push(record);
        Ok(())
    }

    pub(super) fn set_ref(&mut self, name: String, to: SnapshotReference) {
        if let Some(record) = self.find(to.snapshot_id).filter(|_| name == MAIN_BRANCH).cloned() {
            self.current_snapshot_id = Some(record.id);
            self.log.push(SnapshotLog { snapshot_id: record.id, timestamp_ms: record.timestamp_ms });
        }
        self.refs.insert(name, to);
    }

    pub(super) fn remove(&mut self, ids: &[i64]) {
        self.snapshots.retain(|record| !ids.contains(&record.id));
        // With a gap in the log, a time in the gap would select the wrong snapshot.
        if let Some(last) = self.log.iter().rposition(|entry| ids.contains(&entry.snapshot_id)) {
            self.log.drain(..=last);
        }
    }
}

/// Some writers spell "none" as -1.
fn is_snapshot(id: &i64) -> bool {
    *id != -1
}

fn or_default<T: DeserializeOwned + Default>(json: Option<&RawValue>) -> Result<T> {
    serde_json::from_str::<Option<T>>(json.map_or("null", RawValue::get)).map(Option::unwrap_or_default)
}

fn verbatim<S: Serializer>(records: &[Arc<SnapshotRecord>], serializer: S) -> std::result::Result<S::Ok, S::Error> {
    serializer.collect_seq(records.iter().map(|record| &record.json))
}
