//! What is done with an operator's state outside a running job: it moves to other cores, is taken over after an edit, or is read.

use std::any::Any;

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::redistribution::cannot_move;
use super::{Fit, InputEdit, Redistribution, StatePart};
use crate::Operator;
use crate::batch::DeltaBatch;
use crate::error::{Diagnostic, Result};
use crate::ids::NodeId;

/// What a stateful operator implements. Call it through the methods of [`Operator`] with the same names.
pub trait StoredState: Any {
    /// See [`Operator::redistribute`].
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()>;

    /// See [`Operator::fit`].
    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit;

    /// See [`Operator::convert`].
    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()>;

    /// See [`Operator::has_snapshot`].
    fn has_snapshot(&self) -> bool {
        false
    }

    /// The other nodes whose tables a snapshot reads. If there are any, it is taken once, from a shard that has their records of
    /// all cores.
    #[doc(hidden)]
    fn snapshot_sources(&self) -> Vec<NodeId> {
        Vec::new()
    }

    /// See [`Operator::snapshot`].
    fn snapshot(&mut self, _shard: &mut Shard, _emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        Err(no_snapshot())
    }

    /// See [`Operator::stored_rows`].
    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool>;
}

/// The methods of [`Operator`] that expose its field `tables` and its [`StoredState`]; neither works without the other.
macro_rules! stateful {
    () => {
        fn tables(&self) -> Option<&$crate::state::Tables> {
            Some(&self.tables)
        }

        fn state(&self) -> Option<&dyn $crate::state::StoredState> {
            Some(self)
        }

        fn state_mut(&mut self) -> Option<&mut dyn $crate::state::StoredState> {
            Some(self)
        }
    };
}
pub(crate) use stateful;

/// An operator whose tables are empty at every checkpoint, so that any edit fits them.
pub(crate) trait EmptyBetweenEpochs: Operator + Any {}

impl<T: EmptyBetweenEpochs> StoredState for T {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        deal_by_vnode(self, from, to)
    }

    fn fit(&self, old: &dyn Operator, _: &InputEdit) -> Fit {
        Fit::of(old, |_: &Self| Ok(Fit::Same))
    }

    fn convert(&mut self, _: &mut dyn Operator, _: &InputEdit, _: StatePart<'_>, _: StatePart<'_>) -> Result<()> {
        Ok(())
    }

    fn stored_rows(&mut self, _: &mut Shard, _: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        Ok(true)
    }
}

/// Deals out each declared table by vnode, and refuses saved numbers and records without a vnode (TR-4005).
pub(crate) fn deal_by_vnode(operator: &(impl Operator + ?Sized), from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
    if !from.saved.is_empty() {
        return Err(cannot_move("it has no rule for merging its saved numbers"));
    }
    operator.tables().map_or(Ok(()), |tables| to.deal_all(from.shard, tables))
}

pub(crate) fn no_snapshot() -> Diagnostic {
    Diagnostic::internal("the operator's result doesn't follow from its state")
}
