//! Pods with a volume each, whose state moves between them and through snapshots.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use super::pods::Pods;
use super::{JoinJob, holds, lines, until};
use crate::object_stores::start_s3;
use crate::savepoints::files_in;
use crate::tiderace_with;

/// Logged by worker 0 for each volume whose tables it copies.
const FETCH: &str = "fetching state";

/// A job and its pods, changed as the operator does.
struct Deployment {
    pods: Pods,
    job: JoinJob,
    sql: String,
    /// How many volumes hold the state.
    workers: usize,
    order: Value,
}

impl Deployment {
    fn new(environment: Vec<(&str, String)>) -> Self {
        let mut pods = Pods::new(0);
        pods.environment = environment.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        pods.environment.push(("XDG_CACHE_HOME".to_owned(), pods.root().join("cache").display().to_string()));
        let job = JoinJob::new(&pods.root());
        Self { sql: job.sql(), pods, job, workers: 0, order: Value::Null }
    }

    /// Kills all pods, and sets up those of the next epoch with a new order. `more` has further fields of it.
    fn plan(&mut self, workers: usize, more: Value) {
        self.next_epoch();
        self.pods.donors = self.workers.saturating_sub(workers);
        self.pods.resize(workers + self.pods.donors);
        self.order = json!({
            "id": format!("order-{}", self.pods.epoch), "state": "Keep", "hasVolume": true,
            "previousWorkers": self.workers, "expectsState": self.workers > 0,
        });

        self.order.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
        self.pods.environment.retain(|(name, _)| name != "TIDERACE_START");
        self.pods.environment.push(("TIDERACE_START".to_owned(), self.order.to_string()));
        self.pods.set_job(&self.sql);
        self.workers = workers;
    }

    fn next_epoch(&mut self) {
        for pod in self.pods.all() {
            self.pods.kill(pod);
        }
        self.pods.epoch += 1;
    }

    /// Waits for the order's first complete checkpoint, and removes the donors. Returns what worker 0 has started from.
    #[track_caller]
    fn await_commit(&mut self) -> Value {
        let is_committed = |status: &Value| {
            let started = &status["startedFrom"];
            started["orderId"] == self.order["id"]
                && started["isCommitted"] == true
                && status["checkpointsCompleted"].as_u64() > Some(0)
        };

        let started = self.pods.await_status(0, is_committed)["startedFrom"].clone();
        for donor in self.workers..self.pods.all().end {
            self.pods.kill(donor);
        }

        started
    }

    #[track_caller]
    fn change(&mut self, workers: usize, more: Value) -> Value {
        self.plan(workers, more);
        self.pods.start_all();
        self.await_commit()
    }

    /// Ends the pods as the operator does before a change: all output is published.
    fn stop(&mut self) {
        self.pods.order_stop(0);
        for worker in 0..self.workers {
            self.pods.await_status(worker, |status| status["state"] == "Stopped");
        }
    }

    fn remove_volume(&self, worker: usize) {
        fs::remove_dir_all(self.pods.path(worker, "work")).unwrap();
    }

    fn fetches(&self) -> usize {
        self.pods.log(0).matches(FETCH).count()
    }

    /// The workers from which `worker` has fetched vnodes so far, in ascending order, and their bytes.
    fn fetched_vnodes(&self, worker: usize) -> (Vec<u64>, u64) {
        let lines = self.pods.log(worker);
        let lines =
            lines.lines().filter(|line| line.contains("fetched vnodes")).map(|line| serde_json::from_str::<Value>(line).unwrap());
        let (mut from, bytes): (Vec<u64>, Vec<u64>) =
            lines.map(|line| (line["worker"].as_u64().unwrap(), line["bytes"].as_u64().unwrap())).unzip();
        from.sort_unstable();
        from.dedup();
        (from, bytes.iter().sum())
    }

    /// Repeats the request until the snapshot is no longer pending.
    #[track_caller]
    fn snapshot(&self, mut request: Value) -> Value {
        request["epoch"] = self.pods.epoch.into();
        until("a snapshot", || {
            let reply = self.pods.call(0, "POST", "/v1/snapshots", &request.to_string());
            holds(reply["state"] != "Pending", reply.clone()).map(|()| reply)
        })
    }

    fn delete_snapshot(&self, name: &str) {
        assert_eq!(self.pods.try_call(0, "DELETE", &format!("/v1/snapshots/{name}"), "").0, 204);
    }

    /// A command of the worker's image, with the job's environment and certificates.
    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
        command.args(arguments.split(' ')).current_dir(self.pods.root()).envs(self.pods.environment.iter().cloned());
        command.env("TIDERACE_TLS_DIRECTORY", "tls").env("TIDERACE_TERMINATION_LOG", "result").stdin(Stdio::null());
        command
    }

    /// Returns the command's standard output.
    #[track_caller]
    fn run(&self, arguments: &str) -> String {
        let output = self.command(arguments).output().unwrap();
        assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns the command's result.
    #[track_caller]
    fn copy(&self, name: &str) -> Value {
        self.run(&format!("snapshot-copy --from https://{} --name {name} --to {name}", self.pods.admin_address(0)));
        serde_json::from_slice(&fs::read(self.pods.root().join("result")).unwrap()).unwrap()
    }

    /// Runs `snapshot-serve`, and returns its URL.
    fn serve(&self, folder: &str) -> (Server, String) {
        let address = self.pods.admin_address(9);
        let (host, port) = address.split_once(':').unwrap();
        let child = self.command(&format!("snapshot-serve {folder} --listen-address {host} --port {port}")).spawn();
        (Server(child.unwrap()), format!("https://{address}"))
    }

    #[track_caller]
    fn assert_all_rows_once(&self) {
        self.job.await_all_rows();
        self.job.assert_output_of_one_process();
    }

    /// After a rewind, the rows of the files from `first_file` on are there twice.
    #[track_caller]
    fn assert_rows_repeat_from(&self, first_file: usize) {
        let alone = tiderace_with(&["run", "-", "--cores", "1"], &self.job.sql_with("expected", 0, ""));
        assert_eq!(alone.exit, 0, "{}", alone.notes);
        let mut expected = lines(&self.pods.root().join("expected"));
        let is_repeated = |line: &&String| (first_file..self.job.files).any(|file| line.contains(&format!("file {file} ")));
        expected.extend(expected.iter().filter(is_repeated).cloned().collect::<Vec<_>>());
        expected.sort_unstable();
        until("all rows", || holds(self.job.output().len() >= expected.len(), self.job.output().len()));
        assert!(self.job.output() == expected, "expected {} rows, got {}", expected.len(), self.job.output().len());
    }
}

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

fn restore(uri: &str, mode: &str) -> Value {
    json!({"restore": {"id": format!("{uri} {mode}"), "uri": uri, "mode": mode}})
}

fn has_files(folder: &Path) -> bool {
    folder.exists() && !files_in(folder).is_empty()
}

#[test]
fn state_moves_through_a_port_of_its_own() {
    let mut site = Deployment::new(Vec::new());
    site.pods.arguments.push("--transfer-port=18446");
    site.change(1, Value::Null);
    site.job.make_progress();
    site.plan(2, Value::Null);
    site.pods.start(1);

    // Worker 0 is not there yet, and the first call to it shows the port.
    let listener = std::net::TcpListener::bind(site.pods.address(0, 18446)).unwrap();
    listener.set_nonblocking(true).unwrap();
    until("a call to worker 0", || holds(listener.accept().is_ok(), ()));
    drop(listener);
    site.pods.start(0);
    site.await_commit();
    site.assert_all_rows_once();
}

#[test]
fn each_worker_fetches_its_new_vnodes_from_the_pods_that_had_them() {
    let mut site = Deployment::new(Vec::new());
    site.change(3, Value::Null);
    site.job.make_progress();
    site.job.await_all_rows();
    let message = site.change(4, Value::Null)["message"].to_string();
    assert!(message.contains("moves 64 of 256 vnodes"), "{message}");
    let (from, quarter_bytes) = site.fetched_vnodes(3);
    assert_eq!((from, (0..3).map(|worker| site.fetched_vnodes(worker).1).sum::<u64>()), (vec![0, 1, 2], 0));

    site.change(2, Value::Null);
    let [(mut from, first_bytes), (others, second_bytes)] = [0, 1].map(|worker| site.fetched_vnodes(worker));
    from.extend(others);
    assert!(from.contains(&2) && from.contains(&3) && from.iter().all(|worker| *worker >= 2), "{from:?}");
    let half_bytes = first_bytes + second_bytes;
    assert!((quarter_bytes..4 * quarter_bytes).contains(&half_bytes), "{half_bytes} B after {quarter_bytes} B");
    assert_eq!(site.fetches(), 0, "state has passed through worker 0");
    site.job.make_progress();
    site.assert_all_rows_once();
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn with_a_bucket_worker_0_downloads_no_state_of_workers_that_stay() {
    let Some((_s3, environment)) = start_s3() else { return };
    let mut site = Deployment::new(environment);
    site.sql = format!("SET 'checkpoint.directory' = 's3://tiderace/job'; {}", site.sql);
    site.change(2, Value::Null);
    site.job.make_progress();
    site.next_epoch();

    for worker in site.pods.all() {
        site.remove_volume(worker);
    }
    site.change(3, Value::Null);
    assert_eq!(site.fetched_vnodes(2).0, [0, 1]);

    let of_worker_1 = site.pods.path(0, "work/.mirrors/worker-0.s3-mirror/worker-1/checkpoints");
    assert!(of_worker_1.join("job.json").exists() && !of_worker_1.join("core-1").exists());
    site.job.make_progress();
    site.assert_all_rows_once();
}

#[test]
fn state_follows_the_workers_through_rescales_and_edits() {
    let mut site = Deployment::new(Vec::new());
    site.change(1, Value::Null);

    for (workers, cores) in [(3, 1), (2, 1), (2, 2), (1, 1), (3, 1)] {
        site.job.make_progress();
        if (workers, cores) == (1, 1) {
            // Worker 2 returns with a new volume, and worker 1 with its old one.
            site.remove_volume(2);
        }
        site.pods.cores = cores;
        let started = site.change(workers, Value::Null);
        assert!(started["message"].as_str().unwrap().contains("rescaled"), "{started}");
    }

    site.job.make_progress();
    site.change(3, Value::Null);
    site.job.make_progress();
    site.sql += "CREATE TABLE beats (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '5');
                 CREATE TABLE void (id BIGINT) WITH (connector = 'blackhole');
                 INSERT INTO void SELECT id FROM beats;";
    assert_eq!(site.change(3, Value::Null)["source"], "Checkpoint");
    assert_eq!(site.fetches(), 0, "state has passed through worker 0");

    site.job.make_progress();
    site.assert_all_rows_once();
    let scratch = |name: &str| site.pods.path(0, "work/.transfer").join(name).exists();
    until("the removal of the copies", || holds(!scratch("gathered") && !scratch("deliveries"), ()));
}

#[test]
fn a_rescale_survives_the_death_of_any_pod_at_any_step() {
    let mut site = Deployment::new(Vec::new());
    site.change(2, Value::Null);

    // Each step is recognized by a file on a volume. As soon as it appears, one pod is restarted, or all are replaced.
    for (workers, watched, file, victim) in [
        (3, 0, "work/.transfer/gathered", Some(0)),
        (2, 0, "work/.transfer/gathered", Some(2)),
        (3, 0, "work/.transfer/deliveries", None),
        (2, 0, "work/.transfer/deliveries", Some(1)),
        (3, 2, "work/.transfer/decision.json", Some(2)),
        (2, 1, "work/.transfer/decision.json", None),
        (3, 1, "work/.transfer/decision.json", Some(0)),
        (2, 0, "work/.transfer/deliveries", Some(0)),
    ] {
        site.job.make_progress();
        site.plan(workers, Value::Null);
        let file = site.pods.path(watched, file);
        let stamp = || file.metadata().and_then(|found| found.modified()).ok();
        let before = stamp();
        site.pods.start_all();
        let deadline = std::time::Instant::now() + super::PATIENCE;

        // A copy may come and go unseen; the decision stays.
        let decision = site.pods.path(0, "work/.transfer/decision.json");
        let is_decided = || fs::read_to_string(&decision).is_ok_and(|text| text.contains(site.order["id"].as_str().unwrap()));
        while stamp().is_none_or(|now| Some(now) == before) && (watched > 0 || !is_decided()) {
            assert!(std::time::Instant::now() < deadline, "timeout waiting for {}", file.display());
            std::thread::sleep(Duration::from_millis(1));
        }

        if let Some(victim) = victim {
            site.pods.kill(victim);
            site.pods.start(victim);
        } else {
            site.next_epoch();
            site.pods.start_all();
        }

        site.await_commit();
    }

    // The donor is gone, and the order still names it.
    site.next_epoch();
    for worker in 0..2 {
        site.pods.start(worker);
    }
    site.job.make_progress();
    site.assert_all_rows_once();
}

#[test]
fn a_manifest_that_has_reached_only_one_volume_counts() {
    let mut site = Deployment::new(Vec::new());
    site.change(2, Value::Null);

    for lacking in [1, 0] {
        site.job.make_progress();
        site.stop();
        site.next_epoch();

        let is_manifest = |name: &str| name.starts_with("v0") && !name.contains("-core-");
        let mut manifests = files_in(&site.pods.path(lacking, "work/checkpoints"));
        manifests.retain(|path| path.file_name().unwrap().to_str().is_some_and(is_manifest));
        assert!(!manifests.is_empty());

        // The folder can also be reached through links.
        for path in manifests.iter().filter(|path| path.exists()) {
            fs::remove_file(path).unwrap();
        }
        site.pods.start_all();
    }

    site.job.make_progress();
    site.assert_all_rows_once();
}

#[cfg(feature = "kafka")]
#[test]
fn every_order_is_counted_once_when_killed_workers_come_back_in_another_number() {
    let mut site = Deployment::new(Vec::new());
    let mut orders = super::kafka::Orders::new(&site.pods.root());
    site.sql = orders.sql();

    for workers in [1, 3, 2, 3, 1] {
        site.change(workers, Value::Null);
        orders.make_progress();
        orders.put_in_flight(&site.pods, workers - 1);
    }
    orders.make_progress();
}

#[test]
fn a_start_waits_for_a_missing_pod_and_refuses_an_emptied_volume() {
    let mut site = Deployment::new(Vec::new());
    site.change(3, Value::Null);
    site.job.make_progress();
    site.plan(2, Value::Null);

    for worker in 0..2 {
        site.pods.start(worker);
    }

    for (worker, awaited) in [(0, "worker 2 to offer"), (1, "worker 0 to prepare")] {
        site.pods.await_status(worker, |status| status["standingStill"].as_str().is_some_and(|text| text.contains(awaited)));
        assert_eq!(["/livez", "/startupz"].map(|probe| site.pods.get(worker, probe).0), [200, 200]);
    }

    for lost in [2, 1, 0] {
        site.next_epoch();
        let volume = site.pods.path(lost, "work");
        let aside = site.pods.path(lost, "aside");
        fs::rename(&volume, &aside).unwrap();
        site.pods.start_all();
        let (exit, reason) = site.pods.exit(0);
        assert!(exit == 3 && reason.starts_with("TR-5003") && reason.contains(&format!("worker {lost}")), "{reason}");
        site.next_epoch();
        site.remove_volume(lost);
        fs::rename(aside, volume).unwrap();
    }

    site.pods.start_all();
    site.await_commit();
    site.job.make_progress();
    site.assert_all_rows_once();
}

#[test]
fn a_snapshot_of_several_volumes_is_a_savepoint() {
    let mut site = Deployment::new(Vec::new());
    site.change(3, Value::Null);
    site.job.make_progress();
    site.job.await_all_rows();

    let pinned = site.snapshot(json!({"name": "running"}));
    assert_eq!((&pinned["state"], &pinned["workers"]), (&json!("Pinned"), &json!(3)), "{pinned}");

    // The pin outlasts its checkpoint and the process.
    let files = site.job.files;
    site.job.make_progress();
    site.pods.kill(0);
    site.pods.start(0);
    assert_eq!(site.snapshot(json!({"name": "running"})), pinned);

    for _ in 0..2 {
        let copied = site.copy("running");
        assert_eq!(copied["state"], "Complete");
        assert_eq!((&copied["checkpoint"], &copied["bytes"]), (&pinned["checkpoint"], &pinned["bytes"]));
    }

    site.delete_snapshot("running");
    assert!(site.pods.all().all(|worker| !has_files(&site.pods.path(worker, "work/.pins"))));
    assert_eq!(site.pods.try_call(0, "GET", "/v1/snapshots/running", "").0, 404);
    assert!(site.run("inspect state running").contains("3 workers"));

    // A fork in one process writes only what came after the snapshot.
    fs::write(site.pods.root().join("fork.sql"), site.job.sql_with("fork", 0, ", 'source.monitor-interval' = '50 ms'")).unwrap();
    let fork = site.command("run fork.sql --cores 1 --checkpoint-dir forked --restore-from running --fork").spawn();
    let fork = Server(fork.unwrap());
    site.job.await_all_rows();

    let mut expected = site.job.output();
    expected.retain(|line| (files..site.job.files).any(|file| line.contains(&format!("file {file} "))));
    until("the rows of the fork", || holds(lines(&site.pods.root().join("fork")) == expected, ()));
    drop(fork);

    // The job is deleted with a last snapshot, and continues on new volumes.
    site.stop();
    assert_eq!(site.snapshot(json!({"name": "last"}))["state"], "Pinned");

    site.copy("last");
    site.next_epoch();
    for worker in site.pods.all() {
        site.remove_volume(worker);
    }
    site.workers = 0;

    let (_server, uri) = site.serve("last");
    assert_eq!(site.change(2, restore(&uri, "Continue"))["source"], "Savepoint");
    assert!(site.pods.log(1).contains("rewriting this worker's share"), "the savepoint has passed through worker 0");

    site.job.make_progress();
    site.assert_all_rows_once();
}

#[test]
fn a_snapshot_restores_a_job_that_has_lost_a_volume() {
    let mut site = Deployment::new(Vec::new());
    site.change(2, Value::Null);
    site.job.make_progress();
    site.job.await_all_rows();
    site.snapshot(json!({"name": "before"}));
    site.copy("before");

    let files = site.job.files;
    site.job.make_progress();
    site.job.await_all_rows();
    site.next_epoch();
    site.remove_volume(1);

    let (_server, uri) = site.serve("before");
    site.change(2, restore(&uri, "Rewind"));
    site.assert_rows_repeat_from(files);
}

#[test]
fn the_pin_of_a_start_outlives_the_workers_that_wrote_it() {
    let mut site = Deployment::new(Vec::new());
    site.change(3, Value::Null);
    site.job.make_progress();
    site.job.await_all_rows();

    let files = site.job.files;
    site.stop();
    assert_eq!(site.change(2, json!({"pin": "three"}))["pin"], "three");

    site.remove_volume(2);
    let pinned = site.snapshot(json!({"name": "upgrade", "pin": "three"}));
    assert_eq!(site.copy("upgrade")["bytes"], pinned["bytes"]);

    site.job.make_progress();
    site.job.await_all_rows();
    site.change(1, Value::Null);
    site.remove_volume(1);
    site.stop();
    site.change(2, restore("pin:three", "Rewind"));
    site.assert_rows_repeat_from(files);
}

#[test]
fn the_oldest_pins_are_removed_from_every_volume_whatever_the_clock_says() {
    let mut site = Deployment::new(Vec::new());
    site.change(2, Value::Null);

    let pins = |site: &Deployment, worker: usize| {
        let entries = fs::read_dir(site.pods.path(worker, "work/.pins")).unwrap();
        let mut names: Vec<String> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort_unstable();
        names.join(" ")
    };

    for name in ["a", "b", "c", "d"] {
        site.stop();
        site.change(2, json!({"pin": name}));
        if name == "a" {
            let path = site.pods.path(0, "work/.pins/a/pin.json");
            let mut record: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
            record["created_ms"] = (record["created_ms"].as_i64().unwrap() + 86_400_000).into();
            record.as_object_mut().unwrap().remove("checksum");
            fs::write(path, record.to_string()).unwrap();
        }
    }

    // Snapshots that nobody deletes have a limit of their own. A process takes only eight at once.
    site.stop();
    for number in 0..9 {
        if number == 8 {
            site.pods.kill(0);
            site.pods.start(0);
        }
        assert_eq!(site.snapshot(json!({"name": format!("s{number}")}))["state"], "Pinned");
    }

    for worker in 0..2 {
        assert_eq!(pins(&site, worker), "b c d s1 s2 s3 s4 s5 s6 s7 s8");
    }
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn an_interrupted_upload_is_repeated_or_deleted() {
    let Some((s3, environment)) = start_s3() else { return };
    let mut site = Deployment::new(environment);
    site.change(2, Value::Null);
    site.job.make_progress();
    site.stop();
    site.snapshot(json!({"name": "held"}));

    let request = |name: &str| json!({"name": name, "pin": "held", "uri": format!("s3://tiderace/{name}")});
    let objects = |name: &str| files_in(&s3.objects(name)).len();
    assert_eq!(site.snapshot(request("whole"))["state"], "Complete");

    let ballast = site.pods.path(1, "work/.pins/held/files/worker-1/checkpoints/zz-ballast");
    for name in ["again", "deleted"] {
        // A sparse file keeps the upload busy after all others, until the worker is killed.
        fs::File::create(&ballast).unwrap().set_len(4 << 30).unwrap();
        let mut first = request(name);
        first["epoch"] = site.pods.epoch.into();
        site.pods.call(0, "POST", "/v1/snapshots", &first.to_string());
        until("all other files", || holds(objects(name) == objects("whole"), objects(name)));
        site.pods.kill(0);
        assert!(s3.objects(name).join("unfinished").exists() && !s3.objects(name).join("savepoint.json").exists());
        fs::remove_file(&ballast).unwrap();
        site.pods.start(0);
    }

    let other = site.snapshot(json!({"name": "other", "pin": "held", "uri": "s3://tiderace/deleted"}));
    assert!(other["error"]["message"].as_str().unwrap().contains("already exists"), "{other}");
    site.run("snapshot-delete s3://tiderace/deleted");
    assert_eq!(objects("deleted"), 0);

    let complete = site.snapshot(request("again"));
    assert_eq!((&complete["state"], objects("again")), (&json!("Complete"), objects("whole")), "{complete}");

    site.next_epoch();
    for worker in site.pods.all() {
        site.remove_volume(worker);
    }

    site.workers = 0;
    site.change(1, restore("s3://tiderace/again", "Continue"));
    site.job.make_progress();
    site.assert_all_rows_once();
}

#[test]
fn bad_snapshot_requests_are_refused() {
    let mut site = Deployment::new(Vec::new());
    site.change(1, Value::Null);

    let epoch = site.pods.epoch;
    for (request, expected) in [
        (json!({"name": "../up", "epoch": epoch}), 400),
        (json!({"name": "a", "pin": ".a", "epoch": epoch}), 400),
        (json!({"name": "a", "uri": "/tmp/a", "epoch": epoch}), 400),
        (json!({"name": "a", "epoch": epoch + 1}), 409),
    ] {
        assert_eq!(site.pods.try_call(0, "POST", "/v1/snapshots", &request.to_string()).0, expected, "{request}");
    }

    // The operator never sees state.
    for path in ["/v1/transfer/volumes", "/v1/transfer/pins/a/files/job.json?offset=0", "/v1/snapshots/a/files"] {
        assert_eq!(site.pods.try_call(0, "GET", path, "").0, 403, "{path}");
    }

    let failed = site.snapshot(json!({"name": "a", "pin": "unknown"}));
    assert_eq!((&failed["state"], &failed["error"]["code"]), (&json!("Failed"), &json!("TR-4011")));

    let copy = site.command(&format!("snapshot-copy --from https://{} --name a --to a", site.pods.admin_address(0))).output();
    assert!(!copy.unwrap().status.success() && !site.pods.root().join("a").exists());
    assert!(fs::read_to_string(site.pods.root().join("result")).unwrap().contains(r#""state":"Failed""#));
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_snapshot_moves_a_job_from_volumes_to_s3_and_is_deleted_alone() {
    let Some((s3, environment)) = start_s3() else { return };
    let mut site = Deployment::new(environment);
    site.change(2, Value::Null);
    site.job.make_progress();
    site.stop();

    let request = json!({"name": "moved", "uri": "s3://tiderace/saved/moved"});
    let complete = site.snapshot(request.clone());
    assert_eq!(complete["state"], "Complete", "{complete}");

    // A restarted worker finds its finished upload.
    site.pods.kill(0);
    site.pods.start(0);
    assert_eq!(site.snapshot(request), complete);

    site.next_epoch();
    for worker in site.pods.all() {
        site.remove_volume(worker);
    }

    site.sql = format!("SET 'checkpoint.directory' = 's3://tiderace/job'; {}", site.sql);
    site.workers = 0;
    site.change(3, restore("s3://tiderace/saved/moved", "Continue"));
    site.job.make_progress();

    // A bucket needs neither donors nor volumes.
    site.next_epoch();
    for worker in site.pods.all() {
        site.remove_volume(worker);
    }

    site.workers = 0;
    site.change(2, json!({"expectsState": true, "pin": "three"}));
    site.job.make_progress();

    for (name, pin, workers) in [("pinned", json!("three"), 3), ("running", Value::Null, 2)] {
        let complete = site.snapshot(json!({"name": name, "pin": pin, "uri": format!("s3://tiderace/saved/{name}")}));
        assert_eq!(complete["state"], "Complete", "{complete}");
        assert!(site.run(&format!("inspect state s3://tiderace/saved/{name}")).contains(&format!("{workers} workers")));
    }

    let taken = site.snapshot(json!({"name": "other", "uri": "s3://tiderace/saved/moved"}));
    assert!(taken["error"]["message"].as_str().unwrap().contains("already exists"), "{taken}");

    fs::write(s3.objects("saved/moved/worker-0/notes.txt"), "not a part of it").unwrap();
    for uri in ["saved/moved", "saved/moved", "saved", "job"] {
        site.run(&format!("snapshot-delete s3://tiderace/{uri}"));
    }
    assert_eq!(files_in(&s3.objects("saved/moved")).len(), 1);

    site.run("inspect state s3://tiderace/saved/running");
    site.job.make_progress();
    site.assert_all_rows_once();
}
