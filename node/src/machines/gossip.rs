//! Keeps this worker's roster: exchanges it with the others over the admin port, and stores it in the working directory.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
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
use tiderace_cluster::record;
use tiderace_crds::admin::{PEER_NAME, WorkerState};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::sync::lock;
use tiderace_storage::create_directory;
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
    #[serde(default)]
    has_waiting_connector: bool,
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
    /// Whether a source or sink of this worker waits for its server.
    pub has_waiting_connector: AtomicBool,
    pub view: watch::Sender<View>,
}

impl Gossip {
    /// Reads the stored roster, and starts the thread that exchanges it.
    pub fn start(config: &Config, own: Own) -> Result<Arc<Self>> {
        let path = config.work_directory.join(FILE);
        let stored: Roster = record::read(&path).map_err(|error| transfer::failed(&path, &error))?.unwrap_or_default();

        let gossip = Arc::new(Self {
            own,
            seed: config.join.clone(),
            share_delay: config.share_delay,
            process: RandomState::new().hash_one(0),
            started: Instant::now(),
            directory: config.work_directory.clone(),
            tls_directory: config.tls_directory.clone(),
            port: config.admin_port,
            roster: Mutex::new(stored.clone()),
            state: Mutex::new(WorkerState::Starting),
            has_waiting_connector: AtomicBool::new(false),
            view: watch::Sender::new(View::Waiting("the other workers".to_owned())),
        });

        let own = gossip.clone();
        let run = move || drop(own.run(stored).map_err(|error| own.view.send_replace(View::Failed(error))));
        std::thread::Builder::new().name("gossip".to_owned()).spawn(run).map_err(Diagnostic::internal)?;
        Ok(gossip)
    }

    /// Whether this host only hands its state over.
    pub fn is_donor(&self) -> bool {
        self.own.ordinal >= self.own.workers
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
        let has_waiting_connector = self.has_waiting_connector.load(Ordering::Relaxed);
        Message {
            ordinal: self.own.ordinal,
            process: self.process,
            uptime: self.started.elapsed(),
            state,
            has_waiting_connector,
            roster: lock(&self.roster).clone(),
        }
    }

    /// `known` is the roster as it was read.
    fn run(&self, mut known: Roster) -> Result<()> {
        let own = &self.own;
        let mut clients = BTreeMap::new();
        let mut is_stored = true;
        let mut sent: Option<Instant> = None;

        let mut seed_error = self.introduce(&mut clients)?;

        let mut missed = Missed::new(self.share_delay, lock(&self.roster).still_missed_by(own));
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
            // A new start would wait for a worker that has just been lost, or for a server that is down.
            let is_steady = is_stored && !missed.has_newly_silent(own.workers) && !missed.had_outage(Instant::now());
            let last_agreement = roster.agreement.clone();
            let agreed = roster.agree(own, is_steady && matches!(state, WorkerState::Starting | WorkerState::Running));

            let has_changed = roster != known;
            if has_changed || !is_stored {
                is_stored = self.store(&roster, roster.agreement != last_agreement)?;
            }
            if has_changed && !is_stored {
                tracing::warn!("the volume is full; {FILE} is stored when it has room again");
            }
            lock(&self.roster).merge(roster.clone());
            known.clone_from(&roster);

            let interval = QUIET_INTERVAL.min(self.share_delay / EXCHANGES_PER_DELAY);
            let is_due = has_changed || agreed.is_err() || sent.is_none_or(|sent| sent.elapsed() >= interval);
            self.show(match (agreed, &seed_error) {
                (Ok(agreement), _) => View::Agreed(agreement, roster.hosts()),
                (Err(_), Some(error)) if roster.members.len() == 1 => awaiting_seed(error),
                (Err(what), _) => View::Waiting(what),
            });

            if is_due {
                seed_error = self.exchange_with_all(&mut clients, &roster, &mut missed);
                sent = Some(Instant::now());
            }

            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// A host without a roster learns first who has had its ordinal. Returns why the seed has not answered, if so.
    fn introduce(&self, clients: &mut BTreeMap<String, Client>) -> Result<Option<String>> {
        let Own { ordinal, workers, .. } = self.own;
        let is_member = || lock(&self.roster).members.contains_key(&ordinal);
        loop {
            let seed_error = self.seed.as_ref().filter(|_| !is_member()).and_then(|seed| self.exchange(clients, seed).err());
            if !self.is_donor() || is_member() {
                return Ok(seed_error);
            }

            let Some(error) = seed_error else {
                let message = format!("the ordinal is {ordinal}, but the job has {workers} workers");
                return Err(Diagnostic::new(Code::InvalidConfig, message)
                    .hint("number the workers from 0, or raise spec.replicas on all of them"));
            };
            self.show(awaiting_seed(&error));
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns false if the volume is full, as only a worker that goes on can make room. But a start that this worker `has_proposed`
    /// must be stored before anybody acts on it, so that no epoch is used twice.
    fn store(&self, roster: &Roster, has_proposed: bool) -> Result<bool> {
        match create_directory(&self.directory).and_then(|()| record::write(&self.directory, FILE, roster)) {
            Ok(()) => Ok(true),
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) && !has_proposed => Ok(false),
            Err(error) => Err(transfer::failed(&self.directory.join(FILE), &error)),
        }
    }

    fn show(&self, view: View) {
        self.view.send_if_modified(|known| std::mem::replace(known, view.clone()) != view);
    }

    /// Notes which workers answer. Returns why the seed has not, if so.
    fn exchange_with_all(&self, clients: &mut BTreeMap<String, Client>, roster: &Roster, missed: &mut Missed) -> Option<String> {
        let own = &self.own;
        let state = *lock(&self.state);
        let others = || roster.members.iter().filter(|(worker, _)| **worker != own.ordinal);
        let mut hosts = Vec::from_iter(BTreeSet::from_iter(others().map(|(_, member)| &member.host).chain(&self.seed)));
        // A new start must not wait for the timeouts of those that it leaves out.
        hosts.sort_by_key(|host| others().any(|(worker, of)| of.host == **host && missed.workers.contains(worker)));

        let mut seed_error = None;
        for host in hosts {
            // This worker may have got the address of a lost one.
            let reply = (*host != own.host).then(|| self.exchange(clients, host)).transpose();
            let answer = reply.as_ref().ok().and_then(Option::as_ref);

            // While the job stands still, it may need any worker that answers.
            let is_working = |answer: &Message| answer.state == WorkerState::Running || state != WorkerState::Running;
            for (worker, _) in others().filter(|(_, member)| member.host == *host) {
                missed.note(*worker, answer.filter(|answer| answer.ordinal == *worker).map(is_working), Instant::now());
            }
            if self.has_waiting_connector.load(Ordering::Relaxed) || answer.is_some_and(|answer| answer.has_waiting_connector) {
                missed.note_outage(Instant::now());
            }
            if self.seed.as_ref() == Some(host) {
                seed_error = reply.err();
            }
        }

        seed_error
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

fn awaiting_seed(error: &str) -> View {
    View::Waiting(format!("the host in --join ({error})"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::path::Path;

    use super::*;

    fn own(ordinal: usize, definition: &str) -> Own {
        Own { ordinal, workers: 1, host: "127.0.0.1".to_owned(), definition: definition.to_owned(), restores: false }
    }

    /// What a host without a seed concludes from its working directory.
    async fn first_view(directory: &Path, own: Own) -> View {
        let config = Config { work_directory: directory.to_owned(), ..Config::default() };
        let mut views = Gossip::start(&config, own).unwrap().view.subscribe();
        views.wait_for(|view| !matches!(view, View::Waiting(_))).await.unwrap().clone()
    }

    #[tokio::test]
    async fn a_damaged_roster_is_set_aside() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(FILE), "{").unwrap();
        assert!(matches!(first_view(folder.path(), own(0, "a")).await, View::Agreed(..)));
    }

    #[tokio::test]
    async fn a_host_that_nobody_knows_needs_the_ordinal_of_a_worker() {
        let folder = tempfile::tempdir().unwrap();
        let view = first_view(folder.path(), own(1, "a")).await;
        assert!(matches!(&view, View::Failed(error) if error.message.contains("the ordinal is 1")), "{view:?}");
    }

    #[tokio::test]
    async fn a_host_with_a_full_volume_resumes_its_start_but_proposes_none() {
        let mut roster = Roster::default();
        roster.announce(&own(0, "a"), BTreeSet::new());
        roster.agree(&own(0, "a"), true).unwrap();
        roster.announce(&own(0, "taken back"), BTreeSet::new());

        for (definition, resumes) in [("a", true), ("b", false)] {
            let folder = tempfile::tempdir().unwrap();
            record::write(folder.path(), FILE, &roster).unwrap();
            std::os::unix::fs::symlink("/dev/full", folder.path().join(format!("{FILE}.new"))).unwrap();
            let view = first_view(folder.path(), own(0, definition)).await;
            assert_eq!(matches!(view, View::Agreed(..)), resumes, "{view:?}");
        }
    }
}
