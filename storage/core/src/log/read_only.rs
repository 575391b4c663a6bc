//! Read-only access to a log that another process may be writing.

use std::time::{Duration, Instant};

use crate::device::Device;
use crate::segment::{LogError, Lsn};

use super::LogRecord;
use super::reader::Reader;
use super::state::LogState;

/// How often a tailing scan polls for new records.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A log opened read-only, with or without a concurrent writer: takes no lock and changes nothing.
///
/// It exposes completely written groups. The last of them, from [`durable_at_least`](Self::durable_at_least) to
/// [`end`](Self::end), may not be durable yet: if the writer's machine crashes now, the log may continue without them.
#[derive(Debug)]
pub struct ReadOnlyLog<D> {
    reader: Reader<D>,
    state: LogState,
    end: u64,
    durable_at_least: u64,
    lost_bytes: u64,
}

impl<D: Device> ReadOnlyLog<D> {
    /// Opens the log in the device's directory; an empty directory holds an empty log. Reads its newest segment only.
    pub fn open(device: D) -> Result<Self, LogError> {
        let mut log =
            Self { reader: Reader::new(device), state: LogState::default(), end: 0, durable_at_least: 0, lost_bytes: 0 };
        log.restart()?;
        Ok(log)
    }

    /// Looks for the log's current end in its newest segments.
    fn restart(&mut self) -> Result<(), LogError> {
        let bases = self.reader.bases()?;
        let Some(first) = bases.first() else { return Ok(()) };

        // Every segment's first record holds the log's start position, but the newest may not have one yet.
        for base in bases.iter().rev().take(2) {
            self.end = *base;
            if self.follow()? {
                return Ok(());
            }
        }

        self.state.begin = self.state.begin.max(*first);
        Ok(())
    }

    /// Updates the start position, end position and iterators.
    pub fn refresh(&mut self) -> Result<(), LogError> {
        match self.follow() {
            // The writer has truncated everything that was known: start again at its newest segment.
            Err(LogError::Truncated { .. }) => self.restart(),
            other => other.map(|_| ()),
        }
    }

    /// Reads forward from the known end; returns whether it found the start position and iterators.
    fn follow(&mut self) -> Result<bool, LogError> {
        let mut position = self.end;
        let mut found = false;
        let mut pending = None;
        while let Some(step) = self.reader.step(position)? {
            if step.is_control {
                let (file, _) = self.reader.location(position);
                let Some(state) = LogState::decode(self.reader.payload(&step.payload)) else {
                    let because = format!("unknown control record type at position {position}");
                    return Err(LogError::Unsupported { file, because });
                };
                pending = Some(state);
            }

            position = step.next;
            if step.is_last {
                self.end = position;
                self.durable_at_least = self.durable_at_least.max(step.batch_start);
                if let Some(state) = pending.take() {
                    self.state = state;
                    found = true;
                }
            }
        }

        if let Some(later) = self.reader.bases()?.into_iter().find(|base| *base > position) {
            // Segments follow each other without gaps, so a record is missing, unless it has just been written.
            if self.reader.step(position)?.is_none() && self.reader.step(later)?.is_some() {
                return Err(self.reader.damaged(position));
            }
        }

        Ok(found)
    }

    /// The first position that is kept.
    #[must_use]
    pub fn begin(&self) -> Lsn {
        Lsn(self.state.begin)
    }

    /// The end of the last completely written group, as of the last [`refresh`](Self::refresh).
    #[must_use]
    pub fn end(&self) -> Lsn {
        Lsn(self.end)
    }

    /// Everything below this position is known to be durable.
    #[must_use]
    pub fn durable_at_least(&self) -> Lsn {
        Lsn(self.durable_at_least)
    }

    /// The position of one of the writer's named iterators.
    #[must_use]
    pub fn iterator(&self, name: &str) -> Option<Lsn> {
        self.state.iterators.get(name).copied().map(Lsn)
    }

    /// Bytes in the scanned range that a repair has skipped.
    #[must_use]
    pub fn lost_bytes(&self) -> u64 {
        self.lost_bytes
    }

    /// The record that begins at a position.
    pub fn read(&mut self, lsn: Lsn) -> Result<Vec<u8>, LogError> {
        self.check(lsn)?;
        if lsn >= self.end() {
            return Err(LogError::BeyondEnd { lsn, end: self.end() });
        }
        match self.reader.step(lsn.0)? {
            Some(step) if !step.is_control && !step.is_filler => Ok(self.reader.payload(&step.payload).to_vec()),
            _ => Err(LogError::NoRecord { lsn }),
        }
    }

    fn check(&self, lsn: Lsn) -> Result<(), LogError> {
        let begin = self.begin();
        if lsn < begin { Err(LogError::Truncated { lsn, begin }) } else { Ok(()) }
    }

    /// Returns the first record at or after `cursor` and advances the cursor past it; `None` at the known end.
    pub fn next(&mut self, cursor: &mut Lsn) -> Result<Option<LogRecord<'_>>, LogError> {
        self.check(*cursor)?;
        let mut position = self.reader.align(cursor.0, self.end)?;
        let found = self.reader.next(&mut position, self.end, &mut self.lost_bytes);
        let found = found.map_err(|e| self.check_truncated(*cursor, e))?;
        *cursor = Lsn(position);
        Ok(found.map(|(lsn, range)| LogRecord { lsn, payload: self.reader.payload(&range) }))
    }

    fn check_truncated(&mut self, lsn: Lsn, error: LogError) -> LogError {
        if self.refresh().is_ok() && lsn < self.begin() { LogError::Truncated { lsn, begin: self.begin() } } else { error }
    }

    /// As [`next`](Self::next), but waits at the end until the writer has written more, for at most `timeout`.
    pub fn next_or_wait(&mut self, cursor: &mut Lsn, timeout: Duration) -> Result<Option<LogRecord<'_>>, LogError> {
        let start = Instant::now();
        while cursor.0 >= self.end {
            self.refresh()?;
            if cursor.0 < self.end {
                break;
            }
            let left = timeout.saturating_sub(start.elapsed());
            if left.is_zero() {
                return Ok(None);
            }
            std::thread::sleep(POLL_INTERVAL.min(left));
        }

        self.next(cursor)
    }

    /// The device.
    pub fn into_device(self) -> D {
        self.reader.into_device()
    }
}
