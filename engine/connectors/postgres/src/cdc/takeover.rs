//! Keeps a new job from discarding the deletes that its targets need. Its snapshot has only the rows that exist.

use tiderace_connect::connect::JobRun;

use super::offset::Table;
use super::options::{Settings, TAKE_OVER};
use super::setup::not_set_up;
use crate::connection::{Connection, identifier, list, literal, refusal};
use crate::fault::PgResult;

/// How many of a slot's unread changes are searched.
const CHANGES_MAX: usize = 1_000_000;
/// How many targets the error names.
const NAMED_MAX: usize = 5;

/// Fails if the job's earlier slot has unread deletes of these tables, and a target still has the rows from before.
pub fn check(connection: &mut Connection, settings: &Settings, tables: &[Table], run: &JobRun) -> PgResult<()> {
    let targets = run.earlier_rows().kept();
    if targets.is_empty() || !has_unread_deletes(connection, settings, tables)? {
        return Ok(());
    }

    let named = targets[..targets.len().min(NAMED_MAX)].join(", ");
    let message = format!(
        "rows were deleted since an earlier job has read slot '{}', and a new snapshot would leave them in {named}",
        settings.slot
    );
    let hint = format!(
        "start from that job's checkpoints; or, if nothing else writes to the targets, replace their rows with --set resync=1; or \
         keep their rows with '{TAKE_OVER}' = 'true'"
    );
    Err(not_set_up(message, hint))
}

/// `false` if the slot can't be decoded.
fn has_unread_deletes(connection: &mut Connection, settings: &Settings, tables: &[Table]) -> PgResult<bool> {
    // A delete's message has the OID of its table next, and a truncation's has several.
    let query = format!(
        "WITH tables(id) AS (SELECT unnest(ARRAY[{oids}]::oid[])), \
           ids(bytes) AS (SELECT oidsend(id) FROM tables UNION SELECT oidsend(relid) FROM tables, pg_partition_tree(id)) \
         SELECT (EXISTS (SELECT FROM pg_logical_slot_peek_binary_changes({slot}, NULL, {CHANGES_MAX}, \
             'proto_version', '1', 'publication_names', {publication}) \
           WHERE get_byte(data, 0) = ascii('D') AND substr(data, 2, 4) IN (SELECT bytes FROM ids) \
             OR get_byte(data, 0) = ascii('T') AND EXISTS (SELECT FROM ids WHERE position(bytes IN substr(data, 7)) > 0)))::text",
        oids = list(tables.iter().map(|table| table.oid.to_string())),
        slot = literal(&settings.slot),
        publication = literal(&identifier(&settings.publication)),
    );

    let mut has_deletes = false;
    if let Some(cause) = refusal(connection, |connection| connection.value(&query).map(|found| has_deletes = found))? {
        tracing::warn!(slot = settings.slot, cause, "cannot search the slot for deletes; the targets may keep deleted rows");
    }

    Ok(has_deletes)
}
