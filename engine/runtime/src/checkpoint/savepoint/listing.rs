//! Lists the savepoints in a folder of a bucket.

use std::cmp::Reverse;
use std::path::Path;

use serde::Serialize;
use tiderace_storage::FileName;

use super::index::{INDEX_FILE, Index};
use super::objects::connect;
use crate::checkpoint::remote::files::{Say, in_parallel};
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
}

/// The savepoints directly below `s3://bucket/prefix`, the newest first. One with an unreadable index is reported to `say` and
/// left out, so that it doesn't hide the others.
pub fn list_savepoints(location: &Path, say: Say<'_>) -> Result<Vec<ListedSavepoint>> {
    let bucket = connect(location, say)?;
    let mut folders = bucket.folders()?;
    folders.retain(|name| FileName::new(name).is_some());
    if folders.len() > FOLDERS_MAX {
        let message = format!("{} has {} folders, and at most {FOLDERS_MAX} can be searched", bucket.url(), folders.len());
        return Err(Diagnostic::new(Code::SavepointFailed, message).hint("name the savepoint itself"));
    }
    let read = |name: &String| -> Result<Option<ListedSavepoint>> {
        let folder = bucket.below(name);
        let Some(bytes) = folder.read(INDEX_FILE)? else { return Ok(None) };
        let index =
            Index::decode(Path::new(folder.url()), &bytes).inspect_err(|error| say(&format!("skipped: {}", error.message)));
        Ok(index.ok().map(|index| ListedSavepoint {
            uri: folder.url().to_owned(),
            bytes: index.bytes(),
            owner: index.owner,
            checkpoint: index.version,
            time_us: index.time_us,
        }))
    };
    let mut found: Vec<ListedSavepoint> = in_parallel(&folders, read)?.into_iter().flatten().collect();
    found.sort_by_key(|one| (Reverse((one.time_us, one.checkpoint)), one.uri.clone()));
    Ok(found)
}
