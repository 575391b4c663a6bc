//! A core's reader after the switch.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;
use tiderace_base::ids::SplitId;

use crate::backfill::{FLOOR, Polls, SPLITS};
use crate::connect::composite::{Continuation, SwitchPoint};
use crate::connect::row_times::event_times;
use crate::connect::{CoreInit, EventTime, Position, SourceEvent, SourcePoll, SourceReader};
use crate::error::Result;
use crate::lock;
use crate::overlap::RowCounts;
use crate::position::SKIPPED_KEY;
use crate::progress::Activity;
use crate::run::Run;
use crate::skipped::CoreCounts;
use crate::switch::{Boundary, Side};

pub struct Live {
    pub reader: Box<dyn SourceReader>,
    pub boundary: Arc<Boundary>,
    /// Whether the position has this phase.
    pub is_stored: bool,
    /// Yet to be reported.
    pub times: Vec<(SplitId, EventTime)>,
    /// The polls and bytes of the history in this run.
    pub polls_before: u64,
    pub bytes_before: u64,
    skipped: CoreCounts,
    /// Whether the position lacks some of them.
    has_new_counts: bool,
}

impl Live {
    pub fn open(
        run: &Run,
        init: CoreInit,
        boundary: Arc<Boundary>,
        stored: Option<Position>,
        skipped: Option<RowCounts>,
    ) -> Result<Self> {
        let live = &run.table.live;
        let reader = live.qualified(match &stored {
            Some(position) => live.source.planned().reopen(init, position),
            None => live.source.planned().open(init),
        })?;
        run.progress.note(&run.table.name, Activity::Live);

        let skipped = CoreCounts { core: init.core.0, rows: skipped.unwrap_or_default(), is_final: false };
        lock(&run.barriers.skipped).set_local(skipped.clone());

        Ok(Self {
            reader,
            boundary,
            is_stored: false,
            times: Vec::new(),
            polls_before: 0,
            bytes_before: 0,
            skipped,
            has_new_counts: false,
        })
    }

    pub fn poll(&mut self, run: &Run, rows_max: usize, polls: Polls, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        let has_ended = self.skipped.is_final;
        let answer = if has_ended { SourcePoll::Finished } else { self.read(run, rows_max, polls, out)? };
        let Some(coverage) = self.boundary.coverage.as_ref().filter(|_| !run.table.switch.ignores_gaps) else {
            return Ok(answer);
        };

        let must_wait = answer == SourcePoll::Finished && run.barriers.awaits_counts();
        lock(&run.barriers.skipped).take_total().map_or(Ok(()), |total| coverage.check(&total))?;
        if !must_wait {
            return Ok(answer);
        }

        if !has_ended {
            // A source without splits would hold the watermark.
            out.push(SourceEvent::SplitOpened(FLOOR));
            self.times.push((FLOOR, EventTime::Idle));
        }
        run.barriers.pause();
        Ok(SourcePoll::Idle)
    }

    pub fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        if std::mem::take(&mut self.has_new_counts) {
            changed.push((SKIPPED_KEY, serde_json::json!(self.skipped.rows)));
        }
        self.reader.position(changed);
    }

    fn count_skipped(&mut self, run: &Run, events: &[SourceEvent], is_final: bool) -> Result<()> {
        let (SwitchPoint::Time(switch_us), Some(coverage), Some(exprs)) =
            (&self.boundary.point, &self.boundary.coverage, &run.table.switch.time)
        else {
            return Ok(());
        };

        let mut has_changed = is_final;
        for event in events {
            let SourceEvent::Rows(batch) = event else { continue };
            let times = event_times(exprs, &batch.rows)?;
            has_changed |= self.skipped.rows.add(*switch_us, times.iter().flatten().filter(|us| *us >= coverage.earliest_us));
        }

        if has_changed {
            self.skipped.is_final = is_final;
            self.has_new_counts = true;
            lock(&run.barriers.skipped).set_local(self.skipped.clone());
        }

        Ok(())
    }

    fn read(&mut self, run: &Run, rows_max: usize, polls: Polls, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        self.reader.acknowledge(polls.taken.saturating_sub(self.polls_before), polls.epoch);
        let mut events = Vec::new();
        let answer = run.table.live.qualified(self.reader.poll(rows_max, &mut events))?;
        self.count_skipped(run, &events, answer == SourcePoll::Finished)?;

        for event in events {
            out.extend(match event {
                SourceEvent::Rows(batch) => run.select(batch, Side::Live, &self.boundary, &*self.reader)?.map(SourceEvent::Rows),
                SourceEvent::SplitOpened(_) | SourceEvent::SplitFinished(_) => Some(event),
            });
        }

        // Its first poll has opened the splits that hold the watermark from now on.
        if polls.current == self.polls_before + 1 {
            self.times = run.table.ask_live(|live| Ok(self.watermarks_of_history(live, out)))?;
            if self.polls_before > 0 {
                out.extend(SPLITS.map(SourceEvent::SplitFinished));
            }
        }

        Ok(answer)
    }

    /// Without them, a quiet partition would hold the watermark at the slowest one's history instead of at its own.
    fn watermarks_of_history(&self, live: &dyn Continuation, events: &[SourceEvent]) -> Vec<(SplitId, EventTime)> {
        let mut open = BTreeSet::new();
        for event in events {
            match event {
                SourceEvent::SplitOpened(split) => _ = open.insert(*split),
                SourceEvent::SplitFinished(split) => _ = open.remove(split),
                SourceEvent::Rows(_) => {}
            }
        }

        let reached = |split| self.boundary.partitions_us.get(&live.partition_of(split)?).copied().map(EventTime::Reached);
        open.into_iter().filter_map(|split| Some((split, reached(split)?))).collect()
    }
}
