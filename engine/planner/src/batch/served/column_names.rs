//! The names that PostgreSQL gives the columns of a result. Drivers read rows by them.

use std::collections::HashSet;

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::LogicalPlan;
use sqlparser::ast::{AccessExpr, DataType, Expr, Query, SelectItem, SetExpr, TableFactor, TableWithJoins};

use crate::parse::names;
use crate::tree::PlanWalk;

/// For each of the `width` columns of `query`, as it was written: its name, unless the planner's is right.
pub(super) fn of(query: &Query, width: usize) -> Vec<Option<String>> {
    let mut body = query.body.as_ref();
    let items = loop {
        body = match body {
            SetExpr::Select(select) => match (&select.projection[..], &select.from[..]) {
                (
                    [SelectItem::Wildcard(_)],
                    [TableWithJoins { relation: TableFactor::Derived { subquery, alias, .. }, joins }],
                ) if joins.is_empty() && alias.as_ref().is_none_or(|alias| alias.columns.is_empty()) => &subquery.body,
                (items, _) => break items,
            },
            SetExpr::Query(inner) => &inner.body,
            SetExpr::SetOperation { left, .. } => left,
            _ => break &[][..],
        };
    };

    let is_one = |item: &&SelectItem| matches!(item, SelectItem::UnnamedExpr(_) | SelectItem::ExprWithAlias { .. });
    let mut names = vec![None; width];

    // A star stands for an unknown number of columns.
    if items.len() == width || !items.iter().all(|item| is_one(&item)) {
        for (name, item) in names.iter_mut().zip(items.iter().take_while(is_one)) {
            *name = of_item(item);
        }
        for (name, item) in names.iter_mut().rev().zip(items.iter().rev().take_while(is_one)) {
            *name = of_item(item);
        }
    }

    // The planner tells apart columns that are selected twice.
    let column = |item: &SelectItem| match item {
        SelectItem::UnnamedExpr(expr @ (Expr::Identifier(_) | Expr::CompoundIdentifier(_))) => own_name(expr),
        _ => None,
    };

    let mut seen = HashSet::new();
    for (name, item) in names.iter_mut().zip(items).filter(|_| items.len() == width) {
        *name = column(item).filter(|column| !seen.insert(column.clone())).or(name.take());
    }

    names
}

/// The planner numbers a name that `*` repeats, as in `id_1`. It has made those names that neither `sql` nor a table has.
pub(super) fn restore_repeated(names: &mut [Option<String>], plan: &LogicalPlan, sql: &str) {
    let mut given: HashSet<String> = sql.split(|c: char| !c.is_alphanumeric() && c != '_').map(str::to_lowercase).collect();
    let _always_walks = plan.apply_nested(|node| {
        if let LogicalPlan::TableScan(scan) = node {
            given.extend(scan.projected_schema.fields().iter().map(|field| field.name().to_lowercase()));
        }
        Ok(TreeNodeRecursion::Continue)
    });

    for (name, field) in names.iter_mut().zip(plan.schema().fields()) {
        if let Some((repeated, number)) = field.name().rsplit_once('_')
            && number.parse::<u64>().is_ok()
            && given.contains(&repeated.to_lowercase())
            && !given.contains(&field.name().to_lowercase())
        {
            name.get_or_insert_with(|| repeated.to_owned());
        }
    }
}

fn of_item(item: &SelectItem) -> Option<String> {
    match item {
        SelectItem::UnnamedExpr(Expr::Identifier(_) | Expr::CompoundIdentifier(_)) => None,
        SelectItem::ExprWithAlias { alias, .. } => {
            Some(if alias.quote_style.is_some() { alias.value.clone() } else { alias.value.to_ascii_lowercase() })
        }
        SelectItem::UnnamedExpr(expr) => Some(column_name(expr)),
        _ => None,
    }
}

/// The name of an expression without an alias.
#[must_use]
pub fn column_name(expr: &Expr) -> String {
    own_name(expr).or_else(|| fallback(expr)).unwrap_or_else(|| "?column?".to_owned())
}

/// A name that casts and CASE pass on.
fn own_name(expr: &Expr) -> Option<String> {
    let fixed = match expr {
        Expr::Identifier(name) => return Some(name.value.clone()),
        Expr::CompoundIdentifier(path) => return Some(path.last()?.value.clone()),
        Expr::Function(call) => return Some(names::last(&call.name).to_ascii_lowercase()),
        Expr::CompoundFieldAccess { root, access_chain } => {
            let field =
                access_chain.iter().rev().find_map(|access| if let AccessExpr::Dot(field) = access { Some(field) } else { None });
            return match field {
                Some(Expr::Value(field)) => field.value.clone().into_string(),
                field => own_name(field.unwrap_or(root)),
            };
        }
        Expr::Cast { expr, .. } | Expr::Nested(expr) | Expr::Collate { expr, .. } => return own_name(expr),
        Expr::Case { else_result, .. } => return own_name(else_result.as_ref()?),
        Expr::Subquery(query) => {
            return match query.body.as_select()?.projection.first()? {
                SelectItem::UnnamedExpr(expr) => own_name(expr),
                SelectItem::ExprWithAlias { alias, .. } => Some(alias.value.clone()),
                _ => None,
            };
        }
        Expr::Exists { negated: false, .. } => "exists",
        Expr::Array(_) => "array",
        Expr::Tuple(_) => "row",
        Expr::Extract { .. } => "extract",
        Expr::Substring { shorthand: true, .. } => "substr",
        Expr::Substring { .. } => "substring",
        Expr::Position { .. } => "position",
        Expr::Overlay { .. } => "overlay",
        Expr::Trim { .. } => "btrim",
        Expr::Ceil { .. } => "ceil",
        Expr::Floor { .. } => "floor",
        Expr::AtTimeZone { .. } => "timezone",
        _ => return None,
    };
    Some(fixed.to_owned())
}

fn fallback(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Nested(inner) => fallback(inner),
        Expr::Cast { data_type, .. } => Some(type_name(data_type)),
        Expr::TypedString(typed) => Some(type_name(&typed.data_type)),
        Expr::Case { .. } => Some("case".to_owned()),
        Expr::Interval(_) => Some("interval".to_owned()),
        _ => None,
    }
}

/// As in `pg_type`.
fn type_name(data_type: &DataType) -> String {
    let text = data_type.to_string().to_ascii_lowercase();
    let first = text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
    let name = match first {
        "smallint" => "int2",
        "int" | "integer" => "int4",
        "bigint" => "int8",
        "real" => "float4",
        "float" | "double" => "float8",
        "decimal" => "numeric",
        "boolean" => "bool",
        "timestamp" if text.contains("with time zone") => "timestamptz",
        other => other,
    };
    name.to_owned()
}
