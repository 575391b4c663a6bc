//! The tables of `pg_catalog`, with the columns that clients ask for. All numbers are `bigint`.

use arrow::array::RecordBatch;

use super::Catalog;
use super::relations::{Kind, Relation};
use super::table::{Table, empty};
use crate::error::Result;
use crate::values::types::{self, TYPES};

// The same numbers as in PostgreSQL.
const OWNER: i64 = 10;
const PG_CATALOG: i64 = 11;
const PUBLIC: i64 = 2200;
const BTREE: i64 = 403;
const TABLESPACE: i64 = 1663;
const UTF8: i64 = 6;

pub(super) const SCHEMAS: [(i64, &str); 3] = [(PG_CATALOG, "pg_catalog"), (PUBLIC, "public"), (13_000, "information_schema")];

pub(super) fn table(catalog: &Catalog, name: &str) -> Option<Result<RecordBatch>> {
    let relations = Relation::all(catalog);
    Some(match name {
        "pg_am" => Table::of([()]).number("oid", |()| BTREE).constant("amname", "btree").constant("amtype", "i").finish(),
        "pg_attribute" => attributes(&relations),
        "pg_class" => classes(&relations),
        "pg_database" => database(catalog),
        "pg_index" => indexes(&relations),
        "pg_indexes" => index_definitions(&relations),
        "pg_matviews" => materialized_views(catalog, &relations),
        "pg_namespace" => namespaces(),
        "pg_roles" => role(catalog),
        "pg_settings" => settings(catalog),
        "pg_tablespace" => Table::of([()]).number("oid", |()| TABLESPACE).constant("spcname", "pg_default").finish(),
        "pg_type" => data_types(),
        "pg_attrdef" => empty("oid adrelid adnum", "adbin", ""),
        "pg_constraint" => empty("oid connamespace conrelid conindid confrelid", "conname contype", "condeferrable condeferred"),
        "pg_description" => empty("objoid classoid objsubid", "description", ""),
        "pg_extension" => empty("oid extnamespace", "extname extversion", ""),
        "pg_tables" => empty("", "schemaname tablename tableowner", "hasindexes"),
        "pg_views" => empty("", "schemaname viewname viewowner definition", ""),
        _ => return None,
    })
}

fn classes(relations: &[Relation]) -> Result<RecordBatch> {
    Table::of(relations)
        .number("oid", |relation| relation.oid)
        .text("relname", |relation| &relation.name)
        .number("relnamespace", |_| PUBLIC)
        .number("relowner", |_| OWNER)
        .text("relkind", |relation| if relation.is_view() { "m" } else { "i" })
        .number("relam", |relation| if relation.is_view() { 0 } else { BTREE })
        .number("reltuples", |relation| relation.rows)
        .number("relnatts", |relation| relation.columns.len() as i64)
        .number("reltype reloftype reltablespace reltoastrelid relpages relchecks", |_| 0)
        .flag("relhasindex", |relation| relation.has_index)
        .flag("relispopulated", |_| true)
        .flag("relisshared relhasrules relhastriggers relhassubclass relrowsecurity relforcerowsecurity relispartition", |_| {
            false
        })
        .constant("relpersistence", "p")
        .constant("relreplident", "d")
        .null_text("relpartbound")
        .null_list("relacl reloptions")
        .finish()
}

fn attributes(relations: &[Relation]) -> Result<RecordBatch> {
    Table::of(relations.iter().flat_map(Relation::attributes))
        .number("attrelid", |column| column.relation.oid)
        .text("attname", |column| column.field.name())
        .number("attnum", |column| column.number)
        .number("atttypid", |column| i64::from(column.pg_type.oid()))
        .number("atttypmod", |column| i64::from(types::modifier(column.field)))
        .number("attlen", |column| i64::from(types::length(&column.pg_type)))
        .number("attndims", |column| i64::from(types::element(&column.pg_type).is_some()))
        .number("attstattarget", |_| -1)
        .number("attcollation attinhcount", |_| 0)
        .flag("attnotnull", |column| !column.field.is_nullable())
        .flag("atthasdef attisdropped", |_| false)
        .flag("attislocal", |_| true)
        .constant("attidentity attgenerated attcompression", "")
        .constant("attstorage", "p")
        .null_list("attacl attoptions")
        .finish()
}

fn indexes(relations: &[Relation]) -> Result<RecordBatch> {
    Table::of(relations.iter().filter(|relation| !relation.is_view()))
        .number("indexrelid", |index| index.oid)
        .number("indrelid", |index| index.view_oid)
        .number("indnatts indnkeyatts", |index| index.columns.len() as i64)
        .flag("indisunique indisprimary", |index| index.kind == Kind::Key)
        .flag("indimmediate indisvalid indisready indislive", |_| true)
        .flag("indisclustered indisexclusion indisreplident indnullsnotdistinct", |_| false)
        .numbers("indkey", |index| index.columns.iter().map(|column| *column as i64 + 1).collect())
        .numbers("indoption", |index| vec![0; index.columns.len()])
        .null_text("indexprs indpred")
        .finish()
}

fn index_definitions(relations: &[Relation]) -> Result<RecordBatch> {
    Table::of(relations.iter().filter(|relation| !relation.is_view()))
        .constant("schemaname", "public")
        .text("tablename", |index| &index.view)
        .text("indexname", |index| &index.name)
        .null_text("tablespace")
        .string("indexdef", |index| Some(index.index_definition()))
        .finish()
}

fn materialized_views(catalog: &Catalog, relations: &[Relation]) -> Result<RecordBatch> {
    Table::of(relations.iter().filter(|relation| relation.is_view()))
        .constant("schemaname", "public")
        .text("matviewname", |view| &view.name)
        .constant("matviewowner", catalog.login.role())
        .flag("hasindexes", |view| view.has_index)
        .flag("ispopulated", |_| true)
        .null_text("tablespace definition")
        .finish()
}

fn data_types() -> Result<RecordBatch> {
    Table::of(TYPES.iter().flat_map(|info| [(&info.scalar, info, false), (&info.array, info, true)]))
        .number("oid", |(pg_type, ..)| i64::from(pg_type.oid()))
        .text("typname", |(pg_type, ..)| pg_type.name())
        .number("typnamespace", |_| PG_CATALOG)
        .number("typowner", |_| OWNER)
        .number("typlen", |(pg_type, ..)| i64::from(types::length(pg_type)))
        .text("typcategory", |&(_, info, is_array)| if is_array { "A" } else { info.category })
        .number("typelem", |&(_, info, is_array)| if is_array { i64::from(info.scalar.oid()) } else { 0 })
        .number("typarray", |&(_, info, is_array)| if is_array { 0 } else { i64::from(info.array.oid()) })
        .string("typinput", |&(pg_type, _, is_array)| Some(format!("{}in", if is_array { "array_" } else { pg_type.name() })))
        .number("typrelid typbasetype typndims typcollation", |_| 0)
        .number("typtypmod", |_| -1)
        .flag("typnotnull", |_| false)
        .flag("typisdefined", |_| true)
        .constant("typtype", "b")
        .constant("typdelim", ",")
        .null_text("typdefault")
        .finish()
}

fn namespaces() -> Result<RecordBatch> {
    Table::of(SCHEMAS)
        .number("oid", |(oid, _)| *oid)
        .text("nspname", |(_, name)| name)
        .number("nspowner", |_| OWNER)
        .null_list("nspacl")
        .finish()
}

fn database(catalog: &Catalog) -> Result<RecordBatch> {
    Table::of([()])
        .number("oid", |()| 1)
        .constant("datname", &catalog.run.name)
        .number("datdba", |()| OWNER)
        .number("encoding", |()| UTF8)
        .number("dattablespace", |()| TABLESPACE)
        .flag("datallowconn", |()| true)
        .flag("datistemplate", |()| false)
        .constant("datlocprovider", "c")
        .constant("datcollate datctype", "C")
        .null_text("daticulocale")
        .null_list("datacl")
        .finish()
}

/// A client sees no role but its own.
fn role(catalog: &Catalog) -> Result<RecordBatch> {
    Table::of([()])
        .number("oid", |()| OWNER)
        .constant("rolname", catalog.login.role())
        .flag("rolcanlogin rolinherit", |()| true)
        .flag("rolsuper rolcreaterole rolcreatedb rolreplication rolbypassrls", |()| false)
        .number("rolconnlimit", |()| -1)
        .null_text("rolvaliduntil")
        .finish()
}

pub(super) fn settings(catalog: &Catalog) -> Result<RecordBatch> {
    Table::of(catalog.settings.all()).text("name", |(name, _)| name).text("setting", |(_, value)| value).finish()
}
