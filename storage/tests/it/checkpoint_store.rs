//! Checkpoint stores on a directory, in memory, and on a mock service. The worker's tests have the one on a real S3 server.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use bytes::Bytes;
use tiderace_storage::{CheckpointStore, CheckpointStoreError, Created, DirectoryStore, ObjectCheckpointStore};

use crate::store_contract::{block_on, client, conforms, conforms_as_bucket, fences, name, run};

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

#[test]
#[ignore = "needs a bucket: make check-cloud URL=…"]
fn the_bucket_of_check_cloud_keeps_the_promises_of_a_store() {
    let url = std::env::var("TIDERACE_CLOUD_URL").expect("run this test with make check-cloud");
    let url = format!("{}/tiderace-check-{:016x}", url.trim_end_matches('/'), RandomState::new().hash_one(0));
    println!("writing below {url}");
    conforms_as_bucket(&ObjectCheckpointStore::open(&url).unwrap());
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
