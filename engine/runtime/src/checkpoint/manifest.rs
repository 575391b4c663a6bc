//! The manifest and the notes of a checkpoint: a checksum line followed by JSON.

use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use tiderace_protocol::{Batch, Checkpoint, CorePart, Part, SinkRecord, even_owners};
use twox_hash::XxHash3_64;

use super::catalog::CatalogEntry;
use super::shared_position::SharedPosition;

/// The newest format version, raised when older builds can't read it. Version 2 adds the catalog and stores a group's dependent
/// records in the group's vnode. Version 3 adds the job's ID, workers, and the publish queue. Version 4 has the same manifest, but
/// its tables may have dictionaries and packed keys, and its cores any vnodes.
pub(super) const FORMAT: u32 = 4;

/// The part of a manifest that all formats share.
#[derive(Deserialize)]
pub(super) struct Format {
    pub format: u32,
}

/// The commit point of a checkpoint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self", deny_unknown_fields)]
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
    /// The output that worker 0 publishes under this version, by node name.
    pub pieces: Vec<(String, Vec<String>)>,
    /// From format 3 on. It is stored as the last entry of `pieces`, without a name: released versions take an unknown field for
    /// damage and advise starting anew, but recognize a newer `format` if all fields are theirs.
    #[serde(skip)]
    pub cluster: Option<ClusterManifest>,
}

impl Serialize for Manifest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let cluster = self.cluster.as_ref().map(serde_json::to_string).transpose().map_err(ser::Error::custom)?;
        let mut stored = self.clone();
        stored.pieces.extend(cluster.map(|json| (String::new(), vec![json])));
        Self::serialize(&stored, serializer)
    }
}

impl<'de> Deserialize<'de> for Manifest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut manifest = Self::deserialize(deserializer)?;
        if let Some((_, json)) = manifest.pieces.pop_if(|(name, _)| name.is_empty()) {
            manifest.cluster = Some(serde_json::from_str(&json.concat()).map_err(de::Error::custom)?);
        }
        Ok(manifest)
    }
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
    workers: Vec<WorkerManifest>,
}

/// What a manifest says of one worker's sinks; see [`Part`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WorkerManifest {
    /// Empty for worker 0, which has [`Manifest::pieces`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pieces: Vec<(String, Vec<String>)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sending: Option<Batch>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sinks: Option<Vec<SinkRecord>>,
}

impl Manifest {
    /// The manifest of a checkpoint.
    pub(super) fn new(checkpoint: &Checkpoint) -> Self {
        let cores = || checkpoint.parts.iter().flat_map(|part| &part.cores);
        let worker = |part: &Part| WorkerManifest {
            pieces: part.pieces.clone(),
            sending: part.sending.clone(),
            sinks: part.sinks.clone(),
        };

        let mut workers: Vec<_> = checkpoint.parts.iter().map(worker).collect();
        Self {
            format: FORMAT,
            version: checkpoint.version,
            run: checkpoint.run,
            definition: checkpoint.definition.clone(),
            max_parallelism: checkpoint.owners.len() as u32,
            cores: cores().map(|core| core.version).collect(),
            time_us: checkpoint.time_us,
            finished: checkpoint.finished,
            pieces: workers.first_mut().map(|first| std::mem::take(&mut first.pieces)).unwrap_or_default(),
            cluster: Some(ClusterManifest {
                job: checkpoint.job.clone(),
                owners: checkpoint.owners.chunk_by(PartialEq::eq).map(|range| (range[0], range.len() as u32)).collect(),
                notes: cores().map(|core| core.checksum).collect(),
                workers,
            }),
        }
    }

    /// The number of workers.
    pub(super) fn workers(&self) -> usize {
        self.cluster.as_ref().map_or(1, |cluster| cluster.workers.len())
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
        let part = |at: usize| {
            let worker = cluster.map(|cluster| &cluster.workers[at]);
            Part {
                cores: (at * each..(at + 1) * each).map(core).collect(),
                pieces: worker.filter(|_| at > 0).map_or(&self.pieces, |worker| &worker.pieces).clone(),
                sending: worker.and_then(|worker| worker.sending.clone()),
                sinks: worker.and_then(|worker| worker.sinks.clone()),
            }
        };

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
    /// Keys are routed by the top 16 bits of their hash, which all of a key's records share. Formats 1 and 2 used all bits.
    #[serde(default)]
    pub routes_by_prefix: bool,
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
    serde_json::from_str(checked_json(bytes)?).map_err(|e| e.to_string())
}

/// Whether a file begins as [`encode`] writes it, even if one of those bytes is damaged.
pub(super) fn has_checksum(bytes: &[u8]) -> bool {
    let Some((label, rest)) = bytes.split_first_chunk::<5>() else { return false };
    let Some((digits, rest)) = rest.split_first_chunk::<16>() else { return false };
    let wrong_in_label = label.iter().zip(b"xxh3 ").filter(|(found, expected)| found != expected).count();
    wrong_in_label == 0 || wrong_in_label == 1 && digits.iter().all(u8::is_ascii_hexdigit) && rest.starts_with(b"\n")
}

/// The JSON of a file whose checksum matches.
pub(super) fn checked_json(bytes: &[u8]) -> Result<&str, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not UTF-8".to_owned())?;
    let (head, json) = text.split_once('\n').ok_or("it has no checksum")?;
    let json = json.strip_suffix('\n').ok_or("it is truncated")?;
    if head != format!("xxh3 {:016x}", XxHash3_64::oneshot(json.as_bytes())) {
        return Err("checksum mismatch".to_owned());
    }
    Ok(json)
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
    fn a_checkpoint_round_trips_with_its_job_and_its_queue() {
        for (workers, owners) in [(1, vec![0, 0, 1, 1]), (1, vec![1, 0, 0, 1]), (2, vec![0, 1, 2, 3])] {
            let pieces = |name: String| vec![("out".to_owned(), vec![name])];
            let part = |worker: u64| Part {
                cores: (0..2).map(|core| CorePart { version: 7 - core, checksum: Some(worker + core) }).collect(),
                pieces: pieces(format!("part-{worker}.json")),
                sending: Some(Batch { version: 3 + worker, pieces: pieces(format!("earlier-{worker}.json")) }),
                sinks: Some(vec![SinkRecord { table: "out".to_owned(), target: None, is_transactional: true }]),
            };

            let job = "id".to_owned();
            let definition = fingerprint("SELECT 1");
            let parts = (0..workers).map(part).collect();
            let checkpoint = Checkpoint { job, definition, run: 2, version: 7, time_us: 5, finished: true, owners, parts };
            let manifest: Manifest = decode(&encode(&Manifest::new(&checkpoint), Form::Readable).unwrap()).unwrap();
            assert!(manifest.format == 4 && manifest.is_consistent());
            assert_eq!(manifest.checkpoint("of the directory"), checkpoint);
        }
    }

    #[test]
    fn a_manifest_has_only_the_fields_that_released_versions_know() {
        let parts = vec![Part { cores: vec![CorePart { version: 1, checksum: Some(2) }], ..Part::default() }];
        let job = "id".to_owned();
        let definition = String::new();
        let checkpoint = Checkpoint { job, definition, run: 1, version: 1, time_us: 0, finished: false, owners: vec![0], parts };
        let fields: std::collections::BTreeMap<String, serde_json::Value> =
            decode(&encode(&Manifest::new(&checkpoint), Form::Readable).unwrap()).unwrap();
        let released = ["cores", "definition", "finished", "format", "max_parallelism", "pieces", "run", "time_us", "version"];
        assert!(fields.keys().eq(released) && fields["format"] == 4, "{fields:?}");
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
