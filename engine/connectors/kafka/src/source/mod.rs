//! The source: one client and one [`Assigner`] per table and worker, one [`Reader`] per core.

mod assigner;
mod fetched;
mod group;
mod metadata;
mod offset;
mod reader;
mod rows;
mod scan;
mod survey;

use std::fmt;
use std::sync::{Arc, Mutex};

use arrow::datatypes::SchemaRef;

use crate::connect::{ConnectorStatus, CoreInit, JobRun, Position, Ring, Source, SourceReader, SourceRef, TableSpec};
use crate::error::Result;
use crate::layout::Layout;
use crate::login::Properties;
use crate::options::{self, Kind};
use crate::{internal, lock};
use assigner::{Assigner, SharedState};
use reader::Reader;
use rows::RowPlan;
use scan::Scan;

pub fn plan(table: &TableSpec<'_>, kind: Kind) -> Result<SourceRef> {
    options::check(table.options, kind, "sink.")?;
    let (scan, properties, layout) = (Scan::read(table, kind)?, Properties::read(table.options)?, Layout::read(table, kind)?);
    Ok(Arc::new(KafkaSource {
        rows: Arc::new(RowPlan::new(table, &layout, kind, scan.topics.only())?),
        is_append_only: kind == Kind::Plain && layout.value.format.spec.is_append_only,
        scan: Arc::new(scan),
        notes: layout.notes(),
        properties,
        shared: Mutex::default(),
    }))
}

struct KafkaSource {
    scan: Arc<Scan>,
    properties: Properties,
    rows: Arc<RowPlan>,
    is_append_only: bool,
    notes: Vec<String>,
    /// The shared state of the latest run.
    shared: Mutex<Option<Arc<SharedState>>>,
}

impl fmt::Debug for KafkaSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaSource").field("scan", &self.scan).finish_non_exhaustive()
    }
}

impl KafkaSource {
    fn shared(&self) -> Result<Arc<SharedState>> {
        lock(&self.shared).clone().ok_or_else(|| internal("a Kafka source is used outside of a job"))
    }
}

impl Source for KafkaSource {
    fn schema(&self) -> SchemaRef {
        self.rows.schema.clone()
    }

    fn is_bounded(&self) -> bool {
        self.scan.end.is_some()
    }

    fn is_append_only(&self) -> bool {
        self.is_append_only
    }

    fn notes(&self) -> Vec<String> {
        self.notes.clone()
    }

    fn ring(&self) -> Ring {
        Ring::Io
    }

    fn is_resumable(&self) -> bool {
        true
    }

    fn supports_workers(&self) -> bool {
        true
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        let shared = Assigner::start(&self.scan, self.properties.login()?, run)?;
        *lock(&self.shared) = Some(shared);
        Ok(())
    }

    fn end(&self) {
        if let Ok(shared) = self.shared() {
            shared.close();
        }
    }

    fn follows_checkpoints(&self) -> bool {
        true
    }

    fn checkpointed(&self, positions: &[Position]) -> Result<()> {
        self.shared()?.publish(&offset::all(positions)?)
    }

    fn status(&self) -> ConnectorStatus {
        self.shared().map(|shared| shared.status()).unwrap_or_default()
    }

    fn assigned_splits(&self) -> Vec<String> {
        self.shared().map(|shared| shared.partition_names()).unwrap_or_default()
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(Reader::new(self.shared()?, &self.rows, usize::from(init.core.0), self.scan.end.as_ref())?))
    }

    fn reopen(&self, init: CoreInit, _position: &Position) -> Result<Box<dyn SourceReader>> {
        // The assigner already received the positions of this worker's cores.
        self.open(init)
    }
}
