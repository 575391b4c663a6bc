//! The commands that the operator and `kubectl tiderace` run in pods.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use tiderace_crds::admin::snapshots::{SnapshotReply, SnapshotState};
use tiderace_crds::admin::{ADMIN_PORT, TLS_DIRECTORY};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::runtime::savepoint::{Outline, Savepoint, delete_savepoint};
use tiderace_storage::{create_directory, sync_directory};

use super::client::{Client, Server};
use super::files::{self, failed};
use super::wait::Watcher;
use super::{archive, lock, pins, routes};
use crate::exit::Exit;
use crate::job::plan_check::problem;
use crate::output::console::Console;
use crate::serve::http::answer;
use crate::serve::http::listener::{self, Limits};
use crate::serve::http::tls::Certificates;
use crate::serve::{Requests, Signals, termination};

const INDEX_FILE: &str = "savepoint.json";
/// A copy gives up if it has waited this long for one thing.
const WAIT_TIME_MAX: Duration = Duration::from_secs(600);

/// None of them is listed in the help.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Copy a pinned snapshot from a job's worker 0 to a folder
    #[command(name = "snapshot-copy", hide = true)]
    Copy(CopyArgs),

    /// Serve a savepoint to the workers of a job that is restored from it
    #[command(name = "snapshot-serve", hide = true)]
    Serve(SnapshotServeArgs),

    /// Delete a savepoint in S3, and no other object
    #[command(name = "snapshot-delete", hide = true)]
    Delete {
        /// s3://BUCKET/PREFIX
        uri: PathBuf,

        #[command(flatten)]
        log: TerminationLog,
    },

    /// Write a file or a folder to standard output, as a tar archive
    #[command(hide = true)]
    Archive {
        /// The file or folder
        path: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(crate) struct TerminationLog {
    /// File to which the result is written, for the kubelet
    #[arg(long, value_name = "FILE", default_value = "/dev/termination-log", env = "TIDERACE_TERMINATION_LOG", hide_env = true)]
    termination_log: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct Tls {
    /// Directory with ca.crt, tls.crt and tls.key
    #[arg(long, value_name = "DIR", default_value = TLS_DIRECTORY, env = "TIDERACE_TLS_DIRECTORY", hide_env = true)]
    tls_directory: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct CopyArgs {
    /// The admin port of worker 0: https://HOST:PORT
    #[arg(long, value_name = "URL")]
    from: String,

    /// The snapshot's name
    #[arg(long)]
    name: String,

    /// The savepoint's folder; it appears when the copy is complete
    #[arg(long, value_name = "DIR")]
    to: PathBuf,

    #[command(flatten)]
    tls: Tls,

    #[command(flatten)]
    log: TerminationLog,
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotServeArgs {
    /// The savepoint's folder
    directory: PathBuf,

    /// Address to listen on [default: all IPv6 and IPv4 addresses]
    #[arg(long, value_name = "ADDRESS", env = "TIDERACE_LISTEN_ADDRESS", hide_env = true)]
    listen_address: Option<IpAddr>,

    /// Port to listen on (mTLS)
    #[arg(long, default_value_t = ADMIN_PORT, env = "TIDERACE_ADMIN_PORT", hide_env = true)]
    port: u16,

    #[command(flatten)]
    tls: Tls,

    #[command(flatten)]
    log: TerminationLog,
}

pub(crate) fn run(console: &Console, command: Command) -> Exit {
    let say = |text: &str| console.info(text);
    let logged = |done: Result<()>, log: &TerminationLog| {
        done.inspect_err(|error| termination::write_problems(&log.termination_log, &[problem(error, None)]))
    };

    let done = match command {
        Command::Copy(arguments) => {
            let copied = copy(&arguments, &say);
            let reply = copied.clone().unwrap_or_else(|error| {
                let mut reply = SnapshotReply::new(&arguments.name, SnapshotState::Failed);
                reply.error = Some(problem(&error, None));
                reply
            });

            // The operator learns the result only from this file.
            let path = &arguments.log.termination_log;
            let text = serde_json::to_string(&reply).unwrap_or_default();
            let written = fs::write(path, text).map_err(|error| failed(path, &error));
            copied.and(written)
        }
        Command::Serve(arguments) => logged(serve(&arguments, &say), &arguments.log),
        Command::Delete { uri, log } => {
            let report = |found| say(&format!("{} {}", if found { "deleted" } else { "found no savepoint at" }, uri.display()));
            logged(delete_savepoint(&uri, &say).map(report), &log)
        }
        Command::Archive { path } => archive::write(&path, std::io::stdout().lock()),
    };
    done.map_or_else(|error| console.refuse_alone(error), |()| Exit::Success)
}

/// Repeating it is harmless: an unfinished copy is replaced, and a finished one is checked.
fn copy(arguments: &CopyArgs, say: &(dyn Fn(&str) + Sync)) -> Result<SnapshotReply> {
    let CopyArgs { from, name, to, tls, .. } = arguments;
    pins::check_name(name)?;

    if !to.join(INDEX_FILE).exists() {
        if !files::names(to)?.is_empty() {
            return Err(Diagnostic::new(Code::SavepointFailed, format!("{} already exists", to.display()))
                .hint("choose a new name: a savepoint never replaces anything"));
        }

        let waiting = Mutex::new((String::new(), Instant::now()));
        let report = |what: &str| {
            let mut waiting = lock(&waiting);
            if waiting.0 != what {
                say(&format!("waiting for {what}"));
                *waiting = (what.to_owned(), Instant::now());
            }
        };

        let watcher = Watcher { report: &report, is_cancelled: &|| lock(&waiting).1.elapsed() > WAIT_TIME_MAX };
        download(Client::new(Server::at(from, &tls.tls_directory)?)?, name, to, watcher, say)?;
    }

    let savepoint = Savepoint::open(to, say)?;
    let stored = savepoint.checkpoint();
    let mut reply = SnapshotReply::new(name, SnapshotState::Complete);

    // Reads the cores' own manifests, so it fails if a worker's part is missing.
    stored.files()?;
    reply.checkpoint = Some(stored.version());
    reply.time_ms = Some(stored.time_us() / 1000);
    reply.workers = Some(stored.shape().workers as u32);
    reply.max_parallelism = Some(stored.shape().max_parallelism);
    reply.bytes = Some(files::list_all(to)?.iter().filter(|(path, _)| *path != INDEX_FILE).map(|(_, bytes)| bytes).sum());
    say(&format!("saved checkpoint {} to {}", stored.version(), to.display()));
    Ok(reply)
}

fn download(mut client: Client, name: &str, to: &Path, watcher: Watcher<'_>, say: &(dyn Fn(&str) + Sync)) -> Result<()> {
    let to = std::path::absolute(to).map_err(|error| failed(to, &error))?;
    let parent = to.parent().unwrap_or(&to);
    let unfinished = parent.join(format!(".{}.unfinished", to.file_name().unwrap_or_default().display()));
    files::remove(&unfinished)?;
    create_directory(&unfinished).map_err(|error| failed(&unfinished, &error))?;

    let root = routes::snapshot(name);
    let what = format!("snapshot '{name}'");
    let outline: Outline = watcher.retry(&what, || client.get(&format!("{root}/files")))?;
    client.download(&root, &outline.files, &unfinished, &what, watcher)?;

    // A restarted worker that had lost the pin has pinned another checkpoint under the name.
    if watcher.retry(&what, || client.get::<Outline>(&format!("{root}/files")))? != outline {
        return Err(Diagnostic::new(Code::SavepointFailed, format!("{what} has changed during the copy")).hint("copy it again"));
    }

    outline.seal(&unfinished, say)?;
    fs::rename(&unfinished, &to).and_then(|()| sync_directory(parent)).map_err(|error| failed(&to, &error))
}

/// Serves until a signal arrives. The worker checks the files against the savepoint's index.
fn serve(arguments: &SnapshotServeArgs, say: &dyn Fn(&str)) -> Result<()> {
    let folder = &arguments.directory;
    if !folder.join(INDEX_FILE).is_file() {
        let message = format!("{} has no {INDEX_FILE}: it is not a savepoint, or an unfinished one", folder.display());
        return Err(Diagnostic::new(Code::SavepointFailed, message).hint("use a snapshot that is complete"));
    }

    let certificates = Certificates::load(&arguments.tls.tls_directory)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Diagnostic::internal)?;
    runtime.block_on(async {
        let mut signals = Signals::listen().map_err(Diagnostic::internal)?;
        let bound = listener::bind(arguments.listen_address, arguments.port).await?;
        say(&format!("serving the savepoint {}", folder.display()));

        let router = answer::finished(routes::savepoint_routes(folder.clone()), Requests::default());
        let (over, shutdown) = tokio::sync::watch::channel(false);
        let stop = async {
            tokio::select! {
                () = signals.next() => {}
                () = certificates.clone().follow() => {}
            }
            over.send_replace(true);
        };
        tokio::join!(listener::serve(bound, Some(certificates.clone()), router, Limits::default(), shutdown), stop);
        Ok(())
    })
}
