#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use tempfile::TempPath;
use tiderace_base::error::Result;
use tiderace_base::key::hash;

use super::*;

/// Short and long keys with duplicates. One key fills several blocks.
fn sample(count: u64) -> Vec<(Vec<u8>, u64)> {
    let key = |n| match n % 8 {
        0 => "5".to_owned(),
        1 | 2 => format!("a prefix longer than the sorter's {n}"),
        _ => format!("{n}"),
    };
    (0..count).map(|value| (key(hash(&value.to_le_bytes()) % count).into_bytes(), value)).collect()
}

fn write(entries: &[(Vec<u8>, u64)], purpose: Purpose) -> TempPath {
    let mut writer = KeyFileWriter::create(&std::env::temp_dir(), purpose, 0).unwrap();
    for (key, value) in entries {
        writer.push(key, *value).unwrap();
    }
    writer.finish(()).unwrap()
}

fn merged(path: &Path) -> Result<Vec<Entries>> {
    let file = KeyFile::open(path)?;
    let mut merge = Merge::default();
    for run in &file.footer::<()>()?.1 {
        merge.add(0, &file, run)?;
    }
    std::iter::from_fn(|| merge.next(0, |_, _| Ok(())).transpose()).collect()
}

#[test]
fn merge_yields_the_last_value_of_each_key() {
    let entries = sample(80_000);
    let batches = merged(&write(&entries, Purpose::Merge)).unwrap();
    assert!(batches.len() > 1);
    let actual = batches.iter().flat_map(|batch| (0..batch.len()).map(|at| (batch.key(at).to_vec(), batch.value(at))));
    assert!(actual.eq(BTreeMap::from_iter(entries)));
}

#[test]
fn sparse_and_dense_probes_find_all_duplicates() {
    let entries = sample(60_000);
    let file = KeyFile::open(&write(&entries, Purpose::Probe)).unwrap();
    let ((), runs) = file.footer().unwrap();
    assert!(runs.len() > 1);

    for count in [1, 30, 3_000, 70_000] {
        let wanted = BTreeSet::from_iter(sample(count).into_iter().map(|(key, _)| key));
        let mut keys = Entries::default();
        for key in &wanted {
            keys.push(key, 0);
        }
        let expected = entries.iter().filter(|(key, _)| wanted.contains(key)).map(|(_, value)| *value);
        assert!(Probe::new(&keys).find(&file, &runs).unwrap().iter().eq(expected), "{count} keys");
    }
}

#[test]
fn every_changed_or_missing_byte_is_detected() {
    let path = write(&sample(5), Purpose::Merge);
    let intact = std::fs::read(&path).unwrap();
    assert!(merged(&path).is_ok());

    for at in 0..intact.len() {
        let mut changed = intact.clone();
        changed[at] ^= 0x10;
        for content in [&changed, &intact[..at]] {
            std::fs::write(&path, content).unwrap();
            assert!(merged(&path).is_err(), "byte {at}");
        }
    }
}
