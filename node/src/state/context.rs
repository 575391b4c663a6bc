//! What a process knows of its job before and after it has found its state.

use std::path::Path;
use std::sync::Arc;

use tiderace_crds::admin::v1::StartOrder;
use tiderace_crds::admin::{CHECKPOINTED_FILE, Problem};
use tiderace_engine::error::{Code, Diagnostic, Diagnostics};
use tiderace_engine::plan::{JobPlan, Planner};
use tiderace_engine::runtime::remote::WorkingDirectory;
use tiderace_engine::runtime::restore::Shape;
use tiderace_engine::runtime::{CheckpointOptions, remove_finished};
use tiderace_runner::copies::Copies;
use tiderace_runner::group::Absent;

use crate::config::Config;
use crate::host::Host;
use crate::job::plan_check;
use crate::job::planning::{self, Given};
use crate::job_file::JobFile;
use crate::start::Start;
use crate::transfer::{BucketFollower, Transfer};
use crate::volume::owner;

pub(crate) type Problems = Vec<Problem>;

pub(crate) fn one(error: Diagnostic) -> Problems {
    vec![plan_check::problem(&error, None)]
}

/// What the process was told to start from, and the means to fetch it.
pub(crate) struct Orders {
    pub order: Option<StartOrder>,
    pub transfer: Arc<Transfer>,
}

/// The job before its state is found.
pub(crate) struct Context<'a> {
    pub host: &'a Host,
    pub file: &'a JobFile,
    pub config: &'a Config,
    pub start: &'a Start,
    pub given: Given,
    pub ordinal: usize,
    pub shape: Shape,
    /// For the state of this worker.
    pub budget_bytes: usize,
    pub copies: Arc<Copies>,
}

/// The state that a process has found.
pub(crate) struct Located {
    /// Plans the job with the edition and the plan version of its checkpoints.
    pub planner: Planner,
    pub plan: JobPlan,
    pub checkpoints: Option<CheckpointOptions>,
    pub mirror: Option<WorkingDirectory>,
    pub follower: Option<BucketFollower>,
    pub absent: Absent,
}

impl Context<'_> {
    pub fn planner(&self) -> Planner {
        planning::planner(self.file, &self.given, self.shape.cores)
    }

    pub fn problems(&self, errors: Diagnostics) -> Problems {
        let errors = errors.0.into_iter().map(|error| self.given.secrets.redact_diagnostic(error));
        plan_check::problems_in(&Diagnostics(errors.collect()), self.file)
    }

    /// Whether the operator has seen a checkpoint of this revision.
    pub fn was_checkpointed(&self) -> bool {
        self.config.job_directory.join(CHECKPOINTED_FILE).exists()
    }

    /// A job that was deleted and recreated resumes its predecessor's unfinished work, and reruns work that had finished.
    pub fn take_over_checkpoints(&self, folder: &Path) -> Result<(), Diagnostic> {
        let Some(uid) = &self.start.uid else { return Ok(()) };
        owner::take_over(folder, owner::CHECKPOINT_OWNER_FILE, uid, || remove_finished(folder)).map_err(|error| {
            Diagnostic::new(
                Code::CheckpointFailed,
                format!("cannot take over the checkpoints of an earlier job in {}: {error}", folder.display()),
            )
            .hint("check the volume's free space and permissions, then restart the job")
        })
    }
}
