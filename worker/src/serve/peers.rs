//! A pod's place among the workers of its job, and the status that it reports for all of them.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tiderace_cluster::Peers;
use tiderace_crds::admin::{ClusterStatus, PeerStatus};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_protocol::{Outcome, State, StopReason};

use super::listener;
use super::tls::Certificates;
use crate::cli::args::ServeArgs;
use crate::job::group::Group;

/// Stands for a worker's ordinal in `--peers`.
const PLACEHOLDER: &str = "{ordinal}";

/// How this process takes part in its job.
#[derive(Debug)]
pub(crate) struct Membership {
    /// `None` for a job's only worker.
    pub peers: Option<Peers>,
    pub link_timeout: Duration,
    pub pin: bool,
}

impl Membership {
    /// Checks the flags, and opens the peer port if there are several workers.
    pub async fn open(flags: &ServeArgs, tls: Option<&Arc<Certificates>>) -> Result<Self, Diagnostic> {
        let ordinal = ordinal(flags)?;
        let peers = match tls.filter(|_| flags.workers > 1) {
            None => None,
            Some(certificates) => {
                let (addresses, own_port) = addresses(flags, ordinal)?;
                let tls = certificates.for_peers()?;
                let port = flags.peer_port.unwrap_or(own_port);
                let bound = listener::bind(flags.listen_address, port)
                    .await
                    .map_err(|error| error.hint("choose another port with --peer-port"))?;
                let bound = bound
                    .into_std()
                    .map_err(|error| Diagnostic::new(Code::PortUnavailable, format!("cannot listen on port {port}: {error}")))?;
                let mut peers = Peers::new(ordinal, addresses, bound, tls);
                peers.advertise = flags.pod_ip;
                Some(peers)
            }
        };
        Ok(Self { peers, link_timeout: flags.link_timeout, pin: !flags.pinning.no_pin })
    }

    pub fn workers(&self) -> usize {
        self.peers.as_ref().map_or(1, |peers| peers.addresses.len())
    }

    pub fn ordinal(&self) -> usize {
        self.peers.as_ref().map_or(0, |peers| peers.ordinal)
    }
}

fn invalid(message: String, hint: &str) -> Diagnostic {
    Diagnostic::new(Code::InvalidConfig, message).hint(hint)
}

fn ordinal(flags: &ServeArgs) -> Result<usize, Diagnostic> {
    let workers = usize::from(flags.workers);
    let of_pod = || flags.pod_name.as_deref()?.rsplit_once('-')?.1.parse::<usize>().ok();
    match flags.ordinal.map(usize::from).or_else(of_pod) {
        Some(ordinal) if ordinal < workers => Ok(ordinal),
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

/// The address of every worker, and the port in this one's.
fn addresses(flags: &ServeArgs, ordinal: usize) -> Result<(Vec<String>, u16), Diagnostic> {
    const HINT: &str = "for example: --peers 'orders-{ordinal}.orders:8444', or --peers a:8444,b:8444,c:8444";
    let workers = usize::from(flags.workers);
    let peers = flags.peers.as_deref().ok_or_else(|| invalid(format!("--workers {workers} needs --peers"), HINT))?;
    let addresses: Vec<String> = if peers.contains(PLACEHOLDER) {
        (0..workers).map(|worker| peers.replace(PLACEHOLDER, &worker.to_string())).collect()
    } else {
        peers.split(',').map(|address| address.trim().to_owned()).collect()
    };
    if addresses.len() != workers {
        return Err(invalid(format!("expected {workers} addresses in --peers, found {}", addresses.len()), HINT));
    }
    let port = |(at, address): (usize, &String)| {
        if addresses[..at].contains(address) {
            return Err(invalid(format!("--peers has the address '{address}' twice"), HINT));
        }
        let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).and_then(|(_, port)| port.parse().ok());
        port.filter(|port| *port > 0).ok_or_else(|| invalid(format!("expected HOST:PORT in --peers, found '{address}'"), HINT))
    };
    let ports: Vec<u16> = addresses.iter().enumerate().map(port).collect::<Result<_, _>>()?;
    Ok((addresses, ports[ordinal]))
}

/// How many vnodes a worker with `cores` cores owns.
pub(crate) fn vnodes(state: &State, worker: usize, cores: usize) -> u32 {
    state.owners.iter().filter(|core| usize::from(**core) / cores.max(1) == worker).count() as u32
}

/// The job as this worker sees it. `cores` is the count of each worker.
pub(crate) fn cluster_status(group: &Group, cores: usize) -> ClusterStatus {
    let (status, state) = (group.status(), group.state());
    let worker = |ordinal: usize| {
        let since = status.peers.iter().find(|peer| peer.ordinal == ordinal).and_then(|peer| peer.missing_since);
        let mut worker = PeerStatus::default();
        worker.ordinal = ordinal as u32;
        worker.vnodes = vnodes(&state, ordinal, cores);
        worker.missing_since_ms = since.and_then(|time| i64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok());
        worker
    };
    let mut reply = ClusterStatus::default();
    reply.ordinal = group.ordinal as u32;
    reply.leader = status.leader.map(|leader| leader as u32);
    reply.term = status.term;
    reply.run = state.run;
    reply.phase = if status.in_group { format!("{:?}", state.phase) } else { "Forming".to_owned() };
    reply.last_complete_checkpoint = Some(state.complete).filter(|version| *version > 0);
    reply.last_run_ended = state.last_outcome.as_ref().map(outcome_text);
    reply.workers = (0..group.workers).map(worker).collect();
    reply
}

fn outcome_text(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Finished => "all input was read".to_owned(),
        Outcome::Stopped(StopReason::Shutdown) => "a worker shut down".to_owned(),
        Outcome::Stopped(StopReason::Order(id)) => format!("stopped by request {id}"),
        Outcome::Aborted { worker, cause } => format!("worker {worker} {cause}"),
        Outcome::Mismatch(how) => how.clone(),
        Outcome::StateLost => "no volume has the job's checkpoint".to_owned(),
        Outcome::InputDiffers { node, worker } => format!("workers 0 and {worker} see different input for `{node}`"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use clap::{CommandFactory, FromArgMatches};

    use super::*;
    use crate::cli::args::Cli;

    fn place(arguments: &str) -> Result<(usize, Vec<String>, u16), String> {
        let matches = Cli::command().get_matches_from(format!("tiderace serve {arguments}").split(' '));
        let flags = ServeArgs::from_arg_matches(matches.subcommand_matches("serve").unwrap()).unwrap();
        let ordinal = ordinal(&flags).map_err(|error| error.message)?;
        let (addresses, port) = addresses(&flags, ordinal).map_err(|error| error.message)?;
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
