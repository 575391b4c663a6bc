//! Checkpoints and savepoints on a real S3-compatible server.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::savepoints::{Site, files_in, until};

const SECRET: &str = "tiderace-secret";
const ON_S3: &str = "job.sql --cores 1 --checkpoint-dir s3://tiderace/job";

/// A server of `e2e/services`.
pub(crate) struct Service {
    name: &'static str,
    home: TempDir,
    port: u32,
    /// Kills the server when its input closes, however this process ends.
    guard: Option<Child>,
}

impl Service {
    fn start(name: &'static str) -> Self {
        Self::start_with(name, "")
    }

    /// `None` on a machine that can't install it.
    pub(crate) fn if_available(name: &'static str) -> Option<Self> {
        if !cfg!(feature = "full") {
            panic!("the default tests must not need {name}: ignore this one without the feature `full`");
        }

        let status = Command::new(crate::root().join(format!("e2e/services/{name}.sh"))).arg("available").status().unwrap();
        (status.code() != Some(77)).then(|| Self::start(name))
    }

    pub(crate) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// `variables` are assignments for the script's start.
    fn start_with(name: &'static str, variables: &str) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);

        // Below the ephemeral ports, so they are still free after a restart. Kafka needs four.
        let mut ports = std::iter::repeat_with(|| 10_000 + (std::process::id() + NEXT.fetch_add(1, Ordering::Relaxed)) % 500 * 4);
        let port = ports.find(|first| (*first..first + 4).all(|port| TcpListener::bind(format!("127.0.0.1:{port}")).is_ok()));
        let mut service = Self { name, home: tempfile::tempdir().unwrap(), port: port.unwrap(), guard: None };
        let script = format!(r#"trap '' INT PIPE; {variables} "$0" start >/dev/null </dev/null && echo ready && cat; "$0" kill"#);
        let guard = service.guard.insert(service.shell(&script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let is_ready = BufReader::new(guard.stdout.take().unwrap()).lines().any(|line| line.unwrap() == "ready");
        assert!(is_ready, "{name} doesn't start; `make services FEATURES=full` installs what it needs");

        service
    }

    /// A script in which `$0` is the service's.
    fn shell(&self, script: &str) -> Command {
        let downloads = "export TIDERACE_E2E_DIST=${TIDERACE_E2E_DIST:-${XDG_CACHE_HOME:-$HOME/.cache}/tiderace-e2e/dist}";
        let mut command = Command::new("bash");
        command.args(["-c", &format!("{downloads}; {script}")]).arg(crate::root().join(format!("e2e/services/{}.sh", self.name)));
        command.env("TIDERACE_E2E_HOME", self.home.path()).env("TIDERACE_E2E_WAIT", "240");

        for (name, offset) in [
            ("S3", 0),
            ("GCS", 0),
            ("AZURITE", 0),
            ("PG", 0),
            ("KAFKA", 0),
            ("KAFKA_SASL", 1),
            ("KAFKA_SSL", 2),
            ("KAFKA_CTRL", 3),
        ] {
            command.env(format!("TIDERACE_{name}_PORT"), (self.port + offset).to_string());
        }

        command
    }

    pub(crate) fn run(&self, script: &str) -> String {
        let output = self.shell(script).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// The server keeps each object as a file.
    pub(crate) fn objects(&self, prefix: &str) -> PathBuf {
        self.home.path().join("s3/objects/tiderace").join(prefix)
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        if let Some(guard) = &mut self.guard {
            _ = guard.wait();
        }
    }
}

/// The server, and the environment of its clients; `None` on a machine that can't build it.
pub(crate) fn start_s3() -> Option<(Service, Vec<(&'static str, String)>)> {
    let s3 = Service::if_available("s3")?;
    let environment = vec![
        ("AWS_ENDPOINT_URL", s3.url()),
        ("AWS_ALLOW_HTTP", "true".to_owned()),
        ("AWS_ACCESS_KEY_ID", "tiderace".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", SECRET.to_owned()),
    ];
    Some((s3, environment))
}

/// An Iceberg REST catalog whose tables are on `s3`, and its URI.
#[cfg(feature = "full")]
pub(crate) fn start_catalog(s3: &Service) -> (Service, String) {
    let variables = format!("TIDERACE_ICEBERG_PORT=$TIDERACE_S3_PORT TIDERACE_S3_PORT={}", s3.port);
    let catalog = Service::start_with("iceberg-rest", &variables);
    let uri = catalog.url();
    (catalog, uri)
}

fn site_with_s3() -> Option<(Service, Site)> {
    let (s3, environment) = start_s3()?;
    let mut site = Site::new();
    site.environment = environment;
    Some((s3, site))
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_killed_job_resumes_on_an_empty_or_outdated_machine_in_any_shape() {
    let Some((s3, mut site)) = site_with_s3() else { return };
    let shapes = ["--cores 1", "--cores 1", "--cores 2", "--workers 2 --cores 1", "--workers 2 --cores 1", "--cores 1"];
    for (round, (machine, shape)) in ["a", "b", "a", "c", "d", "b"].into_iter().zip(shapes).enumerate() {
        let mut job = site.start_on(machine, &format!("run job.sql {shape} --checkpoint-dir s3://tiderace/job"));
        site.advance(&mut job, "out");
        assert_eq!(job.notes().contains("resuming from checkpoint"), round > 0, "{}", job.notes());

        if machine == "d" {
            // A worker that restarts keeps its working directory.
            let notes = job.notes();
            let worker = notes.split_once("(PID ").unwrap().1.split(',').next().unwrap().parse().unwrap();
            kill_process(Pid::from_raw(worker).unwrap(), Signal::KILL).unwrap();
            site.advance(&mut job, "out");
        }

        // The kill finds this file at a different stage each time.
        site.feed();
        std::thread::sleep(std::time::Duration::from_millis(round as u64 * 23));
    }

    let mut job = site.start(&format!("run {ON_S3}"));
    for _ in 0..8 {
        site.advance(&mut job, "out");
    }
    job.stop();
    site.assert_output("out", 0..21);

    // Three checkpoints of one core, and some files that are too long for a record.
    let data = files_in(&s3.objects("job/volume-0/data"));
    let log = files_in(&s3.objects("job/volume-0/log"));
    let local = files_in(&site.path("machine"));
    assert!(data.len() < local.len() && log.len() < 12, "{data:#?} {log:#?} {local:#?}");
    assert!(files_in(&s3.objects("job/volume-1/data")).is_empty());
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn of_two_processes_on_one_prefix_only_one_publishes() {
    let Some((_s3, mut site)) = site_with_s3() else { return };
    let mut first = site.start(&format!("run {ON_S3}"));
    site.advance(&mut first, "out");
    site.start(&format!("run {ON_S3}")).fails_with(&["TR-4004", "in use by another process"]);

    first.signal(Signal::STOP);
    let mut second = site.start_on("second", &format!("run {ON_S3}"));
    // Enough checkpoints to clean up the record that the first would write next.
    for _ in 0..8 {
        site.advance(&mut second, "out");
    }
    site.feed();
    first.signal(Signal::CONT);
    first.fails_with(&["TR-4004", "taken over"]);
    site.advance(&mut second, "out");

    // Either may win against a process that is alive.
    let mut third = site.start_on("third", &format!("run {ON_S3}"));
    until("one of them gives up", || second.has_exited() || third.has_exited());
    let (loser, mut winner) = if second.has_exited() { (second, third) } else { (third, second) };
    loser.fails_with(&["TR-4004", "another process"]);
    site.advance(&mut winner, "out");
    winner.stop();
    site.assert_output("out", 0..12);
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_job_outlasts_an_outage_and_the_loss_of_its_working_directory() {
    let Some((s3, mut site)) = site_with_s3() else { return };
    let mut job = site.start(&format!("run {ON_S3}"));
    site.advance(&mut job, "out");
    s3.run(r#""$0" stop"#);
    until("the job says what it waits for", || job.notes().contains("s for s3://tiderace/job"));
    s3.run(r#""$0" start"#);
    site.advance(&mut job, "out");
    until("the cache is deleted", || fs::remove_dir_all(site.path("machine")).is_ok());
    job.fails_with(&["TR-400"]);
    site.run_once_more(ON_S3, "out");
    site.assert_output("out", 0..3);
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn savepoints_move_between_folders_and_buckets() {
    let Some((s3, mut site)) = site_with_s3() else { return };
    site.stop_with_savepoint("--cores 1 --checkpoint-dir local", "s3://tiderace/saved/first");
    site.start("savepoint local s3://tiderace/saved/first").fails_with(&["TR-4011", "already exists"]);
    site.start("run job.sql --checkpoint-dir s3://tiderace/saved/first").fails_with(&["is a savepoint"]);
    site.start("run job.sql --checkpoint-dir s3://tiderace/saved").fails_with(&["unrelated objects"]);
    site.stop_with_savepoint("--cores 2 --checkpoint-dir s3://tiderace/job --restore-from s3://tiderace/saved/first", "second");

    let mut job = site.start("run job.sql --cores 1 --checkpoint-dir s3://tiderace/other --restore-from second");
    site.advance(&mut job, "out");
    site.start("savepoint s3://tiderace/other while-running").succeeds();
    job.stop();
    site.start_on("elsewhere", "savepoint s3://tiderace/other s3://tiderace/saved/third").succeeds();
    site.start_on("elsewhere", "diff s3://tiderace/other job.sql").succeeds();

    // The objects are the files of a savepoint in a folder.
    let copy = s3.objects("saved/third");
    site.run_once_more(&format!("job.sql --cores 1 --checkpoint-dir last --restore-from {}", copy.display()), "out");
    site.assert_output("out", 0..4);
    assert!(files_in(&site.path("elsewhere")).is_empty(), "downloads are removed");

    let rewind = format!("{ON_S3} --restore-from while-running");
    site.run_once_more(&format!("{rewind} --rewind"), "out");
    site.start_on("elsewhere", &format!("run {rewind}")).fails_with(&["TR-4012"]);
    site.run_once_more(ON_S3, "out");
    site.assert_output("out", [0, 1, 2, 3, 3, 4, 5]);

    let restore = || site.start("--log json run job.sql --checkpoint-dir new --restore-from s3://tiderace/saved/third");
    fs::write(copy.join("job.json"), "other").unwrap();
    restore().fails_with(&["s3://tiderace/saved/third/job.json", "5 bytes"]);
    fs::remove_file(copy.join("job.json")).unwrap();
    restore().fails_with(&["s3://tiderace/saved/third/job.json", "missing"]);
    fs::remove_file(copy.join("savepoint.json")).unwrap();
    restore().fails_with(&["TR-4011", "unfinished"]);
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn wrong_settings_and_damaged_objects_are_named() {
    let Some((s3, mut site)) = site_with_s3() else { return };
    site.run_once_more(ON_S3, "out");
    for object in files_in(&s3.objects("job/volume-0/data")) {
        fs::remove_file(object).unwrap();
    }

    site.start_on("other", &format!("--log json run {ON_S3}")).fails_with(&["TR-4003", "job/volume-0/data/", "missing"]);
    site.start("run job.sql --checkpoint-dir s3://missing/job").fails_with(&["TR-4004", "bucket does not exist"]);
    site.start("run job.sql --checkpoint-dir local --restore-from hdfs://tiderace/job")
        .fails_with(&["hdfs:// locations are not supported"]);
    site.environment.push(("AWS_SECRET_ACCESS_KEY", "wrong-secret".to_owned()));

    let notes = site.start(&format!("run {ON_S3}")).fails_with(&["TR-4004", "403"]);
    assert!(!notes.contains("wrong-secret") && !notes.contains("waiting"), "{notes}");
    site.environment.push(("AWS_ALLOW_HTTP", "false".to_owned()));
    site.start(&format!("run {ON_S3}")).fails_with(&["AWS_ALLOW_HTTP"]);
}

#[cfg(feature = "postgres")]
#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn the_outbox_of_a_database_sink_survives_its_machine() {
    let Some((_s3, mut site)) = site_with_s3() else { return };
    let database = Service::start("postgres");
    let sql = |sql: &str| database.run(&format!(r#"echo "{sql}" | "$0" sql"#));
    sql("CREATE TABLE copies (id bigint); CREATE TABLE counts (k bigint PRIMARY KEY, n bigint)");

    let jdbc = format!(
        "connector = 'jdbc', url = 'jdbc:postgresql://127.0.0.1:{}/tiderace', username = 'tiderace', password = 'tiderace'",
        database.port
    );
    site.write_sql(
        "job",
        &format!(
            "CREATE TABLE copies (id BIGINT) WITH ({jdbc}, 'table-name' = 'copies'); INSERT INTO copies SELECT id FROM ids;"
        ),
    );

    let has = |ids: u64| sql("SELECT count(*), count(DISTINCT id) FROM copies") == format!("{ids}|{ids}");
    let mut job = site.start_on("a", &format!("run {ON_S3}"));
    let ids = site.feed();
    job.until("the first rows", || has(ids));

    // The next rows are committed in the bucket, but can't be published.
    let mut lock = database.shell(r#""$0" sql"#).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    std::io::Write::write_all(lock.stdin.as_mut().unwrap(), b"BEGIN; LOCK copies;\n").unwrap();

    let has_lock =
        |which: &str| sql(&format!("SELECT count(*) FROM pg_locks WHERE relation = 'copies'::regclass AND {which}")) != "0";
    until("the table is locked", || has_lock("granted AND mode = 'AccessExclusiveLock'"));

    let ids = site.feed();
    job.until("the sink waits", || has_lock("NOT granted AND mode = 'RowExclusiveLock'"));
    drop(job);

    // The rows can't be read again.
    fs::remove_file(site.path("in/1.csv")).unwrap();
    lock.wait().unwrap();

    let mut job = site.start_on("b", &format!("run {ON_S3}"));
    job.until("the rows of the outbox", || has(ids));
    site.start_on("b", "savepoint job saved --stop").succeeds();
    job.succeeds();

    let mut job = site.start("run job.sql --cores 1 --checkpoint-dir local --restore-from saved");
    let ids = site.feed();
    job.until("the rows after the savepoint", || has(ids));

    site.write_sql(
        "keyed",
        &format!(
            "CREATE TABLE counts (k BIGINT, n BIGINT, PRIMARY KEY (k) NOT ENFORCED)
               WITH ({jdbc}, 'table-name' = 'counts', 'sink.delivery-guarantee' = 'at-least-once');
             INSERT INTO counts SELECT id % 10, count(*) FROM ids GROUP BY id % 10;"
        ),
    );

    site.start("run keyed.sql --cores 1 --checkpoint-dir s3://tiderace/keyed").fails_with(&["TR-4005", "counts", "exactly-once"]);
    site.start("check keyed.sql --set checkpoint.directory=s3://tiderace/keyed").fails_with(&[
        "TR-4005",
        "counts",
        "exactly-once",
    ]);
}

#[cfg(feature = "kafka")]
#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_topic_gets_each_row_once_across_lost_machines_and_a_savepoint() {
    let Some((_s3, mut site)) = site_with_s3() else { return };
    let broker = Service::start("kafka");
    broker.run(r#""$0" topic ids 2"#);

    let topic = format!(
        "connector = 'kafka', topic = 'ids', 'properties.bootstrap.servers' = '127.0.0.1:{}', format = 'json'",
        broker.port
    );
    site.write_sql(
        "job",
        &format!(
            "CREATE TABLE topic (id BIGINT) WITH ({topic}, 'sink.delivery-guarantee' = 'exactly-once');
             INSERT INTO topic SELECT id FROM ids;"
        ),
    );

    site.write_sql(
        "reader",
        &format!(
            "CREATE TABLE topic (id BIGINT) WITH ({topic}, 'scan.startup.mode' = 'earliest-offset');
             CREATE TABLE copies (id BIGINT) WITH (connector = 'filesystem', path = 'out/copies', format = 'csv');
             INSERT INTO copies SELECT id FROM topic;"
        ),
    );

    let _reader = site.start("run reader.sql --cores 1 --checkpoint-dir reader");
    let restore = "job.sql --cores 1 --checkpoint-dir s3://tiderace/other --restore-from saved";
    for (machine, arguments) in [("a", ON_S3), ("b", ON_S3), ("c", ON_S3), ("d", restore)] {
        let mut job = site.start_on(machine, &format!("run {arguments}"));
        for _ in 0..2 {
            let ids = site.feed();
            job.until("the rows of a new file", || site.copies("out").len() as u64 >= ids);
            assert_eq!(site.copies("out"), (0..ids).collect::<Vec<_>>());
        }
        if machine == "c" {
            site.start_on(machine, "savepoint job saved --stop").succeeds();
        }
        site.feed();
    }
}
