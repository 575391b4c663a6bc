//! A decoder that skips the texts of filtered rows changes no result and no count.

use std::path::Path;

use tiderace_engine::Pipeline;

const ROWS: u64 = 600;
const TEXT_BYTES: u64 = 300;

/// One record in fifty has a bad number at its end.
fn write(folder: &Path) {
    let row = |n: u64| {
        let k = if n.is_multiple_of(7) { "null".to_owned() } else { (n % 5).to_string() };
        let v = if n % 50 == 49 { "1.5" } else { "1" };
        let tag = n % 3;
        let day = 1 + n % 9;
        let flag = n.is_multiple_of(2);
        let width = TEXT_BYTES as usize;
        format!(
            r#"{{"n":{n},"k":{k},"tag":"{tag}","d":"2024-01-0{day}","price":{day}.5,"flag":{flag},"s":"{n:0width$}","v":{v}}}"#
        )
    };
    std::fs::write(folder.join("json"), String::from_iter((0..ROWS).map(|n| row(n) + "\n"))).unwrap();

    let inserts = (0..ROWS).map(|n| format!("{{\"after\":{},\"op\":\"c\"}}\n", row(n)));
    let deletes = (1..ROWS).step_by(4).map(|n| format!("{{\"before\":{},\"op\":\"d\"}}\n", row(n)));
    std::fs::write(folder.join("debezium-json"), String::from_iter(inserts.chain(deletes))).unwrap();
}

fn run(folder: &Path, format: &str, statements: &str) -> Pipeline {
    let table = format!(
        "CREATE TABLE t (n BIGINT, k INT, tag STRING, d DATE, price DECIMAL(9, 2), flag BOOLEAN, s STRING, v INT,
           size AS char_length(s), ts AS TO_TIMESTAMP_LTZ(n, 0), WATERMARK FOR ts AS ts
         ) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = '{format}', 'on_error' = 'skip');",
        folder.join(format).display()
    );

    let pipeline = Pipeline::builder(&(table + statements)).cores(1).start().unwrap();
    pipeline.wait().unwrap();
    pipeline
}

#[test]
fn results_and_counts_are_those_of_a_job_that_decodes_all_rows() {
    #[cfg(target_arch = "x86_64")]
    let has_shapes = is_x86_feature_detected!("avx2");
    #[cfg(not(target_arch = "x86_64"))]
    let has_shapes = false;
    let folder = tempfile::tempdir().unwrap();
    write(folder.path());

    for (format, condition, skips) in [
        ("json", "k = 2", true),
        ("json", "k <> 2 AND n % 2 = 0 AND 500 > n", true),
        ("json", "n IN (100, 200, 300, 400, 500) OR tag = '1' AND flag", true),
        ("json", "d BETWEEN DATE '2024-01-03' AND DATE '2024-01-07' AND price > 3.5", true),
        ("json", "k = 1 UNION ALL SELECT -n, s, v FROM t WHERE tag = '2'", true),
        ("debezium-json", "k >= 3", true),
        ("json", "k = 2 OR n % 2 = 0", false),
        ("json", "k = 2 AND CAST(s AS INT) > 9", false),
        ("json", "k = 2 AND size > 0", false),
    ] {
        let view = format!("CREATE MATERIALIZED VIEW result AS SELECT n, s, v FROM t WHERE {condition};");
        let [filtered, whole] = ["", "CREATE MATERIALIZED VIEW other AS SELECT n FROM t;"]
            .map(|other| run(folder.path(), format, &format!("{view} {other}")));
        let rows = |job: &Pipeline| job.query("SELECT * FROM result ORDER BY n").unwrap();
        assert!(rows(&whole).num_rows() > 50 && rows(&filtered) == rows(&whole), "{condition}");

        assert_eq!(
            [&filtered, &whole].map(|job| job.explain().contains("skips s in filtered rows")),
            [skips, false],
            "{}",
            filtered.explain()
        );

        let [filtered, whole] = [filtered, whole].map(|job| job.progress().node("t").unwrap().clone());
        assert_eq!((filtered.rows_in, filtered.rows_out, &filtered.rejected), (whole.rows_in, whole.rows_out, &whole.rejected));
        assert!(!filtered.rejected.is_empty());
        assert_eq!(filtered.bytes_in + ROWS * TEXT_BYTES / 5 < whole.bytes_in, skips && has_shapes, "{condition}");
    }
}
