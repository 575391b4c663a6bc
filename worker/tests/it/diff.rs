//! `tiderace diff`: its verdicts, its last line and its exit code, and that a start agrees with them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use crate::{Outcome, tiderace};

pub const TOTALS: &str = "SELECT region, sum(amount) AS total FROM orders GROUP BY region";

/// A watched folder of orders, and the checkpoints of jobs over it.
pub struct Site(TempDir);

/// A job's process, killed when this is dropped.
pub struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        self.0.wait().unwrap();
    }
}

impl Site {
    pub fn new() -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        std::fs::create_dir(site.path("orders")).unwrap();
        let rows = "1,north,12.50,2026-01-01 12:00:05\n2,south,3.00,2026-01-01 12:00:40\n3,north,7.25,2026-01-01 12:01:10\n4,-,1.00,2026-01-01 12:01:20\n";
        std::fs::write(site.path("orders/first.csv"), rows).unwrap();
        site
    }

    pub fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Writes a job with this query in its fourth line, and returns its path.
    pub fn job(&self, name: &str, query: &str) -> String {
        let sql = format!(
            "SET 'engine.tick' = '10 ms'; SET 'checkpoint.interval' = '200 ms';
             CREATE TABLE orders (id BIGINT, region STRING, amount DECIMAL(10, 2), at TIMESTAMP(3), WATERMARK FOR at AS at)
               WITH (connector = 'filesystem', path = '{}', format = 'csv', 'csv.null-literal' = '-', 'source.monitor-interval' = '50 ms');
             {query};",
            self.path("orders")
        );
        std::fs::write(self.path(name), sql).unwrap();
        self.path(name)
    }

    /// Runs a job on one core, until `inspect state` with these arguments prints `text`.
    pub fn run_until(&self, job: &str, flags: &[&str], inspect: &[&str], text: &str) -> Running {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
        command.args(["run", job, "--cores", "1", "--checkpoint-dir", &self.path("checkpoints")]).args(flags);

        let mut running = Running(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap());
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            let state = self.inspect(inspect);
            if state.rows.contains(text) {
                return running;
            }
            assert!(running.0.try_wait().unwrap().is_none() && Instant::now() < deadline, "{}{}", state.rows, state.notes);
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Runs a job until a checkpoint has all orders.
    pub fn run(&self, job: &str) -> Running {
        self.run_until(job, &[], &[], "2026-01-01 12:01:20")
    }

    pub fn inspect(&self, arguments: &[&str]) -> Outcome {
        tiderace(&[&["inspect", "state", &self.path("checkpoints")], arguments].concat())
    }

    /// All files with their content.
    pub fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        fn add(folder: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) {
            for path in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
                files.insert(path.clone(), std::fs::read(&path).unwrap_or_default());
                if path.is_dir() {
                    add(&path, files);
                }
            }
        }

        let mut files = BTreeMap::new();
        add(self.0.path(), &mut files);
        files
    }
}

fn diff(old: &str, new: &str, flags: &[&str]) -> Outcome {
    tiderace(&[&["diff", old, new], flags].concat())
}

fn last_line(out: &Outcome) -> &str {
    out.rows.lines().last().unwrap_or(&out.notes)
}

#[test]
fn two_files_get_a_verdict_for_each_operator() {
    let site = Site::new();
    let old = site.job("old.sql", TOTALS);
    for (query, verdict) in [
        (TOTALS.replace("sum", "SUM"), "keep"),
        (TOTALS.replace("GROUP", "WHERE amount > 2 GROUP"), "forward"),
        (TOTALS.replace("sum", "max"), "partial"),
    ] {
        let new = site.job("new.sql", &query);
        let out = diff(&old, &new, &["--cores", "1", "--format", "json"]);
        let report: Value = serde_json::from_str(&out.rows).expect(&out.notes);
        let operators = report["operators"].as_array().unwrap();
        let groups = operators.iter().find(|one| one["name"].as_str().unwrap().starts_with("GroupAggregate")).unwrap();
        assert_eq!((&groups["verdict"], &groups["line"]), (&verdict.into(), &4.into()), "{report:#}");

        let starts = verdict != "partial";
        assert_eq!((out.exit, &report["starts"], report["flag"].is_null()), (i32::from(!starts), &starts.into(), starts));

        let text = diff(&old, &new, &["--cores", "1"]);
        let is_row = |line: &str| line.starts_with("the aggregation by region") && line.contains(verdict);
        assert!(text.exit == out.exit && text.rows.lines().any(is_row), "{}", text.rows);
        assert_eq!(last_line(&text) == "The job would start.", starts, "{}", text.rows);
    }
}

#[test]
fn a_start_needs_the_flag_that_the_last_line_names() {
    let site = Site::new();
    let old = site.job("old.sql", TOTALS);
    let new = site.job("new.sql", &TOTALS.replace(" FROM", ", max(id) AS last FROM"));
    drop(site.run(&old));
    let checkpoints = site.path("checkpoints");
    let before = site.files();

    let moved = diff(&checkpoints, &old, &["--workers", "3", "--cores", "2"]);
    assert!(moved.exit == 0 && moved.rows.contains("from 1 core to 3 workers × 2 cores"), "{}{}", moved.rows, moved.notes);
    let refused = diff(&checkpoints, &new, &["--cores", "1"]);
    let flag = last_line(&refused).strip_prefix("The job would start only with ").expect(&refused.rows);
    assert_eq!((refused.exit, diff(&checkpoints, &new, &["--cores", "1", flag]).exit), (1, 0));
    let other = diff(&checkpoints, &new, &["--cores", "1", "--allow-dropped-state=orders"]);
    assert!(other.exit == 1 && other.notes.contains("TR-4002") && last_line(&other).ends_with(flag), "{}", other.rows);
    assert!(site.files() == before, "diff has changed a file");

    let start = tiderace(&["run", &new, "--cores", "1", "--checkpoint-dir", &checkpoints]);
    assert!(start.exit == 1 && start.notes.contains("TR-4002"), "{}", start.notes);
    let id = flag.split_once('=').unwrap().1.split(',').next().unwrap();
    site.run_until(&new, &[flag], &["--operator", id], "max(id)");
}

#[test]
fn an_edit_that_no_flag_allows_says_why() {
    let site = Site::new();
    let old = site.job("old.sql", TOTALS);
    let new = site.job("new.sql", TOTALS);
    std::fs::write(&new, std::fs::read_to_string(&new).unwrap().replace("'csv', 'csv.null-literal' = '-'", "'json'")).unwrap();
    let out = diff(&old, &new, &["--allow-dropped-state"]);
    assert!(out.exit == 1 && out.rows.contains("refuse") && out.notes.contains("TR-4002"), "{}{}", out.rows, out.notes);
    assert_eq!(last_line(&out), "The job would not start.");
}

#[test]
fn errors_name_the_side_that_has_them() {
    let site = Site::new();
    let good = site.job("good.sql", TOTALS);
    let bad = site.job("bad.sql", "SELECT nothing FROM orders");
    for (old, new, flags, expected) in [
        (bad.as_str(), good.as_str(), &[][..], "bad.sql:4"),
        (&good, &bad, &[], "bad.sql:4"),
        (&site.path("orders"), &good, &[], "no checkpoint"),
        (&site.path("missing"), &good, &[], "TR-7001"),
        (&good, &good, &["--previous", &good], "only to checkpoints"),
    ] {
        let out = diff(old, new, flags);
        assert!(out.exit == 1 && out.rows.is_empty() && out.notes.contains(expected), "{expected}: {}", out.notes);
    }

    assert!(tiderace(&["diff", "--help"]).rows.contains("<OLD> <NEW>"));
}

const VIEWS: &str = "CREATE MATERIALIZED VIEW totals AS SELECT region, sum(amount) AS total FROM orders GROUP BY region;
    CREATE MATERIALIZED VIEW large AS SELECT id FROM orders WHERE amount > 5;
    CREATE MATERIALIZED VIEW seen AS SELECT count(*) AS n FROM orders";

#[test]
fn the_rows_that_an_edit_changes_are_counted_and_shown() {
    let site = Site::new();
    let old = site.job("old.sql", VIEWS);
    let edited = VIEWS.replace("orders GROUP", "orders WHERE amount < 10 AND id < 4 GROUP").replace("> 5", "> 2");
    let new = site.job("new.sql", &format!("{edited}; CREATE MATERIALIZED VIEW `a|b` AS SELECT id, rand() AS r FROM orders"));
    drop(site.run(&old));
    std::fs::write(site.path("orders/unread.csv"), "5,west,3.00,2026-01-01 12:02:00\n").unwrap();
    let before = site.files();
    let rows = |format| diff(&site.path("checkpoints"), &new, &["--rows", "--format", format]);

    let text = rows("text");
    for line in [
        "totals: 0 added, 1 removed, 1 changed of 3 rows",
        "  removed  region = NULL, total = '1.00'",
        "  changed  region = 'north': total is '7.25', not '19.75'",
        "large: 1 added, 0 removed, 0 changed of 2 rows",
        "  added    id = '2'",
        "seen: not edited",
        "a|b: not compared, because it uses the clock or a volatile function",
    ] {
        assert!(text.rows.lines().any(|found| found == line), "{line}\n{}{}", text.rows, text.notes);
    }

    let report: Value = serde_json::from_str(&rows("json").rows).unwrap();
    let totals = report["rows"].as_array().unwrap().iter().find(|result| result["name"] == "totals").unwrap();
    assert_eq!((&totals["new_rows"], &totals["examples"][1]["new"]["total"]), (&2.into(), &"7.25".into()), "{totals:#}");

    let markdown = rows("markdown").rows;
    assert!(markdown.contains("| a\\|b | not compared") && markdown.contains("\n    added    id = '2'\n"), "{markdown}");
    assert!(site.files() == before, "diff has changed a file");

    let files = diff(&old, &new, &["--rows"]).rows;
    assert!(files.contains("totals: not compared, because only a checkpoint tells how far to read `orders`"), "{files}");
}

#[test]
fn a_replay_is_offered_and_is_refused_once_a_file_is_gone() {
    let site = Site::new();
    let old = site.job("old.sql", TOTALS);
    let view = "CREATE MATERIALIZED VIEW most AS SELECT region, max(id) FROM orders GROUP BY region";
    let new = site.job("new.sql", &format!("{TOTALS}; {view}"));
    drop(site.run(&old));
    let checkpoints = site.path("checkpoints");

    let plain = diff(&checkpoints, &new, &[]);
    assert!(plain.exit == 1 && plain.rows.contains("With --replay"), "{}", plain.rows);
    let replayed = diff(&checkpoints, &new, &["--replay"]);
    assert!(replayed.exit == 0 && replayed.rows.contains(" replay "), "{}{}", replayed.rows, replayed.notes);

    let random = site.job("random.sql", &format!("{TOTALS}; {}", view.replace("max(id)", "max(rand())")));
    let refused = diff(&checkpoints, &random, &["--replay"]);
    assert!(refused.exit == 1 && refused.notes.contains("volatile"), "{}{}", refused.rows, refused.notes);

    std::fs::remove_file(site.path("orders/first.csv")).unwrap();
    for out in [diff(&checkpoints, &new, &["--replay"]), tiderace(&["run", &new, "--checkpoint-dir", &checkpoints, "--replay"])] {
        assert!(out.exit == 1 && out.notes.contains("TR-4016"), "{}{}", out.rows, out.notes);
    }
}
