//! Measures a volume, and the checkpoints on it.

use std::ffi::CString;
use std::fs;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use tiderace_runtime::runtime::defects::Defect;
use tiderace_runtime::runtime::files::walk;
use tiderace_storage::read_checkpoint;

/// This part of a volume stays free for what nothing announces, such as logs and records.
const MARGIN_PART: u64 = 32;
const MARGIN_BYTES_MAX: u64 = 256 << 20;
/// With less free space, the Raft log cannot begin a segment.
const FULL_BYTES_MAX: u64 = 1 << 20;
/// A checkpoint that merges its files rewrites up to this much of each core, or this many times its changes if that is more.
const REWRITTEN_BYTES: u64 = 32 << 20;
const REWRITTEN_FACTOR: u64 = 4;

/// The size of a volume, and how much of it is free.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub capacity_bytes: u64,
    pub free_bytes: u64,
}

/// The newest tables of all cores in a worker's checkpoint folder.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tables {
    /// What a restore reads.
    pub bytes: u64,
    /// The memory that they need even if they spill.
    pub index_bytes: u64,
    /// An estimate of what the next checkpoint writes.
    pub next_bytes: u64,
}

impl Space {
    /// That of the volume which has `folder`, or will have it. `None` if the file system doesn't tell.
    pub fn of(folder: &Path) -> Option<Self> {
        let found = folder.ancestors().chain([Path::new(".")]).find_map(statvfs)?;
        (found.capacity_bytes > 0 && !Defect::CopiesWithoutRoom.is_on()).then_some(found)
    }

    pub fn margin_bytes(self) -> u64 {
        MARGIN_BYTES_MAX.min(self.capacity_bytes / MARGIN_PART)
    }

    /// Whether the margin is still free after writing `bytes`.
    pub fn has_room_for(self, bytes: u64) -> bool {
        self.free_bytes >= bytes.saturating_add(self.margin_bytes())
    }

    /// Whether the worker's next small write may fail after writing `bytes`.
    pub fn is_full_after(self, bytes: u64) -> bool {
        self.free_bytes < bytes.saturating_add(FULL_BYTES_MAX.min(self.margin_bytes()))
    }
}

#[expect(unsafe_code, reason = "rustix bypasses libc, whose functions the simulator replaces")]
#[allow(clippy::useless_conversion, reason = "the types differ between targets")]
fn statvfs(path: &Path) -> Option<Space> {
    let path = CString::new(path.as_os_str().as_bytes()).ok()?;
    let mut found = MaybeUninit::<libc::statvfs>::zeroed();
    // SAFETY: `path` ends with a zero byte, and `found` is valid for writes.
    if unsafe { libc::statvfs(path.as_ptr(), found.as_mut_ptr()) } != 0 {
        return None;
    }

    // SAFETY: it has only integers, and all of its bytes were set.
    let found = unsafe { found.assume_init() };
    let bytes = |blocks: libc::fsblkcnt_t| u64::from(blocks).saturating_mul(u64::from(found.f_frsize));
    Some(Space { capacity_bytes: bytes(found.f_blocks), free_bytes: bytes(found.f_bavail) })
}

impl Tables {
    /// A core whose tables cannot be read doesn't count: the run reports that.
    pub fn of(checkpoints: &Path) -> Self {
        let cores = entries(checkpoints).filter(|entry| entry.file_name().as_bytes().starts_with(b"core-"));
        let mut all = Self::default();
        for core in cores.filter_map(|entry| Self::of_core(&entry.path())) {
            all.bytes += core.bytes;
            all.index_bytes += core.index_bytes;
            all.next_bytes += core.next_bytes;
        }
        all
    }

    fn of_core(folder: &Path) -> Option<Self> {
        let version_of = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix("manifest-")?.parse::<u64>().ok();
        let mut versions = Vec::from_iter(entries(folder).filter_map(version_of));
        versions.sort_unstable();
        let (mut checkpoints, tables) = read_checkpoint(folder, *versions.last()?).ok()?;

        // One of the last two may have been a rewrite.
        let written = |version: &u64| fs::metadata(folder.join(format!("shard-{version:020}.data"))).map_or(0, |file| file.len());
        let changed_bytes = versions.iter().rev().take(2).map(written).min()?;

        // Tables are rewritten once their changes exceed half of their full copy.
        let bytes = tables.block_bytes();
        let whole_bytes = tables.files().iter().map(|(_, bytes)| *bytes).max()?;
        let is_due = (bytes + changed_bytes).saturating_sub(whole_bytes) > whole_bytes / 2;
        let rewrites = is_due || !checkpoints.parts_to_rewrite().is_empty();
        let rewritten_bytes = if rewrites { REWRITTEN_BYTES.max(REWRITTEN_FACTOR * changed_bytes) } else { 0 };

        // A rewrite then drops a third, unless the changes are new records.
        let before = versions.iter().rev().nth(1).and_then(|version| checkpoints.load(*version).ok());
        let added_records = tables.records().saturating_sub(before.map_or(0, |before| before.records()));
        let added_bytes = added_records * (bytes / tables.records().max(1));
        let updated_percent = 100 * changed_bytes.saturating_sub(added_bytes) / changed_bytes.max(1);
        let live_bytes = whole_bytes.max(bytes - bytes / 300 * updated_percent);

        // The changes may double, and the state may grow by a quarter.
        let next_bytes = (2 * changed_bytes + rewritten_bytes).min(live_bytes + changed_bytes.min(bytes / 4));
        Some(Self { bytes, index_bytes: tables.needed_budget_bytes() as u64, next_bytes })
    }
}

/// The size of all files below a folder. Links are not followed.
pub(super) fn folder_bytes(folder: &Path) -> u64 {
    let mut bytes = 0;
    let _counts_what_was_listed = walk(folder, "", &|_| true, &mut |_, entry| {
        bytes += entry.metadata().map_or(0, |found| found.len());
        Ok(())
    });
    bytes
}

fn entries(folder: &Path) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(folder).into_iter().flatten().flatten()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tiderace_storage::{Checkpoints, Shard, ShardOptions, TableId, open_device};

    use super::*;

    #[test]
    fn a_folder_that_is_yet_to_be_created_has_the_space_of_its_volume() {
        let folder = tempfile::tempdir().unwrap();
        let capacity = |path: &Path| Space::of(path).unwrap().capacity_bytes;
        assert_eq!(capacity(&folder.path().join("a/b")), capacity(folder.path()));
    }

    /// The next checkpoint's size in units of 1,000 records, after one with 20,000 records and after each of four with 3,000 changes.
    fn estimates(changes: fn(u64) -> std::ops::Range<u64>) -> Vec<u64> {
        let folder = tempfile::tempdir().unwrap();
        let (device, _) = open_device(&folder.path().join("core-0"), false).unwrap();
        let mut checkpoints = Checkpoints::open(device, 3).unwrap();
        let mut shard = Shard::new(ShardOptions { budget_bytes: usize::MAX });

        let mut measured = Vec::new();
        for version in 1..=5 {
            let keys = if version == 1 { 0..20_000 } else { changes(version - 2) };
            let records = keys.end.max(20_000);
            for key in keys {
                shard.point(TableId(1), 8).put(key.wrapping_mul(0x9e37_79b9_7f4a_7c15), &key.to_le_bytes(), &[version as u8; 8]);
            }

            let mut writer = checkpoints.begin(version, 1).unwrap();
            writer.begin_all(shard.begin_capture(version, Some(version - 1).filter(|base| *base > 0)).unwrap());
            let mut blocks = Vec::new();
            while shard.capture_slice(1 << 20, &mut blocks) {}
            for block in &blocks {
                writer.push(block).unwrap();
            }
            writer.commit(records, b"").unwrap();
            measured.push(Tables::of(folder.path()));
        }

        measured.iter().map(|tables| tables.next_bytes * 20 / measured[0].bytes).collect()
    }

    #[test]
    fn a_rewrite_of_the_live_records_is_expected_once_the_changes_add_up() {
        let is_near = |actual: &[u64], expected: [u64; 5]| actual.iter().zip(expected).all(|(a, b)| a.abs_diff(b) <= 1);
        let updated = estimates(|_| 0..3000);
        assert!(is_near(&updated, [25, 6, 6, 23, 24]), "{updated:?}");

        let inserted = estimates(|step| 20_000 + step * 3000..23_000 + step * 3000);
        assert!(is_near(&inserted, [25, 6, 6, 32, 35]), "{inserted:?}");
    }
}
