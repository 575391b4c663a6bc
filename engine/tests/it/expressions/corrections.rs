//! What plan version 3 corrects, beside what a job of version 2 keeps.

use std::fs;

use arrow::util::display::{ArrayFormatter, FormatOptions};
use tempfile::TempDir;
use tiderace_engine::error::Code;
use tiderace_engine::plan::{PlanRule, Planner};
use tiderace_engine::runtime::{Job, JobOptions};

const FLINK: &str = "SET 'sql.functions' = 'flink';";
const MANY: &str =
    "CREATE TABLE many (id INT) WITH (connector = 'datagen', 'number-of-rows' = '4000', 'rows-per-second' = '1000000');";
const ROWS: &str = r#"
{"id": 1, "n": 1, "s": "C:\\Temp\\setup", "at": "2024-2-9 3:04:05", "day": "2020-02-29", "doc": {"size": 3}, "place": {"lat": 48, "lon": 11}}
{"id": 2, "n": 2, "s": "a\nb", "at": "2024-10-27T00:30:00+02:00", "day": "2020-02-28", "doc": "12"}
{"id": 3, "doc": 12}"#;

struct Folder(TempDir);

impl Folder {
    fn new() -> Self {
        let this = Self(tempfile::tempdir().unwrap());
        fs::write(this.0.path().join("t"), ROWS).unwrap();
        this
    }

    fn options(&self, name: &str, format: &str) -> String {
        format!("WITH (connector = 'filesystem', path = '{}', format = '{format}')", self.0.path().join(name).display())
    }

    fn script(&self, sql: &str) -> String {
        let columns = "id INT, n INT, s STRING, `at` STRING, `day` DATE, doc JSON, place ROW<lat INT, lon INT>";
        format!("CREATE TABLE t ({columns}) {}; {sql}", self.options("t", "json"))
    }

    /// The sorted rows of the first query, separated by `;`.
    fn run(&self, version: u32, sql: &str) -> Result<String, String> {
        let planner = Planner::new().collect_results(true).setting("plan.version", version.to_string());
        let job = planner.plan(&self.script(sql)).map_err(|errors| errors.to_string())?;
        let options = JobOptions { cores: 1, pin: false, ..JobOptions::default() };
        Job::start(job.graph, options).wait().map_err(|error| error.to_string())?;
        let Some(result) = job.results.first() else { return Ok(String::new()) };

        let rows = result.rows().unwrap().rows;
        let options = FormatOptions::default().with_null("NULL");
        let cell = |column, row| ArrayFormatter::try_new(rows.column(column), &options).unwrap().value(row).to_string();
        let line = |row| Vec::from_iter((0..rows.num_columns()).map(|column| cell(column, row))).join("|");
        let mut lines = Vec::from_iter((0..rows.num_rows()).map(line));
        lines.sort();
        Ok(lines.join(";"))
    }

    fn lines(&self, folder: &str) -> Vec<String> {
        let files = fs::read_dir(self.0.path().join(folder)).unwrap().map(|file| file.unwrap().path());
        let texts = files.filter(|path| path.is_file()).map(|path| fs::read_to_string(path).unwrap());
        Vec::from_iter(texts.collect::<String>().lines().map(str::to_owned))
    }
}

/// Each query must give its rows in version 3, and something else in version 2.
fn assert_corrected(before: &str, cases: &[(&str, &str)]) {
    let folder = Folder::new();
    let wrong = cases.iter().filter_map(|(query, expected)| {
        let [old, new] = [2, 3].map(|version| folder.run(version, &format!("{before} {query}")));
        (new.as_deref() != Ok(*expected) || old == new).then(|| format!("{query}\n  gives {new:?}, and gave {old:?}"))
    });
    let wrong = Vec::from_iter(wrong);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn an_average_of_sums_keeps_its_fraction() {
    let sums = "CREATE VIEW sums AS SELECT id, sum(CAST(coalesce(n, 2) AS DECIMAL(10, 0))) AS total FROM t GROUP BY id;";
    assert_corrected(
        sums,
        &[
            ("SELECT avg(total) FROM sums", "1.666666666667"),
            ("SELECT avg(DISTINCT total) FROM sums", "1.500000000000"),
            ("SELECT id FROM (SELECT id, total, avg(total) OVER () AS mean FROM sums) WHERE total > mean", "2;3"),
        ],
    );
}

#[test]
fn calls_keep_their_values_when_they_are_simplified() {
    assert_corrected(
        "",
        &[
            (r"SELECT id FROM t WHERE regexp_like(s, 'Temp\\setup')", "1"),
            (r"SELECT id FROM t WHERE regexp(s, 'Temp\\setup')", "1"),
            ("SELECT regexp(s, '.*') FROM t WHERE id = 3", "NULL"),
            ("SELECT isnan(power(2, log(2, CAST(-id AS DOUBLE)))) FROM t WHERE id = 1", "true"),
        ],
    );
}

#[test]
fn a_random_argument_is_drawn_once() {
    assert_corrected(
        MANY,
        &[
            ("SELECT count(*) BETWEEN 250 AND 550 FROM many WHERE floor(random() * 10) = 3", "true"),
            ("SELECT count(*) BETWEEN 250 AND 550 FROM many WHERE random() BETWEEN 0.4 AND 0.5", "true"),
            ("SELECT count(arm), min(arm) FROM (SELECT coalesce(nullif(rand_integer(2), 0), 7) AS arm FROM many)", "4000|1"),
            ("SELECT count(arm), min(arm) FROM (SELECT ifnull(nullif(rand_integer(2), 0), 7) AS arm FROM many)", "4000|1"),
        ],
    );
}

#[test]
fn a_dot_matches_a_line_end_where_postgresql_says_so() {
    let cases = [
        ("s ~ 'a.b'", "true"),
        ("s !~* 'A.B'", "false"),
        ("s ~ ('a.' || chr(96 + n))", "true"),
        ("s ~ 'a(?=.b)'", "true"),
        ("regexp_like(s, 'A.B', 'i')", "true"),
        ("regexp_count(s, '.')", "3"),
        ("regexp_instr(s, '.b')", "2"),
        ("length(regexp_substr(s, '.+'))", "3"),
    ]
    .map(|(call, value)| (format!("SELECT {call} FROM t WHERE id = 2"), value));
    assert_corrected("", &cases.each_ref().map(|(query, value)| (query.as_str(), *value)));

    let by_line = "SELECT regexp_like(s, 'a.b', 'm'), regexp(s, 'a.b'), length(regexp_extract(s, '.+')) FROM t WHERE id = 2";
    assert_eq!(Folder::new().run(3, by_line).unwrap(), "false|false|1");
}

#[test]
fn paths_groups_and_word_ends_are_those_of_postgresql() {
    assert_corrected(
        "",
        &[
            ("SELECT doc #>> '{size}' FROM t WHERE id = 1", "3"),
            (r#"SELECT '{"a": [5, {"b c": 7}]}' #>> '{a, 1, "b c"}' FROM t WHERE id = 1"#, "7"),
            ("SELECT regexp_count(s, '^.', 2) FROM t WHERE id = 1", "0"),
            ("SELECT regexp_instr(s, '^.', 2) FROM t WHERE id = 1", "0"),
            ("SELECT regexp_match(s, '(x)?(T).mp') FROM t WHERE id = 1", "[NULL, T]"),
            ("SELECT id FROM t WHERE s ~ '[[:<:]]Temp[[:>:]]'", "1"),
        ],
    );
}

#[test]
fn forms_that_were_refused_or_slow_give_their_values() {
    let nested = (1..=20).fold("n".to_owned(), |inner, at| format!("least(greatest({inner}, id + {at}), 100)"));
    let wide = "CAST('9999999999999999999999999999.99' AS DECIMAL(30, 2))";
    for (query, expected) in [
        ("SELECT max(EXPR$1) FROM (SELECT id, n + 1 FROM t)".to_owned(), "3"),
        (
            "SELECT CAST(CASE id WHEN 1 THEN '{1, NULL}' WHEN 2 THEN '5' END AS ARRAY<INT>) FROM t".to_owned(),
            "NULL;[1, NULL];[5]",
        ),
        (format!("{FLINK} SELECT {nested} AS x FROM t"), "21;22;NULL"),
        ("SELECT CAST(CAST('[' || id || ']' AS JSON) -> 0 AS STRING) FROM t".to_owned(), "1;2;3"),
        (format!("SELECT avg({wide}) FROM t"), "9999999999999999999999999999.9900000000"),
    ] {
        assert_eq!(Folder::new().run(3, &query).as_deref(), Ok(expected), "{query}");
    }
}

#[test]
fn an_average_keeps_the_digits_that_are_declared() {
    let folder = Folder::new();
    let long = "1".repeat(30);
    fs::write(folder.0.path().join("tokens"), format!("{long}\n{}\n", "3".repeat(30))).unwrap();

    let tables = format!(
        "CREATE TABLE tokens (amount DECIMAL(38, 0)) {};
         CREATE VIEW copied AS SELECT amount AS x FROM tokens;
         CREATE STREAM shared AS SELECT x FROM copied;
         CREATE STREAM sums AS SELECT sum(CAST(coalesce(n, 2) AS DECIMAL(10, 0))) AS total FROM t GROUP BY id;",
        folder.options("tokens", "csv")
    );

    let mean = "2".repeat(30);
    for (query, expected) in [
        ("SELECT avg(amount) FROM tokens", mean.as_str()),
        ("SELECT avg(DISTINCT x + 0) FROM copied", &mean),
        ("SELECT avg(total) FROM (SELECT sum(x) AS total FROM shared GROUP BY x)", &mean),
        (&format!("SELECT avg(CAST(substr('{long}' || id, 1, 30) AS DECIMAL(38, 0))) FROM t"), &long),
        ("SELECT avg(total) FROM sums", "1.666666666667"),
    ] {
        assert_eq!(folder.run(4, &format!("{tables} {query}")).as_deref(), Ok(expected), "{query}");
    }
}

#[test]
fn the_current_time_has_the_digits_of_its_type() {
    let times = "now(), PROCTIME(), LOCALTIMESTAMP, CURRENT_TIMESTAMP".split(", ");
    let micros = Vec::from_iter(times.map(|time| format!("EXTRACT(MICROSECOND FROM {time}) % 1000")));
    let changing = "(SELECT n, CURRENT_TIMESTAMP AS seen FROM (SELECT id, count(*) AS n FROM t GROUP BY id))";
    for query in [
        format!("SELECT DISTINCT {} FROM t", micros.join(" + ")),
        format!("SELECT DISTINCT EXTRACT(MICROSECOND FROM seen) % 1000 FROM {changing}"),
    ] {
        assert_eq!(Folder::new().run(4, &query).as_deref(), Ok("0"), "{query}");
    }
}

#[test]
fn isnull_is_an_operator() {
    assert_eq!(Folder::new().run(4, "SELECT id FROM t WHERE n ISNULL AND NOT id + 1 ISNULL").as_deref(), Ok("3"));
}

#[test]
fn the_setting_gives_flinks_results() {
    assert_corrected(
        FLINK,
        &[
            ("SELECT id FROM t ORDER BY n DESC LIMIT 1", "2"),
            ("SELECT id FROM (SELECT id, ROW_NUMBER() OVER (ORDER BY n) AS place FROM t) WHERE place = 1", "3"),
            (
                "SELECT TO_TIMESTAMP(`at`), TO_DATE(`at`), UNIX_TIMESTAMP(`at`), DATE_FORMAT(`at`, 'HH') FROM t WHERE id = 1",
                "2024-02-09T03:04:05|2024-02-09|1707447845|03",
            ),
            ("SELECT TRY_CAST(`at` AS TIMESTAMP) FROM t WHERE id = 1", "2024-02-09T03:04:05"),
            ("SELECT TO_TIMESTAMP(`at`, 'yyyy-MM-dd''T''HH:mm:ssXXX') FROM t WHERE id = 2", "2024-10-27T00:30:00"),
            ("SELECT TO_TIMESTAMP(`at`, 'dd.MM.yyyy') FROM t WHERE id < 3", "2024-02-09T03:04:05;NULL"),
            ("SELECT TIMESTAMPADD(DAY, n, `day`) FROM t WHERE id = 1", "2020-03-01"),
            ("SELECT TIMESTAMPDIFF(MONTH, `day`, DATE '2021-02-28') FROM t WHERE id = 1", "12"),
            ("SELECT CAST(n * 12.35 AS DECIMAL) FROM t WHERE id = 1", "12"),
            ("SELECT EXTRACT(NANOSECOND FROM TIMESTAMP '2024-01-01 00:00:05.25')", "250000000"),
            (
                "SELECT CAST(TIMESTAMPADD(MINUTE, n, ts) AS STRING) FROM (SELECT *, CAST(`day` AS TIMESTAMP(3)) AS ts FROM t) WHERE id = 1",
                "2020-02-29 00:01:00.000",
            ),
            ("SELECT CAST(ARRAY[s, 'z'] AS STRING) FROM t WHERE id = 3", "[NULL, z]"),
            ("SELECT CAST(place AS STRING), CAST(MAP['k', n = 1] AS STRING) FROM t WHERE id = 1", "(48, 11)|{k=TRUE}"),
        ],
    );

    let found =
        "SELECT INSTR('abcabc', 'bc', 3), INSTR('abcabc', 'bc', 1, 2), INSTR('abcabc', 'bc', -1, 2), INSTR('abc', 'x', 1)";
    assert_eq!(Folder::new().run(3, found).unwrap(), "5|5|2|0");
}

#[test]
fn rows_with_the_same_names_match_by_name_and_keys_may_be_in_parentheses() {
    assert_corrected(
        "",
        &[
            ("SELECT CAST(place AS ROW<lon INT, LAT BIGINT>) FROM t WHERE id = 1", "{lon: 11, LAT: 48}"),
            ("SELECT id, n, count(*) FROM t GROUP BY (id, n)", "1|1|1;2|2|1;3|NULL|1"),
        ],
    );

    let folder = Folder::new();
    let sink = format!("CREATE TABLE o (place ROW<lon INT, lat INT>) {};", folder.options("o", "json"));
    let sql = format!("{sink} INSERT INTO o SELECT place FROM t WHERE id = 1");
    folder.run(3, &sql).unwrap();
    assert_eq!(folder.lines("o"), [r#"{"place":{"lon":11,"lat":48}}"#]);

    let notes = Planner::new().plan(&folder.script(&sql)).unwrap().changed_meanings();
    assert!(notes.iter().any(|note| note.code == Code::ChangedMeaning && note.message.contains("rows-by-name")), "{notes:?}");
}

#[test]
fn a_json_column_keeps_its_values_through_each_format() {
    let documents = [r#"{"doc":{"size": 3}}"#, r#"{"doc":"12"}"#, r#"{"doc":12}"#];
    for format in ["json", "csv", "parquet", "debezium-json", "changelog-json"] {
        let folder = Folder::new();
        let between = format!("CREATE TABLE m (doc JSON) {};", folder.options("m", format));
        folder.run(3, &format!("{between} INSERT INTO m SELECT doc FROM t")).unwrap();
        let sink = format!("CREATE TABLE o {} AS SELECT doc FROM m", folder.options("o", "changelog-json"));
        folder.run(3, &format!("{between} {sink}")).unwrap();
        let written = folder.lines("o").concat();
        assert!(documents.iter().all(|document| written.contains(document)), "{format}: {written}");
    }

    let folder = Folder::new();
    let sinks = format!(
        "CREATE TABLE texts {} AS SELECT CAST(doc AS STRING) AS doc FROM t WHERE id = 3;
         CREATE TABLE words (doc JSON) {}; INSERT INTO words SELECT s FROM t WHERE id = 2",
        folder.options("texts", "json"),
        folder.options("words", "json")
    );
    folder.run(3, &sinks).unwrap();
    assert_eq!([folder.lines("texts"), folder.lines("words")].concat(), [r#"{"doc":"12"}"#, r#"{"doc":"a\nb"}"#]);

    let strings = format!("CREATE TABLE strings (doc STRING) {};", folder.options("strings", "json"));
    folder.run(3, &format!("{strings} INSERT INTO strings SELECT doc FROM t WHERE id = 3")).unwrap();
    assert_eq!(folder.lines("strings"), [r#"{"doc":"12"}"#]);
    assert_corrected("", &[("SELECT count(DISTINCT doc) FROM t", "3")]);
}

#[test]
fn an_arrow_gives_json() {
    let folder = Folder::new();
    let sinks = format!(
        "CREATE TABLE made {} AS SELECT doc -> 'size' AS size FROM t WHERE id = 1;
         CREATE VIEW parts AS SELECT id, '{{\"a\":[1]}}' -> 'a' AS part FROM t;
         CREATE TABLE declared (part JSON) {}; INSERT INTO declared SELECT part FROM parts WHERE id = 1",
        folder.options("made", "json"),
        folder.options("declared", "json")
    );
    folder.run(3, &sinks).unwrap();
    assert_eq!([folder.lines("made"), folder.lines("declared")].concat(), [r#"{"size":3}"#, r#"{"part":[1]}"#]);
}

#[test]
fn the_order_of_a_view_counts_only_for_a_limit() {
    let view = "CREATE VIEW totals AS SELECT id, count(*) AS n FROM e GROUP BY id ORDER BY n DESC;";
    let endless = format!("CREATE TABLE e (id INT) WITH (connector = 'datagen'); {view} SELECT * FROM totals");
    Planner::new().plan(&endless).unwrap();
    let limited = "CREATE VIEW sorted AS SELECT id FROM t ORDER BY id DESC; SELECT * FROM sorted LIMIT 1";
    assert_eq!(Folder::new().run(3, limited), Folder::new().run(2, limited));
}

#[test]
fn short_queries_do_not_exhaust_the_planner() {
    let folder = Folder::new();
    let nested =
        (0..25).fold("n".to_owned(), |inner, level| format!("coalesce(nullif({inner}, {level}), 100 / (id - 3 + {level} + 1))"));
    assert_eq!(folder.run(3, &format!("SELECT {nested} FROM t WHERE id = 3")).unwrap(), "100");

    let count = |back| format!("(SELECT count(*) FROM t p WHERE p.id BETWEEN o.id - {back} AND o.id)");
    let counts = format!("SELECT {} FROM t o", Vec::from_iter((0..12).map(count)).join(" + "));
    assert_eq!(folder.run(3, &counts).unwrap(), "12;23;33");

    let keys = Vec::from_iter((0..24).map(|at| format!("id + {at}"))).join(", ");
    let errors = Planner::new().plan(&folder.script(&format!("SELECT count(*) FROM t GROUP BY CUBE ({keys})"))).unwrap_err();
    assert_eq!(errors.0[0].code, Code::QueryTooLarge);
}

#[test]
fn a_job_of_version_2_is_told_only_of_the_rules_of_version_3() {
    let sql = Folder::new().script("SELECT ifnull(CAST(n AS DECIMAL(5, 2)), 0.5), count(DISTINCT doc) FROM t GROUP BY 1");
    let [second, third] = [2, 3].map(|version| Planner::new().setting("plan.version", version.to_string()).plan(&sql).unwrap());
    assert_eq!((second.version().number(), second.withheld_rules()), (2, &[PlanRule::JsonValues][..]));
    assert_eq!((third.version().number(), third.withheld_rules()), (3, &[][..]));
}
