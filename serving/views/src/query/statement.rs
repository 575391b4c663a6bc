//! A prepared query.

use std::sync::Arc;

use arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::common::ScalarValue;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::physical_plan::execute_stream;
use futures::{StreamExt, TryStreamExt, stream};
use tiderace_base::batch::rows_bytes;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_planner::plan::served::{Budget, PlannedQuery, QueryPlanner, query_error};

use super::admission::guard_inputs;
use super::lookup::Lookup;
use super::scope::resolve;
use super::{Executor, Rows, Scope};
use crate::store::order::conform;
use crate::store::{Snapshot, Store};

/// A query that can run over any snapshot of the [`Views`](crate::Views) that prepared it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Statement(Arc<Prepared>);

#[derive(Debug)]
struct Prepared {
    executor: Arc<Executor>,
    planner: Arc<QueryPlanner>,
    query: PlannedQuery,
    schema: SchemaRef,
    views: Vec<String>,
    lookup: Option<Lookup>,
}

impl Drop for Prepared {
    fn drop(&mut self) {
        self.executor.discard(std::mem::take(&mut self.query));
    }
}

impl Statement {
    pub(crate) fn new(
        store: &Arc<Store>,
        executor: Arc<Executor>,
        sql: &str,
        declared: &[Option<DataType>],
        scope: &dyn Scope,
    ) -> Result<Self> {
        let planner = executor.planner(scope.zone().unwrap_or(executor.zone))?;
        let mut views = Vec::new();
        let query = planner.plan(sql, declared, &scope.functions(), &mut |path| resolve(store, scope, path, &mut views))?;
        let typed = planner.typed(&query)?;
        // Optimization may change what is known about NULLs.
        let fields: Vec<_> = typed.schema().fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
        let lookup = Lookup::of(query.plan());
        Ok(Self(Arc::new(Prepared { executor, planner, query, schema: Arc::new(Schema::new(fields)), views, lookup })))
    }

    /// The columns of the result.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        &self.0.schema
    }

    /// For each column that is an expression without an alias, the name that PostgreSQL gives it.
    #[must_use]
    pub fn postgres_names(&self) -> &[Option<String>] {
        self.0.query.postgres_names()
    }

    /// The types of `$1`, `$2`, ….
    #[must_use]
    pub fn parameters(&self) -> &[DataType] {
        self.0.query.parameters()
    }

    /// The views that it reads.
    #[must_use]
    pub fn views(&self) -> &[String] {
        &self.0.views
    }

    /// Whether it only fetches rows by a key or an index, which needs no planning.
    #[must_use]
    pub fn is_lookup(&self) -> bool {
        self.0.lookup.is_some()
    }

    /// Runs the query. The parameters are cast to their types.
    #[must_use]
    pub fn execute(&self, snapshot: &Snapshot, parameters: Vec<ScalarValue>) -> Rows {
        let values = match self.typed_values(parameters) {
            Ok(values) => values,
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        let rows = match self.0.lookup.as_ref().and_then(|lookup| lookup.reader(snapshot, &values)) {
            Some(reader) => reader.into_stream(usize::MAX),
            None => self
                .0
                .executor
                .clone()
                .run(|budget| stream::once(self.clone().start(snapshot.clone(), values, budget)).try_flatten().boxed()),
        };
        let schema = self.0.schema.clone();
        rows.map(move |batch| batch.and_then(|batch| conform(&schema, batch.columns().iter(), batch.num_rows()))).boxed()
    }

    async fn start(self, snapshot: Snapshot, values: Vec<ScalarValue>, budget: Arc<Budget>) -> Result<Rows> {
        let (prepared, shared) = (self.0.clone(), budget.clone());
        let optimize = move || prepared.planner.executable(&prepared.query, &values, Arc::new(snapshot), shared);
        let (plan, context) = self.0.executor.plan(optimize).await?;
        let unsent = MemoryConsumer::new("result").register(context.memory_pool());
        let batches =
            guard_inputs(plan, &budget).and_then(|plan| execute_stream(plan, context)).map_err(|error| query_error(&error))?;
        let batches = batches.map(move |batch| batch.and_then(|batch| unsent.try_resize(rows_bytes(&batch)).map(|()| batch)));
        Ok(batches.map_err(|error| query_error(&error)).boxed())
    }

    fn typed_values(&self, mut values: Vec<ScalarValue>) -> Result<Vec<ScalarValue>> {
        if values.len() != self.parameters().len() {
            let message = format!("the query has {} parameters, but got {} values", self.parameters().len(), values.len());
            return Err(Diagnostic::new(Code::InvalidArgument, message));
        }
        for (index, (value, data_type)) in values.iter_mut().zip(self.parameters()).enumerate() {
            if value.data_type() != *data_type {
                let invalid =
                    |_| Diagnostic::new(Code::InvalidCast, format!("parameter ${} is not a valid {data_type}", index + 1));
                *value = value.cast_to(data_type).map_err(invalid)?;
            }
        }
        Ok(values)
    }
}
