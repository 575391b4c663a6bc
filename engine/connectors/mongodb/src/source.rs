//! The planned source. A change stream is totally ordered, so one core reads it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arrow::datatypes::SchemaRef;
use tiderace_base::error::Result;
use tiderace_connect::connect::{
    CheckpointListener, ConnectorStatus, CoreInit, JobRun, NoRows, PlannedSource, Position, Resumable, SourceCapabilities,
    SourceReader, SourceRef, TableSpec,
};
use tiderace_connect::connection::Monitor;

use crate::capture;
use crate::offset::Offset;
use crate::options::{Settings, Start};
use crate::reader;

pub fn plan(table: &TableSpec<'_>) -> Result<SourceRef> {
    Ok(Arc::new(MongoSource { settings: Arc::new(Settings::read(table)?), run: Mutex::default() }))
}

#[derive(Debug)]
struct MongoSource {
    settings: Arc<Settings>,
    run: Mutex<Run>,
}

#[derive(Debug, Default)]
struct Run {
    job: JobRun,
    /// That of the newest reader.
    monitor: Arc<Monitor>,
}

impl MongoSource {
    fn run(&self) -> MutexGuard<'_, Run> {
        self.run.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PlannedSource for MongoSource {
    fn schema(&self) -> SchemaRef {
        self.settings.layout.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.is_bounded = self.settings.start == Start::Snapshot;
        capabilities.is_append_only = capabilities.is_bounded;
        capabilities.supports_workers = true;
        capabilities.has_transactions = true;
        capabilities.begins_with_snapshot = self.settings.start == Start::Initial;
        capabilities.can_drop_read_ahead = true;
        capabilities.resumable = Some(self);
        capabilities.checkpoint_listener = Some(self);
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.run().job = run.clone();
        Ok(())
    }

    fn status(&self) -> ConnectorStatus {
        ConnectorStatus { waits_for: self.run().monitor.waiting.get(), ..ConnectorStatus::default() }
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        self.reopen(init, &Position::new())
    }

    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        if init.core.0 != 0 {
            return Ok(Box::new(NoRows));
        }
        let offset = Offset::read(position)?.unwrap_or_default();
        let mut run = self.run();
        run.monitor = Arc::default();
        Ok(reader::open(self.settings.clone(), offset, &run.job, run.monitor.clone()))
    }
}

impl Resumable for MongoSource {
    fn redistribute(&self, positions: &[Position], cores: usize, _workers: usize) -> Result<Vec<Position>> {
        let mut moved = Vec::from_iter(positions.first().cloned());
        moved.resize_with(cores, Position::new);
        Ok(moved)
    }

    fn check_positions(&self, positions: &[Position], _is_new_job: bool) -> Result<()> {
        let offset = positions.first().map(Offset::read).transpose()?.flatten();
        offset.map_or(Ok(()), |offset| capture::check_resumable(self.settings.clone(), offset))
    }
}

impl CheckpointListener for MongoSource {
    fn is_consistent(&self, positions: &[Position]) -> bool {
        positions.iter().filter_map(|position| Offset::read(position).ok()?).all(|offset| offset.is_consistent())
    }
}
