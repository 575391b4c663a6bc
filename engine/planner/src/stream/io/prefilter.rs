//! Drops the rows of a changelog that no reader wants, and the columns that only decide that, before the job stores it. A table
//! must ask for that, as it rules out most edits of the filters.
//!
//! A retraction has the values of its insert, so a deterministic condition passes both or neither. With a primary key, the
//! filter runs in `KnownRows`, which checks that.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result as PlanResult, ScalarValue};
use datafusion::logical_expr::utils::{conjunction, disjunction, split_conjunction};
use datafusion::logical_expr::{Expr, Filter, LogicalPlan, Projection, TableScan, lit};
use serde::{Deserialize, Serialize};
use tiderace_base::key::KeyCodec;

use super::changelog::varies;
use crate::bind::context::{Leaf, LeafKind};
use crate::bind::table::PlannedTable;
use crate::catalog::ColumnSource;
use crate::error::Result;
use crate::expr::fallible::can_fail;
use crate::expr::marks::Mark;
use crate::expr::{clock, column_at, free_name};
use crate::optimize::time_join::TimeJoin;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::join::partial_functions::under_own_policy;
use crate::stream::phrase::digest;
use crate::stream::properties::{Stream, TimeRole};
use crate::stream::sql_text::spell;
use crate::stream::temporal_filter;
use crate::tree::Walk;
use crate::user_functions::call::UserCall;

/// With more alternatives or conditions than this, a table is kept whole.
const CONDITIONS_MAX: usize = 64;

/// Which rows of a changelog a job keeps. Conditions are digests, as checkpoints store this and a constant may be secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Prefilter {
    /// A row is kept if it meets all conditions of one of these. Without any, all rows are kept.
    alternatives: BTreeSet<BTreeSet<String>>,
    /// The conditions whose result is kept instead of their columns.
    folded: BTreeSet<String>,
}

impl Prefilter {
    /// Whether it keeps only a part of the rows that `other` keeps.
    pub(crate) fn narrows(&self, other: &Self) -> bool {
        let is_covered = |own: &BTreeSet<String>| other.alternatives.iter().any(|theirs| theirs.is_subset(own));
        !self.alternatives.is_empty() && self.alternatives != other.alternatives && self.alternatives.iter().all(is_covered)
    }
}

/// What one scan of a table wants. Columns are unqualified.
#[derive(Default)]
struct Demand {
    conditions: Vec<Expr>,
    /// The columns that are read behind the filter, if that directly follows the scan.
    columns: Option<BTreeSet<String>>,
}

/// The prefilters of a job, by table.
#[derive(Default)]
pub(crate) struct Prefilters {
    demands: HashMap<String, Vec<Demand>>,
    /// Those of the job's checkpoint. The new ones use no other conditions, so that the stored rows stay valid.
    pub stored: BTreeMap<String, Prefilter>,
    pub chosen: BTreeMap<String, Prefilter>,
    /// The folded conditions, and the column with their result.
    folded: HashMap<String, (Vec<Expr>, usize)>,
}

impl Prefilters {
    /// Notes what a query wants of each table.
    pub(crate) fn add(&mut self, query: &LogicalPlan) {
        self.walk(query, None, true);
    }

    fn walk(&mut self, plan: &LogicalPlan, above: Option<&Projection>, may_filter: bool) {
        if let Some((table, _)) = table_scan(plan) {
            return self.demands.entry(table.to_owned()).or_default().push(Demand::default());
        }

        if let LogicalPlan::Filter(filter) = plan
            && let Some((table, demand)) = demand_of(filter, above).filter(|_| may_filter)
        {
            return self.demands.entry(table.to_owned()).or_default().push(demand);
        }

        // A time join picks among all versions of a row before it filters.
        if let Some(join) = TimeJoin::of(plan) {
            self.walk(&join.left, None, may_filter);
            return self.walk(&join.right, None, false);
        }

        let projection = if let LogicalPlan::Projection(projection) = plan { Some(projection) } else { None };
        for input in plan.inputs() {
            self.walk(input, projection, may_filter);
        }
    }
}

fn table_scan(plan: &LogicalPlan) -> Option<(&str, &TableScan)> {
    let LogicalPlan::TableScan(scan) = plan else { return None };
    scan.source.downcast_ref::<Leaf>().filter(|leaf| leaf.kind == LeafKind::Table).map(|leaf| (leaf.name.as_str(), scan))
}

/// The table that `filter` reads, directly or through a projection.
fn demand_of<'p>(filter: &'p Filter, above: Option<&Projection>) -> Option<(&'p str, Demand)> {
    let (table, predicate, columns) = match filter.input.as_ref() {
        LogicalPlan::Projection(below) => {
            let (table, _) = table_scan(&below.input)?;
            let inlined = |column: &Column| Some(below.expr[below.schema.maybe_index_of_column(column)?].clone().unalias());
            (table, replace_columns(filter.predicate.clone(), inlined).ok()?, None)
        }
        input => {
            let (table, scan) = table_scan(input)?;
            let columns = match above {
                Some(above) => above.expr.iter().flat_map(Expr::column_refs).map(|column| column.name.clone()).collect(),
                None => scan.projected_schema.fields().iter().map(|field| field.name().clone()).collect(),
            };
            (table, filter.predicate.clone(), Some(columns))
        }
    };

    let conditions = split_conjunction(&predicate).into_iter().map(unqualified).collect::<PlanResult<_>>().ok()?;
    Some((table, Demand { conditions, columns }))
}

fn replace_columns(expr: Expr, with: impl Fn(&Column) -> Option<Expr>) -> PlanResult<Expr> {
    let done = expr.transform_up(|part| Ok(part.try_as_col().and_then(&with).map_or(Transformed::no(part), Transformed::yes)));
    Ok(done?.data)
}

fn named(name: &str) -> Expr {
    Expr::Column(Column::new_unqualified(name))
}

fn unqualified(condition: &Expr) -> PlanResult<Expr> {
    replace_columns(condition.clone().unalias_nested().data, |column| Some(named(&column.name)))
}

/// A condition that may run before the rows are stored.
struct Condition {
    expr: Expr,
    digest: String,
    /// The columns of the table that it reads.
    columns: BTreeSet<usize>,
    can_fail: bool,
}

impl Condition {
    fn new(expr: &Expr, table: &PlannedTable, source: &Stream) -> Option<Self> {
        let columns: BTreeSet<usize> =
            expr.column_refs().iter().map(|column| table.schema.index_of(&column.name).ok()).collect::<Option<_>>()?;

        // A computed column may hide that a delete lacks its values.
        let hides_nulls = |at: usize| table.computed[at].is_some();
        let is_user_call = |part: &Expr| Ok(matches!(part, Expr::ScalarFunction(call) if UserCall::of(&call.func).is_some()));
        let is_repeatable = !expr.is_volatile() && !clock::needs_time(expr) && !expr.exists(is_user_call).unwrap_or(true);

        (is_repeatable && !columns.iter().any(|at| varies(table, *at) || hides_nulls(*at))).then(|| Self {
            expr: expr.clone(),
            digest: digest(&spell(expr, source.names())),
            columns,
            can_fail: can_fail(expr, &source.schema),
        })
    }

    /// Also true for the rows that are an error: those for which it fails, and deletes that lack a value that it reads.
    fn lenient(&self, table: &PlannedTable) -> Expr {
        let is_unmarked = self.can_fail && Mark::of(&self.expr) != Some(Mark::TrueIfError);
        let own = if is_unmarked { Mark::TrueIfError.on(self.expr.clone()) } else { self.expr.clone() };
        let is_value = |at: &&usize| {
            !table.def.primary_key.contains(at) && !matches!(table.def.columns[**at].source, ColumnSource::Metadata { .. })
        };
        let nulls = self.columns.iter().filter(is_value).map(|at| named(table.schema.field(*at).name()).is_null());
        disjunction(nulls).filter(|nulls| *nulls != own).into_iter().fold(own, Expr::or)
    }
}

/// The conditions that readers have, in the order of their digests, and for each reader the indexes of its own.
fn conditions_of(
    demands: &[Demand],
    table: &PlannedTable,
    source: &Stream,
    stored: Option<&Prefilter>,
) -> (Vec<Condition>, BTreeSet<BTreeSet<usize>>) {
    let is_allowed =
        |one: &Condition| stored.is_none_or(|stored| stored.alternatives.iter().any(|set| set.contains(&one.digest)));

    let mut all: Vec<Condition> = Vec::new();
    for expr in demands.iter().flat_map(|demand| &demand.conditions) {
        if all.len() < CONDITIONS_MAX && all.iter().all(|known| known.expr != *expr) {
            all.extend(Condition::new(expr, table, source).filter(is_allowed));
        }
    }
    all.sort_by(|a, b| a.digest.cmp(&b.digest));

    let of_reader = |demand: &Demand| (0..all.len()).filter(|at| demand.conditions.contains(&all[*at].expr)).collect();
    let readers = demands.iter().map(of_reader).collect();
    (all, readers)
}

/// A changelog without what nobody reads.
pub(crate) struct Narrowed {
    pub stream: Stream,
    /// The columns of the table with which it begins.
    pub columns: Vec<usize>,
    /// Whether these are followed by the result of the folded conditions.
    pub has_result: bool,
    /// Whether it still has all rows, and a last column that says which are wanted.
    pub has_flag: bool,
}

/// Narrows `source`, whose first columns are the columns `wanted` of the table. `None` if the job keeps all its rows.
pub(crate) fn narrow(
    builder: &mut Builder<'_>,
    table: &PlannedTable,
    wanted: &[usize],
    source: &Stream,
    restores_metadata: bool,
) -> Result<Option<Narrowed>> {
    let name = &table.def.name;
    let prefilters = &builder.changelogs.prefilters;
    let demands = prefilters.demands.get(name).map_or(&[][..], Vec::as_slice);
    let stored = prefilters.stored.get(name);
    let (all, readers) = conditions_of(demands, table, source, stored);
    let is_filtered = (1..=CONDITIONS_MAX).contains(&readers.len()) && readers.iter().all(|own| !own.is_empty());
    let key = &table.def.primary_key;
    let has_flag = !key.is_empty();
    let is_routable = !key.iter().any(|at| varies(table, *at)) && KeyCodec::new(&table.schema, key).is_ok();

    // The node that restores metadata comes first, and would store all rows anyway.
    let is_possible = is_filtered && !(has_flag && (restores_metadata || !is_routable));

    // A job that lacks rows can't get them back, whatever its table says now.
    let is_wanted = || table.filters_changelog || stored.is_some() || !builder.uses(PlanRule::WholeChangelogs);
    if !(is_possible && builder.uses(PlanRule::FilteredChangelogs) && is_wanted()) {
        builder.changelogs.prefilters.chosen.insert(name.clone(), Prefilter::default());
        return Ok(None);
    }

    let is_widest = |own: &&BTreeSet<usize>| !readers.iter().any(|other| other != *own && other.is_subset(own));
    let alternatives: Vec<&BTreeSet<usize>> = readers.iter().filter(is_widest).collect();
    let predicate = alternatives.iter().filter_map(|own| conjunction(own.iter().map(|at| all[*at].lenient(table))));
    let predicate = disjunction(predicate).unwrap_or(lit(true));
    let mut stream = if has_flag { source.clone() } else { source.clone().filter(&predicate) };

    let is_foldable = |at: &usize| {
        let is_allowed = stored.is_none_or(|stored| stored.folded.contains(&all[*at].digest));
        is_allowed && !all[*at].can_fail && readers.iter().all(|own| own.contains(at))
    };
    let mut folded: Vec<&Condition> = (0..all.len()).filter(is_foldable).map(|at| &all[at]).collect();
    let is_needed = |position: &usize| {
        let column = wanted[*position];
        let name = table.schema.field(column).name();
        let is_read = |demand: &Demand| {
            let rest = demand.conditions.iter().filter(|expr| folded.iter().all(|one| one.expr != **expr));
            demand.columns.as_ref().is_none_or(|columns| columns.contains(name))
                || rest.flat_map(Expr::column_refs).any(|read| read.name == *name)
        };

        // Without a key, every column helps to tell rows apart.
        key.is_empty()
            || key.contains(&column)
            || source.roles[*position] != TimeRole::None
            || !folded.iter().any(|one| one.columns.contains(&column))
            || demands.iter().any(is_read)
    };

    let kept: Vec<usize> = (0..wanted.len()).filter(is_needed).collect();
    if kept.len() == wanted.len() {
        folded.clear();
    }

    let exprs: Vec<Expr> = folded.iter().map(|one| one.expr.clone()).collect();
    if has_flag {
        let result = conjunction(exprs.clone());
        stream = with_results(stream, &kept, result, wanted.len(), predicate).map_err(|e| builder.refuse(&e))?;
    }

    if !exprs.is_empty() {
        builder.changelogs.prefilters.folded.insert(name.clone(), (exprs, kept.len()));
    }

    let chosen = Prefilter {
        alternatives: alternatives.iter().map(|own| own.iter().map(|at| all[*at].digest.clone()).collect()).collect(),
        folded: folded.iter().map(|one| one.digest.clone()).collect(),
    };
    builder.changelogs.prefilters.chosen.insert(name.clone(), chosen);

    let columns = kept.iter().map(|at| wanted[*at]).collect();
    Ok(Some(Narrowed { stream: builder.materialize(stream)?, columns, has_result: !folded.is_empty(), has_flag }))
}

/// The columns `kept`, the result of `folded`, the hidden columns from `width` on, and `is_wanted`.
fn with_results(stream: Stream, kept: &[usize], folded: Option<Expr>, width: usize, is_wanted: Expr) -> PlanResult<Stream> {
    let schema = stream.schema.clone();
    let column = |at: usize| (column_at(&schema, at), schema.field(at).clone());
    let result = |expr: Expr, name: &str| {
        let name = free_name(&schema, name);
        (expr.alias(&name), Arc::new(Field::new(name, DataType::Boolean, true)))
    };
    let own = kept.iter().copied().map(column).chain(folded.map(|expr| result(expr, "__passes")));
    let (exprs, fields): (Vec<_>, Vec<_>) =
        own.chain((width..schema.fields().len()).map(column)).chain([result(is_wanted, "__is_wanted")]).unzip();
    stream.project(&exprs, &Arc::new(DFSchema::from_unqualified_fields(fields.into(), HashMap::new())?))
}

/// Describes the output of the node that applies the flag of a [`Narrowed`] stream.
pub(crate) fn without_flag(mut stream: Stream) -> PlanResult<Stream> {
    let width = stream.roles.len() - 1;
    stream.roles.truncate(width);
    stream.shown.truncate(width);
    let schema = Arc::new(DFSchema::from_unqualified_fields(stream.schema.fields()[..width].into(), HashMap::new())?);
    Ok(Stream { base: schema.clone(), schema, ..stream })
}

/// Plans `filter` if it reads a table with folded conditions. The columns that were left out are NULL.
pub(crate) fn filtered_scan(builder: &mut Builder<'_>, filter: &Filter) -> Result<Option<Stream>> {
    let Some((table, scan)) = table_scan(&filter.input) else { return Ok(None) };
    let source = builder.source(table)?;
    let Some((folded, result)) = builder.changelogs.prefilters.folded.get(table) else { return Ok(None) };

    let is_open = |part: &&Expr| !unqualified(part).is_ok_and(|part| folded.contains(&part));
    let rest = conjunction(split_conjunction(&filter.predicate).into_iter().filter(is_open).cloned());
    let passes = column_at(&source.schema, *result);
    let stream = padded(source.filter(&passes), &scan.projected_schema).map_err(|e| builder.refuse(&e))?;
    let Some(rest) = rest else { return Ok(Some(stream)) };

    let rest = under_own_policy(builder, &stream, &rest)?;
    temporal_filter::filter(builder, stream, &rest).map(Some)
}

/// `stream` with the columns of `schema`, so that later steps find theirs in the same places.
fn padded(stream: Stream, schema: &DFSchema) -> PlanResult<Stream> {
    let mut exprs = Vec::new();
    let mut fields = Vec::new();
    for (table, field) in schema.iter() {
        let is_kept = stream.schema.has_column_with_unqualified_name(field.name());
        exprs.push(if is_kept { named(field.name()) } else { lit(ScalarValue::try_from(field.data_type())?) });
        fields.push((table.cloned(), Arc::new(field.as_ref().clone().with_nullable(field.is_nullable() || !is_kept))));
    }

    let notes = stream.notes.clone();
    let padded = stream.project(&exprs, &Arc::new(DFSchema::new_with_metadata(fields, HashMap::new())?))?;
    Ok(Stream { notes, ..padded })
}
