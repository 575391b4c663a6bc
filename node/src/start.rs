//! Identifies a start of a job.

use sha2::{Digest, Sha256};

use crate::config::Config;
use crate::job_file::JobFile;

/// A job that is deleted and recreated has the same name and deploy epochs, and may have the same volume: only the uid tells them
/// apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Start {
    /// The job's name.
    pub job: String,
    /// Its uid; older operators give none.
    pub uid: Option<String>,
    /// The deploy epoch.
    pub epoch: u64,
    /// SHA-256 of the manifest and its statements, which don't change within an epoch.
    pub definition: String,
}

impl Start {
    /// Builds it from the command line and the mounted files.
    pub fn of(file: &JobFile, config: &Config) -> Self {
        let mut hash = Sha256::new();
        hash.update(&file.source.text);
        hash.update([0]);
        hash.update(&file.sql);
        let definition = hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
        Self { job: file.name.clone(), uid: uid(config), epoch: config.deploy_epoch, definition }
    }

    /// Without a uid, only its text tells a job from an earlier one on the same volume.
    pub fn identity(&self) -> &str {
        self.uid.as_ref().unwrap_or(&self.definition)
    }
}

/// The job's uid, if the operator gave one.
pub(crate) fn uid(config: &Config) -> Option<String> {
    config.job_uid.clone().filter(|uid| !uid.is_empty())
}
