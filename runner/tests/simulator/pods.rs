//! The start of a job whose pods keep their checkpoints in the bucket. The runner carries out the start order; this stands for the
//! admin API, over which worker 0 delivers the result.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use tiderace_base::error::{Diagnostic, Result};
use tiderace_connect::connect::Secrets;
use tiderace_crds::admin::v1::{RestoreMode, RestoreOrder, StartOrder, StatePolicy};
use tiderace_planner::plan::Planner;
use tiderace_runner::first_error;
use tiderace_runner::order::{Gathered, Move, Starting, Volumes};
use tiderace_runtime::runtime::remote::{LocalCopy, WorkingDirectory, is_remote};
use tiderace_runtime::runtime::restore::{Scratch, Shape, StoredCheckpoint, worker_volume};
use tiderace_runtime::runtime::savepoint::download_savepoint_part;

use crate::machine::scheduler::unsimulated;
use crate::programs::{Deployment, JOB, Launch, State, say};

pub enum Delivery {
    /// For worker 0, which has prepared the start there.
    Mirror(WorkingDirectory),
    /// Each with its path in the worker's volume.
    Files(Vec<(PathBuf, Vec<u8>)>),
}

/// Worker 0's copy of the whole bucket.
#[derive(Clone, Copy)]
struct Downloaded<'a>(&'a Path);

impl Volumes for Downloaded<'_> {
    fn folders(&self) -> Result<Vec<(i64, String)>> {
        unreachable!("a bucket has no folders")
    }

    fn gather(&self, _folder: &str) -> Result<Box<dyn Gathered + '_>> {
        Ok(Box::new(*self))
    }

    fn wait_for(&self, what: &str, _poll: &mut dyn FnMut() -> Result<bool>) -> Result<()> {
        unreachable!("these orders don't wait for {what}")
    }

    fn savepoint(&self, uri: &str) -> Result<PathBuf> {
        if !is_remote(Path::new(uri)) {
            return Ok(uri.into());
        }
        let folder = Path::new("pod-0/savepoint");
        let _absent = fs::remove_dir_all(folder);
        fs::create_dir_all(folder).map_err(Diagnostic::internal)?;
        download_savepoint_part(Path::new(uri), folder, &|_| true, &say).map(|()| folder.to_owned())
    }
}

impl Gathered for Downloaded<'_> {
    fn directory(&self) -> &Path {
        self.0
    }

    fn check_whole(&self) -> Result<()> {
        Ok(())
    }

    fn fetch_state(&self) -> Result<()> {
        Ok(())
    }

    fn exporters(&self) -> Option<(usize, usize)> {
        None
    }

    fn fetch_outboxes(&self) -> Result<()> {
        Ok(())
    }

    fn pin(&self, _name: &str) -> Result<bool> {
        Ok(false)
    }
}

pub fn prepare(deployment: Deployment, planner: Planner, order_id: u64) -> Result<Launch> {
    let mirror = open(&deployment, 0, None)?;
    let layout = deployment.layout;
    let workers = deployment.layout.processes();
    let mut order = StartOrder::new(order_id.to_string(), StatePolicy::Keep);

    // The savepoint may have been restored without an order.
    if let Some(uri) = deployment.savepoint.as_ref().and_then(|savepoint| savepoint.to_str())
        && StoredCheckpoint::open(LocalCopy::open(&deployment.location, &say)?.path())?.is_none()
    {
        order.restore = Some(RestoreOrder::new(uri, uri, RestoreMode::Continue));
    }

    let starting = Starting {
        job_uid: JOB,
        progress: &say,
        is_cancelled: &|| false,
        order: &order,
        sql: &deployment.sql,
        secrets: &Secrets::default(),
        planner,
        shape: Shape::new(workers, workers * layout.cores_each, layout.max_parallelism),
        absent: Vec::new(),
        pods: workers,
        scratch: Scratch::new(1 << 30, None),
        previous: None,
        moved: Move::None,
        was_checkpointed: false,
        has_slot: false,
        mirror: Some(&mirror),
        shared_directory: None,
        checkpoint_interval: Duration::from_millis(deployment.tuning.checkpoint_interval_ms),
        rank_min: 0,
        restores: Vec::new(),
    };

    let outcome = starting.decide(&Downloaded(mirror.path())).map_err(first_error)?;
    say(&outcome.started.message);
    let planner = outcome.planner(&starting.planner)?;
    drop(starting);

    let files_of = |worker| {
        let volume = worker_volume(mirror.path(), worker);
        let files = files(&volume, Path::new(""));
        fs::remove_dir_all(volume.join(".start")).unwrap();
        Delivery::Files(files)
    };

    let others = unsimulated(|| Vec::from_iter((1..workers).map(files_of)));
    let state = State::Pods([Delivery::Mirror(mirror)].into_iter().chain(others).map(Some).map(Mutex::new).collect());
    Ok(Launch { deployment, planner, reopens_finished: outcome.reopens_finished, state })
}

fn files(root: &Path, path: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    match fs::read_dir(root.join(path)) {
        Ok(entries) => entries.flat_map(|entry| files(root, &path.join(entry.unwrap().file_name()))).collect(),
        Err(_) => vec![(path.to_owned(), fs::read(root.join(path)).unwrap())],
    }
}

/// Downloads a pod's checkpoints, and adds what was prepared for it.
pub fn open(deployment: &Deployment, worker: usize, delivery: Option<Delivery>) -> Result<WorkingDirectory> {
    let files = match delivery {
        Some(Delivery::Mirror(mirror)) => return Ok(mirror),
        Some(Delivery::Files(files)) => files,
        None => Vec::new(),
    };

    let mirror = WorkingDirectory::of_worker(
        &deployment.location,
        &deployment.folder_of(worker),
        deployment.layout.processes(),
        worker,
        &say,
    )?;

    for (path, content) in files {
        let path = worker_volume(mirror.path(), worker).join(path);
        unsimulated(|| fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(&path, content))).unwrap();
    }

    Ok(mirror)
}
