//! One job writes a table and another follows it, while the table is renamed in SQL, away, restored or created again.

use std::fs;
use std::process::Command;

use serde_json::json;
use tiderace_engine::Pipeline;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_testing::rounds;

use crate::sources::followed;
use crate::support::{FORMATS, Lake, rows, while_running, with_checkpoints};

struct Site {
    lake: Lake,
    is_keyed: bool,
    sink: String,
    sent: usize,
}

impl Site {
    fn start(&self, name: &str, sql: &str, cores: usize) -> Result<Pipeline, Diagnostic> {
        with_checkpoints(sql, &self.lake.path(name)).cores(cores).start().map_err(|mut errors| errors.0.remove(0))
    }

    /// Runs the writer for one more row, and compares the table with the batch answer.
    fn write(&mut self, cores: usize) -> Result<(), Diagnostic> {
        let (key, query) = match self.is_keyed {
            true => ("PRIMARY KEY NOT ENFORCED", "SELECT n % 2, max(n) FROM t GROUP BY n % 2"),
            false => ("", "SELECT n % 2, n FROM t"),
        };

        let sink = &self.sink;
        let options = self.lake.options();
        let sql = format!(
            "CREATE TABLE t (n BIGINT) WITH ('connector' = 'memory');
             CREATE TABLE {sink} (k BIGINT {key}, n BIGINT) WITH ({options}); INSERT INTO {sink} {query}"
        );
        let job = self.start("writer", &sql, cores)?;
        job.input("t").unwrap().push_rows(&[json!({"n": self.sent})])?;
        job.flush()?;
        job.stop()?;
        self.sent += 1;

        let first = if self.is_keyed { self.sent.saturating_sub(2) } else { 0 };
        let mut expected = Vec::from_iter((first..self.sent).map(|n| n.to_string()));
        expected.sort();
        assert_eq!(self.lake.read("n BIGINT"), expected);

        Ok(())
    }

    /// Runs the reader until it has as many rows as were written.
    fn follow(&self, cores: usize) -> Result<(), Diagnostic> {
        let table = format!("CREATE TABLE t (n BIGINT) WITH ({});", followed(&self.lake).options());
        let job = self.start("reader", &format!("{table} CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n FROM t"), cores)?;
        while_running(&job, || rows(&job, "v") == [self.sent.to_string()]);
        job.stop().map(drop)
    }

    fn step(&mut self, cores: usize) {
        self.write(cores).unwrap();
        if !self.is_keyed {
            self.follow(cores).unwrap();
        }
    }
}

#[test]
fn random_events_around_a_table_give_the_right_rows_or_an_error() {
    let kinds = FORMATS.into_iter().flat_map(|format| [(format, false), (format, true)]);
    for (mut seed, (format, is_keyed)) in (1_u64..).zip(kinds.cycle()).take(rounds(4, 24)) {
        let mut below = |limit: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) as usize % limit
        };
        let mut site = Site { lake: Lake::new(format), is_keyed, sink: "o".to_owned(), sent: 0 };
        let root = site.lake.root();
        let aside = site.lake.path("aside");
        let copy = site.lake.path("copy");
        site.step(1);
        assert!(Command::new("cp").arg("-a").args([&root, &copy]).status().unwrap().success());

        for _ in 0..rounds(3, 8) {
            if below(2) == 0 {
                site.sink.push('x');
            }
            if below(2) == 0 {
                fs::rename(&root, &aside).unwrap();
                assert!(site.write(1).is_err() && !root.exists(), "{format:?}: the table is away");
                fs::rename(&aside, &root).unwrap();
            }
            site.step(1 + below(2));
        }

        fs::remove_dir_all(&root).unwrap();
        if below(2) == 0 {
            fs::rename(&copy, &root).unwrap();
        } else {
            let key = if is_keyed { "PRIMARY KEY NOT ENFORCED" } else { "" };
            site.lake.insert(&format!("(k BIGINT {key}, n BIGINT)"), "VALUES (0, -1)").unwrap();
        }

        site.sink.extend((below(2) == 0).then_some('y'));
        let error = site.write(1).unwrap_err();
        assert!([Code::CommitMismatch, Code::TableChanged].contains(&error.code), "{format:?}: {error}");
    }
}
