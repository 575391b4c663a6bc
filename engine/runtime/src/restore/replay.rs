//! Runs the side job of an edit, and keeps its state and its rows for sinks until the rewrite has taken them.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::side_job::{SideJob, StoredPositions};
use super::{Backfill, Migration, Request, StoredCheckpoint, Target};
use crate::batch::DeltaBatch;
use crate::checkpoint::{CheckpointOptions, Start, unusable};
use crate::cores::backfill::encode_frame;
use crate::error::{Code, Diagnostic, Result};
use crate::graph::{Graph, Role};
use crate::ids::CoreId;
use crate::job::Job;
use crate::operators::{EpochMark, OpCx, Operator, Output, Port, Progress};
use crate::options::RunOptions;

/// In `.start`, and in the folder for spilled state.
const FOLDER: &str = "replay";
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// So that the side job's only checkpoint is the one at its end.
const CHECKPOINT_INTERVAL_MS: u64 = 365 * 86_400_000;

/// What a side job has left.
pub(super) struct Replayed {
    pub graph: Graph,
    pub checkpoint: StoredCheckpoint,
    folders: Folders,
}

/// Removed when they are dropped.
struct Folders {
    own: PathBuf,
    spill: Option<PathBuf>,
}

impl Drop for Folders {
    fn drop(&mut self) {
        for folder in self.spill.iter().chain([&self.own]) {
            let _kept = fs::remove_dir_all(folder);
        }
    }
}

impl Migration {
    /// The side job that its replayed nodes need. `graph` is the new plan, which has not been started. Fails if the input of
    /// `stored` is gone; does I/O, but changes nothing.
    #[doc(hidden)]
    pub fn side_job(&self, graph: Graph, stored: &StoredPositions) -> Result<SideJob> {
        let old = self.old.as_ref().ok_or_else(|| Diagnostic::internal("a replay has no stored plan"))?;
        let mut job = SideJob::new(graph, &self.side_nodes);
        for source in &self.side_sources {
            job.read_again(*source, stored, old)?;
        }
        Ok(job)
    }
}

impl Replayed {
    pub fn run(request: Request<'_>, stored: &StoredCheckpoint, target: &Target) -> Result<Self> {
        let mut job = request.migration.side_job((request.plan_again)()?, &StoredPositions::read(stored)?)?;
        let spill = target.scratch.directory.as_ref().map(|directory| directory.join(FOLDER));
        let folders = Folders { own: Start::folder(&target.volumes[0]).join(FOLDER), spill };
        fs::create_dir_all(&folders.own).map_err(|error| unusable(&folders.own, &error))?;

        for backfill in &request.migration.backfills {
            let Backfill::Replayed { node, .. } = *backfill else { continue };
            let folder = folders.own.clone();
            let open = move |core: CoreId| Tap::create(rows_file(&folder, node, core.0.into()));
            job.graph.nodes[node].role = Role::Operator(Arc::new(open));
        }

        let directory = folders.own.join("checkpoints");
        let options = RunOptions {
            name: FOLDER.to_owned(),
            cores: target.shape.cores,
            max_parallelism: target.shape.max_parallelism,
            memory_bytes: target.scratch.memory_bytes,
            state_directory: folders.spill.clone(),
            checkpoints: Some(CheckpointOptions {
                directory: directory.clone(),
                interval_ms: CHECKPOINT_INTERVAL_MS,
                definition: FOLDER.to_owned(),
                reopens_finished: false,
            }),
            ..RunOptions::default()
        };

        let mut reported = Instant::now();
        job.run(options, |job| {
            if (request.is_cancelled)() {
                return Err(Diagnostic::new(Code::RunInterrupted, "the start was given up during the replay"));
            }
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                (request.progress)(&progress_of(job));
            }
            Ok(())
        })?;

        let checkpoint =
            StoredCheckpoint::open(&directory)?.ok_or_else(|| Diagnostic::internal("the replay has left no state"))?;
        Ok(Self { graph: job.graph, checkpoint, folders })
    }

    /// The frames of the rows that have reached a sink node on a core.
    pub fn rows_file(&self, node: usize, core: usize) -> PathBuf {
        rows_file(&self.folders.own, node, core)
    }
}

fn rows_file(folder: &Path, node: usize, core: usize) -> PathBuf {
    folder.join(format!("rows-{node}-{core}"))
}

fn progress_of(job: &Job) -> String {
    let progress = job.progress();
    let read: u64 = progress.sources().map(|node| node.rows_in).sum();
    let statuses = job.connectors();
    let left: u64 = statuses.iter().filter_map(|(.., status)| status.behind).sum();

    let mut text = format!("replaying the history: {read} rows read");
    if read > 0 && left > 0 {
        text += &format!(", about {:.0} s left", progress.elapsed.as_secs_f64() * left as f64 / read as f64);
    }
    if let Some(what) = statuses.iter().find_map(|(.., status)| status.waits_for.as_ref()) {
        text += &format!("; waiting for {what}");
    }
    text
}

/// Takes the place of a sink.
struct Tap {
    path: PathBuf,
    file: BufWriter<File>,
}

impl Tap {
    fn create(path: PathBuf) -> Result<Box<dyn Operator>> {
        // An operator is also made just to ask about its state.
        let file = File::options().create(true).append(true).open(&path).map_err(|error| unusable(&path, &error))?;
        Ok(Box::new(Self { path, file: BufWriter::new(file) }))
    }
}

impl Operator for Tap {
    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<()> {
        self.file.write_all(&encode_frame(&batch)?).map_err(|error| unusable(&self.path, &error))
    }

    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        self.file.flush().map(|()| Progress::Done).map_err(|error| unusable(&self.path, &error))
    }
}
