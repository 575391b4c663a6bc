//! Jobs with UUID columns and `jsonb_agg`, as an application on PostgreSQL writes them.

use std::process::Command;

use super::Served;
use crate::workers::postgres::Server;

const ID: &str = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";

const ITEMS: &str = "SELECT order_id,
      jsonb_agg(jsonb_build_object('price', price, 'id', id, 'seen', seen, 'details', details, 'order', order_id) ORDER BY id) AS items
    FROM items GROUP BY order_id";
const ORDERS: &str = "SELECT o.id, jsonb_build_object('name', o.name, 'items', coalesce(i.items, '[]')) AS doc
    FROM orders o LEFT JOIN item_lists i ON i.order_id = o.id";

#[test]
fn a_view_of_documents_equals_that_of_postgresql() {
    let server = Server::start();
    server.run(
        "sql",
        &format!(
            r#"CREATE TABLE orders (id uuid PRIMARY KEY, name text);
               CREATE TABLE items (id int PRIMARY KEY, order_id uuid, price numeric(6, 2), seen timestamptz, details jsonb);
               ALTER TABLE orders REPLICA IDENTITY FULL; ALTER TABLE items REPLICA IDENTITY FULL;
               INSERT INTO orders VALUES ('{ID}', 'a "b"'), (gen_random_uuid(), NULL);
               INSERT INTO items VALUES (10, '{ID}', 1.5, '2026-06-01 10:00:00.25Z', '{{"tags": ["x"]}}'), (9, '{ID}', NULL, NULL, NULL);
               CREATE VIEW item_lists AS {ITEMS}; CREATE VIEW documents AS {ORDERS}"#
        ),
    );

    let cdc = |table: &str| {
        format!(
            "WITH ('connector' = 'postgres-cdc', 'hostname' = '127.0.0.1', 'port' = '{}', 'username' = 'tiderace',
               'password' = 'tiderace', 'database-name' = 'tiderace', 'schema-name' = 'public', 'table-name' = '{table}',
               'slot.name' = 'shop')",
            server.port
        )
    };
    let sql = format!(
        "SET 'table.local-time-zone' = 'Europe/Berlin';
         CREATE TABLE orders (id UUID, name STRING, PRIMARY KEY (id) NOT ENFORCED) {};
         CREATE TABLE items (id INT, order_id UUID, price DECIMAL(6, 2), seen TIMESTAMPTZ, details JSONB) {};
         CREATE VIEW item_lists AS {ITEMS};
         CREATE MATERIALIZED VIEW documents AS {ORDERS};",
        cdc("orders"),
        cdc("items")
    );
    let folder = tempfile::tempdir().unwrap();
    let job = Served::start(folder.path(), &sql, &["--checkpoint-dir=c"]);

    let query = "SELECT id, doc, pg_typeof(id), pg_typeof(doc) FROM documents ORDER BY id";
    for change in [
        "SELECT",
        "UPDATE items SET price = 2, details = '[null]' WHERE id = 9; INSERT INTO items SELECT 11, id FROM orders WHERE name IS NULL",
        "DELETE FROM items WHERE id < 11",
    ] {
        server.run("sql", change);
        let expected = server.run("sql", &format!("SET TIME ZONE 'Europe/Berlin';\n{query};"));
        job.await_rows(query, &Vec::from_iter(expected.lines().filter(|line| line.contains('|'))));
    }
}

#[test]
fn a_uuid_column_takes_any_spelling_and_no_other_text() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "CREATE TABLE input (id UUID, n INT) WITH (connector = 'webhook', format = 'json', on_error = 'skip');
        CREATE MATERIALIZED VIEW totals AS SELECT id, CAST(id AS STRING) AS name, jsonb_agg(n) AS ns FROM input
          WHERE id <> 'B0EEBC999C0B4EF8BB6D6BB9BD380A11' GROUP BY id;";
    let job = Served::start(folder.path(), sql, &["--checkpoint-dir=c"]);

    let upper = ID.to_uppercase();
    for (id, n) in [("no uuid".to_owned(), 1), (ID.replacen('a', "b", 1), 2), (upper.clone(), 10), (ID.replace('-', ""), 9)] {
        job.post("input", &format!(r#"{{"id": "{id}", "n": {n}}}"#));
    }

    job.await_rows("SELECT id, ns, pg_typeof(id), pg_typeof(name) FROM totals", &[&format!("{ID}|[9, 10]|uuid|text")]);
    job.await_rows(&format!("SELECT ns FROM totals WHERE id = '{upper}'"), &["[9, 10]"]);
}

#[test]
fn a_batch_query_has_uuids_and_documents() {
    let folder = tempfile::tempdir().unwrap();
    let upper = ID.to_uppercase();
    std::fs::write(folder.path().join("t.csv"), format!("{upper},10\n{ID},9\n")).unwrap();

    let sql = format!(
        "CREATE TABLE t (id UUID, n INT) WITH (connector = 'filesystem', path = 't.csv', format = 'csv');
         SELECT id, jsonb_agg(jsonb_build_array(n)) AS ns FROM t WHERE id = '{upper}' GROUP BY id"
    );
    let output = Command::new(env!("CARGO_BIN_EXE_tiderace")).args(["query", &sql]).current_dir(folder.path()).output().unwrap();
    let rows = String::from_utf8_lossy(&output.stdout);
    assert!(rows.contains(ID) && rows.contains("[[9], [10]]"), "{output:?}");
}
