//! The manifest and the notes of a checkpoint: a checksum line followed by JSON.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tiderace_protocol::{Checkpoint, CorePart, Part, even_owners};
use twox_hash::XxHash3_64;

use super::catalog::CatalogEntry;
use super::shared_position::SharedPosition;

/// The newest format version, raised when older builds can't read it. Version 2 adds the catalog and stores a group's dependent
/// records in the group's vnode. Version 3 adds workers.
pub(super) const FORMAT: u32 = 3;
/// A job with one worker needs nothing newer, so it can be rolled back to the release that introduced this format.
const ONE_WORKER_FORMAT: u32 = 2;

/// The part of a manifest that all formats share.
#[derive(Deserialize)]
pub(super) struct Format {
    pub format: u32,
}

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
    /// From format 3 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterManifest>,
}

/// What a manifest says of the job's workers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterManifest {
    /// The job's unique ID.
    job: String,
    /// Consecutive ranges of vnodes: the core that owns one, and its length.
    owners: Vec<(u16, u32)>,
    /// The checksum of each core's note.
    notes: Vec<Option<u64>>,
    /// Each worker's pieces, in place of [`Manifest::pieces`].
    workers: Vec<Vec<(String, Vec<String>)>>,
}

impl Manifest {
    /// The manifest of a checkpoint, in the oldest format that can hold it.
    pub(super) fn new(checkpoint: &Checkpoint) -> Self {
        let cores = || checkpoint.parts.iter().flat_map(|part| &part.cores);
        let max_parallelism = checkpoint.owners.len() as u32;
        let (format, pieces, cluster) = match &checkpoint.parts[..] {
            [only] if checkpoint.owners == even_owners(max_parallelism, only.cores.len()) => {
                (ONE_WORKER_FORMAT, only.pieces.clone(), None)
            }
            parts => {
                let cluster = ClusterManifest {
                    job: checkpoint.job.clone(),
                    owners: checkpoint.owners.chunk_by(PartialEq::eq).map(|range| (range[0], range.len() as u32)).collect(),
                    notes: cores().map(|core| core.checksum).collect(),
                    workers: parts.iter().map(|part| part.pieces.clone()).collect(),
                };
                (FORMAT, Vec::new(), Some(cluster))
            }
        };
        Self {
            format,
            version: checkpoint.version,
            run: checkpoint.run,
            definition: checkpoint.definition.clone(),
            max_parallelism,
            cores: cores().map(|core| core.version).collect(),
            time_us: checkpoint.time_us,
            finished: checkpoint.finished,
            pieces,
            cluster,
        }
    }

    /// The number of workers.
    pub(super) fn workers(&self) -> usize {
        self.cluster.as_ref().map_or(1, |cluster| cluster.workers.len())
    }

    /// The pieces of a worker.
    pub(super) fn pieces_of(&self, worker: usize) -> &[(String, Vec<String>)] {
        match &self.cluster {
            Some(cluster) => cluster.workers.get(worker).map_or(&[], Vec::as_slice),
            None => &self.pieces,
        }
    }

    /// Whether its counts agree with each other.
    pub(super) fn is_consistent(&self) -> bool {
        let cores = self.cores.len();
        let fits = |cluster: &ClusterManifest| {
            cluster.notes.len() == cores
                && cores.is_multiple_of(cluster.workers.len())
                && cluster.owners.iter().map(|(_, length)| u64::from(*length)).sum::<u64>() == u64::from(self.max_parallelism)
        };
        cores > 0 && (1..=1 << 16).contains(&self.max_parallelism) && self.cluster.as_ref().is_none_or(fits)
    }

    /// The checkpoint that a consistent manifest describes. `job` is the ID in its directory, as older formats have none.
    pub(super) fn checkpoint(&self, job: &str) -> Checkpoint {
        let cluster = self.cluster.as_ref();
        let each = self.cores.len() / self.workers();
        let core =
            |core: usize| CorePart { version: self.cores[core], checksum: cluster.and_then(|cluster| cluster.notes[core]) };
        let part =
            |at: usize| Part { cores: (at * each..(at + 1) * each).map(core).collect(), pieces: self.pieces_of(at).to_vec() };
        let owners = match cluster {
            Some(cluster) => {
                cluster.owners.iter().flat_map(|(core, length)| std::iter::repeat_n(*core, *length as usize)).collect()
            }
            None => even_owners(self.max_parallelism, self.cores.len()),
        };
        Checkpoint {
            job: cluster.map_or(job, |cluster| &cluster.job).to_owned(),
            definition: self.definition.clone(),
            run: self.run,
            version: self.version,
            time_us: self.time_us,
            finished: self.finished,
            owners,
            parts: (0..self.workers()).map(part).collect(),
        }
    }
}

/// A core's state outside of its tables.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CoreNote {
    /// How many records the tables hold.
    pub records: u64,
    /// In the order of the graph.
    pub nodes: Vec<NodeNote>,
}

/// A node's state outside of its tables.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeNote {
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
    let json = json.strip_suffix('\n').ok_or("it is truncated")?;
    if head != format!("xxh3 {:016x}", XxHash3_64::oneshot(json.as_bytes())) {
        return Err("checksum mismatch".to_owned());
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
    fn a_checkpoint_round_trips_in_the_oldest_format_that_fits() {
        for (workers, owners, format) in [(1, vec![0, 0, 1, 1], 2), (1, vec![1, 0, 0, 1], 3), (2, vec![0, 1, 2, 3], 3)] {
            let part = |worker: u64| Part {
                cores: (0..2)
                    .map(|core| CorePart { version: 7 - core, checksum: (format == 3).then_some(worker + core) })
                    .collect(),
                pieces: vec![("out".to_owned(), vec![format!("part-{worker}.json")])],
            };
            let (job, definition, parts) = ("id".to_owned(), fingerprint("SELECT 1"), (0..workers).map(part).collect());
            let checkpoint = Checkpoint { job, definition, run: 2, version: 7, time_us: 5, finished: true, owners, parts };
            let bytes = encode(&Manifest::new(&checkpoint), Form::Readable).unwrap();
            assert_eq!(String::from_utf8_lossy(&bytes).contains("cluster"), format == 3, "format 2 has no new field");
            let manifest: Manifest = decode(&bytes).unwrap();
            assert!(manifest.format == format && manifest.is_consistent());
            assert_eq!(manifest.checkpoint("id"), checkpoint);
        }
    }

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
            cluster: None,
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
