//! Where a source starts: at a checkpoint's offsets, or at those of its group.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema};
use rdkafka::admin::AdminOptions;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{Message, Offset};
use tiderace_base::ids::CoreId;

use super::broker::{ASK, SHARED, done};
use super::exactly_once::catch_up;
use super::process::revision;
use super::reading::TOTALS;
use super::*;
use crate::client::list;
use crate::connect::{CoreInit, JobRun, Options, Position, RunCheckpoints, SourceEvent, SourceReader, SourceRef, TableSpec};
use crate::error::{Code, Result};

/// A source of the column `n` of a topic on the shared broker.
pub fn source(topic: &str, format: &str) -> SourceRef {
    let servers = format!("127.0.0.1:{}", SHARED.port);
    let options = [("topic", topic), ("format", format), ("properties.bootstrap.servers", &servers)];
    let options = &Options::new(options.map(|(key, value)| (key.to_owned(), value.to_owned(), None)));
    let schema = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, true)]));
    let table = TableSpec {
        name: "t",
        physical: schema.clone(),
        schema,
        metadata: Default::default(),
        primary_key: Default::default(),
        partitioned_by: Default::default(),
        options,
    };
    crate::source::plan(&table, crate::options::Kind::Plain).unwrap()
}

/// The only reader of a source, without a job around it.
pub struct Reading {
    pub reader: Box<dyn SourceReader>,
    source: SourceRef,
}

impl Reading {
    pub fn start(topic: &str, position: Option<Position>) -> Self {
        Self::with_format(topic, "json", position)
    }

    pub fn with_format(topic: &str, format: &str, position: Option<Position>) -> Self {
        let source = source(topic, format);
        let mut run = JobRun::default();
        run.checkpoints = position.map(|one| RunCheckpoints { version: 1, positions: vec![one], ..RunCheckpoints::default() });
        source.begin(&run).unwrap();
        Self { reader: source.open(CoreInit { core: CoreId(0), cores: 1 }).unwrap(), source }
    }

    pub fn until_rows(&mut self, count: usize) -> Result<Vec<SourceEvent>> {
        let mut events = Vec::new();
        let mut polled = Ok(());
        let rows = |event: &SourceEvent| if let SourceEvent::Rows(batch) = event { batch.rows.num_rows() } else { 0 };
        until(|| {
            polled = self.reader.poll(3, &mut events).map(drop);
            polled.is_err() || events.iter().map(rows).sum::<usize>() >= count
        });
        polled.map(|()| events)
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.source.end();
    }
}

fn until_committed(group: &str, topic: &str, offset: i64) {
    let monitor: BaseConsumer = SHARED.config().set("group.id", group).create().unwrap();
    let committed = || monitor.committed_offsets(list([(topic, 0, Offset::Invalid)]).unwrap(), ASK);
    until(|| committed().is_ok_and(|found| found.elements()[0].offset() == Offset::Offset(offset)));
}

#[test]
fn a_log_that_was_rewritten_while_the_job_was_stopped_is_noticed_without_topic_ids() {
    let broker = &*SHARED;
    broker.topic("rewritten", 1);
    broker.send_numbers("rewritten", 1, 0..3);

    let mut reading = Reading::start("rewritten", None);
    let mut changed = Vec::new();
    reading.until_rows(3).unwrap();
    reading.reader.position(&mut changed);
    drop(reading);
    changed[0].1["topic_id"] = "".into();

    let resumed = |changed: &[_]| Reading::start("rewritten", Some(changed.iter().cloned().collect())).until_rows(1).map(drop);
    broker.send_numbers("rewritten", 1, 3..4);
    resumed(&changed).unwrap();
    done(broker.admin.delete_topics(&["rewritten"], &AdminOptions::new())).unwrap();
    broker.topic("rewritten", 1);
    broker.send_numbers("rewritten", 1, 10..20);

    let error = resumed(&changed).unwrap_err();
    assert!(error.code == Code::RecordsGone && error.message.contains("truncated or recreated"), "{error}");

    // As earlier releases stored it.
    changed[0].1.as_object_mut().unwrap().remove("last").unwrap();
    resumed(&changed).unwrap();
}

#[test]
fn only_the_same_job_continues_from_its_default_group() {
    let broker = &*SHARED;
    let folder = tempfile::tempdir().unwrap();
    broker.topic("namesakes", 1);

    let sql = broker.table("t (n BIGINT)", "namesakes", &[]) + TOTALS;
    for (directory, end, expected) in [("first", 5, "5 10"), ("second", 6, "6 15"), ("second", 7, "1 6")] {
        broker.send_numbers("namesakes", 1, if end == 5 { 0..5 } else { end - 1..end });
        let directory = folder.path().join(directory);
        let pipeline = kept(&sql, &directory).name("namesake").start().unwrap();
        until_committed("tiderace-namesake-t", "namesakes", end);
        pipeline.stop().unwrap();
        assert_eq!(view(&pipeline), [expected]);
        drop(pipeline);
        std::fs::remove_dir_all(directory).unwrap();
    }
}

#[test]
fn a_job_with_a_new_directory_continues_only_for_the_same_target() {
    let broker = &*SHARED;
    let folder = tempfile::tempdir().unwrap();
    for topic in &["moved", "moved-a", "moved-b"] {
        broker.topic(topic, 1);
    }

    for (end, target, rows) in [(1, "moved-a", 1), (2, "moved-a", 2), (3, "moved-b", 3)] {
        broker.send_numbers("moved", 1, end - 1..end);
        let sql = broker.table("t (n BIGINT)", "moved", &[])
            + &broker.table("o (n BIGINT)", target, &[])
            + "INSERT INTO o SELECT n FROM t;";
        let pipeline = kept(&sql, &folder.path().join(end.to_string())).name("moved").start().unwrap();
        until_committed("tiderace-moved-t", "moved", end);
        pipeline.stop().unwrap();
        assert_eq!(broker.values(target, 1).len(), rows);
    }
}

#[test]
fn a_changed_job_whose_offsets_have_expired_does_not_repeat_its_output_unasked() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    for topic in &["expired", "expired-out"] {
        broker.topic(topic, 1);
    }

    let sql = |plus: i64, more: &[&str]| {
        broker.table("t (n BIGINT)", "expired", &[&["'properties.group.id' = 'expired'"], more].concat())
            + &broker.table("o (n BIGINT)", "expired-out", &[])
            + &format!("INSERT INTO o SELECT n + {plus} FROM t;")
    };

    broker.send_numbers("expired", 1, 0..3);
    let first = revision(&sql(0, &[]), directory.path(), 1);
    until_committed("expired", "expired", 3);
    first.stop().unwrap();
    drop(first);

    // A last commit may still be on its way, and would bring the group back.
    let mut error = None;
    let mut plus = 100;
    until(|| {
        done(broker.admin.delete_groups(&["expired"], &AdminOptions::new())).unwrap();
        plus += 1;
        let bounded = sql(plus, &[BOUNDED]);
        error = ended(&revision(&bounded, directory.path(), 1)).err();
        error.is_some()
    });

    assert!(error.as_ref().unwrap().message.contains("previous revision has expired"), "{error:?}");
    catch_up(&sql(3, &["'properties.auto.offset.reset' = 'earliest'"]), directory.path(), 1);
    assert_eq!(broker.values("expired-out", 1), numbers(0..6));

    let no_end = ["'scan.bounded.mode' = 'group-offsets', 'properties.group.id' = 'expired-misspelt'"];
    let error = run(job(&(broker.table("t (n BIGINT)", "expired", &no_end) + TOTALS))).unwrap_err();
    assert!(error.message.contains("no offset at which to end"), "{error}");
}

#[test]
fn a_changed_job_continues_where_it_stopped_although_a_namesake_has_taken_its_group() {
    let broker = &*SHARED;
    let ours = tempfile::tempdir().unwrap();
    let theirs = tempfile::tempdir().unwrap();
    broker.topic("taken", 1);

    for (directory, plus, sent, expected) in [(&ours, 0, 0..3, 3), (&theirs, 0, 3..5, 5), (&ours, 1, 5..6, 3)] {
        broker.send_numbers("taken", 1, sent.clone());
        let query = format!("CREATE MATERIALIZED VIEW v AS SELECT n + {plus} AS n FROM taken;");
        let pipeline = revision(&(broker.table("taken (n BIGINT)", "taken", &[]) + &query), directory.path(), 1);
        until_committed("tiderace-job-taken", "taken", sent.end);
        pipeline.stop().unwrap();
        assert_eq!(pipeline.progress().node("taken").unwrap().rows_in, expected);
    }
}

#[test]
fn a_tombstone_that_may_be_gone_stops_the_job_until_that_is_accepted() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    let settings =
        [("cleanup.policy", "compact"), ("segment.ms", "1"), ("min.cleanable.dirty.ratio", "0"), ("delete.retention.ms", "1")];
    broker.topic_with("tombstones", 1, &settings);

    let sql = |more: &[&str]| {
        broker.table("t (k INT, PRIMARY KEY (k) NOT ENFORCED)", "tombstones", more)
            + "CREATE MATERIALIZED VIEW v AS SELECT k FROM t;"
    };
    let key = |k: i32| format!(r#"{{"k":{k}}}"#);

    // A stop that is longer than the retention does no harm while nothing is compacted.
    for (k, expected) in [(1, &["1"][..]), (2, &["1", "2"])] {
        broker.send("tombstones", [(0, key(k), key(k))]);
        let pipeline = kept(&sql(&[]), directory.path()).start().unwrap();
        until(|| view(&pipeline) == expected);
        pipeline.stop().unwrap();
    }

    broker.send("tombstones", [(0, key(1), "NULL")]);
    until(|| {
        broker.send("tombstones", [(0, key(3), key(3))]);
        broker.read("tombstones", 1).iter().all(|record| record.key() != Some(key(1).as_bytes()))
    });

    let error = run(kept(&sql(&[]), directory.path())).unwrap_err();
    assert!(error.code == Code::RecordsGone && error.message.contains("delete.retention.ms is 1"), "{error}");
    let option = "'scan.accept-loss' = '1'";
    assert!(error.hint.unwrap().contains(option));

    let pipeline = kept(&sql(&[option]), directory.path()).start().unwrap();
    until(|| view(&pipeline) == ["1", "2", "3"]);
}
