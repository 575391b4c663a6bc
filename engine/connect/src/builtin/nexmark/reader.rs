//! One core's blocks of events.

use std::time::Instant;

use serde_json::Value;

use super::timeline::{Kind, Run};
use super::{BATCH_ROWS_MAX, NexmarkSource};
use crate::batch::Weights;
use crate::builtin::blocks::Blocks;
use crate::connect::{CoreInit, Position, SourceBatch, SourceEvent, SourcePoll, SourceReader};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::SplitId;

/// The maximum number of events that one poll skips, when most of them are of a kind that is not wanted.
const POLL_EVENTS_MAX: u64 = 1 << 16;

/// Reads a core's blocks as one split.
pub struct NexmarkReader {
    source: NexmarkSource,
    split: SplitId,
    blocks: Blocks,
    progress: Progress,
    left_out: u64,
    /// Reused to avoid allocation.
    runs: [Vec<Run>; 3],
}

#[derive(Debug, PartialEq)]
enum Progress {
    Unopened,
    /// Holds the start time; `None` without pacing.
    Open(Option<Instant>),
    Finished,
}

impl NexmarkReader {
    /// The reader of one core.
    pub fn new(source: NexmarkSource, init: CoreInit) -> Self {
        Self {
            split: SplitId(u32::from(init.core.0)),
            blocks: Blocks::new(source.block_events(), init),
            progress: Progress::Unopened,
            left_out: 0,
            runs: Default::default(),
            source,
        }
    }
}

impl SourceReader for NexmarkReader {
    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        changed.push(self.blocks.entry());
    }

    fn resume(&mut self, position: &Position) -> Result<()> {
        self.blocks.resume(position)
    }

    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        let since = match self.progress {
            Progress::Unopened => {
                let since = self.source.paced_rate.map(|_| Instant::now());
                self.progress = Progress::Open(since);
                out.push(SourceEvent::SplitOpened(self.split));
                since
            }
            Progress::Open(since) => since,
            Progress::Finished => return Ok(SourcePoll::Finished),
        };

        let limit = self.source.events_num.unwrap_or(self.source.events_max);
        if self.blocks.next() >= limit {
            if self.source.events_num.is_none() {
                return Err(Diagnostic::new(Code::Overflow, format!("event time overflows at event {limit}")));
            }
            if self.source.keep_alive {
                return Ok(SourcePoll::Idle);
            }
            self.progress = Progress::Finished;
            out.push(SourceEvent::SplitFinished(self.split));
            return Ok(SourcePoll::Finished);
        }

        let end = match (since, self.source.paced_rate) {
            (Some(since), Some(rate)) => {
                let due = since.elapsed().as_nanos() * u128::from(rate) / 1_000_000_000;
                limit.min(u64::try_from(due).unwrap_or(u64::MAX).saturating_add(self.blocks.paced_from))
            }
            _ => limit,
        };

        if self.blocks.next() >= end {
            return Ok(SourcePoll::Idle);
        }

        let timeline = self.source.generator.timeline();
        let wanted: u64 =
            Kind::ALL.iter().filter(|k| self.source.kinds[**k as usize]).map(|k| timeline.proportions[*k as usize]).sum();
        let round_events = timeline.round_events();
        let rows_max = rows_max.clamp(1, BATCH_ROWS_MAX) as u64;
        let mut rows = [0usize; 3];
        let mut events = 0;

        for run in &mut self.runs {
            run.clear();
        }

        loop {
            // Choose an event count that yields at most the missing rows: whole rounds, or else assume that every event yields a
            // row.
            let missing = rows_max - rows.iter().sum::<usize>() as u64;
            let events_max = match wanted {
                0 => POLL_EVENTS_MAX,
                _ if wanted == round_events || wanted > missing => missing,
                _ => missing / wanted * round_events,
            };

            let range = self.blocks.take(events_max.min(POLL_EVENTS_MAX - events), end);
            events += range.end - range.start;
            for kind in Kind::ALL {
                if self.source.kinds[kind as usize] {
                    rows[kind as usize] += self.source.generator.timeline().runs(kind, &range, &mut self.runs[kind as usize]);
                }
            }

            let total = rows.iter().sum::<usize>() as u64;
            if range.is_empty() || 2 * total >= rows_max || events >= POLL_EVENTS_MAX {
                break;
            }
        }

        self.left_out += events - rows.iter().sum::<usize>() as u64;
        for kind in Kind::ALL {
            let count = rows[kind as usize];
            let runs = &self.runs[kind as usize];
            if count > 0 {
                out.push(SourceEvent::Rows(SourceBatch {
                    split: self.split,
                    rows: self.source.batch(kind, runs, count)?,
                    weights: Weights::Ones(count),
                    rejected: Vec::new(),
                }));
            }
        }

        Ok(SourcePoll::More)
    }

    fn rows_left_out(&self) -> u64 {
        self.left_out
    }
}
