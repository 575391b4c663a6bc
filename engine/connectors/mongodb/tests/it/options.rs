//! What is refused before any connection.

use std::net::TcpListener;

use crate::job::{COLUMNS, assert_fails, query};

#[test]
fn unsupported_tables_are_refused_by_name() {
    let unused = TcpListener::bind("127.0.0.1:0").unwrap();
    let base = format!(
        "connector = 'mongodb-cdc', hosts = '{}', 'database' = 'shop', 'collection' = 'orders'",
        unused.local_addr().unwrap()
    );

    let refused =
        |columns: &str, options: &str, text: &str| assert_fails(query(columns, options, "SELECT * FROM t"), "TR-300", text);
    for (options, text) in [
        ("'scan.startup.mode' = 'timestamp'", "requires 'scan.startup.timestamp-millis'"),
        ("'scan.startup.timestamp-millis' = '1'", "requires 'scan.startup.mode'"),
        ("'scan.startup.mode' = 'latest-offset', 'scan.full-changelog' = 'true'", "requires a snapshot"),
        ("'copy.existing' = 'false'", "'scan.startup.mode'"),
        ("'batch.size' = '0'", "between 1 and"),
        ("password = 'x'", "requires 'username'"),
        ("'connection.options' = 'compressors=zlib'", "does not support 'compressors'"),
        ("'connection.options' = 'tls=perhaps'", "is invalid"),
    ] {
        refused(COLUMNS, &format!("{base}, {options}"), text);
    }

    refused(COLUMNS, &base.replace("orders", "orders.*"), "regular expressions");
    refused(COLUMNS, &base.replace("127.", "mongodb://127."), "not a connection string");
    refused("_id STRING, k INT PRIMARY KEY NOT ENFORCED", &base, "must be `_id`");
    refused("_id DOUBLE PRIMARY KEY NOT ENFORCED", &base, "different ids may be equal");
    refused("v INT, row_kind STRING METADATA VIRTUAL", &format!("{base}, 'scan.full-changelog' = 'true'"), "cannot be retracted");
}
