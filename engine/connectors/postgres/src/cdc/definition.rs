//! Finds catalog changes that alter a table's rows, or hide its changes, without a trace in the log.
//!
//! What the catalog said is stored in the checkpoint. So a change is found although it was undone, or the job was stopped.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic};

use super::feed::Feed;
use super::offset::Table;
use super::options::{IGNORE_UNLOGGED, Settings, Start};
use super::publication::unpublished;
use super::setup::{NEW_SNAPSHOT, not_set_up};
use crate::connection::{Connection, list, literal, parsed};
use crate::fault::{Fault, PgResult};

/// Lower OIDs belong to built-in objects.
const FIRST_USER_OID: u32 = 16_384;
/// From this version on, a publication can include a whole schema.
const HAS_SCHEMA_PUBLICATIONS: u32 = 150_000;

/// A table's entries in the catalog at the last check.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Definition {
    publication: Publication,
    /// The OIDs of the rows that put the table into the publication; none with `FOR ALL TABLES`.
    memberships: Vec<u32>,
    /// Partitions and child tables, and the table itself, by OID.
    tree: BTreeMap<u32, Relative>,
    /// The labels of the enums in columns that are read, by OID.
    labels: BTreeMap<u32, String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Publication {
    oid: u32,
    /// The transaction that last altered it.
    xmin: u32,
    owner: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Relative {
    name: String,
    is_partition: bool,
    is_logged: bool,
    /// The transaction and command that attached it.
    attached: (u32, u32),
}

pub fn changed(table: &Table, how: &str) -> Fault {
    Diagnostic::new(Code::CapturedTableChanged, format!("table {} {how}", table.full_name())).hint(NEW_SNAPSHOT).into()
}

fn oids(tables: &[Table]) -> String {
    format!("ARRAY[{}]::oid[]", list(tables.iter().map(|table| table.oid.to_string())))
}

/// Runs a query whose first column is an index into `tables`, from 1; returns the rows of each table.
fn by_table<const N: usize>(connection: &mut Connection, tables: &[Table], sql: &str) -> PgResult<Vec<Vec<[String; N]>>> {
    let mut all = vec![Vec::new(); tables.len()];
    for row in connection.rows::<N>(sql)? {
        all.get_mut(parsed::<usize>(&row[0])?.wrapping_sub(1)).ok_or_else(Fault::protocol)?.push(row);
    }
    Ok(all)
}

/// Fails if a table has changed in a way that the job can't follow. Otherwise updates the stored definitions, and returns whether
/// any differs.
pub fn check(connection: &mut Connection, feed: &Feed, tables: &mut [Table]) -> PgResult<bool> {
    check_identities(connection, feed, tables)?;
    check_columns(connection, feed, tables)?;
    let name = literal(&feed.settings().publication);
    let publication =
        match connection.rows(&format!("SELECT oid, xmin, pubowner FROM pg_publication WHERE pubname = {name}"))?.pop() {
            Some([oid, xmin, owner]) => Publication { oid: parsed(&oid)?, xmin: parsed(&xmin)?, owner: parsed(&owner)? },
            None => Publication::default(),
        };
    let memberships = memberships(connection, tables, publication.oid)?;
    let parts = memberships.into_iter().zip(trees(connection, tables)?).zip(labels(connection, feed, tables)?);
    let found: Vec<_> =
        parts.map(|((memberships, tree), labels)| Definition { publication, memberships, tree, labels }).collect();
    if tables.iter().zip(&found).all(|(table, found)| table.definition.as_ref() == Some(found)) {
        return Ok(false);
    }
    if let Some(table) = unpublished(connection, feed.settings(), tables)?.pop() {
        return Err(changed(table, "is no longer published in full: it was removed from the publication, or that was changed"));
    }
    for (table, new) in tables.iter().zip(&found) {
        let settings = &feed.members[table.member];
        let Some(old) = &table.definition else {
            // A first start has refused this already.
            if let Some(problem) = uncaptured(settings, tables, table, &new.tree).next() {
                tracing::warn!("table {} {}", table.full_name(), problem.1);
            }
            continue;
        };
        let (before, now) = (old.publication, new.publication);
        if before.oid != now.oid || before.xmin != now.xmin && before.owner == now.owner {
            return Err(changed(table, "may have unpublished changes: its publication was altered or recreated"));
        }
        if !old.memberships.is_empty() && !old.memberships.iter().any(|oid| new.memberships.contains(oid)) {
            return Err(changed(table, "may have unpublished changes: it was removed from the publication and added again"));
        }
        compare_labels(table, &old.labels, &new.labels)?;
        if let Some(how) = tree_change(connection, settings, tables, table, &old.tree, &new.tree)? {
            let hint =
                format!("{NEW_SNAPSHOT}; or, if the results need not reflect this, set '{IGNORE_UNLOGGED}' = 'true' and resume");
            return Err(Diagnostic::new(Code::CapturedTableChanged, format!("table {} {how}", table.full_name()))
                .hint(hint)
                .into());
        }
    }
    tables.iter_mut().zip(found).for_each(|(table, found)| table.definition = Some(found));
    Ok(true)
}

/// The part of [`check`] that must precede every delivery: the log prints a renamed label without notice.
pub fn check_labels(connection: &mut Connection, feed: &Feed, tables: &mut [Table]) -> PgResult<bool> {
    if tables.iter().filter_map(|table| table.definition.as_ref()).all(|definition| definition.labels.is_empty()) {
        return Ok(false);
    }
    let found = labels(connection, feed, tables)?;
    let is_same =
        tables.iter().zip(&found).all(|(table, labels)| table.definition.as_ref().is_none_or(|old| old.labels == *labels));
    if is_same { Ok(false) } else { check(connection, feed, tables) }
}

/// Refuses, at a first start, a table with rows that the job wouldn't see.
pub fn check_descendants(connection: &mut Connection, settings: &Settings, tables: &[Table]) -> PgResult<()> {
    for (table, tree) in tables.iter().zip(trees(connection, tables)?) {
        if let Some((_, problem, remedy)) = uncaptured(settings, tables, table, &tree).next() {
            let hint = format!("{remedy}, or set '{IGNORE_UNLOGGED}' = 'true' to do without those rows");
            return Err(not_set_up(format!("table {} {problem}", table.full_name()), hint));
        }
    }
    Ok(())
}

/// Checks that each table exists, that its name means no other, and that upserts have the same key.
fn check_identities(connection: &mut Connection, feed: &Feed, tables: &[Table]) -> PgResult<()> {
    let known = tables.iter().enumerate().map(|(at, table)| {
        format!("({}, {}::oid, {}::name, {}::name)", at + 1, table.oid, literal(&table.schema), literal(&table.name))
    });
    let sql = format!(
        "SELECT at, relreplident, \
           EXISTS (SELECT FROM pg_class o JOIN pg_namespace n ON n.oid = o.relnamespace \
             WHERE nspname = schema_name AND o.relname = table_name AND o.oid <> id AND o.relkind IN ('r', 'p')), \
           (SELECT json_agg(attname) FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey) \
             WHERE conrelid = id AND contype = 'p' AND NOT condeferrable) \
         FROM (VALUES {}) k(at, id, schema_name, table_name) JOIN pg_class c ON c.oid = id",
        list(known)
    );
    for (table, mut found) in tables.iter().zip(by_table(connection, tables, &sql)?) {
        let Some([_, identity, is_replaced, key]) = found.pop() else { return Err(changed(table, "was dropped")) };
        if is_replaced == "t" {
            return Err(changed(table, "was renamed, and another table now has its name"));
        }
        let key: Vec<String> = serde_json::from_str(&key).unwrap_or_default();
        let is_same = key.len() == table.key.len() && table.key.iter().all(|column| key.contains(&column.name));
        if feed.members[table.member].upsert_key.is_some() && (!is_same || identity == "i") {
            return Err(changed(table, "has a different primary key or replica identity than when the job started"));
        }
    }
    Ok(())
}

/// Finds a column in use whose name now belongs to a different column. The log has only names, and no changes for the new values.
fn check_columns(connection: &mut Connection, feed: &Feed, tables: &[Table]) -> PgResult<()> {
    let known = list(tables.iter().enumerate().flat_map(|(at, table)| {
        let columns = feed.members[table.member].cells(table);
        columns.filter_map(move |of| Some(format!("({}, {}, {}, {})", at + 1, table.oid, literal(&of.name), of.number?)))
    }));
    if known.is_empty() {
        return Ok(());
    }
    let sql = format!(
        "SELECT column1, attname FROM pg_attribute JOIN (VALUES {known}) k \
           ON attrelid = column2::oid AND attname = column3::name WHERE attnum <> column4 LIMIT 1"
    );
    let replaced =
        tables.iter().zip(by_table(connection, tables, &sql)?).find_map(|(table, mut found)| Some((table, found.pop()?)));
    replaced.map_or(Ok(()), |(table, [_, name])| Err(changed(table, &format!("has a different column under the name '{name}'"))))
}

fn memberships(connection: &mut Connection, tables: &[Table], publication: u32) -> PgResult<Vec<Vec<u32>>> {
    let mut sql = format!(
        "WITH lineage AS (SELECT at, relid FROM unnest({}) WITH ORDINALITY t(id, at), \
           LATERAL (SELECT id UNION SELECT relid::oid FROM pg_partition_ancestors(id)) a(relid)) \
         SELECT at, oid FROM lineage JOIN pg_publication_rel ON prrelid = relid WHERE prpubid = {publication}",
        oids(tables)
    );
    if connection.version()? >= HAS_SCHEMA_PUBLICATIONS {
        sql += &format!(
            " UNION SELECT at, n.oid FROM lineage JOIN pg_class c ON c.oid = relid \
                JOIN pg_publication_namespace n ON pnnspid = relnamespace WHERE pnpubid = {publication}"
        );
    }
    let found = by_table(connection, tables, &format!("{sql} ORDER BY 2"))?;
    found.iter().map(|rows| rows.iter().map(|[_, oid]| parsed(oid)).collect()).collect()
}

/// Reads `pg_inherits` itself, as `pg_partition_tree` waits for locks.
fn trees(connection: &mut Connection, tables: &[Table]) -> PgResult<Vec<BTreeMap<u32, Relative>>> {
    let sql = format!(
        "WITH RECURSIVE tree(at, id, xact, command) AS (SELECT at, id, '0', '0' FROM unnest({}) WITH ORDINALITY t(id, at) \
           UNION SELECT at, inhrelid, i.xmin::text, i.cmin::text FROM tree JOIN pg_inherits i ON inhparent = id) \
         SELECT at, id, format('%s.%I', relnamespace::regnamespace, relname), relispartition, \
           relkind = 'p' OR relkind = 'r' AND relpersistence = 'p', xact, command \
         FROM tree JOIN pg_class c ON c.oid = id ORDER BY xact",
        oids(tables)
    );
    let relative = |[_, oid, name, is_partition, is_logged, xid, command]: [String; 7]| {
        let attached = (parsed(&xid)?, parsed(&command)?);
        Ok((parsed(&oid)?, Relative { name, is_partition: is_partition == "t", is_logged: is_logged == "t", attached }))
    };
    by_table(connection, tables, &sql)?.into_iter().map(|rows| rows.into_iter().map(relative).collect()).collect()
}

/// The relatives whose rows or changes the job doesn't see: their OIDs, the problem, and its remedy.
fn uncaptured<'a>(
    settings: &'a Settings,
    tables: &'a [Table],
    table: &'a Table,
    tree: &'a BTreeMap<u32, Relative>,
) -> impl Iterator<Item = (u32, String, &'static str)> + 'a {
    tree.iter().filter(|_| !settings.ignores_unlogged).filter_map(|(oid, Relative { name, is_partition, is_logged, .. })| {
        if !is_partition && !tables.iter().any(|other| other.member == table.member && other.oid == *oid) {
            let problem = format!("has the inheriting table {name}, whose rows are not captured");
            return Some((*oid, problem, "make 'table-name' a regular expression that matches both"));
        }
        let problem = || format!("has rows in {name}, which is unlogged or foreign");
        (!is_logged && settings.start != Start::Snapshot).then(|| (*oid, problem(), "run ALTER TABLE … SET LOGGED"))
    })
}

/// How rows have entered or left a table without being logged.
fn tree_change(
    connection: &mut Connection,
    settings: &Settings,
    tables: &[Table],
    table: &Table,
    old: &BTreeMap<u32, Relative>,
    new: &BTreeMap<u32, Relative>,
) -> PgResult<Option<String>> {
    if settings.ignores_unlogged {
        return Ok(None);
    }
    let is_known = |oid: u32| old.get(&oid).is_some_and(|old| old.is_logged == new[&oid].is_logged);
    if let Some((_, problem, _)) = uncaptured(settings, tables, table, new).find(|(oid, ..)| !is_known(*oid)) {
        return Ok(Some(problem));
    }
    let has_left = |(oid, old): &(&u32, &Relative)| new.get(oid).is_none_or(|new| new.attached.0 != old.attached.0);
    if let Some((_, Relative { name, .. })) = old.iter().filter(|(_, old)| old.is_partition).find(has_left) {
        return Ok(Some(format!("has lost the rows of partition {name}, which was dropped or detached")));
    }
    for (oid, Relative { name, attached: (xid, command), .. }) in
        new.iter().filter(|(oid, new)| new.is_partition && !old.contains_key(oid))
    {
        let [is_readable, is_older] = connection
            .rows(&format!(
                "SELECT has_table_privilege({oid}::oid, 'SELECT') AND has_schema_privilege(typnamespace, 'USAGE'), xmin::text <> '{xid}' \
                 FROM pg_type WHERE typrelid = {oid}"
            ))?
            .pop()
            .unwrap_or_default();
        // A privilege on the root doesn't extend to its partitions.
        let rows = match is_readable.as_str() {
            "t" => format!("{name} WHERE true"),
            _ => format!("{} WHERE tableoid IN (SELECT relid FROM pg_partition_tree({oid}))", table.full_name()),
        };
        let is_before = format!(
            "xmin::text = '{xid}' AND cmin::text::bigint < {command} OR {} AND age(xmin) > age('{xid}'::xid)",
            is_older == "t"
        );
        if connection.value(&format!("SELECT EXISTS (SELECT FROM {rows} AND ({is_before}))::text"))? {
            return Ok(Some(format!("has gained the rows of partition {name}, which was not empty when it was attached")));
        }
    }
    Ok(None)
}

/// Also finds enums within domains, arrays and composite types.
fn labels(connection: &mut Connection, feed: &Feed, tables: &[Table]) -> PgResult<Vec<BTreeMap<u32, String>>> {
    let types = list(tables.iter().enumerate().flat_map(|(at, table)| {
        let columns = feed.members[table.member].cells(table).filter(|column| column.kind.0 >= FIRST_USER_OID);
        columns.map(move |column| format!("({}, {}::oid)", at + 1, column.kind.0))
    }));
    if types.is_empty() {
        return Ok(vec![BTreeMap::new(); tables.len()]);
    }
    let sql = format!(
        "WITH RECURSIVE types(at, id) AS (VALUES {types} UNION SELECT at, part FROM types JOIN pg_type t ON t.oid = id, \
           LATERAL (SELECT typbasetype UNION ALL SELECT typelem UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid) p(part) \
           WHERE part >= {FIRST_USER_OID}) \
         SELECT at, e.oid, enumlabel FROM types JOIN pg_enum e ON enumtypid = id"
    );
    let label = |[_, oid, label]: [String; 3]| Ok((parsed(&oid)?, label));
    by_table(connection, tables, &sql)?.into_iter().map(|rows| rows.into_iter().map(label).collect()).collect()
}

fn compare_labels(table: &Table, old: &BTreeMap<u32, String>, new: &BTreeMap<u32, String>) -> PgResult<()> {
    let renamed = old.iter().find_map(|(oid, old)| new.get(oid).filter(|new| *new != old).map(|new| (old, new)));
    renamed.map_or(Ok(()), |(old, new)| Err(changed(table, &format!("has an enum whose label '{old}' was renamed to '{new}'"))))
}
