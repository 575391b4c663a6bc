//! Copies a snapshot from a job to a folder, and serves such a folder to a job that is restored from it.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tiderace_crds::admin::snapshots::{SnapshotReply, SnapshotState};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::runtime::savepoint::{Outline, Savepoint};
use tiderace_storage::{create_directory, sync_directory};

use super::client::{Client, Server};
use super::files::{self, FileSet, failed};
use super::wait::Watcher;
use super::{lock, pins, routes};
use crate::http::listener::{self, Limits};
use crate::http::tls::Certificates;
use crate::http::{Requests, answer};
use crate::stop::StopRequests;

const INDEX_FILE: &str = "savepoint.json";
/// A copy gives up if it has waited this long for one thing.
const WAIT_TIME_MAX: Duration = Duration::from_secs(600);

/// Copies the snapshot `name` from the admin port of worker 0.
/// Repeating it is harmless: an unfinished copy is replaced, and a finished one is checked.
pub fn copy(from: &str, tls_directory: &Path, name: &str, to: &Path, say: &(dyn Fn(&str) + Sync)) -> Result<SnapshotReply> {
    pins::check_name(name)?;

    if !to.join(INDEX_FILE).exists() {
        if !files::names(to)?.is_empty() {
            return Err(Diagnostic::new(Code::SavepointFailed, format!("{} already exists", to.display()))
                .hint("choose a new name: a savepoint never replaces anything"));
        }

        let waiting = Mutex::new((String::new(), Instant::now()));
        let report = |what: &str| {
            let mut waiting = lock(&waiting);
            if waiting.0 != what {
                say(&format!("waiting for {what}"));
                *waiting = (what.to_owned(), Instant::now());
            }
        };

        let watcher = Watcher { report: &report, is_cancelled: &|| lock(&waiting).1.elapsed() > WAIT_TIME_MAX };
        download(Client::new(Server::at(from, tls_directory)?)?, name, to, watcher, say)?;
    }

    let savepoint = Savepoint::open(to, say)?;
    let stored = savepoint.checkpoint();
    let mut reply = SnapshotReply::new(name, SnapshotState::Complete);

    // Reads the cores' own manifests, so it fails if a worker's part is missing.
    stored.files()?;
    reply.checkpoint = Some(stored.version());
    reply.time_ms = Some(stored.time_us() / 1000);
    reply.workers = Some(stored.shape().workers as u32);
    reply.max_parallelism = Some(stored.shape().max_parallelism);

    let mut saved = files::list_all(to)?;
    saved.retain(|path, _| path != INDEX_FILE);
    reply.bytes = Some(saved.bytes());
    say(&format!("saved checkpoint {} to {}", stored.version(), to.display()));
    Ok(reply)
}

fn download(mut client: Client, name: &str, to: &Path, watcher: Watcher<'_>, say: &(dyn Fn(&str) + Sync)) -> Result<()> {
    let to = std::path::absolute(to).map_err(|error| failed(to, &error))?;
    let parent = to.parent().unwrap_or(&to);
    let unfinished = parent.join(format!(".{}.unfinished", to.file_name().unwrap_or_default().display()));
    files::remove(&unfinished)?;
    create_directory(&unfinished).map_err(|error| failed(&unfinished, &error))?;

    let root = routes::snapshot(name);
    let what = format!("snapshot '{name}'");
    let outline: Outline = watcher.retry(&what, || client.get(&format!("{root}/files")))?;
    client.download(&root, &FileSet::of_lengths(&outline.files), &unfinished, &what, watcher)?;

    // A restarted worker that had lost the pin has pinned another checkpoint under the name.
    if watcher.retry(&what, || client.get::<Outline>(&format!("{root}/files")))? != outline {
        return Err(Diagnostic::new(Code::SavepointFailed, format!("{what} has changed during the copy")).hint("copy it again"));
    }

    outline.seal(&unfinished, say)?;
    fs::rename(&unfinished, &to).and_then(|()| sync_directory(parent)).map_err(|error| failed(&to, &error))
}

/// Serves until it is asked to stop. The worker checks the files against the savepoint's index.
pub async fn serve(
    folder: &Path,
    tls_directory: &Path,
    address: Option<IpAddr>,
    port: u16,
    mut stop: StopRequests,
    say: &dyn Fn(&str),
) -> Result<()> {
    if !folder.join(INDEX_FILE).is_file() {
        let message = format!("{} has no {INDEX_FILE}: it is not a savepoint, or an unfinished one", folder.display());
        return Err(Diagnostic::new(Code::SavepointFailed, message).hint("use a snapshot that is complete"));
    }

    let certificates = Certificates::load(tls_directory)?;
    let bound = listener::bind(address, port).await?;
    say(&format!("serving the savepoint {}", folder.display()));

    let router = answer::finished(routes::savepoint_routes(folder.to_owned()), Requests::default());
    let (over, shutdown) = tokio::sync::watch::channel(false);
    let wait = async {
        tokio::select! {
            () = stop.next() => {}
            () = certificates.clone().follow() => {}
        }
        over.send_replace(true);
    };
    tokio::join!(listener::serve(bound, Some(certificates.clone()), router, Limits::default(), shutdown), wait);
    Ok(())
}
