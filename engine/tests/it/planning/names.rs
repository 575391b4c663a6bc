//! Names: columns of equal name get numbers, letter case is ignored, and none is reserved.

use tiderace_engine::error::Code;
use tiderace_engine::plan::Planner;

const TABLES: &str = "
CREATE TABLE t (id INT, k STRING, ts TIMESTAMP(3), r ROW<id INT, x INT>, WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
CREATE VIEW minutes AS SELECT window_start, window_end, window_time, k, count(*) AS n
  FROM TUMBLE(t, ts, INTERVAL '1' MINUTE) GROUP BY window_start, window_end, window_time, k;
";

/// The columns of a query's result.
fn columns(sql: &str) -> String {
    let options = Planner::new().collect_results(true);
    let plan = options.plan(&format!("{TABLES}{sql};")).unwrap_or_else(|errors| panic!("{sql}: {errors}"));
    plan.results[0].schema.fields().iter().map(|field| field.name().as_str()).collect::<Vec<_>>().join(" ")
}

#[test]
fn columns_of_equal_name_get_numbers_in_every_form_of_select() {
    for (sql, names) in [
        ("SELECT id, id FROM t", "id id_1"),
        ("SELECT *, id FROM t", "id k ts r id_1"),
        ("SELECT id, * FROM t", "id id_1 k ts r"),
        ("SELECT *, ID FROM t", "id k ts r id_1"),
        ("SELECT t.*, t.* FROM t", "id k ts r id_1 k_1 ts_1 r_1"),
        ("SELECT x.*, id AS k FROM t AS x", "id k ts r k_1"),
        ("SELECT *, r.id FROM t", "id k ts r id_1"),
        ("SELECT * FROM (SELECT *, id FROM t)", "id k ts r id_1"),
        ("WITH a AS (SELECT id, k, id FROM t) SELECT *, id_1 FROM a", "id k id_1 id_1_1"),
        ("SELECT id, id FROM t UNION ALL SELECT id, id FROM t", "id id_1"),
        ("SELECT *, CAST(id AS STRING) FROM t", "id k ts r id_1"),
        ("CREATE VIEW v AS SELECT *, id FROM t; SELECT id_1, k FROM v", "id_1 k"),
        ("SELECT *, k FROM minutes", "window_start window_end window_time k n k_1"),
        (
            "SELECT * FROM TUMBLE(minutes, window_time, INTERVAL '5' MINUTE)",
            "window_start_1 window_end_1 window_time_1 k n window_start window_end window_time",
        ),
        (
            "SELECT w.window_start, max(w.n) AS best FROM TUMBLE(minutes, window_time, INTERVAL '5' MINUTE) AS w GROUP BY w.window_start, w.window_end",
            "window_start best",
        ),
        (
            "SELECT TUMBLE_START(window_time, INTERVAL '5' MINUTE) AS s, min(window_start_1) AS first FROM minutes GROUP BY TUMBLE(window_time, INTERVAL '5' MINUTE)",
            "s first",
        ),
    ] {
        assert_eq!(columns(sql), names, "{sql}");
    }
}

#[test]
fn hundreds_of_names_are_found_in_capitals_too() {
    let list = |letter: char| (0..200).map(|n| format!("{letter}{n}")).collect::<Vec<_>>();
    let sql = format!(
        "CREATE TABLE w ({}) WITH ('connector' = 'datagen'); SELECT {} FROM w",
        list('c').join(" INT, ") + " INT",
        list('C').join(", ")
    );
    assert_eq!(columns(&sql), list('c').join(" "));
}

#[test]
fn names_match_in_any_letter_case_and_keep_the_spelling_of_their_definition() {
    for (sql, names) in [
        ("SELECT ID, T.K, t.R.X FROM t WHERE R.Id > 0", "id k X"),
        ("SELECT Id FROM (SELECT ID AS ID FROM t) v", "ID"),
        ("SELECT a.ID, B.Id AS other FROM t A JOIN (SELECT id AS \"ID\" FROM t) b ON A.id = b.id", "id other"),
        ("SELECT \"K\", k FROM (SELECT k, id AS \"K\" FROM t) v", "K k"),
        ("SELECT UPPER(K) AS K, SUM(ID) AS ID FROM t GROUP BY UPPER(K) HAVING SUM(ID) > 1", "K ID"),
        ("SELECT K, id AS \"iD\" FROM t o WHERE EXISTS (SELECT 1 FROM (VALUES (1)) WHERE COLUMN1 = O.ID)", "k iD"),
        (
            "SELECT K, WINDOW_END, COUNT(*) AS N FROM SESSION(TABLE T PARTITION BY K, DESCRIPTOR(TS), INTERVAL '1' MINUTE) GROUP BY K, WINDOW_START, WINDOW_END",
            "k window_end N",
        ),
        ("SELECT v.S.FOO, V.l[1] AS e FROM (SELECT named_struct('Foo', id) AS s, ARRAY[id] AS \"L\" FROM t) v", "FOO e"),
    ] {
        assert_eq!(columns(sql), names, "{sql}");
    }

    for (sql, code) in [
        ("SELECT \"ID\" FROM t", Code::UnknownColumn),
        ("SELECT r.\"X\" FROM t", Code::UnknownColumn),
        ("SELECT Id FROM (SELECT id, id AS \"ID\" FROM t) v", Code::AmbiguousName),
    ] {
        assert_eq!(Planner::new().plan(&format!("{TABLES}{sql}")).unwrap_err().0[0].code, code, "{sql}");
    }
}

#[test]
fn names_of_the_planner_are_not_reserved() {
    let table =
        "CREATE TABLE u (k INT, s STRING, __group_by INT, __epoch_time INT, __distinct_rank INT, __shared0 INT, __subject INT,
                     ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');";
    let plan = |sql: &str| Planner::new().plan(&format!("{table} {sql}"));
    for sql in [
        "SELECT * FROM SESSION(TABLE u PARTITION BY __group_by, DESCRIPTOR(ts), INTERVAL '1' MINUTE)",
        "SELECT *, now() FROM u",
        "SELECT DISTINCT ON (k) * FROM u",
        "SELECT *, lower(s) FROM u WHERE lower(s) <> 'x'",
        "SELECT * FROM u AS \"__key_ttl 1 1\"",
        "SET 'table.exec.state.ttl' = '1 h'; SELECT __subject FROM u GROUP BY __subject",
    ] {
        plan(sql).unwrap_or_else(|errors| panic!("{sql}: {errors}"));
    }

    assert_eq!(columns("SELECT id + 1 AS __next FROM t"), "__next");
    let join =
        |name: &str| plan(&format!("SELECT a.k FROM u a JOIN u b ON \"{name}\"('asof') AND a.ts >= b.ts")).unwrap_err().0[0].code;
    assert_eq!(join("__time_join"), Code::UnknownFunction);
    assert_eq!(join("__\u{FDD0}time_join"), Code::Syntax);
}
