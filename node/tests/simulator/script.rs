//! What a seed decides before its simulation begins, so that tests can pick seeds without running them.

use crate::deployment::{HOSTS_MAX, Layout, Platform};
use crate::random::Random;
use crate::workload::{Target, Workload};

/// The seeds from this one on have a failover while the targets are down.
pub const FIRST_OUTAGE_SEED: u64 = 1 << 59;
/// Their sinks, in turn.
pub const OUTAGE_SINKS: [&[(&str, Target)]; 4] = [
    &[("totals", Target::Ledger)],
    &[("totals", Target::Store)],
    &[("totals", Target::Ledger), ("copies", Target::Ledger)],
    &[("totals", Target::Ledger), ("copies", Target::Files)],
];
/// The seeds from this one on flip bits, in the order of [`DAMAGE`].
pub const FIRST_DAMAGING_SEED: u64 = 1 << 60;
/// On which platform and on whose volume, and parts of the files' names.
pub const DAMAGE: [(Platform, usize, &[&str]); 9] = [
    (Platform::Local, 0, &["/N.json", "undo/N"]),
    (Platform::Pods, 1, &[".raft/", "N-core-N.json"]),
    (Platform::Local, 0, &[""]),
    (Platform::Local, 1, &[""]),
    (Platform::Local, 2, &[""]),
    (Platform::Pods, 0, &[""]),
    (Platform::Pods, 2, &[""]),
    (Platform::Machines, 0, &[""]),
    (Platform::Machines, 1, &[""]),
];
const FAULTS_MAX: u64 = 4;
/// More than a worker may bring into a `Join` at once, and more than an entry of the log holds.
const BACKLOG_BYTES: [usize; 2] = [100 << 10, tiderace_cluster::ENTRY_BYTES_MAX + 1];
/// A backlog of the larger size takes as long as many other simulations together.
const LARGE_BACKLOG_ODDS: u64 = 50;
const TIGHT_VOLUMES_ODDS: u64 = 30;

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
    /// A node gets SIGTERM, and is started again.
    Eviction,
    /// The pods keep their processes, and become so many workers.
    RescaleInPlace(usize),
    /// A running job uploads a savepoint.
    Snapshot,
    /// A host is gone until the others share its vnodes. They may edit the job before it returns.
    Absence,
    /// The last host is gone for good, and the job is rescaled without it.
    DroppedHost,
    /// The job gets another worker, which loses its volume while it starts.
    LostNewVolume,
    /// Two plain machines restart, each with the other's address.
    SwappedAddresses,
    /// The volumes are only a little larger than the job has needed, and a host is lost.
    TightVolumes,
    /// The targets are down while a worker is lost, and while it returns.
    FailoverInOutage,
}

impl Fault {
    /// Without its parameters.
    pub fn name(self) -> String {
        format!("{self:?}").split('(').next().unwrap().to_owned()
    }

    /// No lease moves before the first checkpoint, and a start by itself can't tell a wrong clock from a long stop.
    pub fn needs_rows(self) -> bool {
        use Fault::*;
        matches!(self, WrongClock(_) | LostHost | LostVolume | Isolation | HalfAlive(_) | Backlog(_) | FlippedBits(..))
    }

    /// Whether it may hit a job whose input has ended. The operator doesn't change a job that has finished.
    pub fn may_hit_the_end(self, platform: Platform) -> bool {
        use Fault::*;
        match self {
            Rescale(_) | Savepoint(_) | Backlog(_) => platform == Platform::Local,
            Edit | RefusedStart | FlippedBits(..) => false,
            Eviction | RescaleInPlace(_) | Snapshot | Absence | DroppedHost | LostNewVolume | SwappedAddresses => false,
            TightVolumes | FailoverInOutage => false,
            _ => true,
        }
    }

    /// The layout that it leaves.
    fn after(self, layout: Layout) -> Layout {
        let workers = match self {
            Self::Rescale(next) | Self::Savepoint(next) => return next,
            Self::RescaleInPlace(workers) => workers,
            Self::DroppedHost => layout.processes() - 1,
            Self::LostNewVolume => layout.processes() + 1,
            _ => return layout,
        };
        Layout { workers: Some(workers), ..layout }
    }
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
    pub platform: Platform,
    pub has_bucket: bool,
    pub workload: Workload,
    pub layout: Layout,
    pub faults: Vec<Fault>,
    /// For all that is left to decide.
    pub random: Random,
}

impl Script {
    pub fn summary(&self) -> String {
        format!("{:?} {:?} {:?}", self.platform, self.layout, self.faults)
    }

    pub fn of(seed: u64) -> Self {
        let mut random = Random::new(seed);
        if let Some(nth) = seed.checked_sub(FIRST_DAMAGING_SEED) {
            let (platform, host, parts) = DAMAGE[nth as usize % DAMAGE.len()];
            return Self {
                platform,
                has_bucket: false,
                workload: Workload::new(vec![("totals", Target::Store), ("copies", Target::Files)]),
                layout: Layout { workers: Some(3), copies: 2, cores_each: 1, max_parallelism: 7 },
                faults: vec![Fault::FlippedBits(host, parts)],
                random,
            };
        }

        if let Some(nth) = seed.checked_sub(FIRST_OUTAGE_SEED) {
            let sinks = OUTAGE_SINKS[nth as usize % OUTAGE_SINKS.len()];
            let has_bucket = sinks.iter().all(|(_, target)| *target == Target::Ledger) && random.one_in(4);
            let copies = if has_bucket { 1 } else { 2 };
            return Self {
                platform: random.pick(&[Platform::Pods, Platform::Machines]),
                has_bucket,
                workload: Workload::new(sinks.to_vec()),
                layout: Layout { workers: Some(3), copies, cores_each: random.pick(&[1, 1, 2]), max_parallelism: 7 },
                faults: vec![Fault::FailoverInOutage],
                random,
            };
        }

        let platform = random.pick(&[Platform::Local, Platform::Local, Platform::Pods, Platform::Pods, Platform::Machines]);
        if platform != Platform::Local && random.one_in(TIGHT_VOLUMES_ODDS) {
            return Self {
                platform,
                has_bucket: false,
                // Its state is larger than the Raft log.
                workload: Workload::new(vec![("texts", Target::Ledger)]),
                layout: Layout { workers: Some(3), copies: 2, cores_each: 1, max_parallelism: 16 },
                faults: vec![Fault::TightVolumes],
                random,
            };
        }

        let has_bucket = random.one_in(4);
        let workload = Workload::draw(seed, has_bucket, &mut random);
        let layout = draw_layout(platform, has_bucket, &mut random);

        let mut faults = Vec::new();
        let mut current = layout;
        for _ in 0..random.within(1..=FAULTS_MAX) {
            let fault = draw_fault(seed, platform, current, has_bucket, &mut random);
            current = fault.after(current);
            faults.push(fault);
        }

        Self { platform, has_bucket, workload, layout, faults, random }
    }
}

fn draw_layout(platform: Platform, has_bucket: bool, random: &mut Random) -> Layout {
    let workers = match platform {
        Platform::Local if has_bucket => None,
        Platform::Local => random.pick(&[None, None, None, Some(1), Some(2), Some(2), Some(3), Some(3)]),
        Platform::Pods => Some(random.pick(&[1, 2, 3, 3, 3, 3, HOSTS_MAX])),
        Platform::Machines => Some(random.pick(&[2, 3, 3, 3, HOSTS_MAX])),
    };
    let copies = match platform {
        _ if has_bucket => 1,
        Platform::Local => random.pick(&[1, 1, 2, 2, 3]),
        Platform::Pods | Platform::Machines => random.pick(&[1, 2, 2, 2, 3]),
    };

    let cores_each = match workers {
        Some(HOSTS_MAX) => 1,
        Some(2..) => random.pick(&[1, 1, 2]),
        _ => random.pick(&[1, 2, 3]),
    };
    Layout { workers, copies: copies.min(workers.unwrap_or(1)), cores_each, max_parallelism: random.pick(&[7, 16, 16]) }
}

fn draw_fault(seed: u64, platform: Platform, layout: Layout, has_bucket: bool, random: &mut Random) -> Fault {
    use {Fault::*, Trouble::*};

    let trouble =
        [MissesPeer, CannotConnect, CannotAccept, if has_bucket { MissesBucket } else { HungDisk }, HungDisk][seed as usize % 5];
    let next = draw_layout(platform, has_bucket, random);
    let backlog = BACKLOG_BYTES[usize::from(random.one_in(LARGE_BACKLOG_ODDS))];
    let workers = layout.processes();
    let workers_max = HOSTS_MAX.min(layout.max_parallelism as usize / layout.cores_each);

    let is_local = platform == Platform::Local;
    let is_on_pods = platform == Platform::Pods;
    let is_on_machines = platform == Platform::Machines;
    let has_failover = (has_bucket || layout.has_copies()) && workers > 2;

    // Each with whether it applies, and its weight.
    let kinds: [(bool, usize, &[Fault]); 17] = [
        (true, 1, &[FullDisk, StalledDisk, FailedSync, TargetOutage, LostReply, Backlog(backlog)]),
        (true, 2, &[Kill]),
        (true, 3, &[PowerLoss, Edit]),
        (true, 4, &[Rescale(next)]),
        (!is_on_machines, 2, &[Savepoint(next)]),
        (is_local && !has_bucket, 3, &[RefusedStart]),
        (has_bucket, 3, &[SlowBucket, FailingBucket, UnreachableBucket]),
        (workers > 1, 3, &[BrokenLink, OneWayCut, WrongClock(random.pick(&[3, 3, -3]))]),
        (layout.has_copies(), 6, &[LostVolume]),
        (has_failover, 6, &[LostHost, Isolation, HalfAlive(trouble)]),
        (!is_local, 3, &[Eviction]),
        (!is_local && has_failover, 8, &[Absence]),
        (!is_local && layout.has_copies() && workers < workers_max, 3, &[LostNewVolume]),
        (is_on_pods, 10, &[RescaleInPlace(1 + random.index(workers_max))]),
        (is_on_pods, 3, &[Snapshot]),
        (is_on_machines && workers > 2, 4, &[SwappedAddresses]),
        (is_on_machines && has_failover, 4, &[DroppedHost]),
    ];
    random.pick(&kinds.map(|(applies, weight, faults)| faults.repeat(usize::from(applies) * weight)).concat())
}
