//! Finds the admin ports of a job's other pods: their hosts are those of `--peers`, and the port is the same as this pod's.

use std::collections::BTreeMap;
use std::net::IpAddr;

use reqwest::header::{HeaderMap, HeaderValue};
use tiderace_crds::admin::{EPOCH_HEADER, JOB_UID_HEADER, PEER_NAME};
use tiderace_engine::error::{Code, Diagnostic, Result};

use super::client::{Client, Server};
use super::lock;
use crate::config::Config;
use crate::host::Host;

/// Request header with the caller's ordinal and address, `2 10.0.0.7`. DNS may still have that of its predecessor.
const ADDRESS_HEADER: &str = "tiderace-worker-address";
/// Request header with the ordinal of the absent worker for which a pod is to answer.
pub(super) const ABSENT_HEADER: &str = "tiderace-absent-worker";
/// Request header with the ordinal of the worker that is called. On plain machines, another may have got its address.
pub(super) const CALLED_HEADER: &str = "tiderace-called-worker";

/// By the ordinal of an absent worker, the one that does its work.
pub(crate) type Hosts = BTreeMap<usize, usize>;

/// All pods of the epoch, donors included.
#[derive(Clone, Debug)]
pub(super) struct Peers(Vec<Option<Server>>);

impl Peers {
    pub fn new(config: &Config, host: &Host, ordinal: usize, pods: usize) -> Self {
        let values = [
            (EPOCH_HEADER, Some(host.epoch().to_string())),
            (JOB_UID_HEADER, host.uid().map(str::to_owned)),
            (ADDRESS_HEADER, config.pod_ip.map(|address| format!("{ordinal} {address}"))),
        ];

        let mut headers = HeaderMap::new();
        for (name, value) in values {
            if let Some(value) = value.and_then(|value| HeaderValue::try_from(value).ok()) {
                headers.insert(name, value);
            }
        }

        let server = |worker: usize| {
            let peers = config.peers.as_deref()?;
            let address = match peers.contains("{ordinal}") {
                true => peers.replace("{ordinal}", &worker.to_string()),
                false => peers.split(',').nth(worker)?.trim().to_owned(),
            };
            let port = config.transfer_port.unwrap_or(config.admin_port);
            let server = Server::of_host(address.rsplit_once(':')?.0, port, PEER_NAME, &config.tls_directory);

            let mut headers = headers.clone();
            if config.is_on_machines() {
                headers.insert(CALLED_HEADER, worker.into());
            }
            Some(Server { label: format!("worker {worker}"), headers, ..server })
        };
        Self((0..pods).map(server).collect())
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn hosts(&self) -> Vec<String> {
        self.0.iter().flatten().map(|server| lock(&server.host).clone()).collect()
    }

    pub fn set_hosts(&self, hosts: &[String]) {
        for (server, host) in self.0.iter().flatten().zip(hosts) {
            lock(&server.host).clone_from(host);
        }
    }

    pub fn client(&self, worker: usize) -> Result<Client> {
        Client::new(self.server(worker)?)
    }

    /// Like [`Self::client`], but calls its host if the worker is among the `absent`.
    pub fn client_among(&self, worker: usize, absent: &Hosts) -> Result<Client> {
        let Some(host) = absent.get(&worker) else { return self.client(worker) };
        let mut server = self.server(*host)?;
        server.label = format!("worker {host}, which does the work of worker {worker}");
        server.headers.insert(ABSENT_HEADER, worker.into());
        Client::new(server)
    }

    fn server(&self, worker: usize) -> Result<Server> {
        self.0.get(worker).cloned().flatten().ok_or_else(|| {
            Diagnostic::new(Code::InvalidConfig, format!("--peers has no address for worker {worker}"))
                .hint("name every pod that holds state, for example with --peers 'orders-{ordinal}.orders:8444'")
        })
    }

    /// Notes the address that a calling worker advertises.
    pub fn note_caller(&self, headers: &HeaderMap) {
        let parse = || {
            let (worker, address) = headers.get(ADDRESS_HEADER)?.to_str().ok()?.split_once(' ')?;
            Some((self.0.get(worker.parse::<usize>().ok()?)?.as_ref()?, address.parse::<IpAddr>().ok()?))
        };
        if let Some((server, address)) = parse() {
            *lock(&server.advertised) = Some(address);
        }
    }
}
