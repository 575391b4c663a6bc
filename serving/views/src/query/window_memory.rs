//! Charges the input of window functions to the memory pool. DataFusion buffers it without a reservation.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::utils::take_function_args;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PhysicalExpr, PlanProperties};
use futures::StreamExt;
use tiderace_base::batch::rows_bytes;

/// Charged for each row's result, which DataFusion first builds as a scalar.
const RESULT_BYTES: usize = 64;

pub(super) fn charge_windows(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let charged = plan.transform_up(|node| {
        if node.is::<WindowAggExec>() || node.is::<BoundedWindowAggExec>() {
            node.map_children(|input| Ok(Transformed::yes(Arc::new(Charged(input)) as _)))
        } else {
            Ok(Transformed::no(node))
        }
    });
    Ok(charged?.data)
}

/// Reserves memory for all rows that pass, until its stream is dropped.
#[derive(Debug)]
struct Charged(Arc<dyn ExecutionPlan>);

impl DisplayAs for Charged {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for Charged {
    fn name(&self) -> &str {
        "Charged"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.0.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.0]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        let [input] = take_function_args(self.name(), children)?;
        Ok(Arc::new(Self(input)))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let reservation = MemoryConsumer::new("window").register(context.memory_pool());
        let batches = self.0.execute(partition, context)?.map(move |batch| {
            batch.and_then(|batch| reservation.try_grow(rows_bytes(&batch) + RESULT_BYTES * batch.num_rows()).map(|()| batch))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}
