//! A webhook table as a source of the job.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use arrow::datatypes::SchemaRef;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{
    CheckpointListener, ConnectorStatus, CoreInit, JobRun, PlannedSource, Position, Pushdown, Resumable, ScanHints,
    SourceCapabilities, SourceReader, SourceRef, TableSpec,
};
use tokio::sync::{Semaphore, watch};

use crate::decode::BodyFormat;
use crate::http::BodyBudget;
use crate::keys::Keys;
use crate::options::{LOG_ENABLED, LogSettings, SECRET, Settings};
use crate::queue::{Limits, Queue, Recovered};
use crate::reader::{IdleReader, Reader};
use crate::record::BODY_BYTES_MAX;
use crate::store::{Cursor, Store, StoreOptions};
use crate::tokens::{Deliveries, Listener};
use crate::{lock, now_us};

/// The most memory for bodies that are being received, and again for requests that the job has not read.
const BUFFER_BYTES_MAX: usize = 64 << 20;

/// A table as requests see it.
pub(crate) struct Table {
    pub name: String,
    pub settings: Settings,
    pub format: BodyFormat,
    /// The latest run.
    pub run: watch::Sender<Option<Arc<Run>>>,
    pub listener: Mutex<Option<Listener>>,
}

/// What the requests of one run share.
pub(crate) struct Run {
    pub queue: Arc<Queue>,
    /// See [`crate::tokens::token`].
    pub origin: u64,
    pub skips_bad_records: bool,
    /// A permit for each byte of the bodies that are being received.
    pub body_bytes: BodyBudget,
    /// A permit for each request that is being decoded.
    pub decoders: Arc<Semaphore>,
}

/// What the program provides.
#[derive(Clone, Default)]
struct Host {
    is_listening: bool,
    folder: Option<PathBuf>,
}

pub(crate) struct WebhookSource {
    pub table: Arc<Table>,
    host: Mutex<Host>,
    store: Mutex<Option<Arc<Store>>>,
}

pub(crate) fn plan(table: &TableSpec<'_>) -> Result<SourceRef> {
    Ok(Arc::new(WebhookSource::new(table.name, Settings::read(table.options)?, BodyFormat::plan(table)?)))
}

impl WebhookSource {
    fn new(name: &str, settings: Settings, format: BodyFormat) -> Self {
        let table = Table { name: name.to_owned(), settings, format, run: watch::Sender::new(None), listener: Mutex::default() };
        Self { table: Arc::new(table), host: Mutex::default(), store: Mutex::default() }
    }

    pub fn attach(&self, folder: Option<PathBuf>) {
        *lock(&self.host) = Host { is_listening: true, folder };
    }

    pub fn check(&self, is_listening: bool, has_folder: bool) -> Result<()> {
        let name = &self.table.name;
        if !is_listening {
            return Err(Diagnostic::new(Code::InvalidConfig, format!("webhook table `{name}` needs a port to receive rows"))
                .hint("use `tiderace run --listen`, or set spec.serving on Kubernetes"));
        }
        if self.table.settings.log.is_some() && !has_folder { Err(self.needs_disk()) } else { Ok(()) }
    }

    fn needs_disk(&self) -> Diagnostic {
        let message = format!(
            "webhook table `{}` needs checkpoints and a local disk for its log, unless '{LOG_ENABLED}' is false",
            self.table.name
        );
        Diagnostic::new(Code::CheckpointUnsupported, message)
            .hint("add --checkpoint-dir FOLDER or set 'checkpoint.directory'; on Kubernetes, set spec.storage")
    }

    fn open_store(&self, run: &JobRun, log: &LogSettings, memory_bytes: usize) -> Result<Store> {
        let folder = lock(&self.host).folder.clone();
        let (root, checkpoints) = folder.as_deref().zip(run.checkpoints.as_ref()).ok_or_else(|| self.needs_disk())?;
        let Table { name, settings, format, .. } = &*self.table;
        let cores = run.local_cores().len();
        let options = StoreOptions {
            root,
            table: name,
            layout: format.layout(),
            log,
            keys: settings.keys,
            cores,
            memory_bytes,
            mirror: run.mirror(),
        };
        Store::open(&options, Cursor::find(&checkpoints.positions)?.as_ref())
    }

    fn open_queue(&self, run: &JobRun, memory_bytes: usize) -> Result<Arc<Queue>> {
        if let Some(log) = &self.table.settings.log {
            let store = Arc::new(self.open_store(run, log, memory_bytes)?);
            return Ok(lock(&self.store).insert(store).queue.clone());
        }
        let queue = Queue::new(Limits { memory_bytes, log: None }, Recovered::new(Keys::new(self.table.settings.keys)));
        queue.open();
        Ok(Arc::new(queue))
    }

    fn queue(&self) -> Option<Arc<Queue>> {
        self.table.run.borrow().as_ref().map(|run| run.queue.clone())
    }

    fn store(&self) -> Option<Arc<Store>> {
        lock(&self.store).clone()
    }
}

impl fmt::Debug for WebhookSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebhookSource").field("table", &self.table.name).finish_non_exhaustive()
    }
}

impl PlannedSource for WebhookSource {
    fn schema(&self) -> SchemaRef {
        self.table.format.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.is_append_only = true;
        capabilities.supports_workers = true;
        capabilities.resumable = Some(self);
        capabilities.checkpoint_listener = Some(self);
        capabilities.pushdown = Some(self);
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.end();
        if run.worker() > 0 {
            return Ok(());
        }

        let host = lock(&self.host).clone();
        self.check(host.is_listening, host.folder.is_some())?;
        if self.table.settings.signature.as_ref().is_some_and(|signature| signature.secret.is_empty()) {
            return Err(
                Diagnostic::new(Code::InvalidOption, format!("option '{SECRET}' is empty")).hint("use a long random value")
            );
        }

        let memory_bytes = (run.buffer_bytes / 2).clamp(2 * BODY_BYTES_MAX, BUFFER_BYTES_MAX);
        let queue = self.open_queue(run, memory_bytes)?;
        let log = self.store().map_or_else(|| now_us().to_string(), |store| store.start.log.clone());
        self.table.run.send_replace(Some(Arc::new(Run {
            queue,
            origin: twox_hash::XxHash3_64::oneshot(format!("{log} {}", self.table.name).as_bytes()),
            skips_bad_records: run.skips_bad_records(),
            body_bytes: BodyBudget::new(memory_bytes),
            decoders: Arc::new(Semaphore::new(run.local_cores().len() + 1)),
        })));

        Ok(())
    }

    fn end(&self) {
        if let Some(queue) = self.queue() {
            queue.close();
        }
        *lock(&self.store) = None;
    }

    fn status(&self) -> ConnectorStatus {
        self.queue().map(|queue| queue.status()).unwrap_or_default()
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        if init.core.0 > 0 {
            return Ok(Box::new(IdleReader::default()));
        }

        let run = self.table.run.borrow().clone().ok_or_else(|| {
            Diagnostic::new(Code::Unsupported, format!("webhook table `{}` can only be read by a running job", self.table.name))
        })?;
        let first = self.store().map_or(0, |store| store.start.next);
        let deliveries = lock(&self.table.listener).clone().map(|listener| Deliveries::new(listener, run.origin, first));
        Ok(Box::new(Reader::new(self.table.format.clone(), run.queue.clone(), self.store(), deliveries.unwrap_or_default())))
    }

    /// [`Self::begin`] has already applied the position.
    fn reopen(&self, init: CoreInit, _position: &Position) -> Result<Box<dyn SourceReader>> {
        self.open(init)
    }
}

impl Resumable for WebhookSource {
    fn redistribute(&self, positions: &[Position], cores: usize, _workers: usize) -> Result<Vec<Position>> {
        let mut positions = positions.to_vec();
        positions.resize(cores, Position::new());
        Ok(positions)
    }
}

impl CheckpointListener for WebhookSource {
    fn checkpointed(&self, positions: &[Position]) -> Result<()> {
        self.store().zip(Cursor::find(positions)?).map_or(Ok(()), |(store, cursor)| store.checkpointed(&cursor))
    }
}

impl Pushdown for WebhookSource {
    fn with_hints(&self, hints: &ScanHints) -> Result<Option<SourceRef>> {
        let mut format = self.table.format.clone();
        format.hints = hints.clone();
        Ok(Some(Arc::new(Self::new(&self.table.name, self.table.settings.clone(), format))))
    }
}
