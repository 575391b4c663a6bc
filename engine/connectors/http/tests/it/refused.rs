//! Rows that the receiver refuses, or keeps failing on.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;
use tiderace_engine::connect::Connectors;

use crate::job::{INPUT, add, assert_fails, await_status, builder, crash, resume, run, until};
use crate::refusal_suite::{self, Refusing};
use crate::server::{Request, Server, reply};

fn values(request: &Request) -> Vec<i64> {
    let body = request.json();
    let value = |row: &Value| row["v"].as_i64().unwrap();
    body.as_array().map_or_else(|| vec![value(&body)], |rows| rows.iter().map(value).collect())
}

fn has_seven(request: &Request) -> bool {
    values(request).iter().any(|value| value % 7 == 0)
}

impl Refusing for Server {
    const CAN_SEARCH: bool = false;

    fn connectors(&self) -> Connectors {
        crate::register(Connectors::default())
    }

    fn create(&self, name: &str) -> String {
        format!("connector = 'http', format = 'json', url = '{}/{name}'", self.url)
    }

    fn values(&self, name: &str) -> Vec<i64> {
        let requests = self.distinct();
        requests.iter().filter(|request| request.line.ends_with(name) && !has_seven(request)).flat_map(values).collect()
    }
}

fn alerts(server: &Server, columns: &str, options: &str) -> String {
    format!(
        "{INPUT} CREATE TABLE o ({columns}) WITH ({options} connector = 'http', format = 'json', url = '{}',
           'http.sink.writer.request.mode' = 'single');
         INSERT INTO o SELECT k, v FROM t;",
        server.url
    )
}

#[test]
fn refused_rows_follow_the_rule() {
    refusal_suite::check(&Server::start(|request| if has_seven(request) { reply(422, "no_sevens") } else { reply(200, "") }));
}

#[test]
fn a_failure_names_the_row_of_a_single_request() {
    let server = Server::start(|request| if has_seven(request) { reply(400, "no") } else { reply(200, "") });
    let folder = tempfile::tempdir().unwrap();
    let job = resume(&alerts(&server, "k INT, v BIGINT", ""), folder.path()).unwrap();
    add(&job, [(1, 1), (2, 7), (3, 3)]);

    job.wait().unwrap_err();
    assert_eq!(job.refused_record().unwrap().text(), r#"{"k":2,"v":7}"#);
}

#[test]
fn a_job_that_stops_or_finishes_has_delivered_its_dead_letters() {
    let server = Server::start(|request| if has_seven(request) { reply(400, "no") } else { reply(200, "") });
    let letters = Server::start(|_| reply(200, ""));
    let sql = format!(
        "CREATE TABLE letters (raw STRING) WITH (connector = 'http', format = 'csv', url = '{}'); {}",
        letters.url,
        alerts(&server, "k INT, v BIGINT", "on_error = 'dead_letter(letters)',")
    );

    let folder = tempfile::tempdir().unwrap();
    for (run, mode) in [(1, "throughput"), (2, "latency"), (3, "throughput")] {
        let builder = builder(&sql).setting("engine.mode", mode).checkpoints(folder.path());
        let job = builder.checkpoint_interval(Duration::from_secs(20)).start().unwrap();
        add(&job, [(run, 1), (run, 7)]);
        job.flush().unwrap();
        if run < 3 { job.stop() } else { job.finish() }.unwrap();

        let received = letters.distinct();
        assert_eq!(received.len(), run as usize);
        assert_eq!(received[received.len() - 1].body, format!("\"{{\"\"k\"\":{run},\"\"v\"\":7}}\"\n"));
    }
}

#[test]
fn later_rows_pass_one_that_always_fails_unless_they_have_an_order() {
    for (columns, may_pass) in [("k INT, v BIGINT", true), ("k INT PRIMARY KEY NOT ENFORCED, v BIGINT", false)] {
        let is_broken = Arc::new(AtomicBool::new(true));
        let fails = is_broken.clone();
        let accepted = Arc::new(Mutex::new(Vec::new()));
        let kept = accepted.clone();
        let server = Server::start(move |request| {
            if has_seven(request) && fails.load(Ordering::SeqCst) {
                return reply(500, "");
            }
            kept.lock().unwrap().extend(values(request));
            reply(200, "")
        });
        let count = |value| server.requests().iter().filter(|request| values(request) == [value]).count();

        let folder = tempfile::tempdir().unwrap();
        let job = resume(&alerts(&server, columns, "on_error = 'skip',"), folder.path()).unwrap();
        add(&job, [(1, 7)]);
        await_status(&job, "500");
        add(&job, [(1, 1), (2, 2)]);
        until(&job, || if may_pass { count(1) + count(2) == 2 } else { count(7) >= 6 });
        assert_eq!(count(1), usize::from(may_pass));

        // An error of the server is no refusal, and what has passed is not sent again.
        is_broken.store(false, Ordering::SeqCst);
        job.stop().unwrap();
        let mut accepted = accepted.lock().unwrap().clone();
        accepted.sort_unstable();
        assert_eq!(accepted, [1, 2, 7]);
        assert!(job.job().connectors().iter().flat_map(|(.., status)| &status.counts).all(|(_, rows)| *rows == 0));
    }
}

#[test]
fn a_sink_that_waits_for_its_dead_letters_holds_up_no_checkpoint() {
    let server = Server::start(|request| reply(if has_seven(request) { 500 } else { 200 }, ""));
    let sql = format!(
        "{INPUT} CREATE TABLE letters (raw STRING) WITH (connector = 'blackhole');
         CREATE TABLE o (v BIGINT) WITH (connector = 'http', format = 'json', url = '{}', on_error = 'dead_letter(letters)');
         INSERT INTO o VALUES (7);
         INSERT INTO o SELECT v FROM t;",
        server.url
    );

    let folder = tempfile::tempdir().unwrap();
    let job = resume(&sql, folder.path()).unwrap();
    await_status(&job, "500");
    for value in 1..=3 {
        add(&job, [(0, value)]);
        until(&job, || server.requests().iter().any(|request| values(request) == [value]));
    }
    crash(job);
}

#[test]
fn a_conflict_that_does_not_pass_is_a_refusal() {
    let conflict = |request: &Request| if has_seven(request) { reply(409, "exists already") } else { reply(200, "") };
    let insert = |server: &Server, options: &str| {
        run(&format!(
            "CREATE TABLE o (v BIGINT) WITH ({options} connector = 'http', format = 'json', url = '{}');
             INSERT INTO o VALUES (1), (7), (2), (3);",
            server.url
        ))
    };

    // Both wait for the same limit.
    std::thread::scope(|threads| {
        threads.spawn(|| assert_fails(insert(&Server::start(conflict), ""), "TR-3350", "409 Conflict: exists already"));

        let server = Server::start(conflict);
        insert(&server, "on_error = 'skip',").unwrap();
        assert_eq!(Refusing::values(&server, "/"), [1, 2, 3]);
    });
}
