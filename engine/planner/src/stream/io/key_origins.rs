//! Finds the columns of a query that follow from a table's primary key alone, so that a deleted key tells which row to delete.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, JoinType, plan_datafusion_err};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::row_keys::{declared_key, exact_column, keeps_rows, shared_query};
use crate::expr::clock;
use crate::optimize::time_join::TimeJoin;
use crate::stream::builder::Builder;
use crate::tree::Walk;

/// One path from a table with a primary key to the rows of a query. Expressions read the table's key columns.
#[derive(Clone, Debug)]
pub(crate) struct KeyOrigin {
    pub table: String,
    /// For each column of the query, if it follows from the key.
    pub columns: Vec<Option<KeyColumn>>,
    /// The conditions on the path that read only the key.
    pub filters: Vec<Expr>,
    /// Whether the path has other conditions, too.
    pub is_filtered: bool,
    /// Whether rows also come by another path.
    pub is_united: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct KeyColumn {
    pub expr: Expr,
    /// The position in the primary key that it maps one to one.
    pub exact: Option<usize>,
}

impl KeyOrigin {
    /// `expr`, which reads the query's columns by the names of `schema`. `exact` is the column that it maps one to one.
    pub(crate) fn column(&self, expr: &Expr, schema: &DFSchema, exact: Option<usize>) -> Option<KeyColumn> {
        if expr.is_volatile() || clock::needs_time(expr) {
            return None;
        }

        let known = |at: usize| self.columns.get(at)?.as_ref();
        let inlined = expr.clone().unalias_nested().data.transform_up(|part| {
            let Expr::Column(column) = &part else { return Ok(Transformed::no(part)) };
            let found = schema.maybe_index_of_column(column).and_then(known);
            found.map(|found| Transformed::yes(found.expr.clone())).ok_or_else(|| plan_datafusion_err!("not a key column"))
        });
        Some(KeyColumn { expr: inlined.ok()?.data, exact: exact.and_then(|at| known(at)?.exact) })
    }

    fn projected(mut self, exprs: &[Expr], schema: &DFSchema) -> Self {
        self.columns = exprs.iter().map(|expr| self.column(expr, schema, exact_column(expr, schema))).collect();
        self
    }
}

/// The paths from the tables whose changes are [keyed](super::changelog::KeyedChanges).
pub(crate) fn key_origins(builder: &Builder<'_>, plan: &LogicalPlan) -> Vec<KeyOrigin> {
    if let Some(join) = TimeJoin::of(plan) {
        return key_origins(builder, &join.left);
    }

    let changed = |input: &LogicalPlan, change: &dyn Fn(KeyOrigin) -> KeyOrigin| -> Vec<KeyOrigin> {
        key_origins(builder, input).into_iter().map(change).collect()
    };
    match plan {
        LogicalPlan::TableScan(scan) => {
            if let Some((query, columns)) = shared_query(builder, scan) {
                return changed(query, &|origin| KeyOrigin {
                    columns: columns.iter().map(|at| origin.columns.get((*at)?)?.clone()).collect(),
                    ..origin
                });
            }

            let key = declared_key(builder, scan).filter(|(table, ..)| builder.changelogs.keyed.contains_key(*table));
            let Some((table, _, parts)) = key else { return Vec::new() };
            let columns = scan.projected_schema.fields().iter().zip(parts).map(|(field, exact)| {
                exact.map(|_| KeyColumn { expr: Expr::Column(Column::new_unqualified(field.name())), exact })
            });
            let table = table.to_owned();
            let columns = columns.collect();
            vec![KeyOrigin { table, columns, filters: Vec::new(), is_filtered: false, is_united: false }]
        }
        LogicalPlan::Projection(projection) => {
            changed(&projection.input, &|origin| origin.projected(&projection.expr, projection.input.schema()))
        }
        LogicalPlan::Filter(filter) => changed(&filter.input, &|mut origin| {
            for part in split_conjunction(&filter.predicate) {
                match origin.column(part, filter.input.schema(), None) {
                    Some(condition) => origin.filters.push(condition.expr),
                    None => origin.is_filtered = true,
                }
            }
            origin
        }),
        // Any other group has rows of several keys.
        LogicalPlan::Aggregate(groups) if !groups.group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_))) => {
            changed(&groups.input, &|origin| {
                let mut origin = origin.projected(&groups.group_expr, groups.input.schema());
                for column in &mut origin.columns {
                    column.take_if(|column| column.exact.is_none());
                }
                origin
            })
        }
        LogicalPlan::Union(union) => {
            union.inputs.iter().flat_map(|input| changed(input, &|origin| KeyOrigin { is_united: true, ..origin })).collect()
        }
        LogicalPlan::Join(join) => match join.join_type {
            JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark => key_origins(builder, &join.left),
            JoinType::RightSemi | JoinType::RightAnti | JoinType::RightMark => key_origins(builder, &join.right),
            JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full => {
                let before = vec![None; join.left.schema().fields().len()];
                let shifted = |origin: KeyOrigin| KeyOrigin { columns: [&before[..], &origin.columns].concat(), ..origin };
                key_origins(builder, &join.left).into_iter().chain(changed(&join.right, &shifted)).collect()
            }
        },
        _ if keeps_rows(plan) => key_origins(builder, plan.inputs()[0]),
        _ => Vec::new(),
    }
}
