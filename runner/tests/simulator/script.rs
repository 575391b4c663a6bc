//! What a seed decides before its simulation begins, so that tests can pick seeds without running them.

use crate::programs::Layout;
use crate::random::Random;
use crate::workload::{Target, Workload};

pub const WORKERS_MAX: usize = 3;
/// This seed flips bits in a few files, and each later one in all files of the next volume.
pub const FIRST_DAMAGING_SEED: u64 = 1 << 60;
const FAULTS_MAX: u64 = 4;
/// More than a worker may bring into a `Join` at once, and more than an entry of the log holds.
const BACKLOG_BYTES: [usize; 2] = [100 << 10, tiderace_cluster::ENTRY_BYTES_MAX + 1];
/// A backlog of the larger size takes as long as many other simulations together.
const LARGE_BACKLOG_ODDS: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill,
    /// Of one worker's host, or of all.
    PowerLoss,
    FullDisk,
    StalledDisk,
    FailedSync,
    TargetOutage,
    LostReply,
    /// The job is restarted with unpublished pieces whose names have this many bytes.
    Backlog(usize),
    BrokenLink,
    OneWayCut,
    /// A worker comes back for a while with a clock that is this many hours ahead.
    WrongClock(i64),
    SlowBucket,
    FailingBucket,
    UnreachableBucket,
    /// A pod is gone until the others run without it, and may return with an empty volume. Meanwhile another may lose its own.
    LostHost,
    /// A worker with a standby is killed, and restarts at once on an empty volume.
    LostVolume,
    /// Like a lost host, for a pod that keeps running, and reaches neither its peers nor the bucket.
    Isolation,
    /// A pod keeps running, but cannot do its work.
    HalfAlive(Trouble),
    /// On the volume of this worker, a bit flips in each kind of file whose name has one of these parts, in turn.
    FlippedBits(usize, &'static [&'static str]),
    Rescale(Layout),
    /// The job moves to another checkpoint directory and this layout.
    Savepoint(Layout),
    Edit,
    RefusedStart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    MissesPeer,
    CannotConnect,
    CannotAccept,
    MissesBucket,
    HungDisk,
}

#[derive(Debug)]
pub struct Script {
    pub has_bucket: bool,
    pub workload: Workload,
    pub layout: Layout,
    pub faults: Vec<Fault>,
    /// For all that is left to decide.
    pub random: Random,
}

impl Script {
    pub fn summary(&self) -> String {
        format!("{:?} {:?}", self.layout, self.faults)
    }

    pub fn of(seed: u64) -> Self {
        let mut random = Random::new(seed);
        if let Some(nth) = seed.checked_sub(FIRST_DAMAGING_SEED) {
            return Self {
                has_bucket: false,
                workload: Workload::new(vec![("totals", Target::Store), ("copies", Target::Files)]),
                layout: Layout { workers: Some(WORKERS_MAX), copies: 2, cores_each: 1, max_parallelism: 7 },
                faults: vec![Fault::FlippedBits(
                    nth as usize % WORKERS_MAX,
                    if nth == 0 { &["/N.json", "undo/N"] } else { &[""] },
                )],
                random,
            };
        }

        let has_bucket = random.one_in(4);
        let workload = Workload::draw(seed, has_bucket, &mut random);
        let layout = draw_layout(has_bucket, &mut random);

        let mut faults = Vec::new();
        let mut current = layout;
        for _ in 0..random.within(1..=FAULTS_MAX) {
            faults.push(draw_fault(seed, current, has_bucket, &mut random));
            if let Some(Fault::Rescale(next) | Fault::Savepoint(next)) = faults.last() {
                current = *next;
            }
        }

        Self { has_bucket, workload, layout, faults, random }
    }
}

fn draw_layout(has_bucket: bool, random: &mut Random) -> Layout {
    let workers = match has_bucket {
        true => random.pick(&[None, Some(2), Some(WORKERS_MAX), Some(WORKERS_MAX), Some(WORKERS_MAX)]),
        false => random.pick(&[None, None, None, Some(1), Some(2), Some(2), Some(WORKERS_MAX), Some(WORKERS_MAX)]),
    };
    let copies = if has_bucket { 1 } else { random.pick(&[1, 1, 2, 2, 3]).min(workers.unwrap_or(1)) };
    let cores_each = random.pick(if workers > Some(1) { &[1, 1, 2] } else { &[1, 2, 3] });
    Layout { workers, copies, cores_each, max_parallelism: random.pick(&[7, 16, 16]) }
}

fn draw_fault(seed: u64, layout: Layout, has_bucket: bool, random: &mut Random) -> Fault {
    use {Fault::*, Trouble::*};

    let trouble =
        [MissesPeer, CannotConnect, CannotAccept, if has_bucket { MissesBucket } else { HungDisk }, HungDisk][seed as usize % 5];
    let next = draw_layout(has_bucket, random);
    let backlog = BACKLOG_BYTES[usize::from(random.one_in(LARGE_BACKLOG_ODDS))];
    let (on_disk, in_bucket) = if has_bucket { (0, 3) } else { (3, 0) };
    let in_group = 3 * usize::from(layout.processes() > 1);
    let with_copies = 6 * usize::from(layout.copies > 1);
    let with_failover = (2 * in_bucket + with_copies) * usize::from(layout.processes() > 2);

    let weights: [(usize, &[Fault]); 9] = [
        (1, &[FullDisk, StalledDisk, FailedSync, TargetOutage, LostReply, Backlog(backlog)]),
        (2, &[Kill, Savepoint(next)]),
        (3, &[PowerLoss, Edit]),
        (4, &[Rescale(next)]),
        (on_disk, &[RefusedStart]),
        (in_bucket, &[SlowBucket, FailingBucket, UnreachableBucket]),
        (in_group, &[BrokenLink, OneWayCut, WrongClock(random.pick(&[3, 3, -3]))]),
        (with_copies, &[LostVolume]),
        (with_failover, &[LostHost, Isolation, HalfAlive(trouble)]),
    ];
    random.pick(&weights.map(|(weight, faults)| faults.repeat(weight)).concat())
}
