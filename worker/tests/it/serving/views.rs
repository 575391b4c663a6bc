//! The served copy of the views, across cores, workers, kills and edits.

use std::collections::BTreeSet;

use super::{Client, Served};
use crate::workers::{holds, until};

/// Transfer `id` moves that amount from account `id % 7` to account `id % 11`. `owners` ends in the first epoch.
const BANK: &str = "
SET 'checkpoint.interval' = '300ms';
CREATE TABLE transfers (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '200',
  'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '1000000');
CREATE MATERIALIZED VIEW journal AS SELECT id FROM transfers;
CREATE MATERIALIZED VIEW sent AS SELECT id % 7 AS account, sum(id) AS total FROM transfers GROUP BY id % 7;
CREATE MATERIALIZED VIEW received AS SELECT id % 11 AS account, sum(id) AS total FROM transfers GROUP BY id % 11;
CREATE MATERIALIZED VIEW owners AS SELECT * FROM (VALUES (0, 'Ada'), (1, 'Bo')) AS t (account, name);";

const BOOKS: &str = "SELECT 0, id, id FROM journal UNION ALL SELECT 7, account, total FROM sent
  UNION ALL SELECT 11, account, total FROM received";

fn read(job: &Served, mode: &str, sql: &str) -> Result<Vec<String>, String> {
    let mut client = job.connect()?;
    client.query(&format!("SET tiderace.read = '{mode}'"))?;
    client.query(sql)
}

/// Checks every account against the journal of the same statement. Returns the number of transfers.
fn audit(job: &Served, mode: &str) -> usize {
    let lines = until("the books", || read(job, mode, BOOKS));
    let rows: Vec<Vec<i64>> = lines.iter().map(|line| line.split('|').map(|value| value.parse().unwrap()).collect()).collect();
    let mut ids: Vec<i64> = rows.iter().filter(|row| row[0] == 0).map(|row| row[1]).collect();
    ids.sort_unstable();
    assert!(ids.windows(2).all(|pair| pair[0] < pair[1]), "a transfer is there twice");

    for (accounts, account) in [7, 11].into_iter().flat_map(|accounts| (0..accounts).map(move |account| (accounts, account))) {
        let expected = ids.iter().copied().filter(|id| id % accounts == account).reduce(|a, b| a + b);
        let totals: Vec<i64> = rows.iter().filter(|row| row[..2] == [accounts, account]).map(|row| row[2]).collect();
        assert_eq!(totals, Vec::from_iter(expected), "{mode}: account {account} of {accounts}");
    }

    ids.len()
}

/// Audits until 100 more transfers are committed. None of the `committed` ones may be lost.
fn audit_progress(job: &Served, committed: usize) -> usize {
    until("more transfers", || {
        let now = audit(job, "committed");
        assert!(now >= committed && audit(job, "latest") >= now);
        holds(now >= committed + 100, now).map(|()| now)
    })
}

#[test]
fn totals_agree_across_kills_rescaling_and_edits() {
    let folder = tempfile::tempdir().unwrap();
    let start = |sql: &str, shape: &[&str]| Served::start(folder.path(), sql, &[shape, &["--checkpoint-dir=c"]].concat());
    let mut committed = audit_progress(&start(BANK, &["--cores=2"]), 0);

    let job = start(&format!("{BANK} CREATE INDEX by_total ON sent (total);"), &["--workers=2", "--cores=2"]);
    committed = audit_progress(&job, committed);
    for worker in [1, 0] {
        job.kill_worker(worker);
        committed = audit_progress(&job, committed);
    }
    drop(job);

    let job = start(&format!("{BANK} CREATE MATERIALIZED VIEW turnover AS SELECT sum(total) AS total FROM sent;"), &[]);
    for mode in ["committed", "latest"] {
        let sql = "SELECT total = (SELECT sum(id) FROM journal), (SELECT count(*) FROM owners) FROM turnover";
        assert_eq!(until(mode, || read(&job, mode, sql)), ["t|2"]);
    }
    audit_progress(&job, committed);
}

fn numbers(count: usize) -> String {
    format!(
        "CREATE TABLE t (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '0',
           'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '{count}');"
    )
}

#[test]
fn keys_and_indexes_read_only_the_rows_that_match() {
    let folder = tempfile::tempdir().unwrap();
    let views = "CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n, id, 'user ' || CAST(id % 1000 AS STRING) AS name,
          CAST(id AS DOUBLE) / 2 AS half FROM t GROUP BY id;
        CREATE INDEX by_name ON v (name, id);
        CREATE INDEX by_half ON v (half);";
    let job = Served::start(folder.path(), &(numbers(3000) + views), &["--cores=2"]);
    job.await_rows("SELECT \"rows\" FROM tiderace.views", &["3000"]);

    let mut rows_read = 0;
    for (condition, expected) in [
        ("id = 7", &["7"][..]),
        ("name = 'user 7'", &["7", "1007", "2007"]),
        ("name = 'user 7' AND id > 7", &["1007", "2007"]),
        ("half BETWEEN 1.5 AND 2", &["3", "4"]),
    ] {
        assert_eq!(job.query(&format!("SELECT id FROM v WHERE {condition}")).unwrap(), expected);
        rows_read += expected.len();
        assert_eq!(job.query("SELECT rows_read FROM tiderace.views").unwrap(), [rows_read.to_string()], "{condition}");
    }

    let top = "SELECT id FROM v ORDER BY half DESC LIMIT 2";
    assert_eq!(job.query(top).unwrap(), ["3000", "2999"]);

    for (explain, query, end) in [
        ("EXPLAIN", "TABLE v", "Full Scan: v (rows=3000)"),
        ("EXPLAIN (COSTS OFF)", "SELECT n FROM v WHERE id = 7", "Key Scan: v by (id) (rows=1)"),
        ("EXPLAIN ANALYZE", top, "Index Scan Backward: v using by_half (rows=2) (read=2)"),
        (
            "EXPLAIN (ANALYZE)",
            "SELECT 1 FROM v a JOIN v b USING (name) WHERE a.id = 7",
            "by (name) from a join (rows=3) (read=3)",
        ),
    ] {
        let plan = job.query(&format!("{explain} {query}")).unwrap();
        assert!(plan.iter().any(|line| line.ends_with(end)), "{plan:#?}");
    }

    for (rest, why) in
        [("(FORMAT JSON) TABLE v", "EXPLAIN option"), ("SUBSCRIBE v", "a query"), ("ANALYZE DELETE FROM v", "only read")]
    {
        assert!(job.query(&format!("EXPLAIN {rest}")).unwrap_err().contains(why), "{rest}");
    }
}

#[test]
fn a_view_that_outgrows_the_memory_goes_to_disk() {
    let folder = tempfile::tempdir().unwrap();
    let views = "CREATE MATERIALIZED VIEW wide AS SELECT id, rpad(CAST(id AS STRING), 1000, 'x') AS padded FROM t;
        CREATE MATERIALIZED VIEW total AS SELECT count(*) AS n FROM t;";
    let job = Served::start(folder.path(), &(numbers(20_000) + views), &["--workers=2", "--serving-memory=16Mi"]);
    job.await_rows("SELECT n FROM total", &["20000"]);
    let queries = "SELECT count(*) FROM wide; SELECT left(padded, 6) FROM wide WHERE id = 12345;
        SELECT disk_bytes > 10000000 FROM tiderace.views WHERE name = 'wide'";
    assert_eq!(job.query(queries).unwrap(), ["20000", "12345x", "t"]);
}

/// Adds the inserted IDs to `ids` until `is_enough` accepts a checkpoint. Returns its token.
fn follow(client: &mut Client, ids: &mut Vec<u64>, is_enough: impl Fn(&[u64]) -> bool) -> String {
    until("changes", || {
        loop {
            let line = client.query("FETCH 1 changes").unwrap().remove(0);
            match line.split('|').collect::<Vec<_>>()[1..] {
                ["0", _, token, _] => return holds(is_enough(ids), ids.len()).map(|()| token.to_owned()),
                ["1", _, _, id] => ids.push(id.parse().unwrap()),
                _ => panic!("{line}"),
            }
        }
    })
}

#[test]
fn a_committed_subscription_resumes_after_a_restart_on_other_cores() {
    let folder = tempfile::tempdir().unwrap();
    let start = |sql: &str, shape| Served::start(folder.path(), sql, &[shape, "--checkpoint-dir=c"]);
    let subscribe = |job: &Served, after: &str| {
        let mut client = job.connect()?;
        let declare = format!("DECLARE changes CURSOR FOR SUBSCRIBE journal WITH (PROGRESS) {after}");
        client.query(&format!("SET tiderace.read = 'committed'; BEGIN; {declare}")).map(|_| client)
    };
    let job = start(BANK, "--cores=1");
    let mut ids = Vec::new();
    let token = follow(&mut until("a subscription", || subscribe(&job, "")), &mut ids, |_| true);
    drop(job);
    let job = start(BANK, "--cores=2");
    job.await_rows(&format!("SET tiderace.read = committed; SELECT count(*) > {} FROM journal", ids.len() + 200), &["t"]);
    drop(job);

    let job = start(BANK, "--workers=2");
    let before = ids.len() as u64;
    let mut client = until("the subscription to resume", || subscribe(&job, &format!("AFTER '{token}'")));
    follow(&mut client, &mut ids, |ids| (1..before + 50).all(|id| ids.contains(&id)));
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ids.len());
}
