//! Generators and files on several workers.

pub mod group;
pub mod sink_suite;

use std::fs;
use std::path::Path;

use tiderace_engine::Pipeline;
use tiderace_engine::connect::Connectors;
use tiderace_engine::error::Code;
use tiderace_engine::plan::Planner;

use group::Group;

fn table(head: &str, path: &Path, more: &str) -> String {
    format!("CREATE TABLE {head} WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = '{}'{more});", path.display())
}

/// The names of the files below a folder, with the lines of those that are published.
fn files(folder: &Path) -> Vec<(String, Vec<String>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if entry.path().is_dir() {
            found.extend(files(&entry.path()));
        } else if name.starts_with('.') {
            found.push((name, Vec::new()));
        } else {
            found.push((name, fs::read_to_string(entry.path()).unwrap().lines().map(str::to_owned).collect()));
        }
    }

    found
}

fn lines(folder: &Path) -> Vec<String> {
    let mut lines: Vec<_> = files(folder).into_iter().flat_map(|(_, lines)| lines).collect();
    lines.sort();
    lines
}

/// Writes ten numbers to each of these files.
fn write_numbers(folder: &Path, files: std::ops::Range<u64>) {
    fs::create_dir_all(folder).unwrap();
    for file in files {
        fs::write(folder.join(".new"), (file * 10..file * 10 + 10).map(|n| format!("{n}\n")).collect::<String>()).unwrap();
        fs::rename(folder.join(".new"), folder.join(format!("{file}.csv"))).unwrap();
    }
}

const COUNTER: &str = "CREATE TABLE g (n BIGINT, r INT, ts TIMESTAMP(3)) WITH ('connector' = 'datagen', 'rows-per-second' = '0',
    'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '19999');";

#[test]
fn generators_files_and_lookups_give_the_rows_of_one_process() {
    let folder = tempfile::tempdir().unwrap();
    let input = folder.path().join("in");
    write_numbers(&input, 0..20);

    let sql = |output: &Path| {
        [
            COUNTER,
            "CREATE TABLE x (bid ROW<auction BIGINT, price BIGINT>) WITH ('connector' = 'nexmark', 'events.num' = '30000');",
            &table("f (n BIGINT, pt AS PROCTIME())", &input, ""),
            &table("d (n BIGINT)", &input, ""),
            &table("o (origin STRING, a BIGINT, b BIGINT)", output, ""),
            "INSERT INTO o SELECT 'datagen', n, r FROM g;
             INSERT INTO o SELECT 'nexmark', bid.auction, bid.price FROM x;
             INSERT INTO o VALUES ('values', 1, 2), ('values', 3, 4);
             INSERT INTO o SELECT 'files', f.n, d.n FROM f LEFT JOIN d FOR SYSTEM_TIME AS OF f.pt ON f.n * 2 = d.n;",
        ]
        .concat()
    };

    let alone = folder.path().join("alone");
    Pipeline::builder(&sql(&alone)).cores(1).start().unwrap().wait().unwrap();
    assert_eq!(lines(&alone).len(), 20_000 + 30_000 + 2 + 200);

    for (workers, cores, has_checkpoints) in [(2, 2, false), (3, 1, true)] {
        let [output, state] = ["out", "state"].map(|name| folder.path().join(format!("{name}-{workers}")));
        let mut group = Group::new(workers, Connectors::default(), has_checkpoints.then_some(&state));
        group.cores = cores;
        group.start(&sql(&output)).finish();
        assert!(lines(&output) == lines(&alone), "{workers} workers");
    }
}

#[test]
fn generators_agree_on_now() {
    let folder = tempfile::tempdir().unwrap();
    // Both have one row per millisecond, so each gives a single start time.
    let sql = [
        COUNTER,
        "CREATE TABLE x (person ROW<id BIGINT, `dateTime` TIMESTAMP(3)>) WITH ('connector' = 'nexmark', 'events.num' = '30000',
           'start-time' = 'now', 'first-event.rate' = '1000', 'auction.proportion' = '0', 'bid.proportion' = '0');",
        &table("o (start_ms BIGINT)", folder.path(), ""),
        "INSERT INTO o SELECT DISTINCT CAST(ts AS BIGINT) / 1000 - n FROM g;
         INSERT INTO o SELECT DISTINCT CAST(person.`dateTime` AS BIGINT) / 1000 - (person.id - 1000) FROM x;",
    ];
    Group::new(3, Connectors::default(), None).start(&sql.concat()).finish();

    let starts = lines(folder.path());
    assert!(starts.len() == 2 && starts[0] == starts[1], "{starts:?}");
}

#[test]
fn workers_that_list_different_files_read_none() {
    let folder = tempfile::tempdir().unwrap();
    let input = folder.path().join("in");
    let output = folder.path().join("out");
    write_numbers(&input, 0..5);
    let sql = table("f (n BIGINT)", &input, "") + &table("o (n BIGINT)", &output, "") + "INSERT INTO o SELECT n FROM f;";
    let error =
        Group::new(2, Connectors::default(), None).start(&sql.replace("/in'", "/in/[0-{worker}].csv'")).failure().unwrap();
    assert_eq!((error.code, lines(&output)), (Code::InputDiffers, vec![]), "{error}");
}

#[test]
fn a_watched_folder_that_is_not_shared_stops_the_job() {
    for has_files_at_start in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let [own, other, output] = ["in/0", "in/1", "out"].map(|name| folder.path().join(name));
        write_numbers(&own, 0..if has_files_at_start { 64 } else { 0 });
        write_numbers(&other, 0..0);

        let sql = table("f (n BIGINT)", &folder.path().join("in/{worker}"), ", 'source.monitor-interval' = '10 ms'")
            + &table("o (n BIGINT)", &output, "")
            + "INSERT INTO o SELECT n FROM f; INSERT INTO o VALUES (-1);";
        let run = Group::new(2, Connectors::default(), Some(&folder.path().join("state"))).start(&sql);
        if !has_files_at_start {
            run.until(|| !lines(&output).is_empty());
            // Enough files that some belong to worker 1.
            write_numbers(&own, 0..64);
        }

        let error = run.failure().unwrap();
        assert!(error.code == Code::InputDiffers && error.message.contains("is not shared by all workers"), "{error}");
    }
}

#[test]
fn a_watched_folder_is_copied_once_across_aborts() {
    for output in ["out", "out/{worker}"] {
        let folder = tempfile::tempdir().unwrap();
        let [input, all] = ["in", "out"].map(|name| folder.path().join(name));
        let sql = table("f (n BIGINT)", &input, ", 'source.monitor-interval' = '10 ms'")
            + &table("o (n BIGINT)", &folder.path().join(output), "")
            + "INSERT INTO o SELECT DISTINCT n FROM f; INSERT INTO o SELECT n + 1000 FROM f;";
        let group = Group::new(3, Connectors::default(), Some(&folder.path().join("state")));
        for round in 0..3 {
            write_numbers(&input, round * 20..round * 20 + 10);
            let run = group.start(&sql);
            run.until(|| lines(&all).len() as u64 >= round * 400 + 200);
            let read = run.rows_read("f");
            write_numbers(&input, round * 20 + 10..round * 20 + 20);
            run.until(|| run.rows_read("f") > read);
            run.abort(round as usize);
        }

        let run = group.start(&sql);
        run.until(|| lines(&all).len() >= 1200);
        run.stop();

        let mut expected: Vec<_> = (0..600).chain(1000..1600).map(|n| n.to_string()).collect();
        expected.sort();
        assert_eq!(lines(&all), expected);
        assert!(files(&all).iter().all(|(name, _)| !name.starts_with('.')), "uncommitted parts are left");
    }
}

#[test]
fn only_success_files_are_refused() {
    let check = |options: &str| {
        let sql = format!("{COUNTER} CREATE TABLE o (n BIGINT, r INT) {options}; INSERT INTO o SELECT n, r FROM g;");
        Planner::new().cores(2).plan(&sql).unwrap().graph.check_workers().map_err(|error| error.code)
    };
    let files = "PARTITIONED BY (r) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'csv'";
    assert_eq!(check(&format!("{files})")), Ok(()));
    assert_eq!(check("WITH ('connector' = 'print')"), Ok(()));
    assert_eq!(check("WITH ('connector' = 'blackhole')"), Ok(()));
    assert_eq!(check(&format!("{files}, 'sink.partition-commit.policy.kind' = 'success-file')")), Err(Code::NeedsOneWorker));
}

/// Folders of part files.
struct Folders(tempfile::TempDir);

impl sink_suite::Target for Folders {
    const TAKES_UPDATES: bool = false;

    fn connectors(&self) -> Connectors {
        Connectors::default()
    }

    fn create(&self, name: &str) -> String {
        format!("connector = 'filesystem', format = 'csv', path = '{}'", self.0.path().join(name).display())
    }

    fn values(&self, name: &str) -> Vec<i64> {
        lines(&self.0.path().join(name)).iter().map(|line| line.split_once(',').unwrap().1.parse().unwrap()).collect()
    }

    fn lose_commits(&self, name: &str) {
        fs::remove_dir_all(self.0.path().join(name)).unwrap();
    }
}

/// The files' names are the only record, and readers may move files away. So the sink knows of no loss, and locks nothing.
#[test]
fn the_file_sink_follows_the_rule_at_its_start() {
    let folders = Folders(tempfile::tempdir().unwrap());
    sink_suite::an_old_copy_is_refused(&folders);
    sink_suite::a_new_target_gets_later_rows(&folders);
}
