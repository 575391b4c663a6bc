//! The manifest and the notes of a checkpoint: a checksum line followed by JSON.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::catalog::CatalogEntry;
use super::shared_position::SharedPosition;

/// The format version, raised when older builds can't read it. Version 2 adds the catalog and stores a group's dependent records
/// in the group's vnode.
pub(super) const FORMAT: u32 = 2;

/// The commit point of a checkpoint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Manifest {
    pub format: u32,
    /// Its number, counted over all runs of the job.
    pub version: u64,
    /// The run that made it, from 1.
    pub run: u64,
    /// The hash of [`super::CheckpointOptions::definition`].
    pub definition: String,
    pub max_parallelism: u32,
    /// The version of each core's folder and note.
    pub cores: Vec<u64>,
    /// The time of the last mark, µs since 1970. Keeps time monotonic across runs.
    pub time_us: i64,
    /// All input was read, and its results are at the sinks.
    pub finished: bool,
    /// The pieces that sinks have prepared since the previous checkpoint, by node name.
    pub pieces: Vec<(String, Vec<String>)>,
}

/// A core's state outside of its tables.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::runtime) struct CoreNote {
    /// How many records the tables hold.
    pub records: u64,
    /// In the order of the graph.
    pub nodes: Vec<NodeNote>,
}

/// A node's state outside of its tables.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::runtime) struct NodeNote {
    pub name: String,
    /// The watermark of its last mark, µs.
    pub watermark_us: i64,
    /// The operator's own state ([`crate::operators::Operator::save`]).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub numbers: Vec<u64>,
    /// The position of a source's reader ([`crate::connect::SourceReader::position`]).
    #[serde(default, skip_serializing_if = "SharedPosition::is_empty")]
    pub position: SharedPosition,
    /// Its uid and its tables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catalog: Option<CatalogEntry>,
}

/// The checkpoint from which a job would resume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Its number.
    pub version: u64,
    /// The number of cores of the job that wrote it; resuming requires the same number.
    pub cores: usize,
    /// The job's time at the checkpoint, µs since 1970.
    pub time_us: i64,
    /// The job had read all its input, so there is nothing to resume.
    pub finished: bool,
}

/// How JSON is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// Human-readable.
    Readable,
    /// On one line, for content that may be large.
    Dense,
}

pub(super) fn encode(value: &impl Serialize, form: Form) -> Result<Vec<u8>, String> {
    let json = match form {
        Form::Readable => serde_json::to_string_pretty(value),
        Form::Dense => serde_json::to_string(value),
    };
    let json = json.map_err(|e| e.to_string())?;
    Ok(format!("xxh3 {:016x}\n{json}\n", XxHash3_64::oneshot(json.as_bytes())).into_bytes())
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not UTF-8".to_owned())?;
    let (head, json) = text.split_once('\n').ok_or("it has no checksum")?;
    let json = json.strip_suffix('\n').ok_or("its end is missing")?;
    if head != format!("xxh3 {:016x}", XxHash3_64::oneshot(json.as_bytes())) {
        return Err("its checksum is not that of its content".to_owned());
    }
    serde_json::from_str(json).map_err(|e| e.to_string())
}

/// The hash of the job's definition in a manifest.
pub(super) fn fingerprint(definition: &str) -> String {
    format!("{:016x}", XxHash3_64::oneshot(definition.as_bytes()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_manifest_comes_back_and_no_damage_passes() {
        let manifest = Manifest {
            format: FORMAT,
            version: 7,
            run: 2,
            definition: fingerprint("SELECT 1"),
            max_parallelism: 256,
            cores: vec![7, 6],
            time_us: 1_700_000_000_000_000,
            finished: false,
            pieces: vec![("out".to_owned(), vec!["part-1.json".to_owned()])],
        };
        let bytes = encode(&manifest, Form::Readable).unwrap();
        assert_eq!(decode::<Manifest>(&bytes).unwrap(), manifest);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(decode::<Manifest>(&damaged).is_err(), "byte {at}");
            assert!(decode::<Manifest>(&bytes[..at]).is_err(), "cut at {at}");
        }
    }
}
