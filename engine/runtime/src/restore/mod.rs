//! Prepares a job's start from a checkpoint of another plan, another number of cores or workers, or another directory.
//!
//! ```text
//! StoredCheckpoint + the planner's Migration ─ prepare ─▶ DIRECTORY/.start ─▶ Job::start
//!
//! in place    the cores load their own folders, and renumber or drop tables
//! moved       the cores load the vnodes that they keep from their own folders, and merge the others from imports in .start
//! rewritten   each old core ─ load ─▶ convert ─▶ redistribute ─▶ new cores ─▶ a checkpoint and backfill files in .start
//! ```
//! The stored checkpoint is not changed, and counts until the job has committed one of its own.

mod backfill;
mod imports;
mod load;
mod migration;
mod owners;
mod replay;
mod rescale;
mod rewrite;
mod shares;
mod side_job;
mod transfer;

use std::path::{Path, PathBuf};

use tiderace_protocol::{Checkpoint, CorePart, Part};

pub use self::imports::{ChunkRequest, ExpectedImport, Import};
pub use self::load::StoredNode;
pub use self::migration::{Backfill, Migration, Origin};
pub use self::owners::vnodes_changing_workers;
use self::rescale::Rescale;
pub use self::rewrite::{PendingRewrite, RewriteStep};
#[doc(hidden)]
pub use self::side_job::{SideJob, StoredPositions};
use crate::checkpoint::{
    CheckpointOptions, Moves, NodeState, RewriteOrder, Start, StartNode, Volume, WarmState, claim_directory, definition_hash,
    hand_over, lock, new_job_id, purge_job, staged, unusable,
};
pub use crate::checkpoint::{Scratch, Shape, StoredCheckpoint, Target, worker_volume};
use crate::connect::{EditContext, WriteHistory};
use crate::control::at_node;
use crate::cores::source::greatest_event_time;
use crate::error::{Code, Diagnostic, Result};
use crate::graph::{Graph, Role};
use crate::ids::CoreId;

/// How the job will start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Prepared {
    /// The state was rewritten, or its vnodes move.
    pub is_staged: bool,
    /// There is new work, so the job must run even if it had finished: set [`CheckpointOptions::reopens_finished`].
    pub reopens_finished: bool,
    /// Those of [`Target::idle_workers`] that own no vnodes indeed.
    pub idle_workers: Vec<usize>,
}

/// What a start is prepared from.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Request<'a> {
    /// `None` for the job's first start.
    pub stored: Option<&'a StoredCheckpoint>,
    /// The plan that will run. It must not have been started.
    pub graph: &'a Graph,
    /// How that plan relates to the stored one.
    pub migration: &'a Migration,
    /// Plans `graph` anew, for sinks that must finish the output of earlier workers.
    pub plan_again: &'a dyn Fn() -> Result<Graph>,
    /// Is told each step of a long preparation.
    pub progress: &'a dyn Fn(&str),
    /// Ends a long check of the job's sources.
    pub is_cancelled: &'a dyn Fn() -> bool,
    /// Called before the stored checkpoint's tables are read here. Until then, only its manifests and notes are.
    pub fetch: &'a dyn Fn() -> Result<()>,
    /// Called instead of `fetch` if `exporters` read the target's own tables. The files of the sinks of workers that go are read.
    pub fetch_outboxes: &'a dyn Fn() -> Result<()>,
    /// The first and the last worker whose tables are on other machines. Vnodes that leave them are not copied here: each worker
    /// then fetches its [missing imports](Import::missing).
    pub exporters: Option<(usize, usize)>,
    /// With `exporters`: each worker can plan the migration again, and does its part of a [rewrite](PendingRewrite).
    pub can_plan_again: bool,
}

impl std::fmt::Debug for Request<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Request").field("stored", &self.stored).finish_non_exhaustive()
    }
}

impl<'a> Request<'a> {
    /// A request that reports no progress.
    #[must_use]
    pub fn new(
        stored: Option<&'a StoredCheckpoint>,
        graph: &'a Graph,
        migration: &'a Migration,
        plan_again: &'a dyn Fn() -> Result<Graph>,
    ) -> Self {
        Self {
            stored,
            graph,
            migration,
            plan_again,
            progress: &|_| {},
            is_cancelled: &|| false,
            fetch: &|| Ok(()),
            fetch_outboxes: &|| Ok(()),
            exporters: None,
            can_plan_again: false,
        }
    }
}

/// Prepares the next run in `target`. Start the job then with [`CheckpointOptions`] that name a volume and the target's definition.
pub fn prepare(request: Request<'_>, target: &Target) -> Result<Prepared> {
    let Request { stored, graph, migration, .. } = request;
    if let Some((name, _)) = graph.sources().find(|(_, source)| source.capabilities().resumable.is_none()) {
        return Err(crate::checkpoint::not_resumable(name));
    }

    let is_one_process = target.volumes == [target.directory.clone()];
    let own = StoredCheckpoint::open(&target.directory)?;
    if is_one_process && own.is_none() {
        claim_directory(&target.directory)?;
    }

    let _lock = is_one_process.then(|| lock(&target.directory)).transpose()?;
    let volumes = Volume::all(&target.directory)?;
    let newest = volumes.iter().filter_map(|volume| volume.newest).max();
    let is_imported = stored.is_some_and(|stored| stored.directory() != target.directory);
    if !is_imported && newest != stored.map(StoredCheckpoint::key) {
        return Err(Diagnostic::new(
            Code::CheckpointFailed,
            format!("another process has written a checkpoint to {} during this start", target.directory.display()),
        )
        .hint("make sure that only one process runs the job, and start it again"));
    }

    discard(target)?;
    // A rescale that was given up may have left imports on other volumes.
    for volume in &volumes {
        Start::remove(&volume.path)?;
    }
    purge_job(&target.directory).map_err(|error| unusable(&target.directory, &error))?;

    let mut start = Start {
        from: stored.map(StoredCheckpoint::key),
        shape: (target.shape.workers, target.shape.cores, target.shape.max_parallelism),
        record: migration.record.clone(),
        skips_downtime: migration.skips_downtime,
        replaced_tables: migration.replaced.clone(),
        discarded_tables: migration.discarded.clone(),
        query_hashes: migration.query_hashes.clone(),
        has_movable_vnodes: stored.is_none_or(StoredCheckpoint::has_movable_vnodes),
        is_imported,
        is_rewound: is_imported && target.new_job,
        allows_stale_rows: target.allows_stale_rows,
        replaced_job: own.as_ref().filter(|_| is_imported).map(|own| own.job().to_owned()),
        ..Start::default()
    };

    let mut prepared = Prepared::default();
    let mut work = Work::default();
    if let Some(stored) = stored {
        // A savepoint of a finished job must reach the directory, too, or the next start would run the job again.
        prepared.reopens_finished = is_imported || migration.has_new_work(graph);
        if !stored.is_finished() || prepared.reopens_finished {
            check_sources(request, stored, &target.directory)?;
        }

        let changed = owners::of_start(stored, graph, target.shape, &target.idle_workers);
        prepared.is_staged =
            is_imported || target.new_job || changed.is_some() || !fits_in_place(stored, graph, migration, target);

        let owners = changed.unwrap_or_else(|| stored.checkpoint().owners.clone());
        prepared.idle_workers = owners::idle_workers(&owners, target.shape);
        if prepared.is_staged || stored.record().is_some() {
            start.nodes = start_nodes(stored, graph, migration, prepared.is_staged)?;
        }

        if prepared.is_staged {
            let checkpoint;
            (checkpoint, work) = stage(request, stored, target, owners, &volumes).inspect_err(|_| drop(discard(target)))?;
            // With other cores every record is put in its place.
            start.has_movable_vnodes |= stored.shape().cores != target.shape.cores;
            start.from = Some((checkpoint.run, checkpoint.version));
            start.staged_job = Some(checkpoint.job);
        }
    }

    let is_superseded =
        |volume: &&Volume| (volume.newest.is_some() || volume.last_run > 0) && !target.volumes.contains(&volume.path);

    let mut superseded: Vec<PathBuf> = volumes.iter().filter(is_superseded).map(|volume| volume.path.clone()).collect();
    let mut moves = work.moves.into_iter();
    let mut rewrites = work.rewrites.into_iter();
    for path in &target.volumes {
        let options = CheckpointOptions {
            directory: path.clone(),
            interval_ms: 0,
            definition: target.definition.clone(),
            reopens_finished: false,
        };

        let replaces = volumes.iter().find(|volume| volume.path == *path).and_then(|volume| volume.newest);
        let superseded = std::mem::take(&mut superseded);
        let moves = moves.next();
        let rewrite = rewrites.next();
        Start { replaces, definition: definition_hash(&options), superseded, moves, rewrite, ..start.clone() }.write(path)?;
    }

    Ok(prepared)
}

/// Removes what [`prepare`] has written. The job does so itself with its first checkpoint.
pub fn discard(target: &Target) -> Result<()> {
    target.volumes.iter().try_for_each(|volume| Start::remove(volume))
}

/// Asks the sources of a changed job whether they can go on from the stored positions.
fn check_sources(request: Request<'_>, stored: &StoredCheckpoint, scratch: &Path) -> Result<()> {
    let Request { graph, migration, progress, is_cancelled, .. } = request;
    let context = EditContext::new(progress, is_cancelled, scratch);
    let Some(old) = migration.old.as_ref().filter(|_| stored.record() != Some(migration.record.as_str())) else { return Ok(()) };

    let cores = (0..stored.shape().cores).map(|core| stored.note(core).map(load::states)).collect::<Result<Vec<_>>>()?;
    for (node, origin) in graph.nodes.iter().zip(&migration.nodes) {
        let Some(from) = origin.old() else { continue };
        let (Role::Source(spec), Role::Source(before)) = (&node.role, &old.nodes[from].role) else { continue };
        let states = cores.iter().filter_map(|states| source_state(stored, states, &node.name, from));
        let positions = Vec::from_iter(states.map(|state| state.position.clone()));
        let checked = spec.source.capabilities().require_resumable()?.check_edit(&*before.source, &positions, context);
        checked.map_err(|failure| at_node(failure, "source", &node.name))?;
    }

    Ok(())
}

/// Among the `states` of a stored core, that of the source which was node `old`.
fn source_state<'a>(stored: &StoredCheckpoint, states: &'a [NodeState], name: &str, old: usize) -> Option<&'a NodeState> {
    // Without a record, the old plan's indexes need not be those of the note.
    stored.record().map_or_else(|| states.iter().find(|state| state.name == name), |_| states.get(old))
}

/// Whether each core of an unchanged shape can load its own folder, without a change to any record.
fn fits_in_place(stored: &StoredCheckpoint, graph: &Graph, migration: &Migration, target: &Target) -> bool {
    if stored.volumes() != target.volumes || !migration.backfills.is_empty() {
        return false;
    }

    if stored.record().is_none() {
        // Only the catalog can pair the notes' nodes, and it needs the same plan.
        let is_same = |old: &Graph| {
            old.nodes.len() == graph.nodes.len()
                && old.nodes.iter().zip(&graph.nodes).all(|(old, new)| old.name == new.name && old.schema == new.schema)
        };
        let is_own = |(at, origin): (usize, &Origin)| matches!(origin, Origin::Kept(old) if *old == at);
        return migration.nodes.iter().enumerate().all(is_own) && migration.old.as_ref().is_none_or(is_same);
    }

    keeps_records(graph, migration)
}

/// Whether the new plan takes or drops each stored table as it is, and needs no others.
fn keeps_records(graph: &Graph, migration: &Migration) -> bool {
    let mut taken = std::collections::BTreeSet::new();
    migration.backfills.is_empty()
        && migration.nodes.iter().zip(&graph.nodes).all(|(origin, node)| match origin {
            Origin::Empty => true,
            // Tables are moved, not copied.
            Origin::Kept(old) => taken.insert(*old) || !matches!(node.role, Role::Operator(_)),
            Origin::Converted(..) | Origin::Replayed => false,
        })
}

/// Where each node finds its state: in a staged checkpoint at its own index, otherwise at that of its origin.
fn start_nodes(stored: &StoredCheckpoint, graph: &Graph, migration: &Migration, is_staged: bool) -> Result<Vec<StartNode>> {
    let is_added = |at: usize| matches!(migration.nodes[at], Origin::Empty);
    // The greatest event time that has passed each node's place in the plan.
    let mut read_us: Vec<Option<i64>> = vec![None; graph.nodes.len()];
    if (0..graph.nodes.len()).any(is_added) {
        for core in 0..stored.shape().cores {
            let states = load::states(stored.note(core)?);
            for (at, node) in graph.nodes.iter().enumerate().filter(|(_, node)| matches!(node.role, Role::Source(_))) {
                let state = migration.nodes[at].old().and_then(|old| source_state(stored, &states, &node.name, old));
                read_us[at] = read_us[at].max(state.and_then(greatest_event_time));
            }
        }
    }

    let mut nodes = Vec::with_capacity(graph.nodes.len());
    for (at, node) in graph.nodes.iter().enumerate() {
        read_us[at] = node.inputs.iter().map(|input| read_us[input.from.0 as usize]).fold(read_us[at], Option::max);
        let mut backfills: Vec<usize> =
            migration.backfills.iter().map(Backfill::target).filter(|(to, _)| *to == at).map(|(_, input)| input).collect();
        backfills.sort_unstable();
        backfills.dedup();

        // A node that is rebuilt has missed nothing.
        if !backfills.is_empty() {
            read_us[at] = None;
        }

        nodes.push(StartNode {
            name: node.name.clone(),
            from: if is_staged { (!is_added(at)).then_some(at) } else { migration.nodes[at].old() },
            after_us: read_us[at].filter(|_| is_added(at)),
            backfills,
        });
    }

    Ok(nodes)
}

/// What a staged checkpoint leaves to each worker. At most one list isn't empty.
#[derive(Default)]
struct Work {
    moves: Vec<Moves>,
    rewrites: Vec<RewriteOrder>,
}

/// Writes the stored checkpoint in the target's plan and shape.
fn stage(
    request: Request<'_>,
    stored: &StoredCheckpoint,
    target: &Target,
    owners: Vec<u16>,
    volumes: &[Volume],
) -> Result<(Checkpoint, Work)> {
    let Request { graph, migration, .. } = request;
    // The directory's own checkpoints and runs may be ahead of a savepoint's.
    let version = volumes.iter().filter_map(|volume| volume.newest).map(|(_, version)| version).fold(stored.version(), u64::max);
    let is_own = stored.directory() == target.directory && !target.new_job;
    let can_move = is_own && stored.has_movable_vnodes() && keeps_records(graph, migration);
    let rescale = if can_move { Rescale::plan(stored, graph, migration, target, &owners)? } else { None };
    let (cores, work) = match rescale {
        Some(rescale) => {
            (move_vnodes(request, stored, target, &rescale, version)?, Work { moves: rescale.moves, rewrites: Vec::new() })
        }
        None => {
            let (cores, rewrites) = rewrite::rewrite(request, stored, target, &owners, version)?;
            (cores, Work { moves: Vec::new(), rewrites })
        }
    };

    let part = |cores: &[CorePart]| Part { cores: cores.to_vec(), ..Part::default() };
    let mut checkpoint = Checkpoint {
        job: if target.new_job { WriteHistory::descendant_id(stored.job(), &new_job_id()) } else { stored.job().to_owned() },
        run: volumes.iter().map(|volume| volume.last_run).fold(stored.checkpoint().run, u64::max),
        version,
        owners,
        parts: cores.chunks(target.shape.cores / target.shape.workers).map(part).collect(),
        ..stored.checkpoint().clone()
    };

    let is_published = hand_over(stored, target, request.plan_again, &request.migration.discarded, &mut checkpoint)?;
    for volume in &target.volumes {
        staged::write_manifest(volume, &checkpoint, is_published)?;
    }

    Ok((checkpoint, work))
}

/// Writes the cores' notes as `version`, and their imports from the volumes that are here.
fn move_vnodes(
    request: Request<'_>,
    stored: &StoredCheckpoint,
    target: &Target,
    rescale: &Rescale,
    version: u64,
) -> Result<Vec<CorePart>> {
    (if request.exporters.is_some() { request.fetch_outboxes } else { request.fetch })()?;
    let is_here = |import: &Import| request.exporters.is_none_or(|(first, last)| !(first..=last).contains(&import.worker()));
    let imports = rescale.moves.iter().zip(&target.volumes).flat_map(|(moves, volume)| Import::all(moves, volume));
    let imports = Vec::from_iter(imports.filter(is_here));
    for (at, import) in imports.iter().enumerate() {
        (request.progress)(&format!("copying the vnodes that change cores, part {} of {}", at + 1, imports.len()));
        import.fetch(&WarmState::default(), &mut |chunk| chunk.answer(&stored.volumes()[import.worker()]))?;
    }

    let write = |(core, note): (usize, _)| {
        staged::write_note(&Start::folder(&target.volumes[target.shape.worker_of(core)]), CoreId(core as u16), version, note)
    };
    rescale.notes.iter().enumerate().map(write).collect()
}
