//! Limits the size of a client's logical plan. A short query can have a huge one, as each level can double an expression or a type.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Expr, LogicalPlan};

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::tree::{PlanWalk, Walk};

/// Operators, operands, columns and their fields.
pub(crate) const TERMS_MAX: usize = 100_000;
/// A literal counts as one more term for this many bytes.
pub(crate) const TERM_BYTES: usize = 256;
/// A t-digest allocates all its centroids at once.
const CENTROIDS_MAX: f64 = 10_000.0;

pub(crate) fn too_large() -> Diagnostic {
    Diagnostic::new(Code::ClientLimit, format!("the query expands to more than {TERMS_MAX} terms"))
        .hint("simplify it, or move a part of it into a materialized view")
}

pub(crate) fn check(plan: &LogicalPlan) -> Result<()> {
    let mut terms = Terms(0);
    plan.apply_nested(|node| terms.add_node(node)).map(drop)
}

pub(super) fn check_node(node: &LogicalPlan) -> Result<()> {
    Terms(0).add_node(node).map(drop)
}

struct Terms(usize);

impl Terms {
    fn add(&mut self, count: usize) -> Result<TreeNodeRecursion> {
        self.0 += count;
        if self.0 > TERMS_MAX { Err(external(too_large())) } else { Ok(TreeNodeRecursion::Continue) }
    }

    fn add_node(&mut self, node: &LogicalPlan) -> Result<TreeNodeRecursion> {
        for field in node.schema().fields() {
            self.add_type(field.data_type())?;
        }

        node.apply_exprs(|expr| {
            expr.apply(|part| {
                check_centroids(part)?;
                self.add(1 + part.as_literal().map_or(0, ScalarValue::size) / TERM_BYTES)
            })
        })
    }

    fn add_type(&mut self, kind: &DataType) -> Result<()> {
        self.add(1)?;
        match kind {
            DataType::Struct(fields) => fields.iter().try_for_each(|field| self.add_type(field.data_type())),
            DataType::List(item) | DataType::Map(item, _) => self.add_type(item.data_type()),
            _ => Ok(()),
        }
    }
}

fn check_centroids(expr: &Expr) -> Result<()> {
    let (name, arguments) = match expr {
        Expr::AggregateFunction(call) => (call.func.name(), &call.params.args),
        Expr::WindowFunction(call) => (call.fun.name(), &call.params.args),
        _ => return Ok(()),
    };

    if name.starts_with("approx_percentile_cont")
        && let Some(Expr::Literal(last, _)) = arguments.last()
        && matches!(last.cast_to(&DataType::Float64), Ok(ScalarValue::Float64(Some(count))) if count > CENTROIDS_MAX)
    {
        let message = format!("{name} is limited to {CENTROIDS_MAX} centroids");
        return Err(external(Diagnostic::new(Code::ClientLimit, message).hint("lower its last argument")));
    }

    Ok(())
}
