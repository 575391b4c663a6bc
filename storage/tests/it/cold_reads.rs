//! Evicted records are read singly, not with their pages.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tiderace_storage::{
    Completion, Device, DeviceOp, Done, FileName, KeyBatch, Residency, Shard, ShardOptions, SimDevice, StoreError, StoreOptions,
    TableId, TableLayout, Token, open_device,
};

const TABLE: TableId = TableId(1);
const KEYS: u64 = 200_000;
const WIDTH: usize = 104;

#[derive(Debug, Default)]
struct Reads {
    count: usize,
    bytes: usize,
    submissions: usize,
    are_damaged: bool,
    syncs: usize,
    /// Operations don't complete.
    is_stalled: bool,
    has_cache: bool,
}

#[derive(Debug)]
struct Counting(Box<dyn Device + Send>, Arc<Mutex<Reads>>);

impl Device for Counting {
    fn submit(&mut self, op: DeviceOp) -> Token {
        self.submit_all(vec![op])[0]
    }

    fn submit_all(&mut self, ops: Vec<DeviceOp>) -> Vec<Token> {
        let lengths: Vec<usize> =
            ops.iter().filter_map(|op| if let DeviceOp::Read { len, .. } = op { Some(*len) } else { None }).collect();
        let mut reads = self.1.lock().unwrap();
        reads.count += lengths.len();
        reads.bytes += lengths.iter().sum::<usize>();
        reads.syncs +=
            ops.iter().filter(|op| matches!(op, DeviceOp::Sync { .. } | DeviceOp::WriteSync { .. } | DeviceOp::SyncDir)).count();
        reads.submissions += usize::from(!lengths.is_empty());
        self.0.submit_all(ops)
    }

    fn read_cached(&mut self, file: &FileName, offset: u64, into: &mut [u8]) -> bool {
        let reads = self.1.lock().unwrap();
        // The first page isn't cached.
        let is_read = reads.has_cache && offset >= 64 << 10 && self.0.read_cached(file, offset, into);
        into[0] ^= u8::from(reads.are_damaged);
        is_read
    }

    fn poll(&mut self, done: &mut Vec<Completion>) {
        if self.1.lock().unwrap().is_stalled {
            return;
        }

        self.0.poll(done);
        for completion in done.iter_mut().filter(|_| self.1.lock().unwrap().are_damaged) {
            if let Ok(Done::Data(bytes)) = &mut completion.result {
                *bytes.last_mut().unwrap() ^= 1;
            }
        }
    }

    fn wait(&mut self, timeout: Duration) {
        self.0.wait(timeout);
    }
}

fn hash(key: u64) -> u64 {
    let mixed = (key + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed ^ mixed >> 32).wrapping_mul(0xBF58_476D_1CE4_E5B9).rotate_left(32)
}

/// 25 MB of records in 8 MiB of memory; the first half of the keys is evicted.
fn filled(device: Box<dyn Device + Send>) -> (Shard, Arc<Mutex<Reads>>) {
    let reads = Arc::new(Mutex::new(Reads::default()));
    let options = ShardOptions { budget_bytes: 8 << 20 };
    let device = Box::new(Counting(device, reads.clone()));

    let mut shard = Shard::with_device(options, TableLayout::for_device(), device, StoreOptions::default()).unwrap();
    for key in 0..KEYS {
        shard.point(TABLE, WIDTH).put(hash(key), &key.to_le_bytes(), &[key as u8; WIDTH]);
        if key % 64 == 0 {
            shard.make_room().unwrap();
        }
    }

    assert_eq!(reads.lock().unwrap().syncs, 0, "the pages are scratch");
    *reads.lock().unwrap() = Reads::default();
    (shard, reads)
}

/// Fetches the keys and checks their values, unless the device fails.
fn fetch(shard: &mut Shard, keys: &[u64]) -> Result<(), StoreError> {
    let bytes: Vec<u8> = keys.iter().flat_map(|key| key.to_le_bytes()).collect();
    let offsets: Vec<u32> = (0..=keys.len() as u32).map(|i| 8 * i).collect();
    let hashes: Vec<u64> = keys.iter().copied().map(hash).collect();
    shard.make_room()?;

    while shard.fetch(TABLE, WIDTH, &KeyBatch { bytes: &bytes, offsets: &offsets, hashes: &hashes }) != Ok(Residency::Resident) {
        shard.complete_pending(Duration::from_millis(1));
        shard.maintain()?;
    }

    for key in keys {
        assert_eq!(shard.point(TABLE, WIDTH).get(hash(*key), &key.to_le_bytes()), Some(&[*key as u8; WIDTH][..]));
    }

    Ok(())
}

#[test]
fn a_cold_key_takes_one_read_of_about_a_kilobyte() {
    let directory = tempfile::tempdir().unwrap();
    let on_disk = |name, io_uring| open_device(&directory.path().join(name), io_uring).unwrap().0;
    for device in [on_disk("ring", true), on_disk("threads", false)] {
        let (mut shard, reads) = filled(device);
        // Scattered over the evicted half, and no key twice.
        let keys: Vec<u64> = (0..5000).map(|i| i * 61_803 % (KEYS / 2)).collect();
        for batch in keys.chunks(500) {
            fetch(&mut shard, batch).unwrap();
        }
        let reads = reads.lock().unwrap();
        assert!((keys.len() * 9 / 10..=keys.len() * 11 / 10).contains(&reads.count), "{reads:?}");
        assert!(reads.bytes <= keys.len() * 1200, "{reads:?}");
    }
}

#[test]
fn neighbours_are_read_together_and_a_batch_is_submitted_at_once() {
    let (mut shard, reads) = filled(Box::new(SimDevice::new(1)));
    // 20 runs of 20 records, in no order.
    let keys: Vec<u64> = (0..400).map(|i| 10_000 + i % 20 * 4001 + i / 20 * 7 % 20).collect();
    fetch(&mut shard, &keys).unwrap();
    let reads = reads.lock().unwrap();
    assert!((20..=25).contains(&reads.count) && reads.submissions <= 2 && reads.bytes < 20 * 5000, "{reads:?}");
}

#[test]
fn a_damaged_part_of_a_page_is_an_error() {
    let (mut shard, reads) = filled(Box::new(SimDevice::new(1)));
    reads.lock().unwrap().are_damaged = true;
    let error = fetch(&mut shard, &[777]).unwrap_err();
    assert!(matches!(&error, StoreError::Damaged { because, .. } if because == "checksum mismatch"), "{error}");
    assert!(reads.lock().unwrap().bytes <= 2048);
}

#[test]
fn a_fetch_waits_for_a_slow_device_to_free_memory() {
    let (mut shard, reads) = filled(Box::new(SimDevice::new(1)));
    reads.lock().unwrap().is_stalled = true;

    let mut key = KEYS;
    while shard.reserve(1).is_ok() {
        shard.point(TABLE, WIDTH).put(hash(key), &key.to_le_bytes(), &[0; WIDTH]);
        key += 1;
    }

    let waited = shard.store_counts().pages_waited_for;
    let batch = KeyBatch { bytes: &777_u64.to_le_bytes(), offsets: &[0, 8], hashes: &[hash(777)] };
    assert_eq!(shard.fetch(TABLE, WIDTH, &batch), Ok(Residency::Pending(0)));

    reads.lock().unwrap().is_stalled = false;
    fetch(&mut shard, &[777]).unwrap();
    assert_eq!(shard.store_counts().pages_waited_for, waited);
}

#[test]
fn only_what_the_page_cache_lacks_is_queued() {
    // Not the usual temporary folder, which may be a tmpfs: that refuses reads that mustn't wait.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (mut shard, reads) = filled(open_device(directory.path(), true).unwrap().0);
    reads.lock().unwrap().has_cache = true;

    let waited = shard.store_counts().pages_waited_for;
    fetch(&mut shard, &[50_000, 300, 9001, 9000, 50_000, 70_000]).unwrap();
    assert_eq!((reads.lock().unwrap().count, shard.store_counts().pages_waited_for), (1, waited));

    reads.lock().unwrap().are_damaged = true;
    assert!(matches!(fetch(&mut shard, &[30_000]), Err(StoreError::Damaged { .. })));
}

#[test]
fn a_scan_of_keys_sees_each_once_and_never_waits() {
    let (mut shard, reads) = filled(Box::new(SimDevice::new(1)));
    let waited = shard.store_counts().pages_waited_for;
    let mut seen = Vec::new();
    let mut cursor = Some(0);
    for turn in 0.. {
        let Some(at) = cursor else { break };
        reads.lock().unwrap().is_stalled = turn % 8 < 4;
        cursor = shard.scan_keys(TABLE, at, 700, |_, key| seen.push(u64::from_le_bytes(key.try_into().unwrap())));
        reads.lock().unwrap().is_stalled = false;
        assert!(shard.used_bytes() <= shard.budget_bytes());
        // Moves a record before or behind the cursor.
        fetch(&mut shard, &[turn * 61_803 % KEYS]).unwrap();
    }

    seen.sort_unstable();
    assert!(seen.into_iter().eq(0..KEYS));
    assert_eq!(shard.store_counts().pages_waited_for, waited);
}
