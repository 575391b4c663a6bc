//! Plans filters. Each condition that compares a row with the current time becomes an operator.

use arrow::datatypes::{DataType, Schema};
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::TreeNode;
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator, binary_expr};

use super::build::Builder;
use super::compile::{bind_time, literal, physical, time_function, unqualified};
use super::explain::NodeInfo;
use super::rank::{Partitioned, narrowed};
use super::spelling::spell;
use super::stream::{ChangeKind, StateBound, Stream, TimeRole};
use crate::error::{Code, Result};
use crate::functions::{AT_TIME_ZONE, DATE_ADD, DATE_SUBTRACT, TIME_CUT};
use crate::operators::chain::{EPOCH_TIME_COLUMN, time_fields};
use crate::operators::temporal_filter::{TemporalFilter, TemporalFilterPlan};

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
pub(super) fn filter(builder: &mut Builder<'_>, mut stream: Stream, predicate: &Expr) -> Result<Stream> {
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
        let is_time = |value: &Expr| value.get_type(stream.schema.as_ref()).is_ok_and(|kind| is_ordinal(&kind));
        let Some(found) = comparisons(condition).filter(|found| found.iter().all(|(value, ..)| is_time(value))) else {
            return Err(builder.unsupported(
                Code::Unsupported,
                &format!("nothing tells when `{}` becomes true or false for a row", spell(condition, stream.names())),
                "put the row's time on one side and the present on the other, as in ts > now() - INTERVAL '1' HOUR, and join conditions by AND",
            ));
        };
        all.extend(found);
    }
    // Apply entry conditions before expiry conditions, so that no row is stored twice.
    all.sort_by_key(|(_, op, _)| matches!(op, Operator::Gt | Operator::GtEq));
    all.into_iter().try_fold(stream, |stream, comparison| compare(builder, stream, comparison))
}

/// A value of the row, `<`, `<=`, `>` or `>=`, and a value that grows with the current time.
type Comparison<'e> = (&'e Expr, Operator, &'e Expr);

fn comparisons(condition: &Expr) -> Option<Vec<Comparison<'_>>> {
    let written: Vec<Comparison<'_>> = match condition {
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
    turned.map(|one| one.filter(|(value, _, present)| !has_present(value) && grows(present))).collect()
}

fn has_present(expr: &Expr) -> bool {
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

fn compare(builder: &mut Builder<'_>, input: Stream, (value, op, present): Comparison<'_>) -> Result<Stream> {
    let (schema, text) = (input.schema.clone(), spell(&binary_expr(value.clone(), op, present.clone()), input.names()));
    let present = unqualified(&Schema::new(time_fields().to_vec()))
        .and_then(|times| physical(&bind_time(present.clone(), &times)?, &times))
        .map_err(|e| builder.refuse(&e))?;
    let mut rows = Partitioned::new(builder, input, std::slice::from_ref(value), &[], &[])?;
    // A delete of a row that was never inserted would turn into an insert when it expires.
    rows.stream = super::known_rows::checked(builder, rows.stream)?;
    let (expires, passes_equal) = (matches!(op, Operator::Gt | Operator::GtEq), matches!(op, Operator::Gt | Operator::LtEq));
    let plan = TemporalFilterPlan { input: rows.by.input.clone(), column: rows.by.keys[0], present, expires, passes_equal };
    let (kind, kept) =
        if expires { (ChangeKind::Retract, "rows that will leave") } else { (rows.stream.kind, "rows that will enter") };
    let bound = StateBound::Watermark("a row is forgotten when the present has passed it".into());
    let info = NodeInfo::new("TemporalFilter").kind(kind).detail(text).state(kept, bound);
    // Event time stays, as in a changelog: a change that comes after its window has closed is late.
    rows.stream.roles.iter_mut().filter(|role| **role != TimeRole::Event).for_each(|role| *role = TimeRole::None);
    let stream = rows.extend(builder, info, &rows.by.input, None, move |node, _| TemporalFilter::new(&plan, node))?;
    narrowed(builder, stream, Vec::new(), &schema)
}
