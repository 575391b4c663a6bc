//! The flags of `run` and `serve` for the ports that clients use.

use std::path::PathBuf;

use clap::Args;
use tiderace_crds::{MemorySize, admin};

/// Those of `run`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ListenArgs {
    /// Serve materialized views, webhook tables and the console on 127.0.0.1. The password is $TIDERACE_PASSWORD, or random
    #[arg(long)]
    pub listen: bool,

    /// Port for PostgreSQL clients [default: a free port]
    #[arg(long, value_name = "PORT", requires = "listen")]
    pub sql_port: Option<u16>,

    /// Port for webhook tables and the console [default: a free port]
    #[arg(long, value_name = "PORT", requires = "listen")]
    pub http_port: Option<u16>,

    /// Memory limit for served views and queries, in addition to --memory [default: a quarter of the available memory]
    #[arg(long, value_name = "SIZE", requires = "listen", value_parser = super::memory)]
    pub serving_memory: Option<MemorySize>,
}

/// Those of `serve`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ServingArgs {
    /// With spec.serving: directory with roles.json, tls.crt and tls.key, which are reloaded when they change
    #[arg(long, value_name = "DIR", default_value = admin::SERVING_DIRECTORY, env = "TIDERACE_SERVING_DIRECTORY", hide_env = true)]
    pub serving_directory: PathBuf,

    /// With spec.serving: port for PostgreSQL clients (TLS); 0 picks a free port
    #[arg(long, value_name = "PORT", default_value_t = admin::SQL_PORT)]
    pub sql_port: u16,

    /// With spec.serving: port for webhook tables and the console (TLS); 0 picks a free port
    #[arg(long, value_name = "PORT", default_value_t = admin::HTTPS_PORT)]
    pub https_port: u16,
}
