//! Rewrites the state for a start: in one place, or on all workers at once.
//!
//! ```text
//! each worker   its stored cores ─ convert ─▶ its new cores ─ merge ─▶ write ─▶ rows for backfills ─▶ collect
//!                                    └─▶ parts of the others' ─┘                  └─▶ those of the others ─┘
//! ```
//! What a worker has for the others stays in its `.start`, so any of them may restart and begin again.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tiderace_protocol::CorePart;
use tiderace_storage::sync_directory;
use twox_hash::XxHash3_64;

use super::backfill::may_read_all_cores;
use super::load::states;
use super::replay::Replayed;
use super::transfer::{StoredStates, Transfer, deal_nodes};
use super::{Migration, Origin, Request, Scratch, Shape, StoredCheckpoint, Target};
use crate::checkpoint::{NodeState, RewriteOrder, Start, damaged, new_job_id, staged, unusable};
use crate::error::{Code, Diagnostic, Result};
use crate::exchange::scatter::VnodeMap;
use crate::graph::Graph;

/// In `.start`: what a worker has for the others.
const OUTPUT_FOLDER: &str = "rewrite";
/// In that: written when the worker's part is durable.
const DONE_FILE: &str = "done";
/// In `.start`: the manifests and notes of the stored checkpoint, and the tables that this worker converts.
const STORED_FOLDER: &str = "stored";

/// What the workers pass to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RewriteStep {
    /// Converted records, and rows for backfills that are made from stored ones.
    Records,
    /// Rows for backfills that are made from the new state.
    Rows,
}

/// A rewrite of which a worker has yet to do its part.
#[derive(Debug)]
pub struct PendingRewrite {
    volume: PathBuf,
    shape: Shape,
    order: RewriteOrder,
    stored: StoredCheckpoint,
}

/// Waits until a worker has done a step, and returns a local folder with its [output](RewriteStep::output) for this one.
pub type Receive<'a> = &'a dyn Fn(RewriteStep, usize) -> Result<PathBuf>;

impl RewriteStep {
    /// Where the worker with this `volume` has the step's files for another. The folder exists once they are complete.
    #[must_use]
    pub fn output(self, volume: &Path, worker: usize) -> PathBuf {
        self.folder(volume, "").join(worker.to_string())
    }

    fn folder(self, volume: &Path, suffix: &str) -> PathBuf {
        Start::folder(volume).join(OUTPUT_FOLDER).join(format!("{self:?}{suffix}").to_lowercase())
    }

    fn draft(self, volume: &Path) -> PathBuf {
        self.folder(volume, "-draft")
    }
}

/// Writes the cores' tables and notes as `version`, and their backfills; or returns the orders for workers that do so themselves.
pub(super) fn rewrite(
    request: Request<'_>,
    stored: &StoredCheckpoint,
    target: &Target,
    owners: &[u16],
    version: u64,
) -> Result<(Vec<CorePart>, Vec<RewriteOrder>)> {
    let Request { graph, migration, progress, .. } = request;
    let old = old_plan(stored, migration)?;
    let is_imported = stored.directory() != target.directory;

    // Without a record, only the tables tell which notes belong to which nodes.
    let is_spread = target.shape.workers > 1
        && stored.record().is_some()
        && (is_imported || stored.shape().workers > 1)
        && (request.exporters.is_none() || request.can_plan_again)
        && !migration.replays()
        && !may_read_all_cores(migration, graph)?;

    if !is_spread {
        let replayed = migration.replays().then(|| Replayed::run(request, stored, target)).transpose()?;
        (request.fetch)()?;
        let folders = Vec::from_iter(target.volumes.iter().map(|volume| Start::folder(volume)));
        let mut transfer = Transfer::new(stored, old, graph, migration, target, owners, 0..target.shape.cores)?;
        transfer.backfills.write_to(folders.clone());
        let states = add_cores(&mut transfer, 0..stored.shape().cores, stored, progress)?;
        let mut nodes = deal_nodes(stored, graph, migration, target, &states)?;
        replayed.map_or(Ok(()), |replayed| transfer.add_replayed(&replayed, &mut nodes))?;
        return Ok((transfer.write_cores(nodes, &folders, version, progress)?, Vec::new()));
    }

    let orders = orders(request, stored, target, owners, version)?;
    let cores = vec![CorePart { version, checksum: None }; target.shape.cores];
    if request.exporters.is_none() {
        (request.fetch)()?;
        return rewrite_here(request, stored, target, &orders).map(|()| (cores, Vec::new()));
    }

    (if is_imported { &|| Ok(()) } else { request.fetch_outboxes })()?;
    for (volume, file) in
        target.volumes.iter().flat_map(|volume| stored.files_without_tables().into_iter().map(move |file| (volume, file)))
    {
        let to = Start::folder(volume).join(STORED_FOLDER).join(&file);
        let copied = to.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::copy(stored.directory().join(&file), &to));
        copied.map_err(|error| unusable(&to, &error))?;
    }

    Ok((cores, orders))
}

fn old_plan<'a>(stored: &StoredCheckpoint, migration: &'a Migration) -> Result<&'a Graph> {
    migration.old.as_ref().ok_or_else(|| {
        let directory = stored.directory().display();
        Diagnostic::new(
            Code::CheckpointMismatch,
            format!("cannot move the state in {directory}: the SQL that wrote it cannot be planned any more"),
        )
        .hint(format!("resume once on {} and without changes to the queries; then make the change", stored.shape()))
    })
}

fn add_cores(
    transfer: &mut Transfer<'_>,
    cores: impl Iterator<Item = usize>,
    stored: &StoredCheckpoint,
    progress: &dyn Fn(&str),
) -> Result<Vec<StoredStates>> {
    let add = |core: usize| {
        progress(&format!("reading the state of core {} of {}", core + 1, stored.shape().cores));
        transfer.add_core(core)
    };
    cores.map(add).collect()
}

/// Deals the stored cores out to the workers. The sources are dealt out here, as that may depend on what they find.
fn orders(
    request: Request<'_>,
    stored: &StoredCheckpoint,
    target: &Target,
    owners: &[u16],
    version: u64,
) -> Result<Vec<RewriteOrder>> {
    let Request { graph, migration, exporters, .. } = request;
    let from = stored.shape();
    let to = target.shape;
    let before = VnodeMap::new(stored.checkpoint().owners.clone(), from.cores);
    let after = VnodeMap::new(owners.to_vec(), to.cores);
    let of_core = |core: usize| {
        let note = stored.note(core)?;
        let stays = after.routes_like(&before.clone().by_prefix(note.routes_by_prefix));
        Ok((states(note), stays))
    };

    let nodes = deal_nodes(stored, graph, migration, target, &(0..from.cores).map(of_core).collect::<Result<Vec<_>>>()?)?;
    let converter = |core: usize| match from.worker_of(core) {
        _ if stored.directory() != target.directory => core * to.workers / from.cores,
        // Its tables are here already.
        worker if exporters.is_some_and(|(first, last)| !(first..=last).contains(&worker)) => 0,
        worker => worker % to.workers,
    };

    let order = |(worker, nodes): (usize, &[Vec<NodeState>])| RewriteOrder {
        worker,
        stored_cores: (0..from.cores).filter(|core| converter(*core) == worker).collect(),
        version,
        owners: owners.to_vec(),
        migration: hash_of(stored, graph, migration),
        nodes: nodes.iter().map(|core| core.iter().map(|state| state.note(None)).collect()).collect(),
    };
    Ok(nodes.chunks(to.cores / to.workers).enumerate().map(order).collect())
}

fn hash_of(stored: &StoredCheckpoint, graph: &Graph, migration: &Migration) -> u64 {
    let origins = migration.nodes.iter().map(|origin| (origin.old(), matches!(origin, Origin::Converted(..))));
    let nodes = Vec::from_iter(graph.nodes.iter().map(|node| &node.name).zip(origins));
    XxHash3_64::oneshot(format!("{} {:?} {nodes:?} {:?}", stored.job(), stored.key(), migration.backfills).as_bytes())
}

/// Does the part of each worker in turn, as all volumes are on this machine.
fn rewrite_here(request: Request<'_>, stored: &StoredCheckpoint, target: &Target, orders: &[RewriteOrder]) -> Result<()> {
    let scratch = Scratch { memory_bytes: target.scratch.memory_bytes / orders.len(), ..target.scratch.clone() };
    let places =
        Vec::from_iter(orders.iter().map(|order| Place::new(&target.volumes[order.worker], order, target.shape, &scratch)));
    let mut parts = places
        .iter()
        .map(|place| RewritePart::convert(place, stored, request.graph, request.migration, request.progress))
        .collect::<Result<Vec<_>>>()?;
    let receive = |to: usize| move |step: RewriteStep, from: usize| Ok(step.output(&target.volumes[from], to));
    for (worker, part) in parts.iter_mut().enumerate() {
        part.merge(&receive(worker), request.progress)?;
    }

    for (worker, part) in parts.into_iter().enumerate() {
        part.collect(&receive(worker))?;
    }

    target.volumes.iter().try_for_each(|volume| remove(&Start::folder(volume).join(OUTPUT_FOLDER)))
}

impl PendingRewrite {
    /// `None` unless the start that was prepared in `volume` needs one. The job can't start before it has [run](Self::run).
    pub fn find(volume: &Path) -> Result<Option<Self>> {
        let folder = Start::folder(volume);
        let start = Start::read(volume)?.filter(|_| !folder.join(OUTPUT_FOLDER).join(DONE_FILE).exists());
        let Some(Start { rewrite: Some(order), shape: (workers, cores, vnodes), .. }) = start else { return Ok(None) };
        let stored = StoredCheckpoint::open(&folder.join(STORED_FOLDER))?;
        let stored = stored.ok_or_else(|| damaged(&folder, STORED_FOLDER, "it has no checkpoint"))?;
        Ok(Some(Self { volume: volume.to_owned(), shape: Shape::new(workers, cores, vnodes), order, stored }))
    }

    /// A copy of the stored checkpoint, without tables.
    #[must_use]
    pub fn stored(&self) -> &StoredCheckpoint {
        &self.stored
    }

    /// The folders of tables that the caller must add to that copy, relative to its directory. Each has its stored worker.
    #[must_use]
    pub fn tables(&self) -> Vec<(usize, PathBuf)> {
        let of_core =
            |core: &usize| (self.stored.shape().worker_of(*core), self.stored.relative(&self.stored.tables_of(*core).0));
        self.order.stored_cores.iter().map(of_core).collect()
    }

    /// Does this worker's part, durably. `graph` and `migration` are planned from [`Self::stored`], as the start's were.
    pub fn run(
        &self,
        graph: &Graph,
        migration: &Migration,
        scratch: &Scratch,
        progress: &dyn Fn(&str),
        receive: Receive<'_>,
    ) -> Result<()> {
        if hash_of(&self.stored, graph, migration) != self.order.migration {
            let message = format!("workers 0 and {} have planned the change of the job's state differently", self.order.worker);
            return Err(Diagnostic::new(Code::PeerMismatch, message).hint("start all workers with the same image and job"));
        }

        let place = Place::new(&self.volume, &self.order, self.shape, scratch);
        let mut part = RewritePart::convert(&place, &self.stored, graph, migration, progress)?;
        part.merge(receive, progress)?;
        part.collect(receive)?;

        let folder = Start::folder(&self.volume);
        let done = Start::folder(&self.volume).join(OUTPUT_FOLDER).join(DONE_FILE);
        let synced =
            sync(&folder).and_then(|()| fs::File::create(&done)).and_then(|_| sync_directory(&folder.join(OUTPUT_FOLDER)));
        synced.map_err(|error| unusable(&folder, &error))?;
        remove(&folder.join(STORED_FOLDER))
    }
}

/// Where a worker does its part.
struct Place<'a> {
    order: &'a RewriteOrder,
    /// Its directory is the worker's volume, and it spills to a folder of its own.
    target: Target,
}

impl<'a> Place<'a> {
    fn new(volume: &Path, order: &'a RewriteOrder, shape: Shape, scratch: &Scratch) -> Self {
        let directory = scratch.directory.as_ref().map(|directory| directory.join(format!("rewrite-{}", order.worker)));
        Self { order, target: Target::of_process(volume, shape, "", Scratch { directory, ..scratch.clone() }) }
    }

    fn others(&self) -> impl Iterator<Item = usize> {
        (0..self.target.shape.workers).filter(|worker| *worker != self.order.worker)
    }

    /// For each worker, the empty folder that gets its files of a step; for this one, its `.start`.
    fn begin(&self, step: RewriteStep) -> Result<Vec<PathBuf>> {
        let draft = step.draft(&self.target.directory);
        remove(&draft)?;
        let mut folders = Vec::from_iter((0..self.target.shape.workers).map(|worker| draft.join(worker.to_string())));

        // Its name tells the files of this attempt from those of another.
        let label = format!("{:016x}-{}", self.order.migration, new_job_id());
        let create = |folder: &PathBuf| fs::create_dir_all(folder).and_then(|()| fs::write(folder.join(&label), ""));
        self.others().try_for_each(|worker| create(&folders[worker])).map_err(|error| unusable(&draft, &error))?;
        folders[self.order.worker] = Start::folder(&self.target.directory);
        Ok(folders)
    }

    /// Gets the files of a step from a `worker`, which must have made them from the same checkpoint.
    fn receive(&self, receive: Receive<'_>, step: RewriteStep, worker: usize) -> Result<PathBuf> {
        let folder = receive(step, worker)?;
        let label = format!("{:016x}-", self.order.migration);
        let mut entries = fs::read_dir(&folder).map_err(|error| unusable(&folder, &error))?.flatten();
        if entries.any(|entry| entry.file_name().to_string_lossy().starts_with(&label)) {
            return Ok(folder);
        }
        let message = format!("workers {} and {worker} have rewritten different checkpoints", self.order.worker);
        Err(Diagnostic::new(Code::PeerMismatch, message).hint("nothing was changed; restart all workers"))
    }

    /// Offers the files of a step. Those of an earlier attempt are as good, and another worker may be reading them.
    fn publish(&self, step: RewriteStep) -> Result<()> {
        let draft = step.draft(&self.target.directory);
        let folder = step.folder(&self.target.directory, "");
        if folder.exists() {
            return remove(&draft);
        }
        sync(&draft).and_then(|()| fs::rename(&draft, &folder)).map_err(|error| unusable(&draft, &error))
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let _kept = self.target.scratch.directory.as_ref().map(fs::remove_dir_all);
    }
}

/// One worker's part, between its steps.
struct RewritePart<'a> {
    place: &'a Place<'a>,
    migration: &'a Migration,
    /// With only its own cores.
    transfer: Transfer<'a>,
}

impl<'a> RewritePart<'a> {
    fn convert(
        place: &'a Place<'a>,
        stored: &'a StoredCheckpoint,
        graph: &'a Graph,
        migration: &'a Migration,
        progress: &dyn Fn(&str),
    ) -> Result<Self> {
        let Place { order, target } = place;
        let folders = place.begin(RewriteStep::Records)?;
        let own = order.worker * order.nodes.len()..(order.worker + 1) * order.nodes.len();

        // An earlier attempt may have written them. Its backfills are replaced.
        for core in own.clone() {
            remove(&folders[order.worker].join(format!("core-{core}")))?;
        }

        let mut transfer =
            Transfer::new(stored, old_plan(stored, migration)?, graph, migration, target, &order.owners, own.clone())?;
        transfer.backfills.write_to(folders.clone());
        add_cores(&mut transfer, order.stored_cores.iter().copied(), stored, progress)?;

        for mut core in transfer.cores.extract_if(.., |core| !own.contains(&usize::from(core.id.0))) {
            let folder = &folders[target.shape.worker_of(usize::from(core.id.0))];
            let note = core.note();
            staged::write_core(folder, core.id, order.version, target.shape.max_parallelism, &mut core.state.shard, &note)?;
        }
        transfer.backfills.flush()?;
        place.publish(RewriteStep::Records).map(|()| Self { place, migration, transfer })
    }

    fn merge(&mut self, receive: Receive<'_>, progress: &dyn Fn(&str)) -> Result<()> {
        let order = self.place.order;
        for worker in self.place.others() {
            let folder = self.place.receive(receive, RewriteStep::Records, worker)?;
            progress(&format!("merging the state from worker {worker}"));
            for index in 0..order.nodes.len() {
                self.transfer.add_part(index, &folder, order.version)?;
            }
        }

        let folders = self.place.begin(RewriteStep::Rows)?;
        let nodes = order.nodes.iter().map(|core| core.iter().cloned().map(NodeState::from).collect()).collect();
        self.transfer.backfills.write_to(folders.clone());
        self.transfer.write_cores(nodes, &folders, order.version, progress)?;
        self.place.publish(RewriteStep::Rows)
    }

    fn collect(mut self, receive: Receive<'_>) -> Result<()> {
        let cores = Vec::from_iter(self.transfer.cores.drain(..).map(|core| usize::from(core.id.0)));
        for worker in self.place.others().filter(|_| !self.migration.backfills.is_empty()) {
            let folder = self.place.receive(receive, RewriteStep::Rows, worker)?;
            for core in &cores {
                self.transfer.backfills.append(&folder, *core, &self.migration.backfills)?;
            }
        }
        self.transfer.backfills.flush()
    }
}

fn remove(folder: &Path) -> Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(unusable(folder, &error)),
        _ => Ok(()),
    }
}

/// Makes all files below a folder durable, but the copy of the stored checkpoint.
fn sync(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if !entry.file_type()?.is_dir() {
            fs::File::open(entry.path())?.sync_all()?;
        } else if entry.file_name() != STORED_FOLDER {
            sync(&entry.path())?;
        }
    }

    sync_directory(folder)
}
