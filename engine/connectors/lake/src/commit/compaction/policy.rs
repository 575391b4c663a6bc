//! Chooses the files to compact.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use hashbrown::HashSet;

use crate::table::{DataFile, FileRef};

/// So many files of one partition and size class are merged.
const CLASS_FILES_MAX: usize = 8;
/// The ratio between the sizes of neighbouring classes.
const CLASS_RATIO: u64 = 8;
const CLASSES: u32 = 4;
/// A file is rewritten when its deletes reach one of these limits.
const DELETED_PERCENT_MAX: u64 = 30;
const EQUALITY_FILES_MAX: usize = 8;
/// One commit replaces at most so many files, and about so many times the target size.
const ROUND_FILES_MAX: usize = 4096;
const ROUND_TARGETS_MAX: u64 = 4;

/// The groups of files for one commit. Each is of one partition. `unmergeable` files are only rewritten for their deletes.
pub(super) fn choose(files: &[FileRef], target_bytes: u64, unmergeable: &HashSet<String>) -> Vec<Vec<FileRef>> {
    let mut classes = BTreeMap::<_, Vec<_>>::new();
    for file in files {
        let class = size_class(file.bytes, target_bytes).filter(|_| !unmergeable.contains(&file.location));
        classes.entry((&file.partition, class)).or_default().push(file);
    }

    let mut partitions = BTreeMap::<_, Vec<_>>::new();
    for ((partition, class), files) in classes {
        let is_crowded = class.is_some() && files.len() >= CLASS_FILES_MAX;
        let due = files.into_iter().filter(|file| is_crowded || has_many_deletes(file));
        partitions.entry(partition).or_default().extend(due.cloned());
    }

    let mut groups: Vec<_> = partitions.into_values().collect();
    groups.sort_by_key(|group| Reverse(group.len()));
    limit(groups, target_bytes.saturating_mul(ROUND_TARGETS_MAX))
}

/// Only the first group is cut, as the rest of a class might be too few files to be chosen again.
fn limit(mut groups: Vec<Vec<FileRef>>, bytes_max: u64) -> Vec<Vec<FileRef>> {
    let mut count = 0;
    let mut bytes = 0_u64;
    groups.retain_mut(|group| {
        let is_first = count == 0;
        let whole = group.len();
        group.sort_by(|a, b| (a.bytes, &a.location).cmp(&(b.bytes, &b.location)));
        group.retain(|file| {
            let fits = count < ROUND_FILES_MAX && bytes < bytes_max;
            count += 1;
            bytes = bytes.saturating_add(file.bytes);
            fits
        });
        !group.is_empty() && (is_first || group.len() == whole)
    });

    groups
}

/// `None` for a file that is large enough.
fn size_class(bytes: u64, target_bytes: u64) -> Option<u32> {
    (target_bytes / 2 / bytes.max(1)).checked_ilog(CLASS_RATIO).map(|class| class.min(CLASSES - 1))
}

pub(super) fn has_many_deletes(file: &DataFile) -> bool {
    let counts = file.deletes.as_ref().zip(file.rows);
    file.equality_deletes.len() >= EQUALITY_FILES_MAX
        || counts.is_some_and(|(deletes, rows)| deletes.rows.saturating_mul(100) >= rows.saturating_mul(DELETED_PERCENT_MAX))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn file(location: String, bytes: u64) -> FileRef {
        Arc::new(DataFile {
            location,
            bytes,
            rows: Default::default(),
            partition: Default::default(),
            stats: Default::default(),
            deletes: Default::default(),
            equality_deletes: Default::default(),
            entry: Arc::new(()),
        })
    }

    #[test]
    fn a_thousand_commits_leave_few_files_and_rewrite_each_byte_a_few_times() {
        const TARGET: u64 = 128 << 20;

        for bytes in [10 << 10, 1 << 20, 60 << 20] {
            let mut files = Vec::new();
            let mut rewritten = 0;
            for commit in 0..1000 {
                files.push(file(commit.to_string(), bytes));
                while let Some(group) = choose(&files, TARGET, &HashSet::new()).pop() {
                    let total: u64 = group.iter().map(|file| file.bytes).sum();
                    files.retain(|file| !group.iter().any(|chosen| Arc::ptr_eq(chosen, file)));
                    files.push(file(format!("rewritten-{rewritten}"), total));
                    rewritten += total;
                }
                assert!(files.iter().filter(|file| file.bytes <= TARGET / 2).count() <= 28);
            }

            assert!(rewritten <= 5 * 1000 * bytes, "{rewritten} for files of {bytes}");
        }
    }
}
