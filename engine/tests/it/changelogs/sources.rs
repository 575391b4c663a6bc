//! Each retraction of a changelog matches an insert, or is found to match none.

use tiderace_engine::Pipeline;
use tiderace_engine::error::Code;
use tiderace_engine::plan::Planner;

use super::target::{Rows, Target, connectors};
use crate::state::lines;

const KEY: &str = ", PRIMARY KEY (id) NOT ENFORCED";

/// The old and the new `id` and `v`.
type Change = (Option<(i64, i64)>, Option<(i64, i64)>);

/// Declares the table `c` over a file of changes, a second apart.
fn table(folder: &tempfile::TempDir, columns: &str, changes: &[Change]) -> String {
    let row = |row: Option<(i64, i64)>| row.map(|(id, v)| serde_json::json!({"id": id, "v": v}));
    let record = |(at, (old, new)): (usize, &Change)| {
        let op = if old.is_none() {
            "c"
        } else if new.is_none() {
            "d"
        } else {
            "u"
        };
        format!("{}\n", serde_json::json!({"before": row(*old), "after": row(*new), "op": op, "source": {"ts_ms": at * 1000}}))
    };

    let path = folder.path().join("changes.json");
    std::fs::write(&path, changes.iter().enumerate().map(record).collect::<String>()).unwrap();
    let options = format!("'connector' = 'filesystem', 'path' = '{}', 'format' = 'debezium-json'", path.display());
    format!("CREATE TABLE c (id BIGINT, v BIGINT {columns}) WITH ({options});")
}

fn result(settings: &str, columns: &str, changes: &[Change], query: &str) -> Result<Vec<String>, Code> {
    let folder = tempfile::tempdir().unwrap();
    let sql = format!("{settings} {} CREATE MATERIALIZED VIEW result AS {query}", table(&folder, columns, changes));
    // So short a job may have failed by the time that `start` returns.
    let job = Pipeline::builder(&sql).cores(2).start().map_err(|errors| errors.0[0].code)?;
    job.wait().and_then(|_| job.rows("result")).map(|rows| lines(&rows)).map_err(|error| error.code)
}

#[test]
fn a_retraction_has_the_metadata_of_its_insert() {
    let changes =
        [(None, Some((1, 5))), (None, Some((2, 5))), (Some((2, 5)), Some((2, 6))), (None, Some((3, 5))), (Some((3, 5)), None)];
    for key in ["", KEY] {
        let line = format!(", line BIGINT METADATA FROM 'file.line' {key}");
        assert_eq!(result("", &line, &changes, "SELECT v, line FROM c").unwrap(), ["5 1", "6 3"]);
        assert_eq!(result("", &line, &changes, "SELECT sum(v) AS s FROM c WHERE line < 3").unwrap(), ["5"]);
        let time = format!(", ts TIMESTAMP(3) METADATA FROM 'source.timestamp', WATERMARK FOR ts AS ts {key}");
        assert_eq!(
            result("", &time, &changes, "SELECT v, ts FROM c").unwrap(),
            ["5 1970-01-01T00:00:00", "6 1970-01-01T00:00:02"]
        );
        let drawn = format!(", drawn AS random() {key}");
        assert_eq!(result("", &drawn, &changes, "SELECT id, drawn FROM c").unwrap().len(), 2);
    }

    let twice = [(None, Some((1, 5))), (None, Some((1, 5))), (Some((1, 5)), None)];
    assert_eq!(result("", ", line BIGINT METADATA FROM 'file.line'", &twice, "SELECT line FROM c").unwrap(), ["2"]);
}

#[test]
fn the_hint_for_a_random_value_over_a_changelog_can_be_followed() {
    let folder = tempfile::tempdir().unwrap();
    let changes = [(None, Some((1, 5))), (Some((1, 5)), Some((1, 6)))];
    let refused = Planner::new().plan(&(table(&folder, KEY, &changes) + "SELECT id, uuid() FROM c")).unwrap_err();
    assert!(refused.0[0].hint.as_ref().unwrap().contains("`token AS uuid()`"), "{refused}");
    let columns = format!(", token AS uuid(), synced_at AS CURRENT_TIMESTAMP {KEY}");
    assert_eq!(result("", &columns, &changes, "SELECT v, token, synced_at FROM c").unwrap().len(), 1);
}

#[test]
fn the_delete_of_an_unknown_row_changes_no_result() {
    let known = [(None, Some((1, 10))), (None, Some((2, 20)))];
    for (key, unknown, query, expected) in [
        ("", (9, 500), "SELECT sum(v) AS s FROM c", vec!["30"]),
        (KEY, (9, 10), "SELECT sum(v) AS s FROM c", vec!["30"]),
        (KEY, (9, 10), "SELECT count(*) AS n FROM c", vec!["2"]),
        (KEY, (9, 10), "SELECT a.v FROM c a JOIN c b ON a.v = b.v", vec!["10", "20"]),
    ] {
        let changes = [known[0], known[1], (Some(unknown), None)];
        assert_eq!(result("", key, &changes, query), Err(Code::NegativeWeight), "{query}");
        assert_eq!(result("SET 'consistency' = 'lenient';", key, &changes, query).unwrap(), expected, "{query}");
    }
}

#[test]
fn a_window_notices_the_delete_of_an_unknown_row_with_bounded_state() {
    let columns = format!(", ts AS TO_TIMESTAMP_LTZ(v, 0), WATERMARK FOR ts AS ts - INTERVAL '1' DAY {KEY}");
    let query = "SELECT sum(v) AS s FROM TUMBLE(c, ts, INTERVAL '1' HOUR) GROUP BY window_start, window_end";
    let changes = |deleted| [(None, Some((1, 10))), (None, Some((2, 20))), (Some((deleted, 10)), None)];
    assert_eq!(result("", &columns, &changes(1), query).unwrap(), ["20"]);
    assert_eq!(result("", &columns, &changes(9), query), Err(Code::NegativeWeight));
    assert_eq!(result("SET 'consistency' = 'lenient';", &columns, &changes(9), query).unwrap(), ["30"]);
    let bounded = format!("SET 'state.require_bound' = 'true'; {} {query}", table(&tempfile::tempdir().unwrap(), &columns, &[]));
    Planner::new().plan(&bounded).unwrap();
}

#[test]
fn a_changelog_that_is_read_again_deletes_what_an_earlier_run_wrote() {
    let folder = tempfile::tempdir().unwrap();
    let (target, declared) = Target::with(Rows::from([(1, [Some(5), None])]), false);
    let changes = [(None, Some((1, 5))), (None, Some((2, 5))), (Some((1, 5)), None), (Some((2, 5)), Some((2, 5)))];
    let sql = table(&folder, KEY, &changes) + &declared + "INSERT INTO t (id, a) SELECT * FROM c";
    Pipeline::builder(&sql).connectors(connectors()).cores(2).start().unwrap().wait().unwrap();
    assert_eq!(target.rows(), Rows::from([(2, [Some(5), None])]));
}
