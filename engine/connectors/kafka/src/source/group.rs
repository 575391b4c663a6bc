//! The consumer group in which a source publishes its offsets, and from which a job without a checkpoint may start.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::{Offset, TopicPartitionList};
use twox_hash::XxHash3_64;

use super::offset::PartitionOffset;
use super::scan::Scan;
use crate::client::{Client, Offsets, list};
use crate::connect::JobRun;
use crate::error::Result;
use crate::{lock, table_files};

/// Begins the metadata of a published offset; the publisher's identity follows.
const OWNER_PREFIX: &str = "tiderace-job ";
/// In the table's folder: the group's name, then a line for each partition with a published offset. For a default group the
/// line has that offset, too, since another job with the same name may replace it in the group.
const PUBLISHED_FILE: &str = "published-1";

#[derive(Default)]
pub struct Group {
    pub name: String,
    /// The user chose the name, so any offset in the group is meant for this job.
    pub is_named: bool,
    /// Empty for a job without checkpoints, which publishes nothing.
    owner: String,
    folder: Option<PathBuf>,
    /// The contents of [`PUBLISHED_FILE`].
    recorded: Mutex<String>,
}

/// The offsets of a start or end bound.
pub struct Resolved {
    pub offsets: Offsets,
    /// Partitions whose offsets were ignored, as they belong to an unrelated job with the same default group.
    pub foreign: BTreeSet<(String, i32)>,
}

/// A job is identified by where it keeps its checkpoints, which outlasts changes of its SQL. Pods all use the same path, and the
/// operator tells them their namespace. A job without revisions takes a new directory beside its old one to start without state,
/// and is then known by its targets.
fn owner(folder: &Path, run: &JobRun) -> String {
    let directory = table_files::job_directory(folder);
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let hash =
        |scope: &str, path: &Path| format!("{:016x}", XxHash3_64::oneshot(format!("{scope} {}", path.display()).as_bytes()));

    let mut owner = OWNER_PREFIX.to_owned() + &hash(&std::env::var("POD_NAMESPACE").unwrap_or_default(), &directory);
    let targets = BTreeSet::from_iter(run.sink_targets.iter().flatten().map(String::as_str));
    if let Some(parent) = directory.parent().filter(|_| !targets.is_empty() && !table_files::has_revisions(folder)) {
        let working = std::env::current_dir().unwrap_or_default();
        owner += &format!(",{}", hash(&format!("{} {}", working.display(), Vec::from_iter(targets).join(" ")), parent));
    }

    owner
}

/// Earlier releases and Kafka's tools write offsets without an owner.
fn is_foreign(found: &str, own: &str) -> bool {
    let own = own.strip_prefix(OWNER_PREFIX).unwrap_or_default();
    found.strip_prefix(OWNER_PREFIX).is_some_and(|found| !found.split(',').any(|one| own.split(',').any(|own| own == one)))
}

impl Group {
    pub fn new(scan: &Scan, run: &JobRun) -> Self {
        let folder = run.checkpoints.as_ref().map(|checkpoints| checkpoints.folder.clone());
        let owner = folder.as_deref().map(|folder| owner(folder, run)).unwrap_or_default();
        Self {
            name: scan.group.clone().unwrap_or_else(|| format!("tiderace-{}-{}", run.name, scan.table)),
            is_named: scan.group.is_some(),
            owner,
            folder,
            recorded: Mutex::default(),
        }
    }

    pub fn committed(&self, client: &Client, partitions: &[(String, i32)]) -> KafkaResult<Resolved> {
        let mut committed = Resolved { offsets: Offsets::new(), foreign: BTreeSet::new() };
        if partitions.is_empty() {
            return Ok(committed);
        }

        let asked = list(partitions.iter().map(|(topic, partition)| (topic.as_str(), *partition, Offset::Stored)))?;
        for one in client.consumer.committed_offsets(asked, client.lookup_timeout())?.elements() {
            one.error()?;
            let Offset::Offset(offset) = one.offset() else { continue };
            if !self.is_named && is_foreign(one.metadata(), &self.owner) {
                committed.foreign.insert((one.topic().to_owned(), one.partition()));
            } else {
                committed.offsets.insert((one.topic().to_owned(), one.partition()), offset);
            }
        }

        Ok(committed)
    }

    /// Commits without waiting: the checkpoint has the offsets that count.
    pub fn publish(&self, client: &Client, partitions: &[PartitionOffset]) -> Result<()> {
        let commit = || {
            let mut offsets = TopicPartitionList::new();
            for partition in partitions {
                let mut one = offsets.add_partition(&partition.topic, partition.partition);
                one.set_offset(Offset::Offset(partition.offset))?;
                one.set_metadata(&self.owner);
            }
            client.consumer.commit(&offsets, CommitMode::Async)
        };

        if let Err(error) = commit() {
            tracing::warn!(%error, "cannot commit offsets to the consumer group; the job still resumes from its checkpoint");
        }

        // Only later revisions read the file.
        let Some(folder) = self.folder.as_ref().filter(|folder| table_files::has_revisions(folder)) else { return Ok(()) };
        let line = |one: &PartitionOffset| if self.is_named { one.name() } else { format!("{} {}", one.name(), one.offset) };

        let text = Vec::from_iter([self.name.clone()].into_iter().chain(partitions.iter().map(line))).join("\n");
        let mut recorded = lock(&self.recorded);
        if *recorded != text {
            table_files::write(folder, PUBLISHED_FILE, &text)?;
            *recorded = text;
        }

        Ok(())
    }

    /// The partitions for which earlier revisions of the job have published offsets in this group, with the latest if it is known.
    pub fn published_earlier(&self) -> Result<BTreeMap<String, Option<i64>>> {
        let Some(folder) = &self.folder else { return Ok(BTreeMap::new()) };
        let files = table_files::read_in_revisions(folder, PUBLISHED_FILE)?;
        let oldest_first = files.iter().rev().filter(|text| text.lines().next() == Some(self.name.as_str()));
        let mut published = BTreeMap::new();
        for line in oldest_first.flat_map(|text| text.lines().skip(1)) {
            let (name, offset) = line.split_once(' ').unwrap_or((line, ""));
            published.insert(name.to_owned(), offset.parse().ok());
        }

        Ok(published)
    }
}
