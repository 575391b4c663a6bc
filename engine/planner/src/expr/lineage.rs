//! Follows a property of values from the tables of a plan to its columns, where their types don't tell it.

use std::collections::HashMap;

use arrow::datatypes::Field;
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::utils::{grouping_set_to_exprlist, merge_schema};
use datafusion::logical_expr::{Distinct, Expr, LogicalPlan, TableScan};

/// Where values from several places meet in a column, the greatest property holds.
pub(crate) trait Property: Copy + Ord {
    /// Of a column whose origin is unknown.
    fn of_field(field: &Field) -> Self;

    fn of_scan(scan: &TableScan) -> Vec<Self> {
        scan.projected_schema.fields().iter().map(|field| Self::of_field(field)).collect()
    }

    fn of_expr(expr: &Expr, inputs: &Inputs<Self>) -> Self;
}

/// The columns that the expressions of a node read.
pub(crate) struct Inputs<P> {
    pub schema: DFSchema,
    properties: HashMap<Column, P>,
}

impl<P: Property> Inputs<P> {
    pub(crate) fn of(inputs: &[&LogicalPlan]) -> Self {
        let of_input = |input: &&LogicalPlan| input.schema().columns().into_iter().zip(of_columns(input));
        Self { schema: merge_schema(inputs), properties: inputs.iter().flat_map(of_input).collect() }
    }

    pub(crate) fn column(&self, column: &Column) -> Option<P> {
        let at = self.schema.maybe_index_of_column(column)?;
        self.properties.get(&Column::from(self.schema.qualified_field(at))).copied()
    }
}

/// The property of each column of `plan`.
pub(crate) fn of_columns<P: Property>(plan: &LogicalPlan) -> Vec<P> {
    let of_exprs = |exprs: &[Expr], inputs: &Inputs<P>| exprs.iter().map(|expr| P::of_expr(expr, inputs)).collect();
    match plan {
        LogicalPlan::TableScan(scan) => P::of_scan(scan),
        LogicalPlan::Projection(projection) => of_exprs(&projection.expr, &Inputs::of(&plan.inputs())),
        LogicalPlan::Distinct(Distinct::On(distinct)) => of_exprs(&distinct.select_expr, &Inputs::of(&plan.inputs())),
        LogicalPlan::Values(values) => {
            let inputs = Inputs::of(&[]);
            greatest(values.values.iter().map(|row| of_exprs(row, &inputs)))
        }
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Subquery(_) | LogicalPlan::Union(_) | LogicalPlan::RecursiveQuery(_) => {
            greatest(plan.inputs().into_iter().map(of_columns))
        }
        LogicalPlan::Aggregate(aggregate) => {
            let keys = grouping_set_to_exprlist(&aggregate.group_expr).unwrap_or_default();
            by_name(plan, keys.into_iter().chain(&aggregate.aggr_expr).collect())
        }
        LogicalPlan::Window(window) => by_name(plan, window.window_expr.iter().collect()),
        _ => by_name(plan, Vec::new()),
    }
}

fn greatest<P: Property>(rows: impl Iterator<Item = Vec<P>>) -> Vec<P> {
    rows.reduce(|all, row| all.into_iter().zip(row).map(|(a, b)| a.max(b)).collect()).unwrap_or_default()
}

/// For a node whose columns are those of its inputs, and `computed`.
fn by_name<P: Property>(plan: &LogicalPlan, computed: Vec<&Expr>) -> Vec<P> {
    let inputs = Inputs::<P>::of(&plan.inputs());
    let named = |expr: &Expr| (Column::from_name(expr.qualified_name().1), P::of_expr(expr, &inputs));
    let computed: HashMap<Column, P> = computed.into_iter().filter(|expr| expr.try_as_col().is_none()).map(named).collect();
    let of_column = |(column, field): (Column, &Field)| {
        computed.get(&column).copied().or_else(|| inputs.column(&column)).unwrap_or_else(|| P::of_field(field))
    };
    plan.schema().columns().into_iter().zip(plan.schema().fields().iter().map(AsRef::as_ref)).map(of_column).collect()
}
