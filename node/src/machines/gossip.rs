//! Keeps this worker's roster: exchanges it with the others over the admin port, and stores it in the working directory.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::post;
use serde::{Deserialize, Serialize};
use tiderace_crds::admin::{PEER_NAME, WorkerState};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::sync::lock;
use tokio::sync::watch;

use super::missed::Missed;
use super::roster::{Agreement, Own, Roster};
use crate::config::Config;
use crate::http::answer::{self, Refusal};
use crate::transfer::{self, Client, Fault, Server};

const ROUTE: &str = "/v1/transfer/roster";
const FILE: &str = "roster.json";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A host that is paused holds up the exchanges with the others for this long.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// A roster that has not changed is sent this many times within `--share-delay`, and at least this often.
const EXCHANGES_PER_DELAY: u32 = 6;
const QUIET_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Message {
    ordinal: usize,
    /// Random, so that a process recognizes itself under another name.
    process: u64,
    uptime: Duration,
    state: WorkerState,
    roster: Roster,
}

/// What the roster means for this worker.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum View {
    /// Completes "waiting for".
    Waiting(String),
    /// With the host of each worker.
    Agreed(Agreement, Vec<String>),
    Failed(Diagnostic),
}

pub(super) struct Gossip {
    own: Own,
    seed: Option<String>,
    share_delay: Duration,
    process: u64,
    started: Instant,
    directory: PathBuf,
    tls_directory: PathBuf,
    port: u16,
    pub roster: Mutex<Roster>,
    /// That of this worker's job.
    pub state: Mutex<WorkerState>,
    pub view: watch::Sender<View>,
}

impl Gossip {
    /// Reads the stored roster, and starts the thread that exchanges it.
    pub fn start(config: &Config, own: Own) -> Result<Arc<Self>> {
        let Own { ordinal, workers, .. } = own;
        let stored: Option<Roster> = transfer::read_json(&config.work_directory.join(FILE))?;
        if ordinal >= workers && stored.as_ref().is_none_or(|stored| stored.agreement.is_none()) {
            return Err(Diagnostic::new(
                Code::InvalidConfig,
                format!("the ordinal is {ordinal}, but the job has {workers} workers"),
            )
            .hint("number the workers from 0, or raise spec.replicas on all of them"));
        }

        let gossip = Arc::new(Self {
            own,
            seed: config.join.clone(),
            share_delay: config.share_delay,
            process: RandomState::new().hash_one(0),
            started: Instant::now(),
            directory: config.work_directory.clone(),
            tls_directory: config.tls_directory.clone(),
            port: config.admin_port,
            roster: Mutex::new(stored.unwrap_or_default()),
            state: Mutex::new(WorkerState::Starting),
            view: watch::Sender::new(View::Waiting("the other workers".to_owned())),
        });

        let own = gossip.clone();
        let run = move || drop(own.run().map_err(|error| own.view.send_replace(View::Failed(error))));
        std::thread::Builder::new().name("gossip".to_owned()).spawn(run).map_err(Diagnostic::internal)?;
        Ok(gossip)
    }

    pub fn routes(self: &Arc<Self>) -> Router {
        async fn exchange(State(gossip): State<Arc<Gossip>>, body: Result<Bytes, BytesRejection>) -> Result<Response, Refusal> {
            let message: Message = answer::body(body)?;
            lock(&gossip.roster).merge(message.roster);
            Ok(answer::json(StatusCode::OK, &gossip.message()))
        }
        transfer::for_workers(Router::new().route(ROUTE, post(exchange))).with_state(self.clone())
    }

    fn message(&self) -> Message {
        let state = *lock(&self.state);
        Message {
            ordinal: self.own.ordinal,
            process: self.process,
            uptime: self.started.elapsed(),
            state,
            roster: lock(&self.roster).clone(),
        }
    }

    fn run(&self) -> Result<()> {
        let own = &self.own;
        let mut clients = BTreeMap::new();
        let mut stored = Roster::default();
        let mut sent = Instant::now();

        // A new host learns first who has had its ordinal.
        let is_new = lock(&self.roster).members.is_empty();
        let mut seed_error = self.seed.as_ref().filter(|_| is_new).and_then(|seed| self.exchange(&mut clients, seed).err());
        let before = lock(&self.roster).members.get(&own.ordinal).map(|member| member.missed.clone());

        let mut missed = Missed::new(self.share_delay, before.unwrap_or_default());
        loop {
            let state = *lock(&self.state);
            let mut roster = lock(&self.roster).clone();
            if let Some(other) = roster.members.get(&own.ordinal).filter(|known| known.host != own.host)
                && self.exchange(&mut clients, &other.host).is_ok_and(|reply| self.duplicates_older(&reply))
            {
                return Err(Diagnostic::new(
                    Code::InvalidConfig,
                    format!("worker {} already runs at {}", own.ordinal, other.host),
                )
                .hint("give each host an ordinal of its own; to move a worker, stop the old one first"));
            }

            roster.announce(own, missed.workers.clone());
            // A new start would wait for a worker that has just been lost.
            let may_rebalance =
                matches!(state, WorkerState::Starting | WorkerState::Running) && !missed.has_newly_silent(own.workers);
            let agreed = roster.agree(own, may_rebalance);

            // Stored before anybody acts on it, so that no epoch is used twice.
            let has_changed = roster != stored;
            if has_changed {
                transfer::write_json(&self.directory, FILE, &roster)?;
                lock(&self.roster).merge(roster.clone());
                stored.clone_from(&roster);
            }

            let is_due = has_changed || agreed.is_err();
            let view = match (agreed, &seed_error) {
                (Ok(agreement), _) => View::Agreed(agreement, roster.hosts(own.workers)),
                (Err(_), Some(error)) if roster.members.len() == 1 => View::Waiting(format!("the host in --join ({error})")),
                (Err(what), _) => View::Waiting(what),
            };
            self.view.send_if_modified(|known| std::mem::replace(known, view.clone()) != view);

            if is_due || sent.elapsed() >= QUIET_INTERVAL.min(self.share_delay / EXCHANGES_PER_DELAY) {
                let others = || roster.members.iter().filter(|(worker, _)| **worker != own.ordinal);
                let mut hosts = Vec::from_iter(BTreeSet::from_iter(others().map(|(_, member)| &member.host).chain(&self.seed)));
                // A new start must not wait for the timeouts of those that it leaves out.
                hosts.sort_by_key(|host| others().any(|(worker, of)| of.host == **host && missed.workers.contains(worker)));

                for host in hosts.into_iter().filter(|host| **host != own.host) {
                    let reply = self.exchange(&mut clients, host);
                    // While the job stands still, it may need any worker that answers.
                    let is_working = |reply: &Message| reply.state == WorkerState::Running || state != WorkerState::Running;
                    for (worker, _) in others().filter(|(_, member)| member.host == *host) {
                        let own_reply = reply.as_ref().ok().filter(|reply| reply.ordinal == *worker);
                        missed.note(*worker, own_reply.map(is_working), Instant::now());
                    }
                    if self.seed.as_ref() == Some(host) {
                        seed_error = reply.err();
                    }
                }

                sent = Instant::now();
            }

            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Whether the sender is an older process with this one's ordinal.
    fn duplicates_older(&self, other: &Message) -> bool {
        other.ordinal == self.own.ordinal && other.process != self.process && other.uptime > self.started.elapsed()
    }

    /// Merges the roster of the reply.
    fn exchange(&self, clients: &mut BTreeMap<String, Client>, host: &str) -> Result<Message, String> {
        let server = || Server { timeout: EXCHANGE_TIMEOUT, ..Server::of_host(host, self.port, PEER_NAME, &self.tls_directory) };
        let mut client = clients.remove(host).map_or_else(|| Client::new(server()), Ok).map_err(|error| error.message)?;
        let reply: Message = client.post(ROUTE, &self.message()).map_err(|fault| match fault {
            Fault::Wait(reason) => reason,
            Fault::Failed(error) => error.message,
        })?;
        clients.insert(host.to_owned(), client);
        lock(&self.roster).merge(reply.roster.clone());
        Ok(reply)
    }
}
