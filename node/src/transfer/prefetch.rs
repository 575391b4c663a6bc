//! Fetches the vnodes that a rescale will bring while rows still flow, and keeps up with their checkpoints until it begins.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Builder;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tiderace_crds::admin::v1::{PrefetchRequest, PrefetchStatus};
use tiderace_engine::error::{Diagnostic, Result};
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::RunOptions;
use tiderace_engine::runtime::restore::{ChunkRequest, ExpectedImport};

use super::imports::CHUNK_BYTES_MAX;
use super::wait::Fault;
use super::{Client, Transfer, files, hosts_of, lock, routes};
use crate::job::planning::first_error;

/// In the scratch folder.
const FOLDER: &str = "prefetched";
/// The pause between two passes over all imports.
const PASS_INTERVAL: Duration = Duration::from_millis(250);
/// A pass this short shows that little is left for the rescale to fetch.
const QUICK_PASS: Duration = Duration::from_millis(500);
/// The rescale doesn't wait for more passes, as the state may change as fast as it is fetched.
const PASSES_MAX: u32 = 4;
/// Prefetching is given up when this many passes have failed. Some do, as a merge removes a file that they read.
const FAILURES_MAX: u32 = 20;
/// A request that isn't repeated within this time was taken back.
const REQUEST_LIFETIME: Duration = Duration::from_secs(90);

#[derive(Debug, Default)]
pub(super) struct Prefetch {
    /// The request, and when it was last made. It is set while the thread runs.
    wanted: Mutex<Option<(PrefetchRequest, Instant)>>,
    /// The memory and the state directory for loaded state. Without them, the vnodes are only written to the volume.
    options: OnceLock<RunOptions>,
    /// The running job's planner and statements.
    job: OnceLock<(Planner, String)>,
}

/// Asks a running worker what another will import from it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Question {
    worker: usize,
    pub rescale: PrefetchRequest,
}

/// A worker that has vnodes for this one.
struct Source {
    worker: usize,
    client: Client,
    /// `None` until it has said which.
    imports: Option<Vec<ExpectedImport>>,
}

impl Transfer {
    /// Lets this pod load prefetched vnodes.
    pub fn set_prefetch_options(&self, options: RunOptions) {
        self.host.warm.set_ordinal(self.ordinal);
        self.prefetch.options.get_or_init(|| options);
    }

    /// Tells the other pods from now on what they will import from this one.
    pub fn set_job(&self, planner: Planner, sql: &str) {
        self.prefetch.job.get_or_init(|| (planner, sql.to_owned()));
    }

    /// Follows `request` in the background, instead of any earlier one.
    pub(super) fn request_prefetch(self: &Arc<Self>, request: PrefetchRequest) -> Result<()> {
        let mut wanted = lock(&self.prefetch.wanted);
        if wanted.is_none() {
            let this = self.clone();
            let spawned = self.host.threads.spawn(Builder::new().name("prefetch".to_owned()), move || this.prefetch_all());
            spawned.map_err(Diagnostic::internal)?;
        }
        *wanted = Some((request, Instant::now()));
        Ok(())
    }

    /// After the stop, the next deploy epoch takes over what there is. It would have to wait for a pass, and so would all other pods.
    fn may_prefetch(&self) -> bool {
        !self.host.is_asked_to_stop() && !self.host.has_ended()
    }

    fn prefetch_all(&self) {
        let mut followed = None;
        while self.may_prefetch() {
            let mut wanted = lock(&self.prefetch.wanted);
            wanted.take_if(|(_, since)| since.elapsed() >= REQUEST_LIFETIME);
            let request = wanted.as_ref().map(|(request, _)| request.clone());
            if request != followed {
                self.host.set_prefetch(request.clone().map(PrefetchStatus::new));
                self.remove_prefetched();
            }
            drop(wanted);

            let Some(request) = request else { return };
            self.prefetch_for(&request);
            followed = Some(request);
        }
    }

    /// Returns when `request` is no longer wanted.
    fn prefetch_for(&self, request: &PrefetchRequest) {
        let is_current = |(wanted, since): &(PrefetchRequest, Instant)| wanted == request && since.elapsed() < REQUEST_LIFETIME;
        let is_wanted = || self.may_prefetch() && lock(&self.prefetch.wanted).as_ref().is_some_and(is_current);
        let mut status = PrefetchStatus::new(request.clone());
        let mut sources = Vec::new();
        let mut passes = 0;
        let mut failures = 0;

        while is_wanted() {
            let began = Instant::now();
            match (failures < FAILURES_MAX).then(|| self.prefetch_pass(&mut sources, &mut status, &is_wanted)) {
                Some(Ok(())) if !status.is_done => {
                    passes += 1;
                    status.is_done = passes >= PASSES_MAX || began.elapsed() < QUICK_PASS;
                    if status.is_done {
                        tracing::info!(bytes = status.bytes, workers = request.workers, "prefetched the vnodes for a rescale");
                    }
                }
                Some(Err(error)) if is_wanted() => {
                    failures += 1;
                    if failures == FAILURES_MAX {
                        tracing::warn!("cannot prefetch vnodes, so the rescale will pause for longer: {}", error.message);
                        // The job may need the room.
                        self.remove_prefetched();
                        status.is_done = true;
                    }
                }
                _ => {}
            }

            self.host.set_prefetch(Some(status.clone()));
            self.host.threads.pause(PASS_INTERVAL);
        }
    }

    /// Brings each import up to the newest checkpoint of its source.
    fn prefetch_pass(&self, sources: &mut Vec<Source>, status: &mut PrefetchStatus, is_wanted: &dyn Fn() -> bool) -> Result<()> {
        let rescale = status.request.clone();
        let absent = hosts_of(&status.request.absent);

        // A job's only worker always loads its state from its files.
        let no_memory = RunOptions { memory_bytes: 0, ..RunOptions::default() };
        let options = self.prefetch.options.get().filter(|_| rescale.workers > 1).unwrap_or(&no_memory);
        for worker in sources.len()..self.workers {
            sources.push(Source { worker, client: self.peers.client_among(worker, &absent)?, imports: None });
        }

        for Source { worker, client, imports } in sources {
            if imports.is_none() {
                let question = Question { worker: self.ordinal, rescale: rescale.clone() };
                *imports = Some(client.post(routes::EXPECTED_IMPORTS, &question).map_err(Fault::into_error)?);
            }

            for (index, import) in imports.iter().flatten().enumerate() {
                let folder = self.scratch.join(FOLDER).join(format!("{worker}-{index}"));
                import.prefetch(&self.host.warm, &folder, options, &mut |request| {
                    let chunk = match is_wanted() {
                        true => client.post_for_bytes(routes::RUNNING_VNODES, request, CHUNK_BYTES_MAX),
                        false => Err(Fault::Wait("it is no longer wanted".to_owned())),
                    };
                    let chunk = chunk.map_err(Fault::into_error)?;
                    status.bytes += if request.is_for_blocks() { chunk.len() as u64 } else { 0 };
                    self.host.set_prefetch(Some(status.clone()));
                    Ok(chunk)
                })?;
            }
        }

        Ok(())
    }

    /// Removes the imports that no start has used.
    pub(super) fn remove_prefetched(&self) {
        self.host.warm.clear_unused_prefetched();
        if let Err(error) = files::remove(&self.scratch.join(FOLDER)) {
            tracing::warn!("cannot remove prefetched vnodes: {}", error.message);
        }
    }

    /// The checkpoint folder of this worker, or of an `absent` one that it runs.
    fn running_volume(&self, absent: Option<usize>) -> Result<PathBuf, Fault> {
        let Some(worker) = absent else { return self.volume() };
        let volume = self.host.group().and_then(|group| group.volume_of(worker));
        volume.ok_or_else(|| Fault::Wait(format!("worker {} does not do the work of worker {worker}", self.ordinal)))
    }

    pub(super) fn expected_imports(&self, absent: Option<usize>, question: &Question) -> Result<Vec<ExpectedImport>, Fault> {
        let (planner, sql) = self.prefetch.job.get().ok_or_else(|| self.is_starting())?;
        let volume = self.running_volume(absent)?;
        let plan = planner.plan(sql).map_err(first_error)?;
        let workers = question.rescale.workers as usize;
        let idle = Vec::from_iter(hosts_of(&question.rescale.absent).into_keys());
        Ok(ExpectedImport::all(&volume, &plan.graph, (absent.unwrap_or(self.ordinal), question.worker), workers, &idle)?)
    }

    pub(super) fn export_running(&self, absent: Option<usize>, request: &ChunkRequest) -> Result<Vec<u8>, Fault> {
        Ok(request.answer(&self.running_volume(absent)?)?)
    }
}
