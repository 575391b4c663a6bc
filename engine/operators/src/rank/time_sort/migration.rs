//! The stored rows of a time sort, and how it takes over those of its predecessor.

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::TimeSort;
use crate::Operator;
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::rank::damaged;
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::redistribution::greatest_count;
use crate::state::reshape::Reshape;
use crate::state::scan::scan_ordered;
use crate::state::shown::shown;
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState, Timers, make_room};

impl TimeSort {
    pub(super) fn reshape(&self, old: &Self, edit: &InputEdit) -> Verdict<Reshape> {
        let map = edit.only_map()?;
        require(self.clock.continues(&old.clock, map), "it sorts by another time")?;
        self.by.require_same(&old.by, map)?;
        map.reshape_all(true)
    }
}

impl StoredState for TimeSort {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        // Numbers only order rows of one hash, which come from one core.
        to.merge_saved(from.saved, greatest_count);
        to.deal_all(from.shard, &self.tables)
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| {
            let fit = self.reshape(old, edit)?.fit();
            let has_same_ties = edit.only_map()?.pairs(&old.ties, &self.ties);
            Ok(if has_same_ties { fit } else { fit.and(Fit::Convert("it orders rows of the same time differently".into())) })
        })
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let reshape = accepted(self.reshape(old, edit))?;
        to.saved.clone_from(from.saved);

        scan_ordered(from.shard, old.waiting.table(), |_, records| {
            self.partitions.encode(&reshape.rewrite(records.values.iter(), &mut self.encoded)?)?;
            for (at, (_, record, _)) in records.iter().enumerate() {
                let (time, hash, key) = Timers::parse(record)?;
                self.key.clear();
                self.key.extend_from_slice(self.partitions.order(at as u32));
                self.key.extend_from_slice(key.last_chunk::<8>().ok_or_else(damaged)?);
                self.waiting.set(to.shard, time, hash, &self.key, self.encoded.row(at));
            }
            make_room(to.shard)
        })
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        scan_ordered(shard, self.waiting.table(), |_, records| {
            emit("waiting rows", shown(&DeltaBatch::append(self.format.decode(records.values.iter())?), &self.by.keys)?)
        })?;
        Ok(true)
    }
}
