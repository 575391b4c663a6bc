//! `tiderace resync`: asks a job to read sources again, or to write its result again, and to reconcile its targets.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::Args;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::{Planner, ResyncRequest};
use tiderace_engine::runtime::remote::is_remote;
use tiderace_engine::runtime::savepoint::SavepointSource;
use tiderace_runner::first_error;

use crate::exit::Exit;
use crate::job::connectors;
use crate::output::console::Console;
use crate::savepoint::checkpoints_of;

pub(crate) const HELP: &str = "\
A source is read again from a new snapshot, and a sink gets the job's whole result again. Each target is then
reconciled in one commit, which also deletes the rows that the result lacks.

Examples:
  tiderace resync mirror orders          one table of the running job `mirror`
  tiderace resync ./checkpoints          all sources that begin with a snapshot, at the job's next start
  tiderace resync mirror totals --dry-run";

/// `tiderace resync`.
#[derive(Debug, Args)]
pub(crate) struct ResyncArgs {
    /// A running job's name or process ID, or a job's checkpoint directory
    job: PathBuf,

    /// Sources or sinks of the job [default: all sources that begin with a snapshot]
    tables: Vec<String>,

    /// Show which sources would be read again and which targets reconciled
    #[arg(long)]
    dry_run: bool,
}

pub(crate) fn run(console: &Console, arguments: &ResyncArgs) -> Exit {
    let asked = only_meaning(&arguments.job).and_then(|checkpoints| match arguments.dry_run {
        true => check(console, &checkpoints, &arguments.tables).map(drop),
        false => request(console, &checkpoints, &arguments.tables),
    });
    asked.map_or_else(|error| console.refuse_alone(error), |()| Exit::Success)
}

/// The checkpoint directory that `job` names. A request deletes rows, so it must not reach a namesake.
fn only_meaning(job: &Path) -> Result<PathBuf, Diagnostic> {
    let checkpoints = checkpoints_of(job)?;
    if job.is_dir() && job.canonicalize().ok() != checkpoints.canonicalize().ok() {
        let name = job.display();
        let other = checkpoints.display();
        return Err(Diagnostic::new(Code::InvalidConfig, format!("'{name}' is both a folder and a running job"))
            .hint(format!("write ./{name} for the folder, or {other} for the job")));
    }
    Ok(checkpoints)
}

/// A running job follows the request at once, and a stopped one at its next start.
pub(crate) fn request(console: &Console, checkpoints: &Path, tables: &[String]) -> Result<(), Diagnostic> {
    let (new, is_running) = check(console, checkpoints, tables)?;
    let mut all = tiderace_runner::resync::read(checkpoints)?;
    all.retain(|old| new.iter().all(|new| new.table != old.table));
    all.extend(new);
    tiderace_runner::resync::write(checkpoints, &all)?;

    console.info(if is_running {
        "requested; the job begins with it now"
    } else {
        "requested; the job begins with it at its next start"
    });

    Ok(())
}

/// Tells what the requests for `tables` would do, and returns them. Also returns whether the job runs.
fn check(console: &Console, checkpoints: &Path, tables: &[String]) -> Result<(Vec<ResyncRequest>, bool), Diagnostic> {
    let refuse = |message: String| {
        Diagnostic::new(Code::Unsupported, message).hint("start the job with --set resync.TABLE=TEXT, where TEXT is new to it")
    };
    if is_remote(checkpoints) {
        return Err(refuse(format!("cannot leave a request in {}, which is not a local folder", checkpoints.display())));
    }

    let source = SavepointSource::open(checkpoints, &|text| console.info(text))?;
    let pinned = source.newest()?.ok_or_else(|| refuse(format!("{} has no checkpoint yet", checkpoints.display())))?;
    let id = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros().to_string();
    let names = tables.iter().map(|table| Some(table.as_str())).chain(tables.is_empty().then_some(None));
    let requests = Vec::from_iter(names.map(|table| ResyncRequest::new(table, &id)));
    let planner = Planner::new().connectors(connectors::all());

    let [sources, sinks] = planner.plan_resync(pinned.checkpoint(), &requests).map_err(first_error)?;
    for (what, tables) in [("sources to read again", sources), ("targets to reconcile", sinks)] {
        console.info(&format!("{what}: {}", if tables.is_empty() { "none".to_owned() } else { tables.join(", ") }));
    }

    Ok((requests, source.is_running()))
}
