//! Others read what we write.

use super::table::{KEYED, PLAIN, Table, builder, commit, s3_options, until};

#[test]
fn all_types_and_their_statistics_are_readable() {
    skip_without_peer!();
    let by_columns = "PARTITIONED BY (flag, big, price, huge, d, t, ts, tz, s, bin, `1 odd-name`)";
    for (table, partitions) in [(Table::local(), "PARTITIONED BY (id)"), (Table::rest("new.nested space.types"), by_columns)] {
        table.insert_samples(partitions);
        peer!(check_samples(table.name));
        table.assert_has_samples("TRUE");
    }
}

#[test]
fn partition_transforms_agree_with_pyiceberg() {
    skip_without_peer!();
    for transform in ["identity", "bucket[1000]", "truncate[3]", "year", "month", "day", "hour", "void"] {
        let table = Table::rest(&peer!(foreign.partitioned(transform) -> String));
        table.insert_samples("");
        peer!(check_partitions(table.name));
        table.assert_has_samples("ts < TIMESTAMP '1970-01-01 00:00:00'");
    }
}

#[test]
fn rewritten_manifests_keep_partition_values_of_all_types() {
    skip_without_peer!();
    let table = Table::rest(&peer!(foreign.partitioned("identity", "db.rewritten_") -> String));
    table.insert_samples("");
    table.insert("(id INT PRIMARY KEY NOT ENFORCED)", "(4)").unwrap();
    peer!(check_partitions(table.name));
}

#[test]
fn a_manifest_without_counts_is_rewritten() {
    skip_without_peer!();
    let table = Table::rest(&peer!(foreign.upgraded_without_counts() -> String));
    table.insert(PLAIN, "(2, 'b')").unwrap();
    table.assert_all_read(PLAIN, &["1|a", "2|b"]);
}

#[test]
fn upserts_leave_one_delete_file_for_each_data_file() {
    skip_without_peer!();
    for table in [Table::local(), Table::new("").in_warehouse("s3://tiderace/hadoop").with_s3(), Table::rest("db.upserts")] {
        let table = table.with("flink-maintenance.rewrite.enabled", false);
        let columns = format!("{KEYED} PARTITIONED BY (v)");
        table.insert(&columns, "(1, 'a'), (2, 'a'), (3, 'a'), (4, 'a'), (5, 'a'), (6, 'a')").unwrap();
        let job = table.writer(&columns);
        for (k, v) in [(1, "b"), (2, "b"), (3, "c"), (1, "a")] {
            commit(&job, k, v);
        }
        job.finish().unwrap();
        table.assert_all_read(PLAIN, &["1|a", "2|b", "3|c", "4|a", "5|a", "6|a"]);
        assert_eq!(peer!(most_delete_files(table.name) -> usize), 1);
    }
}

#[test]
fn schema_changes_keep_old_files_and_partitions_readable() {
    skip_without_peer!();
    for table in [Table::local(), Table::rest("db.altered")] {
        let old = "(k INT PRIMARY KEY NOT ENFORCED, p DECIMAL(4, 1), f FLOAT NOT NULL) PARTITIONED BY (k, p)";
        table.insert(old, "(1, -1.5, 0.5), (2, -1.5, 0.5)").unwrap();
        let new = "(k BIGINT PRIMARY KEY NOT ENFORCED, p DECIMAL(20, 1), f DOUBLE, added ARRAY<INT>)";
        table
            .with("sink.schema-evolution", true)
            .insert(new, "(2, 2.5, NULL, ARRAY[1]), (5000000000, 2.5, 1.5, ARRAY[2])")
            .unwrap();
        table.assert_all_read(new, &["1|-1.5|0.5|None", "2|2.5|None|[1]", "5000000000|2.5|1.5|[2]"]);
    }
}

#[test]
fn the_example_copies_postgres_across_a_crash() {
    skip_without_peer!();
    let table = Table::rest("shop.orders");
    let port = peer!(servers.postgres() -> String);
    let sql = include_str!("../../../../../../examples/postgres-to-iceberg.sql");
    let sql = sql.replace("'checkpoints'", &format!("'{}'", table.home.path().display()));

    let changes = [
        "CREATE TABLE orders (id bigint PRIMARY KEY, status text, amount numeric(12, 2));
         ALTER TABLE orders REPLICA IDENTITY FULL;
         INSERT INTO orders SELECT n, 'new', n / 4.0 FROM generate_series(1, 200) n",
        "UPDATE orders SET status = 'paid' WHERE id % 9 = 0; DELETE FROM orders WHERE id % 10 = 0;
         UPDATE orders SET id = 0 WHERE id = 1",
    ];

    for change in changes {
        let expected = peer!(servers.sql(format!("{change}; SELECT * FROM orders;")) -> Vec<String>);
        let job = s3_options().fold(builder(&sql), |job, (key, value)| job.setting(key, value)).secret("db", "tiderace");
        let job =
            job.variable("host", "127.0.0.1").variable("port", &port).variable("catalog", peer!(servers.catalog_url() -> String));
        let job = job.setting("checkpoint.interval", "200 ms").start().unwrap();
        until(&job, || table.read("(id BIGINT, status STRING, amount DECIMAL(12, 2))").is_ok_and(|rows| rows == expected));
        job.abort();
        assert_eq!(peer!(rows(table.name) -> Vec<String>), expected);
    }
}
