//! `MATCH_RECOGNIZE` in a logical plan: a node that reads values from the rows of each match, below a projection that computes
//! the measures from them.

pub(crate) mod navigation;

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use datafusion::common::{DFSchema, DFSchemaRef, Result, internal_err};
use datafusion::logical_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion::logical_expr::{Expr, ExprSchemable, Extension, LogicalPlan, SortExpr, UserDefinedLogicalNodeCore, ident, lit};
use sqlparser::ast::TableFactor;

use crate::diagnostics::external;
use crate::expr::project;
use crate::normalize::clauses::pattern::{Shape, invalid, not_a_column};
use crate::operators::pattern::Variables;

/// Its columns are the keys, then the values.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PatternMatch {
    pub input: LogicalPlan,
    pub shape: Shape,
    pub keys: Vec<Expr>,
    pub order: Vec<SortExpr>,
    /// One for each variable.
    pub conditions: Vec<Expr>,
    /// Bound [markers](navigation).
    pub values: Vec<Expr>,
    pub schema: DFSchemaRef,
}

fn column_name(at: usize) -> String {
    format!("__match{at}")
}

pub(crate) fn all_variables(shape: &Shape) -> Variables {
    (1 << shape.variables.len()) - 1
}

impl PatternMatch {
    pub(crate) fn of(plan: &LogicalPlan) -> Option<&Self> {
        let LogicalPlan::Extension(extension) = plan else { return None };
        extension.node.as_any().downcast_ref()
    }

    fn with_schema(self) -> Result<Self> {
        let mut fields = Vec::new();
        for expr in self.keys.iter().chain(&self.values) {
            fields.push(expr.to_field(self.input.schema())?.1.as_ref().clone().with_name(column_name(fields.len())));
        }
        Ok(Self { schema: Arc::new(DFSchema::from_unqualified_fields(fields.into(), Default::default())?), ..self })
    }
}

impl PartialOrd for PatternMatch {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl UserDefinedLogicalNodeCore for PatternMatch {
    fn name(&self) -> &str {
        "MatchRecognize"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        let order = self.order.iter().map(|key| &key.expr);
        self.keys.iter().chain(order).chain(&self.conditions).chain(&self.values).cloned().collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MatchRecognize: {}", self.shape.text)
    }

    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        let Ok([input]) = <[LogicalPlan; 1]>::try_from(inputs) else { return internal_err!("a pattern has one input") };
        let mut new = Self { input, ..self.clone() };
        let order = new.order.iter_mut().map(|key| &mut key.expr);
        let own = new.keys.iter_mut().chain(order).chain(&mut new.conditions).chain(&mut new.values);
        for (own, expr) in own.zip(exprs) {
            *own = expr.unalias_nested().data;
        }
        new.with_schema()
    }

    /// None but those that its expressions read.
    fn necessary_children_exprs(&self, _output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        Some(vec![Vec::new()])
    }
}

#[derive(Debug)]
pub(crate) struct PatternPlanner;

impl RelationPlanner for PatternPlanner {
    fn plan_relation(&self, relation: TableFactor, context: &mut dyn RelationPlannerContext) -> Result<RelationPlanning> {
        let TableFactor::MatchRecognize { table, partition_by, order_by, measures, after_match_skip, pattern, symbols, .. } =
            relation
        else {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        };

        let shape = Shape::new(&pattern, after_match_skip.as_ref(), &symbols).map_err(external)?;
        let input = context.plan(*table)?;
        let all = all_variables(&shape);
        let mut plan = |expr| context.sql_to_expr(expr, input.schema()).map(|expr| expr.unalias_nested().data);
        let mut keys = Vec::new();
        let mut order = Vec::new();
        let mut values = Vec::new();

        let mut results = Vec::new();
        for key in partition_by {
            let Expr::Column(column) = plan(key)? else { return Err(external(not_a_column())) };
            results.push(ident(column_name(keys.len())).alias(&column.name));
            keys.push(Expr::Column(column));
        }

        for key in order_by {
            let expr = plan(key.expr)?;
            let is_ascending = key.options.asc.unwrap_or(true);
            if !matches!(expr, Expr::Column(_))
                && crate::expr::field_access(&expr).is_none()
                && !crate::expr::clock::is_proctime(&expr)
            {
                return Err(external(invalid(
                    "MATCH_RECOGNIZE can only be ordered by columns",
                    "compute the value in a view or subquery",
                )));
            }

            order.push(expr.sort(is_ascending, key.options.nulls_first.unwrap_or(!is_ascending)));
        }

        let mut conditions = vec![lit(true); shape.variables.len()];
        for symbol in symbols {
            if let Some(variable) = shape.variable(&symbol.symbol) {
                conditions[variable] = navigation::bind(&plan(symbol.definition)?, all)?;
            }
        }

        for measure in measures {
            let result = navigation::replace(&navigation::bind(&plan(measure.expr)?, all)?, &mut |part| {
                Ok(navigation::parts(part).map(|_| ident(column_name(keys.len() + index_in(&mut values, part)))))
            })?;
            results.push(result.alias(measure.alias.value));
        }

        let node =
            PatternMatch { schema: input.schema().clone(), input, shape, keys, order, conditions, values }.with_schema()?;
        let plan = project(LogicalPlan::Extension(Extension { node: Arc::new(node) }), results)?;
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, None))))
    }
}

/// The index of `expr` in `all`, to which it is added if it is new.
pub(crate) fn index_in(all: &mut Vec<Expr>, expr: &Expr) -> usize {
    all.iter().position(|known| known == expr).unwrap_or_else(|| {
        all.push(expr.clone());
        all.len() - 1
    })
}
