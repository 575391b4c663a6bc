//! What a [`Node`](crate::Node) needs to start.

use std::collections::BTreeMap;
use std::net::{IpAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::{CopyStore, TlsProvider};

/// The default of [`Config::link_timeout`].
pub const LINK_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const SNAPSHOT_ENTRIES: u64 = 1024;
const ELECTION_MS: (u64, u64) = (600, 1000);

/// The settings of one worker.
#[derive(Debug)]
#[non_exhaustive]
pub struct Config {
    /// Identifies the job. Peers with another one are refused.
    pub job_uid: String,
    /// The deploy epoch. Each has a Raft group of its own.
    pub epoch: u64,
    /// The version of the program. Peers with another one are refused.
    pub build: String,
    /// A directory on the worker's volume that nothing else uses. It is created if needed.
    pub directory: PathBuf,
    /// The version of the newest checkpoint on the volume; 0 if there is none. If the group knows a later one as complete, the
    /// volume is outdated.
    pub checkpoint: u64,
    /// How long a peer may be silent before its link is lost and it counts as missing.
    pub link_timeout: Duration,
    /// Set if the job's state is in a bucket or has copies: how long a worker may be gone before another one gets its lease. A
    /// volume that was emptied or is outdated then makes the workers form a new group, see [`Node::renew`](crate::Node::renew).
    pub failover_timeout: Option<Duration>,
    /// With failover, a damaged log counts as an emptied volume. Only the simulator turns this off.
    pub replaces_damaged_log: bool,
    /// How long a worker that answers may have a [`Fault`](crate::Fault), and may take to store a copy. By default that is the
    /// failover timeout, but at least a few seconds.
    pub fault_timeout: Option<Duration>,
    /// Set if the workers keep copies of each other's volumes.
    pub copies: Option<Arc<dyn CopyStore>>,
    /// With failover: there is a checkpoint of this start, so no worker needs files that were prepared for it. A majority
    /// may then form the group, and take over from the rest.
    pub is_start_committed: bool,
    /// With failover: the workers that an uncommitted start doesn't wait for, each with the one that has the files that were prepared
    /// for it.
    pub absent: BTreeMap<usize, usize>,
    /// The other workers; `None` if this is the only one.
    pub peers: Option<Peers>,
    /// The number of log entries between two snapshots.
    pub(crate) snapshot_entries: u64,
    /// The shortest and the longest silence of the leader that causes an election.
    pub(crate) election_ms: (u64, u64),
}

impl Config {
    /// The settings of a job's only worker, without a checkpoint.
    pub fn new(job_uid: impl Into<String>, epoch: u64, build: impl Into<String>, directory: impl Into<PathBuf>) -> Self {
        Self {
            job_uid: job_uid.into(),
            epoch,
            build: build.into(),
            directory: directory.into(),
            checkpoint: 0,
            link_timeout: LINK_TIMEOUT_DEFAULT,
            failover_timeout: None,
            replaces_damaged_log: true,
            fault_timeout: None,
            copies: None,
            is_start_committed: false,
            absent: BTreeMap::new(),
            peers: None,
            snapshot_entries: SNAPSHOT_ENTRIES,
            election_ms: ELECTION_MS,
        }
    }

    /// The same settings, on the same port.
    pub(crate) fn try_clone(&self) -> std::io::Result<Self> {
        let peers = self.peers.as_ref().map(|peers| {
            let addresses = peers.addresses.clone();
            let tls = peers.tls.clone();
            peers.listener.try_clone().map(|listener| Peers { addresses, listener, tls, ..*peers })
        });

        let job_uid = self.job_uid.clone();
        let build = self.build.clone();
        let directory = self.directory.clone();

        Ok(Self {
            job_uid,
            build,
            directory,
            copies: self.copies.clone(),
            absent: self.absent.clone(),
            peers: peers.transpose()?,
            ..*self
        })
    }
}

/// How the workers of a job reach each other.
#[derive(Debug)]
#[non_exhaustive]
pub struct Peers {
    /// This worker's index in `addresses`.
    pub ordinal: usize,
    /// `host:port` of every worker, including this one. Names are resolved for each new connection.
    pub addresses: Vec<String>,
    /// This worker's IP address. It is sent to the peers with the listener's port, so that they don't have to wait for DNS.
    pub advertise: Option<IpAddr>,
    /// The bound peer port.
    pub listener: TcpListener,
    /// The certificates.
    pub tls: Arc<dyn TlsProvider>,
}

impl Peers {
    /// Settings without an advertised address.
    pub fn new(ordinal: usize, addresses: Vec<String>, listener: TcpListener, tls: Arc<dyn TlsProvider>) -> Self {
        Self { ordinal, addresses, advertise: None, listener, tls }
    }
}
