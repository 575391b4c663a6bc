//! A reader's state of one partition.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rdkafka::error::RDKafkaErrorCode;
use tiderace_base::ids::SplitId;

use super::audit::Gap;
use super::compaction::{CaughtUp, ReadKeys, now_ms};
use super::fetched::{Fetched, FetchedRecord};
use super::handover::{ALWAYS_HOLDS, NOT_READ};
use super::offset::{DELETED, Fingerprint};
use super::rows::is_update_before;
use super::shared::Split;
use crate::client::TOPIC_ACL_HINT;
use crate::error::{Code, Diagnostic, Result};

/// How long the old row of an update waits for the new one at the end of its partition. The new one may be in another.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(1);
/// How many records of its backlog a new job reads again at a gap, once it has taken longer than `delete.retention.ms`.
const REREAD_RECORDS_MAX: usize = 1 << 15;

/// What is known of a partition's past.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum History {
    /// It has had no records, or only aborted ones.
    Empty,
    /// It has offsets before the reader's start.
    Inferred,
    HasRecords,
}

/// Which records a table must not miss, although a later one has their key.
pub enum Needs {
    /// Its rows are only inserted.
    Nothing,
    /// It reads upserts.
    Tombstones,
    /// It reads a changelog as upserts, so it also needs the delete before each tombstone.
    Deletes(ReadKeys),
    Changes,
}

/// A partition's part in the watermark.
#[derive(Clone, Copy, Default)]
pub struct Watermarking {
    /// Whether the runtime has it as an open split.
    pub is_open: bool,
    pub was_closed: bool,
    /// The poll that opened it, until a promise has followed.
    pub opened_in: Option<u64>,
    pub promised: Option<i64>,
    /// The idle timeout has passed since its last record.
    pub is_idle: bool,
    /// The reader's total waiting time when the partition was last active.
    pub active_at: Duration,
}

/// The offsets of all records that a new job has read of a partition, while they are few.
#[derive(Default)]
struct Backlog {
    runs: Vec<Range<i64>>,
    records: usize,
    /// How many runs the current audit covers.
    audited: usize,
}

pub struct Partition {
    pub id: SplitId,
    pub split: Arc<Split>,
    pub records: Fetched,
    /// The offset after `records` and any trailing transaction markers.
    pub fetched: i64,
    /// The greatest end offset that a survey or the assigner has seen.
    pub high: i64,
    /// Records below this offset have passed the gate.
    pub surveyed: i64,
    /// Records below this offset pass when the gate opens.
    pub awaiting: i64,
    /// Records below this offset are delivered in this poll.
    pub deliverable: i64,
    /// The last record that was delivered.
    pub last: Option<Fingerprint>,
    /// Skipped offsets at which a change may have been lost. No record is delivered until they are audited.
    pub gaps: VecDeque<Gap>,
    /// The job has read nothing of it, in this run or an earlier one.
    is_untouched: bool,
    /// All that the job has read of it was read by this reader.
    is_first_read: bool,
    /// `None` once the reader is past its backlog, or too far into it.
    backlog: Option<Backlog>,
    /// As last reported in a position.
    pub caught_up: Option<CaughtUp>,
    pub history: History,
    pub watermarking: Watermarking,
    pub is_rewritten: bool,
    pub is_assigned: bool,
    pub is_paused: bool,
    pub is_at_end: bool,
    pub is_out_of_range: bool,
    pub last_received: Option<Instant>,
}

impl Partition {
    pub fn new(id: SplitId, split: &Arc<Split>) -> Self {
        let last = split.position().last;
        let is_untouched =
            split.start.caught_up.is_none() && split.start.last.is_none() && split.offset.load(Relaxed) == split.start.offset;

        Self {
            id,
            split: split.clone(),
            records: Fetched::default(),
            fetched: split.offset.load(Relaxed),
            high: split.first_high,
            surveyed: 0,
            awaiting: 0,
            deliverable: 0,
            last,
            gaps: VecDeque::new(),
            is_untouched,
            is_first_read: is_untouched,
            backlog: is_untouched.then(Backlog::default),
            caught_up: None,
            history: match (split.has_records, last) {
                (false, _) => History::Empty,
                (true, None) => History::Inferred,
                (true, Some(_)) => History::HasRecords,
            },
            watermarking: Watermarking::default(),
            is_rewritten: false,
            is_assigned: false,
            is_paused: false,
            is_at_end: false,
            is_out_of_range: false,
            last_received: None,
        }
    }

    /// Takes over from the state of the same partition on a previous client.
    pub fn succeed(&mut self, old: &Self) {
        self.watermarking = old.watermarking;
        self.history = self.history.max(old.history);
        if Arc::ptr_eq(&self.split, &old.split) {
            self.high = old.high;
        }
    }

    pub fn offset(&self) -> i64 {
        let next = self.records.first_offset().unwrap_or(self.fetched);
        self.gaps.front().map_or(next, |gap| next.min(gap.skipped.unwrap_or(gap.offsets.start)))
    }

    pub fn is_over(&self) -> bool {
        self.split.start.ends_at(self.offset()) || self.split.start.topic_id == DELETED || self.split.start.is_missing
    }

    pub fn has_unread(&self) -> bool {
        !self.records.is_empty() || self.fetched < self.high
    }

    pub fn holds_watermark(&self) -> bool {
        (self.has_unread() || self.history != History::Empty && !self.watermarking.is_idle) && !self.is_over()
    }

    /// The offset up to which it is certain to hold the watermark.
    pub fn promise(&self, has_idle_timeout: bool) -> i64 {
        if self.is_over() {
            NOT_READ
        } else if self.history == History::HasRecords && !has_idle_timeout && self.split.start.end.is_none() {
            ALWAYS_HOLDS
        } else {
            self.high
        }
    }

    pub fn awaits_survey(&self) -> bool {
        self.records.first_offset().is_some_and(|first| first >= self.surveyed)
    }

    /// Moves the limit of `surveyed` so that it doesn't separate the two records of an update, as an epoch could end between them.
    pub fn end_of_whole_updates(&self) -> i64 {
        let is_surveyed = |record: &FetchedRecord<'_>| record.head.offset < self.surveyed;
        let Some(old) = self.records.iter().take_while(is_surveyed).last().filter(is_update_before) else { return self.surveyed };
        let has_waited = self.is_at_end && self.last_received.is_some_and(|received| received.elapsed() >= UPDATE_TIMEOUT);
        match self.records.iter().find(|record| !is_surveyed(record)) {
            Some(new) => new.head.offset + 1,
            None if has_waited || self.is_out_of_range || self.split.start.ends_at(self.fetched) => self.surveyed,
            None => old.head.offset,
        }
    }

    pub fn has_deliverable(&self) -> bool {
        self.records.first_offset().is_some_and(|first| first < self.deliverable)
    }

    #[inline(always)]
    pub fn take(&mut self, record: &FetchedRecord<'_>, buffer: Option<&Bytes>, needs: &mut Needs) {
        let offset = record.head.offset;
        match self.split.start.end {
            _ if self.is_rewritten => {}
            _ if offset < self.fetched => {
                let found = || Fingerprint::new(offset, record.head.time_ms, record.value);
                self.is_rewritten = self.last.is_some_and(|last| last.offset == offset && last != found());
            }
            Some(end) if offset >= end => self.skip_to(end, needs, false),
            _ => {
                let is_known = match needs {
                    Needs::Deletes(keys) if self.is_first_read && offset < self.split.first_high => {
                        keys.insert(self.split.start.number(), record.key)
                    }
                    Needs::Deletes(_) | Needs::Changes | Needs::Tombstones | Needs::Nothing => true,
                };
                if offset > self.fetched {
                    self.skip_to(offset, needs, is_known && record.value.is_none());
                }

                self.note_read(offset, needs);
                self.records.push(record, buffer);
                self.fetched = offset + 1;
                self.is_at_end = false;
                self.history = History::HasRecords;
            }
        }
    }

    pub fn reach_end(&mut self, offset: i64, needs: &Needs) {
        if !self.is_rewritten {
            self.skip_to(offset.min(self.split.start.end.unwrap_or(i64::MAX)), needs, false);
            self.is_at_end = true;
        }
    }

    /// Where a feed begins. Before anything else is read, that is the last record of an earlier run, to compare it.
    pub fn first_to_fetch(&self) -> i64 {
        self.last.filter(|_| self.fetched == self.split.start.offset).map_or(self.fetched, |last| last.offset)
    }

    #[inline(always)]
    fn note_read(&mut self, offset: i64, needs: &Needs) {
        self.is_untouched = false;
        let Some(backlog) = &mut self.backlog else { return };
        backlog.records += 1;

        match backlog.runs.last_mut() {
            Some(run) if run.end == offset => run.end += 1,
            _ => backlog.runs.push(offset..offset + 1),
        }

        if backlog.records > REREAD_RECORDS_MAX || offset >= self.split.first_high || matches!(needs, Needs::Nothing) {
            self.backlog = None;
        }
    }

    /// `is_delete`: the record at `offset` is the tombstone of a row that the job may have.
    fn skip_to(&mut self, offset: i64, needs: &Needs, is_delete: bool) {
        if offset <= self.fetched {
            return;
        }

        let offsets = std::mem::replace(&mut self.fetched, offset)..offset;
        let needs_all = match needs {
            Needs::Nothing => return,
            Needs::Tombstones => false,
            Needs::Deletes(_) => is_delete,
            Needs::Changes => true,
        };
        let Some(reason) = self.split.tombstones.overdue(now_ms(), needs_all).filter(|_| !self.is_untouched) else { return };

        // An audit reads forward only.
        let may_reread =
            !needs_all && offset <= self.split.first_high && self.gaps.back().is_none_or(|gap| gap.skipped.is_some());
        let Some(backlog) = self.backlog.as_mut().filter(|_| may_reread) else {
            self.gaps.push_back(Gap { offsets, skipped: None, reason });
            return;
        };

        let first = if self.gaps.is_empty() { 0 } else { backlog.audited };
        let gap = |run: &Range<i64>| Gap { offsets: run.clone(), skipped: Some(offsets.start), reason: reason.clone() };
        self.gaps.extend(backlog.runs[first..].iter().map(gap));
        backlog.audited = backlog.runs.len();
    }

    /// Handles a fetch error; returns it if the client can recover from it.
    pub fn fail(&mut self, error: RDKafkaErrorCode, offset: i64) -> Result<Option<RDKafkaErrorCode>> {
        use RDKafkaErrorCode as E;

        match error {
            _ if self.is_rewritten => {}
            E::AutoOffsetReset | E::OffsetOutOfRange | E::LogTruncation => self.is_out_of_range = true,
            // The client would skip these records.
            E::BadMessage | E::BadCompression | E::NotImplemented => {
                let message =
                    format!("cannot read the record batch at offset {offset} of partition {}: {error}", self.split.start.name());
                return Err(Diagnostic::new(Code::SourceUnavailable, message));
            }
            // A running job waits for a permission to come back, as it waits for a broker.
            E::TopicAuthorizationFailed if self.last_received.is_none() => {
                let message = format!("Kafka denied access to partition {}: {error}", self.split.start.name());
                return Err(Diagnostic::new(Code::BrokerRefuses, message).hint(TOPIC_ACL_HINT));
            }
            _ => return Ok(Some(error)),
        }

        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denied_fetch_fails_the_start_but_only_delays_a_running_job() {
        let stored = serde_json::json!({ "layout": 1, "topic": "t", "topic_id": "", "partition": 0, "offset": 0 });
        let start = serde_json::from_value(stored).expect("it has every required field");
        let mut partition = Partition::new(SplitId(0), &Split::new(start, 0, 0));
        let denied = RDKafkaErrorCode::TopicAuthorizationFailed;
        assert_eq!(partition.fail(denied, 0).map_err(|error| error.code), Err(Code::BrokerRefuses));
        partition.last_received = Some(Instant::now());
        assert_eq!(partition.fail(denied, 0).map_err(|error| error.code), Ok(Some(denied)));
    }
}
