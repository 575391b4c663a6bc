//! Items that earlier releases exported, and that the planner no longer uses.

use std::sync::Arc;

use crate::Operator;
use crate::aggregate::local_distinct::LocalDistinct;
use crate::aggregate::{DistinctCount, GroupPlan, LocalAggregate};
use crate::error::Result;
use crate::ids::{CoreId, NodeId};
use crate::route::Route;

/// Creates a first phase's operator for a node on a core.
pub type PhaseFactory = Arc<dyn Fn(NodeId, CoreId) -> Result<Box<dyn Operator>> + Send + Sync>;

/// A node of the first phase; its output has the columns of [`GroupPlan::partial_schema`].
#[derive(Clone)]
pub struct FirstPhase {
    /// For names and EXPLAIN.
    pub kind: &'static str,
    /// The route of its input rows.
    pub route: Route,
    /// Creates its operators.
    pub factory: PhaseFactory,
    /// The name and factory of a local node between the input and `route`. Its output has the input's columns.
    pub before: Option<(&'static str, PhaseFactory)>,
}

impl GroupPlan {
    /// The nodes of the first phase. Only for plans that [split](Self::splits).
    ///
    /// Without distinct values a first phase costs little where it doesn't help, as it turns itself off. Each distinct column
    /// costs another exchange of the rows, which pays off for few, large groups.
    pub fn first_phases(&self) -> Result<Vec<FirstPhase>> {
        let plan = self.clone();
        let local: PhaseFactory = Arc::new(move |node, core| Ok(Box::new(LocalAggregate::new(&plan, node, core)?)));

        let mut phases = vec![FirstPhase { kind: "LocalAggregate", route: Route::Local, factory: local, before: None }];
        for (set, column) in self.distinct_columns()?.into_iter().enumerate() {
            let plan = self.clone();
            let factory: PhaseFactory = Arc::new(move |node, core| Ok(Box::new(DistinctCount::new(&plan, set, node, core)?)));
            let route = Route::Hash(self.keys.iter().copied().chain([column]).collect());
            let before = self.append_only.then(|| {
                let plan = self.clone();
                let local: PhaseFactory = Arc::new(move |node, core| Ok(Box::new(LocalDistinct::new(&plan, set, node, core)?)));
                ("LocalDistinct", local)
            });
            phases.push(FirstPhase { kind: "DistinctCount", route, factory, before });
        }

        Ok(phases)
    }
}
