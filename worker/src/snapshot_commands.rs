//! The commands that the operator and `kubectl tiderace` run in pods.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use tiderace_crds::admin::snapshots::{SnapshotReply, SnapshotState};
use tiderace_crds::admin::{ADMIN_PORT, TLS_DIRECTORY};
use tiderace_engine::error::{Diagnostic, Result};
use tiderace_engine::runtime::savepoint::delete_savepoint;
use tiderace_node::job::plan_check::problem;
use tiderace_node::termination;
use tiderace_node::transfer::{failed, snapshot_copy};

use crate::exit::Exit;
use crate::output::console::Console;
use crate::{archive, signals};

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
            let copied = snapshot_copy::copy(&arguments.from, &arguments.tls.tls_directory, &arguments.name, &arguments.to, &say);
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

/// Serves until a signal arrives.
fn serve(arguments: &SnapshotServeArgs, say: &dyn Fn(&str)) -> Result<()> {
    let SnapshotServeArgs { directory, listen_address, port, tls, .. } = arguments;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Diagnostic::internal)?;
    runtime.block_on(async {
        let stop = signals::as_stop_requests()?;
        snapshot_copy::serve(directory, &tls.tls_directory, *listen_address, *port, stop, say).await
    })
}
