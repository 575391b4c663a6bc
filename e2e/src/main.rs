//! `tiderace-e2e`: brings up the cluster, installs the product, runs scenarios. `make e2e` is the usual way to call it.

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use tiderace_e2e::cluster::{self, Cluster};
use tiderace_e2e::{bench, chaos, charts, install, runner, scenarios};

/// Tests of the whole product on a real Kubernetes.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run scenarios on a local cluster.
    Run {
        /// Run only scenarios whose name contains one of these.
        filters: Vec<String>,
        /// Run only the core scenarios, as CI does.
        #[arg(long)]
        core: bool,
        /// Nodes of the cluster.
        #[arg(long, default_value_t = 5)]
        nodes: usize,
        /// Number of concurrent scenarios.
        #[arg(long, default_value_t = 4)]
        parallel: usize,
        /// Keep the cluster, and the namespaces of failed scenarios.
        #[arg(long)]
        keep: bool,
    },
    /// List the scenarios.
    List,
    /// Start the cluster, install the product and leave it running.
    Up {
        /// Nodes of the cluster.
        #[arg(long, default_value_t = 5)]
        nodes: usize,
    },
    /// Remove the cluster.
    Down,
    /// Measure one operator with many jobs, on an API server without nodes.
    Bench {
        /// How many jobs.
        #[arg(long, default_value_t = 1000)]
        jobs: usize,
    },
    /// Inject random faults while changing jobs; check that no worker runs twice and that each job ends as specified.
    Chaos {
        /// How long.
        #[arg(long, default_value_t = 5)]
        minutes: u64,
        /// Seed for the order of events; a failed run prints its seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Nodes of the cluster.
        #[arg(long, default_value_t = 4)]
        nodes: usize,
        /// Keep the cluster.
        #[arg(long)]
        keep: bool,
    },
    /// Compare deploy/tiderace.yaml with the charts; with UPDATE=1, regenerate it.
    Render,
}

#[tokio::main]
async fn main() -> ExitCode {
    // Fails only if a provider is already installed.
    let _ = tiderace_tls::provider().install_default();

    // Scenarios mostly wait, so they all run on this thread.
    match tokio::task::LocalSet::new().run_until(run(Arguments::parse().command)).await {
        Ok(code) => code,
        Err(error) => {
            eprintln!("e2e: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::List => {
            for scenario in scenarios::ALL {
                let alone = if scenario.alone { "  (alone)" } else { "" };
                let core = if runner::CORE.contains(&scenario.name) { "  (core)" } else { "" };
                println!("{}{alone}{core}", scenario.name);
            }
        }
        Command::Down => Cluster::down()?,
        Command::Bench { jobs } => {
            if let Some(code) = skipped() {
                return Ok(code);
            }
            bench::run(jobs).await?;
        }
        Command::Chaos { minutes, seed, nodes, keep } => {
            if let Some(code) = skipped() {
                return Ok(code);
            }
            let outcome = async { chaos::run(&up(nodes).await?, minutes, seed).await }.await;
            if !keep {
                Cluster::down()?;
            }
            outcome?;
        }
        Command::Render => charts::check_rendered(&cluster::checkout(), std::env::var_os("UPDATE").is_some())?,
        Command::Up { nodes } => {
            if let Some(code) = skipped() {
                return Ok(code);
            }
            up(nodes).await?;
        }
        Command::Run { filters, core, nodes, parallel, keep } => {
            if let Some(code) = skipped() {
                return Ok(code);
            }

            charts::check_rendered(&cluster::checkout(), false)?;
            let selected: Vec<_> = scenarios::ALL.iter().copied().filter(|s| !core || runner::CORE.contains(&s.name)).collect();
            let outcome = async {
                let cluster = up(nodes).await?;
                runner::run(&cluster, &selected, &runner::Plan { filters, parallel, keep }).await
            }
            .await;

            if !keep {
                Cluster::down()?;
            }
            outcome?;
        }
    }

    Ok(ExitCode::SUCCESS)
}

async fn up(nodes: usize) -> Result<Cluster> {
    let cluster = Cluster::up(nodes).await?;
    install::load_images(&cluster).await?;
    if let Err(error) = install::charts(&cluster, install::TAG, &install::usual_values()).await {
        // Helm reports only that pods aren't ready. The events give the cause, such as a full disk.
        let warnings = cluster.kubectl(&["get", "events", "--all-namespaces", "--field-selector=type=Warning"]).await;
        eprintln!("{}", warnings.unwrap_or_default());
        return Err(error);
    }

    Ok(cluster)
}

/// Reports why no cluster can run here. In CI this is a failure.
fn skipped() -> Option<ExitCode> {
    let why = cluster::obstacle()?;
    let ci = std::env::var_os("CI").is_some_and(|ci| !ci.is_empty());
    eprintln!("e2e: SKIPPED{}: {why}", if ci { ", which is an error as CI is set" } else { "" });
    Some(if ci { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
