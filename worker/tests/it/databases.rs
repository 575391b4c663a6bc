//! `tiderace schema` with PostgreSQL and the jdbc catalog: what it prints runs as it is.

use std::fs;

use crate::commands::{assert_refused, command, stdout};
use crate::savepoints::Site;
use crate::workers::postgres::Server;

const TABLES: &str = r#"
    CREATE DOMAIN price AS numeric(7, 2); CREATE TYPE int4 AS ENUM ('one'); CREATE SCHEMA "Sales";
    CREATE TABLE orders (a int, "order" int2, p price NOT NULL, ps price[], n numeric, round numeric(3, -1), e public.int4, u uuid,
      j jsonb, b bytea, at timestamptz(3), t time, ts timestamp, grid float8[][], name name, PRIMARY KEY ("order", a));
    INSERT INTO orders VALUES (1, 2, 1.25, '{1.5,NULL}', 1e50 + 1e-20, 20, 'one', gen_random_uuid(), '{"a": "b"}', '\x00ff',
      '2024-01-01 10:00:00.123+02', '10:00:00.000001', '1960-01-01 10:00:00.000001', '{{0.1},{1e300}}', 'x');
    CREATE TABLE "Sales"."Copy" (LIKE orders INCLUDING ALL); ALTER TABLE "Sales"."Copy" REPLICA IDENTITY FULL, ALTER grid TYPE float8[][];
    CREATE TABLE "a.b" (id int PRIMARY KEY) PARTITION BY HASH (id);
    CREATE TABLE part PARTITION OF "a.b" FOR VALUES WITH (MODULUS 1, REMAINDER 0);
    CREATE TABLE twice (id int PRIMARY KEY, doubled int GENERATED ALWAYS AS (2 * id) STORED); INSERT INTO twice VALUES (4);
    CREATE VIEW v AS SELECT 1 AS one; ALTER ROLE cdc SUPERUSER PASSWORD 'hid&den'"#;
const ORDERS: &str = r#"CREATE TABLE pg.tiderace.orders (
  a INT NOT NULL,
  "order" SMALLINT NOT NULL,
  p DECIMAL(7, 2) NOT NULL,
  ps ARRAY<DECIMAL(7, 2)>,
  n STRING,
  round STRING,
  e STRING,
  u STRING,
  j STRING,
  b BYTES,
  at TIMESTAMP_LTZ(3),
  t TIME(6),
  ts TIMESTAMP(6),
  grid ARRAY<ARRAY<DOUBLE>>,
  name STRING,
  PRIMARY KEY ("order", a) NOT ENFORCED
);
"#;

#[test]
fn the_printed_tables_of_a_database_run() {
    let server = Server::start();
    let site = Site::new();
    server.run("sql", TABLES);
    fs::create_dir(site.path("secrets")).unwrap();
    fs::write(site.path("secrets/password"), "hid&den").unwrap();

    let run = |sql: String| {
        fs::write(site.path("job.sql"), sql).unwrap();
        stdout(&site, &["run", "job.sql", "--secrets", "secrets", "--changes", "--cores", "1"])
    };

    let assert_copied = || {
        let texts = |table| server.run("sql", &format!("SELECT x::text FROM {table} x"));
        assert_eq!(texts(r#""Sales"."Copy""#), texts("orders"));
        server.run("sql", r#"DELETE FROM "Sales"."Copy""#);
    };

    let catalog = format!(
        "CREATE CATALOG pg WITH ('type' = 'jdbc', 'base-url' = 'jdbc:postgresql://127.0.0.1:{}/?sslmode=disable',
           'default-database' = 'tiderace', 'username' = 'cdc', 'password' = SECRET 'password');\n",
        server.port
    );
    fs::write(site.path("catalog.sql"), &catalog).unwrap();

    let in_catalog = |name| command(&site, &["schema", name, "--job", "catalog.sql", "--secrets", "secrets"]);
    assert_eq!(in_catalog("pg.tiderace.orders").rows, ORDERS);
    assert!(in_catalog("pg.tiderace.v").rows.contains("one INT"));
    assert_refused(&in_catalog("pg.tiderace.none"), "does not exist");

    let all = in_catalog("pg.tiderace");
    assert!(
        all.rows.matches("CREATE TABLE").count() == 4 && all.notes.contains("'doubled' is generated"),
        "{}{}",
        all.rows,
        all.notes
    );

    let copy = r#"USE CATALOG pg; INSERT INTO "Sales.Copy" SELECT * FROM orders; INSERT INTO "a.b" SELECT doubled FROM twice"#;
    run(format!("{catalog} {} {copy}", all.rows));
    assert_copied();
    assert_eq!(server.run("sql", "SELECT id FROM part"), "8");

    let url = format!("postgresql://cdc:hid%26den@127.0.0.1:{}/tiderace", server.port);
    let target = stdout(&site, &["schema", &url, "--table", r#""Sales"."Copy""#, "--name", "target"]);
    let sources = command(&site, &["schema", &url, "--connector", "postgres-cdc", "--with", "scan.startup.mode=snapshot"]);
    assert!(!format!("{target}{}{}", sources.rows, sources.notes).contains("hid"), "{target}{}{}", sources.rows, sources.notes);

    assert!(
        sources.rows.matches("upsert").count() == 3 && sources.notes.contains("types: doubled"),
        "{}{}",
        sources.rows,
        sources.notes
    );

    run(format!("{} {target} INSERT INTO target SELECT * FROM orders", sources.rows));
    assert_copied();
    assert_refused(&command(&site, &["schema", &url, "--connector", "postgres-cdc", "--table", "v"]), "no table named v");
    assert_refused(&command(&site, &["schema", &url, "--with", "pasword=x"]), "unknown option");
    assert_refused(&command(&site, &["schema", &url.replace("%26", "")]), "authentication failed");
}

#[test]
fn a_jdbc_catalog_is_checked_without_its_server() {
    let check = |options: &str, sql: &str| {
        let sql = format!("CREATE CATALOG c WITH ('type' = 'jdbc', 'username' = 'u', {options}); {sql}");
        crate::tiderace_with(&["--log", "json", "check", "-"], &sql)
    };

    // Never contacted.
    let good = "'base-url' = 'jdbc:postgresql://127.0.0.1:1', 'default-database' = 'a'";
    let out = check(good, "CREATE TABLE c.b.t (id INT); INSERT INTO c.b.t VALUES (1)");
    assert_eq!(out.exit, 0, "{}", out.notes);
    assert_refused(&check(good, "SELECT * FROM c.b.t"), "tiderace schema c.b.t --job");
    assert_refused(&check(good, "DROP TABLE c.b.t"), "never deletes");
    assert_refused(&check(&good.replace(":1", ":1/shop"), "SELECT 1"), "without a database");
    assert_refused(&check("'base-url' = 'jdbc:mysql://127.0.0.1:1'", "SELECT 1"), "'default-database' is missing");
    assert_refused(&check(&format!("{good}, 'table-name' = 't'"), "SELECT 1"), "belongs to a table");
}
