//! Lists the savepoints in a folder of a bucket.

use std::cmp::Reverse;
use std::path::Path;

use serde::Serialize;

use super::index::{INDEX_FILE, Index};
use super::objects::connect;
use crate::checkpoint::files::{Say, THREADS_MAX, in_parallel};
use crate::error::{Code, Diagnostic, Result};

/// Each folder costs a request.
const FOLDERS_MAX: usize = 10_000;

/// A finished savepoint. Its files have not been checked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ListedSavepoint {
    /// Where it is.
    pub uri: String,
    /// The StreamingJob, as NAMESPACE/NAME, if the savepoint records it.
    pub owner: Option<String>,
    /// The checkpoint's number.
    pub checkpoint: u64,
    /// The job's time at the checkpoint, µs since 1970.
    pub time_us: i64,
    /// The size of its files.
    pub bytes: u64,
    /// Why its index can't be read. Only `uri` is known then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The savepoints directly below `s3://bucket/prefix`, the newest first. Those with an unreadable index come last.
pub fn list_savepoints(location: &Path, say: Say<'_>) -> Result<Vec<ListedSavepoint>> {
    let bucket = connect(location, say)?.or_unencoded()?;
    let mut folders = bucket.folders()?;
    folders.retain(|name| !name.starts_with('.'));
    if folders.len() > FOLDERS_MAX {
        let message = format!("{} has {} folders, and at most {FOLDERS_MAX} can be searched", bucket.url(), folders.len());
        return Err(Diagnostic::new(Code::SavepointFailed, message).hint("name the savepoint itself"));
    }

    let read = |name: &String| -> Result<Option<ListedSavepoint>> {
        let Some(folder) = bucket.folder(name) else { return Ok(None) };
        let Some(bytes) = folder.read(INDEX_FILE)? else { return Ok(None) };
        let uri = folder.url().to_owned();
        Ok(Some(match Index::decode(Path::new(&uri), &bytes) {
            Ok(index) => {
                let bytes = index.files.bytes();
                let checkpoint = index.version;
                let time_us = index.time_us;
                ListedSavepoint { uri, owner: index.owner, checkpoint, time_us, bytes, error: None }
            }
            Err(error) => ListedSavepoint { uri, error: Some(error.message), ..ListedSavepoint::default() },
        }))
    };

    let mut found: Vec<ListedSavepoint> = in_parallel(&folders, THREADS_MAX, read)?.into_iter().flatten().collect();
    found.sort_by_key(|one| (Reverse((one.time_us, one.checkpoint)), one.uri.clone()));
    Ok(found)
}
