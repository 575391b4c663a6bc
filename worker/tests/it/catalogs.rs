//! Iceberg catalogs and OPTIONS hints in jobs, and `schema`, `query` and `test` with lake tables.

use std::fs;
use std::time::Duration;

use tiderace_engine::connect::Connectors;
use tiderace_engine::plan::{JobPlan, Planner};

use crate::commands::{assert_refused, command, query, stdout};
use crate::object_stores::start_s3;
use crate::savepoints::{Site, files_in};
use crate::tiderace_with;

/// Never contacted.
const REST: &str = "CREATE CATALOG lake WITH ('type' = 'iceberg', 'catalog-type' = 'rest', 'uri' = 'http://127.0.0.1:1',
    'warehouse' = 'main', 'token' = 'first', 'property-version' = '1');";
const COLUMNS: &str = "(
  id BIGINT NOT NULL,
  region STRING NOT NULL,
  price DECIMAL(10, 2),
  tags ARRAY<STRING>,
  seen TIMESTAMP_LTZ,
  PRIMARY KEY (id) NOT ENFORCED
) PARTITIONED BY (region)";

fn hadoop(warehouse: &str) -> String {
    format!("CREATE CATALOG lake WITH ('type' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = {warehouse});")
}

/// Writes both formats below `root`, replaces a row, and reads them back by their folders.
fn assert_folders_are_tables(site: &Site, root: &str) {
    for values in ["(1, 'north'), (2, 'north'), (3, 'south')", "(2, 'south')"] {
        let sql = format!(
            "{} CREATE TABLE lake.sales.orders {COLUMNS};
             CREATE TABLE orders {COLUMNS} WITH ('connector' = 'delta', 'table-path' = 'overridden');
             INSERT INTO lake.sales.orders (id, region) VALUES {values};
             INSERT INTO orders /*+ OPTIONS('table-path' = '{root}/delta/orders') */ (id, region) VALUES {values};",
            hadoop(&format!("'{root}'"))
        );
        fs::write(site.path("job.sql"), sql).unwrap();
        site.start("run job.sql --cores 1").succeeds();
    }

    for folder in [format!("{root}/delta/orders"), format!("{root}/sales/orders")] {
        let declared = stdout(site, &["schema", &folder]);
        assert!(declared.contains(COLUMNS.split(",\n  PRIMARY").next().unwrap()), "{declared}");
        assert!(declared.contains("PARTITIONED BY (region)"), "{declared}");

        for (setup, from) in
            [("", format!("'{folder}/'")), ("", format!("read_parquet('{folder}')")), (&declared, "orders".into())]
        {
            let rows = query(site, &format!("{setup} SELECT id, region FROM {from} ORDER BY id"));
            assert_eq!(rows, "id,region\n1,north\n2,south\n3,south\n", "{from}");
        }

        assert_eq!(query(site, &format!("SELECT count(*) AS n FROM '{folder}'")), "n\n3\n");
        assert_refused(&command(site, &["query", &format!("FROM '{folder}/**/*.parquet'")]), "may hold deleted rows");
    }

    assert_refused(&command(site, &["schema", root]), "may hold deleted rows");
}

#[test]
fn a_local_lake_folder_is_read_as_its_table() {
    let site = Site::new();
    assert_folders_are_tables(&site, "lake");

    // Each variant reads the Iceberg table of the declared name.
    let sql = "CREATE DATABASE db; USE db; CREATE TABLE orders (id BIGINT)
        WITH ('connector' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = 'lake', 'catalog-database' = 'sales');
        SELECT a.id FROM orders a JOIN orders /*+ OPTIONS('branch' = 'main') */ b ON a.id = b.id + 2";
    fs::write(site.path("job.sql"), sql).unwrap();
    assert_eq!(stdout(&site, &["run", "job.sql", "--changes", "--cores", "1"]), "+I[3]\n");

    // The metadata has absolute paths, which the link keeps valid.
    fs::rename(site.path("lake/sales"), site.path("lake/sales.db")).unwrap();
    std::os::unix::fs::symlink("sales.db", site.path("lake/sales")).unwrap();
    assert_eq!(query(&site, "SELECT max(id) AS id FROM 'lake/sales.db/orders'"), "id\n3\n");

    // A catalog server names its metadata files like this.
    fs::create_dir_all(site.path("served/metadata")).unwrap();
    fs::write(site.path("served/metadata/00001-ab.metadata.json"), "{}").unwrap();
    assert_refused(&command(&site, &["query", "FROM 'served'"]), "through its catalog");
}

#[test]
fn a_lake_folder_on_s3_is_read_as_its_table() {
    let Some((_s3, environment)) = start_s3() else { return };
    let mut site = Site::new();
    site.environment = environment;
    assert_folders_are_tables(&site, "s3://tiderace/lake");
}

#[test]
fn the_error_for_an_undeclared_table_leads_to_its_declaration() {
    let Some((s3, mut environment)) = start_s3() else { return };
    let mut site = Site::new();

    // Only the catalog has the right key.
    let (_, key) = environment.iter_mut().find(|(name, _)| *name == "AWS_SECRET_ACCESS_KEY").unwrap();
    fs::create_dir(site.path("secrets")).unwrap();
    fs::write(site.path("secrets/key"), std::mem::replace(key, "wrong".to_owned())).unwrap();
    site.environment = environment;

    let catalog = hadoop("'s3://tiderace/lake', 's3.access-key' = 'tiderace', 's3.secret-key' = SECRET 'key'");
    let run = |sql: &str| {
        fs::write(site.path("job.sql"), format!("{catalog} USE lake.sales; {sql}")).unwrap();
        command(&site, &["run", "job.sql", "--secrets", "secrets", "--changes", "--cores", "1"])
    };
    let written = run(&format!("CREATE TABLE orders {COLUMNS}; INSERT INTO orders (id, region) VALUES (7, 'north')"));
    assert!(written.exit == 0 && s3.objects("lake/sales/orders").exists(), "{}", written.notes);
    assert_refused(&run("SELECT id FROM orders"), "tiderace schema lake.sales.orders --job FILE");

    let schema = |table| command(&site, &["schema", table, "--job", "job.sql", "--secrets", "secrets"]);
    let declared = schema("lake.sales.orders");
    assert_eq!(declared.rows, format!("CREATE TABLE lake.sales.orders {COLUMNS};\n"), "{}", declared.notes);
    assert_eq!(run(&format!("{} SELECT id FROM orders", declared.rows)).rows, "+I[7]\n");
    assert_refused(&schema("lake.sales.refunds"), "refunds");
}

#[test]
fn statements_that_would_delete_a_table_are_refused() {
    for sql in ["DROP TABLE IF EXISTS lake.db.t", "CREATE OR REPLACE TABLE lake.db.t (n INT)"] {
        assert_refused(&tiderace_with(&["--log", "json", "check", "-"], &format!("{REST} {sql}")), "never deletes");
    }
}

fn plan(sql: &str) -> JobPlan {
    Planner::new().connectors(tiderace_iceberg::register(Connectors::default())).plan(sql).unwrap()
}

#[test]
fn a_job_keeps_its_identity_when_credentials_or_tuning_change() {
    let sql = format!("{REST} USE lake.db; CREATE TABLE t (n INT); INSERT INTO t VALUES (1)");
    for (old, new, is_same) in [
        ("'first'", "'second'", true),
        ("(n INT)", "(n INT) WITH ('write.target-file-size-bytes' = '10000000')", true),
        ("INTO t", "INTO t /*+ OPTIONS('token' = 'third') */", true),
        ("'main'", "'other'", false),
        ("lake.db", "lake.other", false),
        ("INTO t", "INTO t /*+ OPTIONS('catalog-table' = 'u') */", false),
    ] {
        assert_eq!(plan(&sql.replace(old, new)).identity() == plan(&sql).identity(), is_same, "{new}");
    }
}

#[test]
fn a_lake_sink_raises_the_default_checkpoint_interval() {
    for (sql, seconds) in [
        ("SELECT n FROM t", 10),
        ("INSERT INTO t VALUES (1)", 60),
        ("SET 'checkpoint.interval' = '10 s'; INSERT INTO t VALUES (1)", 10),
    ] {
        let job = plan(&format!("{REST} USE lake.db; CREATE TABLE t (n INT); {sql}"));
        assert_eq!(job.settings.checkpoint_interval, Duration::from_secs(seconds), "{sql}");
    }
}

#[test]
fn an_option_moves_into_a_hint_without_losing_state() {
    let mut site = Site::new();
    let plain = fs::read_to_string(site.path("job.sql")).unwrap();
    let hinted = plain.replace("path = 'in'", "path = 'unused'").replace("FROM ids", "FROM ids /*+ OPTIONS(path = 'in') */");
    let with_catalog = REST.replace("first", "hunter2") + &hinted;

    for sql in [&plain, &hinted, &plain, &with_catalog] {
        fs::write(site.path("job.sql"), sql).unwrap();
        let mut job = site.start("run job.sql --cores 1 --checkpoint-dir checkpoints");
        site.advance(&mut job, "out");
        job.stop();
    }

    site.assert_output("out", 0..4);
    let stored = Vec::from_iter(files_in(&site.path("checkpoints")).iter().flat_map(|file| fs::read(file).unwrap()));
    let stored = String::from_utf8_lossy(&stored);
    assert!(stored.contains("CREATE CATALOG") && !stored.contains("hunter2"));

    fs::write(site.path("job.sql"), with_catalog.replace("OPTIONS(", "OPTIONS('csv.header' = 'true', ")).unwrap();
    site.start("run job.sql --cores 1 --checkpoint-dir checkpoints").fails_with(&["option 'csv.header' has changed"]);
}

#[test]
fn a_job_is_tested_without_its_servers_secrets_and_variables() {
    let site = Site::new();
    let sql = "
        CREATE CATALOG lake WITH ('type' = 'iceberg', 'catalog-type' = 'rest', 'uri' = SECRET 'uri', 'warehouse' = '${warehouse}',
          'credential' = SECRET 'login');
        CREATE TABLE lake.sales.orders (id BIGINT, customer STRING);
        CREATE TABLE lake.sales.named (id BIGINT, name STRING);
        CREATE TABLE names (customer STRING, name STRING) WITH ('connector' = 'delta', 'table-path' = '${names}');
        CREATE TABLE users (_id STRING, PRIMARY KEY (_id) NOT ENFORCED) WITH ('connector' = 'mongodb-cdc', 'hosts' = '${hosts}',
          'username' = 'u', 'password' = SECRET 'mongo', 'database' = 'shop', 'collection' = 'users');
        CREATE TABLE copies (id STRING, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'delta', 'table-path' = 'copies');
        INSERT INTO copies SELECT _id FROM users;
        INSERT INTO lake.sales.named /*+ OPTIONS('credential' = SECRET 'writer', 'catalog-table' = '${target}') */
        SELECT id, name FROM lake.sales.orders /*+ OPTIONS('streaming' = 'true') */
        LEFT JOIN names FOR SYSTEM_TIME AS OF PROCTIME() ON orders.customer = names.customer;";

    let cases = "
cases:
  - name: rows are copied
    given: {lake.sales.orders: [{id: 1, customer: a}], names: [{customer: a, name: Ann}], users: [{_id: x}]}
    expect: {lake.sales.named: [{id: 1, name: Ann}], copies: [{id: x}]}
  - name: a lookup table without given rows is empty
    given: {lake.sales.orders: [{id: 1, customer: a}]}
    expect: {lake.sales.named: [{id: 1, name: null}]}
";

    fs::write(site.path("job.sql"), sql).unwrap();
    fs::write(site.path("job.test.yaml"), cases).unwrap();

    let out = command(&site, &["test", "job.test.yaml"]);
    assert!(out.exit == 0 && out.notes.contains(r#""passed":2"#), "{}", out.notes);
    assert!(!site.path("copies").exists());
}
