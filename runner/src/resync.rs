//! The requests of `tiderace resync`, in a file of the job's checkpoint directory. Checkpoints record which they have followed, so
//! a request stays in the file until the next one for its table replaces it.

use std::io::{self, Write as _};
use std::path::Path;

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_planner::plan::ResyncRequest;

/// Hidden files are not copied to a bucket or into a savepoint.
const FILE: &str = ".resync.json";

/// The requests in a checkpoint directory.
pub fn read(directory: &Path) -> Result<Vec<ResyncRequest>> {
    match std::fs::read(directory.join(FILE)) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
        read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).map_err(|error| failed(directory, &error)),
    }
}

/// Replaces them.
pub fn write(directory: &Path, requests: &[ResyncRequest]) -> Result<()> {
    let temporary = directory.join(format!("{FILE}.{}", std::process::id()));
    let write = || {
        let mut file = std::fs::File::create(&temporary)?;
        file.write_all(&serde_json::to_vec(requests)?).and_then(|()| file.sync_all())?;
        std::fs::rename(&temporary, directory.join(FILE)).and_then(|()| tiderace_storage::sync_directory(directory))
    };
    write().map_err(|error| failed(directory, &error))
}

fn failed(directory: &Path, error: &io::Error) -> Diagnostic {
    Diagnostic::new(Code::CheckpointFailed, format!("cannot use {}: {error}", directory.join(FILE).display()))
        .hint("check its permissions; removing it only withdraws the requests to resynchronize that the job has not begun")
}
