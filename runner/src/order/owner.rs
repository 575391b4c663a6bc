//! Keeps a job away from the checkpoints of another, in a directory that both can reach, such as a bucket.
//!
//! | the checkpoint's owner | the start |
//! |---|---|
//! | has this UID | goes on |
//! | has this namespace and name, or is named in `takeOverFrom` | goes on unless that job is still running, as in another cluster |
//! | is unknown | the same, if this job has never had a checkpoint |
//! | is any other | is refused |

use std::time::{Duration, Instant, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic};

use super::{Found, Starting, Volumes};

/// A job counts as stopped once it has missed two checkpoints and this much more.
const SILENCE_MARGIN: Duration = Duration::from_secs(5);
/// The longest wait for that.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The StreamingJob that wrote a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// NAMESPACE/NAME.
    job: String,
    uid: String,
}

impl Starting<'_> {
    pub(super) fn owner(&self) -> Option<Owner> {
        Some(Owner { job: self.order.owner.clone()?, uid: self.job_uid.to_owned() })
    }

    /// Fails if `newest` is the checkpoint of a job that this one must not replace. Nothing has been written yet.
    pub(super) fn check_owner(&self, volumes: &dyn Volumes, newest: &Found) -> Result<(), Diagnostic> {
        let (Some(own), Some(directory)) = (self.owner(), &self.shared_directory) else { return Ok(()) };
        let other = match newest.start.as_ref().and_then(|start| start.owner.as_ref()) {
            Some(owner) if *owner == own => return Ok(()),
            Some(Owner { job, .. }) if *job == own.job || self.order.take_over_from.as_ref() == Some(job) => {
                format!("a job named {job}")
            }
            Some(Owner { job, .. }) => {
                let hint = format!(
                    "give this job its own 'checkpoint.directory'; or, to move {job} here, suspend or delete it and set \
                     spec.upgrade.takeOverFrom to {job}"
                );
                let message = format!("{directory} has the checkpoints of the job {job}");
                return Err(Diagnostic::new(Code::CheckpointsInUse, message).hint(hint));
            }
            None if self.order.expects_state || self.was_checkpointed => return Ok(()),
            None => "another job".to_owned(),
        };

        if !self.is_still_written(volumes, newest, directory)? {
            return Ok(());
        }

        Err(Diagnostic::new(Code::CheckpointsInUse, format!("{other} is still writing checkpoints to {directory}")).hint(
            "give this job its own 'checkpoint.directory', or suspend or delete the other, which may be in another cluster",
        ))
    }

    /// Watches the bucket until its newest checkpoint is too old for a running job. A volume's lock shows that by itself.
    fn is_still_written(&self, volumes: &dyn Volumes, newest: &Found, directory: &str) -> Result<bool, Diagnostic> {
        let Some(mirror) = self.mirror else { return Ok(false) };
        let age = (UNIX_EPOCH + Duration::from_micros(newest.stored.time_us().max(0) as u64)).elapsed().unwrap_or_default();
        let silence = self.checkpoint_interval.saturating_mul(2).saturating_add(SILENCE_MARGIN).min(SILENCE_MAX);
        let end = Instant::now() + silence.saturating_sub(age);
        let mut next_poll = Instant::now();
        let mut is_written = false;
        volumes.wait_for(&format!("proof that no other job writes to {directory}"), &mut || {
            let now = Instant::now();
            if now < next_poll {
                return Ok(false);
            }
            next_poll = now + POLL_INTERVAL;
            is_written = mirror.is_behind(&|text| tracing::warn!("{text}"))?;
            Ok(is_written || now >= end)
        })?;

        Ok(is_written)
    }
}
