//! A reader that is dropped at chosen points while its table changes: no row is ever duplicated or retracted without an insert,
//! and the sum of its changes is the table.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Instant;

use arrow::datatypes::{DataType, Field};
use arrow::util::display::array_value_to_string;
use serde_json::Value;
use tiderace_engine::connect::{CoreInit, JobRun, Position, RunCheckpoints, SourceEvent, SourceRef};
use tiderace_engine::ids::CoreId;

use crate::server::{Server, plan, until};

struct Replica {
    source: SourceRef,
    position: Position,
    rows: BTreeSet<String>,
}

impl Replica {
    /// Opens a reader at the position, and drops it after its first rows.
    fn step(&mut self) {
        let mut reader = self.source.reopen(CoreInit { core: CoreId(0), cores: 1 }, &self.position).unwrap();
        let mut events = Vec::new();
        let mut changed = Vec::new();
        let began = Instant::now();
        while !events.iter().any(|event| matches!(event, SourceEvent::Rows(_))) {
            assert!(began.elapsed().as_secs() < 120, "no rows at {:?}", self.position);
            reader.poll(100, &mut events).unwrap();
            reader.position(&mut changed);
        }
        self.position.extend(changed);
        self.source.checkpointed(std::slice::from_ref(&self.position)).unwrap();

        for event in events {
            let SourceEvent::Rows(batch) = event else { continue };
            for at in 0..batch.rows.num_rows() {
                let row = batch
                    .rows
                    .columns()
                    .iter()
                    .map(|column| array_value_to_string(column, at).unwrap())
                    .collect::<Vec<_>>()
                    .join("|");

                match batch.weights.get(at) {
                    1 => assert!(self.rows.insert(row.clone()), "twice: {row}"),
                    _ => assert!(self.rows.remove(&row), "never there: {row}"),
                }
            }
        }
    }

    fn is_consistent(&self) -> bool {
        self.source.is_consistent(std::slice::from_ref(&self.position))
    }

    fn catch_up(&mut self, server: &Server, mark: i32) {
        server.sql(&format!("INSERT INTO t VALUES ('zzz', {mark}, 0)"));
        while !self.rows.contains(&format!("zzz|{mark}|0")) {
            self.step();
        }
        assert_eq!(self.rows, server.sql("SELECT name, n, v FROM t").lines().map(str::to_owned).collect());
    }
}

#[test]
fn each_change_counts_once() {
    let server = Server::start();
    // Neither column sorts in the byte order of its text, if the server was built with ICU.
    server.sql(
        r#"DO $$ BEGIN CREATE COLLATION words FROM "und-x-icu"; EXCEPTION WHEN undefined_object THEN CREATE COLLATION words FROM "C"; END $$;
        CREATE TABLE t (name text COLLATE words, n int, v int, long text, PRIMARY KEY (name, n));
        ALTER TABLE t REPLICA IDENTITY FULL; CREATE SEQUENCE s START 1000;
        CREATE FUNCTION a_name() RETURNS text LANGUAGE sql AS $$ SELECT (ARRAY['a', 'B', 'ä', 'c''\', 'D', 'e'])[1 + floor(random() * 6)] $$;
        SELECT setseed(0); INSERT INTO t SELECT a_name(), n, 0 FROM generate_series(1, 400) n"#,
    );

    let columns = vec![
        Field::new("name", DataType::Utf8View, true),
        Field::new("n", DataType::Int32, true),
        Field::new("v", DataType::Int32, true),
    ];

    let options = format!(
        "hostname=127.0.0.1 port={} database-name=tiderace schema-name=public slot.name=s scan.incremental.snapshot.chunk.size=60",
        server.port
    );
    let source = plan("postgres-cdc", columns, &options, |spec, table| spec.source.unwrap()(table).unwrap());
    source.begin(&JobRun::default().with_checkpoints(RunCheckpoints::default())).unwrap();

    let mut replica = Replica { source, position: Position::new(), rows: BTreeSet::new() };
    replica.step();

    for round in 0..4 {
        // Open while a chunk is read, though later transactions are committed.
        let mut open = server.spawn("sql", "BEGIN; UPDATE t SET v = v + 1 WHERE n % 2 = 0; SELECT pg_advisory_xact_lock(1);\n");
        until("the open transaction", || server.sql("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'") == "1");
        server.sql(&format!(
            "SELECT setseed(0.{round}); UPDATE t SET v = v + 1 WHERE n % 2 = 1;
             UPDATE t SET name = a_name() WHERE n % 2 = 1 AND random() < 0.3; DELETE FROM t WHERE n % 2 = 1 AND random() < 0.1;
             BEGIN; SAVEPOINT a; INSERT INTO t SELECT a_name(), nextval('s'), 0 FROM generate_series(1, 20);
             SAVEPOINT b; DELETE FROM t WHERE n % 2 = 1; ROLLBACK TO b; COMMIT"
        ));

        replica.step();
        open.stdin.as_mut().unwrap().write_all(b"COMMIT;").unwrap();
        assert!(open.wait_with_output().unwrap().status.success());
    }

    assert_eq!(replica.rows.len(), 300, "it is still in the snapshot");
    assert!(!replica.is_consistent());

    while replica.position[&1]["phase"] == "Snapshot" {
        replica.step();
    }
    replica.catch_up(&server, 1);

    // A position as release 0.1 stored it.
    let keep =
        |value: &mut Value, names: &str| value.as_object_mut().unwrap().retain(|name, _| names.split(' ').any(|of| of == name));
    keep(replica.position.get_mut(&1).unwrap(), "system lsn begun phase");

    let table = &mut replica.position.get_mut(&2).unwrap()[0];
    keep(table, "oid schema name is_partitioned columns key ranges");

    for list in ["columns", "key"] {
        for column in table[list].as_array_mut().unwrap().iter_mut() {
            keep(column, "name kind cast is_generated key_place number");
        }
    }
    assert_eq!(table["key"][1]["key_place"], 2);

    replica.position.remove(&3);
    replica.catch_up(&server, 3);

    let before = replica.rows.len();
    server.sql("INSERT INTO t SELECT 'big', n, 0, repeat('x', 100000) FROM generate_series(1, 120) n");
    replica.step();
    assert!(replica.rows.len() < before + 120, "it stands inside of the transaction");
    assert!(!replica.is_consistent());

    replica.catch_up(&server, 2);
    assert!(replica.is_consistent());

    // With the memory for it, such a transaction comes in one poll.
    let mut run = JobRun::default().with_checkpoints(RunCheckpoints::default());
    run.buffer_bytes = 256 << 20;
    replica.source.begin(&run).unwrap();

    let before = replica.rows.len();
    server.sql("INSERT INTO t SELECT 'whole', n, 0, repeat('x', 2500) FROM generate_series(1, 5000) n");
    replica.step();
    assert!(replica.rows.len() == before + 5000 && replica.is_consistent());
}
