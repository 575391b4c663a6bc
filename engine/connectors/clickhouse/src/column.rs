//! A table's columns, as the server describes them.

use serde::{Deserialize, Serialize};
use tiderace_http::client::Attempt;

use crate::client::Client;
use crate::sql;

#[derive(Serialize, Deserialize)]
pub(crate) struct Column {
    pub(crate) name: String,
    pub(crate) r#type: String,
    pub(crate) default_kind: String,
    pub(crate) default_expression: String,
    pub(crate) is_in_partition_key: u8,
}

impl Column {
    pub(crate) fn of_table(client: &Client, database: &str, table: &str) -> Attempt<Vec<Self>> {
        client.query(format!(
            "SELECT name, type, default_kind, default_expression, is_in_partition_key FROM system.columns {}",
            sql::filter(database, "table", table)
        ))
    }
}

/// The columns that decide a row's partition: those of the partition key, and those that their defaults read.
pub(crate) fn partition_inputs<'a>(columns: &'a [Column], is_written: &dyn Fn(&Column) -> bool) -> Vec<&'a Column> {
    let (mut pending, mut others): (Vec<_>, Vec<_>) = columns.iter().partition(|column| column.is_in_partition_key != 0);
    let mut inputs = Vec::new();
    while let Some(column) = pending.pop() {
        if !is_written(column) {
            pending.extend(others.extract_if(.., |other| sql::mentions(&column.default_expression, &other.name)));
        }
        inputs.push(column);
    }

    inputs
}
