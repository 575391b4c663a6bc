//! Tells a sink which of its TIMESTAMP columns hold instants as local times of the session's zone, so that a target that stores
//! instants gets the original ones. Other TIMESTAMPs have no zone: one that was read from such a target is in UTC.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef, Schema};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::sink::Target;
use crate::bind::context::{Leaf, LeafKind};
use crate::bind::pattern::PatternMatch;
use crate::connect::LOCAL_TIME_ZONE;
use crate::expr::literal;
use crate::functions::AT_TIME_ZONE;
use crate::ids::NodeId;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::time::Zone;
use crate::tree::Walk;

/// Marks the columns of a sink's node. Column `n` of `query` is written to column `columns[n]` of the target.
pub(crate) fn mark(builder: &mut Builder<'_>, node: NodeId, query: &LogicalPlan, target: &Target, columns: &[usize]) {
    let zone = builder.times.zone;
    if zone.is_utc() || !target.sink.capabilities().stores_instants {
        return;
    }

    let is_marked = |field: &FieldRef| {
        let from = columns.iter().position(|at| target.schema.field(*at).name() == field.name());
        let is_instant = |from: usize| matches!(query.schema().field(from).data_type(), DataType::Timestamp(_, Some(_)));
        is_timestamp(field)
            && from.is_some_and(|from| is_instant(from) || is_local(builder, query, from))
            && builder.uses(PlanRule::LocalTimesKeepZone)
    };

    let marked = |field: &FieldRef| {
        let mut field_of_node = field.as_ref().clone();
        if is_marked(field) {
            field_of_node.metadata_mut().insert(LOCAL_TIME_ZONE.to_owned(), zone.to_string());
        }
        field_of_node
    };

    let fields: Vec<_> = builder.plan[node].schema.fields().iter().map(marked).collect();
    builder.plan[node].schema = Arc::new(Schema::new(fields));
}

fn is_timestamp(field: &FieldRef) -> bool {
    matches!(field.data_type(), DataType::Timestamp(_, None))
}

/// Whether a column of `plan` is a TIMESTAMP that was computed from an instant in the session's zone.
fn is_local(builder: &Builder<'_>, plan: &LogicalPlan, at: usize) -> bool {
    let Some(field) = plan.schema().fields().get(at).filter(|field| is_timestamp(field)) else { return false };
    let computes = |expr: &Expr| computes_local(builder, expr, plan);
    match plan {
        LogicalPlan::Projection(projection) => projection.expr.get(at).is_some_and(computes),
        LogicalPlan::Aggregate(aggregate) => {
            // Grouping sets have a column of their own between keys and aggregates.
            let keys = grouping_set_to_exprlist(&aggregate.group_expr).unwrap_or_default();
            let from_end = plan.schema().fields().len() - 1 - at;
            keys.get(at).copied().or_else(|| aggregate.aggr_expr.iter().nth_back(from_end)).is_some_and(computes)
        }
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => plan.inputs().iter().any(|input| is_local(builder, input, at)),
        LogicalPlan::TableScan(scan) => {
            let Some(leaf) = scan.source.downcast_ref::<Leaf>() else { return false };
            if leaf.kind == LeafKind::Shared {
                let shared = builder.shared_plans.get(&leaf.name).zip(leaf.schema.index_of(field.name()).ok());
                return shared.is_some_and(|(query, at)| is_local(builder, query, at));
            }
            let table = builder.tables.planned.get(&leaf.name);
            table.and_then(|table| table.computed.get(table.schema.index_of(field.name()).ok()?)?.as_ref()).is_some_and(computes)
        }
        LogicalPlan::Window(window) if at >= window.input.schema().fields().len() => {
            window.window_expr.get(at - window.input.schema().fields().len()).is_some_and(computes)
        }
        _ => {
            if let Some(node) = PatternMatch::of(plan) {
                return node.keys.iter().chain(&node.values).nth(at).is_some_and(computes);
            }
            let column = plan.schema().columns().swap_remove(at);
            if plan.inputs().iter().any(|input| input.schema().has_column(&column)) {
                computes(&Expr::Column(column))
            } else {
                // The node adds this column, such as a window's bound.
                plan.expressions().iter().any(computes)
            }
        }
    }
}

/// Whether an expression of `plan` converts an instant to the session's zone, or passes on a time that was.
fn computes_local(builder: &Builder<'_>, expr: &Expr, plan: &LogicalPlan) -> bool {
    let computes = |expr: &Expr| computes_local(builder, expr, plan);
    match expr {
        Expr::ScalarFunction(call) if call.name() == AT_TIME_ZONE => {
            let name = call.args.last().and_then(literal).and_then(|name| name.try_as_str().flatten());
            name.and_then(Zone::parse) == Some(builder.times.zone)
        }
        Expr::Column(column) => plan
            .inputs()
            .iter()
            .any(|input| input.schema().maybe_index_of_column(column).is_some_and(|at| is_local(builder, input, at))),
        // Conditions and orders only choose among the values.
        Expr::Case(case) => case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr).any(|value| computes(value)),
        Expr::AggregateFunction(call) => call.params.args.first().is_some_and(computes),
        Expr::WindowFunction(call) => call.params.args.first().is_some_and(computes),
        _ => {
            let mut found = false;
            let visit = |child: &Expr| {
                found |= computes(child);
                Ok(TreeNodeRecursion::Continue)
            };
            expr.apply_children(visit).is_ok() && found
        }
    }
}
