//! One owner's files on this worker's volume: a whole checkpoint folder, in which the owner can run as it is.
//!
//! A batch is staged, then recorded in the index, then applied by renames. Opening the replica completes the last one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tiderace_runtime::runtime::files::{Digest, FileSet, if_found, read_part};
use tiderace_storage::{create_directory, remove_file, replace_file, sync_directory};
use twox_hash::XxHash3_64;

use super::integrity::{Examined, LogLengths, examine};
use super::message::{Batch, CONTENT_BYTES_MAX, Chunk, Listing, Position};
use super::tree::{Digests, Found, Kind, Layout, fingerprint};

const INDEX_FILE: &str = "index.json";
pub(super) const STAGING_FOLDER: &str = "staged";
/// A staged file is synced whenever it has grown by this much, so that no request waits for all of it.
const UNSYNCED_BYTES_MAX: u64 = 32 << 20;

#[derive(Debug)]
pub(super) struct Replica {
    /// Has the index and the staged files.
    folder: PathBuf,
    pub layout: Layout,
    pub lengths: LogLengths,
    index: Index,
    has_staged: bool,
    /// A damaged file, if this worker has run the owner last. Unlike a standby's, such a copy is the last resort.
    damage: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Index {
    position: Option<Position>,
    /// Only batches change its files, so any other change is damage.
    is_standby: bool,
    digests: Digests,
    /// The last batch: the staged file for each path, or `None` to remove it.
    changes: BTreeMap<String, Option<String>>,
}

#[derive(Debug)]
pub(super) enum Error {
    /// The copy is unchanged.
    Refused(String),
    /// It is unknown what the disk has.
    Fatal(io::Error),
}

fn refused(error: io::Error) -> Error {
    Error::Refused(error.to_string())
}

impl Replica {
    pub fn open(folder: PathBuf, layout: Layout) -> io::Result<Self> {
        let index = read_checked(&folder, INDEX_FILE)?.unwrap_or_default();
        let mut this = Self { index, lengths: LogLengths::of(&folder), folder, layout, has_staged: false, damage: None };
        if !this.index.changes.is_empty() {
            this.apply().and_then(|()| this.save())?;
        }
        this.unstage();
        Ok(this)
    }

    /// `None` unless the copy is whole.
    pub fn position(&self) -> Option<Position> {
        self.index.position.filter(|_| self.damage.is_none())
    }

    pub fn damage(&self) -> Option<&String> {
        self.damage.as_ref()
    }

    pub fn has_files(&self) -> bool {
        self.index.position.is_some() || !self.index.digests.0.is_empty() || self.has_staged
    }

    /// Has the copy count as having files, as they are about to be staged.
    pub fn expect_files(&mut self) {
        self.has_staged = true;
    }

    pub fn digests(&self) -> &Digests {
        &self.index.digests
    }

    /// The size of its files when they were last listed or changed by a batch.
    pub fn bytes(&self) -> u64 {
        self.index.digests.0.values().map(|(_, digest)| digest.bytes).sum()
    }

    /// Records that this worker runs the owner, and how far its standbys are.
    pub fn hold(&mut self, position: Position, digests: Digests) -> io::Result<()> {
        self.index = Index { position: Some(position), is_standby: false, digests, changes: BTreeMap::new() };
        self.damage = None;
        self.save()
    }

    /// Gives up the position of a copy that has lost or changed a file. Reads only files that look changed.
    pub fn verify(&mut self) -> io::Result<()> {
        if self.index.position.is_none() {
            return Ok(());
        }
        if !self.folder.join(INDEX_FILE).try_exists()? {
            return Err(io::Error::other("its files were removed"));
        }

        let entries = self.lengths.entries();
        let found = self.layout.scan()?;
        self.lengths.remove_others(entries, found.keys());

        // An edit may have moved the checkpoint directory, and may be taken back.
        let mut known = self.index.digests.0.clone();
        known.retain(|path, _| self.layout.includes(path));
        if !self.index.is_standby {
            let is_emptied = found.is_empty() && !known.is_empty();
            return if is_emptied { self.give_up(None) } else { Ok(()) };
        }

        for (path, (stamp, digest)) in known {
            match found.get(&path) {
                Some(file) if file.stamp == stamp || Kind::of(&path) == Kind::Log => {}
                Some(file) if self.is_intact(&path, digest) => self.index.digests.insert(&path, file, digest),
                Some(_) | None => return self.give_up(Some(&path)),
            }
        }

        Ok(())
    }

    /// A standby's files, each with the digest that it had when it arrived.
    pub fn checkable(&self) -> Vec<(String, Digest)> {
        let files = self.index.digests.0.iter().filter(|_| self.index.is_standby);
        files.map(|(path, (_, digest))| (path.clone(), *digest)).collect()
    }

    /// Gives up the position if a file that looked damaged still does, unless a batch has replaced it since.
    pub fn report_damage(&mut self, path: &str, expected: Digest) -> io::Result<()> {
        let is_expected = self.index.is_standby && self.index.digests.0.get(path).is_some_and(|(_, digest)| *digest == expected);
        if is_expected && !self.is_intact(path, expected) { self.give_up(Some(path)) } else { Ok(()) }
    }

    /// Reads the chosen files of a whole copy. If one is damaged, the copy no longer counts as whole. The copy must not be in
    /// use.
    pub fn check(&mut self, is_chosen: &dyn Fn(&str, &Found, &Digests) -> bool) -> Result<(), Error> {
        self.verify().map_err(Error::Fatal)?;
        if self.position().is_none() {
            return Ok(());
        }

        // A damaged log matters most, as a run might not notice it.
        let damaged = self.read_files(is_chosen)?.into_iter().max_by_key(|path| Kind::of(path) == Kind::Log);
        match damaged {
            Some(path) if self.index.is_standby => self.give_up(Some(&path)).map_err(Error::Fatal)?,
            Some(path) => {
                tracing::warn!(path = %self.layout.root.join(&path).display(), "a file is damaged; looking for another copy");
                self.damage = Some(path);
            }
            None => {}
        }

        Ok(())
    }

    /// Records the digests of the chosen files, and returns those that are damaged.
    fn read_files(&mut self, is_chosen: &dyn Fn(&str, &Found, &Digests) -> bool) -> Result<Vec<String>, Error> {
        let mut damaged = Vec::new();
        for (path, listed) in self.layout.scan().map_err(refused)? {
            if !is_chosen(&path, &listed, &self.index.digests) {
                continue;
            }
            let Some(file) = if_found(self.examine(&path)).map_err(refused)? else { continue };
            let recorded = self.index.digests.0.get(&path).map(|(_, digest)| *digest);
            if recorded != Some(file.digest) && !self.index.is_standby {
                // A run that was killed may have left it unsynced.
                File::open(self.layout.root.join(&path)).map_err(refused)?.sync_data().map_err(Error::Fatal)?;
            }

            let has_changed = match self.index.is_standby {
                true => Kind::of(&path) != Kind::Log && recorded.is_some_and(|sent| sent != file.digest),
                false => self.index.digests.contradicts(&path, &file.found, file.digest),
            };
            self.index.digests.insert(&path, &Found { is_sealed: listed.is_sealed, ..file.found }, file.digest);
            if has_changed || !file.is_intact {
                damaged.push(path);
            }
        }

        Ok(damaged)
    }

    fn give_up(&mut self, damaged: Option<&str>) -> io::Result<()> {
        let file = self.layout.root.join(damaged.unwrap_or_default());
        tracing::warn!(path = %file.display(), "a copy of a checkpoint is damaged or missing; it will be fetched again");
        self.index.position = None;
        self.damage = None;
        // The next listing then shows what is wrong with any other file.
        self.index.digests = Digests::default();
        self.save()
    }

    /// With a position, each digest is one that was recorded earlier, or that of a file which has just been checked.
    pub fn list(&mut self) -> Result<Listing, Error> {
        let is_unknown = |path: &str, found: &Found, digests: &Digests| digests.get(path, found).is_none();
        self.check(&is_unknown)?;
        if self.position().is_none() {
            self.read_files(&is_unknown)?;
        }

        let found = self.layout.scan().map_err(refused)?;
        self.index.digests.0.retain(|path, _| found.contains_key(path));
        let logs = found.iter().filter(|(path, _)| Kind::of(path) == Kind::Log);
        Ok(Listing {
            position: self.position(),
            files: self.index.digests.0.iter().map(|(path, (_, digest))| (path.clone(), *digest)).collect(),
            log_lengths: logs.map(|(path, file)| (path.clone(), self.lengths.get(path, file.inode))).collect(),
        })
    }

    /// The files may change meanwhile.
    pub fn list_metadata(&self) -> Result<Listing, Error> {
        let mut files = FileSet::default();
        for path in self.layout.scan().map_err(refused)?.into_keys().filter(|path| Kind::of(path) == Kind::Metadata) {
            let file = self.examine(&path).map_err(refused)?;
            if !file.is_intact {
                return Err(Error::Refused(format!("{path} is damaged")));
            }
            files.insert(path, file.digest);
        }

        Ok(Listing { position: None, files, log_lengths: BTreeMap::new() })
    }

    pub fn fetch(&self, path: &str, offset: u64) -> Result<Vec<u8>, Error> {
        File::open(self.file(path)?).and_then(|file| read_part(&file, offset, CONTENT_BYTES_MAX as u64)).map_err(refused)
    }

    pub fn stage(&mut self, generation: u64, chunks: &[Chunk], mut content: &[u8]) -> Result<(), Error> {
        self.has_staged = true;
        let folder = self.folder.join(STAGING_FOLDER);
        if !folder.is_dir() {
            create_directory(&folder).map_err(refused)?;
        }

        for chunk in chunks {
            let part = content.split_off(..chunk.bytes).ok_or_else(|| Error::Refused("a message is truncated".to_owned()))?;
            let path = folder.join(staged_name(generation, chunk.file));
            let is_first = chunk.offset == 0;
            let file = File::options().write(true).create(is_first).truncate(is_first).open(&path).map_err(refused)?;
            if file.metadata().map_err(refused)?.len() < chunk.offset {
                return Err(Error::Refused("a part of a file is missing".to_owned()));
            }

            if let Err(error) = file.write_all_at(part, chunk.offset) {
                // The space is better used for this worker's own checkpoints.
                self.unstage();
                return Err(refused(error));
            }

            if (chunk.offset + part.len() as u64) / UNSYNCED_BYTES_MAX > chunk.offset / UNSYNCED_BYTES_MAX {
                file.sync_data().map_err(Error::Fatal)?;
            }
        }

        Ok(())
    }

    pub fn commit(&mut self, generation: u64, batch: &Batch) -> Result<(), Error> {
        if batch.position.is_some() && batch.position == self.position() {
            return Ok(());
        }

        self.check_base(batch.base)?;
        for path in batch.puts.keys().chain(&batch.removals) {
            self.file(path)?;
        }

        let mut lengths =
            BTreeMap::from_iter(self.layout.scan().map_err(refused)?.into_iter().map(|(path, file)| (path, file.bytes)));
        for path in &batch.removals {
            lengths.remove(path);
        }

        lengths.extend(batch.puts.iter().map(|(path, (_, digest))| (path.clone(), digest.bytes)));
        if batch.fingerprint.is_some_and(|expected| expected != fingerprint(lengths.iter().map(|(path, bytes)| (path, *bytes)))) {
            return Err(Error::Refused("its copy has other files than expected".to_owned()));
        }

        let staging = self.folder.join(STAGING_FOLDER);
        let mut digests = self.index.digests.clone();
        let mut logs = Vec::new();
        let mut changes = BTreeMap::from_iter(batch.removals.iter().map(|path| (path.clone(), None)));
        for (path, (number, digest)) in &batch.puts {
            let name = staged_name(generation, *number);
            let file = File::open(staging.join(&name)).map_err(refused)?;
            let found = Found::of(&file.metadata().map_err(refused)?);
            if found.bytes != digest.bytes {
                return Err(Error::Refused(format!("a part of {path} is missing")));
            }
            file.sync_data().map_err(Error::Fatal)?;
            digests.insert(path, &found, *digest);
            changes.insert(path.clone(), Some(name));
            logs.extend(batch.log_lengths.get(path).map(|bytes| (path, found.inode, *bytes)));
        }

        digests.0.retain(|path, _| lengths.contains_key(path));
        if !batch.puts.is_empty() {
            sync_directory(&staging).map_err(Error::Fatal)?;
        }

        self.index = Index { position: batch.position, is_standby: batch.position.is_some(), digests, changes };
        self.damage = None;
        self.save().and_then(|()| self.apply()).map_err(Error::Fatal)?;
        for (path, inode, bytes) in logs {
            self.lengths.set(path, inode, bytes);
        }

        if batch.clears_staged {
            self.unstage();
        }

        Ok(())
    }

    /// Removes the staged files. One that stays only takes space.
    pub fn unstage(&mut self) {
        let staged = fs::read_dir(self.folder.join(STAGING_FOLDER)).into_iter().flatten().flatten();
        for unused in staged {
            _ = fs::remove_file(unused.path());
        }
        self.has_staged = false;
    }

    pub fn write_log(&self, base: Option<Position>, path: &str, offset: u64, bytes: u64, content: &[u8]) -> Result<(), Error> {
        self.check_base(base)?;
        let file = File::options().read(true).write(true).open(self.file(path)?).map_err(refused)?;
        file.write_all_at(content, offset).map_err(refused)?;
        if file.metadata().map_err(refused)?.len() != bytes {
            file.set_len(bytes).map_err(refused)?;
        }
        file.sync_data().map_err(Error::Fatal)?;

        // After a full message, more of the same record may follow.
        if content.len() < CONTENT_BYTES_MAX {
            self.lengths.note_write(path, &file, &(offset..offset + content.len() as u64));
        }

        Ok(())
    }

    /// Removes the copy. Never call it for the folder of this worker's own state.
    pub fn discard(&mut self) -> io::Result<()> {
        self.index = Index::default();
        self.has_staged = false;
        self.damage = None;
        remove_file(&self.folder, INDEX_FILE)?;
        self.lengths.remove_others(self.lengths.entries(), std::iter::empty());
        [&self.layout.root, &self.folder.join(STAGING_FOLDER)]
            .iter()
            .try_for_each(|folder| if_found(fs::remove_dir_all(folder)).map(drop))
    }

    fn check_base(&self, base: Option<Position>) -> Result<(), Error> {
        if base == self.position() { Ok(()) } else { Err(Error::Refused("its copy has changed".to_owned())) }
    }

    fn file(&self, path: &str) -> Result<PathBuf, Error> {
        let file = self.layout.includes(path).then(|| self.layout.root.join(path));
        file.ok_or_else(|| Error::Refused(format!("invalid path {:?}", &path[..path.floor_char_boundary(200)])))
    }

    fn examine(&self, path: &str) -> io::Result<Examined> {
        examine(&self.layout.root, path, &self.lengths)
    }

    /// Whether a standby's file is as its holder has sent it. A log has changed since.
    fn is_intact(&self, path: &str, sent: Digest) -> bool {
        self.examine(path).is_ok_and(|file| if Kind::of(path) == Kind::Log { file.is_intact } else { file.digest == sent })
    }

    fn save(&self) -> io::Result<()> {
        write_checked(&self.folder, INDEX_FILE, &self.index)
    }

    fn apply(&mut self) -> io::Result<()> {
        let root = &self.layout.root;
        let staging = self.folder.join(STAGING_FOLDER);
        let mut changes = Vec::from_iter(std::mem::take(&mut self.index.changes));

        // A start may read the folder meanwhile, and takes a marker of published output without its manifest for damage.
        changes.sort_by_key(|(path, staged)| (staged.is_none(), path.ends_with("-shown.json")));
        let mut touched = BTreeSet::new();
        for (path, staged) in changes {
            let target = root.join(path);
            let folder = target.parent().unwrap_or(root).to_owned();
            if staged.is_some() && !folder.is_dir() {
                create_directory(&folder)?;
            }
            // What is missing was done before a crash.
            if_found(staged.map_or_else(|| fs::remove_file(&target), |name| fs::rename(staging.join(name), &target)))?;
            touched.insert(folder);
        }

        for folder in &touched {
            if_found(sync_directory(folder))?;
        }

        for folder in touched.iter().rev() {
            // This fails for one that has files.
            let _kept = folder.ancestors().take_while(|folder| folder != root).try_for_each(fs::remove_dir);
        }

        Ok(())
    }
}

fn staged_name(generation: u64, number: u64) -> String {
    format!("{generation}-{number}")
}

/// Durably replaces a file of JSON, after a line with its checksum.
pub(super) fn write_checked(folder: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    if !folder.is_dir() {
        create_directory(folder)?;
    }
    let json = serde_json::to_string(value)?;
    replace_file(folder, name, format!("{}\n{json}\n", checksum(&json)).as_bytes())
}

/// `None` if the file is missing or damaged: the other workers then restore what it said.
pub(super) fn read_checked<T: DeserializeOwned>(folder: &Path, name: &str) -> io::Result<Option<T>> {
    let Some(bytes) = if_found(fs::read(folder.join(name)))? else { return Ok(None) };
    let text = String::from_utf8_lossy(&bytes);
    let intact = text.trim_end().split_once('\n').filter(|(line, json)| *line == checksum(json));
    let value = intact.and_then(|(_, json)| serde_json::from_str(json).ok());
    if value.is_none() {
        tracing::warn!(path = %folder.join(name).display(), "ignoring a damaged file; the other workers have what it said");
    }
    Ok(value)
}

fn checksum(json: &str) -> String {
    format!("xxh3 {:016x}", XxHash3_64::oneshot(json.as_bytes()))
}
