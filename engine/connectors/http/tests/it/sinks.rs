//! The sink, with outages and crashes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use axum::response::IntoResponse;
use serde_json::{Value, json};
use tiderace_engine::connect::RunCheckpoints;
use tiderace_http::delivery::open_outbox;

use crate::job::{INPUT, add, assert_fails, await_status, builder, crash, hand_over_a_row, resume, resume_with, run, until};
use crate::server::{Request, Server, reply};

const SINGLE: &str = "'http.sink.writer.request.mode' = 'single',";

fn copy(server: &Server, options: &str) -> String {
    format!(
        "{INPUT} CREATE TABLE o (id INT, v BIGINT) WITH ({options} connector = 'http-async-sink', format = 'json', url = '{}');
         INSERT INTO o SELECT k, v FROM t;",
        server.url
    )
}

#[test]
fn bodies_have_the_format_and_the_size_of_the_options() {
    for (options, media_type, bodies) in [
        ("format = 'json', 'http.sink.request.batch.size' = '2'", "application/json", r#"[{"v":"a"},{"v":"b"}]|[{"v":"c\""}]"#),
        ("format = 'json', 'http.request.body-template' = '\"<{{v}}>\"'", "application/json", r#"["<a>","<b>","<c\">"]"#),
        ("format = 'csv', 'sink.flush-buffer.size' = '4'", "text/csv", "a\nb\n|\"c\"\"\"\n"),
        (&format!("{SINGLE} format = 'raw'"), "text/plain", "a|b|c\""),
    ] {
        let server = Server::start(|_| reply(204, ""));
        run(&format!(
            "CREATE TABLE o (v STRING) WITH (connector = 'http', url = '{}/x', 'insert-method' = 'PUT', 'sink.requests.max-inflight' = '1', {options});
             INSERT INTO o VALUES ('a'), ('b'), ('c\"');",
            server.url
        ))
        .unwrap();

        let requests = server.distinct();
        assert_eq!(requests.iter().map(|request| &*request.body).collect::<Vec<_>>().join("|"), bodies);
        assert!(
            requests.iter().all(|request| request.line == "PUT /x" && request.header("content-type").starts_with(media_type))
        );
    }
}

#[test]
fn rows_that_would_change_a_request_follow_on_error() {
    let server = Server::start(|_| reply(200, ""));
    let sql = |policy| {
        format!(
            "CREATE TABLE o (p STRING, h STRING) WITH ({SINGLE} connector = 'http', format = 'json', url = '{}/a/{{{{p}}}}',
               'http.sink.header.X' = '{{{{h}}}}', on_error = '{policy}');
             INSERT INTO o VALUES ('..', 'a'), ('', 'a'), (NULL, 'a'), ('a', 'b\nY: c'), ('a', ' b'), ('../%2e#', 'é');",
            server.url
        )
    };
    run(&sql("skip")).unwrap();

    let [request] = &server.requests()[..] else { panic!("{:?}", server.requests()) };
    assert_eq!((&*request.line, request.header("x")), ("POST /a/..%2F%252e%23", "é"));
    assert_fails(run(&sql("fail")), "TR-3106", "column 'p' cannot be sent in the URL");
}

#[test]
fn a_request_keeps_its_key_and_body_through_a_crash_and_a_new_batch_size() {
    let folder = tempfile::tempdir().unwrap();
    let status = Arc::new(AtomicU16::new(503));
    let current = status.clone();
    let server = Server::start(move |_| reply(current.load(Ordering::SeqCst), ""));
    let job = resume(&copy(&server, "'http.sink.request.batch.size' = '3',"), folder.path()).unwrap();
    add(&job, [(1, 1); 10]);
    await_status(&job, "status 503");
    crash(job);
    assert_fails(resume_with(&copy(&server, "'sink.max-retries' = '1',"), folder.path(), &[]), "TR-3007", "503");

    status.store(200, Ordering::SeqCst);
    resume_with(&copy(&server, ""), folder.path(), &[(1, 1)]).unwrap();
    assert_eq!(server.distinct().iter().map(|request| request.json().as_array().unwrap().len()).sum::<usize>(), 11);

    let before = server.requests().len();
    resume_with(&copy(&server, ""), folder.path(), &[]).unwrap();
    assert_eq!(server.requests().len(), before);
}

#[test]
fn starts_during_an_outage_keep_the_requests_of_earlier_runs_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let status = Arc::new(AtomicU16::new(503));
    let current = status.clone();
    let server = Server::start(move |_| reply(current.load(Ordering::SeqCst), ""));
    let sql = copy(&server, &format!("{SINGLE} 'sink.requests.max-inflight' = '1',"));

    // Each run leaves one batch that is being sent, and one that waits.
    let run_with = |ids: [i32; 2]| {
        let job = resume(&sql, folder.path()).unwrap();
        let completed = || job.job().checkpoint_stats().unwrap().completed;
        for id in ids {
            add(&job, [(id, 1)]);
            job.flush().unwrap();
            let before = completed();
            until(&job, || completed() >= before + 2);
        }
        job
    };
    crash(run_with([1, 2]));
    crash(run_with([3, 4]));
    let job = run_with([5, 6]);
    await_status(&job, "status 503");

    status.store(200, Ordering::SeqCst);
    job.stop().unwrap();
    let ids = server.distinct().into_iter().map(|request| request.json()["id"].as_i64().unwrap());
    assert_eq!(Vec::from_iter(ids), [1, 2, 3, 4, 5, 6]);

    let before = server.requests().len();
    resume_with(&sql, folder.path(), &[]).unwrap();
    assert_eq!(server.requests().len(), before);
}

#[test]
fn a_refused_request_waits_for_corrected_options() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(|request| reply(if request.header("x-token") == "right" { 400 } else { 403 }, "too small"));
    assert_fails(resume_with(&copy(&server, ""), folder.path(), &[(1, 1)]), "TR-3350", "403");
    let login = "'http.sink.header.X-Token' = 'right',";
    assert_fails(resume_with(&copy(&server, login), folder.path(), &[]), "TR-3350", "too small");
    let job = resume(&copy(&server, &format!("{login} 'http.sink.error.code.exclude' = '400',")), folder.path()).unwrap();
    await_status(&job, r#"("excluded_status", 1)"#);
    assert_eq!((server.requests().len(), server.distinct().len()), (3, 1));
}

#[test]
fn the_sink_honours_retry_after() {
    let server = Server::start(|request| {
        ([("retry-after", "1")], reply(if request.repeats == 0 { 429 } else { 200 }, "")).into_response()
    });
    resume_with(&copy(&server, ""), tempfile::tempdir().unwrap().path(), &[(1, 1)]).unwrap();
    let requests = server.requests();
    assert!(requests[1].arrived - requests[0].arrived >= Duration::from_secs(1));
}

#[test]
fn alerts_that_skip_the_checkpoint_keep_a_key_that_is_made_of_columns() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(|_| reply(200, ""));
    let sql = copy(
        &server,
        &format!("{SINGLE} 'sink.wait-for-checkpoint' = 'false', 'http.sink.header.Idempotency-Key' = 'a-{{{{id}}}}',"),
    );
    for run in 1..=2 {
        let job = builder(&sql).checkpoints(folder.path()).checkpoint_interval(Duration::from_secs(3600)).start().unwrap();
        add(&job, [(7, 1)]);
        until(&job, || server.requests().len() == run);
        crash(job);
    }

    assert_eq!(server.distinct().iter().map(|request| request.header("idempotency-key")).collect::<Vec<_>>(), ["a-7"]);
}

#[test]
fn a_retry_holds_back_the_later_changes_of_its_key() {
    let fails = |request: &Request| request.repeats == 0 && request.body.contains(r#""v":1"#);
    for options in [SINGLE, "'sink.batch.max-size' = '3',"] {
        let folder = tempfile::tempdir().unwrap();
        let server = Server::start(move |request| reply(if fails(request) { 500 } else { 200 }, ""));
        let sql = format!(
            "{INPUT} CREATE TABLE o (k INT PRIMARY KEY NOT ENFORCED, v BIGINT) WITH ({options} connector = 'http', format = 'debezium-json', url = '{}');
             INSERT INTO o SELECT k, sum(v) FROM t GROUP BY k;",
            server.url
        );

        let job = builder(&sql).checkpoints(folder.path()).start().unwrap();
        for _ in 0..4 {
            add(&job, (0..5).map(|k| (k, 1)));
            job.flush().unwrap();
        }
        job.stop().unwrap();

        let mut rows = BTreeMap::new();
        for body in server.requests().iter().filter(|request| !fails(request)).map(Request::json) {
            for change in body.as_array().cloned().unwrap_or_else(|| vec![body]) {
                let key = change["after"]["k"].as_i64().or(change["before"]["k"].as_i64()).unwrap();
                assert_eq!(rows.insert(key, change["after"].clone()).unwrap_or(Value::Null), change["before"]);
            }
        }

        assert_eq!(rows, (0..5).map(|k| (k, json!({"k": k, "v": 4}))).collect());
    }
}

#[test]
fn a_revision_sends_what_the_last_one_has_left() {
    let server = Server::start(|_| reply(200, ""));
    hand_over_a_row("http", &[("url", &server.url), ("format", "json")]);
    assert_eq!(server.requests().iter().map(Request::json).collect::<Vec<_>>(), [json!([{"k": 7}])]);
}

#[test]
fn an_older_checkpoint_does_not_take_later_versions_for_sent() {
    let folder = tempfile::tempdir().unwrap();
    let open = |version| open_outbox(&RunCheckpoints { version, folder: folder.path().join("o"), ..Default::default() }).unwrap();
    open(0).note_sent(9, &[]).unwrap();
    assert_eq!([9, 7, 9].map(|version| open(version).sent().unwrap()), [9, 7, 7]);
}

#[test]
fn a_batch_that_is_too_large_is_halved_with_the_same_keys_in_each_run() {
    let folder = tempfile::tempdir().unwrap();
    let status = Arc::new(AtomicU16::new(403));
    let current = status.clone();
    let server = Server::start(move |request| match request.json().as_array().unwrap()[..] {
        [_, _, _, ..] => reply(413, ""),
        [.., ref last] if last["id"] == 7 => reply(current.load(Ordering::SeqCst), ""),
        _ => reply(200, ""),
    });

    let sql = copy(&server, "").replace("id INT,", "id INT PRIMARY KEY NOT ENFORCED,");
    assert_fails(resume_with(&sql, folder.path(), &Vec::from_iter((0..8).map(|id| (id, 1)))), "TR-3350", "403");
    status.store(200, Ordering::SeqCst);
    resume_with(&sql, folder.path(), &[]).unwrap();

    let batches = server.distinct().into_iter().map(|request| request.json().as_array().unwrap().clone());
    let mut ids = Vec::from_iter(batches.filter(|rows| rows.len() <= 2).flatten().map(|row| row["id"].as_i64().unwrap()));
    ids.sort_unstable();
    assert_eq!(ids, Vec::from_iter(0..8));
}

#[test]
fn refused_rows_are_skipped_one_by_one_and_a_wrong_login_skips_none() {
    let sql = |server: &Server, options: &str| {
        format!(
            "CREATE TABLE o (v STRING) WITH (connector = 'http', url = '{}', 'sink.requests.max-inflight' = '1', {options});
             INSERT INTO o VALUES ('a,]'), ('bad'), ('b\"\n'), ('c'), ('bad');",
            server.url
        )
    };

    for (format, accepted) in [("json", r#"[{"v":"a,]"}]|[{"v":"b\"\n"}]|[{"v":"c"}]"#), ("csv", "\"a,]\"\n|\"b\"\"\n\"\n|c\n")] {
        let server = Server::start(|request| if request.body.contains("bad") { reply(422, "v is bad") } else { reply(200, "") });
        assert_fails(run(&sql(&server, &format!("format = '{format}'"))), "v is bad", "'skip' on the sink's table");
        assert_eq!(server.requests().len(), 1);

        run(&sql(&server, &format!("format = '{format}', on_error = 'skip'"))).unwrap();
        let bodies =
            Vec::from_iter(server.requests().into_iter().map(|request| request.body).filter(|body| !body.contains("bad")));
        assert_eq!(bodies.join("|"), accepted);
    }

    let server = Server::start(|_| reply(401, ""));
    assert_fails(run(&sql(&server, "format = 'json', on_error = 'skip'")), "TR-3350", "401");
}

#[test]
fn the_status_quotes_a_conflict() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(|_| reply(409, "alert 1 exists already"));
    let job = resume(&copy(&server, ""), folder.path()).unwrap();
    add(&job, [(1, 1)]);
    await_status(&job, "409 Conflict: alert 1 exists already");
    crash(job);
}
