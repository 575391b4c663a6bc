//! Command-line types of earlier releases. They cannot gain flags or commands, so the program no longer uses them.
#![allow(deprecated, reason = "they refer to each other")]

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use tiderace_crds::{MemorySize, admin};

use crate::args::{
    CheckArgs, CompletionArgs, ConnectorArgs, ErrorArgs, InspectArgs, JobArgs, ListArgs, LogFormat, ManArgs, PlanFormat,
    QueryArgs, SchemaArgs, TestArgs, TopArgs, memory,
};
use crate::cli;

/// The command line. Its definition is the program's own; parsing keeps what [`Command`] can hold.
#[derive(Debug)]
#[deprecated(note = "lacks newer commands and flags; run the program with `main_with_arguments`")]
pub struct Cli {
    /// The format of messages on stderr.
    pub log: LogFormat,
    /// What to do.
    pub command: Command,
}

impl CommandFactory for Cli {
    fn command() -> clap::Command {
        cli::command::Cli::command()
    }

    fn command_for_update() -> clap::Command {
        cli::command::Cli::command_for_update()
    }
}

impl FromArgMatches for Cli {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let log = matches.get_one("log").copied().unwrap_or(LogFormat::Text);
        Ok(Self { log, command: Command::from_arg_matches(matches)? })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.log = matches.get_one("log").copied().unwrap_or(self.log);
        self.command.update_from_arg_matches(matches)
    }
}

impl Args for Cli {
    fn augment_args(command: clap::Command) -> clap::Command {
        cli::command::Cli::augment_args(command)
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        cli::command::Cli::augment_args_for_update(command)
    }
}

impl Parser for Cli {}

/// What to do.
#[derive(Debug, Subcommand)]
#[deprecated(note = "lacks newer commands and flags; run the program with `main_with_arguments`")]
pub enum Command {
    /// Run a job until its input ends or you press Ctrl-C
    Run(RunArgs),

    /// Monitor the jobs running on this machine: rates, state size and bottlenecks
    Top(TopArgs),

    /// Query files with SQL and print the result as a table, CSV, JSON or Parquet
    Query(QueryArgs),

    /// Infer a CREATE TABLE statement from a file
    Schema(SchemaArgs),

    /// Check a job for errors without running it
    Check(CheckArgs),

    /// Show a job's plan: operators, keys, time columns and state bounds
    Explain(ExplainArgs),

    /// Run jobs on test input and compare their output with the expected rows
    Test(TestArgs),

    /// Run as a Kubernetes worker, with an admin API, health probes and metrics
    Serve(ServeArgs),

    /// List the SQL functions
    Functions(ListArgs),

    /// List the connectors and formats, or show the options of one
    Connectors(ConnectorArgs),

    /// Explain an error code
    Error(ErrorArgs),

    /// Inspect, verify or repair log and checkpoint files
    Inspect(InspectArgs),

    /// Generate a shell completion script
    Completions(CompletionArgs),

    /// Generate the man pages
    #[command(hide = true)]
    Man(ManArgs),
}

/// Arguments of `run`.
#[derive(Args, Clone, Debug)]
#[deprecated(note = "lacks newer commands and flags; run the program with `main_with_arguments`")]
pub struct RunArgs {
    /// Which job.
    #[command(flatten)]
    pub job: JobArgs,

    /// Memory limit for state, such as 8Gi or 512Mi [default: from the manifest, or half of the available memory]
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    pub memory: Option<MemorySize>,

    /// Spill state that exceeds the memory limit to DIR, which is emptied on start and exit [default: fail instead]
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,

    /// Write checkpoints to DIR, and resume from the latest one there [default: no checkpoints]
    #[arg(long, value_name = "DIR")]
    pub checkpoint_dir: Option<PathBuf>,

    /// Query the job's materialized views after the input ends (may be repeated)
    #[arg(long, value_name = "SELECT")]
    pub query: Vec<String>,

    /// Print each change of a bare SELECT as it happens, instead of a final table
    #[arg(long)]
    pub changes: bool,
}

/// Arguments of `serve`.
#[derive(Args, Clone, Debug)]
#[deprecated(note = "lacks newer commands and flags; run the program with `main_with_arguments`")]
pub struct ServeArgs {
    /// Only serve /v1/plan:check; do not run a job
    #[arg(long)]
    pub planner: bool,

    /// Directory with job.yaml, and job.sql if the manifest refers to a ConfigMap
    #[arg(long, value_name = "DIR", default_value = admin::JOB_DIRECTORY, env = "TIDERACE_JOB_DIRECTORY", hide_env = true)]
    pub job_directory: PathBuf,

    /// Directory with ca.crt, tls.crt and tls.key, which are reloaded when they change
    #[arg(long, value_name = "DIR", default_value = admin::TLS_DIRECTORY, env = "TIDERACE_TLS_DIRECTORY", hide_env = true)]
    pub tls_directory: PathBuf,

    /// Directory with one file for each SECRET 'name' in the SQL; it need not exist
    #[arg(long, value_name = "DIR", default_value = admin::SECRETS_DIRECTORY, env = "TIDERACE_SECRETS_DIRECTORY", hide_env = true)]
    pub secrets_directory: PathBuf,

    /// Directory for persistent data; only one process can use it at a time
    #[arg(long, value_name = "DIR", default_value = admin::WORK_DIRECTORY, env = "TIDERACE_WORK_DIRECTORY", hide_env = true)]
    pub work_directory: PathBuf,

    /// Address to listen on [default: all IPv6 and IPv4 addresses]
    #[arg(long, value_name = "ADDRESS", env = "TIDERACE_LISTEN_ADDRESS", hide_env = true)]
    pub listen_address: Option<IpAddr>,

    /// Port of the admin API (mTLS); 0 picks a free port
    #[arg(long, value_name = "PORT", default_value_t = admin::ADMIN_PORT, env = "TIDERACE_ADMIN_PORT", hide_env = true)]
    pub admin_port: u16,

    /// Port of /livez, /readyz, /startupz and /metrics (plain HTTP); 0 picks a free port
    #[arg(long, value_name = "PORT", default_value_t = admin::HEALTH_PORT, env = "TIDERACE_HEALTH_PORT", hide_env = true)]
    pub health_port: u16,

    /// Deploy epoch of the job; requests for another epoch are rejected
    #[arg(long, value_name = "N", default_value_t = 0, env = admin::EPOCH_VARIABLE, hide_env = true)]
    pub deploy_epoch: u64,

    /// UID of the job, which distinguishes it from an earlier job of the same name in the working directory
    #[arg(long, value_name = "UID", env = admin::JOB_UID_VARIABLE, hide_env = true)]
    pub job_uid: Option<String>,

    /// Drain timeout after SIGTERM; should be shorter than the pod's grace period
    #[arg(long, value_name = "SECONDS", default_value_t = 25, env = "TIDERACE_DRAIN_SECONDS", hide_env = true, value_parser = clap::value_parser!(u64).range(1..=86400))]
    pub drain_seconds: u64,

    /// File to which the cause of a failure is written, for the kubelet
    #[arg(long, value_name = "FILE", default_value = "/dev/termination-log", env = "TIDERACE_TERMINATION_LOG", hide_env = true)]
    pub termination_log: PathBuf,

    /// Log level (error, warn, info, debug), or directives such as info,tiderace_engine=debug
    #[arg(long, value_name = "FILTER", default_value = "info", env = "TIDERACE_LOG", hide_env = true)]
    pub log_filter: String,

    /// Send traces to the OTLP/HTTP collector at http://HOST:PORT
    #[arg(long, value_name = "URL", env = admin::OTLP_VARIABLE, hide_env = true)]
    pub otlp_endpoint: Option<tiderace_telemetry::Endpoint>,

    /// Additional resource attributes for traces
    #[arg(long, value_name = "KEY=VALUE,…", default_value = "", env = admin::OTLP_ATTRIBUTES_VARIABLE, hide_env = true, hide_default_value = true)]
    pub otlp_attributes: String,
}

/// Arguments of `explain`.
#[derive(Args, Clone, Debug)]
#[deprecated(note = "lacks newer commands and flags; run the program with `main_with_arguments`")]
pub struct ExplainArgs {
    /// Which job.
    #[command(flatten)]
    pub job: JobArgs,

    /// Output format
    #[arg(long, value_enum, default_value_t = PlanFormat::Text)]
    pub format: PlanFormat,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_types_are_parsed_from_todays_command_line() {
        let parse = |line: &str| Cli::try_parse_from(line.split(' ')).map(|cli| (cli.log, cli.command)).ok();
        let run = parse("tiderace run a.sql --changes --workers 2 --log json");
        assert!(matches!(run, Some((LogFormat::Json, Command::Run(RunArgs { changes: true, .. })))), "{run:?}");
        let serve = parse("tiderace serve --deploy-epoch 7");
        assert!(matches!(serve, Some((_, Command::Serve(ServeArgs { deploy_epoch: 7, .. })))), "{serve:?}");
        let explain = parse("tiderace explain a.sql --format dot");
        assert!(matches!(explain, Some((_, Command::Explain(ExplainArgs { format: PlanFormat::Dot, .. })))), "{explain:?}");
    }
}
