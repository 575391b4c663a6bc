//! Which files of a watched folder are known, so that each is read once.
//!
//! A file is recognised by its name, and after a rename by its metadata: inode, creation and modification time, and length. The
//! oldest of very many files are recognised by time alone: a file unchanged since the horizon counts as seen. All of these times
//! are the file system's own; they aren't compared with our clock.
//!
//! A position consists of pieces of which only the newest change, so a new file costs the same however many there were.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::fmt::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use twox_hash::XxHash3_64;

use super::position::{StoredPath, invalid_position};
use crate::builtin::filesystem::listing::{FileInfo, since_1970_us};
use crate::connect::{CoreInit, Position};
use crate::error::Result;
use crate::ids::CoreId;

/// The maximum number of files per table that are tracked by name.
const NAMES_MAX: usize = 1_000_000;
/// How many files are recognised after a rename.
const RENAMES_MAX: usize = 100_000;
/// A removed file is forgotten once another has arrived this much later, µs.
const REMOVED_KEPT_US: i64 = 7 * 86_400_000_000;
/// Items per piece.
const PIECE_ITEMS: usize = 256;
/// Position entries from this key on hold pieces of names, pieces of renames, and `Rest`; lower keys are splits.
const NAMES: u64 = 1 << 40;
const RENAMES: u64 = 1 << 41;
const REST: u64 = u64::MAX;

/// Hashes a path. Over a million files the chance of a collision is one in 10^7.
pub fn name_of(path: &Path) -> u64 {
    XxHash3_64::oneshot(path.as_os_str().as_bytes())
}

/// The known files of one reader, which reads the files whose names belong to its core.
#[derive(Debug)]
pub struct KnownFiles {
    core: u64,
    cores: u64,
    /// Whether core 0 reads all files.
    is_ordered: bool,
    /// Name hashes of this reader's files.
    names: HashSet<u64>,
    /// Name hashes of other cores' files. Only a cache, so not kept across restarts.
    of_others: HashSet<u64>,
    /// Maps a file's identity to its name hash.
    renames: HashMap<u64, u64>,
    /// The same entries in arrival order.
    name_pieces: Pieces<1>,
    rename_pieces: Pieces<2>,
    /// Own files that were not changed after this time are known, whatever their names. µs by the file system's clock.
    horizon_us: i64,
    /// The horizon for the next scan, so that files found in one scan don't exclude each other.
    next_horizon_us: i64,
    earlier_horizons_us: Vec<Vec<i64>>,
    reported: Option<Rest>,
    /// At the last sweep: the time of the newest file, and the old names that were missing.
    swept: (i64, HashSet<u64>),
    /// Whether a sweep has ever forgotten a file.
    has_swept: bool,
}

/// The part of a position that isn't stored in pieces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Rest {
    /// The number that the next split gets.
    next_id: usize,
    #[serde(default = "never", skip_serializing_if = "is_never")]
    horizon_us: i64,
    /// Whether core 0 reads all files. A job that began to spread a changelog's files over its cores continues to.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_ordered: bool,
    /// For each number of cores that the job has had, the horizon of each. It holds for the names that belonged to that core.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    earlier_horizons_us: Vec<Vec<i64>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_swept: bool,
}

fn never() -> i64 {
    i64::MIN
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "as serde calls it")]
fn is_never(us: &i64) -> bool {
    *us == i64::MIN
}

impl KnownFiles {
    /// Creates an empty set.
    pub fn new(init: CoreInit) -> Self {
        let cores = init.cores.max(1);
        Self {
            core: u64::from(init.core.0),
            cores: cores as u64,
            is_ordered: false,
            names: HashSet::new(),
            of_others: HashSet::new(),
            renames: HashMap::new(),
            name_pieces: Pieces::new(NAMES, NAMES_MAX / cores),
            rename_pieces: Pieces::new(RENAMES, RENAMES_MAX),
            horizon_us: i64::MIN,
            next_horizon_us: i64::MIN,
            earlier_horizons_us: Vec::new(),
            reported: None,
            swept: (i64::MIN, HashSet::new()),
            has_swept: false,
        }
    }

    /// Creates an empty set for a folder whose files are all read by core 0.
    pub fn on_first_core(init: CoreInit) -> Self {
        Self { is_ordered: true, ..Self::new(CoreInit { cores: 1, ..init }) }
    }

    /// Whether core 0 reads all files.
    pub fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    fn is_own(&self, name: u64) -> bool {
        name % self.cores == self.core
    }

    /// Whether this reader has taken the file with this name hash.
    pub fn has_taken(&self, name: u64) -> bool {
        self.names.contains(&name)
    }

    /// Whether all files that this reader has ever taken have one of these name hashes.
    pub fn has_only(&self, present: &HashSet<u64>) -> bool {
        !self.has_swept
            && self.next_horizon_us == i64::MIN
            && self.earlier_horizons_us.is_empty()
            && self.names.is_subset(present)
    }

    /// Whether a file that was taken is known to have other metadata now.
    pub fn has_changed(&self, file: &FileInfo) -> bool {
        let name = name_of(&file.path);
        let is_same = file.identity.is_none_or(|identity| self.renames.contains_key(&identity));
        !is_same && self.renames.values().any(|known| *known == name)
    }

    /// Whether a file can be skipped.
    pub fn has(&self, path: &Path) -> bool {
        let name = name_of(path);
        self.names.contains(&name) || self.of_others.contains(&name)
    }

    /// The earlier name of a renamed file.
    pub fn name_before(&self, file: &FileInfo) -> Option<u64> {
        let before = file.identity.and_then(|identity| self.renames.get(&identity)).copied();
        before.filter(|name| *name != name_of(&file.path))
    }

    /// Adds a file with a new name. Returns whether this reader should read it. `is_renamed`: it was seen under a name that it
    /// no longer has.
    pub fn see(&mut self, file: &FileInfo, is_renamed: bool) -> bool {
        let name = name_of(&file.path);
        if let Some(identity) = file.identity
            && self.renames.insert(identity, name) != Some(name)
            && let Some(old) = self.rename_pieces.push([identity, name], file.changed_us)
        {
            // Keep entries that were added again since.
            for [identity, name] in &old.items {
                if self.renames.get(identity) == Some(name) {
                    self.renames.remove(identity);
                }
            }
        }

        if !self.is_own(name) {
            if self.of_others.len() >= NAMES_MAX {
                self.of_others.clear();
            }
            self.of_others.insert(name);
            return false;
        }

        let earlier = self.earlier_horizons_us.iter().filter_map(|each| each.get(name.checked_rem(each.len() as u64)? as usize));
        if file.changed_us <= earlier.copied().fold(self.horizon_us, i64::max) {
            return false;
        }

        self.remember(name, file.changed_us);
        !is_renamed
    }

    fn remember(&mut self, name: u64, changed_us: i64) {
        if self.names.insert(name)
            && let Some(old) = self.name_pieces.push([name], changed_us)
        {
            for [name] in &old.items {
                self.names.remove(name);
            }
            self.next_horizon_us = self.next_horizon_us.max(old.newest_us);
        }
    }

    /// Forgets names, so that later files with these names are new.
    pub fn forget(&mut self, names: &HashSet<u64>) {
        let count = self.names.len();
        for name in names {
            self.names.remove(name);
            self.of_others.remove(name);
        }
        if self.names.len() < count {
            self.name_pieces.remove(|[name]| names.contains(name));
        }
    }

    /// Forgets old files that are missing from `present`, as they were at the last call. A folder to which no file has come since
    /// may only be unmounted, so nothing is forgotten then.
    pub fn sweep(&mut self, present: &HashSet<u64>) {
        let names = || {
            let renamed = self.rename_pieces.with_times().map(|(us, [_, name])| (us, name));
            self.name_pieces.with_times().map(|(us, [name])| (us, name)).chain(renamed)
        };

        let newest_us = names().map(|(us, _)| us).max().unwrap_or(i64::MIN);
        let mut missing: HashSet<u64> = names().map(|(_, name)| name).filter(|name| !present.contains(name)).collect();
        for (_, name) in names().filter(|(us, _)| *us >= newest_us.saturating_sub(REMOVED_KEPT_US)) {
            missing.remove(&name);
        }

        let (before_us, mut removed) = std::mem::replace(&mut self.swept, (newest_us, missing));
        removed.retain(|name| newest_us > before_us && self.swept.1.contains(name));
        self.has_swept |= !removed.is_empty();
        self.forget(&removed);
        self.renames.retain(|_, name| !removed.contains(name));
        self.rename_pieces.remove(|[_, name]| removed.contains(name));
    }

    /// Ends a scan of the folder, once all its files were [seen](Self::see).
    pub fn end_scan(&mut self) {
        self.horizon_us = self.next_horizon_us;
    }

    /// The changes since the last call. `next_id`: the number of the next split.
    pub fn drain_changes(&mut self, next_id: usize, changed: &mut Vec<(u64, Value)>) {
        self.name_pieces.drain_changes(changed);
        self.rename_pieces.drain_changes(changed);
        let earlier_horizons_us = self.earlier_horizons_us.clone();
        let rest = Rest {
            next_id,
            horizon_us: self.horizon_us,
            is_ordered: self.is_ordered,
            earlier_horizons_us,
            has_swept: self.has_swept,
        };
        if self.reported.as_ref() != Some(&rest) {
            changed.push((REST, serde_json::to_value(&rest).unwrap_or(Value::Null)));
            self.reported = Some(rest);
        }
    }

    /// Whether an entry of a position is about a split, and not about files that were seen.
    pub fn is_split(number: u64) -> bool {
        number < NAMES
    }

    /// Restores a previous run's state; returns the number of the next split.
    pub fn resume(position: &Position, init: CoreInit) -> Result<(Self, usize)> {
        let mut known = Self::new(init);
        let rest = position.get(&REST).ok_or_else(invalid_position)?;
        if let Some(paths) = rest.get("paths") {
            // The 0.1 format: the paths of all files, including other cores'.
            let paths: Vec<StoredPath> = serde_json::from_value(paths.clone()).map_err(|_| invalid_position())?;
            // The current time is an upper bound on their change times, needed once a million more files have arrived.
            let now_us = since_1970_us(SystemTime::now());
            let own = paths.iter().map(|path| name_of(&path.path())).filter(|name| name % known.cores == known.core);
            for name in own.collect::<Vec<_>>() {
                known.remember(name, now_us);
            }
            let next_id = rest["next_id"].as_u64().and_then(|id| usize::try_from(id).ok()).ok_or_else(invalid_position)?;
            return Ok((known, next_id));
        }

        let rest: Rest = serde_json::from_value(rest.clone()).map_err(|_| invalid_position())?;
        if rest.is_ordered {
            known = Self::on_first_core(init);
        }

        known.name_pieces.resume(position).ok_or_else(invalid_position)?;
        known.rename_pieces.resume(position).ok_or_else(invalid_position)?;
        known.names = known.name_pieces.items().map(|[name]| *name).collect();
        known.renames = known.rename_pieces.items().map(|[identity, name]| (*identity, *name)).collect();
        known.has_swept = rest.has_swept;
        known.horizon_us = rest.horizon_us;
        known.next_horizon_us = rest.horizon_us;
        known.earlier_horizons_us.clone_from(&rest.earlier_horizons_us);

        let next_id = rest.next_id;
        known.reported = Some(rest);
        Ok((known, next_id))
    }

    /// What each of `cores` cores knows, from the positions of all cores of a previous run. `files`: the folder as it is now.
    pub fn redistribute(positions: &[Position], files: &[FileInfo], cores: usize, is_ordered: bool) -> Result<Vec<Self>> {
        let init = |core: usize, cores: usize| CoreInit { core: CoreId(core as u16), cores };
        let mut names = Vec::new();
        let mut renames = Vec::new();
        let mut horizons_us = Vec::new();
        let mut earlier_horizons_us = Vec::new();
        let mut has_swept = false;

        for (core, position) in positions.iter().enumerate() {
            let (mut old, _) = Self::resume(position, init(core, positions.len()))?;
            old.follow_renames(files);
            has_swept |= old.has_swept;
            names.extend(old.name_pieces.with_times());
            // Only the owner of a name knows whether its file was taken.
            let is_taken = |[identity, name]: &[u64; 2]| old.names.contains(name) && old.renames.get(identity) == Some(name);
            renames.extend(old.rename_pieces.with_times().filter(|(_, item)| is_taken(item)));
            horizons_us.extend((old.core < old.cores).then_some(old.next_horizon_us));
            // The same on all cores.
            earlier_horizons_us = old.earlier_horizons_us;
        }

        match earlier_horizons_us.iter_mut().find(|each| each.len() == horizons_us.len()) {
            Some(each) => {
                for (us, later) in each.iter_mut().zip(horizons_us) {
                    *us = later.max(*us);
                }
            }
            None if horizons_us.iter().all(is_never) => {}
            None => earlier_horizons_us.push(horizons_us),
        }

        names.sort_by_key(|(us, _)| *us);
        renames.sort_by_key(|(us, _)| *us);

        let deal = |core: usize| {
            let mut known = if is_ordered { Self::on_first_core(init(core, cores)) } else { Self::new(init(core, cores)) };
            // An eviction moves the horizon, so it has to wait for a scan: an old core may have been behind the others.
            known.name_pieces.items_max = usize::MAX;

            for &(us, [name]) in &names {
                if known.is_own(name) {
                    known.remember(name, us);
                }
            }

            for &(us, item) in &renames[renames.len().saturating_sub(RENAMES_MAX)..] {
                known.rename_pieces.push(item, us);
            }
            Self { earlier_horizons_us: earlier_horizons_us.clone(), has_swept, ..known }
        };
        Ok((0..cores).map(deal).collect())
    }

    /// Notes renames as the next scans would, but takes no new file. Cores scan at different times, so at a checkpoint one may have
    /// forgotten a file's old name before another has learned the new one.
    pub fn follow_renames(&mut self, files: &[FileInfo]) {
        let named: Vec<(u64, &FileInfo)> = files.iter().map(|file| (name_of(&file.path), file)).collect();
        let present: HashSet<(u64, Option<u64>)> = named.iter().map(|(name, file)| (*name, file.identity)).collect();

        // Log rotation frees one name in each round.
        for _ in 0..=files.len() {
            let mut freed = HashSet::new();
            for (name, file) in &named {
                let before = self.name_before(file).filter(|before| !present.contains(&(*before, file.identity)));
                if let Some(before) = before.filter(|_| !self.names.contains(name)) {
                    freed.insert(before);
                    freed.remove(name);
                    self.see(file, true);
                }
            }

            if freed.is_empty() {
                break;
            }

            self.forget(&freed);
        }
    }
}

/// Items of `N` numbers each, in arrival order. The oldest are evicted when there are too many.
#[derive(Debug)]
struct Pieces<const N: usize> {
    /// The first key of its entries in a position.
    base: u64,
    items_max: usize,
    /// The number of the first piece.
    first: u64,
    pieces: VecDeque<Piece<N>>,
    /// Pieces changed since the last report.
    changed: BTreeSet<u64>,
}

#[derive(Debug)]
struct Piece<const N: usize> {
    items: Vec<[u64; N]>,
    /// When the last of its files was changed, µs by the file system's clock.
    newest_us: i64,
}

/// A piece in a position.
#[derive(Serialize, Deserialize)]
struct StoredPiece {
    newest_us: i64,
    /// Each number as 16 hexadecimal digits.
    items: String,
}

impl<const N: usize> Pieces<N> {
    fn new(base: u64, items_max: usize) -> Self {
        Self { base, items_max, first: 0, pieces: VecDeque::new(), changed: BTreeSet::new() }
    }

    fn items(&self) -> impl Iterator<Item = &[u64; N]> {
        self.pieces.iter().flat_map(|piece| &piece.items)
    }

    /// Each item after a time that is no earlier than its own.
    fn with_times(&self) -> impl Iterator<Item = (i64, [u64; N])> {
        self.pieces.iter().flat_map(|piece| piece.items.iter().map(|item| (piece.newest_us, *item)))
    }

    /// Appends an item; returns the oldest piece if it was evicted.
    fn push(&mut self, item: [u64; N], changed_us: i64) -> Option<Piece<N>> {
        if self.pieces.back().is_none_or(|piece| piece.items.len() >= PIECE_ITEMS) {
            self.pieces.push_back(Piece { items: Vec::with_capacity(PIECE_ITEMS), newest_us: i64::MIN });
        }

        if let Some(piece) = self.pieces.back_mut() {
            piece.items.push(item);
            piece.newest_us = piece.newest_us.max(changed_us);
        }
        self.changed.insert(self.first + self.pieces.len() as u64 - 1);

        // The last piece is never full.
        if (self.pieces.len() - 1) * PIECE_ITEMS <= self.items_max.max(PIECE_ITEMS) {
            return None;
        }

        self.changed.insert(self.first);
        self.first += 1;
        self.pieces.pop_front()
    }

    fn remove(&mut self, is_removed: impl Fn(&[u64; N]) -> bool) {
        for (number, piece) in (self.first..).zip(&mut self.pieces) {
            let count = piece.items.len();
            piece.items.retain(|item| !is_removed(item));
            if piece.items.len() < count {
                self.changed.insert(number);
            }
        }

        while self.pieces.len() > 1 && self.pieces.pop_front_if(|piece| piece.items.is_empty()).is_some() {
            self.changed.insert(self.first);
            self.first += 1;
        }
    }

    fn drain_changes(&mut self, changed: &mut Vec<(u64, Value)>) {
        for number in std::mem::take(&mut self.changed) {
            let piece = number.checked_sub(self.first).and_then(|at| self.pieces.get(usize::try_from(at).ok()?));
            let stored = piece.map(|piece| {
                let mut items = String::with_capacity(piece.items.len() * N * 16);
                for number in piece.items.iter().flatten() {
                    let _infallible = write!(items, "{number:016x}");
                }
                StoredPiece { newest_us: piece.newest_us, items }
            });
            changed.push((self.base + number, stored.map_or(Value::Null, |s| serde_json::to_value(s).unwrap_or(Value::Null))));
        }
    }

    /// Restores the pieces from a position; `None` if the entries are malformed.
    fn resume(&mut self, position: &Position) -> Option<()> {
        for (number, value) in position.range(self.base..self.base * 2) {
            let stored = StoredPiece::deserialize(value).ok()?;
            let numbers: Vec<u64> = stored
                .items
                .as_bytes()
                .chunks(16)
                .map(|digits| u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok())
                .collect::<Option<_>>()?;

            let (items, rest) = numbers.as_chunks::<N>();
            if self.pieces.is_empty() {
                self.first = number - self.base;
            }

            if !rest.is_empty() || self.base + self.first + self.pieces.len() as u64 != *number {
                return None;
            }

            self.pieces.push_back(Piece { items: items.to_vec(), newest_us: stored.newest_us });
        }

        Some(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeMap;

    use super::*;

    const ALONE: CoreInit = CoreInit { core: CoreId(0), cores: 1 };

    fn file(path: &str, identity: u64, changed_us: i64) -> FileInfo {
        FileInfo { path: path.into(), size: 1, modified_us: 0, changed_us, identity: Some(identity), object: None }
    }

    /// Applies the reported changes to `position`; returns their count.
    fn keep(known: &mut KnownFiles, position: &mut Position) -> usize {
        let mut changed = Vec::new();
        known.drain_changes(7, &mut changed);
        let count = changed.len();

        for (number, value) in changed {
            if value.is_null() {
                position.remove(&number);
            } else {
                position.insert(number, value);
            }
        }

        count
    }

    #[test]
    fn a_new_file_changes_the_newest_pieces_alone_and_all_come_back() {
        let mut known = KnownFiles::new(ALONE);
        let mut position = Position::new();
        for number in 0..600 {
            assert!(known.see(&file(&format!("/in/{number}"), number, number as i64), false));
            assert!(keep(&mut known, &mut position) <= 3);
        }

        let (again, next_id) = KnownFiles::resume(&position, ALONE).unwrap();
        assert_eq!(next_id, 7);
        assert!((0..600).all(|number| again.has(Path::new(&format!("/in/{number}")))) && !again.has(Path::new("/in/600")));
        assert_eq!(again.name_before(&file("/in/renamed", 5, 0)), Some(name_of(Path::new("/in/5"))));
        assert_eq!(again.name_before(&file("/in/5", 5, 0)), None);
        assert_eq!(again.name_before(&file("/in/new", 600, 0)), None);
    }

    #[test]
    fn removed_files_leave_the_position_after_a_week_of_newer_ones() {
        let mut known = KnownFiles::new(ALONE);
        let mut position = Position::new();
        let of = |number: u64| file(&format!("/in/{number}"), number, number as i64 * REMOVED_KEPT_US / 1000);
        let present = HashSet::from([name_of(&of(300).path)]);

        for number in 0..4000 {
            assert!(known.see(&of(number), false));
        }

        for () in &[(); 2] {
            known.sweep(&present);
        }
        assert!(known.has(&of(0).path), "no file has come between the sweeps");

        known.see(&of(4000), false);
        known.sweep(&present);
        keep(&mut known, &mut position);
        assert!(serde_json::to_string(&position).unwrap().len() < 1300 * 64);

        let (again, _) = KnownFiles::resume(&position, ALONE).unwrap();
        assert_eq!([0, 300, 2000, 3100].map(|number| again.has(&of(number).path)), [false, true, false, true]);
    }

    #[test]
    fn beyond_the_limit_the_oldest_are_known_by_the_time_of_their_last_change() {
        let mut known = KnownFiles::new(ALONE);
        let mut position = Position::new();
        known.name_pieces.items_max = 2 * PIECE_ITEMS;

        let of = |number: u64| file(&format!("/in/{number}"), number, number as i64 * 10);
        for number in 0..3000 {
            assert!(known.see(&of(number), false), "{number}");
            known.end_scan();
            if number % 100 == 99 {
                keep(&mut known, &mut position);
            }
        }

        assert!(known.names.len() <= 4 * PIECE_ITEMS && position.len() < 60, "{} {}", known.names.len(), position.len());
        let (mut again, _) = KnownFiles::resume(&position, ALONE).unwrap();
        for known in [&mut known, &mut again] {
            for number in (0..3000).step_by(97) {
                assert!(known.has(&of(number).path) || !known.see(&of(number), false), "{number} is read twice");
            }
            // A late file with old content, but renamed just now.
            assert!(known.see(&FileInfo { modified_us: 1, ..file("/in/late", 20_000, 100_001) }, false));
        }
    }

    #[test]
    fn each_file_belongs_to_one_core_and_its_rename_is_seen_by_all() {
        let cores: Vec<_> = (0..3).map(|core| CoreInit { core: CoreId(core), cores: 3 }).collect();
        let mut known: Vec<_> = cores.iter().map(|init| KnownFiles::new(*init)).collect();
        for number in 0..100 {
            let file = file(&format!("/in/{number}"), number, 0);
            assert_eq!(known.iter_mut().filter_map(|known| known.see(&file, false).then_some(())).count(), 1);
            assert!(known.iter().all(|known| known.has(&file.path)));
        }
        assert!(known.iter().all(|known| known.name_before(&file("/in/other", 50, 0)).is_some()));
    }

    fn spread(cores: usize) -> Vec<KnownFiles> {
        (0..cores).map(|core| KnownFiles::new(CoreInit { core: CoreId(core as u16), cores })).collect()
    }

    /// Resumes on another number of cores, through positions.
    fn rescaled(known: Vec<KnownFiles>, files: &[FileInfo], cores: usize) -> Vec<KnownFiles> {
        let store = |mut known: KnownFiles| {
            let mut position = Position::new();
            known.reported = None;
            known.name_pieces.changed = (0..100).collect();
            known.rename_pieces.changed = (0..100).collect();
            keep(&mut known, &mut position);
            position
        };

        let dealt = KnownFiles::redistribute(&Vec::from_iter(known.into_iter().map(store)), files, cores, false).unwrap();
        let resume = |(core, known)| KnownFiles::resume(&store(known), CoreInit { core: CoreId(core), cores }).unwrap().0;
        (0..).zip(dealt).map(resume).collect()
    }

    /// How many cores would read the file.
    fn readers(known: &mut [KnownFiles], file: &FileInfo) -> usize {
        let reads = |known: &mut KnownFiles| !known.has(&file.path) && known.see(file, known.name_before(file).is_some());
        known.iter_mut().map(reads).filter(|reads| *reads).count()
    }

    #[test]
    fn the_horizon_of_an_old_core_covers_only_its_own_names() {
        let of = |number: u64| FileInfo { identity: None, ..file(&format!("/in/{number}"), 0, number as i64) };
        let mut known = spread(2);
        known[0].name_pieces.items_max = PIECE_ITEMS;

        // Core 1 has not scanned at all.
        let taken: Vec<bool> = (0..3000).map(|number| known[0].see(&of(number), false)).collect();
        known[0].end_scan();
        assert!(known[0].horizon_us > 1000);

        for cores in [7, 2, 3] {
            known = rescaled(known, &[], cores);
        }

        for (number, is_taken) in (0..).zip(taken) {
            assert_eq!(readers(&mut known, &of(number)), usize::from(!is_taken), "{number}");
        }
    }

    #[test]
    fn a_rename_that_only_some_cores_have_seen_neither_repeats_a_file_nor_hides_its_successor() {
        for (number, scanned) in (0..20).flat_map(|number| [0, 1, 2].map(|core| (number, core))) {
            let (old, new) = (format!("/in/{number}.log"), format!("/in/{number}.log.1"));
            let mut known = spread(3);
            assert_eq!(readers(&mut known, &file(&old, 1, 0)), 1);
            known[scanned].see(&file(&new, 1, 5), true);
            known[scanned].forget(&HashSet::from([name_of(Path::new(&old))]));
            let files = [file(&old, 2, 6), file(&new, 1, 5)];
            let mut known = rescaled(known, &files, 2);
            assert_eq!(files.map(|file| readers(&mut known, &file)), [1, 0], "{number} {scanned}");
        }
    }

    #[test]
    fn positions_with_the_paths_of_all_files_are_read() {
        let old = serde_json::json!({ "paths": ["/in/a", "/in/b", [47, 105, 110, 47, 255]], "next_id": 12 });
        let position = BTreeMap::from([(REST, old)]);
        let (mut known, next_id) = KnownFiles::resume(&position, ALONE).unwrap();
        assert_eq!(next_id, 12);
        assert!(known.has(Path::new("/in/a")) && known.has(&StoredPath::Bytes(b"/in/\xff".to_vec()).path()));
        assert!(known.see(&file("/in/c", 1, 0), false));

        let mut reported = position;
        keep(&mut known, &mut reported);

        let (again, _) = KnownFiles::resume(&reported, ALONE).unwrap();
        assert!(again.has(Path::new("/in/b")) && again.has(Path::new("/in/c")));
        assert!(KnownFiles::resume(&BTreeMap::from([(REST, Value::from(3))]), ALONE).is_err());
    }
}
