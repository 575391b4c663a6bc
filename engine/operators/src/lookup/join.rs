//! The lookup join on a core: batches wait in order for an index, and probe it a slice at a time.

mod migration;

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Poll;

use arrow::array::UInt32Builder;
use arrow::datatypes::SchemaRef;

use super::cache::SharedCache;
use super::index::{Index, TableRows};
use super::loader::{Loader, WholeTable};
use super::lookup_thread::{BATCHES_MAX, LookupThread};
use super::pinned::{Answered, Pinned};
use crate::batch::DeltaBatch;
use crate::connect::Rejected;
use crate::connect::lookup::{LookupOptions, LookupRef};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::state::{Consistency, Tables, stateful};
use crate::time_join::{Condition, JoinInput, assemble, step_rows, taken};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, RowPolicy, SLICE_ROWS};

/// A core accepts no further batch while this many of its rows wait for answers.
pub(super) const WAITING_ROWS_MAX: usize = 2 * SLICE_ROWS;

/// How a table's rows are found.
#[derive(Clone, Debug)]
pub enum Access {
    /// The whole table is in memory.
    Whole(WholeTable),
    /// The table is queried by key.
    ByKey {
        /// The table to query.
        table: LookupRef,
        /// The columns of its results, and the lookup key columns.
        found: JoinInput,
        /// The left input's columns that supply the lookup key.
        asked: Vec<usize>,
    },
}

/// How the retraction of a left row finds the partners that the row was joined with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Retractions {
    /// The input has no retractions.
    None,
    /// The table is fixed, and must stay the same from run to run.
    SameTable,
    /// Answers are stored, keyed by these columns of the left row. The input is routed by the key.
    Pinned(Vec<usize>, Consistency),
}

/// The plan of a [`LookupJoin`].
#[derive(Clone, Debug)]
pub struct LookupPlan {
    /// The operator's one input.
    pub left: JoinInput,
    /// How its retractions are handled.
    pub retractions: Retractions,
    /// The table's side.
    pub right: TableRows,
    /// How its rows are found.
    pub access: Access,
    /// Its options; the size of a partial cache is per core.
    pub options: LookupOptions,
    /// Its own `on_error`, if it has one.
    pub policy: Option<RowPolicy>,
    /// The residual join condition.
    pub condition: Option<Condition>,
    /// Whether a left row without a partner is emitted.
    pub is_outer: bool,
    /// The own columns of both sides.
    pub output: SchemaRef,
}

/// Rows that a lookup join has looked up since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LookupCounts {
    /// Rows answered from memory.
    pub hits: u64,
    /// Rows for which the table was queried.
    pub misses: u64,
}

impl std::ops::AddAssign for LookupCounts {
    fn add_assign(&mut self, other: Self) {
        self.hits += other.hits;
        self.misses += other.misses;
    }
}

enum Backend {
    Loader(Arc<Loader>),
    /// The query thread and the lookup key columns.
    LookupThread(LookupThread, Vec<usize>),
}

/// Rows that are being joined.
pub(super) struct Probe {
    batch: DeltaBatch,
    index: Arc<Index>,
    /// The first candidate of each row.
    firsts: Vec<Option<u32>>,
    cursor: Cursor,
}

#[derive(Default)]
struct Cursor {
    row: usize,
    /// The next candidate of `row`, if a slice ended inside it.
    candidate: Option<u32>,
    has_partner: bool,
}

/// The lookup join; see the [module](super). Rows keep their order and their weights.
pub struct LookupJoin {
    plan: LookupPlan,
    supplier: Backend,
    codec: KeyCodec,
    waiting: VecDeque<DeltaBatch>,
    /// The rows that were answered in this epoch, and in the one before.
    answered_rows: usize,
    answered_before: usize,
    /// The current index, and how many of the oldest batches it answers.
    index: Option<(Arc<Index>, usize)>,
    keys: Keys,
    probe: Option<Probe>,
    tables: Tables,
    pinned: Option<Pinned>,
    /// The digest of the table that rows were joined with, if they may be retracted.
    digest: Option<u64>,
    counts: LookupCounts,
}

impl LookupJoin {
    /// Creates one core's instance; call it on that core's thread. Starts loading a table that is held in memory.
    pub fn new(plan: &LookupPlan, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let pinned = match &plan.retractions {
            Retractions::Pinned(columns, consistency) => Some(Pinned::new(plan, columns, *consistency, &mut tables)?),
            Retractions::None | Retractions::SameTable => None,
        };

        let supplier = match &plan.access {
            Access::Whole(table) => Backend::Loader(table.loader(&plan.right, plan.options)?),
            Access::ByKey { table, found, asked } => Backend::LookupThread(
                LookupThread::start(table, found, &plan.right, plan.options, SharedCache::of(plan.options)?)?,
                asked.clone(),
            ),
        };

        Ok(Self {
            codec: KeyCodec::new(&plan.left.schema, &plan.left.keys)?,
            plan: plan.clone(),
            supplier,
            waiting: VecDeque::new(),
            answered_rows: 0,
            answered_before: 0,
            index: None,
            keys: Keys::default(),
            probe: None,
            tables,
            pinned,
            digest: None,
            counts: LookupCounts::default(),
        })
    }

    /// Takes the supplier's newest table or next answer, if there is one.
    fn receive(&mut self, cx: &mut OpCx<'_>) -> Result<()> {
        let of_table = |error| self.plan.of_table(error);
        let rejected: Vec<Rejected> = match &self.supplier {
            Backend::Loader(loader) => {
                let Some((loaded, rejected)) = loader.newest().map_err(of_table)? else { return Ok(()) };
                if self.plan.retractions == Retractions::SameTable && *self.digest.get_or_insert(loaded.digest) != loaded.digest {
                    let message =
                        "the table has changed since the checkpoint, so rows that were joined with it cannot be retracted";
                    return Err(of_table(
                        Diagnostic::new(Code::CheckpointMismatch, message).hint("restore the table's previous contents"),
                    ));
                }
                self.index = Some((loaded.index, usize::MAX));
                rejected
            }
            Backend::LookupThread(lookup_thread, _) => {
                let Some(answer) = lookup_thread.answer().map_err(of_table)? else { return Ok(()) };
                self.index = Some((answer.index, answer.batches));
                self.counts += answer.counts;
                answer.rejected
            }
        };

        self.plan.reject(rejected, cx)
    }

    /// The oldest pending rows, if their answer has arrived.
    fn next_probe(&mut self, cx: &mut OpCx<'_>) -> Result<Option<Probe>> {
        if self.index.is_none() {
            self.receive(cx)?;
        }

        let (Some(rest), Some((index, batches))) = (self.waiting.front_mut(), &mut self.index) else { return Ok(None) };
        let (batch, index, firsts) = if let Some(pinned) = &self.pinned {
            self.codec.encode(&rest.rows.slice(0, rest.num_rows().min(step_rows(cx))), &mut self.keys)?;
            let Some(Answered { batch, index, firsts }) = pinned.answer(rest, &self.keys, index, cx)? else { return Ok(None) };
            (batch, Arc::new(index), firsts)
        } else {
            self.codec.encode(&rest.rows, &mut self.keys)?;
            let firsts = (0..rest.num_rows()).map(|row| index.first(&self.keys, row)).collect();
            (rest.take(), index.clone(), firsts)
        };

        if rest.num_rows() == 0 {
            *batches -= 1;
            self.waiting.pop_front();
            self.index.take_if(|(_, batches)| *batches == 0);
        }

        self.answered_rows += batch.num_rows();
        Ok(Some(Probe::new(batch, index, firsts)))
    }

    /// Joins a slice of the oldest rows; `Done` when none are left.
    fn advance(&mut self, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if self.probe.is_none() {
            if self.waiting.is_empty() {
                return Ok(Progress::Done);
            }
            self.probe = self.next_probe(cx)?;
        }

        let Some(mut probe) = self.probe.take() else { return Ok(Progress::Waiting) };
        probe.join_slice(&self.plan, cx, out)?;
        self.probe = (!probe.is_done()).then_some(probe);
        Ok(if self.probe.is_none() && self.waiting.is_empty() { Progress::Done } else { Progress::More })
    }
}

impl LookupPlan {
    /// See [`Operator::keys_per_round`].
    pub(super) fn keys_per_round(&self) -> Option<usize> {
        match &self.access {
            Access::ByKey { table, .. } => Some(table.keys_max().clamp(1, SLICE_ROWS)),
            Access::Whole(_) => None,
        }
    }

    pub(super) fn of_table(&self, error: Diagnostic) -> Diagnostic {
        Diagnostic { message: format!("lookup table `{}`: {}", self.right.name, error.message), ..error }
    }

    /// Accounts for bad rows of the table, under its own policy.
    pub(super) fn reject(&self, rejected: Vec<Rejected>, cx: &mut OpCx<'_>) -> Result<()> {
        let own = cx.rows.policy;
        cx.rows.policy = self.policy.unwrap_or(own);
        for bad in rejected {
            cx.rows.reject(bad)?;
        }
        cx.rows.policy = own;
        Ok(())
    }
}

impl Probe {
    pub(super) fn new(batch: DeltaBatch, index: Arc<Index>, firsts: Vec<Option<u32>>) -> Self {
        Self { batch, index, firsts, cursor: Cursor::default() }
    }

    pub(super) fn is_done(&self) -> bool {
        self.cursor.row >= self.firsts.len()
    }

    pub(super) fn join_slice(&mut self, plan: &LookupPlan, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let Self { batch, index, firsts, cursor } = self;
        let count = batch.num_rows();
        let first = cursor.row;

        let mut lefts = Vec::with_capacity(count);
        let mut rights = Vec::with_capacity(count);
        while cursor.row < count && lefts.len() < SLICE_ROWS {
            if let Some(right) = cursor.candidate.or(firsts[cursor.row]) {
                lefts.push(cursor.row as u32);
                rights.push(right);
                cursor.candidate = index.next(right);
            }
            cursor.row += usize::from(cursor.candidate.is_none());
        }

        let left = plan.left.own(&batch.rows);
        let right = plan.right.input.own(&index.rows);
        if let Some(condition) = &plan.condition {
            let pairs = [taken(left, &lefts.clone().into())?, taken(right, &rights.clone().into())?].concat();
            let passing = condition.passing(pairs, lefts.len(), cx)?;
            (lefts, rights) = passing.iter().map(|at| (lefts[*at as usize], rights[*at as usize])).unzip();
        }

        let rights = if plan.is_outer {
            let mut padded = UInt32Builder::with_capacity(rights.len());
            let mut pairs = std::mem::take(&mut lefts).into_iter().zip(rights).peekable();
            for row in first..=cursor.row {
                while let Some((left, right)) = pairs.next_if(|(left, _)| *left as usize == row) {
                    lefts.push(left);
                    padded.append_value(right);
                    cursor.has_partner = true;
                }
                if row < cursor.row && !std::mem::take(&mut cursor.has_partner) {
                    lefts.push(row as u32);
                    padded.append_null();
                }
            }

            padded.finish()
        } else {
            rights.into()
        };
        let weights = batch.weights.take(&lefts);

        // Usually each row has one partner, and its columns need no copy.
        let mut columns = if lefts.iter().copied().eq(0..count as u32) { left.to_vec() } else { taken(left, &lefts.into())? };
        columns.extend(taken(right, &rights)?);
        out.emit(PORT_MAIN, DeltaBatch::new(assemble(&plan.output, columns, weights.len())?, weights));
        Ok(())
    }
}

impl Operator for LookupJoin {
    stateful!();

    fn save(&self) -> Vec<u64> {
        self.digest.into_iter().collect()
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        self.digest = saved.first().copied();
        Ok(())
    }

    fn input_digest(&self) -> Result<Poll<Option<u64>>> {
        // A row may be retracted on another worker than the one that joined it.
        let (Backend::Loader(loader), Retractions::SameTable) = (&self.supplier, &self.plan.retractions) else {
            return Ok(Poll::Ready(None));
        };
        let digest = loader.digest().map_err(|error| self.plan.of_table(error))?;
        Ok(digest.map_or(Poll::Pending, |digest| Poll::Ready(Some(digest))))
    }

    fn is_woken(&self) -> bool {
        self.index.is_none()
    }

    fn keys_per_round(&self) -> Option<usize> {
        self.plan.keys_per_round()
    }

    fn lookups(&self) -> Option<LookupCounts> {
        Some(self.counts)
    }

    fn outage(&self) -> Option<(String, String)> {
        let reason = match &self.supplier {
            Backend::Loader(loader) => loader.owner.outage(),
            Backend::LookupThread(lookup_thread, _) => lookup_thread.owner.outage(),
        };
        reason.map(|reason| (self.plan.right.name.clone(), reason))
    }

    fn on_delta(&mut self, _port: Port, _batch: DeltaBatch, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<()> {
        Err(Diagnostic::internal("a lookup join must be called through on_part, as it may have to wait"))
    }

    fn on_part(&mut self, _port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        // The next mark waits for them all, so only a round more may wait than was answered lately.
        let answered = self.answered_rows + self.answered_before;
        let rows_max =
            self.plan.keys_per_round().map_or(WAITING_ROWS_MAX, |keys| WAITING_ROWS_MAX.min(keys.saturating_add(answered)));
        let has_room =
            self.waiting.len() < BATCHES_MAX && self.waiting.iter().map(DeltaBatch::num_rows).sum::<usize>() < rows_max;
        if has_room && rest.num_rows() > 0 {
            let batch = rest.take_front(rest.num_rows().min(SLICE_ROWS));
            match &self.supplier {
                Backend::LookupThread(lookup_thread, columns) => {
                    lookup_thread.submit(columns.iter().map(|at| batch.rows.column(*at).clone()).collect(), cx.shard)
                }
                Backend::Loader(_) => self.counts.hits += batch.num_rows() as u64,
            }
            self.waiting.push_back(batch);
        }

        Ok(match self.advance(cx, out)? {
            Progress::Waiting if !self.is_woken() => Progress::Waiting,
            // Pending rows are processed with the next batch or the mark.
            Progress::Done | Progress::Waiting if rest.num_rows() == 0 => Progress::Done,
            Progress::Waiting if !has_room => Progress::Waiting,
            _ => Progress::More,
        })
    }

    fn on_mark(&mut self, _mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let progress = self.advance(cx, out)?;
        if progress == Progress::Done {
            self.answered_before = std::mem::take(&mut self.answered_rows);
            if matches!(self.supplier, Backend::Loader(_)) {
                self.receive(cx)?;
            }
        }
        Ok(progress)
    }
}
