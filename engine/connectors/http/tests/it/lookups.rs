//! Lookup joins.

use std::time::Duration;

use arrow::util::display::array_value_to_string;
use axum::response::IntoResponse;
use serde_json::{Value, json};
use tiderace_engine::error::Diagnostics;

use crate::job::{assert_fails, builder};
use crate::server::{Request, Server, reply};

/// The sorted values of `v` for the IDs from 1 to `last`, on one core.
pub fn look_up(url: &str, options: &str, last: usize, condition: &str) -> Result<Vec<String>, Diagnostics> {
    let sql = format!(
        r#"CREATE TABLE r (id INT NOT NULL, tag STRING, v STRING, flag BOOLEAN) WITH ({options} connector = 'http', format = 'json', url = '{url}');
           CREATE TABLE s (id INT, tag AS 'a/b?c&d="é"\{{{{id}}}}', dots AS '..', seen AS PROCTIME()) WITH (connector = 'datagen',
             'rows-per-second' = '0', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '{last}');
           CREATE MATERIALIZED VIEW joined AS SELECT concat(CAST(s.id AS STRING), '=', coalesce(v, 'NULL')) AS line
           FROM s LEFT JOIN r FOR SYSTEM_TIME AS OF s.seen ON r.id = s.id {condition};"#
    );

    let job = builder(&sql).cores(1).start()?;
    job.wait()?;

    let rows = job.rows("joined")?;
    let mut lines: Vec<_> = (0..rows.num_rows()).map(|row| array_value_to_string(rows.column(0), row).unwrap()).collect();
    lines.sort();
    Ok(lines)
}

fn id(request: &Request) -> usize {
    request.line.rsplit(['=', '/']).next().unwrap().parse().unwrap()
}

#[test]
fn a_response_may_omit_its_key_but_not_change_it() {
    let server = Server::start(|request| match id(request) {
        1 => reply(200, "{\n  \"v\": \"a\", \"more\": 1\n}\n"),
        2 => reply(200, json!({"id": 2, "v": "b"})),
        3 => reply(200, json!({"id": 2, "v": "c"})),
        _ => reply(404, json!({"v": "not found"})),
    });
    assert_eq!(look_up(&server.url, "", 4, "").unwrap(), ["1=a", "2=b", "3=NULL", "4=NULL"]);

    let converted = look_up(&server.url, "", 1, "AND lower(r.tag) = s.tag").unwrap_err();
    assert!(converted.to_string().contains("would lack a value"), "{converted}");

    // The tag is not sent, so it must come from the response.
    let by_id = |server: &Server| look_up(&format!("{}/{{id}}", server.url), "", 1, "AND r.tag = s.dots");
    assert_fails(by_id(&server), "TR-3103", "neither in the request nor in the response");

    for (tag, expected) in [(json!(".."), "1=a"), (Value::Null, "1=NULL")] {
        assert_eq!(by_id(&Server::start(move |_| reply(200, json!({"tag": tag, "v": "a"})))).unwrap(), [expected]);
    }
}

#[test]
fn a_field_of_a_row_is_no_key() {
    let sql = "CREATE TABLE r (k ROW<id INT>, v STRING) WITH (connector = 'http', format = 'json', url = 'http://127.0.0.1:9');
        CREATE TABLE s (id INT, seen AS PROCTIME()) WITH (connector = 'datagen');
        SELECT v FROM s JOIN r FOR SYSTEM_TIME AS OF s.seen ON r.k.id = s.id";
    assert_fails(builder(sql).start().map(drop), "TR-1540", "no key for its requests");
}

#[test]
fn a_boolean_constant_is_sent() {
    let server = Server::start(|_| reply(200, "\u{feff}{\"v\": \"a\"}"));
    for flag in [true, false] {
        assert_eq!(look_up(&server.url, "", 1, &format!("AND r.flag = {flag}")).unwrap(), ["1=a"]);
        assert_eq!(server.requests().pop().unwrap().line, format!("GET /?id=1&flag={flag}"));
    }
}

#[test]
fn values_stay_text() {
    let server = Server::start(|_| reply(200, json!({"v": "a"})));
    let tag = r#"a/b?c&d="é"\{{id}}"#;
    let escaped = "a%2Fb%3Fc%26d%3D%22%C3%A9%22%5C%7B%7Bid%7D%7D";
    let sent = |path: &str, options: &str| {
        assert_eq!(look_up(&format!("{}{path}", server.url), options, 1, "AND r.tag = s.tag").unwrap(), ["1=a"]);
        server.requests().pop().unwrap()
    };
    assert_eq!(sent("/x?y=1", "").line, format!("GET /x?y=1&id=1&tag={escaped}"));

    let mapped = "'http.request.url-map' = 'tag:t', 'http.request.query-param-fields' = 'id', 'asyncPolling' = 'false',";
    assert_eq!(sent("/{t}", mapped).line, format!("GET /{escaped}?id=1"));
    assert_eq!(sent("", "'lookup-method' = 'PUT',").json(), json!({"id": 1, "tag": tag}));
    assert_eq!(sent("/{{tag}}", "'lookup-method' = 'PUT', 'http.request.body-fields' = 'id',").json(), json!({"id": 1}));

    let request = sent(
        "",
        r#"'lookup-method' = 'POST', 'http.source.lookup.header.X-Tag' = '<{{tag}}>',
           'http.request.body-template' = '{"a": "\"{{tag}} {{id}}\\", "b": {"c": {{tag}}, "d": {{id}}}}',"#,
    );
    assert_eq!(request.json(), json!({"a": format!("\"{tag} 1\\"), "b": {"c": tag, "d": 1}}));
    assert_eq!(request.header("x-tag"), format!("<{tag}>"));
    assert_fails(look_up(&format!("{}/a/{{tag}}/{{id}}", server.url), "", 1, "AND r.tag = s.dots"), "TR-3106", "change the path");
}

#[test]
fn a_failed_lookup_never_becomes_null() {
    let elsewhere = Server::start(|_| reply(200, "{}"));
    for (status, body, code, text) in [
        (400, "no such model", "TR-3350", "no such model"),
        (401, "", "TR-3350", "login"),
        (307, "", "TR-3350", "redirects are not followed"),
        (503, "", "TR-3006", "503"),
        (200, "", "TR-3100", "cannot parse"),
        (200, "null", "TR-3100", "expected a JSON object"),
        (200, r#"{"id": "one"}"#, "TR-3105", "invalid response"),
        (200, &" ".repeat(17 << 20), "TR-2030", "exceed"),
    ] {
        let location = elsewhere.url.clone();
        let body = body.to_owned();
        let server = Server::start(move |_| ([("location", &location)], reply(status, &body)).into_response());
        let result = look_up(&format!("{}/hunter2", server.url), "'on_error' = 'skip', 'lookup.max-retries' = '2',", 1, "");
        assert!(!assert_fails(result, code, text).contains("hunter2"));
        assert_eq!((server.requests().len(), server.distinct().len()), (if status == 503 { 3 } else { 1 }, 1));
    }

    assert!(elsewhere.requests().is_empty());
}

#[test]
fn only_the_404_of_the_service_means_no_row() {
    const PAGE: &str = "<html>\r\n<head><title>404 Not Found</title></head><hr><center>nginx</center></html>";
    const HTML: (&str, &str) = ("content-type", "text/html");
    const TEXT: (&str, &str) = ("content-type", "text/plain");

    for (header, body, expected) in [
        (HTML, PAGE, "1=a"),
        (HTML, "<h1>Not Found</h1>", "1=a"),
        (TEXT, "404 page not found\n", "1=a"),
        (TEXT, "default backend - 404", "1=a"),
        (("server", "istio-envoy"), "", "1=a"),
        (("content-type", "application/json"), r#"{"message":"no Route matched with those values"}"#, "1=a"),
        (HTML, "<!doctype html>\n<html lang=en>\n<title>404 Not Found</title>\n<h1>Not Found</h1>", "1=NULL"),
        (HTML, "no such card", "1=NULL"),
        (("server", "nginx"), "", "1=NULL"),
        (("content-type", "application/json"), r#"{"error": "not found"}"#, "1=NULL"),
    ] {
        let server = Server::start(move |request| match request.repeats {
            0 => ([header], reply(404, body)).into_response(),
            _ => reply(200, json!({"v": "a"})),
        });
        assert_eq!(look_up(&server.url, "", 1, "").unwrap(), [expected], "{body}");
    }

    let pages = Server::start(|_| reply(404, PAGE));
    assert_fails(look_up(&pages.url, "'lookup.max-retries' = '1',", 1, ""), "TR-3006", "gateway");
    assert_eq!(look_up(&pages.url, "'http.source.lookup.ignored-response-codes' = '404',", 1, "").unwrap(), ["1=NULL"]);
}

#[test]
fn a_404_like_a_gateways_means_no_row_while_other_keys_have_theirs() {
    for body in ["404 page not found", "<html><body>Cannot GET</body></html>"] {
        let server = Server::start(move |request| match id(request) {
            2 => reply(404, body),
            _ => reply(200, json!({"v": "a"})),
        });
        assert_eq!(look_up(&server.url, "", 3, "").unwrap(), ["1=a", "2=NULL", "3=a"], "{body}");
    }
}

#[test]
fn only_failed_requests_are_repeated() {
    let server = Server::start(|request| match id(request) {
        id if id % 10 == 0 && request.repeats < 2 => reply(500, ""),
        id => reply(200, json!({"v": id.to_string()})),
    });
    let rows = look_up(&server.url, "", 200, "").unwrap();
    assert_eq!(rows.iter().filter(|row| row.split_once('=').is_some_and(|(id, v)| id == v)).count(), 200);
    assert_eq!((server.requests().len(), server.distinct().len()), (240, 200));
}

#[test]
fn retries_wait_as_the_server_or_the_options_say() {
    let exponential = "'http.source.lookup.retry-strategy.type' = 'exponential-delay',";
    for (retry_after, options) in [("1", ""), ("Sun, 06 Nov 1994 08:49:38 GMT", ""), ("soon", exponential)] {
        let headers = [("retry-after", retry_after), ("date", "Sun, 06 Nov 1994 08:49:37 GMT")];
        let server =
            Server::start(move |request| (headers, reply(if request.repeats == 0 { 429 } else { 404 }, "")).into_response());
        look_up(&server.url, options, 1, "").unwrap();
        let requests = server.requests();
        assert!(requests[1].arrived - requests[0].arrived >= Duration::from_secs(1), "{retry_after}");
    }
}

#[test]
fn concurrency_is_bounded_and_timeouts_free_their_slots() {
    let options = "'http.source.lookup.request.thread-pool.size' = '2', 'http.source.lookup.request.timeout' = '300 ms',";
    let silent = Server::start(|_| None);
    assert_fails(look_up(&silent.url, &format!("{options} 'lookup.max-retries' = '0',"), 50, ""), "TR-3006", "timed out");
    assert!(silent.requests().len() <= 2);
    let slow = Server::start(|request| (request.repeats > 0).then(|| reply(200, json!({"v": "a"}))));
    assert_eq!(look_up(&slow.url, options, 3, "").unwrap(), ["1=a", "2=a", "3=a"]);
}

#[test]
fn large_batches_fill_every_slot() {
    let options = "'lookup-method' = 'POST', 'http.source.lookup.request.batch.size' = '1024', 'lookup.max-retries' = '0',
        'http.source.lookup.request.thread-pool.size' = '2', 'http.source.lookup.request.timeout' = '1 s',";
    let silent = Server::start(|_| None);
    assert_fails(look_up(&silent.url, options, 2048, ""), "TR-3006", "timed out");
    assert_eq!(silent.requests().len(), 2);
}

#[test]
fn thousands_of_keys_find_their_own_rows() {
    let server = Server::start(|request| {
        reply(200, request.json().as_array().unwrap().iter().map(|key| json!({"v": key["id"].to_string()})).collect::<Value>())
    });
    let mut expected = Vec::from_iter((1..=10_000).map(|id| format!("{id}={id}")));
    expected.sort();
    let options = "'lookup-method' = 'POST', 'http.source.lookup.request.batch.size' = '300',";
    assert_eq!(look_up(&server.url, options, expected.len(), "").unwrap(), expected);
}

#[test]
fn a_batch_has_a_result_for_each_key() {
    let options =
        "'lookup-method' = 'POST', 'http.source.lookup.request.batch.size' = '2', 'http.source.lookup.result-type' = 'array',";

    let server = Server::start(|request| {
        let results = json!([[{"v": "a"}, {"v": "b"}], null, [], [{"v": "c"}]]);
        let result = |key: &Value| results[key["id"].as_u64().unwrap() as usize - 1].clone();
        reply(200, request.json().as_array().unwrap().iter().map(result).collect::<Value>())
    });

    assert_eq!(look_up(&server.url, options, 4, "").unwrap(), ["1=a", "1=b", "2=NULL", "3=NULL", "4=c"]);
    assert_eq!(server.requests().len(), 2);
    assert_fails(look_up(&Server::start(|_| reply(200, "[]")).url, options, 2, ""), "TR-3100", "each of 2 keys, got 0");
    assert_fails(look_up(&Server::start(|_| reply(404, "")).url, options, 2, ""), "TR-3350", "404");
}
