//! The source: one client and one [`Assigner`] per table and worker, one [`Reader`] per core.

mod assigner;
mod audit;
mod compaction;
mod feed;
mod fetched;
mod frontier;
mod gate;
mod group;
mod handover;
mod intake;
mod metadata;
mod mirror;
mod offset;
mod outdated;
mod partition;
mod probe;
mod reader;
mod replay;
mod rows;
mod scan;
mod shared;
mod stamp_file;
mod standby;
mod survey;
mod surveyor;
mod wakeup;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};

use arrow::datatypes::SchemaRef;
use serde::{Deserialize, Serialize};
use tiderace_base::ids::SplitId;

use crate::connect::composite::{Continuation, SwitchPoint};
use crate::connect::replay::{Replayable, gone};
use crate::connect::{
    AnySource, CheckpointListener, ConnectorStatus, CoreInit, EditContext, JobRun, LinkedSource, Options, PeerMessages,
    PlannedSource, Position, Pushdown, Resumable, RunCheckpoints, SourceCapabilities, SourceReader, SourceRef, TableSpec,
};
use crate::error::{Code, Diagnostic, Result};
use crate::format::filter::RowFilter;
use crate::layout::Layout;
use crate::login::Properties;
use crate::options::{self, Kind};
use crate::{internal, lock};
use assigner::Assigner;
use outdated::OrderCheck;
use reader::Reader;
use rows::RowPlan;
use scan::Scan;
use shared::SharedState;
use standby::Standby;

/// The shared state of a table's latest run.
type LatestRun = Arc<Mutex<Option<Arc<SharedState>>>>;

/// From one worker to another.
#[derive(Serialize, Deserialize)]
enum Message {
    Handover(handover::PeerMessage),
    /// Of a core.
    Frontier(usize, frontier::Reached),
}

pub fn plan(table: &TableSpec<'_>, kind: Kind) -> Result<SourceRef> {
    options::check(table.options, kind, "sink.")?;
    let mut scan = Scan::read(table, kind)?;
    let properties = Properties::read(table.options)?;
    let layout = Layout::read(table, kind)?;
    scan.has_deletes |= !layout.value.format.spec.is_append_only;

    Ok(Arc::new(KafkaSource {
        rows: Arc::new(RowPlan::new(table, &layout, kind, scan.topics.only())?),
        scan: Arc::new(scan),
        notes: layout.notes(),
        properties: Arc::new(properties),
        shared: LatestRun::default(),
        others: OnceLock::new(),
        replay_start: None,
    }))
}

#[derive(Clone)]
struct KafkaSource {
    scan: Arc<Scan>,
    properties: Arc<Properties>,
    rows: Arc<RowPlan>,
    notes: Vec<String>,
    shared: LatestRun,
    /// The job's other Kafka sources. Their addresses don't tell whether they are on the same cluster.
    others: OnceLock<Vec<LatestRun>>,
    /// Where it begins, if it is a replay.
    replay_start: Option<Position>,
}

impl fmt::Debug for KafkaSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaSource").field("scan", &self.scan).finish_non_exhaustive()
    }
}

impl KafkaSource {
    fn shared(&self) -> Result<Arc<SharedState>> {
        lock(&self.shared).clone().ok_or_else(|| internal("a Kafka source is used outside of a job"))
    }

    fn start(&self, run: &JobRun, standby: Option<Standby>) -> Result<()> {
        let replaying = self.replay_start.as_ref().map(|start| resumed_at(run, vec![start.clone()]));
        let shared = Assigner::start(&self.scan, self.properties.login()?, replaying.as_ref().unwrap_or(run), standby)?;
        *lock(&self.shared) = Some(shared);
        Ok(())
    }

    /// A source of its own, which shares no run with this one.
    fn with_scan(&self, scan: Scan) -> Self {
        Self { scan: Arc::new(scan), shared: LatestRun::default(), others: OnceLock::new(), ..self.clone() }
    }

    /// Fails if the assigner has.
    fn with_standby<T>(&self, ask: impl FnOnce(&Standby, &SharedState) -> T) -> Result<T> {
        let shared = self.shared()?;
        lock(&shared.assignment).failure.clone().map_or(Ok(()), Err)?;
        Ok(ask(shared.standby.as_ref().ok_or_else(|| internal("the Kafka source continues no history"))?, &shared))
    }
}

fn resumed_at(run: &JobRun, positions: Vec<Position>) -> JobRun {
    run.with_checkpoints(RunCheckpoints { version: 1, positions, ..RunCheckpoints::default() })
}

impl Replayable for KafkaSource {
    fn until(&self, positions: &[Position]) -> Result<SourceRef> {
        let read = self.scan.partitions(positions)?;
        let source = Self {
            replay_start: Some(replay::rewound(&self.scan, &read)?),
            ..self.with_scan(replay::ending_at(&self.scan, &read))
        };

        let started = source.start(&JobRun::default(), None);
        started.map_err(|error| if error.code == Code::RecordsGone { gone(error.message) } else { error })?;
        let checked = replay::check_assigned(&*source.shared()?);
        PlannedSource::end(&source);
        checked?;
        Ok(Arc::new(source))
    }
}

impl Continuation for KafkaSource {
    fn check_options(&self, options: &Options, is_by_offsets: bool) -> Result<()> {
        standby::check_options(&self.scan, options, is_by_offsets)
    }

    fn stand_by(&self, run: &JobRun, switched: Option<&SwitchPoint>) -> Result<()> {
        self.start(run, Some(Standby::new(switched)))
    }

    fn watch(&self, point: &SwitchPoint) -> Result<Option<bool>> {
        self.with_standby(|standby, shared| standby.watch(point, || shared.request_discovery()))
    }

    fn switch(&self) -> Result<bool> {
        self.with_standby(|standby, shared| standby.release(|| shared.request_discovery()))
    }

    fn partition_of(&self, split: SplitId) -> Option<i32> {
        lock(&self.shared().ok()?.assignment).splits.get(split.0 as usize).map(|split| split.start.partition)
    }

    fn ending_at(&self, positions: &[Position]) -> Result<(SourceRef, BTreeMap<i32, i64>)> {
        let read = self.scan.partitions(positions)?;
        let ends = read.iter().map(|partition| (partition.partition, partition.offset)).collect();
        Ok((Arc::new(self.with_scan(replay::ending_at(&self.scan, &read))), ends))
    }
}

impl PlannedSource for KafkaSource {
    fn schema(&self) -> SchemaRef {
        self.rows.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.is_bounded = self.scan.end.is_some();
        capabilities.is_append_only = !self.scan.has_deletes;
        capabilities.supports_workers = true;
        capabilities.marks_unchanged = self.rows.marks_unchanged;
        capabilities.can_drop_read_ahead = true;
        capabilities.resumable = Some(self);
        capabilities.checkpoint_listener = Some(self);
        capabilities.peer_messages = Some(self);
        capabilities.pushdown = Some(self);
        capabilities.linked = Some(self);
        capabilities.continuation = Some(self);
        capabilities.replayable = Some(self);
    }

    fn notes(&self) -> Vec<String> {
        self.notes.clone()
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.start(run, None)
    }

    fn end(&self) {
        if let Ok(shared) = self.shared() {
            shared.close();
        }
    }

    fn status(&self) -> ConnectorStatus {
        self.shared().map(|shared| shared.status()).unwrap_or_default()
    }

    fn assigned_splits(&self) -> Vec<String> {
        self.shared().map(|shared| shared.partition_names()).unwrap_or_default()
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        let others = self.others.get().into_iter().flatten().filter_map(|other| lock(other).clone()).collect();
        Ok(Box::new(Reader::new(self.shared()?, others, &self.rows, usize::from(init.core.0))?))
    }

    fn reopen(&self, init: CoreInit, _position: &Position) -> Result<Box<dyn SourceReader>> {
        // The assigner already received the positions of this worker's cores.
        self.open(init)
    }
}

impl Pushdown for KafkaSource {
    fn with_row_filter(&self, filter: &RowFilter) -> Option<SourceRef> {
        Some(Arc::new(Self { rows: Arc::new(self.rows.with_filter(filter)?), ..self.clone() }))
    }
}

impl Resumable for KafkaSource {
    fn redistribute(&self, positions: &[Position], cores: usize, _workers: usize) -> Result<Vec<Position>> {
        let mut dealt = vec![Position::new(); cores];
        for partition in offset::all(positions)? {
            dealt[offset::core_of(partition.number(), cores)].insert(partition.number(), serde_json::json!(partition));
        }
        Ok(dealt)
    }

    fn check_positions(&self, positions: &[Position], _is_new_job: bool) -> Result<()> {
        if self.scan.continues_after_loss {
            return Ok(());
        }
        let run = resumed_at(&JobRun::default(), positions.to_vec());
        Assigner::start(&self.scan, self.properties.login()?, &run, None).map(|shared| shared.close())
    }

    fn check_edit(&self, before: AnySource<'_>, positions: &[Position], context: EditContext<'_>) -> Result<()> {
        let before = before.as_any().and_then(|before| before.downcast_ref::<Self>());
        let Some(before) = before.filter(|_| self.scan.has_stamps) else { return Ok(()) };
        let stamped = before.scan.has_stamps.then_some(&before.scan.topics);
        OrderCheck { scan: &self.scan, rows: &self.rows, stamped, context }.run(positions, || self.properties.login())
    }
}

impl CheckpointListener for KafkaSource {
    fn checkpointed(&self, positions: &[Position]) -> Result<()> {
        self.shared()?.publish(&self.scan.partitions(positions)?)
    }
}

impl PeerMessages for KafkaSource {
    fn take_peer_messages(&self) -> Vec<(usize, Vec<u8>)> {
        let Ok(shared) = self.shared() else { return Vec::new() };
        let peers = || (0..shared.run.workers()).filter(|worker| *worker != shared.run.worker());
        let to_peers = |(core, reached)| peers().map(move |worker| (worker, Message::Frontier(core, reached)));
        let frontiers = shared.frontier.take_unsent().into_iter().flat_map(to_peers);
        let handovers = shared.surveys.take_peer_messages().into_iter().map(|(worker, one)| (worker, Message::Handover(one)));

        handovers
            .chain(frontiers)
            .map(|(worker, message)| (worker, serde_json::json!(message).to_string().into_bytes()))
            .collect()
    }

    fn receive_peer_message(&self, _from: usize, message: &[u8]) -> Result<()> {
        let unreadable = |error| Diagnostic::new(Code::BadFrame, format!("cannot parse a message of a Kafka source: {error}"));
        match serde_json::from_slice(message).map_err(unreadable)? {
            Message::Handover(message) => self.shared().map(|shared| shared.surveys.receive_peer_message(&message)),
            Message::Frontier(core, reached) => self.shared().map(|shared| shared.frontier.set(core, reached)),
        }
    }
}

impl LinkedSource for KafkaSource {
    fn link(&self, sources: &[AnySource<'_>], _sinks: &[&str]) -> Vec<Diagnostic> {
        let of_kafka = sources.iter().filter_map(|source| source.as_any()?.downcast_ref::<Self>());
        let others = of_kafka.filter(|other| !Arc::ptr_eq(&other.shared, &self.shared));
        self.others.get_or_init(|| others.map(|other| other.shared.clone()).collect());
        Vec::new()
    }
}
