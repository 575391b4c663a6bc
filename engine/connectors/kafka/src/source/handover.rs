//! One worker's record of which unread records are known to hold the watermark.
//!
//! The reader of a partition *promises* an offset: from a certain epoch on, the partition holds its core's watermark until all
//! records below that offset are read. A survey is *confirmed* when each end offset in it is promised.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::offset::{core_of, number};
use crate::ffi::Topic;

/// Promised for a partition that holds the watermark for the rest of the run.
pub const ALWAYS_HOLDS: i64 = i64::MAX;
/// Promised for a partition from which nothing more is read.
pub const NOT_READ: i64 = i64::MAX - 1;

/// Offsets by partition number.
pub type Ends = HashMap<u64, i64>;

/// The partitions of a table and their end offsets, open transactions included.
#[derive(Default)]
pub struct Survey {
    /// Surveys are counted from 1.
    pub sequence: u64,
    pub ends: Ends,
    pub topics: Vec<Topic>,
}

/// What readers have promised.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Promises {
    pub offsets: Ends,
    /// Cores whose readers have finished.
    pub finished: BTreeSet<usize>,
    /// All of them apply from this epoch on.
    pub epoch: u64,
}

impl Promises {
    pub fn is_empty(&self) -> bool {
        self.offsets.is_empty() && self.finished.is_empty()
    }

    fn extend(&mut self, other: &Self) {
        self.offsets.extend(&other.offsets);
        self.finished.extend(&other.finished);
        self.epoch = self.epoch.max(other.epoch);
    }
}

/// From one worker to another.
#[derive(Serialize, Deserialize)]
pub struct PeerMessage {
    /// The offsets that the receiver's readers are asked to promise.
    requests: Ends,
    promises: Promises,
}

/// The oldest survey that isn't confirmed. Later ones don't replace it, or a slow reader would never catch up.
struct Unconfirmed {
    sequence: u64,
    missing: Ends,
    since: Instant,
}

/// Each collection has at most one entry per partition or core.
#[derive(Default)]
pub struct Handover {
    local_cores: Range<usize>,
    promised: Promises,
    /// The part of `promised` that other workers have yet to hear of.
    unsent: Promises,
    /// By core.
    requests: Vec<Ends>,
    unconfirmed: Option<Unconfirmed>,
    /// The latest successful survey.
    pub latest: Arc<Survey>,
    /// The sequence number of the latest confirmed survey.
    pub confirmed: u64,
    /// Some partition holds the watermark for the rest of the run.
    pub is_never_idle: bool,
}

impl Handover {
    pub fn new(cores: usize, local_cores: Range<usize>) -> Self {
        Self { local_cores, requests: vec![Ends::new(); cores], ..Self::default() }
    }

    /// The epoch from which all promises so far apply.
    pub fn epoch(&self) -> u64 {
        self.promised.epoch
    }

    fn core(&self, number: u64) -> usize {
        core_of(number, self.requests.len())
    }

    fn is_promised(&self, number: u64, end: i64) -> bool {
        end <= self.promised.offsets.get(&number).copied().unwrap_or(0) || self.promised.finished.contains(&self.core(number))
    }

    fn request(&mut self, ends: &Ends) {
        for (&number, &end) in ends {
            if !self.is_promised(number, end) {
                let core = self.core(number);
                let requested = self.requests[core].entry(number).or_default();
                *requested = end.max(*requested);
            }
        }
    }

    /// Requests what is missing with every survey, as a reader drops requests for partitions that aren't assigned yet.
    pub fn add_survey(&mut self, survey: Survey) {
        self.request(&survey.ends);
        if let Some(unconfirmed) = &mut self.unconfirmed {
            // Nobody will promise records that were deleted meanwhile.
            for (number, end) in &mut unconfirmed.missing {
                *end = survey.ends.get(number).map_or(0, |now| *now.min(end));
            }
        }

        self.latest = Arc::new(survey);
        self.confirm();
    }

    pub fn has_requests(&self, core: usize) -> bool {
        !self.requests[core].is_empty()
    }

    /// The offsets that a local reader is asked to promise.
    pub fn take_requests(&mut self, core: usize) -> Ends {
        std::mem::take(&mut self.requests[core])
    }

    /// Records the promises of a local reader.
    pub fn promise(&mut self, promises: &Promises) {
        if self.local_cores.len() < self.requests.len() {
            self.unsent.extend(promises);
        }
        self.record(promises);
    }

    fn record(&mut self, promises: &Promises) {
        self.is_never_idle |= promises.offsets.values().any(|offset| *offset == ALWAYS_HOLDS);
        self.promised.extend(promises);
        self.confirm();
    }

    fn confirm(&mut self) {
        while self.confirmed < self.latest.sequence {
            let latest = &self.latest;
            let of_latest = || Unconfirmed { sequence: latest.sequence, missing: latest.ends.clone(), since: Instant::now() };
            let mut oldest = self.unconfirmed.take().unwrap_or_else(of_latest);
            oldest.missing.retain(|number, end| !self.is_promised(*number, *end));
            if !oldest.missing.is_empty() {
                self.unconfirmed = Some(oldest);
                return;
            }
            self.confirmed = oldest.sequence;
        }
    }

    /// The messages for other workers, each with its receiver.
    pub fn take_messages(&mut self) -> Vec<(usize, PeerMessage)> {
        let promises = std::mem::take(&mut self.unsent);
        let cores_each = self.local_cores.len().max(1);
        let own = self.local_cores.start / cores_each;
        let peers = self.requests.chunks_mut(cores_each).enumerate().filter(|(worker, _)| *worker != own);
        let message = |(worker, requests): (usize, &mut [Ends])| {
            let requests: Ends = requests.iter_mut().flat_map(std::mem::take).collect();
            (!requests.is_empty() || !promises.is_empty()).then(|| (worker, PeerMessage { requests, promises: promises.clone() }))
        };
        peers.filter_map(message).collect()
    }

    pub fn receive(&mut self, message: &PeerMessage) {
        self.request(&message.requests);
        self.record(&message.promises);
    }

    /// The name of a partition whose promise has been missing for this long.
    pub fn overdue(&self, time: Duration) -> Option<String> {
        let missing = &self.unconfirmed.as_ref().filter(|oldest| oldest.since.elapsed() >= time)?.missing;
        self.latest.topics.iter().find_map(|topic| {
            let partition = (0..topic.partitions).find(|at| missing.contains_key(&number(&topic.name, *at)))?;
            Some(format!("{}/{partition}", topic.name))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(sequence: u64, ends: &[(u64, i64)]) -> Survey {
        Survey { sequence, ends: ends.iter().copied().collect(), topics: Vec::new() }
    }

    fn promises(number: u64, offset: i64, epoch: u64) -> Promises {
        Promises { offsets: Ends::from([(number, offset)]), epoch, ..Promises::default() }
    }

    fn carry(from: &mut Handover, to: &mut Handover) {
        for (_, message) in &from.take_messages() {
            to.receive(message);
        }
    }

    #[test]
    fn a_survey_is_confirmed_only_by_the_reader_on_the_other_worker() {
        let mut here = Handover::new(2, 0..1);
        let mut there = Handover::new(2, 1..2);
        here.promise(&promises(0, ALWAYS_HOLDS, 1));
        here.add_survey(survey(1, &[(0, 50), (1, 10), (3, 0)]));
        carry(&mut here, &mut there);
        assert_eq!((here.take_requests(0), there.take_requests(1)), (Ends::new(), Ends::from([(1, 10)])));
        assert_eq!(here.confirmed, 0);

        there.promise(&promises(1, 10, 7));
        carry(&mut there, &mut here);
        assert_eq!((here.confirmed, here.epoch()), (1, 7));
        assert!(here.take_messages().is_empty() && there.take_messages().is_empty());
    }

    #[test]
    fn promises_that_trail_the_surveys_still_confirm_them() {
        let mut handover = Handover::new(1, 0..1);
        for sequence in 1..=3 {
            handover.add_survey(survey(sequence, &[(0, 10 * sequence as i64)]));
        }

        let confirmed = [10, 20, 30].map(|offset| {
            handover.promise(&promises(0, offset, 0));
            handover.confirmed
        });
        assert_eq!(confirmed, [1, 1, 3]);
    }

    #[test]
    fn deleted_partitions_and_finished_readers_are_not_awaited() {
        let mut handover = Handover::new(2, 0..2);
        handover.add_survey(survey(1, &[(0, 5), (1, 5)]));
        handover.add_survey(survey(2, &[(1, 5)]));
        assert_eq!(handover.confirmed, 0);
        handover.promise(&Promises { finished: [1].into(), ..Promises::default() });
        assert_eq!(handover.confirmed, 2);
    }
}
