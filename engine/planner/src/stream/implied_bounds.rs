//! Columns that identify a window without being its end: the start of a window of fixed length, and the `ROW(start, end)` that
//! `tumble(…) AS window` gives. Operators release a window's state by its end, so the end is derived and added to their key.

use std::cell::Cell;
use std::collections::HashSet;
use std::sync::Arc;

use datafusion::common::{DFSchema, ScalarValue};
use datafusion::functions::core::expr_fn::get_field;
use datafusion::logical_expr::{Aggregate, Expr, ExprSchemable, LogicalPlan, lit};

use super::builder::Builder;
use super::emission::Emission;
use super::plan::Edge;
use super::properties::{Stream, TimeRole, WindowId};
use crate::bind::windows::window_value::TIME_OF_WINDOW;
use crate::error::Result;
use crate::expr::{column_at, columns, free_name, literal};
use crate::ids::NodeId;
use crate::tree::Walk;

/// The parts of a job that read an operator with an implied bound. They may get time columns that plan version 1 doesn't give them.
#[derive(Default)]
pub(crate) struct Reach {
    /// Whether the next node belongs to such an operator.
    begins: Cell<bool>,
    nodes: HashSet<NodeId>,
    plans: HashSet<LogicalPlan>,
}

impl Reach {
    pub(crate) fn begin(&self) {
        self.begins.set(true);
    }

    pub(crate) fn add_node(&mut self, node: NodeId, inputs: &[Edge]) {
        if self.begins.take() || inputs.iter().any(|input| self.nodes.contains(&input.from)) {
            self.nodes.insert(node);
        }
    }

    pub(crate) fn add_plan(&mut self, plan: &LogicalPlan, stream: &Stream) {
        if self.nodes.contains(&stream.node) {
            self.plans.insert(plan.clone());
        }
    }

    /// Whether `plan`, whose inputs have been built, reads such an operator.
    pub(crate) fn includes(&self, plan: &LogicalPlan) -> bool {
        !self.plans.is_empty() && plan.exists(|part| Ok(self.plans.contains(part))).unwrap_or(false)
    }
}

/// The time role of an expression over `stream`.
pub(crate) fn role(stream: &Stream, expr: &Expr) -> TimeRole {
    let is_text = |expr: &Expr, text| literal(expr).and_then(ScalarValue::try_as_str) == Some(Some(text));
    match expr {
        Expr::Alias(alias) => role(stream, &alias.expr),
        Expr::Column(column) => stream.schema.maybe_index_of_column(column).map_or(TimeRole::None, |at| stream.roles[at]),
        Expr::ScalarFunction(call) => match (call.name(), call.args.as_slice()) {
            ("named_struct", [first, start, second, end]) if is_text(first, "start") && is_text(second, "end") => {
                match (role(stream, start), role(stream, end)) {
                    (TimeRole::WindowStart(id), TimeRole::WindowEnd(other)) if id == other && id.session.is_none() => {
                        TimeRole::Window(id)
                    }
                    _ => TimeRole::None,
                }
            }
            (TIME_OF_WINDOW, [window]) => match role(stream, window) {
                TimeRole::Window(id) => TimeRole::WindowTime(id),
                _ => TimeRole::None,
            },
            _ => TimeRole::None,
        },
        _ => TimeRole::None,
    }
}

/// The end of a window, computed from another column.
pub(crate) struct DerivedEnd {
    pub expr: Expr,
    pub id: WindowId,
}

impl DerivedEnd {
    fn of(stream: &Stream, key: &Expr) -> Option<Self> {
        match role(stream, key) {
            TimeRole::Window(id) => Some(Self { expr: get_field(key.clone().unalias(), "end"), id }),
            TimeRole::WindowStart(id) => {
                let length = ScalarValue::new_interval_mdn(0, 0, id.length_us?.checked_mul(1000)?);
                Some(Self { expr: key.clone().unalias() + lit(length), id })
            }
            _ => None,
        }
    }

    /// The end of the window value among the keys of a group or partition. `is_useful`: whether the operator could release state by it.
    pub(crate) fn of_keys(builder: &Builder<'_>, stream: &Stream, keys: &[Expr], is_useful: bool) -> Option<Self> {
        let key = keys.iter().find(|key| matches!(role(stream, key), TimeRole::Window(_)))?;
        let has_end = keys.iter().any(|key| matches!(role(stream, key), TimeRole::WindowEnd(_) | TimeRole::WindowTime(_)));
        Self::of(stream, key).filter(|_| builder.uses_implied_bound(is_useful && !has_end && !builder.ttl_hints.is_hinted()))
    }

    /// The index of a join key whose equality implies equal window ends, and those ends. `None` if the key has the ends already.
    pub(crate) fn of_join(
        builder: &Builder<'_>,
        sides: &[Stream; 2],
        keys: &[Vec<Expr>; 2],
        is_hinted: bool,
    ) -> Option<(usize, [Self; 2])> {
        let has_ends = |at: usize| (0..2).all(|side| matches!(role(&sides[side], &keys[side][at]), TimeRole::WindowEnd(_)));
        if (0..keys[0].len()).any(has_ends) {
            return None;
        }

        (0..keys[0].len())
            .find_map(|at| {
                let left = Self::of(&sides[0], &keys[0][at])?;
                let right = Self::of(&sides[1], &keys[1][at])?;
                (left.id.length_us == right.id.length_us && left.id.is_processing == right.id.is_processing)
                    .then_some((at, [left, right]))
            })
            .filter(|_| builder.uses_implied_bound(!is_hinted))
    }

    /// Plans `aggregate` with this end as an additional, first key.
    pub(crate) fn aggregate(
        self,
        builder: &mut Builder<'_>,
        input: Stream,
        aggregate: &Aggregate,
        emission: &Emission,
    ) -> Result<Stream> {
        let end = self.expr.alias(free_name(&input.schema, "__derived_end"));
        let field = end.to_field(input.schema.as_ref()).map_err(|e| builder.refuse(&e))?;
        let with_end = |schema: &DFSchema| {
            let own = DFSchema::new_with_metadata(vec![field.clone()], Default::default());
            own.and_then(|own| own.join(schema)).map(Arc::new).map_err(|e| builder.refuse(&e))
        };
        let (before, after) = (with_end(&input.schema)?, with_end(&aggregate.schema)?);
        let windows: Vec<bool> = aggregate.group_expr.iter().map(|key| role(&input, key) == TimeRole::Window(self.id)).collect();
        let exprs = [vec![end], columns(&input.schema)].concat();
        let mut input = input.project(&exprs, &before).map_err(|e| builder.refuse(&e))?;
        input.roles[0] = TimeRole::WindowEnd(self.id);

        let keys = [vec![column_at(&before, 0)], aggregate.group_expr.clone()].concat();
        let groups = builder.aggregate_over(input, &keys, &aggregate.aggr_expr, &after, emission, &[])?;
        let mut groups = groups.project(&columns(&after)[1..], &aggregate.schema).map_err(|e| builder.refuse(&e))?;
        groups.unique_keys = vec![(0..windows.len()).collect()];

        for (role, _) in groups.roles.iter_mut().zip(windows).filter(|(_, is_window)| *is_window) {
            *role = TimeRole::Window(self.id);
        }

        Ok(groups)
    }
}
