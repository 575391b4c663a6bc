//! The handle by which a server reads the views of one run.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::time::Zone;
use tiderace_planner::plan::JobPlan;
use tiderace_runtime::runtime::{FeedEvent, FeedReader, ViewFeed};

use crate::query::Executor;
use crate::store::space::Space;
use crate::store::{Store, Writer};
use crate::{
    AwaitedWrite, Delivered, Options, Read, ReplicaStream, Scope, Snapshot, Start, Statement, Subscription, ViewInfo, ViewStatus,
    WriteToken, captures,
};

/// The served views of one run of a job. The last version stays readable after the run. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Views {
    pub(crate) store: Arc<Store>,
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

        let views = Self::new(infos.collect(), plan.settings.zone, Space::new(options))?;
        captures::listen(&plan.graph, &views.store);
        let store = views.store.clone();
        let (feed, reader) = ViewFeed::new(store.copied().map(|view| store.infos[view].name.clone()).collect());
        let thread = std::thread::Builder::new().name("views".to_owned()).spawn(move || {
            let copied = catch_unwind(AssertUnwindSafe(|| copy(&store, reader)));
            store.end(copied.unwrap_or_else(|_| Err(Diagnostic::internal("the thread that copies views panicked"))));
        });
        thread.map_err(Diagnostic::internal)?;
        Ok((views, feed))
    }

    pub(crate) fn new(infos: Vec<ViewInfo>, zone: Zone, space: Arc<Space>) -> Result<Self> {
        let executor = Arc::new(Executor::new(space.options.query_bytes(), zone)?);
        Ok(Self { store: Arc::new(Store::new(infos, space)?), executor })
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

    /// Makes reads wait while `is_current` is false, as another process may then serve newer versions. Only the first call counts.
    #[doc(hidden)]
    pub fn confirm_reads_with(&self, is_current: impl Fn() -> bool + Send + Sync + 'static) {
        self.store.is_current.get_or_init(|| Box::new(is_current));
    }

    /// Whether rows could not be read back from disk. Only a new run has them again.
    #[doc(hidden)]
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.store.space.check().is_err()
    }

    /// Pins a version. Waits a few seconds if there is none yet.
    pub async fn snapshot(&self, read: Read) -> Result<Snapshot> {
        self.store.snapshot(read, &[]).await
    }

    /// Pins a version that includes these writes. It waits for them without a limit.
    pub async fn snapshot_after(&self, read: Read, writes: &[WriteToken]) -> Result<Snapshot> {
        self.snapshot_including(read, &Vec::from_iter(writes.iter().copied().map(AwaitedWrite::Request))).await
    }

    /// Like [`Self::snapshot_after`], for writes of any kind. Fails if no view reads such a database.
    pub async fn snapshot_including(&self, read: Read, writes: &[AwaitedWrite]) -> Result<Snapshot> {
        self.store.snapshot(read, writes).await
    }

    /// Says why the current version doesn't include these writes.
    #[must_use]
    pub fn missing(&self, read: Read, writes: &[AwaitedWrite]) -> Option<String> {
        self.store.published.borrow().timeline(read).writes.missing(writes).ok()?
    }

    /// Returns a function that is told an origin, a number and an epoch, once the origin's writes before that number are in that
    /// epoch or an earlier one.
    pub fn write_listener(&self) -> impl Fn(u64, u64, u64) + Send + Sync + use<> {
        let store = Arc::downgrade(&self.store);
        move |origin, next, epoch| {
            if let Some(store) = &store.upgrade() {
                store.expect_writes(origin, next, epoch);
            }
        }
    }

    /// The stream from which a reader copies the views that it may select.
    pub fn replicate(&self, job: &str, may_select: impl Fn(&str) -> bool) -> ReplicaStream {
        let views = Vec::from_iter((0..self.list().len()).filter(|view| may_select(&self.list()[*view].name)));
        ReplicaStream::new(self.store.clone(), job, self.zone(), &views)
    }

    /// Plans one query. `declared` has the types that the client gave to `$1`, `$2`, ….
    pub async fn prepare(&self, sql: &str, declared: &[Option<DataType>], scope: Arc<dyn Scope>) -> Result<Statement> {
        let Self { store, executor } = self.clone();
        let sql = sql.to_owned();
        let declared = declared.to_vec();
        self.executor.plan(move || Statement::new(&store, executor, &sql, &declared, &*scope)).await
    }

    /// Runs short `work` on one of the threads that plan queries, which have large stacks.
    pub async fn run_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
        self.executor.plan(work).await
    }

    /// Follows the view with exactly this name. The caller checks the permission.
    pub async fn subscribe(&self, view: &str, read: Read, start: Start) -> Result<Subscription> {
        Subscription::open(self.store.clone(), self.number(view)?, None, read, start).await
    }

    /// Continues a committed subscription with the next row. The caller checks the permission.
    pub async fn subscribe_at(&self, view: &str, delivered: Delivered) -> Result<Subscription> {
        Subscription::open_at(self.store.clone(), self.number(view)?, delivered).await
    }

    fn number(&self, view: &str) -> Result<usize> {
        let unknown = || Diagnostic::new(Code::UnknownView, format!("materialized view `{view}` does not exist"));
        self.list().iter().position(|info| info.name == view).ok_or_else(unknown)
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
        let event = event?;
        if let FeedEvent::Committed(checkpoint) = event
            && !reader.is_consistent()
        {
            writer.skip(checkpoint);
        }
        writer.apply(event)?;
        while let Some(view) = writer.enforce_budget()? {
            reader.cancel(view);
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests;
