//! Lets a batch into an operator only if the query is still wanted and the pool has the memory that the operator needs for it.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::utils::take_function_args;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PhysicalExpr, PlanProperties};
use futures::StreamExt;
use tiderace_planner::plan::served::Budget;

use super::demand::Demand;
use crate::store::scan::BATCH_ROWS;

/// A batch that needs less than this for a moment is always admitted, so that small queries run beside a large one.
const SMALL_BYTES: usize = BATCH_ROWS << 10;

pub(super) fn guard_inputs(plan: Arc<dyn ExecutionPlan>, budget: &Arc<Budget>) -> Result<Arc<dyn ExecutionPlan>> {
    let guarded = plan.transform_up(|operator| {
        let mut index = 0;
        operator.clone().map_children(|input| {
            let demand = Demand::of(&*operator, index)?;
            index += 1;
            Ok(Transformed::yes(Arc::new(Admission { input, demand, budget: budget.clone() }) as _))
        })
    });
    Ok(guarded?.data)
}

#[derive(Clone, Debug)]
struct Admission {
    input: Arc<dyn ExecutionPlan>,
    demand: Demand,
    budget: Arc<Budget>,
}

impl DisplayAs for Admission {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for Admission {
    fn name(&self) -> &str {
        "Admission"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        let [input] = take_function_args(self.name(), children)?;
        Ok(Arc::new(Self { input, ..Self::clone(&self) }))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let reservation = MemoryConsumer::new("input").register(context.memory_pool());
        let Self { input, mut demand, budget } = self.clone();
        let batches = input.execute(partition, context)?.map(move |batch| {
            let batch = budget.check().and(batch)?;
            reservation.try_grow(demand.kept_bytes(&batch))?;
            let bytes = demand.bytes(&batch)?;
            if demand.accumulates() {
                reservation.try_grow(bytes)?;
            } else if bytes > SMALL_BYTES {
                // The operator itself reserves what it keeps.
                reservation.try_grow(bytes)?;
                reservation.shrink(bytes);
            }

            Ok(batch)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}
