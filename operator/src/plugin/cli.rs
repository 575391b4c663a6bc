//! The command line of the plugin.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

const EXAMPLES: &str = "\
Examples:
  kubectl tiderace status                       list the jobs in the namespace
  kubectl tiderace status orders                one job: conditions, rates, lag, restarts, pods, events
  kubectl tiderace status orders --watch        the same, refreshed continuously
  kubectl tiderace console orders               open the job's web console
  kubectl tiderace check -f job.yaml            validate a manifest without applying it
  kubectl tiderace diff -f job.yaml             what applying it would do to the job's state
  kubectl tiderace rollback orders              return to the previous revision, with the state
  kubectl tiderace snapshot create orders       copy the state to a volume or to S3
  kubectl tiderace logs orders -f               follow the workers' logs
  kubectl tiderace restart orders               restart the job unchanged
  kubectl tiderace report orders                a tarball for a bug report, without secrets

Use kubectl apply and kubectl delete to create, update and delete jobs.
Exit codes: 0 success, 1 unhealthy job, 2 error, 3 the change would drop state.";

/// Inspect and control StreamingJobs.
#[derive(Debug, Parser)]
#[command(name = "kubectl-tiderace", bin_name = "kubectl tiderace", version, after_help = EXAMPLES, arg_required_else_help = true, max_term_width = 120)]
pub struct Cli {
    /// How the cluster is reached.
    #[command(flatten)]
    pub(crate) connection: Connection,

    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// How the cluster is reached.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Connection {
    /// Path to the kubeconfig file [default: $KUBECONFIG, else ~/.kube/config]
    #[arg(long, value_name = "FILE", global = true)]
    pub kubeconfig: Option<PathBuf>,

    /// The kubeconfig context to use [default: the current one]
    #[arg(long, value_name = "NAME", global = true)]
    pub context: Option<String>,

    /// The namespace [default: the context's]
    #[arg(short, long, value_name = "NAME", global = true)]
    pub namespace: Option<String>,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List jobs, or show the status of one in detail
    #[command(after_help = STATUS_HELP)]
    Status(StatusArgs),

    /// Show live usage per worker: rows per second, cores, state, lag, Raft role, vnodes, partitions
    #[command(
        after_help = "Examples:\n  kubectl tiderace top\n  kubectl tiderace top orders --watch\n  kubectl tiderace top --all-namespaces"
    )]
    Top(TopArgs),

    /// Open a job's web console in the browser
    #[command(
        after_help = "The job needs a role with monitor: true in spec.serving. If you may read the Secret with that role's password, you are signed in; otherwise the page asks for it."
    )]
    Console(ConsoleArgs),

    /// Validate a manifest in the cluster, with the image that would run it, without applying it
    #[command(after_help = CHECK_HELP)]
    Check(CheckArgs),

    /// Show a job's plan: nodes, keys, time, state and whether it is bounded
    #[command(
        after_help = "Examples:\n  kubectl tiderace explain orders\n  kubectl tiderace explain -f job.yaml --format dot | dot -Tsvg > plan.svg"
    )]
    Explain(ExplainArgs),

    /// Show what applying a manifest would do to the job's state
    #[command(after_help = DIFF_HELP)]
    Diff(CheckArgs),

    /// List the jobs that lack the newest default image, defaults or includes, and how far their rollout is
    #[command(
        after_help = "The chart's values jobs.rollout turn rollouts on, and pause them.\n\nExit code 1 if a rollout has failed."
    )]
    Rollout(RolloutArgs),

    /// List the revisions that a job has run
    #[command(after_help = "Each revision is a ConfigMap of that name, with its manifest and SQL.")]
    History(HistoryArgs),

    /// Return a job to an earlier revision, keeping its state
    #[command(after_help = ROLLBACK_HELP)]
    Rollback(RollbackArgs),

    /// Take and list snapshots of a job's state
    #[command(
        subcommand,
        after_help = "Restore a snapshot with spec.restoreFrom, and delete one with kubectl delete streamingsnapshot NAME."
    )]
    Snapshot(SnapshotCommand),

    /// Copy a file or folder from a worker, whose image has no tar for kubectl cp
    #[command(
        after_help = "Examples:\n  kubectl tiderace cp orders:totals ./totals\n  kubectl tiderace cp orders:totals ./totals-1 --worker 1\n\nThe worker must be running. That of a finished job stays for spec.podTtlSecondsAfterFinished."
    )]
    Cp(CopyArgs),

    /// Drain and stop a job, keeping its objects and volumes
    #[command(
        after_help = "The same as setting spec.state: Suspended. Argo CD and Flux revert this for jobs that they manage: change it in Git instead."
    )]
    Suspend(ChangeArgs),

    /// Start a suspended job
    #[command(after_help = "The same as setting spec.state: Running.")]
    Resume(ChangeArgs),

    /// Drain a job and start it again
    #[command(
        after_help = "Writes the annotation tiderace.dev/restart, which the operator acts on. The job resumes from its last checkpoint. Only a job without spec.storage and without checkpoints in S3 starts with empty state."
    )]
    Restart(RestartArgs),

    /// Read sources again, or write a job's result again, and reconcile its targets
    #[command(
        after_help = "Sets `resync.TABLE` in spec.config to the current time. Each target is reconciled in one commit, which also deletes the rows that the job's result lacks."
    )]
    Resync(ResyncArgs),

    /// Print the logs of a job's workers
    #[command(
        after_help = "Examples:\n  kubectl tiderace logs orders -f\n  kubectl tiderace logs orders --previous      the process before the last restart\n  kubectl tiderace logs orders --raw | jq ."
    )]
    Logs(LogsArgs),

    /// Collect diagnostics for a bug report in a tarball, without secrets
    #[command(after_help = REPORT_HELP)]
    Report(ReportArgs),
}

const STATUS_HELP: &str = "\
Examples:
  kubectl tiderace status
  kubectl tiderace status orders
  kubectl tiderace status orders --watch

Ready is True when the job is in its desired state: running, suspended or finished. Stalled means that it needs intervention.";

const CHECK_HELP: &str = "\
Examples:
  kubectl tiderace check -f job.yaml
  kubectl tiderace check -f job.yaml --image example.com/tiderace:1.4.2
  cat job.yaml | kubectl tiderace check -f -

The manifest's schema and rules are checked at once. Its SQL is planned by a pod of the job's image, which is deleted afterwards.
The exit code is 1 if the job is invalid.";

const DIFF_HELP: &str = "\
Examples:
  kubectl tiderace diff -f job.yaml && kubectl apply -f job.yaml

A pod of the manifest's image compares it with the revision that wrote the job's state. Nothing is changed.
Exit codes: 0 the state is kept, or upgrade.allowDroppedState names this revision; 1 the job cannot run; 3 state would be dropped.";

const ROLLBACK_HELP: &str = "\
Examples:
  kubectl tiderace rollback orders --dry-run
  kubectl tiderace rollback orders
  kubectl tiderace rollback orders --to orders-5d41402abc

Sets the job's SQL, image, settings, replicas, resources and template to those of the revision. The job goes on from its newest
checkpoint, so no output is repeated. If state would be dropped, nothing is changed and the exit code is 3. A job with
spec.autoscale keeps its size.";

const REPORT_HELP: &str = "\
Examples:
  kubectl tiderace report orders
  kubectl tiderace report orders -o /tmp/orders.tar.gz

The report contains the job, its objects, events, metrics, the current and previous logs of its workers, and the operator's logs.
Secrets are not read. Text that looks like a credential is redacted. Review the report before sharing it: it may contain SQL and rows.";

/// Arguments of `status`.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct StatusArgs {
    /// Name of the job [default: all jobs in the namespace]
    pub job: Option<String>,

    /// List jobs in all namespaces
    #[arg(short = 'A', long, conflicts_with = "job")]
    pub all_namespaces: bool,

    /// Refresh every two seconds, until Ctrl-C
    #[arg(short, long)]
    pub watch: bool,
}

/// Arguments of `top`.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct TopArgs {
    /// Name of the job [default: all jobs in the namespace]
    pub job: Option<String>,

    /// List jobs in all namespaces
    #[arg(short = 'A', long, conflicts_with = "job")]
    pub all_namespaces: bool,

    /// Refresh continuously, until Ctrl-C
    #[arg(short, long)]
    pub watch: bool,

    /// Interval over which rates are measured
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=60))]
    pub interval: u64,
}

/// How a plan is made.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct PlanningArgs {
    /// Image to plan with [default: the manifest's, else that of the deployed job or of another job in the namespace]
    #[arg(long)]
    pub image: Option<String>,

    /// How long to wait for the plan
    #[arg(long, value_name = "SECONDS", default_value_t = 120, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub timeout: u64,
}

/// Arguments of `check` and `diff`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CheckArgs {
    /// One or more jobs, and any of their ConfigMaps; '-' is stdin
    #[arg(short, long, value_name = "FILE")]
    pub filename: PathBuf,

    /// How it is planned.
    #[command(flatten)]
    pub planning: PlanningArgs,
}

/// Arguments of `rollout`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RolloutArgs {
    /// Show the jobs of all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
}

/// Arguments of `explain`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ExplainArgs {
    /// Name of a job in the cluster
    #[arg(required_unless_present = "filename", conflicts_with = "filename")]
    pub job: Option<String>,

    /// Read the job from a manifest instead; '-' is stdin
    #[arg(short, long, value_name = "FILE")]
    pub filename: Option<PathBuf>,

    /// Output format
    #[arg(long, value_enum, default_value_t = PlanFormat::Text)]
    pub format: PlanFormat,

    /// How it is planned.
    #[command(flatten)]
    pub planning: PlanningArgs,
}

/// The form of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PlanFormat {
    /// A human-readable tree
    Text,
    /// JSON
    Json,
    /// Graphviz DOT
    Dot,
}

impl PlanFormat {
    /// The value to pass to `tiderace explain`.
    pub fn word(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
            Self::Dot => "dot",
        }
    }
}

/// Arguments of `suspend`, `resume` and `restart`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ChangeArgs {
    /// The job
    pub job: String,

    /// Return without waiting for the result
    #[arg(long)]
    pub no_wait: bool,

    /// How long to wait for the result
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..=86400))]
    pub timeout: u64,
}

/// Arguments of `restart`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RestartArgs {
    /// The job, and how long to wait.
    #[command(flatten)]
    pub change: ChangeArgs,

    /// For a job in StateLost: delete all its volumes and start with empty state. Input is read again, so output repeats
    #[arg(long)]
    pub fresh: bool,
}

/// Arguments of `resync`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ResyncArgs {
    /// The job, and how long to wait.
    #[command(flatten)]
    pub change: ChangeArgs,

    /// Sources or sinks of the job [default: all sources that begin with a snapshot]
    pub tables: Vec<String>,
}

/// Arguments of `history`.
#[derive(Args, Clone, Debug)]
pub(crate) struct HistoryArgs {
    /// The job
    pub job: String,
}

/// Arguments of `rollback`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RollbackArgs {
    /// The job, and how long to wait.
    #[command(flatten)]
    pub change: ChangeArgs,

    /// The revision, as `history` lists it [default: the last other one that was ready]
    #[arg(long, value_name = "REVISION")]
    pub to: Option<String>,

    /// Show what would happen, and change nothing
    #[arg(long)]
    pub dry_run: bool,

    /// Roll back even if state is dropped
    #[arg(long)]
    pub allow_dropped_state: bool,
}

/// What to do with snapshots.
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Take a snapshot while the job runs, and wait until it is complete
    Create(SnapshotArgs),
    /// List snapshots, oldest first
    List(SnapshotListArgs),
}

/// Arguments of `snapshot create`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SnapshotArgs {
    /// The job, and how long to wait.
    #[command(flatten)]
    pub change: ChangeArgs,

    /// Name of the snapshot [default: JOB-DATE-TIME]
    #[arg(long)]
    pub name: Option<String>,

    /// Save it below this folder in S3 [default: as the job's spec.snapshots says, else on a volume]
    #[arg(long, value_name = "s3://BUCKET/PREFIX", conflicts_with = "storage_class")]
    pub uri: Option<String>,

    /// Save it on a volume of this StorageClass
    #[arg(long, value_name = "NAME")]
    pub storage_class: Option<String>,

    /// Keep the data when the StreamingSnapshot is deleted
    #[arg(long)]
    pub retain: bool,
}

/// Arguments of `snapshot list`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SnapshotListArgs {
    /// Name of the job, which may have been deleted [default: all jobs in the namespace]
    pub job: Option<String>,
}

/// Arguments of `cp`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CopyArgs {
    /// The job, and a path that is absolute or relative to the worker's working directory
    #[arg(value_name = "JOB:PATH")]
    pub source: String,

    /// The local file or folder to create
    pub destination: PathBuf,

    /// The worker to copy from
    #[arg(long, value_name = "ORDINAL", default_value_t = 0)]
    pub worker: u32,
}

/// Arguments of `console`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ConsoleArgs {
    /// The job
    pub job: String,

    /// The role to sign in as [default: the first with monitor: true]
    #[arg(long, value_name = "NAME")]
    pub role: Option<String>,

    /// The local port [default: a free one]
    #[arg(long)]
    pub port: Option<u16>,

    /// Print the address without starting a browser
    #[arg(long)]
    pub no_open: bool,
}

/// Arguments of `logs`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LogsArgs {
    /// The job
    pub job: String,

    /// Stream new lines as they are written
    #[arg(short, long)]
    pub follow: bool,

    /// Print the logs of the previous container instance
    #[arg(short, long)]
    pub previous: bool,

    /// Number of recent lines to print
    #[arg(long, value_name = "LINES", default_value_t = 200, value_parser = clap::value_parser!(i64).range(1..=1_000_000))]
    pub tail: i64,

    /// Print the worker's JSON unchanged
    #[arg(long)]
    pub raw: bool,
}

/// Arguments of `report`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReportArgs {
    /// The job
    pub job: String,

    /// Output file [default: ./tiderace-report-NAMESPACE-JOB.tar.gz]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,

    /// The namespace of the operator
    #[arg(long, value_name = "NAME", default_value = "tiderace-system")]
    pub operator_namespace: String,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_explains_itself() {
        for command in Cli::command().get_subcommands() {
            assert!(command.get_about().is_some() && command.get_after_help().is_some(), "{}", command.get_name());
            for argument in command.get_arguments() {
                assert!(argument.get_help().is_some(), "{} {}", command.get_name(), argument.get_id());
            }
        }
    }
}
