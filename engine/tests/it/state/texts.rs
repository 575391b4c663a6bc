//! Joins and Top-N keep a text that repeats once, and find it again after restarts, rescales and edits.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use serde_json::json;

use crate::edits::{EditedJob, Net, Run};

const TABLES: &str = "CREATE TABLE t (s STRING, id BIGINT, k BIGINT, note STRING) WITH ('connector' = 'memory');
    CREATE TABLE u (k BIGINT) WITH ('connector' = 'memory');";
const TEXT_BYTES: usize = 250;
const KEYS: i64 = 1999;

/// Most repeat, and are first seen in another order than they sort in.
fn text(id: i64) -> String {
    format!("{:0TEXT_BYTES$}", if id % 50 == 0 { id } else { id * 7 % 11 })
}

fn feed(run: &Run, ids: Range<i64>) {
    let rows = Vec::from_iter(ids.map(|id| json!({"s": text(id), "id": id, "k": id % KEYS})));
    for rows in rows.chunks(2100) {
        run.insert("t", rows);
    }
}

fn files(folder: &Path, suffix: &str) -> Vec<Vec<u8>> {
    let paths = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.to_string_lossy().ends_with(suffix)).map(|path| std::fs::read(path).unwrap()).collect()
}

/// The first checkpoint is smaller than these many texts.
fn assert_smaller(job: &EditedJob, texts: usize) {
    let bytes = files(&job.folder().join("checkpoints/core-0"), ".data").concat().len();
    assert!((1..texts * TEXT_BYTES).contains(&bytes), "{bytes} B");
}

fn join(condition: &str) -> String {
    format!("{TABLES} CREATE SINK o WITH (${{o}}) AS SELECT id, s FROM t JOIN u ON t.k = u.k WHERE {condition};")
}

#[test]
fn a_join_keeps_each_text_once() {
    let job = EditedJob::new(&[]);
    let run = job.start(&join("TRUE"), 1);
    feed(&run, 0..12_000);
    run.stop();
    assert_smaller(&job, 7000);

    for (k, (cores, condition)) in [(1, "TRUE"), (3, "TRUE"), (3, "id >= 0"), (2, "id >= 0")].into_iter().enumerate() {
        let run = job.start(&join(condition), cores);
        run.insert("u", &Vec::from_iter((0..10).map(|n| json!({"k": 10 * k + n}))));
        run.stop();
    }

    let expected = (0..12_000).filter(|id| id % KEYS < 40).map(|id| (format!("id={id} s={}", text(id)), 1));
    assert_eq!(job.output("o"), Net::from_iter(expected));
}

#[test]
fn a_top_n_keeps_each_text_once_and_breaks_ties_by_it() {
    // The rows of each 4000 IDs tie, and replace those before.
    let top = |more: &str| {
        format!(
            "{TABLES} CREATE SINK o WITH (${{o}}) AS SELECT k, s{more} FROM
               (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY era DESC) AS n FROM (SELECT s, k, id / 4000 AS era, note FROM t))
             WHERE n = 1;"
        )
    };

    let job = EditedJob::new(&[]);
    let mut start = 0;
    for (end, cores, more) in [(10_000, 1, ", note"), (11_000, 1, ", note"), (11_500, 3, ", note"), (13_000, 2, "")] {
        let run = job.start(&top(more), cores);
        feed(&run, start..end);
        run.stop();
        if start == 0 {
            assert_smaller(&job, KEYS as usize / 2);
        }
        start = end;
    }

    let mut rows = Vec::from_iter((0..start).map(|id| (-(id / 4000), text(id), id % KEYS)));
    rows.sort();
    let best = BTreeMap::from_iter(rows.into_iter().rev().map(|(_, s, k)| (k, s)));
    assert!(job.output("o") == Net::from_iter(best.iter().map(|(k, s)| (format!("k={k} s={s}"), 1))));
}

/// Versions without dictionaries refuse a checkpoint that lists one.
#[test]
fn a_checkpoint_lists_a_dictionary_only_once_it_has_texts() {
    let job = EditedJob::new(&[]);
    for (rows, is_listed) in [(100, false), (4300, true)] {
        let run = job.start(&join("TRUE"), 1);
        feed(&run, 0..rows);
        run.stop();
        let notes = files(&job.folder().join("checkpoints"), "core-0.json").concat();
        assert_eq!(String::from_utf8_lossy(&notes).contains(" texts"), is_listed);
    }
}

/// Versions that can't read a key's rows from its own record refuse that table, too.
#[test]
fn a_checkpoint_of_a_join_of_changing_tables_lists_packed_keys() {
    let job = EditedJob::new(&["t"]);
    let sql = "CREATE TABLE t (k BIGINT, v BIGINT) WITH ('connector' = 'memory');
        CREATE MATERIALIZED VIEW pairs AS SELECT a.k, b.v FROM t a LEFT JOIN t b ON a.v = b.k";
    for cores in [1, 2] {
        let run = job.start(sql, cores);
        run.insert("t", &Vec::from_iter((0..20).map(|k| json!({"k": k, "v": k + 1}))));
        run.stop();
        let notes = files(&job.folder().join("checkpoints"), &format!("core-{}.json", cores - 1)).concat();
        assert!(String::from_utf8_lossy(&notes).contains("packed keys"));
    }
}
