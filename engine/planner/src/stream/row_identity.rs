//! Carries the columns that tell changing rows apart to an operator with a time to live.
//!
//! Such an operator skips the delete of a row that has expired. If it kept only the columns that it reads, that delete would remove
//! a live row with the same values instead. It announces itself before its input is planned ([`Identities::reader_ttl_us`]), so
//! that the nodes in between [`pass`] these columns on, after those that the query sees.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use datafusion::common::{DFSchema, DFSchemaRef};

use super::builder::Builder;
use super::io::readers::Reader;
use super::op::StreamOp;
use super::plan::StreamNode;
use super::properties::{ChangeKind, Stream, TimeRole};
use super::rank::narrowed;
use crate::bind::table::PlannedTable;
use crate::catalog::ColumnSource;
use crate::compile::LogicalStep;
use crate::error::{Code, Result};
use crate::expr::{self, column_at, free_name, plain_column};
use crate::ids::NodeId;
use crate::operators::PORT_MAIN;
use crate::operators::join::{Alone, JoinColumn, JoinKind, JoinPlan};
use crate::parse::interval;
use crate::settings::version::PlanRule;

/// What tells the rows of a job's nodes apart, and who needs that.
#[derive(Debug, Default)]
pub(crate) struct Identities {
    /// The shortest time to live of the operators that will read the rows being planned.
    pub reader_ttl_us: Option<i64>,
    /// The nodes that were planned for such a reader.
    for_reader: HashSet<NodeId>,
    columns: HashMap<NodeId, Vec<usize>>,
}

impl Identities {
    /// Announces one more reader of the rows that are planned next.
    pub(crate) fn add_reader(&mut self, ttl_us: Option<i64>) {
        self.reader_ttl_us = self.reader_ttl_us.into_iter().chain(ttl_us).min();
    }

    pub(crate) fn add_node(&mut self, node: NodeId) {
        self.for_reader.extend(self.reader_ttl_us.map(|_| node));
    }

    pub(crate) fn remove_node(&mut self, node: NodeId) {
        self.for_reader.remove(&node);
        self.columns.remove(&node);
    }
}

/// The columns that identify a row of a changing table: its primary key, or else all that it stores.
pub(crate) fn of_table(table: &PlannedTable) -> Vec<usize> {
    let def = &table.def;
    let physical = (0..def.columns.len()).filter(|at| matches!(def.columns[*at].source, ColumnSource::Physical));
    if def.primary_key.is_empty() { physical.collect() } else { def.primary_key.clone() }
}

/// The shortest time to live in the job.
fn shortest_ttl_us(builder: &Builder<'_>) -> Option<i64> {
    let all = [Some(builder.joins.state_ttl_us), builder.joins.ttl_us, builder.changelogs.readers.shortest_hint_us];
    all.into_iter().flatten().filter(|us| *us > 0).min()
}

/// If the rows of a table or a stream may reach an operator with a time to live, the shortest that this can have.
pub(crate) fn ttl_us_behind(builder: &Builder<'_>, name: &str) -> Option<i64> {
    let may_expire = |reader| matches!(reader, Reader::Groups | Reader::Expiring | Reader::Rows);
    shortest_ttl_us(builder).filter(|_| builder.changelogs.readers.kinds(name).any(may_expire))
}

/// Notes what identifies the rows of a node, if `stream` is its direct output: a unique key, or else `columns`.
pub(crate) fn note(builder: &mut Builder<'_>, stream: &Stream, columns: Option<Vec<usize>>) {
    let is_direct = stream.steps.is_empty() && stream.window.is_none() && stream.port == PORT_MAIN;
    if let Some(columns) = stream.unique_keys.first().cloned().or(columns).filter(|_| is_direct) {
        builder.identities.columns.entry(stream.node).or_insert(columns);
    }
}

/// The columns that tell the changing rows of a node apart, if it has them.
fn of_node(builder: &Builder<'_>, id: NodeId) -> Option<Vec<usize>> {
    use StreamOp as Op;

    if let Some(columns) = builder.identities.columns.get(&id) {
        return Some(columns.clone());
    }

    let node = &builder.plan[id];
    let input = node.inputs.first()?.from;
    let all = || Some((0..node.schema.fields().len()).collect());
    match node.op {
        Op::GroupAggregate(_) | Op::Distinct(_) | Op::WindowAggregate { .. } | Op::SessionAggregate { .. } => all(),
        Op::Intersect(_) | Op::Except(_) => all(),
        // They choose the rows to retract by their values.
        Op::TemporalFilter(_) | Op::TopN(_) | Op::Deduplicate(_) | Op::ChangingOver { .. }
            if builder.plan[input].changes == ChangeKind::Append =>
        {
            all()
        }
        // Their columns begin with those of their input.
        Op::TemporalFilter(_)
        | Op::TopN(_)
        | Op::Deduplicate(_)
        | Op::ChangingOver { .. }
        | Op::KnownRows { .. }
        | Op::WindowAssign { .. }
        | Op::EmitEvery { .. }
        | Op::EmitAfterWatermark { .. }
        | Op::RowTimes { .. }
        | Op::LookupJoin(_)
        | Op::BroadcastJoin(_) => of_node(builder, input),
        Op::AsOfJoin(_) | Op::TemporalJoin(_) if node.changes == ChangeKind::Retract => of_node(builder, input),
        Op::Source(_) | Op::Values(_) | Op::Sink(_) | Op::Materialize(_) => None,
        Op::Chain { .. } | Op::Union | Op::Unnest(_) | Op::Untimed => None,
        Op::UpsertOrder(_) | Op::UpsertNormalize { .. } | Op::RestoreMetadata { .. } => None,
        Op::DeletedKeys(_) | Op::LastChanges(_) | Op::UpsertMaterialize { .. } | Op::NetChanges => None,
        Op::LocalAggregate(_) | Op::LocalDistinct { .. } | Op::DistinctCount { .. } | Op::SessionAssign(_) => None,
        Op::Join(_) | Op::CrossJoin(_) | Op::WindowJoin(_) | Op::IntervalJoin(_) => None,
        Op::Index { .. } | Op::IndexLookup(_) | Op::DeltaJoin(_) => None,
        Op::AsOfJoin(_) | Op::TemporalProbe(_) | Op::TemporalJoin(_) => None,
        Op::TimeSort { .. } | Op::FinalSort { .. } | Op::FirstRows { .. } | Op::WindowTopN(_) | Op::RunningOver { .. } => None,
        Op::MatchRecognize(_) => None,
    }
}

/// Whether a stream that was planned earlier also serves the present reader. If not, it is planned again.
pub(crate) fn is_reusable(builder: &Builder<'_>, stream: &Stream) -> bool {
    builder.identities.reader_ttl_us.is_none()
        || stream.kind == ChangeKind::Append
        || !stream.unique_keys.is_empty()
        // Planned again, it would be another window.
        || stream.window.is_some()
        || builder.identities.for_reader.contains(&stream.node)
        || of_node(builder, stream.node).is_some()
        || !builder.uses(PlanRule::ExpiringRowIdentity)
}

/// The columns that tell the rows of `stream` apart, if its steps keep them.
pub(crate) fn kept_by_steps(builder: &Builder<'_>, stream: &Stream) -> Option<Vec<usize>> {
    shortest_ttl_us(builder).filter(|_| stream.kind == ChangeKind::Retract)?;
    let (wide, columns) = through_steps(builder, stream.clone(), of_node(builder, stream.node)?).ok()?;
    (wide.roles.len() == stream.roles.len()).then_some(columns)
}

/// For an operator with a time to live: `stream`, followed by any further columns that its rows need to be told apart, and all such
/// columns. `None` if there are none to keep. `is_kept` says which columns of `stream` the operator stores in any case.
pub(crate) fn carry(
    builder: &Builder<'_>,
    stream: Stream,
    ttl_us: i64,
    is_kept: impl Fn(usize) -> bool,
) -> Result<(Stream, Option<Vec<usize>>)> {
    let is_keyed = stream.kind == ChangeKind::Append || !stream.unique_keys.is_empty();
    let late_us = if is_keyed { None } else { latest_ambiguous_delete_us(builder, stream.node).filter(|us| *us > ttl_us) };
    let (stream, columns) = widen(builder, stream, is_kept)?;
    if is_keyed || columns.is_some() && late_us.is_none() || !builder.uses(PlanRule::ExpiringRowIdentity) {
        return Ok((stream, columns));
    }

    let time = |us| interval::literal(0, 0, us);
    let (why, hint) = match late_us {
        Some(us) => (
            format!("a join before it retracts rows without a key after up to {}", time(us)),
            "make this time to live at least as long as the join's, or turn it off with a STATE_TTL hint of '0'",
        ),
        None => (
            "no column that reaches it tells its changing rows apart".to_owned(),
            "turn this time to live off with a STATE_TTL hint of '0'",
        ),
    };

    let what =
        format!("in the operator with a time to live of {}, the delete of an expired row could remove a live one", time(ttl_us));
    Err(builder.unsupported(Code::Unsupported, &format!("{what}: {why}"), hint))
}

/// Like [`carry`] for a node on the way to such an operator. It emits all columns of its input, and [`hide`]s the further ones.
pub(crate) fn pass(builder: &Builder<'_>, stream: Stream) -> Result<(Stream, Option<Vec<usize>>)> {
    if builder.identities.reader_ttl_us.is_some() { widen(builder, stream, |_| true) } else { Ok((stream, None)) }
}

/// `stream` without the columns beyond those of `schema`.
pub(crate) fn hide(builder: &Builder<'_>, stream: Stream, schema: &DFSchemaRef) -> Result<Stream> {
    if stream.roles.len() > schema.fields().len() { narrowed(builder, stream, Vec::new(), schema) } else { Ok(stream) }
}

fn widen(builder: &Builder<'_>, stream: Stream, is_kept: impl Fn(usize) -> bool) -> Result<(Stream, Option<Vec<usize>>)> {
    if stream.kind == ChangeKind::Append {
        return Ok((stream, None));
    }

    let are_kept = |columns: &[usize]| columns.iter().all(|at| *at < stream.roles.len() && is_kept(*at));
    let key = stream.unique_keys.iter().find(|key| are_kept(key)).or(stream.unique_keys.first());
    let (widened, columns) = match (key, of_node(builder, stream.node)) {
        (Some(key), _) => (stream.clone(), key.clone()),
        (None, Some(columns)) => through_steps(builder, stream.clone(), columns).map_err(|e| builder.refuse(&e))?,
        (None, None) => return Ok((stream, None)),
    };
    Ok(if are_kept(&columns) || builder.uses(PlanRule::ExpiringRowIdentity) { (widened, Some(columns)) } else { (stream, None) })
}

/// The longest time after which a join before `node` retracts an append-only row that it doesn't tell from equal ones.
fn latest_ambiguous_delete_us(builder: &Builder<'_>, node: NodeId) -> Option<i64> {
    let passes_rows = |node: &StreamNode| {
        use StreamOp as Op;
        let has_own_rows =
            matches!(node.op, Op::GroupAggregate(_) | Op::Distinct(_) | Op::Deduplicate(_) | Op::Intersect(_) | Op::Except(_));
        node.changes == ChangeKind::Retract && !has_own_rows
    };

    let of_join = |join: &JoinPlan| {
        let is_ambiguous = |side: &usize| {
            let is_alone = join.sides[*side].alone != Alone::Never;
            let has_key = (0..join.null_safe.len()).all(|at| join.columns.contains(&JoinColumn::Key(*side, at)));
            let is_shown = is_alone || join.kind == JoinKind::Pairs;
            join.sides[*side].append_only && (is_shown && join.retracts_expired || is_alone && !has_key)
        };
        (0..2).filter(is_ambiguous).filter_map(|side| join.sides[side].ttl_us).max()
    };
    builder.plan.upstream(node, passes_rows).filter_map(|node| node.op.as_join()).filter_map(of_join).max()
}

/// Makes the window and each step of `stream` pass these columns of its node on. Returns where they end up.
pub(crate) fn through_steps(
    builder: &Builder<'_>,
    mut stream: Stream,
    mut columns: Vec<usize>,
) -> datafusion::common::Result<(Stream, Vec<usize>)> {
    let of_node = &builder.plan[stream.node].text.shown;
    let shown: Vec<String> = columns.iter().map(|at| of_node.get(*at).unwrap_or(stream.base.field(*at).name()).clone()).collect();
    let name = |columns: &[usize], at: usize| columns.iter().position(|column| *column == at).map(|part| shown[part].clone());

    let mut input = stream.base.clone();
    if let Some(window) = &mut stream.window {
        let width = window.input.fields().len();
        let output = window.output.clone();
        let wide = widen_steps(&mut window.before, input, &mut columns)?;
        if wide.fields().len() > width {
            let fields = output.iter().take(width).chain(wide.iter().skip(width)).chain(output.iter().skip(width));
            let fields = fields.map(|(table, field)| (table.cloned(), field.clone())).collect();
            window.output = Arc::new(DFSchema::new_with_metadata(fields, output.metadata().clone())?);
            window.input = with_rest_of(&window.input, &wide)?;
            window.shown.extend((width..wide.fields().len()).filter_map(|at| name(&columns, at)));
            stream.steps.insert(0, LogicalStep::Project(expr::columns(&output), output));
        }

        input = window.output.clone();
    }

    let wide = widen_steps(&mut stream.steps, input, &mut columns)?;
    stream.schema = with_rest_of(&stream.schema, &wide)?;

    for at in stream.roles.len()..stream.schema.fields().len() {
        stream.roles.push(TimeRole::None);
        stream.shown.extend(name(&columns, at));
    }

    Ok((stream, columns))
}

/// Makes `steps` pass `columns` of `input` on, and updates their indexes. Returns the columns after the last step.
fn widen_steps(
    steps: &mut [LogicalStep],
    mut input: DFSchemaRef,
    columns: &mut [usize],
) -> datafusion::common::Result<DFSchemaRef> {
    for step in steps {
        match step {
            LogicalStep::Filter(_) => {}
            LogicalStep::Rename(schema) => {
                *schema = with_rest_of(schema, &input)?;
                input = schema.clone();
            }
            LogicalStep::Project(exprs, schema) => {
                for at in columns.iter_mut() {
                    let source = |expr| input.maybe_index_of_column(plain_column(expr)?);
                    let copy = exprs.iter().position(|expr| source(expr) == Some(*at));
                    if copy.is_none() {
                        let name = free_name(schema, &format!("__row{}", exprs.len()));
                        let field = input.field(*at).as_ref().clone().with_name(&name);
                        exprs.push(column_at(&input, *at).alias(name));
                        *schema = Arc::new(schema.join(&DFSchema::from_unqualified_fields(vec![field].into(), HashMap::new())?)?);
                    }
                    *at = copy.unwrap_or(exprs.len() - 1);
                }

                input = schema.clone();
            }
        }
    }

    Ok(input)
}

/// `schema`, followed by the columns of `wider` beyond its own.
fn with_rest_of(schema: &DFSchemaRef, wider: &DFSchema) -> datafusion::common::Result<DFSchemaRef> {
    let fields = schema.iter().chain(wider.iter().skip(schema.fields().len()));
    let fields = fields.map(|(table, field)| (table.cloned(), field.clone())).collect();
    DFSchema::new_with_metadata(fields, schema.metadata().clone()).map(Arc::new)
}
