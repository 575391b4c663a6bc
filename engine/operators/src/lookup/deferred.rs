//! The lookup join for the LOOKUP hint. Marks overtake pending rows, which are kept in state and hold the watermark back.
//!
//! ```text
//! batch ─▶ unasked ─▶ a connection ─▶ answered ─▶ in its turn, or at once ─▶ probe
//!             ▲                          │ misses
//!             └───────── delay ◀─────────┘
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::alarm::Alarm;
use super::backlog::{Backlog, Waiting};
use super::cache::SharedCache;
use super::index::Index;
use super::join::{Access, LookupCounts, LookupJoin, LookupPlan, Probe, WAITING_ROWS_MAX};
use super::loader::Loader;
use super::lookup_thread::{BATCHES_MAX, LookupThread};
use crate::batch::DeltaBatch;
use crate::connect::lookup::{Caching, KEYS_MAX};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::rank::take_delta;
use crate::state::edit::{Verdict, accepted, downcast, require};
use crate::state::reshape::Reshape;
use crate::state::shown::shown;
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState, Tables, stateful};
use crate::{EpochMark, OpCx, Operator, Output, Port, Progress, SLICE_BYTES, Watermark};

/// Connections per core for asynchronous lookups.
const CONNECTIONS: usize = 4;
/// How often within the timeout the connections are checked.
const CHECKS_PER_TIMEOUT: u32 = 8;

/// How a [`DeferredLookup`] waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Deferral {
    /// Whether several queries may be in flight.
    pub is_async: bool,
    /// Whether the rows of a core keep their order.
    pub is_ordered: bool,
    /// Maximum pending rows per core; at least 1.
    pub rows_max: usize,
    /// How long a connection may take for an answer.
    pub timeout: Duration,
    /// Maximum total attempts for a key that finds no rows.
    pub attempts_max: u64,
    /// The time between these attempts.
    pub delay: Duration,
}

impl Default for Deferral {
    fn default() -> Self {
        Self {
            is_async: true,
            is_ordered: true,
            rows_max: WAITING_ROWS_MAX,
            timeout: Duration::from_secs(300),
            attempts_max: 1,
            delay: Duration::ZERO,
        }
    }
}

struct Connection {
    lookup_thread: LookupThread,
    /// The batches that it has to answer, the oldest first.
    asked: VecDeque<u64>,
    /// How many checks have found its next answer still outstanding.
    unanswered_checks: u32,
}

/// A lookup join whose pending rows don't block marks. Its input is append-only.
pub struct DeferredLookup {
    plan: LookupPlan,
    deferral: Deferral,
    tables: Tables,
    backlog: Backlog,
    loader: Option<Arc<Loader>>,
    connections: Vec<Connection>,
    unasked: VecDeque<u64>,
    /// Answers that may have misses.
    answered: VecDeque<(u64, Arc<Index>)>,
    /// Final answers, with the first candidate of each row.
    ready: BTreeMap<u64, (Arc<Index>, Vec<Option<u32>>)>,
    delayed: Alarm,
    watch: Alarm,
    probe: Option<Probe>,
    /// Whether a mark is being processed.
    is_ending: bool,
    codec: KeyCodec,
    keys: Keys,
    counts: LookupCounts,
}

impl DeferredLookup {
    /// Creates one core's instance. Call it on that core's thread.
    pub fn new(plan: &LookupPlan, deferral: Deferral, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let mut options = plan.options;
        let mut loader = None;
        let mut connections = Vec::new();

        if let Caching::Partial(limits) = &mut options.cache {
            limits.keeps_missing &= deferral.attempts_max == 1;
        }

        match &plan.access {
            Access::Whole(table) => loader = Some(table.loader(&plan.right, options)?),
            Access::ByKey { table, found, .. } => {
                let cache = SharedCache::of(options)?;
                for _ in 0..if deferral.is_async { CONNECTIONS } else { 1 } {
                    let lookup_thread = LookupThread::start(table, found, &plan.right, options, cache.clone())?;
                    connections.push(Connection { lookup_thread, asked: VecDeque::new(), unanswered_checks: 0 });
                }
            }
        }

        let watch = Alarm::start(deferral.timeout / CHECKS_PER_TIMEOUT)?;
        watch.set(0);

        Ok(Self {
            plan: plan.clone(),
            deferral,
            backlog: Backlog::new(&plan.left.schema, &mut tables)?,
            tables,
            loader,
            connections,
            unasked: VecDeque::new(),
            answered: VecDeque::new(),
            ready: BTreeMap::new(),
            delayed: Alarm::start(deferral.delay)?,
            watch,
            probe: None,
            is_ending: false,
            codec: KeyCodec::new(&plan.left.schema, &plan.left.keys)?,
            keys: Keys::default(),
            counts: LookupCounts::default(),
        })
    }

    /// Collects available answers, and sends the queries that are due.
    fn poll(&mut self, cx: &mut OpCx<'_>) -> Result<()> {
        let plan = &self.plan;
        self.unasked.extend(std::iter::from_fn(|| self.delayed.last_fired()));

        if let Some(loader) = &self.loader
            && let Some((loaded, rejected)) = loader.newest().map_err(|e| plan.of_table(e))?
        {
            plan.reject(rejected, cx)?;
            for number in self.unasked.drain(..) {
                self.counts.hits += self.backlog.batches()[&number].batch.num_rows() as u64;
                self.answered.push_back((number, loaded.index.clone()));
            }
        }

        let Access::ByKey { asked: columns, .. } = &plan.access else { return Ok(()) };
        let looks = self.watch.last_fired().inspect(|number| self.watch.set(*number)).is_some();
        for connection in &mut self.connections {
            connection.unanswered_checks += u32::from(looks && !connection.asked.is_empty());
            while let Some(answer) = connection.lookup_thread.answer().map_err(|e| plan.of_table(e))? {
                self.answered.extend(connection.asked.drain(..answer.batches).map(|number| (number, answer.index.clone())));
                self.counts += answer.counts;
                connection.unanswered_checks = 0;
                plan.reject(answer.rejected, cx)?;
            }

            if connection.unanswered_checks > CHECKS_PER_TIMEOUT {
                let error = Diagnostic::new(Code::SourceUnavailable, format!("no response within {:?}", self.deferral.timeout));
                return Err(plan.of_table(error.hint("check the database, or raise 'timeout' in the LOOKUP hint").of_outage()));
            }
        }

        while let Some(free) = self.connections.iter_mut().min_by_key(|connection| connection.asked.len())
            && free.asked.len() < BATCHES_MAX
            && let Some(number) = self.unasked.pop_front()
        {
            let rows = &self.backlog.batches()[&number].batch.rows;
            free.lookup_thread.submit(columns.iter().map(|at| rows.column(*at).clone()).collect(), cx.shard);
            free.asked.push_back(number);
        }

        Ok(())
    }

    /// Marks an answered batch as ready, or delays it to retry its misses. Returns the rows that needn't wait for the retry.
    fn check_answer(&mut self, number: u64, index: Arc<Index>) -> Result<Option<Probe>> {
        let Waiting { batch, attempts, .. } = &self.backlog.batches()[&number];
        self.codec.encode(&batch.rows, &mut self.keys)?;

        let firsts: Vec<_> = (0..batch.num_rows()).map(|row| index.first(&self.keys, row)).collect();
        let can_match = self.plan.left.can_match(&batch.rows);
        let is_miss = |row: usize| firsts[row].is_none() && can_match.as_ref().is_none_or(|valid| valid.is_valid(row));
        let Some(first_miss) = (0..firsts.len()).position(is_miss).filter(|_| attempts + 1 < self.deferral.attempts_max) else {
            self.ready.insert(number, (index, firsts));
            return Ok(None);
        };

        let is_oldest = self.is_oldest(number);
        let goes = |row: &u32| {
            if self.deferral.is_ordered { is_oldest && (*row as usize) < first_miss } else { !is_miss(*row as usize) }
        };
        let (going, staying): (Vec<u32>, Vec<u32>) = (0..firsts.len() as u32).partition(goes);
        let Some(Waiting { batch, watermark, attempts }) = self.backlog.take(number) else { return Ok(None) };

        self.backlog.put(number, Waiting { batch: take_delta(&batch, &staying)?, watermark, attempts: attempts + 1 });
        self.delayed.set(number);
        if going.is_empty() {
            return Ok(None);
        }

        Ok(Some(Probe::new(take_delta(&batch, &going)?, index, going.iter().map(|row| firsts[*row as usize]).collect())))
    }

    /// How the waiting rows of `old` are rewritten. They haven't been joined yet, so the table's side may change freely.
    fn reshape(&self, old: &Self, edit: &InputEdit) -> Verdict<Reshape> {
        let map = edit.only_map()?;
        require(map.pairs(&old.plan.left.keys, &self.plan.left.keys), "it looks up another key")?;
        map.reshape_all(true)
    }

    fn is_oldest(&self, number: u64) -> bool {
        self.backlog.batches().keys().next() == Some(&number)
    }

    /// Joins a slice of the rows that are ready; returns whether there was anything to do.
    fn advance(&mut self, cx: &mut OpCx<'_>, out: &mut Output) -> Result<bool> {
        if self.probe.is_none() {
            if self.ready.keys().next().is_some_and(|number| !self.deferral.is_ordered || self.is_oldest(*number))
                && let Some((number, (index, firsts))) = self.ready.pop_first()
            {
                self.probe = self.backlog.take(number).map(|waiting| Probe::new(waiting.batch, index, firsts));
            } else if let Some((number, index)) = self.answered.pop_front() {
                self.probe = self.check_answer(number, index)?;
            } else {
                return Ok(false);
            }
        }

        if let Some(mut probe) = self.probe.take() {
            probe.join_slice(&self.plan, cx, out)?;
            self.probe = (!probe.is_done()).then_some(probe);
        }

        Ok(true)
    }
}

impl Operator for DeferredLookup {
    stateful!();

    fn open(&mut self, shard: &mut Shard) -> Result<()> {
        self.backlog.load(shard)?;
        for (number, waiting) in self.backlog.batches() {
            if waiting.attempts == 0 { self.unasked.push_back(*number) } else { self.delayed.set(*number) }
        }
        Ok(())
    }

    fn output_watermark(&self, input: Watermark) -> Watermark {
        // After a rescale, batches of several old cores aren't in the order of their watermarks.
        self.backlog.batches().values().map(|waiting| waiting.watermark).fold(input, Watermark::min)
    }

    fn owes_rows(&self) -> bool {
        self.backlog.rows() > 0
    }

    fn is_woken(&self) -> bool {
        true
    }

    fn keys_per_round(&self) -> Option<usize> {
        self.plan.keys_per_round()
    }

    fn lookups(&self) -> Option<LookupCounts> {
        Some(self.counts)
    }

    fn outage(&self) -> Option<(String, String)> {
        let of_connections = self.connections.iter().find_map(|connection| connection.lookup_thread.owner.outage());
        of_connections.or_else(|| self.loader.as_ref()?.owner.outage()).map(|reason| (self.plan.right.name.clone(), reason))
    }

    fn on_delta(&mut self, _port: Port, _batch: DeltaBatch, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<()> {
        Err(Diagnostic::internal("a lookup join must be called through on_part, as it may have to wait"))
    }

    fn on_part(&mut self, _port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let count = rest.num_rows().min(KEYS_MAX).min(self.deferral.rows_max.saturating_sub(self.backlog.rows()));
        if count > 0 {
            // A batch becomes one record.
            let bytes: usize = rest.rows.columns().iter().map(|column| crate::batch::values_bytes(column, 0, count)).sum();
            let batch = rest.take_front(count.div_ceil(bytes.div_ceil(SLICE_BYTES).max(1)));
            self.unasked.push_back(self.backlog.push(batch, cx.watermark));
        }

        self.poll(cx)?;
        Ok(match self.advance(cx, out)? {
            false if rest.num_rows() == 0 => Progress::Done,
            false if count == 0 => Progress::Waiting,
            _ => Progress::More,
        })
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let drains = mark.last || mark.watermark == Watermark::MAX;
        // Poll only once per mark, or short retry delays could stall the mark.
        if !std::mem::replace(&mut self.is_ending, true) || drains {
            self.poll(cx)?;
        }

        if self.advance(cx, out)? {
            return Ok(Progress::More);
        }
        if drains && self.owes_rows() {
            return Ok(Progress::Waiting);
        }

        self.is_ending = false;
        self.backlog.store(cx.shard)?;
        Ok(Progress::Done)
    }
}

impl StoredState for DeferredLookup {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        self.backlog.redistribute(&mut self.codec, from.shard, to)
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        if downcast(old).is_some_and(LookupJoin::is_stateless) {
            return Fit::Convert("rows may now wait for their lookups".to_owned());
        }
        Fit::of(old, |old| Ok(self.reshape(old, edit)?.fit()))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, _from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let Some(old) = downcast::<Self>(old) else { return Ok(()) };
        let reshape = accepted(self.reshape(old, edit))?;
        self.backlog.take_over(&old.backlog, &reshape, to.shard)
    }

    fn stored_rows(&mut self, _shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        for waiting in self.backlog.batches().values() {
            emit("waiting rows", shown(&waiting.batch, &self.plan.left.keys)?)?;
        }
        Ok(true)
    }
}
