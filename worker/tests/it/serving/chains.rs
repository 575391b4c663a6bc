//! Jobs that read each other's views, and load them again when their changes are gone.

use std::collections::BTreeMap;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;

use super::access::{Deployed, INSERT, READER, WRITER};
use super::readers::{fixed_port, start_reader_with};
use super::{PASSWORD, Served, holds, until};
use crate::workers::pods::{Pods, SQL_PORT};
use crate::workers::{copies, failover, lines};

const OFTEN: &str = "SET 'checkpoint.interval' = '200ms';";

/// The `WITH` options of a table that reads `view` from a local job or reader.
fn options(view: &str, port: u16) -> String {
    format!("connector = 'tiderace', url = 'grpc://127.0.0.1:{port}', view = '{view}', password = '{PASSWORD}'")
}

fn has_reloaded(job: &Served, view: &str) -> bool {
    job.log().contains(&format!("loading view `{view}`"))
}

/// Passes each connection on to the pod that listens, as a Service does. Returns its port.
fn start_service(pods: &Pods) -> u16 {
    let addresses = Vec::from_iter(pods.all().map(|pod| pods.address(pod, SQL_PORT)));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Some(server) = addresses.iter().find_map(|address| TcpStream::connect(address).ok()) else { continue };
            for (mut from, mut to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)] {
                std::thread::spawn(move || {
                    let _has_ended = std::io::copy(&mut from, &mut to);
                    let _is_closed = to.shutdown(Shutdown::Both);
                });
            }
        }
    });
    port
}

/// The orders of the chain's first job.
#[derive(Default)]
struct Orders {
    rounds: u64,
    greatest: BTreeMap<u64, u64>,
}

impl Orders {
    fn sql(more_columns: &str) -> String {
        format!(
            "{OFTEN} CREATE TABLE orders (customer BIGINT, amount BIGINT) WITH (connector = 'webhook', format = 'json');
            CREATE MATERIALIZED VIEW totals AS
              SELECT customer, max(amount) AS total{more_columns} FROM orders GROUP BY customer HAVING max(amount) % 5 <> 0;"
        )
    }

    /// Sends orders that add, change and remove rows of `totals`, and leave others alone. One that is sent twice counts once.
    fn send(&mut self, first: &Deployed) {
        self.rounds += 1;
        let mut body = String::new();
        for customer in self.rounds * 3..self.rounds * 3 + 20 {
            let amount = self.rounds * 101 + customer * 7;
            self.greatest.insert(customer, amount);
            body += &format!("{{\"customer\": {customer}, \"amount\": {amount}}}\n");
        }

        until("the orders to be accepted", || {
            let (status, text) = first.https(WRITER, INSERT, &body);
            holds(status == 200, text)
        });
    }

    fn totals(&self) -> impl Iterator<Item = u64> {
        self.greatest.values().copied().filter(|total| !total.is_multiple_of(5))
    }

    /// Waits until the committed rows of `view` are the batch answer.
    #[track_caller]
    fn await_bands(&self, job: &Served, view: &str) {
        let band = |band: u64| {
            let totals = Vec::from_iter(self.totals().filter(|total| total % 3 == band));
            format!("{band}|{}|{}", totals.len(), totals.iter().sum::<u64>())
        };
        let expected = [0, 1, 2].map(band);
        let query = format!("SET tiderace.read = committed; SELECT * FROM {view} ORDER BY band");
        job.await_rows(&query, &expected.each_ref().map(String::as_str));
    }
}

#[test]
fn three_jobs_equal_the_batch_answer_through_an_added_column_a_resync_a_failover_and_a_replaced_reader() {
    let [second_folder, third_folder] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut first = Deployed::start_with_copies(Pods::new(3), 2, &Orders::sql(""));
    let second_sql = format!(
        "{OFTEN} CREATE TABLE totals (total BIGINT) WITH (connector = 'tiderace', url = 'grpc+tls://localhost:{}',
          view = 'totals', username = '{}', password = '{}', 'ssl.ca' = '{}');
        CREATE MATERIALIZED VIEW bands AS SELECT total % 3 AS band, count(*) AS n, sum(total) AS total FROM totals GROUP BY total % 3;",
        start_service(&first.pods),
        READER.0,
        READER.1,
        first.pods.root().join("serving/tls.crt").display(),
    );
    let ports = [format!("--http-port={}", fixed_port(22_000)), format!("--sql-port={}", fixed_port(22_050))];
    let start_second = || Served::start(second_folder.path(), &second_sql, &[&ports[0], &ports[1], "--checkpoint-dir=c"]);
    let second = start_second();

    let second_http = second.http.clone();
    let reader_port = fixed_port(22_100);
    let reader_flag = format!("--sql-port={reader_port}");
    let start_reader = || start_reader_with(second_folder.path(), &second_http, second_folder.path(), &[&reader_flag]);
    let reader = start_reader();

    let third_sql = format!(
        "{OFTEN} CREATE TABLE bands (band BIGINT, n BIGINT, total BIGINT) WITH ({});
        CREATE MATERIALIZED VIEW summed AS SELECT band, sum(n) AS n, sum(total) AS total FROM bands GROUP BY band;",
        options("bands", reader_port)
    );
    let third = Served::start(third_folder.path(), &third_sql, &["--checkpoint-dir=c", "--cores=2"]);
    let mut orders = Orders::default();
    orders.send(&first);
    orders.await_bands(&third, "summed");

    // The first job's view gets a column.
    first.pods.terminate_all();
    first.deploy(&Orders::sql(", max(amount) > 10 AS is_large"), 3);
    orders.send(&first);
    orders.await_bands(&third, "summed");
    assert!(has_reloaded(&second, "totals"), "{}", second.log());

    // The second job is resynchronized.
    let resync = crate::tiderace_with(&["resync", second_folder.path().join("c").to_str().unwrap(), "totals"], "");
    assert_eq!(resync.exit, 0, "{}", resync.notes);
    until("the resynchronization", || holds(second.log().contains("from a new snapshot"), second.log()));
    orders.send(&first);
    orders.await_bands(&third, "summed");

    // Worker 0 fails over while the second job is behind. The standby lacks the view's history.
    drop(second);
    orders.send(&first);
    let sum = orders.totals().sum::<u64>().to_string();
    until("a checkpoint with the orders", || {
        let rows = first.connect(READER)?.query("SET tiderace.read = committed; SELECT sum(total) FROM totals")?;
        holds(rows == [sum.as_str()], format!("{rows:?}"))
    });
    copies::await_copies(&first.pods, 0);
    failover::lose_with_volume(&mut first.pods, 0);
    first.selected = failover::await_takeover(&first.pods, 0);

    let second = start_second();
    orders.send(&first);
    orders.await_bands(&third, "summed");
    assert!(has_reloaded(&second, "totals"), "{}", second.log());

    // A new reader lacks the changes that were made without one.
    drop(reader);
    orders.send(&first);
    orders.await_bands(&second, "bands");
    let _reader = start_reader();
    orders.await_bands(&third, "summed");
    assert!(has_reloaded(&third, "bands"), "{}", third.log());
}

/// A job whose view `events` has the rows that are posted to it.
struct Events {
    folder: tempfile::TempDir,
    port: u16,
    job: Option<Served>,
}

impl Events {
    fn start(first_port: u16) -> Self {
        let mut this = Self { folder: tempfile::tempdir().unwrap(), port: fixed_port(first_port), job: None };
        this.restart_without("c");
        this
    }

    /// Starts the job again, after deleting the folders of this name.
    fn restart_without(&mut self, name: &str) {
        self.job = None;
        remove_folders(self.folder.path(), name);
        let sql = format!(
            "{OFTEN} CREATE TABLE posted (id BIGINT, kind STRING) WITH (connector = 'webhook', format = 'json');
            CREATE MATERIALIZED VIEW events AS SELECT id, kind, TO_TIMESTAMP_LTZ(id, 0) AS ts FROM posted;
            CREATE MATERIALIZED VIEW counted AS SELECT count(*) AS n FROM posted;"
        );
        self.job = Some(Served::start(self.folder.path(), &sql, &[&format!("--sql-port={}", self.port), "--checkpoint-dir=c"]));
    }

    /// Posts events, and waits until the view's committed rows are `total`.
    fn post(&self, events: &[(u32, &str)], total: usize) {
        let job = self.job.as_ref().unwrap();
        let body = String::from_iter(events.iter().map(|(id, kind)| format!("{{\"id\": {id}, \"kind\": \"{kind}\"}}\n")));
        until("the events to be accepted", || holds(job.post("posted", &body).0 == 200, job.log()));
        job.await_rows("SET tiderace.read = committed; SELECT count(*) FROM events", &[&total.to_string()]);
    }
}

fn remove_folders(parent: &Path, name: &str) {
    for entry in std::fs::read_dir(parent).unwrap().flatten().filter(|entry| entry.file_type().unwrap().is_dir()) {
        if entry.file_name() == name {
            std::fs::remove_dir_all(entry.path()).unwrap();
        } else {
            remove_folders(&entry.path(), name);
        }
    }
}

/// Runs a job with the checkpoints in `folder` until it fails, and returns what it has said.
fn failure(folder: &Path, sql: &str) -> String {
    let checkpoints = format!("--checkpoint-dir={}", folder.join("c").display());
    let out = crate::tiderace_with(&["run", "-", "--log=json", "--cores=1", &checkpoints], sql);
    assert_ne!(out.exit, 0, "{}", out.notes);
    out.notes
}

#[test]
fn a_view_that_only_appends_feeds_files_and_a_pattern_without_repeats() {
    let mut first = Events::start(22_150);
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("out");
    let sql = format!(
        "{OFTEN} CREATE TABLE events (id BIGINT NOT NULL, kind STRING, ts TIMESTAMP_LTZ(3), seen AS PROCTIME(),
          WATERMARK FOR ts AS ts) WITH ({}, 'changelog-mode' = 'append');
        CREATE TABLE files (id BIGINT, is_seen BOOLEAN) WITH (connector = 'filesystem', path = '{}', format = 'csv');
        INSERT INTO files SELECT id, seen > TO_TIMESTAMP_LTZ(1000000000, 0) FROM events;
        CREATE MATERIALIZED VIEW pairs AS SELECT * FROM events
          MATCH_RECOGNIZE (ORDER BY ts MEASURES a.id AS opened, b.id AS closed PATTERN (a b)
            DEFINE a AS kind = 'open', b AS kind = 'close');",
        options("events", first.port),
        out.display()
    );
    let await_files = |ids: &[u32]| {
        let expected = Vec::from_iter(ids.iter().map(|id| format!("{id},true")));
        until("the files", || holds(lines(&out) == expected, lines(&out)));
    };

    first.post(&[(1, "other"), (1, "other"), (2, "open")], 3);
    let second = Served::start(folder.path(), &sql, &["--checkpoint-dir=c"]);
    await_files(&[1, 1, 2]);

    drop(second);
    first.post(&[(3, "close"), (4, "other"), (4, "other")], 6);
    first.restart_without(".views");
    let second = Served::start(folder.path(), &sql, &["--checkpoint-dir=c", "--workers=2"]);
    await_files(&[1, 1, 2, 3, 4, 4]);
    second.await_rows("TABLE pairs", &["2|3"]);
    assert!(has_reloaded(&second, "events"), "{}", second.log());

    // Files cannot take rows back.
    drop(second);
    first.restart_without("c");
    first.post(&[(1, "other"), (5, "other")], 2);
    let notes = failure(folder.path(), &sql);
    assert!(notes.contains("TR-6006") && notes.contains("lacks rows that this job has read"), "{notes}");
    await_files(&[1, 1, 2, 3, 4, 4]);
}

#[test]
fn a_new_job_commits_no_view_before_it_has_loaded_its_source() {
    let mut first = Events::start(22_350);
    first.post(&[(1, "a"), (2, "b")], 2);
    first.job = None;

    let folder = tempfile::tempdir().unwrap();
    let sql = format!(
        "{OFTEN} CREATE TABLE events (id BIGINT) WITH ({}); CREATE MATERIALIZED VIEW copied AS SELECT * FROM events;",
        options("events", first.port)
    );
    let second = Served::start(folder.path(), &sql, &["--checkpoint-dir=c"]);
    second.await_rows("SELECT count(*) FROM copied", &["0"]);

    std::thread::scope(|threads| {
        threads.spawn(|| first.restart_without("nothing"));
        let committed = until("a committed read", || second.query("SET tiderace.read = committed; SELECT count(*) FROM copied"));
        assert_eq!(committed, ["2"]);
    });
}

#[test]
fn a_null_that_the_declaration_forbids_is_named() {
    let first = Events::start(22_400);
    let job = first.job.as_ref().unwrap();
    until("the event to be accepted", || holds(job.post("posted", r#"{"kind": "a"}"#).0 == 200, job.log()));

    let sql = format!(
        "{OFTEN} CREATE TABLE events (id BIGINT NOT NULL) WITH ({}); SELECT id FROM events;",
        options("events", first.port)
    );
    let notes = failure(tempfile::tempdir().unwrap().path(), &sql);
    assert!(notes.contains("its column `id` has a NULL"), "{notes}");
}

#[test]
fn the_rows_of_a_view_count_as_bounded_state() {
    let sql = format!(
        "SET 'state.require_bound' = 'true'; CREATE TABLE counted (n BIGINT) WITH ({}); SELECT n FROM counted;",
        options("counted", 1)
    );
    let out = crate::tiderace_with(&["explain", "-"], &sql);
    assert_eq!(out.exit, 0, "{}", out.notes);
}

#[test]
fn an_update_stops_a_job_that_expects_only_appends() {
    let first = Events::start(22_200);
    let folder = tempfile::tempdir().unwrap();
    let sql = format!(
        "{OFTEN} CREATE TABLE counted (n BIGINT) WITH ({}, 'changelog-mode' = 'append');
        CREATE MATERIALIZED VIEW copied AS SELECT * FROM counted;",
        options("counted", first.port)
    );
    first.post(&[(1, "a")], 1);
    let mut second = Served::start(folder.path(), &sql, &["--checkpoint-dir=c"]);
    second.await_rows("TABLE copied", &["1"]);

    first.post(&[(2, "a")], 2);
    let status = until("the job to fail", || second.child.try_wait().unwrap().ok_or(()));
    assert!(!status.success() && second.log().contains("has deleted or updated a row"), "{}", second.log());
}

#[test]
fn a_job_of_an_earlier_plan_version_resumes_and_stops_where_it_would_need_its_rows() {
    let mut first = Events::start(22_250);
    let folder = tempfile::tempdir().unwrap();
    let sql = format!(
        "{OFTEN} CREATE TABLE events (id BIGINT) WITH ({});
        CREATE MATERIALIZED VIEW total AS SELECT sum(id) AS total FROM events;",
        options("events", first.port)
    );
    for (settings, id, total) in [("SET 'plan.version' = '3';", 1, "1"), ("", 2, "3")] {
        first.post(&[(id, "a")], id as usize);
        let second = Served::start(folder.path(), &format!("{settings}{sql}"), &["--checkpoint-dir=c"]);
        second.await_rows("SET tiderace.read = committed; TABLE total", &[total]);
    }

    first.post(&[(3, "a")], 3);
    first.restart_without(".views");
    let notes = failure(folder.path(), &sql);
    assert!(notes.contains("TR-6006") && notes.contains("tiderace resync"), "{notes}");

    // From then on it keeps them.
    let sql = format!("SET 'plan.version' = '4'; SET 'resync.events' = '1'; {sql}");
    let second = Served::start(folder.path(), &sql, &["--checkpoint-dir=c"]);
    second.await_rows("TABLE total", &["6"]);
    first.restart_without("c");
    first.post(&[(10, "a")], 1);
    second.await_rows("TABLE total", &["10"]);
}

#[test]
fn an_edit_that_reads_another_column_loads_the_view_again() {
    let first = Events::start(22_300);
    let folder = tempfile::tempdir().unwrap();
    let sql = |columns: &str| {
        format!(
            "{OFTEN} CREATE TABLE events (id BIGINT, kind STRING) WITH ({}, 'changelog-mode' = 'append');
            CREATE MATERIALIZED VIEW copied AS SELECT {columns} FROM events;",
            options("events", first.port)
        )
    };
    first.post(&[(1, "a")], 1);
    let second = Served::start(folder.path(), &sql("id"), &["--checkpoint-dir=c"]);
    second.await_rows("SET tiderace.read = committed; TABLE copied", &["1"]);

    drop(second);
    let second = Served::start(folder.path(), &sql("id, kind"), &["--checkpoint-dir=c"]);
    second.await_rows("TABLE copied", &["1|a"]);
}
