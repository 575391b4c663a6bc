#![allow(clippy::unwrap_used, reason = "tests")]

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use arrow::util::display::array_value_to_string;

use super::*;

fn session() -> BatchSession {
    let options = BatchOptions { cores: 2, memory_bytes: 256 << 20, home: None, stdin: None, config: BTreeMap::new() };
    BatchSession::new(options).unwrap()
}

/// Returns the last statement's result, one row per line, with `|` between values.
fn ask_in(session: &mut BatchSession, sql: &str) -> Result<String> {
    let mut out = String::new();
    for statement in session.parse(sql).map_err(|mut errors| errors.0.remove(0))? {
        out.clear();
        match session.execute(&statement, &Arc::default())? {
            Reply::Done => {}
            Reply::Text(text, _) => out = text,
            Reply::Rows(mut answer) => {
                while let Some(batch) = answer.next_batch()? {
                    for row in 0..batch.num_rows() {
                        let values = batch.columns().iter().map(|column| array_value_to_string(column, row).unwrap());
                        writeln!(out, "{}", values.collect::<Vec<_>>().join("|")).unwrap();
                    }
                }
            }
        }
    }

    Ok(out)
}

/// In `sql`, `@` stands for the folder.
fn ask(folder: &Path, sql: &str) -> Result<String> {
    ask_in(&mut session(), &sql.replace('@', folder.to_str().unwrap()))
}

fn folder(files: &[(&str, &str)]) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    folder
}

#[test]
fn files_are_joined_grouped_and_sorted() {
    let dir = folder(&[
        ("my orders.csv", "id,city,amount\n1,Oslo,2.5\n2,Rome,3\n3,Oslo,4\n"),
        (
            "cities.json",
            "[{\"city\": \"Oslo\", \"country\": {\"code\": \"NO\"}}, {\"city\": \"Rome\", \"country\": {\"code\": \"IT\"}}]",
        ),
    ]);

    let sql = "SELECT c.country.code, count(*), sum(amount) AS total FROM '@/my orders.csv' o JOIN '@/cities.json' c USING (city) \
               GROUP BY c.country.code ORDER BY total DESC";
    assert_eq!(ask(dir.path(), sql).unwrap(), "NO|2|6.5\nIT|1|3.0\n");
    assert_eq!(ask(dir.path(), "SELECT my_orders.ID FROM '@/my orders.csv' WHERE amount > 2.5 LIMIT 1").unwrap(), "2\n");

    let both = "WITH x AS (SELECT id FROM '@/my orders.csv') SELECT count(*) FROM x AS a CROSS JOIN X AS b";
    assert_eq!(ask(dir.path(), both).unwrap(), "9\n");
}

#[test]
fn all_nans_are_equal_and_sort_last() {
    let dir = folder(&[("a.csv", "x\n1.5\n-2.5\n0.0\n")]);
    let rows = "(SELECT x, CASE WHEN x < 0 THEN -CAST('NaN' AS DOUBLE) ELSE x END AS y FROM '@/a.csv')";
    assert_eq!(ask(dir.path(), &format!("SELECT y, y > 1 FROM {rows} ORDER BY y")).unwrap(), "0.0|false\n1.5|true\nNaN|true\n");
    assert_eq!(ask(dir.path(), &format!("SELECT count(*) FILTER (WHERE y = -y) FROM {rows}")).unwrap(), "2\n");
}

#[test]
fn rows_stand_in_the_order_of_their_files() {
    let mut files = Vec::new();
    for file in 0..20 {
        let lines: Vec<String> = (0..500 * (file % 3 + 1)).map(|row| format!("{{\"file\": {file}, \"row\": {row}}}")).collect();
        files.push((format!("{file:02}.json"), lines.join("\n")));
    }

    let files: Vec<(&str, &str)> = files.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect();
    let dir = folder(&files);
    let found = ask(dir.path(), "SELECT file, \"row\" FROM '@'").unwrap();
    let wanted = (0..20).flat_map(|file| (0..500 * (file % 3 + 1)).map(move |row| format!("{file}|{row}")));
    assert!(found.lines().eq(wanted), "{}", &found[..200]);
}

#[test]
fn a_type_that_changes_behind_the_start_is_found_by_a_second_look() {
    // More rows than schema inference samples.
    let mut text = String::from("id,x\n");
    for row in 0..300_000 {
        writeln!(text, "{row},1").unwrap();
    }
    assert!(text.len() > 2 << 20);

    text.push_str("a7,1\n");
    let dir = folder(&[("a.csv", &text)]);
    assert_eq!(ask(dir.path(), "SELECT max(id), sum(x) FROM '@/a.csv'").unwrap(), "a7|300001\n");

    // Rows already returned can't be changed, so the query fails.
    let error = ask(dir.path(), "SELECT id FROM '@/a.csv'").unwrap_err();
    assert!(error.code == Code::FieldType && error.message.contains("line 300002"), "{error}");
    assert!(error.hint.unwrap().contains("read_csv('"));

    let whole = ask(dir.path(), "SELECT id FROM read_csv('@/a.csv', sample_size = -1)").unwrap();
    assert_eq!(whole.lines().count(), 300_001);
}

#[test]
fn local_spellings_are_dates_and_numbers() {
    let dir = folder(&[("a.csv", "Datum;PLZ;Betrag\n31.12.2025;01067;1.234,50\n1.2.2025;80331;-7\n;;\n3.2.2025;;\n")]);
    assert_eq!(ask(dir.path(), "SELECT max(Datum), sum(Betrag), min(PLZ) FROM '@/a.csv'").unwrap(), "2025-12-31|1227.5|01067\n");
    assert_eq!(ask(dir.path(), "DESCRIBE '@/a.csv'").unwrap(), "Datum\tDATE\t\nPLZ\tSTRING\t\nBetrag\tDOUBLE\t");
}

#[test]
fn untidy_files_are_read_like_clean_ones_or_the_cause_is_named() {
    // The files of a folder, separated by `~`; their rows or part of the error; part of the notes.
    let cases = [
        ("name,city,\nAnn,Rome,\nCy,Paris,call\nDi,Bern,\n", "Ann|Rome|\nCy|Paris|call\nDi|Bern|", ""),
        ("name,city\nAnn,Rome\nCy,Paris, TX\n", "3 cells for 2 columns", ""),
        ("city,n\nParis, TX,1\nRome,2\n", "3 cells for 2 columns", ""),
        ("id,amount,\n1,2,3\n4,5,6\n", "1|2|3\n4|5|6", ""),
        ("Sales,,\nby,Ann,\n\n,a,b\n0,x,2\n", "0|x|2", "line 4 is the header"),
        ("Date,2024-05-01\n\nid,n\n1,2\n", "1|2", "line 3 is the header"),
        ("Report,Sales,\na,b,c\nx,y,z\n", "x|y|z", "line 2 is the header"),
        ("Report,Sales,\nBy,Ann,\na,b,c\nx,y,z\nu,v,w\n", "x|y|z\nu|v|w", "line 3 is the header"),
        ("Report,Sales,\nk,n,note\nx,1,\n", "x|1|", "line 2 is the header"),
        ("Report,\nk,city\nx,\ny,\nz,Rome\n", "x|\ny|\nz|Rome", "line 2 is the header"),
        ("a,1\nb,2\n\nc,unknown\nd,4\n", "a|1\nb|2\nc|unknown\nd|4", "no header"),
        ("k,n,\na,1,\n\nb,absent,ill\nc,3,\n", "a|1|\nb|absent|ill\nc|3|", "as text"),
        ("Sales, by region, 2024\nk,n\na,1\n", "a|1", "line 2 is the header"),
        ("Sales, by region\n\nk,n\na,1\n", "a|1", "line 3 is the header"),
        ("Sales, by region\nk;n\na;1,5\nb;2,5\n", "a|1.5\nb|2.5", "line 2 is the header"),
        ("k, n\na,unknown\nb,1\nc,2\n", "a|unknown\nb|1\nc|2", "as text"),
        ("Title\n\nn\n1\n2\n", "1\n2", "line 3 is the header"),
        ("name\n\nAl\nBo\n", "Al\nBo", "skip = 1"),
        ("k,city\na,Rome\nk,city\nb,Oslo\n", "a|Rome\nb|Oslo", "repeat the header"),
        ("a,x\nb,y\na,x\nb,y\n", "a|x\nb|y\na|x\nb|y", "no header"),
        ("k,ids\na,\"101,102\"\nb,103\n", "a|101,102\nb|103", "lists"),
        ("Name,City\nAl,Rome\nName,City\n", "Al|Rome", "repeat the header"),
        ("Al,2019,2020\nBo,1850,1900\n", "Al|2019|2020\nBo|1850|1900", "no header"),
        ("a,,column2\n1,2,3\n", "1|2|3", ""),
        ("a,,Column2\n1,2,3\n", "1|2|3", ""),
        ("Title,,\na,b,c\nx,,\n", "x||", "line 2 is the header"),
        (",Q1,Q2\nk,a,b\nx,1,2\n", "x|1|2", "line 2 is the header"),
        (",Ann\n2,Bob\n", "|Ann\n2|Bob", "no header"),
        (",name\n0,Bob\n", "0|Bob", ""),
        ("country,2023,2024\nDE,10,20\n", "DE|10|20", "line of years"),
        ("DE,2023,2024\nFR,2001,2009\n", "DE|2023|2024\nFR|2001|2009", "no header"),
        ("a,b\n1,2\n\u{feff}a,b\r\n3,4\n", "1|2\n3|4", "repeat the header"),
        ("n;p;q\n1.234;1,5;1,250\n", "1234.0|1.5|1.25", "`.` between thousands"),
        ("n;p\n0.234;1,5\n", "0.234|1.5", ""),
        ("n\n\"1,234\"\n900\n", "1234.0\n900.0", "`,` between thousands"),
        ("preis\n1,50\n2\n", "1.5\n2.0", "one column"),
        ("n,i,phone\n+9.5,+1,+4930123456\n-3.2,-1,\n", "9.5|1|+4930123456\n-3.2|-1|", ""),
        ("t\n1/31/2026 1:05 PM\n10/1/2025\n", "2026-01-31T13:05:00\n2025-10-01T00:00:00", ""),
        ("a,b\n\"\",5-JAN-2026\n\"May 3, 2026\",\n", "|2026-01-05\n2026-05-03|", ""),
        ("d\n01/02/2026\n", "01/02/2026", "day and month"),
        ("n\n$5\n", "$5", "cells like"),
        ("d,n\n31/01/2026,1\n~N,D\n2,01/02/2026\n", "2026-01-31|1\n2026-02-01|2", ""),
        ("k;n\na;1.234,50\n~k;n\nb;2.000\nc;NA\n", "a|1234.5\nb|2000.0\nc|", ""),
        ("d\n31/01/2026\n~d\n01/31/2026\n", "31/01/2026\n01/31/2026", "mixed formats"),
    ];

    let wrong = cases.into_iter().filter_map(|(texts, wanted, note)| {
        let dir = folder(&["a.csv", "b.csv"].into_iter().zip(texts.split('~')).collect::<Vec<_>>());
        let answer = ask(dir.path(), "FROM '@'");
        let notes = crate::infer::find(dir.path().to_str().unwrap(), &Default::default()).unwrap().notes().concat();
        let is_right = answer.as_ref().map_or_else(|error| error.message.contains(wanted), |rows| rows.trim_end() == wanted);
        (!is_right || !notes.contains(note) || notes.is_empty() != note.is_empty()).then_some((texts, answer, notes))
    });
    assert_eq!(wrong.collect::<Vec<_>>(), []);
}

#[test]
fn errors_name_what_inference_missed() {
    let late = format!("{{\"s\": \"{}\"}}\n", "x".repeat(1000)).repeat(2500) + "{\"err\": \"boom\"}\n";
    let dir = folder(&[("late.jsonl", &late), ("na.csv", "name,n\nx,9\nNA,NA\ny,100\n")]);
    assert_eq!(ask(dir.path(), "FROM '@/late.jsonl' WHERE s IS NULL").unwrap(), "|boom\n");
    for (sql, part) in
        [("SELECT err FROM '@/late.jsonl'", "sample_size = -1"), ("SELECT sum(n) FROM '@/na.csv'", "`n` is read as text")]
    {
        assert!(ask(dir.path(), sql).unwrap_err().hint.unwrap().contains(part), "{sql}");
    }
}

#[test]
fn only_a_star_needs_late_json_keys() {
    let rows = |more: &str| format!("{{\"s\": \"{}\"{more}}}\n", "x".repeat(100)).repeat(20_000);
    let dir = folder(&[("late.json", &(rows("") + "{\"z\": 1}\n")), ("empty.json", &rows(", \"\": 1"))]);
    assert_eq!(ask(dir.path(), "SELECT length(s) FROM '@/late.json'").unwrap().lines().count(), 20_001);
    assert_eq!(ask(dir.path(), "CREATE TABLE t AS FROM '@/late.json'; SELECT count(*), sum(z) FROM t").unwrap(), "20001|1\n");

    std::fs::create_dir(dir.path().join("d=1")).unwrap();
    std::fs::write(dir.path().join("d=1/a.json"), rows(", \"d\": 1")).unwrap();

    for name in ["empty.json", "d=1"] {
        let mut session = session();
        ask_in(&mut session, &format!("FROM '{}' LIMIT 1", dir.path().join(name).display())).unwrap();
        assert!(session.whole_files.is_empty(), "{name}");
    }
}

#[test]
fn string_subscripts_nest() {
    let nested = format!("SELECT {}city{} FROM # LIMIT 1", "(".repeat(10), ")[-1]".repeat(10));
    assert_answers(&[
        (&nested, "o"),
        ("SELECT s[0], s[4:2], s[NULL] IS NULL, s[-9:2], s[3:99] FROM (SELECT 'größe' s)", "||true|gr|öße"),
    ]);
}

#[test]
fn a_decimal_point_beyond_the_sample_is_no_thousands_separator() {
    let rows = format!("{};1.234,5\n", "x".repeat(1000)).repeat(2500);
    let dir = folder(&[("a.csv", &format!("s;n\n{rows}y;1.5\n"))]);
    assert_eq!(ask(dir.path(), "SELECT min(n), max(n) FROM '@/a.csv'").unwrap(), "1.5|1234.5\n");
}

#[test]
fn options_of_read_csv_override_inference() {
    assert_answers(&[
        ("SELECT column1 FROM read_csv(#, skip = 2)", "2\n3"),
        ("SELECT max(amount) FROM read_csv(#, all_varchar = true)", "4"),
        ("SELECT sum(amount) FROM read_csv(#, types = {'amount': 'DECIMAL(9, 2)'})", "6.50"),
        ("FROM read_csv(#, types = {'id': 'INT, x INT'})", "read_csv: 'INT, x INT' is not a type name in quotes"),
        ("SELECT DISTINCT right(filename, 6) FROM read_csv(#, filename = true)", "/o.csv"),
    ]);
}

#[test]
fn tables_and_views_are_asked_beside_files() {
    let dir = folder(&[("a.csv", "x;1\ny;2\n"), ("b.csv", "n\n2\n3\n")]);
    let session = &mut session();
    let define = "CREATE TABLE a (k STRING, n INT, double_n AS n * 2, at TIMESTAMP(0) METADATA FROM 'file.modification-time', \
                  line BIGINT METADATA FROM 'file.line') WITH ('connector' = 'filesystem', 'path' = '@/a.csv', 'format' = 'csv', \
                  'csv.field-delimiter' = ';');"
        .replace("at TIMESTAMP(0)", "at TIMESTAMP_LTZ(0)");
    let at = |sql: &str| sql.replace('@', dir.path().to_str().unwrap());
    ask_in(session, &at(&define)).unwrap();
    assert_eq!(ask_in(session, "SELECT k, double_n, line FROM A").unwrap(), "x|2|1\ny|4|2\n");
    ask_in(session, &at("CREATE VIEW v AS SELECT a.k, b.n FROM a JOIN '@/b.csv' AS b ON a.n = b.n")).unwrap();

    // A CTE doesn't shadow the table that the view reads.
    assert_eq!(ask_in(session, "WITH a AS (SELECT 1 AS one) SELECT v.*, one FROM v, a").unwrap(), "y|2|1\n");
    assert_eq!(ask_in(session, "DESCRIBE v").unwrap(), "k\tSTRING\nn\tBIGINT");
    assert_eq!(ask_in(session, "CREATE OR REPLACE VIEW v AS SELECT k FROM v").unwrap_err().code, Code::StillInUse);
    assert_eq!(ask_in(session, "DROP VIEW v; SELECT * FROM v").unwrap_err().code, Code::UnknownTable);
}

#[test]
fn numbers_are_those_of_a_job() {
    let dir = folder(&[("a.json", "{\"n\": 9223372036854775807, \"d\": 12345678901234567890}\n{\"n\": 1, \"d\": 1}\n")]);
    assert_eq!(ask(dir.path(), "SELECT sum(n) FROM '@/a.json'").unwrap_err().code, Code::Overflow);
    assert_eq!(ask(dir.path(), "SELECT n + 1 FROM '@/a.json'").unwrap_err().code, Code::Overflow);
    assert_eq!(ask(dir.path(), "SELECT sum(d) FROM '@/a.json'").unwrap(), "12345678901234567891\n");
}

#[test]
fn what_is_wrong_is_told_with_what_to_write() {
    let dir = folder(&[("events.csv", "id,x\n1,2\n"), ("empty.csv", ""), ("bad.csv", "id,x\n1,2\n\"3,4\n5,6\n")]);
    for (sql, code, part) in [
        ("SELECT * FROM '@/event.csv'", Code::PathNotFound, "/events.csv'?"),
        ("SELECT * FROM '@/events.json'", Code::PathNotFound, "/events.csv'?"),
        ("SELECT * FROM '@/*.json'", Code::PathNotFound, ""),
        ("SELECT * FROM 'hdfs://host/a.csv'", Code::InvalidOption, ""),
        ("SELECT * FROM '@/empty.csv'", Code::NoColumns, "CREATE TABLE"),
        ("SELECT idd FROM '@/events.csv'", Code::UnknownColumn, "id"),
        ("SELECT * FROM events", Code::UnknownTable, "in single quotes"),
        ("SELECT * FROM '@/bad.csv'", Code::BadRecord, "'skip'"),
        ("SELECT * FROM read_csv('@/events.csv', dateformat = 'x')", Code::InvalidArgument, "CREATE TABLE"),
        ("INSERT INTO x SELECT 1", Code::Unsupported, "tiderace run"),
        ("SELECT * FROM '-'", Code::PathNotFound, "tiderace query"),
    ] {
        let error = ask(dir.path(), sql).unwrap_err();
        assert_eq!(error.code, code, "{sql}: {error}");
        assert!(error.hint.as_deref().unwrap_or_default().contains(part), "{sql}: {error}");
    }

    assert_eq!(ask(dir.path(), "SET 'on_error' = 'skip'; SELECT * FROM '@/bad.csv'").unwrap(), "1|2\n5|6\n");
    assert_eq!(ask(dir.path(), "SELECT * FROM read_csv('@/events.csv', header = false)").unwrap(), "id|x\n1|2\n");
}

#[test]
fn a_question_that_was_given_up_ends() {
    let dir = folder(&[("a.csv", "id\n1\n")]);
    let mut session = session();
    let sql = "SELECT * FROM '@/a.csv'".replace('@', dir.path().to_str().unwrap());
    let statements = session.parse(&sql).unwrap();
    let reading = Arc::new(Reading::default());
    reading.stop();
    assert!(session.execute(&statements[0], &reading).is_err());
}

#[test]
fn a_sort_that_has_no_room_goes_on_on_disk_and_a_join_is_refused() {
    let options = BatchOptions { cores: 1, memory_bytes: 24 << 20, home: None, stdin: None, config: BTreeMap::new() };
    let mut session = BatchSession::new(options).unwrap();
    let mut text = String::from("id,text\n");
    for row in 0..400_000i64 {
        writeln!(text, "{},{}", (row * 7919) % 400_000, "x".repeat(60)).unwrap();
    }

    let dir = folder(&[("a.csv", &text)]);
    let at = |sql: &str| sql.replace('@', dir.path().to_str().unwrap());
    let sorted = ask_in(&mut session, &at("SELECT id, text FROM '@/a.csv' ORDER BY text, id")).unwrap();
    assert!(sorted.lines().enumerate().all(|(at, line)| line.split('|').next() == Some(&at.to_string())));

    let joined =
        ask_in(&mut session, &at("SELECT count(*) FROM '@/a.csv' a JOIN '@/a.csv' b ON a.text = b.text AND a.id = b.id"));
    assert_eq!(joined.unwrap_err().code, Code::MemoryExceeded);
}

#[test]
fn counts_nulls_and_small_numbers_are_not_lost() {
    let tables = "WITH a(x) AS (VALUES (1), (1), (1), (2), (NULL), (NULL)), b(y) AS (VALUES (1), (NULL)),
        v(i, x) AS (VALUES (1, 1e30::DOUBLE), (2, 1), (3, 2), (4, 3))";
    for (sql, wanted) in [
        ("SELECT x FROM a EXCEPT ALL SELECT y FROM b ORDER BY 1", "1\n1\n2\n\n"),
        ("SELECT x FROM a INTERSECT ALL SELECT y FROM b ORDER BY 1", "1\n\n"),
        ("SELECT DISTINCT i FROM (SELECT i, unnest(ARRAY[1, 2]) FROM (SELECT i FROM v GROUP BY i)) WHERE i = 1", "1\n"),
        ("SELECT x FROM a EXCEPT SELECT y FROM b", "2\n"),
        ("SELECT x FROM a WHERE x NOT IN (SELECT y FROM b) OR x = 9", ""),
        ("SELECT count(*) FROM a WHERE x IN (SELECT y FROM b) OR x = (SELECT i FROM v WHERE i = 2)", "4\n"),
        ("SELECT DISTINCT x, x IN (SELECT y FROM b) AS found FROM a ORDER BY 1", "1|true\n2|\n|\n"),
        ("SELECT sum(x) OVER (ORDER BY i ROWS 1 PRECEDING) FROM v ORDER BY i OFFSET 2", "3.0\n5.0\n"),
        ("SELECT avg(x) OVER (ORDER BY i ROWS 1 PRECEDING) FROM v ORDER BY i OFFSET 2", "1.5\n2.5\n"),
        ("SELECT len(ARRAY['abc', 'd']), length(array_remove(ARRAY[1], 1))", "2|0\n"),
        ("SELECT avg(i) * avg(i) * avg(i) = 15.625 FROM v", "true\n"),
    ] {
        assert_eq!(ask_in(&mut session(), &format!("{tables} {sql}")), Ok(wanted.to_owned()), "{sql}");
    }
}

const ORDERS: &str =
    "id,city,amount,ts\n1,Oslo,2.5,2024-01-31 23:00:05\n2,Rome,,2024-02-01 01:00:00\n3,Oslo,4,2024-02-29 12:00:00\n";

/// In `cases`, `#` stands for the file of [`ORDERS`].
fn assert_answers(cases: &[(&str, &str)]) {
    let dir = folder(&[("o.csv", ORDERS), ("more.csv", "city,id\nBern,9\n"), ("e.json", r#"{"user": {"name": "a"}}"#)]);
    let answers = cases.iter().map(|(sql, wanted)| {
        let answer = ask(dir.path(), &sql.replace('#', "'@/o.csv'")).unwrap_or_else(|error| error.message);
        (sql, *wanted, answer.trim_end().to_owned())
    });
    let wrong: Vec<_> = answers.filter(|(_, wanted, answer)| wanted != answer).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn the_present_is_the_time_of_the_question() {
    assert_answers(&[
        ("SELECT count(*) FROM # WHERE ts < now() - INTERVAL '7' DAY AND ts < current_date", "3"),
        ("SELECT now() = (SELECT current_timestamp), CAST(localtimestamp AS TIME(3)) = current_time", "true|true"),
        (
            "SET 'table.local-time-zone' = 'Asia/Tokyo'; SELECT hour(localtimestamp) = hour(now()), year(today()) > 2024",
            "true|true",
        ),
        ("SELECT current_watermark(ts) FROM #", "watermarks are only available in jobs"),
    ]);
}

#[test]
fn short_forms_mean_their_long_ones() {
    assert_answers(&[
        ("FROM '@/more.csv'", "Bern|9"),
        ("FROM (FROM # WHERE id > 1) SELECT city, id * 2 ORDER BY ALL DESC", "Rome|4\nOslo|6"),
        ("WITH x AS (FROM # SELECT id) FROM x SELECT max(id) UNION FROM x SELECT min(id) ORDER BY ALL", "1\n3"),
        ("SELECT * EXCEPT (ts, amount) FROM # WHERE (id IS DISTINCT FROM 1) AND EXTRACT(DAY FROM ts) = 1", "2|Rome"),
        ("SELECT count(*) FILTER (id > 1), FROM # ANTI JOIN '@/more.csv' USING (id)", "2"),
        ("SELECT id + 1 AS a, a * 2 AS b FROM # WHERE b > 6", "4|8"),
        ("SELECT id * 10 AS id FROM # WHERE id = 2", "20"),
        ("SELECT a + 1 AS a FROM # WHERE a = 2", "column `a` does not exist"),
        ("SELECT random() AS a FROM # WHERE a < 0.5", "column `a` does not exist"),
        ("SELECT sum(id), count(ts) FROM read_csv([#, '@/more.csv'])", "15|3"),
        ("SELECT e.user.name FROM '@/e.json' e", "a"),
        ("DESCRIBE SELECT id, upper(city) FROM #", "id|BIGINT\nupper(city)|STRING"),
        ("SUMMARIZE '@/more.csv'", "city|STRING|1|0|1|Bern|Bern||\nid|BIGINT|1|0|1|9|9|9.0|"),
        ("SUMMARIZE SELECT id + 1, nullif(city, 'Rome') c FROM #", "id + 1|BIGINT|3|0|3|2|4|3.0|1.0\nc|STRING|2|1|1|Oslo|Oslo||"),
    ]);
}

#[test]
fn functions_go_by_the_names_that_duckdb_has() {
    assert_answers(&[
        ("SELECT arg_max(id, amount), min_by(id, amount) FILTER (WHERE id > 1), count_if(id > 1) FROM #", "3|3|2"),
        ("SELECT first(id), last(id), string_agg(id) FROM #", "1|3|1,2,3"),
        ("SELECT list(DISTINCT city ORDER BY city) FROM #", "[Oslo, Rome]"),
        ("SELECT count_if(city = 'Oslo') OVER (ORDER BY id) FROM #", "1\n1\n2"),
        ("SELECT strftime(ts, '%Y-%m'), count(*) FROM # GROUP BY ALL ORDER BY ALL", "2024-01|1\n2024-02|2"),
        ("SELECT strftime(strptime('03/02/2024', '%d/%m/%Y'), '%-d of %B')", "3 of February"),
        ("SELECT strftime(DATE '2024-02-03', '%b ''%y')", "Feb '24"),
        ("SELECT strftime(ts, '%Q') FROM #", "unknown specifier %Q in the time format"),
        ("SELECT date_diff('day', DATE '2024-01-31', ts), date_diff('months', DATE '2024-01-31', ts) FROM #", "0|0\n1|1\n29|1"),
        (
            "SELECT last_day(ts), dayname(ts), date(time_bucket(INTERVAL '7' DAY, ts)) FROM # WHERE id = 2",
            "2024-02-29|Thursday|2024-01-29",
        ),
        ("SELECT date(time_bucket(INTERVAL '3' MONTH, max(ts))), epoch(epoch_ms(1500)) FROM #", "2024-01-01|1.5"),
        (r#"SELECT json_extract_string('{"a": {"b": "x"}}', '$.a.b'), string_split('a,b', ',')[2]"#, "x|b"),
    ]);
}

#[test]
fn an_alias_does_not_hide_its_column() {
    assert_answers(&[
        ("SELECT -id AS id FROM # ORDER BY id + 0", "-1\n-2\n-3"),
        ("SELECT -id AS id FROM # ORDER BY id", "-3\n-2\n-1"),
        ("WITH t AS (FROM #) FROM (SELECT -id AS amount FROM t ORDER BY amount + 0 LIMIT 1)", "-1"),
        ("SELECT city, sum(id) AS id FROM # GROUP BY 1 ORDER BY sum(id)", "Rome|2\nOslo|4"),
        ("SELECT city, min(id) AS id FROM # GROUP BY ALL ORDER BY count(id), 1", "Rome|2\nOslo|1"),
        ("SELECT city, sum(id) AS id FROM # GROUP BY 1 ORDER BY -id", "Oslo|4\nRome|2"),
        ("SELECT city, sum(id) AS id FROM # GROUP BY 1 HAVING id > 3 AND min(id) = 1", "Oslo|4"),
        ("SELECT -id AS id FROM # GROUP BY id HAVING id > 2", "-3"),
        ("SELECT strftime(ts, '%b') ts FROM # ORDER BY month(ts)", "Jan\nFeb\nFeb"),
        ("SELECT * REPLACE (-id AS id) FROM (SELECT id FROM #) ORDER BY id + 0", "-1\n-2\n-3"),
        ("SELECT id, * FROM '@/more.csv'", "9|Bern|9"),
    ]);
}

#[test]
fn everyday_duckdb_expressions_work() {
    assert_answers(&[
        ("SELECT sum(b), sum(b = 'true'), sum(b = 0), sum(b = 2) FROM (SELECT id > 1 AS b FROM #)", "2|2|1|0"),
        ("SELECT -7 // 2, 2 ** 3 = 8, city[2:3], city[-2:], city[:-9], city[1] FROM # LIMIT 1", "-3|true|sl|lo||O"),
        (
            "SELECT 'b' IN t.l, 'b' NOT IN l, 3 IN [1, 2], position('b' IN l[2]) FROM (SELECT ['a', 'b'] l) t",
            "true|false|false|1",
        ),
        ("SELECT user.*, user->>'name', to_json(user) FROM '@/e.json'", r#"a|a|{"name":"a"}"#),
        (
            "SELECT mode(city), quantile(id, [0, 0.34, 1]), quantile(amount, 0.5), typeof(sum(id)) FROM #",
            "Oslo|[1, 2, 3]|2.5|BIGINT",
        ),
        ("SELECT mode() WITHIN GROUP (ORDER BY amount) FROM # GROUP BY city ORDER BY 1 DESC", "\n2.5"),
        ("SELECT any_value(x), mode(x) FROM (VALUES (5), (9), (2)) t (x)", "5|5"),
        ("SELECT quantile(id, 2) FROM #", "a quantile must be between 0 and 1"),
        ("SELECT printf('%-5s%03d %5.2f%%', city, -id, amount), weekday(ts), isodow(ts) FROM # LIMIT 1", "Oslo -01  2.50%|3|3"),
        ("WITH RECURSIVE t(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM t WHERE n < 4) SELECT sum(n) FROM t", "10"),
        ("FROM # a ASOF JOIN # b ON a.ts > b.ts", "ASOF, temporal and lookup joins are only supported in jobs"),
        ("PIVOT # ON city", "PIVOT is not supported"),
    ]);

    let error = ask_in(&mut session(), r#"FROM (SELECT 'a' AS note) WHERE note = "north""#).unwrap_err();
    assert!(error.hint.unwrap().contains("single quotes: 'north'"));
}

#[test]
fn lateral_joins_and_row_subqueries_work() {
    assert_answers(&[
        (
            "SELECT a.id, x.id FROM # a LEFT JOIN LATERAL (FROM # b WHERE b.ts < a.ts ORDER BY b.ts DESC LIMIT 1) x ON true ORDER BY 1",
            "1|\n2|1\n3|2",
        ),
        ("SELECT id FROM # WHERE (id, amount) NOT IN (SELECT id, 2.5 FROM #)", "3"),
        ("SELECT x, n FROM (SELECT [7, 8] l), UNNEST(l) WITH ORDINALITY u (x, n)", "7|1\n8|2"),
        ("SELECT id FROM # a ORDER BY (SELECT count(*) FROM # b WHERE b.city = a.city), id", "2\n1\n3"),
    ]);
}

#[test]
fn create_table_as_stores_rows_within_the_memory_limit() {
    let options = BatchOptions { memory_bytes: 1 << 20, ..session().options };
    let mut session = BatchSession::new(options).unwrap();
    let mut ask = |sql| ask_in(&mut session, sql);
    let first = ask("CREATE TABLE t AS SELECT random() AS r; FROM t").unwrap();
    assert_eq!(ask("CREATE OR REPLACE TABLE t AS FROM range(1000000)").unwrap_err().code, Code::MemoryExceeded);
    assert_eq!(ask("CREATE OR REPLACE TABLE t AS FROM t; CREATE VIEW v AS FROM t; FROM v").unwrap(), first);
    assert_eq!(ask("SHOW TABLES").unwrap(), "t\nv");
    assert_eq!(ask("DROP TABLE t; FROM t").unwrap_err().code, Code::UnknownTable);
}

#[test]
fn outer_joins_and_subqueries_give_the_rows_of_a_job() {
    assert_answers(&[
        ("SELECT id, m.city FROM # o RIGHT JOIN '@/more.csv' m USING (id)", "9|Bern"),
        ("SELECT sum(id) FROM (SELECT * FROM # NATURAL FULL JOIN '@/more.csv')", "15"),
        ("SELECT * FROM (SELECT * EXCEPT (city), id + 1 FROM '@/more.csv') a JOIN '@/more.csv' b USING (id)", "9|10|Bern"),
        ("SELECT * FROM (SELECT id, sum(id) FROM '@/more.csv' GROUP BY id) a, '@/more.csv' b", "9|9|Bern|9"),
        (
            "SELECT * FROM (SELECT * EXCEPT (y) FROM (SELECT 7 AS x, 0 AS id, 1 AS y)) z NATURAL FULL JOIN (SELECT 2 AS id) a WHERE x = 7",
            "0|7",
        ),
        (
            "SELECT * EXCLUDE (y) REPLACE (id + x AS x) FROM ((SELECT 7 AS x, 1 AS id) z LEFT JOIN (SELECT 2 AS id, 3 AS y) a USING (id))",
            "8|1",
        ),
        ("SELECT * EXCEPT (y) REPLACE (5 AS x) FROM (SELECT 1 AS id, 2 AS x) a, (SELECT 3 AS id, 4 AS y) b", "1|5|3"),
        (
            "SELECT * FROM ((SELECT 1 AS id) a CROSS JOIN (SELECT 2 AS x) b) z FULL JOIN (SELECT 3 AS id) c USING (id) ORDER BY id",
            "2|1\n|3",
        ),
        (
            "SELECT * FROM (# a CROSS JOIN (SELECT 2 AS x) b) z NATURAL LEFT JOIN '@/more.csv' c",
            "an outer join with USING or NATURAL is not supported here",
        ),
        ("SELECT (SELECT count(*) FROM # a LEFT JOIN # b ON b.id = a.id AND b.id = t.id) FROM # t", "3\n3\n3"),
        (
            "SELECT u.id FROM (SELECT ARRAY[2, 7] AS l) t, UNNEST(l) u (id) WHERE EXISTS (SELECT 1 FROM # o WHERE o.id = u.id)",
            "2",
        ),
    ]);
}

#[test]
fn subqueries_follow_the_standard_for_nulls_and_empty_input() {
    assert_answers(&[
        ("SELECT id FROM # a WHERE 0 IN (SELECT count(*) FROM # b WHERE b.id = a.id + 1)", "3"),
        ("SELECT id FROM # a WHERE id NOT IN (SELECT nullif(b.id, 2) FROM # b WHERE b.id < a.id) ORDER BY 1", "1\n2"),
        ("SELECT count(*) FROM # WHERE 7 NOT IN (SELECT nullif(id, 2) FROM #)", "0"),
        ("SELECT count(*) FROM # a JOIN # b ON (b.id IN (SELECT nullif(id, 2) FROM #)) IS NULL", "3"),
        ("SELECT (SELECT regr_count(b.id, b.id) FROM # b WHERE b.id = a.id + 1) FROM # a ORDER BY id", "1\n1\n0"),
        ("SELECT (SELECT map(['k'], [b.id]) FROM # b WHERE b.id = a.id) FROM # a WHERE id = 2", "{k: 2}"),
    ]);
}

#[test]
fn subqueries_do_not_evaluate_random_outer_rows_twice() {
    let over_random = |subquery| format!("SELECT ({subquery}) FROM (SELECT id, random() AS r FROM #) a ORDER BY id");
    let refusal = "a subquery of this form cannot read outer rows that depend on random() or another volatile function";
    assert_answers(&[
        (&over_random("SELECT count(*) FROM # b WHERE b.id > a.r"), refusal),
        (&over_random("SELECT count(*) FROM # b WHERE b.id > a.id"), "2\n1\n0"),
        (
            "SELECT count((SELECT max(6 / y) FROM range(1, 99) b (y) WHERE y = x))
             FROM (SELECT x FROM range(1, 99) t (x) ORDER BY random() LIMIT 20) a",
            "20",
        ),
    ]);
}

#[test]
fn many_correlated_subqueries_run_or_are_refused() {
    let repeated = |text: &str, separator| (0..30).map(|n| text.replace('?', &n.to_string())).collect::<Vec<_>>().join(separator);
    let counts = repeated("(SELECT count(*) FROM # b WHERE b.id < a.id AND b.id <> ?) AS c?", ", ");
    let tests = repeated("EXISTS (SELECT 1 FROM # b WHERE b.id < a.id GROUP BY b.city HAVING count(*) > ?)", " AND ");
    assert_answers(&[
        (&format!("SELECT c1, c29 FROM (SELECT {counts} FROM # a WHERE id = 3)"), "1|2"),
        (&format!("SELECT id FROM # a WHERE {tests}"), "the correlated subqueries expand to more than 2000 operators"),
    ]);
}

#[test]
fn a_distinct_aggregate_may_repeat_its_argument() {
    assert_answers(&[("SELECT covar_samp(DISTINCT id, id) FROM #", "1.0")]);
}

#[test]
fn percentiles_interpolate_with_the_whole_fraction() {
    let dir = folder(&[]);
    for (list, wanted) in [
        ("round(quantile_cont(x, 0.95), 6)", "900000.0"),
        ("percentile_cont(0.25) WITHIN GROUP (ORDER BY x DESC)", "500000.0"),
        ("quantile_cont(DISTINCT x, 0.5)", "500000.0"),
        ("quantile_cont(x, 1), quantile_cont(x, 0.5) FILTER (WHERE x < 0)", "1000000.0|"),
        ("quantile_cont(x, 0.5) OVER (ORDER BY x ROWS 1 PRECEDING)", "0.0\n0.0\n500000.0\n1000000.0"),
    ] {
        let sql = format!("SELECT {list} FROM (VALUES (0), (0), (1000000), (NULL)) t(x)");
        assert_eq!(ask(dir.path(), &sql).unwrap().trim_end(), wanted, "{sql}");
    }
}

const TIMED_ORDERS: &str = r#"{"id": 1, "region": "north", "amount": 12.50, "at": "2026-01-01 12:00:05"}
{"id": 2, "region": "south", "amount": 3.00,  "at": "2026-01-01 12:00:40"}
{"id": 3, "region": "north", "amount": 7.25,  "at": "2026-01-01 12:01:10"}
{"id": 4, "region": "north", "amount": 1.00,  "at": "2026-01-01 12:00:59"}
"#;

/// A query and a job give the same rows.
#[test]
fn queries_and_jobs_agree() {
    use crate::runtime::{Job, JobOptions};

    let dir = folder(&[("orders.jsonl", TIMED_ORDERS)]);
    let table = format!(
        "CREATE TABLE orders (id BIGINT, region STRING, amount DECIMAL(10, 2), at TIMESTAMP(3),
             WATERMARK FOR at AS at - INTERVAL '15' SECOND) WITH (connector = 'filesystem', path = '{}', format = 'json');",
        dir.path().join("orders.jsonl").display()
    );

    for query in [
        "SELECT window_start, region, count(*), sum(amount) FROM TUMBLE(orders, at, INTERVAL '1' MINUTE) GROUP BY window_start, region",
        "SELECT * FROM HOP(TABLE orders, DESCRIPTOR(at), INTERVAL '30' SECOND, INTERVAL '1' MINUTE)",
        "WITH o AS (SELECT * FROM orders) SELECT w.window_end, max(w.id)
         FROM CUMULATE(o, at, INTERVAL '1' MINUTE, INTERVAL '3' MINUTE) w GROUP BY w.window_end",
        "SELECT TUMBLE_END(at, INTERVAL '1' MINUTE), count(*) FROM orders GROUP BY TUMBLE(at, INTERVAL '1' MINUTE)",
        "SELECT * FROM SESSION(TABLE orders PARTITION BY region, DESCRIPTOR(at), INTERVAL '54' SECOND)",
        "SELECT window_start, window_end, count(*) FROM SESSION(orders, at, INTERVAL '20' SECOND) WHERE id <> 2
         GROUP BY window_start, window_end",
        "SELECT lower(region), SESSION_START(at, INTERVAL '54' SECOND), SESSION_END(at, INTERVAL '54' SECOND), sum(amount)
         FROM orders o WHERE o.id <> 4 GROUP BY lower(region), SESSION(at, INTERVAL '54' SECOND)",
        "SELECT first_value(x), last_value(x) FROM (VALUES (3), (1), (2)) t (x)",
        "SELECT region, first_value(id), last_value(id) FROM orders GROUP BY region",
        "SELECT count_if(amount > 5), max(strftime(at, '%Y-%m %H')) FROM orders",
        "SELECT id, generate_series(1, id) FROM orders",
        "SELECT REGION, SUM(AMOUNT) AS AMOUNT FROM ORDERS GROUP BY REGION HAVING SUM(AMOUNT) > 5",
        "SELECT max(6 / (id - 1)) FILTER (WHERE id > 1) FROM orders",
        "SELECT CAST(ROW(id, region) AS ROW<a BIGINT, b STRING>) AS r FROM orders",
    ] {
        let sql = format!("{table} {query}");
        let plan =
            crate::plan::Planner::new().collect_results(true).plan(&sql).unwrap_or_else(|errors| panic!("{query}: {errors}"));
        Job::start(plan.graph, JobOptions { cores: 1, pin: false, ..JobOptions::default() }).wait().unwrap();

        let result = plan.results[0].rows().unwrap();
        let row = |at| result.rows.columns().iter().map(|c| array_value_to_string(c, at).unwrap()).collect::<Vec<_>>().join("|");
        let mut of_job: Vec<String> = (0..result.num_rows()).map(row).collect();
        let answer = ask_in(&mut session(), &sql).unwrap_or_else(|error| panic!("{query}: {error}"));
        let mut of_query: Vec<&str> = answer.lines().collect();

        of_job.sort();
        of_query.sort_unstable();
        assert!(!of_query.is_empty());
        assert_eq!(of_query, of_job, "{query}");
    }

    let windows =
        "SELECT count(*) FROM TUMBLE('@/orders.jsonl', at, INTERVAL '1' MINUTE) GROUP BY window_end ORDER BY window_end";
    assert_eq!(ask(dir.path(), windows).unwrap(), "3\n1\n");

    let sessions =
        "SELECT count(*) FROM SESSION('@/orders.jsonl', at, INTERVAL '20' SECOND) GROUP BY window_end ORDER BY window_end";
    assert_eq!(ask(dir.path(), sessions).unwrap(), "1\n3\n");
    assert_eq!(ask_in(&mut session(), "SET 'plan.version' = '1'; SELECT generate_series(1, 2)").unwrap(), "[1, 2]\n");
}

#[test]
fn views_that_double_are_rejected_without_being_expanded() {
    let dir = folder(&[("t.csv", "k\n1\n")]);
    let mut session = session();
    let view = |n: usize| format!("CREATE VIEW v{n} AS SELECT * FROM v{0} UNION ALL SELECT * FROM v{0};", n - 1);
    let first = format!("CREATE VIEW v0 AS SELECT * FROM '{}';", dir.path().join("t.csv").display());
    let small: String = (1..=5).map(view).collect();
    assert_eq!(ask_in(&mut session, &format!("{first} {small} SELECT sum(K) FROM v5")).unwrap(), "32\n");

    // Expanding a view would now fail.
    fs::remove_file(dir.path().join("t.csv")).unwrap();
    assert_eq!(ask_in(&mut session, &(6..=20).map(view).collect::<String>()).unwrap_err().code, Code::QueryTooLarge);
}
