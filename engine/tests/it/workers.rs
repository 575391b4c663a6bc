//! Jobs on several workers in one process, each with its own plan and checkpoint directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::protocol::{Links, Network, Receiver};
use tiderace_engine::runtime::{CheckpointOptions, Job, JobOptions, JobReport, Outcome, StopReason, Worker};

use crate::data::Rng;
use crate::recovery::{check, checkpoints, lines, rows, sql, write};

/// A job's workers and their volumes. `{worker}` in the SQL stands for the ordinal.
struct Cluster {
    folder: tempfile::TempDir,
    sql: String,
    cores: usize,
    workers: Vec<Worker>,
}

impl Cluster {
    fn new(workers: usize, cores: usize, sql: impl FnOnce(&Path) -> String) -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self { sql: sql(folder.path()), folder, cores, workers: Worker::in_process(workers) }
    }

    /// Forgets the log; only the volumes stay.
    fn new_epoch(&mut self) {
        self.workers = Worker::in_process(self.workers.len());
    }

    fn volume(&self, worker: usize) -> PathBuf {
        self.folder.path().join(format!("volume-{worker}"))
    }

    fn join(&self, worker: usize) -> Job {
        self.join_at(worker, None)
    }

    /// `start_us` sets the worker's clock ahead.
    fn join_at(&self, worker: usize, start_us: Option<i64>) -> Job {
        let options = Planner::new().cores(self.workers.len() * self.cores);
        let planned = options.plan(&self.sql.replace("{worker}", &worker.to_string())).unwrap_or_else(|e| panic!("{e}"));
        let checkpoints =
            Some(CheckpointOptions { directory: self.volume(worker), ..checkpoints(self.folder.path(), &self.sql) });
        let options =
            JobOptions { cores: self.cores, checkpoints, pin: false, interval_ms: 5, poll_rows: 256, ..JobOptions::default() };
        Job::start_as(&self.workers[worker], planned.graph, JobOptions { start_us, ..options })
    }

    fn start(&self) -> Vec<Job> {
        (0..self.workers.len()).map(|worker| self.join(worker)).collect()
    }

    /// Runs for some checkpoints, and stops.
    fn run_a_while(&self) {
        let jobs = self.start();
        until("checkpoints complete", || completed(&jobs[0]) >= 4);
        jobs[0].stop();
        for end in ends(&jobs) {
            end.unwrap();
        }
    }

    /// The ids in the table `o`, sorted.
    fn ids(&self) -> Vec<i64> {
        let mut ids: Vec<i64> = lines(&self.folder.path().join("o")).iter().map(|row| row["id"].as_i64().unwrap()).collect();
        ids.sort_unstable();
        ids
    }
}

pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::park_timeout(Duration::from_millis(1));
    }
}

pub fn completed(job: &Job) -> u64 {
    job.checkpoint_stats().unwrap().completed
}

fn ends(jobs: &[Job]) -> Vec<Result<JobReport, Diagnostic>> {
    until("all workers end", || jobs.iter().all(Job::is_settled));
    jobs.iter().map(Job::wait).collect()
}

fn codes(jobs: &[Job]) -> Vec<Option<Code>> {
    ends(jobs).into_iter().map(|end| end.err().map(|error| error.code)).collect()
}

/// An endless job that sends each generated id through an exchange to files.
fn endless(folder: &Path) -> String {
    format!(
        "CREATE TABLE g (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '5000',
           'fields.id.kind' = 'sequence', 'fields.id.start' = '0', 'fields.id.end' = '1000000000');
         CREATE TABLE o (id BIGINT) WITH (connector = 'filesystem', path = '{}/o', format = 'json');
         INSERT INTO o SELECT DISTINCT id FROM g;",
        folder.display()
    )
}

/// All files below a folder with their content.
pub fn contents(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut paths: Vec<_> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
        .into_iter()
        .flat_map(|path| if path.is_dir() { contents(&path) } else { vec![(path.clone(), fs::read(path).unwrap())] })
        .collect()
}

fn replace(folder: &Path, files: &[(PathBuf, Vec<u8>)]) {
    fs::remove_dir_all(folder).unwrap();
    for (path, bytes) in files {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

fn aborted_again_and_again(workers: usize, cores: usize, seed: u64) {
    let rows = rows(30_000, seed);
    let mut random = Rng::new(seed);
    let mut cluster = Cluster::new(workers, cores, sql);
    write(&rows, &cluster.folder.path().join("in"));

    // The owners of the first run must last, although later groups would assign vnodes evenly.
    let owners = (0..256).map(|_| random.below((workers * cores) as u64) as u16).collect();
    cluster.workers = Worker::in_process_with_owners(workers, owners);

    let mut aborts = 0;
    let mut sent_rows = 0;
    loop {
        let jobs = cluster.start();
        let checkpoints = random.below(2) + aborts / 4;
        let victim = random.below(workers as u64) as usize;
        until("the run gets going", || completed(&jobs[victim]) >= checkpoints || jobs.iter().all(Job::is_settled));
        std::thread::park_timeout(Duration::from_micros(random.below(30_000)));
        jobs[victim].abort();
        until("the victim ends", || jobs[victim].is_settled());

        // Workers that were still waiting for it wait on.
        for job in &jobs {
            job.abort();
        }

        for end in ends(&jobs) {
            assert!(end.as_ref().err().is_none_or(|error| error.code == Code::RunInterrupted), "{end:?}");
        }
        sent_rows += jobs.iter().map(|job| job.network_stats().sent_rows).sum::<u64>();
        if jobs.iter().any(|job| job.outcome() == Some(Outcome::Finished)) {
            break;
        }

        aborts += 1;
        if aborts > 1 && random.below(2) == 0 {
            cluster.new_epoch();
        }
    }

    check(&rows, cluster.folder.path());
    assert!(aborts >= 1 && sent_rows > 1000, "{aborts} aborts, {sent_rows} rows sent");

    // A finished job does nothing more, in a new group or for a latecomer.
    cluster.new_epoch();
    assert_eq!(codes(&cluster.start()), vec![None; workers]);

    let late = [cluster.join(0)];
    assert_eq!((codes(&late), late[0].outcome()), (vec![None], Some(Outcome::Finished)));
    check(&rows, cluster.folder.path());
}

#[test]
fn rows_groups_and_windows_are_exactly_once_on_three_workers() {
    aborted_again_and_again(3, 1, 1);
}

#[test]
fn rows_groups_and_windows_are_exactly_once_on_two_workers_of_two_cores() {
    aborted_again_and_again(2, 2, 2);
}

#[test]
fn rows_go_to_the_owners_in_the_log() {
    let mut cluster = Cluster::new(2, 1, endless);
    cluster.workers = Worker::in_process_with_owners(2, vec![1; 256]);

    let jobs = cluster.start();
    until("rows are written", || jobs[1].progress().sinks().any(|sink| sink.rows_in > 200));
    jobs[0].stop();

    let written: Vec<u64> =
        ends(&jobs).into_iter().map(|end| end.unwrap().progress.sinks().map(|sink| sink.rows_in).sum()).collect();
    assert_eq!(written, [0, cluster.ids().len() as u64]);
    assert_eq!(jobs[0].network_stats().sent_rows, jobs[1].network_stats().received_rows);
}

#[test]
fn one_worker_stops_all_at_a_checkpoint() {
    let cluster = Cluster::new(3, 1, endless);
    let mut read = 0;
    for reason in [StopReason::Shutdown, StopReason::Order("upgrade".to_owned())] {
        let jobs = cluster.start();
        until("all workers read", || jobs.iter().all(|job| job.progress().sources().any(|source| source.rows_in > 0)));
        match &reason {
            StopReason::Shutdown => jobs[2].stop(),
            StopReason::Order(id) => jobs[1].stop_by_order(id),
        }

        for (end, job) in ends(&jobs).into_iter().zip(&jobs) {
            read += end.unwrap().progress.sources().map(|source| source.rows_in).sum::<u64>();
            assert_eq!(job.outcome(), Some(Outcome::Stopped(reason.clone())));
        }
        assert_eq!(cluster.ids().len() as u64, read, "all rows that were read are published, once");
    }
}

#[test]
fn a_worker_says_whom_it_waits_for_and_stops_without_them() {
    let cluster = Cluster::new(3, 1, endless);
    let alone = [cluster.join(1)];
    until("it has joined", || alone[0].waiting_for().as_deref() == Some("workers 0, 2 to join"));
    alone[0].stop();
    assert_eq!((codes(&alone), alone[0].outcome(), alone[0].is_open()), (vec![None], None, false));
}

#[test]
fn a_failure_interrupts_the_others_and_names_the_worker() {
    let cluster = Cluster::new(2, 1, |folder| endless(folder).replace("DISTINCT id FROM g", "100 / (id - 7) FROM g"));
    let mut errors: Vec<Diagnostic> = ends(&cluster.start()).into_iter().map(Result::unwrap_err).collect();
    let failed = errors.iter().position(|error| error.code == Code::DivisionByZero).unwrap();
    let other = errors.remove(1 - failed);
    assert!(other.code == Code::RunInterrupted && other.message.contains(&format!("worker {failed}")), "{other}");
}

#[test]
fn an_empty_or_outdated_volume_is_refused_and_changes_nothing() {
    let mut cluster = Cluster::new(2, 1, endless);
    cluster.run_a_while();
    let outdated = contents(&cluster.volume(1));
    cluster.run_a_while();

    let current = contents(&cluster.volume(1));
    let output = cluster.ids();
    for files in [&outdated[..], &outdated[..0]] {
        replace(&cluster.volume(1), files);
        cluster.new_epoch();
        assert_eq!(codes(&cluster.start()), [Some(Code::RunInterrupted), Some(Code::StateLost)]);
        assert_eq!(cluster.ids(), output);
    }

    // Following the hint loses nothing.
    replace(&cluster.volume(1), &current);
    cluster.run_a_while();

    let ids = cluster.ids();
    assert!(ids.len() >= output.len() && ids.windows(2).all(|pair| pair[0] < pair[1]));

    // With all volumes gone, only the operator knows that there was a checkpoint.
    for worker in 0..2 {
        replace(&cluster.volume(worker), &[]);
    }
    cluster.workers = Worker::in_process(2).into_iter().map(|worker| worker.expecting_checkpoint(true)).collect();
    assert_eq!(codes(&cluster.start()), [Some(Code::StateLost); 2]);
}

#[test]
fn a_manifest_on_one_volume_is_completed_by_all() {
    let mut cluster = Cluster::new(2, 1, endless);
    cluster.run_a_while();

    let manifests = |worker| {
        let is_manifest = |path: &PathBuf| path.file_name().unwrap().len() == "v00000000000000000001.json".len();
        contents(&cluster.volume(worker))
            .into_iter()
            .map(|(path, _)| path)
            .filter(is_manifest)
            .filter(|path| path.extension() == Some("json".as_ref()))
    };

    let newest = manifests(0).next_back().unwrap();
    fs::remove_file(&newest).unwrap();
    fs::remove_file(newest.to_str().unwrap().replace(".json", "-shown.json")).unwrap();
    cluster.new_epoch();
    cluster.run_a_while();
    assert!(cluster.ids().windows(2).all(|pair| pair[0] < pair[1]), "no row is repeated");
}

#[test]
fn a_clock_that_is_far_ahead_is_named_and_does_not_become_the_jobs() {
    let cluster = Cluster::new(2, 1, endless);
    cluster.run_a_while();

    let tomorrow = std::time::UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(86_400);
    let jobs = [cluster.join(0), cluster.join_at(1, Some(tomorrow.as_micros() as i64))];
    let refused = ends(&jobs).remove(0).unwrap_err();
    assert!(refused.code == Code::PeerMismatch && refused.message.starts_with("the clock of worker 1 is 86"), "{refused}");

    drop(jobs);
    cluster.run_a_while();
    assert!(cluster.ids().windows(2).all(|pair| pair[0] < pair[1]), "no row is repeated");
}

#[test]
fn another_plan_or_number_of_workers_is_refused() {
    let mut cluster = Cluster::new(2, 1, endless);
    cluster.workers[1] = cluster.workers[1].clone().with_plan("", "another");
    assert_eq!(codes(&cluster.start()), [Some(Code::PeerMismatch); 2]);

    cluster.new_epoch();
    cluster.run_a_while();
    cluster.workers = Worker::in_process(1);
    cluster.cores = 2;

    let refused = ends(&cluster.start()).remove(0).unwrap_err();
    assert!(refused.code == Code::CheckpointMismatch && refused.message.contains("2 workers, not 1"), "{refused}");
}

#[test]
fn a_broadcast_table_must_be_the_same_on_all_workers() {
    let cluster = Cluster::new(2, 1, |folder| {
        format!(
            "CREATE TABLE g (id BIGINT) WITH (connector = 'datagen', 'fields.id.kind' = 'sequence', 'fields.id.start' = '0', 'fields.id.end' = '99');
             CREATE TABLE z (n BIGINT) WITH (connector = 'filesystem', path = '{}/z-{{worker}}.csv', format = 'csv');
             CREATE TABLE o (k BIGINT, n BIGINT) WITH (connector = 'blackhole');
             INSERT INTO o SELECT /*+ BROADCAST(z) */ c.k, z.n FROM (SELECT id % 10 AS k, count(*) AS n FROM g GROUP BY id % 10) c
               JOIN z ON c.n = z.n;",
            folder.display()
        )
    });
    fs::write(cluster.folder.path().join("z-0.csv"), "10\n").unwrap();

    for (rows, expected) in [("11\n", Some(Code::InputDiffers)), ("10\n", None)] {
        fs::write(cluster.folder.path().join("z-1.csv"), rows).unwrap();
        // The worker that learns of it first closes its link, which may interrupt the other.
        assert_eq!(codes(&cluster.start()).into_iter().max().unwrap(), expected);
    }
}

#[test]
fn a_source_waits_for_a_slower_one_on_another_worker() {
    // A row is a second of event time. `slow` has one row, on one worker, so `fast` may not get far on either.
    let cluster = Cluster::new(2, 1, |folder| {
        fs::create_dir(folder.join("slow")).unwrap();
        fs::write(folder.join("slow/rows.csv"), "0\n").unwrap();
        let columns = "(id BIGINT, ts AS TO_TIMESTAMP_LTZ(id, 0), WATERMARK FOR ts AS ts)";
        let aligned = "'scan.watermark.alignment.max-drift' = '10 s'";
        format!(
            "CREATE TABLE fast {columns} WITH (connector = 'datagen', 'rows-per-second' = '0', {aligned},
               'fields.id.kind' = 'sequence', 'fields.id.start' = '0', 'fields.id.end' = '100000000');
             CREATE TABLE slow {columns} WITH (connector = 'filesystem', path = '{}/slow', format = 'csv', {aligned},
               'source.monitor-interval' = '10 ms');
             CREATE TABLE o (id BIGINT) WITH (connector = 'blackhole');
             INSERT INTO o SELECT id FROM fast UNION ALL SELECT id FROM slow;",
            folder.display()
        )
    });

    let jobs = cluster.start();
    let read = |job: &Job| job.progress().sources().find(|source| source.name == "fast").unwrap().rows_in;
    until("some checkpoints have passed", || completed(&jobs[0]) >= 10 && jobs.iter().all(|job| read(job) > 0));
    assert!(jobs.iter().all(|job| read(job) <= 1024), "{} and {} rows", read(&jobs[0]), read(&jobs[1]));

    // Enough files for each worker to own one.
    for file in 0..32 {
        let path = cluster.folder.path().join(format!("later-{file}.csv"));
        fs::write(&path, "100000\n").unwrap();
        fs::rename(&path, cluster.folder.path().join("slow").join(path.file_name().unwrap())).unwrap();
    }
    until("both workers read on", || jobs.iter().all(|job| read(job) > 10_000));
}

/// The sorted results of a query over the ids 0 to 39,999, each at that many ms. Far fewer rows must cross workers than without
/// pre-aggregation.
fn pre_aggregated(query: &str) -> [Vec<i64>; 2] {
    let [(plain, sent_plain), (combined, sent_combined)] = ["one", "auto"].map(|phases| {
        let cluster = Cluster::new(2, 1, |folder| {
            format!(
                "SET 'engine.aggregate-phases' = '{phases}';
                 CREATE TABLE g (id BIGINT, ts AS TO_TIMESTAMP_LTZ(id, 3), pt AS PROCTIME(), WATERMARK FOR ts AS ts)
                   WITH (connector = 'datagen', 'rows-per-second' = '0',
                   'fields.id.kind' = 'sequence', 'fields.id.start' = '0', 'fields.id.end' = '39999');
                 CREATE TABLE o (id BIGINT) WITH (connector = 'filesystem', path = '{}/o', format = 'json');
                 INSERT INTO o {query};",
                folder.display()
            )
        });

        let jobs = cluster.start();
        assert_eq!(codes(&jobs), [None, None]);
        (cluster.ids(), jobs.iter().map(|job| job.network_stats().sent_rows).sum::<u64>())
    });
    assert!(sent_plain > 10_000 && sent_combined < 1500, "{sent_plain} and {sent_combined} rows were sent");

    [plain, combined]
}

#[test]
fn windows_are_aggregated_before_rows_cross_workers() {
    let found =
        pre_aggregated("SELECT sum(id) FROM HOP(g, ts, INTERVAL '1' SECOND, INTERVAL '2' SECOND) GROUP BY window_start, id % 5");
    let sum = |start: i64, key| (start.max(0)..(start + 2000).min(40_000)).filter(|id| id % 5 == key).sum::<i64>();
    let mut expected: Vec<i64> = (-1..40).flat_map(|second| (0..5).map(move |key| sum(second * 1000, key))).collect();
    expected.sort_unstable();
    assert_eq!(found, [expected.clone(), expected]);
}

#[test]
fn windows_of_processing_time_are_aggregated_before_rows_cross_workers() {
    let found = pre_aggregated("SELECT sum(id) FROM TUMBLE(g, pt, INTERVAL '1' HOUR) GROUP BY window_start, id % 5");
    assert_eq!(found.map(|sums| sums.iter().sum::<i64>()), [(0..40_000).sum::<i64>(); 2]);
}

#[test]
fn sessions_are_aggregated_before_rows_cross_workers() {
    // Each key has a row every 5 ms, and pauses for the last 600 ms of every 2 s.
    let found = pre_aggregated(
        "SELECT sum(id) * 10000 + CAST(round(1000 * (date_part('epoch', SESSION_END(ts, INTERVAL '0.5' SECOND))
           - date_part('epoch', SESSION_START(ts, INTERVAL '0.5' SECOND)))) AS BIGINT)
         FROM g WHERE id % 2000 < 1400 GROUP BY id % 5, SESSION(ts, INTERVAL '0.5' SECOND)",
    );

    let session = |start: i64, key| (start..start + 1400).filter(|id| id % 5 == key).sum::<i64>() * 10_000 + 1395 + 500;
    let mut expected: Vec<i64> = (0..20).flat_map(|n| (0..5).map(move |key| session(n * 2000, key))).collect();
    expected.sort_unstable();
    assert_eq!(found, [expected.clone(), expected]);
}

/// Damages the n-th frame that a worker sends.
#[derive(Debug)]
struct Damaging<T: ?Sized>(AtomicUsize, Arc<T>);

impl Network for Damaging<dyn Network> {
    fn connect(&self, run: u64, receiver: Arc<dyn Receiver>) -> Arc<dyn Links> {
        Arc::new(Damaging(AtomicUsize::new(self.0.swap(usize::MAX, Ordering::Relaxed)), self.1.connect(run, receiver)))
    }
}

impl Links for Damaging<dyn Links> {
    fn send(&self, worker: usize, mut frame: Vec<u8>) {
        if self.0.fetch_sub(1, Ordering::Relaxed) == 1 {
            frame.truncate(frame.len() / 2);
        }
        self.1.send(worker, frame);
    }

    fn close(&self) {
        self.1.close();
    }
}

#[test]
fn a_damaged_frame_fails_the_run_and_the_next_one_resumes() {
    let mut cluster = Cluster::new(2, 1, endless);
    cluster.workers[0] = cluster.workers[0].clone().map_network(|network| Arc::new(Damaging(AtomicUsize::new(60), network)));
    assert_eq!(codes(&cluster.start()), [Some(Code::RunInterrupted), Some(Code::BadFrame)]);
    cluster.run_a_while();
    let ids = cluster.ids();
    assert!(!ids.is_empty() && ids.windows(2).all(|pair| pair[0] < pair[1]));
}

#[test]
fn a_connector_without_support_is_refused_by_name() {
    let sql = "CREATE TABLE g (id BIGINT, day STRING) WITH (connector = 'datagen');
        CREATE TABLE o (id BIGINT, day STRING) PARTITIONED BY (day)
          WITH (connector = 'filesystem', path = 'o', format = 'json', 'sink.partition-commit.policy.kind' = 'success-file');
        INSERT INTO o SELECT * FROM g;";
    let refused = Planner::new().plan(sql).unwrap().graph.check_workers().unwrap_err();
    assert!(refused.code == Code::NeedsOneWorker && refused.message.contains("sink `o`"), "{refused}");
}
