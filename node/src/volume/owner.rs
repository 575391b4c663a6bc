//! The owner of a folder on the volume. A job that is recreated under the same name gets the same volume, and must know which
//! data there isn't its own.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tiderace_cluster::record;
use tiderace_storage::create_directory;

/// The file with the owner of the working directory.
pub(crate) const WORK_OWNER_FILE: &str = "owner.json";
/// The same for a folder with checkpoints, which may be the working directory itself.
pub(crate) const CHECKPOINT_OWNER_FILE: &str = "checkpoints-owner.json";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize, Debug)]
#[serde(rename_all = "camelCase")]
struct Owner {
    version: u32,
    job_uid: String,
}

/// Records in the file `name` that `folder` belongs to the job with this uid. If it was another job's, `forget` is called first,
/// so that a crash in between calls it again. Without an owner the content counts as the job's own.
pub(crate) fn take_over(folder: &Path, name: &str, uid: &str, forget: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    match record::read::<Owner>(&folder.join(name))?.filter(|owner| owner.version == VERSION) {
        Some(owner) if owner.job_uid == uid => return Ok(()),
        Some(_) => forget()?,
        None => {}
    }
    create_directory(folder)?;
    let owner = Owner { version: VERSION, job_uid: uid.to_owned() };
    record::write(folder, name, &owner)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_another_jobs_things_are_forgotten() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("checkpoints");
        let forgotten = Cell::new(0);
        let take_over = |uid: &str| {
            take_over(&path, WORK_OWNER_FILE, uid, || {
                forgotten.set(forgotten.get() + 1);
                Ok(())
            })
            .unwrap();
            forgotten.get()
        };
        assert_eq!([take_over("a"), take_over("a"), take_over("b"), take_over("b"), take_over("a")], [0, 0, 1, 1, 2]);

        std::fs::write(path.join(WORK_OWNER_FILE), "{").unwrap();
        assert_eq!(take_over("b"), 2, "nobody knows whose it was");

        // A failed `forget` is retried.
        let full = || Err(io::Error::other("no"));
        assert!(
            super::take_over(&path, WORK_OWNER_FILE, "c", full).is_err()
                && super::take_over(&path, WORK_OWNER_FILE, "c", full).is_err()
        );
    }
}
