//! A core's state: its shard, and the folder for state that exceeds the core's memory.

use std::path::Path;
use std::time::Duration;

use tiderace_storage::{Shard, ShardOptions};

use crate::checkpoint::WarmCore;
use crate::error::Result;
use crate::ids::CoreId;
use crate::operators::aggregate::TableIds;
use crate::options::RunOptions;
use crate::progress::StateIo;
use crate::spill::{BUDGET_BYTES_MIN, SpillFolder, open_shard};

/// Pages of dropped tables freed per turn: a few hundred microseconds without huge pages.
const RECLAIMED_PAGES: usize = 2;
/// Longest single wait for the device, after which rings and the clock are checked.
const WAIT: Duration = Duration::from_millis(1);
/// Consecutive waits without progress before memory counts as too small: half a minute at least.
const FRUITLESS_WAITS_MAX: usize = 30_000;
/// The share of the budget for a buffer that grows during an epoch.
const EPOCH_BUFFER_PART: usize = 8;
/// Above this percentage of its budget, a shard in memory keeps nothing for a rollback.
const ROLLBACK_PERCENT: usize = 75;

/// A core's shard and its optional spill folder.
pub(crate) struct CoreState {
    /// Dropped before its folder.
    pub(crate) shard: Shard,
    pub(crate) folder: Option<SpillFolder>,
    /// Set if the shard outlasts the run.
    pub(crate) warm: Option<WarmCore>,
    /// The core's memory. With a folder, the shard's budget lacks what is lent to the state of other workers.
    memory_bytes: usize,
}

impl Drop for CoreState {
    fn drop(&mut self) {
        if let Some(warm) = self.warm.take().filter(|_| !std::thread::panicking()) {
            warm.keep(std::mem::replace(&mut self.shard, Shard::new(ShardOptions { budget_bytes: 0 })), self.folder.take());
        }
    }
}

impl CoreState {
    /// The empty state of one core.
    pub(crate) fn open(options: &RunOptions, core: CoreId) -> Result<Self> {
        let (shard, folder) = open_shard(options, core, &format!("core-{core}"))?;
        Ok(Self::of(shard, folder))
    }

    /// Like [`open`](Self::open), for state that outlasts its run.
    pub(crate) fn open_warm(options: &RunOptions, warm: WarmCore) -> Result<Self> {
        let (shard, folder) = warm.open_shard(options)?;
        let mut this = Self::of(shard, folder);
        this.warm = Some(warm);
        Ok(this)
    }

    pub(crate) fn of(shard: Shard, folder: Option<SpillFolder>) -> Self {
        Self { memory_bytes: shard.budget_bytes(), shard, folder, warm: None }
    }

    /// With a folder, its path and the limit for each of two kinds of buffer that grow during an epoch: the sinks' changes, and
    /// an operator's list of changed keys. Eviction keeps state below five eighths of the budget.
    pub(crate) fn epoch_buffer_limit(&self) -> Option<(&Path, usize)> {
        self.folder.as_ref().map(|folder| (folder.path.as_path(), self.memory_bytes / EPOCH_BUFFER_PART))
    }

    /// Called once per turn: frees memory and writes pages. Returns whether more work is ready.
    pub(crate) fn turn(&mut self) -> Result<bool> {
        let more = self.shard.reclaim(RECLAIMED_PAGES);
        if let Some(warm) = &self.warm {
            warm.note_memory(&self.shard);
        }
        if let Some(folder) = &self.folder {
            self.shard.maintain().map_err(|error| folder.failed(&error))?;
        }
        Ok(more)
    }

    /// Lets the device load what operators have requested; waits a little when the core has nothing else to do.
    pub(crate) fn poll_loads(&mut self, is_idle: bool) -> usize {
        self.shard.complete_pending(if is_idle { WAIT } else { Duration::ZERO })
    }

    /// Called after each call of a node: writes pages until state and `others_bytes` fit into the budget. Returns whether they
    /// do. Without a folder it only checks.
    pub(crate) fn settle(&mut self, others_bytes: usize) -> Result<bool> {
        if let Some(warm) = &self.warm {
            let memory_bytes = self.memory_bytes;
            let spills = self.folder.is_some();
            self.shard
                .keep_old_records(spills || self.shard.used_bytes() + others_bytes <= memory_bytes / 100 * ROLLBACK_PERCENT);
            if spills {
                let least_bytes = warm.used_bytes().max(BUDGET_BYTES_MIN) + others_bytes + memory_bytes / EPOCH_BUFFER_PART * 2;
                self.shard.set_budget(memory_bytes.saturating_sub(warm.lent_bytes()).max(least_bytes).min(memory_bytes));
            }
        }

        let Some(folder) = &self.folder else { return Ok(self.shard.used_bytes() + others_bytes <= self.shard.budget_bytes()) };
        // A result based on a failed read must not leave the core.
        if let Some(failure) = self.shard.failure() {
            return Err(folder.failed(&failure));
        }

        let mut fruitless = 0;
        let mut least = usize::MAX;
        while self.shard.used_bytes() + others_bytes > self.shard.budget_bytes() {
            self.shard.maintain().map_err(|error| folder.failed(&error))?;
            self.shard.complete_pending(WAIT);
            let used = self.shard.used_bytes();
            fruitless = if used < least { 0 } else { fruitless + 1 };
            least = least.min(used);
            if fruitless > FRUITLESS_WAITS_MAX {
                return Ok(false);
            }
        }

        Ok(true)
    }

    /// Memory of the tables of each node.
    pub(crate) fn bytes_by_node(&self, nodes: usize) -> Vec<i64> {
        let mut bytes = vec![0; nodes];
        for (table, held) in self.shard.table_bytes() {
            if let Some(sum) = bytes.get_mut(TableIds::node_of(table).0 as usize) {
                *sum += held as i64;
            }
        }
        bytes
    }

    /// Statistics of the folder; `None` without one.
    pub(crate) fn io(&self) -> Option<StateIo> {
        self.folder.as_ref().map(|folder| folder.io(&self.shard))
    }
}
