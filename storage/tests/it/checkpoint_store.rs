//! The contract of checkpoint stores, tested on a directory, in memory, and on the server of `e2e/services/s3.sh`.

use std::process::Command;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use tiderace_storage::{
    CheckpointStore, CheckpointStoreError, Created, DirectoryStore, FileName, ObjectCheckpointStore, publish,
};

fn name(text: &str) -> FileName {
    FileName::new(text).unwrap()
}

async fn conforms(store: Arc<dyn CheckpointStore>) {
    let one = name("shard-1.data");
    let two = name("manifest-1");
    assert_eq!(store.list("").await.unwrap(), []);
    assert_eq!(store.create(&one, Bytes::from_static(b"0123456789")).await.unwrap(), Created::Now);
    assert_eq!(store.create(&one, Bytes::from_static(b"0123456789")).await.unwrap(), Created::Before);

    for other in [&b"012345678"[..], b"0123456789x", b"x123456789"] {
        let refused = store.create(&one, Bytes::from_static(other)).await;
        assert!(matches!(&refused, Err(CheckpointStoreError::Exists { file }) if *file == one), "{refused:?}");
    }
    assert_eq!(store.read(&one, 10).await.unwrap(), "0123456789");

    let too_large = store.read(&one, 9).await;
    assert!(matches!(too_large, Err(CheckpointStoreError::TooLarge { size_bytes: 10, limit_bytes: 9, .. })), "{too_large:?}");
    assert_eq!(store.read_part(&one, 3, 4).await.unwrap(), "3456");
    assert_eq!(store.read_part(&one, 8, 100).await.unwrap(), "89");
    assert_eq!(store.read_part(&one, 10, 5).await.unwrap(), "");
    assert_eq!(store.read_part(&one, u64::MAX / 4, 5).await.unwrap(), "");
    assert!(matches!(store.read(&two, 10).await, Err(CheckpointStoreError::NotFound { .. })));
    assert!(matches!(store.read_part(&two, 0, 10).await, Err(CheckpointStoreError::NotFound { .. })));
    assert_eq!(store.create(&two, Bytes::new()).await.unwrap(), Created::Now);
    assert_eq!(store.list("").await.unwrap(), [(two.clone(), 0), (one.clone(), 10)]);
    assert_eq!(store.list("shard-").await.unwrap(), [(one.clone(), 10)]);

    store.remove(&two).await.unwrap();
    store.remove(&two).await.unwrap();
    assert_eq!(store.list("").await.unwrap(), [(one.clone(), 10)]);
    assert_eq!(store.create(&two, Bytes::from_static(b"again")).await.unwrap(), Created::Now);

    store.remove(&one).await.unwrap();
    store.remove(&two).await.unwrap();
}

/// Exactly one of many racing commits of a version succeeds; the others get an error.
async fn fences(store: Arc<dyn CheckpointStore>) {
    for version in 0..10 {
        let tasks: Vec<_> = (0..8)
            .map(|writer: u32| {
                let store = Arc::clone(&store);
                tokio::spawn(async move {
                    let data = name(&format!("data-{version}-{writer}"));
                    let manifest = name(&format!("manifest-{version}"));
                    let text = Bytes::from(format!("{manifest} names {data}"));
                    let files = [(data.clone(), Bytes::from(vec![writer as u8; 5000]))];
                    (data, text.clone(), publish(&*store, &files, (&manifest, text)).await)
                })
            })
            .collect();

        let mut committed = Vec::new();
        for task in tasks {
            let (data, text, result) = task.await.unwrap();
            match result {
                Ok(Created::Now) => committed.push((data, text)),
                Err(CheckpointStoreError::Exists { .. }) => {}
                other => panic!("{other:?}"),
            }
        }

        assert_eq!(committed.len(), 1);
        assert_eq!(store.read(&name(&format!("manifest-{version}")), 1000).await.unwrap(), committed[0].1);
        assert_eq!(store.read(&committed[0].0, 10_000).await.unwrap().len(), 5000);
    }

    for (file, _) in store.list("").await.unwrap() {
        store.remove(&file).await.unwrap();
    }
}

fn run(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build().unwrap().block_on(test);
}

/// An executor other than Tokio.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(done) => return done,
            Poll::Pending => std::thread::sleep(std::time::Duration::from_millis(1)),
        }
    }
}

#[test]
fn a_directory_keeps_the_promises_of_a_store() {
    let directory = tempfile::tempdir().unwrap();
    let store = Arc::new(DirectoryStore::open(&directory.path().join("made/by/it")).unwrap());
    run(conforms(store.clone()));
    run(fences(store));
    // No temporary files remain, and foreign files are ignored.
    let files = std::fs::read_dir(directory.path().join("made/by/it")).unwrap().count();
    assert_eq!(files, 0);
}

#[test]
fn a_file_that_was_moved_and_linked_is_listed_and_a_link_that_leads_nowhere_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let store = DirectoryStore::open(&directory.path().join("store")).unwrap();
    run(async {
        store.create(&name("v1.json"), Bytes::from_static(b"one")).await.unwrap();
        let here = directory.path().join("store/v1.json");
        let there = directory.path().join("elsewhere");
        std::fs::rename(&here, &there).unwrap();
        std::os::unix::fs::symlink(&there, &here).unwrap();
        assert_eq!(store.list("v").await.unwrap(), [(name("v1.json"), 3)]);
        std::fs::remove_file(&there).unwrap();
        assert!(store.list("v").await.is_err(), "an older file would pass for the newest");
    });
}

#[test]
fn memory_keeps_the_promises_of_a_store() {
    run(conforms(Arc::new(ObjectCheckpointStore::in_memory())));
    run(fences(Arc::new(ObjectCheckpointStore::in_memory())));

    let bucket = Arc::new(object_store::memory::InMemory::new());
    run(async {
        let one = ObjectCheckpointStore::new(bucket.clone(), "jobs/one");
        let two = ObjectCheckpointStore::new(bucket, "jobs/one/two");
        two.create(&name("deeper"), Bytes::from_static(b"x")).await.unwrap();
        assert_eq!(one.list("").await.unwrap(), [], "what is below another prefix is not ours");
        conforms(Arc::new(one)).await;
        assert_eq!(two.list("").await.unwrap().len(), 1);
    });
}

/// A real server, stopped when this is dropped.
struct Server {
    home: tempfile::TempDir,
    port: u32,
}

impl Server {
    /// `None` on a machine that can't build it.
    fn start() -> Option<Self> {
        let mut ports = (0..1000).map(|n| 12_000 + (std::process::id() + n) % 1000);
        let port = ports.find(|port| std::net::TcpListener::bind(format!("127.0.0.1:{port}")).is_ok()).unwrap();
        let server = Self { home: tempfile::tempdir().unwrap(), port };
        let available = server.script("available");
        if available.status.code() == Some(77) {
            // Unlike `eprintln!`, this isn't captured.
            std::io::Write::write_all(&mut std::io::stderr(), &available.stderr).unwrap();
            return None;
        }

        let started = server.script("start");
        assert!(started.status.success(), "{}", String::from_utf8_lossy(&started.stderr));
        Some(server)
    }

    fn script(&self, verb: &str) -> std::process::Output {
        // The server has a home of its own, and shares the download.
        let script = r#"home=${TIDERACE_E2E_HOME:-${XDG_CACHE_HOME:-$HOME/.cache}/tiderace-e2e}
            TIDERACE_E2E_DIST=${TIDERACE_E2E_DIST:-$home/dist} TIDERACE_E2E_HOME=$1 exec "$0" "$2""#;
        let mut command = Command::new("sh");
        command
            .args(["-c", script, concat!(env!("CARGO_MANIFEST_DIR"), "/../e2e/services/s3.sh")])
            .arg(self.home.path())
            .arg(verb);
        command.env("TIDERACE_S3_PORT", self.port.to_string()).output().unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.script("kill");
    }
}

/// A client with static keys, so that it asks nobody else for credentials.
fn client(endpoint: &str, url: &str, secret: &str) -> ObjectCheckpointStore {
    let settings = [
        ("aws_endpoint_url_s3", endpoint),
        ("aws_allow_http", "true"),
        ("aws_region", "us-east-1"),
        ("aws_access_key_id", "tiderace"),
        ("aws_secret_access_key", secret),
    ];
    ObjectCheckpointStore::s3(url, settings).unwrap()
}

#[test]
fn an_s3_compatible_service_keeps_the_promises_of_a_store() {
    let Some(server) = Server::start() else { return };
    let endpoint = format!("http://127.0.0.1:{}", server.port);
    let store = client(&endpoint, "s3://tiderace/job", "tiderace-secret");

    // Without Tokio, as in the engine.
    block_on(conforms(Arc::new(store.clone())));
    block_on(store.check_conditional_writes()).unwrap();
    run(fences(Arc::new(store.clone())));

    let folder = store.folder(&name("core-0"));
    let file = name("large");
    let content: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(70_000);
    for bytes in [0, 1000, content.len()] {
        folder.upload(&file, bytes as u64, &mut content.as_slice()).unwrap();
        let mut copy = Vec::new();
        folder.download(&file, bytes as u64, &mut copy).unwrap();
        assert!(copy == content[..bytes], "{bytes} bytes");
    }

    assert!(folder.upload(&file, content.len() as u64 + 1, &mut content.as_slice()).is_err(), "the source is short");
    assert_eq!(block_on(folder.list("")).unwrap(), [(file.clone(), content.len() as u64)]);
    assert_eq!((block_on(store.list("")).unwrap(), block_on(store.folders()).unwrap()), (vec![], vec!["core-0".to_owned()]));

    let no_bucket = client(&endpoint, "s3://missing/job", "tiderace-secret");
    for refused in [block_on(no_bucket.read(&file, 10)).map(drop), block_on(no_bucket.list("")).map(drop)] {
        assert!(
            matches!(&refused, Err(CheckpointStoreError::Invalid { because, .. }) if because.contains("bucket")),
            "{refused:?}"
        );
    }

    let refused = block_on(client(&endpoint, "s3://tiderace/job", "wrong").list(""));
    assert!(matches!(&refused, Err(CheckpointStoreError::Failed { is_transient: false, .. })), "{refused:?}");
}

#[test]
fn settings_that_cannot_be_are_refused_by_name() {
    for (url, settings) in [("http://bucket", vec![]), ("s3://", vec![]), ("s3://bucket/x", vec![("no_such_setting", "1")])] {
        let refused = ObjectCheckpointStore::s3(url, settings).map(drop);
        assert!(matches!(refused, Err(CheckpointStoreError::Invalid { .. })), "{url}: {refused:?}");
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    assert!(DirectoryStore::open(file.path()).is_err());
}

/// A mock service that sends these responses in order and records the requests.
fn service(answers: &'static [(&'static str, &'static str)]) -> (String, std::thread::JoinHandle<Vec<String>>) {
    use std::io::{BufRead, BufReader, Read, Write};

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());

    let served = std::thread::spawn(move || {
        let mut asked = Vec::new();
        for (status, body) in answers {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let mut head = String::new();
            let mut length = 0;
            stream.read_line(&mut head).unwrap();

            loop {
                let mut line = String::new();
                stream.read_line(&mut line).unwrap();
                if line.trim().is_empty() {
                    break;
                }
                if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                    length = value.trim().parse().unwrap();
                }
            }

            stream.read_exact(&mut vec![0; length]).unwrap();
            asked.push(head.split(' ').next().unwrap().to_owned());
            let answer = format!(
                "HTTP/1.1 {status}\r\nETag: \"1\"\r\nLast-Modified: Wed, 01 Jul 2026 10:00:00 GMT\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
                body.len()
            );
            stream.get_mut().write_all(answer.as_bytes()).unwrap();
        }

        asked
    });
    (address, served)
}

#[test]
fn a_file_that_is_refused_and_is_not_there_is_made_by_trying_again() {
    // Two requests for one name at the same time: S3 refuses one with 409 and expects a retry.
    let (address, served) = service(&[
        ("409 Conflict", "<Error><Code>ConditionalRequestConflict</Code></Error>"),
        ("404 Not Found", ""),
        ("200 OK", ""),
    ]);

    let store = client(&address, "s3://bucket/job", "secret");
    run(async move {
        assert_eq!(store.create(&name("v1.json"), Bytes::from_static(b"one")).await.unwrap(), Created::Now);
    });
    assert_eq!(served.join().unwrap(), ["PUT", "GET", "PUT"]);
}

#[test]
fn a_service_that_ignores_the_condition_is_refused() {
    let (address, served) = service(&[("200 OK", ""), ("200 OK", ""), ("200 OK", "<DeleteResult></DeleteResult>")]);
    let refused = block_on(client(&address, "s3://bucket/job", "secret").check_conditional_writes()).unwrap_err();
    assert!(
        matches!(refused, CheckpointStoreError::Invalid { .. }) && refused.to_string().contains("If-None-Match"),
        "{refused}"
    );
    assert_eq!(served.join().unwrap(), ["PUT", "PUT", "POST"]);
}

#[test]
fn only_an_outage_is_transient_and_no_error_quotes_the_response() {
    const DENIED: &str = "<Error><Code>SignatureDoesNotMatch</Code><CanonicalRequest>the-token</CanonicalRequest></Error>";

    let cases: [(&'static [(&str, &str)], bool, &str); 5] = [
        (&[("403 Forbidden", DENIED)], false, "403 (SignatureDoesNotMatch)"),
        (&[("400 Bad Request", "the-token")], false, "400"),
        (&[("301 Moved Permanently", "")], false, "AWS_REGION"),
        (&[("501 Not Implemented", ""); 4], false, "501"),
        (&[("503 Service Unavailable", ""); 4], true, "503"),
    ];

    for (answers, expected, text) in cases {
        let (address, served) = service(answers);
        let error = block_on(client(&address, "s3://bucket/job", "secret").list("")).unwrap_err();
        assert!(matches!(error, CheckpointStoreError::Failed { is_transient, .. } if is_transient == expected), "{error:?}");
        assert!(error.to_string().contains(text) && !error.to_string().contains("the-token"), "{error}");
        served.join().unwrap();
    }
}

#[test]
fn a_part_is_read_with_one_request() {
    let (address, served) = service(&[("206 Partial Content\r\nContent-Range: bytes 2-4/10", "234")]);
    assert_eq!(block_on(client(&address, "s3://bucket/job", "secret").read_part(&name("file"), 2, 3)).unwrap(), "234");
    assert_eq!(served.join().unwrap(), ["GET"]);
}
