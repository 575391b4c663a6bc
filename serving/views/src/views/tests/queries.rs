//! SQL over a snapshot.

use arrow::datatypes::DataType;
use tiderace_base::error::Code;

use super::*;

/// `v` in several runs, with NULLs, duplicates and deletions.
pub(super) fn filled() -> (Fixture, Model) {
    let mut job = Fixture::new(1, 1 << 30);
    let mut model = Model::new();
    let mut random = Random(0);
    for count in [900, 100, 25, 5] {
        job.epoch(&random.changes(&mut model, count), &[]);
    }
    (job, model)
}

fn filtered(model: &Model, keep: impl Fn(Option<i32>, Option<&str>, i64) -> bool) -> Model {
    model.clone().into_iter().filter(|((k, name, n), _)| keep(*k, name.as_deref(), *n)).collect()
}

#[tokio::test]
async fn conditions_find_the_rows_of_the_model_and_read_no_others() {
    let (job, model) = filled();
    // The flag: only matching rows are read.
    let cases: [(&str, bool, fn(Option<i32>, Option<&str>, i64) -> bool); 20] = [
        ("k = 3", true, |k, _, _| k == Some(3)),
        ("k = NULL", true, |_, _, _| false),
        ("k = 1 AND k = 2", false, |_, _, _| false),
        ("k = 4294967299", false, |_, _, _| false),
        ("k = 2.5", false, |_, _, _| false),
        ("k < 2.5", false, |k, _, _| matches!(k, Some(..=2))),
        ("k IS NULL", true, |k, _, _| k.is_none()),
        ("(k > 1) IS NULL", false, |k, _, _| k.is_none()),
        ("-2 > k", true, |k, _, _| matches!(k, Some(..=-3))),
        ("k > 7", false, |k, _, _| k > Some(7)),
        ("k BETWEEN -1 AND 2", true, |k, _, _| matches!(k, Some(-1..=2))),
        ("k > 5 AND k < 2", true, |_, _, _| false),
        ("k IN (7, -7, 7, 0, 1)", true, |k, _, _| matches!(k, Some(7 | -7 | 0 | 1))),
        ("k NOT IN (1, 2, 3, 4)", false, |k, _, _| !matches!(k, None | Some(1..=4))),
        ("k = 1 OR n = 1", false, |k, _, n| k == Some(1) || n == 1),
        ("name = 'a'", true, |_, name, _| name == Some("a")),
        ("name > 'a' AND name <= 'ab'", true, |_, name, _| name > Some("a") && name <= Some("ab")),
        ("name IN ('', 'b') AND n > 2", true, |_, name, n| matches!(name, Some("" | "b")) && n > 2),
        ("name IS NULL AND n = 1", true, |_, name, n| name.is_none() && n == 1),
        ("k = 1 AND name < 'b'", true, |k, name, _| k == Some(1) && name.is_some_and(|name| name < "b")),
    ];

    for (condition, is_exact, keep) in cases {
        let before = job.views.status()[1].rows_read;
        let statement = job.prepare(&format!("SELECT * FROM v WHERE {condition}")).await.unwrap();
        let found = collect(&statement, &job.latest().await, Vec::new()).await.unwrap();
        assert_eq!(found, filtered(&model, keep), "{condition}");
        let read = job.views.status()[1].rows_read - before;
        assert!(!is_exact || read as i64 == found.values().sum::<i64>(), "{condition} read {read} rows");
    }
}

#[tokio::test]
async fn prepared_lookups_match_the_model() {
    let (job, model) = filled();
    let by_key = job.prepare("SELECT k, name AS other, N FROM public.V WHERE K = $1").await.unwrap();
    let by_index = job.prepare("SELECT * FROM v x WHERE $2 = n AND x.name = $1 LIMIT 5000").await.unwrap();
    assert!(by_key.is_lookup() && by_index.is_lookup());
    assert_eq!(by_index.parameters(), [DataType::Utf8View, DataType::Int64]);

    let snapshot = job.latest().await;
    let mut random = Random(7);
    for (k, name, n) in (0..60).map(|_| random.row()) {
        let found = collect(&by_key, &snapshot, vec![k.into()]).await.unwrap();
        assert_eq!(found, filtered(&model, |own, _, _| own == k && k.is_some()));
        let found = collect(&by_index, &snapshot, vec![name.as_deref().into(), n.into()]).await.unwrap();
        assert_eq!(found, filtered(&model, |_, own, own_n| (own, own_n) == (name.as_deref(), n) && name.is_some()));
    }
}

#[tokio::test]
async fn queries_have_the_semantics_of_batch_queries() {
    let mut job = Fixture::new(1, 1 << 30);
    job.epoch(&[numbered(0..1000, 2, 1), vec![((None, None, 0), 1)]].concat(), &numbered(1..3, 5, 1));
    assert_eq!(job.text("SELECT k FROM v WHERE k > $1 ORDER BY k LIMIT $2", &["10", "2"]).await.unwrap(), "11;12");
    assert_eq!(job.text("SELECT n FROM v LIMIT 1 OFFSET 1", &[]).await.unwrap(), "2");
    assert!(job.views.status()[1].rows_read < 100, "limits end the scan");

    let cases: [(&str, &[&str], &str); 11] = [
        ("SELECT sum(n) OVER (ORDER BY k), count(*) OVER () FROM w", &[], "5|2;10|2"),
        ("SELECT k FROM v ORDER BY k DESC LIMIT 2", &[], ";999"),
        ("SELECT k FROM v ORDER BY k NULLS FIRST LIMIT 2", &[], ";0"),
        ("SELECT v.k, w.k, v.n * w.n FROM v JOIN w ON v.k = w.k ORDER BY 1", &[], "1|1|10;2|2|10"),
        ("SELECT k % $1, count(*) FROM v WHERE k >= 0 GROUP BY k % $1 ORDER BY 1", &["2"], "0|500;1|500"),
        ("SELECT (SELECT sum(n + $1) FROM w), upper($2), $3::INT + 1", &["1", "it's", "4"], "12|IT'S|5"),
        ("SELECT count(*) FROM v WHERE k IN ($1, $2) OR k BETWEEN $2 AND $3", &["1", "5", "7"], "4"),
        ("WITH hidden AS (SELECT 1 AS one) SELECT * FROM hidden", &[], "1"),
        ("SELECT k FROM w WHERE k = 1 UNION ALL SELECT 2.5 ORDER BY 1", &[], "1.0;2.5"),
        ("SELECT '${HOME}'", &[], "${HOME}"),
        ("SELECT now() > TIMESTAMP '2020-01-01 00:00:00'", &[], "true"),
    ];

    for (sql, parameters, expected) in cases {
        assert_eq!(job.text(sql, parameters).await.as_deref(), Ok(expected), "{sql}");
    }
    assert_eq!(job.text("SELECT n + 9223372036854775807 FROM w", &[]).await.unwrap_err().code, Code::Overflow);
    assert_eq!(job.text("SELECT * FROM v WHERE k = $1", &["one"]).await.unwrap_err().code, Code::InvalidCast);
}

#[tokio::test]
async fn only_allowed_views_can_be_read() {
    let job = Fixture::new(1, 1 << 30);
    let _of_another_client = job.views.prepare("SELECT * FROM hidden", &[], Arc::new(|_: &str| true)).await.unwrap();

    for (sql, code) in [
        ("SELECT * FROM hidden", Some(Code::PermissionDenied)),
        ("SELECT 1 FROM v WHERE EXISTS (SELECT 1 FROM public.HIDDEN)", Some(Code::PermissionDenied)),
        ("WITH hidden AS (SELECT * FROM hidden) SELECT * FROM hidden", None),
        ("WITH \"hidden#1\" AS (SELECT * FROM \"hidden#1\") SELECT 1", None),
        ("SELECT * FROM 'Cargo.toml'", Some(Code::UnknownView)),
        ("SELECT * FROM read_csv('Cargo.toml')", None),
        ("SELECT * FROM information_schema.df_settings", Some(Code::UnknownView)),
        ("SELECT * INTO copied FROM v", None),
        ("INSERT INTO v SELECT * FROM w", Some(Code::ReadOnly)),
        ("SELECT 1; SELECT 2", Some(Code::ReadOnly)),
        ("SELECT $4000000000", Some(Code::Syntax)),
    ] {
        let error = job.prepare(sql).await.map(drop).expect_err(sql);
        assert!(code.is_none_or(|code| code == error.code), "{sql}: {error}");
    }

    assert!(!job.prepare("SELECT * FROM hiddn").await.map(drop).unwrap_err().to_string().contains("hidden"));
}
