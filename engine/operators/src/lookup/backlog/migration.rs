//! How rows that wait for a lookup move to other cores, and into an edited query.

use std::ops::Bound;

use tiderace_storage::Shard;

use super::{Backlog, Waiting};
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::key::{KeyCodec, Keys};
use crate::rank::{take_bytes, take_delta};
use crate::state::reshape::Reshape;
use crate::state::{Redistribution, make_room};

impl Backlog {
    /// Stores the batches of `old`, which is loaded.
    pub(in crate::lookup) fn take_over(&mut self, old: &Self, reshape: &Reshape, shard: &mut Shard) -> Result<()> {
        for (number, Waiting { batch, watermark, attempts }) in &old.batches {
            let batch = DeltaBatch::new(reshape.apply(batch.rows.columns(), batch.num_rows())?, batch.weights.clone());
            self.put(*number, Waiting { batch, watermark: *watermark, attempts: *attempts });
        }
        self.unload(shard)
    }

    /// Appends each row to the batches of its key's owner, so that rows of a key stay in order if the input is routed by key.
    pub(in crate::lookup) fn redistribute(
        &mut self,
        key: &mut KeyCodec,
        from: &mut Shard,
        to: &mut Redistribution<'_>,
    ) -> Result<()> {
        self.load(from)?;
        make_room(from)?;

        let mut keys = Keys::default();
        for Waiting { batch, watermark, attempts } in self.clear() {
            key.encode(&batch.rows, &mut keys)?;
            let mut shares = vec![Vec::new(); to.parts.len()];
            for (row, hash) in (0..).zip(&keys.hashes) {
                shares[to.owner(*hash)].push(row);
            }

            for (part, rows) in to.parts.iter_mut().zip(shares).filter(|(_, rows)| !rows.is_empty()) {
                let last = part.shard.ordered(self.table).range(Bound::Unbounded, Bound::Unbounded).next_back();
                let number =
                    last.map(|(mut key, _)| take_bytes(&mut key)).transpose()?.map_or(0, |last| u64::from_be_bytes(last) + 1);
                self.put(number, Waiting { batch: take_delta(&batch, &rows)?, watermark, attempts });
                self.unload(part.shard)?;
            }
        }

        Ok(())
    }

    /// Stores its batches, and forgets them.
    fn unload(&mut self, shard: &mut Shard) -> Result<()> {
        self.store(shard)?;
        self.clear();
        make_room(shard)
    }

    fn clear(&mut self) -> Vec<Waiting> {
        self.rows = 0;
        self.next = 0;
        std::mem::take(&mut self.batches).into_values().collect()
    }
}
