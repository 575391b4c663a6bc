#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use arrow::array::Int64Array;
use arrow::datatypes::Int64Type;

use super::*;
use crate::error::Code;

type Table = BTreeMap<i64, i64>;

#[derive(Default)]
struct Target {
    rows: Table,
    writes: usize,
}

impl SinkWriter for Target {
    fn write(&mut self, _: Epoch, changes: &Changes) -> Result<()> {
        let column = |at| changes.rows.column(at).as_primitive::<Int64Type>().values();
        for (row, kind) in changes.kinds.iter().flatten().enumerate() {
            set(&mut self.rows, column(0)[row], (*kind != RowKind::Delete).then(|| column(1)[row]));
            self.writes += 1;
        }
        Ok(())
    }

    fn end_epoch(&mut self, _: Epoch) -> Result<()> {
        Ok(())
    }

    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}

fn set(table: &mut Table, key: i64, value: Option<i64>) -> Option<i64> {
    match value {
        Some(value) => table.insert(key, value),
        None => table.remove(&key),
    }
}

fn row(key: i64, value: i64) -> RecordBatch {
    let column = |value| Arc::new(Int64Array::from(vec![value])) as ArrayRef;
    RecordBatch::try_from_iter([("key", column(key)), ("value", column(value))]).unwrap()
}

fn open(folder: &Path, run: u64, version: u64, target: &mut Target) -> Result<Corrector> {
    let log = UndoLog::new(folder.join("undo"), "w".to_owned(), run, version);
    Corrector::open(log, row(0, 0).schema(), ChangelogMode::Upsert, &[0], target)
}

fn change(corrector: &mut Corrector, job: &mut Table, target: &mut Target, key: i64, value: Option<i64>) {
    let old = set(job, key, value);
    corrector.log(&UndoRows::new(&row(key, old.unwrap_or(-1)), vec![old.is_none()]).unwrap()).unwrap();
    set(&mut target.rows, key, value);
}

/// Each run makes other changes than the one before, and may crash with a checkpoint in flight.
#[test]
fn the_target_equals_the_job_after_any_crashes() {
    let mut state = 1_u64;
    let mut below = |limit: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((state >> 33) % limit) as i64
    };
    let folder = tempfile::tempdir().unwrap();

    let mut target = Target::default();
    let mut complete = (0, Table::new());
    for run in 1..=60 {
        let mut corrector = open(folder.path(), run, complete.0, &mut target).unwrap();
        let mut job = complete.1.clone();
        let mut in_flight = None;
        for _ in 0..below(12) {
            match below(8) {
                0 | 1 => {
                    complete = in_flight.take().unwrap_or(complete);
                    corrector.prepared(complete.0 + 1).unwrap();
                    in_flight = Some((complete.0 + 1, job.clone()));
                }
                2 => complete = in_flight.take().unwrap_or(complete),
                _ => change(&mut corrector, &mut job, &mut target, below(9), Some(below(4)).filter(|value| *value > 0)),
            }
        }

        if run % 3 == 0 {
            corrector.end_epoch(Epoch(1), true, &mut target).unwrap();
            assert_eq!(target.rows, job, "run {run}");
        }
        assert!(log::log_files(&folder.path().join("undo")).unwrap().len() <= 2);
    }

    assert!(target.writes > 10);
}

#[test]
fn a_key_that_the_replay_writes_is_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    let mut target = Target::default();
    for run in [1, 2] {
        let mut corrector = open(folder.path(), run, 0, &mut target).unwrap();
        change(&mut corrector, &mut Table::new(), &mut target, 1, Some(5));
        corrector.end_epoch(Epoch(1), true, &mut target).unwrap();
    }
    assert_eq!((target.rows, target.writes), (Table::from([(1, 5)]), 0));
}

#[test]
fn a_writer_is_marked_until_a_checkpoint_follows_its_corrections() {
    let folder = tempfile::tempdir().unwrap();
    let mut target = Target::default();
    let is_marked = || !correcting_markers(&folder.path().join("undo")).is_empty();
    let mut crashed = open(folder.path(), 1, 0, &mut target).unwrap();
    change(&mut crashed, &mut Table::new(), &mut target, 1, Some(5));
    assert!(!is_marked());

    let mut corrector = open(folder.path(), 2, 0, &mut target).unwrap();
    corrector.prepared(1).unwrap();
    corrector.end_epoch(Epoch(1), true, &mut target).unwrap();
    assert!(is_marked(), "the writer may still buffer them");

    corrector.prepared(2).unwrap();
    assert!(!is_marked() && target.rows.is_empty());
}

#[test]
fn a_torn_record_is_ignored_and_a_damaged_one_refused() {
    let folder = tempfile::tempdir().unwrap();
    let mut target = Target::default();
    let mut corrector = open(folder.path(), 1, 0, &mut target).unwrap();
    for key in [1, 2] {
        change(&mut corrector, &mut Table::new(), &mut target, key, Some(5));
    }

    let whole = fs::read(folder.path().join("undo/w-1-0")).unwrap();
    let pending = |bytes: &[u8]| {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("undo")).unwrap();
        fs::write(folder.path().join("undo/w-1-0"), bytes).unwrap();
        open(folder.path(), 2, 0, &mut Target::default()).map(|corrector| corrector.pending.len()).map_err(|error| error.code)
    };

    let flipped = |at: usize| [&whole[..at], &[!whole[at]], &whole[at + 1..]].concat();
    assert_eq!(pending(&[&whole[..], &[0; 100]].concat()), Ok(2));

    for torn in [&whole[..whole.len() / 2 + 3], &whole[..whole.len() - 1], &flipped(whole.len() - 20)] {
        assert_eq!(pending(torn), Ok(1));
    }
    assert_eq!(pending(&flipped(20)), Err(Code::CheckpointDamaged));
}
