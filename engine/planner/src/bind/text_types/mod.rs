//! Gives `json`, `jsonb` and `uuid` their meaning. The planner takes them for text, so this pass infers which texts they are,
//! and makes comparisons, sorts and groups go by value.

mod expressions;
pub(crate) mod jobs;
mod kind;

use std::collections::HashMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use datafusion::common::metadata::FieldMetadata;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, DFSchemaRef, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Distinct, Expr, ExprSchemable, LogicalPlan, Projection, ScalarUDF};

pub use self::kind::Kind;
use crate::tree::{PlanWalk, Walk};

/// What differs between jobs and the clients of a server.
pub trait TextDialect {
    /// Calls a function that converts or compares such texts. An underscore before its name selects the form for arrays.
    fn call(&self, name: &str, arguments: Vec<Expr>) -> Expr;

    /// The kind of a column, or of the type of a cast.
    fn kind_of(&self, field: &Field) -> Kind;

    /// The kind of a function's result, if the dialect knows the function. `first` is that of its first argument.
    fn result_of(&self, function: &ScalarUDF, first: Kind) -> Option<Kind>;

    /// The kind of `expr`, if it is a parameter.
    fn parameter(&self, expr: &Expr) -> Option<Kind>;

    /// The result of `pg_typeof`, if the dialect has it.
    fn type_name(&self, _kind: Kind, _data_type: &DataType) -> Option<String> {
        None
    }
}

/// Rewrites a plan whose types are not coerced yet. Also returns the kinds of its columns.
pub fn infer(dialect: &dyn TextDialect, plan: LogicalPlan) -> Result<(LogicalPlan, Vec<Kind>)> {
    Typing { dialect, scopes: Vec::new(), recursive: HashMap::new() }.plan(plan)
}

/// Adds a projection, if `change` has a new value for a column.
pub fn change_columns(
    plan: LogicalPlan,
    change: impl Fn(usize, Expr) -> Option<(Expr, Option<FieldMetadata>)>,
) -> Result<LogicalPlan> {
    let columns = Vec::from_iter(plan.schema().columns().into_iter().enumerate().map(|(at, column)| {
        match change(at, Expr::Column(column.clone())) {
            Some((value, mark)) => value.alias_qualified_with_metadata(column.relation, column.name, mark),
            None => Expr::Column(column),
        }
    }));

    match columns.iter().all(|column| matches!(column, Expr::Column(_))) {
        true => Ok(plan),
        false => Projection::try_new(columns, Arc::new(plan)).map(LogicalPlan::Projection),
    }
}

struct Typing<'a> {
    dialect: &'a dyn TextDialect,
    /// The inputs of the current node and of the queries around it, the nearest last.
    scopes: Vec<(DFSchemaRef, Vec<Kind>)>,
    /// The kinds of each recursive query's first part, by its name.
    recursive: HashMap<String, Vec<Kind>>,
}

impl Typing<'_> {
    fn column(&self, column: &Column) -> Option<Kind> {
        self.scopes.iter().rev().find_map(|(schema, kinds)| Some(kinds[schema.maybe_index_of_column(column)?]))
    }

    fn type_of(&self, expr: &Expr) -> Option<DataType> {
        self.scopes
            .iter()
            .rev()
            .find_map(|(schema, _)| expr.get_type(schema).ok())
            .or_else(|| expr.get_type(&DFSchema::empty()).ok())
    }

    /// Also returns the kinds of the columns.
    fn plan(&mut self, plan: LogicalPlan) -> Result<(LogicalPlan, Vec<Kind>)> {
        let depth = self.scopes.len();
        let mut inputs = Vec::new();
        let mut name = if let LogicalPlan::RecursiveQuery(query) = &plan { Some(query.name.clone()) } else { None };
        let plan = plan.map_children(|input| {
            let (input, kinds) = self.plan(input)?;
            self.scopes.push((input.schema().clone(), kinds.clone()));
            self.recursive.extend(name.take().map(|name| (name, kinds.iter().map(|kind| kind.settled()).collect())));
            inputs.push(kinds);
            Ok(Transformed::yes(input))
        });

        let typed = self.node(plan?.data, inputs);
        self.scopes.truncate(depth);
        typed
    }

    fn node(&mut self, plan: LogicalPlan, mut inputs: Vec<Vec<Kind>>) -> Result<(LogicalPlan, Vec<Kind>)> {
        let dialect = self.dialect;
        let width = plan.schema().fields().len();
        let kinds = match plan {
            LogicalPlan::Distinct(Distinct::All(input)) => {
                let kinds = inputs.remove(0);
                let fields = input.schema().fields().clone();
                Kind::check_by_value(&kinds)?;
                let input = change_columns(Arc::unwrap_or_clone(input), |at, column| {
                    let function = if fields[at].data_type().is_string() { "json_unique" } else { "_json_unique" };
                    kinds[at].is_json().then(|| (dialect.call(function, vec![column]), None))
                })?;
                return Ok((LogicalPlan::Distinct(Distinct::All(Arc::new(input))), kinds));
            }
            LogicalPlan::Union(mut union) => {
                let common = Vec::from_iter((0..width).map(|at| Kind::common(inputs.iter().map(|kinds| kinds[at]))));
                for (input, kinds) in union.inputs.iter_mut().zip(&inputs) {
                    let convert = |at: usize, column| Some((dialect.call(kinds[at].conversion(common[at])?, vec![column]), None));
                    *input = Arc::new(change_columns(LogicalPlan::clone(input), convert)?);
                }
                return Ok((LogicalPlan::Union(union), common));
            }
            LogicalPlan::SubqueryAlias(_) => inputs[0].iter().map(|kind| kind.settled()).collect(),
            LogicalPlan::Subquery(_) | LogicalPlan::RecursiveQuery(_) => inputs.remove(0),
            LogicalPlan::Unnest(ref unnest) => {
                let sources = unnest.dependency_indices.iter().zip(unnest.schema.fields());
                sources.map(|(source, field)| inputs[0][*source].settled().or(dialect.kind_of(field))).collect()
            }
            LogicalPlan::TableScan(ref scan)
                if let Some(kinds) = self.recursive.get(scan.table_name.table()).filter(|kinds| kinds.len() == width) =>
            {
                kinds.clone()
            }
            LogicalPlan::TableScan(_) | LogicalPlan::EmptyRelation(_) => {
                plan.schema().fields().iter().map(|field| dialect.kind_of(field)).collect()
            }
            _ => return self.with_expressions(plan),
        };
        Ok((plan, kinds))
    }

    fn with_expressions(&mut self, plan: LogicalPlan) -> Result<(LogicalPlan, Vec<Kind>)> {
        let names = NamePreserver::new(&plan);
        let schema = plan.schema().clone();

        // The positions of the expressions that are compared among rows.
        let (function, compared) = match &plan {
            LogicalPlan::Aggregate(aggregate) => ("json_unique", [0..aggregate.group_expr.len(), 0..0]),
            LogicalPlan::Sort(sort) => ("json_sort_key", [0..sort.expr.len(), 0..0]),
            LogicalPlan::Join(join) => ("json_sort_key", [0..2 * join.on.len(), 0..0]),
            LogicalPlan::Distinct(Distinct::On(on)) => {
                ("json_sort_key", [0..on.on_expr.len(), on.on_expr.len() + on.select_expr.len()..usize::MAX])
            }
            _ => ("", [0..0, 0..0]),
        };

        let has_names = matches!(
            plan,
            LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) | LogicalPlan::Distinct(_)
        );
        let is_values = matches!(plan, LogicalPlan::Values(_));
        let mut kinds = Vec::new();
        let mut named = HashMap::new();
        let mut count = 0;

        let plan = plan.map_exprs(|expr| {
            let is_compared = compared.iter().any(|range| range.contains(&count));
            count += 1;

            let mut one = |expr: Expr| {
                let name = (has_names && !(is_compared && function == "json_sort_key"))
                    .then(|| (names.save(&expr), expr.qualified_name()));

                // The planner has cast the constants of VALUES to their column's type.
                let constant = if let (true, Expr::Cast(cast)) = (is_values, &expr) {
                    cast.expr.as_literal().map(Kind::of_literal)
                } else {
                    None
                };

                let (expr, kind) = self.expr(expr)?;
                if is_compared {
                    Kind::check_by_value(&[kind])?;
                }

                let expr = if is_compared { self.by_value(function, expr, kind) } else { expr };
                kinds.push(constant.unwrap_or(kind));
                let Some((saved, name)) = name else { return Ok(Transformed::yes(expr)) };
                named.insert(name, kind);
                Ok(Transformed::yes(saved.restore(expr)))
            };
            if matches!(expr, Expr::GroupingSet(_)) { expr.map_children(one) } else { one(expr) }
        });

        let mut plan = plan?.data;
        let kinds = match &mut plan {
            LogicalPlan::Projection(_) => kinds,
            LogicalPlan::Values(values) => {
                let width = schema.fields().len();
                let common = Vec::from_iter((0..width).map(|at| Kind::common(kinds[at..].iter().step_by(width).copied())));
                for (at, value) in values.values.iter_mut().flatten().enumerate() {
                    *value = self.convert(std::mem::take(value), kinds[at], common[at % width]);
                }
                common
            }
            _ => Vec::from_iter(schema.columns().into_iter().map(|column| {
                named
                    .get(&(column.relation.clone(), column.name.clone()))
                    .copied()
                    .or_else(|| self.column(&column))
                    .unwrap_or(Kind::Other)
            })),
        };
        Ok((plan, kinds))
    }
}
