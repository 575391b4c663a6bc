//! A prepared query.

use std::sync::Arc;
use std::time::Instant;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::common::ScalarValue;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use futures::{StreamExt, TryStreamExt, stream};
use tiderace_base::batch::rows_bytes;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_planner::plan::served::{Budget, PlannedQuery, QueryPlanner, query_error};

use super::admission::guard_inputs;
use super::choose;
use super::explain::{self, Explain, Explanation};
use super::lookup::Lookup;
use super::scope::resolve;
use super::{Executor, Filter, Rows, Scope};
use crate::store::order::conform;
use crate::store::{Snapshot, Store};

/// A query that can run over any snapshot of the [`Views`](crate::Views) that prepared it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Statement(Arc<Prepared>, Option<Explain>);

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
        let query = planner.plan(
            sql,
            declared,
            &mut |query| scope.rewrite(query).map(|()| scope.functions()),
            scope.dialect(),
            &mut |path| resolve(store, scope, path, &mut views),
        )?;
        let typed = planner.typed(&query)?;

        // Optimization may change what is known about NULLs.
        let fields: Vec<_> = typed.schema().fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
        let lookup = Lookup::of(query.plan());
        Ok(Self(Arc::new(Prepared { executor, planner, query, schema: Arc::new(Schema::new(fields)), views, lookup }), None))
    }

    /// The plan before any optimization.
    #[must_use]
    pub fn plan(&self) -> &LogicalPlan {
        self.0.query.plan()
    }

    /// The statement whose result is the plan of this one.
    #[must_use]
    pub fn explained(self, kind: Explain) -> Self {
        Self(self.0, Some(kind))
    }

    /// The columns of the result.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        if self.1.is_some() { &explain::SCHEMA } else { &self.0.schema }
    }

    /// For each column that is an expression without an alias, the name that PostgreSQL gives it.
    #[must_use]
    pub fn postgres_names(&self) -> &[Option<String>] {
        if self.1.is_some() { &[None] } else { self.0.query.postgres_names() }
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
        self.0.lookup.as_ref().is_some_and(Lookup::has_key) && self.1.is_none()
    }

    /// Runs the query. The parameters are cast to their types.
    pub fn execute(&self, snapshot: &Snapshot, parameters: Vec<ScalarValue>) -> Rows {
        let values = match self.typed_values(parameters) {
            Ok(values) => values,
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        let rows = match self.0.lookup.as_ref().filter(|_| self.1.is_none()).and_then(|lookup| lookup.reader(snapshot, &values)) {
            Some(reader) => reader.into_stream(usize::MAX),
            None => self
                .0
                .executor
                .clone()
                .run(|budget| stream::once(self.clone().start(snapshot.clone(), values, budget)).try_flatten().boxed()),
        };

        let schema = self.schema().clone();
        rows.map(move |batch| batch.and_then(|batch| conform(&schema, batch.columns().iter(), batch.num_rows()))).boxed()
    }

    /// The view and the condition of `SELECT * FROM view WHERE condition`.
    pub(crate) async fn filter(&self, parameters: Vec<ScalarValue>) -> Result<(usize, Filter)> {
        let prepared = self.0.clone();
        let values = self.typed_values(parameters)?;
        let filter = move |budget| {
            let table = Filter::check(prepared.query.plan())?;
            let mut optimized = LogicalPlan::default();
            prepared
                .planner
                .executable(&prepared.query, &values, budget, &mut |plan| Ok(std::mem::replace(&mut optimized, plan)))?;
            Ok((table.view, Filter::new(&table, &optimized)?))
        };
        self.0.executor.optimize(filter).await
    }

    async fn start(self, snapshot: Snapshot, values: Vec<ScalarValue>, budget: Arc<Budget>) -> Result<Rows> {
        let Self(prepared, explain) = self.clone();
        let shared = budget.clone();
        let began = Instant::now();

        let optimize = move || {
            let mut explanation = explain.map(|_| Explanation::default());
            let planned = prepared.planner.executable(&prepared.query, &values, shared.clone(), &mut |plan| {
                let plan = choose::paths(plan, &snapshot, &shared)?;
                explanation.iter_mut().try_for_each(|explanation| explanation.add(&plan, 0)).map(|()| plan)
            })?;
            Ok((planned, explanation))
        };

        let ((plan, context), explanation) = self.0.executor.plan(optimize).await?;
        let Some(explanation) = explanation else { return Self::run(plan, context, &budget) };

        let mut run = None;
        if explain == Some(Explain::Analyze) {
            let count = |rows: usize, batch: RecordBatch| std::future::ready(Ok(rows + batch.num_rows()));
            run = Some((Self::run(plan, context, &budget)?.try_fold(0, count).await?, began.elapsed()));
        }

        Ok(stream::iter([explanation.finish(run)]).boxed())
    }

    fn run(plan: Arc<dyn ExecutionPlan>, context: Arc<TaskContext>, budget: &Arc<Budget>) -> Result<Rows> {
        let unsent = MemoryConsumer::new("result").register(context.memory_pool());
        let batches =
            guard_inputs(plan, budget).and_then(|plan| execute_stream(plan, context)).map_err(|error| query_error(&error))?;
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
