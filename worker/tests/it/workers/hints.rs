//! A job that follows the advice of an error resumes with its state: in one process, on several workers and in a pod.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use super::pods::Pods;
use super::{holds, lines, until};

const DEAD_LETTERS: &str = "CREATE TABLE bad (code STRING) WITH ('connector' = 'filesystem', 'path' = 'bad', 'format' = 'csv');";
const TO_DEAD_LETTERS: &str = ", 'on_error' = 'dead_letter(bad)'";
const SUM: &str = "SELECT k, sum(v) FROM t GROUP BY k";

/// The job of `data/released-volumes`, which sums the files in `in`.
fn job(settings: &str, options: &str) -> String {
    include_str!("../../data/released-volumes/job.sql").replace("/* settings */", settings).replace("/* options */", options)
}

fn record(v: &str) -> String {
    format!("{{\"k\": \"a\", \"v\": {v}, \"ts\": \"2026-01-01 00:00:00\"}}\n")
}

fn feed(folder: &Path, content: impl AsRef<[u8]>) {
    fs::create_dir_all(folder.join("in")).unwrap();
    let number = fs::read_dir(folder.join("in")).unwrap().count() + 1;
    feed_as(folder, &number.to_string(), content);
}

fn feed_as(folder: &Path, name: &str, content: impl AsRef<[u8]>) {
    let input = folder.join("in");
    fs::write(input.join(".next"), content).unwrap();
    fs::rename(input.join(".next"), input.join(name)).unwrap();
}

/// Waits until the changes in `out` add up to one row with this total. A job that began again would leave two.
#[track_caller]
fn await_total(folder: &Path, total: i64, log: impl Fn() -> String) {
    until("the total", || {
        // A global aggregate is NULL until its first row.
        let mut rows = BTreeMap::<Option<i64>, i64>::new();
        for line in lines(&folder.join("out")) {
            let change: Value = serde_json::from_str(&line).unwrap();
            let weight = if matches!(change["op"].as_str(), Some("+I" | "+U")) { 1 } else { -1 };
            *rows.entry(change["data"]["total"].as_i64()).or_default() += weight;
        }
        rows.retain(|_, weight| *weight != 0);

        let log = log();
        assert!(!log.contains("TR-4002"), "{log}");
        holds(rows == BTreeMap::from([(Some(total), 1)]), (rows, log))
    });
}

/// `tiderace run`, which is killed when this is dropped.
struct Run {
    child: Child,
    folder: PathBuf,
}

impl Run {
    fn start(folder: &Path, sql: &str, flags: &[&str]) -> Self {
        fs::write(folder.join("job.sql"), sql).unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_tiderace"))
            .args(["--log", "json", "run", "job.sql", "--cores", "1"])
            .args(flags)
            .current_dir(folder)
            .envs([("TMPDIR", folder), ("XDG_RUNTIME_DIR", folder)])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(folder.join("log")).unwrap())
            .spawn();
        Self { child: child.unwrap(), folder: folder.to_owned() }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap()
    }

    #[track_caller]
    fn await_total(&self, total: i64) {
        await_total(&self.folder, total, || self.log());
    }

    #[track_caller]
    fn await_error(mut self, parts: &[&str]) {
        let status = until("an error", || self.child.try_wait().unwrap().ok_or(parts));
        assert!(!status.success() && parts.iter().all(|part| self.log().contains(part)), "{parts:?}: {}", self.log());
    }

    /// Takes a last checkpoint, and publishes it.
    fn stop(mut self) {
        super::signal(self.child.id(), rustix::process::Signal::TERM);
        until("the end", || self.child.try_wait().unwrap().ok_or(()));
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}

/// A job has a total of 40 and fails on its second file. With the advised change it reaches 42.
struct Case {
    /// The code, and what the output advises.
    error: &'static [&'static str],
    /// Replacements in the job's text.
    replaced: &'static [(&'static str, &'static str)],
    files: [Vec<u8>; 2],
    /// Settings and options, before and after.
    before: (&'static str, &'static str),
    after: (&'static str, &'static str),
}

impl Case {
    fn json(error: &'static [&'static str], second: String, after: (&'static str, &'static str)) -> Self {
        Self { error, replaced: &[], files: [record("40").into(), second.into()], before: ("", ""), after }
    }

    fn csv(error: &'static [&'static str], second: &[u8], options: &'static str) -> Self {
        let files = [b"a,40,2026-01-01 00:00:00\n".to_vec(), second.to_vec()];
        Self { error, replaced: &[("'json'", "'csv'")], files, before: ("", ""), after: ("", options) }
    }

    fn follow(&self, flags: &[&str]) {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let has_dead_letters = |(settings, options): (&str, &str)| [settings, options].concat().contains("dead_letter");
        let start = |(settings, options): (&str, &str)| {
            let table = if has_dead_letters((settings, options)) { DEAD_LETTERS } else { "" };
            let sql = job(&format!("{settings}{table}"), options);
            Run::start(folder, &self.replaced.iter().fold(sql, |sql, (old, new)| sql.replace(old, new)), flags)
        };

        feed(folder, &self.files[0]);
        let run = start(self.before);
        run.await_total(40);
        feed(folder, &self.files[1]);
        run.await_error(self.error);

        let run = start(self.after);
        run.await_total(42);
        run.stop();

        let expected = if has_dead_letters(self.after) { &self.error[..1] } else { &[] };
        assert_eq!(lines(&folder.join("bad")), expected);
    }
}

fn bad_record() -> Case {
    Case::json(&["TR-3100", "'on_error' = 'dead_letter("], format!("test\n{}", record("2")), ("", TO_DEAD_LETTERS))
}

#[test]
fn the_advice_for_bad_records_keeps_the_checkpoint() {
    let long = record(&format!("2, \"x\": \"{}\"", "x".repeat(200)));
    let iso = record("2").replace("01 00", "01T00");
    for case in [
        bad_record(),
        Case {
            before: ("", ", 'max-record-size' = '111 B'"),
            ..Case::json(&["TR-3102", "max-record-size"], long, ("", ", 'max-record-size' = '1 KiB'"))
        },
        Case {
            before: ("", ", 'json.timestamp-format.standard' = 'SQL'"),
            ..Case::json(&["TR-3105", "timestamp-format.standard"], iso, ("", ""))
        },
        Case {
            before: ("", ", 'json.fail-on-unknown-field' = 'true'"),
            ..Case::json(&["TR-3104"], record("2, \"x\": 1"), ("", ""))
        },
        Case::csv(
            &["TR-3105", "csv.null-literal"],
            b"a,\\N,2026-01-01 00:00:00\na,2,2026-01-01 00:00:00\n",
            ", 'csv.null-literal' = '\\N'",
        ),
        Case::csv(&["TR-3103", "csv.field-delimiter"], b"a;2;2026-01-01 00:00:00\n", ", 'csv.field-delimiter' = ';'"),
        Case::csv(&["TR-3104"], b"a,2,2026-01-01 00:00:00,more\n", ", 'csv.ignore-trailing-unmappable' = 'true'"),
        Case {
            replaced: &[("'json'", "'csv'"), (SUM, "SELECT left(k, 1), sum(v) FROM t GROUP BY left(k, 1)")],
            ..Case::csv(&["TR-3101", "encoding"], b"a caf\xe9,2,2026-01-01 00:00:00\n", ", 'encoding' = 'windows-1252'")
        },
    ] {
        case.follow(&[]);
    }
}

#[test]
fn the_advice_for_bad_rows_keeps_the_checkpoint() {
    let change = |op: &str, v: &str| format!("{{\"op\": \"{op}\", \"data\": {}}}\n", record(v).trim_end());
    let both = |first: String| first + &record("2");
    for case in [
        Case {
            replaced: &[("sum(v)", "sum(v * v / v)")],
            ..Case::json(&["TR-2002", "on_error"], both(record("0")), ("SET 'on_error' = 'dead_letter(bad)';", ""))
        },
        Case::json(&["TR-3105", "on_error"], both(record("true")), ("SET 'on_error' = 'skip';", "")),
        Case {
            before: ("SET 'time.max_future' = '36500 d';", ""),
            ..Case::json(&["TR-2005"], record("2").replace("2026", "2200"), ("SET 'time.max_future' = '99999 d';", ""))
        },
        Case {
            // The sink's check is a node before the second aggregation.
            replaced: &[
                ("t (k STRING", "t (k VARCHAR(1)"),
                ("o (k STRING", "o (k VARCHAR(1)"),
                (SUM, "SELECT min(k), sum(v) FROM t; CREATE MATERIALIZED VIEW m AS SELECT v, count(*) AS n FROM t GROUP BY v"),
            ],
            ..Case::json(
                &["TR-2010"],
                record("2").replace("\"a\"", "\"ab\""),
                ("SET 'table.exec.sink.type-length-enforcer' = 'ignore';", ""),
            )
        },
        Case {
            replaced: &[(SUM, "SELECT a.k, sum(a.v) FROM t a JOIN t b ON a.v - b.v = 0 GROUP BY a.k")],
            before: ("SET 'join.cross.max-rows' = '1';", ""),
            ..Case::json(&["raise 'join.cross.max-rows'"], record("2"), ("SET 'join.cross.max-rows' = '2';", ""))
        },
        Case {
            replaced: &[("'json'", "'changelog-json'"), (SUM, "SELECT k, v FROM t ORDER BY v DESC LIMIT 1")],
            files: [change("+I", "40").into(), (change("-D", "7") + &change("+I", "42")).into()],
            ..Case::json(&["TR-2006", "lenient"], String::new(), ("SET 'consistency' = 'lenient';", ""))
        },
    ] {
        case.follow(&[]);
    }
}

/// Another `format` or `compression` would also apply to the files that were read, so only a new job is advised to set them.
#[test]
fn the_advice_for_a_file_of_another_kind_keeps_the_checkpoint() {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(record("2").as_bytes()).unwrap();

    for (advice, content, name, corrected) in [
        ("add the extension .gz, or in a new job", gzip.finish().unwrap(), "2", "2.gz"),
        ("remove its extension, or in a new job", record("2").into_bytes(), "2.gz", "2"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let sql = job("", "");
        feed(folder, record("40"));
        let run = Run::start(folder, &sql, &[]);
        run.await_total(40);
        feed_as(folder, name, content);
        run.await_error(&[advice]);
        fs::rename(folder.join("in").join(name), folder.join("in").join(corrected)).unwrap();
        Run::start(folder, &sql, &[]).await_total(42);
    }

    let error = &["TR-3100", "a new job with 'format' = 'csv'", "'on_error' = 'dead_letter("];
    Case::json(error, format!("a,2\n{}", record("2")), ("", TO_DEAD_LETTERS)).follow(&[]);
}

#[test]
fn more_memory_or_a_state_directory_keeps_the_checkpoint() {
    let sql = job("", "").replace(SUM, "SELECT 'a', count(DISTINCT k) + 1000 * sum(v) FROM t");
    let keys: String = (0..2000).map(|k| record("0").replace("\"a\"", &format!("\"{k:04000}\""))).collect();
    for advised in [&["--memory", "256Mi"][..], &["--memory", "4Mi", "--state-dir", "state"]] {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        feed(folder, record("40"));
        let run = Run::start(folder, &sql, &["--memory", "4Mi"]);
        run.await_total(40_001);
        feed(folder, &keys);
        run.await_error(&["TR-2009", advised[advised.len() - 2]]);
        Run::start(folder, &sql, advised).await_total(42_001);
    }
}

#[test]
fn a_larger_lookup_cache_keeps_the_checkpoint() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let start = |size: &str| {
        let table = format!(
            "CREATE TABLE d (k STRING, factor BIGINT)
               WITH ('connector' = 'filesystem', 'path' = 'd.csv', 'format' = 'csv', 'lookup.cache.max-size' = '{size}');"
        );
        let query = "SELECT t.k, sum(v * factor) FROM t JOIN d FOR SYSTEM_TIME AS OF PROCTIME() ON t.k = d.k GROUP BY t.k";
        Run::start(folder, &job(&table, "").replace(SUM, query), &[])
    };

    fs::write(folder.join("d.csv"), "a,1\n").unwrap();
    feed(folder, record("40"));

    let run = start("1 KiB");
    run.await_total(40);
    run.stop();
    fs::write(folder.join("d.csv"), "a,1\n".to_owned() + &"b,1\n".repeat(1000)).unwrap();
    feed(folder, record("2"));
    start("1 KiB").await_error(&["TR-2030", "raise the table's 'lookup.cache.max-size'"]);
    start("1 MiB").await_total(42);
}

/// The errors that advise these take four billion rows in a tick, a gigabyte of positions, or a full disk.
#[test]
fn a_shorter_tick_or_checkpoint_interval_keeps_the_checkpoint() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    for (sql, total) in [(job("", ""), 1), (job("SET 'engine.tick' = '10 ms';", "").replace("100 ms", "50 ms"), 2)] {
        feed(folder, record("1"));
        let run = Run::start(folder, &sql, &[]);
        run.await_total(total);
        run.stop();
    }
}

#[test]
fn workers_keep_their_checkpoint_too() {
    bad_record().follow(&["--workers", "2"]);
}

#[test]
fn options_can_be_removed_again_but_the_query_cannot_change() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let first = job(DEAD_LETTERS, &format!("{TO_DEAD_LETTERS}, 'scan.watermark.idle-timeout' = '1234 ms'"));
    for (sql, flags, total) in [(&first, &[][..], 1), (&job("", ""), &[], 2), (&job("", ""), &["--set", "on_error=skip"], 3)] {
        feed(folder, record("1"));
        let run = Run::start(folder, sql, flags);
        run.await_total(total);
        run.stop();
        Run::start(folder, &sql.replace("sum(v)", "max(v)"), flags).await_error(&["TR-4002"]);
    }
}

#[test]
fn consistency_cannot_add_a_node_that_needs_the_earlier_rows() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let sql = job("SET 'plan.version' = '1';", "").replace("'json'", "'changelog-json'");
    for total in [1, 2] {
        feed(folder, format!("{{\"op\": \"+I\", \"data\": {}}}\n", record("1").trim_end()));
        let run = Run::start(folder, &sql, &[]);
        run.await_total(total);
        run.stop();
        Run::start(folder, &sql, &["--set", "consistency=lenient"]).await_error(&["TR-4002", "consistency"]);
    }
}

/// Runs each job in turn on a volume of release 6ed19fd, and adds 1 to its total.
fn resume_released_volume(name: &str, jobs: &[String]) {
    let mut pods = Pods::new(1);
    let folder = pods.path(0, "");
    pods.set_job("");

    let archive = crate::root().join(format!("worker/tests/data/released-volumes/{name}.tar.gz"));
    assert!(Command::new("tar").arg("-xzf").arg(archive).current_dir(&folder).status().unwrap().success());

    for (sql, total) in jobs.iter().zip(41..) {
        feed(&folder, record("1"));
        pods.set_job(sql);
        pods.epoch += 1;
        pods.start(0);
        await_total(&folder, total, || pods.log(0));
        pods.terminate_all();
    }

    let revisions =
        fs::read_dir(folder.join("work/checkpoints")).unwrap().filter(|entry| entry.as_ref().unwrap().path().is_dir());
    assert_eq!(revisions.count(), 1);
}

#[test]
fn a_pod_resumes_a_released_volume_that_has_such_options() {
    let options = |size: &str| format!(", 'max-record-size' = '{size}', 'scan.watermark.idle-timeout' = '30 s'");
    let unchanged = job("SET 'on_error' = 'skip';", &options("1 KiB"));
    resume_released_volume("with-options", &[unchanged.clone(), job("", ""), unchanged]);
    // The upgrade and the edit come at once.
    resume_released_volume("with-options", &[job("SET 'on_error' = 'skip';", &options("3 MiB")), job("", "")]);
}

#[test]
fn a_pod_adds_such_options_to_a_released_volume() {
    resume_released_volume("plain", &[job(DEAD_LETTERS, TO_DEAD_LETTERS), job("", ", 'max-record-size' = '8 MiB'")]);
}

#[test]
fn several_pods_keep_their_checkpoint() {
    let mut pods = Pods::new(2);
    let root = pods.root();
    let absolute = |sql: String| {
        ["in", "out", "bad"]
            .iter()
            .fold(sql, |sql, name| sql.replace(&format!("'{name}'"), &format!("'{}/{name}'", root.display())))
    };

    for (sql, total) in [(job("SET 'on_error' = 'skip';", ""), 1), (job(DEAD_LETTERS, TO_DEAD_LETTERS), 2)] {
        feed(&root, format!("test\n{}", record("1")));
        pods.set_job(&absolute(sql));
        pods.epoch += 1;
        pods.start_all();
        await_total(&root, total, || pods.log(0));
        until("the dead letter", || holds(total == 1 || !lines(&root.join("bad")).is_empty(), pods.log(0)));
        pods.terminate_all();
    }

    assert_eq!(lines(&root.join("bad")), ["TR-3100"]);
}

#[test]
fn dead_letters_are_added_to_a_checkpoint_without_a_catalog() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let data = crate::root().join("worker/tests/data/first-layout");
    assert!(Command::new("cp").arg("-r").arg(data.join(".")).arg(folder).status().unwrap().success());

    let sql =
        format!("SET 'on_error' = 'dead_letter(bad)'; {DEAD_LETTERS} {}", fs::read_to_string(data.join("job.sql")).unwrap());
    let reading = r#"{"before":null,"after":{"id":9,"station":"hill","sensor":"a","temp":0.5,"us":1,"price":"8.00"},"op":"c"}"#;
    feed(folder, format!("test\n{reading}\n"));

    let run = Run::start(folder, &sql, &["--checkpoint-dir", "checkpoints"]);
    let has_third = || lines(&folder.join("out/sums")).iter().any(|line| line.contains(r#""station":"hill","n":3"#));
    until("the third reading", || holds(has_third() && lines(&folder.join("bad")) == ["TR-3100"], run.log()));
}

#[cfg(feature = "postgres")]
#[test]
fn a_dead_letter_table_in_postgresql_can_be_added() {
    let server = super::postgres::Server::start();
    let folder = server.home.path();
    let port = server.port;
    server.run("sql", "CREATE TABLE bad (code text)");

    let table = format!(
        "CREATE TABLE bad (code STRING) WITH ('connector' = 'jdbc', 'url' = 'jdbc:postgresql://127.0.0.1:{port}/tiderace',
           'username' = 'tiderace', 'password' = 'tiderace', 'table-name' = 'bad');"
    );
    for (sql, text, total) in [(job("", ""), "", 1), (job(&table, TO_DEAD_LETTERS), "test\n", 2)] {
        feed(folder, format!("{text}{}", record("1")));
        let run = Run::start(folder, &sql, &[]);
        run.await_total(total);
        run.stop();
    }

    assert_eq!(server.run("sql", "TABLE bad"), "TR-3100");
}
