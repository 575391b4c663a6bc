//! Where the logs of webhook tables are, and whether a job can have such tables.

use std::path::{Path, PathBuf};

use tiderace_engine::connect::SourceRef;
use tiderace_engine::error::Result;
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::remote::{is_remote, location_of};

pub fn sources(plan: &JobPlan) -> impl Iterator<Item = &SourceRef> {
    plan.graph.sources().map(|(_, source)| source)
}

/// The names of the job's webhook tables.
pub fn tables(plan: &JobPlan) -> Vec<String> {
    tiderace_webhook::tables(sources(plan))
}

/// The folder of the logs in a directory that outlasts edits and rescales. The local copy of a bucket doesn't.
pub fn folder(directory: &Path) -> Option<PathBuf> {
    (!is_remote(&location_of(directory))).then(|| directory.join(tiderace_webhook::FOLDER))
}

/// Lets a run read the rows that the logs in `folder` have, in a process that has taken over from worker 0 and gets no requests.
pub fn attach_without_port(plan: &JobPlan, folder: Option<&Path>) -> Result<()> {
    tiderace_webhook::Webhooks::new().attach(sources(plan), folder)
}

/// Refuses webhook tables that no client could reach, or whose rows could not be kept. Reads no file.
pub fn check_plan(plan: &JobPlan, is_listening: bool, has_folder: bool) -> Result<()> {
    tiderace_webhook::check(sources(plan), is_listening, has_folder)
}

/// Like [`check_plan`]; also refuses to leave acknowledged rows of an earlier version of the job unread.
pub fn check_start(plan: &JobPlan, is_listening: bool, folder: Option<&Path>) -> Result<()> {
    check_plan(plan, is_listening, folder.is_some())?;
    folder.filter(|_| !is_listening).map_or(Ok(()), tiderace_webhook::check_unused)
}
