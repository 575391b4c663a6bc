//! How a lookup join's state moves to other cores, and into an edited query.

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::{LookupJoin, Retractions};
use crate::Operator;
use crate::error::Result;
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::redistribution::cannot_move;
use crate::state::reshape::Reshape;
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState};

impl LookupJoin {
    /// Whether it has no state at all.
    pub(in crate::lookup) fn is_stateless(&self) -> bool {
        self.plan.retractions == Retractions::None
    }

    /// How the left rows of stored answers are rewritten, if there are any.
    pub(super) fn reshape(&self, old: &Self, edit: &InputEdit) -> Verdict<Option<Reshape>> {
        if self.is_stateless() && old.is_stateless() {
            return Ok(None);
        }

        let new = &self.plan;
        let old = &old.plan;
        let map = edit.only_map()?;
        require(new.right == old.right && new.is_outer == old.is_outer, "it reads other rows or columns of its lookup table")?;
        map.require_key(&old.left.keys, &new.left.keys)?;

        match (&old.retractions, &new.retractions) {
            (Retractions::SameTable, Retractions::SameTable) => Ok(None),
            (Retractions::Pinned(old, _), Retractions::Pinned(new, _)) => {
                let reshape = map.reshape(old, new, false)?;
                require(!reshape.drops_columns(), "rows that would become equal may have got different answers")?;
                Ok(Some(reshape))
            }
            _ => Err("it handles retractions in another way".to_owned()),
        }
    }
}

impl StoredState for LookupJoin {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        if to.parts.iter().any(|part| part.saved.iter().zip(from.saved.iter()).any(|(known, digest)| known != digest)) {
            return Err(cannot_move("its cores have read different contents of the lookup table"));
        }
        to.merge_saved(from.saved, |_, digest, _| digest);
        to.deal_all(from.shard, &self.tables)
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(self.reshape(old, edit)?.map_or(Fit::Same, |reshape| reshape.fit())))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        to.saved.clone_from(from.saved);
        match (&self.pinned, &old.pinned, accepted(self.reshape(old, edit))?) {
            (Some(new), Some(old), Some(reshape)) => new.take_over(old, &reshape, from.shard, to.shard),
            _ => Ok(()),
        }
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        self.pinned.as_ref().map_or(Ok(()), |pinned| pinned.show(shard, emit)).map(|()| true)
    }
}
