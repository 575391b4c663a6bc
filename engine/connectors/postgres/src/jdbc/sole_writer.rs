//! Keeps a table's [`SoleWriter`] beside the stamps, in a row without a job.

use tiderace_connect::connect::JobRun;
use tiderace_connect::connect::earlier_rows::{FoundTarget, SoleWriter};

use super::fence::{may_read, table_beside};
use super::stamps::TABLE;
use crate::connection::{Connection, literal, parsed, refusal};
use crate::fault::PgResult;

/// See [`FoundTarget::review`]. A role that may not keep the record goes on without it.
pub fn review(connection: &mut Connection, run: &JobRun, sink: &str, target: &str, is_filled: bool) -> PgResult<()> {
    let table = table_beside(connection, target, TABLE)?;
    let id = format!("'', {}, 0", literal(target));
    let query = format!("SELECT stamp[1], stamp[2] FROM {table} WHERE (job, target, worker) = ({id})");
    let writer = match may_read(connection, &table)?.then(|| connection.rows(&query)).transpose()?.and_then(|mut rows| rows.pop())
    {
        Some([query, job]) => Some(SoleWriter::from_numbers([parsed(&query)?, parsed(&job)?])),
        None => None,
    };

    let Some(new) = FoundTarget { sink, target: &format!("table {target}"), is_filled, writer }.review(run) else {
        return Ok(());
    };
    let array = |writer: SoleWriter| format!("ARRAY{:?}::bigint[]", writer.numbers());
    let [new, none] = [new, SoleWriter::NONE].map(array);
    let old = writer.map_or_else(|| "NULL".to_owned(), array);
    let upsert = format!(
        "INSERT INTO {table} AS old VALUES ({id}, {new}) ON CONFLICT (job, target, worker) \
         DO UPDATE SET stamp = CASE WHEN old.stamp = {old} THEN {new} ELSE {none} END"
    );
    refusal(connection, |connection| connection.execute(&upsert)).map(drop)
}
