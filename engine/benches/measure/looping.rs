//! A source that repeats another with its times and ids moved on, so that a run can last for any time in little memory.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{Int64Type, SchemaRef};
use tiderace_engine::connect::{CoreInit, PlannedSource, SourceCapabilities, SourceEvent, SourcePoll, SourceReader, SourceRef};
use tiderace_engine::error::Result;

/// Each core reads its share of `source` `loops` times. The cores' loops alternate in event time.
#[derive(Clone, Debug)]
pub struct Looping {
    pub source: SourceRef,
    pub loops: i64,
    /// The names of the columns that move, and how far with each loop.
    pub moving: Vec<String>,
    pub step: i64,
}

impl PlannedSource for Looping {
    fn schema(&self) -> SchemaRef {
        self.source.planned().schema()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.ring = self.source.capabilities().ring;
        capabilities.is_bounded = true;
        capabilities.is_append_only = true;
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(Reader { reader: self.source.planned().open(init)?, looping: self.clone(), init, done: 0 }))
    }
}

struct Reader {
    looping: Looping,
    init: CoreInit,
    reader: Box<dyn SourceReader>,
    done: i64,
}

impl SourceReader for Reader {
    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        let polled = self.reader.poll(rows_max, out)?;
        let (is_first, is_last) = (self.done == 0, self.done + 1 == self.looping.loops);
        let by = (self.done * self.init.cores as i64 + i64::from(self.init.core.0)) * self.looping.step;
        out.retain_mut(|event| match event {
            SourceEvent::SplitOpened(_) => is_first,
            SourceEvent::SplitFinished(_) => is_last,
            SourceEvent::Rows(batch) => {
                batch.rows = moved(&batch.rows, &self.looping.moving, by);
                true
            }
        });

        if polled != SourcePoll::Finished || is_last {
            return Ok(polled);
        }

        self.reader = self.looping.source.planned().open(self.init)?;
        self.done += 1;
        Ok(SourcePoll::More)
    }
}

/// The same rows with `by` added to those of the columns `moving` that they have.
pub fn moved(rows: &RecordBatch, moving: &[String], by: i64) -> RecordBatch {
    let mut columns = rows.columns().to_vec();
    for (at, _) in moving.iter().filter_map(|name| rows.schema_ref().column_with_name(name)) {
        columns[at] = Arc::new(columns[at].as_primitive::<Int64Type>().unary::<_, Int64Type>(|value| value + by));
    }
    RecordBatch::try_new(rows.schema(), columns).expect("the same columns")
}
