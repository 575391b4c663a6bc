//! The marker file `ended.json` in the working directory, which keeps an ended job from running again in the same deploy epoch.
//!
//! The volume may outlive the job. So the mark is valid only for the job that left it, not for others of its name:
//!
//! | the mark's uid | the start's | it holds |
//! |---|---|---|
//! | A | A | for what finished, and for what an order stopped |
//! | A | B | no |
//! | none | A | no: within an epoch a pod's environment stays as it is, so an earlier job left it |
//! | any | none | for a finished job with the same manifest; an order to stop may have been another job's |

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tiderace_cluster::record;
use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::StatusReply;
use tiderace_storage::remove_file;

use crate::start::Start;

const FILE: &str = "ended.json";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize, Debug)]
#[serde(rename_all = "camelCase")]
struct EndMark {
    /// The version of the file format.
    version: u32,
    /// The last status, with job, epoch and state.
    status: StatusReply,
    /// The job's uid, where the operator gave one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    job_uid: Option<String>,
    /// As [`Start::definition`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    definition: Option<String>,
}

impl EndMark {
    fn applies_to(&self, start: &Start) -> bool {
        if self.version != VERSION || self.status.job != start.job || self.status.epoch != start.epoch {
            return false;
        }

        let is_same_text = self.definition.as_ref().is_none_or(|definition| *definition == start.definition);
        match (self.status.state, &start.uid) {
            (WorkerState::Finished | WorkerState::Stopped, Some(_)) => self.job_uid == start.uid,
            (WorkerState::Finished, None) => is_same_text,
            _ => false,
        }
    }
}

/// The last status of the job, if it ended in this deploy epoch.
pub(crate) fn find(folder: &Path, start: &Start) -> Option<StatusReply> {
    let mark: EndMark = record::read(&folder.join(FILE)).ok()??;
    mark.applies_to(start).then_some(mark.status)
}

/// Durably records the job's final status.
pub(crate) fn set(folder: &Path, start: &Start, status: &StatusReply) -> io::Result<()> {
    let job_uid = start.uid.clone();
    let definition = Some(start.definition.clone());
    let mark = EndMark { version: VERSION, status: status.clone(), job_uid, definition };
    record::write(folder, FILE, &mark)
}

/// Called when the job begins: removes an older mark, which must not be valid for a later epoch.
pub(crate) fn remove(folder: &Path) -> io::Result<()> {
    remove_file(folder, FILE)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn start(uid: Option<&str>, epoch: u64) -> Start {
        Start { job: "orders".into(), uid: uid.map(str::to_owned), epoch, definition: "text".into() }
    }

    fn status(epoch: u64, state: WorkerState) -> StatusReply {
        let mut status = StatusReply::new("orders", epoch, state);
        status.rows_in = 7;
        status
    }

    #[test]
    fn an_end_holds_for_the_job_that_came_to_it() {
        use WorkerState::{Finished, Running, Stopped};

        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        assert_eq!(find(path, &start(None, 3)), None);

        for (state, left_by, found_by, holds) in [
            (Finished, Some("a"), Some("a"), true),
            (Stopped, Some("a"), Some("a"), true),
            (Running, Some("a"), Some("a"), false),
            (Finished, Some("a"), Some("b"), false),
            (Stopped, Some("a"), Some("b"), false),
            // Written under an operator that sets no uid, then read under one that does.
            (Finished, None, Some("a"), false),
            (Finished, None, None, true),
            (Finished, Some("a"), None, true),
            (Stopped, None, None, false),
        ] {
            set(path, &start(left_by, 3), &status(3, state)).unwrap();
            let case = format!("{state:?} by {left_by:?}, found by {found_by:?}");
            assert_eq!(find(path, &start(found_by, 3)).map(|status| status.rows_in), holds.then_some(7), "{case}");
            assert_eq!(find(path, &start(found_by, 4)), None, "{case}: another epoch");
            assert_eq!(find(path, &Start { job: "others".into(), ..start(found_by, 3) }), None, "{case}: another job");
            let is_held = found_by.is_some() && holds;
            let changed = Start { definition: "other text".into(), ..start(found_by, 3) };
            assert_eq!(find(path, &changed).is_some(), is_held, "{case}: another manifest");
        }

        remove(path).unwrap();
        remove(path).unwrap();
        assert_eq!(find(path, &start(None, 3)), None);
    }

    #[test]
    fn marks_of_older_workers_hold_and_damaged_ones_run_the_job() {
        let folder = tempfile::tempdir().unwrap();
        let text = serde_json::json!({"version": 1, "status": status(3, WorkerState::Finished)}).to_string();
        std::fs::write(folder.path().join(FILE), text).unwrap();
        assert!(find(folder.path(), &start(None, 3)).is_some());
        assert_eq!(find(folder.path(), &start(Some("a"), 3)), None);
        std::fs::write(folder.path().join(FILE), "{").unwrap();
        assert_eq!(find(folder.path(), &start(None, 3)), None);
    }
}
