//! Keeps a table's [`SoleWriter`] beside the stamps, in a row without a job.

use tiderace_connect::connect::JobRun;
use tiderace_connect::connect::earlier_rows::{FoundTarget, SoleWriter};

use super::fence::{may_read, table_beside};
use super::stamps::TABLE;
use crate::connection::{Connection, literal, parsed, refusal};
use crate::fault::PgResult;

fn key_of(target: &str) -> String {
    format!("'', {}, 0", literal(target))
}

pub fn read(connection: &mut Connection, target: &str) -> PgResult<Option<SoleWriter>> {
    let table = table_beside(connection, target, TABLE)?;
    if !may_read(connection, &table)? {
        return Ok(None);
    }

    let query = format!("SELECT stamp[1], stamp[2] FROM {table} WHERE (job, target, worker) = ({})", key_of(target));
    let Some([query, job]) = connection.rows(&query)?.pop() else { return Ok(None) };
    Ok(Some(SoleWriter::from_numbers([parsed(&query)?, parsed(&job)?])))
}

/// See [`FoundTarget::review`]. A role that may not keep the record goes on without it.
pub fn review(connection: &mut Connection, run: &JobRun, sink: &str, target: &str, is_filled: bool) -> PgResult<()> {
    let writer = read(connection, target)?;
    let Some(new) = FoundTarget { sink, target: &format!("table {target}"), is_filled, writer }.review(run) else {
        return Ok(());
    };
    let table = table_beside(connection, target, TABLE)?;
    let id = key_of(target);
    let array = |writer: SoleWriter| format!("ARRAY{:?}::bigint[]", writer.numbers());
    let [new, none] = [new, SoleWriter::NONE].map(array);
    let old = writer.map_or_else(|| "NULL".to_owned(), array);
    let upsert = format!(
        "INSERT INTO {table} AS old VALUES ({id}, {new}) ON CONFLICT (job, target, worker) \
         DO UPDATE SET stamp = CASE WHEN old.stamp = {old} THEN {new} ELSE {none} END"
    );
    refusal(connection, |connection| connection.execute(&upsert)).map(drop)
}
