//! How groups expire.

use arrow::array::UInt32Array;
use arrow::compute::take_arrays;
use tiderace_storage::Shard;

use super::GroupAggregate;
use crate::aggregate::load::Access;
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Diagnostic, Result};
use crate::expiry::Forget;
use crate::key::Keys;
use crate::rank::batch_of;
use crate::{OpCx, Output, PORT_MAIN};

impl Forget for GroupAggregate {
    fn clean_up(&mut self, shard: &mut Shard) {
        self.aggregates.forget_others(shard, std::iter::once(self.groups));
    }

    fn load_expired(&mut self, keys: &Keys, cx: &mut OpCx<'_>) -> Result<bool> {
        self.aggregates.load(cx, self.groups, &keys.as_batch(), Access::Remove)
    }

    fn forget(&mut self, keys: &Keys, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let table = cx.shard.point(self.groups, self.aggregates.record_width());
        let mut found = Vec::new();
        table.find(&keys.as_batch(), &mut found);

        let is_mortal = |record: &_| !self.is_total(table.key(*record), table.hash(*record));
        let records: Vec<_> = found.into_iter().flatten().filter(is_mortal).collect();
        for record in &records {
            self.dead.push(table.key(*record), table.hash(*record));
        }

        // The rows of SELECT DISTINCT are final.
        if self.aggregates.calls() > 0 && !records.is_empty() {
            let mut columns = self.codec.decode(records.iter().map(|record| table.key(*record)))?;
            let results = self.aggregates.results(cx.shard, self.groups, &records)?;
            let was_emitted = |row: &u32| results.failures.iter().all(|failure| failure.row != *row as usize);
            let emitted: UInt32Array = (0..records.len() as u32).filter(was_emitted).collect();
            columns.extend(results.columns);
            let rows =
                batch_of(&self.schema, take_arrays(&columns, &emitted, None).map_err(Diagnostic::internal)?, emitted.len())?;
            out.emit(PORT_MAIN, DeltaBatch::new(rows, Weights::Ones(emitted.len()).negated()));
        }

        self.remove_dead(cx.shard);
        self.aggregates.release(cx.shard);
        Ok(())
    }
}
