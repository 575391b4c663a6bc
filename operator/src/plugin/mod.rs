//! `kubectl tiderace`: inspects and controls jobs, and collects bug reports.
//!
//! ```text
//! arguments ─ cli ─▶ command ─ user's kubeconfig ─▶ API server ─┬─ objects, events, logs
//!                                                               └─ proxy to a worker's plain port: /metrics
//! ```
//! It has only the calling user's permissions. Except for `console`, it reads no Secrets, and queries workers only for what
//! Prometheus can read too.

mod archive;
mod change;
mod cli;
mod console;
mod copy;
mod diff;
mod format;
mod history;
mod logs;
mod manifests;
mod plan;
mod redact;
mod report;
mod rollout;
mod scrape;
mod snapshot;
mod status;
mod top;

#[cfg(test)]
mod mock;
#[cfg(test)]
mod state_tests;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Parser;
use jiff::Timestamp;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config};
use tiderace_crds::v1alpha1::StreamingJob;

pub use cli::Cli;
use cli::{Command, Connection, SnapshotCommand};

/// The context of a command.
#[derive(Clone)]
pub(crate) struct Session {
    /// A client with the user's credentials.
    pub client: Client,
    /// Where jobs are looked for.
    pub namespace: String,
    /// The clock.
    pub now: fn() -> Timestamp,
    /// The program and the first arguments that run kubectl with the same connection.
    pub kubectl: Vec<OsString>,
}

impl Session {
    /// A job in the session's namespace.
    async fn job(&self, name: &str) -> anyhow::Result<StreamingJob> {
        let job = Api::namespaced(self.client.clone(), &self.namespace).get(name).await;
        job.map_err(|error| explain_error(error, &format!("the StreamingJob {}/{name}", self.namespace)))
    }
}

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The command succeeded.
    Done,
    /// The job is unhealthy: it can't be planned, or didn't become ready in time.
    Unhealthy,
    /// A change would drop state, and the manifest doesn't allow that.
    DropsState,
}

/// Runs the command line. Exit codes: 0 for success, 1 for an unhealthy job, 2 for a usage or cluster error, 3 for a change
/// that would drop state.
pub fn main_with_arguments() -> ExitCode {
    let cli = Cli::parse();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report_error(&error.into()),
    };
    let done = runtime.block_on(async {
        let session = connect(&cli.connection).await?;
        run(&session, cli.command, &mut io::stdout()).await
    });
    match done {
        Ok(Outcome::Done) => ExitCode::SUCCESS,
        Ok(Outcome::Unhealthy) => ExitCode::from(1),
        Ok(Outcome::DropsState) => ExitCode::from(3),
        Err(error) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => report_error(&error),
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

fn report_error(error: &anyhow::Error) -> ExitCode {
    // If stderr can't be written there is nowhere left to report it.
    let _nobody_left: io::Result<()> = writeln!(io::stderr(), "error: {error:#}");
    ExitCode::from(2)
}

async fn connect(connection: &Connection) -> anyhow::Result<Session> {
    let options = KubeConfigOptions { context: connection.context.clone(), ..KubeConfigOptions::default() };
    let config = match &connection.kubeconfig {
        Some(path) => {
            let file = Kubeconfig::read_from(path).with_context(|| format!("cannot read {}", path.display()))?;
            Config::from_custom_kubeconfig(file, &options).await
        }
        None => Config::from_kubeconfig(&options).await,
    };

    let config = config.context("no usable kubeconfig found: set KUBECONFIG or pass --kubeconfig")?;
    let namespace = connection.namespace.clone().unwrap_or_else(|| config.default_namespace.clone());

    // Several crates bring a crypto provider, so one must be chosen explicitly.
    let _already_set = tiderace_tls::provider().install_default();
    let mut kubectl = vec![std::env::var_os("KUBECTL_PATH").unwrap_or_else(|| "kubectl".into())];
    kubectl.extend(connection.kubeconfig.iter().flat_map(|path| ["--kubeconfig".into(), path.into()]));
    kubectl.extend(connection.context.iter().flat_map(|context| ["--context".into(), context.into()]));
    Ok(Session { client: Client::try_from(config)?, namespace, now: Timestamp::now, kubectl })
}

async fn run(session: &Session, command: Command, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    match command {
        Command::Status(arguments) => status::run(session, &arguments, out).await,
        Command::Top(arguments) => top::run(session, &arguments, out).await,
        Command::Console(arguments) => console::run(session, &arguments, out).await,
        Command::Check(arguments) => plan::check(session, &arguments, out).await,
        Command::Explain(arguments) => plan::explain(session, &arguments, out).await,
        Command::Diff(arguments) => diff::run(session, &arguments, out).await,
        Command::Rollout(arguments) => rollout::run(session, &arguments, out).await,
        Command::History(arguments) => history::list(session, &arguments, out).await,
        Command::Rollback(arguments) => history::roll_back(session, &arguments, out).await,
        Command::Snapshot(SnapshotCommand::Create(arguments)) => snapshot::create(session, &arguments, out).await,
        Command::Snapshot(SnapshotCommand::List(arguments)) => snapshot::list(session, &arguments, out).await,
        Command::Cp(arguments) => copy::run(session, &arguments, out),
        Command::Suspend(arguments) => change::suspend(session, &arguments, out).await,
        Command::Resume(arguments) => change::resume(session, &arguments, out).await,
        Command::Restart(arguments) => change::restart(session, &arguments, out).await,
        Command::Resync(arguments) => change::resync(session, &arguments, out).await,
        Command::Logs(arguments) => logs::run(session, &arguments, out).await,
        Command::Report(arguments) => report::run(session, &arguments, out).await,
    }
}

/// Turns an API server error into a message for the user.
pub(crate) fn explain_error(error: kube::Error, what: &str) -> anyhow::Error {
    let text = match &error {
        kube::Error::Api(status) if status.code == 404 => format!("{what} was not found"),
        kube::Error::Api(status) if status.code == 403 => format!("permission denied for {what}: {}", status.message),
        _ => format!("{what}: the request to the API server failed"),
    };

    match error {
        kube::Error::Api(status) if matches!(status.code, 403 | 404) => anyhow::anyhow!(text),
        other => anyhow::Error::new(other).context(text),
    }
}
