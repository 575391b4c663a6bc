//! A client's SQL has PostgreSQL's values and names, and cannot harm the job or other clients.

use postgres_protocol::message::frontend;

use super::Served;

const JOB: &str = r#"SET 'table.local-time-zone' = 'Europe/Berlin';
    CREATE TABLE input (balance DECIMAL(12, 2), seen TIMESTAMPTZ, tags TEXT[], doc JSON) WITH (connector = 'webhook', format = 'json');
    CREATE MATERIALIZED VIEW accounts AS SELECT * FROM input;
    CREATE MATERIALIZED VIEW rounded AS SELECT balance::int FROM input;"#;

fn start(folder: &tempfile::TempDir) -> Served {
    let job = Served::start(folder.path(), JOB, &["--checkpoint-dir=c"]);
    let row = r#"{"balance": 123456789.12, "seen": "2026-06-01 10:00:00Z", "tags": ["a", "b c"], "doc": "12"}"#;
    assert_eq!(job.post("input", row).0, 200);
    job.await_rows("SELECT balance FROM rounded", &["123456789"]);
    job
}

/// The name and the type's OID of a query's first column.
fn first_column(job: &Served, sql: &str) -> (String, u32) {
    let mut client = job.connect().unwrap();
    client.send(|out| frontend::query(sql, out)).unwrap();
    let (tag, body) = client.receive().unwrap();
    assert_eq!(tag, b'T', "{sql}: {body:?}");
    let end = 2 + body[2..].iter().position(|byte| *byte == 0).unwrap();
    (String::from_utf8_lossy(&body[2..end]).into(), u32::from_be_bytes(body[end + 7..end + 11].try_into().unwrap()))
}

#[test]
fn values_and_names_are_those_of_postgresql() {
    let folder = tempfile::tempdir().unwrap();
    let job = start(&folder);
    let judge = crate::workers::postgres::Server::start();
    judge.run(
        "sql",
        r#"CREATE TABLE accounts AS SELECT 123456789.12 AS balance, '2026-06-01 10:00:00Z'::timestamptz AS seen,
             ARRAY['a', 'b c'] AS tags, '"12"'::json AS doc"#,
    );

    for (expression, value, name) in [
        ("CAST(balance AS float)", "123456789.12", "balance"),
        ("a.seen::text", "2026-06-01 12:00:00+02", "seen"),
        ("'at ' || seen", "at 2026-06-01 12:00:00+02", "?column?"),
        ("tags::text", r#"{a,"b c"}"#, "tags"),
        ("seen AT TIME ZONE '+02'", "2026-06-01 08:00:00", "timezone"),
        ("pg_catalog.timezone('+02', seen)", "2026-06-01 08:00:00", "timezone"),
        ("age(current_date - 3)", "3 days", "age"),
        ("tags[2] LIKE ANY (SELECT '_ c' FROM accounts)", "t", "?column?"),
        ("coalesce(nullif(tags, tags), '{x}')", "{x}", "coalesce"),
        ("doc", r#""12""#, "doc"),
        ("count(*)::int", "1", "count"),
        ("EXISTS (SELECT 1 FROM accounts)", "t", "exists"),
        ("rank() OVER (ORDER BY balance)", "1", "rank"),
        ("ARRAY(SELECT balance FROM accounts)", "{123456789.12}", "array"),
        ("CASE WHEN balance > 0 THEN 1 END", "1", "case"),
        ("1::int", "1", "int4"),
        ("1 AS Total", "1", "total"),
        (r#"1 AS "Total""#, "1", "Total"),
        (r#"'{"a": [5]}'::json #>> '{a,0}'"#, "5", "?column?"),
        (r"regexp_count('a' || chr(10), '.')", "2", "regexp_count"),
        ("regexp_count('abab', '^ab', 3)", "0", "regexp_count"),
        ("regexp_count('ééAa', 'a', 3, 'i')", "2", "regexp_count"),
        ("regexp_instr('éabab', '(?<=b)a', 4)", "4", "regexp_instr"),
        ("regexp_instr('abab', 'b', 1, 2)", "4", "regexp_instr"),
        ("'2026-01-01 00:00:59.6'::timestamp(0)", "2026-01-01 00:01:00", "timestamp"),
        ("(seen + INTERVAL '0.126 seconds')::timestamptz(2)", "2026-06-01 12:00:00.13+02", "timestamptz"),
        ("'1999-01-01 00:00:00.5'::timestamp(0)", "1999-01-01 00:00:00", "timestamp"),
        ("'1960-01-01 00:00:00.151'::timestamp(1)", "1960-01-01 00:00:00.2", "timestamp"),
        ("'2000-01-01 00:30:00.5+01'::timestamptz(0)", "2000-01-01 00:30:00+01", "timestamptz"),
        ("'10:00:59.5'::time(0)", "10:01:00", "time"),
        ("(seen + INTERVAL '0.126 seconds')::time(2)", "12:00:00.13", "time"),
        ("array_length(tags, 1)", "2", "array_length"),
        ("array_length(tags[3:4], 1) IS NULL", "t", "?column?"),
    ] {
        let sql = format!("SELECT {expression} FROM accounts a");
        assert_eq!((job.query(&sql), first_column(&job, &sql).0), (Ok(vec![value.to_owned()]), name.to_owned()), "{sql}");
        let judged = judge.run("sql", &format!("SET TIME ZONE 'Europe/Berlin';\n\\t off\n\\pset footer off\n{sql};"));
        assert!(judged.trim_end().ends_with(&format!("{name}\n{value}")), "PostgreSQL gives {judged} for {sql}");
    }

    assert_eq!(first_column(&job, "SELECT row_number() OVER () AS place FROM accounts"), ("place".to_owned(), 20));
    assert!(format!("{:?}", job.query("SELECT '23:59:59.6'::time(0)").unwrap_err()).contains("24:00:00"));
    assert_eq!(job.query("SELECT TRY_CAST('23:59:59.6' AS time(0)) IS NULL"), Ok(vec!["t".to_owned()]));
    let documents = ["doc", "doc -> 0", "doc::json", "to_json(doc)"];
    assert_eq!(documents.map(|value| first_column(&job, &format!("SELECT {value} FROM accounts")).1), [3802, 3802, 114, 114]);
    assert_eq!(first_column(&job, "SELECT doc::text FROM accounts").1, 25);
    assert_eq!(first_column(&job, "SELECT * FROM (SELECT count(*) FROM accounts) c").0, "count");
    assert!(job.query("SELECT 'a' || chr(0)").is_err());

    let mut client = job.connect().unwrap();
    client.send(|out| frontend::query("SELECT *, 1 AS seen_1 FROM rounded a, accounts b", out)).unwrap();
    let names = String::from_utf8_lossy(&client.receive().unwrap().1).into_owned();
    assert_eq!([names.matches("balance\0").count(), names.matches("seen_1\0").count()], [2, 1], "{names:?}");
}

#[test]
fn a_posted_row_that_fails_is_skipped() {
    let folder = tempfile::tempdir().unwrap();
    let sql = format!("{JOB} CREATE MATERIALIZED VIEW shares AS SELECT (6 / balance)::int AS n FROM input;");
    let job = Served::start(folder.path(), &sql, &["--checkpoint-dir=c"]);
    assert_eq!(
        [r#"{"balance": 0}"#, r#"{"balance": "x"}"#, r#"{"balance": 2}"#].map(|row| job.post("input", row).0),
        [200, 400, 200]
    );
    job.await_rows("SELECT n FROM shares", &["3"]);
}

#[test]
fn heavy_queries_end_and_leave_the_job_to_others() {
    let folder = tempfile::tempdir().unwrap();
    let job = start(&folder);
    for sql in [
        "SELECT arrow_cast(NULL, 'FixedSizeList(2000000000, FixedSizeBinary(1000000))')",
        "SELECT arrow_try_cast(NULL, 'List(FixedSizeBinary(2000000000))')",
        "SELECT array_has_all(range(20000), range(20000))",
        "SELECT strpos(repeat('a', 900000), repeat('a', 400000) || 'b')",
        "SELECT btrim(repeat('é', 200000), repeat('x', 200000) || 'é')",
        "SELECT trim(LEADING repeat('x', 200000) || 'é' FROM repeat('é', 200000))",
        "SELECT repeat('ab', 500000) ~ '(a|b)*a(a|b){2000}c'",
        "SELECT repeat('ab', 500000) ~ ANY (ARRAY['(a|b)*a(a|b){2000}c'])",
        "SELECT substring(repeat('ab', 500000) FROM '(a|b)*a(a|b){2000}c')",
        "SELECT regexp_like(repeat('ab', 500000), '(a|b)*a(a|b){2000}c')",
        "SELECT regexp_replace(repeat('ab', 500000), '(a|b)*a(a|b){2000}c', '')",
        "SELECT regexp_replace(repeat('ab', 500000), '(?=.*c)', '')",
        "SELECT repeat(tags[1], 1000000) LIKE repeat('%a_', 1000) || 'c' FROM accounts",
    ] {
        let error = job.query(sql).unwrap_err();
        assert!(error.contains("TR-6003"), "{sql}: {error}");
    }

    assert_eq!(job.query("SELECT repeat('a', 1000000) LIKE '%a_' || repeat('a', 40)").unwrap(), ["t"]);
    for call in
        ["regexp_count(repeat('a', 200000), '.*[^a]|a')", "regexp_instr(repeat('a', 200000), '.*[^a]|a', 1, 200000)"].repeat(2)
    {
        assert!(job.query(&format!("SET statement_timeout = 500; SELECT {call}")).unwrap_err().contains("TR-6004"));
    }
    assert_eq!(job.query("SELECT count(*) FROM accounts").unwrap(), ["1"]);
}
