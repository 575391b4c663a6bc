//! Finding the older rows of a key.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use super::{COLUMNS, KEYED, UNKEYED, commit, copy, lakes, lines, write};
use crate::support::{Format, Lake, builder, files_below, rows, run};

#[test]
fn upsert_replaces_all_duplicates_that_others_have_left() {
    for lake in lakes() {
        write(&lake, UNKEYED, [(1, 1), (1, 2), (2, 3), (2, 4)]);
        write(&lake, UNKEYED, [(1, 5)]);
        write(&lake, KEYED, [(1, 6), (3, 7), (1, 8)]);
        assert_eq!(lake.read(COLUMNS), ["1|8", "2|3", "2|4", "3|7"]);
    }
}

#[test]
fn key_has_a_partition_column_and_another_order_than_the_table() {
    let columns = "v INT, a STRING, p STRING, d DECIMAL(5, 2), ts TIMESTAMP(3)";
    let table = format!("({columns}, PRIMARY KEY (ts, p, d, a) NOT ENFORCED) PARTITIONED BY (p)");
    let select = |rows| format!("SELECT *, 1.25, TIMESTAMP '1969-12-31 23:59:59.999' FROM (VALUES {rows})");
    for lake in lakes() {
        lake.insert(&table, &select("(1, 'a', 'x/ %'), (2, 'a', 'y'), (3, '', 'ya'), (4, 'b', 'x/ %')")).unwrap();
        lake.insert(&table, &select("(5, 'a', 'x/ %'), (6, '', 'ya')")).unwrap();
        assert_eq!(lake.read("v INT, p STRING"), ["2|y", "4|x/ %", "5|x/ %", "6|ya"]);
    }
}

#[test]
fn key_is_widened_while_the_job_runs() {
    let lake = Lake::new(Format::Iceberg);
    let job = copy(&lake, KEYED, &lake.options()).start().unwrap();
    commit(&job, &[(-1, 1), (2, 1), (3, 1)]);
    write(&lake.with("sink.schema-evolution", true), "(k BIGINT PRIMARY KEY NOT ENFORCED, v BIGINT)", [(2, 2), (3, 2)]);
    commit(&job, &[(-1, 3), (2, 3)]);
    job.finish().unwrap();
    assert_eq!(lake.read("k BIGINT, v BIGINT"), ["-1|3", "2|3", "3|2"]);
}

#[test]
fn rewritten_rows_keep_a_column_that_was_added_meanwhile() {
    for lake in lakes() {
        let job = copy(&lake, KEYED, &lake.options()).start().unwrap();
        let wider = lake.with("sink.schema-evolution", true);
        wider.insert("(k INT NOT NULL, v BIGINT, w STRING)", "VALUES (1, 1, 'a'), (2, 1, 'b')").unwrap();
        commit(&job, &[(1, 2)]);
        job.finish().unwrap();
        assert_eq!(lake.read("k INT, v BIGINT, w STRING"), ["1|2|NULL", "2|1|b"]);
        assert!(lake.snapshot().files().unwrap().iter().any(|file| file.location.contains("/rewritten-")));
    }
}

#[test]
fn index_outlasts_a_restart_and_is_rebuilt_when_damaged() {
    let lake = Lake::new(Format::Delta).with("auto-compaction", false);
    write(&lake, KEYED, (0..4).map(|k| (k, 0)));
    let update = |k| {
        let job = copy(&lake, KEYED, &lake.options()).start().unwrap();
        commit(&job, &[(k, 1)]);
        job.stop().unwrap();
    };
    update(0);
    let [index] = &files_below(&lake.path("state"), ".keys")[..] else { panic!("expected one index") };
    let inode = index.metadata().unwrap().ino();
    update(1);
    assert_eq!(index.metadata().unwrap().ino(), inode);

    let mut content = fs::read(index).unwrap();
    content[28..60].fill(0);
    fs::write(index, content).unwrap();
    update(2);
    fs::remove_dir_all(index.parent().unwrap()).unwrap();
    for n in 3..5 {
        update(n);
    }
    assert_eq!(lake.read(COLUMNS), lines((0..5).map(|k| (k, 1))));
    assert!(!index.exists(), "its data file has left the table");
}

#[test]
fn changed_keys_exceed_the_memory() {
    let lake = Lake::new(Format::Delta);
    let table = format!("CREATE TABLE t (k STRING PRIMARY KEY NOT ENFORCED, v BIGINT) WITH ({});", lake.options());
    for (step, v) in [(1, 0), (2, 1)] {
        let sql = format!(
            "{table} CREATE TABLE s (n BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '0',
               'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '30000');
             INSERT INTO t SELECT rpad(CAST(n % 20000 * {step} AS STRING), 200, 'x'), {v} FROM s;"
        );
        builder(&sql).memory_bytes(32 << 20).start().unwrap().wait().unwrap();
    }

    let sql = format!(
        "CREATE TABLE t (k STRING, v BIGINT) WITH ({}); CREATE MATERIALIZED VIEW n AS SELECT v, count(*) FROM t GROUP BY v;",
        lake.options()
    );
    assert_eq!(rows(&run(&sql).unwrap(), "n"), ["0|10000", "1|20000"]);
}
