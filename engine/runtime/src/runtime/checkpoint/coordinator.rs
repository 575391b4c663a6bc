//! Completes checkpoints: when all cores' tables and all sinks' parts are durable, the checkpoint is committed and the sinks
//! publish their parts.
//!
//! Commits run on a dedicated thread, as a sink may block on its target for a long time. No core begins a checkpoint before the
//! previous one is complete, so at most one is in flight.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::directory::table_folder;
use super::manifest::{CoreNote, FORMAT, Manifest};
use super::revisions::Revisions;
use super::{CheckpointOptions, Directory};
use crate::connect::{JobRun, Position, RunCheckpoints, SinkRef, SourceRef};
use crate::error::Result;
use crate::ids::CoreId;
use crate::runtime::control::{Control, IoThread, at_node};
use crate::runtime::graph::Graph;

/// Collects the parts of a checkpoint and commits it.
#[derive(Debug)]
pub(in crate::runtime) struct Coordinator {
    pub(super) directory: Directory,
    pub(super) max_parallelism: u32,
    /// All sinks, with their nodes' names.
    sinks: Vec<(String, SinkRef)>,
    /// The distinct sinks; several statements may write to one.
    tables: Vec<(String, SinkRef)>,
    /// The sources that follow checkpoints.
    followers: Vec<(String, SourceRef)>,
    /// The result of [`crate::connect::Sink::begin_checkpoints`] for each of `sinks`.
    committed: Vec<bool>,
    /// The newest committed version whose parts the sinks have published.
    complete: AtomicU64,
    /// The job's other revisions, if it uses revision folders.
    revisions: Option<Revisions>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    cores: Vec<Reached>,
    time_us: i64,
    /// Prepared since the last manifest, by sink.
    pieces: BTreeMap<usize, Vec<String>>,
    /// Each follower's positions, by core.
    positions: Vec<Vec<Position>>,
    /// Channel to the commit thread; at most one manifest is in flight.
    committer: Option<Sender<Manifest>>,
    /// The last manifest is written or being written.
    is_over: bool,
}

/// The progress of a core.
#[derive(Debug, Clone)]
struct Reached {
    /// The version of its tables.
    tables: u64,
    /// The version up to which each of its sinks has prepared.
    sinks: Vec<u64>,
    /// This is its last part.
    last: bool,
    /// Its sources have read all input.
    finished: bool,
}

/// A sink's access to the coordinator on one core.
#[derive(Clone, Debug)]
pub(in crate::runtime) struct SinkShare {
    pub(in crate::runtime) coordinator: Arc<Coordinator>,
    pub(in crate::runtime) core: CoreId,
    /// The sink's index.
    pub(in crate::runtime) sink: usize,
    /// The result of [`crate::connect::Sink::begin_checkpoints`].
    pub(in crate::runtime) is_committed: bool,
}

impl SinkShare {
    /// Whether its rows become visible with checkpoints.
    pub(in crate::runtime) fn is_committed(&self) -> bool {
        self.is_committed
    }

    /// The sink's part of checkpoint `version` is durable.
    pub(in crate::runtime) fn deliver(&self, version: u64, pieces: Vec<String>) {
        self.coordinator.deliver(|state| {
            state.cores[usize::from(self.core.0)].sinks[self.sink] = version;
            state.pieces.entry(self.sink).or_default().extend(pieces);
        })
    }
}

impl Coordinator {
    /// Requires an open directory. Commits or removes the sinks' prepared output according to the last checkpoint.
    pub(in crate::runtime) fn start(
        options: &CheckpointOptions,
        directory: Directory,
        run: &JobRun,
        max_parallelism: u32,
        graph: &Graph,
        sinks: Vec<(String, SinkRef)>,
    ) -> Result<Self> {
        let found = directory.found.as_ref();
        let cores = run.cores;
        let tables: Vec<_> = graph.sinks().into_iter().map(|(name, sink)| (name.to_owned(), sink.clone())).collect();
        for (name, sink) in &tables {
            sink.begin(&run.with_checkpoints(of_table(&directory, name))).map_err(|failure| at_node(failure, "sink", name))?;
        }
        let mut committed = Vec::new();
        for (name, sink) in &sinks {
            let begun = sink.begin_checkpoints(&directory.job, directory.run());
            committed.push(begun.map_err(|failure| at_node(failure, "sink", name))?);
        }
        if let Some(found) = found.filter(|_| !directory.is_published) {
            publish_pieces(&tables, &sinks, found.version, &found.pieces)?;
            directory.mark_published(found.version)?;
        }
        // After all commits, as two sinks may write to one folder.
        for (name, sink) in &sinks {
            sink.remove_uncommitted().map_err(|failure| at_node(failure, "sink", name))?;
        }
        let revisions = Revisions::beside(options, cores, max_parallelism);
        if let Some(revisions) = &revisions {
            revisions.commit_unpublished(&tables)?;
            revisions.remove_unfinished(&sinks);
        }
        let version = found.map_or(0, |found| found.version);
        let reached = Reached { tables: version, sinks: vec![version; sinks.len()], last: false, finished: false };
        let time_us = found.map_or(i64::MIN, |found| found.time_us);
        let followers = graph.sources().filter(|(_, source)| source.follows_checkpoints());
        let followers: Vec<_> = followers.map(|(name, source)| (name.to_owned(), source.clone())).collect();
        let positions = vec![vec![Position::new(); cores]; followers.len()];
        Ok(Self {
            tables,
            followers,
            max_parallelism,
            sinks,
            committed,
            complete: AtomicU64::new(version),
            revisions,
            state: Mutex::new(State {
                cores: vec![reached; cores],
                time_us,
                pieces: BTreeMap::new(),
                positions,
                committer: None,
                is_over: false,
            }),
            directory,
        })
    }

    /// Begins the run of the sources, and starts the thread that commits.
    pub(in crate::runtime) fn begin(self: &Arc<Self>, graph: &Graph, run: &JobRun, control: &Arc<Control>) -> Result<()> {
        if !self.followers.is_empty() {
            for core in (0..run.cores).map(|core| CoreId(core as u16)) {
                if let Some((_, note)) = self.directory.note(core)? {
                    self.note_positions(core, &note);
                }
            }
        }
        for (name, source) in graph.sources() {
            let follower = self.followers.iter().position(|(of, _)| of == name).filter(|_| self.directory.found.is_some());
            let positions = follower.map_or_else(Vec::new, |at| self.state().positions[at].clone());
            let run = run.with_checkpoints(RunCheckpoints { positions, ..of_table(&self.directory, name) });
            source.begin(&run).map_err(|failure| at_node(failure, "source", name))?;
        }
        let (committer, manifests) = channel();
        self.state().committer = Some(committer);
        let (this, thread) = (self.clone(), IoThread { node: "commit".to_owned(), kind: "checkpoints", core: CoreId(0) });
        control.clone().spawn_io(thread, move |control| {
            while !control.is_aborted() {
                match manifests.recv_timeout(Duration::from_millis(100)).map(|manifest| this.commit(manifest, control)) {
                    Ok(Err(failure)) if !control.is_aborted() => control.fail(failure),
                    Ok(_) | Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => break,
                }
            }
            Ok(())
        })
    }

    /// Records the followers' positions from a core's part of a checkpoint.
    pub(super) fn note_positions(&self, core: CoreId, note: &CoreNote) {
        for (at, (name, _)) in self.followers.iter().enumerate() {
            // A sink of the same table may have the same name, and has no position.
            let node = note.nodes.iter().find(|node| node.name == *name && !node.position.is_empty());
            self.state().positions[at][usize::from(core.0)] = node.map(|node| node.position.clone().into()).unwrap_or_default();
        }
    }

    /// The share of the sink of this name on a core.
    pub(in crate::runtime) fn share(self: &Arc<Self>, core: CoreId, name: &str) -> Option<SinkShare> {
        let sink = self.sinks.iter().position(|(of, _)| of == name)?;
        Some(SinkShare { coordinator: self.clone(), core, sink, is_committed: self.committed[sink] })
    }

    /// Whether a previous run finished the job.
    pub(in crate::runtime) fn has_finished(&self) -> bool {
        self.directory.found.as_ref().is_some_and(|found| found.finished)
    }

    /// The time of the last checkpoint, a lower bound for the job's clock.
    pub(in crate::runtime) fn found_time_us(&self) -> Option<i64> {
        self.directory.found.as_ref().map(|found| found.time_us)
    }

    /// The newest committed version whose parts the sinks have published.
    pub(in crate::runtime) fn complete(&self) -> u64 {
        self.complete.load(Ordering::Acquire)
    }

    /// A core's tables are durable. `last`: this is its last part; `Some(true)`: because all input was read.
    pub(super) fn written(&self, core: CoreId, version: u64, time_us: i64, last: Option<bool>) {
        self.deliver(|state| {
            let reached = &mut state.cores[usize::from(core.0)];
            reached.tables = version;
            (reached.last, reached.finished) = (last.is_some(), last == Some(true));
            state.time_us = state.time_us.max(time_us);
        })
    }

    fn deliver(&self, part: impl FnOnce(&mut State)) {
        let Some(manifest) = self.take_part(part) else { return };
        let mut state = self.state();
        if let Some(committer) = &state.committer {
            // The thread is only gone when the job was aborted.
            drop(committer.send(manifest));
        }
        if state.is_over {
            state.committer = None;
        }
    }

    fn commit(&self, manifest: Manifest, control: &Control) -> Result<()> {
        let (version, cores, time_us) = (manifest.version, manifest.cores.clone(), manifest.time_us);
        let pieces = manifest.pieces.clone();
        self.directory.commit(manifest)?;
        publish_pieces(&self.tables, &self.sinks, version, &pieces)?;
        self.directory.mark_published(version)?;
        let positions = self.state().positions.clone();
        for ((name, source), positions) in self.followers.iter().zip(&positions) {
            source.checkpointed(positions).map_err(|failure| at_node(failure, "source", name))?;
        }
        self.directory.clean(version, &cores);
        self.complete.store(version, Ordering::Release);
        control.completed_checkpoint(time_us);
        tracing::debug!(version, "a checkpoint is complete");
        (0..cores.len()).for_each(|core| control.wake_core(CoreId(core as u16)));
        let is_first = version == self.directory.found.as_ref().map_or(0, |found| found.version) + 1;
        if let Some(revisions) = self.revisions.as_ref().filter(|_| is_first) {
            revisions.remove_old(&self.sinks);
        }
        Ok(())
    }

    /// Adds a part; returns the manifest to commit once all parts have arrived.
    fn take_part(&self, part: impl FnOnce(&mut State)) -> Option<Manifest> {
        let mut state = self.state();
        part(&mut state);
        let version = self.complete() + 1;
        let has_come = |core: &Reached| {
            let sinks = core.sinks.iter().all(|sink| *sink >= core.tables);
            sinks && (core.tables >= version || core.last)
        };
        let over = state.cores.iter().all(|core| core.last);
        if state.is_over || !state.cores.iter().all(has_come) {
            return None;
        }
        state.is_over = over;
        let named = |(sink, pieces): (usize, Vec<String>)| (self.sinks[sink].0.clone(), pieces);
        let pieces = std::mem::take(&mut state.pieces).into_iter().map(named).filter(|(_, pieces)| !pieces.is_empty());
        Some(Manifest {
            format: FORMAT,
            version,
            run: self.directory.run(),
            definition: String::new(),
            max_parallelism: self.max_parallelism,
            pieces: pieces.collect(),
            cores: state.cores.iter().map(|core| core.tables).collect(),
            time_us: state.time_us,
            finished: over && state.cores.iter().all(|core| core.finished),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Each change is complete before the lock is released.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn of_table(directory: &Directory, name: &str) -> RunCheckpoints {
    let version = directory.found.as_ref().map_or(0, |found| found.version);
    RunCheckpoints { job: directory.job.clone(), version, folder: table_folder(directory.path(), name), positions: Vec::new() }
}

/// Has each of `tables` publish the pieces of all its nodes among `sinks`.
fn publish_pieces(
    tables: &[(String, SinkRef)],
    sinks: &[(String, SinkRef)],
    version: u64,
    pieces: &[(String, Vec<String>)],
) -> Result<()> {
    tables.iter().try_for_each(|(name, table)| {
        let is_own = |node: &String| sinks.iter().any(|(of, sink)| of == node && Arc::ptr_eq(sink, table));
        let own: Vec<String> = pieces.iter().filter(|(node, _)| is_own(node)).flat_map(|(_, pieces)| pieces.clone()).collect();
        table.commit_version(version, &own).map_err(|failure| at_node(failure, "sink", name))
    })
}
