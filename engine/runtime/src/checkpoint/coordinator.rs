//! One worker's part in checkpoints. When its cores' tables and its sinks' pieces are durable it reports them to the log; once
//! the checkpoint is committed there, it stores the manifest and queues the pieces for the [`Publisher`].
//!
//! A checkpoint is complete when all workers have done so. No core begins the next one before, so at most one is in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tiderace_protocol::{Checkpoint, Command, CorePart, Ending, Part, SinkRecord, State, WithheldRows};

use super::Directory;
use super::directory::{UNDO_FOLDER, table_folder};
use super::manifest::CoreNote;
use super::mirror::{Mirror, Replication};
use super::moves::Moves;
use super::offline::{self, Leftovers, Offline, OfflineTable, SinkRun};
use super::postpone::Postponement;
use super::publisher::{Batch, Hold, Publisher, Tables, aborted, free_bytes};
use super::refused::{self, RefusedRows};
use super::remote::Remote;
use super::revisions::{Revisions, checkpoint_in, table_of};
use crate::checkpoint::undo::{Inherited, Stamps, UndoLog, UndoLogs, Writers, has_updates};
use crate::cluster::standbys::Standbys;
use crate::connect::copy::TableState;
use crate::connect::outbox::Outbox;
use crate::connect::{FileMirror, JobRun, Position, RunCheckpoints, SinkCapabilities, SinkRef, SourceRef, TwoPhaseCommit};
use crate::control::{Control, at_node};
use crate::defects::Defect;
use crate::error::Result;
use crate::graph::{Graph, Role};
use crate::ids::{CoreId, Epoch};
use crate::options::RunOptions;
use crate::wake::{IDLE_TIMEOUT, Wake};

/// The pause between two tries of an offline sink's target.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Collects this worker's part of each checkpoint, and stores and publishes it.
#[derive(Debug)]
pub(crate) struct Coordinator {
    pub(super) directory: Directory,
    pub(super) max_parallelism: u32,
    /// Epochs from one checkpoint to the next.
    pub(crate) every: u64,
    /// The run's first checkpoint is cut at epoch 1, as something waits for it: a source resolves its start position anew
    /// until one holds it, and no lease moves before the group has one.
    pub(crate) cuts_at_once: bool,
    control: Arc<Control>,
    /// All sinks, with their nodes' names.
    sinks: Vec<(String, SinkRef)>,
    publisher: Publisher,
    /// For each of the publisher's tables, whether its rows are updated by key.
    updated: Vec<bool>,
    /// The tables whose commits may produce dead letters.
    refused: Vec<(SinkRef, Arc<RefusedRows>)>,
    undo: UndoLogs,
    /// The undo logs to apply before rows flow.
    inherited: Vec<Inherited>,
    /// Set if the volume is mirrored to an object store.
    remote: Option<Arc<Remote>>,
    /// That store, or the worker's standbys.
    mirror: Option<Arc<dyn Mirror>>,
    /// The sources that follow checkpoints.
    followers: Vec<(String, SourceRef)>,
    /// For each sink node that copies a table of a database, the index of its source among the followers.
    copies: BTreeMap<String, usize>,
    /// The result of [`crate::connect::TwoPhaseCommit::begin_checkpoints`] for each of `sinks`.
    committed: OnceLock<Vec<bool>>,
    /// The tables that have found an earlier job's rows in their targets, and replace them.
    reconciled: OnceLock<BTreeSet<String>>,
    /// Whether the run may do without sinks whose target is down.
    may_go_offline: bool,
    /// Set when the sinks have begun.
    offline: OnceLock<Offline>,
    /// The publisher has the output of the run's last checkpoint.
    has_queued_last: AtomicBool,
    /// The newest version that all workers have stored.
    complete: AtomicU64,
    /// The earliest epoch for the checkpoint after it.
    next_cut: AtomicU64,
    /// The planned cut at which a core waits for the checkpoint in flight, and since when, µs; `i64::MAX` if none does.
    held: (AtomicU64, AtomicI64),
    pub(crate) postponement: Postponement,
    collected: Mutex<Collected>,
    /// Notified when a core or sink has added to `collected`.
    delivered: Wake,
}

#[derive(Debug)]
struct Collected {
    /// By local core.
    cores: Vec<Reached>,
    time_us: i64,
    /// Prepared since the last report, by sink.
    pieces: BTreeMap<usize, Vec<String>>,
    /// Each follower's positions, by core of the job.
    positions: Vec<Vec<Position>>,
    /// The newest checkpoint on this volume.
    stored: Option<Checkpoint>,
    /// By the cores that have ended, summed by node.
    withheld: Vec<WithheldRows>,
}

/// The progress of a core.
#[derive(Debug, Clone)]
struct Reached {
    tables: CorePart,
    /// The version up to which each of its sinks has prepared.
    sinks: Vec<u64>,
    /// Set if this is its last part.
    ending: Option<Ending>,
}

/// A sink's access to the coordinator on one core.
#[derive(Clone, Debug)]
pub(crate) struct SinkShare {
    coordinator: Arc<Coordinator>,
    core: CoreId,
    /// The sink's index.
    sink: usize,
}

impl SinkShare {
    /// Whether its rows become visible with checkpoints.
    pub(crate) fn is_committed(&self) -> bool {
        self.coordinator.committed.get().is_some_and(|committed| committed[self.sink])
    }

    /// See [`crate::connect::SourceCapabilities::last_change_counts`].
    pub(crate) fn last_change_counts(&self) -> bool {
        let Coordinator { copies, followers, sinks, .. } = &*self.coordinator;
        copies.get(&sinks[self.sink].0).is_some_and(|at| followers[*at].1.capabilities().last_change_counts)
    }

    /// Set if the run does without the sink's target.
    pub(crate) fn offline(&self) -> Option<&OfflineTable> {
        self.coordinator.offline_table(&self.coordinator.sinks[self.sink].1)
    }

    /// Set if its commits may produce dead letters. They wait in their files while the run publishes nothing.
    pub(crate) fn refused_rows(&self) -> Option<Arc<RefusedRows>> {
        let is_published = self.is_committed() && !self.coordinator.has_offline_sinks();
        self.coordinator.refused_rows(&self.coordinator.sinks[self.sink].1).filter(|_| is_published).cloned()
    }

    /// The version of the run's first checkpoint.
    pub(crate) fn first_version(&self) -> u64 {
        self.coordinator.directory.found.as_ref().map_or(0, |found| found.version) + 1
    }

    /// The undo log of its writer.
    pub(crate) fn undo_log(&self) -> UndoLog {
        self.coordinator.undo.of_writer(self.sink, self.core)
    }

    /// Stamps the writes that its undo log covers.
    pub(crate) fn stamps(&self) -> Arc<Stamps> {
        self.coordinator.undo.stamps.clone()
    }

    /// The sink's part of checkpoint `version` is durable.
    pub(crate) fn deliver(&self, version: u64, pieces: Vec<String>) {
        let core = self.coordinator.directory.placement.index(self.core);
        self.coordinator.deliver(|collected| {
            collected.cores[core].sinks[self.sink] = version;
            collected.pieces.entry(self.sink).or_default().extend(pieces);
        })
    }
}

impl Coordinator {
    /// Checks this worker's part of the agreed checkpoint. Changes nothing on disk.
    pub(crate) fn new(
        mut directory: Directory,
        state: &State,
        graph: &Graph,
        options: &RunOptions,
        control: Arc<Control>,
        standbys: Option<Arc<dyn Standbys>>,
    ) -> Result<Self> {
        directory.resume_from(state)?;
        let placement = directory.placement;
        let sinks = graph.nodes.iter().filter_map(|node| match &node.role {
            Role::Sink(spec) => Some((node.name.clone(), spec.sink.clone())),
            Role::Source(_) | Role::Operator(_) | Role::Union => None,
        });
        let sinks: Vec<_> = sinks.collect();
        let followers = graph.sources().filter(|(_, source)| source.capabilities().checkpoint_listener.is_some());
        let followers: Vec<_> = followers.map(|(name, source)| (name.to_owned(), source.clone())).collect();

        let version = state.version();
        let reached = Reached { tables: CorePart { version, checksum: None }, sinks: vec![version; sinks.len()], ending: None };
        let interval_ms = options.checkpoints.as_ref().map_or(0, |checkpoints| checkpoints.interval_ms);
        let tables = Tables::of(graph);

        if let Some(found) = directory.found.as_mut().filter(|_| Defect::PublishesBeforeChecking.is_on()) {
            found.parts[placement.worker].pieces.retain(|(node, _)| sinks.iter().any(|(name, _)| name == node));
        }

        if let Some(found) = directory.found.as_ref().filter(|_| !directory.is_published) {
            tables.check(&found.parts[placement.worker], directory.discarded_tables(), directory.path())?;
        }

        let remote = Remote::of(directory.path(), &control.checkpoints.outage)?.map(Arc::new);
        let mirror = standbys.map(|standbys| {
            Arc::new(Replication {
                standbys,
                volume: directory.path().to_owned(),
                worker: placement.worker,
                control: control.clone(),
                unpublished: directory.found.clone().filter(|_| !directory.is_published),
            }) as Arc<dyn Mirror>
        });

        let mirror = mirror.or_else(|| remote.clone().map(|remote| remote as _));
        let undo = undo_logs(&directory, graph, options, version, mirror.clone().map(|mirror| mirror as _))?;

        // By the agreed state, as all workers must cut at the same epoch.
        let awaits_failover = placement.workers > 1 && !state.has_checkpointed && state.leases.iter().any(Option::is_some);

        // A change of the job needs the targets for what its predecessor has left.
        let inherited = undo.inherited()?;
        let has_run = state.has_checkpointed || options.has_run && state.revisions.is_empty();
        let is_unchanged = directory.found.is_some() && directory.start().is_none() && inherited.is_empty();

        let refused_rows =
            |(name, sink): (&str, &SinkRef)| (sink.clone(), Arc::new(RefusedRows::new(table_folder(directory.path(), name))));
        Ok(Self {
            max_parallelism: options.max_parallelism,
            every: interval_ms.div_ceil(options.interval_ms).max(1),
            cuts_at_once: awaits_failover || !followers.is_empty() || directory.start().is_some_and(|start| start.is_imported),
            updated: tables.0.iter().map(|(_, sink)| has_updates(graph, sink)).collect(),
            refused: Vec::from_iter(refused::tables(graph).map(refused_rows)),
            publisher: Publisher::new(tables, control.clone()),
            inherited,
            undo,
            remote,
            mirror,
            control,
            sinks,
            committed: OnceLock::new(),
            reconciled: OnceLock::new(),
            may_go_offline: placement.workers > 1 && has_run && is_unchanged && !state.had_finished(),
            offline: OnceLock::new(),
            has_queued_last: AtomicBool::new(false),
            complete: AtomicU64::new(version),
            next_cut: AtomicU64::new(0),
            held: (AtomicU64::new(0), AtomicI64::new(i64::MAX)),
            postponement: Postponement::default(),
            collected: Mutex::new(Collected {
                cores: vec![reached; placement.cores_each],
                time_us: i64::MIN,
                pieces: BTreeMap::new(),
                positions: vec![vec![Position::new(); placement.cores()]; followers.len()],
                stored: state.checkpoint.clone(),
                withheld: Vec::new(),
            }),
            delivered: Wake::default(),
            copies: copies(graph, &followers),
            followers,
            directory,
        })
    }

    /// Records the run on the volume, and has the sinks fence earlier runs.
    pub(crate) fn begin(&self, state: &State, run: &JobRun) -> Result<()> {
        self.directory.record_run()?;
        for (name, sink) in &self.publisher.tables.0 {
            match self.refused_rows(sink) {
                Some(rows) => rows.resume(self.complete())?,
                None => refused::keep_undelivered(table_of(name), table_folder(self.directory.path(), name), self.complete())?,
            }
        }
        self.on_mirror(|mirror| mirror.begin(self.directory.run))?;
        if let Some(revisions) = self.revisions() {
            revisions.store(&state.revisions)?;
        }
        self.adopt_refused_rows()?;

        let tables = self.sink_runs(run);
        let begun = offline::begin(&tables, self.may_go_offline)?;
        self.reconciled.get_or_init(|| run.earlier_rows().replaced());
        if begun.needs_persisting {
            self.on_mirror(|mirror| mirror.persist())?;
        }

        let is_committed = |(_, sink): &(String, SinkRef)| {
            let mut results = tables.iter().zip(&begun.tables);
            let (table, result) = results.find(|(table, _)| Arc::ptr_eq(&table.sink, sink))?;
            Some(result.as_ref().map_or_else(|_| self.was_committed(&table.name), |is_committed| *is_committed))
        };
        let committed = Vec::from_iter(self.sinks.iter().map(|node| is_committed(node) == Some(true)));
        self.undo.check(&self.inherited, &committed)?;
        if let Some((remote, sink)) = self.remote.as_ref().zip(self.undo.first_user(&committed)) {
            return Err(remote.no_undo_log(sink));
        }

        let offline = Offline::new(&tables, &begun, &self.leftovers(), &self.control)?;
        self.offline.get_or_init(|| offline);
        self.committed.get_or_init(|| committed);
        Ok(())
    }

    /// The run as each sink table sees it.
    fn sink_runs(&self, run: &JobRun) -> Vec<SinkRun> {
        let sink_run = |((name, sink), is_updated): (&(String, SinkRef), &bool)| {
            let checkpoints = self.of_table(name);
            let mut run = self
                .with_mirror(run)
                .with_checkpoints(checkpoints.clone())
                .with_write_history(self.undo.stamps.history(), *is_updated)
                .with_refused_rows(self.refused_rows(sink).is_some())
                .with_pausable_sink(sink.capabilities().may_be_paused.then(|| table_of(name)))
                .with_query_hash(self.directory.start().and_then(|start| start.query_hashes.get(table_of(name)).copied()))
                .with_resync(self.is_resync(name));
            if is_new_target(&self.directory, name, sink) {
                run = run.with_new_target();
            }
            SinkRun { name: name.clone(), sink: sink.clone(), run, checkpoints, number: self.directory.run }
        };
        self.publisher.tables.0.iter().zip(&self.updated).map(sink_run).collect()
    }

    /// After a crash and an edit or a rescale, dead letters may wait in another folder.
    fn adopt_refused_rows(&self) -> Result<()> {
        if self.refused.is_empty() {
            return Ok(());
        }

        let mut volumes = self.revisions().map(Revisions::volumes).transpose()?.unwrap_or_default();
        volumes.extend(self.directory.start().into_iter().flat_map(|start| start.superseded.clone()));
        for volume in volumes {
            let version = checkpoint_in(&volume).map_or(0, |checkpoint| checkpoint.version);
            self.refused.iter().try_for_each(|(_, rows)| rows.adopt(&volume, version))?;
        }
        Ok(())
    }

    fn refused_rows(&self, sink: &SinkRef) -> Option<&Arc<RefusedRows>> {
        self.refused.iter().find(|(of, _)| Arc::ptr_eq(of, sink)).map(|(_, rows)| rows)
    }

    /// Whether a sink published with checkpoints in the run that took the last one.
    fn was_committed(&self, node: &str) -> bool {
        let parts = self.directory.found.iter().map(|found| &found.parts[self.directory.placement.worker]);
        let mut records = parts.flat_map(|part| part.sinks.iter().flatten());
        records.any(|record| record.table == table_of(node) && record.is_transactional)
    }

    fn leftovers(&self) -> Leftovers {
        let found = self.directory.found.as_ref();
        let part = found.filter(|_| !self.directory.is_published).map(|found| &found.parts[self.directory.placement.worker]);
        let leftover = |version, pieces| self.publisher.tables.batch(version, 0, pieces).into_leftover();

        Leftovers {
            sending: part.and_then(|part| part.sending.as_ref()).map(|sending| leftover(sending.version, &sending.pieces)),
            own: leftover(found.map_or(0, |found| found.version), part.map_or(&[], |part| &part.pieces)),
            is_consistent: self.hold_at_cut().is_none(),
        }
    }

    /// Whether the run does without some of its sinks.
    pub(crate) fn has_offline_sinks(&self) -> bool {
        self.offline.get().is_some_and(|offline| !offline.is_empty())
    }

    /// Set if the run does without this sink's target.
    pub(crate) fn offline_table(&self, sink: &SinkRef) -> Option<&OfflineTable> {
        self.offline.get()?.of_sink(sink)
    }

    /// The body of the thread that waits for the targets of offline sinks; returns after [`Self::close`].
    pub(crate) fn run_probes(&self) -> Result<()> {
        let Some(offline) = self.offline.get() else { return Ok(()) };
        while !self.publisher.closes_within(PROBE_INTERVAL) {
            if !offline.probe(&self.control)? {
                continue;
            }
            if !self.control.is_stopped() || !offline.takes_rows() {
                return Err(offline.interruption());
            }

            if self.has_queued_last.load(Ordering::Acquire) {
                offline.begin_late(&self.control)?;
                self.on_mirror(|mirror| mirror.persist())?;
                self.publisher.release(offline);
                break;
            }
        }
        Ok(())
    }

    /// Publishes what earlier runs and revisions have committed but not published. If rows will flow, it only queues that for the
    /// sinks that allow it.
    pub(crate) fn publish_leftovers(&self, will_run: bool) -> Result<()> {
        let tables = &self.publisher.tables;
        if let Some(found) = self.directory.found.as_ref().filter(|_| !self.directory.is_published) {
            self.publish_found(found, will_run)?;
        }

        let replaced = tables.0.iter().filter(|(name, _)| self.directory.placement.worker == 0 && self.begins_resync(name));
        for (name, _) in replaced {
            self.publisher.replace_rows(name);
        }

        if self.has_offline_sinks() {
            // An earlier run has published for the other revisions.
            return Ok(());
        }

        let await_own = || self.publisher.wait_until_empty();
        self.revisions().map_or(Ok(()), |revisions| revisions.commit_unpublished(&tables.0, await_own))
    }

    /// Commits or queues the two batches of the checkpoint that the run resumes from.
    fn publish_found(&self, found: &Checkpoint, may_defer: bool) -> Result<()> {
        let tables = &self.publisher.tables;
        let stored = &found.parts[self.directory.placement.worker];

        // A table that gets all its rows again needs no earlier ones, and its target may have refused them.
        let mut part = stored.clone();
        let discarded = self.directory.discarded_tables();
        let lists = part.sending.iter_mut().map(|sending| &mut sending.pieces).chain([&mut part.pieces]);
        for pieces in lists {
            pieces.retain(|(node, _)| !self.begins_resync(node) && discarded.iter().all(|table| table != table_of(node)));
        }

        let mut earlier = part.sending.as_ref().map(|sending| self.batch(sending.version, found.time_us, &sending.pieces));
        if let Some(earlier) = &mut earlier {
            // Its checkpoint may have held output back.
            earlier.is_whole = false;
            tables.commit_leftover(earlier, may_defer)?;
            self.on_mirror(|mirror| mirror.persist())?;
        }

        let mut batch = self.batch_of(found, &part)?;
        // Until the next checkpoint the request to resynchronize may be withdrawn.
        batch.is_whole &= part == *stored;
        tables.commit_leftover(&mut batch, may_defer)?;

        match earlier.filter(|earlier| !earlier.is_committed()) {
            Some(earlier) => self.publisher.push(earlier),
            None if batch.is_committed() => return self.published(&batch),
            None => {}
        }
        self.publisher.push(batch);
        Ok(())
    }

    /// Whether this start resynchronizes the table of a sink node.
    fn begins_resync(&self, node: &str) -> bool {
        let requested = self.directory.start().into_iter().flat_map(|start| &start.replaced_tables);
        requested.chain(self.reconciled.get().into_iter().flatten()).any(|table| table == table_of(node))
    }

    /// See [`JobRun::is_resync`].
    fn is_resync(&self, node: &str) -> bool {
        let unpublished = self.directory.found.iter().filter(|_| !self.directory.is_published);
        let mut output = unpublished.flat_map(|found| found.parts[0].output(0));
        self.begins_resync(node)
            || output.any(|(_, of, pieces)| table_of(of) == table_of(node) && SinkCapabilities::is_replacement(pieces))
    }

    /// Deletes output that no checkpoint names, and resets keys that writers of another plan or shape have changed. Call it after
    /// all workers have published, as sinks may share a folder.
    pub(crate) fn remove_uncommitted(&self) -> Result<()> {
        for (name, sink) in self.sinks.iter().filter(|(_, sink)| self.offline_table(sink).is_none()) {
            let Some(sink) = sink.capabilities().two_phase_commit else { continue };
            sink.remove_uncommitted().map_err(|failure| at_node(failure, "sink", name))?;
        }
        if let Some(revisions) = self.revisions().filter(|_| !self.has_offline_sinks()) {
            revisions.remove_unfinished(&self.sinks);
        }
        self.undo.apply(self.inherited.clone())
    }

    /// The run as the source of this name sees it.
    pub(crate) fn run_of_source(&self, run: &JobRun, name: &str) -> JobRun {
        let run = self.with_mirror(run);
        if !self.directory.has_position_of(name) {
            return run.with_checkpoints(RunCheckpoints { version: 0, ..self.of_table(name) });
        }
        let follower = self.followers.iter().position(|(of, _)| of == name);
        let positions = follower.map_or_else(Vec::new, |at| self.collected().positions[at].clone());
        run.with_checkpoints(RunCheckpoints { positions, ..self.of_table(name) })
    }

    /// Records the followers' positions from a core's part of a checkpoint.
    pub(super) fn note_positions(&self, core: CoreId, note: &CoreNote) {
        for (at, (name, _)) in self.followers.iter().enumerate() {
            // A sink of the same table may have the same name, and has no position.
            let node = note.nodes.iter().find(|node| node.name == *name && !node.position.is_empty());
            self.collected().positions[at][usize::from(core.0)] =
                node.map(|node| node.position.clone().into()).unwrap_or_default();
        }
    }

    /// The volume, and what its cores keep and import, if the run follows a rescale that has rewritten no state.
    pub(crate) fn moves(&self) -> Option<(&Path, &Moves)> {
        self.directory.moves().map(|moves| (self.directory.path(), moves))
    }

    /// The share of the sink of this name on a core.
    pub(crate) fn share(self: &Arc<Self>, core: CoreId, name: &str) -> Option<SinkShare> {
        let sink = self.sinks.iter().position(|(of, _)| of == name)?;
        Some(SinkShare { coordinator: self.clone(), core, sink })
    }

    /// The newest version that all workers have stored.
    pub(crate) fn complete(&self) -> u64 {
        self.complete.load(Ordering::Acquire)
    }

    /// The earliest epoch for the checkpoint after [`Self::complete`].
    pub(super) fn next_cut(&self) -> Epoch {
        Epoch(self.next_cut.load(Ordering::Acquire))
    }

    /// A core has reached the planned cut, and waits for the previous checkpoint.
    pub(super) fn hold(&self, planned: Epoch, now_us: i64) {
        if self.held.0.fetch_max(planned.0, Ordering::AcqRel) < planned.0 {
            self.held.1.store(now_us, Ordering::Release);
        }
    }

    /// The planned cut at which the job waits, and since when, µs. Reported once.
    pub(crate) fn take_held(&self) -> Option<(Epoch, i64)> {
        let since_us = self.held.1.swap(i64::MAX, Ordering::AcqRel);
        (since_us < i64::MAX).then(|| (Epoch(self.held.0.load(Ordering::Acquire)), since_us))
    }

    /// Adds the rows that a core still withholds at its last cut.
    pub(super) fn note_withheld(&self, rows: WithheldRows) {
        let withheld = &mut self.collected().withheld;
        match withheld.iter_mut().find(|known| known.node == rows.node) {
            Some(known) => known.count = known.count.saturating_add(rows.count),
            None => withheld.push(rows),
        }
    }

    /// A core's tables are durable. `ending` is set if this is its last part.
    pub(super) fn written(&self, core: CoreId, tables: CorePart, time_us: i64, ending: Option<Ending>) {
        self.deliver(|collected| {
            let reached = &mut collected.cores[self.directory.placement.index(core)];
            reached.tables = tables;
            reached.ending = ending;
            collected.time_us = collected.time_us.max(time_us);
        })
    }

    /// Adds to this worker's part.
    fn deliver(&self, add: impl FnOnce(&mut Collected)) {
        add(&mut self.collected());
        self.delivered.notify();
    }

    /// Waits until this worker's part of checkpoint `version` is durable, and returns its report.
    pub(crate) fn prepare(&self, version: u64) -> Result<Command> {
        let is_ready = |core: &Reached| {
            core.sinks.iter().all(|sink| *sink >= core.tables.version)
                && (core.tables.version >= version || core.ending.is_some())
        };
        let are_ready = || self.collected().cores.iter().all(is_ready);
        self.postponement.limit_output(free_bytes(self.directory.path()), self.directory.placement.cores_each);

        // An abort unparks the driver's thread, too.
        self.delivered.attach();
        let mut collected = self.collected();
        while !collected.cores.iter().all(is_ready) {
            if self.control.is_aborted() {
                return Err(aborted());
            }
            drop(collected);
            self.delivered.sleep(IDLE_TIMEOUT, are_ready);
            collected = self.collected();
        }

        let endings: Option<Vec<Ending>> = collected.cores.iter().map(|core| core.ending).collect();
        let ending = endings.map(|all| if all.contains(&Ending::Stopped) { Ending::Stopped } else { Ending::Finished });
        let named = |(sink, pieces): (usize, Vec<String>)| {
            let (node, sink) = &self.sinks[sink];
            (if sink.capabilities().commits_globally { Part::for_first_worker(node) } else { node.clone() }, pieces)
        };
        let pieces = std::mem::take(&mut collected.pieces).into_iter().map(named).filter(|(_, pieces)| !pieces.is_empty());
        let cores = collected.cores.iter().map(|core| core.tables).collect();
        let time_us = collected.time_us;
        let withheld = collected.withheld.clone();
        drop(collected);

        let mut part = Part { cores, pieces: pieces.collect(), sending: None, sinks: Some(self.sink_records()) };
        let new_pieces = part.pieces.clone();
        self.publisher.carry_into(&mut part);

        for (_, rows) in &self.refused {
            if rows.prepare()? {
                self.on_mirror(|mirror| mirror.persist())?;
            }
        }

        self.on_mirror(|mirror| {
            mirror.prepare(&part.cores)?;
            // A file that is intact now was intact when it was copied.
            self.check_outboxes(&part.pieces, Outbox::check_present)?;
            self.check_outboxes(&new_pieces, Outbox::check_content)
        })?;

        Ok(Command::Prepared { version, part, time_us, ending, withheld })
    }

    fn check_outboxes(&self, pieces: &[(String, Vec<String>)], check: fn(&Path, &[String]) -> Result<()>) -> Result<()> {
        for (node, pieces) in pieces {
            check(&table_folder(self.directory.path(), node), pieces).map_err(|failure| {
                at_node(failure, "sink", node)
                    .hint("check the disk, and start the job again: it resumes from its last checkpoint")
            })?;
        }
        Ok(())
    }

    fn sink_records(&self) -> Vec<SinkRecord> {
        let committed = || self.sinks.iter().zip(self.committed.get().into_iter().flatten());
        let record = |(name, sink): &(String, SinkRef)| SinkRecord {
            table: table_of(name).to_owned(),
            target: sink.planned().target(),
            is_transactional: committed().any(|((node, _), is_committed)| node == name && *is_committed),
        };
        self.publisher.tables.0.iter().map(record).collect()
    }

    /// Writes the manifest of the checkpoint that was just committed.
    pub(crate) fn store(&self, state: &State) -> Result<()> {
        if let Some(checkpoint) = &state.checkpoint {
            self.directory.store(checkpoint)?;
            self.on_mirror(|mirror| mirror.commit(checkpoint))?;
            self.collected().stored = Some(checkpoint.clone());
        }
        Ok(())
    }

    /// Queues this worker's output of the stored checkpoint. Waits while the queue is full, or after a run's last checkpoint until
    /// it is empty.
    pub(crate) fn publish(&self, state: &State) -> Result<()> {
        let Some(checkpoint) = &state.checkpoint else { return Ok(()) };
        self.publisher.push(self.batch_of(checkpoint, &checkpoint.parts[self.directory.placement.worker])?);
        self.has_queued_last.store(state.is_ending(), Ordering::Release);
        if state.is_ending() { self.publisher.wait_until_empty() } else { self.publisher.wait_for_room(self.directory.path()) }
    }

    /// The body of the thread that publishes; returns after [`Self::close`] or an abort.
    pub(crate) fn run_publisher(&self) -> Result<()> {
        self.publisher.run(&self.undo.stamps.history(), |batch| self.published(batch))
    }

    /// No more checkpoints follow.
    pub(crate) fn close(&self) {
        self.publisher.close();
        self.postponement.close();
    }

    fn batch(&self, version: u64, time_us: i64, pieces: &[(String, Vec<String>)]) -> Batch {
        let batch = self.publisher.tables.batch(version, time_us, pieces);
        self.offline.get().into_iter().fold(batch, Batch::without)
    }

    /// This worker's output of the stored checkpoint, without what sinks hold back.
    fn batch_of(&self, stored: &Checkpoint, part: &Part) -> Result<Batch> {
        let mut batch = self.batch(stored.version, stored.time_us, &part.pieces);
        if let Some(hold) = self.hold_at_cut() {
            self.publisher.hold_back(&mut batch, &hold)?;
        }
        Ok(batch)
    }

    /// The tables that can't show the last cut.
    fn hold_at_cut(&self) -> Option<Hold> {
        if !self.is_consistent() {
            return Some(Hold::All);
        }

        let tables = &self.publisher.tables.0;
        let is_loading = |follower: &usize| {
            self.collected().positions[*follower].iter().filter_map(TableState::read).any(|state| !state.is_loaded())
        };
        let loading = BTreeSet::from_iter((0..tables.len()).filter(|at| self.copies.get(&tables[*at].0).is_some_and(is_loading)));
        if loading.is_empty() {
            return None;
        }

        let mut committed = tables.iter().filter_map(|(_, sink)| sink.capabilities().two_phase_commit);
        Some(if committed.any(TwoPhaseCommit::has_foreign_keys) { Hold::All } else { Hold::Only(loading) })
    }

    /// Whether no source is within a snapshot or a transaction at the last cut. Sinks and views commit only such checkpoints.
    fn is_consistent(&self) -> bool {
        let listeners = self.followers.iter().map(|(_, source)| source.capabilities().checkpoint_listener);
        listeners.zip(&self.collected().positions).all(|(one, at)| one.is_none_or(|one| one.is_consistent(at)))
    }

    /// The same for the state that the cores have loaded. Nothing is whole that depends on a snapshot which has yet to begin.
    pub(crate) fn resumes_consistent(&self) -> bool {
        let awaits_snapshot = |(name, source): &(String, SourceRef)| {
            source.capabilities().begins_with_snapshot && !self.directory.has_position_of(name)
        };
        (self.directory.found.is_none() || self.is_consistent()) && !self.followers.iter().any(awaits_snapshot)
    }

    fn published(&self, batch: &Batch) -> Result<()> {
        if batch.is_whole {
            self.directory.mark_published(batch.version)?;
        }
        self.on_mirror(|mirror| mirror.persist())?;
        self.control.checkpoints.published(batch.version);

        for (_, rows) in &self.refused {
            rows.release(batch.version)?;
            self.control.wake_all();
        }
        Ok(())
    }

    /// All workers have stored the checkpoint, which names all unpublished output: earlier input and files are no longer needed.
    pub(crate) fn completed(&self, next_cut: Epoch) -> Result<()> {
        let (stored, positions) = {
            let collected = self.collected();
            (collected.stored.clone(), collected.positions.clone())
        };
        let Some(stored) = stored else { return Ok(()) };

        for ((name, source), positions) in self.followers.iter().zip(&positions) {
            let Some(listener) = source.capabilities().checkpoint_listener else { continue };
            listener.checkpointed(positions).map_err(|failure| at_node(failure, "source", name))?;
        }

        for (_, rows) in &self.refused {
            rows.complete(stored.version)?;
        }

        self.directory.clean(&stored)?;
        self.take_held();
        self.control.checkpoints.completed(stored.version, stored.time_us);
        self.control.feed.completed(stored.version, self.is_consistent());
        self.next_cut.store(next_cut.0, Ordering::Release);
        self.complete.store(stored.version, Ordering::Release);
        tracing::debug!(version = stored.version, "a checkpoint is complete");

        for core in self.directory.placement.local_ids() {
            self.control.wake_core(core);
        }

        let is_first = stored.version == self.directory.found.as_ref().map_or(0, |found| found.version) + 1;
        if is_first {
            self.undo.remove_earlier();
            if let Some(revisions) = self.revisions() {
                revisions.remove_old(&self.sinks);
            }
        }

        self.on_mirror(|mirror| mirror.persist())
    }

    fn on_mirror(&self, call: impl FnOnce(&dyn Mirror) -> Result<()>) -> Result<()> {
        self.mirror.as_deref().map_or(Ok(()), call)
    }

    fn with_mirror(&self, run: &JobRun) -> JobRun {
        self.mirror.iter().fold(run.clone(), |run, mirror| run.with_mirror(mirror.clone()))
    }

    fn revisions(&self) -> Option<&Revisions> {
        self.directory.revisions.as_ref()
    }

    fn of_table(&self, name: &str) -> RunCheckpoints {
        let Directory { job, found, .. } = &self.directory;
        let version = found.as_ref().map_or(0, |found| found.version);
        RunCheckpoints { job: job.clone(), version, folder: table_folder(self.directory.path(), name), positions: Vec::new() }
    }

    fn collected(&self) -> MutexGuard<'_, Collected> {
        // Each change is complete before the lock is released.
        self.collected.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// See [`Coordinator::copies`].
fn copies(graph: &Graph, followers: &[(String, SourceRef)]) -> BTreeMap<String, usize> {
    let copied = followers.iter().enumerate().filter(|(_, (_, source))| source.capabilities().copied_table.is_some());
    let copied = BTreeMap::from_iter(copied.map(|(at, (name, _))| (name.as_str(), at)));
    let sinks = graph.nodes.iter().filter(|node| matches!(node.role, Role::Sink(_)));
    sinks.filter_map(|node| Some((node.name.clone(), *copied.get(graph.first_source(node)?)?))).collect()
}

/// See [`JobRun::is_new_target`].
fn is_new_target(directory: &Directory, name: &str, sink: &SinkRef) -> bool {
    let records = directory.found.as_ref().and_then(|found| found.parts[directory.placement.worker].sinks.as_ref());
    let target = sink.planned().target();
    records.is_some_and(|records| !records.iter().any(|record| record.table == table_of(name) && record.target == target))
}

fn undo_logs(
    directory: &Directory,
    graph: &Graph,
    options: &RunOptions,
    version: u64,
    mirror: Option<Arc<dyn FileMirror>>,
) -> Result<UndoLogs> {
    let superseded = directory.start().into_iter().flat_map(|start| &start.superseded).map(PathBuf::as_path);
    let mut layout = format!("{} {} {:?} {}", directory.job, directory.definition, directory.placement, options.max_parallelism);
    if let Some(Checkpoint { owners, .. }) = &directory.found {
        // While a core owns no vnodes, the others have its keys.
        let idle = (0..directory.placement.cores() as u16).filter(|core| !owners.contains(core));
        layout.extend(idle.map(|core| format!(" -{core}")));
    }

    let writers = graph.nodes.iter().filter_map(|node| {
        let Role::Sink(spec) = &node.role else { return None };
        let is_new = directory.found.is_none() || is_new_target(directory, &node.name, &spec.sink);
        Writers::of(node, table_of(&node.name), &layout, is_new)
    });

    let folders: Vec<_> = [directory.path()].into_iter().chain(superseded).map(|volume| volume.join(UNDO_FOLDER)).collect();
    let worker = (directory.placement.worker, directory.placement.workers);
    let mut others = directory.revisions.as_ref().map(Revisions::jobs).transpose()?.unwrap_or_default();
    others.known.extend(directory.start().and_then(|start| start.replaced_job.clone()).map(|job| (job, None)));

    let stamps = Stamps::open(
        &folders,
        &directory.job,
        worker,
        directory.found.as_ref(),
        others.known,
        others.unknown,
        directory.start(),
    )?;

    let stamps = Arc::new(stamps.with_mirror(mirror.clone()));
    Ok(UndoLogs {
        folders,
        stamps,
        mirror,
        run: directory.run,
        version,
        cores: directory.placement.cores(),
        writers: writers.collect(),
    })
}
