//! The command line of `tiderace-operator`.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;

use axum::http::Uri;
use clap::{Args as _, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum};
use tiderace_crds::v1alpha1::{Defaults, UpgradeMode};
use tiderace_telemetry::Endpoint;

use crate::model::names::metric_label;

const EXAMPLES: &str = concat!(
    "\
Examples:
  tiderace-operator run --default-image ghcr.io/tiderace/tiderace:",
    env!("CARGO_PKG_VERSION"),
    "
  tiderace-operator run --watch-namespace shop --watch-namespace billing
  tiderace-operator render job.yaml          print a job's objects; needs no cluster
  tiderace-operator crds | kubectl apply --server-side -f -
  tiderace-operator rbac                     print the RBAC rules that `run` needs

`run` connects like kubectl: with the pod's service account, or else with KUBECONFIG."
);

/// Kubernetes operator that runs StreamingJobs.
#[derive(Debug, Parser)]
#[command(name = "tiderace-operator", version, after_help = EXAMPLES, arg_required_else_help = true, max_term_width = 120)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the controller
    Run(Box<RunArgs>),
    /// Check that the CRDs are installed, permissions are granted and a leader is elected
    Check(CheckArgs),
    /// Print the objects that the operator would create for a job
    Render(RenderArgs),
    /// Print the RBAC rules that `run` needs: `own` (its namespace), `jobs` (each namespace with jobs), `cluster`
    Rbac,
    /// Print the custom resource definitions
    Crds,
}

/// How log lines are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// Arguments of `run`.
#[derive(clap::Args, Debug)]
pub struct RunArgs {
    /// Image for jobs that do not set spec.image
    #[arg(long, value_name = "IMAGE", env = "TIDERACE_DEFAULT_IMAGE", default_value = concat!("ghcr.io/tiderace/tiderace:", env!("CARGO_PKG_VERSION")))]
    pub default_image: String,

    /// imagePullPolicy of worker and plan check pods [default: the Kubernetes default]
    #[arg(long, value_name = "POLICY", value_parser = ["Always", "IfNotPresent", "Never"])]
    pub image_pull_policy: Option<String>,

    /// Namespace to watch (may be repeated) [default: all]
    #[arg(long = "watch-namespace", value_name = "NAMESPACE")]
    pub watch_namespaces: Vec<String>,

    /// Name of the Lease for leader election
    #[arg(long, value_name = "NAME", default_value = "tiderace-operator")]
    pub lease_name: String,

    /// Namespace of that Lease, and of the operator's pods
    #[arg(long, value_name = "NAMESPACE", env = "POD_NAMESPACE", default_value = "default")]
    pub lease_namespace: String,

    /// Unique identity for leader election [default: the host name and a number]
    #[arg(long, value_name = "NAME", env = "POD_NAME")]
    pub identity: Option<String>,

    /// Address to listen on
    #[arg(long, value_name = "ADDRESS", default_value_t = IpAddr::V6(Ipv6Addr::UNSPECIFIED))]
    pub listen_address: IpAddr,

    /// Port of /livez, /readyz and /metrics
    #[arg(long, value_name = "PORT", default_value_t = 8080)]
    pub health_port: u16,

    /// Log format; RUST_LOG sets the level
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,

    /// OTLP/HTTP collector for the operator's spans: http://HOST:PORT
    #[arg(long, value_name = "URL", env = "OTEL_EXPORTER_OTLP_ENDPOINT")]
    pub otlp_endpoint: Option<Endpoint>,

    /// Allow new jobs to violate the "restricted" Pod Security Standard. Anyone who can create a job can then take over nodes
    #[arg(long)]
    pub allow_privileged_pods: bool,

    /// Default image pull Secret, looked up in each job's namespace (may be repeated)
    #[arg(long, value_name = "NAME")]
    pub image_pull_secret: Vec<String>,

    /// Label to add to every PodMonitor (may be repeated)
    #[arg(long, value_name = "KEY=VALUE", value_parser = label)]
    pub pod_monitor_label: Vec<(String, String)>,

    /// OTLP/HTTP collector for workers' spans; applies from a worker's next start
    #[arg(long, value_name = "URL")]
    pub worker_otlp_endpoint: Option<Endpoint>,

    /// Number of jobs to reconcile concurrently
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub concurrency: u16,

    /// Planner that checks jobs with the default image: http://HOST:PORT. If it does not respond, a Job checks the plan
    #[arg(long, value_name = "URL", value_parser = plain_url)]
    pub planner_url: Option<Uri>,

    /// Lifetime of a job's certificates. They are renewed after two thirds of it; their CA is valid four times as long
    #[arg(long, value_name = "DAYS", default_value_t = 90, value_parser = clap::value_parser!(u16).range(1..=3650))]
    pub certificate_days: u16,

    /// Serve the validating webhook
    #[arg(long)]
    pub webhook: bool,

    /// Port of the webhook
    #[arg(long, value_name = "PORT", default_value_t = 9443)]
    pub webhook_port: u16,

    /// Name of the webhook's Service, in the operator's namespace
    #[arg(long, value_name = "NAME", default_value = "tiderace-webhook")]
    pub webhook_service: String,

    /// The ValidatingWebhookConfiguration into which the operator writes its own CA
    #[arg(long, value_name = "NAME")]
    pub webhook_configuration: Option<String>,

    /// Directory with an externally managed tls.crt and tls.key (from cert-manager, for example), instead of the operator's own CA
    #[arg(long, value_name = "FOLDER", conflicts_with = "webhook_configuration")]
    pub webhook_certificate_directory: Option<PathBuf>,
}

// Further arguments of `run`: programs can build a `RunArgs`, so it gains no fields. A doc comment would replace the help of `run`.
#[derive(clap::Args, Debug, Default)]
pub(crate) struct JobDefaults {
    /// Upgrade mode of jobs that do not set spec.upgrade.mode: Savepoint, LastState or Stateless [default: keep the state if it
    /// fits]
    #[arg(long, value_name = "MODE", value_parser = upgrade_mode)]
    pub default_upgrade_mode: Option<UpgradeMode>,

    /// Run the default image only on nodes of this architecture; applies from a job's next change [default: any]
    #[arg(long, value_name = "ARCH", value_parser = ["amd64", "arm64"])]
    pub worker_architecture: Option<String>,

    /// Nodes are added on demand, so do not hold a change back until the existing ones have room for all its workers
    #[arg(long)]
    pub node_autoscaler: bool,

    /// Defaults for resources, template, seccomp, monitoring and restartPolicy of all jobs
    #[arg(long, value_name = "JSON", value_parser = defaults)]
    pub job_defaults: Option<Defaults>,

    /// Defaults for the jobs of a namespace, which take precedence (may be repeated)
    #[arg(long, value_name = "NAMESPACE=JSON", value_parser = namespace_defaults)]
    pub namespace_defaults: Vec<(String, Defaults)>,

    /// Roll out a new default image, new defaults and changed includes to this many jobs at a time; 0 turns rollouts off
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub rollout_max_concurrent: usize,

    /// Let a rollout begin with no further job
    #[arg(long)]
    pub rollout_paused: bool,

    /// Label of jobs to add to their metrics (may be repeated)
    #[arg(long, value_name = "KEY", value_parser = job_label)]
    pub metric_label: Vec<String>,
}

fn defaults(text: &str) -> Result<Defaults, String> {
    serde_json::from_str(text).map_err(|error| error.to_string())
}

fn namespace_defaults(text: &str) -> Result<(String, Defaults), String> {
    let (namespace, json) = text.split_once('=').ok_or("expected NAMESPACE=JSON")?;
    Ok((namespace.to_owned(), defaults(json)?))
}

fn job_label(key: &str) -> Result<String, String> {
    metric_label(key).map(|_| key.to_owned()).ok_or_else(|| "metrics cannot have a label of that name".to_owned())
}

/// Parses a command line.
pub(crate) fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<(Cli, JobDefaults), clap::Error> {
    let command =
        Cli::command().mut_subcommands(|sub| if sub.get_name() == "run" { JobDefaults::augment_args(sub) } else { sub });
    let matches = command.try_get_matches_from(arguments)?;
    let defaults = matches.subcommand_matches("run").map(JobDefaults::from_arg_matches).transpose()?;
    Ok((Cli::from_arg_matches(&matches)?, defaults.unwrap_or_default()))
}

/// Arguments of `check`.
#[derive(clap::Args, Debug)]
pub struct CheckArgs {
    /// Namespace that the operator watches (may be repeated) [default: all]
    #[arg(long = "watch-namespace", value_name = "NAMESPACE")]
    pub watch_namespaces: Vec<String>,

    /// Name of the operators' Lease
    #[arg(long, value_name = "NAME", default_value = "tiderace-operator")]
    pub lease_name: String,

    /// Namespace of that Lease
    #[arg(long, value_name = "NAMESPACE", env = "POD_NAMESPACE", default_value = "default")]
    pub lease_namespace: String,
}

/// Arguments of `render`.
#[derive(clap::Args, Debug)]
pub struct RenderArgs {
    /// The manifest; '-' is stdin
    pub job: PathBuf,

    /// Image for a job that does not set spec.image
    #[arg(long, value_name = "IMAGE", default_value = concat!("ghcr.io/tiderace/tiderace:", env!("CARGO_PKG_VERSION")))]
    pub default_image: String,

    /// SQL file, for a job that reads its statements from a ConfigMap
    #[arg(long, value_name = "FILE")]
    pub sql: Option<PathBuf>,

    /// Namespace of the operator, for the NetworkPolicy
    #[arg(long, value_name = "NAMESPACE", default_value = "tiderace-system")]
    pub operator_namespace: String,
}

fn plain_url(text: &str) -> Result<Uri, String> {
    let uri: Uri = text.parse().map_err(|error| format!("{error}"))?;
    if uri.scheme_str() == Some("http") && uri.authority().is_some() {
        Ok(uri)
    } else {
        Err("must be http://HOST:PORT".to_owned())
    }
}

fn upgrade_mode(text: &str) -> Result<UpgradeMode, String> {
    serde_json::from_value(text.into()).map_err(|_| "expected Savepoint, LastState or Stateless".to_owned())
}

fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn run_takes_defaults_for_jobs() {
        let parse = |line: &str| parse(line.split(' ').map(OsString::from)).map(|(_, defaults)| defaults);
        let defaults =
            parse("operator run --default-upgrade-mode=Savepoint --worker-architecture=arm64 --node-autoscaler").unwrap();
        assert_eq!(defaults.default_upgrade_mode, Some(UpgradeMode::Savepoint));
        assert!(defaults.node_autoscaler && defaults.worker_architecture.as_deref() == Some("arm64"));
        assert_eq!(parse("operator crds").unwrap().default_upgrade_mode, None);
        assert!(parse("operator run --default-upgrade-mode=savepoints").is_err());
    }

    #[test]
    fn run_takes_what_the_chart_gives_it() {
        let cli = Cli::try_parse_from([
            "tiderace-operator",
            "run",
            "--default-image=a:1",
            "--image-pull-policy=Never",
            "--lease-name=l",
            "--lease-namespace=n",
            "--identity=i",
            "--health-port=8080",
            "--log-format=json",
            "--watch-namespace=x",
            "--watch-namespace=y",
            "--webhook",
            "--webhook-port=9443",
            "--webhook-service=w",
            "--webhook-configuration=w",
            "--planner-url=http://planner.tiderace.svc:8080",
            "--otlp-endpoint=http://collector:4318",
            "--worker-otlp-endpoint=http://collector:4318",
            "--allow-privileged-pods",
            "--image-pull-secret=regcred",
            "--pod-monitor-label=release=prometheus",
        ])
        .unwrap();

        let Command::Run(run) = cli.command else { panic!("{:?}", cli.command) };
        assert_eq!(run.watch_namespaces, ["x", "y"]);
        assert!(run.allow_privileged_pods);
        assert_eq!(run.image_pull_secret, ["regcred"]);
        assert_eq!(run.pod_monitor_label, [("release".to_owned(), "prometheus".to_owned())]);
        assert!(Cli::try_parse_from(["tiderace-operator", "run", "--planner-url=https://x"]).is_err());
        assert!(Cli::try_parse_from(["tiderace-operator", "run", "--otlp-endpoint=https://x"]).is_err());
    }
}
