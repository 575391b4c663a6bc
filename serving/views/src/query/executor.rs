//! The threads and the memory pool of queries. They are separate from the server's, so that it can always answer and cancel.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::RecordBatch;
use datafusion::common::runtime::SpawnedTask;
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::memory_pool::GreedyMemoryPool;
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::time::Zone;
use tiderace_planner::plan::batch::BatchSession;
use tiderace_planner::plan::served::{Budget, QueryPlanner};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::mpsc;
use tokio::task::JoinError;

use crate::store::scan::BATCH_ROWS;

const RUNNING_THREADS: usize = 2;
const PLANNING_THREADS: usize = 2;
/// Planners are cached for this many time zones.
const PLANNERS_MAX: usize = 8;

/// A query's result, computed as it is read. Dropping it cancels the query.
pub type Rows = BoxStream<'static, Result<RecordBatch>>;

#[derive(Debug)]
pub(crate) struct Executor {
    pub zone: Zone,
    environment: Arc<RuntimeEnv>,
    planners: Mutex<VecDeque<Arc<QueryPlanner>>>,
    handle: Handle,
    runtime: Option<Runtime>,
}

impl Executor {
    pub fn new(memory_bytes: usize, zone: Zone) -> Result<Self> {
        let environment = RuntimeEnvBuilder::new()
            .with_memory_pool(Arc::new(GreedyMemoryPool::new(memory_bytes)))
            // A client must not fill the job's disk.
            .with_disk_manager_builder(DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled))
            .build_arc()
            .map_err(Diagnostic::internal)?;

        let runtime = Builder::new_multi_thread()
            .thread_name("query")
            .worker_threads(RUNNING_THREADS)
            .max_blocking_threads(PLANNING_THREADS)
            .thread_stack_size(BatchSession::STACK_BYTES)
            .build()
            .map_err(Diagnostic::internal)?;
        Ok(Self { zone, environment, planners: Mutex::default(), handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    pub fn planner(&self, zone: Zone) -> Result<Arc<QueryPlanner>> {
        let mut planners = self.planners.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(planner) = planners.iter().find(|planner| planner.zone() == zone) {
            return Ok(planner.clone());
        }
        let planner = Arc::new(QueryPlanner::new(self.environment.clone(), zone, BATCH_ROWS)?);
        planners.push_front(planner.clone());
        planners.truncate(PLANNERS_MAX);
        Ok(planner)
    }

    /// Runs `work` on a planning thread, unless the future is dropped before one is free.
    pub async fn plan<T: Send + 'static>(&self, work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
        let task = {
            let _runtime = self.handle.enter();
            SpawnedTask::spawn_blocking(work)
        };
        task.await.map_err(panicked)?
    }

    /// Like [`Self::plan`], but dropping the future also interrupts `work`.
    pub async fn optimize<T: Send + 'static>(&self, work: impl FnOnce(Arc<Budget>) -> Result<T> + Send + 'static) -> Result<T> {
        let budget = Arc::new(Budget::new(&self.environment.memory_pool));
        let mut guard = CancelOnDrop(Some(budget.clone()));
        // The planned expressions keep the budget.
        self.plan(move || work(budget)).await.inspect(|_| guard.0 = None)
    }

    /// Drives the rows of `start` on the query threads, one batch ahead of the reader.
    pub fn run(self: Arc<Self>, start: impl FnOnce(Arc<Budget>) -> Rows) -> Rows {
        let budget = Arc::new(Budget::new(&self.environment.memory_pool));
        let mut rows = start(budget.clone());
        let budget = CancelOnDrop(Some(budget));
        let (sender, mut receiver) = mpsc::channel(1);
        let _runtime = self.handle.enter();

        let task = SpawnedTask::spawn(async move {
            while let Ok(slot) = sender.reserve().await
                && let Some(batch) = rows.try_next().await?
            {
                slot.send(batch);
            }
            Ok(())
        });

        let executor = self.clone();
        let failure = stream::once(async move {
            let _keeps_running = (executor, budget);
            stream::iter(task.await.map_err(panicked).flatten().err().map(Err))
        });
        stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok).chain(failure.flatten()).boxed()
    }

    /// Drops a plan where the stack is deep enough for it.
    pub fn discard(&self, plan: impl Send + 'static) {
        self.handle.spawn(async move { drop(plan) });
    }
}

/// The last handle may be dropped in an async task, where a runtime must not be waited for.
impl Drop for Executor {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Aborting a task doesn't stop the optimizer or a long batch.
struct CancelOnDrop(Option<Arc<Budget>>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        if let Some(budget) = &self.0 {
            budget.cancel();
        }
    }
}

fn panicked(_: JoinError) -> Diagnostic {
    Diagnostic::new(Code::Internal, "the query panicked").hint("this is a bug in Tiderace; please report it, with the query")
}
