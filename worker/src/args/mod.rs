//! The arguments of the commands: names, defaults and help.

pub(crate) mod restore;
pub(crate) mod serving;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, ValueEnum};
use clap_complete::Shell;
use tiderace_crds::{MemorySize, admin};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::remote::is_remote;
use tiderace_node::config::TERMINATION_LOG;

use self::restore::RestoreArgs;
use self::serving::{ListenArgs, ServingArgs};

/// Where the kubelet reads why a container has ended.
/// The flags that don't apply to workers which find each other.
const SET_BY_GOSSIP: [&str; 4] = ["planner", "workers", "peers", "deploy_epoch"];
const PREVIOUS_DIRECTORY_VARIABLE: &str = "TIDERACE_PREVIOUS_DIRECTORY";

/// How messages are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// `tiderace top`.
#[derive(Debug, Args)]
#[non_exhaustive]
pub struct TopArgs {
    /// Job name or process ID [default: all of your jobs]
    pub job: Option<String>,

    /// Print one snapshot and exit
    #[arg(long)]
    pub once: bool,
}

/// Which job, and what its text refers to.
#[derive(Args, Clone, Debug)]
pub struct JobArgs {
    /// A StreamingJob manifest (.yaml, .yml), a SQL file (.sql), a directory with job.yaml and job.sql, or '-' for stdin
    pub job: PathBuf,

    /// Set the value of ${NAME} in the SQL (may be repeated)
    #[arg(short = 'D', long = "define", value_name = "NAME=VALUE", value_parser = variable)]
    pub variables: Vec<(String, String)>,

    /// Set a configuration key, like SET in SQL; overrides the manifest (may be repeated)
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    pub settings: Vec<(String, String)>,

    /// Directory with one file for each SECRET 'name' in the SQL
    #[arg(long, value_name = "DIR")]
    pub secrets: Option<PathBuf>,

    /// Number of cores to use [default: from the manifest, or all available cores]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub cores: Option<u16>,
}

/// Arguments of `run`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RunArgs {
    /// Which job.
    #[command(flatten)]
    pub job: JobArgs,

    /// Memory limit for state, such as 8Gi or 512Mi [default: from the manifest, or half of the available memory]
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    pub memory: Option<MemorySize>,

    /// Spill state that exceeds the memory limit to DIR, which is emptied on start and exit [default: fail instead]
    #[arg(long, value_name = "DIR", value_parser = directory(false))]
    pub state_dir: Option<PathBuf>,

    /// Write checkpoints to DIR or an s3://, gs:// or abfss:// URL, and resume from the latest one there [default: no checkpoints]
    #[arg(long, value_name = "DIR", value_parser = directory(true))]
    pub checkpoint_dir: Option<PathBuf>,

    /// Query the job's materialized views after the input ends (may be repeated)
    #[arg(long, value_name = "SELECT")]
    pub query: Vec<String>,

    /// Print each change of a bare SELECT as it happens, instead of a final table
    #[arg(long)]
    pub changes: bool,

    /// Run on N worker processes, as on Kubernetes; --cores and --memory apply to each [default: run in this process]
    #[arg(long, value_name = "N", value_parser = worker_count())]
    pub workers: Option<u16>,

    /// Keep each worker's state in the folders of N workers, so that others can take over if one is lost [default: spec.storage.copies, or 1]
    #[arg(long, value_name = "N", requires = "workers", value_parser = clap::value_parser!(u16).range(1..=5))]
    pub copies: Option<u16>,

    #[command(flatten)]
    pub serving: ListenArgs,

    #[command(flatten)]
    pub pinning: Pinning,

    #[command(flatten)]
    pub restore: RestoreArgs,
}

/// Whether cores are pinned to CPUs.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Pinning {
    /// Do not pin cores to CPUs [default: pin them if the number of cores equals the number of available CPUs]
    #[arg(long, env = "TIDERACE_NO_PIN", hide_env = true, value_parser = clap::builder::FalseyValueParser::new())]
    pub no_pin: bool,
}

const LINK_TIMEOUT_VARIABLE: &str = "TIDERACE_LINK_TIMEOUT";

fn worker_count() -> clap::builder::RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..=i64::from(admin::WORKERS_MAX))
}

/// Arguments of `query`.
#[derive(Args, Clone, Debug)]
pub struct QueryArgs {
    /// SQL statements separated by `;`, or '-' to read them from stdin
    pub sql: String,

    /// Output format [default: inferred from the --output file name, or table]
    #[arg(long, value_enum)]
    pub format: Option<AnswerFormat>,

    /// Write the result to FILE, atomically
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,

    /// Overwrite the output file if it exists
    #[arg(long, requires = "output")]
    pub overwrite: bool,

    /// Maximum number of rows in a table, or 'all' [default: 100 on a terminal, otherwise all]
    #[arg(long, value_name = "N", value_parser = rows_shown)]
    pub rows: Option<RowsShown>,

    /// Set a configuration key, such as table.local-time-zone=Europe/Berlin or on_error=skip (may be repeated)
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    pub settings: Vec<(String, String)>,

    /// Memory limit; larger sorts and aggregations spill to disk, and larger joins fail [default: half of the available memory]
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    pub memory: Option<MemorySize>,
}

/// The process's arguments. SQL that begins with a `--` comment gets a leading blank, so that it isn't parsed as an option.
pub(crate) fn process_arguments() -> Vec<std::ffi::OsString> {
    let mut arguments: Vec<_> = std::env::args_os().collect();
    let is_sql = |text: &&str| text.starts_with("--") && text.contains('\n') && !text.starts_with("--set=");
    for argument in arguments.iter_mut().skip_while(|argument| argument.as_os_str() != "query") {
        if let Some(sql) = argument.to_str().filter(is_sql) {
            *argument = format!(" {sql}").into();
        }
    }
    arguments
}

/// Parses a name or an IP address into the form that a port can follow.
fn host(text: &str) -> Result<String, String> {
    let is_name = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    match text.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => Err("expected an address at which other hosts reach it".to_owned()),
        Ok(IpAddr::V6(address)) => Ok(format!("[{address}]")),
        _ if is_name => Ok(text.to_ascii_lowercase()),
        _ => Err("expected a host name or an IP address, without a port; all workers use the same ports".to_owned()),
    }
}

/// The extension of a file in lower case, ignoring a final `.gz`.
pub(crate) fn format_extension(path: &std::path::Path) -> Option<String> {
    let name = path.file_name()?.to_string_lossy().to_ascii_lowercase();
    Some(name.strip_suffix(".gz").unwrap_or(&name).rsplit_once('.')?.1.to_owned())
}

/// The output format of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AnswerFormat {
    /// Aligned table
    Table,
    /// One JSON object per line
    Json,
    /// CSV with a header; NULL is an empty field, and an empty string is ""
    Csv,
    /// Apache Parquet
    Parquet,
}

impl AnswerFormat {
    /// Infers the format from the file name; stdout gets a table.
    pub(crate) fn of_path(path: Option<&std::path::Path>) -> Result<Self, Diagnostic> {
        let Some(path) = path.filter(|path| *path != std::path::Path::new("-")) else { return Ok(Self::Table) };
        Ok(match format_extension(path).as_deref() {
            Some("csv" | "tsv") => Self::Csv,
            Some("json" | "jsonl" | "ndjson") => Self::Json,
            Some("parquet") => Self::Parquet,
            Some("txt") => Self::Table,
            _ => {
                let message = format!("cannot infer the output format from the file name '{}'", path.display());
                return Err(Diagnostic::new(Code::InvalidConfig, message).hint("add --format csv, json, parquet or table"));
            }
        })
    }
}

/// How many rows a table shows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RowsShown {
    /// A limited number on a terminal, otherwise all.
    #[default]
    Auto,
    /// All.
    All,
    /// At most this many.
    First(usize),
}

/// Arguments of `schema`.
#[derive(Args, Clone, Debug)]
pub struct SchemaArgs {
    /// A file, a directory, a glob pattern, '-' for stdin, or the URL of a database or a schema registry
    pub file: String,

    /// Name of the table [default: derived from the file name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,

    /// Scan whole files instead of sampling their first rows
    #[arg(long)]
    pub all: bool,
}

/// All arguments of `schema`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SchemaCommand {
    /// What to describe.
    #[command(flatten)]
    pub table: SchemaArgs,

    /// With a URL: describe only this table or topic
    #[arg(long = "table", value_name = "TABLE")]
    pub only: Option<String>,

    /// With the URL of a database: jdbc, postgres-cdc or mysql-cdc [default: jdbc]
    #[arg(long, value_name = "NAME")]
    pub connector: Option<String>,

    /// With a URL: add an option to each table (may be repeated)
    #[arg(long = "with", value_name = "KEY=VALUE", value_parser = variable)]
    pub options: Vec<(String, String)>,

    /// Take FILE as catalog.database.table of a catalog that this job creates, or as catalog.database of a jdbc catalog
    #[arg(long, value_name = "JOB", conflicts_with_all = ["name", "all", "only", "connector", "options"])]
    pub job: Option<PathBuf>,

    /// Set the value of ${NAME} in the job's SQL (may be repeated)
    #[arg(short = 'D', long = "define", value_name = "NAME=VALUE", value_parser = variable, requires = "job")]
    pub variables: Vec<(String, String)>,

    /// Directory with one file for each SECRET 'name' in the job's SQL, or with the file 'password' for a URL
    #[arg(long, value_name = "DIR")]
    pub secrets: Option<PathBuf>,
}

/// Arguments of `check`.
#[derive(Args, Clone, Debug)]
pub struct CheckArgs {
    /// Which job.
    #[command(flatten)]
    pub job: JobArgs,

    /// Output format: text on stderr, or the response of the admin API's plan:check on stdout
    #[arg(long, value_enum, default_value_t = CheckFormat::Text)]
    pub format: CheckFormat,

    /// With --format json, also write the result to FILE, truncated to the 4 KiB of a container's termination message
    #[arg(long, value_name = "FILE")]
    pub termination_log: Option<PathBuf>,
}

/// `check`, with the flags that [`CheckArgs`] lacks.
#[derive(Args, Clone, Debug)]
pub(crate) struct CheckCommand {
    #[command(flatten)]
    pub check: CheckArgs,

    /// Connect to the source of CREATE DATABASE … AS DATABASE, and report the tables that cannot be copied; changes nothing there
    #[arg(long)]
    pub connect: bool,

    /// With --format json: the revision that wrote the job's state, to compare it with; it need not exist
    #[arg(long, hide = true, default_value = admin::PREVIOUS_DIRECTORY, env = PREVIOUS_DIRECTORY_VARIABLE)]
    pub previous_directory: PathBuf,

    /// The plan version that the worker of that revision has reported
    #[arg(long, hide = true, env = admin::PREVIOUS_PLAN_VERSION_VARIABLE)]
    pub previous_plan_version: Option<u32>,
}

/// The output format of `check`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum CheckFormat {
    /// Human-readable text
    Text,
    /// JSON
    Json,
}

/// Arguments of `test`.
#[derive(Args, Clone, Debug)]
pub struct TestArgs {
    /// Test files (JOB.test.yaml), jobs that have one, or directories [default: the current directory]
    pub paths: Vec<PathBuf>,

    /// Run only the cases whose name contains NAME
    #[arg(long, value_name = "NAME")]
    pub filter: Option<String>,

    /// Set the value of ${NAME} in the SQL; overrides the test file's `variables` (may be repeated)
    #[arg(short = 'D', long = "define", value_name = "NAME=VALUE", value_parser = variable)]
    pub variables: Vec<(String, String)>,

    /// Set a configuration key; overrides the manifest (may be repeated)
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    pub settings: Vec<(String, String)>,

    /// Number of cores (threads) for each case; the output does not depend on it
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub cores: u16,

    /// Time limit for each case
    #[arg(long, value_name = "TIME", default_value = "60 s", value_parser = duration)]
    pub timeout: Duration,

    /// Also write a JUnit XML report to FILE
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,

    /// Replace the expected rows in the test files with the actual rows
    #[arg(long)]
    pub update: bool,

    /// Create a test file next to each given job
    #[arg(long, conflicts_with_all = ["filter", "junit", "update"], requires = "paths")]
    pub init: bool,
}

/// Arguments of `serve`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ServeArgs {
    /// Read flags from a TOML file, whose keys are their names
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// On a plain machine: the name or IP address at which the other workers reach this one
    #[arg(long, value_name = "HOST", value_parser = host, conflicts_with_all = SET_BY_GOSSIP)]
    pub address: Option<String>,

    /// On a plain machine: the name or IP address of any other worker
    #[arg(long, value_name = "HOST", value_parser = host, conflicts_with_all = SET_BY_GOSSIP)]
    pub join: Option<String>,

    /// On a plain machine: the other workers share the vnodes of one that is gone for this long (at least 3s), and edit the job without it
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = share_delay)]
    pub share_delay: Duration,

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

    /// Which state to start from, as JSON. Without it, a changed job starts with empty state
    #[arg(long, value_name = "JSON", env = admin::START_VARIABLE, hide_env = true)]
    pub start_order: Option<String>,

    /// The last rescale, as JSON, which replaces --deploy-epoch, --workers and --start-order. Empty allows a first one
    #[arg(long, value_name = "JSON", env = admin::v1::RESCALE_VARIABLE, hide_env = true)]
    pub rescale: Option<String>,

    /// Directory with the revision that wrote the state, like --job-directory; it need not exist
    #[arg(long, value_name = "DIR", default_value = admin::PREVIOUS_DIRECTORY, env = PREVIOUS_DIRECTORY_VARIABLE, hide_env = true)]
    pub previous_directory: PathBuf,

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
    #[arg(long, value_name = "FILE", default_value = TERMINATION_LOG, env = "TIDERACE_TERMINATION_LOG", hide_env = true)]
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

    /// Number of workers of the job
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = worker_count())]
    pub workers: u16,

    /// Addresses of all workers: a HOST:PORT pattern containing {ordinal}, or a comma-separated list
    #[arg(long, value_name = "ADDRESSES", env = admin::PEERS_VARIABLE, hide_env = true)]
    pub peers: Option<String>,

    /// Index of this worker, starting at 0 [default: the number at the end of --pod-name]
    #[arg(long, value_name = "N")]
    pub ordinal: Option<u16>,

    /// Name of the pod
    #[arg(long, value_name = "NAME", env = admin::POD_NAME_VARIABLE, hide_env = true)]
    pub pod_name: Option<String>,

    /// IP address of the pod, advertised to the other workers so that they need not wait for DNS
    #[arg(long, value_name = "ADDRESS", env = admin::POD_IP_VARIABLE, hide_env = true)]
    pub pod_ip: Option<IpAddr>,

    /// Port for traffic between workers (mTLS) [default: this worker's port in --peers]
    #[arg(long, value_name = "PORT")]
    pub peer_port: Option<u16>,

    /// A second port of the admin API, on which workers fetch state from each other [default: --admin-port]
    #[arg(long, value_name = "PORT")]
    pub transfer_port: Option<u16>,

    /// Abort the current run when another worker is silent for this long [default: 5 s; with copies, 3 s]
    #[arg(long, value_name = "TIME", env = LINK_TIMEOUT_VARIABLE, hide_env = true, value_parser = duration)]
    pub link_timeout: Option<Duration>,

    /// The other workers take over from one that is gone for this long [default: 10 s with checkpoints in S3; with copies, 2 s]
    #[arg(long, value_name = "TIME", env = "TIDERACE_FAILOVER_TIMEOUT", hide_env = true, value_parser = duration)]
    pub failover_timeout: Option<Duration>,

    /// Name of this worker's machine; copies of its state go to other machines where possible
    #[arg(long, value_name = "NAME", env = admin::NODE_VARIABLE, hide_env = true)]
    pub node: Option<String>,

    /// Name of this worker's zone; copies of its state go to other zones where possible
    #[arg(long, value_name = "NAME", env = admin::ZONE_VARIABLE, hide_env = true)]
    pub zone: Option<String>,

    /// Other jobs use the same CPUs: neither pin nor spin, and report throttling
    #[arg(long, env = admin::SHARES_CORES_VARIABLE, hide_env = true, value_parser = clap::builder::FalseyValueParser::new())]
    pub shares_cores: bool,

    #[command(flatten)]
    pub serving: ServingArgs,

    #[command(flatten)]
    pub pinning: Pinning,
}

/// Arguments of `explain`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ExplainArgs {
    /// Which job.
    #[command(flatten)]
    pub job: JobArgs,

    /// Output format
    #[arg(long, value_enum, default_value_t = PlanFormat::Text)]
    pub format: PlanFormat,

    /// Also print the plan of each query after each planner pass, even if planning fails
    #[arg(long, conflicts_with = "format")]
    pub trace: bool,
}

/// The output format of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PlanFormat {
    /// Human-readable tree
    Text,
    /// JSON
    Json,
    /// Graphviz source
    Dot,
    /// SVG diagram
    Svg,
    /// HTML page with the diagram and the details of each node
    Html,
}

/// Arguments of `functions`.
#[derive(Args, Clone, Debug)]
pub struct ListArgs {
    /// Output format
    #[arg(long, value_enum, default_value_t = ListFormat::Text)]
    pub format: ListFormat,
}

/// The output format of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ListFormat {
    /// Aligned table
    Text,
    /// JSON
    Json,
    /// Markdown
    Markdown,
}

/// Arguments of `connectors`.
#[derive(Args, Clone, Debug)]
pub struct ConnectorArgs {
    /// Connector or format whose options to show
    pub name: Option<String>,

    /// The output format.
    #[command(flatten)]
    pub list: ListArgs,
}

/// Arguments of `error`.
#[derive(Args, Clone, Debug)]
pub struct ErrorArgs {
    /// Error code, such as TR-1001 or 1001
    pub code: String,
}

/// Arguments of `inspect`.
#[derive(Args, Clone, Debug)]
pub struct InspectArgs {
    /// What to inspect
    #[arg(value_enum)]
    pub kind: InspectKind,

    /// The directory, or one of its files
    pub path: PathBuf,

    /// Print JSON
    #[arg(long)]
    pub json: bool,

    /// Verify the checksums of all data, and fail if any is damaged
    #[arg(long)]
    pub verify: bool,

    /// Show the first N entries of a log
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub entries: usize,

    /// Checkpoint version [default: the latest]
    #[arg(long, value_name = "VERSION")]
    pub version: Option<u64>,

    /// Repair a damaged log or checkpoint directory. MODIFIES FILES, keeps backups, and reports what was lost
    #[arg(long, value_enum, value_name = "POLICY")]
    pub repair: Option<RepairKind>,
}

/// What is inspected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum InspectKind {
    /// A write-ahead log
    Wal,
    /// A log
    Log,
    /// The tables of one checkpoint (reads all of its data)
    Shard,
    /// All checkpoints of a directory
    Checkpoint,
    /// One checkpoint's manifest
    Manifest,
    /// A shard's page-based checkpoints and their segments
    Pages,
    /// A checkpoint of a key-value store, with its sessions
    Kv,
    /// The error history in a worker's working directory
    Exceptions,
    /// The I/O backend of a directory, io_uring or threads (writes a temporary file)
    Device,
}

/// What a repair keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RepairKind {
    /// Keep everything before the first damaged record
    Truncate,
    /// Keep all intact records and skip the damaged ones
    Skip,
    /// For checkpoints: fall back to the latest intact one, and rename newer damaged ones
    SetAside,
}

/// Arguments of `completions`.
#[derive(Args, Clone, Debug)]
pub struct CompletionArgs {
    /// The shell
    #[arg(value_enum)]
    pub shell: Shell,
}

/// Arguments of `man`.
#[derive(Args, Clone, Debug)]
pub struct ManArgs {
    /// Output directory, created if it does not exist
    pub folder: PathBuf,
}

/// Rejects URLs such as `s3://bucket` or `file:/data`, which would otherwise become a directory named `s3:` or `file:`.
pub(crate) fn directory(accepts_s3: bool) -> impl TypedValueParser<Value = PathBuf> {
    let is_scheme = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_alphabetic())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    };

    PathBufValueParser::new().try_map(move |path| {
        let is_url = path.to_string_lossy().trim_start().split_once(":/").is_some_and(|(scheme, _)| is_scheme(scheme));
        match (is_url, accepts_s3) {
            (true, true) if !is_remote(&path) => Err("expected the path of a local directory or an s3://, gs:// or abfss:// URL"),
            (true, false) => Err("expected the path of a local directory, not a URL"),
            _ => Ok(path),
        }
    })
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    if key.trim().is_empty() {
        return Err("the name before '=' is empty".to_owned());
    }
    Ok((key.trim().to_owned(), value.to_owned()))
}

pub(crate) fn variable(text: &str) -> Result<(String, String), String> {
    let (name, value) = pair(text)?;
    let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
    if is_word { Ok((name, value)) } else { Err(format!("invalid name '{name}': use letters, digits, '_', '-' and '.'")) }
}

pub(crate) fn rows_shown(text: &str) -> Result<RowsShown, String> {
    match text {
        "all" => Ok(RowsShown::All),
        _ => text.parse().map(RowsShown::First).map_err(|_| "expected a number or 'all'".to_owned()),
    }
}

pub(crate) fn setting(text: &str) -> Result<(String, String), String> {
    pair(text)
}

/// Any shorter, and one lost answer would move vnodes.
fn share_delay(text: &str) -> Result<Duration, String> {
    Some(duration(text)?).filter(|delay| delay.as_secs() >= 3).ok_or_else(|| "expected at least 3s".to_owned())
}

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let duration = tiderace_engine::connect::parse_duration(text).filter(|duration| !duration.is_zero());
    duration.ok_or_else(|| "expected a duration such as '10 s' or '500ms'".to_owned())
}

pub(crate) fn memory(text: &str) -> Result<MemorySize, String> {
    // `GiB` is `Gi` to Kubernetes; people write both.
    MemorySize::parse(text.strip_suffix('B').unwrap_or(text)).ok_or_else(|| "expected a size such as 8Gi or 512Mi".to_owned())
}
