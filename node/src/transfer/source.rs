//! The file routes of another process, as a source of files.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::Mutex;

use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::runtime::files::{
    Digest, Failure, FetchError, FileSet, Flaw, Progress, Receive, Source, fetch, read_in_parts, read_verified,
};

use super::client::Client;
use super::files::{CHUNK_BYTES_MAX, failed, invalid_path};
use super::lock;
use super::wait::Watcher;

/// The files below one route of a server.
struct Served<'a> {
    client: Mutex<&'a mut Client>,
    root: &'a str,
    /// Completes "waiting for".
    what: &'a str,
    watcher: Watcher<'a>,
}

impl Client {
    /// Fetches files of the route `root` to `folder`, without syncing them. `what` completes "waiting for".
    pub fn download(&mut self, root: &str, files: &FileSet, folder: &Path, what: &str, watcher: Watcher<'_>) -> Result<()> {
        let label = format!("{what}:");
        let progress = Progress::new(&label, files.bytes(), watcher.report).cancelled_by(watcher.is_cancelled);
        let source = Served { client: Mutex::new(self), root, what, watcher };
        fetch(&source, files, folder, &progress).map(drop).map_err(|error| source.diagnostic(error, folder))
    }

    /// Like [`Self::download`], for one file, which gets no name in `folder`.
    pub(super) fn download_unnamed(
        &mut self,
        root: &str,
        path: &str,
        expected: Digest,
        folder: &Path,
        what: &str,
        watcher: Watcher<'_>,
    ) -> Result<File> {
        let mut file = tempfile::tempfile_in(folder).map_err(|error| failed(folder, &error))?;
        let source = Served { client: Mutex::new(self), root, what, watcher };
        let read = read_verified(&source, path, expected, &Progress::silent(), &mut |part| {
            file.write_all(&part).map_err(Failure::Unwritable)
        });
        read.map(|_| file).map_err(|failure| source.diagnostic(FetchError { path: path.to_owned(), failure }, folder))
    }
}

impl Served<'_> {
    fn diagnostic(&self, FetchError { path, failure }: FetchError<Diagnostic>, folder: &Path) -> Diagnostic {
        match failure {
            Failure::Failed(error) => error,
            Failure::Flawed(Flaw::InvalidPath) => invalid_path(&path),
            Failure::Flawed(flaw) => lock(&self.client).unexpected(&format!("{path}: {flaw}")),
            Failure::Unwritable(error) => failed(&folder.join(path), &error),
            Failure::Cancelled => Diagnostic::new(Code::RunInterrupted, format!("stopped while waiting for {}", self.what)),
        }
    }
}

impl Source for Served<'_> {
    type Error = Diagnostic;

    /// A client has one connection.
    const FILES_IN_FLIGHT_MAX: usize = 1;
    const VERIFIES_PARTS: bool = true;

    fn read_file(&self, path: &str, bytes: u64, receive: Receive<'_, Diagnostic>) -> Result<(), Failure<Diagnostic>> {
        let read_at = |offset| self.watcher.retry(self.what, || lock(&self.client).chunk(self.root, path, offset));
        read_in_parts(bytes, CHUNK_BYTES_MAX, read_at, receive)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::fs;
    use std::net::Ipv4Addr;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::Router;
    use axum::routing::get;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
    use tiderace_crds::admin::PEER_NAME;
    use tokio::runtime::Runtime;
    use tokio::sync::watch;

    use super::*;
    use crate::http::listener::{self, Limits};
    use crate::http::tls::Certificates;
    use crate::transfer::client::{CHECKSUM_HEADER, Server, checksum};
    use crate::transfer::files::names;
    use crate::transfer::routes::{SAVEPOINT, savepoint_routes};

    /// A route whose answer is damaged on its way.
    const DAMAGING: &str = "/damaging";

    fn write_certificates(folder: &Path) {
        let ca_key = KeyPair::generate().unwrap();
        let mut authority = CertificateParams::new(Vec::new()).unwrap();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.distinguished_name.push(DnType::CommonName, "test CA");
        fs::write(folder.join("ca.crt"), authority.self_signed(&ca_key).unwrap().pem()).unwrap();

        let key = KeyPair::generate().unwrap();
        let issuer = Issuer::new(authority, ca_key);
        let certificate = CertificateParams::new([PEER_NAME.to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
        fs::write(folder.join("tls.crt"), certificate.pem()).unwrap();
        fs::write(folder.join("tls.key"), key.serialize_pem()).unwrap();
    }

    /// Serves a folder on loopback, until the runtime is dropped.
    fn serve(runtime: &Runtime, folder: &Path, tls: &Path) -> Client {
        let damaged = get(|| async { ([(CHECKSUM_HEADER, checksum(b"newer"))], "newes") });
        let router: Router = savepoint_routes(folder.to_owned()).route(&format!("{DAMAGING}/files/file"), damaged);
        let certificates = Certificates::load(tls).unwrap();
        let bound = runtime.block_on(listener::bind(Some(Ipv4Addr::LOCALHOST.into()), 0)).unwrap();
        let port = bound.local_addr().unwrap().port();

        runtime.spawn(async move {
            let (_is_over, shutdown) = watch::channel(false);
            listener::serve(bound, Some(certificates), router, Limits::default(), shutdown).await;
        });
        Client::new(Server::of_host("127.0.0.1", port, PEER_NAME, tls)).unwrap()
    }

    #[test]
    fn only_a_verified_file_from_a_peer_gets_its_name() {
        let served = tempfile::tempdir().unwrap();
        let tls = tempfile::tempdir().unwrap();
        fs::write(served.path().join("file"), "newer").unwrap();
        write_certificates(tls.path());
        let runtime = Runtime::new().unwrap();
        let mut client = serve(&runtime, served.path(), tls.path());

        let length = Digest::of_length;
        // Also ends the wait for a server that doesn't answer.
        let checks = 100;
        for (root, path, expected, checks_max, error) in [
            (SAVEPOINT, "file", length(5), checks, None),
            (SAVEPOINT, "file", Digest::of(b"newer"), checks, None),
            (SAVEPOINT, "file", length(6), checks, Some((Code::CheckpointFailed, "it has 5 bytes instead of 6"))),
            (SAVEPOINT, "file", length(4), checks, Some((Code::CheckpointFailed, "it has more than 4 bytes"))),
            (SAVEPOINT, "file", Digest::of(b"newes"), checks, Some((Code::CheckpointFailed, "checksum mismatch"))),
            (DAMAGING, "file", length(5), checks, Some((Code::CheckpointFailed, "checksum mismatch"))),
            (SAVEPOINT, "missing", length(5), checks, Some((Code::CheckpointFailed, "No such file"))),
            (SAVEPOINT, "../file", length(5), checks, Some((Code::BadRequest, "invalid path"))),
            (SAVEPOINT, "file", length(5), 0, Some((Code::RunInterrupted, "stopped while waiting for a test"))),
            (SAVEPOINT, "file", length(5), 2, Some((Code::RunInterrupted, "stopped while waiting for a test"))),
        ] {
            let parent = tempfile::tempdir().unwrap();
            let folder = parent.path().join("folder");
            fs::create_dir(&folder).unwrap();
            fs::write(folder.join("file"), "older").unwrap();

            let checks = AtomicUsize::new(0);
            let watcher = Watcher { report: &|_| {}, is_cancelled: &|| checks.fetch_add(1, Ordering::Relaxed) >= checks_max };
            let files = FileSet::from_iter([(path.to_owned(), expected)]);
            match (client.download(root, &files, &folder, "a test", watcher), error) {
                (Ok(()), None) => {}
                (Err(found), Some((code, text))) if found.code == code && found.message.contains(text) => {}
                (found, _) => panic!("expected {error:?}, got {found:?}"),
            }

            let content = fs::read_to_string(folder.join("file")).unwrap();
            assert_eq!(content, if error.is_none() { "newer" } else { "older" }, "{error:?}");
            assert_eq!([names(parent.path()).unwrap(), names(&folder).unwrap()], [["folder"], ["file"]], "{error:?}");
        }
    }
}
