//! One run of the job, as clients see it.

use arrow::datatypes::SchemaRef;
use tiderace_base::error::Code;
use tiderace_planner::plan::JobPlan;
use tiderace_views::Views;
use tokio_util::sync::CancellationToken;

use crate::error::Error;

/// What `SHOW` tells about a job. It has neither the job's SQL nor its options, which may contain secrets.
pub struct JobInfo {
    pub(crate) tables: Vec<(String, SchemaRef)>,
    pub(crate) sources: Vec<String>,
    pub(crate) sinks: Vec<String>,
    pub(crate) status: Box<dyn Fn() -> Vec<(String, String)> + Send + Sync>,
}

/// Without tables or a status.
impl Default for JobInfo {
    fn default() -> Self {
        Self { tables: Vec::new(), sources: Vec::new(), sinks: Vec::new(), status: Box::new(Vec::new) }
    }
}

impl JobInfo {
    /// Describes a plan that still has its graph.
    #[must_use]
    pub fn new(plan: &JobPlan) -> Self {
        Self {
            tables: plan.tables.iter().map(|table| (table.name.clone(), table.schema.clone())).collect(),
            sources: plan.graph.sources().map(|(name, _)| name.to_owned()).collect(),
            sinks: plan.graph.sinks().into_iter().map(|(name, _)| name.to_owned()).collect(),
            status: Box::new(Vec::new),
        }
    }

    /// Sets the source of the names and values that `SHOW JOB` lists. It must not block.
    #[must_use]
    pub fn with_status(self, status: impl Fn() -> Vec<(String, String)> + Send + Sync + 'static) -> Self {
        Self { status: Box::new(status), ..self }
    }
}

pub(crate) struct Run {
    pub name: String,
    pub views: Views,
    pub job: JobInfo,
    /// Closes the connections.
    pub ended: CancellationToken,
    /// Also canceled when a reader gets other views, to which its connections move.
    pub replaced: CancellationToken,
}

pub(crate) fn run_ended() -> Error {
    Error::new(Code::ViewNotServed, "the job has stopped or is restarting").state("57P01").hint("connect again").fatal()
}
