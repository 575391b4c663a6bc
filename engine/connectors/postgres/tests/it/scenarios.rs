//! Runs `tests/scenarios`: jobs in SQL, checked by PostgreSQL itself. A step begins at the start of a line.
//!
//! | step | |
//! |---|---|
//! | `let NAME text` | `@NAME@` stands for the text; `CORES` and `INTERVAL` (between checkpoints, ms) are the next job's |
//! | `postgres SQL`, `meanwhile SQL`, `join` | runs it; begins it; waits for that |
//! | `hold SQL`, `release` | runs it in a transaction that stays open; commits the oldest of these |
//! | `is CONDITION`, `until CONDITION` | holds in the database: now; soon |
//! | `job SQL`, `plain SQL` | starts a job with new checkpoints; without any |
//! | `checkpoint`, `kill`, `again` | waits for one; aborts the job; resumes from its checkpoint |
//! | `stop` | stops the job with a last checkpoint |
//! | `notes text` | the plan's notes have the text, or are "no notes" |
//! | `opened` | waits until the job reports that it runs |
//! | `kills N` | the job resumes in N processes, one after the other, and each gets SIGKILL |
//! | `cores N` | the job resumes on this many cores |
//! | `restore HOW text` | checks a savepoint at the LSN in the table `saved`, to `continue` or to `fork`; the answer has the text |
//! | `changed SQL` | resumes from the checkpoint with other statements |
//! | `told text`, `drop-slot text` | the status of connectors and slots soon has the text; dropping the slot returns it |
//! | `ends`, `fails CODE text` | how the job ends, or is refused; `@HINTED@` is then the option that the hint says to set |
//! | `server VERB`, `shell COMMAND` | of `postgres.sh`; in the server's folder |
//! | `N+ STEP` | only on PostgreSQL N or later; `TIDERACE_PG_VERSION` selects the server |

use std::collections::{BTreeMap, VecDeque};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tiderace_engine::Pipeline;
use tiderace_engine::connect::SourceRef;
use tiderace_engine::error::Diagnostics;

use crate::server::{Server, connectors, until};

/// The variable with the job of a child process, and the line by which it signals that it may be killed.
const CHILD: &str = "TIDERACE_CHILD_JOB";

#[derive(Default)]
struct Job {
    sql: String,
    cores: usize,
    interval_ms: u64,
    checkpoints: Option<PathBuf>,
    run: Option<Result<Pipeline, Diagnostics>>,
    sources: Vec<SourceRef>,
}

impl Job {
    fn start(&mut self) {
        let mut builder = Pipeline::builder(&self.sql).connectors(connectors()).cores(self.cores).setting("engine.tick", "20 ms");
        if let Some(folder) = &self.checkpoints {
            builder = builder.checkpoints(folder).checkpoint_interval(Duration::from_millis(self.interval_ms));
        }
        self.run = Some(builder.secret("password", "tiderace").start());
        if let Some(Ok(pipeline)) = &self.run {
            self.sources = pipeline.plan().graph.sources().map(|(_, source)| source.clone()).collect();
        }
    }

    /// Runs the job in a process of its own, which gets SIGKILL some time after this many checkpoints.
    fn crash(&self, checkpoints: u64, later: Duration) {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "scenarios::child", "--ignored", "--nocapture"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let order = serde_json::json!([self.sql, self.cores, self.interval_ms, self.checkpoints, checkpoints]);
        let mut child = command.env(CHILD, order.to_string()).spawn().unwrap();
        let has_come = BufReader::new(child.stdout.as_mut().unwrap()).lines().any(|line| line.unwrap().ends_with(CHILD));
        std::thread::sleep(later);
        child.kill().unwrap();
        assert_eq!((child.wait().unwrap().signal(), has_come), (Some(9), true));
    }

    fn told(&self) -> String {
        let slots: Vec<_> = self.sources.iter().map(|source| source.slot()).collect();
        format!("{:?} {slots:?}", self.run.as_ref().unwrap().as_ref().unwrap().job().connectors())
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
        let stats = || self.run.as_ref().unwrap().as_ref().unwrap().job().checkpoint_stats().unwrap_or_default();
        let version = stats().last_version;
        until("the checkpoint's output", || self.has_ended() || stats().published_version >= version);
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
    let mut job = Job::default();
    let mut background = Vec::new();
    let mut held = VecDeque::new();

    let version = server.sql("SHOW server_version_num").parse::<u32>().unwrap() / 10_000;
    for (at, line) in script.lines().enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        let since = line.split_once("+ ").and_then(|(since, rest)| Some((since.parse::<u32>().ok()?, rest)));
        let (since, line) = since.unwrap_or((0, line));
        if version < since {
            continue;
        }

        println!("{line:.160}");
        let (step, text) = line.split_once(' ').unwrap_or((line, ""));
        let text = names.iter().fold(text.to_owned(), |text, (name, value)| text.replace(&format!("@{name}@"), value));
        let (word, rest) = text.split_once(' ').unwrap_or((&text, ""));
        let answer = || server.sql(&format!("SELECT {text}"));
        match step {
            "let" => drop(names.insert(word.to_owned(), rest.to_owned())),
            "postgres" => println!("{}", server.sql(&text)),
            "meanwhile" => background.push(server.spawn("sql", &format!("{text};\n"))),
            "join" => {
                for ended in background.drain(..).map(|child| child.wait_with_output().unwrap()) {
                    assert!(ended.status.success(), "{ended:?}");
                }
            }
            "hold" => held.push_back(hold_transaction(&server, &text)),
            "release" => commit_transaction(held.pop_front().unwrap()),
            "shell" => {
                let status = Command::new("sh").args(["-c", &text]).current_dir(server.home.path().join("postgres")).status();
                assert!(status.unwrap().success());
            }
            "notes" => {
                let notes = &job.run.as_ref().unwrap().as_ref().unwrap().plan().notes;
                let notes = if notes.is_empty() { "no notes".to_owned() } else { format!("{notes:?}") };
                assert!(notes.contains(&text), "{notes}");
            }
            "stop" => {
                job.run.as_ref().unwrap().as_ref().unwrap().stop().unwrap();
                job.end().unwrap();
            }
            "server" => drop(server.run(word, "")),
            "is" => assert_eq!(answer(), "t", "{text}"),
            "until" => until(&text, || {
                job.has_ended();
                answer() == "t"
            }),
            "job" | "plain" => {
                job.kill();
                let checkpoints = (step == "job").then(|| server.home.path().join(format!("job-{at}")));
                let cores = names["CORES"].parse().unwrap();
                let interval_ms = names["INTERVAL"].parse().unwrap();
                job = Job { sql: text, cores, interval_ms, checkpoints, ..Job::default() };
                job.start();
            }
            "checkpoint" => job.await_checkpoints(2),
            "opened" => until("the job to open", || job.run.as_ref().unwrap().as_ref().unwrap().job().is_open()),
            "kill" => job.kill(),
            "again" => job.start(),
            "cores" => job.cores = word.parse().unwrap(),
            "restore" => {
                let answer = check_saved_position(&server, &job, word == "fork");
                assert!(answer.contains(rest), "{answer}");
            }
            "changed" => {
                job.sql = text;
                job.start();
            }
            "told" => until(&text, || job.told().contains(&text)),
            "drop-slot" => {
                let answer = job.sources[0].drop_slot().map_or_else(|error| error.to_string(), Option::unwrap);
                assert!(answer.contains(&text), "{answer}");
            }
            "kills" => kill_repeatedly(&mut job, word.parse().unwrap()),
            "ends" => job.end().unwrap(),
            "fails" => {
                let errors = job.end().unwrap_err();
                let told = errors.to_string();
                assert!(told.starts_with(word) && told.contains(rest) && !told.contains("hidden"), "{told}");
                if let Some((_, option)) = format!("{errors:?}").split_once(" set ") {
                    names.insert("HINTED".to_owned(), option.split_inclusive('\'').take(4).collect());
                }
            }
            other => panic!("no step '{other}'"),
        }
    }

    job.kill();
}

/// Returns a session that has run `statements` in a transaction, which is still open.
fn hold_transaction(server: &Server, statements: &str) -> Child {
    let mut session = server.spawn("sql", &format!("BEGIN; {statements}; SELECT 'held';\n"));
    assert!(BufReader::new(session.stdout.as_mut().unwrap()).lines().any(|line| line.unwrap() == "held"));
    session
}

fn commit_transaction(mut session: Child) {
    session.stdin.as_mut().unwrap().write_all(b"COMMIT;").unwrap();
    assert!(session.wait_with_output().unwrap().status.success());
}

/// What the source says about a restore from the position in the table `saved`.
fn check_saved_position(server: &Server, job: &Job, is_fork: bool) -> String {
    let lsn: u64 = server.sql("SELECT lsn - '0/0' FROM saved").parse().unwrap();
    let position = [(1, serde_json::json!({ "system": 0, "lsn": lsn, "begun": null, "phase": "Log" }))].into();
    format!("{:?}", job.sources[0].check_positions(&[position], is_fork))
}

fn kill_repeatedly(job: &mut Job, rounds: u64) {
    job.kill();
    for round in 1..=rounds {
        job.crash(round % 4, Duration::from_millis(round * 37 % 60));
    }
    job.start();
}

#[test]
#[ignore = "`kills` runs it"]
fn child() {
    let Ok(order) = std::env::var(CHILD) else { return };
    let (sql, cores, interval_ms, checkpoints, count) = serde_json::from_str(&order).unwrap();
    let mut job = Job { sql, cores, interval_ms, checkpoints, ..Job::default() };
    job.start();
    job.await_checkpoints(count);
    println!("{CHILD}");
    // Until the parent is gone.
    drop(std::io::stdin().read_line(&mut String::new()));
}

#[test]
fn kills() {
    run("kills");
}

#[test]
fn edits() {
    run("edits");
}

#[test]
fn resync() {
    run("resync");
}

#[test]
fn capture() {
    run("capture");
}

#[test]
fn shared_slot() {
    run("shared_slot");
}

#[test]
fn catalog() {
    run("catalog");
}

#[test]
fn separate_slots() {
    run("separate_slots");
}

#[test]
fn rewrites() {
    run("rewrites");
}

#[test]
fn streaming() {
    run("streaming");
}

#[test]
fn tls() {
    run("tls");
}

#[test]
fn versions() {
    run("versions");
}

#[test]
fn jdbc() {
    run("jdbc");
}

#[test]
fn columns() {
    run("columns");
}

#[test]
fn constraints() {
    run("constraints");
}

#[test]
fn lookups() {
    run("lookups");
}
