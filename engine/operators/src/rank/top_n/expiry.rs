//! How the partitions of a Top-N over append-only input expire.

use tiderace_storage::Shard;

use super::TopN;
use crate::error::Result;
use crate::expiry::Forget;
use crate::key::Keys;
use crate::{OpCx, Output};

impl Forget for TopN {
    /// A text in the dictionary would outlive its rows.
    fn clean_up(&mut self, _shard: &mut Shard) {
        self.texts.freeze();
    }

    fn forget(&mut self, keys: &Keys, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let table = cx.shard.point(self.best, 0);
        for (at, hash) in keys.hashes.iter().enumerate() {
            self.ranking.load(table.get(*hash, keys.key(at)).unwrap_or_default())?;
            table.remove(*hash, keys.key(at));
            for entry in &self.ranking.entries {
                self.changes.push(&self.ranking, entry, entry.before, -1, self.plan.ranks);
            }
            if self.changes.fill_a_slice() {
                self.emit(None, out)?;
            }
        }

        self.emit(None, out)
    }
}
