//! Keeps the [stamp](WriteStamp) of each worker's last write to a table in `tiderace_writes`.

use std::sync::Arc;

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{WriteHistory, WriteStamp};

use super::FENCING;
use super::fence::{create_once, may_read, table_beside};
use super::ledger::BEGIN;
use crate::connection::{Connection, literal, refusal};
use crate::fault::{Fault, PgResult};

pub const TABLE: &str = "tiderace_writes";
pub const COLUMNS: &str = "job text, target text, worker bigint, stamp bigint[] NOT NULL, PRIMARY KEY (job, target, worker)";

/// One writer's access to its worker's row.
#[derive(Clone, Debug)]
pub struct Stamps {
    history: Arc<WriteHistory>,
    table: String,
    target: String,
}

impl Stamps {
    /// Fails with TR-3203 if `target` has rows that the volume doesn't account for.
    pub fn check(connection: &mut Connection, target: &str, history: &WriteHistory, has_updates: bool) -> PgResult<()> {
        let table = table_beside(connection, target, TABLE)?;
        let name = format!("table {target}");
        let is_readable = may_read(connection, &table)?;
        let mut is_stamped = false;
        for job in history.jobs().filter(|_| is_readable) {
            let id = format!("{}, {}", literal(job), literal(target));
            let stamps = format!("SELECT array_to_string(stamp || worker, ' ') FROM {table} WHERE (job, target) = ({id})");
            for [stamp] in connection.rows::<1>(&stamps)? {
                history.check(job, WriteStamp::parse(&stamp).ok_or_else(Fault::protocol)?, &name)?;
                is_stamped = true;
            }
        }

        if has_updates && !is_stamped && history.is_set_back() && may_have_rows(connection, target)? {
            history.check_unstamped(&name)?;
        }

        Ok(())
    }

    /// Creates the table if needed. Calls `unfenced`, and returns `None`, if the role may not use it.
    pub fn open(
        connection: &mut Connection,
        target: &str,
        history: &Arc<WriteHistory>,
        unfenced: &dyn Fn(Diagnostic) -> Result<()>,
    ) -> PgResult<Option<Self>> {
        let this = Self { history: history.clone(), table: table_beside(connection, target, TABLE)?, target: target.to_owned() };
        let refused = refusal(connection, |connection| {
            create_once(connection, &this.table, COLUMNS)?;
            connection.execute(&format!("{BEGIN}; {}; COMMIT", this.upsert(history.origin())))
        })?;
        let Some(cause) = refused else { return Ok(Some(this)) };

        let hint = format!(
            "run CREATE TABLE IF NOT EXISTS {} ({COLUMNS}), and grant SELECT, INSERT, UPDATE on it; or accept the risk with \
             '{FENCING}' = 'false'",
            this.table
        );

        let message = format!("a start from a backup or savepoint may leave wrong rows in {target}: {cause}");
        unfenced(Diagnostic::new(Code::SinkNotFenced, message).hint(hint))?;
        Ok(None)
    }

    /// Stores the worker's latest stamp. That is a transaction of its own, so that writers don't wait for each other's rows. The
    /// commit of the rows makes it durable.
    pub fn store(&self, connection: &mut Connection) -> PgResult<()> {
        let Some(stamp) = self.history.latest() else { return Ok(()) };
        connection.execute(&format!("{BEGIN}; SET LOCAL synchronous_commit = off; {}; COMMIT", self.upsert(stamp)))
    }

    /// The statement that stamps the commit of checkpoint `version`.
    pub fn of_checkpoint(&self, version: u64) -> String {
        self.upsert(self.history.published(version))
    }

    /// The statement that stamps the commit of what the revision `job` has left. Fails if that is later than this run's checkpoint.
    pub fn of_revision(&self, job: &str) -> Result<String> {
        self.history.left_by(job, &format!("table {}", self.target)).map(|stamp| self.upsert(stamp))
    }

    fn upsert(&self, WriteStamp { time_us, version, sequence, worker, .. }: WriteStamp) -> String {
        let table = &self.table;
        let job = literal(self.history.job());
        let target = literal(&self.target);
        format!(
            "INSERT INTO {table} AS old VALUES ({job}, {target}, {worker}, '{{{time_us},{version},{sequence}}}') \
             ON CONFLICT (job, target, worker) DO UPDATE SET stamp = excluded.stamp WHERE old.stamp < excluded.stamp"
        )
    }
}

pub fn may_have_rows(connection: &mut Connection, target: &str) -> PgResult<bool> {
    Ok(!may_read(connection, target)? || exists_row(connection, target)?)
}

/// `false` if the role may not read the table.
pub fn has_rows(connection: &mut Connection, target: &str) -> PgResult<bool> {
    Ok(may_read(connection, target)? && exists_row(connection, target)?)
}

fn exists_row(connection: &mut Connection, target: &str) -> PgResult<bool> {
    connection.value(&format!("SELECT (EXISTS (SELECT FROM {target}))::text"))
}
