//! The source: passes each call on to the nested source of the current phase.

use std::fmt;
use std::sync::{Arc, Mutex};

use arrow::datatypes::SchemaRef;

use crate::barriers::{Barriers, Report};
use crate::connect::replay::{Replayable, gone};
use crate::connect::{
    AnySource, CheckpointListener, ConnectorStatus, CoreInit, JobRun, KnownInput, LinkedSource, PeerMessages, PlannedSource,
    Position, Resumable, SourceCapabilities, SourceReader, SourceRef,
};
use crate::error::{Code, Diagnostic, Result};
use crate::lock;
use crate::nested::Nested;
use crate::position::{Phase, SKIPPED_KEY, skipped, unpack};
use crate::progress::Progress;
use crate::reader::Reader;
use crate::run::{Run, Table};
use crate::switch::Rule;

pub struct HybridSource {
    table: Arc<Table>,
    run: Mutex<Option<Arc<Run>>>,
}

impl fmt::Debug for HybridSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HybridSource").field("table", &self.table).finish_non_exhaustive()
    }
}

impl HybridSource {
    pub fn new(table: Table) -> Self {
        Self { table: Arc::new(table), run: Mutex::default() }
    }

    fn run(&self) -> Result<Arc<Run>> {
        lock(&self.run).clone().ok_or_else(|| Diagnostic::internal("a hybrid source is used outside of a job"))
    }

    fn nested_of(&self, phase: &Phase) -> &Nested {
        if phase.is_live() { &self.table.live } else { &self.table.history }
    }
}

fn with_positions(run: &JobRun, positions: Vec<Position>) -> JobRun {
    let mut run = run.clone();
    if let Some(checkpoints) = &mut run.checkpoints {
        checkpoints.positions = positions;
    }
    run
}

impl PlannedSource for HybridSource {
    fn schema(&self) -> SchemaRef {
        self.table.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.is_bounded = self.table.live.source.capabilities().is_bounded;
        capabilities.is_append_only = true;
        capabilities.supports_workers = self.table.nested().iter().all(|nested| nested.source.capabilities().supports_workers);
        capabilities.can_drop_read_ahead = self.table.live.source.capabilities().can_drop_read_ahead;
        if self.table.live.source.capabilities().resumable.is_some() {
            capabilities.resumable = Some(self);
        }

        capabilities.checkpoint_listener = Some(self);
        capabilities.peer_messages = Some(self);
        capabilities.known_input = Some(self);
        capabilities.linked = Some(self);
        capabilities.replayable = Some(self);
    }

    fn notes(&self) -> Vec<String> {
        let Table { history, live, switch, .. } = &*self.table;
        let rule = match switch.rule {
            Rule::Offsets(_) => "offsets",
            Rule::Time(_) => "event time",
        };
        let own = format!("{}, then {}, switching by {rule}", history.connector, live.connector);
        [vec![own], history.source.planned().notes(), live.source.planned().notes()].concat()
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        let table = self.table.clone();
        let (restored, positions) = unpack(run.checkpoints.as_ref().map_or(&[], |checkpoints| &checkpoints.positions))?;
        if let Phase::Live(boundary) = &restored {
            table.ask_live(|live| live.stand_by(&with_positions(run, positions), Some(&boundary.point)))?;
        } else {
            let run = with_positions(run, Vec::new());
            for nested in &[&table.history, &table.index] {
                nested.qualified(nested.source.planned().begin(&run))?;
            }
            table.ask_live(|live| live.stand_by(&run, None))?;
        }

        let barriers = Barriers::new(run);
        if let Phase::History(boundary) | Phase::Live(boundary) = &restored {
            barriers.report(Report::Restored { boundary: boundary.clone(), has_switched: restored.is_live() });
        }

        let skips_bad_records = run.skips_bad_records();
        let progress = Progress::default();
        *lock(&self.run) = Some(Arc::new(Run { table, restored, skips_bad_records, barriers, progress }));
        Ok(())
    }

    fn watermark_reached(&self, watermark_us: i64) {
        self.table.live.source.planned().watermark_reached(watermark_us);
    }

    fn end(&self) {
        for nested in &self.table.nested() {
            nested.source.planned().end();
        }
    }

    fn status(&self) -> ConnectorStatus {
        let mut status = self.table.live.source.planned().status();
        let of_history =
            || [&self.table.history, &self.table.index].iter().find_map(|nested| nested.source.planned().status().waits_for);
        status.waits_for = status.waits_for.or_else(of_history);
        if let Ok(run) = self.run() {
            run.progress.add_to(&mut status);
        }
        status
    }

    fn assigned_splits(&self) -> Vec<String> {
        match self.run().ok().and_then(|run| run.progress.describe()) {
            Some(progress) => vec![progress],
            None => self.table.live.source.planned().assigned_splits(),
        }
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(Reader::open(self.run()?, init, None)?))
    }

    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(Reader::open(self.run()?, init, Some(position))?))
    }
}

impl Resumable for HybridSource {
    fn checkpoint_obstacle(&self) -> Option<Diagnostic> {
        self.table.nested().iter().find_map(|nested| nested.source.capabilities().resumable?.checkpoint_obstacle())
    }

    fn redistribute(&self, positions: &[Position], cores: usize, workers: usize) -> Result<Vec<Position>> {
        let skipped = skipped(positions)?;
        let (phase, positions) = unpack(positions)?;
        let nested = self.nested_of(&phase);
        let source = nested.source.capabilities().require_resumable()?;

        let mut dealt = nested.qualified(source.redistribute(&positions, cores, workers))?;
        for position in &mut dealt {
            position.extend([phase.entry()]);
        }
        dealt[0].extend(skipped.map(|rows| (SKIPPED_KEY, serde_json::json!(rows))));
        Ok(dealt)
    }

    fn check_positions(&self, positions: &[Position], is_new_job: bool) -> Result<()> {
        let (phase, positions) = unpack(positions)?;
        let nested = self.nested_of(&phase);
        nested.qualified(nested.source.capabilities().require_resumable()?.check_positions(&positions, is_new_job))
    }
}

/// It finds a new boundary, as the history may have taken over records that the topic has lost since.
impl Replayable for HybridSource {
    fn until(&self, positions: &[Position]) -> Result<SourceRef> {
        let (phase, positions) = unpack(positions)?;
        if !phase.is_live() {
            return Err(gone("the job has yet to reach the topic").hint("make the edit once the job has read the history"));
        }

        let mut table = Table::clone(&self.table);
        let (live, ends) = table.ask_live(|live| live.ending_at(&positions))?;
        table.live.source = live;
        table.switch.ends = Some(ends);
        Ok(Arc::new(Self::new(table)))
    }
}

impl CheckpointListener for HybridSource {
    fn checkpointed(&self, positions: &[Position]) -> Result<()> {
        let (phase, positions) = unpack(positions)?;
        let listener = self.table.live.source.capabilities().checkpoint_listener.filter(|_| phase.is_live());
        listener.map_or(Ok(()), |live| live.checkpointed(&positions))
    }
}

impl PeerMessages for HybridSource {
    /// A message ends with the index of its nested source, or with the next number if it is for the barriers.
    fn take_peer_messages(&self) -> Vec<(usize, Vec<u8>)> {
        let Ok(run) = self.run() else { return Vec::new() };
        let peers = self.table.nested().map(|nested| nested.source.capabilities().peer_messages);
        let of_nested = peers.map(|source| source.map_or_else(Vec::new, PeerMessages::take_peer_messages));
        let mut all = Vec::new();
        for (mut messages, tag) in of_nested.into_iter().chain([run.barriers.take_messages()]).zip(0..) {
            for (_, message) in &mut messages {
                message.push(tag);
            }
            all.append(&mut messages);
        }

        all
    }

    fn receive_peer_message(&self, from: usize, message: &[u8]) -> Result<()> {
        let empty = || Diagnostic::new(Code::BadFrame, "a message of a hybrid source is empty");
        let (tag, message) = message.split_last().ok_or_else(empty)?;
        match self.table.nested().get(usize::from(*tag)).map(|nested| nested.source.capabilities().peer_messages) {
            Some(source) => source.map_or(Ok(()), |source| source.receive_peer_message(from, message)),
            None => self.run()?.barriers.receive(message),
        }
    }
}

impl KnownInput for HybridSource {
    fn input_digest(&self) -> Option<u64> {
        self.nested_of(&self.run().ok()?.restored).source.capabilities().known_input?.input_digest()
    }
}

impl LinkedSource for HybridSource {
    fn link(&self, sources: &[AnySource<'_>], sinks: &[&str]) -> Vec<Diagnostic> {
        self.table.live.source.capabilities().linked.map(|source| source.link(sources, sinks)).unwrap_or_default()
    }

    fn delegate(&self) -> Option<&SourceRef> {
        Some(&self.table.live.source)
    }
}
