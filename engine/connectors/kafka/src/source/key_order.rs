//! Notices that the records of one key are in several partitions and were read out of order, as after a topic of upserts has
//! gained partitions. That moves many keys, so a sample of them shows it. The other workers send theirs to worker 0.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::rows::Run;
use super::scan::Scan;
use crate::connect::JobRun;
use crate::error::{Code, Diagnostic, Result};
use crate::options::SCAN_ACCEPT_LOSS;
use crate::{lock, table_files};

const SAMPLE_KEYS_MAX: usize = 4096;
/// Holds the finding beside the checkpoints, since a job that resumes has forgotten its sample.
const FILE: &str = "unordered-keys-1.json";

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Seen {
    partition: i32,
    time_ms: i64,
    /// A hash; `None` for a tombstone.
    value: Option<u64>,
    /// When it was read.
    epoch: u64,
}

/// A record's key as a hash, and its topic.
pub type Sampled<Topic = String> = (u64, Seen, Topic);

pub struct KeyOrder {
    is_checked: AtomicBool,
    accepted_loss: u64,
    folder: Option<PathBuf>,
    /// The sample has the keys whose hashes end in this many zero bits.
    level: AtomicU32,
    sample: Mutex<HashMap<u64, Seen>>,
    has_peers: bool,
    /// For worker 0: the last record of each sampled key in each partition. `None` on worker 0.
    unsent: Option<Mutex<HashMap<(u64, i32), Sampled>>>,
}

impl KeyOrder {
    pub fn new(scan: &Scan, run: &JobRun) -> Self {
        let folder = run.checkpoints.as_ref().map(|checkpoints| checkpoints.folder.clone());
        Self {
            is_checked: (scan.is_read_as_upserts && !scan.continues_after_loss).into(),
            accepted_loss: scan.accepted_loss,
            folder: folder.filter(|folder| !folder.as_os_str().is_empty()),
            level: 0.into(),
            sample: Mutex::default(),
            has_peers: run.workers() > 1,
            unsent: (run.worker() > 0).then(Mutex::default),
        }
    }

    /// Fails if an earlier run has, unless the user has accepted that.
    pub fn resume(&self) -> Result<()> {
        let Some(folder) = self.folder.as_ref().filter(|_| self.is_checked.load(Relaxed)) else { return Ok(()) };
        let Some(text) = table_files::read(folder, FILE)? else { return Ok(()) };
        let (consent, message): (u64, String) =
            serde_json::from_str(&text).map_err(|error| table_files::damaged(folder, FILE, &error))?;
        if self.accepted_loss < consent {
            return Err(refusal(consent, message));
        }
        tracing::warn!(code = %Code::RecordsGone, "{message}");
        self.is_checked.store(false, Relaxed);
        Ok(())
    }

    /// Call it with the records that are about to be delivered, in `epoch` or later.
    pub fn check(&self, runs: &[Run<'_>], epoch: u64) -> Result<()> {
        if !self.is_checked.load(Relaxed) {
            return Ok(());
        }
        let (level, mut found) = (self.level.load(Relaxed), Vec::new());
        for run in runs {
            let (seed, partition) = (XxHash3_64::oneshot(run.position.topic.as_bytes()), run.position.partition);
            for record in run.records.iter().take_while(|record| record.head.offset < run.end) {
                let key = record.key.map(|key| XxHash3_64::oneshot(key) ^ seed);
                if let Some(key) = key.filter(|key| key.trailing_zeros() >= level) {
                    let (time_ms, value) = (record.head.time_ms, record.value.map(XxHash3_64::oneshot));
                    found.push((key, Seen { partition, time_ms, value, epoch }, run.position.topic.as_str()));
                }
            }
        }
        self.add(&found)
    }

    /// Adds records of this worker, or of another's message.
    pub fn add(&self, records: &[Sampled<impl AsRef<str>>]) -> Result<()> {
        if records.is_empty() || !self.is_checked.load(Relaxed) {
            return Ok(());
        }
        let mut sample = lock(&self.sample);
        for (key, new, topic) in records {
            let (known, topic) = (sample.entry(*key).or_insert(*new), topic.as_ref());
            if let Some(unsent) = &self.unsent {
                let mut unsent = lock(unsent);
                unsent.entry((*key, new.partition)).or_insert_with(|| (*key, *new, topic.to_owned())).1 = *new;
                continue;
            }
            if known.partition == new.partition {
                *known = *new;
                continue;
            }
            let is_late = known.time_ms > new.time_ms;
            let (older, newer) = if is_late { (*new, *known) } else { (*known, *new) };
            // Between workers, only epochs order the records.
            let may_replace = if self.has_peers { older.epoch >= newer.epoch && older.time_ms < newer.time_ms } else { is_late };
            if may_replace && older.value != newer.value {
                return self.fail(format!(
                    "topic '{topic}' has a key in more than one partition, and an older record in partition {} may replace a newer \
                     one in partition {}",
                    older.partition, newer.partition
                ));
            }
            *known = newer;
        }
        while sample.len() > SAMPLE_KEYS_MAX {
            let level = self.level.fetch_add(1, Relaxed) + 1;
            sample.retain(|key, _| key.trailing_zeros() >= level);
        }
        Ok(())
    }

    pub fn has_unsent(&self) -> bool {
        self.unsent.as_ref().is_some_and(|unsent| !lock(unsent).is_empty())
    }

    pub fn take_unsent(&self) -> Vec<Sampled> {
        let (unsent, level) = (self.unsent.as_ref().map(|unsent| std::mem::take(&mut *lock(unsent))), self.level.load(Relaxed));
        unsent.unwrap_or_default().into_values().filter(|(key, ..)| key.trailing_zeros() >= level).collect()
    }

    fn fail(&self, message: String) -> Result<()> {
        let consent = self.accepted_loss + 1;
        match &self.folder {
            Some(folder) => table_files::write(folder, FILE, &serde_json::json!([consent, message]).to_string())?,
            // Each start of a job without checkpoints is its first.
            None if self.accepted_loss > 0 => {
                tracing::warn!(code = %Code::RecordsGone, "{message}");
                self.is_checked.store(false, Relaxed);
                return Ok(());
            }
            None => {}
        }
        Err(refusal(consent, message))
    }
}

fn refusal(consent: u64, message: String) -> Diagnostic {
    Diagnostic::new(Code::RecordsGone, message).hint(format!(
        "keys move when a topic gains partitions: have its producer write all current rows to a new topic, and read that; or, to go \
         on although such keys may keep old values, set '{SCAN_ACCEPT_LOSS}' = '{consent}'"
    ))
}
