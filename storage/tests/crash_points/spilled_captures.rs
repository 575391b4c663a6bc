//! Captures of a shard larger than its memory: exact as of the cut while the shard changes, evicts and compacts.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use tiderace_storage::inspect::inspect_checkpoint;
use tiderace_storage::{
    CaptureKind, CapturedBlock, CheckpointError, Checkpoints, Fault, KeyBatch, Operation, Residency, Shard, ShardOptions,
    SimDevice, StoreError, StoreOptions, TableId, TableLayout, TimeToLive,
};

use super::{Random, setting};

const VNODES: u32 = 8;
const POINT: TableId = TableId(0);
const CLEARED: TableId = TableId(2);
const EXPIRING: TableId = TableId(4);
const SORTED: TableId = TableId(1);
const QUEUE: TableId = TableId(3);
const TTL: TimeToLive = TimeToLive { ttl_us: 1500, renewed_by_writes: true };

#[derive(Clone, Copy, Debug)]
struct Setup {
    layout: TableLayout,
    /// `None`: without a device.
    budget_bytes: Option<usize>,
    keys: u64,
}

const TINY: TableLayout =
    TableLayout { page_bits: 12, index_bits: 8, segment_bits: 8, tag_bits: 24, block_bits: 11, chunk_blocks: 16 };
const SETUPS: [Setup; 4] = [
    Setup { layout: TINY, budget_bytes: Some(384 << 10), keys: 3000 },
    Setup {
        layout: TableLayout { index_bits: 2, segment_bits: 4, tag_bits: 5, ..TINY },
        budget_bytes: Some(320 << 10),
        keys: 2500,
    },
    // Pages of which single records are read.
    Setup { layout: TableLayout { page_bits: 14, ..TINY }, budget_bytes: Some(640 << 10), keys: 5000 },
    Setup { layout: TINY, budget_bytes: None, keys: 2500 },
];

impl Setup {
    fn shard_on(&self, device: SimDevice) -> Shard {
        let Some(budget_bytes) = self.budget_bytes else { return in_memory(self.layout) };
        let store = StoreOptions { segment_bytes: 64 << 10, ..StoreOptions::default() };
        Shard::with_device(ShardOptions { budget_bytes }, self.layout, Box::new(device), store).unwrap()
    }
}

fn in_memory(layout: TableLayout) -> Shard {
    Shard::with_layout(ShardOptions { budget_bytes: usize::MAX }, layout)
}

fn hash(key: &[u8]) -> u64 {
    Random(key.iter().fold(7, |h, b| h << 8 | u64::from(*b))).next()
}

fn key_of(number: u64) -> Vec<u8> {
    (number as u32).to_be_bytes().to_vec()
}

type Content = BTreeMap<(TableId, Vec<u8>), Vec<u8>>;

#[derive(Clone, Debug, Default)]
struct Model {
    content: Content,
    expires_at_us: BTreeMap<Vec<u8>, i64>,
    now_us: i64,
}

impl Model {
    fn visible(&self) -> Content {
        let is_visible = |(table, key): &(TableId, Vec<u8>)| *table != EXPIRING || self.expires_at_us[key] > self.now_us;
        self.content.iter().filter(|(key, _)| is_visible(key)).map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

fn content(shard: &mut Shard, now_us: i64) -> Content {
    let mut content = Content::new();
    let mut records = Vec::new();
    for id in [POINT, CLEARED] {
        let table = shard.point(id, 8);
        assert_eq!(table.scan(0, usize::MAX, &mut records), None);
        content.extend(records.drain(..).map(|r| ((id, table.key(r).to_vec()), table.value(r).to_vec())));
    }

    let mut table = shard.expiring(EXPIRING, 8, TTL);
    table.advance(now_us);
    assert_eq!(table.scan(0, usize::MAX, &mut records), None);
    content.extend(records.drain(..).map(|r| ((EXPIRING, table.key(r).to_vec()), table.value(r).to_vec())));

    for id in [SORTED, QUEUE] {
        let entries = shard.ordered(id).range(Bound::Unbounded, Bound::Unbounded);
        content.extend(entries.map(|(key, value)| ((id, key.to_vec()), value.to_vec())));
    }

    content
}

fn fetch(shard: &mut Shard, table: TableId, keys: &[Vec<u8>]) {
    let bytes = keys.concat();
    let hashes = keys.iter().map(|key| hash(key)).collect::<Vec<_>>();
    let offsets: Vec<u32> = (0..=keys.len() as u32).map(|i| 4 * i).collect();
    let batch = KeyBatch { bytes: &bytes, offsets: &offsets, hashes: &hashes };
    for _ in 0..100_000 {
        if shard.fetch(table, 8, &batch) == Ok(Residency::Resident) {
            return;
        }
        shard.complete_pending(Duration::ZERO);
        shard.maintain().unwrap();
    }

    let tables: Vec<_> = shard.table_bytes().collect();
    panic!("the keys never become resident: {:?} with {} B in {tables:?}", shard.fetch(table, 8, &batch), shard.used_bytes());
}

struct Workload {
    setup: Setup,
    shard: Shard,
    model: Model,
    random: Random,
    /// The cursor of a scan that stays open across turns and cuts.
    scan: Option<u64>,
}

impl Workload {
    fn change(&mut self, count: u64) {
        for _ in 0..count {
            self.change_one();
            self.shard.make_room().unwrap();
        }
    }

    fn change_one(&mut self) {
        let Self { setup, shard, model, random, scan } = self;
        let table = [POINT, POINT, POINT, CLEARED, EXPIRING, SORTED, SORTED, QUEUE][random.below(8) as usize];
        let keys = if random.below(4) == 0 { 12 } else { setup.keys };
        let key = key_of(random.below(keys));
        let bytes = if random.below(300) == 0 { 1500 } else { random.below(300) };
        let content = vec![random.next() as u8; bytes as usize];
        let mut value = (random.below(5) > 0).then_some(content);
        model.now_us += 1;
        shard.expiring(EXPIRING, 8, TTL).advance(model.now_us);

        match (table, random.below(200), &value) {
            (CLEARED | QUEUE, 0, _) => {
                if table == CLEARED && random.below(2) == 0 {
                    shard.point(table, 8).clear()
                } else {
                    shard.drop_table(table)
                }
                return model.content.retain(|(of, _), _| *of != table);
            }
            (QUEUE | SORTED, 1..4, _) => {
                let end = key_of(random.below(if table == QUEUE { setup.keys / 2 } else { 30 }));
                shard.ordered(table).remove_below(&end);
                return model.content.retain(|(of, key), _| *of != table || *key >= end);
            }
            (QUEUE | SORTED, _, Some(value)) => shard.ordered(table).put(&key, value),
            (QUEUE | SORTED, _, None) => drop(shard.ordered(table).remove(&key)),
            (EXPIRING, _, Some(value)) => {
                shard.expiring(table, 8, TTL).put(hash(&key), &key, value);
                model.expires_at_us.insert(key.clone(), model.now_us + TTL.ttl_us as i64);
            }
            (EXPIRING, _, None) => drop(shard.expiring(table, 8, TTL).remove(hash(&key), &key)),
            (POINT, 0..10, _) => {
                if scan.is_some() || random.below(20) == 0 {
                    *scan = shard.point(table, 8).scan(scan.unwrap_or(0), 300, &mut Vec::new());
                }
                return;
            }
            (_, 10..50, _) => {
                fetch(shard, table, std::slice::from_ref(&key));
                let found = shard.point(table, 8).get(hash(&key), &key).map(<[u8]>::to_vec);
                return assert_eq!(found.as_ref(), model.content.get(&(table, key)));
            }
            (_, 50..90, _) => {
                let mut expected = model.content.get(&(table, key.clone())).cloned().unwrap_or(vec![0; 8]);
                let add = |value: &mut [u8]| {
                    for byte in value.iter_mut() {
                        *byte = byte.wrapping_add(1);
                    }
                };
                shard.point(table, 8).change(hash(&key), &key, |value, _| add(value));
                add(&mut expected);
                value = Some(expected);
            }
            (_, 90..120, _) => {
                let operation = value.clone().map_or(Operation::Delete, Operation::Upsert);
                if shard.submit(table, 8, hash(&key), &key, operation).is_err() {
                    return;
                }

                for turn in 0.. {
                    if shard.pending() == 0 {
                        break;
                    }
                    assert!(turn < 100_000, "the operation never completes");
                    shard.complete_pending(Duration::ZERO);
                    shard.maintain().unwrap();
                }

                let mut answers = Vec::new();
                shard.take_completed(&mut answers);
                assert!(answers.iter().all(|(_, answer)| answer.is_ok()), "{answers:?}");
            }
            (_, _, Some(value)) => drop(shard.point(table, 8).put(hash(&key), &key, value)),
            (_, _, None) => drop(shard.point(table, 8).remove(hash(&key), &key)),
        }

        match value {
            Some(value) => model.content.insert((table, key), value),
            None => model.content.remove(&(table, key)),
        };
    }
}

#[derive(Debug, Default)]
struct History {
    cuts: BTreeMap<u64, Model>,
    committed: Option<u64>,
    incremental: u64,
    waits: u64,
    records_compacted: u64,
}

fn assert_holds(shard: &mut Shard, model: &Model, what: &str) {
    let held = content(shard, model.now_us);
    let expected = model.visible();
    let wrong: Vec<_> =
        expected.iter().filter(|(key, value)| held.get(*key) != Some(*value)).map(|(key, _)| key).take(3).collect();
    let extra: Vec<_> = held.keys().filter(|key| !expected.contains_key(*key)).take(3).collect();
    assert!(wrong.is_empty() && extra.is_empty(), "{what}: wrong or missing {wrong:?}, extra {extra:?}");
}

/// Resumes from the newest checkpoint, then takes some more while the shard changes, until the checkpoints' device fails.
fn run(setup: Setup, device: &mut SimDevice, seed: u64, history: &mut History) -> Result<(), CheckpointError> {
    let what = format!("seed {seed}, {setup:?}");
    let mut checkpoints = Checkpoints::open(device, 2)?;
    let shard = setup.shard_on(SimDevice::new(seed));
    let mut work = Workload { setup, shard, model: Model::default(), random: Random(seed), scan: None };
    let newest = checkpoints.newest()?;
    assert!(newest.as_ref().map(tiderace_storage::Checkpoint::version) >= history.committed, "{what}");

    match &newest {
        Some(newest) => {
            checkpoints.restore(newest, &mut work.shard, 0..VNODES, |_, _| true)?;
            assert!(work.shard.used_bytes() <= work.shard.budget_bytes(), "{what}");
            work.shard.go_on_from(newest.version());
            work.model = history.cuts[&newest.version()].clone();
        }
        None => work.change(4 * setup.keys),
    }

    let first = newest.map_or(1, |newest| newest.version() + 1);
    for version in first..first + 8 {
        let changes = [0, 30, 100, 1500][work.random.below(4) as usize];
        work.change(changes);
        let base = checkpoints.base(VNODES).filter(|_| work.random.below(6) > 0);
        let kind = work.shard.begin_capture(version, base)?;
        let records = work.shard.records();
        let cut = work.model.clone();
        if work.random.below(10) == 0 {
            work.shard.capture_slice(3000, &mut Vec::new());
            while work.shard.abandon_capture(3000) {
                work.change(1);
            }
            continue;
        }

        history.cuts.insert(version, cut.clone());
        history.incremental += u64::from(kind == CaptureKind::Changes);
        let mut writer = checkpoints.begin(version, VNODES)?;
        let mut blocks = Vec::new();
        writer.begin_all(kind);

        // Sometimes all that is in memory at the cut is evicted before the first slice.
        let delay = [0, 0, 1500][work.random.below(3) as usize];
        let pace = 1 + work.random.below(4);
        work.change(delay);

        while work.shard.is_capturing() {
            work.shard.capture_slice(1 + work.random.below(4000) as usize, &mut blocks);
            assert!(work.shard.used_bytes() <= work.shard.budget_bytes(), "{what}");
            history.waits += u64::from(work.shard.is_capture_waiting());
            for block in blocks.drain(..) {
                writer.push(&block)?;
            }
            let changes = work.random.below(pace);
            work.change(changes);
        }

        if work.random.below(2) == 0 {
            writer.compact()?;
        }

        let checkpoint = writer.commit(records, b"")?;
        history.committed = Some(version);
        let mut restored = in_memory(TableLayout::default());
        let count = checkpoints.restore(&checkpoint, &mut restored, 0..VNODES, |_, _| true);
        assert!(!matches!(count, Err(CheckpointError::Damaged { .. })), "{what}, version {version}: {count:?}");
        assert_eq!(count?, records, "{what}");
        assert_holds(&mut restored, &cut, &format!("{what}, version {version}"));
    }

    history.records_compacted += work.shard.store_counts().records_compacted;
    assert_holds(&mut work.shard, &work.model, &what);

    // Captures have left nothing behind, in memory or on the device.
    for table in [POINT, CLEARED, EXPIRING, SORTED, QUEUE] {
        work.shard.drop_table(table);
    }
    while work.shard.reclaim(1) {}

    for _ in 0..100 {
        work.shard.maintain().unwrap();
        work.shard.complete_pending(Duration::ZERO);
    }
    assert_eq!(work.shard.state_bytes(), 0, "{what}");

    Ok(())
}

#[test]
fn checkpoints_hold_the_state_at_their_cut_through_evictions_and_crashes() {
    let base = setting("TIDERACE_CRASH_SEED", 1);
    let rounds = setting("TIDERACE_CRASH_ROUNDS", 4).min(5000);
    let mut totals = [0; 3];
    let is_covered = |totals: &[u64; 3]| rounds < 4 || totals.iter().all(|total| *total > 20);

    // The order of a checkpoint's blocks varies between runs, and with it what a seed compacts; so more seeds may be needed.
    for seed in base..base + rounds + 60 {
        if seed >= base + rounds && is_covered(&totals) {
            break;
        }

        let setup = SETUPS[seed as usize % SETUPS.len()];
        let mut random = Random(seed);
        let mut device = SimDevice::new(seed);
        let mut history = History::default();
        for start in 0..4 {
            if start % 2 == 1 {
                device.inject(random.below(400), Fault::PowerOff);
            }
            let result = run(setup, &mut device, seed * 10 + start, &mut history);
            assert!(result.is_ok() || device.is_off(), "seed {seed}: {result:?}");
            device = device.crash(start);
        }

        assert_eq!(inspect_checkpoint(&mut device, None, true).unwrap().problems, [], "seed {seed}");
        totals = [totals[0] + history.incremental, totals[1] + history.waits, totals[2] + history.records_compacted];
    }

    assert!(is_covered(&totals), "incremental, waits, compacted: {totals:?}");
}

const KEYS: u64 = 40_000;

/// 5 MB of records in 1 MiB of memory.
fn large_shard(device: SimDevice) -> Shard {
    let setup = Setup { layout: TableLayout::for_device(), budget_bytes: Some(1 << 20), keys: KEYS };
    let mut shard = setup.shard_on(device);
    for key in (0..KEYS).map(key_of) {
        shard.point(POINT, 8).put(hash(&key), &key, &[1; 100]);
        shard.make_room().unwrap();
    }
    shard
}

/// Captures the shard; returns the blocks, and the most reads that one slice has started.
fn capture(shard: &mut Shard, version: u64) -> (Vec<CapturedBlock>, u64) {
    shard.begin_capture(version, Some(version - 1)).unwrap();
    let mut blocks = Vec::new();
    let mut most_reads = 0;
    while shard.is_capturing() {
        let count = blocks.len();
        let reads = shard.store_counts().pages_read;
        shard.capture_slice(16 << 10, &mut blocks);
        assert!(blocks.len() <= count + 2 && shard.used_bytes() <= shard.budget_bytes());
        most_reads = most_reads.max(shard.store_counts().pages_read - reads);
    }

    (blocks, most_reads)
}

fn bytes(blocks: &[CapturedBlock]) -> usize {
    blocks.iter().map(CapturedBlock::bytes).sum()
}

#[test]
fn slices_never_block_and_fetched_records_are_no_changes() {
    let mut shard = large_shard(SimDevice::new(1));
    let waited_for = shard.store_counts().pages_waited_for;
    let (whole, most_reads) = capture(&mut shard, 1);
    assert_eq!(bytes(&whole), KEYS as usize * 128);
    assert!((1..=33).contains(&most_reads), "{most_reads}");
    assert_eq!(shard.store_counts().pages_waited_for, waited_for);

    for (version, changed) in [(2, 0), (3, 100), (4, 0)] {
        for key in (0..changed).map(|i| key_of(i * 397)) {
            shard.point(POINT, 8).put(hash(&key), &key, &[2; 100]);
            shard.make_room().unwrap();
        }

        // Twice, so that changed records are evicted and fetched, too.
        for first in (0..2 * KEYS).step_by(50) {
            fetch(&mut shard, POINT, &(first..first + 50).map(|key| key_of(key % KEYS)).collect::<Vec<_>>());
            shard.maintain().unwrap();
        }

        let reads = shard.store_counts().pages_read;
        assert_eq!(bytes(&capture(&mut shard, version).0), changed as usize * 128, "version {version}");
        assert!(shard.store_counts().pages_read - reads <= changed, "version {version}");
    }
}

#[test]
fn a_capture_that_cannot_read_a_page_is_never_committed() {
    let mut device = SimDevice::new(1);
    // These faults only affect reads.
    for number in 0..100_000 {
        device.inject(number, Fault::BitFlip);
    }

    let setup = Setup { layout: TableLayout::for_device(), budget_bytes: Some(1 << 20), keys: KEYS };
    let mut shard = setup.shard_on(device);

    // Ascending keys of an ordered table are written without reading any.
    for key in (0..KEYS).map(key_of) {
        shard.ordered(SORTED).put(&key, &[1; 100]);
        shard.make_room().unwrap();
    }

    let (blocks, _) = capture(&mut shard, 1);
    let mut checkpoints = Checkpoints::open(SimDevice::new(2), 2).unwrap();
    let mut writer = checkpoints.begin(1, VNODES).unwrap();
    writer.begin_all(CaptureKind::Whole);

    let error = blocks.iter().try_for_each(|block| writer.push(block)).unwrap_err();
    assert!(matches!(error, CheckpointError::Store(StoreError::Damaged { .. })), "{error}");
    assert!(writer.commit(KEYS, b"").is_err() && checkpoints.versions().is_empty());
    assert_eq!(shard.begin_capture(2, None), Err(error));
}

#[test]
fn scattered_changes_of_an_ordered_table_cost_their_entries() {
    for budget_bytes in [None, Some(2 << 20)] {
        let mut shard = Setup { layout: TableLayout::for_device(), budget_bytes, keys: 0 }.shard_on(SimDevice::new(1));
        let mut model = Model::default();
        let mut random = Random(5);
        let mut checkpoints = Checkpoints::open(SimDevice::new(2), 2).unwrap();
        let mut sizes = Vec::new();

        for version in 1..=120_u64 {
            let keys: Vec<u64> =
                if version == 1 { (0..100_000).collect() } else { (0..300).map(|_| random.below(100_000)).collect() };
            for key in keys.into_iter().map(key_of) {
                if version > 1 && random.below(3) == 0 {
                    shard.ordered(SORTED).remove(&key);
                    model.content.remove(&(SORTED, key));
                } else {
                    shard.ordered(SORTED).put(&key, &[version as u8; 28]);
                    model.content.insert((SORTED, key), vec![version as u8; 28]);
                }
                shard.make_room().unwrap();
            }
            // A table that is replaced each time leaves files that are mostly unused, so the log's blocks are moved.
            shard.drop_table(QUEUE);
            for key in 0..3 {
                shard.ordered(QUEUE).put(&key_of(key), &[0; 100_000]);
            }

            sizes.push(checkpoint(&mut shard, &mut checkpoints, version).saturating_sub(300_000));
        }

        let whole = sizes[0];
        let rewrites = sizes[1..].iter().filter(|bytes| **bytes > 300 * 40 + 200).count();
        assert!(whole > 4_000_000 && (1..=2).contains(&rewrites), "{sizes:?}");

        for key in 0..3 {
            model.content.insert((QUEUE, key_of(key)), vec![0; 100_000]);
        }

        let report = inspect_checkpoint(checkpoints.device_mut(), None, true).unwrap();
        assert!(report.problems.is_empty() && report.data_bytes < 4 * whole as u64, "{report:?}");
        let newest = checkpoints.newest().unwrap().unwrap();
        let mut restored = in_memory(TINY);
        checkpoints.restore(&newest, &mut restored, 0..VNODES, |_, _| true).unwrap();
        assert_holds(&mut restored, &model, "all keys");

        let mut even = in_memory(TINY);
        model.content.retain(|(_, key), _| key[3] % 2 == 0);
        assert_eq!(checkpoints.restore(&newest, &mut even, 0..VNODES, |_, key| key[3] % 2 == 0), Ok(model.content.len() as u64));
        assert_holds(&mut even, &model, "even keys");
    }
}

/// Takes a checkpoint, and returns the bytes captured.
fn checkpoint(shard: &mut Shard, checkpoints: &mut Checkpoints<SimDevice>, version: u64) -> usize {
    let kind = shard.begin_capture(version, checkpoints.base(VNODES)).unwrap();
    let mut writer = checkpoints.begin(version, VNODES).unwrap();
    let mut blocks = Vec::new();
    writer.begin_all(kind);
    while shard.capture_slice(64 << 10, &mut blocks) {}

    for block in &blocks {
        writer.push(block).unwrap();
    }

    writer.compact().unwrap();
    writer.commit(shard.records(), b"").unwrap();
    bytes(&blocks)
}
