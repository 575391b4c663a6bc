//! Fetches parts of a savepoint: from a bucket, from the pod that serves a snapshot, or from the workers that hold a pin.

use std::path::Path;

use serde::{Deserialize, Serialize};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::runtime::remote::is_remote;
use tiderace_engine::runtime::savepoint::{Wanted, fetch_savepoint_part};

use super::client::{Client, Server};
use super::files::FileSet;
use super::pins::PinRecord;
use super::wait::Watcher;
use super::{Transfer, routes};

/// Where a savepoint is, so that any worker can read it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum SavepointSource {
    Bucket(String),
    Server(String),
    Pin(String, PinRecord),
}

impl Transfer {
    /// Called by worker 0, for `s3://…`, `https://HOST:PORT` or `pin:NAME`.
    pub(super) fn find_savepoint(&self, uri: &str) -> Result<SavepointSource> {
        if is_remote(Path::new(uri)) {
            Ok(SavepointSource::Bucket(uri.to_owned()))
        } else if let Some(name) = uri.strip_prefix("pin:") {
            self.pins.published(name).map(|record| SavepointSource::Pin(name.to_owned(), record))
        } else if uri.starts_with("https://") {
            Ok(SavepointSource::Server(uri.to_owned()))
        } else {
            Err(Diagnostic::new(Code::InvalidConfig, format!("cannot restore from '{uri}'"))
                .hint("name a snapshot, s3://BUCKET/PREFIX or pin:NAME"))
        }
    }

    /// Copies the files that `is_wanted` accepts to `folder`, and returns them unless they are from a bucket.
    pub(super) fn fetch_savepoint(
        &self,
        source: &SavepointSource,
        folder: &Path,
        is_wanted: Wanted<'_>,
        watcher: Watcher<'_>,
    ) -> Result<FileSet> {
        match source {
            SavepointSource::Bucket(uri) => {
                let say = |text: &str| (watcher.report)(&format!("the savepoint {uri}: {text}"));
                (watcher.report)(&format!("the savepoint {uri}"));
                fetch_savepoint_part(Path::new(uri), folder, is_wanted, &say, watcher.is_cancelled).map(|()| FileSet::default())
            }
            SavepointSource::Server(uri) => {
                let what = format!("the savepoint {uri}");
                let mut client = Client::new(Server::at(uri, &self.tls_directory)?)?;
                (watcher.report)(&what);
                let mut listing: FileSet = watcher.retry(&what, || client.get(&format!("{}/files", routes::SAVEPOINT)))?;
                listing.retain(|path, _| is_wanted(path));
                client.download(routes::SAVEPOINT, &listing, folder, &what, watcher).map(|()| listing)
            }
            SavepointSource::Pin(name, record) => self.fetch_pin(name, record, folder, is_wanted, watcher),
        }
    }
}
