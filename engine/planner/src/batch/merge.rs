//! The rows of a source in the order of its splits, read by several threads.
//!
//! Each thread reads its share ahead, up to a bound, so that folders of files and row groups keep all cores busy while rows are
//! returned in order.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::reading::Reading;
use crate::connect::{CoreInit, SourceBatch, SourceEvent, SourcePoll, SourceReader, SourceRef};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::{CoreId, SplitId};
use crate::runtime::panicked;

/// The approximate number of rows per poll.
const POLL_ROWS: usize = 8192;
/// The read-ahead budget in bytes, across all readers of a source.
const AHEAD_BYTES: usize = 128 << 20;
/// How often a waiting thread checks for cancellation.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One thread's unconsumed output.
#[derive(Default)]
struct Share {
    events: VecDeque<SourceEvent>,
    bytes: usize,
    /// The splits are announced.
    has_begun: bool,
    /// The thread's final result.
    end: Option<Result<()>>,
    /// The consumer wants no more rows.
    is_closed: bool,
}

#[derive(Default)]
struct Lane {
    share: Mutex<Share>,
    /// Signalled when output is added or consumed.
    change: Condvar,
}

impl Lane {
    fn lock(&self) -> MutexGuard<'_, Share> {
        self.share.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(&self, share: MutexGuard<'a, Share>) -> MutexGuard<'a, Share> {
        self.change.wait_timeout(share, POLL_INTERVAL).unwrap_or_else(PoisonError::into_inner).0
    }
}

/// Batches of rows, split after split.
pub(crate) struct OrderedRows {
    lanes: Vec<Arc<Lane>>,
    /// The unfinished splits and their lanes.
    splits: BTreeMap<u32, usize>,
    has_begun: bool,
    is_done: bool,
    reading: Arc<Reading>,
}

impl OrderedRows {
    /// Starts a thread for each of `readers` shares.
    pub fn start(source: &SourceRef, readers: usize, reading: &Arc<Reading>) -> Result<Self> {
        let mut lanes = Vec::with_capacity(readers);
        for core in 0..readers {
            let reader = source.planned().open(CoreInit { core: CoreId(core as u16), cores: readers })?;
            let lane = Arc::new(Lane::default());
            lanes.push(lane.clone());

            let reading = reading.clone();
            let ahead_bytes = AHEAD_BYTES / readers;
            let work = move || {
                let end = catch_unwind(AssertUnwindSafe(|| read(reader, &lane, ahead_bytes, &reading)))
                    .unwrap_or_else(|panic: Box<dyn Any + Send>| Err(panicked(&*panic)));
                let mut share = lane.lock();
                share.end = Some(end);
                share.has_begun = true;
                lane.change.notify_all();
            };

            std::thread::Builder::new()
                .name("reading".to_owned())
                .spawn(work)
                .map_err(|error| Diagnostic::new(Code::Internal, format!("cannot start a reader thread: {error}")))?;
        }

        Ok(Self { lanes, splits: BTreeMap::new(), has_begun: false, is_done: false, reading: reading.clone() })
    }

    /// Waits until all lanes have announced their splits.
    fn begin(&mut self) -> Result<()> {
        for lane in &self.lanes {
            let mut share = lane.lock();
            while !share.has_begun {
                if self.reading.is_stopped() {
                    return Err(Reading::stopped());
                }
                share = lane.wait(share);
            }
        }

        for (at, lane) in self.lanes.iter().enumerate() {
            let share = lane.lock();
            let opened = share.events.iter().filter_map(|event| match event {
                SourceEvent::SplitOpened(SplitId(split)) => Some((*split, at)),
                _ => None,
            });
            self.splits.extend(opened);
        }

        self.has_begun = true;
        Ok(())
    }

    fn batch(&mut self) -> Result<Option<SourceBatch>> {
        if !self.has_begun {
            self.begin()?;
        }

        loop {
            // After all splits have finished, each lane must still report its result.
            let Some(at) = self.splits.first_key_value().map(|(_, lane)| *lane).or_else(|| self.open_lane()) else {
                return Ok(None);
            };

            let lane = &self.lanes[at];
            let mut share = lane.lock();
            let event = loop {
                if self.reading.is_stopped() {
                    return Err(Reading::stopped());
                }
                if let Some(event) = share.events.pop_front() {
                    break Some(event);
                }

                match &share.end {
                    Some(Err(error)) => return Err(error.clone()),
                    Some(Ok(())) => break None,
                    None => {}
                }
                share = lane.wait(share);
            };

            match event {
                Some(SourceEvent::Rows(batch)) => {
                    share.bytes = share.bytes.saturating_sub(batch.rows.get_array_memory_size());
                    lane.change.notify_all();
                    return Ok(Some(batch));
                }
                Some(SourceEvent::SplitOpened(SplitId(split))) => {
                    self.splits.insert(split, at);
                }
                Some(SourceEvent::SplitFinished(SplitId(split))) => {
                    self.splits.remove(&split);
                }
                None => {
                    drop(share);
                    self.splits.retain(|_, lane| *lane != at);
                    if self.open_lane().is_none() {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// A lane that is still running or has unconsumed output.
    fn open_lane(&self) -> Option<usize> {
        self.lanes.iter().position(|lane| {
            let share = lane.lock();
            !share.events.is_empty() || !matches!(share.end, Some(Ok(())))
        })
    }
}

impl Iterator for OrderedRows {
    type Item = Result<SourceBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_done {
            return None;
        }
        let next = self.batch().transpose();
        self.is_done = !matches!(next, Some(Ok(_)));
        next
    }
}

impl Drop for OrderedRows {
    /// The threads exit after their current work.
    fn drop(&mut self) {
        for lane in &self.lanes {
            let mut share = lane.lock();
            share.is_closed = true;
            share.events.clear();
            lane.change.notify_all();
        }
    }
}

fn read(mut reader: Box<dyn SourceReader>, lane: &Lane, ahead_bytes: usize, reading: &Reading) -> Result<()> {
    let mut events = Vec::new();
    let mut bytes_read = 0;
    loop {
        let poll = reader.poll(POLL_ROWS, &mut events)?;
        let mut rows = 0;
        let mut bytes = 0;
        for event in &events {
            if let SourceEvent::Rows(batch) = event {
                rows += batch.rows.num_rows() as u64;
                bytes += batch.rows.get_array_memory_size();
            }
        }

        let now = reader.bytes_read();
        reading.add(rows, now.saturating_sub(bytes_read));
        bytes_read = now;

        let mut share = lane.lock();
        while share.bytes >= ahead_bytes && !share.is_closed {
            share = lane.wait(share);
        }

        if share.is_closed || reading.is_stopped() {
            return Ok(());
        }

        share.events.extend(events.drain(..));
        share.bytes += bytes;
        share.has_begun = true;
        lane.change.notify_all();
        drop(share);

        match poll {
            SourcePoll::More => {}
            SourcePoll::Finished => return Ok(()),
            SourcePoll::Idle => std::thread::sleep(Duration::from_millis(1)),
        }
    }
}
