//! A view as a table of DataFusion. The snapshot comes from the session, so one plan serves all versions.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::{DataFusionError, Result, internal_datafusion_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use futures::TryStreamExt;
use tiderace_base::error::Diagnostic;

use super::conditions::{Access, is_ordered};
use super::reader::Reader;
use crate::store::order::{ASCENDING, Order};
use crate::store::scan::Scan;
use crate::store::{Snapshot, Store};

#[derive(Clone, Debug)]
pub(super) struct ViewTable {
    pub store: Arc<Store>,
    pub view: usize,
}

impl ViewTable {
    pub fn orders(&self) -> &[Order] {
        &self.store.orders[self.view]
    }

    pub fn count_lookup(&self) {
        self.store.counters[self.view].lookups.fetch_add(1, Ordering::Relaxed);
    }

    /// The order that `filters` narrow most: the key's if they name a whole key, or if no other is better.
    fn best_access(&self, filters: &[Expr]) -> Option<(usize, Access)> {
        let info = &self.store.infos[self.view];
        let all = self.orders().iter().map(|order| Access::new(order, &info.schema, filters)).enumerate();
        all.rev().max_by_key(|(order, access)| {
            let is_unique = *order == 0 && (1..=access.equal_columns).contains(&info.key.len());
            (is_unique, access.equal_columns, access.is_bounded)
        })
    }

    /// How the projected rows of an order are sorted, which lets `ORDER BY … LIMIT` stop early.
    fn ordering(&self, order: usize, projection: &[usize]) -> Option<LexOrdering> {
        let schema = self.schema();
        LexOrdering::new(self.orders()[order].columns.iter().map_while(|column| {
            let field = schema.field(*column);
            let at = projection.iter().position(|projected| projected == column).filter(|_| is_ordered(field.data_type()))?;
            Some(PhysicalSortExpr::new(Arc::new(Column::new(field.name(), at)), ASCENDING))
        }))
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

    async fn scan(
        &self,
        session: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let snapshot = Snapshot::clone(&session.config().get_extension::<Snapshot>().unwrap_or_default());
        let projection = projection.cloned().unwrap_or_else(|| (0..self.schema().fields().len()).collect());
        let (order, access) = self.best_access(filters).ok_or_else(|| internal_datafusion_err!("a view has no order"))?;
        if access.equal_columns > 0 || access.is_bounded {
            self.count_lookup();
        }
        let decoder = Arc::new(self.orders()[order].decoder(&projection).map_err(external)?);
        let (schema, scan, rows_left) = (decoder.schema.clone(), Scan::of_rows(access.ranges), limit.unwrap_or(usize::MAX));
        let reader = Reader { store: self.store.clone(), snapshot, view: self.view, order, decoder, scan, rows_left };
        let ordering = self.ordering(order, &projection);
        Ok(Arc::new(StreamingTableExec::try_new(schema, vec![Arc::new(reader)], None, ordering, false, None)?))
    }
}

impl PartitionStream for Reader {
    fn schema(&self) -> &SchemaRef {
        &self.decoder.schema
    }

    fn execute(&self, context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let rows = self.clone().into_stream(context.session_config().batch_size());
        Box::pin(RecordBatchStreamAdapter::new(self.decoder.schema.clone(), rows.map_err(external)))
    }
}

fn external(error: Diagnostic) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}
