//! A sink's table is created again, moved, or loses commits.

use std::fs;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tiderace_engine::Pipeline;
use tiderace_engine::error::{Code, Diagnostic};

use tiderace_testing::rounds;

use crate::server::{Server, connectors, until};

const TABLE: &str = "CREATE TABLE t (k int PRIMARY KEY, n bigint)";
const COUNTS: &str = "SELECT k, count(*) FROM keys GROUP BY k";
const AT_LEAST_ONCE: &str = "'sink.buffer-flush.interval' = '10 ms'";

/// Jobs that read keys from a watched folder.
struct Site {
    server: Server,
    folder: TempDir,
    query: &'static str,
    /// The sink's name in the job.
    sink: String,
}

impl Site {
    fn new(query: &'static str) -> Self {
        let this = Self { server: Server::start(), folder: tempfile::tempdir().unwrap(), query, sink: "t".to_owned() };
        fs::create_dir(this.folder.path().join("in")).unwrap();
        this.server.sql(TABLE);
        this
    }

    fn start(&self, options: &str) -> Result<Pipeline, Diagnostic> {
        let sql = format!(
            "CREATE TABLE keys (k INT) WITH ('connector' = 'filesystem', 'path' = '{}/in', 'format' = 'csv',
               'source.monitor-interval' = '20 ms');
             CREATE TABLE {sink} (k INT, n BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'jdbc', 'table-name' = 't',
               'url' = 'jdbc:postgresql://127.0.0.1:{}/tiderace?sslmode=disable', 'username' = 'tiderace',
               'password' = 'tiderace', {options});
             INSERT INTO {sink} {};",
            self.folder.path().display(),
            self.server.port,
            self.query,
            sink = self.sink
        );

        let job = Pipeline::builder(&sql).connectors(connectors()).cores(2).setting("engine.tick", "20 ms");
        let job = job.checkpoints(self.folder.path().join("checkpoints")).checkpoint_interval(Duration::from_millis(100));
        job.start().map_err(|mut errors| errors.0.remove(0))
    }

    fn send(&self, key: u32) {
        let unfinished = self.folder.path().join("next");
        fs::write(&unfinished, format!("{key}\n")).unwrap();
        fs::rename(unfinished, self.folder.path().join(format!("in/{key}.csv"))).unwrap();
    }

    /// Sends a key, and waits until the table has it.
    fn write(&self, job: &Pipeline, key: u32) {
        self.send(key);
        until("the key", || {
            assert!(!job.is_finished(), "{:?}", job.wait().err());
            self.server.sql(&format!("SELECT count(*) FROM t WHERE k = {key}")) == "1"
        });
    }

    /// The options with what the hint of a refused start adds.
    fn refused(&self, options: &str, cause: &str) -> String {
        let error = self.start(options).map_or_else(|error| error, |job| failure(&job));
        assert!(error.code == Code::CommitMismatch && error.message.contains(cause), "{error}");
        format!("{options}, {}", error.hint.unwrap().rsplit_once("set ").unwrap().1)
    }
}

fn failure(job: &Pipeline) -> Diagnostic {
    until("the job to fail", || job.job().is_settled());
    job.wait().unwrap_err()
}

#[test]
fn a_table_that_is_created_again_stops_the_job_until_that_loss_is_accepted() {
    for options in ["'sink.delivery-guarantee' = 'exactly-once'", AT_LEAST_ONCE] {
        let site = Site::new(COUNTS);
        let recreate = || site.server.sql(&format!("DROP TABLE t; {TABLE}"));

        // Nothing is lost before the first row.
        site.start(options).unwrap().stop().unwrap();
        recreate();

        let job = site.start(options).unwrap();
        site.write(&job, 1);
        job.stop().unwrap();
        drop(job);
        recreate();

        let accepting = site.refused(options, "created again");
        let job = site.start(&accepting).unwrap();
        site.write(&job, 2);
        recreate();
        site.send(3);
        assert_eq!(failure(&job).code, Code::CommitMismatch, "{options}");
        assert_eq!(site.server.sql("SELECT count(*) FROM t"), "0");
    }
}

#[test]
fn a_truncated_table_stops_the_job_and_a_rewritten_one_does_not() {
    for options in ["'sink.delivery-guarantee' = 'exactly-once'", AT_LEAST_ONCE] {
        let site = Site::new(COUNTS);
        let job = site.start(options).unwrap();
        site.write(&job, 1);
        site.server.sql("VACUUM FULL t");
        site.write(&job, 2);
        job.stop().unwrap();
        drop(job);
        site.server.sql("TRUNCATE t");

        let job = site.start(&site.refused(options, "was truncated")).unwrap();
        site.write(&job, 3);
        site.server.sql("TRUNCATE t");
        site.send(4);
        assert_eq!(failure(&job).code, Code::CommitMismatch, "{options}");
    }
}

#[test]
fn a_job_goes_on_in_a_copy_of_the_whole_schema() {
    let site = Site::new(COUNTS);
    let job = site.start(AT_LEAST_ONCE).unwrap();
    site.write(&job, 1);
    job.stop().unwrap();
    drop(job);

    for table in ["t", "tiderace_writes", "tiderace_fences"] {
        site.server.sql(&format!(
            "CREATE TABLE copy (LIKE {table} INCLUDING ALL); INSERT INTO copy TABLE {table}; DROP TABLE {table};
             ALTER TABLE copy RENAME TO {table}"
        ));
    }

    site.write(&site.start(AT_LEAST_ONCE).unwrap(), 2);
}

#[test]
fn a_database_that_has_gone_back_stops_an_at_least_once_sink() {
    for query in [COUNTS, "SELECT k, 1 FROM keys"] {
        let site = Site::new(query);
        let job = site.start(AT_LEAST_ONCE).unwrap();
        site.write(&job, 1);
        site.server.sql("CREATE TABLE backup AS TABLE tiderace_writes");
        site.write(&job, 2);
        job.stop().unwrap();
        drop(job);

        let job = site.start(AT_LEAST_ONCE).unwrap();
        site.server.sql("DELETE FROM t WHERE k > 1; DELETE FROM tiderace_writes; INSERT INTO tiderace_writes TABLE backup");
        site.send(3);
        assert_eq!(failure(&job).code, Code::CommitMismatch, "{query}");
        drop(job);

        let accepting = site.refused(AT_LEAST_ONCE, "has lost rows");
        let job = site.start(&accepting).unwrap();
        until("the row since the checkpoint", || site.server.sql("SELECT string_agg(k::text, ' ' ORDER BY k) FROM t") == "1 3");
        job.stop().unwrap();
        drop(job);
        site.server.sql("DELETE FROM tiderace_writes WHERE worker >= 0");
        site.refused(&accepting, "has lost rows");
    }
}

/// After each event the table has the batch answer, or the job has stopped and names the loss.
#[test]
fn random_events_around_a_table_give_the_right_rows_or_an_error() {
    for (mut seed, options) in [(1_u64, "'sink.delivery-guarantee' = 'exactly-once'"), (2, AT_LEAST_ONCE)] {
        let mut site = Site::new("SELECT k % 3, count(*) FROM keys GROUP BY k % 3");
        let shell = |site: &Site, command: &str| {
            site.server.run("stop", "");
            let status = Command::new("sh").args(["-c", command]).current_dir(site.server.home.path().join("postgres")).status();
            assert!(status.unwrap().success());
            site.server.run("start", "");
        };

        let mut sent = 0;
        let mut write = |site: &Site, job: &Pipeline| {
            sent += 1;
            site.send(sent);
            let answer = format!("SELECT k % 3, count(*) FROM generate_series(1, {sent}) k GROUP BY 1");
            until("the batch answer", || {
                assert!(!job.is_finished(), "{:?}", job.wait().err());
                site.server.sql(&format!("SELECT NOT EXISTS ({answer} EXCEPT TABLE t)")) == "t"
            });
        };

        let mut events: Vec<u64> = (0..rounds(7, 35)).map(|at| at % 7).collect();
        events.sort_by_cached_key(|_| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            seed >> 33
        });

        for event in events {
            let job = site.start(options).unwrap();
            write(&site, &job);
            match event {
                0 => {
                    job.abort();
                    job.wait().unwrap();
                    continue;
                }
                1 => shell(&site, "true"),
                2 => drop(site.server.sql("VACUUM FULL t")),
                3 => shell(&site, "rm -rf copy && cp -a data copy"),
                _ => {}
            }

            write(&site, &job);
            job.stop().unwrap();
            drop(job);

            match event {
                3 => shell(&site, "rm -r data && mv copy data"),
                4 => drop(site.server.sql(&format!("DROP TABLE t; {TABLE}"))),
                5 => drop(site.server.sql("TRUNCATE t")),
                6 => site.sink.push('x'),
                _ => {}
            }

            if (3..=5).contains(&event) {
                let error = site.start(options).map_or_else(|error| error, |job| failure(&job));
                assert_eq!(error.code, Code::CommitMismatch, "{options}, event {event}: {error}");
                fs::remove_dir_all(site.folder.path().join("checkpoints")).unwrap();
                site.server.sql("TRUNCATE t");
            }
        }
    }
}
