//! Finds the rows that the target's constraints and computed columns refuse. They are tried on a temporary copy of its definition,
//! which stores nothing. So the other rows still go in as one insert, which a repeat can be told by.

use tiderace_base::error::{Diagnostic, Result, record};
use tiderace_connect::connect::refusals::sift;
use tiderace_http::client::{Attempt, Fault};
use uuid::Uuid;

use crate::block::{Block, Insert};
use crate::client::Client;

const TABLE: &str = "tiderace_trial";

/// The first `count_max` rows that are refused by themselves, with the server's words. `encode` makes the insert of some rows. Fails
/// with `error`, that of the whole block, if there are none.
pub(crate) fn refused_rows(
    client: &Client,
    block: &Block,
    error: Diagnostic,
    count_max: usize,
    encode: impl Fn(&Block) -> Result<Insert>,
) -> Attempt<Vec<(usize, String)>> {
    let target = client.settings.qualified(&client.settings.table);
    let session = Uuid::new_v4().to_string();
    let create = format!("CREATE OR REPLACE TEMPORARY TABLE {TABLE} ENGINE = Null AS {target}");
    match client.run_in_session(&session, &create) {
        Err(Fault::Failed(denial)) => {
            let hint = format!(
                "to find the rows that are at fault, the user needs the privilege CREATE ARBITRARY TEMPORARY TABLE: {}",
                denial.message
            );
            return Err(error.hint(hint).into());
        }
        created => created?,
    }

    let refused = sift(block.rows.num_rows(), |rows| {
        let insert = encode(&block.slice(rows.start, rows.len()))?;
        client.try_in_session(&session, &insert.statement(TABLE), insert.data)
    });
    let refused = refused.take(count_max).collect::<Attempt<Vec<_>>>()?;
    if refused.is_empty() {
        return Err(error.into());
    }

    // The server's name for the copy would only confuse.
    let named = |why: String| match why.split_once("_temporary_and_external_tables.") {
        Some((before, after)) => format!("{before}{target} {}", after.split_once(") ").map_or(after, |(_, rest)| rest)),
        None => why,
    };
    Ok(refused.into_iter().map(|(row, why)| (row, with_marked_values(&named(why)))).collect())
}

/// Only a broken constraint is known to keep its row's values for the end.
fn with_marked_values(why: &str) -> String {
    why.split_once(" Column values:")
        .map_or_else(|| record::value(why), |(rule, values)| format!("{rule} Column values: {}", record::value(values.trim())))
}
