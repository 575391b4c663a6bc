//! What a node is told at its start. `tiderace serve` has a flag for most fields, and `docs/reference/serve.md` describes them.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use tiderace_crds::admin;
use tiderace_engine::connect::Connectors;
use tiderace_pgwire::OtherProtocol;

/// Plans of deeply nested SQL need a large stack.
pub(crate) const STACK_BYTES: usize = 16 << 20;
/// Where the kubelet reads the cause of a failure.
pub const TERMINATION_LOG: &str = "/dev/termination-log";

/// The default is the only pod of a job.
#[derive(Clone)]
pub struct Config {
    /// Those that the job may use.
    pub connectors: Connectors,
    /// What the SQL port speaks besides PostgreSQL's protocol.
    pub protocols: &'static [OtherProtocol],
    /// Whether it only checks plans, and runs no job.
    pub planner: bool,

    pub job_directory: PathBuf,
    /// Has the revision that wrote the state.
    pub previous_directory: PathBuf,
    pub tls_directory: PathBuf,
    pub secrets_directory: PathBuf,
    /// The volume.
    pub work_directory: PathBuf,
    pub termination_log: PathBuf,

    pub job_uid: Option<String>,
    pub deploy_epoch: u64,
    /// As JSON.
    pub start_order: Option<String>,
    /// The last rescale, as JSON. An empty text allows a first one.
    pub rescale: Option<String>,

    pub workers: u16,
    /// By default, the number at the end of `pod_name`.
    pub ordinal: Option<u16>,
    /// A pattern with `{ordinal}`, or a list.
    pub peers: Option<String>,
    pub pod_name: Option<String>,
    pub pod_ip: Option<IpAddr>,
    /// The name of its machine.
    pub node: Option<String>,
    pub zone: Option<String>,

    /// On a plain machine: the host at which the others reach it.
    pub address: Option<String>,
    /// On a plain machine: the host of any other worker.
    pub join: Option<String>,
    /// On a plain machine: the others share the vnodes of a worker that is gone for this long.
    pub share_delay: Duration,

    /// `None` for all addresses.
    pub listen_address: Option<IpAddr>,
    pub admin_port: u16,
    pub health_port: u16,
    pub peer_port: Option<u16>,
    pub transfer_port: Option<u16>,
    pub serving: ServingConfig,

    pub drain_timeout: Duration,
    pub link_timeout: Option<Duration>,
    pub failover_timeout: Option<Duration>,
    /// Whether cores may be pinned to CPUs.
    pub pin: bool,
    /// Whether other processes use the same CPUs. Cores then neither pin nor spin, and throttling is measured.
    pub shares_cores: bool,
}

/// For a job with `spec.serving`.
#[derive(Clone, Debug)]
pub struct ServingConfig {
    /// Has the roles and the certificate for clients.
    pub serving_directory: PathBuf,
    pub sql_port: u16,
    pub https_port: u16,
}

impl Config {
    /// Whether the workers find each other, without an operator.
    pub fn is_on_machines(&self) -> bool {
        self.address.is_some() || self.join.is_some()
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            connectors: Connectors::default(),
            protocols: &[],
            planner: false,
            job_directory: admin::JOB_DIRECTORY.into(),
            previous_directory: admin::PREVIOUS_DIRECTORY.into(),
            tls_directory: admin::TLS_DIRECTORY.into(),
            secrets_directory: admin::SECRETS_DIRECTORY.into(),
            work_directory: admin::WORK_DIRECTORY.into(),
            termination_log: TERMINATION_LOG.into(),
            job_uid: None,
            deploy_epoch: 0,
            start_order: None,
            rescale: None,
            workers: 1,
            ordinal: None,
            peers: None,
            pod_name: None,
            pod_ip: None,
            node: None,
            zone: None,
            address: None,
            join: None,
            share_delay: Duration::from_secs(60),
            listen_address: None,
            admin_port: admin::ADMIN_PORT,
            health_port: admin::HEALTH_PORT,
            peer_port: None,
            transfer_port: None,
            serving: ServingConfig {
                serving_directory: admin::SERVING_DIRECTORY.into(),
                sql_port: admin::SQL_PORT,
                https_port: admin::HTTPS_PORT,
            },
            drain_timeout: Duration::from_secs(25),
            link_timeout: None,
            failover_timeout: None,
            pin: true,
            shares_cores: false,
        }
    }
}
