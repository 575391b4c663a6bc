//! Finds catalog changes that alter a table's rows, or hide its changes, without a trace in the log.
//!
//! What the catalog said is stored in the checkpoint. So a change is found although it was undone, or the job was stopped.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic};
use twox_hash::XxHash3_64;

use super::feed::Feed;
use super::offset::{Offset, Table};
use super::options::{ACCEPT_CHANGE, ACCEPT_PUBLICATION, IGNORE_UNLOGGED, Settings, Start};
use super::publication::unpublished;
use super::rewrite;
use super::setup::{NEW_SNAPSHOT, not_set_up};
use crate::catalog::{key_index, logs_key};
use crate::connection::{Connection, list, literal, parsed};
use crate::fault::{Fault, PgResult};

/// Lower OIDs belong to built-in objects.
const FIRST_USER_OID: u32 = 16_384;
/// From this version on, a publication can include a whole schema.
const HAS_SCHEMA_PUBLICATIONS: u32 = 150_000;

pub const OTHER_KEY: &str = "has a different primary key or replica identity than when the job started";

/// A table's entries in the catalog at the last check.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Definition {
    publication: Publication,
    /// Identifies the rows that put the table into the publication; none with `FOR ALL TABLES`.
    memberships: Vec<u32>,
    /// Whether the publication names the table itself.
    #[serde(default)]
    pub is_listed: bool,
    /// Partitions and child tables, and the table itself, by OID.
    pub tree: BTreeMap<u32, Relative>,
    #[serde(default)]
    types: Types,
}

/// What decides how the user-defined types of the columns that are read are printed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Types {
    /// The labels of enums, by OID.
    labels: BTreeMap<u32, String>,
    /// The numbers of the attributes of composite types, by OID.
    composites: BTreeMap<u32, String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Publication {
    oid: u32,
    /// The transaction that last altered it.
    xmin: u32,
    owner: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Relative {
    pub name: String,
    is_partition: bool,
    is_logged: bool,
    /// The transaction and command that attached it.
    attached: (u32, u32),
    /// Its `relfilenode`, which every rewrite changes; 0 if it has no storage.
    #[serde(default)]
    pub file: u32,
    /// The transaction that last altered each column, by name; only for the table itself.
    #[serde(default)]
    pub columns: BTreeMap<String, u32>,
}

impl Definition {
    /// Names the change that has led to this definition, for [`ACCEPT_CHANGE`].
    pub fn change_id(&self) -> String {
        let numbers = self.tree.iter().flat_map(|(oid, of)| [*oid, of.file, of.attached.0, of.is_logged.into()]);
        format!("{:08x}", XxHash3_64::oneshot(&numbers.flat_map(u32::to_le_bytes).collect::<Vec<_>>()) as u32)
    }

    /// The partitions that were dropped or detached before `new`, even if they have returned.
    pub fn departed<'a>(&'a self, new: &'a Self) -> impl Iterator<Item = (&'a u32, &'a Relative)> {
        let has_left = |oid, old: &Relative| new.tree.get(oid).is_none_or(|new| new.attached.0 != old.attached.0);
        self.tree.iter().filter(move |(oid, old)| old.is_partition && has_left(*oid, old))
    }
}

/// Fails with `message`, unless the user has accepted the change `id`.
pub fn accept(settings: &Settings, table: &Table, id: &str, message: String) -> PgResult<()> {
    if settings.accepted_changes.iter().any(|accepted| accepted == id) {
        tracing::warn!(code = %Code::CapturedTableChanged, "{message}");
        return Ok(());
    }
    let ids: Vec<&str> = settings.accepted_changes.iter().map(String::as_str).chain([id]).collect();
    let hint = format!("{NEW_SNAPSHOT}; or, to ignore this change, set '{ACCEPT_CHANGE}' = '{}' and resume", ids.join(","));
    Err(table.fault(Diagnostic::new(Code::CapturedTableChanged, message).hint(hint)))
}

pub fn changed(table: &Table, how: &str) -> Fault {
    table.fault(Diagnostic::new(Code::CapturedTableChanged, format!("table {} {how}", table.full_name())).hint(NEW_SNAPSHOT))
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
pub fn check(connection: &mut Connection, feed: &Feed, offset: &mut Offset) -> PgResult<bool> {
    if offset.tables.is_empty() {
        return Ok(false);
    }

    let running_xid = connection.value::<u64>("SELECT txid_snapshot_xmin(txid_current_snapshot())")? as u32;
    let mut differs = compare(connection, feed, &mut offset.tables, offset.log.running_xid)?;
    offset.log.running_xid = Some(running_xid);
    for table in offset.tables.iter_mut().filter(|table| table.rewrite.is_some()) {
        rewrite::triage(&feed.members[table.member], table)?;
        differs = true;
    }
    Ok(differs)
}

fn compare(connection: &mut Connection, feed: &Feed, tables: &mut [Table], running_xid: Option<u32>) -> PgResult<bool> {
    check_identities(connection, feed, tables)?;
    check_columns(connection, feed, tables)?;

    let name = literal(&feed.settings().publication);
    let publication =
        match connection.rows(&format!("SELECT oid, xmin, pubowner FROM pg_publication WHERE pubname = {name}"))?.pop() {
            Some([oid, xmin, owner]) => Publication { oid: parsed(&oid)?, xmin: parsed(&xmin)?, owner: parsed(&owner)? },
            None => Publication::default(),
        };

    let memberships = memberships(connection, tables, publication.oid)?;
    let parts = memberships.into_iter().zip(trees(connection, tables)?).zip(types(connection, feed, tables)?);
    let found: Vec<_> = parts
        .map(|(((memberships, is_listed), tree), types)| Definition { publication, memberships, is_listed, tree, types })
        .collect();
    if tables.iter().zip(&found).all(|(table, found)| table.definition.as_ref() == Some(found)) {
        return Ok(false);
    }
    if let Some(table) = unpublished(connection, feed.settings(), tables)?.pop() {
        return Err(changed(table, "is no longer published in full: it was removed from the publication, or that was changed"));
    }

    let mut accepted = Vec::new();
    for (table, new) in tables.iter().zip(&found) {
        let settings = &feed.members[table.member];
        let Some(old) = &table.definition else {
            // A first start has refused this already.
            if let Some(problem) = uncaptured(settings, tables, table, &new.tree).next() {
                tracing::warn!("table {} {}", table.full_name(), problem.1);
            }
            continue;
        };

        let before = old.publication;
        let now = new.publication;
        if before.oid != now.oid {
            // That concerns all tables, so a copy doesn't pause this one.
            let message = format!("table {} may have unpublished changes: its publication was recreated", table.full_name());
            return Err(Diagnostic::new(Code::CapturedTableChanged, message).hint(NEW_SNAPSHOT).into());
        }

        // The catalog doesn't show whether the publication has had other settings in between.
        if before.xmin != now.xmin && before.owner == now.owner && settings.accepted_publication != Some(now.xmin.to_string()) {
            let message = format!("table {} may have unpublished changes: its publication was altered", table.full_name());
            let hint = format!(
                "if it has published all four operations throughout, set '{ACCEPT_PUBLICATION}' = '{}' and resume; otherwise \
                 {NEW_SNAPSHOT}",
                now.xmin
            );
            return Err(Diagnostic::new(Code::CapturedTableChanged, message).hint(hint).into());
        }

        if !old.memberships.is_empty() && !old.memberships.iter().any(|oid| new.memberships.contains(oid)) {
            return Err(changed(table, "may have unpublished changes: it was removed from the publication and added again"));
        }

        compare_types(table, &old.types, &new.types)?;
        if let Some(how) = tree_change(connection, settings, tables, table, &old.tree, &new.tree)? {
            accept(settings, table, &new.change_id(), format!("table {} {how}", table.full_name()))?;
            accepted.push(table.oid);
        }
    }

    for (table, new) in tables.iter_mut().zip(found) {
        let settings = &feed.members[table.member];
        if settings.ignores_unlogged && table.is_partitioned || accepted.contains(&table.oid) {
            table.checksum = None;
            table.used_partitions = None;
        }

        if let Some(old) = &table.definition
            && let Some(rewrite) = rewrite::find(connection, settings, table, (old, &new), running_xid)?
        {
            table.rewrite = Some(rewrite);
        }
        table.definition = Some(new);
    }

    Ok(true)
}

/// Whether [`check`] would find other labels or attributes in the tables' types. Runs no query for built-in types.
pub fn have_types_changed(connection: &mut Connection, feed: &Feed, tables: &[Table]) -> PgResult<bool> {
    if tables.iter().filter_map(|table| table.definition.as_ref()).all(|definition| definition.types == Types::default()) {
        return Ok(false);
    }
    let found = types(connection, feed, tables)?;
    Ok(tables.iter().zip(&found).any(|(table, types)| table.definition.as_ref().is_some_and(|old| old.types != *types)))
}

/// Refuses, at a first start, a table with rows that the job wouldn't see.
pub fn check_descendants(connection: &mut Connection, settings: &Settings, tables: &[Table]) -> PgResult<()> {
    for (table, tree) in tables.iter().zip(trees(connection, tables)?) {
        if let Some((_, problem, remedy)) = uncaptured(settings, tables, table, &tree).next() {
            let hint = format!("{remedy}, or set '{IGNORE_UNLOGGED}' = 'true' to continue without those rows");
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
        "SELECT at, relreplident = 'i' AND NOT {}, \
           EXISTS (SELECT FROM pg_class o JOIN pg_namespace n ON n.oid = o.relnamespace \
             WHERE nspname = schema_name AND o.relname = table_name AND o.oid <> id AND o.relkind IN ('r', 'p')), \
           (SELECT json_agg(attname) FROM {} own JOIN pg_attribute ON attrelid = id AND attnum = ANY (numbers)) \
         FROM (VALUES {}) k(at, id, schema_name, table_name) JOIN pg_class c ON c.oid = id",
        logs_key(),
        key_index("id"),
        list(known)
    );

    for (table, mut found) in tables.iter().zip(by_table(connection, tables, &sql)?) {
        let Some([_, logs_other_index, is_replaced, key]) = found.pop() else { return Err(changed(table, "was dropped")) };
        if is_replaced == "t" {
            return Err(changed(table, "was renamed, and another table now has its name"));
        }
        let key: Vec<String> = serde_json::from_str(&key).unwrap_or_default();
        let is_same = key.len() == table.key.len() && table.key.iter().all(|column| key.contains(&column.name));
        if feed.members[table.member].upsert_key.is_some() && (!is_same || logs_other_index == "t") {
            return Err(changed(table, OTHER_KEY));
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

/// For each table, [`Definition::memberships`] and [`Definition::is_listed`].
fn memberships(connection: &mut Connection, tables: &[Table], publication: u32) -> PgResult<Vec<(Vec<u32>, bool)>> {
    let mut sql = format!(
        "WITH lineage AS (SELECT at, relid FROM unnest({}) WITH ORDINALITY t(id, at), \
           LATERAL (SELECT id UNION SELECT relid::oid FROM pg_partition_ancestors(id)) a(relid)) \
         SELECT at, oid::bigint, true FROM lineage JOIN pg_publication_rel ON prrelid = relid WHERE prpubid = {publication}",
        oids(tables)
    );

    if connection.version()? >= HAS_SCHEMA_PUBLICATIONS {
        // A table that leaves the schema and returns gets a new row in `pg_depend`.
        sql += &format!(
            " UNION SELECT at, n.oid::bigint # d.xmin::text::bigint, false FROM lineage \
                JOIN pg_depend d ON (classid, objid, refclassid) = ('pg_class'::regclass, relid, 'pg_namespace'::regclass) \
                JOIN pg_publication_namespace n ON pnnspid = refobjid WHERE pnpubid = {publication}"
        );
    }

    let of_table = |rows: &Vec<[String; 3]>| {
        let ids = rows.iter().map(|[_, id, _]| parsed(id)).collect::<PgResult<_>>()?;
        Ok((ids, rows.iter().any(|[.., is_listed]| is_listed == "t")))
    };
    by_table(connection, tables, &format!("{sql} ORDER BY 2"))?.iter().map(of_table).collect()
}

/// Reads `pg_inherits` itself, as `pg_partition_tree` waits for locks. One query reads files and columns, so that it sees all or
/// nothing of a rewrite.
fn trees(connection: &mut Connection, tables: &[Table]) -> PgResult<Vec<BTreeMap<u32, Relative>>> {
    let sql = format!(
        "WITH RECURSIVE tree(at, id, xact, command) AS (SELECT at, id, '0', '0' FROM unnest({}) WITH ORDINALITY t(id, at) \
           UNION SELECT at, inhrelid, i.xmin::text, i.cmin::text FROM tree JOIN pg_inherits i ON inhparent = id) \
         SELECT at, id, format('%s.%I', relnamespace::regnamespace, relname), relispartition, \
           relkind = 'p' OR relkind = 'r' AND relpersistence = 'p', xact, command, relfilenode, \
           (SELECT json_object_agg(attname, a.xmin::text::bigint) FROM pg_attribute a \
             WHERE attrelid = id AND attnum > 0 AND xact = '0') \
         FROM tree JOIN pg_class c ON c.oid = id ORDER BY xact",
        oids(tables)
    );

    let relative = |[_, oid, name, is_partition, is_logged, xid, command, file, columns]: [String; 9]| {
        let attached = (parsed(&xid)?, parsed(&command)?);
        let file = parsed(&file)?;
        let is_partition = is_partition == "t";
        let is_logged = is_logged == "t";
        let columns = serde_json::from_str(&columns).unwrap_or_default();
        Ok((parsed(&oid)?, Relative { name, is_partition, is_logged, attached, file, columns }))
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
            let remedy = "make 'table-name' a regular expression that matches both";
            return (!settings.omits_children).then_some((*oid, problem, remedy));
        }
        let problem = || format!("has rows in {name}, which is unlogged or foreign");
        (!is_logged && settings.start != Start::Snapshot).then(|| (*oid, problem(), "run ALTER TABLE … SET LOGGED"))
    })
}

/// How rows have entered a table without being logged.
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

    for (oid, Relative { name, attached: (xid, command), .. }) in
        new.iter().filter(|(oid, new)| new.is_partition && !old.contains_key(oid))
    {
        let is_older = format!("EXISTS (SELECT FROM pg_type WHERE typrelid = {oid} AND xmin::text <> '{xid}')");
        let is_before =
            format!("xmin::text = '{xid}' AND cmin::text::bigint < {command} OR {is_older} AND age(xmin) > age('{xid}'::xid)");
        let rows = rows_of(connection, table, *oid, name)?;
        if connection.value(&format!("SELECT EXISTS (SELECT FROM {rows} AND ({is_before}))::text"))? {
            return Ok(Some(format!("has gained the rows of partition {name}, which was not empty when it was attached")));
        }
    }

    Ok(None)
}

/// The `FROM` and `WHERE` clauses for the rows of the table itself or of one of its partitions, without the word `FROM`.
pub fn rows_of(connection: &mut Connection, table: &Table, oid: u32, name: &str) -> PgResult<String> {
    if oid == table.oid {
        return Ok(format!("{} WHERE true", table.alone()));
    }

    let is_readable = connection.rows::<0>(&format!(
        "SELECT FROM pg_class WHERE oid = {oid} AND has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE')"
    ))?;

    // A privilege on the root doesn't extend to its partitions.
    let through_root = || format!("{} WHERE tableoid IN (SELECT relid FROM pg_partition_tree({oid}))", table.full_name());
    Ok(if is_readable.is_empty() { through_root() } else { format!("{name} WHERE true") })
}

/// Also finds the types within domains, arrays, ranges and composite types.
fn types(connection: &mut Connection, feed: &Feed, tables: &[Table]) -> PgResult<Vec<Types>> {
    let types = list(tables.iter().enumerate().flat_map(|(at, table)| {
        let columns = feed.members[table.member].cells(table).filter(|column| column.kind.0 >= FIRST_USER_OID);
        columns.map(move |column| format!("({}, {}::oid)", at + 1, column.kind.0))
    }));
    if types.is_empty() {
        return Ok(vec![Types::default(); tables.len()]);
    }

    let sql = format!(
        "WITH RECURSIVE types(at, id) AS (VALUES {types} UNION SELECT at, part FROM types JOIN pg_type t ON t.oid = id, \
           LATERAL (SELECT typbasetype UNION ALL SELECT typelem UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid \
             UNION ALL SELECT rngsubtype FROM pg_range WHERE rngtypid = id) p(part) \
           WHERE part >= {FIRST_USER_OID}) \
         SELECT at, true, e.oid, enumlabel::text FROM types JOIN pg_enum e ON enumtypid = id \
         UNION ALL SELECT at, false, id, array_agg(attnum ORDER BY attnum)::text FROM types JOIN pg_type t ON t.oid = id \
           JOIN pg_attribute ON attrelid = typrelid AND attnum > 0 AND NOT attisdropped GROUP BY at, id"
    );

    let of_table = |rows: Vec<[String; 4]>| {
        let mut types = Types::default();
        for [_, is_label, oid, text] in rows {
            let by_oid = if is_label == "t" { &mut types.labels } else { &mut types.composites };
            by_oid.insert(parsed(&oid)?, text);
        }
        Ok(types)
    };
    by_table(connection, tables, &sql)?.into_iter().map(of_table).collect()
}

fn compare_types(table: &Table, old: &Types, new: &Types) -> PgResult<()> {
    fn difference<'a>(old: &'a BTreeMap<u32, String>, new: &'a BTreeMap<u32, String>) -> Option<(&'a String, &'a String)> {
        old.iter().find_map(|(oid, old)| new.get(oid).filter(|new| *new != old).map(|new| (old, new)))
    }
    match (difference(&old.labels, &new.labels), difference(&old.composites, &new.composites)) {
        (Some((old, new)), _) => Err(changed(table, &format!("has an enum whose label '{old}' was renamed to '{new}'"))),
        (_, Some(_)) => Err(changed(table, "has a column of a composite type that gained or lost an attribute")),
        (None, None) => Ok(()),
    }
}
