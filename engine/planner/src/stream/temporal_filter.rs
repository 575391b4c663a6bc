//! Plans filters. Each condition that compares a row with the current time becomes an operator.

use arrow::datatypes::{DataType, Schema};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::utils::{conjunction, disjunction, split_binary, split_conjunction};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator, binary_expr, lit};

use super::builder::Builder;
use super::properties::{ChangeKind, Stream, TimeRole};
use super::rank::{Partitioned, narrowed};
use super::sql_text::spell;
use super::{known_rows, row_identity};
use crate::compile::physical;
use crate::error::{Code, Result};
use crate::expr::clock::{bind_time, hidden_fields, time_function};
use crate::expr::{literal, unqualified};
use crate::functions::{AT_TIME_ZONE, DATE_ADD, DATE_SUBTRACT, INTERVAL_LENGTH, TIME_CUT};
use crate::operators::chain::EPOCH_TIME_COLUMN;
use crate::operators::temporal_filter::TemporalFilterPlan;
use crate::stream::op::OnRetraction;
use crate::stream::op::StreamOp;
use crate::stream::phrase::reworded;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::plan::StateBound;
use crate::stream::plan::StreamPlan;
use crate::tree::Walk;

/// Functions that are monotonic in their time argument, with that argument's index.
const GROWING: &[(&str, usize)] = &[
    (AT_TIME_ZONE, 0),
    (DATE_ADD, 0),
    (DATE_SUBTRACT, 0),
    (TIME_CUT, 0),
    ("unix_timestamp", 0),
    ("date_trunc", 1),
    ("floor_time", 1),
    ("ceil_time", 1),
    ("date_bin", 1),
];

/// The rows for which a condition holds.
pub(crate) fn filter(builder: &mut Builder<'_>, mut stream: Stream, predicate: &Expr) -> Result<Stream> {
    if predicate.exists(|part| Ok(matches!(part, Expr::WindowFunction(_)))).unwrap_or(false) {
        return Err(builder.over());
    }

    if !has_present(predicate) {
        builder.check_deterministic(&stream, std::iter::once(predicate))?;
        return Ok(stream.filter(predicate));
    }

    let (temporal, plain): (Vec<&Expr>, Vec<&Expr>) =
        split_conjunction(predicate).into_iter().partition(|part| has_present(part));
    if let Some(plain) = conjunction(plain.into_iter().cloned()) {
        stream = filter(builder, stream, &plain)?;
    }

    let mut all = Vec::new();
    for condition in temporal {
        let (timed, others): (Vec<&Expr>, Vec<&Expr>) =
            split_binary(condition, Operator::Or).into_iter().partition(|part| has_present(part));
        if let ([timed], Some(others)) = (timed.as_slice(), disjunction(others.into_iter().cloned()))
            && !others.is_volatile()
        {
            stream = either(builder, stream, timed, others)?;
            continue;
        }

        let is_time = |value: &Expr| value.get_type(stream.schema.as_ref()).is_ok_and(|kind| is_ordinal(&kind));
        let Some(found) = comparisons(condition, &stream.schema).filter(|found| found.iter().all(|(value, ..)| is_time(value)))
        else {
            return Err(builder.unsupported(
                Code::Unsupported,
                &format!("cannot determine when `{}` becomes true or false for a row", spell(condition, stream.names())),
                "compare the row's time with the current time, as in ts > now() - INTERVAL '1' HOUR; only one branch of an OR may use the current time or a random value",
            ));
        };

        all.extend(found);
    }

    // Apply entry conditions before expiry conditions, so that no row is stored twice.
    all.sort_by_key(|(_, op, _)| matches!(op, Operator::Gt | Operator::GtEq));
    all.into_iter().try_fold(stream, |stream, (value, op, present)| compare(builder, stream, value, op, present))
}

/// `timed OR plain`. Rows that satisfy `plain` bypass the operator, so they are never stored.
fn either(builder: &mut Builder<'_>, stream: Stream, timed: &Expr, plain: Expr) -> Result<Stream> {
    let schema = stream.schema.clone();
    let (stream, identity) = row_identity::pass(builder, stream)?;
    let input = builder.materialize(stream)?;
    let lasting = input.clone().filter(&plain);
    let passing = filter(builder, input.clone().filter(&plain.is_not_true()), timed)?;
    let both = builder.union(vec![lasting, passing], &input.schema)?;

    // Append-only rows leave together if they are equal.
    let identity = identity.or_else(|| (input.kind == ChangeKind::Append).then(|| (0..input.roles.len()).collect()));
    let both = Stream { unique_keys: input.unique_keys, ..both };
    row_identity::note(builder, &both, identity);
    row_identity::hide(builder, both, &schema)
}

/// Marks the state of nodes as bounded if temporal filters retract all their input.
pub(crate) fn bound_downstream(plan: &mut StreamPlan) {
    // For each node so far: whether its output shrinks to a fixed size as time passes without new input.
    let mut drains: Vec<bool> = Vec::with_capacity(plan.nodes.len());
    for node in &mut plan.nodes {
        let forgets = match node.op.on_retraction() {
            OnRetraction::Forwards | OnRetraction::Forgets => !node.has_ttl(),
            OnRetraction::ForwardsUnchecked | OnRetraction::Keeps => matches!(node.op, StreamOp::RowTimes { .. }),
        };
        let is_drained = forgets && !node.inputs.is_empty() && node.inputs.iter().all(|input| drains[input.from.0 as usize]);
        if is_drained && node.bound == StateBound::Keys {
            node.set_retention(Retention::watermark("a row is forgotten when it leaves the temporal filter".into()));
        }
        drains.push(is_drained || matches!(&node.op, StreamOp::TemporalFilter(filter) if filter.expires));
    }
}

/// A value of the row, `<`, `<=`, `>` or `>=`, and a value that grows with the current time.
type Comparison = (Expr, Operator, Expr);

fn comparisons(condition: &Expr, schema: &DFSchema) -> Option<Vec<Comparison>> {
    let written: Vec<(&Expr, Operator, &Expr)> = match condition {
        Expr::Between(it) if !it.negated => vec![(&it.expr, Operator::GtEq, &it.low), (&it.expr, Operator::LtEq, &it.high)],
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
            Operator::Eq => vec![(left, Operator::GtEq, right), (left, Operator::LtEq, right)],
            Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq => vec![(left, *op, right)],
            _ => return None,
        },
        _ => return None,
    };

    let turned = written
        .into_iter()
        .map(|(left, op, right)| if has_present(left) { Some((right, op.swap()?, left)) } else { Some((left, op, right)) });
    let solved = turned.map(|one| {
        let (value, op, present) = one?;
        of_difference(value, op, present, schema).or_else(|| Some((value.clone(), op, present.clone())))
    });
    solved.map(|one| one.filter(|(value, _, present)| !has_present(value) && grows(present))).collect()
}

/// Solves `length op now() - ts` or `length op ts - now()` for `ts`.
fn of_difference(length: &Expr, op: Operator, difference: &Expr, schema: &DFSchema) -> Option<Comparison> {
    let (Expr::Literal(ScalarValue::Int64(Some(us)), _), Expr::ScalarFunction(call)) = (length, difference) else { return None };
    let (INTERVAL_LENGTH, [difference]) = (call.name(), call.args.as_slice()) else { return None };

    let difference = match difference {
        Expr::Cast(cast) if matches!(cast.field.data_type(), DataType::Interval(_)) => cast.expr.as_ref(),
        other => other,
    };
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) = difference.clone() else { return None };

    let kinds = (left.get_type(schema).ok()?, right.get_type(schema).ok()?);
    if !matches!(kinds, (DataType::Timestamp(one, _), DataType::Timestamp(other, _)) if one == other) {
        return None;
    }

    let length = lit(ScalarValue::new_interval_mdn(0, 0, us.checked_mul(1000)?));
    Some(if has_present(&left) { (*right, op, *left - length) } else { (*left, op.swap()?, *right + length) })
}

pub(crate) fn has_present(expr: &Expr) -> bool {
    expr.exists(|part| Ok(time_function(part) == Some(EPOCH_TIME_COLUMN))).unwrap_or(false)
}

fn is_ordinal(kind: &DataType) -> bool {
    matches!(kind, DataType::Timestamp(..) | DataType::Date32 | DataType::Int64)
}

/// Whether an expression depends only on the current time and constants, and never decreases.
fn grows(expr: &Expr) -> bool {
    match expr {
        Expr::Alias(alias) => grows(&alias.expr),
        Expr::Cast(cast) => is_ordinal(cast.field.data_type()) && grows(&cast.expr),
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match (literal(left), op, literal(right)) {
            (_, Operator::Plus | Operator::Minus, Some(_)) => grows(left),
            (_, Operator::Multiply | Operator::Divide, Some(ScalarValue::Int64(Some(1..)))) => grows(left),
            (Some(_), Operator::Plus, _) => grows(right),
            _ => false,
        },
        // The time of day wraps at midnight.
        Expr::ScalarFunction(call) if call.args.is_empty() => has_present(expr) && call.name() != "current_time",
        Expr::ScalarFunction(call) => GROWING.iter().any(|(name, time)| {
            *name == call.name()
                && call.args.iter().enumerate().all(|(at, arg)| if at == *time { grows(arg) } else { literal(arg).is_some() })
        }),
        _ => false,
    }
}

fn compare(builder: &mut Builder<'_>, input: Stream, value: Expr, op: Operator, present: Expr) -> Result<Stream> {
    let schema = input.schema.clone();
    let text = spell(&binary_expr(value.clone(), op, present.clone()), input.names());
    let present = unqualified(&Schema::new(hidden_fields().to_vec()))
        .and_then(|times| physical(&bind_time(present.clone(), &times)?, &times))
        .map_err(|e| builder.refuse(&e))?;
    let (input, _) = row_identity::pass(builder, input)?;
    let mut rows = Partitioned::new(builder, input, std::slice::from_ref(&value), &[], &[])?;

    // A delete of a row that was never inserted would turn into an insert when it expires.
    rows.stream = known_rows::checked(builder, rows.stream)?;
    let expires = matches!(op, Operator::Gt | Operator::GtEq);
    let passes_equal = matches!(op, Operator::Gt | Operator::LtEq);
    let plan = TemporalFilterPlan { input: rows.by.input.clone(), column: rows.by.keys[0], present, expires, passes_equal };

    let (kind, kept) = if expires {
        (ChangeKind::Retract, reworded("rows that will expire", "rows that will leave"))
    } else {
        (rows.stream.kind, reworded("rows that do not match yet", "rows that will enter"))
    };

    let bound = Retention::watermark("a row is forgotten when the current time has passed it".into())
        .formerly("a row is forgotten when the present has passed it");
    let info = NodeInfo::default().changes(kind).detail(text).state(kept, bound);

    // Event time stays, as in a changelog: a change that comes after its window has closed is late.
    for role in rows.stream.roles.iter_mut().filter(|role| !matches!(role, TimeRole::Event | TimeRole::PaddedEvent)) {
        *role = TimeRole::None;
    }

    let stream = rows.extend(builder, info, &rows.by.input, None, StreamOp::TemporalFilter(plan))?;
    narrowed(builder, stream, Vec::new(), &schema)
}
