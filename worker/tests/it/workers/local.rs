//! `tiderace run --workers`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tiderace_engine::runtime::restore::StoredCheckpoint;
use tiderace_engine::runtime::savepoint::{SavepointDestination, SavepointSource};

use super::{FAST_CHECKPOINTS, JoinJob, holds, signal, until};
use crate::{EVENTS, EXAMPLE, tiderace, tiderace_with};

/// The parent process, in a folder that is also its temporary directory.
pub(super) struct Run {
    child: Child,
    folder: PathBuf,
}

impl Run {
    pub fn start(folder: &Path, sql: &str, arguments: &[&str]) -> Self {
        Self::start_with(folder, sql, arguments, File::create(folder.join("stdout")).unwrap().into())
    }

    fn start_with(folder: &Path, sql: &str, arguments: &[&str], stdout: Stdio) -> Self {
        std::fs::write(folder.join("job.sql"), sql).unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_tiderace"))
            .args(["run", "job.sql", "--log", "json", "--cores", "1"])
            .args(arguments)
            .current_dir(folder)
            .envs([("TMPDIR", folder), ("XDG_RUNTIME_DIR", folder)])
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(File::create(folder.join("stderr")).unwrap())
            .spawn();
        Self { child: child.unwrap(), folder: folder.to_owned() }
    }

    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.folder.join(name)).unwrap()
    }

    #[track_caller]
    fn event(&self, name: &str) -> Value {
        until(name, || {
            let notes = self.read("stderr");
            let mut events = notes.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            events.find(|event| event["event"] == name).ok_or_else(|| notes.clone())
        })
    }

    fn directory(&self) -> PathBuf {
        self.folder.join(self.event("workers")["directory"].as_str().unwrap())
    }

    /// The current process of a worker, if it has one.
    fn find_worker(&self, ordinal: usize) -> Option<u32> {
        let parent = format!("\nPPid:\t{}\n", self.child.id());
        let is_it = |process: &u32| {
            let read = |name: &str| std::fs::read_to_string(format!("/proc/{process}/{name}")).unwrap_or_default();
            read("status").contains(&parent) && read("cmdline").ends_with(&format!("run-worker\0{ordinal}\0"))
        };
        std::fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).find(is_it)
    }

    #[track_caller]
    fn worker(&self, ordinal: usize) -> u32 {
        until("a worker", || self.find_worker(ordinal).ok_or_else(|| self.read("stderr")))
    }

    /// Whether worker 0 has its own state, a copy of that of worker 2, and the records without which it has no vote.
    pub fn is_at_home(&self) -> bool {
        let record = |worker: usize| {
            let text =
                std::fs::read_to_string(self.directory().join(format!("worker-0/copies/worker-{worker}/record.json"))).ok()?;
            serde_json::from_str::<Value>(text.split_once('\n')?.1).ok().map(|stored| stored["record"].clone())
        };
        record(0).is_some_and(|own| own["holder"] == 0)
            && record(1).is_some_and(|other| other["holder"] == 1)
            && record(2).is_some_and(|other| other["current"] == serde_json::json!([0, 2]))
    }

    pub fn has_exited(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    /// Kills the current process of worker 0, if it has one.
    pub fn kill_first_worker(&self) -> Option<u32> {
        let process = self.find_worker(0)?;
        kill_process(Pid::from_raw(process as i32)?, Signal::KILL).ok().map(|()| process)
    }

    /// Waits for its exit code and its notes.
    #[track_caller]
    fn exit(&mut self) -> (Option<i32>, String) {
        let status = until("the exit", || self.child.try_wait().unwrap().ok_or_else(|| self.read("stderr")));
        (status.code(), self.read("stderr"))
    }

    #[track_caller]
    fn succeed(&mut self) -> String {
        let (exit, notes) = self.exit();
        assert_eq!(exit, Some(0), "{notes}");
        self.read("stdout")
    }

    #[track_caller]
    fn fail(&mut self, code: &str) -> String {
        let (exit, notes) = self.exit();
        assert!(matches!(exit, Some(1 | 3)) && notes.matches(&format!("\"code\":\"{code}\"")).count() == 1, "{exit:?}: {notes}");
        notes
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

/// One without a parent may stay a zombie. Its files, and so its locks, are closed only when its last thread has ended.
fn is_running(process: u32) -> bool {
    let has_ended = |status: &str| status.contains("State:\tZ") && status.contains("Threads:\t1\n");
    std::fs::read_to_string(format!("/proc/{process}/status")).is_ok_and(|status| !has_ended(&status))
}

#[test]
fn three_workers_print_the_table_of_one_process() {
    let alone = tiderace(&["run", EXAMPLE, "-D", EVENTS, "--cores", "1"]);
    let three = tiderace(&["run", EXAMPLE, "-D", EVENTS, "--workers", "3"]);
    assert_eq!((three.exit, &three.rows), (0, &alone.rows), "{}", three.notes);
    assert!(three.notes.matches("rows in      20 000").count() == 1, "{}", three.notes);
    let directory = three.notes.split("checkpoints in ").nth(1).unwrap().lines().next().unwrap();
    assert!(!Path::new(directory).exists(), "{}", three.notes);
}

#[test]
fn workers_with_a_state_directory_watch_the_memory_pressure() {
    let options = tiderace_storage::PressureOptions::default();
    if tiderace_storage::read_memory(&options.cgroup_root, &options.membership).is_none() {
        return eprintln!("SKIPPED: this machine has no cgroup memory controller");
    }

    let folder = tempfile::tempdir().unwrap();
    let sql = "CREATE TABLE t (k BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '1'); SELECT DISTINCT k FROM t";
    let run = Run::start(folder.path(), sql, &["--workers=2", "--state-dir=state"]);
    until("the thread that watches the memory", || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", run.worker(1))).unwrap().flatten();
        let names = String::from_iter(threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok()));
        if names.contains("storage-memory") { Ok(()) } else { Err(names) }
    });
}

#[test]
fn a_stop_right_after_a_restore_keeps_the_restored_state() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let sql = "CREATE TABLE t (k BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '20'); SELECT count(*) FROM t";
    let mut first = Run::start(folder.path(), sql, &["--checkpoint-dir=first"]);
    until("a row", || if first.read("stdout").lines().count() > 2 { Ok(()) } else { Err(first.read("stderr")) });
    signal(first.child.id(), Signal::TERM);
    first.succeed();
    assert_eq!(tiderace(&["savepoint", &path("first"), &path("saved")]).exit, 0);

    let mut second = Run::start(folder.path(), sql, &["--workers=2", "--checkpoint-dir=second", "--restore-from=saved"]);
    let paused = second.worker(1);
    signal(paused, Signal::STOP);
    signal(second.child.id(), Signal::TERM);
    until("the stop", || if second.read("stderr").contains("stopping") { Ok(()) } else { Err(second.read("stderr")) });
    signal(paused, Signal::CONT);
    second.succeed();

    let saved = tiderace(&["savepoint", &path("second"), &path("again")]);
    assert_eq!(saved.exit, 0, "{}", saved.notes);

    // One process is stopped while it rescales the state, which takes too little time for `until`.
    let mut third = Run::start(folder.path(), sql, &["--checkpoint-dir=third", "--restore-from=again"]);
    while !third.read("stderr").contains("restoring the savepoint") && !third.has_exited() {}
    signal(third.child.id(), Signal::TERM);
    third.succeed();

    let saved = tiderace(&["savepoint", &path("third"), &path("last")]);
    assert_eq!(saved.exit, 0, "{}", saved.notes);
}

#[test]
fn a_stop_that_loses_a_worker_gives_no_savepoint() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "CREATE TABLE t (k BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '20'); SELECT count(*) FROM t";
    let mut run = Run::start(folder.path(), sql, &["--workers=2", "--checkpoint-dir=state", "--set=checkpoint.interval=1 s"]);
    until("a row", || holds(run.read("stdout").lines().count() > 2, run.read("stderr")));

    let save = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
        command.args(["savepoint", "./state"]).args(arguments).current_dir(folder.path()).env("XDG_RUNTIME_DIR", folder.path());
        command.stderr(Stdio::piped()).spawn().unwrap()
    };
    assert!(save(&["first"]).wait().unwrap().success());

    let lost = run.worker(1);
    signal(lost, Signal::STOP);
    let stopping = save(&["second", "--stop"]);
    until("the stop", || holds(run.read("stderr").contains("stopping"), run.read("stderr")));

    // The parent may have killed it already.
    let _gone = kill_process(Pid::from_raw(lost as i32).unwrap(), Signal::KILL);
    assert_eq!(run.exit().0, Some(3));

    let notes = String::from_utf8(stopping.wait_with_output().unwrap().stderr).unwrap();
    assert!(notes.contains("without a final checkpoint") && !folder.path().join("second").exists(), "{notes}");
}

#[test]
fn a_savepoint_opens_although_its_manifest_had_reached_only_one_volume() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "CREATE TABLE t (k BIGINT) WITH (connector = 'datagen', 'number-of-rows' = '9'); SELECT count(*) FROM t";
    Run::start(folder.path(), sql, &["--workers=2", "--checkpoint-dir=state"]).succeed();

    let [state, saved] = ["state", "saved"].map(|name| folder.path().join(name));
    let version = StoredCheckpoint::open(&state).unwrap().unwrap().version();
    for ending in [".json", "-shown.json"] {
        std::fs::remove_file(state.join(format!("worker-1/checkpoints/v{version:020}{ending}"))).unwrap();
    }

    let pinned = SavepointSource::open(&state, &|_| {}).unwrap().newest().unwrap().unwrap();
    SavepointDestination::new(&saved, &state, &|_| {}).unwrap().write(&pinned).unwrap();
    assert_eq!(StoredCheckpoint::open(&saved).unwrap().unwrap().version(), version);
}

#[test]
fn a_job_from_stdin_has_its_variables_settings_secrets_and_views() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    for name in ["in", "secrets"] {
        std::fs::create_dir(path(name)).unwrap();
    }

    for file in 0..6 {
        let rows: String = (0..100).map(|row| format!("{},name number {row}\n", file * 100 + row)).collect();
        std::fs::write(path(&format!("in/{file}.csv")), rows + "bad,row\n").unwrap();
    }
    std::fs::write(path("secrets/where"), path("in")).unwrap();

    let sql = "CREATE TABLE t (id BIGINT, name STRING) WITH (connector = 'filesystem', path = SECRET 'where', format = 'csv');
        CREATE TABLE shown (id BIGINT) WITH (connector = 'print');
        CREATE MATERIALIZED VIEW sums AS SELECT id % ${keys} AS k, sum(id) AS total FROM t GROUP BY id % ${keys};
        INSERT INTO shown SELECT id FROM t;
        SELECT name, count(*) AS n FROM t GROUP BY name;
        SELECT id, name FROM t ORDER BY id DESC LIMIT 5;";

    let secrets = path("secrets");
    let common = ["run", "-", "--secrets", &secrets, "-Dkeys=7", "--set=on_error=skip", "--query=SELECT * FROM sums ORDER BY k"];
    let [alone, several] = [&["--cores=1"][..], &["--cores=1", "--workers=3"]].map(|more| {
        let out = tiderace_with(&[&common, more].concat(), sql);
        assert!(out.exit == 0 && out.notes.contains("rejected     6\n"), "{}", out.notes);
        let (mut printed, tables): (Vec<_>, Vec<_>) =
            out.rows.lines().map(str::to_owned).partition(|line| line.starts_with("+I["));
        printed.sort_unstable();
        (printed, tables)
    });
    assert_eq!(alone.0.len(), 600);
    assert_eq!(several, alone);
}

#[test]
fn output_survives_killed_workers_a_stop_and_a_killed_parent() {
    let folder = tempfile::tempdir().unwrap();
    let mut job = JoinJob::new(folder.path());
    let folder = folder.path();

    let mut run = Run::start(folder, &job.sql(), &["--workers=3"]);
    for ordinal in 0..3 {
        job.make_progress();
        signal(run.worker(ordinal), if ordinal == 2 { Signal::TERM } else { Signal::KILL });
    }

    job.make_progress();
    until("three restarts", || holds(run.read("stderr").matches("restarting it").count() == 3, run.read("stderr")));
    job.make_progress();

    until("three cores in top", || {
        let mut top = Command::new(env!("CARGO_BIN_EXE_tiderace"));
        let top = top.args(["top", "--once"]).env("XDG_RUNTIME_DIR", folder).output().unwrap();
        holds(String::from_utf8_lossy(&top.stdout).matches("\ncore ").count() == 3, top)
    });

    // A terminal sends Ctrl-C to all of them.
    let workers = [0, 1, 2].map(|ordinal| run.worker(ordinal));
    for process in workers.iter().chain([&run.child.id()]) {
        signal(*process, Signal::INT);
    }
    run.succeed();
    assert!(run.event("network")["restarts"] == 3 && run.event("stopped")["cores"] == 3 && !workers.into_iter().any(is_running));

    let directory = format!("--checkpoint-dir={}", run.directory().display());
    let run = Run::start(folder, &job.sql(), &["--workers=3", &directory]);
    job.make_progress();

    let workers = [0, 1, 2].map(|ordinal| run.worker(ordinal));
    signal(workers[0], Signal::STOP);
    drop(run);
    until("the workers to end with their parent", || holds(!workers.into_iter().any(is_running), workers));

    let mut run = Run::start(folder, &job.sql(), &["--workers=3", &directory]);
    job.make_progress();
    job.await_all_rows();
    signal(run.child.id(), Signal::TERM);
    run.succeed();
    job.assert_output_of_one_process();

    let kept = run.directory();
    std::fs::rename(kept.join("worker-1"), folder.join("moved")).unwrap();
    Run::start(folder, &job.sql(), &["--workers=3", &directory]).fail("TR-5003");
    for worker in folders_in(&kept) {
        std::fs::remove_dir_all(worker).unwrap();
    }
    Run::start(folder, &job.sql(), &["--workers=3", &directory]).fail("TR-5003");
}

fn folders_in(directory: &Path) -> impl Iterator<Item = PathBuf> {
    std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir())
}

#[test]
fn a_table_is_complete_after_a_worker_was_killed() {
    let folder = tempfile::tempdir().unwrap();
    let sql = |rate: u32| {
        format!(
            "{FAST_CHECKPOINTS} CREATE TABLE t (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '{rate}',
               'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '10000');
             SELECT id FROM t; SELECT id % 7 AS k, count(*) AS n, sum(id) AS total FROM t GROUP BY id % 7;"
        )
    };

    let expected = tiderace_with(&["run", "-", "--cores=1"], &sql(0)).rows;
    let is_published = |file: std::io::Result<std::fs::DirEntry>| !file.unwrap().file_name().to_string_lossy().starts_with('.');

    // On a slow machine the job may finish before the kill. The test then starts over at a lower rate.
    let was_restarted = |rate: &u32| {
        let _first_attempt = std::fs::remove_dir_all(folder.path().join("kept"));
        let mut run = Run::start(folder.path(), &sql(*rate), &["--workers=2", "--checkpoint-dir=kept"]);
        let results = run.directory().join("worker-0/results/0");
        until("published rows", || {
            holds(std::fs::read_dir(&results).into_iter().flatten().any(is_published), run.read("stderr"))
        });
        run.kill_first_worker();
        assert!(run.succeed() == expected && expected.contains("(10 000 rows)"), "{}", run.read("stdout"));
        run.event("network")["restarts"] == 1
    };
    let rate = [1500, 400, 100].into_iter().find(was_restarted).unwrap();

    // The directory was named, so it stays, and has the tables.
    assert_eq!(Run::start(folder.path(), &sql(rate), &["--workers=2", "--checkpoint-dir=kept"]).succeed(), expected);
    Run::start(folder.path(), &sql(rate), &["--workers=2", "--checkpoint-dir=kept", "--changes"]).fail("TR-4002");
}

#[test]
fn with_copies_a_table_is_complete_after_a_folder_is_deleted_and_a_worker_stays_paused() {
    let folder = tempfile::tempdir().unwrap();
    let sql = |rate: u32| {
        format!(
            "{FAST_CHECKPOINTS} CREATE TABLE t (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '{rate}',
               'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '14000');
             SELECT id % 7 AS k, count(*) AS n, sum(id) AS total FROM t GROUP BY id % 7;"
        )
    };

    let expected = tiderace_with(&["run", "-", "--cores=1"], &sql(0)).rows;
    let kept = folder.path().join("kept");
    let flags = ["--workers=3", "--copies=2", "--checkpoint-dir=kept"];
    let version = |worker: usize| {
        let stored = StoredCheckpoint::open(&kept.join(format!("worker-{worker}/checkpoints")));
        stored.ok().flatten().map_or(0, |stored| stored.version())
    };

    // On a slow machine the job may finish too early. The test then starts over at a lower rate.
    let was_taken_over = |rate: &u32| {
        let _first_attempt = std::fs::remove_dir_all(&kept);
        let mut run = Run::start(folder.path(), &sql(*rate), &flags);
        until("a checkpoint", || holds(version(0) > 1, run.read("stderr")));

        // The parent restarts it at once, so this may remove the folder under its successor.
        run.kill_first_worker();
        until("the folder to go", || std::fs::remove_dir_all(kept.join("worker-0")));

        let lost = version(1);
        until("worker 0 to run again", || {
            holds(run.has_exited() || version(0) > lost + 1 && run.is_at_home(), run.read("stderr"))
        });

        let home = version(0);
        until("a checkpoint at home", || holds(run.has_exited() || version(0) > home + 1, run.read("stderr")));
        if let Some(process) = run.find_worker(2) {
            signal(process, Signal::STOP);
        }
        assert_eq!(run.succeed(), expected, "{}", run.read("stderr"));
        run.read("stderr").contains("worker 0 takes over from worker 2")
    };
    let rate = [1000, 300, 100].into_iter().find(was_taken_over).unwrap();

    // The state of worker 2 is back in its own folder.
    assert_eq!(version(2), version(0));
    assert_eq!(Run::start(folder.path(), &sql(rate), &["--workers=3", "--checkpoint-dir=kept"]).succeed(), expected);
    assert!(!kept.join("worker-0/copies").exists());
    Run::start(folder.path(), &sql(rate), &["--workers=2", "--copies=3"]).fail("TR-7002");
}

const ENDLESS: &str = "CREATE TABLE t (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '1000'); SELECT id FROM t";

#[test]
fn a_limit_or_a_closed_pipe_ends_an_endless_job() {
    let folder = tempfile::tempdir().unwrap();
    let mut run = Run::start(folder.path(), &format!("{ENDLESS} LIMIT 5"), &["--workers=2"]);
    assert_eq!(run.succeed().lines().count(), 5);
    assert!(!run.directory().exists());

    let mut run = Run::start_with(folder.path(), ENDLESS, &["--workers=2"], Stdio::piped());
    let first = BufReader::new(run.child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let (exit, notes) = run.exit();
    assert!(first.starts_with("+I[") && exit == Some(0) && notes.contains("pipe was closed"), "{first} {exit:?} {notes}");
}

#[test]
fn a_paused_worker_does_not_hold_up_a_stop() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "CREATE TABLE t (n BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '100');
        CREATE TABLE shown (n BIGINT) WITH (connector = 'print');
        INSERT INTO shown SELECT n FROM t;";
    let mut run = Run::start(folder.path(), sql, &["--workers", "3"]);
    until("rows", || holds(!run.read("stdout").is_empty(), run.read("stderr")));

    let paused = run.worker(1);
    signal(paused, Signal::STOP);
    signal(run.child.id(), Signal::INT);

    let (_, notes) = run.exit();
    assert!(notes.contains("worker 1 does not respond") && !is_running(paused), "{notes}");
}

#[test]
fn a_bad_row_fails_the_job_once() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("in.csv"), "1\nnot a number\n").unwrap();
    let sql =
        "CREATE TABLE t (id BIGINT) WITH (connector = 'filesystem', path = 'in.csv', format = 'csv'); SELECT sum(id) FROM t";
    let mut run = Run::start(folder.path(), sql, &["--workers=3"]);
    let notes = run.fail("TR-3105");
    assert!(notes.contains("not a number") && !notes.contains("restarting") && run.directory().exists(), "{notes}");
}

#[test]
fn a_worker_that_keeps_dying_ends_the_job() {
    let folder = tempfile::tempdir().unwrap();
    let mut run = Run::start(folder.path(), &format!("SET 'checkpoint.interval' = '1 h'; {ENDLESS}"), &["--workers=1"]);
    let mut victims = BTreeSet::new();
    until("the job to give up", || {
        victims.extend(run.kill_first_worker());
        holds(run.has_exited(), victims.len())
    });
    assert!(victims.len() >= 11, "{victims:?}");
    assert!(run.fail("TR-5000").contains("10 restarts without a new checkpoint"));
}

#[test]
fn what_needs_one_process_is_refused_before_any_is_started() {
    let folder = tempfile::tempdir().unwrap();
    let refuse = |sql: &str, argument: &str, code: &str, name: &str| {
        let notes = Run::start(folder.path(), sql, &["--workers=2", argument]).fail(code);
        assert!(notes.contains(name) && !notes.contains("\"processes\""), "{notes}");
    };
    refuse("EXPLAIN ANALYZE SELECT a FROM (VALUES (1)) AS v (a)", "--changes", "TR-5004", "EXPLAIN ANALYZE");

    let bounded = "SELECT a FROM (VALUES (1)) AS v (a)";
    Run::start(folder.path(), bounded, &["--checkpoint-dir=table", "--workers=3"]).succeed();
    refuse(bounded, "--checkpoint-dir=table", "TR-4002", "prints a final table");
}

#[test]
fn a_manifest_with_replicas_runs_in_one_process_unless_asked() {
    let job = "apiVersion: tiderace.dev/v1alpha1\nkind: StreamingJob\nmetadata: {name: a}\nspec: {replicas: 3, sql: {inline: SELECT 1 AS a}}\n";
    let out = tiderace_with(&["run", "-"], job);
    assert!(out.exit == 0 && out.rows.contains("(1 row)") && out.notes.contains("--workers 3"), "{}", out.notes);
}
