//! The Glue catalog, against moto and pyiceberg.

use serde_json::Value;

use super::table::{PLAIN, Table, assert_fails, builder, commit, run, s3_options, until};

/// The gateway has the database's name.
fn in_glue(database: &str) -> Table {
    let table = Table::new("").with("catalog-impl", "org.apache.iceberg.aws.glue.GlueCatalog").with("catalog-database", database);
    table.with_s3().with("glue.endpoint", peer!(glue.start(database) -> String))
}

fn storage(database: &str, table: &str) -> Value {
    peer!(glue.entry(database, table) -> Value)["StorageDescriptor"].clone()
}

#[test]
fn rows_are_committed_once_despite_lost_answers_conflicts_and_throttling() {
    skip_without_peer!();
    let table = in_glue("busy").with("glue.region", "eu-west-1").with("warehouse", "s3://tiderace/glue");
    let job = table.writer(PLAIN);
    for (k, fault) in ["lost answer", "foreign commit", "throttle"].into_iter().enumerate() {
        peer!(gateway.inject("busy", fault));
        commit(&job, k, "a");
        until(&job, || table.read(PLAIN).unwrap().contains(&format!("{k}|a")));
    }

    job.finish().unwrap();
    table.with("sink.schema-evolution", true).insert("(k INT, n ARRAY<DECIMAL(9, 2)>)", "(3, NULL)").unwrap();
    assert_eq!(peer!(glue.keys("busy.t") -> Vec<i32>), [0, 1, 2, 3, 9]);
    assert_eq!(storage("busy", "t")["Location"], "s3://tiderace/glue/busy.db/t");
    assert_eq!(storage("busy", "t")["Columns"][2]["Type"], "array<decimal(9,2)>");
}

#[test]
fn a_new_table_needs_a_folder_and_other_formats_are_refused() {
    skip_without_peer!();
    let table = in_glue("owned");
    assert_fails(table.read(PLAIN), "TR-3304", "wrong signature");

    let table = table.with("glue.region", "eu-west-1");
    assert_fails(table.insert(PLAIN, "(1, 'a')"), "TR-", "'warehouse' or 'location'");
    peer!(glue.database_with_hive_table("owned", "s3://tiderace/owned"));
    assert_fails(table.with("catalog-table", "hive").insert(PLAIN, "(1, 'a')"), "TR-3300", "another format");

    table.insert(PLAIN, "(1, 'a')").unwrap();
    table.with("catalog-table", "Placed").with("location", "s3://tiderace/placed").insert(PLAIN, "(1, 'a')").unwrap();
    assert_eq!(
        ["t", "placed"].map(|name| storage("owned", name)["Location"].clone()),
        ["s3://tiderace/owned/t", "s3://tiderace/placed"]
    );
}

#[test]
fn the_example_creates_its_table() {
    skip_without_peer!();
    let endpoint = format!("'glue.endpoint' = '{}', 'catalog-type'", peer!(glue.start("shop") -> String));
    let sql = include_str!("../../../../../../examples/orders-in-glue.sql").replace("'catalog-type'", &endpoint);
    let sql = sql.replace("${bucket}", "tiderace").replace("${region}", "eu-west-1");
    run(s3_options().fold(builder(&sql), |job, (key, value)| job.setting(&key, &value))).unwrap();
    let metadata = &peer!(glue.entry("shop", "archive") -> Value)["Parameters"]["metadata_location"];
    assert_eq!(peer!(rows(metadata) -> Vec<String>).len(), 1000);
}
