//! The operators of a stream plan, and their properties. The matches here are exhaustive, so a new operator must state each.

use std::mem::discriminant;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::common::UnnestOptions;

use super::plan::NotCompared;
use crate::connect::lookup::{Caching, LookupOptions};
use crate::connect::values::ValuesSource;
use crate::error::Result;
use crate::ids::NodeId;
use crate::operators::aggregate::GroupPlan;
use crate::operators::chain::FusedChain;
use crate::operators::changelog::{LastChangesPlan, SinkInput, Unchanged, UpsertOrderPlan};
use crate::operators::join::{IndexLayout, IndexLookupPlan, IndexRole, JoinKind, JoinPlan};
use crate::operators::lookup::{Access, Deferral, LookupPlan};
use crate::operators::materialize::ViewHandle;
use crate::operators::over::OverPlan;
use crate::operators::pattern::PatternPlan;
use crate::operators::rank::{Clock, Partitioning, Ranks, TopNPlan};
use crate::operators::session::SessionPlan;
use crate::operators::temporal_filter::TemporalFilterPlan;
use crate::operators::time_join::{AsOfPlan, IntervalPlan};
use crate::operators::unnest::Unnest;
use crate::operators::window::{WindowPlan, WindowSource, WindowSpec, WindowTime};
use crate::runtime::graph::{SinkSpec, SourceSpec};
use crate::state::Consistency;
use crate::time::WatermarkSpec;

/// What a node does, with all its parameters. Columns are indexes into the node's input.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StreamOp {
    Source(SourceOp),
    Values(RecordBatch),
    Sink(SinkOp),
    Materialize(NotCompared<ViewHandle>),

    /// Fused filters and projections. Behind a join they may see half-applied updates.
    Chain {
        chain: FusedChain,
        is_behind_join: bool,
    },
    Union,
    Unnest(UnnestOp),
    WindowAssign {
        input: SchemaRef,
        time: WindowTime,
        spec: WindowSpec,
    },
    /// Hides the watermark of its input.
    Untimed,

    UpsertOrder(UpsertOrderPlan),
    UpsertNormalize {
        key: Vec<usize>,
        /// `None`: deletes of unknown keys are ignored.
        unknown_deletes: Option<Consistency>,
        unchanged: Option<Unchanged>,
    },
    KnownRows {
        rows: RowIdentity,
        consistency: Consistency,
        /// A time column, and for how long after it a row is checked; `None`: for ever.
        horizon: Option<(usize, i64)>,
        input: KnownRowsInput,
    },
    RestoreMetadata {
        rows: RowIdentity,
        metadata: Vec<usize>,
    },
    /// Adds the time at which each row appeared. The input is routed by `key`.
    RowTimes {
        key: Vec<usize>,
    },
    DeletedKeys(DeletedKeysOp),
    /// The input has a further column with stamps.
    LastChanges(LastChangesPlan),
    UpsertMaterialize {
        key: Vec<usize>,
        inputs: Vec<SinkInput>,
    },
    NetChanges,
    EmitEvery {
        interval_us: i64,
    },
    EmitAfterWatermark {
        time: usize,
    },
    TemporalFilter(TemporalFilterPlan),

    GroupAggregate(GroupOp),
    /// A grouping without aggregate functions.
    Distinct(GroupOp),
    /// The first phases of a grouping. `set` selects one of its DISTINCT columns.
    LocalAggregate(GroupPlan),
    LocalDistinct {
        plan: GroupPlan,
        set: usize,
    },
    DistinctCount {
        plan: GroupPlan,
        set: usize,
    },
    WindowAggregate {
        plan: WindowPlan,
        combines: bool,
    },
    SessionAssign(SessionPlan),
    SessionAggregate {
        plan: SessionPlan,
        combines: bool,
    },

    Join(JoinPlan),
    CrossJoin(JoinPlan),
    WindowJoin(JoinPlan),
    Intersect(JoinPlan),
    Except(JoinPlan),
    Index {
        layout: IndexLayout,
        role: IndexRole,
        consistency: Consistency,
    },
    IndexLookup(IndexLookupPlan),
    DeltaJoin(DeltaJoinOp),
    IntervalJoin(IntervalPlan),
    AsOfJoin(AsOfOp),
    TemporalProbe(AsOfOp),
    TemporalJoin(AsOfOp),
    LookupJoin(LookupOp),
    BroadcastJoin(LookupOp),

    TimeSort {
        by: Partitioning,
        clock: Clock,
        /// The columns that order rows which are equal in `by`.
        ties: Vec<usize>,
    },
    FinalSort {
        by: Partitioning,
        consistency: Consistency,
    },
    FirstRows {
        by: Partitioning,
        ranks: Ranks,
    },
    TopN(TopNPlan),
    Deduplicate(TopNPlan),
    /// A Top-N whose window is only implied by its key.
    WindowTopN(TopNPlan),
    RunningOver {
        plan: OverPlan,
        clock: Option<Clock>,
    },
    ChangingOver {
        plan: OverPlan,
        window: Option<Clock>,
        consistency: Consistency,
    },
    MatchRecognize(PatternPlan),
}

/// What an operator does with a retraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnRetraction {
    /// It is stateless, and passes the retraction on.
    Forwards,
    /// It has state, but passes the retraction on without checking that it has seen the row.
    ForwardsUnchecked,
    /// It removes the row from its state, and keeps nothing of it.
    Forgets,
    /// It retracts only rows that it has emitted, but may keep state.
    Keeps,
}

impl StreamOp {
    /// The operator for an equi-join or a set operation.
    pub(crate) fn join(plan: JoinPlan) -> Self {
        match plan.kind {
            JoinKind::Intersect { .. } => Self::Intersect(plan),
            JoinKind::Except { .. } => Self::Except(plan),
            JoinKind::Pairs | JoinKind::Existence if plan.null_safe.is_empty() => Self::CrossJoin(plan),
            JoinKind::Pairs | JoinKind::Existence if plan.window.is_some() => Self::WindowJoin(plan),
            JoinKind::Pairs | JoinKind::Existence => Self::Join(plan),
        }
    }

    pub(crate) fn as_join(&self) -> Option<&JoinPlan> {
        let (Self::Join(plan) | Self::CrossJoin(plan) | Self::WindowJoin(plan) | Self::Intersect(plan) | Self::Except(plan)) =
            self
        else {
            return None;
        };
        Some(plan)
    }

    /// The source that the node reads, if it is one.
    pub(crate) fn source(&self) -> Option<SourceSpec> {
        match self {
            Self::Source(source) => Some(source.spec.clone()),
            Self::Values(rows) => Some(values_source(rows)),
            _ => None,
        }
    }

    /// The chain that the node applies to its rows, or to the pairs that it joins.
    pub(crate) fn chain_mut(&mut self) -> Option<&mut FusedChain> {
        match self {
            Self::Chain { chain, .. } => Some(chain),
            Self::Source(source) => source.spec.chain.as_mut(),
            Self::Join(plan) | Self::CrossJoin(plan) | Self::WindowJoin(plan) => Some(&mut plan.residual.as_mut()?.filter),
            Self::IndexLookup(plan) => plan.filter.as_mut(),
            Self::IntervalJoin(plan) => Some(&mut plan.condition.as_mut()?.filter),
            Self::AsOfJoin(op) | Self::TemporalProbe(op) | Self::TemporalJoin(op) => {
                Some(&mut op.plan.condition.as_mut()?.filter)
            }
            Self::LookupJoin(op) | Self::BroadcastJoin(op) => Some(&mut op.plan.condition.as_mut()?.filter),
            Self::Values(_) | Self::Sink(_) | Self::Materialize(_) | Self::Union => None,
            Self::Unnest(_) | Self::WindowAssign { .. } | Self::Untimed => None,
            Self::UpsertOrder(_) | Self::UpsertNormalize { .. } | Self::KnownRows { .. } | Self::RestoreMetadata { .. } => None,
            Self::RowTimes { .. } | Self::DeletedKeys(_) | Self::UpsertMaterialize { .. } | Self::NetChanges => None,
            Self::LastChanges(_) => None,
            Self::EmitEvery { .. } | Self::EmitAfterWatermark { .. } | Self::TemporalFilter(_) => None,
            Self::GroupAggregate(_) | Self::Distinct(_) | Self::LocalAggregate(_) => None,
            Self::LocalDistinct { .. } | Self::DistinctCount { .. } | Self::WindowAggregate { .. } => None,
            Self::SessionAssign(_) | Self::SessionAggregate { .. } => None,
            Self::Intersect(_) | Self::Except(_) | Self::Index { .. } | Self::DeltaJoin(_) | Self::MatchRecognize(_) => None,
            Self::TimeSort { .. } | Self::FinalSort { .. } | Self::FirstRows { .. } | Self::TopN(_) => None,
            Self::Deduplicate(_) | Self::WindowTopN(_) | Self::RunningOver { .. } | Self::ChangingOver { .. } => None,
        }
    }

    /// The kind that EXPLAIN shows.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Source(_) => "Source",
            Self::Values(_) => "Values",
            Self::Sink(_) => "Sink",
            Self::Materialize(_) => "Materialize",
            Self::Chain { .. } => "Chain",
            Self::Union => "Union",
            Self::Unnest(_) => "Unnest",
            Self::WindowAssign { .. } => "WindowAssign",
            Self::Untimed => "Untimed",
            Self::UpsertOrder(_) => "UpsertOrder",
            Self::UpsertNormalize { .. } => "UpsertNormalize",
            Self::KnownRows { .. } => "KnownRows",
            Self::RestoreMetadata { .. } => "RestoreMetadata",
            Self::RowTimes { .. } => "RowTimes",
            Self::DeletedKeys(_) => "DeletedKeys",
            Self::LastChanges(_) => "LastChanges",
            Self::UpsertMaterialize { .. } => "UpsertMaterialize",
            Self::NetChanges => "NetChanges",
            Self::EmitEvery { .. } => "EmitEvery",
            Self::EmitAfterWatermark { .. } => "EmitAfterWatermark",
            Self::TemporalFilter(_) => "TemporalFilter",
            Self::GroupAggregate(_) => "GroupAggregate",
            Self::Distinct(_) => "Distinct",
            Self::LocalAggregate(_) => "LocalAggregate",
            Self::LocalDistinct { .. } => "LocalDistinct",
            Self::DistinctCount { .. } => "DistinctCount",
            Self::WindowAggregate { .. } => "WindowAggregate",
            Self::SessionAssign(_) => "SessionAssign",
            Self::SessionAggregate { .. } => "SessionAggregate",
            Self::Join(_) => "Join",
            Self::CrossJoin(_) => "CrossJoin",
            Self::WindowJoin(_) => "WindowJoin",
            Self::Intersect(_) => "Intersect",
            Self::Except(_) => "Except",
            Self::Index { .. } => "Index",
            Self::IndexLookup(_) => "IndexLookup",
            Self::DeltaJoin(_) => "DeltaJoin",
            Self::IntervalJoin(_) => "IntervalJoin",
            Self::AsOfJoin(_) => "AsOfJoin",
            Self::TemporalProbe(_) => "TemporalProbe",
            Self::TemporalJoin(_) => "TemporalJoin",
            Self::LookupJoin(_) => "LookupJoin",
            Self::BroadcastJoin(_) => "BroadcastJoin",
            Self::TimeSort { .. } => "TimeSort",
            Self::FinalSort { .. } => "FinalSort",
            Self::FirstRows { .. } => "FirstRows",
            Self::TopN(_) => "TopN",
            Self::Deduplicate(_) => "Deduplicate",
            Self::WindowTopN(_) => "WindowTopN",
            Self::RunningOver { .. } => "RunningOver",
            Self::ChangingOver { .. } => "ChangingOver",
            Self::MatchRecognize(_) => "MatchRecognize",
        }
    }

    /// The node's name before `#` and its id. Checkpoints store it.
    pub(crate) fn name_prefix(&self) -> &'static str {
        if matches!(self, Self::Distinct(group) if group.is_second_phase) { "GroupAggregate" } else { self.kind() }
    }

    pub(crate) fn on_retraction(&self) -> OnRetraction {
        match self {
            Self::Source(_)
            | Self::Values(_)
            | Self::Sink(_)
            | Self::Chain { .. }
            | Self::Union
            | Self::Unnest(_)
            | Self::WindowAssign { .. }
            | Self::Untimed
            | Self::IndexLookup(_)
            | Self::DeltaJoin(_)
            | Self::LocalAggregate(_)
            | Self::LocalDistinct { .. } => OnRetraction::Forwards,
            Self::EmitEvery { .. }
            | Self::EmitAfterWatermark { .. }
            | Self::BroadcastJoin(_)
            | Self::KnownRows { horizon: Some(_), .. }
            | Self::RestoreMetadata { .. }
            | Self::RowTimes { .. }
            | Self::DeletedKeys(_)
            | Self::UpsertMaterialize { .. } => OnRetraction::ForwardsUnchecked,
            Self::Join(_)
            | Self::CrossJoin(_)
            | Self::Index { .. }
            | Self::NetChanges
            | Self::LastChanges(_)
            | Self::GroupAggregate(_)
            | Self::Distinct(_)
            | Self::DistinctCount { .. }
            | Self::TopN(_)
            | Self::Deduplicate(_)
            | Self::Materialize(_)
            | Self::TemporalFilter(_) => OnRetraction::Forgets,
            Self::UpsertOrder(_)
            | Self::UpsertNormalize { .. }
            | Self::KnownRows { horizon: None, .. }
            | Self::WindowAggregate { .. }
            | Self::SessionAssign(_)
            | Self::SessionAggregate { .. }
            | Self::WindowJoin(_)
            | Self::Intersect(_)
            | Self::Except(_)
            | Self::IntervalJoin(_)
            | Self::AsOfJoin(_)
            | Self::TemporalProbe(_)
            | Self::TemporalJoin(_)
            | Self::LookupJoin(_)
            | Self::TimeSort { .. }
            | Self::FinalSort { .. }
            | Self::FirstRows { .. }
            | Self::WindowTopN(_)
            | Self::RunningOver { .. }
            | Self::MatchRecognize(_)
            | Self::ChangingOver { .. } => OnRetraction::Keeps,
        }
    }

    /// The key of the node's state and the column by which it tells time, in its first input. `width` is the number of the node's
    /// output columns.
    pub(crate) fn key_and_time(&self, width: usize) -> (Vec<usize>, Option<usize>) {
        let column = |time: &WindowTime| match time {
            WindowTime::Column(column) => Some(*column),
            WindowTime::Processing => None,
        };
        match self {
            Self::Values(_) | Self::Materialize(_) | Self::Chain { .. } | Self::Union | Self::Unnest(_) | Self::Untimed => {
                (Vec::new(), None)
            }
            Self::NetChanges | Self::EmitEvery { .. } => ((0..width).collect(), None),
            Self::KnownRows { rows, .. } | Self::RestoreMetadata { rows, .. } => (rows.route.clone(), None),
            Self::UpsertOrder(plan) => (plan.key.clone(), None),
            Self::DeletedKeys(op) => (op.columns.clone(), None),
            Self::LastChanges(plan) => (plan.key.clone(), None),
            Self::Source(source) => (Vec::new(), source.spec.watermark.as_ref().map(|watermark| watermark.column)),
            Self::Sink(sink) => (sink.spec.key.clone(), None),
            Self::WindowAssign { time, .. } => (Vec::new(), column(time)),
            Self::UpsertNormalize { key, .. } | Self::UpsertMaterialize { key, .. } | Self::RowTimes { key } => {
                (key.clone(), None)
            }
            Self::EmitAfterWatermark { time } => (Vec::new(), Some(*time)),
            Self::TemporalFilter(plan) => (vec![plan.column], Some(plan.column)),
            Self::GroupAggregate(GroupOp { plan, .. })
            | Self::Distinct(GroupOp { plan, .. })
            | Self::LocalAggregate(plan)
            | Self::LocalDistinct { plan, .. }
            | Self::DistinctCount { plan, .. } => (plan.keys.clone(), None),
            Self::WindowAggregate { plan, .. } => match &plan.windows {
                WindowSource::Assign { time, .. } => (plan.keys.clone(), column(time)),
                WindowSource::Attached { window_end, .. } => (plan.keys.clone(), Some(*window_end)),
            },
            Self::SessionAssign(plan) | Self::SessionAggregate { plan, .. } => (plan.by.keys.clone(), Some(plan.clock.column)),
            Self::Join(plan) | Self::CrossJoin(plan) | Self::WindowJoin(plan) | Self::Intersect(plan) | Self::Except(plan) => {
                ((0..plan.null_safe.len()).collect(), plan.window.as_ref().map(|window| window.end))
            }
            Self::Index { layout, .. } => (layout.key.clone(), None),
            Self::IndexLookup(plan) => (plan.key.clone(), None),
            Self::DeltaJoin(_) => (Vec::new(), None),
            Self::IntervalJoin(plan) => (plan.inputs[0].keys.clone(), plan.inputs[0].time),
            Self::AsOfJoin(op) | Self::TemporalProbe(op) | Self::TemporalJoin(op) => {
                (op.plan.inputs[0].keys.clone(), op.plan.inputs[0].time)
            }
            Self::LookupJoin(op) | Self::BroadcastJoin(op) => (op.plan.left.keys.clone(), None),
            Self::TimeSort { by, clock, .. } | Self::MatchRecognize(PatternPlan { by, clock, .. }) => {
                (by.keys.clone(), Some(clock.column))
            }
            Self::FinalSort { by, .. } | Self::FirstRows { by, .. } => (by.keys.clone(), None),
            Self::TopN(plan) | Self::Deduplicate(plan) | Self::WindowTopN(plan) => {
                (plan.by.keys.clone(), plan.window.map(|clock| clock.column))
            }
            Self::RunningOver { plan, clock } | Self::ChangingOver { plan, window: clock, .. } => {
                (plan.by.keys.clone(), clock.map(|clock| clock.column))
            }
        }
    }

    /// The most rows that the node ever emits, if it is a `LIMIT` over append-only input.
    pub(crate) fn rows_max(&self) -> Option<u64> {
        let Self::FirstRows { by, ranks } = self else { return None };
        by.keys.is_empty().then(|| ranks.to - ranks.from + 1)
    }
}

pub(crate) fn values_source(rows: &RecordBatch) -> SourceSpec {
    SourceSpec { source: ValuesSource::new(rows.clone()), chain: None, watermark: None }
}

/// Reads the table that has the node's name. The connector's options are not compared.
#[derive(Clone, Debug)]
pub(crate) struct SourceOp {
    pub connector: &'static str,
    pub spec: SourceSpec,
}

impl PartialEq for SourceOp {
    fn eq(&self, other: &Self) -> bool {
        let watermark = |op: &Self| {
            let WatermarkSpec { column, expr, idle_timeout_us, max_future_us, max_drift } = op.spec.watermark.clone()?;
            Some((column, expr, idle_timeout_us, max_future_us, max_drift))
        };
        self.connector == other.connector
            && self.spec.source.planned().schema() == other.spec.source.planned().schema()
            && self.spec.chain == other.spec.chain
            && watermark(self) == watermark(other)
    }
}

/// Writes the table that has the node's name. The connector's options are not compared.
#[derive(Clone, Debug)]
pub(crate) struct SinkOp {
    pub connector: String,
    pub spec: SinkSpec,
}

impl PartialEq for SinkOp {
    fn eq(&self, other: &Self) -> bool {
        self.connector == other.connector && self.spec.mode == other.spec.mode && self.spec.key == other.spec.key
    }
}

/// What a `KnownRows` gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KnownRowsInput {
    Changes,
    /// With a further column, which says whether a row passes.
    Filtered,
    /// With a further column, which has the steps of a source's reload.
    Reloaded,
}

/// How an operator compares rows.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RowIdentity {
    pub columns: Vec<usize>,
    /// Those of them by which the input is routed.
    pub route: Vec<usize>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct DeletedKeysOp {
    pub input: SchemaRef,
    /// The sink's key in the input, and in the output.
    pub columns: Vec<usize>,
    pub key: Vec<usize>,
    pub includes_upserts: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct UnnestOp {
    pub input: SchemaRef,
    /// Each list column with its depth.
    pub lists: Vec<(usize, usize)>,
    pub structs: Vec<usize>,
    pub options: UnnestOptions,
    pub names: Vec<String>,
}

impl UnnestOp {
    pub(crate) fn operator(&self) -> Result<Unnest> {
        Unnest::new(&self.input, &self.lists, &self.structs, &self.options, &self.names)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GroupOp {
    pub plan: GroupPlan,
    /// The ids of empty grouping sets, which have a row even without input.
    pub totals: Vec<u64>,
    /// Whether it merges partial results.
    pub is_second_phase: bool,
    /// Whether a total has no row while its input is empty, until the input ends.
    pub withholds_empty_totals: bool,
}

/// Its columns are an input, and a column of that.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct DeltaJoinOp {
    /// The first index of each input.
    pub inputs: Vec<NodeId>,
    /// Sets of columns that are equal.
    pub equal: Vec<Vec<(usize, usize)>>,
    /// The other conditions, as a filter over these columns. The lookups apply them.
    pub condition: Option<(Vec<(usize, usize)>, FusedChain)>,
    pub columns: Vec<(usize, usize)>,
    /// The path of the input that changes first in an epoch, which gives the whole result if it gets all rows of `start`.
    pub start: IndexLayout,
    pub path: Vec<IndexLookupPlan>,
    pub first_lookup: NodeId,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AsOfOp {
    pub plan: AsOfPlan,
    /// The right column that says whether a version passes its filters.
    pub filter: Option<usize>,
    /// If the left side retracts rows: the columns that a retraction repeats, and what to do with an unknown one.
    pub retractions: Option<(Vec<usize>, Consistency)>,
}

/// Joins the table that `plan.right` names. The connector's options are not compared.
#[derive(Clone, Debug)]
pub(crate) struct LookupOp {
    pub plan: LookupPlan,
    pub deferral: Option<Deferral>,
    /// The source or the constant rows that it looks up. Not compared.
    pub table: Box<StreamOp>,
}

impl PartialEq for LookupOp {
    fn eq(&self, other: &Self) -> bool {
        let LookupPlan { left, retractions, right, access, options, policy, condition, is_outer, output } = &self.plan;
        let theirs = &other.plan;
        let by_key = |access: &Access| match access {
            Access::Whole(_) => None,
            Access::ByKey { found, asked, .. } => Some((found.clone(), asked.clone())),
        };

        // Sizes and intervals of the cache are tuning.
        let cache = |options: &LookupOptions| discriminant::<Caching>(&options.cache);
        (left, retractions, right, policy) == (&theirs.left, &theirs.retractions, &theirs.right, &theirs.policy)
            && (condition, is_outer, output) == (&theirs.condition, &theirs.is_outer, &theirs.output)
            && by_key(access) == by_key(&theirs.access)
            && cache(options) == cache(&theirs.options)
            && self.deferral == other.deferral
    }
}
