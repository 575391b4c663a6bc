//! A job can keep only the rows and columns of a changelog that it reads, and keeps none of a complete one.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tiderace_engine::error::Code;
use tiderace_engine::plan::{ExplainFormat, PlanRule, Planner, Verdict};
use tiderace_engine::{InputBatch, Pipeline};

use crate::data::Rng;
use crate::edits::EditedJob;

const TABLE: &str = "CREATE TABLE t (id BIGINT, state STRING, v BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory', 'scan.changelog.filter' = 'true');";
const OPEN: &str = "CREATE MATERIALIZED VIEW open AS SELECT sum(v) AS s FROM t WHERE state = 'open';";
const HELD: &str = "CREATE MATERIALIZED VIEW held AS SELECT sum(v) AS s FROM t WHERE state = 'held';";

fn row(id: i64, state: &str, v: i64) -> Value {
    json!({ "id": id, "state": state, "v": v })
}

/// The rows that `KnownRows` passes on, or the job's error.
fn checked_rows(sql: &str, changes: &[(Value, i64)]) -> Result<u64, Code> {
    finish_with(Pipeline::builder(sql).changelog("t").start().map_err(|errors| errors.0[0].code)?, changes)
}

fn finish_with(job: Pipeline, changes: &[(Value, i64)]) -> Result<u64, Code> {
    let input = job.input("t").unwrap();
    let own =
        |row: &Value| input.schema().fields().iter().map(|field| (field.name().clone(), row[field.name()].clone())).collect();
    let (rows, weights): (Vec<Value>, Vec<i64>) = changes.iter().map(|(row, weight)| (own(row), *weight)).unzip();
    input.push(InputBatch::new(input.batch(&rows).unwrap()).weights(weights)).unwrap();
    let nodes = job.finish().map_err(|error| error.code)?.progress.nodes;
    Ok(nodes.iter().filter(|node| node.name.starts_with("KnownRows")).map(|node| node.rows_out).sum())
}

#[test]
fn only_rows_that_a_reader_wants_are_kept() {
    let rows = Vec::from_iter((0..90).map(|id| (row(id, ["open", "held", "closed"][id as usize % 3], id), 1)));
    let complete = TABLE.replace("'memory'", "'memory', 'scan.changelog.complete' = 'true'");
    let unasked = TABLE.replace("'true'", "'false'");
    for (sql, kept) in [
        (format!("{TABLE} {OPEN}"), 30),
        (format!("{} {OPEN}", TABLE.replace(", PRIMARY KEY (id) NOT ENFORCED", "")), 30),
        (format!("{TABLE} {OPEN} {HELD}"), 60),
        (format!("{TABLE} SELECT count(*) FROM t WHERE v * 2 < 20"), 10),
        (format!("{TABLE} SELECT count(*) FROM t WHERE v < 20 AND TO_TIMESTAMP_LTZ(v, 0) < now()"), 20),
        (format!("{TABLE} {OPEN} SELECT count(*) FROM t"), 90),
        (format!("SET 'plan.version' = '2'; {TABLE} {OPEN}"), 90),
        (format!("{unasked} {OPEN}"), 90),
        (format!("SET 'plan.version' = '3'; {unasked} {OPEN}"), 30),
        (format!("SET 'source.project' = 'false'; {TABLE} {OPEN}"), 90),
        (format!("{} SELECT sum(v) FROM t WHERE r < 0", TABLE.replace("v BIGINT", "v BIGINT, r AS random()")), 90),
        (format!("{complete} {OPEN}"), 0),
        (format!("SET 'consistency' = 'lenient'; SET 'state.require_bound' = 'true'; {complete} SELECT sum(v) FROM t"), 0),
    ] {
        assert_eq!(checked_rows(&sql, &rows), Ok(kept), "{sql}");
    }
}

#[test]
fn a_column_that_only_the_filter_reads_is_not_kept() {
    let table = TABLE.replace("'memory'", "'filesystem', 'path' = 't', 'format' = 'changelog-json'");
    let plan = Planner::new().plan(&format!("{table} {OPEN}")).unwrap().explain(ExplainFormat::Json);
    let plan: Value = serde_json::from_str(&plan).unwrap();
    let node = plan["nodes"].as_array().unwrap().iter().find(|node| node["kind"] == "KnownRows").unwrap();
    let columns = Vec::from_iter(node["columns"].as_array().unwrap().iter().map(|column| column["name"].as_str().unwrap()));
    assert_eq!(columns, ["id", "v", "state = 'open'"]);
}

#[test]
fn a_delete_that_could_make_a_result_wrong_is_still_found() {
    let sql = format!("{TABLE} {OPEN}");
    let after_an_insert = |delete: Value| checked_rows(&sql, &[(row(1, "open", 5), 1), (delete, -1)]).map(drop);
    assert_eq!(after_an_insert(row(2, "open", 5)), Err(Code::NegativeWeight));
    assert_eq!(after_an_insert(json!({ "id": 1 })), Err(Code::NegativeWeight));
    assert_eq!(after_an_insert(row(1, "closed", 5)), Err(Code::NegativeWeight));
    assert_eq!(after_an_insert(row(2, "closed", 5)), Ok(()));

    let computed = TABLE.replace("v BIGINT", "v BIGINT, s AS concat(state, '')");
    for (sql, delete) in [
        (format!("{computed} SELECT count(*) FROM t WHERE s = 'open'"), json!({ "id": 1 })),
        (format!("{TABLE} SELECT count(*) FROM t WHERE state = 'open' OR v > 100"), json!({ "id": 1, "v": 5 })),
    ] {
        assert_eq!(checked_rows(&sql, &[(row(1, "open", 5), 1), (delete, -1)]), Err(Code::NegativeWeight), "{sql}");
    }

    let failing = format!("{TABLE} SELECT count(*) FROM t WHERE 10 / v > 1");
    assert!(checked_rows(&failing, &[(row(1, "open", 0), 1)]).is_err());
}

#[test]
fn rows_enter_and_leave_the_filter_across_restarts() {
    type Row = (Option<&'static str>, i64);

    let filters: [(&str, fn(Row) -> bool); 4] = [
        ("state = 'open'", |(state, _)| state == Some("open")),
        ("state <> 'open' AND v + 1 > 3", |(state, v)| state.is_some_and(|state| state != "open") && v > 2),
        ("state IS NULL", |(state, _)| state.is_none()),
        ("state = 'held' OR v = 1", |(state, v)| state == Some("held") || v == 1),
    ];

    for (seed, chosen) in [&filters[..1], &filters[1..2], &filters[2..3], &filters[1..]].into_iter().enumerate() {
        let view = |(at, (filter, _)): (usize, &(&str, _))| {
            format!("CREATE MATERIALIZED VIEW v{at} AS SELECT count(*) AS n, coalesce(sum(v), 0) AS s FROM t WHERE {filter};")
        };
        let sql = TABLE.to_owned() + &chosen.iter().enumerate().map(view).collect::<String>();
        let job = EditedJob::new(&["t"]);
        let rng = &mut Rng::new(seed as u64);

        let mut model = BTreeMap::<u64, Row>::new();
        for cores in [1, 3, 2] {
            let run = job.start(&sql, cores);
            let mut changes = Vec::new();
            for _ in 0..150 {
                let id = rng.below(20);
                let new = ([Some("open"), Some("held"), None][rng.below(3) as usize], rng.between(0, 6));
                let change = |(state, v): Row, weight| (json!({ "id": id, "state": state, "v": v }), weight);
                changes.extend(model.remove(&id).map(|old| change(old, -1)));
                if rng.below(4) > 0 {
                    model.insert(id, new);
                    changes.push(change(new, 1));
                }
            }

            run.change("t", &changes);
            for (at, (filter, holds)) in chosen.iter().enumerate() {
                let values = Vec::from_iter(model.values().filter(|row| holds(**row)).map(|row| row.1));
                assert_eq!(run.view(&format!("v{at}")), [format!("{} {}", values.len(), values.iter().sum::<i64>())], "{filter}");
            }
            run.stop();
        }
    }
}

/// A job of these views that has read two open rows and a held one.
fn stopped(views: &str) -> EditedJob {
    let job = EditedJob::new(&["t"]);
    let run = job.start(&format!("{TABLE} {views}"), 2);
    run.insert("t", &[row(1, "open", 1), row(2, "open", 20), row(3, "held", 300)]);
    run.stop();
    job
}

#[test]
fn an_edit_may_ask_for_fewer_rows_but_not_for_more() {
    let job = stopped(&format!("{OPEN} {HELD}"));
    let stricter = OPEN.replace("'open'", "'open' AND v > 5");
    for (views, sum) in [(format!("{stricter} {HELD}"), "20"), (format!("{OPEN} {HELD}"), "21")] {
        let run = job.start(&format!("{TABLE} {views}"), 1);
        assert_eq!([run.view("open"), run.view("held")], [[sum], ["300"]]);
        run.stop();
    }

    let mut job = job;
    job.allows_dropped_state = true;
    let run = job.start(&format!("{TABLE} {OPEN}"), 2);
    assert!(run.verdicts().iter().all(|verdict| matches!(verdict, Verdict::Keep | Verdict::Dropped)), "{:?}", run.verdicts());

    run.change("t", &[(row(3, "held", 300), -1), (row(3, "open", 300), 1), (row(1, "open", 1), -1)]);
    assert_eq!(run.view("open"), ["320"]);

    run.stop();
    let refusal = job.try_start(&format!("{TABLE} {OPEN} {HELD}"), 2).err().unwrap();
    assert_eq!(refusal.0[0].code, Code::CheckpointMismatch, "{refusal}");
}

#[test]
fn a_delete_with_wrong_values_is_found_after_a_rescale_and_a_conversion() {
    for (views, cores) in [(OPEN.to_owned(), 3), (OPEN.replace("sum(v)", "count(*)"), 2)] {
        let mut job = stopped(OPEN);
        job.allows_dropped_state = true;
        let run = job.start(&format!("{TABLE} {views}"), cores);
        assert_eq!(finish_with(run.0, &[(row(2, "closed", 20), -1)]), Err(Code::NegativeWeight), "{views}");
    }
}

#[test]
fn the_key_of_a_row_whose_windows_have_closed_is_forgotten() {
    let table = TABLE.replace("v BIGINT", "v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts");
    let windows = "FROM t WHERE state = 'open' GROUP BY tumble(ts, INTERVAL '1' MINUTE)";
    let at =
        |id: i64, state: &str, hour: u8| json!({ "id": id, "state": state, "v": 1, "ts": format!("2026-01-01T0{hour}:00:00") });
    for (id, outcome) in [(1, Ok(())), (2, Err(Code::NegativeWeight))] {
        let job = EditedJob::new(&["t"]);
        let run = job.start(&format!("{table} CREATE MATERIALIZED VIEW w AS SELECT sum(v) AS s {windows}"), 2);
        run.insert("t", &[at(1, "open", 1), at(2, "open", 5)]);
        run.change("t", &[(at(1, "open", 1), -1), (at(1, "closed", 5), 1)]);
        assert_eq!(finish_with(run.0, &[(at(id, "closed", 5), -1)]).map(drop), outcome);
    }
}

#[test]
fn a_job_that_has_all_rows_keeps_them_and_may_change_its_filter() {
    let job = stopped(&format!("SET 'plan.version' = '2'; {OPEN}"));
    for (state, sum) in [("'open'", "21"), ("'held'", "300"), ("'open'", "21")] {
        let run = job.start(&format!("{TABLE} {}", OPEN.replace("'open'", state)), 1);
        assert_eq!(run.view("open"), [sum]);
        assert!(!run.0.plan().withheld_rules().contains(&PlanRule::FilteredChangelogs));
        run.stop();
    }
}

#[test]
fn a_job_keeps_the_rows_that_it_began_with_whatever_its_table_says_later() {
    let unasked = TABLE.replace(", 'scan.changelog.filter' = 'true'", "");
    for (first, later, is_filtered) in [(TABLE, unasked.as_str(), true), (&unasked, TABLE, false)] {
        let job = EditedJob::new(&["t"]);
        let run = job.start(&format!("{first} {OPEN}"), 1);
        run.insert("t", &[row(1, "open", 1), row(2, "held", 20)]);
        run.stop();

        let run = job.start(&format!("{later} {OPEN}"), 1);
        assert!(run.verdicts().iter().all(|verdict| *verdict == Verdict::Keep), "{:?}", run.verdicts());
        assert_eq!(run.0.explain().contains("passes the filter"), is_filtered);
        run.change("t", &[(row(2, "held", 20), -1), (row(2, "open", 20), 1)]);
        assert_eq!(run.view("open"), ["21"]);
    }
}

#[test]
fn a_table_without_old_rows_refuses_the_option() {
    let sql = TABLE.replace("'memory'", "'filesystem', 'path' = 't.json', 'format' = 'json'") + OPEN;
    let errors = Pipeline::builder(&sql).start().err().unwrap();
    assert_eq!(errors.0[0].code, Code::InvalidOption, "{errors}");
    assert!(errors.0[0].message.contains("is append-only"), "{errors}");
}
