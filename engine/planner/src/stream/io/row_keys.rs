//! Proves which columns identify the rows of a query. Unlike [`Stream::unique_keys`](crate::stream::properties::Stream), it
//! relies on declared primary keys, and follows lossless casts.

use arrow::datatypes::DataType;
use datafusion::common::{DFSchema, JoinType};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, TableScan};

use crate::bind::context::{Leaf, LeafKind};
use crate::optimize::time_join::{Kind, TimeJoin};
use crate::stream::builder::Builder;

/// The keys of joins multiply, so only this many of the shortest are kept.
const KEYS_MAX: usize = 32;

/// Whether a cast keeps different values apart. One that fails for values out of range does.
pub(crate) fn is_lossless(from: &DataType, to: &DataType) -> bool {
    let scale = |kind: &DataType| match kind {
        DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) => Some(*scale),
        _ => kind.is_integer().then_some(0),
    };
    match (scale(from), scale(to)) {
        (Some(from), Some(to)) => from <= to,
        (Some(_), None) => to.is_string(),
        (None, _) => from == to || from.is_string() && to.is_string(),
    }
}

/// The column of `schema` that `expr` maps one to one.
pub(crate) fn exact_column(expr: &Expr, schema: &DFSchema) -> Option<usize> {
    match expr {
        Expr::Column(column) => schema.maybe_index_of_column(column),
        Expr::Alias(alias) => exact_column(&alias.expr, schema),
        Expr::Cast(cast) => {
            let is_exact = is_lossless(&cast.expr.get_type(schema).ok()?, &expr.get_type(schema).ok()?);
            exact_column(&cast.expr, schema).filter(|_| is_exact)
        }
        _ => None,
    }
}

/// The query of the stream or view that `scan` reads, and for each column of the scan its index there.
pub(crate) fn shared_query<'b>(builder: &'b Builder<'_>, scan: &TableScan) -> Option<(&'b LogicalPlan, Vec<Option<usize>>)> {
    let leaf = scan.source.downcast_ref::<Leaf>().filter(|leaf| leaf.kind == LeafKind::Shared)?;
    let columns = scan.projected_schema.fields().iter().map(|field| leaf.schema.index_of(field.name()).ok());
    Some((builder.shared_plans.get(&leaf.name)?, columns.collect()))
}

/// The table that `scan` reads, the width of its primary key, and for each column of the scan its position in that key.
pub(crate) fn declared_key<'s>(builder: &Builder<'_>, scan: &'s TableScan) -> Option<(&'s str, usize, Vec<Option<usize>>)> {
    let leaf = scan.source.downcast_ref::<Leaf>().filter(|leaf| leaf.kind == LeafKind::Table)?;
    let table = builder.tables.planned.get(&leaf.name).filter(|table| !table.def.primary_key.is_empty())?;
    let key = &table.def.primary_key;
    let parts = scan
        .projected_schema
        .fields()
        .iter()
        .map(|field| key.iter().position(|at| table.schema.field(*at).name() == field.name()));
    Some((&leaf.name, key.len(), parts.collect()))
}

/// The keys that survive if output column `n` is input column `columns[n]`.
pub(crate) fn moved(keys: &[Vec<usize>], columns: &[Option<usize>]) -> Vec<Vec<usize>> {
    keys.iter().filter_map(|key| key.iter().map(|at| columns.iter().position(|from| *from == Some(*at))).collect()).collect()
}

/// Sets of columns that are unique among the rows of `plan` at the end of each epoch.
pub(crate) fn unique_keys(builder: &Builder<'_>, plan: &LogicalPlan) -> Vec<Vec<usize>> {
    let mut keys = match (plan, TimeJoin::of(plan)) {
        (_, Some(join)) => {
            let is_single = match join.kind {
                Kind::AsOf | Kind::Nearest => true,
                Kind::Probe(_) => false,
                Kind::Temporal | Kind::Broadcast => {
                    matches_once(&equalities(Some(&join.condition)), &join.left, &join.right, &unique_keys(builder, &join.right))
                }
            };
            if is_single { unique_keys(builder, &join.left) } else { Vec::new() }
        }
        (LogicalPlan::TableScan(scan), _) => match (shared_query(builder, scan), declared_key(builder, scan)) {
            (Some((query, columns)), _) => moved(&unique_keys(builder, query), &columns),
            (None, Some((_, width, parts))) => moved(&[(0..width).collect()], &parts),
            (None, None) => Vec::new(),
        },
        (LogicalPlan::Projection(projection), _) => {
            let columns: Vec<_> = projection.expr.iter().map(|expr| exact_column(expr, projection.input.schema())).collect();
            moved(&unique_keys(builder, &projection.input), &columns)
        }
        (LogicalPlan::Join(join), _) => {
            let mut equal = equalities(join.filter.as_ref());
            equal.extend(join.on.iter().map(|(left, right)| (left, right)));
            of_join(builder, join.join_type, &equal, &join.left, &join.right)
        }
        _ if keeps_rows(plan) => unique_keys(builder, plan.inputs()[0]),
        _ => Vec::new(),
    };

    keys.extend(builder.changelogs.derived_keys.iter().filter(|(built, _)| built == plan).flat_map(|(_, keys)| keys.clone()));
    keys.sort_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
    keys.dedup();
    keys.truncate(KEYS_MAX);
    keys
}

/// Whether each row of `plan` is a different row of its input, perhaps with more columns.
pub(crate) fn keeps_rows(plan: &LogicalPlan) -> bool {
    use LogicalPlan::{Filter, Limit, Sort, SubqueryAlias, Window};
    matches!(plan, Filter(_) | Limit(_) | Sort(_) | SubqueryAlias(_) | Window(_))
}

fn of_join(
    builder: &Builder<'_>,
    kind: JoinType,
    equal: &[(&Expr, &Expr)],
    left: &LogicalPlan,
    right: &LogicalPlan,
) -> Vec<Vec<usize>> {
    let of_left = unique_keys(builder, left);
    let of_right = unique_keys(builder, right);
    let (keeps_left, keeps_right) = match kind {
        JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark => return of_left,
        JoinType::RightSemi | JoinType::RightAnti | JoinType::RightMark => return of_right,
        JoinType::Full => return Vec::new(),
        JoinType::Inner | JoinType::Left | JoinType::Right => (kind != JoinType::Right, kind != JoinType::Left),
    };

    let width = left.schema().fields().len();
    let shifted: Vec<Vec<usize>> = of_right.iter().map(|key| key.iter().map(|at| at + width).collect()).collect();
    let mut keys: Vec<Vec<usize>> = of_left.iter().flat_map(|a| shifted.iter().map(move |b| [&a[..], b].concat())).collect();
    if keeps_right && matches_once(equal, right, left, &of_left) {
        keys.extend(shifted);
    }

    if keeps_left && matches_once(equal, left, right, &of_right) {
        keys.extend(of_left);
    }

    keys
}

fn equalities(condition: Option<&Expr>) -> Vec<(&Expr, &Expr)> {
    let parts = condition.map(split_conjunction).unwrap_or_default();
    let mut equal = Vec::new();
    for part in parts {
        if let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = part {
            equal.push((&**left, &**right));
        }
    }
    equal
}

/// Whether the equalities fix one of the `keys` of `other` for each row of `own`.
fn matches_once(equal: &[(&Expr, &Expr)], own: &LogicalPlan, other: &LogicalPlan, keys: &[Vec<usize>]) -> bool {
    let is_own = |expr: &Expr| expr.column_refs().iter().all(|column| own.schema().has_column(column));
    let both_ways = equal.iter().flat_map(|(a, b)| [(*a, *b), (*b, *a)]);
    let fixed: Vec<usize> = both_ways.filter(|(a, _)| is_own(a)).filter_map(|(_, b)| exact_column(b, other.schema())).collect();
    keys.iter().any(|key| key.iter().all(|column| fixed.contains(column)))
}
