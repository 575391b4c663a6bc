//! Notices that a table of updates was truncated, or dropped and created again.

use tiderace_connect::connect::{JobRun, KnownTarget, TargetIdentity};

use super::stamps::{TABLE, may_have_rows};
use crate::connection::{Connection, literal};
use crate::fault::{Fault, PgResult};

#[derive(Debug)]
pub struct KnownTable {
    record: KnownTarget,
    target: String,
}

impl KnownTable {
    /// Checks the table at the start of a run. `None` unless the job has checkpoints and updates rows.
    pub fn open(connection: &mut Connection, target: &str, run: &JobRun, accepted: Option<&str>) -> PgResult<Option<Self>> {
        let found = identify(connection, target)?;
        let Some(record) = KnownTarget::load(run, &format!("table {target}"), &found, accepted)? else { return Ok(None) };
        record.check(&found, || may_have_rows(connection, target))?;
        Ok(Some(Self { record, target: target.to_owned() }))
    }

    /// Call it before the table is altered. That may give it new storage, which would look like a truncation if it has no rows.
    pub fn before_rewrite(&self, connection: &mut Connection) -> PgResult<()> {
        self.record.check(&TargetIdentity { storage: String::new(), ..identify(connection, &self.target)? }, || Ok(true))
    }

    /// Call it before each transaction that writes rows.
    pub fn before_write(&self, connection: &mut Connection) -> PgResult<()> {
        self.record.check(&identify(connection, &self.target)?, || may_have_rows(connection, &self.target))?;
        Ok(self.record.note_write()?)
    }
}

/// A dump of the whole schema gives the sink's own table a new OID, too.
fn identify(connection: &mut Connection, target: &str) -> PgResult<TargetIdentity> {
    let query = format!(
        "WITH RECURSIVE tree(id) AS (SELECT {0}::regclass::oid UNION SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = id) \
         SELECT oid, to_regclass(relnamespace::regnamespace || '.{TABLE}')::oid, \
           (SELECT min((SELECT nullif(relfilenode, 0)::bigint FROM pg_class WHERE oid = id)) FROM tree) \
         FROM pg_class WHERE oid = {0}::regclass",
        literal(target)
    );

    let [id, server, storage] = connection.rows(&query)?.pop().ok_or_else(Fault::protocol)?;
    Ok(TargetIdentity { id, server, storage, partitions: 0 })
}
