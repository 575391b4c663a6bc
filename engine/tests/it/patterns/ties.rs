//! The order of rows that have the same time.

use std::fs;

use serde_json::json;

use super::TABLE;
use crate::edits::EditedJob;

/// Person, address, status and second. Sorted by address or by status, the logins of `bob` would match.
const LOGINS: [(&str, &str, &str, u8); 6] = [
    ("ann", "z", "wrong", 0),
    ("ann", "a", "ok", 0),
    ("bob", "z", "ok", 1),
    ("bob", "a", "wrong", 1),
    ("eve", "z", "wrong", 2),
    ("eve", "a", "ok", 2),
];
const WATERMARK: &str = ", WATERMARK FOR ts AS ts - INTERVAL '1' MINUTE";

/// Who has a failed login, then a good one, for each of two lists of measures. The logins of `eve` are in two files.
fn matches(watermark: &str, input: &str, cores: usize) -> [Vec<String>; 2] {
    let job = EditedJob::new(&[]);
    let folder = job.folder().join("logins");
    fs::create_dir(&folder).unwrap();

    for (name, logins) in [("1.json", &LOGINS[..5]), ("2.json", &LOGINS[5..])] {
        let lines = logins.iter().map(|(person, address, status, second)| {
            json!({"person": person, "address": address, "status": status, "ts": format!("2026-01-01 00:00:0{second}")})
                .to_string()
        });
        fs::write(folder.join(name), Vec::from_iter(lines).join("\n")).unwrap();
    }

    let view = |name: &str, measures: &str| {
        format!(
            "CREATE MATERIALIZED VIEW {name} AS SELECT * FROM {input} MATCH_RECOGNIZE (PARTITION BY person ORDER BY ts
             MEASURES {measures} PATTERN (F S) DEFINE F AS status = 'wrong', S AS status = 'ok');"
        )
    };

    let sql = format!(
        "CREATE TABLE logins (person STRING, address STRING, status STRING, ts TIMESTAMP(0) {watermark})
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json'); {} {}",
        folder.display(),
        view("counted", "count(*) AS n"),
        view("located", "S.address AS address"),
    );

    let run = job.start(&sql, cores).finish();
    ["counted", "located"].map(|name| Vec::from_iter(run.view(name).iter().map(|row| row[..3].to_owned())))
}

#[test]
fn rows_of_the_same_time_keep_the_order_of_their_files() {
    for (watermark, input, cores) in
        [(WATERMARK, "logins", 1), (WATERMARK, "(SELECT * FROM logins WHERE status <> '')", 3), ("", "logins", 2)]
    {
        assert_eq!(matches(watermark, input, cores), [["ann", "eve"]; 2], "{input}{watermark}");
    }
}

#[test]
fn rows_without_an_order_of_arrival_are_sorted_by_what_the_conditions_read() {
    let union = "(SELECT * FROM logins WHERE address = 'a' UNION ALL SELECT * FROM logins WHERE address <> 'a')";
    for watermark in [WATERMARK, ""] {
        // 'ok' is before 'wrong'. By address, `bob` would match.
        assert_eq!(matches(watermark, union, 2), [[""; 0]; 2], "{watermark}");
    }
}

#[test]
fn a_resumed_job_keeps_the_order_of_its_plan_version() {
    let sql = format!(
        "{TABLE} CREATE MATERIALIZED VIEW m AS SELECT * FROM t MATCH_RECOGNIZE (ORDER BY ts MEASURES A.v AS v PATTERN (A B) DEFINE B AS v > 0)"
    );
    for (version, first) in [("3", "1"), ("4", "2")] {
        let job = EditedJob::new(&[]);
        let run = job.start(&format!("SET 'plan.version' = '{version}'; {sql}"), 1);
        run.insert("t", &[json!({"v": 2, "ms": 0}), json!({"v": 1, "ms": 0})]);
        run.stop();
        assert_eq!(job.start(&sql, 2).finish().view("m"), [first], "{version}");
    }
}
