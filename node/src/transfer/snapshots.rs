//! The snapshots that worker 0 is taking, each on a thread of its own. Only their pins outlast the deploy epoch; the operator
//! repeats its request after a restart or a rescale.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Builder;
use std::time::{Duration, Instant};

use tiderace_crds::admin::snapshots::{SnapshotReply, SnapshotRequest, SnapshotState};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::runtime::files::Digest;
use tiderace_engine::runtime::remote::is_remote;
use tiderace_engine::runtime::restore::StoredCheckpoint;
use tiderace_engine::runtime::savepoint::{Outline, SavepointSource, newest_on_volume, upload_savepoint};
use tiderace_protocol::Checkpoint;

use super::files::{self, failed};
use super::pins::{self, PinRecord, PinRequest, check_name, local_parts, no_such_pin, part_of};
use super::wait::{Fault, RETRY_PAUSE, Watcher};
use super::{Checkpoints, Transfer, lock, routes};
use crate::host::now_ms;
use crate::job::plan_check::problem;

/// How many snapshots may be pending or pinned at once, and how many of their pins a volume keeps.
const SNAPSHOTS_MAX: usize = 8;
/// How many are remembered, including those that are over but weren't deleted.
const REMEMBERED_MAX: usize = 64;
/// How often pinning starts over because the job has replaced the checkpoint meanwhile.
const PIN_ATTEMPTS_MAX: usize = 20;
/// How long a deletion waits for the snapshot's thread.
const CANCEL_TIME_MAX: Duration = Duration::from_secs(20);

/// By name.
#[derive(Debug, Default)]
pub(super) struct Snapshots(Mutex<BTreeMap<String, Arc<Snapshot>>>);

#[derive(Debug)]
struct Snapshot {
    request: SnapshotRequest,
    reply: Mutex<SnapshotReply>,
    is_cancelled: AtomicBool,
    pinned: OnceLock<(PinRecord, Outline)>,
}

impl Snapshot {
    fn pin(&self) -> &str {
        self.request.pin.as_deref().unwrap_or(&self.request.name)
    }

    fn reply(&self) -> SnapshotReply {
        lock(&self.reply).clone()
    }

    /// Whether its thread is still at work.
    fn is_pending(&self) -> bool {
        lock(&self.reply).state == SnapshotState::Pending
    }

    fn is_over(&self) -> bool {
        matches!(lock(&self.reply).state, SnapshotState::Complete | SnapshotState::Failed)
    }
}

pub(super) fn no_checkpoints() -> Diagnostic {
    Diagnostic::new(Code::SavepointFailed, "the job has no checkpoint")
        .hint("only a job with spec.storage, or with a 'checkpoint.directory' in S3, has state to save")
}

impl Transfer {
    /// Begins a snapshot unless it is known, and returns its state.
    pub(super) fn request_snapshot(self: &Arc<Self>, request: SnapshotRequest) -> Result<SnapshotReply, Fault> {
        check_name(&request.name)?;
        request.pin.as_deref().map_or(Ok(()), check_name)?;

        let invalid = |message: String| Fault::from(Diagnostic::new(Code::BadRequest, message));
        if request.uri.as_ref().is_some_and(|uri| !is_remote(Path::new(uri))) {
            return Err(invalid("`uri` must begin with s3://, gs:// or abfss://".to_owned()));
        }
        if self.ordinal > 0 {
            return Err(invalid(format!("worker 0 takes snapshots, not worker {}", self.ordinal)));
        }

        let mut all = lock(&self.snapshots.0);
        if let Some(known) = all.get(&request.name) {
            if (&known.request.pin, &known.request.uri) != (&request.pin, &request.uri) {
                return Err(invalid(format!("snapshot '{}' was requested with another pin or uri", request.name)));
            }
            return Ok(known.reply());
        }

        if all.len() >= REMEMBERED_MAX {
            all.retain(|_, known| !known.is_over());
        }

        if all.values().filter(|known| !known.is_over()).count() >= SNAPSHOTS_MAX {
            return Err(Fault::Wait(format!("{SNAPSHOTS_MAX} snapshots are being taken")));
        }

        let reply = SnapshotReply::new(&request.name, SnapshotState::Pending);
        let snapshot = Arc::new(Snapshot {
            request,
            reply: Mutex::new(reply.clone()),
            is_cancelled: AtomicBool::default(),
            pinned: OnceLock::new(),
        });

        let this = self.clone();
        let own = snapshot.clone();
        let spawned = self.host.threads.spawn(Builder::new().name("snapshot".to_owned()), move || this.take(&own));
        all.insert(reply.name.clone(), spawned.map(|()| snapshot).map_err(Diagnostic::internal)?);
        Ok(reply)
    }

    fn known(&self, name: &str) -> Option<Arc<Snapshot>> {
        lock(&self.snapshots.0).get(name).cloned()
    }

    pub(super) fn snapshot_reply(&self, name: &str) -> Option<SnapshotReply> {
        self.known(name).map(|known| known.reply())
    }

    /// Cancels a snapshot and releases its pin; or releases the pin of that name.
    pub(super) fn delete_snapshot(&self, name: &str) -> Result<(), Fault> {
        check_name(name)?;
        let known = self.known(name);
        let began = Instant::now();
        if let Some(known) = &known {
            known.is_cancelled.store(true, Ordering::Relaxed);
        }

        // An upload that went on would leave objects behind after `snapshot-delete`.
        while known.as_ref().is_some_and(|known| known.is_pending()) {
            if began.elapsed() > CANCEL_TIME_MAX {
                return Err(Fault::Wait(format!("snapshot '{name}' is being cancelled")));
            }
            std::thread::sleep(RETRY_PAUSE);
        }

        lock(&self.snapshots.0).remove(name);
        let pin = known.as_ref().map_or(name, |known| known.pin());
        if !self.is_in_use(pin) {
            self.release(pin)?;
        }

        Ok(())
    }

    fn is_in_use(&self, pin: &str) -> bool {
        lock(&self.snapshots.0).values().any(|known| known.pin() == pin && !known.is_over())
    }

    /// A part that a worker can't remove now is removed at its next start.
    fn release(&self, pin: &str) -> Result<()> {
        self.pins.release(pin)?;
        let release = |worker: usize, _: Watcher<'_>| {
            if let Err(fault) = self.peers.client(worker)?.delete(&routes::pin(pin)) {
                tracing::warn!(pin, worker, ?fault, "cannot release a part of a pin");
            }
            Ok(())
        };
        Watcher { report: &|_| {}, is_cancelled: &|| false }.for_each(1..self.workers, release).map(drop)
    }

    /// Calls `read` with the name, the record and the files of a snapshot's pin.
    fn with_pin<T>(&self, name: &str, read: impl FnOnce(&str, &PinRecord, &Outline) -> Result<T, Fault>) -> Result<T, Fault> {
        let known = self.known(name).ok_or_else(|| Fault::Wait(format!("the worker has no request for snapshot '{name}'")))?;
        let reply = known.reply();
        if let Some(error) = reply.error {
            return Err(Diagnostic { hint: error.hint, ..Diagnostic::new(Code::SavepointFailed, error.message) }.into());
        }
        let (record, outline) = known.pinned.get().ok_or_else(|| Fault::Wait(reply.message.unwrap_or_default()))?;
        read(known.pin(), record, outline)
    }

    pub(super) fn snapshot_files(&self, name: &str) -> Result<Outline, Fault> {
        self.with_pin(name, |_, _, outline| Ok(outline.clone()))
    }

    /// A chunk of a snapshot's file, from whichever worker has it.
    pub(super) fn snapshot_chunk(&self, name: &str, path: &str, offset: u64) -> Result<Vec<u8>, Fault> {
        self.with_pin(name, |pin, record, _| match record.holder_of(path) {
            Some(worker) => self.peers.client(worker)?.chunk(&routes::pin(pin), path, offset),
            None => Ok(files::read_chunk(&self.pins.files(pin)?, path, offset)?),
        })
    }

    /// The body of a snapshot's thread.
    fn take(&self, snapshot: &Snapshot) {
        let report = |what: &str| lock(&snapshot.reply).message = Some(self.host.redact(&format!("waiting for {what}")));
        let is_cancelled = || snapshot.is_cancelled.load(Ordering::Relaxed) || self.host.threads.is_over();
        let taken = self.pin_and_upload(snapshot, Watcher { report: &report, is_cancelled: &is_cancelled });
        if taken.is_err() && self.host.threads.is_over() {
            // It has not failed: the operator asks for it again in the next deploy epoch.
            return;
        }

        let mut reply = lock(&snapshot.reply);
        let name = snapshot.request.name.as_str();
        reply.message = None;

        match taken {
            Ok(()) => {
                reply.uri.clone_from(&snapshot.request.uri);
                reply.state = if reply.uri.is_some() { SnapshotState::Complete } else { SnapshotState::Pinned };
                tracing::info!(snapshot = name, state = ?reply.state, checkpoint = reply.checkpoint, "took a snapshot");
            }
            Err(error) => {
                let error = problem(&Diagnostic { message: self.host.redact(&error.message), ..error }, None);
                tracing::warn!(snapshot = name, code = error.code, "cannot take a snapshot: {}", error.message);
                reply.state = SnapshotState::Failed;
                reply.error = Some(error);
            }
        }
    }

    fn pin_and_upload(&self, snapshot: &Snapshot, watcher: Watcher<'_>) -> Result<()> {
        let name = snapshot.pin();
        // A start makes its pin before it names the job's checkpoints.
        let checkpoints = watcher.retry("the job to start", || self.checkpoints())?;
        match (self.pins.record(name)?, &snapshot.request.pin) {
            (Some(_), _) => {}
            (None, Some(_)) => self.take_back_pins(watcher)?,
            (None, None) => self.release_forgotten().and_then(|()| self.pin_next(name, &checkpoints, watcher))?,
        }

        let record = watcher.retry("the job to publish the output of the pinned checkpoint", || self.published_pin(name))?;
        let mut outline = self.outline(name, &record, watcher)?;
        outline.owner.clone_from(&snapshot.request.owner);

        {
            let mut reply = lock(&snapshot.reply);
            reply.checkpoint = Some(record.version);
            reply.time_ms = Some(record.time_us / 1000);
            reply.workers = Some(record.workers as u32);
            reply.max_parallelism = Some(record.max_parallelism);
            reply.bytes = Some(outline.bytes());
        }

        let (record, outline) = snapshot.pinned.get_or_init(|| (record, outline));
        let Some(uri) = &snapshot.request.uri else { return Ok(()) };
        let what = format!("the upload to {uri}");
        (watcher.report)(&what);

        let open = |path: &str| {
            watcher.retry(&what, || Ok(()))?;
            self.open_pinned(name, record, path, outline.files.get(path).copied().unwrap_or(0), watcher)
        };
        let owner = format!("{} {}", self.host.uid().unwrap_or(self.host.job()), snapshot.request.name);
        upload_savepoint(Path::new(uri), &owner, outline, &open, &|text| (watcher.report)(&format!("{what}: {text}")))
    }

    /// Another worker's file is fetched to an unnamed one first, as an upload may have to read it again.
    fn open_pinned(&self, name: &str, record: &PinRecord, path: &str, length: u64, watcher: Watcher<'_>) -> Result<File> {
        let own = self.pins.files(name)?;
        let Some(worker) = record.holder_of(path) else {
            let path = files::below(&own, path)?;
            return File::open(&path).map_err(|error| failed(&path, &error));
        };
        let expected = Digest::of_length(length);
        self.peers.client(worker)?.download_unnamed(&routes::pin(name), path, expected, &own, &part_of(worker), watcher)
    }

    fn published_pin(&self, name: &str) -> Result<PinRecord, Fault> {
        let record = self.pins.record(name)?.ok_or_else(|| no_such_pin(name))?;
        if record.is_published {
            return Ok(record);
        }

        let has_ended = self.host.has_ended();
        let volume = self.volume()?;
        let newest = newest_on_volume(&volume).map_err(|error| Fault::Wait(error.message))?;
        self.pins.note_published(&volume).map_err(|error| Fault::Wait(error.message))?;

        match self.pins.record(name)?.filter(|record| record.is_published) {
            Some(record) => Ok(record),
            None if has_ended || newest.is_some_and(|newest| newest.job != record.job) => Err(pins::unpublished(name).into()),
            None => Err(Fault::Wait(String::new())),
        }
    }

    /// Makes room among the pins of snapshots that were never deleted.
    fn release_forgotten(&self) -> Result<()> {
        let of_snapshots = self.pins.records()?.into_iter().filter(|(_, record)| !record.is_of_start);
        let mut oldest = of_snapshots.skip(SNAPSHOTS_MAX - 1).filter(|(name, _)| !self.is_in_use(name));
        oldest.try_for_each(|(name, _)| self.release(&name))
    }

    /// Pins a published checkpoint with all that the job has read until now.
    fn pin_next(&self, name: &str, checkpoints: &Checkpoints, watcher: Watcher<'_>) -> Result<()> {
        let volume = watcher.retry("the job to start", || self.volume())?;
        let mut checkpoint = self.next_checkpoint(&volume, watcher)?;
        if let Checkpoints::Bucket { url, .. } = checkpoints {
            return self.pin_in_bucket(name, url, checkpoint.version, watcher);
        }

        let mut attempts = 1;
        loop {
            match self.pin_on_volumes(name, &volume, &checkpoint, watcher) {
                // The job keeps only its last few checkpoints.
                Err(error) if attempts < PIN_ATTEMPTS_MAX && !(watcher.is_cancelled)() => {
                    let newest = watcher.retry("the job's next checkpoint", || self.newest(&volume))?;
                    checkpoint = newest.filter(|newest| newest.is_newer_than(&checkpoint)).ok_or(error)?;
                    attempts += 1;
                }
                pinned => return pinned,
            }
        }
    }

    /// A running job may remove a manifest while it is read.
    fn newest(&self, volume: &Path) -> Result<Option<Checkpoint>, Fault> {
        let has_ended = self.host.has_ended();
        newest_on_volume(volume).map_err(|error| if has_ended { error.into() } else { Fault::Wait(error.message) })
    }

    /// The first checkpoint that is cut from now on, or the job's last.
    fn next_checkpoint(&self, volume: &Path, watcher: Watcher<'_>) -> Result<Checkpoint> {
        let what = "the job's next checkpoint";
        let began_us = (now_ms() + 1) * 1000;
        let seen = watcher.retry(what, || self.newest(volume))?;
        let (seen, seen_us) = seen.map_or((0, i64::MIN), |seen| (seen.version, seen.time_us));

        // The next checkpoint may have been cut already, the one after it not. Its time tells, unless the job's clock is ahead.
        let is_recent = |found: &Checkpoint| {
            found.version > seen + 1 || found.version > seen && seen_us <= began_us && found.time_us > began_us
        };

        watcher.retry(what, || {
            let has_ended = self.host.has_ended();
            match self.newest(volume)? {
                Some(found) if has_ended || is_recent(&found) => Ok(found),
                None if has_ended => Err(no_checkpoints().into()),
                Some(_) | None => Err(Fault::Wait(String::new())),
            }
        })
    }

    fn pin_on_volumes(&self, name: &str, volume: &Path, checkpoint: &Checkpoint, watcher: Watcher<'_>) -> Result<()> {
        let parts = self.own_part(volume, checkpoint)?;
        let workers = checkpoint.parts.len();
        let request = PinRequest { checkpoint: checkpoint.clone(), folder: None };
        let pin = |worker: usize, watcher: Watcher<'_>| match worker {
            0 => self.pins.begin(name, checkpoint, &parts),
            _ => self.ask_to_pin(worker, name, &request, watcher),
        };
        watcher.for_each(0..workers, pin)?;

        let what = format!("worker 0 to pin checkpoint {}", checkpoint.version);
        let is_running = watcher.retry(&what, || self.check_published(&parts[0].1))?;
        self.pins.finish(name, &PinRecord::new(checkpoint, &Vec::from_iter(1..workers)), &parts, is_running)
    }

    /// Reads the bucket instead of asking the workers, one of which may be lost.
    fn pin_in_bucket(&self, name: &str, url: &Path, version: u64, watcher: Watcher<'_>) -> Result<()> {
        let what = format!("a published checkpoint from {}", url.display());
        (watcher.report)(&what);

        watcher.retry(&what, || {
            let has_ended = self.host.has_ended();
            let source = SavepointSource::open(url, &|text| (watcher.report)(&format!("{what}: {text}")))?;
            let stored = StoredCheckpoint::open(source.directory())?.ok_or_else(no_checkpoints)?;

            let parts = local_parts(&stored, &[]);
            match parts.iter().find(|(_, part)| !part.is_published()) {
                Some((_, part)) if has_ended => return self.check_published(part).map(drop),
                None if has_ended || stored.version() >= version => {}
                Some(_) | None => return Err(Fault::Wait(String::new())),
            }
            self.pins.begin(name, stored.checkpoint(), &parts)?;
            Ok(self.pins.finish(name, &PinRecord::new(stored.checkpoint(), &[]), &parts, true)?)
        })
    }
}
