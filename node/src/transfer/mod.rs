//! Moves checkpoint files between the pods of a job, and into and out of snapshots.
//!
//! ```text
//! a start      worker 0: gather ─▶ decide and prepare ─▶ store the decision      the others: fetch it, install their `.start`
//! a rescale    each worker prefetches its new vnodes from the pods that have them, and their last changes after the decision
//! a rewrite    after the decision, each worker converts its own state, and fetches what the others have made for it
//! a snapshot   every worker pins its part ─▶ worker 0 uploads the parts, or passes them on to `snapshot-copy`
//! ```
//! [`phase`] has the steps of a start. Files are only ever pulled, in chunks, over the admin port. `docs/design/restore.md` says why each step survives a crash.

mod absent;
mod client;
mod copies;
mod end;
mod files;
mod gather;
mod hosted_pins;
mod imports;
mod peers;
mod phase;
mod pins;
mod prefetch;
mod rewrite;
mod routes;
mod samples;
mod savepoints;
pub mod snapshot_copy;
mod snapshots;
mod source;
mod start;
mod wait;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use tiderace_engine::sync::lock;
use tiderace_runner::copies::Copies;

pub(crate) use self::absent::{fault_of_size, hosts_of, problem_with};
pub(crate) use self::client::{Client, Server};
pub use self::files::{failed, if_found};
pub(crate) use self::gather::Lead;
pub(crate) use self::peers::Hosts;
pub(crate) use self::phase::BucketFollower;
pub(crate) use self::rewrite::Rewriter;
pub(crate) use self::routes::{for_workers, routes};
pub(crate) use self::start::{Decision, Store};
pub(crate) use self::wait::Fault;

use self::peers::Peers;
use self::phase::Phase;
use self::pins::Pins;
use self::prefetch::Prefetch;
use self::snapshots::Snapshots;
use self::start::Role;
use crate::config::Config;
use crate::host::Host;

/// Holds what a start needs until the job's first checkpoint; in the working directory.
const SCRATCH_FOLDER: &str = ".transfer";
const PINS_FOLDER: &str = ".pins";

/// Where a worker's job keeps its checkpoints.
#[derive(Clone, Debug)]
pub(crate) enum Checkpoints {
    /// It takes none.
    None,
    Volume(PathBuf),
    /// `volume` is mirrored to the bucket.
    Bucket {
        url: PathBuf,
        volume: PathBuf,
    },
}

/// The directory whose checkpoint folders a worker offers to the others.
#[derive(Debug)]
struct Offer {
    base: PathBuf,
    /// It was downloaded from a bucket.
    is_download: bool,
}

/// One worker's part in transfers.
#[derive(Debug)]
pub(crate) struct Transfer {
    host: Arc<Host>,
    ordinal: usize,
    /// Without donors.
    workers: usize,
    peers: Peers,
    tls_directory: PathBuf,
    scratch: PathBuf,
    pins: Pins,
    /// Held while worker 0 takes pins back from its host.
    taking_pins: Mutex<()>,
    snapshots: Snapshots,
    /// How far the start has come.
    phase: Mutex<Phase>,
    offer: Mutex<Option<Offer>>,
    checkpoints: Mutex<Option<Checkpoints>>,
    /// With the directory of this worker's checkpoint folders.
    copies: OnceLock<(Arc<Copies>, PathBuf)>,
    /// The workers that the start doesn't wait for.
    absent: OnceLock<Hosts>,
    /// The parts of those whose work this pod does.
    hosted: Mutex<BTreeMap<usize, Arc<Transfer>>>,
    /// The worker whose pod does this one's work, if it is absent.
    hosted_by: Option<usize>,
    /// What each worker in the pod waits for.
    waits: Arc<Mutex<BTreeMap<usize, String>>>,
    prefetch: Prefetch,
}

impl Transfer {
    /// `previous_workers` is 0 without a start order. Touches no file.
    pub fn new(config: &Config, host: Arc<Host>, ordinal: usize, previous_workers: usize) -> Arc<Self> {
        let workers = usize::from(config.workers);
        let peers = Peers::new(config, &host, ordinal, workers.max(previous_workers));
        Arc::new(Self::of_worker(host, ordinal, workers, peers, &config.tls_directory, &config.work_directory))
    }

    fn of_worker(host: Arc<Host>, ordinal: usize, workers: usize, peers: Peers, tls_directory: &Path, work: &Path) -> Self {
        Self {
            peers,
            host,
            ordinal,
            workers,
            tls_directory: tls_directory.to_owned(),
            scratch: work.join(SCRATCH_FOLDER),
            pins: Pins::new(work.join(PINS_FOLDER)),
            taking_pins: Mutex::default(),
            snapshots: Snapshots::default(),
            phase: Mutex::default(),
            offer: Mutex::default(),
            checkpoints: Mutex::default(),
            copies: OnceLock::new(),
            absent: OnceLock::new(),
            hosted: Mutex::default(),
            hosted_by: None,
            waits: Arc::default(),
            prefetch: Prefetch::default(),
        }
    }

    /// The number of workers, with the donors. With a bucket, worker 0 stands in for the first absent donor and all after it.
    pub fn pods(&self) -> usize {
        let absent_donor = self.absent().into_keys().find(|worker| *worker >= self.workers);
        absent_donor.filter(|_| self.offers_download()).unwrap_or(self.peers.count())
    }

    /// Lets the other workers read the checkpoint folders in `base`. The caller holds the lock of the working directory.
    pub fn donate(&self, base: &Path) {
        *lock(&self.offer) = Some(Offer { base: base.to_owned(), is_download: false });
    }

    /// Lets the other workers read this one's `volume` in its download of a bucket.
    pub fn donate_download(&self, volume: &Path) {
        *lock(&self.offer) = volume.parent().map(|base| Offer { base: base.to_owned(), is_download: true });
    }

    /// Follows workers that have moved; `hosts` is by ordinal.
    pub fn set_hosts(&self, hosts: &[String]) {
        self.peers.set_hosts(hosts);
    }

    /// Snapshots wait until this is called.
    pub fn set_checkpoints(&self, checkpoints: Checkpoints) {
        *lock(&self.checkpoints) = Some(checkpoints);
        self.remove_prefetched();
        // An earlier process may have ended before it could remove them.
        if !self.phase().agreed().is_some_and(|agreed| matches!(agreed.role, Role::Leader { .. })) {
            start::tidy(&self.scratch);
        }
    }

    fn base(&self) -> Result<PathBuf, Fault> {
        lock(&self.offer).as_ref().map(|offer| offer.base.clone()).ok_or_else(|| self.is_starting())
    }

    fn offers_download(&self) -> bool {
        lock(&self.offer).as_ref().is_some_and(|offer| offer.is_download)
    }

    /// An offered checkpoint folder.
    fn offered(&self, folder: &str) -> Result<PathBuf, Fault> {
        Ok(files::below(&self.base()?, folder)?)
    }

    fn checkpoints(&self) -> Result<Checkpoints, Fault> {
        lock(&self.checkpoints).clone().ok_or_else(|| self.is_starting())
    }

    /// The folder that the job runs in.
    fn volume(&self) -> Result<PathBuf, Fault> {
        match self.checkpoints()? {
            Checkpoints::Volume(volume) | Checkpoints::Bucket { volume, .. } => Ok(volume),
            Checkpoints::None => Err(snapshots::no_checkpoints().into()),
        }
    }

    fn is_starting(&self) -> Fault {
        Fault::Wait(format!("worker {} is starting", self.ordinal))
    }
}
