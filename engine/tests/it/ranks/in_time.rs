//! Behaviour that a batch can't express: late rows, the order of arrival, and the passing of time.

use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, Int64Array, RecordBatch};
use tiderace_engine::connect::RowKind;

use crate::data::Table;
use crate::late::{late_total, run};

/// The rows that are left after these changes, sorted.
fn net(changes: &[(RowKind, String)]) -> Vec<&str> {
    let mut rows = Vec::new();
    for (kind, row) in changes {
        if matches!(kind, RowKind::Insert | RowKind::UpdateAfter) {
            rows.push(row.as_str());
        } else {
            rows.remove(rows.iter().position(|known| known == row).unwrap());
        }
    }

    rows.sort_unstable();
    rows
}

fn inserts(changes: &[(RowKind, String)]) -> Vec<&str> {
    assert!(changes.iter().all(|(kind, _)| *kind == RowKind::Insert), "{changes:?}");
    changes.iter().map(|(_, row)| row.as_str()).collect()
}

const SESSIONS: &str =
    "INSERT INTO out SELECT window_start, count(*) FROM SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '5' SECOND)
    GROUP BY k, window_start, window_end";

#[test]
fn a_row_is_late_for_sessions_only_if_it_touches_no_open_one() {
    let (changes, late, report) =
        run("session-late", &[&[1, 10, 30], &[5], &[26], &[21], &[31]], &format!("{SESSIONS} LATE DATA TO late"));
    assert_eq!(inserts(&changes), ["1s 1", "10s 1", "21s 4"]);
    assert_eq!((late, late_total(&report)), (vec!["1 5s 28s".to_owned()], 1));
}

#[test]
fn a_late_row_merges_sessions_that_were_emitted() {
    for count in ["count(*)", "count(DISTINCT ts)"] {
        let sql = format!("{} ALLOW LATENESS INTERVAL '1' MINUTE", SESSIONS.replace("count(*)", count));
        let (changes, _, report) = run("session-merged", &[&[-9, 0, 30], &[-5], &[200], &[1]], &sql);
        assert_eq!(inserts(&changes[..2]), ["-9s 1", "0s 1"]);
        assert_eq!((net(&changes), late_total(&report)), (vec!["-9s 3", "200s 1", "30s 1"], 1));
    }
}

#[test]
fn what_waits_for_the_watermark_emits_in_order_and_keeps_late_rows() {
    let of_windows = "FROM TUMBLE(t, ts, INTERVAL '10' SECOND)";
    for (query, expected) in [
        ("SELECT ts, count(*) OVER (PARTITION BY k ORDER BY ts) FROM t", &["-2s 1", "-1s 2", "20s 3", "21s 4"][..]),
        ("SELECT ts, k FROM t ORDER BY ts", &["-2s 1", "-1s 1", "20s 1", "21s 1"]),
        ("SELECT ts, k FROM t QUALIFY row_number() OVER (PARTITION BY k ORDER BY ts) = 1", &["-2s 1"]),
        (
            &format!("SELECT ts, k {of_windows} QUALIFY row_number() OVER (PARTITION BY window_end ORDER BY ts DESC) = 1"),
            &["-1s 1", "21s 1"],
        ),
        (
            &format!("SELECT ts, rank() OVER (PARTITION BY window_start ORDER BY ts DESC) {of_windows}"),
            &["-1s 1", "-2s 2", "21s 1", "20s 2"],
        ),
    ] {
        let (changes, late, report) =
            run("ranks-late", &[&[-1, -2], &[21], &[-3], &[20]], &format!("INSERT INTO out {query} LATE DATA TO late"));
        assert_eq!(inserts(&changes), expected, "{query}");
        assert_eq!((late, late_total(&report)), (vec!["1 -3s 19s".to_owned()], 1), "{query}");
    }
}

#[test]
fn processing_time_is_the_order_of_arrival() {
    for (query, expected) in [
        ("SELECT ts, k FROM t LIMIT 2 OFFSET 1", &["1s 1", "9s 1"][..]),
        ("SELECT ts, k FROM t QUALIFY row_number() OVER (PARTITION BY k ORDER BY PROCTIME()) = 1", &["5s 1"]),
        ("SELECT ts, k FROM t QUALIFY row_number() OVER (PARTITION BY k ORDER BY PROCTIME() DESC) = 1", &["3s 1"]),
        ("SELECT ts, sum(k) OVER (ORDER BY p) FROM (SELECT *, PROCTIME() AS p FROM t)", &["1s 3", "3s 4", "5s 1", "9s 2"]),
        ("SELECT ts, k FROM t WHERE current_watermark(ts) IS NULL OR ts >= current_watermark(ts)", &["5s 1", "9s 1"]),
    ] {
        let (changes, ..) = run("ranks-arrival", &[&[5, 9], &[1, 3]], &format!("INSERT INTO out {query}"));
        assert_eq!(net(&changes), expected, "{query}");
    }
}

/// The job's clock starts in 1970 and advances a millisecond per row; old rows keep it running.
#[test]
fn rows_enter_and_leave_a_temporal_filter_as_time_passes() {
    let mut batches: Vec<&[i64]> = vec![&[0, 900_000_000]];
    batches.resize(400, &[-100]);

    let filtered =
        |condition: &str| run("temporal", &batches, &format!("INSERT INTO out SELECT ts, k FROM t WHERE {condition}")).0;
    let enters = (RowKind::Insert, "0s 1".to_owned());
    let leaves = (RowKind::Delete, "0s 1".to_owned());
    let recent = filtered("ts > now() - INTERVAL '0.2' SECOND");
    assert!(recent.len() == 3 && recent.contains(&enters) && recent[2] == leaves, "{recent:?}");

    for same in ["now() - ts < INTERVAL '0.2' SECOND", "ts - now() > INTERVAL '-0.2' SECOND OR k = 7"] {
        let rows = filtered(same);
        assert!(rows.len() == 3 && rows.contains(&enters) && rows[2] == leaves, "{same}: {rows:?}");
    }

    let lasting = filtered("ts > now() - INTERVAL '0.2' SECOND OR ts = TIMESTAMP '1970-01-01 00:00:00'");
    assert!(lasting.len() == 2 && lasting.contains(&enters), "{lasting:?}");
    assert_eq!(filtered("ts BETWEEN now() - INTERVAL '0.2' SECOND AND now() - INTERVAL '0.1' SECOND"), [enters.clone(), leaves]);

    let past = filtered("now() >= ts + INTERVAL '0.1' SECOND");
    assert_eq!(inserts(&past).len(), 400);
    assert!(past[0] != enters && past.contains(&enters), "it waits for its time");
}

/// The final rows of a query over changes `(k, v, weight)`, a batch each.
fn changed(sql: &str, changes: &[&[(f64, i64, i64)]]) -> Result<Vec<String>, String> {
    let table = Table::parse("t rows=0 noise=1", &["k DOUBLE", "v BIGINT"].map(str::to_owned));
    let input = changes.iter().map(|batch| {
        let keys: ArrayRef = Arc::new(Float64Array::from_iter_values(batch.iter().map(|change| change.0)));
        let values: ArrayRef = Arc::new(Int64Array::from_iter_values(batch.iter().map(|change| change.1)));
        (RecordBatch::try_new(table.rows.schema(), vec![keys, values]).unwrap(), batch.iter().map(|change| change.2).collect())
    });
    Ok(crate::data::run(std::slice::from_ref(&table), vec![input.collect()], sql, 2, 3)?.into_keys().collect())
}

#[test]
fn a_delete_of_a_row_that_was_never_there_fails_unless_lenient() {
    let changes: &[&[_]] = &[&[(1.0, 5, 1), (1.0, 6, 1)], &[(1.0, 7, -1)], &[(1.0, 5, -1)]];
    for sql in ["SELECT v FROM t ORDER BY v LIMIT 1", "SELECT sum(v) OVER (ORDER BY v) FROM t"] {
        assert!(changed(sql, changes).unwrap_err().contains("TR-2006"), "{sql}");
        assert_eq!(changed(&format!("SET 'consistency' = 'lenient'; {sql}"), changes).unwrap(), ["6"], "{sql}");
    }
}

#[test]
fn all_nans_are_one_partition_and_so_are_both_zeros() {
    let changes: &[&[_]] = &[&[(f64::NAN, 1, 1), (0.0, 2, 1)], &[(-f64::NAN, 3, 1), (-0.0, 4, 2)]];
    assert_eq!(changed("SELECT DISTINCT ON (k) v FROM t ORDER BY k, v DESC", changes).unwrap(), ["3", "4"]);
    assert_eq!(changed("SELECT sum(v) OVER (PARTITION BY k) FROM t", changes).unwrap(), ["10", "4"]);
}

#[test]
fn a_sum_out_of_range_rejects_its_row() {
    let changes: &[&[_]] = &[&[(1.0, i64::MAX, 1), (2.0, 1, 1), (3.0, 2, 1)]];
    for sql in ["SELECT sum(v) OVER (ORDER BY k ROWS 1 PRECEDING) FROM t", "SELECT sum(v) OVER (ROWS 1 PRECEDING) FROM t"] {
        assert!(changed(sql, changes).unwrap_err().contains("TR-2001"), "{sql}");
        assert_eq!(changed(&format!("SET 'on_error' = 'skip'; {sql}"), changes).unwrap(), ["3", "9223372036854775807"], "{sql}");
    }
}
