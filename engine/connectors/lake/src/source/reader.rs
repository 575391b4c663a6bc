//! A core's reader: takes its lanes through the snapshot, and then from commit to commit.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tiderace_base::batch::rows_bytes;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::ids::SplitId;
use tiderace_connect::connect::{CoreInit, EventTime, FUTURE_SPLITS, JobRun, Position, SourceEvent, SourcePoll, SourceReader};

use super::lock;
use super::position::Lanes;
use super::scan::START_OVER;
use super::session::Session;
use super::share::Share;
use super::watermark::{FLOOR, Floor};

/// How long a poll waits for the origin or for a commit.
const WAIT: Duration = Duration::from_millis(10);
/// A changelog delivers a commit of up to this size in one poll, so that no result shows a part of it.
const ATOMIC_BYTES_MAX: usize = 64 << 20;

pub struct Reader {
    session: Arc<Session>,
    init: CoreInit,
    /// `None` until the origin is known.
    lanes: Option<Lanes>,
    share: Option<Share>,
    next_split_id: u32,
    /// `None` without event time.
    floor: Option<Floor>,
    polls: u64,
    /// Whether the position has reached a step since the last report.
    has_moved: bool,
    bytes_read: u64,
}

impl Reader {
    pub fn open(session: Arc<Session>, init: CoreInit, position: &Position) -> Result<Self> {
        let lanes = match Lanes::restore(&session.scan, position, init)? {
            None => session.pin()?.map(|origin| Lanes::new(&session.scan, origin, init)),
            restored => restored,
        };
        if let Some(lanes) = &lanes {
            session.adopt(&lanes.origin);
            for (step, us) in lanes.watermarks() {
                lock(&session.progress).observe(step, us);
            }
        }

        let floor = (session.run.is_some() && session.scan.hints.has_watermark).then(Floor::default);
        Ok(Self { session, init, lanes, share: None, next_split_id: 0, floor, polls: 0, has_moved: true, bytes_read: 0 })
    }

    /// Loads the next step, or says why there is none.
    fn load_share(&mut self) -> Result<SourcePoll> {
        let session = &*self.session;
        if self.lanes.is_none() {
            self.lanes = session.origin.get().map(|origin| Lanes::new(&session.scan, origin, self.init));
            self.has_moved |= self.lanes.is_some();
        }

        // Waiting for the origin must not count toward the idle timeout.
        let Some(lanes) = &self.lanes else { return Ok(SourcePoll::More) };
        let is_needed = |cursor: &_| session.end.as_ref().is_none_or(|end| !end.are_before(*cursor));
        let Some(cursor) = lanes.cursor(&session.scan).filter(is_needed) else { return Ok(SourcePoll::Finished) };
        self.share = Share::load(session, lanes, cursor, &mut self.next_split_id)?;
        Ok(if self.share.is_some() { SourcePoll::More } else { SourcePoll::Idle })
    }

    fn advance(&mut self, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if self.share.is_some() {
            return self.read(out).map(|()| SourcePoll::More);
        }

        let answer = self.load_share()?;
        match (&mut self.share, &mut self.floor) {
            (Some(share), Some(floor)) if !share.is_empty() => floor.open(out),
            (Some(share), _) => share.announce(out),
            (None, _) if answer == SourcePoll::Finished => {
                lock(&self.session.progress).arrive(self.init.core.0.into(), u64::MAX, 0)
            }
            (None, _) => std::thread::sleep(WAIT),
        }

        Ok(answer)
    }

    fn read(&mut self, out: &mut Vec<SourceEvent>) -> Result<()> {
        let (Some(share), Some(lanes)) = (&mut self.share, &mut self.lanes) else { return Ok(()) };
        let is_atomic = self.session.scan.options.is_changelog && share.cursor.step > 0;
        let mut bytes = 0;
        while !share.is_empty() {
            let before = out.len();
            self.bytes_read += share.read(&self.session, lanes, out).map_err(missing_file)?;
            bytes += out[before..].iter().map(event_bytes).sum::<usize>();
            if !is_atomic || bytes >= ATOMIC_BYTES_MAX {
                return Ok(());
            }
        }

        lanes.finish_step(share.cursor, &share.step);
        self.share = None;
        self.has_moved = true;
        Ok(())
    }

    /// A lower bound for the event times of this core's unread history.
    fn least_unread_us(&self) -> i64 {
        match (&self.lanes, &self.share) {
            (Some(lanes), _) if lanes.cursor(&self.session.scan).is_none_or(|cursor| !cursor.is_history) => i64::MAX,
            (Some(lanes), Some(share)) if share.step.version == lanes.origin.last => share.least_unread_us(),
            _ => i64::MIN,
        }
    }
}

impl SourceReader for Reader {
    fn poll(&mut self, _rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        self.polls += 1;
        // A job has not started until every reader has answered once.
        if self.polls == 1 && self.session.run.is_some() {
            self.session.scan.table.store().wait_out_outages();
            if let Some(floor) = &mut self.floor {
                floor.open(out);
            }
            return Ok(SourcePoll::More);
        }

        match self.advance(out) {
            // A stop ends the wait for the store. The position matches what was delivered, and no poll follows.
            Err(error) if error.code == Code::SourceUnavailable && self.session.run.as_ref().is_some_and(JobRun::is_stopped) => {
                Ok(SourcePoll::More)
            }
            answer => answer,
        }
    }

    fn read_in_order(&mut self, rank: &dyn Fn(SplitId) -> i64) {
        // An error comes again in a poll.
        if self.share.is_none()
            && self.load_share().is_ok()
            && let Some(share) = &mut self.share
        {
            share.sort(rank);
        }
    }

    fn acknowledge(&mut self, polls: u64, epoch: u64) {
        if let Some(floor) = &mut self.floor {
            floor.acknowledge(&mut lock(&self.session.progress), self.init.core.0.into(), polls, epoch);
        }
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        if let Some(lanes) = &mut self.lanes {
            lanes.take_changes(changed);
        }
    }

    fn event_time(&mut self, progress: &mut Vec<(SplitId, EventTime)>) {
        if std::mem::take(&mut self.has_moved) {
            // This says nothing, but takes the position to the core. Otherwise a core without rows would stay at a commit that expires.
            progress.push((FUTURE_SPLITS, EventTime::Reached(i64::MIN)));
            if let Some((floor, cursor)) =
                self.floor.as_mut().zip(self.lanes.as_ref().and_then(|lanes| lanes.cursor(&self.session.scan)))
            {
                floor.arrive(self.polls, cursor.step);
            }
        }

        let least_unread_us = self.least_unread_us();
        progress.extend(self.floor.as_mut().and_then(|floor| floor.report(&lock(&self.session.progress), least_unread_us)));
    }

    fn split_name(&self, split: SplitId) -> Option<String> {
        if split == FLOOR { Some(self.session.scan.table.name()) } else { self.share.as_ref()?.location_of(split) }
    }

    fn bytes_read(&self) -> u64 {
        self.bytes_read
    }
}

fn event_bytes(event: &SourceEvent) -> usize {
    let SourceEvent::Rows(batch) = event else { return size_of_val(event) };
    let rejected: usize = batch.rejected.iter().map(|bad| size_of_val(bad) + bad.raw.len()).sum();
    rows_bytes(&batch.rows) + batch.weights.len() * size_of::<i64>() + rejected
}

/// A cleaner may remove a snapshot's files before its metadata.
fn missing_file(error: Diagnostic) -> Diagnostic {
    if error.code != Code::PathNotFound {
        return error;
    }
    Diagnostic::new(Code::SnapshotGone, error.message)
        .hint(format!("restore the file; or raise the table's retention, {START_OVER}"))
}
