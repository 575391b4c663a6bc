//! `LATE DATA TO` gets the late rows of all steps of its statement.

use crate::joins::steps::Steps;

const JOINED: &str = "CREATE VIEW j AS SELECT a.k, a.v, a.ts FROM a JOIN b ON a.k = b.k AND a.ts = b.ts;";
const WINDOWS: &str = "SELECT k, count(*) AS n FROM TUMBLE(a, ts, INTERVAL '5' SECOND) GROUP BY k, window_end";

fn job(columns: &str, sql: &str) -> Steps {
    let mut job =
        Steps::new(&format!("CREATE TABLE late ({columns}) WITH ('connector' = 'blackhole'); {JOINED} {sql} LATE DATA TO late"));
    job.tick(60);
    job
}

#[test]
fn a_row_is_kept_once_wherever_it_is_late() {
    for sql in [
        "SELECT k, count(*) FROM j GROUP BY k",
        "SELECT count(*) FROM TUMBLE(j, ts, INTERVAL '5' SECOND) GROUP BY window_end",
        "SELECT lag(v) OVER (PARTITION BY k ORDER BY ts) FROM j",
        "SELECT j.v FROM j ASOF JOIN b ON j.ts >= b.ts",
        "SELECT * FROM c WHERE k IN (SELECT k FROM j)",
        "SELECT v, count(*) FROM (SELECT DISTINCT ON (k) k, v FROM a ORDER BY k, ts) GROUP BY v",
        "SELECT max(n) FROM (SELECT count(DISTINCT v) AS n FROM a GROUP BY k, SESSION(ts, INTERVAL '5' SECOND))",
        &format!("SELECT * FROM ({WINDOWS}) x JOIN ({WINDOWS}) y ON x.n = y.n"),
        &format!("{WINDOWS}; SELECT max(n) FROM ({WINDOWS})"),
    ] {
        assert_eq!(job("k STRING, v STRING", sql).insert("a", &["1,old,7"]).tick(61), ["+1 1|old"], "{sql}");
    }
}

#[test]
fn columns_of_other_steps_are_null() {
    let mut job = job("v STRING, join_side STRING", &format!("SELECT * FROM ({WINDOWS}) w JOIN j ON w.k = j.k"));
    assert_eq!(job.insert("a", &["1,old,7"]).tick(61), ["+1 old|NULL", "+1 old|left"]);
}

#[test]
fn statements_that_share_a_step_each_get_its_rows() {
    let sql = format!("CREATE TABLE other (k STRING) WITH ('connector' = 'blackhole'); {WINDOWS} LATE DATA TO other; {WINDOWS}");
    assert_eq!(job("v STRING", &sql).insert("a", &["1,old,7"]).tick(61), ["+1 1", "+1 old"]);
}

#[test]
fn a_late_retraction_is_only_counted() {
    let mut job = job("v STRING", &WINDOWS.replace("(a,", "(c,"));
    assert_eq!(job.delete("c", &["1,old,7"]).insert("c", &["1,new,7"]).tick(61), ["+1 new"]);
    assert_eq!(job.accounts.late, 2);
}
