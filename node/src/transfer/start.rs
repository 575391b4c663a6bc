//! How the workers agree on a start. Worker 0 decides, once for each deploy epoch; the others fetch the decision and their files.
//!
//! Each worker stores the decision last, when its files are durable. So a worker that is killed before that begins again, and one
//! that restarts afterwards needs only the pods whose vnodes it has yet to fetch.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiderace_crds::admin::Problem;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::runtime::restore::worker_volume;
use tiderace_engine::runtime::savepoint::{VolumePart, newest_on_volume};
use tiderace_protocol::Checkpoint;
use tiderace_storage::{create_directory, sync_directory};

use super::files::{self, FileSet, START_FOLDER, failed};
use super::gather::{GATHERED_FOLDER, Lead, SAVEPOINT_FOLDER, volume_lost};
use super::phase::Decide;
use super::rewrite::RECEIVED_FOLDER;
use super::savepoints::SavepointSource;
use super::wait::Watcher;
use super::{Transfer, routes};
use crate::host::now_ms;
use crate::job::plan_check::problem;

const DECISION_FILE: &str = "decision.json";
/// In worker 0's scratch folder: the files for each other worker.
const DELIVERIES_FOLDER: &str = "deliveries";
/// In a volume: files that are being fetched.
const INCOMING_FOLDER: &str = ".incoming";
/// Without it the rest of `.start` is ignored.
const START_FILE: &str = ".start/start.json";
const JOB_FILE: &str = "job.json";
/// How often worker 0 checks whether the start's files are still needed.
const TIDY_INTERVAL: Duration = Duration::from_secs(1);

/// What worker 0 has decided for all workers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Decision {
    /// The checkpoint folder that the job runs in, by its name on every volume.
    pub folder: String,
    /// How many vnodes change workers.
    #[serde(default)]
    pub moving_vnodes: Option<u32>,
    /// The savepoint that the workers read their tables from.
    pub(super) savepoint: Option<SavepointSource>,
    /// Passed on unread.
    pub note: serde_json::Value,
}

impl Decision {
    pub fn new(folder: String, moving_vnodes: Option<u32>, note: serde_json::Value) -> Self {
        Self { folder, moving_vnodes, savepoint: None, note }
    }
}

/// A decision, with what each worker has to do for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Agreement {
    start_id: String,
    decision: Decision,
    /// By ordinal; empty if nothing was prepared.
    deliveries: Vec<Delivery>,
    /// The pins that worker 0 keeps; `None` if a worker is absent, which may have more. Parts of others are of no use.
    pins: Option<Vec<String>>,
}

/// What a start changes on one volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Delivery {
    /// The run and version of the newest manifest that the volume has offered.
    pub offered: Option<(u64, u64)>,
    /// Its content is left from an earlier time as a worker, and is removed.
    pub is_stale: bool,
    pub files: FileSet,
}

/// Where the workers have their checkpoints.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Store<'a> {
    /// In a folder of `base` on each volume. Worker 0 decides once for each `start_id`.
    Volumes { base: &'a Path, start_id: &'a str },
    /// Every download removes `.start` from the working directory `root`, so nothing is stored, and each process agrees anew.
    Bucket { root: &'a Path },
}

/// A decision that this worker has the files for.
#[derive(Debug)]
pub(super) struct Agreed {
    pub decision: Decision,
    /// The folder that the job runs in.
    pub volume: PathBuf,
    pub role: Role,
}

#[derive(Debug)]
pub(super) enum Role {
    /// `before` has the run and version of its newest manifest before the start.
    Leader { agreement: Agreement, before: Option<(u64, u64)> },
    /// `installed` is the ID of the last preparation that this process has installed.
    Follower { installed: Option<String> },
}

/// What worker 0 tells those who ask.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum DecisionReply {
    /// With the start's first checkpoint, if worker 0 has stored it.
    Prepared(Box<Agreement>, Option<Checkpoint>),
    Committed(Decision, Option<Checkpoint>),
}

impl<'a> Store<'a> {
    fn start_id(self) -> Option<&'a str> {
        match self {
            Self::Volumes { start_id, .. } => Some(start_id),
            Self::Bucket { .. } => None,
        }
    }

    /// The folder in which a worker runs the job.
    fn volume(self, worker: usize, decision: &Decision) -> Result<PathBuf> {
        match self {
            Self::Volumes { base, .. } => files::below(base, &decision.folder),
            Self::Bucket { root } => {
                let volume = worker_volume(root, worker);
                Ok(if worker > 0 || volume.join(START_FOLDER).exists() { volume } else { root.to_owned() })
            }
        }
    }
}

impl Transfer {
    /// The decision of this very start, if an earlier process has stored it.
    pub(super) fn stored_decision(&self, store: Store<'_>) -> Result<Option<Agreed>> {
        let Some(start_id) = store.start_id() else { return Ok(None) };
        let Some(agreement) = self.last_agreement()?.filter(|last| last.start_id == start_id) else { return Ok(None) };
        let volume = store.volume(self.ordinal, &agreement.decision)?;
        Ok(Some(match self.ordinal {
            0 => self.as_leader(agreement, volume),
            _ => Agreed { decision: agreement.decision, volume, role: Role::Follower { installed: None } },
        }))
    }

    fn last_agreement(&self) -> Result<Option<Agreement>> {
        files::read_json(&self.scratch.join(DECISION_FILE))
    }

    /// Has `work` report to the job's status, and end when the worker is asked to stop.
    pub(super) fn watched<T>(&self, work: impl FnOnce(Watcher<'_>) -> T) -> T {
        let report = |what: &str| self.set_waiting(Some(what.to_owned()));
        let done = work(Watcher { report: &report, is_cancelled: &|| self.host.is_asked_to_stop() });
        self.set_waiting(None);
        done
    }

    /// Has `decide` prepare the start, and collects each worker's files.
    pub(super) fn lead(&self, store: Store<'_>, decide: Decide<'_>) -> Result<Agreement, Vec<Problem>> {
        tidy(&self.scratch);
        self.prepare(store, decide).inspect_err(|_| tidy(&self.scratch))
    }

    fn prepare(&self, store: Store<'_>, decide: Decide<'_>) -> Result<Agreement, Vec<Problem>> {
        let one = |error: Diagnostic| vec![problem(&error, None)];
        let lead = match store {
            Store::Volumes { base, .. } => {
                let last = self.last_agreement().map_err(one)?;
                Lead::of_volumes(self, base, last.map(|last| (last.decision.folder, last.deliveries.len())))
            }
            Store::Bucket { root } => Lead::of_bucket(self, root),
        };
        let start_id = store.start_id().map_or_else(|| now_ms().to_string(), str::to_owned);

        if self.hosted_by.is_none() {
            self.watched(|watcher| self.take_back_pins(watcher)).map_err(one)?;
        }

        let decision = decide(&lead)?;
        let decision = Decision { savepoint: lead.savepoint_source(), ..decision };
        let deliveries = lead.into_deliveries(&decision.folder, &|worker| self.deliveries_for(worker)).map_err(one)?;
        let pins = self.absent().is_empty().then_some(self.pins.names().map_err(one)?);
        Ok(Agreement { start_id, decision, deliveries, pins })
    }

    /// Ends worker 0's preparation. No other worker may learn of it before.
    pub(super) fn conclude(&self, agreement: Agreement, store: Store<'_>) -> Result<Agreed> {
        let volume = store.volume(self.ordinal, &agreement.decision)?;
        if matches!(store, Store::Volumes { .. }) {
            self.store(&agreement, &volume)?;
        }
        Ok(self.as_leader(agreement, volume))
    }

    /// Makes worker 0's preparation durable, and then its decision.
    fn store(&self, agreement: &Agreement, volume: &Path) -> Result<()> {
        files::sync(volume, &files::list(volume, &|folder| folder == START_FOLDER)?)?;
        files::sync(&self.scratch, &files::list_all(&self.scratch)?)?;
        files::write_json(&self.scratch, DECISION_FILE, agreement)
    }

    fn as_leader(&self, agreement: Agreement, volume: PathBuf) -> Agreed {
        let before = newest_on_volume(&volume).ok().flatten().map(|newest| (newest.run, newest.version));
        self.tidy_after_commit(volume.clone());
        Agreed { decision: agreement.decision.clone(), volume, role: Role::Leader { agreement, before } }
    }

    /// Removes the other workers' files when the job removes `.start` from `volume`, as it does with its first complete checkpoint.
    fn tidy_after_commit(&self, volume: PathBuf) {
        let scratch = self.scratch.clone();
        let pins = self.pins.clone();
        let host = self.host.clone();
        let spawned = self.host.threads.spawn(std::thread::Builder::new().name("tidy".to_owned()), move || {
            while volume.join(START_FOLDER).exists() {
                if !host.threads.pause(TIDY_INTERVAL) && volume.join(START_FOLDER).exists() {
                    return;
                }
            }
            tidy(&scratch);
            if let Err(error) = pins.note_published(&volume) {
                tracing::warn!("cannot update the pins: {}", error.message);
            }
        });

        if let Err(error) = spawned {
            tracing::warn!(%error, "cannot start a thread; the files of this start stay until the next");
        }
    }

    pub(super) fn deliveries_for(&self, worker: usize) -> PathBuf {
        self.scratch.join(DELIVERIES_FOLDER).join(worker.to_string())
    }

    /// Fetches the decision, and installs this worker's files unless they are those of the preparation `installed`.
    pub(super) fn follow(&self, store: Store<'_>, installed: Option<String>, watcher: Watcher<'_>) -> Result<Agreed> {
        let start_id = store.start_id();
        let mut client = self.start_client(0)?;
        let agreement = match watcher.retry("worker 0 to prepare the start", || client.get(routes::DECISION))? {
            DecisionReply::Prepared(agreement, first) if first.is_none() || start_id.is_some() || installed.is_some() => {
                *agreement
            }
            // With a bucket, a worker that restarts has lost its `.start`, and the others may no longer have their parts of it.
            reply => {
                let (decision, newest) = match reply {
                    DecisionReply::Prepared(agreement, first) => (agreement.decision, first),
                    DecisionReply::Committed(decision, newest) => (decision, newest),
                };

                let volume = store.volume(self.ordinal, &decision)?;
                if let Some(part) = newest.as_ref().and_then(|newest| VolumePart::new(&volume, newest, self.ordinal)) {
                    match part.is_present()? {
                        true => part.adopt()?,
                        // A download may be older than the manifest; the run downloads again.
                        false if start_id.is_none() => {}
                        false => return Err(volume_lost(self.ordinal, "the job's newest checkpoint")),
                    }
                }

                return Ok(Agreed { decision, volume, role: Role::Follower { installed } });
            }
        };

        if start_id.is_some_and(|own| own != agreement.start_id) {
            return Err(Diagnostic::new(
                Code::PeerMismatch,
                format!("workers 0 and {} have different start orders", self.ordinal),
            )
            .hint("start all workers with the same TIDERACE_START"));
        }

        let volume = store.volume(self.ordinal, &agreement.decision)?;
        if installed.as_ref() == Some(&agreement.start_id) && volume.join(START_FILE).exists() {
            return Ok(Agreed { decision: agreement.decision, volume, role: Role::Follower { installed } });
        }

        if let Some(delivery) = agreement.deliveries.get(self.ordinal) {
            if delivery.is_stale {
                tracing::info!(folder = %volume.display(), "removing the checkpoints of an earlier worker with this ordinal");
                empty(&volume)?;
            } else if start_id.is_some() && newest_on_volume(&volume)?.map(|own| (own.run, own.version)) != delivery.offered {
                return Err(volume_lost(self.ordinal, "the checkpoint that this start was prepared from"));
            }

            let incoming = volume.join(INCOMING_FOLDER);
            for old in &[volume.join(START_FILE), volume.join(START_FOLDER), incoming.clone()] {
                files::remove(old)?;
            }
            create_directory(&volume).map_err(|error| failed(&volume, &error))?;
            client.download(&routes::deliveries(self.ordinal), &delivery.files, &incoming, "its state from worker 0", watcher)?;
            install(&incoming, &delivery.files, &volume)?;
        }

        if let Some(pins) = &agreement.pins {
            self.pins.keep_only(pins)?;
        }

        if start_id.is_some() {
            files::write_json(&self.scratch, DECISION_FILE, &agreement)?;
        }
        Ok(Agreed { decision: agreement.decision, volume, role: Role::Follower { installed: Some(agreement.start_id) } })
    }
}

/// Moves fetched files into a volume, durably. Each replaces a file of its name atomically.
fn install(incoming: &Path, listing: &FileSet, volume: &Path) -> Result<()> {
    files::sync(incoming, listing)?;
    let mut paths: Vec<&String> = listing.paths().collect();
    // A volume with files but no job ID is taken for a foreign directory.
    paths.sort_by_key(|path| (*path != JOB_FILE, *path == START_FILE));

    for path in paths {
        let target = volume.join(path);
        let moved = target.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::rename(incoming.join(path), &target));
        moved.map_err(|error| failed(&target, &error))?;
    }
    files::sync(volume, listing)?;
    files::remove(incoming)
}

/// Empties a stale volume. Its manifests and its job ID go last, so that it is recognized again after a crash.
fn empty(volume: &Path) -> Result<()> {
    let is_manifest =
        |name: &str| name.strip_prefix('v').and_then(|rest| rest.strip_suffix(".json")?.parse::<u64>().ok()).is_some();
    let mut names = files::names(volume)?;
    names.sort_by_key(|name| (name == JOB_FILE, is_manifest(name)));
    for name in &names {
        files::remove(&volume.join(name))?;
    }
    files::if_found(sync_directory(volume)).map(drop).map_err(|error| failed(volume, &error))
}

/// Removes what only a start needs. What stays is removed by the next.
pub(super) fn tidy(scratch: &Path) {
    for folder in [DELIVERIES_FOLDER, GATHERED_FOLDER, RECEIVED_FOLDER, SAVEPOINT_FOLDER] {
        if let Err(error) = files::remove(&scratch.join(folder)) {
            tracing::warn!("cannot remove the files of a start: {}", error.message);
        }
    }
}
