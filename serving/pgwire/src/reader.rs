//! Prepares and opens the statements that produce rows, for one client.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Fields, Schema};
use datafusion::common::ScalarValue;
use futures::{StreamExt, stream};
use pgwire::api::Type;
use tiderace_base::error::{Code, Diagnostic};
use tiderace_views::{Snapshot, Statement};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout};

use crate::activity::Work;
use crate::catalog::interpreter::{Assignment, Interpreted, is_about_catalog};
use crate::catalog::scope::QueryScope;
use crate::catalog::{Catalog, show};
use crate::cursor::Cursor;
use crate::dialect::uuid_parameters;
use crate::error::{Error, OUTDATED_PLAN, Result};
use crate::job::{Run, run_ended};
use crate::lease::Lease;
use crate::limits::{COLUMNS_MAX, WRITE_WAIT};
use crate::sql::command::{Query, Source, Subscribe};
use crate::subscribe::{self, Changes};
use crate::values::parameters::needs_more_digits;
use crate::values::rows::{Column, Columns};
use crate::values::{Style, types};

/// An estimate of a plan's size per byte of its SQL and per column.
const PLAN_BYTES_PER_ITEM: usize = 128;

pub(crate) struct Reader {
    pub catalog: Catalog,
    plan_bytes: Arc<Semaphore>,
    runs: watch::Receiver<Option<Arc<Run>>>,
    /// The snapshot of a `REPEATABLE READ` transaction, and when it expires.
    pinned: Option<(Lease<Snapshot>, Instant)>,
    /// Whether the transaction has read a view.
    pub has_read: bool,
    /// What the last statement has asked of `set_config`.
    pub assignments: Vec<Assignment>,
}

/// What a statement takes and returns.
#[derive(Default)]
pub(crate) struct Description {
    pub columns: Columns,
    pub parameters: Vec<DataType>,
    /// The types of the parameters, if it is a query of the catalog alone.
    pub interpreted: Option<Vec<Type>>,
    /// The parameters that are planned as text, but stand for another type.
    pub implied: HashMap<usize, Type>,
    fields: Fields,
    run: Weak<Run>,
    plan: Option<(Plan, OwnedSemaphorePermit)>,
}

impl Description {
    pub fn schema(&self) -> Schema {
        let named =
            self.fields.iter().zip(self.columns.iter()).map(|(field, column)| field.as_ref().clone().with_name(&column.name));
        Schema::new(Vec::from_iter(named))
    }
}

/// The description of a prepared statement, and the values of its parameters.
type Prepared<'a> = Option<(&'a Description, Vec<ScalarValue>)>;

struct Plan {
    statement: Statement,
    /// `None` if it contains catalog rows or settings, which go stale.
    reusable_in: Option<Style>,
}

impl Reader {
    pub fn new(catalog: Catalog, plan_bytes: Arc<Semaphore>, runs: watch::Receiver<Option<Arc<Run>>>) -> Self {
        Self { catalog, plan_bytes, runs, pinned: None, has_read: false, assignments: Vec::new() }
    }

    /// Moves on to the views that have replaced its own, unless a transaction needs these. Returns whether it did.
    pub fn follow_replacement(&mut self) -> bool {
        let may_move =
            self.catalog.run.replaced.is_cancelled() && !self.catalog.run.ended.is_cancelled() && self.pinned.is_none();
        may_move.then(|| self.runs.borrow().clone()).flatten().map(|run| self.catalog.run = run).is_some()
    }

    pub async fn describe(&self, source: &Source, declared: &[Option<DataType>]) -> Result<Description> {
        let schema = match source {
            Source::Query(query) => {
                return match self.describe_interpreted(query, declared).await {
                    Ok(description) => Ok(description),
                    Err(reason) => self.describe_query(query, declared).await.map_err(|error| clearer(reason, error)),
                };
            }
            Source::Subscribe(request) => subscribe::schema(&self.catalog.view(&request.view)?.schema, request.has_progress),
            Source::Show(name) => show::show(&self.catalog, name)?.schema(),
            Source::Columns(name) => show::columns(&self.catalog, name)?.schema(),
        };

        let of_filter = match source {
            Source::Subscribe(Subscribe { filter: Some(query), .. }) => self.describe_query(query, declared).await?,
            _ => Description::default(),
        };

        Ok(Description {
            columns: Column::all(&schema),
            fields: schema.fields().clone(),
            run: Arc::downgrade(&self.catalog.run),
            ..of_filter
        })
    }

    pub fn is_current(&self, description: &Description) -> bool {
        description.run.as_ptr() == Arc::as_ptr(&self.catalog.run)
    }

    /// Describes a prepared statement again if the views were replaced.
    pub async fn renew(&mut self, source: &Source, description: &mut Description) -> Result<()> {
        self.settle(source).await?;
        if !self.is_current(description) && description.interpreted.is_none() {
            let renewed = self.describe(source, &Vec::from_iter(description.parameters.iter().cloned().map(Some))).await?;
            if renewed.fields != description.fields {
                return Err(Error::new(Code::Unsupported, OUTDATED_PLAN).hint("the view was edited; prepare the statement again"));
            }
            *description = renewed;
        }

        Ok(())
    }

    /// Moves to the current views, and waits until they include the session's writes.
    pub async fn settle(&mut self, source: &Source) -> Result<()> {
        self.follow_replacement();
        let reads_table = matches!(source, Source::Query(query) if query.words.iter().any(|word| word == "from"));
        while reads_table && self.pinned.is_none() && !self.catalog.settings.writes().is_empty() {
            let run = self.catalog.run.clone();
            tokio::select! {
                found = self.fresh_snapshot() => return found.map(drop),
                () = run.replaced.cancelled() => {}
            }
            if !self.follow_replacement() {
                return Err(run_ended());
            }
        }

        Ok(())
    }

    async fn fresh_snapshot(&self) -> Result<Snapshot> {
        let settings = &self.catalog.settings;
        let views = &self.catalog.run.views;
        let writes = settings.writes();
        let late = |_| {
            let why = views.missing(settings.read(), &writes).map(|why| format!(": {why}")).unwrap_or_default();
            let message = format!("the views still lack the write of tiderace.after after {} seconds{why}", WRITE_WAIT.as_secs());
            Error::new(Code::QueryCanceled, message).hint(
                "the job is behind or stopped, or the token is of another job or server; try again, or RESET tiderace.after",
            )
        };
        Ok(timeout(WRITE_WAIT, views.snapshot_including(settings.read(), &writes)).await.map_err(late)??)
    }

    /// Fails, perhaps with a reason, if the query is for the planner.
    async fn describe_interpreted(
        &self,
        query: &Query,
        declared: &[Option<DataType>],
    ) -> std::result::Result<Description, Option<Diagnostic>> {
        if query.explain.is_some() || !query.words.iter().any(|word| is_about_catalog(word)) {
            return Err(None);
        }

        let sql = query.sql.clone();
        let declared = declared.to_vec();
        let bind = move || Ok(Interpreted::bind(&sql, &declared).map(|bound| (bound.schema(), bound.parameters()))?);
        let (schema, pg_types) = self.catalog.run.views.run_blocking(bind).await?;
        let columns = Column::all(&schema);
        let parameters = pg_types.iter().map(types::storage).collect();
        let run = Arc::downgrade(&self.catalog.run);
        let fits = columns.len() <= COLUMNS_MAX;

        fits.then_some(Description {
            columns,
            parameters,
            interpreted: Some(pg_types),
            fields: schema.fields,
            run,
            ..Description::default()
        })
        .ok_or(None)
    }

    async fn interpret(&mut self, query: &Query, description: &Description, values: Vec<ScalarValue>) -> Result<Cursor> {
        // A text may stand for a name, such as that of a `regclass`.
        let declared =
            Vec::from_iter(description.parameters.iter().map(|known| Some(known.clone()).filter(|known| !known.is_string())));
        let sql = query.sql.clone();
        let catalog = self.catalog.for_query(query);
        let run = move || Ok(Interpreted::bind(&sql, &declared).and_then(|bound| bound.run(&catalog, &values)));
        let (rows, assignments) = self.catalog.run.views.run_blocking(run).await??;
        self.assignments = assignments;
        Ok(Cursor::query(description.columns.clone(), stream::iter([Ok(rows)]).boxed(), self.deadline()))
    }

    async fn open_query(&mut self, query: &Query, prepared: Prepared<'_>) -> Result<Cursor> {
        let reason = match prepared {
            Some((description, values)) if description.interpreted.is_some() => {
                return self.interpret(query, description, values).await;
            }
            Some(_) => None,
            None => match self.describe_interpreted(query, &[]).await {
                Ok(description) => return self.interpret(query, &description, Vec::new()).await,
                Err(reason) => reason,
            },
        };

        let described = prepared.as_ref().map(|(description, _)| description.columns.clone());
        let (statement, values) = self.bind(query, prepared).await.map_err(|error| clearer(reason, error))?;
        let cursor = self.execute(&statement, described.unwrap_or_else(|| columns(&statement)), values).await?;
        Ok(cursor.listed(|| self.catalog.begin(Work::Query(query.sql.as_str().into()))))
    }

    async fn describe_query(&self, query: &Query, declared: &[Option<DataType>]) -> Result<Description> {
        let plan = self.plan(query, &self.infer_arrays(query, declared).await?).await?;
        let columns = columns(&plan.statement);
        let parameters = plan.statement.parameters().to_vec();
        let bytes = (query.sql.len() + columns.len()) * PLAN_BYTES_PER_ITEM;
        let permit = plan.reusable_in.and_then(|_| self.plan_bytes.clone().try_acquire_many_owned(bytes as u32).ok());
        let fields = plan.statement.schema().fields().clone();
        let run = Arc::downgrade(&self.catalog.run);
        let implied = uuid_parameters(plan.statement.plan()).map_err(Diagnostic::internal)?;

        Ok(Description {
            columns,
            parameters,
            implied,
            fields,
            run,
            interpreted: None,
            plan: permit.map(|permit| (plan, permit)),
        })
    }

    /// Adds the types of the parameters of `ANY` and `ALL`, which the planner doesn't infer.
    async fn infer_arrays(&self, query: &Query, declared: &[Option<DataType>]) -> Result<Vec<Option<DataType>>> {
        let declared_type = |index: usize| declared.get(index).cloned().flatten();
        let variant =
            query.scalar_variant.as_ref().filter(|(_, arrays)| arrays.iter().any(|index| declared_type(*index).is_none()));
        let Some((sql, arrays)) = variant else { return Ok(declared.to_vec()) };

        let scalars: Vec<_> =
            (0..declared.len()).map(|index| declared_type(index).filter(|_| !arrays.contains(&index))).collect();
        let plan = self.plan(&Query { sql: sql.clone(), ..Query::default() }, &scalars).await?;
        let types = plan.statement.parameters().iter().cloned().enumerate().map(|(index, inferred)| {
            declared_type(index).or(Some(if arrays.contains(&index) { DataType::new_list(inferred, true) } else { inferred }))
        });
        Ok(types.collect())
    }

    pub async fn open(&mut self, source: &Source, prepared: Prepared<'_>) -> Result<Cursor> {
        if self.catalog.run.ended.is_cancelled() {
            return Err(run_ended());
        }

        match source {
            Source::Query(query) => self.open_query(query, prepared).await,
            Source::Subscribe(_) if self.pinned.is_some() => {
                Err(Error::unsupported("SUBSCRIBE after a query in a REPEATABLE READ transaction")
                    .hint("it would not start at the transaction's snapshot; SUBSCRIBE sends a snapshot of its own"))
            }
            Source::Subscribe(request) => {
                let subscription = self.subscribe(request, prepared).await?;
                let columns = Column::all(&subscribe::schema(subscription.schema(), request.has_progress));
                Ok(Cursor::subscription(columns, subscribe::rows(subscription, request.has_progress)))
            }
            Source::Show(name) => Ok(self.list(show::show(&self.catalog, name)?)),
            Source::Columns(name) => Ok(self.list(show::columns(&self.catalog, name)?)),
        }
    }

    pub fn end_transaction(&mut self) {
        self.pinned = None;
        self.has_read = false;
        self.catalog.settings.end_transaction();
        self.catalog.transaction_id = self.catalog.backends.new_transaction_id();
    }

    pub async fn subscribe(&self, request: &Subscribe, prepared: Prepared<'_>) -> Result<Changes> {
        if !self.catalog.settings.writes().is_empty() {
            self.fresh_snapshot().await?;
        }
        let Some(query) = &request.filter else { return subscribe::start(&self.catalog, request, None).await };
        let start = async { subscribe::start(&self.catalog, request, Some(self.bind(query, prepared).await?)).await };
        within(self.catalog.settings.statement_timeout(), start).await
    }

    /// A plan that fits the values of the parameters, and these.
    async fn bind(&self, query: &Query, prepared: Prepared<'_>) -> Result<(Statement, Vec<ScalarValue>)> {
        let Some((description, values)) = prepared else {
            let statement = self.plan(query, &[]).await?.statement;
            if !statement.parameters().is_empty() {
                return Err(Error::request("42P02", "there is no value for parameter $1"));
            }
            return Ok((statement, Vec::new()));
        };

        let exact_type = |(value, planned): (&ScalarValue, &DataType)| match value.data_type() {
            own if needs_more_digits(&own, planned) => Some(own),
            _ => Some(planned.clone()),
        };
        let types: Vec<_> = values.iter().zip(&description.parameters).map(exact_type).collect();
        let has_planned_types = types.iter().flatten().eq(&description.parameters);
        let statement = match &description.plan {
            Some((plan, _)) if has_planned_types && plan.reusable_in == Some(self.catalog.settings.style()) => {
                plan.statement.clone()
            }
            _ => self.plan(query, &types).await?.statement,
        };
        Ok((statement, values))
    }

    async fn plan(&self, query: &Query, declared: &[Option<DataType>]) -> Result<Plan> {
        let scope = Arc::new(QueryScope::new(self.catalog.for_query(query), query.declared.clone()));
        let planned = self.catalog.run.views.prepare(&query.sql, declared, scope.clone()).await;
        let statement = planned.map_err(|error| locate(error, query))?;
        if statement.schema().fields().len() > COLUMNS_MAX {
            return Err(Error::limit(format!("the result has more than {COLUMNS_MAX} columns"), "select fewer"));
        }
        let statement = query.explain.into_iter().fold(statement, Statement::explained);
        Ok(Plan { statement, reusable_in: (!scope.was_used()).then(|| self.catalog.settings.style()) })
    }

    async fn execute(&mut self, statement: &Statement, columns: Columns, values: Vec<ScalarValue>) -> Result<Cursor> {
        for view in statement.views() {
            self.catalog.login.require_select(view)?;
        }
        let (snapshot, deadline) =
            if statement.views().is_empty() { (Snapshot::default(), self.deadline()) } else { self.snapshot().await? };
        Ok(Cursor::query(columns, statement.execute(&snapshot, values), deadline))
    }

    async fn snapshot(&mut self) -> Result<(Snapshot, Instant)> {
        if let Some((lease, deadline)) = &self.pinned {
            return lease.with(|snapshot| (snapshot.clone(), *deadline));
        }
        let snapshot = self.fresh_snapshot().await?;
        let deadline = self.deadline();
        self.pinned = self.catalog.settings.is_repeatable().then(|| (Lease::new(snapshot.clone(), deadline), deadline));
        self.has_read = true;
        Ok((snapshot, deadline))
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.catalog.settings.snapshot_timeout()
    }

    fn list(&self, batch: RecordBatch) -> Cursor {
        Cursor::query(Column::all(batch.schema_ref()), stream::iter([Ok(batch)]).boxed(), self.deadline())
    }
}

fn columns(statement: &Statement) -> Columns {
    let fields = statement.schema().fields().iter().zip(statement.postgres_names());
    fields.map(|(field, name)| Column::new(name.as_ref().unwrap_or(field.name()), field)).collect()
}

/// Of two refusals, the interpreter's is about a query of the catalog unless it has met a view, or has not parsed it.
fn clearer(interpreters: Option<Diagnostic>, planners: Error) -> Error {
    interpreters
        .filter(|own| ![Code::UnknownView, Code::Syntax, planners.diagnostic.code].contains(&own.code))
        .map_or(planners, Error::from)
}

fn locate(error: Diagnostic, query: &Query) -> Error {
    let before = error.span.filter(|span| span.start > 0).and_then(|span| query.sql.get(..span.start));
    let position = query.position.zip(before).map(|(start, before)| (start + before.chars().count() + 1) as u32);
    Error { position, ..error.into() }
}

/// Cancels `work` after `limit`.
pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(limit, work).await.unwrap_or_else(|_| Err(timed_out(limit)))
}

pub(crate) fn timed_out(limit: Duration) -> Error {
    Error::new(Code::QueryCanceled, format!("the statement took longer than statement_timeout ({limit:?})"))
        .hint("filter by a key or an index, or move the work into a materialized view")
}
