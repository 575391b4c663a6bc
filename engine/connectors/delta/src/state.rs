//! One version of a table, and how the next one follows from it.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use delta_kernel::SnapshotRef;
use tiderace_base::error::Result;
use tiderace_base::sync::lock;
use tiderace_lake::store::Entry;
use tiderace_lake::table::{DataFile, FileRef};

use crate::log::Log;
use crate::log::action::{Actions, Vector};
use crate::metadata::TableMetadata;

/// Beyond this many new commits, it is quicker to start from a checkpoint.
const FOLLOWED_COMMITS_MAX: usize = 100;

/// Files, markers and domains are read when they are first asked for, and then carried from version to version.
#[derive(Debug)]
pub(crate) struct State {
    pub log: Arc<Log>,
    pub version: u64,
    pub metadata: Arc<TableMetadata>,
    /// The log has yet to get that metadata. See [`tiderace_lake::table::Snapshot::retyped`].
    pub is_retyped: bool,
    /// The log file that made this version.
    origin: Option<Entry>,
    kernel: OnceLock<SnapshotRef>,
    files: OnceLock<Vec<FileRef>>,
    markers: Mutex<HashMap<String, Option<i64>>>,
    domains: Mutex<HashMap<String, Option<String>>>,
}

impl State {
    pub fn new(log: &Arc<Log>, kernel: SnapshotRef) -> Result<Arc<Self>> {
        let listed = &kernel.log_segment().listed;
        let origin = listed.latest_commit_file.as_ref().or(listed.checkpoint_parts.first());
        Ok(Arc::new(Self {
            log: log.clone(),
            version: kernel.version(),
            metadata: Arc::new(TableMetadata::new(log, kernel.table_configuration().clone())),
            is_retyped: false,
            origin: origin.map_or(Ok(None), |file| log.store.head(&log.file(&file.filename)))?,
            kernel: kernel.into(),
            files: OnceLock::new(),
            markers: Mutex::default(),
            domains: Mutex::default(),
        }))
    }

    /// This version with metadata that its next commit sets.
    pub fn retyped(&self, metadata: TableMetadata) -> Result<Self> {
        Ok(Self {
            log: self.log.clone(),
            version: self.version,
            metadata: Arc::new(metadata),
            is_retyped: true,
            origin: self.origin.clone(),
            kernel: self.kernel.clone(),
            files: self.files()?.to_vec().into(),
            markers: self.markers().clone().into(),
            domains: lock(&self.domains).clone().into(),
        })
    }

    /// The newest version, found without listing the log. `None` if the table has to be opened again.
    pub fn follow(self: &Arc<Self>) -> Result<Option<Arc<Self>>> {
        let mut state = self.clone();
        for version in (self.version + 1..).take(FOLLOWED_COMMITS_MAX) {
            let Some(origin) = self.log.store.head(&self.log.commit_file(version))? else {
                return Ok(self.is_in_log()?.then_some(state));
            };
            match self.log.read_commit(version)? {
                Some(actions) if !actions.changes_metadata => state = Arc::new(state.next(origin, actions)?),
                _ => break,
            }
        }

        Ok(None)
    }

    /// `false` once the table was replaced, or this version has expired. Then a missing next commit proves nothing.
    pub fn is_in_log(&self) -> Result<bool> {
        let Some(origin) = &self.origin else { return Ok(false) };
        Ok(self.log.store.head(&origin.location)? == self.origin)
    }

    fn next(&self, origin: Entry, actions: Actions) -> Result<Self> {
        let mut markers = self.markers().clone();
        for transaction in &actions.transactions {
            if let Some(marker) = markers.get_mut(&transaction.app_id) {
                *marker = Some(transaction.version);
            }
        }

        let mut domains = lock(&self.domains).clone();
        for changed in &actions.domains {
            if let Some(known) = domains.get_mut(&changed.domain) {
                *known = changed.configuration.clone().filter(|_| !changed.removed);
            }
        }

        let files = self.files.get().map(|files| self.files_after(files, actions)).transpose()?;
        Ok(Self {
            log: self.log.clone(),
            version: self.version + 1,
            metadata: self.metadata.clone(),
            is_retyped: false,
            origin: Some(origin),
            kernel: OnceLock::new(),
            files: files.map(OnceLock::from).unwrap_or_default(),
            markers: markers.into(),
            domains: domains.into(),
        })
    }

    fn files_after(&self, files: &[FileRef], actions: Actions) -> Result<Vec<FileRef>> {
        let mut replaced = HashMap::<_, HashSet<_>>::new();
        for action in actions.adds.iter().chain(&actions.removes) {
            replaced.entry(self.log.location(&action.path)?).or_default().insert(action.deletion_vector.as_ref().map(Vector::id));
        }

        let stays = |file: &&FileRef| {
            replaced.get(&file.location).is_none_or(|ids| !ids.contains(&file.deletes.as_ref().map(|deletes| deletes.id.clone())))
        };
        let added = actions.adds.into_iter().map(|action| self.metadata.data_file(&self.log, action));
        files.iter().filter(stays).cloned().map(Ok).chain(added).collect()
    }

    /// The kernel's snapshot of this version.
    pub fn kernel(&self) -> Result<SnapshotRef> {
        if let Some(kernel) = self.kernel.get() {
            return Ok(kernel.clone());
        }
        let kernel = self.log.open(self.version)?;
        if kernel.table_configuration().metadata().id() != self.metadata.id() {
            return Err(self.log.changed("was dropped and created again"));
        }
        Ok(self.kernel.get_or_init(|| kernel).clone())
    }

    pub fn files(&self) -> Result<&[FileRef]> {
        if let Some(files) = self.files.get() {
            return Ok(files);
        }
        let files = self.read_files(&|_| true)?;
        Ok(self.files.get_or_init(|| files))
    }

    /// Replays the log, and keeps only these files in memory.
    pub fn read_files(&self, is_wanted: &dyn Fn(&DataFile) -> bool) -> Result<Vec<FileRef>> {
        let mut files = Vec::new();
        self.log.visit_live_files(self.kernel()?, |add| {
            files.extend(Some(self.metadata.data_file(&self.log, add)?).filter(|file| is_wanted(file)));
            Ok(())
        })?;
        Ok(files)
    }

    /// A domain's configuration; null if there is none.
    pub fn domain(&self, name: &str) -> Result<serde_json::Value> {
        let mut domains = lock(&self.domains);
        if !domains.contains_key(name) {
            domains
                .insert(name.to_owned(), self.log.checked(self.kernel()?.get_domain_metadata_internal(name, self.log.engine()))?);
        }
        serde_json::from_str(domains[name].as_deref().unwrap_or("null")).map_err(|error| self.log.corrupt(error))
    }

    /// The version of an application's last `txn` action.
    pub fn marker(&self, app_id: &str) -> Result<Option<i64>> {
        if let Some(marker) = self.markers().get(app_id) {
            return Ok(*marker);
        }
        let marker = self.log.checked(self.kernel()?.get_app_id_version(app_id, self.log.engine()))?;
        self.markers().insert(app_id.to_owned(), marker);
        Ok(marker)
    }

    fn markers(&self) -> MutexGuard<'_, HashMap<String, Option<i64>>> {
        self.markers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
