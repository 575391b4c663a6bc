//! Sources that can deliver again what a job has read. See `docs/design/restore.md`.

use std::fmt::Display;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;

use crate::connect::{
    ConnectorStatus, CoreInit, JobRun, PlannedSource, Position, Resumable, SourceCapabilities, SourceReader, SourceRef,
};
use crate::error::{Code, Diagnostic, Result};

/// A source whose input stays where it is after it was read.
pub trait Replayable {
    /// A bounded source of the rows from where the job began up to these positions of all its cores. It runs in one process, and
    /// gets a run without checkpoints. Fails with [`gone`] if some of the rows are known to be missing. May do I/O, but changes
    /// nothing.
    fn until(&self, positions: &[Position]) -> Result<SourceRef>;
}

/// The error for input that can't be read again.
pub fn gone(why: impl Display) -> Diagnostic {
    Diagnostic::new(Code::ReplayImpossible, format!("cannot read its history again: {why}"))
        .hint("make the edit without a replay, or put the history into the archive of a `hybrid` table")
}

/// A bounded source whose end doesn't end event time, so that windows stay open as in the job.
#[derive(Debug)]
pub struct Interrupted {
    source: SourceRef,
    watermark_us: i64,
}

impl Interrupted {
    /// Its watermark ends at `watermark_us`.
    #[must_use]
    pub fn at(source: SourceRef, watermark_us: i64) -> SourceRef {
        Arc::new(Self { source, watermark_us })
    }
}

impl PlannedSource for Interrupted {
    fn schema(&self) -> SchemaRef {
        self.source.planned().schema()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        let own = self.source.capabilities();
        capabilities.ring = own.ring;
        capabilities.is_bounded = true;
        capabilities.is_append_only = own.is_append_only;
        capabilities.marks_unchanged = own.marks_unchanged;
        capabilities.resumable = Some(self);
        capabilities.watermark_max_us = Some(self.watermark_us);
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        let mut run = run.clone();
        run.checkpoints = None;
        self.source.planned().begin(&run)
    }

    fn end(&self) {
        self.source.planned().end();
    }

    fn status(&self) -> ConnectorStatus {
        self.source.planned().status()
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        self.source.planned().open(init)
    }
}

/// Its job takes a checkpoint only to hand its state over.
impl Resumable for Interrupted {
    fn redistribute(&self, _positions: &[Position], _cores: usize, _workers: usize) -> Result<Vec<Position>> {
        Err(Diagnostic::internal("a side job never resumes"))
    }
}
