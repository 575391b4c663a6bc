//! Each worker rewrites its own share of the state for an edit or a restore, and exchanges the results with the others.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::plan::{Planner, RestoreOptions};
use tiderace_engine::runtime::restore::{PendingRewrite, RewriteStep, Scratch, worker_volume};

use super::files::{self, FileSet, failed};
use super::gather::Selection;
use super::savepoints::SavepointSource;
use super::wait::{Fault, Watcher};
use super::{Transfer, routes};
use crate::job::planning::first_error;

/// In the scratch folder: what the other workers have sent.
pub(super) const RECEIVED_FOLDER: &str = "received";
/// How often a worker's files are fetched if they change meanwhile.
const RECEIVE_ATTEMPTS_MAX: usize = 10;

/// What a worker needs to plan the change of the state as worker 0 has.
#[derive(Debug)]
pub(crate) struct Rewriter {
    pub planner: Planner,
    pub sql: String,
    pub scratch: Scratch,
}

impl Transfer {
    /// Completes the start in `volume`, from the `savepoint` or from the checkpoints that every pod offers in `folder`.
    pub(super) fn rewrite(
        &self,
        rewriter: &Rewriter,
        volume: &Path,
        folder: &str,
        savepoint: Option<&SavepointSource>,
    ) -> Result<()> {
        let Some(pending) = PendingRewrite::find(volume)? else { return Ok(()) };
        let Rewriter { planner, sql, scratch } = rewriter;

        let planned = planner.plan_restore(sql, planner.plan(sql), Some(pending.stored()), &RestoreOptions::default());
        let (plan, migration) = planned.map_err(first_error)?.into_parts();
        let received = self.scratch.join(RECEIVED_FOLDER);
        tracing::info!(cores = pending.tables().len(), "rewriting this worker's share of the state");

        self.watched(|watcher| {
            match savepoint {
                Some(savepoint) => {
                    let tables = pending.tables();
                    let is_wanted = |path: &str| tables.iter().any(|(_, folder)| Path::new(path).parent() == Some(folder));
                    self.fetch_savepoint(savepoint, pending.stored().directory(), &is_wanted, watcher)?;
                }
                None => self.add_tables(&pending, volume, folder, watcher)?,
            }
            let receive = |step: RewriteStep, worker: usize| self.receive(folder, step, worker, &received, watcher);
            pending.run(&plan.graph, &migration, scratch, &|step| (watcher.report)(&format!("its state: {step}")), &receive)
        })?;

        files::remove(&received)
    }

    /// Fetches what a worker has for this one in a step. With a bucket, one that restarts makes those files anew.
    fn receive(&self, folder: &str, step: RewriteStep, worker: usize, to: &Path, watcher: Watcher<'_>) -> Result<PathBuf> {
        let mut client = self.start_client(worker)?;
        let root = routes::volume(folder);
        let selection = Selection::Rewritten(step, self.ordinal);
        let what = format!("the state from worker {worker}");

        let mut listing: FileSet = watcher.retry(&what, || client.post(&root, &selection))?;
        for _ in 0..RECEIVE_ATTEMPTS_MAX {
            files::remove(to)?;
            let fetched = client.download(&root, &listing, to, &what, watcher);
            let before = std::mem::replace(&mut listing, watcher.retry(&what, || client.post(&root, &selection))?);
            if listing == before {
                return fetched.map(|()| step.output(to, self.ordinal));
            }
        }

        Err(Diagnostic::new(Code::RunInterrupted, format!("cannot fetch {what}, which keeps making it anew"))
            .hint("see in that worker's log why it restarts; the start goes on when this worker is restarted"))
    }

    /// Links the stored tables that are on this volume, and fetches those of donors.
    fn add_tables(&self, pending: &PendingRewrite, volume: &Path, folder: &str, watcher: Watcher<'_>) -> Result<()> {
        let stored = pending.stored();
        let mut donors = BTreeSet::new();
        for (worker, tables) in pending.tables() {
            let link = stored.directory().join(&tables);
            files::remove(&link)?;
            let local = match volume.ancestors().nth(2) {
                _ if worker == self.ordinal => volume.to_owned(),
                // It has gone without a pod, so worker 0 has downloaded it from the bucket.
                Some(download) if worker >= self.pods() => worker_volume(download, worker),
                _ => {
                    donors.insert(worker);
                    continue;
                }
            };

            let target = std::path::absolute(local.join(tables.file_name().unwrap_or_default()));
            target.and_then(|target| std::os::unix::fs::symlink(target, &link)).map_err(|error| failed(&link, &error))?;
        }

        let tables = Selection::Tables(stored.checkpoint().clone());
        donors.into_iter().try_for_each(|donor| self.fetch(donor, folder, &tables, &stored.volumes()[donor], watcher))
    }

    /// The files that this worker has for another in a step, relative to its `volume`.
    pub(super) fn rewritten(&self, volume: &Path, step: RewriteStep, worker: usize) -> Result<FileSet, Fault> {
        if self.is_committed() {
            let hint = "the job resumes from it when this worker is restarted";
            return Err(Diagnostic::new(Code::RunInterrupted, "the start has a checkpoint already").hint(hint).into());
        }

        if self.phase().agreed().is_none() || !step.output(volume, worker).exists() {
            return Err(Fault::Wait("it rewrites its state".to_owned()));
        }

        let relative: PathBuf = step.output(Path::new(""), worker);
        let listing = files::list_all(&step.output(volume, worker))?;
        Ok(listing.iter().map(|(path, digest)| (format!("{}/{path}", relative.display()), digest)).collect())
    }
}
