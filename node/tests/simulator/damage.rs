//! Finds the files of a volume in turn, and flips a bit in one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::random::Random;

/// A file that stands for all whose names differ only in their numbers.
pub struct Victim {
    /// Relative to the volume, without those numbers.
    pub kind: String,
    pub path: PathBuf,
    /// The worker whose state it is a part of.
    pub owner: usize,
}

/// The newest file of the first kind that is not `done`. `volumes` are those of all workers.
pub fn next_victim(volumes: &[PathBuf], host: usize, done: &BTreeSet<String>) -> Option<Victim> {
    let mut victims = BTreeMap::new();
    for path in files(&volumes[host]) {
        let relative = path.strip_prefix(&volumes[host]).unwrap().to_str().unwrap();
        let (owner, rest) =
            match relative.trim_start_matches('.').strip_prefix("copies/worker-").and_then(|rest| rest.split_once('/')) {
                Some((owner, rest)) => (owner.parse().unwrap(), rest),
                None => (host, relative),
            };
        let words = rest.split_inclusive(['/', '-', '.']).map(|word| {
            let separator = word.trim_start_matches(char::is_alphanumeric);
            if word.contains(char::is_numeric) { format!("N{separator}") } else { word.to_owned() }
        });
        let kind = format!("{} of worker {owner}", String::from_iter(words));

        // Damage to a table that has yet to be copied reaches all copies.
        let is_new_table = owner == host && rest.contains("/core-") && !is_copied(volumes, owner, rest);
        if !done.contains(&kind) && !is_new_table && path.metadata().unwrap().len() > 0 {
            victims.insert(kind.clone(), Victim { kind, path, owner });
        }
    }

    victims.into_values().next()
}

fn is_copied(volumes: &[PathBuf], owner: usize, path: &str) -> bool {
    let original = fs::read(volumes[owner].join(path)).ok();
    let mut folders = volumes.iter().flat_map(|volume| [volume.join("copies"), volume.join(".copies")]);
    folders.any(|copies| fs::read(copies.join(format!("worker-{owner}/volume/{path}"))).ok() == original)
}

/// In the order of their names.
fn files(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
    let entries = BTreeSet::from_iter(entries.map(|entry| entry.unwrap().path()));
    entries.iter().filter(|entry| !entry.is_symlink()).flat_map(|entry| files(entry)).collect()
}

/// Changes neither the file's length nor its time. Zeros at its end are left alone, as they are unused.
pub fn flip_a_bit(path: &Path, random: &mut Random) {
    let content = fs::read(path).unwrap();
    let offset = random.index(content.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1);
    let file = File::options().write(true).open(path).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(&[content[offset] ^ (1 << random.index(8))], offset as u64).unwrap();
    file.set_modified(modified).unwrap();
}
