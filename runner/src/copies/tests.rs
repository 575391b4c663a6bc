//! Workers in one process, with real folders. The simulator adds crashes, power losses and whole jobs.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tiderace_base::error::{Code, Result};
use tiderace_base::sync::lock;
use tiderace_cluster::CopyStore as _;
use tiderace_runtime::runtime::CopyScope;
use tiderace_runtime::runtime::files::Digest;
use tiderace_storage::{FileDevice, Wal, WalOptions};

use super::claim::copy_from;
use super::link::{Link, Trouble};
use super::message::{self, Batch, Chunk, Operation, Reply, Request};
use super::replica::write_checked;
use super::{Claim, Copies, Layout, Place, Recovery, Settings, Transport, repair};

const TABLES: &str = "checkpoints/0123456789abcdef/core-0/shard-1.data";
const MANIFEST: &str = "checkpoints/0123456789abcdef/v1.json";
const LOG: &str = ".ingest/table-1/core-0/wal-0.seg";
const REQUESTS: &str = ".ingest/table-2/core-0";
const SEGMENT: &str = ".ingest/table-2/core-0/wal-00000000000000000000.seg";
const SEGMENT_HEADER_BYTES: u64 = 4096;
const LARGE_BYTES: usize = 2 * message::CONTENT_BYTES_MAX + 7;
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct Network {
    workers: Mutex<Vec<Arc<Copies>>>,
    /// These reach nobody, and nobody reaches them.
    cut_off: Mutex<BTreeSet<usize>>,
    bytes: AtomicUsize,
}

#[derive(Debug)]
struct Port(Arc<Network>, usize);

impl Transport for Port {
    fn send(&self, worker: usize, message: Vec<u8>) -> Receiver<Result<Vec<u8>, String>> {
        let (sender, receiver) = channel();
        if !self.is_silent(worker) {
            let copies = lock(&self.0.workers)[worker].clone();
            let answer = copies.answer(&message);
            self.0.bytes.fetch_add(message.len() + answer.len(), Ordering::Relaxed);
            sender.send(Ok(answer)).unwrap();
        }
        receiver
    }

    fn workers(&self) -> usize {
        lock(&self.0.workers).len()
    }

    fn is_silent(&self, worker: usize) -> bool {
        lock(&self.0.cut_off).iter().any(|cut| *cut == worker || *cut == self.1)
    }
}

struct Job {
    folder: TempDir,
    network: Arc<Network>,
    /// The workers, the copies and the deploy epoch.
    shape: (usize, usize, u64),
}

impl Job {
    fn new(workers: usize, wanted: usize) -> Self {
        let mut job = Self { folder: tempfile::tempdir().unwrap(), network: Arc::default(), shape: (0, 0, 0) };
        job.deploy(workers, wanted, workers);
        job
    }

    /// Worker 0 runs, with a file of each kind.
    fn running(workers: usize, wanted: usize) -> (Self, Claim) {
        let job = Self::new(workers, wanted);
        job.write(0, 0, TABLES, &vec![1; LARGE_BYTES]);
        job.write(0, 0, MANIFEST, b"first");
        job.write(0, 0, LOG, &[0; 8]);
        let claim = job.run(0, 0).unwrap();
        job.expect_standbys(0, &Vec::from_iter(1..wanted));
        (job, claim)
    }

    fn deploy(&mut self, workers: usize, wanted: usize, pods: usize) {
        self.shape = (workers, wanted, self.shape.2 + 1);
        *lock(&self.network.workers) = (0..pods).map(|ordinal| self.open(ordinal)).collect();
    }

    fn volume(&self, worker: usize) -> PathBuf {
        self.folder.path().join(worker.to_string())
    }

    fn open(&self, ordinal: usize) -> Arc<Copies> {
        let (workers, wanted, epoch) = self.shape;
        let volume = self.volume(ordinal);
        let folder = volume.join(".copies");
        let layout = Layout::of_pod(&volume, Path::new("./checkpoints"), ".ingest");
        Copies::open(Settings { ordinal, workers, wanted, start: epoch.to_string(), folder, layout, place: Place::default() })
            .unwrap()
    }

    fn copies(&self, worker: usize) -> Arc<Copies> {
        lock(&self.network.workers)[worker].clone()
    }

    fn restart(&self, worker: usize) {
        let copies = self.open(worker);
        lock(&self.network.workers)[worker] = copies;
    }

    fn empty(&self, worker: usize) {
        fs::remove_dir_all(self.volume(worker)).unwrap();
        self.restart(worker);
    }

    /// Returns what sets the first manifest back, with what the volume knew of it.
    fn back_up_first_volume(&self) -> impl FnOnce() {
        let files = [self.file(0, 0, MANIFEST), self.volume(0).join(".copies/worker-0/index.json")];
        let saved = files.map(|file| (fs::read(&file).unwrap(), file));
        move || {
            for (content, file) in saved {
                fs::write(file, content).unwrap();
            }
            self.restart(0);
        }
    }

    fn cut_off(&self, workers: &[usize]) {
        *lock(&self.network.cut_off) = workers.iter().copied().collect();
    }

    fn file(&self, worker: usize, owner: usize, path: &str) -> PathBuf {
        self.copies(worker).path_of(owner, &self.volume(worker).join(path))
    }

    fn write(&self, worker: usize, owner: usize, path: &str, content: &[u8]) {
        let file = self.file(worker, owner, path);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, content).unwrap();
    }

    fn read(&self, worker: usize, owner: usize, path: &str) -> Option<Vec<u8>> {
        fs::read(self.file(worker, owner, path)).ok()
    }

    /// Gives up with TR-5000 if it has to wait for more than a transfer.
    fn claim(&self, worker: usize, owner: usize, is_suspect: bool) -> Result<Claim> {
        let copies = self.copies(worker);
        let waits = || copies.waiting_for().is_some_and(|what| !what.contains("MiB"));
        Claim::take(&copies, Arc::new(Port(self.network.clone(), worker)), owner, is_suspect, &waits)
    }

    fn run(&self, worker: usize, owner: usize) -> Result<Claim> {
        let claim = self.claim(worker, owner, false)?;
        claim.standbys().copy(CopyScope::Start(&|| true), &|| false).map(|()| claim)
    }

    fn recover(&self, worker: usize, is_optional: bool) -> Result<()> {
        self.recover_with(worker, Recovery { is_optional, ..Recovery::default() })
    }

    /// Gives up like [`Self::claim`].
    fn recover_with(&self, worker: usize, recovery: Recovery<'_>) -> Result<()> {
        let copies = self.copies(worker);
        let waits = || copies.waiting_for().is_some_and(|what| !what.contains("MiB"));
        copies.recover(&Port(self.network.clone(), worker), recovery, &waits)
    }

    fn recover_absent(&self, host: usize, owner: usize) -> Result<bool> {
        self.copies(host).recover_absent(owner, &Port(self.network.clone(), host), Recovery::default(), &|| false)
    }

    /// Waits for the repairs of worker 0, as a worker sees them.
    fn expect_standbys(&self, worker: usize, expected: &[usize]) {
        let mut others = (0..self.shape.0).filter(|other| *other == worker || expected.contains(other));
        assert!(
            others.all(|other| eventually(|| self.copies(other).standbys(0) == expected)),
            "{:?}",
            self.copies(worker).standbys(0)
        );
    }
}

fn eventually(holds: impl Fn() -> bool) -> bool {
    let began = Instant::now();
    while !holds() && began.elapsed() < PATIENCE {
        std::thread::sleep(Duration::from_millis(5));
    }
    holds()
}

fn copy(claim: &Claim, scope: CopyScope<'_>) -> Result<()> {
    claim.standbys().copy(scope, &|| false)
}

fn append(job: &Job, worker: usize, claim: &Claim, offset: u64, content: &[u8]) -> Result<()> {
    let file = job.file(worker, 0, LOG);
    File::options().write(true).open(&file).unwrap().write_all_at(content, offset).unwrap();
    claim.standbys().copy_write(&file, offset..offset + content.len() as u64, &|| false)
}

fn flip_a_bit(file: &Path) {
    let file = File::options().write(true).open(file).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(&[3], 100).and_then(|()| file.set_modified(modified)).unwrap();
}

/// Flips a bit of the first byte of `text` in a file, as a disk would.
fn damage(file: &Path, text: &str) {
    let offset = fs::read(file).unwrap().windows(text.len()).position(|bytes| bytes == text.as_bytes()).unwrap();
    let file = File::options().write(true).open(file).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(&[text.as_bytes()[0] ^ 4], offset as u64).and_then(|()| file.set_modified(modified)).unwrap();
}

/// Files in their real formats, each with a text in it.
const DAMAGEABLE: [(&str, &str); 7] = [
    (SEGMENT, "last request"),
    (SEGMENT, "first request"),
    (SEGMENT, "TRWALSEG"),
    ("checkpoints/0123456789abcdef/job.json", "name"),
    ("checkpoints/0123456789abcdef/job.json", "xxh3"),
    ("checkpoints/0123456789abcdef/table-1/intent", "transaction"),
    ("checkpoints/0123456789abcdef/table-1/1.out", "rows"),
];

/// Worker 0 runs, has committed the [`DAMAGEABLE`] files, and has acknowledged two requests since.
fn job_with_requests() -> (Job, Claim) {
    let job = Job::new(3, 2);
    write_checked(&job.file(0, 0, "checkpoints/0123456789abcdef"), "job.json", &"name").unwrap();
    for (path, text) in &DAMAGEABLE[5..] {
        job.write(0, 0, path, text.as_bytes());
    }
    let device = FileDevice::open(&job.file(0, 0, REQUESTS)).unwrap();
    let mut log = Wal::open(device, WalOptions { segment_bytes: 8192, ..WalOptions::new(1) }, |_, _| {}).unwrap();
    let claim = job.run(0, 0).unwrap();
    job.expect_standbys(0, &[1]);
    copy(&claim, CopyScope::Commit(&|| true)).unwrap();

    for request in ["first request", "last request"] {
        let start = log.append(request.as_bytes()).unwrap();
        let end = log.commit().unwrap();
        log.wait_durable(end, PATIENCE).unwrap();
        let written = SEGMENT_HEADER_BYTES + start.0..SEGMENT_HEADER_BYTES + end.0;
        claim.standbys().copy_write(&job.file(0, 0, SEGMENT), written, &|| false).unwrap();
    }
    (job, claim)
}

#[test]
fn the_intact_file_wins_whichever_copy_is_damaged_and_whoever_claims_it() {
    let all =
        [(1, 0, true), (0, 0, false), (1, 1, false), (0, 0, true), (0, 1, false), (0, 1, true), (1, 0, false), (1, 1, true)];
    for (path, text) in DAMAGEABLE {
        for (damaged, claimant, is_standby_ahead) in all.into_iter().take(tiderace_testing::rounds(2, all.len())) {
            let (job, claim) = job_with_requests();
            if is_standby_ahead {
                job.write(0, 0, MANIFEST, b"published");
                copy(&claim, CopyScope::Metadata).unwrap();
            }
            drop(claim);
            let intact = job.read(0, 0, path);
            damage(&job.file(damaged, 0, path), text);
            job.restart(0);
            job.restart(1);

            let _claim = job.run(claimant, 0).unwrap();
            assert!(job.read(claimant, 0, path) == intact, "`{text}` on worker {damaged}, claimed by worker {claimant}");
            assert!(job.read(1 - damaged, 0, path) == intact, "`{text}` on worker {damaged} has spread");
        }
    }
}

#[test]
fn a_holder_never_sends_a_damaged_file_over_an_intact_one() {
    for (path, text) in &DAMAGEABLE[..6] {
        let (job, claim) = job_with_requests();
        let intact = job.read(0, 0, path);
        damage(&job.file(0, 0, path), text);
        assert_eq!(copy(&claim, CopyScope::Start(&|| true)).unwrap_err().code, Code::CheckpointDamaged, "{text}");

        drop(claim);
        let _claim = job.claim(0, 0, true).unwrap();
        assert!(job.read(0, 0, path) == intact && job.read(1, 0, path) == intact, "{text}");
    }
}

#[test]
fn a_damaged_last_request_waits_for_the_other_copy_and_is_an_error_without_one() {
    for damaged in [0, 1] {
        let (job, claim) = job_with_requests();
        drop(claim);
        damage(&job.file(damaged, 0, SEGMENT), "last request");
        job.cut_off(&[1 - damaged]);
        assert_eq!(job.run(damaged, 0).unwrap_err().code, Code::RunInterrupted);

        job.empty(1 - damaged);
        job.cut_off(&[]);
        assert_eq!(job.run(damaged, 0).unwrap_err().code, [Code::CheckpointDamaged, Code::StateLost][damaged]);
    }
}

#[test]
fn an_interrupted_write_is_no_damage() {
    for torn in [0, 1] {
        let (job, claim) = job_with_requests();
        drop(claim);
        let file = File::options().write(true).open(job.file(torn, 0, SEGMENT)).unwrap();
        file.write_all_at(b"half a request", SEGMENT_HEADER_BYTES + 64).unwrap();
        job.cut_off(&[1 - torn]);
        job.run(torn, 0).unwrap();
    }
}

#[test]
fn the_scrub_finds_a_damaged_log() {
    let (job, claim) = job_with_requests();
    drop(claim);
    job.copies(1).scrub(&|_| true);
    assert!(job.copies(1).standing(0).position.is_some());

    damage(&job.file(1, 0, SEGMENT), "last request");
    job.copies(1).scrub(&|_| true);
    assert!(job.copies(1).standing(0).position.is_none());
}

#[test]
fn a_standby_takes_over_with_every_write_and_fences_the_holder() {
    let (job, zombie) = Job::running(3, 2);
    append(&job, 0, &zombie, 2, b"acknowledged").unwrap();
    job.cut_off(&[0]);

    let heir = job.run(1, 0).unwrap();
    assert_eq!(job.read(1, 0, LOG).unwrap(), b"\0\0acknowledged");
    assert_eq!(job.read(1, 0, TABLES).unwrap(), vec![1; LARGE_BYTES]);

    job.expect_standbys(1, &[2]);
    job.cut_off(&[]);
    assert_eq!(append(&job, 0, &zombie, 14, b"late").unwrap_err().code, Code::RunInterrupted);
    assert!(zombie.is_superseded() && !heir.is_superseded());
    assert!([1, 2].iter().all(|worker| job.read(*worker, 0, LOG).unwrap() == b"\0\0acknowledged"));
}

#[test]
fn a_holder_that_is_cut_off_cannot_go_on_without_its_standby() {
    let (job, claim) = Job::running(3, 2);
    job.cut_off(&[0]);
    job.write(0, 0, MANIFEST, b"second");
    let copies = job.copies(0);
    let waits = || copies.waiting_for().is_some_and(|what| what == "workers 1, 2 to record who has the state of worker 0");
    assert_eq!(claim.standbys().copy(CopyScope::Metadata, &waits).unwrap_err().code, Code::RunInterrupted);
}

#[test]
fn an_outdated_copy_is_never_used() {
    let (job, claim) = Job::running(3, 2);
    job.cut_off(&[1]);
    append(&job, 0, &claim, 0, b"only on 0 and 2").unwrap();
    job.expect_standbys(0, &[2]);
    drop(claim);
    job.cut_off(&[0]);
    let _heir = job.run(1, 0).unwrap();
    assert_eq!(job.read(1, 0, LOG).unwrap(), b"only on 0 and 2");
}

#[test]
fn a_minority_cannot_claim_and_an_emptied_volume_is_no_vote() {
    let (job, claim) = Job::running(3, 3);
    drop(claim);
    job.cut_off(&[0, 2]);
    assert_eq!(job.run(1, 0).unwrap_err().code, Code::RunInterrupted);

    job.empty(2);
    job.cut_off(&[0]);
    assert_eq!(job.run(1, 0).unwrap_err().code, Code::RunInterrupted);

    job.cut_off(&[]);
    job.run(1, 0).unwrap();
}

#[test]
fn an_emptied_volume_has_its_vote_back_before_the_next_run_begins() {
    let (job, claim) = Job::running(3, 2);
    job.empty(2);
    copy(&claim, CopyScope::Start(&|| true)).unwrap();
    job.cut_off(&[0]);
    job.run(1, 0).unwrap();
}

#[test]
fn losing_every_copy_is_an_error_unless_the_start_needs_none() {
    for workers in [3, 5] {
        let (mut job, claim) = Job::running(workers, 2);
        drop(claim);
        for worker in [0, 1] {
            job.empty(worker);
        }
        assert_eq!(job.run(0, 0).unwrap_err().code, Code::StateLost);
        assert_eq!(job.recover(0, true).unwrap_err().code, Code::StateLost, "the same start has had a checkpoint");
        job.deploy(workers, 2, workers);
        assert_eq!(job.recover(0, false).unwrap_err().code, Code::StateLost);
        job.recover(0, true).unwrap();
    }
}

#[test]
fn a_worker_whose_first_claim_names_only_itself_may_return_empty() {
    let (mut job, claim) = Job::running(3, 2);
    drop(claim);
    job.deploy(4, 2, 4);
    job.recover(3, false).unwrap();
    job.empty(3);
    job.recover(3, false).unwrap();
    job.run(3, 3).unwrap();
}

#[test]
fn the_copies_of_a_minority_are_used_only_with_consent() {
    let (job, claim) = Job::running(3, 3);
    drop(claim);
    for worker in [0, 1] {
        job.empty(worker);
    }
    assert_eq!(job.recover(0, false).unwrap_err().code, Code::StateLost);
    assert_eq!(job.read(0, 0, MANIFEST), None);

    job.recover_with(0, Recovery { consent: &|_| Ok(()), ..Recovery::default() }).unwrap();
    let _claim = job.run(0, 0).unwrap();
    assert_eq!(job.read(0, 0, TABLES).unwrap(), vec![1; LARGE_BYTES]);
}

#[test]
fn nobody_is_asked_for_consent_if_another_state_has_no_copy_left() {
    let (job, claim) = Job::running(3, 2);
    drop(claim);
    job.recover(2, false).unwrap();
    job.write(1, 1, MANIFEST, b"first");
    drop(job.run(1, 1).unwrap());
    for worker in [0, 1] {
        job.empty(worker);
    }

    // Worker 2 has a copy of worker 1, but none of worker 0.
    let error = job.recover_with(1, Recovery { consent: &|_| Ok(()), ..Recovery::default() }).unwrap_err();
    assert!(error.message.contains("it was on workers 0, 1"), "{error}");
}

#[test]
fn an_empty_volume_gets_its_state_in_the_start_that_turns_copies_off() {
    let (mut job, claim) = Job::running(3, 2);
    drop(claim);
    job.empty(0);
    job.deploy(3, 1, 3);
    for worker in 0..3 {
        job.recover_with(worker, Recovery { expects_state: true, ..Recovery::default() }).unwrap();
    }
    assert_eq!(job.read(0, 0, MANIFEST).unwrap(), b"first");
    assert!(!job.volume(2).join(".copies/worker-2").exists(), "a state without copies gets no record");
}

#[test]
fn a_rescale_needs_a_majority_of_the_old_workers_and_of_the_new() {
    for (before, after, lost, is_enough) in [
        (4, 3, &[3][..], true),
        (4, 3, &[2], true),
        (3, 2, &[2], true),
        (3, 4, &[2], true),
        (4, 2, &[2, 3], false),
        (5, 3, &[1, 2], false),
    ] {
        let (mut job, claim) = Job::running(before, 2);
        drop(claim);
        job.deploy(after, 2, before.max(after));
        job.cut_off(lost);
        assert_eq!(job.recover(0, false).is_ok(), is_enough, "{before} to {after} without {lost:?}");
    }
}

#[test]
fn a_new_worker_does_not_wait_for_an_absent_one() {
    let mut job = Job::new(3, 2);
    job.deploy(4, 2, 4);
    job.cut_off(&[1]);
    assert_eq!(job.recover(3, false).unwrap_err().code, Code::RunInterrupted);
    job.recover(3, true).unwrap();
}

#[test]
fn the_host_of_an_absent_donor_gets_its_state_if_it_has_a_copy() {
    let mut job = Job::new(5, 2);
    job.write(3, 3, MANIFEST, b"first");
    let claim = job.run(3, 3).unwrap();
    drop(claim);
    job.recover(4, false).unwrap();

    // Only worker 4 has a copy of worker 3, and nobody has one of worker 4.
    job.deploy(3, 2, 5);
    job.cut_off(&[3]);
    assert!(job.recover_absent(0, 3).unwrap());
    assert_eq!(job.read(0, 3, MANIFEST).unwrap(), b"first");

    job.cut_off(&[4]);
    assert!(!job.recover_absent(0, 4).unwrap());
}

#[test]
fn of_two_workers_one_restores_the_other_but_cannot_take_over() {
    let (job, claim) = Job::running(2, 2);
    drop(claim);
    job.cut_off(&[0]);
    assert_eq!(job.run(1, 0).unwrap_err().code, Code::RunInterrupted);
    job.empty(0);
    job.cut_off(&[]);
    job.recover(0, false).unwrap();
    assert_eq!(job.read(0, 0, TABLES).unwrap(), vec![1; LARGE_BYTES]);
}

#[test]
fn a_worker_that_returns_gets_only_what_it_lacks_and_the_spare_copy_goes() {
    let (job, claim) = Job::running(3, 2);
    drop(claim);
    job.cut_off(&[0]);

    let heir = job.run(1, 0).unwrap();
    job.expect_standbys(1, &[2]);
    job.write(1, 0, "checkpoints/0123456789abcdef/v2.json", b"second");
    fs::remove_file(job.file(1, 0, MANIFEST)).unwrap();
    copy(&heir, CopyScope::Commit(&|| true)).unwrap();
    job.network.bytes.store(0, Ordering::Relaxed);
    job.cut_off(&[]);
    job.expect_standbys(1, &[0]);

    assert!(job.network.bytes.load(Ordering::Relaxed) < LARGE_BYTES / 10);
    assert_eq!(
        (job.read(0, 0, MANIFEST), job.read(0, 0, "checkpoints/0123456789abcdef/v2.json")),
        (None, Some(b"second".to_vec()))
    );
    assert!(eventually(|| job.read(2, 0, TABLES).is_none()));
}

/// A volume with room for this many states of [`Job::running`], and for half of another.
fn room_for(states: u64) -> u64 {
    (2 * states + 1) * LARGE_BYTES as u64 / 2
}

#[test]
fn a_repair_leaves_out_a_copy_that_does_not_fit_until_there_is_room() {
    let (job, claim) = Job::running(3, 2);
    job.write(2, 2, TABLES, &vec![2; LARGE_BYTES]);
    job.copies(2).set_capacity(room_for(1));
    job.network.bytes.store(0, Ordering::Relaxed);
    job.cut_off(&[1]);
    append(&job, 0, &claim, 0, b"only on 0").unwrap();

    assert!(eventually(|| job.copies(0).workers_without_room(0) == [2]));
    assert!(job.copies(0).standbys(0).is_empty() && job.network.bytes.load(Ordering::Relaxed) < LARGE_BYTES / 10);

    job.copies(2).set_capacity(room_for(2));
    job.copies(0).forget_refusals(0, |_| true);
    job.expect_standbys(0, &[2]);
}

#[test]
fn a_silent_standby_that_has_missed_no_write_stays_current_until_it_is_replaced() {
    let (job, _claim) = Job::running(3, 2);
    job.write(2, 2, TABLES, &vec![2; LARGE_BYTES]);
    job.copies(2).set_capacity(room_for(1));
    job.cut_off(&[1]);

    assert!(eventually(|| job.copies(0).workers_without_room(0) == [2]));
    assert_eq!(job.copies(2).standbys(0), [1]);

    job.copies(2).set_capacity(room_for(2));
    job.copies(0).forget_refusals(0, |_| true);
    job.expect_standbys(0, &[2]);
}

#[test]
fn a_copy_makes_room_for_the_next_checkpoint_of_its_standby() {
    for is_idle in [false, true] {
        let (job, claim) = Job::running(3, 2);
        job.copies(1).set_capacity(room_for(1));
        copy(&claim, CopyScope::Start(&|| true)).unwrap();
        job.expect_standbys(0, &[1]);

        job.copies(1).expect(1, 0, LARGE_BYTES as u64);
        if !is_idle {
            job.write(0, 0, MANIFEST, b"second");
            copy(&claim, CopyScope::Metadata).unwrap();
            assert!(job.read(1, 0, TABLES).is_none(), "it is gone before the checkpoint is stored");
        }

        assert!(eventually(|| job.read(1, 0, TABLES).is_none()));
        job.expect_standbys(0, &[2]);
    }
}

#[test]
fn a_copy_stays_until_the_record_no_longer_names_it() {
    let (job, claim) = Job::running(5, 2);
    job.cut_off(&[2, 3, 4]);
    job.copies(1).set_capacity(room_for(0));
    job.write(0, 0, MANIFEST, b"second");

    let copies = job.copies(0);
    let waits = || copies.waiting_for().is_some();
    assert_eq!(claim.standbys().copy(CopyScope::Metadata, &waits).unwrap_err().code, Code::RunInterrupted);
    assert_eq!(job.read(1, 0, MANIFEST).unwrap(), b"first");
    assert!(job.copies(1).standing(0).position.is_some());
}

#[test]
fn a_worker_that_returns_to_a_small_volume_removes_its_outdated_tables_first() {
    let (job, claim) = Job::running(3, 2);
    drop(claim);
    job.cut_off(&[0]);
    let heir = job.run(1, 0).unwrap();
    job.write(1, 0, &TABLES.replace("shard-1", "shard-2"), &vec![2; LARGE_BYTES]);
    fs::remove_file(job.file(1, 0, TABLES)).unwrap();
    copy(&heir, CopyScope::Commit(&|| true)).unwrap();

    job.copies(0).set_capacity(room_for(1));
    job.cut_off(&[]);
    assert!(eventually(|| job.copies(1).standbys(0).contains(&0)));
}

#[test]
fn a_copy_must_fit_beside_the_largest_recent_size_of_the_standby() {
    let (job, claim) = Job::running(3, 2);
    let copies = job.copies(0);
    copies.set_capacity(room_for(2));
    copies.note_size(0, 2 * LARGE_BYTES as u64);

    let fits_after_checkpoints = |count| {
        for _ in 0..count {
            copy(&claim, CopyScope::Data).unwrap();
        }
        copies.has_room_for_copy(2, LARGE_BYTES as u64)
    };
    assert_eq!([0, 16, 16].map(fits_after_checkpoints), [false, false, true]);
}

#[test]
fn a_takeover_that_spills_gets_the_room_before_a_copy() {
    let job = Job::new(3, 2);
    let copies = job.copies(0);
    copies.set_capacity(room_for(1));
    assert!(copies.has_room_for_copy(1, LARGE_BYTES as u64));

    copies.expect_spill(Some((job.volume(0).join(".spill"), LARGE_BYTES as u64)));
    assert!(!copies.has_room_for_copy(1, LARGE_BYTES as u64));
}

#[test]
fn files_leave_a_copy_only_while_the_volume_is_whole() {
    let (job, claim) = Job::running(3, 2);
    fs::remove_file(job.file(0, 0, TABLES)).unwrap();
    for scope in [CopyScope::Metadata, CopyScope::Data, CopyScope::Commit(&|| false)] {
        copy(&claim, scope).unwrap();
    }
    assert!(job.read(1, 0, TABLES).is_some());
    copy(&claim, CopyScope::Commit(&|| true)).unwrap();
    assert!(job.read(1, 0, TABLES).is_none());

    fs::remove_file(job.file(0, 0, LOG)).unwrap();
    let began = Instant::now();
    assert!(eventually(|| copy(&claim, CopyScope::Commit(&|| true)).is_ok() && job.read(1, 0, LOG).is_none()));
    assert!(began.elapsed() >= super::holder::REMOVAL_DELAY);
}

#[test]
fn an_edit_of_the_checkpoint_directory_can_be_taken_back() {
    let (job, claim) = Job::running(3, 2);
    drop(claim);
    for worker in [0, 1] {
        let layout = Layout::of_pod(&job.volume(worker), Path::new("elsewhere"), ".other");
        Copies::open(Settings { layout, ..job.copies(worker).settings.clone() }).unwrap();
        job.restart(worker);
        assert!(job.copies(worker).standing(0).position.is_some());
    }
}

#[test]
fn a_record_that_is_left_from_an_earlier_time_with_copies_refuses_no_start() {
    let (mut job, claim) = Job::running(3, 2);
    drop(claim);
    for worker in [0, 1] {
        fs::remove_dir_all(job.volume(worker).join(".copies")).unwrap();
    }
    job.deploy(3, 2, 3);
    job.recover(0, false).unwrap();
    assert_eq!(job.read(0, 0, MANIFEST).unwrap(), b"first");
}

#[test]
fn a_damaged_copy_is_found_and_fetched_again() {
    let (job, claim) = Job::running(3, 2);
    let standby = job.copies(1);
    let file = job.file(1, 0, TABLES);

    let damages: [(&dyn Fn(), &dyn Fn()); 2] =
        [(&|| flip_a_bit(&file), &|| standby.scrub(&|_| true)), (&|| fs::remove_file(&file).unwrap(), &|| standby.verify())];
    for (damage, find) in damages {
        damage();
        find();
        copy(&claim, CopyScope::Start(&|| true)).unwrap();
        assert!(eventually(|| job.read(1, 0, TABLES) == Some(vec![1; LARGE_BYTES])));
        job.expect_standbys(0, &[1]);
    }
}

#[test]
fn a_holder_replaces_its_own_damaged_file_from_a_standby() {
    let (job, claim) = Job::running(3, 2);
    copy(&claim, CopyScope::Commit(&|| true)).unwrap();
    drop(claim);
    flip_a_bit(&job.file(0, 0, TABLES));
    let _claim = job.claim(0, 0, true).unwrap();
    assert_eq!(job.read(0, 0, TABLES).unwrap(), vec![1; LARGE_BYTES]);
}

#[test]
fn a_volume_from_a_backup_catches_up_with_its_standby() {
    let (job, claim) = Job::running(3, 2);
    let restore = job.back_up_first_volume();
    job.write(0, 0, MANIFEST, b"later");
    copy(&claim, CopyScope::Metadata).unwrap();
    drop(claim);
    restore();
    let _claim = job.claim(0, 0, false).unwrap();
    assert_eq!(job.read(0, 0, MANIFEST).unwrap(), b"later");
}

#[test]
fn a_backup_from_before_the_last_claim_is_brought_up_to_date_before_a_start_reads_it() {
    let (job, claim) = Job::running(3, 2);
    let restore = job.back_up_first_volume();
    drop(claim);

    let claim = job.run(0, 0).unwrap();
    job.write(0, 0, MANIFEST, b"later");
    copy(&claim, CopyScope::Metadata).unwrap();
    drop(claim);
    restore();
    job.recover(0, false).unwrap();
    assert_eq!(job.read(0, 0, MANIFEST).unwrap(), b"later");
}

#[test]
fn a_smaller_job_finds_a_state_that_only_a_donor_has() {
    let (mut job, claim) = Job::running(3, 2);
    job.cut_off(&[1]);
    append(&job, 0, &claim, 0, b"only on 0 and 2").unwrap();
    job.expect_standbys(0, &[2]);
    drop(claim);
    job.cut_off(&[]);
    job.empty(0);
    job.deploy(2, 2, 3);
    job.recover(0, false).unwrap();
    assert_eq!(job.read(0, 0, LOG).unwrap(), b"only on 0 and 2");

    job.deploy(1, 1, 2);
    job.recover(0, false).unwrap();
    assert_eq!(job.copies(1).standbys(0), [0; 0], "nobody keeps the copies of a job without any current");
}

#[test]
fn standbys_are_on_other_nodes_and_in_other_zones_and_follow_the_owner() {
    let place = |node: &str, zone: &str| Place { node: node.to_owned(), zone: zone.to_owned() };
    let places = [place("a", "x"), place("a", "x"), place("b", "x"), place("c", "y"), place("d", "y")];
    let choose = |places: &[Place], owner: usize, holder: usize, count| {
        let others = places.iter().enumerate().filter(|(worker, _)| *worker != holder);
        repair::choose(owner, places.len(), &places[holder], others.collect(), count)
    };
    assert_eq!(choose(&places, 0, 0, 4), [3, 2, 4, 1]);
    assert_eq!(choose(&places, 0, 1, 2), [0, 3], "the home comes first");

    let unknown = vec![Place::default(); 4];
    assert_eq!(Vec::from_iter((0..4).flat_map(|owner| choose(&unknown, owner, owner, 1))), [1, 2, 3, 0]);
}

#[test]
fn paths_outside_a_copy_and_broken_messages_are_refused() {
    let job = Job::new(2, 2);
    let copies = job.copies(0);
    let message = |operation| message::encode(&Request { start: "1".to_owned(), owner: 0, generation: 1, operation }, b"x");
    let is_refused = |message: &[u8]| matches!(message::decode(&copies.answer(message)).unwrap().0, Reply::Failed(_));
    let put = |path: &str| {
        let batch = Batch { puts: BTreeMap::from([(path.to_owned(), (0, Digest::of(b"x")))]), ..Batch::default() };
        message(Operation::Put { chunks: vec![Chunk { file: 0, offset: 0, bytes: 1 }], batch: Some(batch), is_claim: false })
    };
    job.write(0, 0, "owner.json", b"private");

    for path in ["owner.json", "../0/owner.json", "checkpoints/../owner.json", "/owner.json", ".ingest/../owner.json"] {
        assert!(is_refused(&put(path)) && is_refused(&message(Operation::Fetch { path: path.to_owned(), offset: 0 })), "{path}");
    }

    let whole = put(MANIFEST);
    assert!((0..whole.len()).all(|bytes| is_refused(&whole[..bytes])));
    assert!(!is_refused(&whole));
}

/// Passes each answer to a request for a part of a file through a function.
#[derive(Debug)]
struct FaultyPort(Port, fn(&mut Vec<u8>));

impl Transport for FaultyPort {
    fn send(&self, worker: usize, request: Vec<u8>) -> Receiver<Result<Vec<u8>, String>> {
        let is_fetch = matches!(message::decode::<Request>(&request).unwrap().0.operation, Operation::Fetch { .. });
        let mut answer = self.0.send(worker, request).recv().unwrap().unwrap();
        if is_fetch {
            self.1(&mut answer);
        }

        let (sender, receiver) = channel();
        sender.send(Ok(answer)).unwrap();
        receiver
    }

    fn workers(&self) -> usize {
        self.0.workers()
    }
}

#[test]
fn only_a_verified_file_from_a_copy_gets_its_name() {
    static IS_CANCELLED: AtomicBool = AtomicBool::new(false);
    let cases: [(&str, fn(&mut Vec<u8>), fn(&Result<(), Trouble>) -> bool); 5] = [
        ("intact", |_| {}, Result::is_ok),
        ("short", |answer| _ = answer.pop(), |copied| matches!(copied, Err(Trouble::Changed))),
        ("longer", |answer| answer.push(0), |copied| matches!(copied, Err(Trouble::Changed))),
        ("a flipped bit", |answer| *answer.last_mut().unwrap() ^= 1, |copied| matches!(copied, Err(Trouble::Peer(_)))),
        ("cancelled", |_| IS_CANCELLED.store(true, Ordering::Relaxed), |copied| matches!(copied, Err(Trouble::Cancelled))),
    ];
    for (name, fault, is_expected) in cases {
        let job = Job::new(3, 2);
        job.write(0, 0, MANIFEST, b"newer");
        job.write(0, 0, LOG, b"");
        drop(job.run(0, 0).unwrap());
        job.write(2, 0, MANIFEST, b"older");

        let copies = job.copies(2);
        let transport = FaultyPort(Port(job.network.clone(), 2), fault);
        let is_cancelled = || IS_CANCELLED.load(Ordering::Relaxed);
        let link = Link { copies: &copies, transport: &transport, owner: 0, generation: u64::MAX, is_cancelled: &is_cancelled };
        let copied = copy_from(&link, 0, false);

        assert!(is_expected(&copied), "{name}: {copied:?}");
        assert_eq!(job.read(2, 0, MANIFEST).unwrap(), if copied.is_ok() { b"newer" } else { b"older" }, "{name}");
        assert_eq!(job.read(2, 0, LOG), copied.is_ok().then(Vec::new), "{name}");
    }
}
