//! A Delta table, for the shared source and sink.

use std::sync::{Arc, Mutex, PoisonError};

use arrow::datatypes::DataType;
use tiderace_base::error::Result;
use tiderace_lake::store::Store;
use tiderace_lake::table::{At, Definition, Outcome, SnapshotRef, Table};

use crate::log::Log;
use crate::metadata::properties::Properties;
use crate::metadata::schema;
use crate::snapshot::DeltaSnapshot;
use crate::state::State;
use crate::write;

const CREATE_ATTEMPTS_MAX: usize = 10;

#[derive(Debug)]
pub(crate) struct DeltaTable {
    log: Arc<Log>,
    /// The `delta.*` options.
    declared: Arc<Properties>,
    latest: Mutex<Option<Arc<State>>>,
}

impl DeltaTable {
    pub fn new(log: Log, declared: Properties) -> Self {
        Self { log: Arc::new(log), declared: Arc::new(declared), latest: Mutex::default() }
    }

    /// Threads take turns, so that each commit is read once.
    fn latest(&self) -> Result<Option<Arc<State>>> {
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        *latest = match latest.as_ref().map_or(Ok(None), State::follow)? {
            None => self.log.open_latest()?.map(|kernel| State::new(&self.log, kernel)).transpose()?,
            followed => followed,
        };
        Ok(latest.clone())
    }
}

impl Table for DeltaTable {
    fn name(&self) -> String {
        self.log.to_string()
    }

    fn store(&self) -> &Store {
        &self.log.store
    }

    fn stored_type(&self, declared: &DataType) -> Result<DataType, String> {
        schema::stored_type(declared)
    }

    fn load(&self, at: At) -> Result<Option<SnapshotRef>> {
        let Some(latest) = self.latest()? else { return Ok(None) };
        let version = match at {
            At::Version(version) => u64::try_from(version).map_err(|_| self.log.gone(format!("version {version}")))?,
            At::Time(time_ms) => self.log.version_at(latest.kernel()?.as_ref(), time_ms)?,
            _ => latest.version,
        };
        let state = if version == latest.version { latest } else { State::new(&self.log, self.log.open(version)?)? };
        Ok(Some(Arc::new(DeltaSnapshot { state, declared: self.declared.clone() })))
    }

    fn create(&self, definition: &Definition) -> Result<()> {
        // An old table may no longer have a version 0 that would make the commit fail. S3 also reports a conflict for a write
        // that nobody has won.
        for _ in 0..CREATE_ATTEMPTS_MAX {
            if self.latest()?.is_some()
                || write::definition::create(&self.log, definition, Properties::clone(&self.declared))? == Outcome::Committed
            {
                break;
            }
        }

        Ok(())
    }
}
