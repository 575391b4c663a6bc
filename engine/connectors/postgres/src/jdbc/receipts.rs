//! Notices that a database has lost commits of an at-least-once sink, as by a failover to a standby that was behind.
//!
//! Each core counts its commits in a row of `tiderace_writes`, and the volume keeps the counts of the last checkpoint. Later
//! commits may be missing at a start, since the job repeats them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Mutex;

use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::{ACCEPT_LOSS, JobRun};
use tiderace_connect::table_files;

use super::fence::{create_once, table_beside};
use super::ledger::BEGIN;
use super::stamps::{COLUMNS, TABLE};
use crate::connection::{Connection, literal, parsed, refusal};
use crate::fault::PgResult;

/// Holds a [`ReceiptRecord`].
const FILE: &str = "receipts-1.json";

/// Commits by core.
type Counts = BTreeMap<i64, u64>;

#[derive(Debug, Default, Serialize, Deserialize)]
struct ReceiptRecord {
    id: String,
    counts: Counts,
    /// The value of [`ACCEPT_LOSS`] at the last start.
    accepted: Option<String>,
}

#[derive(Debug)]
pub struct Receipts {
    table: String,
    target: String,
    /// Job and target, as literals.
    id: String,
    folder: PathBuf,
    accepted: Option<String>,
    confirmed: Mutex<Counts>,
    stored: Mutex<Option<Counts>>,
}

impl Receipts {
    /// Checks the database. `None` without checkpoints, or if the role may not use the table.
    pub fn open(connection: &mut Connection, target: &str, run: &JobRun, accepted: Option<&str>) -> PgResult<Option<Self>> {
        let Some((checkpoints, history)) = run.checkpoints.as_ref().zip(run.write_history()) else { return Ok(None) };
        let id = format!("{}, {}", literal(&format!("{} commits", history.job())), literal(target));
        let table = table_beside(connection, target, TABLE)?;
        let mut is_new = false;

        // A database without this row has never seen the worker: the target was moved there alone.
        let enrol = format!(
            "{BEGIN}; INSERT INTO {table} AS old VALUES ({id}, {}, '{{0}}') \
             ON CONFLICT (job, target, worker) DO UPDATE SET stamp = '{{1}}' RETURNING stamp[1]; COMMIT",
            -1 - run.worker() as i64
        );

        let refused = refusal(connection, |connection| {
            create_once(connection, &table, COLUMNS)?;
            is_new = connection.rows::<1>(&enrol)?.last().is_some_and(|[stamp]| stamp == "0");
            Ok(())
        })?;

        if refused.is_some() {
            tracing::warn!("the role may not use {table}, so the job will not notice if {target} loses commits in a failover");
            return Ok(None);
        }

        let text = table_files::read(&checkpoints.folder, FILE)?;
        let record = text.map(|text| serde_json::from_str::<ReceiptRecord>(&text)).transpose();
        let record = record.map_err(|error| table_files::damaged(&checkpoints.folder, FILE, &error))?;
        let record = record.filter(|record| record.id == id).unwrap_or_default();
        let this = Self {
            table,
            target: target.to_owned(),
            id,
            folder: checkpoints.folder.clone(),
            accepted: accepted.map(str::to_owned),
            confirmed: Mutex::new(if is_new || checkpoints.version == 0 { Counts::new() } else { record.counts }),
            stored: Mutex::default(),
        };

        // A value accepts only what is missing at the first start with it.
        match this.loss(connection)? {
            Some(error) if accepted.is_none() || this.accepted == record.accepted => return Err(error.into()),
            Some(error) => {
                tracing::warn!(code = %error.code, "{}", error.message);
                lock(&this.confirmed).clear();
            }
            None => {}
        }

        this.store()?;
        Ok(Some(this))
    }

    /// Fails with TR-3274 if the database lacks a commit that it has confirmed.
    pub fn check(&self, connection: &mut Connection) -> PgResult<()> {
        self.loss(connection)?.map_or(Ok(()), |error| Err(error.into()))
    }

    fn loss(&self, connection: &mut Connection) -> PgResult<Option<Diagnostic>> {
        let Self { table, id, target, .. } = self;
        let confirmed = lock(&self.confirmed).clone();
        let rows = connection.rows::<2>(&format!("SELECT worker, stamp[1] FROM {table} WHERE (job, target) = ({id})"))?;
        let found = rows.iter().map(|[core, count]| Ok((parsed(core)?, parsed(count)?))).collect::<PgResult<Counts>>()?;
        let lost: u64 = confirmed.iter().map(|(core, count)| count.saturating_sub(*found.get(core).unwrap_or(&0))).sum();
        if lost == 0 {
            return Ok(None);
        }

        let message = format!(
            "table {target} has lost rows: the database lacks {lost} of the job's commits, as after a restore or a failover"
        );
        let now: String = connection.value("SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint")?;

        Ok(Some(Diagnostic::new(Code::CommitMismatch, message).hint(format!(
            "a restart writes the rows since the last checkpoint again; if it fails too, fill an empty table with a new \
             checkpoint directory, or to go on without those rows set '{ACCEPT_LOSS}' = '{now}'"
        ))))
    }

    /// Counts and commits a core's transaction. That is one request, so a paused process never holds the row's lock.
    pub fn commit(&self, connection: &mut Connection, core: i64) -> PgResult<()> {
        let Self { table, id, .. } = self;
        let counted = connection.rows::<1>(&format!(
            "INSERT INTO {table} AS old VALUES ({id}, {core}, '{{1}}') ON CONFLICT (job, target, worker) \
             DO UPDATE SET stamp = ARRAY[old.stamp[1] + 1] RETURNING stamp[1]; COMMIT"
        ))?;
        for [count] in counted {
            let count: u64 = parsed(&count)?;
            lock(&self.confirmed).entry(core).and_modify(|known| *known = count.max(*known)).or_insert(count);
        }

        Ok(())
    }

    /// Call it before a checkpoint.
    pub fn store(&self) -> Result<()> {
        let mut stored = lock(&self.stored);
        let confirmed = lock(&self.confirmed).clone();
        if stored.as_ref() != Some(&confirmed) {
            let record = ReceiptRecord { id: self.id.clone(), counts: confirmed, accepted: self.accepted.clone() };
            let text = serde_json::to_string(&record).map_err(|error| Diagnostic::internal(error.to_string()))?;
            table_files::write(&self.folder, FILE, &text)?;
            *stored = Some(record.counts);
        }

        Ok(())
    }
}
