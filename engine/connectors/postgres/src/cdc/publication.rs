//! The publication that a slot is read with.

use std::collections::BTreeSet;

use tiderace_connect::connect::Options;

use super::offset::Table;
use super::options::{Settings, Start, publication_of};
use super::setup::{INSUFFICIENT_PRIVILEGE, NEEDS_GENERATED_COLUMNS, is_part_of, not_set_up};
use crate::connection::{Connection, identifier, list, literal};
use crate::fault::PgResult;

/// Begins the comment of a publication that a job has created. Stored in databases.
pub const CREATED_HERE: &str = "created by Tiderace; dropped with the slot of the same name";
const GENERATED_COLUMNS: &str = "publish_generated_columns = stored";

/// The publication's comment, perhaps empty; `None`: it doesn't exist.
pub fn comment(connection: &mut Connection, settings: &Settings) -> PgResult<Option<String>> {
    let name = literal(&settings.publication);
    let mut found =
        connection.rows(&format!("SELECT obj_description(oid, 'pg_publication') FROM pg_publication WHERE pubname = {name}"))?;
    Ok(found.pop().map(|[comment]| comment))
}

/// The tables whose changes are not all published.
pub fn unpublished<'t>(connection: &mut Connection, settings: &Settings, tables: &'t [Table]) -> PgResult<Vec<&'t Table>> {
    // Row filters came with version 15.
    let published = connection.rows(&format!(
        "SELECT c.oid FROM pg_publication_tables t JOIN pg_publication USING (pubname) JOIN pg_namespace n ON nspname = schemaname \
           JOIN pg_class c ON relnamespace = n.oid AND relname = tablename \
         WHERE pubname = {} AND pubinsert AND pubupdate AND pubdelete AND pubtruncate AND to_jsonb(t) ->> 'rowfilter' IS NULL \
           AND c.oid IN ({})",
        literal(&settings.publication),
        list(tables.iter().map(|table| table.oid.to_string())),
    ))?;
    Ok(tables.iter().filter(|table| !published.contains(&[table.oid.to_string()])).collect())
}

/// The name of the publication, and the OIDs of the tables that it lacks and the job can't add. None if it doesn't exist.
pub fn out_of_reach(connection: &mut Connection, options: &Options) -> PgResult<(String, BTreeSet<String>)> {
    let (name, may_extend) = publication_of(options)?;
    let oids = connection.rows::<1>(&format!(
        "SELECT c.oid FROM pg_publication p, pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
         WHERE pubname = {name} AND NOT puballtables AND relkind IN ('r', 'p') \
           AND (nspname, relname) NOT IN (SELECT schemaname, tablename FROM pg_publication_tables WHERE pubname = {name}) \
           AND ({may_extend} AND starts_with(obj_description(p.oid, 'pg_publication'), {comment}) \
             AND pg_has_role(relowner, 'USAGE') AND pg_has_role(pubowner, 'USAGE')) IS NOT TRUE",
        name = literal(&name),
        comment = literal(CREATED_HERE),
    ))?;
    Ok((identifier(&name), oids.into_iter().flatten().collect()))
}

/// Creates the publication, or adds tables to one that a job has created, and checks it. `owns_slot`: such a publication gets
/// `own_comment` even if it exists.
pub fn prepare(
    connection: &mut Connection,
    settings: &Settings,
    tables: &[Table],
    own_comment: &str,
    owns_slot: bool,
) -> PgResult<()> {
    let level: String = connection.value("SHOW wal_level")?;
    if level != "logical" {
        let hint = "run ALTER SYSTEM SET wal_level = logical and restart the server; on a managed service, enable logical \
                    replication in its settings (Amazon RDS: rds.logical_replication = 1)";
        return Err(not_set_up(format!("{} has wal_level = {level}", settings.server), hint));
    }

    let name = identifier(&settings.publication);

    // A publication with another name may serve several slots.
    let comment_on = format!(
        "COMMENT ON PUBLICATION {name} IS {}",
        literal(if settings.publication == settings.slot { own_comment } else { "" })
    );
    match comment(connection, settings)? {
        // The server decodes each change with the publication as it was at that time.
        None if settings.start == Start::Committed => {
            let message = format!("publication {name} does not exist, and a new one would not cover the slot's pending changes");
            return Err(not_set_up(message, "set 'debezium.publication.name' to the publication that the slot was read with"));
        }
        None => create(connection, settings, tables, &comment_on)?,
        Some(found) if found.starts_with(CREATED_HERE) && settings.creates_publication && settings.start != Start::Committed => {
            let mut statements = Vec::from_iter(owns_slot.then_some(comment_on));
            let missing = unpublished(connection, settings, tables)?;
            if !missing.is_empty() {
                if lacks_generated_columns(connection, settings)? {
                    statements.push(format!("ALTER PUBLICATION {name} SET ({GENERATED_COLUMNS})"));
                }
                statements.push(format!("ALTER PUBLICATION {name} ADD TABLE {}", list(missing.into_iter().map(Table::alone))));
            }
            // The check below reports a table that isn't ours to add, or that is there with a filter.
            try_execute(connection, &statements.join("; "), &[INSUFFICIENT_PRIVILEGE, "42710"])?;
        }
        Some(_) => {}
    }

    if lacks_generated_columns(connection, settings)? {
        for table in tables {
            let query =
                "SELECT FROM pg_class c JOIN pg_attribute ON attrelid = c.oid WHERE attgenerated <> '' AND relreplident = 'f'";
            if connection.value(&format!("SELECT EXISTS ({query} AND NOT attisdropped AND {})::text", is_part_of(table.oid)))? {
                let message = format!(
                    "publication {name} omits the generated columns of {}, which makes updates and deletes of that table fail",
                    table.full_name()
                );
                return Err(not_set_up(message, format!("run ALTER PUBLICATION {name} SET ({GENERATED_COLUMNS})")));
            }
        }
    }

    let Some(table) = unpublished(connection, settings, tables)?.pop() else { return Ok(()) };
    Err(not_set_up(
        format!("publication {name} does not publish all changes of {}", table.full_name()),
        "it must include the table without a row filter, publish all four operations and, for a partitioned table, set \
         publish_via_partition_root",
    ))
}

fn create(connection: &mut Connection, settings: &Settings, tables: &[Table], comment_on: &str) -> PgResult<()> {
    let name = identifier(&settings.publication);
    let generated =
        if connection.version()? >= NEEDS_GENERATED_COLUMNS { format!(", {GENERATED_COLUMNS}") } else { String::new() };
    let create = format!(
        "CREATE PUBLICATION {name} FOR TABLE {} WITH (publish_via_partition_root{generated})",
        list(tables.iter().map(Table::alone))
    );
    if settings.creates_publication {
        // Another job may be creating it, too.
        try_execute(connection, &format!("{create}; {comment_on}"), &[INSUFFICIENT_PRIVILEGE, "23505", "42710"])?;
    }

    comment(connection, settings)?.map(drop).ok_or_else(|| {
        let message = format!("publication {name} does not exist, and the job is not allowed to create it");
        not_set_up(message, format!("as the owner of the tables, run {create}"))
    })
}

/// Runs statements, and ignores errors with these SQLSTATEs.
fn try_execute(connection: &mut Connection, sql: &str, ignored: &[&str]) -> PgResult<()> {
    match connection.execute(sql) {
        Err(fault) if ignored.iter().any(|state| fault.has_state(state)) => connection.until(b'Z'),
        other => other,
    }
}

fn lacks_generated_columns(connection: &mut Connection, settings: &Settings) -> PgResult<bool> {
    let name = literal(&settings.publication);
    Ok(connection.version()? >= NEEDS_GENERATED_COLUMNS
        && connection.value(&format!("SELECT (pubgencols <> 's')::text FROM pg_publication WHERE pubname = {name}"))?)
}
