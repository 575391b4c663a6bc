//! Helpers for logical expressions, shared by all later stages.

pub(crate) mod clock;
pub(crate) mod fallible;
pub(crate) mod identity;
pub(crate) mod kept_names;
pub(crate) mod lineage;
pub(crate) mod marks;
pub(crate) mod number_types;
pub(crate) mod operands;
pub(crate) mod plans;
pub(crate) mod rule;
pub(crate) mod short_circuit;

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Column, DFSchema, DFSchemaRef, DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};

use crate::tree::{PlanWalk, Walk};

/// Implements `Eq` and `Hash` by one field. DataFusion requires them of expressions and functions, but they can't be derived for
/// an `Arc<dyn PhysicalExpr>`, and must ignore caches and counters.
macro_rules! compare_by {
    ($type:ty, $field:tt) => {
        impl PartialEq for $type {
            fn eq(&self, other: &Self) -> bool {
                self.$field.eq(&other.$field)
            }
        }

        impl Eq for $type {}

        impl std::hash::Hash for $type {
            fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
                std::hash::Hash::hash(&self.$field, state);
            }
        }
    };
}
pub(crate) use compare_by;

/// Column `at` of a schema, as an expression.
pub(crate) fn column_at(schema: &DFSchema, at: usize) -> Expr {
    Expr::Column(Column::from(schema.qualified_field(at)))
}

/// `name` for a generated column, with a suffix if `schema` has a column of that name. Checkpoints store these names, so they can't
/// be markers.
pub(crate) fn free_name(schema: &DFSchema, name: &str) -> String {
    let is_taken = |name: &str| schema.has_column_with_unqualified_name(name);
    if is_taken(name) { crate::normalize::unique_names::numbered(name, is_taken) } else { name.to_owned() }
}

/// Indexes in `schema` of the columns that `exprs` read.
pub(crate) fn references<'e>(exprs: impl Iterator<Item = &'e Expr>, schema: &DFSchema) -> Result<BTreeSet<usize>> {
    let mut found = BTreeSet::new();
    for expr in exprs {
        for column in expr.column_refs() {
            let at = schema
                .maybe_index_of_column(column)
                .ok_or_else(|| DataFusionError::Internal(format!("column {column} is not in the step before it")))?;
            found.insert(at);
        }
    }

    Ok(found)
}

/// The value of a literal, looking through casts and aliases.
pub(crate) fn literal(expr: &Expr) -> Option<&ScalarValue> {
    match expr {
        Expr::Literal(value, _) => Some(value),
        Expr::Alias(alias) => literal(&alias.expr),
        Expr::Cast(cast) => literal(&cast.expr),
        _ => None,
    }
}

/// A schema without qualifiers, from arrow.
pub(crate) fn unqualified(schema: &Schema) -> Result<DFSchemaRef> {
    Ok(Arc::new(DFSchema::try_from(schema.clone())?))
}

/// `column['field']`, as `get_field(column, 'field', …)`.
pub(crate) fn field_access(expr: &Expr) -> Option<(&datafusion::common::Column, &str)> {
    let Expr::ScalarFunction(call) = expr else { return None };
    if call.name() != "get_field" {
        return None;
    }
    let [Expr::Column(column), Expr::Literal(name, _), ..] = call.args.as_slice() else { return None };
    name.try_as_str().flatten().map(|field| (column, field))
}

/// The column that `expr` refers to, looking through aliases.
pub(crate) fn plain_column(expr: &Expr) -> Option<&datafusion::common::Column> {
    match expr {
        Expr::Column(column) => Some(column),
        Expr::Alias(alias) => plain_column(&alias.expr),
        _ => None,
    }
}

/// All columns of a schema.
pub(crate) fn columns(schema: &DFSchema) -> Vec<Expr> {
    (0..schema.fields().len()).map(|at| column_at(schema, at)).collect()
}

/// Whether `expr` contains a subquery.
pub(crate) fn is_in(expr: &Expr) -> bool {
    expr.exists(|part| Ok(subquery_of(part).is_some())).unwrap_or(false)
}

/// Whether two evaluations can differ. The current time doesn't count: it is the same throughout an epoch.
pub(crate) fn varies_by_call(expr: &Expr) -> bool {
    expr.exists(|part| Ok(part.is_volatile_node() && clock::time_function(part).is_none())).unwrap_or(true)
}

pub(crate) fn subquery_of(expr: &Expr) -> Option<&LogicalPlan> {
    match expr {
        Expr::ScalarSubquery(subquery)
        | Expr::Exists(Exists { subquery, .. })
        | Expr::InSubquery(InSubquery { subquery, .. })
        | Expr::SetComparison(SetComparison { subquery, .. }) => Some(&subquery.subquery),
        _ => None,
    }
}

pub(crate) fn any_expression(node: &LogicalPlan, holds: impl Fn(&Expr) -> bool) -> bool {
    let walked = node.apply_exprs(|expr| Ok(if holds(expr) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue }));
    matches!(walked, Ok(TreeNodeRecursion::Stop))
}

pub(crate) fn project(input: LogicalPlan, exprs: Vec<Expr>) -> Result<LogicalPlan> {
    Projection::try_new(exprs, Arc::new(input)).map(LogicalPlan::Projection)
}
