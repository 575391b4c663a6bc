//! Deletes for which the table refuses both defaults and the values that the job has, as it has refused the key's last update.
//! They take the values of the key's stored row instead.

use tiderace_base::error::{Code, Diagnostic};
use tiderace_http::client::Attempt;
use uuid::Uuid;

use crate::block::Insert;
use crate::client::Client;
use crate::sql;

const TABLE: &str = "tiderace_deletes";

/// `deletes` has their keys, and ends with the columns for the version and the flag. A repeat changes nothing.
pub(crate) fn insert(client: &Client, deletes: Insert) -> Attempt<()> {
    let target = client.settings.qualified(&client.settings.table);
    let key = Vec::from_iter(client.settings.key.iter().map(|name| sql::name(name))).join(", ");
    let all = deletes.columns.join(", ");
    let (values, marks) = deletes.columns.split_at(deletes.columns.len() - 2);
    let values = values.join(", ");
    let marks = marks.join(", ");

    let session = Uuid::new_v4().to_string();
    let create = format!("CREATE OR REPLACE TEMPORARY TABLE {TABLE} ENGINE = Memory AS SELECT {all} FROM {target} LIMIT 0");
    client.run_in_session(&session, &create)?;
    if let Some(why) = client.try_in_session(&session, &deletes.statement(TABLE), deletes.data)? {
        return Err(Diagnostic::new(Code::DatabaseRefused, format!("ClickHouse cannot read the keys of deletes: {why}")).into());
    }

    let stored = format!("SELECT {values} FROM {target} FINAL WHERE ({key}) IN (SELECT {key} FROM {TABLE})");
    let marked = format!("({stored}) AS stored ALL INNER JOIN (SELECT {key}, {marks} FROM {TABLE}) AS marks USING ({key})");
    client.run_in_session(&session, &format!("INSERT INTO {target} ({all}) SELECT {all} FROM {marked}"))
}
