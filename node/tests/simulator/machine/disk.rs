//! The disks of the hosts: how long operations take, and which of them fail. The files are real, in a folder in memory.

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use super::durability::{self, Snapshot};
use super::network::network;
use super::scheduler::{self, ProcessId};
use super::{libc_calls, process};
use crate::trace;

pub use super::durability::lose_power;

/// Has what pods mount and their termination logs, which are on no disk.
pub const MOUNTS_FOLDER: &str = "mounts";

/// How often a stalled thread checks whether it may go on, µs.
const STALL_POLL_US: u64 = 50_000;

/// By host.
static DISKS: Mutex<BTreeMap<usize, Disk>> = Mutex::new(BTreeMap::new());
/// The path and the owner of each descriptor, as of when it was last opened.
static FILES: Mutex<BTreeMap<c_int, (String, ProcessId)>> = Mutex::new(BTreeMap::new());

/// The condition of a disk.
#[derive(Default)]
pub struct Disk {
    /// The longest time that a sync takes, µs; the shortest is half of it.
    pub sync_us_max: u64,
    /// No sync completes before this time.
    pub stalled_until_us: u64,
    /// A standby can't open the files that it loads ahead of a takeover.
    pub stalls_preloads: bool,
    /// It is waiting for one.
    pub is_preload_stalled: bool,
    /// No space is left before this time.
    pub full_until_us: u64,
    pub fails_next_sync: bool,
    /// Set where the use of space matters, as measuring it takes time.
    pub volume: Option<Volume>,
}

/// A folder of a limited size.
#[derive(Clone)]
pub struct Volume {
    pub folder: PathBuf,
    pub capacity_bytes: u64,
    /// The most that it has held at a sync.
    pub peak_bytes: u64,
}

/// The size of a disk that has no [`Volume`], and of one at first.
pub const LARGE_BYTES: u64 = 1 << 40;

/// The capacity of the running thread's disk, and how much of that is free.
pub(super) fn space() -> (u64, u64) {
    let Some(volume) = of_host(process::host(), |disk| disk.volume.clone()) else { return (LARGE_BYTES, LARGE_BYTES) };
    (volume.capacity_bytes, volume.capacity_bytes.saturating_sub(used_bytes(&volume.folder)))
}

/// A file with several names counts once.
fn used_bytes(folder: &Path) -> u64 {
    let mut files = BTreeMap::new();
    let mut folders = vec![folder.to_owned()];
    scheduler::unsimulated(|| {
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                let metadata = entry.metadata().unwrap();
                if metadata.is_dir() {
                    folders.push(entry.path());
                } else {
                    files.insert(metadata.ino(), metadata.blocks() * 512);
                }
            }
        }
    });
    files.values().sum()
}

/// How many bytes fit into the file at `offset`, or at its end; `None` if its volume has no limit.
fn room(path: &str, offset: Option<u64>) -> Option<usize> {
    let volume = of_host(process::host(), |disk| disk.volume.clone())?;
    if volume.capacity_bytes == LARGE_BYTES || !Path::new(path).starts_with(&volume.folder) {
        return None;
    }

    let length = fs::metadata(path).map_or(0, |metadata| metadata.len());
    let replaced_bytes = length.saturating_sub(offset.unwrap_or(length));
    Some((space().1 + replaced_bytes) as usize)
}

pub fn of_host<T>(host: usize, access: impl FnOnce(&mut Disk) -> T) -> T {
    access(DISKS.lock().unwrap().entry(host).or_default())
}

fn is_full() -> bool {
    of_host(process::host(), |disk| disk.full_until_us) > scheduler::now_us()
}

fn fail<T>(errno: c_int, what: &'static str) -> Result<T, c_int> {
    trace::count(what);
    process::note_fault();
    Err(errno)
}

/// `None` for standard output and the like.
fn path_of(file: c_int) -> Option<String> {
    FILES.lock().unwrap().get(&file).map(|(path, _)| path.clone())
}

/// Called before a file is opened without being created.
pub(super) fn await_open() {
    let host = process::host();
    while of_host(host, |disk| disk.stalls_preloads) && std::thread::current().name() == Some("preload") {
        of_host(host, |disk| disk.is_preload_stalled = true);
        scheduler::sleep(STALL_POLL_US);
        of_host(host, |disk| disk.is_preload_stalled = false);
    }
}

/// Passes on the result of `open`.
pub(super) fn opened(file: c_int, path: String) -> c_int {
    if file >= 0 {
        // Destructors of thread-local values close descriptors unseen.
        network().close(file);
        FILES.lock().unwrap().insert(file, (path, scheduler::process()));
    }
    file
}

pub(super) fn unlock_files_of(process: ProcessId) {
    for (file, _) in FILES.lock().unwrap().iter().filter(|(_, (_, owner))| *owner == process) {
        libc_calls::unlock(*file);
    }
}

/// Called before a change that needs no space.
pub(super) fn change(what: &str, path: &str) {
    trace::effect(format_args!("{what} {path}"));
}

/// Called before a file or folder is created, unless it exists.
pub(super) fn create(path: &str) -> Result<(), c_int> {
    if path.starts_with(MOUNTS_FOLDER) {
        return Ok(());
    }

    change("create", path);
    if is_full() && !Path::new(path).exists() { fail(libc::ENOSPC, "full disks") } else { Ok(()) }
}

/// Called before a write; returns how many of the bytes are written.
pub(super) fn write(file: c_int, len: usize, offset: Option<u64>) -> Result<usize, c_int> {
    let Some(path) = path_of(file).filter(|path| !path.starts_with(MOUNTS_FOLDER)) else { return Ok(len) };
    trace::effect(format_args!("write {len} bytes to {path}"));
    if let Some(room) = room(&path, offset).filter(|room| *room < len) {
        // This is no injected fault, so it excuses no failure.
        trace::note(format_args!("room for only {room} bytes in {path}"));
        return if room == 0 { Err(libc::ENOSPC) } else { Ok(room) };
    }

    match is_full() {
        true if len < 2 || scheduler::random(|random| random.one_in(2)) => fail(libc::ENOSPC, "full disks"),
        true => Ok(len / 2),
        false => Ok(len),
    }
}

/// Makes durable what a file or folder holds now, after some time.
pub(super) fn sync(file: c_int) -> Result<(), c_int> {
    let path = path_of(file).unwrap_or_default();
    trace::effect(format_args!("sync {path}"));

    let snapshot = Snapshot::of(file);
    let host = process::host();
    of_host(host, |disk| {
        if let Some(volume) = &mut disk.volume {
            volume.peak_bytes = volume.peak_bytes.max(used_bytes(&volume.folder));
        }
    });

    let (most_us, stalled_until_us) = of_host(host, |disk| (disk.sync_us_max, disk.stalled_until_us));
    let done_us = scheduler::now_us() + scheduler::random(|random| random.within(most_us / 2..=most_us));
    scheduler::wait(None, done_us.max(stalled_until_us));
    if of_host(host, |disk| std::mem::take(&mut disk.fails_next_sync)) {
        return fail(libc::EIO, "failed syncs");
    }

    durability::keep(snapshot);
    trace::effect(format_args!("synced {path}"));
    Ok(())
}
