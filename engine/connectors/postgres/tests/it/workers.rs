//! A job on several workers.

use tiderace_engine::error::Code;
use tiderace_engine::runtime::savepoint::SavepointSource;

use crate::group::Group;
use crate::group::moves::MovingJob;
use crate::server::{Server, connectors};

const LOGIN: &str = "'username' = 'tiderace', 'password' = 'tiderace'";

fn jdbc(server: &Server, head: &str, more: &str) -> String {
    let name = head.split(' ').next().unwrap();
    let port = server.port;
    format!(
        "CREATE TABLE {head} WITH ('connector' = 'jdbc', 'url' = 'jdbc:postgresql://127.0.0.1:{port}/tiderace', {LOGIN},
           'table-name' = '{name}'{more});"
    )
}

fn is_same(server: &Server, a: &str, b: &str) -> bool {
    server.sql(&format!("SELECT NOT EXISTS ((({a}) EXCEPT ALL ({b})) UNION ALL (({b}) EXCEPT ALL ({a})))")) == "t"
}

fn numbers(server: &Server, table: &str) -> Vec<i64> {
    server.sql(&format!("SELECT n FROM {table} ORDER BY n")).lines().map(|n| n.parse().unwrap()).collect()
}

/// The two tables have different logins, so that they commit separately.
fn copying(server: &Server) -> MovingJob {
    server.sql("CREATE TABLE a (n bigint); CREATE TABLE b (n bigint); CREATE ROLE other LOGIN SUPERUSER PASSWORD 'other'");
    let b = jdbc(server, "b (n BIGINT)", "").replace(LOGIN, "'username' = 'other', 'password' = 'other'");
    MovingJob::copying(server.home.path(), connectors(), &(jdbc(server, "a (n BIGINT)", "") + &b))
}

#[test]
fn workers_come_and_go_with_unpublished_output() {
    let server = Server::start();
    copying(&server).check_rescales_with_unpublished_output(|table| numbers(&server, table));
}

#[test]
fn a_savepoint_continues_only_while_nothing_later_is_published() {
    let server = Server::start();
    copying(&server).check_continue_and_rewind(|table| numbers(&server, table));
}

#[test]
fn checkpoints_continue_while_the_database_is_down() {
    let server = Server::start();
    let mut job = copying(&server);
    let run = job.start(1, 2);
    server.run("stop", "");

    for _ in 0..3 {
        job.feed(&run);
    }

    run.until(|| run.jobs[0].connectors().iter().any(|(_, name, status)| name == "a" && status.waits_for.is_some()));
    server.run("start", "");
    run.stop();
    assert_eq!(["a", "b"].map(|table| numbers(&server, table)), [Vec::from_iter(0..36), Vec::from_iter(0..36)]);
}

#[test]
fn keys_that_a_killed_run_has_written_are_reset_after_a_rescale() {
    let server = Server::start();
    server.sql("CREATE TABLE o (n bigint PRIMARY KEY, c bigint, d int)");

    let sql = jdbc(&server, "o (n BIGINT, c BIGINT, PRIMARY KEY (n) NOT ENFORCED)", ", 'sink.buffer-flush.interval' = '10 ms'")
        + "INSERT INTO o SELECT n, count(*) FROM t GROUP BY n;";
    let mut job = MovingJob::new(server.home.path(), connectors(), &sql);
    let run = job.start(1, 2);
    job.feed(&run);
    run.stop();
    job.checkpoint_interval_ms = 3_600_000;

    for (workers, cores) in [(1, 2), (3, 1), (1, 3), (2, 1)] {
        let run = job.start(workers, cores);
        assert_eq!(numbers(&server, "o"), Vec::from_iter(0..12));
        // The next run doesn't see these rows, so only the undo log can remove their keys.
        let added = job.add_files();
        run.until(|| numbers(&server, "o").len() == 24);
        run.abort(0);
        for n in added {
            std::fs::remove_file(job.file(n)).unwrap();
        }
    }

    job.sql = sql.replace("c BIGINT,", "c BIGINT, d INT,").replace("count(*)", "count(*), 1");
    let refused = job.refusal(1, 2);
    assert!(refused.code == Code::CheckpointMismatch && refused.message.contains("cannot correct"), "{refused}");

    job.sql = sql;
    job.start(1, 2).stop();
    assert_eq!(numbers(&server, "o"), Vec::from_iter(0..12));
}

#[test]
fn captured_transactions_are_committed_once_and_whole_across_aborts() {
    let server = Server::start();
    // The trigger fails each commit that holds only a part of a transfer.
    server.sql(
        "CREATE TABLE accounts (id int PRIMARY KEY, cents bigint); ALTER TABLE accounts REPLICA IDENTITY FULL;
         CREATE TABLE branches (id int PRIMARY KEY, cents bigint);
         CREATE FUNCTION balanced() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
           ASSERT (SELECT sum(cents) = 0 FROM branches), 'a transfer is torn'; RETURN NULL; END $$;
         CREATE CONSTRAINT TRIGGER balanced AFTER INSERT OR UPDATE ON branches INITIALLY DEFERRED
           FOR EACH ROW EXECUTE FUNCTION balanced();
         INSERT INTO accounts SELECT n, 0 FROM generate_series(0, 99) n",
    );

    let cdc = |head: &str| {
        let name = head.split(' ').next().unwrap();
        let port = server.port;
        format!(
            "CREATE TABLE {head} WITH ('connector' = 'postgres-cdc', 'hostname' = '127.0.0.1', 'port' = '{port}', {LOGIN},
               'database-name' = 'tiderace', 'schema-name' = 'public', 'table-name' = '{name}', 'slot.name' = '{name}');"
        )
    };

    let sql = cdc("accounts (id INT, cents BIGINT)")
        + &jdbc(&server, "branches (id INT, cents BIGINT, PRIMARY KEY (id) NOT ENFORCED)", "")
        + "INSERT INTO branches SELECT id % 10, sum(cents) FROM accounts GROUP BY id % 10;";

    let group = Group::new(3, connectors(), Some(&server.home.path().join("state")));
    let is_current = || is_same(&server, "TABLE branches", "SELECT id % 10, sum(cents) FROM accounts GROUP BY 1");
    let transfers = "DO $$ BEGIN FOR n IN 1..100 LOOP
          UPDATE accounts SET cents = cents - n WHERE id = n % 100; UPDATE accounts SET cents = cents + n WHERE id = n * 7 % 99;
          COMMIT; PERFORM pg_sleep(0.003);
        END LOOP; END $$";
    for worker in 0..3 {
        let run = group.start(&sql);
        run.until(is_current);
        server.sql(transfers);
        run.abort(worker);
    }

    let end = server.sql("SELECT pg_current_wal_flush_lsn()");
    let run = group.start(&sql);
    run.until(is_current);
    run.until(|| server.sql(&format!("SELECT confirmed_flush_lsn >= '{end}' FROM pg_replication_slots")) == "t");
    run.stop();
    assert!(is_current());
}

#[test]
fn a_reader_never_sees_half_of_a_transfer_between_tables_of_one_slot() {
    let server = Server::start();
    server.sql(
        "CREATE TABLE a (id int PRIMARY KEY, cents bigint); CREATE TABLE b (LIKE a INCLUDING ALL); CREATE TABLE total (LIKE a INCLUDING ALL);
         ALTER TABLE a REPLICA IDENTITY FULL; ALTER TABLE b REPLICA IDENTITY FULL; CREATE TABLE seen (cents numeric); CREATE TABLE enough ();
         INSERT INTO a SELECT n, 5 FROM generate_series(0, 99) n; INSERT INTO b TABLE a",
    );

    let repeat = |body: &str| {
        let sql = format!(
            "DO $$ DECLARE n int := 0; BEGIN WHILE NOT EXISTS (TABLE enough) LOOP
               n := n + 1; {body}; COMMIT; PERFORM pg_sleep(0.004);
             END LOOP; END $$;\n"
        );
        server.spawn("sql", &sql)
    };

    let sessions = [
        repeat("UPDATE a SET cents = cents - n WHERE id = n % 100; UPDATE b SET cents = cents + n WHERE id = n * 7 % 99"),
        repeat("INSERT INTO seen SELECT sum(cents) FROM total EXCEPT TABLE seen"),
    ];

    let cdc = |name: &str| {
        format!(
            "CREATE TABLE {name} (id INT, cents BIGINT) WITH ('connector' = 'postgres-cdc', 'hostname' = '127.0.0.1', 'port' = '{}', {LOGIN},
               'database-name' = 'tiderace', 'schema-name' = 'public', 'table-name' = '{name}', 'slot.name' = 'bank',
               'scan.incremental.snapshot.chunk.size' = '2');",
            server.port
        )
    };

    let sql = [cdc("a"), cdc("b"), jdbc(&server, "total (id INT, cents BIGINT, PRIMARY KEY (id) NOT ENFORCED)", "")].concat()
        + "INSERT INTO total SELECT a.id % 10, sum(a.cents + b.cents) FROM a JOIN b ON a.id = b.id GROUP BY a.id % 10;";
    let mut group = Group::new(2, connectors(), Some(&server.home.path().join("state")));
    group.cores = 2;
    group.checkpoint_interval_ms = 25;

    for worker in [1, 0] {
        let run = group.start(&sql);
        for _ in 0..8 {
            let before = server.sql("TABLE total ORDER BY id");
            run.until(|| server.sql("TABLE total ORDER BY id") != before);
        }
        run.abort(worker);
    }

    let run = group.start(&sql);
    server.sql("INSERT INTO enough DEFAULT VALUES");
    for session in sessions {
        assert!(session.wait_with_output().unwrap().status.success());
    }

    run.until(|| is_same(&server, "TABLE total", "SELECT id % 10, sum(a.cents + b.cents) FROM a JOIN b USING (id) GROUP BY 1"));
    run.stop();
    assert_eq!(server.sql("SELECT cents FROM seen WHERE cents <> 1000"), "");
}

#[test]
fn one_worker_publishes_a_changelog_of_captured_transactions() {
    let server = Server::start();
    server.sql(
        "CREATE TABLE a (id int PRIMARY KEY); ALTER TABLE a REPLICA IDENTITY FULL; INSERT INTO a SELECT generate_series(0, 99)",
    );

    let port = server.port;
    let home = server.home.path();
    let sql = format!(
        "CREATE TABLE a (id INT) WITH ('connector' = 'postgres-cdc', 'hostname' = '127.0.0.1', 'port' = '{port}', {LOGIN},
           'database-name' = 'tiderace', 'schema-name' = 'public', 'table-name' = 'a', 'slot.name' = 'a');
         CREATE TABLE o (id INT, n BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}/out-{{worker}}', 'format' = 'debezium-json');
         INSERT INTO o SELECT id, count(*) FROM a GROUP BY id;",
        home.display()
    );

    let published = |worker: usize| -> usize {
        let files = std::fs::read_dir(home.join(format!("out-{worker}"))).into_iter().flatten().flatten();
        let visible = files.filter(|file| file.file_name().to_string_lossy().starts_with("part-"));
        visible.map(|file| std::fs::read_to_string(file.path()).unwrap().lines().count()).sum()
    };

    let run = Group::new(2, connectors(), Some(&home.join("state"))).start(&sql);
    run.until(|| published(0) + published(1) == 100);
    run.stop();
    assert_eq!(published(1), 0);
}

#[test]
fn a_table_is_scanned_once_and_looked_up_and_written_by_all_workers() {
    let server = Server::start();
    server.sql(
        "CREATE TABLE numbers AS SELECT n FROM generate_series(0, 99) n; CREATE TABLE copy (n int, name text);
         CREATE TABLE names AS SELECT n, md5(n::text) AS name FROM generate_series(0, 9999) n",
    );

    let sql = [
        "CREATE TABLE g (n INT, pt AS PROCTIME()) WITH ('connector' = 'datagen', 'rows-per-second' = '0',
           'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '9999');",
        &jdbc(&server, "numbers (n INT)", ""),
        &jdbc(&server, "names (n INT, name STRING)", ""),
        &jdbc(&server, "copy (n INT, name STRING)", ", 'sink.delivery-guarantee' = 'at-least-once'"),
        "INSERT INTO copy SELECT n, 'scanned' FROM numbers;
         INSERT INTO copy SELECT g.n, d.name FROM g JOIN names FOR SYSTEM_TIME AS OF g.pt AS d ON g.n = d.n;",
    ];
    Group::new(3, connectors(), None).start(&sql.concat()).finish();
    assert!(is_same(&server, "TABLE copy", "TABLE names UNION ALL SELECT n, 'scanned' FROM numbers"));
}

const AT_LEAST_ONCE: &str = ", 'sink.buffer-flush.interval' = '10 ms' /**/";

/// Counts numbers by their last digit.
fn counting(server: &Server, options: &str) -> MovingJob {
    server.sql("CREATE TABLE o (k bigint PRIMARY KEY, c bigint)");
    let table = jdbc(server, "o (k BIGINT, c BIGINT, PRIMARY KEY (k) NOT ENFORCED)", options);
    MovingJob::new(server.home.path(), connectors(), &(table + "INSERT INTO o SELECT n % 10, count(*) FROM t GROUP BY n % 10;"))
}

fn total(server: &Server) -> i64 {
    server.sql("SELECT coalesce(sum(c), 0) FROM o").parse().unwrap()
}

#[test]
fn a_keyed_at_least_once_sink_refuses_an_older_copy() {
    let server = Server::start();
    counting(&server, AT_LEAST_ONCE).check_older_copies_are_refused(|| total(&server));
}

#[test]
fn a_keyed_exactly_once_sink_goes_back_only_to_a_state_with_all_its_updates() {
    let server = Server::start();
    counting(&server, "/**/").check_going_back_is_refused(|| total(&server), Code::CommitMismatch);
}

#[test]
fn a_rewind_stops_if_a_table_with_rows_has_no_record_of_the_job() {
    let server = Server::start();
    let mut job = counting(&server, "");
    let run = job.start(1, 1);
    job.feed(&run);
    run.stop();
    server.sql("DROP TABLE tiderace_writes");

    let saved = std::mem::replace(&mut job.directory, server.home.path().join("rewound"));
    let refusal = job.restore(&saved, true, (1, 1)).unwrap().failure().unwrap();
    assert!(refusal.code == Code::SinkFenced && refusal.message.contains("has no record of its last write"), "{refusal}");
}

#[test]
fn a_savepoint_after_a_crash_waits_for_the_corrections() {
    let server = Server::start();
    let mut job = counting(&server, AT_LEAST_ONCE);
    let run = job.start(1, 1);
    job.feed(&run);
    run.stop();

    let saved = job.count;
    let interval_ms = std::mem::replace(&mut job.checkpoint_interval_ms, 3_600_000);
    let run = job.start(1, 1);
    let lost = job.add_files();
    run.until(|| total(&server) == job.count);
    run.abort(0);

    // The replay writes none of their keys again.
    for n in lost {
        std::fs::remove_file(job.file(n)).unwrap();
    }
    job.checkpoint_interval_ms = interval_ms;

    let run = job.start(1, 1);
    SavepointSource::open(&job.directory, &|_| {}).unwrap().pin(&|_| {}).unwrap();
    run.abort(0);
    assert_eq!(total(&server), saved);
}
