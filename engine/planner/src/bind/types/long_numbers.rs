//! Tells a DECIMAL that is declared with nearly all of its 38 digits from one that only has room for them, such as a sum of prices.

use arrow::datatypes::{DataType, Field};
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, TableScan};

use crate::bind::context::{Leaf, LeafKind};
use crate::bind::views::View;
use crate::expr::lineage::{Inputs, Property, of_columns};
use crate::expr::number_types::averaged;
use crate::tree::Walk;

/// Whether a value follows from one that is declared with too many digits to leave room for the fraction of an average.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IsLong(pub bool);

fn has_no_room(kind: &DataType) -> bool {
    averaged(kind).is_some()
}

/// For each column of a view; empty if none can be long.
pub(crate) fn of_view(plan: &LogicalPlan) -> Vec<IsLong> {
    let may_be_long = plan.schema().fields().iter().any(|field| has_no_room(field.data_type()));
    if may_be_long { of_columns(plan) } else { Vec::new() }
}

impl Property for IsLong {
    fn of_field(field: &Field) -> Self {
        Self(has_no_room(field.data_type()))
    }

    fn of_scan(scan: &TableScan) -> Vec<Self> {
        let shared = scan.source.downcast_ref::<Leaf>().filter(|leaf| leaf.kind == LeafKind::Shared);
        let view = scan.source.downcast_ref::<View>();
        let known = shared.map(|leaf| &leaf.long_columns).or(view.map(|view| &view.long_columns));
        let schema = scan.source.schema();
        let of_field = |field: &Field| match known {
            Some(known) => schema.index_of(field.name()).ok().and_then(|at| known.get(at)).copied().unwrap_or_default(),
            None => Self::of_field(field),
        };
        scan.projected_schema.fields().iter().map(|field| of_field(field)).collect()
    }

    fn of_expr(expr: &Expr, inputs: &Inputs<Self>) -> Self {
        let type_of = |expr: &Expr| expr.get_type(&inputs.schema).unwrap_or(DataType::Null);
        if !has_no_room(&type_of(expr)) {
            return Self(false);
        }

        match expr {
            Expr::Column(column) => inputs.column(column).unwrap_or_default(),
            Expr::ScalarSubquery(subquery) => of_columns(&subquery.subquery).first().copied().unwrap_or_default(),
            _ => {
                // It is long if it is made of other things than exact numbers, as a literal or a cast of text is.
                let mut of_numbers = None;
                let _always_walks = expr.apply_children(|operand| {
                    let kind = type_of(operand);
                    if kind.is_integer() || kind.is_decimal() {
                        of_numbers = of_numbers.max(Some(Self::of_expr(operand, inputs)));
                    }
                    Ok(TreeNodeRecursion::Continue)
                });

                let is_null = expr.as_literal().is_some_and(ScalarValue::is_null);
                of_numbers.unwrap_or(Self(!is_null))
            }
        }
    }
}
