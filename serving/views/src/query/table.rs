//! A view as a table of DataFusion. Each execution gives its scans their paths, so one plan serves all versions.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::{DataFusionError, Result, internal_datafusion_err};
use datafusion::datasource::source_as_provider;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableScan, TableType};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use futures::TryStreamExt;
use tiderace_base::error::Diagnostic;
use tiderace_base::sync::lock;

use super::path::Path;
use super::reader::Reader;
use crate::store::Store;
use crate::store::order::Order;

#[derive(Clone, Debug)]
pub(super) struct ViewTable {
    pub store: Arc<Store>,
    pub view: usize,
    /// `None` in a prepared plan.
    pub planned: Option<Arc<PlannedScan>>,
}

/// One scan in one execution.
#[derive(Debug)]
pub(super) struct PlannedScan {
    /// Improved in place while the plan is searched for sorts and joins.
    pub path: Mutex<Path>,
    pub rows_read: Arc<AtomicUsize>,
}

impl ViewTable {
    pub fn of(scan: &TableScan) -> Option<Self> {
        source_as_provider(&scan.source).ok()?.downcast_ref::<Self>().cloned()
    }

    pub fn orders(&self) -> &[Order] {
        &self.store.orders[self.view]
    }

    pub fn count_lookup(&self) {
        self.store.counters[self.view].lookups.fetch_add(1, Ordering::Relaxed);
    }
}

#[async_trait]
impl TableProvider for ViewTable {
    fn schema(&self) -> SchemaRef {
        self.store.infos[self.view].schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    /// The path has the filters and the limit.
    async fn scan(
        &self,
        _session: &dyn Session,
        projection: Option<&Vec<usize>>,
        _filters: &[Expr],
        _limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let planned = self.planned.as_ref().ok_or_else(|| internal_datafusion_err!("the scan of a view has no path"))?;
        let projection = projection.cloned().unwrap_or_else(|| (0..self.schema().fields().len()).collect());
        let path = lock(&planned.path);
        if path.access.used_columns() > 0 {
            self.count_lookup();
        }

        let ordering = |skipped: usize| {
            LexOrdering::new(path.sort_keys().skip(skipped).map_while(|(column, options)| {
                let at = projection.iter().position(|projected| *projected == column)?;
                Some(PhysicalSortExpr::new(Arc::new(Column::new(path.schema().field(column).name(), at)), options))
            }))
        };

        let orderings = [0, path.access.fixed_columns].into_iter().filter_map(ordering);
        let rows = Partition {
            reader: path.reader(&projection).map_err(external)?,
            first_rows: path.wanted_rows.map_or(usize::MAX, |rows| rows.max(1)),
            rows_read: planned.rows_read.clone(),
        };
        Ok(Arc::new(StreamingTableExec::try_new(rows.schema().clone(), vec![Arc::new(rows)], None, orderings, false, None)?))
    }
}

#[derive(Debug)]
struct Partition {
    reader: Reader,
    first_rows: usize,
    rows_read: Arc<AtomicUsize>,
}

impl PartitionStream for Partition {
    fn schema(&self) -> &SchemaRef {
        &self.reader.decoder.schema
    }

    fn execute(&self, _context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let rows = self.reader.clone().into_stream(self.first_rows);
        let count = self.rows_read.clone();
        let rows = rows.inspect_ok(move |batch| _ = count.fetch_add(batch.num_rows(), Ordering::Relaxed));
        Box::pin(RecordBatchStreamAdapter::new(self.schema().clone(), rows.map_err(external)))
    }
}

pub(super) fn external(error: Diagnostic) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}
