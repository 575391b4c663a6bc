//! The commands, each with its arguments and help.

use clap::builder::styling::{AnsiColor, Styles};
use clap::{Args, Parser, Subcommand};

use super::help;
use crate::args::{
    CheckCommand, CompletionArgs, ConnectorArgs, ErrorArgs, ExplainArgs, InspectArgs, JobArgs, ListArgs, LogFormat, ManArgs,
    QueryArgs, RunArgs, SchemaCommand, ServeArgs, TestArgs, TopArgs,
};
use crate::{diff, inspect, savepoint};

const STYLES: Styles = Styles::styled()
    .header(AnsiColor::Green.on_default().bold())
    .usage(AnsiColor::Green.on_default().bold())
    .literal(AnsiColor::Cyan.on_default().bold())
    .placeholder(AnsiColor::Cyan.on_default());

/// Run, test and inspect streaming SQL jobs, and query files.
#[derive(Debug, Parser)]
#[command(name = "tiderace", version, after_help = help::MAIN, styles = STYLES, arg_required_else_help = true, max_term_width = 120)]
pub(crate) struct Cli {
    /// Format of errors, progress and the summary on stderr
    #[arg(long, value_enum, default_value_t = LogFormat::Text, global = true, env = "TIDERACE_LOG_FORMAT", hide_env = true)]
    pub log: LogFormat,

    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a job until its input ends or you press Ctrl-C
    #[command(after_help = help::RUN)]
    Run(RunArgs),

    /// Monitor the jobs running on this machine: rates, state size and bottlenecks
    #[command(after_help = help::TOP)]
    Top(TopArgs),

    /// Query files with SQL and print the result as a table, CSV, JSON or Parquet
    #[command(after_help = help::QUERY)]
    Query(QueryArgs),

    /// Print the CREATE TABLE statements for a file, a lake table, a database or a schema registry
    #[command(after_help = help::SCHEMA)]
    Schema(SchemaCommand),

    /// Check a job for errors without running it
    #[command(after_help = help::CHECK)]
    Check(CheckCommand),

    /// Show a job's plan: operators, keys, time columns and state bounds
    #[command(after_help = help::EXPLAIN)]
    Explain(ExplainArgs),

    /// Show what an edit does to a job's state, without running it
    #[command(after_help = diff::HELP)]
    Diff(diff::DiffArgs),

    /// Save a job's state to a folder or an S3 bucket
    #[command(after_help = savepoint::HELP)]
    Savepoint(savepoint::SavepointArgs),

    /// Read a job's sources again, or write its result again, and reconcile its targets
    #[command(after_help = crate::resync::HELP)]
    Resync(crate::resync::ResyncArgs),

    /// Compare a job's targets with its result, and print the keys that differ
    #[command(after_help = crate::verify::HELP)]
    Verify(crate::verify::VerifyArgs),

    /// Run jobs on test input and compare their output with the expected rows
    #[command(after_help = help::TEST)]
    Test(TestArgs),

    /// Run as a worker on Kubernetes or a plain machine, with an admin API, health probes and metrics
    #[command(after_help = help::SERVE)]
    Serve(ServeArgs),

    /// Copy a running job's views, and answer its clients through its restarts
    #[command(after_help = crate::reader::HELP)]
    Read(crate::reader::ReadArgs),

    /// List the SQL functions
    Functions(ListArgs),

    /// List the connectors and formats, or show the options of one
    #[command(after_help = help::CONNECTORS)]
    Connectors(ConnectorArgs),

    /// Explain an error code
    #[command(after_help = "Example:\n  tiderace error TR-1001")]
    Error(ErrorArgs),

    /// Show a job's state, or inspect, verify or repair log and checkpoint files
    #[command(after_help = help::INSPECT)]
    Inspect(InspectCommand),

    #[command(flatten)]
    Transfer(crate::snapshot_commands::Command),

    /// Generate a shell completion script
    #[command(after_help = help::COMPLETIONS)]
    Completions(CompletionArgs),

    /// Drop the PostgreSQL replication slots of a job that will never run again
    #[command(after_help = help::DROP_SLOTS)]
    DropSlots(JobArgs),

    /// Generate the man pages
    #[command(hide = true)]
    Man(ManArgs),
}

/// `tiderace inspect`: a job's state, or files of one kind.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true, disable_help_subcommand = true)]
pub(crate) struct InspectCommand {
    #[command(subcommand)]
    pub subject: Option<InspectSubject>,

    #[command(flatten)]
    pub files: Option<InspectArgs>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum InspectSubject {
    /// Show the size of each operator's state in a checkpoint or savepoint, or its rows
    #[command(after_help = inspect::state::HELP)]
    State(inspect::state::StateArgs),

    /// List the savepoints and snapshots in a folder of an S3 bucket, the newest first
    Savepoints(inspect::savepoints::SavepointsArgs),
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn run_takes_all_its_options() {
        let cli = Cli::try_parse_from([
            "tiderace",
            "run",
            "job.sql",
            "-D",
            "a=1=2",
            "-Db=",
            "--set",
            "engine.tick=50ms",
            "--cores",
            "2",
            "--memory",
            "8Gi",
            "--query",
            "SELECT 1",
            "--log",
            "json",
        ])
        .unwrap();
        assert_eq!(cli.log, LogFormat::Json);

        let Command::Run(run) = cli.command else { panic!("{:?}", cli.command) };
        assert_eq!(run.job.variables, [("a".to_owned(), "1=2".to_owned()), ("b".to_owned(), String::new())]);
        assert_eq!(run.job.settings, [("engine.tick".to_owned(), "50ms".to_owned())]);
        assert_eq!((run.job.cores, run.memory.unwrap().bytes()), (Some(2), 8 << 30));
        assert_eq!(run.query, ["SELECT 1"]);
    }

    #[test]
    fn wrong_usage_is_told_as_such() {
        for arguments in [
            &["tiderace", "run"][..],
            &["tiderace", "run", "a.sql", "-D", "novalue"],
            &["tiderace", "run", "a.sql", "-D", "=x"],
            &["tiderace", "run", "a.sql", "-D", "a b=x"],
            &["tiderace", "run", "a.sql", "--cores", "0"],
            &["tiderace", "run", "a.sql", "--memory", "much"],
            &["tiderace", "dance"],
            &["tiderace", "explain", "a.sql", "--format", "png"],
        ] {
            let error = Cli::try_parse_from(arguments).unwrap_err();
            assert_eq!(error.exit_code(), 2, "{arguments:?}");
        }
    }
}
