//! Frees a slot that an earlier run of the job still reads, as its worker is paused or cut off.
//!
//! The server would wait for [`SENDER_TIMEOUT`](super::merge::SENDER_TIMEOUT). So each replication connection of a job with several
//! workers holds an advisory lock whose key names the job and the run, and a later run ends the connection that has its slot.

use tiderace_connect::connect::{Generation, JobRun};

use crate::connection::{Connection, literal, refusal};
use crate::fault::PgResult;

/// The two halves of the lock's key. Only workers agree on the order of their runs.
fn key(run: &JobRun) -> Option<(String, u64)> {
    let Generation { job, series, run, .. } = run.generation().filter(|generation| generation.series != 0)?;
    Some((format!("hashtext({})", literal(&format!("tiderace {job} {series}"))), *run))
}

/// Marks `stream` as this run's, and ends the connection of an earlier run that has `slot`. A role that may not do so waits.
pub fn evict(stream: &mut Connection, slot: &str, run: &JobRun) -> PgResult<()> {
    let Some((job, run)) = key(run) else { return Ok(()) };
    let statements = format!(
        "SELECT pg_try_advisory_lock_shared({job}, {run}); \
         SELECT pg_terminate_backend(pid) FROM pg_replication_slots JOIN pg_locks ON pid = active_pid \
         WHERE slot_name = {} AND locktype = 'advisory' AND (classid, objsubid) = ({job}::oid, 2) AND objid::bigint < {run}",
        literal(slot)
    );
    refusal(stream, |stream| stream.execute(&statements)).map(drop)
}
