//! Finds test files and their jobs.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use tiderace_engine::error::{Code, Diagnostic, Result};

/// The suffixes of test files.
const ENDS: [&str; 2] = [".test.yaml", ".test.yml"];

/// The name of `path` without its test-file suffix; `None` if it isn't a test file.
fn stem(path: &Path) -> Option<&str> {
    let name = path.file_name()?.to_str()?;
    ENDS.iter().find_map(|end| name.strip_suffix(end)).filter(|stem| !stem.is_empty())
}

/// The test files that `paths` name: files, jobs that have one beside them, folders. Defaults to the current folder.
pub(super) fn find(paths: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let here = [PathBuf::from(".")];
    let mut found: Vec<PathBuf> = Vec::new();
    for path in if paths.is_empty() { &here } else { paths } {
        let more = if path.is_dir() {
            in_folder(path)?
        } else if stem(path).is_some() {
            vec![path.clone()]
        } else {
            vec![of_job(path)?]
        };
        let new: Vec<_> = more.into_iter().filter(|file| !found.contains(file)).collect();
        found.extend(new);
    }

    Ok(found)
}

fn in_folder(folder: &Path) -> Result<Vec<PathBuf>> {
    let unreadable =
        |error: std::io::Error| Diagnostic::new(Code::FileUnreadable, format!("cannot read {}: {error}", folder.display()));
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if stem(&path).is_some() && path.is_file() {
            files.push(path.strip_prefix(".").map_or(path.clone(), Path::to_path_buf));
        }
    }

    files.sort();
    Ok(files)
}

/// The test file beside a job.
pub(super) fn beside(job: &Path) -> PathBuf {
    if job.is_dir() { job.join("job.test.yaml") } else { job.with_extension("test.yaml") }
}

fn of_job(job: &Path) -> Result<PathBuf> {
    let test = beside(job);
    let other = job.with_extension("test.yml");
    if !job.exists() {
        return Err(Diagnostic::new(Code::FileUnreadable, format!("{} does not exist", job.display()))
            .hint("pass a test file (JOB.test.yaml), a job that has one, or a directory"));
    }

    match [test, other].into_iter().find(|file| file.exists()) {
        Some(file) => Ok(file),
        None => Err(Diagnostic::new(Code::FileUnreadable, format!("{} has no test file", job.display()))
            .hint(format!("create one with: tiderace test --init {}", job.display()))),
    }
}

/// The job of a test file: the one that it names, else that of the same name beside it, as `tiderace run` takes it.
pub(super) fn job_of(test: &Path, named: Option<&str>) -> Result<PathBuf> {
    let folder = test.parent().unwrap_or(Path::new(""));
    let stem = stem(test).or_else(|| test.file_stem().and_then(OsStr::to_str)).unwrap_or_default();
    let tried: Vec<PathBuf> = match named {
        Some(job) => vec![folder.join(job)],
        None => ["yaml", "yml", "sql"].iter().map(|end| folder.join(format!("{stem}.{end}"))).collect(),
    };
    let Some(job) = tried.iter().find(|path| path.exists()) else {
        let tried: Vec<_> = tried.iter().map(|path| path.display().to_string()).collect();
        return Err(Diagnostic::new(
            Code::InvalidTest,
            format!("cannot find the job of {}: tried {}", test.display(), tried.join(" or ")),
        )
        .hint("set `job:` in the test file to the path of the job"));
    };

    // The statements of a folder's job may be in a file next to its manifest.
    let is_of_folder = job.file_name() == Some(OsStr::new("job.yaml")) && folder.join("job.sql").exists();
    let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
    Ok(if is_of_folder { folder.to_path_buf() } else { job.clone() })
}
