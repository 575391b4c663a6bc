//! What a power loss leaves of a folder tree.
//!
//! Each sync records the content of its file or the entries of its folder. At a power loss, the difference between that and the
//! present is replayed on a [`SimDevice`] as operations without a sync, and [`SimDevice::crash`] decides which of them survive.

use std::collections::BTreeMap;
use std::ffi::{OsString, c_int};
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use tiderace_storage::{Device, DeviceOp, FileName, SimDevice};

use super::scheduler::{self, unsimulated};
use crate::trace;

/// The newest synced state of each inode. tmpfs doesn't reuse their numbers.
static SYNCED: Mutex<BTreeMap<u64, Snapshot>> = Mutex::new(BTreeMap::new());

/// The target of each symbolic link, by its inode. It is durable with its name.
static LINKS: Mutex<BTreeMap<u64, PathBuf>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Inode {
    number: u64,
    is_folder: bool,
}

type Entries = BTreeMap<OsString, Inode>;

enum Survivor {
    Folder,
    File(Vec<u8>),
    Link(PathBuf),
}

/// A file or folder at one time.
#[derive(Clone, Default)]
pub(super) struct Snapshot {
    number: u64,
    taken_us: u64,
    content: Vec<u8>,
    entries: Entries,
}

impl Snapshot {
    pub(super) fn of(file: c_int) -> Self {
        // The descriptor itself may not allow reading.
        unsimulated(|| Self::at(Path::new(&format!("/proc/self/fd/{file}"))))
    }

    fn at(path: &Path) -> Self {
        let metadata = fs::metadata(path).unwrap();
        let empty = Self { number: metadata.ino(), taken_us: scheduler::now_us(), ..Self::default() };
        if !metadata.is_dir() {
            return Self { content: fs::read(path).unwrap(), ..empty };
        }

        let entry = |entry: fs::DirEntry| {
            let metadata = entry.metadata().unwrap();
            if metadata.is_symlink() {
                LINKS.lock().unwrap().insert(metadata.ino(), fs::read_link(entry.path()).unwrap());
            }
            (entry.file_name(), Inode { number: metadata.ino(), is_folder: metadata.is_dir() })
        };
        Self { entries: fs::read_dir(path).into_iter().flatten().flatten().map(entry).collect(), ..empty }
    }
}

/// The sync that began with this snapshot has succeeded.
pub(super) fn keep(snapshot: Snapshot) {
    let mut synced = SYNCED.lock().unwrap();
    if synced.get(&snapshot.number).is_none_or(|kept| kept.taken_us <= snapshot.taken_us) {
        synced.insert(snapshot.number, snapshot);
    }
}

/// Replaces the content of a folder, which stands for a mounted volume, by what a power loss leaves. Nobody may be using it.
pub fn lose_power(volume: &Path) {
    unsimulated(|| {
        if !volume.exists() {
            return;
        }

        let mut present = BTreeMap::new();
        let root = scan(volume, &mut present);
        let mut survivors = Vec::new();
        add_survivors(root, volume, &present, &mut survivors);
        for (name, inode) in &present[&root].entries {
            if inode.is_folder { fs::remove_dir_all(volume.join(name)) } else { fs::remove_file(volume.join(name)) }.unwrap();
        }

        for (path, survivor) in &survivors {
            match survivor {
                Survivor::Folder => fs::create_dir(path).unwrap(),
                Survivor::File(content) => fs::write(path, content).unwrap(),
                Survivor::Link(target) => symlink(target, path).unwrap(),
            }
        }

        for path in survivors.iter().map(|(path, _)| path.as_path()).filter(|path| !path.is_symlink()).chain([volume]) {
            keep(Snapshot::at(path));
        }
    });
}

/// Adds a tree to `present`, and returns the number of its root.
fn scan(path: &Path, present: &mut BTreeMap<u64, Snapshot>) -> u64 {
    let snapshot = Snapshot::at(path);
    for path in snapshot.entries.keys().map(|name| path.join(name)).filter(|path| !path.is_symlink()) {
        scan(&path, present);
    }
    let number = snapshot.number;
    present.insert(number, snapshot);
    number
}

/// The synced and the present state of an inode. One that was removed has only the first.
fn states(number: u64, present: &BTreeMap<u64, Snapshot>) -> (Snapshot, Snapshot) {
    let synced = SYNCED.lock().unwrap().get(&number).cloned().unwrap_or_default();
    (synced.clone(), present.get(&number).cloned().unwrap_or(synced))
}

/// Lists what is left below a folder, parents first.
fn add_survivors(folder: u64, path: &Path, present: &BTreeMap<u64, Snapshot>, all: &mut Vec<(PathBuf, Survivor)>) {
    let (synced, now) = states(folder, present);
    let entries = surviving_entries(&synced.entries, &now.entries);
    for name in now.entries.keys().filter(|name| entries.get(*name) != now.entries.get(*name)) {
        trace::count("lost names");
        trace::note(format_args!("the power loss undoes {}", path.join(name).display()));
    }

    for (name, inode) in entries {
        let path = path.join(name);
        if inode.is_folder {
            all.push((path.clone(), Survivor::Folder));
            add_survivors(inode.number, &path, present, all);
            continue;
        }

        if let Some(target) = LINKS.lock().unwrap().get(&inode.number) {
            all.push((path, Survivor::Link(target.clone())));
            continue;
        }

        let (synced, now) = states(inode.number, present);
        let content = surviving_content(synced.content, &now.content);
        if content != now.content {
            trace::count("torn files");
            trace::note(format_args!("the power loss tears {}", path.display()));
        }
        all.push((path, Survivor::File(content)));
    }
}

fn surviving_content(synced: Vec<u8>, now: &[u8]) -> Vec<u8> {
    if synced == now {
        return synced;
    }

    let mut device = SimDevice::new(0);
    let file = FileName::new("file").unwrap();
    let same = synced.iter().zip(now).take_while(|(synced, now)| synced == now).count();
    create(&mut device, &file, synced);
    device.execute(DeviceOp::SyncDir).unwrap();
    device.execute(DeviceOp::Truncate { file: file.clone(), len: now.len() as u64 }).unwrap();
    device.execute(DeviceOp::Write { file: file.clone(), offset: same as u64, data: now[same..].to_vec() }).unwrap();
    crash(&device).content(&file).unwrap().to_vec()
}

/// On the device, each entry is a file that holds its inode.
fn surviving_entries(synced: &Entries, now: &Entries) -> Entries {
    let names: Vec<&OsString> = synced.keys().chain(now.keys().filter(|name| !synced.contains_key(*name))).collect();
    let file = |name: &OsString| FileName::new(&names.iter().position(|other| *other == name).unwrap().to_string()).unwrap();
    let encode = |inode: &Inode| ((inode.number << 1) | u64::from(inode.is_folder)).to_le_bytes().to_vec();
    let mut device = SimDevice::new(0);
    for (name, inode) in synced {
        create(&mut device, &file(name), encode(inode));
    }
    device.execute(DeviceOp::SyncDir).unwrap();

    let mut gone: Vec<&OsString> = synced.keys().filter(|name| !now.contains_key(*name)).collect();
    for (name, inode) in now.iter().filter(|(name, inode)| synced.get(*name) != Some(inode)) {
        // A rename is atomic, also if it replaces a file.
        let from = match gone.iter().position(|old| synced[*old] == *inode) {
            Some(at) => file(gone.remove(at)),
            None => {
                let temporary = FileName::new("new").unwrap();
                create(&mut device, &temporary, encode(inode));
                temporary
            }
        };
        device.execute(DeviceOp::Rename { from, to: file(name) }).unwrap();
    }

    for name in gone {
        device.execute(DeviceOp::Remove { file: file(name) }).unwrap();
    }

    let device = crash(&device);
    let survivor = |name: &&OsString| {
        let code = u64::from_le_bytes(device.content(&file(name))?.try_into().unwrap());
        Some(((*name).clone(), Inode { number: code >> 1, is_folder: code & 1 == 1 }))
    };
    names.iter().filter_map(survivor).collect()
}

fn create(device: &mut SimDevice, file: &FileName, data: Vec<u8>) {
    device.execute(DeviceOp::Create { file: file.clone() }).unwrap();
    device.execute(DeviceOp::WriteSync { file: file.clone(), offset: 0, data }).unwrap();
}

fn crash(device: &SimDevice) -> SimDevice {
    device.crash(scheduler::random(crate::random::Random::next))
}
