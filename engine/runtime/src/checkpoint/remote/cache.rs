//! Local folders for what is kept in a bucket, in the user's cache folder.

use std::fs::{self, DirBuilder};
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::checkpoint::manifest::fingerprint;
use crate::error::{Code, Diagnostic, Result};

/// Marks a working directory by its name, which outlasts its content.
const WORKING_EXTENSION: &str = "s3-mirror";

/// A random name.
pub(crate) fn unique() -> String {
    format!("{:016x}", RandomState::new().hash_one(0))
}

/// Creates a folder that only its user can read.
pub(super) fn create(path: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| {
        Diagnostic::new(Code::CheckpointFailed, format!("cannot create {}: {error}", path.display()))
            .hint("set XDG_CACHE_HOME to a writable folder with room for the job's state")
    })
}

fn folder(name: &str) -> Result<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache"))).ok_or_else(|| {
        Diagnostic::new(Code::InvalidConfig, "there is no cache folder for local copies of objects")
            .hint("set XDG_CACHE_HOME to the absolute path of a folder with room for the job's state")
    })?;
    Ok(cache.join("tiderace").join(name))
}

/// The working directory of a location.
pub(crate) fn working_directory(location: &Path) -> Result<PathBuf> {
    let variables: &[&str] = match super::bucket::service_of(&location.to_string_lossy()) {
        tiderace_connect::s3::Service::S3 => &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"],
        service => &[service.endpoint_names().1],
    };
    let endpoint = variables.iter().find_map(|name| std::env::var(name).ok());
    let key = format!("{} {}", endpoint.unwrap_or_default(), location.to_string_lossy().trim_end_matches('/'));
    Ok(folder("checkpoints")?.join(fingerprint(&key)).with_extension(WORKING_EXTENSION))
}

/// The working directory of one worker's volume, on a pod's volume.
pub(super) fn worker_directory(work: &Path, worker: usize) -> PathBuf {
    work.join(".mirrors").join(format!("worker-{worker}")).with_extension(WORKING_EXTENSION)
}

pub(super) fn is_working_directory(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == WORKING_EXTENSION)
}

/// A folder that is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct Temporary(PathBuf);

impl Temporary {
    /// Also removes the folders of processes that were killed.
    pub(crate) fn create() -> Result<Self> {
        let all = folder("downloads")?;
        for entry in fs::read_dir(&all).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.split_once('-').is_some_and(|(process, _)| !Path::new("/proc").join(process).exists()) {
                drop(Self(entry.path()));
            }
        }

        let path = all.join(format!("{}-{}", std::process::id(), unique()));
        create(&path).map(|()| Self(path))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // If this fails, a later download removes it.
        drop(fs::remove_dir_all(&self.0));
    }
}
