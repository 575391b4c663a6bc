//! The sink's transactions, driven by hand.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringViewArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use tiderace_engine::connect::{
    ChangelogMode, Changes, Connectors, CoreInit, JobRun, Options, RowKind, RunCheckpoints, SinkCapabilities, SinkRef, TableSpec,
    WriteHistory,
};
use tiderace_engine::error::{Code, Result};
use tiderace_engine::ids::{CoreId, Epoch};

use super::proxy::Proxy;
use super::{shop, start};
use crate::running::until;
use crate::server::Server;

const KEYED: &str = "CREATE TABLE t (k VARCHAR(9) PRIMARY KEY, v VARCHAR(9))";
const BUFFERED: &str = "sink.delivery-guarantee=at-least-once";

fn schema() -> SchemaRef {
    Arc::new(Schema::new(["k", "v"].map(|name| Field::new(name, DataType::Utf8View, true)).to_vec()))
}

/// A run of the job `job` from checkpoint `version`, whose time is its version too.
fn run(server: &Server, job: &str, version: u64) -> JobRun {
    let folder = server.home.path().join(job);
    let history = WriteHistory::new(job, (0, 1), (version > 0).then_some((version as i64, version)), Vec::new());
    let run =
        JobRun::default().with_checkpoints(RunCheckpoints { job: job.into(), version, folder, ..RunCheckpoints::default() });
    run.with_write_history(Arc::new(history), true).with_generation(None, Some(job), version)
}

struct Sink(SinkRef);

impl Sink {
    /// Writes to `t`, with the key `k` unless the `options` have `key=none`.
    fn begin(port: u16, run: &JobRun, options: &str) -> Result<Self> {
        let url = format!("url=jdbc:mysql://127.0.0.1:{port}/shop?useSSL=false&allowPublicKeyRetrieval=true");
        let pairs = [&url, "username=writer", "password=secret", "table-name=t"].into_iter().chain(options.split_whitespace());
        let options =
            &Options::new(pairs.map(|pair| pair.split_once('=').unwrap()).map(|(key, value)| (key.into(), value.into(), None)));
        let table = TableSpec {
            name: options.text("table-name").unwrap(),
            schema: schema(),
            physical: schema(),
            metadata: vec![],
            primary_key: if options.contains("key") { vec![] } else { vec![0] },
            partitioned_by: vec![],
            options,
        };

        let sink = tiderace_mysql::register(Connectors::default()).connector("jdbc").unwrap().spec().sink.unwrap()(&table)?;
        let mut run = run.clone();
        if let Some(checkpoints) = &mut run.checkpoints {
            checkpoints.folder.push(table.name);
        }

        sink.planned().begin(&run).map(|()| Self(sink))
    }

    /// `a=1` is an upsert, and `a` a delete. An at-least-once sink commits them.
    fn prepare(&self, changes: &str) -> Result<Vec<String>> {
        let changes = Vec::from_iter(changes.split(' ').map(|change| change.split_once('=').unwrap_or((change, ""))));
        let (keys, values): (Vec<_>, Vec<_>) = changes.iter().copied().unzip();
        let kinds = values.iter().map(|value| if value.is_empty() { RowKind::Delete } else { RowKind::Insert }).collect();
        let columns = [keys, values].map(|texts| Arc::new(StringViewArray::from(texts)) as ArrayRef);
        let rows = RecordBatch::try_new(schema(), columns.to_vec()).unwrap();
        let mut writer = self.0.planned().open(CoreInit { core: CoreId(0), cores: 1 }, schema(), ChangelogMode::Upsert)?;
        writer.write(Epoch(1), &Changes { rows, kinds: Some(kinds) })?;
        writer.prepare()
    }

    fn publish(&self, version: u64, pieces: &[String]) -> Result<()> {
        self.0.capabilities().two_phase_commit.unwrap().commit(version, pieces)
    }

    fn commit(&self, version: u64, changes: &str) -> Result<()> {
        self.publish(version, &self.prepare(changes)?)
    }
}

fn rows(server: &Server, table: &str) -> String {
    shop(server, &format!("SELECT concat(k, '=', v) FROM {table} ORDER BY 1")).join(" ")
}

/// Returns the hint.
#[track_caller]
fn assert_error<T>(result: Result<T>, code: Code, text: &str) -> String {
    let error = result.map(drop).unwrap_err();
    assert!(error.code == code && error.message.contains(text), "{error:?}");
    error.hint.unwrap_or_default()
}

/// The option that a hint offers.
fn acceptance(hint: &str) -> String {
    format!("sink.accept-loss={}", hint.rsplit('\'').nth(1).unwrap())
}

#[test]
fn a_crash_at_each_step_leaves_each_row_once() {
    let Some(server) = start() else { return };
    shop(&server, "CREATE TABLE t (k TEXT, v TEXT)");

    let begin = |port, version| Sink::begin(port, &run(&server, "job", version), "key=none");
    let first = begin(server.port, 0).unwrap();
    let pieces = first.prepare("a=1").unwrap();
    let _uncommitted = first.prepare("lost=1").unwrap();
    let second = begin(server.port, 1).unwrap();
    assert_error(first.publish(1, &pieces), Code::SinkFenced, "a later run has taken over");

    for _ in 0..2 {
        second.publish(1, &pieces).unwrap();
    }

    // A process is paused before its commit, with all its locks.
    let proxy = Proxy::start(server.port);
    let paused = begin(proxy.port, 1).unwrap();
    let pieces = paused.prepare("b=2").unwrap();
    std::thread::scope(|scope| {
        let mut late = None;
        proxy.hold("\x03COMMIT", || late = Some(scope.spawn(|| paused.publish(2, &pieces))));
        begin(server.port, 2).unwrap().publish(2, &pieces).unwrap();
        proxy.release();
        assert_error(late.unwrap().join().unwrap(), Code::SinkFenced, "a later run");
    });

    assert_eq!(rows(&server, "t"), "a=1 b=2");
    assert_error(begin(server.port, 1), Code::CommitMismatch, "an old copy");
    shop(&server, "UPDATE tiderace_commits SET value = '1 0' WHERE kind = 'checkpoint'");
    assert_error(begin(server.port, 2), Code::CommitMismatch, "restored to an earlier state");

    shop(&server, "DROP TABLE tiderace_commits");
    assert_error(begin(server.port, 2), Code::CommitMismatch, "a different database");

    let of_workers = |number| run(&server, "workers", 0).on_worker(0, 3, 0).with_generation(None, Some("workers"), number);
    let later = Sink::begin(server.port, &of_workers(5), "key=none").unwrap();
    assert_error(Sink::begin(server.port, &of_workers(4), "key=none"), Code::SinkFenced, "a later run");
    later.commit(1, "c=3").unwrap();
}

#[test]
fn a_commit_whose_answer_is_lost_counts_once() {
    let Some(server) = start() else { return };
    shop(&server, "CREATE TABLE t (k TEXT, v TEXT)");

    for (job, options) in [("a", ""), ("b", BUFFERED)] {
        let proxy = Proxy::start(server.port);
        let sink = Sink::begin(proxy.port, &run(&server, job, 0), &format!("key=none {options}")).unwrap();
        std::thread::scope(|scope| {
            proxy.hold("release_lock", || drop(scope.spawn(|| sink.commit(1, &format!("{job}=1")).unwrap())));
            for id in shop(&server, "SELECT id FROM information_schema.processlist WHERE user = 'writer'") {
                shop(&server, &format!("KILL {id}"));
            }
            proxy.release();
        });
    }

    assert_eq!(rows(&server, "t"), "a=1 b=1");
}

#[test]
fn a_target_that_has_lost_rows_stops_the_job_until_that_is_accepted() {
    let Some(server) = start() else { return };
    shop(&server, &format!("ALTER DATABASE shop COLLATE utf8mb4_0900_bin; {KEYED}"));

    for (job, options) in [("once", ""), ("buffered", BUFFERED)] {
        let begin = |version, more: &str| Sink::begin(server.port, &run(&server, job, version), &format!("{options} {more}"));
        // The server keeps the time of a table's creation in seconds.
        let later = |seconds| format!("SET timestamp = unix_timestamp() + {seconds}");
        let sink = begin(0, "").unwrap();
        sink.commit(1, "a=1 b=1").unwrap();
        shop(&server, &format!("{}; ALTER TABLE t FORCE, ALGORITHM = COPY", later(10)));
        sink.commit(2, "a b").unwrap();
        sink.commit(3, "a=1 b=1").unwrap();
        shop(&server, "TRUNCATE t");
        assert_error(sink.commit(4, "c=1"), Code::CommitMismatch, "was emptied");

        let accepted = acceptance(&assert_error(begin(3, ""), Code::CommitMismatch, "was emptied"));
        begin(3, &accepted).unwrap().commit(4, "c=1").unwrap();
        shop(&server, &format!("{}; DROP TABLE t; {KEYED}; INSERT INTO t VALUES ('a', 0)", later(20)));
        assert_error(begin(4, &accepted), Code::CommitMismatch, "created again");
    }

    let begin = |version, more: &str| Sink::begin(server.port, &run(&server, "job", version), &format!("{BUFFERED} {more}"));
    let sink = begin(0, "").unwrap();
    sink.commit(1, "a=1").unwrap();
    shop(&server, "UPDATE tiderace_commits SET value = '0' WHERE (job, kind) = ('job', 'commits')");
    assert_error(sink.commit(2, "a=2"), Code::CommitMismatch, "lacks 1 of the job's commits");

    let accepted = acceptance(&assert_error(begin(1, ""), Code::CommitMismatch, "lacks 1 of"));
    begin(1, &accepted).unwrap().commit(2, "a=2").unwrap();

    // A backup of the volume doesn't know the write after its checkpoint.
    let running = run(&server, "job", 2);
    let sink = Sink::begin(server.port, &running, BUFFERED).unwrap();
    let history = running.write_history().unwrap();
    history.record(history.next(9, 2));
    sink.commit(3, "a=3").unwrap();
    assert_error(begin(2, ""), Code::SinkFenced, "wrote after the checkpoint");

    sink.commit(4, "a=4").unwrap();
    begin(2, "sink.fencing=false").unwrap();
}

#[test]
fn an_older_dump_is_told_from_a_rebuilt_table() {
    let Some(server) = start() else { return };
    shop(&server, &format!("ALTER DATABASE shop COLLATE utf8mb4_0900_bin; {KEYED}"));

    let cases = [("update", "", "a=2"), ("delete", "", "a"), ("insert", BUFFERED, "b=1")];
    for ((job, options, change), seconds) in cases.into_iter().zip((100..).step_by(100)) {
        let begin = |version, more: &str| Sink::begin(server.port, &run(&server, job, version), &format!("{options} {more}"));
        // The server keeps the time of a table's creation in seconds.
        let later =
            |step: u32, sql: &str| shop(&server, &format!("SET timestamp = unix_timestamp() + {}; {sql}", seconds + step));
        let sink = begin(0, "").unwrap();
        sink.commit(1, "a=1 z=1").unwrap();
        later(10, "ALTER TABLE t MODIFY v VARCHAR(9) CHARACTER SET utf16, ALGORITHM = COPY");
        sink.commit(2, "z=2").unwrap();
        drop(sink);

        let sink = begin(2, "").unwrap();
        shop(&server, "CREATE TABLE dump LIKE t; INSERT INTO dump TABLE t");
        sink.commit(3, change).unwrap();
        later(20, "ALTER TABLE t FORCE, ALGORITHM = COPY");
        sink.commit(4, "z=2").unwrap();
        later(30, "DROP TABLE t; CREATE TABLE t LIKE dump; INSERT INTO t TABLE dump");
        assert_error(sink.commit(5, "c=1"), Code::CommitMismatch, "an older dump");

        let accepted = acceptance(&assert_error(begin(4, ""), Code::CommitMismatch, "an older dump"));
        begin(4, &accepted).unwrap().commit(5, "c=1").unwrap();
        shop(&server, &format!("DROP TABLE t, dump; {KEYED}"));
    }
}

#[test]
fn unique_indexes_collations_and_foreign_keys_leave_each_key_its_own_row() {
    let Some(server) = start() else { return };
    shop(&server, &format!("{KEYED}; ALTER TABLE t ADD UNIQUE (v)"));

    let begin = |version, options| Sink::begin(server.port, &run(&server, "job", version), options).unwrap();
    let sink = begin(0, "");
    assert!(sink.0.planned().needs_one_writer());

    for (version, (changes, expected)) in (1..).zip([
        ("a=1 b=2 c=3", "a=1 b=2 c=3"),
        ("d=1 a=2 b=3 c=4", "a=2 b=3 c=4 d=1"),
        ("a=3 b=2", "a=3 b=2 c=4 d=1"),
        ("A=3 a b B=2 c=5 c d d=6", "A=3 B=2 d=6"),
        ("a", "A=3 B=2 d=6"),
    ]) {
        sink.commit(version, changes).unwrap();
        assert_eq!(rows(&server, "t"), expected);
    }

    let pieces = sink.prepare("e=3 f=7 g=far_too_long").unwrap();
    assert_error(sink.publish(6, &pieces), Code::DatabaseRefused, "has refused a row");
    assert_eq!(rows(&server, "t"), "A=3 B=2 d=6");

    let sink = begin(6, "on_error=skip");
    sink.publish(6, &pieces).unwrap();
    assert_eq!((rows(&server, "t").as_str(), sink.0.planned().status().counts), ("A=3 B=2 d=6 f=7", vec![("refused", 2)]));
    assert_error(begin(6, "").commit(7, "e=3"), Code::DatabaseRefused, "the row of another key");

    shop(
        &server,
        "CREATE TABLE child (k VARCHAR(9) PRIMARY KEY, v VARCHAR(9), FOREIGN KEY (v) REFERENCES t (k) ON DELETE CASCADE);
         CREATE TABLE other (k VARCHAR(9), v VARCHAR(9), FOREIGN KEY (v) REFERENCES child (k) ON DELETE CASCADE)",
    );

    let run = run(&server, "job", 6);
    let [child, parent] = ["table-name=child", ""].map(|options| Sink::begin(server.port, &run, options).unwrap());
    child.commit(7, "x=p y=q").unwrap();
    assert_eq!(rows(&server, "child"), "", "the tables of a checkpoint commit together");

    parent.commit(7, "p=8 q=9").unwrap();
    shop(&server, "INSERT INTO other VALUES (1, 'x'), (2, 'y')");
    child.commit(8, "x=r").unwrap();
    parent.commit(8, "p r=8 q=7 f=9").unwrap();
    assert_eq!(["t", "child", "other"].map(|table| rows(&server, table)), ["A=3 B=2 d=6 f=9 q=7 r=8", "x=r y=q", "1=x 2=y"]);
}

#[test]
fn keys_that_a_collation_would_merge_are_refused() {
    let Some(server) = start() else { return };
    shop(&server, &format!("{KEYED}; GRANT CREATE TEMPORARY TABLES ON shop.* TO writer"));
    shop(&server, "CREATE TABLE child LIKE t; ALTER TABLE child ADD FOREIGN KEY (v) REFERENCES t (k) ON DELETE CASCADE");

    let begin = |version| Sink::begin(server.port, &run(&server, "job", version), "").unwrap();
    let sink = begin(0);
    sink.commit(1, "a=1").unwrap();
    shop(&server, "INSERT INTO child VALUES ('x', 'a')");
    sink.commit(2, "A=2 a").unwrap();
    assert_eq!(["t", "child"].map(|table| rows(&server, table)), ["A=2", "x=a"]);

    drop(sink);
    for changes in ["a=3", "e=1 é=2"] {
        let hint = assert_error(begin(2).commit(3, changes), Code::DatabaseRefused, "the collation takes for the same");
        assert!(hint.contains("utf8mb4_0900_bin"), "{hint}");
    }

    let replace = |changes| {
        let sink = Sink::begin(server.port, &run(&server, "job", 2).with_resync(true), "")?;
        sink.publish(3, &[sink.prepare(changes)?, vec![SinkCapabilities::REPLACE_ROWS.to_owned()]].concat())
    };
    assert_error(replace("a=4 A=5"), Code::DatabaseRefused, "the collation takes for the same");

    replace("a=4").unwrap();
    assert_eq!(["t", "child"].map(|table| rows(&server, table)), ["a=4", "x=a"]);

    assert_error(Sink::begin(server.port, &run(&server, "other", 0), BUFFERED), Code::Unsupported, "different keys for one");
    let unchecked = Sink::begin(server.port, &JobRun::default(), "").unwrap();
    unchecked.prepare("A=6 a").unwrap();
    assert_error(unchecked.prepare("a=7"), Code::DatabaseRefused, "the collation takes for the same");
}

#[test]
fn a_resync_replaces_the_rows_of_a_database_that_has_lost_its_commits() {
    let Some(server) = start() else { return };
    shop(
        &server,
        &format!(
            "{KEYED}; ALTER TABLE t ADD UNIQUE (v); CREATE TABLE child LIKE t; ALTER TABLE child ADD FOREIGN KEY (v) REFERENCES t (k)"
        ),
    );

    let begin = |run: &JobRun| ["", "table-name=child"].map(|options| Sink::begin(server.port, run, options).unwrap());
    for (sink, changes) in begin(&run(&server, "job", 0)).iter().zip(["a=1 b=2 c=3", "x=a y=b"]) {
        sink.commit(1, changes).unwrap();
    }
    shop(&server, "UPDATE tiderace_commits SET value = '0 0' WHERE kind = 'checkpoint'");

    let replace = |version| {
        begin(&run(&server, "job", 1).with_resync(true)).iter().zip(["a=9 c=3 c d=2", "z=a"]).try_for_each(|(sink, changes)| {
            sink.publish(version, &[sink.prepare(changes)?, vec![SinkCapabilities::REPLACE_ROWS.to_owned()]].concat())
        })
    };
    assert!(assert_error(replace(2), Code::DatabaseRefused, "temporary table").contains("grant"));

    shop(&server, "GRANT CREATE TEMPORARY TABLES ON shop.* TO writer");
    replace(2).unwrap();
    assert_eq!(["t", "child"].map(|table| rows(&server, table)), ["a=9 d=2", "z=a"]);
}

#[test]
fn long_batches_deadlocks_and_a_read_only_server_are_outlasted() {
    let Some(server) = start() else { return };
    shop(
        &server,
        "CREATE TABLE t (k VARCHAR(9) PRIMARY KEY, v TEXT); CREATE TABLE u LIKE t; SET GLOBAL max_allowed_packet = 16384",
    );

    let begin = |version| Sink::begin(server.port, &run(&server, "job", version), "").unwrap();
    let sink = begin(0);
    let all = |value| Vec::from_iter((0..5000).map(|key| format!("{key}={value}"))).join(" ");
    sink.commit(1, &all("v")).unwrap();
    assert_eq!(shop(&server, "SELECT count(*) FROM t"), ["5000"]);
    sink.commit(2, &format!("{} a=1 b=1", all(""))).unwrap();

    let await_query = |query: &str| until(|| shop(&server, query), |rows| rows == &["1"]);
    std::thread::scope(|scope| {
        // The larger transaction wins. It goes on when the sink has locked `a`, and waits for `b`.
        scope.spawn(|| {
            shop(
                &server,
                "\nDELIMITER //
                 CREATE PROCEDURE rival() BEGIN
                   START TRANSACTION; UPDATE t SET v = 0 WHERE k = 'b';
                   INSERT INTO u WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 900) SELECT i, i FROM s;
                   DO get_lock('ready', 0);
                   REPEAT DO sleep(0.2); UNTIL EXISTS (SELECT 1 FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT') END REPEAT;
                   UPDATE t SET v = 0 WHERE k = 'a'; COMMIT;
                 END // CALL rival()",
            )
        });

        await_query("SELECT is_used_lock('ready') IS NOT NULL");
        sink.commit(3, "a=3 b=3 c=3").unwrap();
    });

    assert_eq!(rows(&server, "t"), "a=3 b=3 c=3");

    shop(&server, "SET GLOBAL read_only = ON");
    std::thread::scope(|scope| {
        scope.spawn(|| sink.commit(4, "a=4").unwrap());
        until(
            || sink.0.planned().status().waits_for,
            |reason| reason.as_ref().is_some_and(|reason| reason.contains("read-only")),
        );
        shop(&server, "SET GLOBAL read_only = OFF");
    });

    assert_eq!(rows(&server, "t"), "a=4 b=3 c=3");
    assert_error(sink.commit(5, &format!("a={}", "x".repeat(20_000))), Code::RecordTooLong, "more than the server accepts");

    for (change, why) in [("ENGINE = MyISAM", "another engine"), ("ENGINE = InnoDB, DROP PRIMARY KEY", "has no primary key")] {
        shop(&server, "DROP TABLE t; CREATE TABLE t LIKE u");
        let sink = Sink::begin(server.port, &run(&server, change, 0), "").unwrap();
        shop(&server, &format!("ALTER TABLE t {change}"));
        assert_error(sink.commit(1, "a=1"), Code::DatabaseRefused, why);
    }
}
