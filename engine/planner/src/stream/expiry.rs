//! `table.exec.state.ttl`, and the hint STATE_TTL outside of joins.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::common::tree_node::TreeNode;
use datafusion::logical_expr::LogicalPlan;

use super::builder::Builder;
use super::properties::{ChangeKind, StateBound};
use crate::error::{Code, Result};
use crate::ids::{CoreId, NodeId};
use crate::normalize::state_ttl;
use crate::operators::Operator;
use crate::operators::expiry::{Expiring, ExpiryPlan};
use crate::parse::interval;
use crate::runtime::graph::Role;

/// The hints of a job, by the aliases that stand for them.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    /// The hint on the input of the operator being planned.
    current: Option<String>,
    heeded: HashSet<String>,
}

impl Hints {
    /// Selects the hint for the next operator, which reads the already planned `input`.
    pub(crate) fn turn_to(&mut self, mut input: &LogicalPlan) {
        use LogicalPlan::{Filter, Projection, SubqueryAlias, Window};
        while hint(input).is_none() && matches!(input, Filter(_) | Projection(_) | SubqueryAlias(_) | Window(_)) {
            input = input.inputs()[0];
        }
        self.current = hint(input).map(str::to_owned);
    }
}

fn hint(plan: &LogicalPlan) -> Option<&str> {
    let LogicalPlan::SubqueryAlias(alias) = plan else { return None };
    Some(alias.alias.table()).filter(|name| state_ttl::of_keys(name).is_some())
}

/// The time to live of the operator which is being planned, if it has a key.
pub(crate) fn ttl_us(builder: &mut Builder<'_>, keys: &[usize]) -> Option<i64> {
    keys.first()?;
    let hints = &mut builder.ttl_hints;
    hints.heeded.extend(hints.current.clone());
    Some(hints.current.as_deref().and_then(state_ttl::of_keys).unwrap_or(builder.joins.state_ttl_us)).filter(|us| *us > 0)
}

/// The state that an operator keeps per key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kept {
    /// Only that the key was seen; further rows change nothing.
    Seen,
    /// A fixed number of values.
    Fixed,
    /// Values of its append-only rows, without a limit.
    Growing,
    /// Everything needed to process deletes.
    Changing,
}

/// Gives the last node its time to live, if it has one. `keys` are columns of its input.
pub(crate) fn apply(builder: &mut Builder<'_>, keys: &[usize], kept: Kept) -> Result<()> {
    let Some(ttl_us) = ttl_us(builder, keys) else { return Ok(()) };
    let (at, nodes) = (builder.infos.len() - 1, &mut builder.graph.nodes);
    let info = &mut builder.infos[at];
    let plan = ExpiryPlan {
        input: nodes[nodes[at].inputs[0].from.0 as usize].schema.clone(),
        keys: keys.to_vec(),
        ttl_us,
        renews: kept != Kept::Seen,
        retracts: builder.joins.retracts_state && info.changes == ChangeKind::Retract,
        keeps_rows: kept == Kept::Changing,
    };
    let (since, results) = (if plan.renews { "last" } else { "first" }, if plan.retracts { "are retracted" } else { "stay" });
    let how = format!("a key is forgotten {} after its {since} row; its results {results}", interval::literal(0, 0, ttl_us));
    info.has_ttl = true;
    info.bound = match kept {
        Kept::Seen | Kept::Fixed => StateBound::Watermark(how),
        Kept::Growing => StateBound::Keys(format!("every different value of a key that stays active; {how}")),
        Kept::Changing => StateBound::Keys(format!("every current row of a key that stays active; {how}")),
    };
    if let Role::Operator(factory) = &mut nodes[at].role {
        let make = factory.clone();
        *factory = Arc::new(move |core| Ok(Box::new(Expiring::new(make(core)?, &plan, NodeId(at as u32))?) as Box<dyn Operator>));
        factory(CoreId(0))?;
    }
    Ok(())
}

/// Rejects a TTL on the groups that compute a correlated subquery: outer rows would be duplicated or lose their value.
pub(crate) fn check_subqueries(builder: &Builder<'_>, plan: &LogicalPlan) -> Result<()> {
    let is_of_subquery = |node: &LogicalPlan| {
        let has_keys = matches!(node, LogicalPlan::Window(_))
            || matches!(node, LogicalPlan::Aggregate(groups) if !groups.group_expr.is_empty());
        Ok(has_keys && node.schema().fields().last().is_some_and(|field| field.name().starts_with("__sub")))
    };
    if builder.joins.state_ttl_us == 0 || !plan.exists(is_of_subquery).unwrap_or(false) {
        return Ok(());
    }
    Err(builder.unsupported(
        Code::Unsupported,
        "'table.exec.state.ttl' would make this subquery return wrong values, because its groups must not expire",
        "rewrite it as a join with GROUP BY, or use STATE_TTL hints on the state that may expire",
    ))
}

/// Refuses a statement with a hint that no operator has used.
pub(crate) fn check_hints(builder: &Builder<'_>, plan: &LogicalPlan) -> Result<()> {
    if !plan.exists(|node| Ok(hint(node).is_some_and(|name| !builder.ttl_hints.heeded.contains(name)))).unwrap_or(false) {
        return Ok(());
    }
    Err(builder.unsupported(
        Code::Unsupported,
        "the STATE_TTL hint has no effect here: no operator that reads its table keeps keyed state",
        "move it to a SELECT with a join, GROUP BY or PARTITION BY; windows release their state without it",
    ))
}
