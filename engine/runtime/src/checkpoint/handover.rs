//! Carries the sinks' side of a checkpoint over to a run with other cores, workers, volumes or SQL.
//!
//! | worker | its unpublished output and its sinks' files |
//! |---|---|
//! | stays | stay in the staged checkpoint, and are copied if its volume changes; the run publishes them |
//! | goes | are published here, under its old identity, which also fences it |
//! | is new | none; its sinks take over what the target has recorded for an earlier worker of that number |
//!
//! Each step can be repeated, and none keeps the old job from resuming. The run itself applies the undo logs of old writers.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use tiderace_protocol::{Checkpoint, Part};
use tiderace_storage::{create_directory, sync_directory};

use super::directory::{TABLE_PREFIX, UNDO_FOLDER, table_folder, unusable};
use super::identity::RECORD_FILE;
use super::publisher::Tables;
use super::revisions::table_of;
use super::savepoint::VolumePart;
use super::{StoredCheckpoint, Target};
use crate::checkpoint::undo::has_updates;
use crate::connect::{JobRun, RunCheckpoints, SinkRef, TwoPhaseCommit, WriteHistory};
use crate::control::at_node;
use crate::error::{Code, Diagnostic, Result};
use crate::graph::Graph;

/// Completes the staged `checkpoint` with what `from` has not published. `plan` returns a newly planned graph of the new SQL.
/// Returns whether all output of `checkpoint` is published. A refusal changes nothing.
pub(crate) fn hand_over(
    from: &StoredCheckpoint,
    to: &Target,
    plan: &dyn Fn() -> Result<Graph>,
    discarded: &[String],
    checkpoint: &mut Checkpoint,
) -> Result<bool> {
    let tables = Tables::of(&plan()?);
    check_keys_stay(from, to, &tables)?;

    // Without a record, a sink counts as new to its volume.
    for part in &mut checkpoint.parts {
        part.sinks = Some(Vec::new());
    }

    if to.new_job || from.directory() != to.directory {
        import(from, to, &tables)?;
    } else {
        let parts = &from.checkpoint().parts;
        for (worker, part) in unpublished(from) {
            tables.check(part, discarded, &from.volumes()[worker])?;
            if worker >= to.volumes.len() {
                check_can_retire(from, worker, &tables)?;
            }
        }

        for worker in to.volumes.len()..parts.len() {
            retire(from, worker, &plan()?, checkpoint.run)?;
        }

        for (worker, (old, new)) in parts.iter().zip(&mut checkpoint.parts).enumerate() {
            copy_table_folders(&from.volumes()[worker], &to.volumes[worker])?;
            new.sinks.clone_from(&old.sinks);
            if !from.is_published(worker) {
                new.pieces = old.pieces.clone();
                new.sending = old.sending.clone();
            }
        }
    }

    let first_new = if to.new_job { 0 } else { from.volumes().len() };
    for volume in to.volumes.iter().skip(first_new) {
        for (name, sink) in &tables.0 {
            let is_shared = |file: &str| sink.capabilities().shared_files.contains(&file);
            copy_files(&table_folder(&from.volumes()[0], name), &table_folder(volume, name), &is_shared)?;
        }
    }

    // All workers must get the same hash of the job's definition.
    for volume in &to.volumes[1..] {
        copy_files(&to.volumes[0], volume, &|file| file == RECORD_FILE)?;
    }

    Ok(checkpoint.parts.iter().all(|part| part.output(checkpoint.version).next().is_none()))
}

/// Refuses to move keys to other cores if a sink's readers would then see a key's changes out of order.
fn check_keys_stay(from: &StoredCheckpoint, to: &Target, tables: &Tables) -> Result<()> {
    let old = from.shape();
    let records = from.checkpoint().parts[0].sinks.as_ref();
    if old.cores == to.shape.cores && (old.cores == 1 || old.max_parallelism == to.shape.max_parallelism) {
        return Ok(());
    }

    for (name, sink) in &tables.0 {
        let is_written = records.is_none_or(|records| records.iter().any(|record| record.target == sink.planned().target()));
        if let Some(option) = sink.capabilities().places_by_core.filter(|_| is_written) {
            let message = format!(
                "sink `{}` has {option}, so a rescale would put later changes of a row into another partition",
                table_of(name)
            );
            return Err(Diagnostic::new(Code::CheckpointUnsupported, message)
                .hint(format!("resume on {old} with maxParallelism {}, or write to a new topic", old.max_parallelism)));
        }
    }

    Ok(())
}

/// The workers whose parts name output that may be unpublished.
fn unpublished(stored: &StoredCheckpoint) -> impl Iterator<Item = (usize, &Part)> {
    let parts = stored.checkpoint().parts.iter().enumerate();
    parts.filter(|(worker, part)| !stored.is_published(*worker) && part.output(0).any(|(.., pieces)| !pieces.is_empty()))
}

/// Starts from a savepoint or another directory, which is only read.
fn import(from: &StoredCheckpoint, to: &Target, tables: &Tables) -> Result<()> {
    // A job that has lost a volume can never publish its output; a rewind writes it again.
    let own = StoredCheckpoint::open(&to.directory)?.filter(|own| !to.new_job || !has_lost_volume(own));

    // The first would be missing from the new run's output; the run would delete the second.
    for stored in [Some(from), own.as_ref()].into_iter().flatten() {
        if let Some((_, node, _)) = unpublished(stored).flat_map(|(_, part)| part.output(0)).next() {
            let path = stored.directory().display();
            let table = table_of(node);
            let message = format!("the checkpoint in {path} has unpublished output of sink `{table}`");
            return Err(Diagnostic::new(Code::CheckpointMismatch, message)
                .hint("resume the job that wrote it, let it publish its output, and stop it; then try again"));
        }
    }

    if to.new_job {
        return Ok(());
    }

    for (name, sink) in &tables.0 {
        check_nothing_published(from, name, sink).map_err(|failure| at_node(failure, "sink", name))?;
    }

    for (worker, volume) in from.volumes().iter().enumerate() {
        if let Some(own) = to.volumes.get(worker) {
            copy_table_folders(volume, own)?;
        }
        let heir = to.volumes.get(worker).unwrap_or(&to.volumes[0]);
        copy_files(&volume.join(UNDO_FOLDER), &heir.join(UNDO_FOLDER), &|_| true)?;
    }

    Ok(())
}

fn has_lost_volume(stored: &StoredCheckpoint) -> bool {
    let parts = stored.volumes().iter().enumerate().filter_map(|(at, volume)| VolumePart::new(volume, stored.checkpoint(), at));
    parts.map(|part| part.is_present()).any(|is_present| is_present == Ok(false))
}

/// Refuses to continue a job whose sink has published rows after the checkpoint.
fn check_nothing_published(from: &StoredCheckpoint, name: &str, sink: &SinkRef) -> Result<()> {
    let Some(target) = sink.planned().target() else { return Ok(()) };
    let version = from.version();
    let path = from.directory().display();
    let recovery = sink.capabilities().commit_recovery;
    let message = match recovery.map_or(Ok(None), |sink| sink.published_version(&old_run(from, 0, name)))? {
        Some(newest) if newest > version => {
            format!(
                "{target} has rows of checkpoint {newest}, so continuing from checkpoint {version} in {path} would repeat them"
            )
        }
        None if was_transactional(&from.checkpoint().parts[0], name, sink) => {
            format!("{target} has no record of this job, so it may have rows from after checkpoint {version} in {path}")
        }
        Some(_) | None => return Ok(()),
    };

    Err(Diagnostic::new(Code::OutputRepeats, message).hint(
        "resume from the job's newest checkpoint or savepoint; or use `--rewind`, which writes all rows after this one again",
    ))
}

/// Whether a part's run wrote to the sink's target exactly once.
fn was_transactional(part: &Part, name: &str, sink: &SinkRef) -> bool {
    let target = sink.planned().target();
    let mut records = part.sinks.iter().flatten().filter(|record| record.table == table_of(name));
    target.is_some() && records.any(|record| record.is_transactional && record.target == target)
}

/// Only the worker itself can reach the output of a sink without a target.
fn check_can_retire(from: &StoredCheckpoint, worker: usize, tables: &Tables) -> Result<()> {
    let part = &from.checkpoint().parts[worker];
    let can_publish =
        |node: &str| tables.0.iter().any(|(name, sink)| table_of(name) == table_of(node) && was_transactional(part, name, sink));
    let Some((_, node, _)) = part.output(0).find(|(_, node, _)| !can_publish(node)) else { return Ok(()) };
    let message =
        format!("worker {worker} has unpublished output of sink `{}`, which no other worker can publish", table_of(node));
    Err(Diagnostic::new(Code::CheckpointMismatch, message)
        .hint(format!("resume once on {} and stop the job, which publishes it; then make the change", from.shape())))
}

/// Takes the first steps of a run in place of a worker that goes. `run` is at least the number of its last one.
fn retire(from: &StoredCheckpoint, worker: usize, graph: &Graph, run: u64) -> Result<()> {
    let part = &from.checkpoint().parts[worker];
    let mut tables = Tables::of(graph);
    tables.0.retain(|(name, sink)| was_transactional(part, name, sink));

    let for_each = |step: &dyn Fn(&str, &SinkRef) -> Result<()>| {
        tables.0.iter().try_for_each(|(name, sink)| step(name, sink).map_err(|failure| at_node(failure, "sink", name)))
    };

    // It only stamps. The run that follows checks the targets, as it has the undo logs of other sinks that write to them.
    let history = Arc::new(WriteHistory::new(from.job(), (worker, from.shape().workers), None, Vec::new()));
    history.begin_publishing(from.time_us());

    let publish = || {
        for_each(&|name, sink| {
            sink.planned().begin(&old_run(from, worker, name).with_write_history(history.clone(), has_updates(graph, sink)))
        })?;
        for_each(&|_, sink| {
            sink.capabilities().two_phase_commit.map_or(Ok(false), |sink| sink.begin_checkpoints(from.job(), run)).map(drop)
        })?;

        if !from.is_published(worker) {
            // Only worker 0 holds output back, and it never goes.
            let sending = part.sending.iter().map(|batch| (batch.version, &batch.pieces));
            for (version, pieces) in sending.chain([(from.version(), &part.pieces)]) {
                tables.commit(&tables.batch(version, from.time_us(), pieces), |_| {})?;
            }
        }

        for_each(&|_, sink| sink.capabilities().two_phase_commit.map_or(Ok(()), TwoPhaseCommit::remove_uncommitted))
    };

    let published = publish();
    for (_, sink) in &tables.0 {
        sink.planned().end();
    }

    published
}

/// A run of the stored job, as a sink on one of its workers sees it.
fn old_run(from: &StoredCheckpoint, worker: usize, name: &str) -> JobRun {
    let shape = from.shape();
    let folder = table_folder(&from.volumes()[worker], name);
    let checkpoints = RunCheckpoints { job: from.job().to_owned(), version: from.version(), folder, positions: Vec::new() };
    let mut run = JobRun::default().on_worker(worker, shape.workers, from.time_us()).with_checkpoints(checkpoints);
    run.cores = shape.cores;
    run
}

/// Copies the folders of all sources and sinks to another volume.
fn copy_table_folders(from: &Path, to: &Path) -> Result<()> {
    let mut tables = names_in(from)?.into_iter().filter(|name| name.starts_with(TABLE_PREFIX));
    tables.try_for_each(|name| copy_files(&from.join(&name), &to.join(&name), &|_| true))
}

/// Durably copies some of a folder's files. Each replaces a file of its name atomically.
fn copy_files(from: &Path, to: &Path, is_wanted: &dyn Fn(&str) -> bool) -> Result<()> {
    let mut names = if from == to { Vec::new() } else { names_in(from)? };
    names.retain(|name| !name.starts_with('.') && is_wanted(name) && from.join(name).is_file());
    if names.is_empty() {
        return Ok(());
    }

    let copy = || -> io::Result<()> {
        create_directory(to)?;
        let temporary = to.join(".copying");
        for name in &names {
            // Not `fs::copy`, which would keep the permissions of a read-only savepoint.
            let mut file = File::create(&temporary)?;
            io::copy(&mut File::open(from.join(name))?, &mut file)?;
            file.sync_all()?;
            fs::rename(&temporary, to.join(name))?;
        }
        sync_directory(to)
    };
    copy().map_err(|error| unusable(to, &format!("cannot copy the files of {}: {error}", from.display())))
}

/// A missing folder is empty.
fn names_in(folder: &Path) -> Result<Vec<String>> {
    match fs::read_dir(folder).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Ok(entries) => Ok(entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(unusable(folder, &error)),
    }
}
