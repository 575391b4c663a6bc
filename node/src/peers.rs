//! A pod's place among the workers of its job.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tiderace_cluster::{LINK_TIMEOUT_DEFAULT, Peers};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::defects::Defect;
use tiderace_runner::copies::Copies;
use tiderace_runner::group::{self, Absent, COPIES_FAILOVER_TIMEOUT, COPIES_LINK_TIMEOUT, FAILOVER_TIMEOUT, Group};

use crate::config::Config;
use crate::host::Host;
use crate::http::listener;
use crate::http::tls::Certificates;
use crate::start::Start;
use crate::transfer::Hosts;

/// Stands for a worker's ordinal in `--peers`.
const PLACEHOLDER: &str = "{ordinal}";
/// The directory of the Raft log, relative to the working directory.
const RAFT_DIRECTORY: &str = ".raft";

/// What a pod does in a deploy epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Worker,
    /// It was a worker, and serves its volume to the others.
    Donor,
    /// It waits for the rescale that makes it a worker.
    Spare,
}

/// How this process takes part in its job.
#[derive(Debug)]
pub(crate) struct Membership {
    ordinal: usize,
    workers: usize,
    /// With the donors.
    pods: usize,
    /// `None` for a job's only worker, for a donor, and once the group is joined.
    peers: Option<Peers>,
    link_timeout: Option<Duration>,
    failover_timeout: Option<Duration>,
    pub pin: bool,
}

impl Membership {
    /// Checks the flags, and opens the peer port if there are several workers. The volumes of `previous_workers` hold the state.
    pub async fn open(config: &Config, tls: Option<&Arc<Certificates>>, previous_workers: usize) -> Result<Self, Diagnostic> {
        let workers = tls.map_or(1, |_| usize::from(config.workers));
        let pods = usize::from(config.workers).max(previous_workers);
        let ordinal = ordinal(config, pods)?;
        let mut peers = None;
        if let Some(certificates) = tls.filter(|_| workers > 1 && ordinal < workers) {
            let (addresses, own_port) = addresses(config, ordinal, pods)?;
            let tls = certificates.for_peers()?;
            let port = config.peer_port.unwrap_or(own_port);
            let listener = listener::bind_std(config.listen_address, port, "--peer-port").await?;
            peers.insert(Peers::new(ordinal, addresses, listener, tls)).advertise = config.pod_ip;
        }

        let link_timeout = config.link_timeout;
        let failover_timeout = config.failover_timeout;
        let pin = config.pin && !config.shares_cores;
        Ok(Self { ordinal, workers, pods, peers, link_timeout, failover_timeout, pin })
    }

    /// For a worker of `run --workers`.
    pub fn local(ordinal: usize, workers: usize, peers: Option<Peers>) -> Self {
        Self { ordinal, workers, pods: workers, peers, link_timeout: None, failover_timeout: None, pin: false }
    }

    pub fn workers(&self) -> usize {
        self.workers
    }

    pub fn ordinal(&self) -> usize {
        self.ordinal
    }

    pub fn role(&self) -> Role {
        match self.ordinal {
            ordinal if ordinal < self.workers => Role::Worker,
            ordinal if ordinal < self.pods => Role::Donor,
            _ => Role::Spare,
        }
    }

    pub fn failover_timeout(&self, has_copies: bool) -> Duration {
        self.failover_timeout.unwrap_or(if has_copies { COPIES_FAILOVER_TIMEOUT } else { FAILOVER_TIMEOUT })
    }

    /// Hands over the peer port. `is_remote` says that a bucket has all checkpoints.
    pub fn group_config(
        &mut self,
        job: &str,
        epoch: u64,
        raft_directory: PathBuf,
        has_copies: bool,
        is_remote: bool,
    ) -> tiderace_cluster::Config {
        let mut config = tiderace_cluster::Config::new(job, epoch, group::build(), raft_directory);
        config.peers = self.peers.take();
        config.link_timeout = self.link_timeout.unwrap_or(if has_copies { COPIES_LINK_TIMEOUT } else { LINK_TIMEOUT_DEFAULT });
        config.failover_timeout = (has_copies || is_remote && self.workers > 1).then_some(self.failover_timeout(has_copies));
        config.fault_timeout = self.failover_timeout.is_none().then_some(FAILOVER_TIMEOUT);
        config.replaces_damaged_log = !Defect::KeepsDamagedRaftLog.is_on();
        config
    }

    /// Starts this worker's Raft node. `hosts` are those of the `absent` workers.
    pub fn join(
        &mut self,
        host: &Host,
        start: &Start,
        work: &Path,
        stored: StoredState,
        hosts: Hosts,
        absent: Absent,
    ) -> Result<Arc<Group>, Diagnostic> {
        let StoredState { checkpoint, is_remote, copies } = stored;
        let has_copies = copies.wanted() > 1;
        let mut config = self.group_config(start.identity(), start.epoch, work.join(RAFT_DIRECTORY), has_copies, is_remote);
        config.checkpoint = checkpoint;
        config.is_start_committed = host.started_from().is_some_and(|started| started.is_committed);
        config.absent = hosts;

        let group = Arc::new(Group::start(config, Some(copies))?.with_warm_state(host.warm.clone()).with_absent(absent));
        host.set_group(group.clone());
        Ok(group)
    }
}

/// The state that a worker joins its group with.
pub(crate) struct StoredState {
    /// The newest on its volume.
    pub checkpoint: u64,
    /// A bucket has all checkpoints.
    pub is_remote: bool,
    pub copies: Arc<Copies>,
}

/// Whether the pod can follow a rescale: it finds any number of peers, and a restart of its container doesn't undo it.
pub(crate) fn can_rescale(config: &Config) -> bool {
    config.rescale.is_some() && config.peers.as_ref().is_some_and(|peers| peers.contains(PLACEHOLDER))
}

fn invalid(message: String, hint: &str) -> Diagnostic {
    Diagnostic::new(Code::InvalidConfig, message).hint(hint)
}

/// `pods` counts the workers and the donors.
fn ordinal(config: &Config, pods: usize) -> Result<usize, Diagnostic> {
    let workers = usize::from(config.workers);
    let of_pod = || config.pod_name.as_deref()?.rsplit_once('-')?.1.parse::<usize>().ok();
    match config.ordinal.map(usize::from).or_else(of_pod) {
        Some(ordinal) if ordinal < pods || can_rescale(config) => Ok(ordinal),
        Some(ordinal) => Err(invalid(
            format!("worker {ordinal} is not part of the job, whose ordinals are 0 to {}", workers - 1),
            "remove this pod: the number of workers is set by the StreamingJob, not by its StatefulSet",
        )),
        None if workers == 1 => Ok(0),
        None => Err(invalid(
            format!("the ordinal of this worker is unknown, and there are {workers} workers"),
            "pass --ordinal, or set TIDERACE_POD_NAME to a name that ends with it, such as orders-0",
        )),
    }
}

/// The address of every worker, and the port in this one's. A list may go on with the donors.
fn addresses(config: &Config, ordinal: usize, pods: usize) -> Result<(Vec<String>, u16), Diagnostic> {
    const HINT: &str = "for example: --peers 'orders-{ordinal}.orders:8444', or --peers a:8444,b:8444,c:8444";

    let workers = usize::from(config.workers);
    let peers = config.peers.as_deref().ok_or_else(|| invalid(format!("--workers {workers} needs --peers"), HINT))?;
    let mut addresses: Vec<String> = if peers.contains(PLACEHOLDER) {
        (0..workers).map(|worker| peers.replace(PLACEHOLDER, &worker.to_string())).collect()
    } else {
        peers.split(',').map(|address| address.trim().to_owned()).collect()
    };

    // A roster also has former workers. It may give two workers one address, until gossip tells where the other has gone.
    if config.is_on_machines() {
        addresses.truncate(workers);
    }
    let may_repeat = config.is_on_machines() && !Defect::TrustsStoredRoster.is_on();

    if !(workers..=pods).contains(&addresses.len()) {
        return Err(invalid(format!("expected {pods} addresses in --peers, found {}", addresses.len()), HINT));
    }

    let port = |(at, address): (usize, &String)| {
        if addresses[..at].contains(address) && !may_repeat {
            return Err(invalid(format!("--peers has the address '{address}' twice"), HINT));
        }
        let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).and_then(|(_, port)| port.parse().ok());
        port.filter(|port| *port > 0).ok_or_else(|| invalid(format!("expected HOST:PORT in --peers, found '{address}'"), HINT))
    };

    let ports: Vec<u16> = addresses.iter().enumerate().map(port).collect::<Result<_, _>>()?;
    addresses.truncate(workers);
    Ok((addresses, ports[ordinal]))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// `flags` are those of the command line.
    fn place(flags: &str) -> Result<(usize, Vec<String>, u16), String> {
        let value = |flag: &str| flags.split(' ').skip_while(|word| *word != flag).nth(1).map(str::to_owned);
        let config = Config {
            workers: value("--workers").map_or(1, |workers| workers.parse().unwrap()),
            ordinal: value("--ordinal").map(|ordinal| ordinal.parse().unwrap()),
            pod_name: value("--pod-name"),
            peers: value("--peers"),
            address: value("--address"),
            ..Config::default()
        };

        let pods = usize::from(config.workers);
        let ordinal = ordinal(&config, pods).map_err(|error| error.message)?;
        let (addresses, port) = addresses(&config, ordinal, pods).map_err(|error| error.message)?;
        Ok((ordinal, addresses, port))
    }

    #[test]
    fn the_ordinal_comes_from_the_pod_and_the_addresses_from_a_pattern_or_a_list() {
        let (ordinal, addresses, port) = place("--workers 2 --pod-name my-job-1 --peers w-{ordinal}.w:8444").unwrap();
        assert_eq!((ordinal, addresses.join(" "), port), (1, "w-0.w:8444 w-1.w:8444".to_owned(), 8444));
        let (ordinal, _, port) = place("--workers 2 --pod-name my-job-1 --ordinal 0 --peers [::1]:71,b:72").unwrap();
        assert_eq!((ordinal, port), (0, 71));
    }

    #[test]
    fn a_roster_may_have_outdated_addresses_and_former_workers() {
        let (_, addresses, _) = place("--workers 3 --ordinal 1 --address c --peers a:1,c:1,c:1,d:1").unwrap();
        assert_eq!(addresses, ["a:1", "c:1", "c:1"]);
    }

    #[test]
    fn wrong_flags_are_refused() {
        for (arguments, expected) in [
            ("--workers 2 --pod-name job-2 --peers w-{ordinal}:1", "worker 2 is not part of the job"),
            ("--ordinal 1", "worker 1 is not part of the job"),
            ("--workers 2 --pod-name job --peers w-{ordinal}:1", "ordinal of this worker is unknown"),
            ("--workers 2 --ordinal 0", "needs --peers"),
            ("--workers 3 --ordinal 0 --peers a:1,b:1", "expected 3 addresses"),
            ("--workers 2 --ordinal 0 --peers a:1,a:1", "twice"),
            ("--workers 2 --ordinal 0 --peers a:1,b", "expected HOST:PORT"),
        ] {
            let message = place(arguments).unwrap_err();
            assert!(message.contains(expected), "{arguments}: {message}");
        }
    }
}
