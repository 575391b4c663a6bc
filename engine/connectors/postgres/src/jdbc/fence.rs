//! Fences the earlier runs of an at-least-once sink with a key.
//!
//! Each write transaction takes a shared advisory lock, and then checks its run's token in `tiderace_fences`. A new run stores its
//! token, and then takes the lock exclusively for a moment. So every transaction that saw the old token has ended before the new
//! run writes, and later ones fail their check. Nothing outlasts a transaction, so this works behind a pooler.
//!
//! Without the table only the lock remains. It still stops a run that was killed or aborted, which begins no more transactions.

use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::Generation;

use super::FENCING;
use super::ledger::BEGIN;
use crate::connection::{Connection, literal, refusal};
use crate::fault::{Fault, PgResult, Stop, pause};

const TABLE: &str = "tiderace_fences";
const COLUMNS: &str =
    "job text, target text, series bigint NOT NULL, run bigint NOT NULL, token bigint NOT NULL, PRIMARY KEY (job, target)";
/// The first half of the advisory lock's key.
const LOCK_CLASS: &str = "hashtext('tiderace_fences')";
/// Transactions of earlier runs are ended at this age. Behind a pooler, a younger one's process may soon serve another client.
pub const EVICT_AFTER: &str = "1 s";
/// How long a start waits for transactions that it may not end.
const EVICT_TIMEOUT: Duration = Duration::from_secs(30);

/// A run's right to write to one table.
#[derive(Clone, Debug)]
pub struct Fence {
    /// Job and target, as literals.
    id: String,
    /// The second half of the advisory lock's key.
    lock: String,
    token: i64,
    /// `None` if the role may not use it.
    table: Option<String>,
}

impl Fence {
    /// Fences all earlier runs. Calls `unfenced` if the database allows only a part of that, or none.
    pub fn claim(
        connection: &mut Connection,
        target: &str,
        generation: &Generation,
        stop: &Stop,
        unfenced: &dyn Fn(Diagnostic) -> Result<()>,
    ) -> PgResult<Option<Self>> {
        let table = table_beside(connection, target, TABLE)?;
        let report = |cause: String, remedy: String| {
            let message = format!("late writes of an earlier run may replace newer rows in {target}: {cause}");
            let hint = format!("{remedy}; or accept the risk with '{FENCING}' = 'false'");
            unfenced(Diagnostic::new(Code::SinkNotFenced, message).hint(hint))
        };

        let mut this = Self {
            id: format!("{}, {}", literal(&generation.job), literal(target)),
            lock: format!("hashtext({})", literal(&format!("{} {target}", generation.job))),
            token: generation.token as i64,
            table: None,
        };

        match refusal(connection, |connection| this.store(connection, &table, generation))? {
            None => this.table = Some(table),
            Some(cause) => {
                report(
                    cause,
                    format!("run CREATE TABLE IF NOT EXISTS {table} ({COLUMNS}), and grant SELECT, INSERT, UPDATE on it"),
                )?;
            }
        }

        let Some(cause) = refusal(connection, |connection| this.evict(connection, target, stop))? else { return Ok(Some(this)) };
        report(cause, "grant EXECUTE on the advisory lock functions".to_owned())?;
        Ok(None)
    }

    /// Whether an earlier run of the job has written to the target at least once, as far as this role can tell.
    pub fn was_claimed(connection: &mut Connection, target: &str, generation: &Generation) -> PgResult<bool> {
        let table = table_beside(connection, target, TABLE)?;
        let id = format!("{}, {}", literal(&generation.job), literal(target));
        Ok(may_read(connection, &table)?
            && connection.value(&format!("SELECT EXISTS (SELECT FROM {table} WHERE (job, target) = ({id}))::text"))?)
    }

    fn store(&self, connection: &mut Connection, table: &str, generation: &Generation) -> PgResult<()> {
        create_once(connection, table, COLUMNS)?;
        let Self { id, token, .. } = self;
        let series = generation.series as i64;
        let run = generation.run as i64;
        connection.execute(BEGIN)?;

        let stored = connection.rows::<1>(&format!(
            "INSERT INTO {table} AS old VALUES ({id}, {series}, {run}, {token}) ON CONFLICT (job, target) \
             DO UPDATE SET series = excluded.series, run = excluded.run, token = excluded.token \
             WHERE old.series = 0 OR old.series <> excluded.series OR old.run <= excluded.run RETURNING token; COMMIT"
        ))?;
        if stored.is_empty() { Err(self.superseded(table)) } else { Ok(()) }
    }

    /// Waits for the transactions of earlier runs, and ends those of a process that is paused or cut off.
    fn evict(&self, connection: &mut Connection, target: &str, stop: &Stop) -> PgResult<()> {
        let lock = &self.lock;
        let since = Instant::now();

        let mut attempts = 0;
        while !connection.value::<bool>(&format!("SELECT pg_try_advisory_xact_lock({LOCK_CLASS}, {lock})::text"))? {
            if since.elapsed() >= EVICT_TIMEOUT {
                return Err(Fault::Unavailable(format!("a transaction of an earlier run is still writing to {target}")));
            }

            let terminate = format!(
                "SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_stat_activity USING (pid) \
                 WHERE locktype = 'advisory' AND mode = 'ShareLock' AND granted AND datname = current_database() \
                   AND (classid, objid, objsubid) = ({LOCK_CLASS}::oid, {lock}::oid, 2) \
                   AND xact_start < now() - interval '{EVICT_AFTER}'"
            );

            // Another role's transaction can only be waited for.
            refusal(connection, |connection| connection.execute(&terminate))?;
            pause(attempts.min(2), stop)?;
            attempts += 1;
        }

        Ok(())
    }

    /// Begins a write transaction. Fails with TR-3203 if a later run has taken over.
    pub fn begin(&self, connection: &mut Connection) -> PgResult<()> {
        let Self { id, lock, token, table } = self;
        let begin = format!("{BEGIN}; SELECT pg_advisory_xact_lock_shared({LOCK_CLASS}, {lock})");
        let Some(table) = table else { return connection.execute(&begin) };
        // A statement of its own, so that its snapshot is taken after the lock.
        let check = format!("SELECT EXISTS (SELECT FROM {table} WHERE (job, target) = ({id}) AND token <> {token})::text");
        if connection.value(&format!("{begin}; {check}"))? { Err(self.superseded(table)) } else { Ok(()) }
    }

    fn superseded(&self, table: &str) -> Fault {
        let error = Diagnostic::new(Code::SinkFenced, format!("a later run has taken over ({}) in {table}", self.id));
        error.hint("run only one instance of the job; if all its volumes were restored from a backup, delete that row").into()
    }
}

/// The table `name` in the schema of `target`.
pub fn table_beside(connection: &mut Connection, target: &str, name: &str) -> PgResult<String> {
    connection
        .value(&format!("SELECT relnamespace::regnamespace || '.{name}' FROM pg_class WHERE oid = {}::regclass", literal(target)))
}

/// Whether the table exists, and the role may read it.
pub fn may_read(connection: &mut Connection, table: &str) -> PgResult<bool> {
    connection.value(&format!("SELECT coalesce(has_table_privilege(to_regclass({}), 'SELECT'), false)::text", literal(table)))
}

/// Needs no privilege if the table exists.
pub fn create_once(connection: &mut Connection, table: &str, columns: &str) -> PgResult<()> {
    if !connection.value::<String>(&format!("SELECT to_regclass({})", literal(table)))?.is_empty() {
        return Ok(());
    }
    // Of two workers that create it at once, one would fail.
    connection.execute(&format!(
        "SELECT pg_advisory_xact_lock(hashtext('tiderace_commits')); CREATE TABLE IF NOT EXISTS {table} ({columns})"
    ))
}
