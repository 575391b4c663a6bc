//! Where blocks are kept: in memory while it lasts, and then in the pages of one file without a name.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;

use crate::Options;

pub(crate) const PAGE_BYTES: usize = if cfg!(test) { 256 } else { 16 << 10 };
const HISTORY_DISK_BYTES_MAX: usize = 4 << 30;

#[derive(Debug)]
pub(crate) struct Space {
    pub options: Options,
    /// Of all runs that exist.
    pub memory_bytes: AtomicUsize,
    /// What the histories may take of the file.
    pub history_disk_bytes: usize,
    file: OnceLock<File>,
    pages: Mutex<Pages>,
    has_warned: AtomicBool,
    /// The first failure to read a block.
    damage: OnceLock<Diagnostic>,
}

#[derive(Debug, Default)]
struct Pages {
    count: u32,
    free: BTreeSet<u32>,
}

/// Of the volume that has `folder`, or will have it.
pub(crate) fn available_bytes(folder: &Path) -> usize {
    let volume = folder.ancestors().chain([Path::new(".")]).find_map(|folder| rustix::fs::statvfs(folder).ok());
    volume.map_or(0, |volume| (volume.f_bavail * volume.f_frsize) as usize)
}

fn offset(page: u32) -> u64 {
    u64::from(page) * PAGE_BYTES as u64
}

impl Space {
    pub fn new(options: Options) -> Arc<Self> {
        let history_disk_bytes = HISTORY_DISK_BYTES_MAX.min(options.spill_folder.as_deref().map_or(0, available_bytes) / 16);
        Arc::new(Self {
            options,
            memory_bytes: AtomicUsize::default(),
            history_disk_bytes,
            file: OnceLock::new(),
            pages: Mutex::default(),
            has_warned: AtomicBool::default(),
            damage: OnceLock::new(),
        })
    }

    /// Records that a block cannot be read, and returns the error.
    pub fn report_damage(&self, reason: &dyn std::fmt::Display) -> Diagnostic {
        let error = Diagnostic::new(Code::ViewNotServed, format!("cannot read served rows from disk: {reason}"))
            .hint("check the disk; a reader or a job with checkpoints loads them again, and any other job must be restarted");
        self.damage.get_or_init(|| error.clone());
        error
    }

    /// Fails if a block could not be read.
    pub fn check(&self) -> Result<()> {
        self.damage.get().cloned().map_or(Ok(()), Err)
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes.load(Ordering::Relaxed)
    }

    /// Appends the pages that then hold `bytes`. Returns whether that worked.
    pub fn write(&self, bytes: &[u8], pages: &mut Vec<u32>) -> bool {
        let Some(folder) = &self.options.spill_folder else { return false };
        let before = pages.len();
        let written = bytes.chunks(PAGE_BYTES).try_for_each(|part| {
            let (file, page) = self.allocate(folder)?;
            pages.push(page);
            file.write_all_at(part, offset(page))
        });

        if let Err(error) = &written {
            self.release(&pages.split_off(before));
            if !self.has_warned.swap(true, Ordering::Relaxed) {
                tracing::warn!(folder = %folder.display(), "cannot move served rows to disk: {error}");
            }
        }

        written.is_ok()
    }

    fn allocate(&self, folder: &Path) -> io::Result<(&File, u32)> {
        let mut pages = lock(&self.pages);
        let file =
            self.file.get().map_or_else(|| tempfile::tempfile_in(folder).map(|file| self.file.get_or_init(|| file)), Ok)?;
        if let Some(page) = pages.free.pop_first() {
            return Ok((file, page));
        }

        // The job's checkpoints may share the volume.
        if pages.count.is_multiple_of(64) && offset(pages.count) >= available_bytes(folder) as u64 {
            return Err(io::Error::other("they have half of the volume's free space"));
        }

        pages.count += 1;
        Ok((file, pages.count - 1))
    }

    pub fn read(&self, pages: &[u32], bytes: &mut [u8]) -> io::Result<()> {
        let file = self.file.get().ok_or(io::ErrorKind::NotFound)?;
        bytes.chunks_mut(PAGE_BYTES).zip(pages).try_for_each(|(part, page)| file.read_exact_at(part, offset(*page)))
    }

    pub fn release(&self, released: &[u32]) {
        let Some(file) = self.file.get().filter(|_| !released.is_empty()) else { return };
        let Pages { count, free } = &mut *lock(&self.pages);
        let before = *count;
        free.extend(released);

        while *count > 0 && free.remove(&(*count - 1)) {
            *count -= 1;
        }

        if *count < before {
            let _only_frees_space = file.set_len(offset(*count));
        }
    }
}
