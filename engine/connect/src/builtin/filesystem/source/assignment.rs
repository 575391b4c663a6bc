//! Which core reads which of the splits that exist at the start of a job.

use std::hash::Hasher as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use twox_hash::XxHash3_64;

use super::Split;
use super::known::name_of;

/// Assigns splits to cores: largest first, each to the least loaded core. Deterministic.
pub fn spread(bytes: &[u64], cores: usize) -> Vec<usize> {
    let mut order: Vec<usize> = (0..bytes.len()).collect();
    order.sort_by_key(|i| (std::cmp::Reverse(bytes[*i]), *i));

    let mut load = vec![0u64; cores];
    let mut owner = vec![0; bytes.len()];
    for index in order {
        let core = (0..cores).min_by_key(|c| (load[*c], *c)).unwrap_or(0);
        // An empty file costs something too: opening it.
        load[core] += bytes[index].max(4096);
        owner[index] = core;
    }

    owner
}

/// The core that reads a split in a job of several workers. Each worker lists the files itself, so the owner depends only on the
/// split. In a watched folder one worker may list a file at its start and another find it later, so there a whole file goes to the
/// core that would [discover](super::known::KnownFiles) it.
pub(super) fn hashed_owner(split: &Split, is_watched: bool, cores: usize) -> usize {
    let group = split.group.filter(|_| !is_watched).unwrap_or(0);
    ((name_of(&split.file.path) % cores as u64) as usize + group) % cores
}

/// A sort key for paths in which `2.json` precedes `10.json`. Only a number that ends a word and is its only one is padded, so
/// that hexadecimal ids keep their order.
pub(super) fn numbered(path: &Path) -> Vec<Vec<u8>> {
    const DIGITS: usize = 20;

    let padded = |name: &[u8]| {
        let mut key = Vec::with_capacity(name.len());
        for word in name.chunk_by(|a, b| a.is_ascii_alphanumeric() && b.is_ascii_alphanumeric()) {
            let (letters, rest) = word.split_at(word.iter().position(u8::is_ascii_digit).unwrap_or(word.len()));
            key.extend(letters);
            if !rest.is_empty() && rest.iter().all(u8::is_ascii_digit) {
                key.resize(key.len() + DIGITS.saturating_sub(rest.len()), b'0');
            }
            key.extend(rest);
        }
        key
    };
    path.iter().map(|name| padded(name.as_bytes())).collect()
}

/// A digest of paths, sizes, row groups and ETags. It leaves out times and inodes, which differ between copies of one folder.
pub(super) fn digest(splits: &[Split]) -> u64 {
    let mut digest = XxHash3_64::new();
    for split in splits {
        let facts = [name_of(&split.file.path), split.file.size, split.group.map_or(u64::MAX, |group| group as u64)];
        digest.write(facts.map(u64::to_le_bytes).as_flattened());
        digest.write(split.file.object.as_ref().and_then(|object| object.etag()).unwrap_or_default().as_bytes());
    }
    digest.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_paths_are_sorted_by_value() {
        for [first, second] in [
            ["2.json.gz", "10.json"],
            ["log9/b.json", "log10/a.json"],
            ["part-662f9a-9.json", "part-662f9a-10.json"],
            ["part-662f10-10.json", "part-662f9a-1.json"],
            ["2024-01-09T10.json", "2024-01-10T09.json"],
            ["snapshot.json", "updates.json"],
        ] {
            assert!(numbered(Path::new(first)) < numbered(Path::new(second)), "{first}");
        }
    }

    #[test]
    fn splits_are_spread_by_size_the_same_way_every_time() {
        let bytes = [10_000, 90_000, 10_000, 40_000, 40_000, 0];
        assert_eq!(spread(&bytes, 1), vec![0; 6]);
        let owners = spread(&bytes, 2);
        let load = |core| -> u64 { owners.iter().zip(&bytes).filter(|(o, _)| **o == core).map(|(_, b)| b).sum() };
        assert!(load(0).abs_diff(load(1)) <= 20_000, "{owners:?}");
        assert!(spread(&bytes, 7).iter().all(|o| *o < 7));
    }
}
