//! Reading a checkpoint directory without its lock, while its job adds checkpoints and removes old ones.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use crate::error::Result;

/// How often a read may be overtaken by the job before its result stands.
const ATTEMPTS_MAX: usize = 100;

/// Calls `read` until it finds something. Its files may be removed between listing and reading them, so an error or an empty result
/// counts only if the directory had the same checkpoints before and after.
pub(super) fn read_unlocked<T>(path: &Path, is_found: impl Fn(&T) -> bool, mut read: impl FnMut() -> Result<T>) -> Result<T> {
    let mut before = None;
    for _ in 1..ATTEMPTS_MAX {
        let result = read();
        if result.as_ref().is_ok_and(&is_found) {
            return result;
        }
        let after = Some(checkpoint_files(path));
        if after == before {
            return result;
        }
        before = after;
    }

    read()
}

/// The names of manifests and notes; none if the directory can't be listed.
fn checkpoint_files(path: &Path) -> BTreeSet<OsString> {
    let names = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.filter(|name| name.as_encoded_bytes().starts_with(b"v")).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::checkpoint::damaged;

    #[test]
    fn a_read_that_the_job_overtakes_is_repeated_and_damage_is_reported() {
        let folder = tempfile::tempdir().unwrap();
        let missing = || Err(damaged(folder.path(), "v1.json", "the file is missing"));
        let mut version = 0;
        let overtaken = || {
            version += 1;
            fs::write(folder.path().join(format!("v{version}.json")), "").unwrap();
            match version {
                1 | 3 => missing(),
                2 => Ok(None),
                _ => Ok(Some(version)),
            }
        };
        assert_eq!(read_unlocked(folder.path(), Option::is_some, overtaken), Ok(Some(4)));
        assert_eq!(read_unlocked(folder.path(), Option::is_some, missing), missing());
    }
}
