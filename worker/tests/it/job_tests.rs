//! `tiderace test`: jobs over given rows, as their authors test them.

use std::path::{Path, PathBuf};

use super::{Outcome, tiderace};

/// A job whose source and sink lead nowhere: its variable and secret have no values.
const ORDERS: &str = "\
CREATE TABLE orders (
  id BIGINT NOT NULL, region STRING, amount DECIMAL(10, 2), at TIMESTAMP(3), day AS CAST(at AS DATE),
  WATERMARK FOR at AS at - INTERVAL '10' SECOND
) WITH (connector = 'filesystem', path = '${nowhere}', format = 'json');
CREATE TABLE minutes (start TIMESTAMP(3), region STRING, n BIGINT, total DECIMAL(10, 2))
  WITH (connector = 'filesystem', path = 'FOLDER/written', format = 'json');
INSERT INTO minutes SELECT window_start, region, count(*), sum(amount)
  FROM TUMBLE(orders, at, INTERVAL '1' MINUTE) GROUP BY window_start, region;
";

/// A folder with a job and its test file.
struct Jobs(tempfile::TempDir);

impl Jobs {
    fn new(sql: &str, tests: &str) -> Self {
        let jobs = Self(tempfile::tempdir().unwrap());
        jobs.write("job.sql", &sql.replace("FOLDER", &jobs.0.path().display().to_string()));
        jobs.write("job.test.yaml", tests);
        jobs
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    fn test(&self, options: &[&str]) -> Outcome {
        let folder = self.0.path().display().to_string();
        tiderace(&[&["test", folder.as_str()], options].concat())
    }

    /// All cases pass, on one core and on several.
    fn pass(&self) {
        for cores in ["1", "3"] {
            let out = self.test(&["--cores", cores]);
            assert_eq!(out.exit, 0, "{cores} cores\n{}{}", out.rows, out.notes);
        }
    }
}

#[test]
fn the_examples_are_tested() {
    for cores in ["1", "3"] {
        let out = tiderace(&["test", "examples", "--cores", cores]);
        assert_eq!(out.exit, 0, "{}{}", out.rows, out.notes);
        assert!(
            out.rows.contains("ok      examples/bids-by-channel.test.yaml: ") && out.rows.contains(" 0 failed"),
            "{}",
            out.rows
        );
    }
}

#[test]
#[cfg(feature = "kafka")]
fn a_topic_that_is_read_as_upserts_takes_given_rows() {
    let tests = "\
cases:
  - name: the last row of each key counts
    given:
      stock:
        - {item: pen, n: 1}
        - {item: ink, n: 20}
        - -D: {item: pen, n: 1}
        - {item: pen, n: 300}
    expect:
      result1: [{total: 320}]
";

    for options in ["'upsert-kafka', 'key.format' = 'json', 'value.format' = 'json'", "'kafka', 'format' = 'debezium-json'"] {
        let sql = format!(
            "CREATE TABLE stock (item STRING, n INT, PRIMARY KEY (item) NOT ENFORCED)
             WITH ('connector' = {options}, 'topic' = 'stock', 'properties.bootstrap.servers' = '127.0.0.1:1');
             SELECT sum(n) AS total FROM stock;"
        );
        Jobs::new(&sql, tests).pass();
    }
}

#[test]
fn lateness_and_open_windows_are_tested_and_nothing_outside_is_touched() {
    let tests = "\
cases:
  - name: a row that the watermark has passed is left out
    given:
      orders:
        - {id: 1, region: north, amount: 12.5, at: 2026-01-01 12:00:05}
        - {id: 2, region: north, amount: 1, at: 2026-01-01 12:01:10}
        - {id: 3, region: north, amount: 7, at: 2026-01-01 12:00:59}
        - {id: 4, region: south, at: 2026-01-01 12:01:11}
    expect:
      minutes:
        - {start: 2026-01-01 12:01:00, region: north, n: 1, total: 1}
        - {start: 2026-01-01 12:00, region: north, n: 1, total: 12.50}
        - {start: 2026-01-01 12:01:00, region: south, n: 1}
    late: 1
  - name: within the watermark's delay a row is in time
    given:
      orders:
        - {id: 2, region: north, amount: 1, at: 2026-01-01 12:01:09}
        - {id: 3, region: north, amount: 7, at: 2026-01-01 12:00:59}
    expect:
      minutes:
        rows:
          - {start: 2026-01-01 12:00:00, n: 1}
          - {start: 2026-01-01 12:01:00, n: 1}
        columns: [start, N]
        ordered: true
    late: 0
  - name: a window whose end has not come is open
    end: open
    given:
      orders:
        - {id: 1, region: north, amount: 12.5, at: 2026-01-01 12:00:05}
        - {id: 2, region: north, amount: 1, at: 2026-01-01 12:01:10}
    expect:
      minutes: [{start: 2026-01-01 12:00:00, region: north, n: 1, total: 12.50}]
";

    let jobs = Jobs::new(ORDERS, tests);
    jobs.pass();
    assert!(!jobs.path("written").exists(), "the sink's folder");
    assert_eq!(std::fs::read_dir(jobs.0.path()).unwrap().count(), 2);
}

#[test]
fn the_clock_is_the_cases() {
    let sql = "\
CREATE TABLE clicks (id BIGINT, at AS PROCTIME()) WITH (connector = 'datagen');
CREATE TABLE seen (id BIGINT, at TIMESTAMP_LTZ(3)) WITH (connector = 'print');
CREATE TABLE minutes (start TIMESTAMP_LTZ(3), n BIGINT) WITH (connector = 'print');
INSERT INTO seen SELECT id, CURRENT_TIMESTAMP FROM clicks;
INSERT INTO minutes SELECT window_start, count(*) FROM TUMBLE(clicks, at, INTERVAL '1' MINUTE) GROUP BY window_start, window_end;
";

    let tests = "\
cases:
  - name: windows close as time goes by
    at: 2030-01-01 00:00:30
    given:
      - clicks: [{id: 1}, {id: 2}]
      - advance: 40 s
      - clicks: [{id: 3}]
      - at: 2030-06-01 00:00:00
      - clicks: [{id: 4}]
    end: open
    expect:
      seen:
        ordered: true
        rows:
          - {id: 1, at: 2030-01-01 00:00:30}
          - {id: 2, at: 2030-01-01 00:00:30}
          - {id: 3, at: 2030-01-01 00:01:10}
          - {id: 4, at: '2030-06-01 00:00:00Z'}
      minutes:
        - {start: 2030-01-01 00:00:00, n: 2}
        - {start: 2030-01-01 00:01:00, n: 1}
";
    Jobs::new(sql, tests).pass();
}

#[test]
fn a_silent_source_is_waited_for_until_it_is_idle_on_any_number_of_cores() {
    let sql = "\
CREATE TABLE a (at TIMESTAMP(3), WATERMARK FOR at AS at) WITH (connector = 'datagen', 'scan.watermark.idle-timeout' = '30 s');
CREATE TABLE b (at TIMESTAMP(3), WATERMARK FOR at AS at) WITH (connector = 'datagen', 'scan.watermark.idle-timeout' = '30 s');
CREATE VIEW both_of_them AS SELECT at FROM a UNION ALL SELECT at FROM b;
SELECT window_start, count(*) AS n FROM TUMBLE(both_of_them, at, INTERVAL '1' MINUTE) GROUP BY window_start, window_end;
";

    let case = |name: &str, step: &str, windows: &str| {
        format!(
            "  - name: {name}
    end: open
    given:
      - b: [{{at: 2026-01-01 11:00:00}}]
      - a: [{{at: 2026-01-01 12:00:00}}]
      - advance: {step}
      - a: [{{at: 2026-01-01 12:05:00}}, {{at: 2026-01-01 12:05:01}}]
    expect: {{result1: [{windows}]}}
    late: 0
"
        )
    };

    let both = "{window_start: 2026-01-01 11:00:00, n: 1}, {window_start: 2026-01-01 12:00:00, n: 1}";
    Jobs::new(sql, &format!("cases:\n{}{}", case("waits", "29 s", ""), case("is idle", "31 s", both))).pass();
}

#[test]
fn changes_come_by_key_and_sinks_are_seen_as_they_end_or_change_by_change() {
    let sql = "\
CREATE TABLE accounts (id BIGINT, region STRING, PRIMARY KEY (id) NOT ENFORCED)
  WITH (connector = 'filesystem', path = 'x', format = 'debezium-json');
CREATE TABLE sizes (region STRING, n BIGINT) WITH (connector = 'filesystem', path = 'y', format = 'changelog-json');
CREATE MATERIALIZED VIEW regions AS SELECT region, count(*) AS n FROM accounts GROUP BY region;
INSERT INTO sizes SELECT region, count(*) FROM accounts GROUP BY region;
SELECT CAST(id AS DOUBLE) / 2 AS half FROM accounts;
";

    let tests = "\
cases:
  - name: an account moves and another is closed
    given:
      accounts:
        - {id: 1, region: north}
        - {id: 2, region: north}
        - +U: {id: 1, region: south}
        - -D: {id: 2}
    expect:
      sizes: [{region: south, n: 1}]
      regions: [{region: south, n: 1}]
      result1: {rows: [{half: 0.49}], tolerance: 0.02}
  - name: each change
    given:
      accounts:
        - {id: 1, region: north}
        - {id: 2, region: north}
        - -U: {id: 2, region: north}
        - +U: {id: 2, region: south}
    expect:
      sizes:
        changes: true
        ordered: true
        rows:
          - +I: {region: north, n: 1}
          - -U: {region: north, n: 1}
          - +U: {region: north, n: 2}
          - +I: {region: south, n: 1}
          - -U: {region: north, n: 2}
          - +U: {region: north, n: 1}
";

    let jobs = Jobs::new(sql, tests);
    jobs.pass();
    jobs.write("job.test.yaml", "cases: [{name: a, given: {accounts: [{-D: {id: 7}}]}, expect: {sizes: []}}]");

    let out = jobs.test(&[]);
    assert!(out.exit == 1 && out.notes.contains("no row has this key"), "{}", out.notes);
}

#[test]
fn differences_are_a_table_and_update_takes_what_came() {
    let tests = "\
# Kept.
cases:
  - name: totals <by> region
    given:
      orders:
        - {id: 1, region: north, amount: 12.5, at: 2026-01-01 12:00:05}
        - {id: 2, region: south, amount: 3, at: 2026-01-01 12:00:06}
        - {id: 3, region: east, amount: 1, at: 2026-01-01 12:03:00}
    expect:
      minutes:
        - {start: 2026-01-01 12:00:00, region: north, n: 1, total: 12.50}   # right
        - {start: 2026-01-01 12:00:00, region: south, n: 1, total: 4.00}   # wrong
        - {region: nobody}
  - name: it goes on
    expect: {minutes: []}
";

    let jobs = Jobs::new(ORDERS, tests);
    let report = jobs.path("report.xml");
    let out = jobs.test(&["--junit", report.to_str().unwrap()]);
    assert_eq!(out.exit, 1, "{}", out.notes);

    let table = "\
        minutes: 1 missing, 1 unexpected, 1 changed (expected -> actual); 1 matching
                    | start               | region |    n |        total
        ------------+---------------------+--------+------+--------------
         changed    | 2026-01-01 12:00:00 | south  |    1 | 4.00 -> 3.00
         missing    | NULL                | nobody | NULL |         NULL
         unexpected | 2026-01-01 12:03:00 | east   |    1 |         1.00
";
    assert!(out.rows.contains(table), "{}", out.rows);
    assert!(out.rows.contains("FAILED  ") && out.rows.contains("job.test.yaml: it goes on ("), "{}", out.rows);
    assert!(out.rows.lines().last().unwrap().starts_with("1 passed, 1 failed, in "), "{}", out.rows);

    let xml = jobs.read("report.xml");
    assert!(
        xml.contains("name=\"totals &lt;by&gt; region\"") && xml.contains("tests=\"2\" failures=\"1\" errors=\"0\""),
        "{xml}"
    );

    let json = jobs.test(&["--log", "json"]);
    assert!(json.exit == 1 && json.rows.is_empty(), "{}", json.rows);

    let events: Vec<serde_json::Value> = json.notes.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((&events[0]["event"], &events[0]["outcome"]), (&"case".into(), &"failed".into()));
    assert_eq!((&events[2]["event"], &events[2]["passed"], &events[2]["failed"]), (&"tests".into(), &1.into(), &1.into()));

    assert_eq!(jobs.test(&["--update"]).exit, 0);
    let wanted = tests
        .replace("total: 4.00}", "total: 3.00}")
        .replace("        - {region: nobody}\n", "        - {start: 2026-01-01 12:03:00, region: east, n: 1, total: 1.00}\n");
    assert_eq!(jobs.read("job.test.yaml"), wanted);
    jobs.pass();
}

#[test]
fn what_is_wrong_with_a_test_file_has_its_place_and_a_hint() {
    let tests = "\
cases:
  - name: names
    given:
      ordes: [{id: 1}]
      orders:
        - {id: 1, regin: north}
        - {id: 1, day: 2026-01-01}
        - {region: north}
        - +U: {id: 1}
    expect: {minute: [], minutes: [{N: 1, totl: 2}]}
  - name: values
    given: {orders: [{id: 1, amount: much}]}
    expect: {minutes: []}
    latte: 1
";

    let jobs = Jobs::new(ORDERS, tests);
    let out = jobs.test(&[]);
    assert!(
        out.exit == 1 && out.notes.contains("job.test.yaml:14:5") && out.notes.contains("did you mean `late`?"),
        "{}",
        out.notes
    );

    jobs.write("job.test.yaml", &tests.replace("    latte: 1\n", ""));
    let out = jobs.test(&["--log", "json"]);
    let errors: Vec<serde_json::Value> = out.notes.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let found: Vec<_> =
        errors.iter().map(|e| format!("{}:{} {}", e["line"], e["column"], e["message"].as_str().unwrap_or_default())).collect();
    for wanted in [
        "4:7 the job does not read a table `ordes`",
        "6:19 `orders` has no column `regin`",
        "7:19 cannot set the computed column `day` of `orders`",
        "10:14 the job has no sink or materialized view `minute`",
        "10:43 `minutes` has no column `totl`",
        "12:38 `orders`: field 'amount': cannot parse 'much' as DECIMAL(10, 2)",
    ] {
        assert!(found.iter().any(|one| one.starts_with(wanted)), "{wanted}\n{found:#?}");
    }

    assert_eq!(out.exit, 1);
    let only = |row: &str| format!("cases: [{{name: a, given: {{orders: [{row}]}}, late: 0}}]");
    for (row, wanted) in [("{region: north}", "is NOT NULL"), ("{+U: {id: 1}}", "is append-only")] {
        jobs.write("job.test.yaml", &only(row));
        let out = jobs.test(&[]);
        assert!(out.exit == 1 && out.notes.contains(wanted), "{}", out.notes);
    }
}

#[test]
fn a_first_file_is_written_and_passes() {
    let jobs = Jobs::new(ORDERS, "");
    std::fs::remove_file(jobs.path("job.test.yaml")).unwrap();

    let job = jobs.path("job.sql").display().to_string();
    let out = tiderace(&["test", &job]);
    assert!(out.exit == 1 && out.notes.contains("tiderace test --init"), "{}", out.notes);

    let out = tiderace(&["test", "--init", &job]);
    assert_eq!(out.exit, 0, "{}{}", out.rows, out.notes);

    let text = jobs.read("job.test.yaml");
    assert!(text.contains("- {id: 1, region: a, amount: 1.00, at: 2026-01-01 12:00:00}"), "{text}");
    assert!(text.contains("- {start: 2026-01-01 12:00:00, region: b, n: 1, total: 2.00}"), "{text}");
    assert_eq!(tiderace(&["test", &job]).exit, 0);

    let again = tiderace(&["test", "--init", &job]);
    assert!(again.exit == 1 && again.notes.contains("already exists"), "{}", again.notes);
}

#[test]
fn rows_come_from_files_and_manifests_of_folders_are_found() {
    let jobs = Jobs::new(ORDERS, "");
    jobs.write(
        "job.yaml",
        "apiVersion: tiderace.dev/v1alpha1\nkind: StreamingJob\nmetadata: {name: a}\nspec:\n  sql: {configMapKeyRef: {name: a, key: b}}\n",
    );
    jobs.write("orders.csv", "id;region;amount;at\n1;north;2.5;2026-01-01 12:00:00\n2;north;1;2026-01-01 12:00:01\n");
    jobs.write("wanted.jsonl", "{\"region\": \"north\", \"n\": 2, \"total\": 3.5, \"start\": \"2026-01-01 12:00:00\"}\n");

    let tests = "\
cases:
  - name: files
    given: {orders: {file: orders.csv, options: {csv.field-delimiter: ';'}}}
    expect: {minutes: {file: wanted.jsonl}}
";
    jobs.write("job.test.yaml", tests);
    jobs.pass();
    jobs.write("job.test.yaml", &tests.replace("field-delimiter", "field-delimitr"));

    let out = jobs.test(&[]);
    assert!(out.exit == 1 && out.notes.contains("TR-3002"), "{}", out.notes);
}

#[test]
fn a_case_has_limits_and_may_expect_a_failure() {
    let sql = "CREATE TABLE t (a BIGINT) WITH (connector = 'datagen'); SELECT 10 / a AS q FROM t;";
    let jobs = Jobs::new(
        sql,
        "cases:\n  - {name: zero, given: {t: [{a: 0}]}, fails: TR-2002}\n  - {name: one, given: {t: [{a: 1}]}, expect: {result1: [{q: 10}]}}\n",
    );
    jobs.pass();

    let one = jobs.test(&["--filter", "one"]);
    assert!(one.exit == 0 && one.rows.contains("1 passed"), "{}", one.rows);
    let ended = jobs.test(&["--filter", "one", "--timeout", "1us"]);
    assert!(ended.exit == 1 && ended.rows.contains("timed out after"), "{}", ended.rows);

    for options in [&["--filter", "nothing"][..], &["--cores", "0"], &["--timeout", "soon"]] {
        assert_eq!(jobs.test(options).exit, 2, "{options:?}");
    }

    let empty = tempfile::tempdir().unwrap();
    let out = tiderace(&["test", Path::new(empty.path()).to_str().unwrap()]);
    assert!(out.exit == 2 && out.notes.contains("no test file"), "{}", out.notes);
}

const COPY: &str = "CREATE TABLE a (id INT, amount DECIMAL(10, 2)) WITH (connector = 'filesystem', path = 'a', format = 'json');
CREATE MATERIALIZED VIEW b AS SELECT amount FROM a;";

#[test]
fn expected_decimals_are_not_rounded() {
    for (rows, exit) in [("[{amount: 1.2500}]", 0), ("[{amount: 1.254}]", 1), ("{file: b.csv}", 1), ("{file: b.json}", 1)] {
        let jobs = Jobs::new(COPY, &format!("cases: [{{name: x, given: {{a: [{{amount: 1.25}}]}}, expect: {{b: {rows}}}}}]"));
        jobs.write("b.csv", "amount\n1.254\n");
        jobs.write("b.json", r#"{"amount": 1.254}"#);
        let out = jobs.test(&[]);
        assert_eq!((out.exit, out.rows.contains("1.254")), (exit, exit == 1), "{rows}: {}{}", out.rows, out.notes);
    }
}

#[test]
fn a_misspelt_column_in_a_file_is_reported() {
    for (name, text) in [("a.csv", "id,amout\n1,2\n"), ("a.json", r#"{"id": 1, "amout": 2}"#)] {
        let jobs = Jobs::new(COPY, &format!("cases: [{{name: x, given: {{a: {{file: {name}}}}}, late: 0}}]"));
        jobs.write(name, text);
        let out = jobs.test(&[]);
        assert!(out.exit == 0 && out.notes.contains("did you mean `amount`"), "{}", out.notes);
        jobs.write(name, &text.replace("amout", "Amount ").replace("id", "i"));
        let out = jobs.test(&[]);
        assert!(out.exit == 0 && !out.notes.contains("did you mean"), "{}", out.notes);
    }
}

#[test]
fn an_update_leaves_rows_that_other_cases_share() {
    let case = |name, amount, rows| format!("- name: {name}\n  given: {{a: [{{amount: {amount}}}]}}\n  expect:\n    b: {rows}\n");
    let cases = |first, second| format!("cases:\n{}{}", case("x", first, "&w\n      - {amount: 1}"), case("y", second, "*w"));
    let jobs = Jobs::new(COPY, &cases(1, 2));
    assert_eq!(jobs.test(&["--update"]).exit, 0);
    jobs.pass();
    jobs.write("job.test.yaml", &cases(2, 1));
    assert_eq!(jobs.test(&["--update"]).exit, 1);
    assert_eq!(jobs.read("job.test.yaml"), cases(2, 1));
}

#[test]
fn an_update_that_cannot_be_written_is_a_failure() {
    let sql = "CREATE TABLE t (a INT) WITH (connector = 'datagen'); SELECT 'x' || chr(65534) AS s FROM t;";
    let tests = "cases: [{name: x, given: {t: [{a: 1}]}, expect: {result1: []}}]\n";

    // A file with a byte order mark is not rewritten.
    let jobs = Jobs::new(sql, &format!("\u{feff}{tests}"));
    let out = jobs.test(&["--update"]);
    assert!(out.exit == 1 && out.rows.starts_with("FAILED") && out.notes.contains("cannot update"), "{}{}", out.rows, out.notes);

    jobs.write("job.test.yaml", tests);
    assert!(jobs.test(&["--update"]).rows.starts_with("updated"));
    jobs.pass();
}

/// A job that looks orders up in a table with these options.
fn lookup_job(options: &str, join: &str) -> String {
    format!(
        "CREATE TABLE orders (id INT, customer BIGINT) WITH (connector = 'datagen');
         CREATE TABLE customers (id BIGINT, name STRING, shout AS upper(name)) WITH ({options});
         {join} ON o.customer = c.id;"
    )
}

const LOOKUP: &str = "SELECT o.id, c.shout FROM orders o LEFT JOIN customers FOR SYSTEM_TIME AS OF PROCTIME() c";
const CUSTOMERS: &str = "customers: [{id: 7, name: ada}, {id: 8, name: bo}, {id: 8, name: cy}, {id: 9, name: di}, {name: none}]";

fn lookup_case(customers: &str) -> String {
    format!(
        "cases:
  - name: x
    given: [{{orders: [{{id: 1, customer: 7}}, {{id: 2, customer: 8}}, {{id: 3, customer: 0}}, {{id: 4}}]}}, {customers}]
    expect: {{result1: [{{id: 1, shout: ADA}}, {{id: 2, shout: BO}}, {{id: 2, shout: CY}}, {{id: 3}}, {{id: 4}}]}}
"
    )
}

#[test]
fn a_lookup_file_takes_its_rows_from_the_case() {
    let options = "connector = 'filesystem', path = 'FOLDER/missing.csv', format = 'csv'";
    Jobs::new(
        &lookup_job(options, "SELECT /*+ BROADCAST(c) */ o.id, c.shout FROM orders o LEFT JOIN customers c"),
        &lookup_case(CUSTOMERS),
    )
    .pass();

    let jobs = Jobs::new(&lookup_job(options, LOOKUP), &lookup_case(CUSTOMERS));
    jobs.pass();
    jobs.write("customers.csv", "id,name\n7,ada\n8,bo\n8,cy\n");
    jobs.write("job.test.yaml", &lookup_case("customers: {file: customers.csv}"));
    jobs.pass();

    for (customers, message) in
        [("", "no rows for the lookup table `customers`"), ("customers: [], customers: []", "cannot change")]
    {
        jobs.write("job.test.yaml", &lookup_case(customers));
        let out = jobs.test(&[]);
        assert!(out.exit == 1 && format!("{}{}", out.rows, out.notes).contains(message), "{}{}", out.rows, out.notes);
    }
}

#[test]
fn a_lookup_file_is_read_if_the_case_gives_no_rows() {
    let options = "connector = 'filesystem', path = 'FOLDER/real.csv', format = 'csv'";
    let jobs = Jobs::new(&lookup_job(options, LOOKUP), &lookup_case(""));
    jobs.write("real.csv", "7,ada\n8,bo\n8,cy\n");
    jobs.pass();
}

#[cfg(feature = "postgres")]
#[test]
fn a_lookup_database_is_not_connected_to() {
    let database = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("jdbc:postgresql://{}/shop", database.local_addr().unwrap());
    for cache in ["NONE", "PARTIAL", "FULL"] {
        let options =
            format!("connector = 'jdbc', url = '{url}', username = 'u', 'table-name' = 'c', 'lookup.cache' = '{cache}'");
        Jobs::new(&lookup_job(&options, LOOKUP), &lookup_case(CUSTOMERS)).pass();
    }
    database.set_nonblocking(true).unwrap();
    assert_eq!(database.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}
