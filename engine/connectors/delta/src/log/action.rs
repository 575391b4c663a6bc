//! The actions of a commit file. The kernel's types for file actions cannot be serialized.

use std::collections::BTreeMap;

use delta_kernel::actions::{Metadata, Protocol};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

/// Partition values by physical column name, or tags.
pub(crate) type TextMap = BTreeMap<String, Option<String>>;

/// An action to write.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Action {
    CommitInfo(serde_json::Value),
    Protocol(Protocol),
    MetaData(Metadata),
    Txn(Transaction),
    DomainMetadata(Domain),
    Add(FileAction),
    Remove(FileAction),
}

/// A line that was read. Unknown actions leave all fields empty.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Line {
    commit_info: Option<serde_json::Value>,
    protocol: Option<IgnoredAny>,
    meta_data: Option<IgnoredAny>,
    txn: Option<Transaction>,
    domain_metadata: Option<Domain>,
    add: Option<FileAction>,
    pub remove: Option<FileAction>,
}

/// The content of a commit file.
#[derive(Default)]
pub(crate) struct Actions {
    pub in_commit_timestamp: Option<i64>,
    /// Whether it has a `metaData` or a `protocol` action.
    pub changes_metadata: bool,
    pub transactions: Vec<Transaction>,
    pub domains: Vec<Domain>,
    pub adds: Vec<FileAction>,
    pub removes: Vec<FileAction>,
}

impl Actions {
    pub fn parse(content: &[u8]) -> serde_json::Result<Self> {
        let mut actions = Self::default();
        for line in json_lines::<Line>(content) {
            let line = line?;
            let timestamp = line.commit_info.and_then(|info| info["inCommitTimestamp"].as_i64());
            actions.in_commit_timestamp = actions.in_commit_timestamp.or(timestamp);
            actions.changes_metadata |= line.meta_data.or(line.protocol).is_some();
            actions.transactions.extend(line.txn);
            actions.domains.extend(line.domain_metadata);
            actions.adds.extend(line.add);
            actions.removes.extend(line.remove);
        }

        Ok(actions)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Transaction {
    pub app_id: String,
    pub version: i64,
    pub last_updated: Option<i64>,
}

/// The state of a table feature.
#[derive(Serialize, Deserialize)]
pub(crate) struct Domain {
    pub domain: String,
    pub configuration: Option<String>,
    #[serde(default)]
    pub removed: bool,
}

/// An `add` or a `remove`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FileAction {
    pub path: String,
    pub partition_values: Option<TextMap>,
    pub size: Option<u64>,
    pub data_change: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub modification_time: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_timestamp: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub extended_file_metadata: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stats: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tags: Option<TextMap>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_vector: Option<Vector>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base_row_id: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_row_commit_version: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clustering_provider: Option<String>,
}

/// Where a deletion vector is stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Vector {
    pub storage_type: String,
    pub path_or_inline_dv: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<i32>,
    pub size_in_bytes: i32,
    pub cardinality: u64,
}

impl Vector {
    /// Together with the data file's path, it is the key of an action.
    pub fn id(&self) -> String {
        format!("{}{}@{}", self.storage_type, self.path_or_inline_dv, self.offset.unwrap_or(0))
    }
}

pub(crate) fn json_lines<T: DeserializeOwned>(content: &[u8]) -> impl Iterator<Item = serde_json::Result<T>> {
    serde_json::Deserializer::from_slice(content).into_iter()
}
