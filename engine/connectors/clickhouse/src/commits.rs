//! The table `tiderace_commits`, with a record of each sink's progress. The highest position wins, so a late write can't set it back.

use serde::{Deserialize, Serialize};
use tiderace_base::error::Diagnostic;
use tiderace_connect::connect::WriteStamp;
use tiderace_connect::connect::exactly_once::Record;
use tiderace_http::client::{Attempt, Fault};
use uuid::Uuid;

use crate::client::Client;
use crate::sql;

pub(crate) const TABLE: &str = "tiderace_commits";
const COLUMNS: &str = "target String, job String, sink String, position UInt64, output UInt64, begun_ns UInt64, parts UInt64, \
                       next_version UInt64, table_id String, lineage String, stamp String";
const ENGINE: &str = "ReplacingMergeTree(position) ORDER BY (target, job, sink)";
/// A position is a checkpoint's version, followed by these decimal digits for the number of an insert.
const STEPS: u64 = 100_000_000;

/// The insert that a sink has begun. All earlier ones are in the table.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position(u64);

impl Position {
    /// `None` if the checkpoint has too many inserts.
    pub(crate) fn of_insert(checkpoint: u64, insert: u64) -> Option<Self> {
        Some(Self(checkpoint * STEPS + insert)).filter(|position| *position < Self::after(checkpoint))
    }

    pub(crate) fn after(checkpoint: u64) -> Self {
        Self((checkpoint + 1) * STEPS - 1)
    }

    pub(crate) fn checkpoint(self) -> u64 {
        self.0 / STEPS
    }

    pub(crate) fn is_complete(self) -> bool {
        self == Self::after(self.checkpoint())
    }

    pub(crate) fn record(self) -> Record {
        let begun = self.checkpoint();
        let complete = if self.is_complete() { begun } else { begun.saturating_sub(1) };
        Record { complete, begun, rival: None }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Commit {
    pub(crate) target: String,
    pub(crate) job: String,
    pub(crate) sink: String,
    pub(crate) position: Position,
    /// Identifies the checkpoint's rows. Two copies of a job use the same versions for different rows.
    pub(crate) output: u64,
    /// The server's time, and its count of the table's parts, before the insert.
    pub(crate) begun_ns: u64,
    pub(crate) parts: u64,
    /// Above the versions of all rows, including the insert's.
    pub(crate) next_version: u64,
    /// The table that has confirmed upserts; empty before the first.
    pub(crate) table_id: String,
    /// The [`WriteStamp`] of the last update, and the name that it is stored under.
    pub(crate) lineage: String,
    pub(crate) stamp: String,
}

impl Commit {
    pub(crate) fn read(client: &Client, job: &str) -> Attempt<Option<Self>> {
        Ok(select(client, &format!("job = {} AND sink = {}", sql::text(job), sql::text(&client.settings.name)))?.pop())
    }

    pub(crate) fn write(&self, client: &Client) -> Attempt<()> {
        let statement = format!("INSERT INTO {} FORMAT JSONEachRow", client.settings.qualified(TABLE));
        client.insert(
            &statement,
            serde_json::to_vec(self).map_err(Diagnostic::internal)?.into(),
            &Uuid::new_v4().to_string(),
            None,
        )
    }
}

/// `None` if the server lacks the table.
fn engine(client: &Client) -> Attempt<Option<String>> {
    let database = sql::text(&client.settings.database);
    let query = format!("SELECT engine FROM system.tables WHERE database = {database} AND name = '{TABLE}'");
    client.text(query)
}

pub(crate) fn exists(client: &Client) -> Attempt<bool> {
    Ok(engine(client)?.is_some())
}

/// Needs no privilege if the table exists. Beside a replicated target it is replicated too, or another replica would know nothing
/// of the rows that it has.
pub(crate) fn create(client: &Client, is_target_replicated: bool) -> Attempt<()> {
    let table = client.settings.qualified(TABLE);
    let run = |statement| client.query::<serde_json::Value>(statement).map(drop);
    let replicated = |place: &str| format!("CREATE TABLE IF NOT EXISTS {table} {place}({COLUMNS}) ENGINE = Replicated{ENGINE}");

    let mut obstacle = String::new();
    if is_target_replicated && !exists(client)? {
        match replicas(client).and_then(|place| place.map_or(Ok(()), |place| run(replicated(&place)))) {
            Err(Fault::Failed(error)) => obstacle = format!(" ({})", error.message),
            created => created?,
        }
    }
    if !exists(client)? {
        run(format!("CREATE TABLE IF NOT EXISTS {table} ({COLUMNS}) ENGINE = {ENGINE}"))?;
    }

    if is_target_replicated && !is_replicated(client)? {
        tracing::warn!(
            hint = "docs/reference/clickhouse.md says how to replicate it",
            "{} is replicated, but {table} is not{obstacle}, so the job can't continue on another replica",
            client.settings.target()
        );
    }
    Ok(())
}

/// The clause that takes a `CREATE TABLE` to this server's replicas; `None` if it knows of none.
fn replicas(client: &Client) -> Attempt<Option<String>> {
    let database = sql::text(&client.settings.database);
    if client.number("count()", &format!("system.databases WHERE name = {database} AND engine = 'Replicated'"))? > 0 {
        return Ok(Some(String::new()));
    }

    let cluster = client.text(
        "SELECT cluster FROM system.clusters GROUP BY cluster, shard_num HAVING max(is_local) > 0 AND count() > 1 \
         ORDER BY count() DESC, cluster LIMIT 1"
            .to_owned(),
    )?;
    Ok(cluster.map(|cluster| format!("ON CLUSTER {} ", sql::name(&cluster))))
}

fn is_replicated(client: &Client) -> Attempt<bool> {
    if let Some(is_replicated) = client.has_replicated_record.get() {
        return Ok(*is_replicated);
    }
    let is_replicated = engine(client)?.is_some_and(|engine| sql::is_replicated(&engine));
    Ok(*client.has_replicated_record.get_or_init(|| is_replicated))
}

/// Waits until this replica has the records that were written to others.
fn catch_up(client: &Client) -> Attempt<()> {
    if !is_replicated(client)? {
        return Ok(());
    }

    match client.query::<serde_json::Value>(format!("SYSTEM SYNC REPLICA {} LIGHTWEIGHT", client.settings.qualified(TABLE))) {
        // Without the privilege, a record that lags stops the job like a lost one.
        Ok(_) | Err(Fault::Failed(_)) => Ok(()),
        Err(outage) => Err(outage),
    }
}

pub(crate) fn stamps(client: &Client, lineage: &str) -> Attempt<Vec<WriteStamp>> {
    let commits = select(client, &format!("lineage = {}", sql::text(lineage)))?;
    Ok(commits.iter().filter_map(|commit| WriteStamp::parse(&commit.stamp)).collect())
}

fn select(client: &Client, condition: &str) -> Attempt<Vec<Commit>> {
    catch_up(client)?;
    let table = client.settings.qualified(TABLE);
    let target = sql::text(&client.settings.table);
    client.query(format!("SELECT * FROM {table} FINAL WHERE target = {target} AND {condition}"))
}
