//! Lake tables as sources of three pods, which are killed while another process commits.

use std::ops::Range;
use std::path::Path;

use super::pods::Pods;
use super::{FAST_CHECKPOINTS, holds, lines, until};
use crate::tiderace_with;

/// Event `n` happens at second `n`.
const TIME: &str = "ts AS TO_TIMESTAMP_LTZ(n * 1000, 3), WATERMARK FOR ts AS ts";

fn run(sql: &str) {
    let ran = tiderace_with(&["run", "-", "--cores", "1"], sql);
    assert_eq!(ran.exit, 0, "{}", ran.notes);
}

fn numbers(Range { start, end }: Range<usize>) -> String {
    format!(
        "CREATE TABLE s (n BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '0', 'fields.n.kind' = 'sequence',
           'fields.n.start' = '{start}', 'fields.n.end' = '{}');",
        end - 1
    )
}

/// A job that sums the table `t` by windows.
fn job(table: &str, root: &Path) -> String {
    format!(
        "{FAST_CHECKPOINTS} {table}
         CREATE TABLE o (lowest BIGINT, total BIGINT) WITH (connector = 'filesystem', path = '{}/out', format = 'csv');
         INSERT INTO o SELECT min(n), sum(n)
           FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '100' SECOND)) GROUP BY window_start, window_end;",
        root.display()
    )
}

#[track_caller]
fn await_windows(pods: &Pods, end: usize) {
    let output = || lines(&pods.root().join("out"));
    until("closed windows", || holds(output().len() >= end / 100, pods.log(0)));
    let mut expected =
        Vec::from_iter((0..end).step_by(100).map(|first| format!("{first},{}", (first..first + 100).sum::<usize>())));
    expected.sort();
    assert_eq!(output(), expected);
}

#[test]
fn every_row_of_a_followed_table_is_in_its_window_once_after_kills() {
    let mut pods = Pods::new(3);
    let table = format!("connector = 'delta', 'table-path' = '{}/table'", pods.root().display());
    let append = |range| {
        let target = format!("CREATE TABLE t (n BIGINT, slot BIGINT) PARTITIONED BY (slot) WITH ({table});");
        run(&format!("{} {target} INSERT INTO t SELECT n, n / 150 FROM s;", numbers(range)));
    };
    append(0..3050);

    let source =
        format!("CREATE TABLE t (n BIGINT, {TIME}) WITH ({table}, mode = 'streaming', 'updateCheckIntervalMillis' = '50');");
    pods.set_job(&job(&source, &pods.root()));
    pods.start_all();

    for (victim, end) in [(0, 4000), (2, 5000)] {
        append(end - 950..end - 50);
        await_windows(&pods, end - 100);
        append(end - 50..end + 50);
        pods.kill(victim);
        pods.start(victim);
    }

    await_windows(&pods, 5000);
    pods.terminate_all();
}

#[cfg(feature = "kafka")]
#[test]
fn a_snapshot_is_the_history_of_a_topic() {
    let mut pods = Pods::new(3);
    let broker = super::kafka::Broker::start();
    broker.create_topics(["events"]);

    let topic = format!(
        "'live.connector' = 'kafka', 'live.topic' = 'events', 'live.format' = 'json',
         'live.properties.bootstrap.servers' = '127.0.0.1:{}'",
        broker.port
    );

    let table = format!(
        "'old.connector' = 'iceberg', 'old.catalog-type' = 'hadoop', 'old.warehouse' = '{}', 'old.catalog-table' = 'events'",
        pods.root().display()
    );
    let live = topic.replace("'live.", "'");
    let old = table.replace("'old.", "'");
    let send = |range| {
        let target = format!("CREATE TABLE t (n BIGINT) WITH ({live}, 'sink.partitioner' = 'round-robin');");
        run(&format!("{} {target} INSERT INTO t SELECT n FROM s;", numbers(range)));
    };

    let archive = |filter: &str| {
        run(&format!(
            "CREATE TABLE t (n BIGINT, part INT METADATA FROM 'partition', off BIGINT METADATA FROM 'offset')
               WITH ({live}, 'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset');
             CREATE TABLE a (n BIGINT, part INT, off BIGINT, slot BIGINT) PARTITIONED BY (slot) WITH ({old});
             INSERT INTO a SELECT n, part, off, n / 150 FROM t WHERE {filter};"
        ));
    };

    send(0..3050);
    archive("n < 2020");

    let source = format!(
        "CREATE TABLE t (n BIGINT, part INT, off BIGINT, {TIME}) WITH (
           connector = 'hybrid', 'source-identifiers' = 'old,live', 'switch.offset-columns' = 'part,off', {table}, {topic});"
    );
    pods.set_job(&job(&source, &pods.root()));
    pods.start_all();
    archive("n >= 2020 AND n < 2540");
    await_windows(&pods, 3000);
    pods.kill(0);
    pods.start(0);
    send(3050..3550);
    await_windows(&pods, 3500);
    pods.terminate_all();
}
