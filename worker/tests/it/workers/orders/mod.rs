//! `tiderace serve` follows the operator's start orders: a job keeps its state through changes, or says what it has lost.

mod identity;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "postgres")]
mod postgres;
mod rewrites;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::pods::Pods;
use super::{FAST_CHECKPOINTS, holds, lines, until};

const START: &str = "TIDERACE_START";
const KEYS: u64 = 7;
const ROWS_PER_FILE: u64 = 50;

/// Plays the operator.
struct Deployment {
    pods: Pods,
    changes: u32,
    /// The job and the number of workers that wrote the newest checkpoint.
    committed: Option<(Vec<u8>, usize)>,
}

impl Deployment {
    fn new() -> Self {
        let mut pods = Pods::new(1);
        pods.environment.push(("TIDERACE_PREVIOUS_DIRECTORY".to_owned(), "../previous".to_owned()));
        fs::create_dir(pods.root().join("previous")).unwrap();
        Self { pods, changes: 0, committed: None }
    }

    fn kill(&mut self) {
        for pod in self.pods.all() {
            self.pods.kill(pod);
        }
    }

    /// Kills what still runs, and starts a change on `workers` × `cores`. `order` has the fields that differ from the usual.
    fn launch(&mut self, sql: &str, shape: (usize, usize), order: Value) {
        self.prepare(sql, shape, order);
        self.pods.start_all();
    }

    fn prepare(&mut self, sql: &str, (workers, cores): (usize, usize), mut order: Value) {
        self.kill();
        let before = self.committed.as_ref().map_or(0, |(_, workers)| *workers);
        if let Some((job, _)) = &self.committed {
            fs::write(self.pods.root().join("previous/job.yaml"), job).unwrap();
        }

        self.pods.resize(workers.max(before));
        self.pods.donors = before.saturating_sub(workers);
        self.pods.cores = cores;
        self.pods.set_job(sql);
        self.changes += 1;
        self.pods.epoch += 1;

        let usual = json!({"id": format!("change-{}", self.changes), "previousWorkers": before, "expectsState": before > 0, "hasVolume": true});
        for (key, value) in usual.as_object().unwrap() {
            order.as_object_mut().unwrap().entry(key).or_insert_with(|| value.clone());
        }
        self.pods.environment.retain(|(name, _)| name != START);
        self.pods.environment.push((START.to_owned(), order.to_string()));
    }

    /// Deletes the job and creates it again. Its volumes stay.
    fn recreate(&mut self, uid: &'static str) {
        self.kill();
        self.pods.uid = uid;
        self.committed = None;
        fs::remove_dir_all(self.pods.root().join("previous")).unwrap();
        fs::create_dir(self.pods.root().join("previous")).unwrap();
    }

    fn on_s3(environment: &[(&str, String)]) -> Self {
        let mut job = Self::new();
        job.pods.environment.extend(environment.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
        job
    }

    /// Like [`Self::launch`] on one core, with `spec.storage.checkpoints` false.
    fn launch_without_checkpoints(&mut self, sql: &str, order: Value) {
        self.prepare(sql, (1, 1), order);
        let path = self.pods.path(0, "job/job.yaml");
        let mut manifest: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        manifest["spec"]["storage"] = json!({"size": "1Gi", "checkpoints": false});
        fs::write(path, manifest.to_string()).unwrap();
        self.pods.start(0);
    }

    /// Waits for the change's first checkpoint, removes the donors, and returns what worker 0 has started from.
    #[track_caller]
    fn commit(&mut self) -> Value {
        let workers = self.pods.all().len() - self.pods.donors;
        let is_committed = |status: &Value| status["startedFrom"]["isCommitted"] == true;
        let statuses: Vec<Value> = (0..workers).map(|worker| self.await_status(worker, is_committed)).collect();

        for donor in workers..self.pods.all().len() {
            assert_eq!(self.pods.get(donor, "/readyz").0, 200);
            self.pods.kill(donor);
            fs::remove_dir_all(self.pods.path(donor, "work")).unwrap();
        }
        self.committed = Some((fs::read(self.pods.path(0, "job/job.yaml")).unwrap(), workers));
        statuses[0]["startedFrom"].clone()
    }

    /// Like [`Pods::await_status`], but doesn't wait for a worker that has failed.
    #[track_caller]
    fn await_status(&self, worker: usize, condition: impl Fn(&Value) -> bool) -> Value {
        self.pods.await_status(worker, |status| {
            assert_ne!(status["state"], "Failed", "{status}");
            condition(status)
        })
    }

    #[track_caller]
    fn change(&mut self, sql: &str, shape: (usize, usize), policy: &str) -> Value {
        self.launch(sql, shape, json!({"state": policy}));
        self.commit()
    }

    /// Stops the workers as an upgrade does.
    #[track_caller]
    fn drain(&mut self) {
        let workers = self.pods.all().len() - self.pods.donors;
        for worker in 0..workers {
            self.pods.order_stop(worker);
        }
        for worker in 0..workers {
            self.await_status(worker, |status| status["state"] == "Stopped");
        }
    }

    /// The termination log of a start that fails.
    #[track_caller]
    fn refusal(&mut self, sql: &str, order: Value) -> String {
        self.launch(sql, (1, 1), order);
        let (code, message) = self.pods.exit(0);
        assert_eq!(code, 3, "{message}");
        message
    }

    fn folders(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.pods.path(0, "work/checkpoints")).unwrap().map(Result::unwrap);
        entries.filter(|entry| entry.file_type().unwrap().is_dir()).map(|entry| entry.path()).collect()
    }
}

/// Numbers in a watched folder, which a job copies and sums up by key.
struct Numbers {
    root: PathBuf,
    files: u64,
}

impl Numbers {
    const TOTALS: &str = "SELECT id % 7, sum(id) FROM t GROUP BY id % 7";

    fn new(job: &Deployment) -> Self {
        fs::create_dir(job.pods.root().join("in")).unwrap();
        Self { root: job.pods.root(), files: 0 }
    }

    fn sql(&self) -> String {
        let root = self.root.display();
        let totals = Self::TOTALS;
        format!(
            "{FAST_CHECKPOINTS}
             CREATE TABLE t (id BIGINT) WITH (connector = 'filesystem', path = '{root}/in', format = 'csv', 'source.monitor-interval' = '50 ms');
             CREATE TABLE copied (id BIGINT) WITH (connector = 'filesystem', path = '{root}/copied', format = 'csv');
             CREATE TABLE totals (k BIGINT, total BIGINT) WITH (connector = 'filesystem', path = '{root}/totals', format = 'changelog-json');
             INSERT INTO copied SELECT id FROM t;
             INSERT INTO totals {totals};"
        )
    }

    /// The job with one more aggregation, which lacks the rows before the edit.
    fn sql_with_maximum(&self) -> String {
        format!("{} SELECT id % 3, max(id) FROM t GROUP BY id % 3;", self.sql())
    }

    fn add(&mut self, text: &str) {
        let name = format!("in/{}.csv", fs::read_dir(self.root.join("in")).unwrap().count());
        fs::write(self.root.join("next"), text).unwrap();
        fs::rename(self.root.join("next"), self.root.join(name)).unwrap();
    }

    fn feed(&mut self) {
        self.add(&(self.files * ROWS_PER_FILE..(self.files + 1) * ROWS_PER_FILE).map(|id| format!("{id}\n")).collect::<String>());
        self.files += 1;
    }

    /// Adds a file, and waits until the rows of file `n` have been copied `copies(n)` times.
    #[track_caller]
    fn await_copies(&mut self, copies: impl Fn(u64) -> usize) {
        self.feed();
        let ids = 0..self.files * ROWS_PER_FILE;
        let mut expected: Vec<String> = ids.flat_map(|id| vec![id.to_string(); copies(id / ROWS_PER_FILE)]).collect();
        expected.sort_unstable();
        let copied = || lines(&self.root.join("copied"));
        until("the copies", || holds(copied() == expected, (copied().len(), expected.len())));
    }

    /// Adds a file, and waits until every row is there once, and every total is right.
    #[track_caller]
    fn make_progress(&mut self) {
        self.await_copies(|_| 1);
        let total = |key: u64| (0..self.files * ROWS_PER_FILE).filter(|id| id % KEYS == key).sum::<u64>();
        let expected = (0..KEYS).map(|key| (json!({"k": key, "total": total(key)}), 1));
        await_rows(&self.root.join("totals"), expected);
    }
}

/// Waits until the changes in `folder` add up to these rows and counts.
#[track_caller]
fn await_rows(folder: &Path, expected: impl IntoIterator<Item = (Value, i64)>) {
    let expected: BTreeMap<String, i64> = expected.into_iter().map(|(row, count)| (row.to_string(), count)).collect();
    until("the rows", || {
        let mut rows = BTreeMap::new();
        for line in lines(folder) {
            let change: Value = serde_json::from_str(&line).unwrap();
            *rows.entry(change["data"].to_string()).or_default() +=
                if change["op"].as_str().unwrap().starts_with('+') { 1 } else { -1 };
        }
        rows.retain(|_, count| *count != 0);
        holds(rows == expected, rows)
    });
}

#[track_caller]
fn assert_says(started: &Value, source: &str, words: &str) {
    assert!(started["source"] == source && started["message"].as_str().unwrap().contains(words), "{started}");
}

#[test]
fn ordinary_changes_keep_the_state_and_repeat_nothing() {
    let mut job = Deployment::new();
    let mut numbers = Numbers::new(&job);
    let sql = numbers.sql();
    assert_says(&job.change(&sql, (1, 1), "KeepOrEmpty"), "Empty", "empty state");

    let shouted = sql.replace("sum(", "SUM(");
    let filtered = sql.replace("FROM t GROUP", "FROM t WHERE id >= 0 GROUP");
    for (sql, cores, policy, words) in [
        (&shouted, 1, "KeepOrEmpty", "resumed from checkpoint"),
        (&shouted, 2, "KeepOrEmpty", "rescaled from 1 core to 2 cores"),
        (&sql, 1, "KeepOrEmpty", "rescaled from 2 cores to 1 core"),
        (&filtered, 1, "Keep", "resumed"),
        (&sql, 2, "Keep", "rescaled"),
    ] {
        numbers.make_progress();
        // The old worker is killed with these rows in flight.
        numbers.feed();
        let started = job.change(sql, (1, cores), policy);
        assert_says(&started, "Checkpoint", words);
        assert_eq!(started["dropped"], Value::Null);
    }

    numbers.make_progress();

    job.kill();
    job.pods.start(0);

    let status = job.await_status(0, |status| status["lastCheckpointVersion"].is_u64());
    assert_says(&status["startedFrom"], "Checkpoint", "resumed from checkpoint");
    assert_eq!((&status["checkpointFormat"], &status["startedFrom"]["orderId"]), (&json!(4), &json!("change-6")));

    numbers.make_progress();
    assert_eq!(job.folders().len(), 1);
}

#[test]
fn workers_are_added_and_removed_with_their_state() {
    let mut job = Deployment::new();
    let mut numbers = Numbers::new(&job);
    let sql = numbers.sql();
    job.change(&sql, (1, 1), "Keep");

    for (sql, workers) in [(sql.clone(), 3), (sql.replace("sum(", "SUM("), 3), (sql.clone(), 2), (sql, 1)] {
        numbers.make_progress();
        numbers.feed();
        assert_says(&job.change(&sql, (workers, 1), "Keep"), "Checkpoint", "resumed");
        numbers.feed();
        // It needs neither the donors nor a new preparation.
        job.pods.kill(workers - 1);
        job.pods.start(workers - 1);
    }

    numbers.make_progress();
}

#[test]
fn state_is_dropped_only_with_consent_and_can_be_restored_from_its_pin() {
    let mut job = Deployment::new();
    let mut numbers = Numbers::new(&job);
    let sql = numbers.sql();
    let without_totals = numbers.sql().replace(&format!("INSERT INTO totals {};", Numbers::TOTALS), "");
    job.change(&sql, (1, 1), "Keep");
    numbers.make_progress();
    job.drain();

    let refusal = job.refusal(&without_totals, json!({"state": "Keep"}));
    assert!(refusal.starts_with("TR-4002") && refusal.contains("spec.upgrade.allowDroppedState"), "{refusal}");
    job.launch(&sql, (1, 1), json!({"state": "Keep", "pin": "upgrade"}));
    assert_eq!(job.commit()["pin"], "upgrade");

    numbers.make_progress();
    job.drain();

    let started = job.change(&without_totals, (1, 1), "AllowDropped");
    assert_says(&started, "Checkpoint", "restore pin:before-change-4 in mode Rewind");
    assert_eq!((started["dropped"].as_array().unwrap().len(), &started["changes"][0]["verdict"]), (1, &json!("dropped")));

    numbers.await_copies(|_| 1);
    job.drain();

    let restore = |mode: &str| json!({"state": "Keep", "restore": {"id": mode, "uri": "pin:before-change-4", "mode": mode}});
    let refusal = job.refusal(&sql, restore("Continue"));
    assert!(refusal.contains("pin:before-change-4") && refusal.contains("spec.restoreFrom.mode"), "{refusal}");

    job.launch(&sql, (1, 2), restore("Rewind"));
    assert_says(&job.commit(), "Savepoint", "output since then is written again");
    let copies = |file| if file == 2 { 2 } else { 1 };
    numbers.await_copies(copies);

    // Neither a restart nor a later order with the same restore goes back again.
    job.kill();
    job.pods.start(0);
    numbers.await_copies(copies);
    job.launch(&sql, (1, 1), restore("Rewind"));
    assert_says(&job.commit(), "Checkpoint", "resumed");

    numbers.await_copies(copies);
    let total = |key: u64| (0..numbers.files * ROWS_PER_FILE).filter(|id| id % KEYS == key).sum::<u64>();
    await_rows(&numbers.root.join("totals"), (0..KEYS).map(|key| (json!({"k": key, "total": total(key)}), 1)));
}

#[test]
fn dropped_state_that_becomes_a_snapshot_is_named_as_one() {
    let mut job = Deployment::new();
    let mut numbers = Numbers::new(&job);
    job.change(&numbers.sql(), (1, 1), "Keep");
    numbers.make_progress();
    job.drain();
    job.launch(&numbers.sql_with_maximum(), (1, 1), json!({"state": "KeepOrEmpty", "pin": "upgrade"}));
    assert_says(&job.commit(), "Empty", "restore the snapshot upgrade in mode Rewind");
}

#[test]
fn without_a_mode_an_incompatible_edit_starts_empty_and_taking_it_back_finds_the_old_state() {
    let mut job = Deployment::new();
    let mut numbers = Numbers::new(&job);
    job.change(&numbers.sql(), (1, 1), "KeepOrEmpty");
    numbers.make_progress();
    job.drain();

    let started = job.change(&numbers.sql_with_maximum(), (1, 1), "KeepOrEmpty");
    assert_says(&started, "Empty", "started without the state of checkpoint");
    assert!(started["dropped"][0].is_string() && started["pin"] == "before-change-2", "{started}");

    numbers.await_copies(|file| if file == 0 { 2 } else { 1 });
    job.drain();
    assert_says(&job.change(&numbers.sql(), (1, 1), "KeepOrEmpty"), "EarlierCheckpoint", "output repeats");
    numbers.await_copies(|file| if file < 2 { 2 } else { 1 });
}

/// Rewrites the manifests in `folder` as a node would have written them whose clock is a day ahead.
fn set_clock_ahead(folder: &Path) {
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).filter(|path| is_manifest(path)) {
        let text = fs::read_to_string(&path).unwrap();
        let mut manifest: Value = serde_json::from_str(text.split_once('\n').unwrap().1).unwrap();
        manifest["time_us"] = (manifest["time_us"].as_i64().unwrap() + 86_400_000_000).into();
        let json = manifest.to_string();
        fs::write(path, format!("xxh3 {:016x}\n{json}\n", twox_hash::XxHash3_64::oneshot(json.as_bytes()))).unwrap();
    }
}

fn is_manifest(path: &Path) -> bool {
    path.file_stem().unwrap().to_str().unwrap().strip_prefix('v').is_some_and(|n| n.parse::<u64>().is_ok())
}

#[test]
fn a_clock_that_goes_back_does_not_make_an_earlier_folder_the_newest() {
    let mut job = Deployment::new();
    let mut numbers = Numbers::new(&job);
    job.change(&numbers.sql(), (1, 1), "KeepOrEmpty");
    numbers.make_progress();
    job.drain();
    job.kill();
    set_clock_ahead(&job.folders()[0]);

    let sql = numbers.sql_with_maximum();
    assert_says(&job.change(&sql, (1, 1), "KeepOrEmpty"), "Empty", "started without the state");

    let copies = |file| if file == 0 { 2 } else { 1 };
    numbers.await_copies(copies);
    job.kill();
    job.pods.start(0);

    let status = job.await_status(0, |status| status["lastCheckpointVersion"].is_u64());
    assert_says(&status["startedFrom"], "Checkpoint", "resumed");
    assert_says(&job.change(&sql, (2, 1), "Keep"), "Checkpoint", "rescaled");
    numbers.await_copies(copies);
}

#[test]
fn a_pin_continues_a_job_that_has_written_nothing_since_and_starts_a_fork() {
    let mut job = Deployment::new();
    let mut numbers = Numbers::new(&job);
    let sql = numbers.sql();
    job.change(&sql, (1, 1), "Keep");
    numbers.make_progress();

    let restore = |pin: &str, mode: &str| json!({"restore": {"id": mode, "uri": format!("pin:{pin}"), "mode": mode}});
    let pin_last = |job: &mut Deployment, name: &str| {
        job.drain();
        let request = json!({"name": name, "epoch": job.pods.epoch}).to_string();
        until("a pin", || {
            let reply = job.pods.call(0, "POST", "/v1/snapshots", &request);
            holds(reply["state"] == "Pinned", reply)
        });
    };

    pin_last(&mut job, "first");
    job.launch(&sql, (2, 1), restore("first", "Continue"));
    assert_says(&job.commit(), "Savepoint", "restored checkpoint");
    numbers.make_progress();

    // A fork has the totals, and writes only what comes after the pin.
    pin_last(&mut job, "second");
    let files = numbers.files;
    let root = numbers.root.clone();
    let forked = sql.replace("/copied'", "/forked'");
    job.launch(&forked, (2, 1), restore("second", "Fork"));
    assert!(job.pods.exit(0).1.contains("a fork needs an empty checkpoint directory"));

    job.launch(&format!("SET 'checkpoint.directory' = 'fork'; {forked}"), (2, 1), restore("second", "Fork"));
    assert_says(&job.commit(), "Savepoint", "this is a new job");
    numbers.feed();

    let mut expected: Vec<String> = (files * ROWS_PER_FILE..(files + 1) * ROWS_PER_FILE).map(|id| id.to_string()).collect();
    expected.sort_unstable();
    until("the rows of the fork", || holds(lines(&root.join("forked")) == expected, lines(&root.join("forked"))));

    let total = |key: u64| (0..numbers.files * ROWS_PER_FILE).filter(|id| id % KEYS == key).sum::<u64>();
    await_rows(&root.join("totals"), (0..KEYS).map(|key| (json!({"k": key, "total": total(key)}), 1)));
    assert_eq!(lines(&root.join("copied")).len() as u64, files * ROWS_PER_FILE);
}

#[test]
fn a_manifest_can_turn_the_default_checkpoints_off() {
    let mut job = Deployment::new();
    let sql = Numbers::new(&job).sql();
    job.launch_without_checkpoints(&sql, json!({}));
    let status = job.await_status(0, |status| status["state"] == "Running");
    assert_says(&status["startedFrom"], "Empty", "the job has no checkpoints");
    job.launch_without_checkpoints(&format!("SET 'checkpoint.directory' = 'here'; {sql}"), json!({}));
    assert!(job.pods.exit(0).1.contains("spec.storage.checkpoints is false"));
}

#[test]
fn checkpoints_are_turned_off_only_with_consent_and_resume_when_turned_on_again() {
    let mut job = Deployment::new();
    let mut numbers = Numbers::new(&job);
    let sql = numbers.sql();
    job.change(&sql, (1, 1), "Keep");
    numbers.make_progress();
    job.drain();
    job.launch_without_checkpoints(&sql, json!({"state": "Keep"}));
    let (code, refusal) = job.pods.exit(0);
    assert!(code == 3 && refusal.starts_with("TR-4002") && refusal.contains("would lose its state"), "{refusal}");

    job.launch_without_checkpoints(&sql, json!({"state": "AllowDropped"}));
    let started = job.commit();
    assert_says(&started, "Empty", "the job has no checkpoints");
    assert!(started["dropped"].is_array(), "{started}");
    job.kill();
    // Without checkpoints nothing is published before a clean end, so the output is still that of the first run.
    job.launch(&sql, (1, 1), json!({"state": "Keep", "expectsState": false}));
    assert_says(&job.commit(), "EarlierCheckpoint", "output repeats");
    numbers.make_progress();
}

#[test]
fn files_that_a_moved_pod_has_left_behind_are_reported() {
    let mut job = Deployment::new();
    let mut numbers = Numbers::new(&job);

    // The stop's checkpoint is then the only one with files.
    let sql = numbers.sql().replace(FAST_CHECKPOINTS, "SET 'checkpoint.interval' = '1 h';");
    numbers.feed();
    job.launch(&sql, (1, 1), json!({}));

    let copied = numbers.root.join("copied");
    let names = || fs::read_dir(&copied).into_iter().flatten().map(|file| file.unwrap().file_name().into_string().unwrap());
    until("a file", || holds(names().count() > 0, "none"));
    job.await_status(0, |status| status["state"] == "Running");
    job.drain();
    job.kill();

    // As if it had crashed before it published them, and had come back on another node.
    let left = names().max().unwrap();
    fs::remove_dir_all(&copied).unwrap();

    let files = fs::read_dir(&job.folders()[0]).unwrap().map(|entry| entry.unwrap().path());
    for path in files.filter(|path| path.to_str().unwrap().ends_with("-shown.json")) {
        fs::remove_file(path).unwrap();
    }
    job.pods.epoch += 1;
    job.pods.start(0);

    let is_reported =
        |notice: &Value| notice["condition"] == "OutputMissing" && notice["message"].as_str().unwrap().contains(&left);
    job.await_status(0, |status| status["notices"].as_array().is_some_and(|notices| notices.iter().any(is_reported)));
    until("the error history", || {
        let history = job.pods.call(0, "GET", "/v1/exceptions", "").to_string();
        holds(history.contains("TR-3010"), history)
    });
}

#[test]
fn stateless_changes_start_empty_and_leave_a_bounded_number_of_folders_and_pins() {
    let mut job = Deployment::new();
    let mut numbers = Numbers::new(&job);
    let sql = numbers.sql();
    for change in 0..6 {
        let started =
            job.change(&sql.replace("FROM t GROUP", &format!("FROM t WHERE id > -{change} GROUP")), (1, 1), "Stateless");
        assert_eq!((&started["source"], started["dropped"].is_array()), (&json!("Empty"), change > 0));
        numbers.await_copies(|file| change + 1 - file as usize);
        job.drain();
    }

    let pins = fs::read_dir(job.pods.path(0, "work/.pins")).unwrap().count();
    assert_eq!((job.folders().len(), pins), (3, 3));
    let remedy = format!("SET 'on_error' = 'skip'; {}", sql.replace("FROM t GROUP", "FROM t WHERE id > -5 GROUP"));
    assert_says(&job.change(&remedy, (1, 1), "Stateless"), "Checkpoint", "resumed");
}

#[test]
fn a_module_that_is_changed_in_place_waits_for_the_next_change() {
    let mut job = Deployment::new();
    let mut numbers = Numbers::new(&job);
    let module = job.pods.root().join("module.wat");
    let write_module = |result: &str| {
        // Real modules are larger than most messages between workers.
        let padding = "x".repeat(100_000);
        let text = format!(
            r#"(module (memory (export "memory") 1) (data "{padding}")
                 (func (export "tiderace_input") (param i32) (result i32) i32.const 16)
                 (func (export "f") (param i32 i32) (result i32) {result}))"#
        );
        fs::write(&module, text).unwrap();
    };

    let function =
        format!("CREATE FUNCTION f(n BIGINT) RETURNS BIGINT IMMUTABLE LANGUAGE wasm USING FILE '{}';", module.display());
    let sql = function + &numbers.sql().replace("sum(id)", "f(sum(id))");

    write_module("local.get 1");
    job.change(&sql, (2, 1), "Stateless");
    numbers.make_progress();
    job.kill();
    write_module("unreachable");
    job.pods.start_all();
    numbers.make_progress();
    write_module("nop local.get 1");
    assert_eq!(job.change(&sql, (2, 1), "Stateless")["source"], "Empty");
}

#[test]
fn the_advice_for_a_bad_record_keeps_the_state() {
    let mut job = Deployment::new();
    let mut numbers = Numbers::new(&job);
    job.change(&numbers.sql(), (1, 1), "KeepOrEmpty");
    numbers.make_progress();
    numbers.add("not a number\n");
    assert!(job.pods.exit(0).1.contains("on_error"));

    let settings =
        "SET 'on_error' = 'skip'; SET 'table.exec.source.idle-timeout' = '1 min'; SET 'engine.aggregate-phases' = 'two';";
    assert_says(&job.change(&format!("{settings} {}", numbers.sql()), (1, 1), "KeepOrEmpty"), "Checkpoint", "resumed");
    numbers.make_progress();
}

#[test]
fn a_lost_volume_or_another_directory_never_passes_silently() {
    let mut job = Deployment::new();
    let numbers = Numbers::new(&job);
    job.change(&numbers.sql(), (1, 1), "Keep");

    let moved = format!("SET 'checkpoint.directory' = 'other'; {}", numbers.sql());
    assert!(job.refusal(&moved, json!({"state": "Keep"})).starts_with("TR-4002"));
    assert_says(&job.change(&moved, (1, 1), "KeepOrEmpty"), "Empty", "'checkpoint.directory' has changed");
    assert_says(&job.change(&numbers.sql(), (1, 1), "KeepOrEmpty"), "EarlierCheckpoint", "output repeats");

    job.kill();
    fs::remove_dir_all(job.pods.path(0, "work")).unwrap();
    assert!(job.refusal(&numbers.sql(), json!({"state": "AllowDropped"})).starts_with("TR-5003"));
}

/// Workers without an order have a folder for each number of cores, and for each text.
#[test]
fn the_newest_of_the_revision_folders_is_taken_over() {
    for workers in [1, 2] {
        let mut job = Deployment::new();
        let mut numbers = Numbers::new(&job);
        let sql = format!("SET 'checkpoint.directory' = 'checkpoints'; {}", numbers.sql());
        for (round, (workers, cores)) in [(1, 1), (workers, 2 / workers)].into_iter().enumerate() {
            job.pods.resize(workers);
            job.pods.cores = cores;
            job.pods.epoch += 1;
            job.pods.set_job(&sql);
            job.pods.start_all();
            numbers.await_copies(|file| round + 1 - file as usize);
            job.pods.terminate_all();
        }
        job.committed = Some((fs::read(job.pods.path(0, "job/job.yaml")).unwrap(), workers));
        assert_says(&job.change(&sql, (1, 1), "KeepOrEmpty"), "Checkpoint", "to 1 core");
        numbers.await_copies(|file| if file == 0 { 2 } else { 1 });

        // Nor does a worker without an order go back to the folder of one core.
        job.pods.environment.clear();
        job.kill();
        job.pods.start(0);
        numbers.await_copies(|file| if file == 0 { 2 } else { 1 });
    }
}

#[test]
fn a_released_volume_is_edited_and_rescaled() {
    let mut job = Deployment::new();
    let data = crate::root().join("worker/tests/data/released-volumes");
    let sql = fs::read_to_string(data.join("job.sql")).unwrap();
    job.pods.set_job(&sql);
    job.committed = Some((fs::read(job.pods.path(0, "job/job.yaml")).unwrap(), 1));
    let pod = job.pods.path(0, "");
    assert!(Command::new("tar").arg("-xzf").arg(data.join("plain.tar.gz")).current_dir(&pod).status().unwrap().success());
    fs::create_dir(pod.join("in")).unwrap();
    let record = |v: u64| format!("{}\n", json!({"k": "a", "v": v, "ts": "2026-01-01 00:00:00"}));
    fs::write(pod.join("in/0.json"), record(40)).unwrap();
    fs::write(pod.join("in/1.json"), record(2)).unwrap();
    let released = job.folders();

    job.launch(&sql.replace("sum(", "SUM("), (1, 2), json!({"state": "Keep", "pin": "upgrade"}));
    assert_says(&job.commit(), "Checkpoint", "resumed from checkpoint 3, rescaled");
    await_rows(&pod.join("out"), [(json!({"k": "a", "total": 42}), 1)]);
    assert_eq!(job.folders(), released);
    // The release has only ever looked under this name, which leads to a checkpoint that it can't read.
    job.change(&sql, (1, 1), "Keep");
    job.drain();
    assert_eq!(job.folders(), released);
    let manifests = fs::read_dir(&released[0]).unwrap().map(|entry| entry.unwrap().path());
    assert!(fs::read_to_string(manifests.filter(|path| is_manifest(path)).max().unwrap()).unwrap().contains("\"format\": 4"));
}

#[test]
fn a_job_that_only_the_first_plan_version_accepts_resumes() {
    let sql = format!(
        "{FAST_CHECKPOINTS} SET 'checkpoint.directory' = 'checkpoints';
         CREATE TABLE a (k INT) WITH (connector = 'datagen', 'rows-per-second' = '1');
         SELECT k, n FROM (SELECT k, count(*) AS n FROM a GROUP BY k) v WHERE random() < 0.5"
    );

    let mut job = Deployment::new();
    let check = |job: &Deployment| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
        command.args(["check", "job", "--format", "json"]).envs(job.pods.environment.clone()).current_dir(job.pods.path(0, ""));
        serde_json::from_slice::<Value>(&command.output().unwrap().stdout).unwrap()
    };

    job.refusal(&sql, json!({}));
    assert_eq!(check(&job)["valid"], false);

    job.change(&format!("SET 'plan.version' = '1'; {sql}"), (1, 1), "Keep");
    assert_says(&job.change(&sql, (1, 2), "Keep"), "Checkpoint", "rescaled");
    assert_eq!(job.pods.status(0)["planVersion"], 1);

    let reply = check(&job);
    assert_eq!((&reply["valid"], &reply["state"]["outcome"]), (&json!(true), &json!("Kept")), "{reply}");
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_job_on_s3_needs_no_volume() {
    let Some((_s3, environment)) = crate::object_stores::start_s3() else { return };
    let mut job = Deployment::on_s3(&environment);
    let mut numbers = Numbers::new(&job);
    let on_s3 = |sql: String| format!("SET 'checkpoint.directory' = 's3://tiderace/job'; {sql}");
    let sql = on_s3(numbers.sql());
    let lose_pod = |job: &mut Deployment| {
        job.kill();
        fs::remove_dir_all(job.pods.path(0, "work")).unwrap();
    };

    job.change(&sql, (1, 1), "Keep");
    numbers.make_progress();
    lose_pod(&mut job);
    job.pods.start(0);
    numbers.make_progress();

    let status = job.pods.status(0);
    assert!(status["hasSharedCheckpoints"] == true && status["startedFrom"]["source"] == "Checkpoint", "{status}");

    numbers.feed();
    lose_pod(&mut job);
    assert_says(&job.change(&sql.replace("sum(", "SUM("), (1, 2), "Keep"), "Checkpoint", "rescaled");

    numbers.make_progress();
    job.drain();

    let files = numbers.files;
    assert_says(&job.change(&on_s3(numbers.sql_with_maximum()), (1, 1), "KeepOrEmpty"), "Empty", "pin:before-change-3");

    numbers.await_copies(|file| if file < files { 2 } else { 1 });
    lose_pod(&mut job);
    job.pods.start(0);
    numbers.await_copies(|file| if file < files { 2 } else { 1 });
}

#[test]
fn run_and_serve_notice_the_checkpoints_of_each_other() {
    let mut job = Deployment::new();
    let [directory, file, saved] = ["shared", "job.sql", "saved"].map(|name| job.pods.root().join(name).display().to_string());
    let sql = |directory: &str| {
        format!(
            "SET 'checkpoint.directory' = '{directory}';
             CREATE TABLE t (k BIGINT) WITH (connector = 'datagen', 'number-of-rows' = '3');
             CREATE TABLE o (k BIGINT) WITH (connector = 'blackhole'); INSERT INTO o SELECT k FROM t"
        )
    };
    fs::write(&file, sql(&directory)).unwrap();
    assert_eq!(crate::tiderace(&["run", &file]).exit, 0);
    let refusal = job.refusal(&sql(&directory), json!({"state": "Keep"}));
    assert!(refusal.contains("a checkpoint of `tiderace run`"), "{refusal}");

    fs::remove_dir_all(&directory).unwrap();
    job.change(&sql(&directory), (1, 1), "Keep");
    job.kill();
    for arguments in [&["run", &file][..], &["savepoint", &directory, &saved]] {
        let notes = crate::tiderace(arguments).notes;
        assert!(notes.contains("keeps its checkpoints in subfolders"), "{notes}");
    }
}
