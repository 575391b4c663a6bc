//! How partitions expire. No frame may look ahead, so that no row waits between two epochs.

use super::RunningOver;
use crate::error::Result;
use crate::expiry::Forget;
use crate::key::Keys;
use crate::rank::slots::push_part;
use crate::{OpCx, Output};

impl Forget for RunningOver {
    fn forget(&mut self, keys: &Keys, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let mut row = Keys::default();
        for (at, hash) in keys.hashes.iter().enumerate() {
            let heads = cx.shard.point(self.heads, 0);
            let key = keys.key(at);
            self.head.load(heads.get(*hash, key), &self.evaluator)?;
            heads.remove(*hash, key);
            if let Some(timer_us) = self.head.timer_us {
                self.timers.cancel(cx.shard, timer_us, *hash, key);
            }

            for ordinal in (self.evaluator.needed_from(&self.head.cursor)..self.head.count).chain(self.pinned.iter().copied()) {
                row.clear();
                push_part(&mut row, *hash, key, ordinal);
                cx.shard.point(self.rows, 0).remove(row.hashes[0], row.key(0));
            }
            push_part(&mut self.forgotten, *hash, key, 0);
        }

        self.emit(None, cx, out)
    }
}
