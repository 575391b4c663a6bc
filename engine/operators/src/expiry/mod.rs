//! A time to live for the keys of an operator with one input: groups, Top-N, deduplication, OVER.
//!
//! ```text
//! rows ─▶ records when each key was seen ─▶ operator ─▶ results
//! mark ─▶ operator ─▶ idle keys ─┬─ append-only:    the operator forgets them  ─┬─▶ retractions, if they are wanted
//!                                └─ changing input: their rows are deleted     ─┘
//! ```

mod idle_keys;
mod kept_rows;
mod migrate;

use arrow::datatypes::SchemaRef;
use tiderace_storage::{Shard, TableId};

use self::idle_keys::IdleKeys;
use self::kept_rows::KeptRows;
pub(crate) use self::migrate::{convert_without_ttl, fit_without_ttl, removed_ttl};
use super::{Combiner, EpochMark, OpCx, Operator, Output, Port, Progress, Watermark};
use crate::aggregate::migrate::tagged::DOWNTIME;
use crate::batch::DeltaBatch;
use crate::error::{Diagnostic, Result};
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::state::{Tables, stateful};

/// An operator over append-only input that can drop all state of a key.
pub trait Forget {
    /// Called once, after [`Operator::open`], if keys may have been forgotten in an earlier run.
    fn clean_up(&mut self, _shard: &mut Shard) {}

    /// Requests the state that [`forget`](Self::forget) reads; returns `false` while it is loading, so call again.
    fn load_expired(&mut self, _keys: &Keys, _cx: &mut OpCx<'_>) -> Result<bool> {
        Ok(true)
    }

    /// Forgets `keys`, between two epochs, and emits the retractions of those results that may change.
    fn forget(&mut self, keys: &Keys, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()>;
}

/// When keys expire, and with what effect.
#[derive(Clone, Debug, PartialEq)]
pub struct ExpiryPlan {
    /// The operator's input.
    pub input: SchemaRef,
    /// The columns of its key.
    pub keys: Vec<usize>,
    /// The time to live, in epoch time.
    pub ttl_us: i64,
    /// Whether each row restarts the TTL, or only a key's first.
    pub renews: bool,
    /// Whether the results of an expired key are retracted.
    pub retracts: bool,
    /// Whether a key expires by deletes of its rows instead of [`Forget`]. Needed if the input changes.
    pub keeps_rows: bool,
}

/// The stage of processing a mark.
enum Stage {
    /// The operator ends the epoch.
    Ending,
    /// Searching for the next idle keys.
    Searching,
    /// The operator receives deletes of the expired keys' rows.
    Deleting(DeltaBatch),
    /// The operator applies the deletes, as at the end of an epoch.
    Settling,
}

/// Wraps an operator to expire its idle keys.
pub struct Expiring {
    operator: Box<dyn Operator>,
    plan: ExpiryPlan,
    tables: Tables,
    codec: KeyCodec,
    idle: IdleKeys,
    rows: Option<KeptRows>,
    is_in_batch: bool,
    stage: Stage,
    keys: Keys,
    /// How many of the expired `keys` have no rows any more.
    emptied: usize,
}

impl Expiring {
    /// Adds a time to live to the `operator` of `node`.
    pub fn new(operator: Box<dyn Operator>, plan: &ExpiryPlan, node: NodeId) -> Result<Self> {
        let mut tables = operator.tables().ok_or_else(cannot_forget)?.extended(node)?;
        Ok(Self {
            operator,
            plan: plan.clone(),
            codec: KeyCodec::new(&plan.input, &plan.keys)?,
            idle: IdleKeys::new(plan, &mut tables),
            rows: plan.keeps_rows.then(|| KeptRows::new(&plan.input, &mut tables)).transpose()?,
            tables,
            is_in_batch: false,
            stage: Stage::Ending,
            keys: Keys::default(),
            emptied: 0,
        })
    }

    /// One step of expiry.
    fn expire(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let (progress, next) = match &mut self.stage {
            Stage::Deleting(rest) => (self.operator.on_part(0, rest, cx, out)?, Stage::Settling),
            Stage::Settling => (self.operator.on_mark(mark, cx, out)?, Stage::Searching),
            Stage::Ending | Stage::Searching => {
                if self.emptied == self.keys.hashes.len() {
                    self.emptied = 0;
                    let progress = self.idle.take(mark.time_us, cx, &mut self.keys)?;
                    if progress == Progress::Done {
                        self.stage = Stage::Ending;
                    }
                    if progress != Progress::More {
                        return Ok(progress);
                    }
                }

                let next = if let Some(rows) = &mut self.rows {
                    rows.take(&self.keys, &mut self.emptied, cx.shard)?.map_or(Stage::Searching, Stage::Deleting)
                } else {
                    if !self.keys.hashes.is_empty() {
                        let operator = self.operator.forgetting().ok_or_else(cannot_forget)?;
                        if !operator.load_expired(&self.keys, cx)? {
                            return Ok(Progress::Waiting);
                        }
                        operator.forget(&self.keys, cx, out)?;
                    }
                    self.emptied = self.keys.hashes.len();
                    Stage::Searching
                };
                (Progress::Done, next)
            }
        };

        if progress != Progress::Done {
            return Ok(progress);
        }

        self.stage = next;
        Ok(Progress::More)
    }
}

fn cannot_forget() -> crate::error::Diagnostic {
    Diagnostic::internal("the operator does not support key expiry")
}

impl Operator for Expiring {
    stateful!();

    fn place(&mut self, is_here: &dyn Fn(u64) -> bool) {
        self.operator.place(is_here);
    }

    fn open(&mut self, shard: &mut Shard) -> Result<()> {
        self.operator.open(shard)?;
        if self.rows.is_none() {
            self.operator.forgetting().ok_or_else(cannot_forget)?.clean_up(shard);
        }
        Ok(())
    }

    fn epoch_bytes(&self) -> usize {
        self.operator.epoch_bytes()
    }

    fn withheld_rows(&self) -> Option<(i64, crate::error::Code)> {
        self.operator.withheld_rows()
    }

    fn save(&self) -> Vec<u64> {
        DOWNTIME.join(self.operator.save(), Some(self.idle.skipped_us).filter(|us| *us != 0))
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        let (saved, skipped_us) = DOWNTIME.split(saved);
        self.idle.skipped_us = skipped_us.unwrap_or(0);
        if saved.is_empty() { Ok(()) } else { self.operator.restore(saved) }
    }

    fn prepare(&mut self, port: Port, batch: &DeltaBatch, cx: &mut OpCx<'_>) -> Result<bool> {
        self.codec.encode(&batch.rows, &mut self.keys)?;
        Ok(self.idle.fetch(&self.keys, cx) && self.operator.prepare(port, batch, cx)?)
    }

    fn on_delta(&mut self, port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        cx.may_wait = false;
        while self.on_part(port, &mut batch, cx, out)? != Progress::Done {}
        Ok(())
    }

    fn on_part(&mut self, port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if !self.is_in_batch {
            self.codec.encode(&rest.rows, &mut self.keys)?;
            self.idle.touch(&self.keys, cx);
            if let Some(rows) = &mut self.rows {
                *rest = rows.admit(rest, &self.keys, cx.shard)?;
            }
            if rest.num_rows() == 0 {
                return Ok(Progress::Done);
            }
        }

        let progress = self.operator.on_part(port, rest, cx, out)?;
        self.is_in_batch = progress != Progress::Done;
        Ok(progress)
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if matches!(self.stage, Stage::Ending) {
            let progress = self.operator.on_mark(mark, cx, out)?;
            if progress != Progress::Done {
                return Ok(progress);
            }
            if let Some(rows) = &mut self.rows {
                rows.end_epoch(cx.rows)?;
            }
            self.stage = Stage::Searching;
            self.emptied = self.keys.hashes.len();
        }

        if self.plan.retracts { self.expire(mark, cx, out) } else { self.expire(mark, cx, &mut Output::default()) }
    }

    fn skip_downtime(&mut self, downtime_us: i64) {
        self.idle.skipped_us = self.idle.skipped_us.saturating_add(downtime_us.max(0));
        self.operator.skip_downtime(downtime_us);
    }

    fn start_after(&mut self, event_time_us: i64) {
        self.operator.start_after(event_time_us);
    }

    fn waits_for_time(&self) -> bool {
        self.operator.waits_for_time()
    }

    fn output_watermark(&self, input: Watermark) -> Watermark {
        self.operator.output_watermark(input)
    }

    fn owes_rows(&self) -> bool {
        self.operator.owes_rows()
    }

    fn forgetting(&mut self) -> Option<&mut dyn Forget> {
        self.operator.forgetting()
    }

    fn only_consolidates(&self) -> bool {
        self.operator.only_consolidates()
    }

    fn moves_by_vnode(&self) -> bool {
        self.operator.moves_by_vnode()
    }

    fn key_table(&self) -> Option<TableId> {
        self.operator.key_table()
    }

    fn is_woken(&self) -> bool {
        self.operator.is_woken()
    }

    fn looked_up_index(&self) -> Option<(NodeId, bool)> {
        self.operator.looked_up_index()
    }

    fn defers_changes(&self) -> bool {
        self.operator.defers_changes()
    }

    fn input_digest(&self) -> Result<std::task::Poll<Option<u64>>> {
        self.operator.input_digest()
    }

    fn as_view(&mut self) -> Option<&mut crate::materialize::Materialize> {
        self.operator.as_view()
    }

    fn keys_per_round(&self) -> Option<usize> {
        self.operator.keys_per_round()
    }

    fn lookups(&self) -> Option<crate::lookup::LookupCounts> {
        self.operator.lookups()
    }

    fn outage(&self) -> Option<(String, String)> {
        self.operator.outage()
    }

    /// Combined rows have the same keys, but can't be kept in place of the input's rows.
    fn combiner(&self) -> Result<Option<Box<dyn Combiner>>> {
        if self.rows.is_some() { Ok(None) } else { self.operator.combiner() }
    }
}

#[cfg(test)]
mod tests {
    /// A default method would compile, and hide the wrapped operator's.
    #[test]
    fn the_wrapper_has_every_method_of_an_operator() {
        let lines = include_str!("../operator.rs").lines().skip_while(|line| !line.starts_with("pub trait Operator"));
        let methods = lines.take_while(|line| *line != "}").filter(|line| line.starts_with("    fn "));
        let of_macro = include_str!("../state/migrate.rs").split("macro_rules! stateful").nth(1).unwrap_or_default();
        let wrapper =
            [include_str!("mod.rs"), include_str!("migrate.rs"), of_macro.split("\n}").next().unwrap_or_default()].concat();
        let (found, missing): (Vec<&str>, Vec<&str>) =
            methods.filter_map(|line| line.split_inclusive('(').next()).partition(|method| wrapper.contains(*method));
        assert!(!found.is_empty() && missing.is_empty(), "{missing:?}");
    }
}
