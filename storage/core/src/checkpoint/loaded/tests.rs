#![allow(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::{CaptureKind, CapturedBlock, KeyBatch, ShardOptions, SimDevice, StoreOptions, TableLayout};

const OPTIONS: ShardOptions = ShardOptions { budget_bytes: usize::MAX };
const TINY: TableLayout =
    TableLayout { page_bits: 9, index_bits: 1, segment_bits: 3, tag_bits: 8, block_bits: 7, chunk_blocks: 4 };
const VNODES: u32 = 16;
/// Tables from this one on are ordered.
const FIRST_ORDERED: u64 = 3;

/// Values by table and key.
type Content = BTreeMap<(u64, u64), Vec<u8>>;

/// A table, and the keys with the length of their new values.
#[derive(Clone, Debug)]
enum Change {
    Put(u64, Vec<u64>, usize),
    Remove(u64, Vec<u64>),
    /// Copies records without changing them.
    Fetch(u64, Vec<u64>),
    Clear(u64),
    Drop(u64),
    /// Frees the hidden records of so many pages.
    Free(usize),
}

#[derive(Clone, Debug)]
enum TestStep {
    Change(Change),
    /// With the changes between its slices.
    Checkpoint(Vec<Change>),
    /// Whether the last checkpoint is given up, too.
    RollBack(bool),
    /// A rollback in the middle of a capture.
    Interrupt(Vec<Change>),
    Confirm,
    KeepOldRecords(bool),
    Follow,
}

fn in_memory(layout: TableLayout) -> Shard {
    Shard::with_layout(OPTIONS, layout)
}

fn with_device(layout: TableLayout, budget_bytes: usize) -> Shard {
    Shard::with_device(ShardOptions { budget_bytes }, layout, Box::new(SimDevice::new(2)), StoreOptions::default()).unwrap()
}

/// Keys below 1000 are in two vnodes, which are therefore merged before the others.
fn hash(key: u64) -> u64 {
    key.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> if key < 1000 { 3 } else { 0 }
}

fn content(shard: &Shard) -> Content {
    let mut all = Content::new();
    let number = |key: &[u8]| u64::from_be_bytes(key.try_into().unwrap());
    for (id, table) in shard.point_tables() {
        let mut found = Vec::new();
        assert_eq!(table.scan(0, table.len() + 1, &mut found), None);
        for key in found.into_iter().map(|record| table.key(record)) {
            all.insert((id.0, number(key)), table.get(hash(number(key)), key).unwrap().to_vec());
        }
    }

    for (id, table) in shard.ordered_tables() {
        table.for_each(|key, value| drop(all.insert((id.0, number(key)), value.to_vec())));
    }

    all
}

struct Owner {
    shard: Shard,
    model: Content,
    checkpoints: Checkpoints<SimDevice>,
    /// The last two.
    written: Vec<(Checkpoint, Content)>,
    changes: u8,
    /// The vnodes that have left, and those of them that the next checkpoint must not build on.
    left: Vec<u32>,
    dropped: Vec<u32>,
}

impl Owner {
    /// With a checkpoint of `keys` in each table.
    fn new(shard: Shard, keys: std::ops::Range<u64>) -> Self {
        let checkpoints = Checkpoints::open(SimDevice::new(1), 2).unwrap();
        let mut this = Self {
            shard,
            model: Content::new(),
            checkpoints,
            written: Vec::new(),
            changes: 0,
            left: Vec::new(),
            dropped: Vec::new(),
        };
        this.shard.keep_old_records(true);
        for table in 0..=FIRST_ORDERED {
            this.change(&Change::Put(table, keys.clone().collect(), 8));
        }
        this.checkpoint(&[]);
        this
    }

    fn change(&mut self, change: &Change) {
        self.changes = self.changes.wrapping_add(1);
        let mut change = change.clone();
        if let Change::Put(_, keys, _) | Change::Remove(_, keys) | Change::Fetch(_, keys) = &mut change {
            keys.retain(|key| !self.left.contains(&vnode_of(hash(*key), VNODES)));
        }

        let change = &change;
        match *change {
            Change::Put(table, ref keys, bytes) => {
                let value = vec![self.changes; bytes];
                for key in keys {
                    match table {
                        FIRST_ORDERED.. => self.shard.ordered(TableId(table)).put(&key.to_be_bytes(), &value),
                        _ => _ = self.shard.point(TableId(table), 8).put(hash(*key), &key.to_be_bytes(), &value),
                    }
                    self.model.insert((table, *key), value.clone());
                    self.shard.make_room().unwrap();
                }
            }
            Change::Remove(table, ref keys) => {
                for key in keys {
                    let was_there = match table {
                        FIRST_ORDERED.. => self.shard.ordered(TableId(table)).remove(&key.to_be_bytes()),
                        _ => self.shard.point(TableId(table), 8).remove(hash(*key), &key.to_be_bytes()),
                    };
                    assert_eq!(was_there, self.model.remove(&(table, *key)).is_some());
                    self.shard.make_room().unwrap();
                }
            }
            Change::Fetch(table, ref keys) => {
                let (bytes, hashes): (Vec<_>, Vec<_>) = keys.iter().map(|key| (key.to_be_bytes(), hash(*key))).unzip();
                let offsets = Vec::from_iter((0..=keys.len() as u32).map(|key| 8 * key));
                let keys = KeyBatch { bytes: bytes.as_flattened(), offsets: &offsets, hashes: &hashes };
                let _may_still_wait = self.shard.fetch(TableId(table), 8, &keys);
                self.shard.complete_pending(Duration::ZERO);
            }
            Change::Clear(table) => self.shard.point(TableId(table), 8).clear(),
            Change::Drop(table) => self.shard.drop_table(TableId(table)),
            Change::Free(pages) => {
                for _ in 0..pages {
                    self.shard.free_hidden();
                    self.shard.make_room().unwrap();
                }
            }
        }

        if let Change::Clear(table) | Change::Drop(table) = change {
            self.model.retain(|(of, _), _| of != table);
        }
    }

    fn cut(&mut self, meanwhile: &[Change]) -> (u64, CaptureKind, Vec<CapturedBlock>) {
        let base = self.written.last().map(|(last, _)| last.version());
        let version = base.unwrap_or(0) + 1;
        let mut blocks = Vec::new();
        let kind = self.shard.begin_capture(version, base).unwrap();

        for change in meanwhile {
            self.shard.capture_slice(200, &mut blocks);
            self.change(change);
        }

        (version, kind, blocks)
    }

    fn checkpoint(&mut self, meanwhile: &[Change]) {
        let model = self.model.clone();
        let (version, kind, mut blocks) = self.cut(meanwhile);
        while self.shard.capture_slice(1 << 20, &mut blocks) {
            self.shard.make_room().unwrap();
        }

        let mut writer = self.checkpoints.begin(version, VNODES).unwrap();
        writer.begin_all(kind);
        for vnode in self.dropped.drain(..) {
            writer.begin_part(Part::Vnode(vnode), CaptureKind::Whole);
        }
        for block in &blocks {
            writer.push(block).unwrap();
        }

        writer.compact().unwrap();
        self.written.drain(..self.written.len().saturating_sub(1));
        self.written.push((writer.commit(model.len() as u64, b"").unwrap(), model));
    }

    /// Brings `loaded` to the last checkpoint.
    fn update(&mut self, loaded: LoadedShard) -> (LoadedShard, u64) {
        let (last, model) = self.written.last().unwrap();
        let (loaded, bytes) = loaded.update(&mut self.checkpoints, last).unwrap();
        assert!(loaded.used_bytes() <= loaded.shard.budget_bytes());
        assert!(content(&loaded.shard) == *model);
        (loaded, bytes)
    }

    /// Returns the bytes that it has read.
    fn roll_back(&mut self, drops_last: bool) -> u64 {
        let shard = std::mem::replace(&mut self.shard, Shard::new(OPTIONS));
        self.written.truncate(if drops_last { 1 } else { 2 });

        let loaded = LoadedShard::rolled_back(shard, self.written.last().unwrap().0.clone());
        let (loaded, bytes) = self.update(loaded);
        let (last, model) = self.written.last().unwrap();

        self.shard = loaded.into_shard();
        self.model = model.clone();
        self.shard.keep_old_records(true);
        self.shard.go_on_from(last.version());
        self.checkpoints.forget_newer(last.version()).unwrap();
        self.left.clear();
        bytes
    }

    /// Goes on from the last checkpoint without these vnodes, which table 0 frees at once. Returns how many records are hidden.
    fn rescale(&mut self, left: &[u32]) -> u64 {
        let shard = std::mem::replace(&mut self.shard, Shard::new(OPTIONS));
        let (last, model) = self.written.last().unwrap().clone();
        self.shard = self.update(LoadedShard::rolled_back(shard, last.clone())).0.into_shard();

        let has_left = |key: u64| left.contains(&vnode_of(hash(key), VNODES));
        let is_removed = Vec::from_iter((0..VNODES).map(|vnode| left.contains(&vnode)));
        let mut has_ordered = |_: TableId, key: &[u8]| has_left(u64::from_be_bytes(key.try_into().unwrap()));
        let hidden = self.shard.hide_chosen(&is_removed, &|table| table.0 > 0, &mut has_ordered).unwrap();
        self.shard.keep_old_records(true);
        self.shard.go_on_from(last.version());

        self.model = model;
        self.model.retain(|(_, key), _| !has_left(*key));
        self.left = left.to_vec();
        self.dropped = left.to_vec();
        hidden
    }

    fn check(&mut self) {
        assert_eq!(self.shard.records(), self.model.len() as u64);
        assert!(content(&self.shard) == self.model);
        self.shard.make_room().unwrap();
    }

    fn hidden_len(&self) -> usize {
        self.shard.point_tables().iter().map(|(_, table)| table.hidden_len()).sum()
    }
}

fn any_change() -> impl Strategy<Value = Change> {
    let tables = 0..FIRST_ORDERED + 2;
    let keys = || {
        let range = (900_u64..1300, 0_u64..200).prop_map(|(from, count)| Vec::from_iter(from..from + count));
        prop_oneof![range, prop::collection::vec(900_u64..1400, 0..12)]
    };

    prop_oneof![
        10 => (tables.clone(), keys(), prop_oneof![Just(8), 0_usize..40]).prop_map(|(table, keys, bytes)| Change::Put(table, keys, bytes)),
        6 => (tables.clone(), keys()).prop_map(|(table, keys)| Change::Remove(table, keys)),
        3 => (0..FIRST_ORDERED, keys()).prop_map(|(table, keys)| Change::Fetch(table, keys)),
        1 => (0..FIRST_ORDERED).prop_map(Change::Clear),
        1 => tables.prop_map(Change::Drop),
        3 => (1_usize..20).prop_map(Change::Free),
    ]
}

fn any_step() -> impl Strategy<Value = TestStep> {
    prop_oneof![
        8 => any_change().prop_map(TestStep::Change),
        5 => prop::collection::vec(any_change(), 0..4).prop_map(TestStep::Checkpoint),
        3 => prop::bool::weighted(0.4).prop_map(TestStep::RollBack),
        2 => prop::collection::vec(any_change(), 0..4).prop_map(TestStep::Interrupt),
        1 => Just(TestStep::Confirm),
        1 => any::<bool>().prop_map(TestStep::KeepOldRecords),
        3 => Just(TestStep::Follow),
    ]
}

proptest! {
    #[test]
    fn a_shard_that_is_rolled_back_or_follows_has_the_content_of_the_checkpoint(
        steps in prop::collection::vec(any_step(), 1..30),
        budget_kib in prop::option::of(96_usize..160),
    ) {
        let shard = || budget_kib.map_or_else(|| in_memory(TINY), |kib| with_device(TINY, kib << 10));
        let mut owner = Owner::new(shard(), 980..1300);
        let mut follower = LoadedShard::new(shard());
        for step in steps {
            match step {
                TestStep::Change(change) => owner.change(&change),
                TestStep::Checkpoint(meanwhile) => owner.checkpoint(&meanwhile),
                TestStep::RollBack(drops_last) => _ = owner.roll_back(drops_last),
                TestStep::Interrupt(meanwhile) => {
                    owner.cut(&meanwhile);
                    owner.roll_back(false);
                }
                TestStep::Confirm => owner.shard.confirm_cut(),
                TestStep::KeepOldRecords(keeps) => owner.shard.keep_old_records(keeps),
                TestStep::Follow => follower = owner.update(follower).0,
            }
        }

        owner.checkpoint(&[]);
        owner.update(LoadedShard::new(Shard::new(OPTIONS)));
    }

    #[test]
    fn hidden_vnodes_are_in_no_count_scan_or_checkpoint_and_may_return_after_a_rollback(
        left in prop::collection::vec(0..VNODES, 1..12),
        steps in prop::collection::vec(any_step(), 1..20),
        budget_kib in prop::option::of(96_usize..160),
    ) {
        let shard = || budget_kib.map_or_else(|| in_memory(TINY), |kib| with_device(TINY, kib << 10));
        let mut owner = Owner::new(shard(), 980..1300);
        owner.rescale(&left);
        for step in steps {
            // A core keeps no shard whose rescale has no checkpoint.
            let is_committed = owner.dropped.is_empty();
            match step {
                TestStep::Change(change) => owner.change(&change),
                TestStep::Checkpoint(meanwhile) => owner.checkpoint(&meanwhile),
                TestStep::RollBack(drops_last) if is_committed => {
                    _ = owner.roll_back(drops_last && owner.written[0].0.version() > 1);
                    assert_eq!(owner.hidden_len(), 0);
                }
                TestStep::Interrupt(meanwhile) if is_committed => {
                    owner.cut(&meanwhile);
                    owner.roll_back(false);
                }
                TestStep::Confirm => owner.shard.confirm_cut(),
                TestStep::KeepOldRecords(keeps) => owner.shard.keep_old_records(keeps),
                TestStep::Follow if is_committed => _ = owner.update(LoadedShard::new(shard())),
                TestStep::RollBack(_) | TestStep::Interrupt(_) | TestStep::Follow => {}
            }
            owner.check();
        }

        owner.checkpoint(&[]);
        owner.update(LoadedShard::new(Shard::new(OPTIONS)));
    }
}

#[test]
fn vnodes_are_hidden_without_reading_a_page_and_freed_without_a_trace_in_checkpoints() {
    for shard in [Shard::new(OPTIONS), with_device(TableLayout::for_device(), 3 << 20)] {
        let mut owner = Owner::new(shard, 0..0);
        owner.change(&Change::Put(1, (1000..41_000).collect(), 200));
        owner.checkpoint(&[]);

        let hidden = owner.rescale(&[3, 4, 5, 12]);
        assert_eq!(hidden, 40_000 - owner.model.len() as u64);
        assert!(hidden > 9000 && owner.shard.store_counts().pages_waited_for == 0);

        // In memory, so many changes make a whole capture.
        for value_bytes in [192, 200] {
            owner.change(&Change::Put(1, (1000..41_000).collect(), value_bytes));
        }
        owner.checkpoint(&[Change::Free(1), Change::Put(1, (2000..3000).collect(), 200)]);
        owner.update(LoadedShard::new(Shard::new(OPTIONS)));
        owner.checkpoint(&[]);

        assert!(owner.hidden_len() > 0);
        while owner.shard.free_hidden() || owner.shard.is_freeing_waiting() {
            owner.shard.make_room().unwrap();
        }
        assert_eq!(owner.hidden_len(), 0);
        owner.check();

        let (_, kind, mut blocks) = owner.cut(&[]);
        while owner.shard.capture_slice(1 << 20, &mut blocks) {}
        assert_eq!((kind, blocks.iter().map(CapturedBlock::bytes).sum::<usize>()), (CaptureKind::Changes, 0));
        assert_eq!(owner.roll_back(false), 0);
    }
}

#[test]
fn only_changes_are_read_unless_most_of_a_table_has_changed() {
    let mut owner = Owner::new(Shard::new(OPTIONS), 1000..21_000);
    let (follower, whole_bytes) = owner.update(LoadedShard::new(Shard::new(OPTIONS)));
    let few = [Change::Put(0, (20_900..21_100).collect(), 8), Change::Remove(1, (2000..2100).collect())];
    for change in &few {
        owner.change(change);
    }
    owner.change(&Change::Put(FIRST_ORDERED, vec![5000], 8));
    owner.checkpoint(&[]);
    assert!(owner.update(follower).1 < whole_bytes / 100);
    for change in &few {
        owner.change(change);
    }
    assert_eq!(owner.roll_back(false), 0);
    for change in &few {
        owner.change(change);
    }
    owner.checkpoint(&few);
    assert!(owner.roll_back(true) < whole_bytes / 4, "only the ordered table is read");

    let before_bytes = owner.shard.used_bytes();
    owner.change(&Change::Put(0, (1000..21_000).collect(), 8));
    assert!(owner.shard.used_bytes() < before_bytes + (256 << 10), "old records are given up");
    assert!(owner.roll_back(false) > whole_bytes / 2);
}

#[test]
fn a_merged_vnode_is_overwritten_until_one_has_lost_keys() {
    let mut owner = Owner::new(Shard::new(OPTIONS), 0..3000);
    let (mut follower, _) = owner.update(LoadedShard::new(Shard::new(OPTIONS)));
    for (removed, has_lost_keys) in [(vec![], false), (vec![7], true)] {
        let first_block = |owner: &Owner| by_part(&owner.written.last().unwrap().0)[&Part::Vnode(0)][0];
        let before = first_block(&owner);
        owner.change(&Change::Remove(0, removed));

        for _ in 0..4 {
            for table in 1..FIRST_ORDERED {
                owner.change(&Change::Put(table, (0..1000).collect(), 8));
            }
            owner.checkpoint(&[]);
        }

        assert!(first_block(&owner) != before, "the vnode was merged");
        follower = owner.update(follower).0;
        assert_eq!(follower.has_lost_keys, has_lost_keys);
    }
}

#[test]
fn state_beyond_the_memory_is_rolled_back_and_followed_by_its_changes() {
    let shard = || with_device(TableLayout::for_device(), 3 << 20);
    let mut owner = Owner::new(shard(), 0..0);
    owner.change(&Change::Put(0, (1000..41_000).collect(), 200));
    owner.checkpoint(&[]);

    let (follower, whole_bytes) = owner.update(LoadedShard::new(shard()));
    assert!(whole_bytes > 8 << 20);

    let scattered = |first: u64| Vec::from_iter((first..45_000).step_by(40));
    let changes = [Change::Put(0, scattered(1000), 200), Change::Remove(0, scattered(1001)), Change::Fetch(0, scattered(1002))];
    for change in &changes {
        owner.change(change);
    }
    assert_eq!(owner.roll_back(false), 0);

    for change in &changes {
        owner.change(change);
    }
    owner.checkpoint(&changes);
    assert_eq!(owner.roll_back(true), 0);

    for change in &changes {
        owner.change(change);
    }
    owner.checkpoint(&[]);

    let mut follower = follower;
    follower.shard.make_room().unwrap();

    let before = follower.shard.store_counts().pages_waited_for;
    let (follower, bytes) = follower.update(&mut owner.checkpoints, &owner.written[1].0).unwrap();
    assert!(bytes < whole_bytes / 20, "{bytes} of {whole_bytes}");
    assert!(follower.shard.store_counts().pages_waited_for < before + 20, "records are read singly");
    assert!(content(&follower.shard) == owner.model);
}
