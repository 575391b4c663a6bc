//! How the workers agree on a start. Worker 0 decides, once for each deploy epoch; the others fetch the decision and their files.
//!
//! Each worker stores the decision last, when its files are durable. So a worker that is killed before that begins again, and one
//! that restarts afterwards needs only the pods whose vnodes it has yet to fetch.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiderace_crds::admin::Problem;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::runtime::restore::worker_volume;
use tiderace_engine::runtime::savepoint::{VolumePart, newest_on_volume};
use tiderace_protocol::Checkpoint;
use tiderace_storage::{create_directory, sync_directory};

use super::files::{self, Listing, START_FOLDER, failed};
use super::gather::{GATHERED_FOLDER, Lead, SAVEPOINT_FOLDER, volume_lost};
use super::rewrite::RECEIVED_FOLDER;
use super::savepoints::SavepointSource;
use super::wait::{Fault, Watcher};
use super::{Transfer, lock, routes};
use crate::host::now_ms;
use crate::job::plan_check::problem;

const DECISION_FILE: &str = "decision.json";
/// In worker 0's scratch folder: the files for each other worker.
const DELIVERIES_FOLDER: &str = "deliveries";
/// In a volume: files that are being fetched.
const INCOMING_FOLDER: &str = ".incoming";
/// Without it the rest of `.start` is ignored.
const START_FILE: &str = ".start/start.json";
/// The last part of a [`worker_volume`], under which a pod offers its download of a bucket.
const BUCKET_FOLDER: &str = "checkpoints";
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
    savepoint: Option<SavepointSource>,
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
    pub files: Listing,
}

/// What worker 0 tells those who ask.
#[derive(Clone, Debug)]
pub(super) enum Announcement {
    /// Also has worker 0's folder, and the run and version of its newest manifest before the start.
    Prepared(Agreement, PathBuf, Option<(u64, u64)>),
    /// The start has committed a checkpoint already, which is in this folder.
    Committed(Decision, PathBuf),
    Refused(Problem),
}

/// The same, on the wire.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum DecisionReply {
    /// With the start's first checkpoint, if worker 0 has stored it.
    Prepared(Box<Agreement>, Option<Checkpoint>),
    Committed(Decision, Option<Checkpoint>),
}

type Problems = Vec<Problem>;

fn one(error: Diagnostic) -> Problems {
    vec![problem(&error, None)]
}

impl Transfer {
    /// Starts a job whose checkpoints are in a folder of `base` on each volume. All workers call it; `decide` runs on worker 0,
    /// once for each `start_id`. When it returns, this volume has its part of what `decide` has prepared.
    pub fn agree(
        &self,
        base: &Path,
        start_id: &str,
        decide: impl FnOnce(&Lead<'_>) -> Result<Decision, Problems>,
    ) -> Result<Decision, Problems> {
        self.donate(base);
        let decision = self.decision(base, start_id, decide)?;
        files::below(base, &decision.folder).and_then(|volume| self.import(decision, &volume)).map_err(one)
    }

    fn decision(
        &self,
        base: &Path,
        start_id: &str,
        decide: impl FnOnce(&Lead<'_>) -> Result<Decision, Problems>,
    ) -> Result<Decision, Problems> {
        let earlier = files::read_json::<Agreement>(&self.scratch.join(DECISION_FILE)).map_err(one)?;
        let agreement = match earlier {
            Some(agreement) if agreement.start_id == start_id => agreement,
            _ if self.ordinal > 0 => {
                let volume_of = |decision: &Decision| files::below(base, &decision.folder);
                return self.watched(|watcher| self.follow(Some(start_id), &volume_of, watcher)).map_err(one);
            }
            earlier => {
                let started = earlier.map(|earlier| (earlier.decision.folder, earlier.deliveries.len()));
                let agreement = self.lead(Lead::of_volumes(self, base, started), start_id, decide)?;
                let volume = files::below(base, &agreement.decision.folder).map_err(one)?;
                self.store(&agreement, &volume).map_err(one)?;
                agreement
            }
        };

        let decision = agreement.decision.clone();
        if self.ordinal == 0 {
            self.publish(agreement, files::below(base, &decision.folder).map_err(one)?);
        }

        Ok(decision)
    }

    /// Like [`Self::agree`], for checkpoints in a bucket. Every download removes `.start` from the working directory `root`, so
    /// nothing is stored, and each process agrees anew.
    pub fn agree_in_bucket(
        &self,
        root: &Path,
        decide: impl FnOnce(&Lead<'_>) -> Result<Decision, Problems>,
    ) -> Result<Decision, Problems> {
        let volume = worker_volume(root, self.ordinal);
        if self.ordinal > 0 {
            return self.follow_in_bucket(root).map_err(one);
        }

        let agreement = self.lead(Lead::of_bucket(self, root), &now_ms().to_string(), decide)?;
        let decision = agreement.decision.clone();
        let volume = if volume.join(START_FOLDER).exists() { volume } else { root.to_owned() };
        self.publish(agreement, volume.clone());
        self.import(decision, &volume).map_err(one)
    }

    /// The part of the other workers in [`Self::agree_in_bucket`].
    fn follow_in_bucket(&self, root: &Path) -> Result<Decision> {
        let volume = worker_volume(root, self.ordinal);
        let decision = self.watched(|watcher| self.follow(None, &|_| Ok(volume.clone()), watcher))?;
        self.import(decision, &volume)
    }

    /// Repeats that before a run, as worker 0 prepares another start when it restarts.
    pub fn follow_again(&self, root: &Path) -> Result<()> {
        if self.is_committed() { Ok(()) } else { self.follow_in_bucket(root).map(drop) }
    }

    fn import(&self, decision: Decision, volume: &Path) -> Result<Decision> {
        self.host.set_moving_vnodes(decision.moving_vnodes);
        let folder = if decision.folder.is_empty() { BUCKET_FOLDER } else { &decision.folder };
        self.is_installed.store(true, Ordering::Release);
        self.fetch_imports(volume, folder)?;
        self.rewrite(volume, folder, decision.savepoint.as_ref()).map(|()| decision)
    }

    /// Called by worker 0 if `volume` shows that the start is committed. Another volume may lack that manifest.
    pub fn announce(&self, decision: Decision, volume: &Path) {
        *lock(&self.announcement) = Some(Announcement::Committed(decision, volume.to_owned()));
        tidy(&self.scratch);
    }

    /// Has `work` report to the job's status, and end when the worker is asked to stop.
    pub(super) fn watched<T>(&self, work: impl FnOnce(Watcher<'_>) -> T) -> T {
        let report = |what: &str| self.set_waiting(Some(what.to_owned()));
        let done = work(Watcher { report: &report, is_cancelled: &|| self.host.is_asked_to_stop() });
        self.set_waiting(None);
        done
    }

    fn lead(
        &self,
        lead: Lead<'_>,
        start_id: &str,
        decide: impl FnOnce(&Lead<'_>) -> Result<Decision, Problems>,
    ) -> Result<Agreement, Problems> {
        *lock(&self.announcement) = None;
        tidy(&self.scratch);

        let taken = self.hosted_by.map_or_else(|| self.watched(|watcher| self.take_back_pins(watcher)), |_| Ok(()));
        let agreement = taken.map_err(one).and_then(|()| decide(&lead)).and_then(|decision| {
            let decision = Decision { savepoint: lead.savepoint_source(), ..decision };
            let deliveries = lead.into_deliveries(&decision.folder, &|worker| self.deliveries_for(worker)).map_err(one)?;
            let pins = Some(self.pins.names().map_err(one)?).filter(|_| self.absent().is_empty());
            Ok(Agreement { start_id: start_id.to_owned(), decision, deliveries, pins })
        });

        if let Err(problems) = &agreement {
            *lock(&self.announcement) = problems.first().cloned().map(Announcement::Refused);
            tidy(&self.scratch);
        }

        agreement
    }

    /// Makes worker 0's preparation durable, and then its decision.
    fn store(&self, agreement: &Agreement, volume: &Path) -> Result<()> {
        files::sync(volume, &files::list(volume, &|folder| folder == START_FOLDER)?)?;
        files::sync(&self.scratch, &files::list_all(&self.scratch)?)?;
        files::write_json(&self.scratch, DECISION_FILE, agreement)
    }

    /// Answers the other workers from now on. Their files are removed when the job removes `.start` from `volume`, as it does
    /// with its first complete checkpoint.
    fn publish(&self, agreement: Agreement, volume: PathBuf) {
        let before = newest_on_volume(&volume).ok().flatten().map(|newest| (newest.run, newest.version));
        *lock(&self.announcement) = Some(Announcement::Prepared(agreement, volume.clone(), before));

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

    /// Worker 0's answer to the others.
    pub(super) fn decision_reply(&self) -> Result<DecisionReply, Fault> {
        let announcement = lock(&self.announcement).clone();
        match announcement.ok_or_else(|| Fault::Wait(String::new()))? {
            Announcement::Prepared(agreement, volume, before) => {
                let newest = newest_on_volume(&volume).map_err(|error| Fault::Wait(error.message))?;
                Ok(DecisionReply::Prepared(
                    agreement.into(),
                    newest.filter(|newest| Some((newest.run, newest.version)) != before),
                ))
            }
            Announcement::Committed(decision, volume) => {
                // A running job may remove the manifest while it is read.
                let newest = newest_on_volume(&volume).map_err(|error| Fault::Wait(error.message))?;
                Ok(DecisionReply::Committed(decision, newest))
            }
            Announcement::Refused(problem) => Err(Fault::Wait(format!("it has failed: {}: {}", problem.code, problem.message))),
        }
    }

    /// `start_id` is `None` for checkpoints in a bucket.
    fn follow(
        &self,
        start_id: Option<&str>,
        volume_of: &dyn Fn(&Decision) -> Result<PathBuf>,
        watcher: Watcher<'_>,
    ) -> Result<Decision> {
        let mut client = self.start_client(0)?;
        let agreement = match watcher.retry("worker 0 to prepare the start", || client.get(routes::DECISION))? {
            DecisionReply::Prepared(agreement, first)
                if first.is_none() || start_id.is_some() || lock(&self.installed).is_some() =>
            {
                *agreement
            }
            // With a bucket, a worker that restarts has lost its `.start`, and the others may no longer have their parts of it.
            reply => {
                let (decision, newest) = match reply {
                    DecisionReply::Prepared(agreement, first) => (agreement.decision, first),
                    DecisionReply::Committed(decision, newest) => (decision, newest),
                };

                let volume = volume_of(&decision)?;
                if let Some(part) = newest.as_ref().and_then(|newest| VolumePart::new(&volume, newest, self.ordinal)) {
                    match part.is_present()? {
                        true => part.adopt()?,
                        // A download may be older than the manifest; the run downloads again.
                        false if start_id.is_none() => {}
                        false => return Err(volume_lost(self.ordinal, "the job's newest checkpoint")),
                    }
                }

                return Ok(decision);
            }
        };

        if start_id.is_some_and(|own| own != agreement.start_id) {
            return Err(Diagnostic::new(
                Code::PeerMismatch,
                format!("workers 0 and {} have different start orders", self.ordinal),
            )
            .hint("start all workers with the same TIDERACE_START"));
        }

        let volume = volume_of(&agreement.decision)?;
        if lock(&self.installed).as_ref() == Some(&agreement.start_id) && volume.join(START_FILE).exists() {
            return Ok(agreement.decision);
        }

        if let Some(delivery) = agreement.deliveries.get(self.ordinal) {
            self.is_installed.store(false, Ordering::Release);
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
        *lock(&self.installed) = Some(agreement.start_id);
        Ok(agreement.decision)
    }
}

/// Moves fetched files into a volume, durably. Each replaces a file of its name atomically.
fn install(incoming: &Path, listing: &Listing, volume: &Path) -> Result<()> {
    files::sync(incoming, listing)?;
    let mut paths: Vec<&String> = listing.keys().collect();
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
