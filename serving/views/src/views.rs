//! The handle by which a server reads the views of one run.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::time::Zone;
use tiderace_planner::plan::JobPlan;
use tiderace_runtime::runtime::{FeedReader, ViewFeed};

use crate::query::Executor;
use crate::store::{Store, Writer};
use crate::{Options, Read, Scope, Snapshot, Start, Statement, Subscription, ViewInfo, ViewStatus};

/// The served views of one run of a job. The last version stays readable after the run. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Views {
    store: Arc<Store>,
    executor: Arc<Executor>,
}

impl Views {
    /// Starts the threads that keep and query the copy. Worker 0 must start the job with the returned feed.
    pub fn start(plan: &JobPlan, options: Options) -> Result<(Self, ViewFeed)> {
        let infos = plan.views.iter().map(|(name, view)| ViewInfo {
            name: name.clone(),
            schema: view.schema().clone(),
            key: view.key().to_vec(),
            indexes: view.indexes(),
        });
        let views = Self::new(infos.collect(), plan.settings.zone, options)?;
        let store = views.store.clone();
        let (feed, reader) = ViewFeed::new(store.copied().map(|view| store.infos[view].name.clone()).collect());
        let thread = std::thread::Builder::new().name("views".to_owned()).spawn(move || {
            let copied = catch_unwind(AssertUnwindSafe(|| copy(&store, reader)));
            store.end(copied.unwrap_or_else(|_| Err(Diagnostic::internal("the thread that copies views panicked"))));
        });
        thread.map_err(Diagnostic::internal)?;
        Ok((views, feed))
    }

    fn new(infos: Vec<ViewInfo>, zone: Zone, options: Options) -> Result<Self> {
        let executor = Arc::new(Executor::new(options.query_bytes(), zone)?);
        Ok(Self { store: Arc::new(Store::new(infos, options)?), executor })
    }

    /// All materialized views of the job, by name.
    #[must_use]
    pub fn list(&self) -> &[ViewInfo] {
        &self.store.infos
    }

    /// The job's time zone.
    #[must_use]
    pub fn zone(&self) -> Zone {
        self.executor.zone
    }

    /// The status of each view of [`Self::list`].
    #[must_use]
    pub fn status(&self) -> Vec<ViewStatus> {
        self.store.status()
    }

    /// Whether the run has ended, so that no version follows.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.store.published.borrow().has_ended
    }

    /// Waits until [`Self::has_ended`].
    pub async fn ended(&self) {
        // The store keeps the channel open.
        drop(self.store.published.subscribe().wait_for(|published| published.has_ended).await);
    }

    /// Pins a version. Waits a few seconds if there is none yet.
    pub async fn snapshot(&self, read: Read) -> Result<Snapshot> {
        self.store.snapshot(read).await
    }

    /// Plans one query. `declared` has the types that the client gave to `$1`, `$2`, ….
    pub async fn prepare(&self, sql: &str, declared: &[Option<DataType>], scope: Arc<dyn Scope>) -> Result<Statement> {
        let (Self { store, executor }, sql, declared) = (self.clone(), sql.to_owned(), declared.to_vec());
        self.executor.plan(move || Statement::new(&store, executor, &sql, &declared, &*scope)).await
    }

    /// Follows the view with exactly this name. The caller checks the permission.
    pub async fn subscribe(&self, view: &str, read: Read, start: Start) -> Result<Subscription> {
        let found = self.list().iter().position(|info| info.name == view);
        let unknown = || Diagnostic::new(Code::UnknownView, format!("materialized view `{view}` does not exist"));
        Subscription::open(self.store.clone(), found.ok_or_else(unknown)?, None, read, start).await
    }

    /// Follows the rows of `SELECT * FROM view WHERE condition`. The caller checks the permission.
    pub async fn subscribe_to_rows(
        &self,
        query: &Statement,
        parameters: Vec<ScalarValue>,
        read: Read,
        start: Start,
    ) -> Result<Subscription> {
        let (view, filter) = query.filter(parameters).await?;
        Subscription::open(self.store.clone(), view, Some(filter), read, start).await
    }
}

fn copy(store: &Arc<Store>, mut reader: FeedReader) -> Result<()> {
    let mut writer = Writer::new(store.clone());
    while let Some(event) = reader.next() {
        writer.apply(event?)?;
        while let Some(view) = writer.enforce_budget() {
            reader.cancel(view);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
