//! A table's folder: its logs of requests, its log of idempotency keys, and the threads that write them.

mod device;
mod log;
mod manifest;
mod resume;

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::FileMirror;
use twox_hash::XxHash3_64;

use self::log::{Entry, Log, failed};
use self::manifest::{Manifest, is_absent};
pub(crate) use self::resume::Cursor;
use crate::keys::{KeyLimits, Keys};
use crate::lock;
use crate::options::LogSettings;
use crate::queue::{Limits, LogLimits, Queue, Recovered};
use crate::record::{BODY_BYTES_MAX, Receipt, RequestRecord};

/// The logs share one disk, and each takes at least a segment of it.
const LOGS_MAX: usize = 8;
const SEGMENT_BYTES: u64 = 2 * BODY_BYTES_MAX as u64;
const KEY_SEGMENT_BYTES: u64 = 1 << 20;

pub(crate) struct StoreOptions<'a> {
    /// The folder of all tables.
    pub root: &'a Path,
    pub table: &'a str,
    pub layout: String,
    pub log: &'a LogSettings,
    pub keys: KeyLimits,
    pub cores: usize,
    pub memory_bytes: usize,
    pub mirror: Option<Arc<dyn FileMirror>>,
}

/// Dropping it closes the queue, finishes the writes and unlocks the folder.
pub(crate) struct Store {
    pub queue: Arc<Queue>,
    /// Where this run starts to read.
    pub start: Cursor,
    folder: PathBuf,
    manifest: Mutex<Manifest>,
    logs: Vec<Arc<Mutex<Log>>>,
    key_log: Mutex<Log>,
    /// Unread requests of earlier runs, in order, each with the index of its log.
    backlog: Mutex<VecDeque<(usize, Entry)>>,
    writers: Vec<JoinHandle<()>>,
}

impl Store {
    pub fn open(options: &StoreOptions<'_>, cursor: Option<&Cursor>) -> Result<Self> {
        let folder = options.root.join(format!("table-{:016x}", XxHash3_64::oneshot(options.table.as_bytes())));
        let mut manifest = Manifest::read(&folder)?.unwrap_or_else(|| Manifest::new(options.table));
        let mut recovered = Recovered::new(Keys::new(options.keys));
        let mut found = |receipt: Receipt| {
            recovered.time_us = recovered.time_us.max(receipt.time_us);
            recovered.keys.insert(receipt);
        };

        let writers = options.cores.clamp(1, LOGS_MAX);
        let key_log = Log::open(folder.join("keys"), KEY_SEGMENT_BYTES, manifest.logs > 0, options.mirror.clone(), &mut found)?;
        let mut logs = open_logs(&folder, &manifest, writers, options.mirror.as_ref(), &mut found)?;
        let start = begin_run(&mut manifest, &logs, options, cursor)?;
        manifest.write(&folder)?;

        if let Some(mirror) = &options.mirror {
            mirror.persist()?;
        }

        for lost in &manifest.lost {
            recovered.keys.forget(lost);
        }
        recovered.next = logs.iter().map(Log::end).fold(start.next, u64::max);

        for log in &mut logs {
            log.release_before(manifest.checkpointed)?;
            recovered.log_bytes += log.entries.iter().map(|entry| entry.bytes).sum::<u64>();
        }

        let volume = folder.clone();
        let free_bytes = move || {
            let free = rustix::fs::statvfs(&volume).map_or(u64::MAX, |space| space.f_bavail.saturating_mul(space.f_frsize));
            // Each log may need a new segment at any moment.
            free.saturating_sub((writers as u64 + 1) * SEGMENT_BYTES)
        };

        let log = LogLimits { bytes_max: options.log.bytes_max, free_bytes: Box::new(free_bytes) };
        let limits = Limits { memory_bytes: options.memory_bytes, log: Some(log) };
        let mut store = Self {
            queue: Arc::new(Queue::new(limits, recovered)),
            backlog: Mutex::new(backlog(&logs, start.next)),
            start,
            folder,
            manifest: Mutex::new(manifest),
            logs: logs.into_iter().map(|log| Arc::new(Mutex::new(log))).collect(),
            key_log: Mutex::new(key_log),
            writers: Vec::new(),
        };

        for index in 0..writers {
            store.spawn_writer(index)?;
        }
        cursor.map_or(Ok(()), |cursor| store.checkpointed(cursor))?;
        Ok(store)
    }

    /// The next unread request of an earlier run.
    pub fn replay(&self) -> Result<Option<RequestRecord>> {
        let next = lock(&self.backlog).pop_front();
        next.map(|(index, entry)| lock(&self.logs[index]).read(entry.lsn)).transpose()
    }

    /// Discards what a complete checkpoint has read.
    pub fn checkpointed(&self, cursor: &Cursor) -> Result<()> {
        let mut manifest = lock(&self.manifest);
        if cursor.log != manifest.id || cursor.next < manifest.checkpointed {
            return Ok(());
        }

        if cursor.next > manifest.checkpointed {
            self.save_keys(cursor.next)?;
            manifest.checkpointed = cursor.next;
            manifest.write(&self.folder)?;
            for log in &self.logs {
                let bytes = lock(log).release_before(cursor.next)?;
                self.queue.released(bytes);
            }
        }

        // Only now would a later start notice that these logs are missing.
        if !cursor.is_drained {
            self.queue.open();
        }

        Ok(())
    }

    /// Copies the keys of the requests before `end`, so that they outlast those requests.
    fn save_keys(&self, end: u64) -> Result<()> {
        let mut log = lock(&self.key_log);
        let (receipts, oldest) = self.queue.with_keys(|keys| (keys.within(log.end().min(end)..end), keys.oldest().copied()));
        log.write(&Vec::from_iter(receipts.into_iter().map(|receipt| RequestRecord { receipt, ..RequestRecord::default() })))?;
        log.release_before(oldest.map_or(end, |receipt| receipt.sequence)).map(drop)
    }

    fn spawn_writer(&mut self, index: usize) -> Result<()> {
        let queue = self.queue.clone();
        let log = self.logs[index].clone();
        let writer = thread::Builder::new().name(format!("webhook-log-{index}")).spawn(move || {
            while let Some(group) = queue.take_group() {
                if let Err(failure) = lock(&log).write(&group) {
                    return queue.fail(failure);
                }
                queue.written(&group);
            }
        });
        self.writers.push(writer.map_err(|error| failed(&self.folder, error))?);
        Ok(())
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.queue.close();
        for writer in self.writers.drain(..) {
            if writer.join().is_err() {
                self.queue.fail(Diagnostic::internal("the thread that writes a log has panicked"));
            }
        }
    }
}

/// Fails if a table other than `tables` has requests in `root` that are in no checkpoint.
pub(crate) fn check_other_tables(root: &Path, tables: &[&str]) -> Result<()> {
    let folders = match fs::read_dir(root) {
        Err(error) if is_absent(&error) => return Ok(()),
        listed => listed.map_err(|error| failed(root, error))?,
    };
    for folder in folders {
        let folder = folder.map_err(|error| failed(root, error))?.path();
        let Some(manifest) = Manifest::read(&folder)?.filter(|manifest| !tables.contains(&manifest.table.as_str())) else {
            continue;
        };
        if open_logs(&folder, &manifest, 0, None, &mut drop)?.iter().any(|log| log.end() > manifest.checkpointed) {
            return Err(unread_rows(&manifest.table, &format!("the job no longer reads its log in {}", folder.display())));
        }
    }

    Ok(())
}

/// Opens all logs that the table has ever had, and adds more up to `count`.
fn open_logs(
    folder: &Path,
    manifest: &Manifest,
    count: usize,
    mirror: Option<&Arc<dyn FileMirror>>,
    found: &mut impl FnMut(Receipt),
) -> Result<Vec<Log>> {
    let open =
        |index| Log::open(folder.join(format!("core-{index}")), SEGMENT_BYTES, index < manifest.logs, mirror.cloned(), found);
    (0..count.max(manifest.logs)).map(open).collect()
}

/// Checks that the run loses nothing, updates the manifest for it, and returns where it starts.
fn begin_run(manifest: &mut Manifest, logs: &[Log], options: &StoreOptions<'_>, cursor: Option<&Cursor>) -> Result<Cursor> {
    let end = logs.iter().map(Log::end).fold(manifest.checkpointed, u64::max);
    let start = resume::decide(cursor, &manifest.id, manifest.checkpointed..end, options.log.accepted_loss.as_deref())?;
    if manifest.logs > 0 && start.next < end && manifest.layout != options.layout {
        return Err(unread_rows(
            options.table,
            &format!("its format has changed from {} to {}", manifest.layout, options.layout),
        ));
    }

    if cursor.is_none() && start.next > 0 {
        tracing::warn!(table = options.table, "the table starts without state; rows in earlier checkpoints are not read again");
    }

    if !start.lost.is_empty() && !manifest.lost.contains(&start.lost) {
        manifest.lost.push(start.lost);
    }

    manifest.logs = logs.len();
    manifest.layout = options.layout.clone();
    Ok(Cursor { log: manifest.id.clone(), next: start.next, is_drained: false })
}

fn backlog(logs: &[Log], start: u64) -> VecDeque<(usize, Entry)> {
    let all = logs.iter().enumerate().flat_map(|(index, log)| log.entries.iter().map(move |entry| (index, *entry)));
    let mut unread = Vec::from_iter(all.filter(|(_, entry)| entry.sequence >= start));
    unread.sort_by_key(|(_, entry)| entry.sequence);
    unread.into()
}

fn unread_rows(table: &str, problem: &str) -> Diagnostic {
    let message = format!("table `{table}` has acknowledged rows that are in no checkpoint, and {problem}");
    Diagnostic::new(Code::AcknowledgedRowsMissing, message)
        .hint("run the previous SQL and stop it normally, so that it reads them; then make the change")
}
