//! Equi-joins, and the constructs planned as such: subqueries, INTERSECT and EXCEPT.

pub(crate) mod delta;
pub(crate) mod input;
pub(crate) mod order;
pub(crate) mod partial_functions;
pub(crate) mod set_operation;
pub(crate) mod ttl;

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::{DFSchema, DFSchemaRef};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{Expr, Filter, Join, JoinType, LogicalPlan};

use self::input::JoinInput;
use super::builder::{Builder, with_types};
use super::emission::{Emission, EmissionMode};
use super::implied_bounds::DerivedEnd;
use super::properties::{ChangeKind, Stream, TimeRole};
use super::sql_text::{Names, spell};
use super::{rank, row_identity, window_assign};
use crate::compile;
use crate::error::{Code, Result};
use crate::expr::plain_column;
use crate::ids::NodeId;
use crate::normalize::unique_names;
use crate::operators::PORT_MAIN;
use crate::operators::chain::{FusedChain, Step};
use crate::operators::join::{Alone, JoinColumn, JoinKind, JoinPlan, JoinWindow, LateRows, Residual};
use crate::optimize::join_condition::Condition;
use crate::parse::interval;
use crate::runtime::graph::Route;
use crate::settings::version::PlanRule;
use crate::stream::op::StreamOp;
use crate::stream::phrase::reworded;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::plan::StreamNode;

/// Plans both inputs of a join.
pub(crate) fn plan_inputs(builder: &mut Builder<'_>, join: &Join) -> Result<[Stream; 2]> {
    let reader_ttl_us = builder.identities.reader_ttl_us;
    let is_shown = shown_sides(join.join_type);
    let mut input = |plan: &LogicalPlan, is_shown: bool| {
        builder.identities.reader_ttl_us = builder.joins.ttl_us_of(plan);
        builder.identities.add_reader(reader_ttl_us.filter(|_| is_shown));
        builder.build(plan, &Emission::default())
    };

    let streams = [input(&join.left, is_shown[0])?, input(&join.right, is_shown[1])?];
    builder.identities.reader_ttl_us = reader_ttl_us;
    Ok(streams)
}

/// For each input, whether the result has its columns.
fn shown_sides(kind: JoinType) -> [bool; 2] {
    let (_, kind, alone) = kind_of(kind);
    alone.map(|alone| kind == JoinKind::Pairs || alone != Alone::Never)
}

/// Plans a join without time bounds, or a window join.
pub(crate) fn plan(builder: &mut Builder<'_>, join: &Join, emission: &Emission) -> Result<Stream> {
    let streams = plan_inputs(builder, join)?;
    if let Some(filtered) = with_filter_behind(join, &streams).map_err(|e| builder.refuse(&e))? {
        return builder.build(&filtered, emission);
    }

    let mut condition = Condition::of(join).map_err(|e| builder.refuse(&e))?;
    partial_functions::test_keys_on_pairs(builder, join, &mut condition);
    builder.order_join_keys(&mut condition);
    if condition.is_volatile() {
        return Err(builder.unsupported(
            Code::NonDeterministic,
            "a join condition cannot call a non-deterministic function (now(), random(), uuid())",
            "compute it as a column of one side, in a subquery",
        ));
    }

    let (name, kind, alone) = kind_of(join.join_type);
    let is_shown = shown_sides(join.join_type);
    let derived = DerivedEnd::of_join(builder, &streams, &condition.keys, ttl::is_hinted(join));
    if let Some((key, ends)) = &derived {
        condition.null_safe.push(condition.null_safe[*key]);
        for (keys, end) in condition.keys.iter_mut().zip(ends) {
            keys.push(end.expr.clone());
        }
    }

    let has_window = |(stream, keys): (&Stream, &Vec<Expr>)| {
        let mut columns = keys.iter().filter_map(|key| stream.schema.maybe_index_of_column(plain_column(key)?));
        columns.any(|at| matches!(stream.roles[at], TimeRole::WindowEnd(_)))
    };
    let may_expire = derived.is_none() && !streams.iter().zip(&condition.keys).all(has_window);
    let expires = [&join.left, &join.right].map(|side| builder.joins.ttl_us_of(side).filter(|_| may_expire));
    let [left, right] = streams;
    let mut inputs = [
        JoinInput::place(builder, left, 0, &condition, is_shown[0], emission.wants_late, expires[0])?,
        JoinInput::place(builder, right, 1, &condition, is_shown[1], emission.wants_late, expires[1])?,
    ];
    if condition.null_safe.len() > 1 || condition.residual.is_some() {
        for (input, keys) in inputs.iter().zip(&condition.keys) {
            partial_functions::explain_keys(builder, input.placed.node, keys, &input.logical, partial_functions::TEST_ON_PAIRS);
        }
    }

    for (input, end) in inputs.iter_mut().zip(derived.iter().flat_map(|(_, ends)| ends)) {
        input.placed.roles[input.key_count - 1] = TimeRole::WindowEnd(end.id);
    }

    let window = window_of(&inputs, emission);
    let ttls_us = match window {
        Some(_) => ttl::refuse_hints(builder, join).map(|()| [None; 2])?,
        None => [&join.left, &join.right].map(|side| builder.joins.ttl_us_of(side)),
    };

    let mut outputs = Outputs::of(&inputs, is_shown, alone, window.as_ref());
    let identity = outputs.add_identity(builder, &inputs, is_shown, alone, ttls_us, window.is_some());
    let Outputs { columns, fields, roles, shown } = outputs;

    let residual = condition.residual.as_ref().map(|rest| residual(rest, &inputs)).transpose().map_err(|e| builder.refuse(&e))?;
    let (residual, rest): (Option<Residual>, Option<String>) = residual.unzip();
    let plan = JoinPlan {
        kind,
        sides: [0, 1].map(|side| inputs[side].side(alone[side], ttls_us[side])),
        null_safe: condition.null_safe.clone(),
        residual,
        columns,
        output: Arc::new(Schema::new(fields)),
        window,
        retracts_expired: builder.joins.retracts_expired(),
        cross_rows_max: builder.joins.cross_rows_max,
        consistency: builder.consistency,
    };

    let mut info = describe(name, &plan, &inputs, rest).shown(&shown);
    info.text.reasons = builder.order_reasons.get(join).cloned().unwrap_or_default();

    let unique_keys = unique_keys(&plan, &inputs);
    let has_more = plan.columns.len() > join.schema.fields().len();
    let schema = if has_more { rank::widened(builder, &join.schema, &plan.output)? } else { join.schema.clone() };
    let mut stream = add(builder, plan, &inputs, info, &schema, emission)?;
    if stream.kind == ChangeKind::Retract && builder.joins.nets_changes {
        stream.node = net_changes(builder, &stream);
    }

    let stream = Stream { roles, unique_keys, ..stream };
    row_identity::note(builder, &stream, identity);
    if has_more { rank::narrowed(builder, stream, Vec::new(), &join.schema) } else { Ok(stream) }
}

/// The columns of a join's result.
struct Outputs {
    columns: Vec<JoinColumn>,
    fields: Vec<Field>,
    roles: Vec<TimeRole>,
    shown: Vec<String>,
}

impl Outputs {
    fn of(inputs: &[JoinInput; 2], is_shown: [bool; 2], alone: [Alone; 2], window: Option<&JoinWindow>) -> Self {
        let mut columns = Vec::new();
        let mut fields = Vec::new();
        let mut roles = Vec::new();
        let mut shown = Vec::new();

        for (side, input) in inputs.iter().enumerate().filter(|(side, _)| is_shown[*side]) {
            let is_padded = alone[1 - side] != Alone::Never;
            for (at, role) in input.logical.roles.iter().enumerate() {
                let (column, field) = input.column(at);
                columns.push(column);
                fields.push(field.clone().with_nullable(is_padded || field.is_nullable()));
                // A row may find its partner long after the watermark has passed its time, but not after its window has closed.
                let stays = !is_padded && window.is_some_and(|window| is_of_window(*role, input.placed.roles[window.end]));
                roles.push(if stays { *role } else { TimeRole::None });
            }
            shown.extend_from_slice(&input.logical.shown);
        }

        if alone.contains(&Alone::Marked) {
            columns.push(JoinColumn::Mark);
            fields.push(Field::new("has_match", DataType::Boolean, false));
            roles.push(TimeRole::None);
            shown.push("has_match".to_owned());
        }

        Self { columns, fields, roles, shown }
    }

    /// Returns the columns that tell rows apart, and adds those that a reader with a time to live may need for that.
    fn add_identity(
        &mut self,
        builder: &Builder<'_>,
        inputs: &[JoinInput; 2],
        is_shown: [bool; 2],
        alone: [Alone; 2],
        ttls_us: [Option<i64>; 2],
        has_window: bool,
    ) -> Option<Vec<usize>> {
        let Self { columns, fields, roles, shown } = self;
        let mut identity = Some(Vec::new());
        for (side, input) in inputs.iter().enumerate().filter(|(side, _)| is_shown[*side]) {
            let loses_partners = inputs[1 - side].placed.kind == ChangeKind::Retract
                || ttls_us[1 - side].is_some() && builder.joins.retracts_expired();
            let is_retracted_alone =
                alone[side] != Alone::Never && (loses_partners || !has_window && alone[side] != Alone::Matched);
            let places = match builder.identities.reader_ttl_us {
                _ if input.placed.kind == ChangeKind::Retract => input.identity.as_deref(),
                _ if !is_retracted_alone => Some([].as_slice()),
                // The join forgets the row before its reader does.
                Some(reader_us) if ttls_us[side].is_some_and(|us| us <= reader_us) => Some([].as_slice()),
                // Rows that have the same partners are retracted together.
                Some(_) => Some(input.compared.as_slice()),
                None => None,
            };
            identity = identity.filter(|_| places.is_some());

            for place in places.into_iter().flatten() {
                let (column, field) = input.placed_column(*place);
                let at = columns.iter().position(|known| *known == column).unwrap_or(columns.len());
                if at == columns.len() && builder.uses(PlanRule::ExpiringRowIdentity) {
                    columns.push(column);
                    fields.push(field.with_name(format!("__row{at}")).with_nullable(true));
                    roles.push(TimeRole::None);
                    shown.push(input.placed.shown[*place].clone());
                }
                identity = identity.filter(|_| at < columns.len()).map(|known| [known, vec![at]].concat());
            }
        }

        identity
    }
}

/// Moves some conjuncts of an inner join into a filter after it: those that aren't deterministic, and those that may fail for a
/// pair that never was in the result.
fn with_filter_behind(join: &Join, sides: &[Stream; 2]) -> datafusion::common::Result<Option<LogicalPlan>> {
    let (JoinType::Inner, Some(filter)) = (join.join_type, &join.filter) else { return Ok(None) };
    let changes = sides.iter().any(|side| side.kind == ChangeKind::Retract);
    let (behind, inside): (Vec<Expr>, Vec<Expr>) = split_conjunction(filter)
        .into_iter()
        .cloned()
        .partition(|part| part.is_volatile() || (changes && partial_functions::may_fail(part)));
    let Some(behind) = conjunction(behind) else { return Ok(None) };

    let join = LogicalPlan::Join(Join { filter: conjunction(inside), ..join.clone() });
    Ok(Some(LogicalPlan::Filter(Filter::try_new(behind, Arc::new(join))?)))
}

fn kind_of(kind: JoinType) -> (&'static str, JoinKind, [Alone; 2]) {
    use Alone::{Marked, Matched, Never, Unmatched};

    match kind {
        JoinType::Inner => ("inner", JoinKind::Pairs, [Never, Never]),
        JoinType::Left => ("left outer", JoinKind::Pairs, [Unmatched, Never]),
        JoinType::Right => ("right outer", JoinKind::Pairs, [Never, Unmatched]),
        JoinType::Full => ("full outer", JoinKind::Pairs, [Unmatched, Unmatched]),
        JoinType::LeftSemi => ("left semi", JoinKind::Existence, [Matched, Never]),
        JoinType::RightSemi => ("right semi", JoinKind::Existence, [Never, Matched]),
        JoinType::LeftAnti => ("left anti", JoinKind::Existence, [Unmatched, Never]),
        JoinType::RightAnti => ("right anti", JoinKind::Existence, [Never, Unmatched]),
        JoinType::LeftMark => ("left mark", JoinKind::Existence, [Marked, Never]),
        JoinType::RightMark => ("right mark", JoinKind::Existence, [Never, Marked]),
    }
}

/// The window, if a column of the key is the end of a window on both sides.
fn window_of(inputs: &[JoinInput; 2], emission: &Emission) -> Option<JoinWindow> {
    (0..inputs[0].key_count).find_map(|end| match inputs.each_ref().map(|input| input.placed.roles[end]) {
        [TimeRole::WindowEnd(left), TimeRole::WindowEnd(right)] if left.is_processing == right.is_processing => {
            Some(JoinWindow { end, is_processing: left.is_processing, late: emission.wants_late.then(|| late_rows(inputs, end)) })
        }
        _ => None,
    })
}

fn is_of_window(role: TimeRole, end: TimeRole) -> bool {
    matches!(role, TimeRole::WindowStart(id) | TimeRole::WindowEnd(id) | TimeRole::WindowTime(id) | TimeRole::Window(id) if end == TimeRole::WindowEnd(id))
}

/// Columns of both sides with the same name and type are one column.
fn late_rows(inputs: &[JoinInput; 2], end: usize) -> LateRows {
    let mut columns = Vec::<[Option<usize>; 2]>::new();
    let mut fields = Vec::<Field>::new();
    for (side, input) in inputs.iter().enumerate() {
        for (at, place) in input.places.iter().enumerate() {
            let mut field = input.column(at).1.with_nullable(true);
            let is_same = |other: &Field| other.name() == field.name() && other.data_type() == field.data_type();
            let column = fields.iter().position(is_same).filter(|same| columns[*same][side].is_none()).unwrap_or(fields.len());
            if column == fields.len() {
                let is_taken = |name: &str| name == "watermark" || fields.iter().any(|other| other.name() == name);
                if is_taken(field.name()) {
                    field.set_name(unique_names::numbered(field.name(), is_taken));
                }
                fields.push(field);
                columns.push([None; 2]);
            }

            columns[column][side] = Some(*place);
        }
    }

    fields.push(Field::new("watermark", inputs[0].placed.base.field(end).data_type().clone(), false));
    LateRows { columns, schema: Arc::new(Schema::new(fields)) }
}

/// The compiled condition, and its text.
fn residual(condition: &Expr, inputs: &[JoinInput; 2]) -> datafusion::common::Result<(Residual, String)> {
    let mut columns = Vec::new();
    let mut fields = Vec::new();
    let mut shown = Vec::new();
    for input in inputs {
        for at in input::read_by(Some(condition), &input.logical.schema) {
            let (column, field) = input.column(at);
            columns.push(column);
            fields.push((input.logical.schema.qualified_field(at).0.cloned(), Arc::new(field)));
            shown.push(input.qualified[at].clone());
        }
    }

    let number = Arc::new(Field::new("__pair", DataType::UInt32, false));
    fields.push((None, number.clone()));

    let schema = DFSchema::new_with_metadata(fields, Default::default())?;
    let predicate = compile::physical(&condition.clone().unalias_nested().data, &schema)?;
    let step = Step::Filter { predicate, keep: vec![columns.len()], schema: Arc::new(Schema::new(vec![number])) };
    let input: SchemaRef = schema.inner().clone();
    let filter = FusedChain::new(&input, vec![step], false);
    Ok((Residual { columns, input, filter }, spell(condition, Names { schema: &schema, shown: &shown })))
}

/// The unique keys of the result.
fn unique_keys(plan: &JoinPlan, inputs: &[JoinInput; 2]) -> Vec<Vec<usize>> {
    // Results of expired rows remain alongside those of their successors.
    if !plan.retracts_expired && plan.sides.iter().any(|side| side.ttl_us.is_some()) {
        return Vec::new();
    }

    let alone = plan.sides.each_ref().map(|side| side.alone != Alone::Never);
    if plan.kind == JoinKind::Existence {
        return inputs[usize::from(alone[1])].logical.unique_keys.clone();
    }

    let width = inputs[0].logical.roles.len();
    let of = |side: usize| {
        inputs[side].logical.unique_keys.iter().map(move |key| key.iter().map(|at| at + side * width).collect::<Vec<_>>())
    };

    let mut keys = Vec::new();
    for side in (0..2).filter(|side| !alone[1 - side] && inputs[1 - side].has_one_row_a_key) {
        keys.extend(of(side));
    }

    // In a full join, an unmatched row of each side may have a key of NULLs.
    if keys.is_empty() && alone != [true; 2] {
        keys.extend(of(0).zip(of(1)).map(|(left, right)| [left, right].concat()));
    }

    keys
}

fn describe(name: &str, plan: &JoinPlan, inputs: &[JoinInput; 2], residual: Option<String>) -> NodeInfo {
    let equalities = plan.null_safe.iter().enumerate().map(|(at, is_null_safe)| {
        let equals = if *is_null_safe { "IS NOT DISTINCT FROM" } else { "=" };
        format!("{} {equals} {}", inputs[0].key_names[at], inputs[1].key_names[at])
    });
    let keys: Vec<String> = equalities.collect();
    let mut info =
        NodeInfo::default().detail(if keys.is_empty() { name.to_owned() } else { format!("{name}, on {}", keys.join(" AND ")) });
    info.text.details.extend(residual.map(|condition| format!("pairs match if {condition}").into()));

    if keys.is_empty() && plan.visits_pairs() {
        info = info.detail(reworded(
            format!("the smaller side is limited to {} rows", plan.cross_rows_max),
            format!("the smaller side may have {} rows", plan.cross_rows_max),
        ));
    }

    let kept = inputs.each_ref().map(|input| match &input.placed.shown[input.key_count..][..input.value_count] {
        [] => "keys".to_owned(),
        values => format!("rows ({})", values.join(", ")),
    });
    let ttls_us = plan.sides.each_ref().map(|side| side.ttl_us);

    let bound = if plan.window.is_some() {
        Retention::watermark("a window's rows are forgotten when it closes".into())
    } else if ttls_us == [None; 2] {
        Retention::keys("a row is kept until its input deletes it".into())
    } else {
        let [left, right] =
            ttls_us.map(|ttl| ttl.map_or("until deleted".into(), |us| format!("for {}", interval::literal(0, 0, us))));
        let results = if plan.retracts_expired { "are retracted" } else { "stay" };
        let how = format!("left rows are kept {left}, right rows {right}; results of expired rows {results}");
        if ttls_us.contains(&None) { Retention::keys(how) } else { Retention::watermark(how) }
    };
    info.state(format!("left {}, right {}", kept[0], kept[1]), bound)
}

/// Adds the operator's node.
fn add(
    builder: &mut Builder<'_>,
    plan: JoinPlan,
    inputs: &[JoinInput; 2],
    info: NodeInfo,
    schema: &DFSchemaRef,
    emission: &Emission,
) -> Result<Stream> {
    check_emission(builder, plan.window.as_ref().map(|_| &plan), emission)?;
    let node = builder.plan.next_id();
    if let Some(late) = plan.window.as_ref().and_then(|window| window.late.as_ref()) {
        builder.late_outputs.push((node, late.schema.clone()));
    }
    let kind = if plan.emits_append_only() { ChangeKind::Append } else { ChangeKind::Retract };
    let route = if plan.null_safe.is_empty() { Route::Single } else { Route::Hash((0..plan.null_safe.len()).collect()) };
    let edges = inputs.iter().map(|input| Edge { from: input.placed.node, port: input.placed.port, route: route.clone() });
    let output = plan.output.clone();
    let shown = info.text.shown.clone();
    let base = with_types(schema, &output).map_err(|e| builder.refuse(&e))?;

    let start = plan.window.as_ref().and_then(|_| window_assign::start_of(&inputs[0].placed.roles, 0..inputs[0].key_count));
    builder.add(StreamOp::join(plan), edges.collect(), output, info.changes(kind));
    builder.plan[node].window_start = start;
    let roles = vec![TimeRole::None; shown.len()];
    Ok(Stream { shown, ..Stream::behind(node, base, roles, kind, inputs.iter().all(|input| input.placed.has_watermark)) })
}

fn check_emission(builder: &Builder<'_>, window_join: Option<&JoinPlan>, emission: &Emission) -> Result<()> {
    let wants_final_rows = matches!(emission.mode, EmissionMode::OnWindowClose | EmissionMode::AfterWatermark);
    let (what, hint) = if emission.lateness_us > 0 {
        (
            "ALLOW LATENESS is only supported for window aggregations, not for joins",
            "increase the tables' WATERMARK delay instead",
        )
    } else if window_join.is_none() && wants_final_rows {
        (
            "this EMIT clause requires a window, but this join has none",
            "join on window_start and window_end of both sides, or remove the clause",
        )
    } else if wants_final_rows && !window_join.is_some_and(JoinPlan::emits_append_only) {
        (
            "a window join over changing input cannot emit only final rows",
            "aggregate each side by its window first, or remove EMIT",
        )
    } else {
        return Ok(());
    };
    Err(builder.unsupported(Code::EmitNotPossible, what, hint))
}

/// Whether `node` may emit a row that pairs values from different points in time, and retract it in the same epoch.
pub(crate) fn halves_updates(builder: &Builder<'_>, node: NodeId) -> bool {
    // These emit the net change of an epoch.
    let passes = |node: &StreamNode| {
        node.changes == ChangeKind::Retract && !matches!(node.op, StreamOp::GroupAggregate(_) | StreamOp::NetChanges)
    };
    let joins = |node: &StreamNode| node.inputs.len() > 1 && node.is_stateful() || matches!(node.op, StreamOp::DeltaJoin(_));
    builder.plan.upstream(node, passes).any(joins)
}

fn net_changes(builder: &mut Builder<'_>, joined: &Stream) -> NodeId {
    let output = joined.base.inner().clone();
    let info = NodeInfo::default()
        .changes(joined.kind)
        .shown(&joined.shown)
        .detail("hides half-applied updates from expressions that may fail")
        .state("the changes of an epoch", Retention::watermark("emptied at each tick".into()));
    builder.add(StreamOp::NetChanges, vec![Edge { from: joined.node, port: PORT_MAIN, route: Route::Local }], output, info)
}
