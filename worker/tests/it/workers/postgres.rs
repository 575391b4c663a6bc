//! `postgres-cdc` → `jdbc` on real processes, written and read by `psql`.

use std::fs::File;
use std::io::Write;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;
use tempfile::TempDir;

use super::copies::{await_copies, pods_with_copies};
use super::failover::{await_all_at_home, await_takeover};
use super::{FAST_CHECKPOINTS, holds, next_port_slot, signal, until};

pub(crate) struct Server {
    pub home: TempDir,
    pub port: u16,
}

impl Server {
    pub fn start() -> Self {
        // Below the ephemeral ports, and above those of the connector's own tests.
        let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
        let port = std::iter::repeat_with(|| 16_000 + next_port_slot()).find(is_free).unwrap();
        let server = Self { home: tempfile::tempdir().unwrap(), port };
        server.run("start", "");
        server
    }

    pub fn spawn(&self, verb: &str, input: &str) -> Child {
        let mut script = Command::new(crate::root().join("e2e/services/postgres.sh"));
        script.arg(verb).env("TIDERACE_E2E_HOME", self.home.path()).env("TIDERACE_PG_PORT", self.port.to_string());
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        child
    }

    pub fn run(&self, verb: &str, input: &str) -> String {
        let output = self.spawn(verb, input).wait_with_output().unwrap();
        assert!(output.status.success(), "{verb} {input}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.spawn("stop", "").wait_with_output());
    }
}

/// Its workers end with it.
struct Parent(Child);

impl Parent {
    fn worker(&self, ordinal: usize) -> Option<u32> {
        let is_it = |process: &u32| {
            let read = |name: &str| std::fs::read_to_string(format!("/proc/{process}/{name}")).unwrap_or_default();
            read("status").contains(&format!("\nPPid:\t{}\n", self.0.id()))
                && read("cmdline").ends_with(&format!("run-worker\0{ordinal}\0"))
        };
        std::fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).find(is_it)
    }
}

impl Drop for Parent {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

#[test]
fn transfers_stay_whole_when_the_reading_worker_is_killed() {
    let server = Server::start();
    let sql = |sql: &str| server.run("sql", sql);
    let folder = server.home.path();
    let port = server.port;
    sql("CREATE TABLE a (id int PRIMARY KEY, cents bigint); CREATE TABLE b (LIKE a INCLUDING ALL); CREATE TABLE total (LIKE a INCLUDING ALL);
         ALTER TABLE a REPLICA IDENTITY FULL; ALTER TABLE b REPLICA IDENTITY FULL; CREATE TABLE enough ();
         INSERT INTO a SELECT n, 5 FROM generate_series(0, 99) n; INSERT INTO b TABLE a");

    let transfers = server.spawn(
        "sql",
        "DO $$ DECLARE n int := 0; BEGIN WHILE NOT EXISTS (TABLE enough) LOOP n := n + 1;
           UPDATE a SET cents = cents - n WHERE id = n % 100; UPDATE b SET cents = cents + n WHERE id = n * 7 % 99;
           ASSERT (SELECT coalesce(sum(cents), 1000) = 1000 FROM total), 'the target has a total that never existed';
           COMMIT; PERFORM pg_sleep(0.005);
         END LOOP; END $$",
    );

    let login = "'username' = 'tiderace', 'password' = 'tiderace'";
    let cdc = |name: &str| {
        format!(
            "CREATE TABLE {name} (id INT, cents BIGINT) WITH ('connector' = 'postgres-cdc', 'hostname' = '127.0.0.1', 'port' = '{port}',
               {login}, 'database-name' = 'tiderace', 'schema-name' = 'public', 'table-name' = '{name}', 'slot.name' = 'bank');"
        )
    };

    let job = format!(
        "{FAST_CHECKPOINTS} {} {}
         CREATE TABLE total (id INT, cents BIGINT, PRIMARY KEY (id) NOT ENFORCED)
           WITH ('connector' = 'jdbc', 'url' = 'jdbc:postgresql://127.0.0.1:{port}/tiderace', {login}, 'table-name' = 'total');
         INSERT INTO total SELECT a.id % 10, sum(a.cents + b.cents) FROM a JOIN b ON a.id = b.id GROUP BY a.id % 10;",
        cdc("a"),
        cdc("b")
    );
    std::fs::write(folder.join("job.sql"), job).unwrap();

    let parent = Command::new(env!("CARGO_BIN_EXE_tiderace"))
        .args(["run", "job.sql", "--workers", "2", "--cores", "1", "--checkpoint-dir", "state"])
        .current_dir(folder)
        .envs([("TMPDIR", folder), ("XDG_RUNTIME_DIR", folder)])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(File::create(folder.join("stderr")).unwrap())
        .spawn();

    let parent = Parent(parent.unwrap());
    let notes = || std::fs::read_to_string(folder.join("stderr")).unwrap();
    let await_commits = || {
        for _ in 0..4 {
            let before = sql("TABLE total ORDER BY id");
            until("a commit", || holds(sql("TABLE total ORDER BY id") != before, notes()));
        }
    };

    await_commits();
    signal(until("worker 0", || parent.worker(0).ok_or_else(notes)), Signal::KILL);
    await_commits();
    sql("INSERT INTO enough DEFAULT VALUES");

    let transfers = transfers.wait_with_output().unwrap();
    assert!(transfers.status.success(), "{transfers:?}");
    let expected = sql("SELECT id % 10, sum(a.cents + b.cents) FROM a JOIN b USING (id) GROUP BY 1 ORDER BY 1");
    until("the final totals", || holds(sql("TABLE total ORDER BY id") == expected, notes()));
}

#[test]
fn a_paused_worker_neither_keeps_the_slot_nor_fails_when_it_wakes_up_fenced() {
    let server = Server::start();
    let mut pods = pods_with_copies(3);
    let sql = |sql: &str| server.run("sql", sql);
    let port = server.port;
    sql(
        "CREATE TABLE a (id serial PRIMARY KEY); ALTER TABLE a REPLICA IDENTITY FULL; CREATE TABLE b (id int PRIMARY KEY, n bigint)",
    );

    let login = "'username' = 'tiderace', 'password' = 'tiderace'";
    pods.set_job(&format!(
        "{FAST_CHECKPOINTS}
         CREATE TABLE a (id INT) WITH ('connector' = 'postgres-cdc', 'hostname' = '127.0.0.1', 'port' = '{port}', {login},
           'database-name' = 'tiderace', 'schema-name' = 'public', 'table-name' = 'a', 'slot.name' = 'a');
         CREATE TABLE b (id INT, n BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'jdbc', {login}, 'table-name' = 'b',
           'url' = 'jdbc:postgresql://127.0.0.1:{port}/tiderace', 'sink.delivery-guarantee' = 'at-least-once');
         INSERT INTO b SELECT id % 1, count(*) FROM a GROUP BY id % 1;"
    ));

    pods.start_all();
    let add_row = || {
        let count = sql("INSERT INTO a DEFAULT VALUES; SELECT count(*) FROM a");
        until("the new count", || holds(sql("SELECT n FROM b") == count.lines().last().unwrap(), &count));
    };
    add_row();
    await_all_at_home(&pods);
    await_copies(&pods, 0);

    pods.signal(0, Signal::STOP);
    await_takeover(&pods, 0);
    add_row();
    assert!(!server.run("log", "").contains("replication timeout"), "the job has waited for the server");

    pods.signal(0, Signal::CONT);
    await_all_at_home(&pods);
    await_copies(&pods, 0);

    // The only key's writer meets the fence first, and loses its lease afterwards.
    sql("UPDATE tiderace_fences SET token = token + 1; INSERT INTO a DEFAULT VALUES");
    let writer =
        until("a write", || pods.all().find(|worker| pods.log(*worker).contains("a later run has taken over")).ok_or(()));
    pods.signal(writer, Signal::STOP);
    await_takeover(&pods, writer);
    pods.signal(writer, Signal::CONT);
    await_all_at_home(&pods);
    add_row();
}
