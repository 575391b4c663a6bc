//! Topics whose changes are incomplete.

use rdkafka::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde_json::json;
use tiderace_base::ids::CoreId;
use tiderace_engine::plan::Planner;

use super::broker::SHARED;
use super::*;
use crate::connect::{CoreInit, JobRun, SourceEvent, SourcePoll};
use crate::error::Code;

const AS_CHANGES: &str = "SET 'table.exec.source.cdc-events-duplicate' = 'false';";
const AS_UPSERTS: &str = "SET 'table.exec.source.cdc-events-duplicate' = 'true';";
const DEBEZIUM: &str = "'format' = 'debezium-json'";
const POSTS: &str = "t (id INT, body VARCHAR(9) NOT NULL, likes INT, primary key (id) NOT ENFORCED)";
const UNSENT: &str = "__debezium_unavailable_value";

/// A change without an old row.
fn change(op: &str, id: i32, body: &str, likes: impl Into<serde_json::Value>) -> (i32, String, String) {
    (0, id.to_string(), json!({ "op": op, "after": { "id": id, "body": body, "likes": likes.into() } }).to_string())
}

#[test]
fn an_unchanged_long_value_comes_from_state_unless_a_change_was_skipped() {
    let broker = &*SHARED;
    broker.topic("toast", 1);
    broker.send("toast", [change("c", 1, "long", 0), change("u", 1, UNSENT, 1), change("u", 1, UNSENT, 2)]);
    let table = AS_UPSERTS.to_owned() + &broker.table(POSTS, "toast", &[DEBEZIUM, BOUNDED, "'on_error' = 'skip'"]);
    assert_eq!(select(&table, "SELECT * FROM t", 2), ["1 long 2"]);
    broker.send("toast", [change("u", 1, "longer", "bad"), change("u", 1, UNSENT, 3)]);
    let error = run(job(&(table + "CREATE MATERIALIZED VIEW v AS SELECT * FROM t;"))).unwrap_err();
    assert!(error.code == Code::PartialRow && error.message.contains("'on_error' has skipped"), "{error}");
}

#[test]
fn an_update_of_an_unread_row_stops_a_job_whose_sink_has_another_key() {
    let broker = &*SHARED;
    for topic in &["midstream", "midstream-out"] {
        broker.topic(topic, 1);
    }

    let start = "'scan.startup.mode' = 'specific-offsets', 'scan.startup.specific-offsets' = 'partition:0,offset:1'";
    let sql = AS_UPSERTS.to_owned()
        + &broker.table(POSTS, "midstream", &[DEBEZIUM, BOUNDED, start])
        + &broker.table("o (likes INT, id INT, PRIMARY KEY (likes) NOT ENFORCED)", "midstream-out", &[])
        + "INSERT INTO o SELECT likes, id FROM t;";
    broker.send("midstream", [change("c", 1, "a", 10), change("c", 2, "b", 20), change("u", 2, "b", 21)]);
    run(job(&sql)).unwrap();
    broker.send("midstream", [change("u", 1, "a", 11)]);

    let error = run(job(&sql)).unwrap_err();
    assert!(error.message.contains("does not identify the sink row"), "{error}");
}

#[test]
fn a_change_that_compaction_has_removed_stops_the_job() {
    let broker = &*SHARED;
    broker.topic_with("compacted-changes", 1, &COMPACTED);

    let sql = |set: &str, more: &[&str]| posts(set, "compacted-changes", more);
    let modes = [AS_CHANGES, AS_UPSERTS].map(|set| (set, tempfile::tempdir().unwrap()));
    broker.send("compacted-changes", [change("c", 1, "a", 0)]);

    for (set, directory) in &modes {
        let pipeline = kept(&sql(set, &[]), directory.path()).start().unwrap();
        until(|| view(&pipeline) == ["1 a"]);
        pipeline.stop().unwrap();
    }

    // Of a delete, only its tombstone remains.
    let delete = json!({ "op": "d", "before": { "id": 1, "body": "a" } }).to_string();
    broker.send("compacted-changes", [(0, "1", delete.as_str()), (0, "1", "NULL")]);
    until(|| {
        broker.send("compacted-changes", [(0, "2", "NULL")]);
        broker.values("compacted-changes", 1).iter().all(|value| value == "NULL")
    });

    for (set, directory) in &modes {
        let error = run(kept(&sql(set, &[]), directory.path())).unwrap_err();
        assert!(error.code == Code::RecordsGone && error.message.contains("min.compaction.lag.ms is 0"), "{error}");
        let pipeline = kept(&sql(set, &["'scan.on-data-loss' = 'continue'"]), directory.path()).start().unwrap();
        until(|| status(&pipeline, "t").behind == Some(0));
    }
}

const COMPACTED: [(&str, &str); 3] = [("cleanup.policy", "compact"), ("segment.ms", "1"), ("min.cleanable.dirty.ratio", "0")];

fn posts(set: &str, topic: &str, options: &[&str]) -> String {
    set.to_owned()
        + &SHARED.table(POSTS, topic, &[&[DEBEZIUM], options].concat())
        + "CREATE MATERIALIZED VIEW v AS SELECT id, body FROM t;"
}

#[test]
fn transaction_markers_and_aborted_records_are_not_taken_for_compaction() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();

    // Its only segment is never compacted.
    broker.topic_with("marked", 1, &COMPACTED[..1]);
    let producer: BaseProducer = broker.config().set("transactional.id", "marked").create().unwrap();
    producer.init_transactions(TEST_TIMEOUT).unwrap();

    let write = |ids: std::ops::Range<i32>| {
        for id in ids {
            let (_, key, value) = change("c", id, "a", 0);
            producer.begin_transaction().unwrap();
            producer.send(BaseRecord::to("marked").key(&key).payload(&value)).unwrap();
            producer.flush(TEST_TIMEOUT).unwrap();
            if id % 3 == 1 { producer.abort_transaction(TEST_TIMEOUT) } else { producer.commit_transaction(TEST_TIMEOUT) }
                .unwrap();
        }
    };

    for round in 0..2 {
        write(12 * round..12 * round + 6);
        let pipeline = kept(&posts(AS_CHANGES, "marked", &[]), directory.path()).start().unwrap();
        write(12 * round + 6..12 * round + 12);
        until(|| status(&pipeline, "t").behind == Some(0) && view(&pipeline).len() == 8 * (round as usize + 1));
        pipeline.stop().unwrap();
    }
}

#[test]
fn a_gap_of_compaction_stops_a_job_that_has_only_just_begun() {
    let broker = &*SHARED;
    broker.topic_with("just-begun", 1, &COMPACTED);

    let delete = json!({ "op": "d", "before": { "id": 2, "body": "b" } }).to_string();
    broker.send(
        "just-begun",
        [change("c", 1, "a", 0), change("c", 2, "b", 0), (0, "2".into(), delete), (0, "2".into(), "NULL".into())],
    );
    until(|| {
        broker.send("just-begun", [(0, "3", "NULL")]);
        broker.values("just-begun", 1).iter().filter(|value| *value != "NULL").count() == 1
    });

    let error = run(job(&posts(AS_CHANGES, "just-begun", &[BOUNDED]))).unwrap_err();
    assert!(error.code == Code::RecordsGone && error.message.contains("from offset 1:"), "{error}");

    // As upserts, the changes of a row that it never read don't matter.
    let pipeline = job(&posts(AS_UPSERTS, "just-begun", &[BOUNDED])).start().unwrap();
    ended(&pipeline).unwrap();
    assert_eq!(view(&pipeline), ["1 a"]);
}

#[test]
fn a_custom_placeholder_stands_for_an_unchanged_value() {
    SHARED.topic("custom-toast", 1);
    SHARED.send("custom-toast", [change("c", 1, "long", 0), change("u", 1, "<same>", 1)]);
    for placeholder in ["<same>", "hex:3c73616d653e"] {
        let option = format!("'debezium-json.unavailable-value-placeholder' = '{placeholder}'");
        let table = AS_UPSERTS.to_owned() + &SHARED.table(POSTS, "custom-toast", &[DEBEZIUM, BOUNDED, &option]);
        assert_eq!(select(&table, "SELECT * FROM t", 1), ["1 long 1"]);
    }
}

#[test]
fn a_new_job_stops_only_if_a_row_of_its_backlog_is_deleted_unseen() {
    let broker = &*SHARED;
    let topic = "slow-backlog";
    broker.topic_with(topic, 1, &[&COMPACTED[..], &[("delete.retention.ms", "1")]].concat());
    let key = |k: i32| format!(r#"{{"k":{k}}}"#);

    // More than the client fetches ahead. The tombstone is in the active segment, which is never compacted.
    let padding = " ".repeat(400_000);
    broker.send(topic, (0..20).map(|k| (0, key(k), format!(r#"{{"k":{k}{padding}}}"#))));
    broker.send(topic, [(0, key(0), "NULL")]);

    let table = |options: &[&str]| broker.table("t (k INT, PRIMARY KEY (k) NOT ENFORCED)", topic, options);
    let plan = Planner::new().connectors(connectors()).plan(&(table(&[]) + "SELECT * FROM t;")).unwrap();
    let source = plan.graph.sources().next().unwrap().1.clone();
    let mut run = JobRun::default();
    run.cores = 1;
    source.begin(&run).unwrap();

    let mut reader = source.open(CoreInit { core: CoreId(0), cores: 1 }).unwrap();
    reader.ignore_event_time();
    let mut events = Vec::new();
    until(|| reader.poll(1, &mut events).is_ok() && events.iter().any(|event| matches!(event, SourceEvent::Rows(_))));

    let mut fillers = 20..;
    until(|| {
        broker.send(topic, fillers.next().map(|k| (0, key(k), key(k))));
        broker.read(topic, 1).iter().all(|record| record.key() != Some(key(0).as_bytes()))
    });

    let mut polled = Ok(SourcePoll::More);
    until(|| {
        polled = reader.poll(100, &mut events);
        polled.is_err() || source.status().behind == Some(0)
    });
    source.end();

    let error = polled.err().unwrap();
    assert!(error.code == Code::RecordsGone && error.message.contains("from offset 0: deletes may have been"), "{error}");

    // The same gap is harmless for a job that never saw the row.
    assert_eq!(select(&table(&[BOUNDED]), "SELECT k FROM t", 1), sorted((1..fillers.start).map(|k| k.to_string())));
}

#[test]
fn repeated_changes_of_canal_count_once_and_are_written_as_maxwell_does() {
    let broker = &*SHARED;
    for topic in &["canal", "maxwell"] {
        broker.topic(topic, 1);
    }

    let insert = r#"{"table":"t","data":[{"id":"1","n":"5"},{"id":"2","n":"6"}],"type":"INSERT"}"#;
    let update = r#"{"table":"t","data":[{"id":"1","n":"7"}],"old":[{"n":"5"}],"type":"UPDATE"}"#;
    broker.send("canal", [insert, insert, update, update].map(|value| (0, "t", value)));

    let columns = "t (id INT, n INT, name STRING METADATA FROM 'value.table', primary key (id) NOT ENFORCED)";
    let totals = broker.table("o (name STRING, n BIGINT)", "maxwell", &["'format' = 'maxwell-json'", BOUNDED]);
    let source = broker.table(columns, "canal", &["'format' = 'canal-json'", BOUNDED]);
    run(job(&format!("{source} {totals} INSERT INTO o SELECT name, sum(n) FROM t GROUP BY name;"))).unwrap();
    assert_eq!(select(&totals, "SELECT * FROM o", 1), ["t 13"]);
}
