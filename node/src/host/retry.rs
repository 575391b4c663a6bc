//! When a worker begins another run of its own accord: its secrets have changed, or a server was unreachable at the start.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use tiderace_engine::connect::Secrets;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_runner::RunEnd;

use crate::job::connector_status::ConnectorReport;
use crate::job::secret_files;
use crate::secrets::are_equal;

/// How often the secrets are read while a source or sink waits.
const SECRETS_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// What a worker with a start order needs to decide that.
#[derive(Debug)]
pub(crate) struct Retry {
    /// Whether the job has run as it is. Until then, an unreachable server is more likely a wrong address than an outage.
    pub has_run: bool,
    /// The secrets of the current run.
    pub secrets: Secrets,
    secrets_directory: PathBuf,
    has_checkpoints: bool,
    checked: Instant,
}

impl Retry {
    pub fn new(secrets_directory: PathBuf, secrets: Secrets, has_checkpoints: bool, has_run: bool) -> Self {
        Self { has_run, secrets, secrets_directory, has_checkpoints, checked: Instant::now() }
    }

    /// Whether the job waits after a run has failed with `error` before any row has flowed.
    pub fn waits_after(&self, error: &Diagnostic) -> bool {
        self.has_run && matches!(error.code, Code::SourceUnavailable | Code::SinkUnavailable)
    }

    /// How the run must end if a connector waits, and the secrets are no longer those that it has.
    pub fn end_for_new_secrets(&mut self, connectors: &[ConnectorReport]) -> Option<RunEnd> {
        // A job without checkpoints loses its state, which is worth it only if waiting can't help.
        let may_help = |reason: &&str| self.has_checkpoints || reason.to_lowercase().contains("authentication");
        let reason = connectors.iter().filter_map(|(.., status)| status.waits_for.as_deref()).find(may_help)?;
        if self.checked.elapsed() < SECRETS_CHECK_INTERVAL {
            return None;
        }

        self.checked = Instant::now();
        // Unreadable files are reported when the next run reads them.
        secret_files::read_if_any(&self.secrets_directory).ok().filter(|now| !are_equal(now, &self.secrets))?;

        let message = format!("the job's secrets have changed while it was waiting for {reason}");
        Some(match self.has_checkpoints {
            true => RunEnd::Interrupted(message),
            // A restart of the container tells the operator that the state is gone.
            false => RunEnd::Failed(
                Diagnostic::new(Code::RunInterrupted, message).hint("the worker restarts with the new values, without its state"),
            ),
        })
    }
}
