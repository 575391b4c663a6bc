//! `table.exec.state.ttl`, and the hint STATE_TTL outside of joins.

use std::collections::HashSet;

use datafusion::logical_expr::LogicalPlan;

use super::builder::Builder;
use super::properties::ChangeKind;
use crate::error::{Code, Result};
use crate::ids::NodeId;
use crate::operators::expiry::ExpiryPlan;
use crate::parse::interval;
use crate::parse::table_mark::TableMark;
use crate::stream::plan::Retention;
use crate::tree::Walk;

/// See [`TableMark::KeyTtl`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Hint {
    ttl_us: i64,
    offset: usize,
}

/// The hints of a job.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    /// The hint on the input of the operator being planned.
    current: Option<Hint>,
    used: HashSet<Hint>,
}

impl Hints {
    /// Whether the input of the operator being planned has a hint.
    pub(crate) fn is_hinted(&self) -> bool {
        self.current.is_some()
    }

    /// Selects the hint for the next operator, which reads the already planned `input`.
    pub(crate) fn select(&mut self, input: &LogicalPlan) {
        self.current = hint_for_reader(input);
    }
}

fn hint_for_reader(mut input: &LogicalPlan) -> Option<Hint> {
    use LogicalPlan::{Filter, Projection, SubqueryAlias, Window};
    while hint(input).is_none() && matches!(input, Filter(_) | Projection(_) | SubqueryAlias(_) | Window(_)) {
        input = input.inputs()[0];
    }
    hint(input)
}

fn hint(plan: &LogicalPlan) -> Option<Hint> {
    let TableMark::KeyTtl { ttl_us, offset } = TableMark::of(plan)? else { return None };
    Some(Hint { ttl_us, offset })
}

/// The time to live of the operator which is being planned, if it has a key.
pub(crate) fn ttl_us(builder: &mut Builder<'_>, keys: &[usize]) -> Option<i64> {
    keys.first()?;
    let hints = &mut builder.ttl_hints;
    hints.used.extend(hints.current);
    hinted_or_set_us(builder, builder.ttl_hints.current)
}

/// The time to live of an operator with a key that will read `input`.
pub(crate) fn ttl_us_of_reader(builder: &Builder<'_>, input: &LogicalPlan) -> Option<i64> {
    hinted_or_set_us(builder, hint_for_reader(input))
}

fn hinted_or_set_us(builder: &Builder<'_>, hint: Option<Hint>) -> Option<i64> {
    Some(hint.map_or(builder.joins.state_ttl_us, |hint| hint.ttl_us)).filter(|us| *us > 0)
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
    let id = NodeId(builder.plan.next_id().0 - 1);
    let node = &builder.plan[id];
    let plan = ExpiryPlan {
        input: builder.plan[node.inputs[0].from].schema.clone(),
        keys: keys.to_vec(),
        ttl_us,
        renews: kept != Kept::Seen,
        retracts: builder.joins.retracts_state && node.changes == ChangeKind::Retract,
        keeps_rows: kept == Kept::Changing,
    };

    let since = if plan.renews { "last" } else { "first" };
    let results = if plan.retracts { "are retracted" } else { "stay" };
    let how = format!("a key is forgotten {} after its {since} row; its results {results}", interval::literal(0, 0, ttl_us));
    let retention = match kept {
        Kept::Seen | Kept::Fixed => Retention::watermark(how),
        Kept::Growing => Retention::keys(format!("every distinct value of a key that stays active; {how}"))
            .formerly(format!("every different value of a key that stays active; {how}")),
        Kept::Changing => Retention::keys(format!("every current row of a key that stays active; {how}")),
    };
    builder.plan[id].set_retention(retention);
    builder.plan[id].expiry = Some(plan);
    Ok(())
}

/// Rejects a TTL on the groups that compute a correlated subquery: outer rows would be duplicated or lose their value.
pub(crate) fn check_subqueries(builder: &Builder<'_>, plan: &LogicalPlan) -> Result<()> {
    let is_of_subquery = |node: &LogicalPlan| {
        let has_keys = matches!(node, LogicalPlan::Window(_))
            || matches!(node, LogicalPlan::Aggregate(groups) if !groups.group_expr.is_empty());
        let number = node.schema().fields().last().and_then(|field| field.name().strip_prefix("__sub"));
        Ok(has_keys && number.is_some_and(|number| number.parse::<usize>().is_ok()))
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
    let is_unused = |node: &LogicalPlan| hint(node).is_some_and(|hint| !builder.ttl_hints.used.contains(&hint));
    if !plan.exists(|node| Ok(is_unused(node) && !is_superseded(builder, node))).unwrap_or(false) {
        return Ok(());
    }

    Err(builder.unsupported(
        Code::Unsupported,
        "the STATE_TTL hint has no effect here: no operator that reads its table keeps keyed state",
        "move it to a SELECT with a join, GROUP BY or PARTITION BY; windows release their state without it",
    ))
}

/// Whether a hint on `input` has no effect because of an implied bound below it; if so, warns. Without that bound the hint had an
/// effect, so it is not an error.
pub(crate) fn is_superseded(builder: &Builder<'_>, input: &LogicalPlan) -> bool {
    let is_superseded = builder.implied.includes(input);
    if is_superseded {
        let what = "the STATE_TTL hint is not needed: a window or an interval that the query implies already releases this state";
        builder.notes.borrow_mut().push(builder.unsupported(Code::Unsupported, what, "remove the hint from new jobs"));
    }
    is_superseded
}
