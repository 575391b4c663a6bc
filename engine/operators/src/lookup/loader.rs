//! A table held entirely in memory. All cores share one copy, which a thread loads and reloads when it changes.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::Thread;
use std::time::Duration;

use super::index::{Index, TableRows};
use super::retry::{Owner, Retry};
use crate::SLICE_ROWS;
use crate::batch::values_bytes;
use crate::connect::lookup::{CACHE_SIZE, Caching, LookupOptions};
use crate::connect::{CoreInit, LookupSource, Rejected, SourceEvent, SourcePoll, SourceRef};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::CoreId;
use crate::key;
use crate::state::{RowFormat, Rows};

/// The default polling interval for a table that can report changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a poll without rows.
const IDLE_PAUSE: Duration = Duration::from_millis(1);

/// A bounded, append-only source that a join holds in memory. Its clones share the rows while any core uses them.
#[derive(Clone, Debug)]
pub struct WholeTable {
    source: SourceRef,
    /// The table is read once per run.
    is_fixed: bool,
    running: Arc<Mutex<Weak<Loader>>>,
}

/// A loaded snapshot of the table.
#[derive(Clone, Debug)]
pub(super) struct Loaded {
    pub index: Arc<Index>,
    /// An order-independent digest of a fixed table's rows.
    pub digest: u64,
}

/// Passes results from the loader thread to the cores.
#[derive(Debug, Default)]
struct Mailbox {
    newest: Option<Result<Loaded>>,
    /// Bad records of `newest`, for the first core that takes it.
    rejected: Vec<Rejected>,
    cores: Vec<Thread>,
}

/// The cores' end of the thread.
#[derive(Debug)]
pub(super) struct Loader {
    mailbox: Arc<Mutex<Mailbox>>,
    pub(super) owner: Owner,
}

impl Loader {
    /// The digest of the newest rows, once they are loaded. Takes a lock, so call it before rows flow.
    pub(super) fn digest(&self) -> Result<Option<u64>> {
        let newest = self.mailbox.lock().unwrap_or_else(PoisonError::into_inner).newest.clone();
        Ok(newest.transpose()?.map(|loaded| loaded.digest))
    }

    /// The newest rows, and bad records that no core has taken. Never waits: `None` also while another thread holds the mailbox's
    /// lock.
    pub(super) fn newest(&self) -> Result<Option<(Loaded, Vec<Rejected>)>> {
        let Ok(mut mailbox) = self.mailbox.try_lock() else {
            // Keep the core from sleeping before it checks again.
            std::thread::current().unpark();
            return Ok(None);
        };
        Ok(mailbox.newest.clone().transpose()?.map(|loaded| (loaded, std::mem::take(&mut mailbox.rejected))))
    }
}

impl WholeTable {
    /// If `is_fixed`, the table is read once per run; otherwise it is reloaded according to its options.
    #[must_use]
    pub fn new(source: SourceRef, is_fixed: bool) -> Self {
        Self { source, is_fixed, running: Arc::default() }
    }

    /// The loader, started if no other core has. It wakes the calling thread when there are rows.
    pub(super) fn loader(&self, rows: &TableRows, options: LookupOptions) -> Result<Arc<Loader>> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        let loader = match running.upgrade() {
            Some(loader) => loader,
            None => {
                let mailbox = Arc::<Mutex<Mailbox>>::default();
                let reader = Reader { table: self.clone(), rows: rows.clone(), options, mailbox: mailbox.clone() };
                let owner = Retry::spawn(options.retries_max, move |retry| {
                    if let Err(error) = reader.follow(retry) {
                        reader.post(Err(error), Vec::new());
                    }
                })?;
                Arc::new(Loader { mailbox, owner })
            }
        };

        *running = Arc::downgrade(&loader);
        loader.mailbox.lock().unwrap_or_else(PoisonError::into_inner).cores.push(std::thread::current());
        Ok(loader)
    }
}

struct Reader {
    table: WholeTable,
    rows: TableRows,
    options: LookupOptions,
    mailbox: Arc<Mutex<Mailbox>>,
}

impl Reader {
    fn post(&self, newest: Result<Loaded>, rejected: Vec<Rejected>) {
        let mut mailbox = self.mailbox.lock().unwrap_or_else(PoisonError::into_inner);
        mailbox.newest = Some(newest);
        mailbox.rejected = rejected;
        for thread in &mailbox.cores {
            thread.unpark();
        }
    }

    fn follow(&self, retry: &Retry) -> Result<()> {
        let mut loaded = retry.run(|| self.load(retry))?;
        let interval = match self.options.cache {
            Caching::Full(interval) if !self.table.is_fixed => interval.or(loaded.map(|_| POLL_INTERVAL)),
            _ => None,
        };

        // A file that is being replaced may be gone for a moment.
        let as_passing = |error: Diagnostic| match error.code {
            Code::PathNotFound => Diagnostic::new(Code::SourceUnavailable, error.message),
            _ => error,
        };

        let mut seen = loaded;
        while interval.is_some_and(|interval| retry.pause(interval)) {
            let version = retry.run(|| self.version().map_err(as_passing))?;
            // Don't reload during a write: the version must be the same in two consecutive checks.
            if version.is_none() || (version != loaded && version == seen) {
                loaded = retry.run(|| self.load(retry).map_err(as_passing))?;
            }
            seen = version;
        }

        Ok(())
    }

    fn version(&self) -> Result<Option<u64>> {
        Ok(self.table.source.capabilities().lookups.map_or(Ok(None), LookupSource::snapshot)?.map(|snapshot| snapshot.version))
    }

    /// Reads and publishes the table; returns its version, if any.
    fn load(&self, retry: &Retry) -> Result<Option<u64>> {
        let snapshot = self.table.source.capabilities().lookups.map_or(Ok(None), LookupSource::snapshot)?;
        let read = self.read(snapshot.as_ref().map_or(&self.table.source, |snapshot| &snapshot.source), retry);
        let version = snapshot.map(|snapshot| snapshot.version);
        if !self.table.source.capabilities().has_immutable_snapshots && self.version()? != version {
            return Err(Diagnostic::new(Code::SourceUnavailable, "the table changed while it was being read")
                .hint("write a new file under a hidden name, then rename it"));
        }

        let (loaded, rejected) = read?;
        self.post(Ok(loaded), rejected);
        Ok(version)
    }

    fn read(&self, source: &SourceRef, retry: &Retry) -> Result<(Loaded, Vec<Rejected>)> {
        let mut reader = source.planned().open(CoreInit { core: CoreId(0), cores: 1 })?;
        let mut parts = Vec::new();
        let mut rejected = Vec::new();
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut polled = SourcePoll::More;

        while polled != SourcePoll::Finished {
            if polled == SourcePoll::Idle {
                retry.pause(IDLE_PAUSE);
            }
            retry.check()?;
            polled = reader.poll(SLICE_ROWS, &mut events)?;

            for event in events.drain(..) {
                let SourceEvent::Rows(mut batch) = event else { continue };
                for part in self.rows.compute(batch.rows, &mut batch.rejected)? {
                    let count = part.num_rows();
                    bytes += count * Index::ROW_BYTES + part.columns().iter().map(|c| values_bytes(c, 0, count)).sum::<usize>();
                    parts.push(part);
                }
                bytes += batch.rejected.iter().map(|bad| size_of_val(bad) + bad.raw.len() + bad.message.len()).sum::<usize>();
                rejected.append(&mut batch.rejected);
            }

            if bytes > self.options.bytes_max {
                let message = format!("the table needs more than {} bytes of memory", self.options.bytes_max);
                return Err(Diagnostic::new(Code::LookupTooLarge, message).hint(format!(
                    "raise the table's '{CACHE_SIZE}' option, to at most 2 GiB; a regular JOIN can spill to disk, but the changed job may lose its state"
                )));
            }
        }

        let mut digest = 0u64;
        if self.table.is_fixed {
            let format = RowFormat::new(&self.rows.input.schema)?;
            let mut rows = Rows::default();
            for part in &parts {
                format.encode(part, &mut rows)?;
                digest = rows.iter().map(key::hash).fold(digest, u64::wrapping_add);
            }
        }

        Ok((Loaded { index: Arc::new(self.rows.index(&parts)?), digest }, rejected))
    }
}
