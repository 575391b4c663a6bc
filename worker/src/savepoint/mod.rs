//! `tiderace savepoint`: saves the state of a running or stopped job.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::remote::is_remote;
use tiderace_engine::runtime::savepoint::{PinnedCheckpoint, SavepointDestination, SavepointSource};

use crate::args::LogFormat;
use crate::exit::Exit;
use crate::output::console::Console;
use crate::output::progress::{bytes, counted, timestamp};
use crate::top::{self, Sample};

/// Longer than a job takes to answer one connection.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a job that holds its directory may take to appear in the list of running jobs.
const FIND_TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) const HELP: &str = "\
Examples:
  tiderace savepoint orders savepoints/monday
  tiderace savepoint orders s3://backups/orders/v1 --stop
  tiderace savepoint ./checkpoints savepoints/monday --dry-run
  tiderace run orders.sql --checkpoint-dir checkpoints --restore-from savepoints/monday";

/// `tiderace savepoint`.
#[derive(Debug, Args)]
pub(crate) struct SavepointArgs {
    /// A running job's name or process ID, or a job's checkpoint directory (a folder or s3://BUCKET/PREFIX)
    job: PathBuf,

    /// A folder or s3://BUCKET/PREFIX that doesn't exist yet
    destination: PathBuf,

    /// Stop the job, and save its final checkpoint; open windows stay open
    #[arg(long)]
    stop: bool,

    /// Show what would be saved, without writing it or stopping the job
    #[arg(long)]
    dry_run: bool,
}

pub(crate) fn run(console: &Console, arguments: &SavepointArgs) -> Exit {
    save(console, arguments).map_or_else(|error| console.refuse_alone(error), |()| Exit::Success)
}

fn save(console: &Console, arguments: &SavepointArgs) -> Result<(), Diagnostic> {
    let say = |text: &str| console.info(text);
    let location = checkpoints_of(&arguments.job)?;
    let destination = SavepointDestination::new(&arguments.destination, &location, &say)?;
    let source = SavepointSource::open(&location, &say)?;
    let to_stop = if arguments.stop { job_to_stop(&source, &location)? } else { None };
    if source.is_download() {
        say("the job is not running on this machine; using the newest checkpoint in the bucket");
    } else if arguments.stop && to_stop.is_none() {
        say("the job is not running");
    }

    if arguments.dry_run {
        match &to_stop {
            Some(job) => say(&format!("would stop {}, and save its final checkpoint", top::names([job]))),
            None if source.is_running() => say("would wait for the job's next checkpoint, and save that"),
            None => {}
        }
        if let Some(pinned) = if source.is_running() { source.newest()? } else { Some(source.pin(&say)?) } {
            report(console, arguments, &pinned);
        }
        return Ok(());
    }

    destination.check_writable()?;
    if let Some(job) = &to_stop {
        top::ask_to_stop(job.process).map_err(|error| {
            Diagnostic::new(Code::SavepointFailed, format!("cannot ask {} to stop: {error}", top::names([job])))
                .hint("stop it with Ctrl-C or SIGTERM, then take the savepoint of its checkpoint directory")
        })?;
        say(&format!("waiting for {} to stop with a final checkpoint", top::names([job])));
        while top::is_listening(job.process) || source.is_running() && has_process(job.process) {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    let unconfirmed = to_stop.filter(|job| top::withdraw_stop(job.process));
    let pinned = source.pin(&say)?;
    if let Some(job) = unconfirmed.filter(|_| !pinned.checkpoint().is_finished()) {
        let message = format!("{} has ended without a final checkpoint", top::names([&job]));
        return Err(Diagnostic::new(Code::SavepointFailed, message).hint("resume the job, and take the savepoint again"));
    }

    destination.write(&pinned)?;
    report(console, arguments, &pinned);
    Ok(())
}

fn has_process(process: u32) -> bool {
    Path::new("/proc").join(process.to_string()).exists()
}

/// The checkpoint directory that the user means. A running job's name wins over a folder's.
pub(crate) fn checkpoints_of(job: &Path) -> Result<PathBuf, Diagnostic> {
    let name = job.to_string_lossy();
    if is_remote(job) || name.contains('/') {
        return Ok(job.to_owned());
    }

    let running = top::running().or_else(|error| if job.is_dir() { Ok(Vec::new()) } else { Err(error) })?;
    let named: Vec<&Sample> = running.iter().filter(|one| one.is_named(&name)).collect();
    let refuse = |message: String, hint: String| Diagnostic::new(Code::SavepointFailed, message).hint(hint);
    match named[..] {
        [one] => one.checkpoint_directory.clone().ok_or_else(|| {
            let hint = "only a job that was started with --checkpoint-dir or 'checkpoint.directory' has state to save";
            refuse(format!("{} takes no checkpoints", top::names([one])), hint.to_owned())
        }),
        [] if job.is_dir() => Ok(job.to_owned()),
        [] => Err(refuse(
            format!("'{name}' is neither a running job nor a checkpoint directory"),
            if running.is_empty() {
                "name the job's --checkpoint-dir".to_owned()
            } else {
                format!("running jobs: {}", top::names(&running))
            },
        )),
        _ => Err(refuse(format!("several running jobs are named '{name}'"), format!("use a process ID: {}", top::names(named)))),
    }
}

/// The job that runs on the source's directory; `None` if none does.
fn job_to_stop(source: &SavepointSource, location: &Path) -> Result<Option<Sample>, Diagnostic> {
    let directory = source.directory().canonicalize().ok();
    let began = Instant::now();
    let is_own = |job: &Sample| job.checkpoint_directory.as_ref().is_some_and(|own| own.canonicalize().ok() == directory);
    while !source.is_download() && began.elapsed() < FIND_TIME_MAX {
        if !source.is_running() {
            return Ok(None);
        }
        if let Some(job) = top::running()?.into_iter().find(is_own) {
            return Ok(Some(job));
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    let message = format!("cannot stop the job of {}: it is not one of your `tiderace run` processes here", location.display());
    Err(Diagnostic::new(Code::SavepointFailed, message)
        .hint("stop it where it runs, with Ctrl-C or SIGTERM; then take the savepoint without --stop"))
}

fn report(console: &Console, arguments: &SavepointArgs, pinned: &PinnedCheckpoint) {
    let checkpoint = pinned.checkpoint();
    let destination = arguments.destination.display().to_string();
    console.note(&match console.style.format {
        LogFormat::Text => {
            let verb = if arguments.dry_run { "would save" } else { "saved" };
            let version = checkpoint.version();
            let time = timestamp(checkpoint.time_us());
            let files = counted(pinned.file_count() as u64, "file");
            let size = bytes(pinned.bytes());
            format!("{verb} checkpoint {version} of {time} to {destination}: {files}, {size}\n")
        }
        LogFormat::Json => {
            let line = json!({
                "level": "info", "event": "savepoint", "destination": destination, "dry_run": arguments.dry_run,
                "checkpoint": checkpoint.version(), "time_us": checkpoint.time_us(),
                "files": pinned.file_count(), "bytes": pinned.bytes(),
            });
            format!("{line}\n")
        }
    });
}
