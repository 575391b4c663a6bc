//! `cp`: fetches files from a worker. Its image has no `tar`, so `tiderace archive` writes the archive.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context as _;
use tiderace_crds::admin::WORK_DIRECTORY;

use super::cli::CopyArgs;
use super::format::bytes;
use super::{Outcome, Session};
use crate::model::names::{self, WORKER_CONTAINER};

/// Runs the command. The destination appears only once it is complete.
pub(crate) fn run(session: &Session, arguments: &CopyArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let (job, path) = arguments.source.split_once(':').filter(|(job, _)| !job.is_empty()).context("expected JOB:PATH")?;
    let source = Path::new(WORK_DIRECTORY).join(path);
    let destination = &arguments.destination;
    let name = source.file_name().with_context(|| format!("'{path}' does not name a file or folder"))?;
    anyhow::ensure!(!destination.exists(), "{} already exists: name a file or folder to create", destination.display());

    let staging = destination.with_file_name(format!(".tiderace-cp-{}", std::process::id()));
    std::fs::create_dir(&staging).with_context(|| format!("cannot create {}", staging.display()))?;

    let pod = names::pod(job, arguments.worker);
    let copied = fetch(session, &pod, &source, &staging).and_then(|counts| {
        std::fs::rename(staging.join(name), destination).with_context(|| format!("cannot create {}", destination.display()))?;
        Ok(counts)
    });
    let removed = std::fs::remove_dir_all(&staging);
    let (files, size) = copied?;
    removed.with_context(|| format!("cannot remove {}", staging.display()))?;
    writeln!(out, "copied {files} file(s), {}, from {pod} to {}", bytes(size as f64), destination.display())?;
    Ok(Outcome::Done)
}

fn fetch(session: &Session, pod: &str, source: &Path, folder: &Path) -> anyhow::Result<(u64, u64)> {
    let (program, connection) = session.kubectl.split_first().context("kubectl is not configured")?;
    let mut command = Command::new(program);
    command.args(connection).args(["exec", "--namespace", &session.namespace, "--container", WORKER_CONTAINER]);
    command.arg(format!("pod/{pod}")).args(["--", "tiderace", "archive"]).arg(source);

    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("cannot run kubectl: is it in PATH?")?;
    let unpacked = unpack(child.stdout.take().context("kubectl has no output")?, folder);

    // If unpacking failed the pipe is closed by now, which ends kubectl.
    let status = child.wait()?;
    let counts = unpacked.context("cannot unpack the files")?;
    anyhow::ensure!(status.success(), "cannot read {} in the pod {pod}: kubectl ended with {status}", source.display());

    Ok(counts)
}

/// Unpacks files and folders, and nothing that could lead out of `folder`. Returns the number of files and their size.
fn unpack(input: impl Read, folder: &Path) -> std::io::Result<(u64, u64)> {
    let mut archive = tar::Archive::new(input);
    let mut files = 0;
    let mut size = 0;
    for entry in archive.entries()? {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        if (kind.is_file() || kind.is_dir()) && entry.unpack_in(folder)? && kind.is_file() {
            files += 1;
            size += entry.size();
        }
    }

    // kubectl fails if its last bytes are not read.
    std::io::copy(&mut archive.into_inner(), &mut std::io::sink())?;
    Ok((files, size))
}
