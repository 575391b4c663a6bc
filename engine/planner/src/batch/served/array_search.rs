//! Turns `WHERE x = ANY($1)` into an IN list once the array is known. A list is hashed, and can use an index.

use arrow::array::Array;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, lit};

use crate::bind::constants;
use crate::bind::types::text_literals;
use crate::tree::{PlanWalk, Walk};

/// In all lists of a query. Each counts twice towards the size of its plan, in its filter and in the scan below.
const ELEMENTS_MAX: usize = 45_000;

pub(super) fn as_lists(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut room = ELEMENTS_MAX;
    let done = plan.transform_up_nested(|node| {
        let LogicalPlan::Filter(filter) = &node else { return Ok(Transformed::no(node)) };
        let schema = filter.input.schema().clone();
        node.map_exprs(|predicate| {
            predicate.transform_down(|part| {
                // Below these, NULL has the effect of false.
                if matches!(part, Expr::BinaryExpr(BinaryExpr { op: Operator::And | Operator::Or, .. })) {
                    return Ok(Transformed::no(part));
                }
                let list = as_list(&part, &schema, &mut room);
                let is_changed = list.is_some();
                Ok(Transformed::new(list.unwrap_or(part), is_changed, TreeNodeRecursion::Jump))
            })
        })
    });
    Ok(done?.data)
}

fn as_list(search: &Expr, schema: &DFSchema, room: &mut usize) -> Option<Expr> {
    let Expr::ScalarFunction(call) = search else { return None };
    let ("array_has", [array, column @ Expr::Column(_)]) = (call.name(), &call.args[..]) else { return None };
    let ScalarValue::List(array) = constant(array).filter(|array| !array.is_null())? else { return None };

    let elements = array.value(0);
    let kind = column.get_type(schema).ok()?;
    let of_elements = elements.data_type();
    let is_alike = kind.is_integer() && of_elements.is_integer() || kind.is_string() && of_elements.is_string();
    if !is_alike && (kind != *of_elements || !kind.is_primitive()) {
        return None;
    }

    *room = room.checked_sub(elements.len())?;
    // An element that the column's type lacks equals none of its values.
    let elements = arrow::compute::cast(&elements, &kind).ok()?;
    let values =
        (0..elements.len()).filter(|at| elements.is_valid(*at)).map(|at| ScalarValue::try_from_array(&elements, at).map(lit));
    let list = values.collect::<Result<Vec<_>>>().ok()?;
    Some(if list.is_empty() { lit(false) } else { column.clone().in_list(list, false) })
}

/// A literal array, also below casts that keep its elements as they are.
fn constant(array: &Expr) -> Option<ScalarValue> {
    use arrow::datatypes::DataType::List;
    if let Expr::ScalarFunction(call) = array
        && call.name() == "make_array"
        && call.args.iter().all(is_literal)
    {
        return ScalarValue::try_from_array(&constants::value_of(array).ok()?.into_array(1).ok()?, 0).ok();
    }
    let Expr::Cast(cast) = array else { return array.as_literal().cloned() };
    let is_plain = matches!(cast.field.data_type(), List(item) if item.data_type().is_integer() || item.data_type().is_string());
    if is_plain && cast.expr.as_literal().is_some_and(|text| text.data_type().is_string()) {
        return constant(&text_literals::array(&cast.expr, &cast.field, false).ok()?);
    }

    let value = constant(&cast.expr)?;
    let (List(from), List(to)) = (value.data_type(), cast.field.data_type()) else { return None };
    let (from, to) = (from.data_type(), to.data_type());
    let keeps = from == to || from.is_integer() && to.is_integer() || from.is_string() && to.is_string();
    keeps.then(|| value.cast_to(cast.field.data_type()).ok())?
}

/// Also if it is converted to another type, which takes no time.
fn is_literal(element: &Expr) -> bool {
    match element {
        Expr::Cast(cast) => is_literal(&cast.expr),
        _ => element.as_literal().is_some(),
    }
}
