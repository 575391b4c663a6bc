//! What is refused before any request.

use crate::job::{assert_fails, run};
use crate::lookups::look_up;
use crate::server::{Server, reply};

#[test]
fn rows_cannot_choose_the_host() {
    // No row exists, so nothing could be sent.
    for url in
        ["{{v}}", "http://{{v}}/a", "http:///{v}", "http://127.0.0.1{{v}}", "http://127.0.0.1:{{v}}/", "http://{{v}}@127.0.0.1/"]
    {
        let sql = format!(
            "CREATE TABLE o (v STRING) WITH (connector = 'http', format = 'json', url = '{url}', 'http.sink.writer.request.mode' = 'single');
             INSERT INTO o SELECT 'a' WHERE false"
        );
        assert_fails(run(&sql), "TR-3003", "only in its path and query");
    }
}

#[test]
fn unusable_options_are_refused() {
    let server = Server::start(|_| reply(404, ""));
    for (options, text) in [
        ("'http.source.lookup.header.Host' = '{{id}}'", "must not choose the server"),
        ("'http.source.lookup.header.Idempotency-Key' = 'a'", "needs a placeholder"),
        ("'http.source.lookup.header.X' = '{{nothing}}'", "not a column"),
        ("'http.source.lookup.header.X' = '{{tag}}'", "the join has no value"),
        ("'http.source.lookup.continue-on-error' = 'true'", "not supported"),
        ("'http.source.lookup.retry-codes' = '5X'", "status codes"),
        ("'http.source.lookup.request.thread-pool.size' = '0'", "between 1 and"),
        ("'http.request.body-template' = '{}'", "requires 'lookup-method'"),
        ("'lookup-method' = 'POST', 'http.request.body-template' = '[1{{id}}]'", "not valid JSON"),
        ("'lookup.cache' = 'FULL'", "cannot list"),
    ] {
        assert_fails(look_up(&server.url, &format!("{options},"), 1, ""), "TR-", text);
    }

    let table = |options| format!("CREATE TABLE o (v STRING) WITH (connector = 'http', url = '{}', {options});", server.url);
    for (options, text) in [
        ("format = 'json', 'http.sink.header.X' = '{{v}}'", "'single'"),
        ("format = 'debezium-json', 'sink.wait-for-checkpoint' = 'false'", "must be true for a changelog"),
    ] {
        assert_fails(run(&format!("{} INSERT INTO o VALUES ('a')", table(options))), "TR-3003", text);
    }

    assert_fails(run(&format!("{} SELECT * FROM o", table("format = 'json'"))), "TR-", "only be read by a lookup join");
    assert!(server.requests().is_empty());
}
