//! Runs `tests/scenarios`: jobs in SQL, judged by PostgreSQL itself. A step begins at the start of a line.
//!
//! | step | |
//! |---|---|
//! | `let NAME text` | `@NAME@` stands for the text; `CORES` is the next job's |
//! | `postgres SQL`, `meanwhile SQL`, `join` | runs it; begins it; waits for that |
//! | `is CONDITION`, `until CONDITION` | holds in the database: now; soon |
//! | `job SQL`, `plain SQL` | starts a job with new checkpoints; without any |
//! | `checkpoint`, `kill`, `again`, `kills N` | waits for one; aborts the job; goes on from its checkpoint; all that N times |
//! | `ends`, `fails CODE text` | how the job ends, or is refused |
//! | `server VERB` | of `postgres.sh` |

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use tiderace_engine::Pipeline;
use tiderace_engine::error::Diagnostics;

use crate::server::{Server, connectors, until};

#[derive(Default)]
struct Job {
    sql: String,
    cores: usize,
    checkpoints: Option<PathBuf>,
    run: Option<Result<Pipeline, Diagnostics>>,
}

impl Job {
    fn start(&mut self) {
        let mut builder = Pipeline::builder(&self.sql).connectors(connectors()).cores(self.cores).setting("engine.tick", "20 ms");
        if let Some(folder) = &self.checkpoints {
            builder = builder.checkpoints(folder).checkpoint_interval(Duration::from_millis(60));
        }
        self.run = Some(builder.secret("password", "tiderace").start());
    }

    fn kill(&mut self) {
        if let Some(pipeline) = self.run.take().map(Result::unwrap) {
            pipeline.abort();
            pipeline.wait().unwrap();
        }
    }

    /// Panics if it has failed.
    fn has_ended(&self) -> bool {
        let ended = self.run.as_ref().map(|run| run.as_ref().unwrap()).filter(|pipeline| pipeline.is_finished());
        ended.map(|pipeline| pipeline.wait().unwrap()).is_some()
    }

    fn await_checkpoints(&self, more: u64) {
        let count = || self.run.as_ref().unwrap().as_ref().unwrap().job().completed_checkpoints().map_or(0, |(count, _)| count);
        let wanted = count() + more;
        until("a checkpoint", || self.has_ended() || count() >= wanted);
    }

    fn end(&mut self) -> Result<(), Diagnostics> {
        let pipeline = self.run.take().unwrap()?;
        until("the job's end", || pipeline.is_finished());
        Ok(pipeline.wait().map(drop)?)
    }
}

fn run(name: &str) {
    let server = Server::start();
    let read =
        |name: &str| std::fs::read_to_string(format!("{}/tests/scenarios/{name}.txt", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let script = (read("common") + &read(name)).replace("\n ", " ");
    let mut names = BTreeMap::from([
        ("PORT".to_owned(), server.port.to_string()),
        ("HOME".to_owned(), server.home.path().display().to_string()),
    ]);
    let (mut job, mut background) = (Job::default(), Vec::new());
    for (at, line) in script.lines().enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        println!("{line:.160}");
        let (step, text) = line.split_once(' ').unwrap_or((line, ""));
        let text = names.iter().fold(text.to_owned(), |text, (name, value)| text.replace(&format!("@{name}@"), value));
        let (word, rest) = text.split_once(' ').unwrap_or((&text, ""));
        let answer = || server.sql(&format!("SELECT {text}"));
        match step {
            "let" => drop(names.insert(word.to_owned(), rest.to_owned())),
            "postgres" => println!("{}", server.sql(&text)),
            "meanwhile" => background.push(server.spawn("sql", &format!("{text};\n"))),
            "join" => background
                .drain(..)
                .map(|child| child.wait_with_output().unwrap())
                .for_each(|ended| assert!(ended.status.success(), "{ended:?}")),
            "server" => drop(server.run(word, "")),
            "is" => assert_eq!(answer(), "t", "{text}"),
            "until" => until(&text, || {
                job.has_ended();
                answer() == "t"
            }),
            "job" | "plain" => {
                job.kill();
                let checkpoints = (step == "job").then(|| server.home.path().join(format!("job-{at}")));
                job = Job { sql: text, cores: names["CORES"].parse().unwrap(), checkpoints, run: None };
                job.start();
            }
            "checkpoint" => job.await_checkpoints(2),
            "kill" => job.kill(),
            "again" => job.start(),
            "kills" => {
                for round in 1..=word.parse::<u64>().unwrap() {
                    job.await_checkpoints(round % 4);
                    std::thread::sleep(Duration::from_millis(round * 37 % 60));
                    job.kill();
                    job.start();
                }
            }
            "ends" => job.end().unwrap(),
            "fails" => {
                let told = job.end().unwrap_err().to_string();
                assert!(told.starts_with(word) && told.contains(rest) && !told.contains("hidden"), "{told}");
            }
            other => panic!("no step '{other}'"),
        }
    }
    job.kill();
}

#[test]
fn kills() {
    run("kills");
}

#[test]
fn capture() {
    run("capture");
}

#[test]
fn jdbc() {
    run("jdbc");
}

#[test]
fn lookups() {
    run("lookups");
}
