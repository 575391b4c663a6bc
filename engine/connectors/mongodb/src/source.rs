//! The planned source. A change stream is totally ordered, so one core reads it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arrow::datatypes::SchemaRef;
use tiderace_base::error::Result;
use tiderace_connect::connect::{ConnectorStatus, CoreInit, JobRun, Position, Ring, Source, SourceReader, SourceRef, TableSpec};

use crate::capture;
use crate::client::Monitor;
use crate::offset::Offset;
use crate::options::{Settings, Start};
use crate::reader::{NoRows, Reader};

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

impl Source for MongoSource {
    fn schema(&self) -> SchemaRef {
        self.settings.layout.schema.clone()
    }

    fn is_bounded(&self) -> bool {
        self.settings.start == Start::Snapshot
    }

    fn is_append_only(&self) -> bool {
        self.is_bounded()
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

    fn redistribute(&self, positions: &[Position], cores: usize, _workers: usize) -> Result<Vec<Position>> {
        let mut moved = Vec::from_iter(positions.first().cloned());
        moved.resize_with(cores, Position::new);
        Ok(moved)
    }

    fn check_positions(&self, positions: &[Position], _is_new_job: bool) -> Result<()> {
        let offset = positions.first().map(Offset::read).transpose()?.flatten();
        offset.map_or(Ok(()), |offset| capture::check_resumable(self.settings.clone(), offset))
    }

    fn follows_checkpoints(&self) -> bool {
        true
    }

    fn has_transactions(&self) -> bool {
        true
    }

    fn is_consistent(&self, positions: &[Position]) -> bool {
        positions.iter().filter_map(|position| Offset::read(position).ok()?).all(|offset| offset.is_consistent())
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.run().job = run.clone();
        Ok(())
    }

    fn status(&self) -> ConnectorStatus {
        ConnectorStatus { waits_for: self.run().monitor.waits_for(), ..ConnectorStatus::default() }
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        self.reopen(init, &Position::new())
    }

    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        if init.core.0 != 0 {
            return Ok(Box::new(NoRows));
        }
        let (offset, mut run) = (Offset::read(position)?.unwrap_or_default(), self.run());
        run.monitor = Arc::default();
        Ok(Box::new(Reader::new(self.settings.clone(), offset, run.job.clone(), run.monitor.clone())))
    }
}
