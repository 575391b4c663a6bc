//! The operator in which the paths of a delta join meet.

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::lookup::IndexLookup;
use super::plan::{IndexLayout, IndexLookupPlan};
use super::table::IndexTable;
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::ids::{CoreId, Epoch, NodeId};
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState, make_room};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, RowAccounts, Watermark};

/// Passes its inputs on. For an edit, it computes the join's current result from the indexes.
#[derive(Debug)]
pub struct DeltaJoin {
    start: IndexLayout,
    path: Vec<IndexLookupPlan>,
}

impl DeltaJoin {
    /// `path` leads from the rows of `start` to the result.
    #[must_use]
    pub fn new(start: IndexLayout, path: Vec<IndexLookupPlan>) -> Self {
        Self { start, path }
    }
}

impl Operator for DeltaJoin {
    fn state(&self) -> Option<&dyn StoredState> {
        Some(self)
    }

    fn state_mut(&mut self) -> Option<&mut dyn StoredState> {
        Some(self)
    }

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, _cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        out.emit(PORT_MAIN, batch);
        Ok(())
    }

    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        Ok(Progress::Done)
    }
}

impl StoredState for DeltaJoin {
    fn redistribute(&mut self, _: StatePart<'_>, _: &mut Redistribution<'_>) -> Result<()> {
        Ok(())
    }

    fn fit(&self, old: &dyn Operator, _: &InputEdit) -> Fit {
        Fit::of(old, |_: &Self| Ok(Fit::Same))
    }

    fn convert(&mut self, _: &mut dyn Operator, _: &InputEdit, _: StatePart<'_>, _: StatePart<'_>) -> Result<()> {
        Ok(())
    }

    fn has_snapshot(&self) -> bool {
        true
    }

    fn snapshot_sources(&self) -> Vec<NodeId> {
        self.path.iter().map(|lookup| lookup.index.node).chain([self.start.node]).collect()
    }

    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        let mut path = self.path.iter().map(IndexLookup::new).collect::<Result<Vec<_>>>()?;
        IndexTable::new(&self.start)?.0.scan(shard, &mut |shard, stored| {
            let core = CoreId(0);
            let epoch = Epoch(0);
            let watermark = Watermark::MIN;
            let rows = &mut RowAccounts::default();
            follow(&mut path, stored, &mut OpCx { shard, core, epoch, watermark, time_us: 0, may_wait: false, rows }, emit)
        })
    }

    fn stored_rows(&mut self, _: &mut Shard, _: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        Ok(true)
    }
}

fn follow(
    path: &mut [IndexLookup],
    mut rows: DeltaBatch,
    cx: &mut OpCx<'_>,
    emit: &mut dyn FnMut(DeltaBatch) -> Result<()>,
) -> Result<()> {
    let Some((lookup, rest)) = path.split_first_mut() else { return emit(rows) };
    let mut progress = Progress::More;
    let mut out = Output::default();
    while progress != Progress::Done {
        progress = lookup.on_part(PORT_MAIN, &mut rows, cx, &mut out)?;
        make_room(cx.shard)?;
        out.drain_into(&mut |pairs| follow(rest, pairs, cx, emit))?;
    }

    Ok(())
}
