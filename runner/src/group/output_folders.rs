//! Whether all workers write their files to the same folders, which failover needs.
//!
//! A checkpoint names files that are still hidden. A worker that doesn't find one takes it for published, as a reader may have
//! removed it. So each worker leaves a marker in every folder, and only one that sees all markers takes over from another.

use std::io;
use std::path::{Path, PathBuf};

use tiderace_base::error::{Code, Diagnostic};
use tiderace_planner::plan::JobPlan;
use tiderace_storage::{create_directory, remove_file, replace_file};

use super::{Group, WORKERS_MIN};
use crate::order::hash_of;

const HINT: &str = "for failover, write to an absolute path on a volume that all workers mount";

/// The folders of the job's sinks; none without failover. The default is for workers on one machine, which share all folders.
#[derive(Default)]
pub struct OutputFolders {
    /// With the name of the sink.
    folders: Vec<(String, PathBuf)>,
    /// Tells this job's markers from those of others in the same folder.
    job: String,
    /// The content of a marker. That of an earlier epoch proves nothing, as the pods may have moved.
    epoch: String,
    ordinal: usize,
    workers: usize,
}

impl OutputFolders {
    pub fn new(plan: &JobPlan, job_uid: &str, epoch: u64, group: &Group) -> Self {
        let sinks = plan.graph.sinks().into_iter().filter(|_| group.has_failover() && group.workers >= WORKERS_MIN);
        Self {
            folders: sinks.filter_map(|(name, sink)| Some((name.to_owned(), sink.capabilities().folder?.to_owned()))).collect(),
            job: hash_of(&[job_uid]),
            epoch: epoch.to_string(),
            ordinal: group.ordinal,
            workers: group.workers,
        }
    }

    /// Fails for a folder that is on this pod's own volume, which needs no markers to tell.
    pub(super) fn check_paths(&self, work: &Path) -> Result<(), Diagnostic> {
        let work = std::path::absolute(work).unwrap_or_else(|_| work.to_owned());
        let private = self.folders.iter().find(|(_, folder)| folder.is_relative() || folder.starts_with(&work));
        private.map_or(Ok(()), |(sink, folder)| Err(not_shared(sink, folder, "which is each worker's own")))
    }

    /// Fails unless every folder has the markers of all workers. One that the `group` has formed without may not have run in this epoch,
    /// so an earlier marker counts for it; and it gets one if the start was ordered to go on without it.
    pub(super) fn check_markers(&self, group: &Group) -> Result<(), Diagnostic> {
        for (sink, folder) in &self.folders {
            let has_earlier = |worker: usize| {
                let mark = || group.node().is_ordered_absent(worker) && replace_file(folder, &self.marker(worker), b"").is_ok();
                folder.join(self.marker(worker)).exists() || mark()
            };
            let is_missing =
                |worker: &usize| !(self.has_marker(folder, *worker) || group.node().was_absent(*worker) && has_earlier(*worker));
            if let Some(other) = (0..self.workers).find(is_missing) {
                let marker = self.marker(other);
                let why = format!("which worker {} does not share with worker {other} (it has no file {marker})", self.ordinal);
                return Err(not_shared(sink, folder, &why));
            }
        }

        Ok(())
    }

    /// Writes this worker's markers. Call it before each run, as a reader may empty the folder.
    pub(super) fn mark(&self) {
        self.for_each("write", |folder, name| {
            if self.has_marker(folder, self.ordinal) {
                return Ok(());
            }
            create_directory(folder).and_then(|()| replace_file(folder, name, self.epoch.as_bytes()))
        });
    }

    /// Removes this worker's markers, when the job has ended.
    pub fn unmark(&self) {
        self.for_each("remove", remove_file);
    }

    /// A failure costs at most the failover, so the job continues.
    fn for_each(&self, verb: &str, change: impl Fn(&Path, &str) -> io::Result<()>) {
        let name = self.marker(self.ordinal);
        for (sink, folder) in &self.folders {
            if let Err(error) = change(folder, &name) {
                tracing::warn!(sink, %error, "cannot {verb} the failover marker {}", folder.join(&name).display());
            }
        }
    }

    fn marker(&self, worker: usize) -> String {
        format!(".tiderace-{}-{worker}", self.job)
    }

    fn has_marker(&self, folder: &Path, worker: usize) -> bool {
        let path = folder.join(self.marker(worker));
        path.metadata().is_ok_and(|file| file.len() == self.epoch.len() as u64)
            && std::fs::read(path).is_ok_and(|bytes| bytes == self.epoch.as_bytes())
    }
}

fn not_shared(sink: &str, folder: &Path, why: &str) -> Diagnostic {
    Diagnostic::new(Code::OutputNotKept, format!("sink `{sink}` writes to '{}', {why}", folder.display())).hint(HINT)
}
