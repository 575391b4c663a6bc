//! A core's reader: first its share of the history, then its partitions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tiderace_base::ids::SplitId;

use crate::backfill::{Backfill, Polls};
use crate::connect::{CoreInit, EventTime, Position, SourceEvent, SourcePoll, SourceReader};
use crate::error::Result;
use crate::live::Live;
use crate::position::{Phase, skipped, unpack};
use crate::run::Run;
use crate::switch::Boundary;

enum Input {
    History(Backfill),
    Live(Live),
}

pub struct Reader {
    run: Arc<Run>,
    init: CoreInit,
    input: Input,
    polls: Polls,
    /// The keys that the history has had in the position; the switch removes them.
    history_keys: BTreeSet<u64>,
    has_watermark: bool,
    idle_timeout: Option<Duration>,
}

impl Reader {
    pub fn open(run: Arc<Run>, init: CoreInit, position: Option<&Position>) -> Result<Self> {
        let positions = position.map_or(&[][..], std::slice::from_ref);
        let (phase, mut stored) = unpack(positions)?;
        let stored = stored.pop();
        let history_keys = stored.iter().filter(|_| !phase.is_live()).flat_map(Position::keys).copied().collect();

        let input = match &run.restored {
            Phase::Live(boundary) => {
                let stored = stored.filter(|_| phase.is_live());
                Input::Live(Live::open(&run, init, Arc::new(boundary.clone()), stored, skipped(positions)?)?)
            }
            Phase::Indexing | Phase::History(_) => Input::History(Backfill::open(&run, init, stored)?),
        };
        Ok(Self { run, init, input, polls: Polls::default(), history_keys, has_watermark: true, idle_timeout: None })
    }

    fn switch_if_due(&mut self) -> Result<()> {
        let Input::History(history) = &self.input else { return Ok(()) };
        let Some(boundary) = history.finished() else { return Ok(()) };

        let mut live = Live::open(&self.run, self.init, boundary, None, None)?;
        live.polls_before = self.polls.current;
        live.bytes_before = history.bytes_read();
        self.input = Input::Live(live);

        if self.has_watermark {
            self.manage_idleness(self.idle_timeout);
        } else {
            self.ignore_event_time();
        }

        Ok(())
    }
}

impl SourceReader for Reader {
    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        self.switch_if_due()?;
        self.polls.current += 1;
        match &mut self.input {
            Input::History(history) => history.poll(rows_max, self.polls, out),
            Input::Live(live) => live.poll(&self.run, rows_max, self.polls, out),
        }
    }

    fn hold(&mut self, splits: &[SplitId]) {
        match &mut self.input {
            Input::History(history) => history.hold(splits),
            Input::Live(live) => live.reader.hold(splits),
        }
    }

    fn ignore_event_time(&mut self) {
        self.has_watermark = false;
        if let Input::Live(live) = &mut self.input {
            live.reader.ignore_event_time();
        }
    }

    fn manage_idleness(&mut self, timeout: Option<Duration>) -> bool {
        self.idle_timeout = timeout;
        match &mut self.input {
            // The history is never idle.
            Input::History(_) => true,
            Input::Live(live) => live.reader.manage_idleness(timeout),
        }
    }

    fn acknowledge(&mut self, polls: u64, epoch: u64) {
        self.polls.taken = polls;
        self.polls.epoch = epoch;
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        match &mut self.input {
            Input::History(history) => {
                history.position(changed);
                self.history_keys.extend(changed.iter().map(|(key, _)| *key));
            }
            Input::Live(live) => {
                if !std::mem::replace(&mut live.is_stored, true) {
                    changed.extend(std::mem::take(&mut self.history_keys).into_iter().map(|key| (key, Value::Null)));
                    changed.push(Phase::Live(Boundary::clone(&live.boundary)).entry());
                }
                live.position(changed);
            }
        }
    }

    fn split_key(&self, split: SplitId) -> Option<u64> {
        match &self.input {
            Input::History(_) => None,
            Input::Live(live) => live.reader.split_key(split),
        }
    }

    fn event_time(&mut self, progress: &mut Vec<(SplitId, EventTime)>) {
        match &mut self.input {
            Input::History(history) => history.event_time(progress),
            Input::Live(live) => {
                progress.append(&mut live.times);
                live.reader.event_time(progress);
            }
        }
    }

    fn split_name(&self, split: SplitId) -> Option<String> {
        match &self.input {
            Input::History(_) => Some("the history".to_owned()),
            Input::Live(live) => live.reader.split_name(split),
        }
    }

    fn bytes_read(&self) -> u64 {
        match &self.input {
            Input::History(history) => history.bytes_read(),
            Input::Live(live) => live.bytes_before + live.reader.bytes_read(),
        }
    }
}
