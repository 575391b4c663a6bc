//! The rows of `pg_catalog`. The tables that aren't named here are empty, as a job has no such objects.
//!
//! A view is an ordinary one here, as in `information_schema`: tools add the columns of materialized views to those that they find
//! there. Only a query that lists materialized views finds it as one.

use pgwire::api::Type;

use super::connections;
use super::definitions::{Cells, cells};
use super::objects::{DATABASE, OWNER, Objects, PG_CATALOG, PUBLIC, SCHEMAS, procedure_name};
use super::relations::{Attribute, Kind, Relation, VIEW_DEFINITION};
use super::value::Value;
use crate::settings::parse_duration;
use crate::values::types::{self, TYPES, TypeInfo};

const BTREE: i64 = 403;
const OPERATOR_CLASS: i64 = 10_000;
const TABLESPACE: i64 = 1663;
const UTF8: i64 = 6;

pub(super) fn rows(objects: &Objects, table: &str) -> Vec<Cells> {
    let catalog = &objects.catalog;
    let role = objects.catalog.login.role();
    match table {
        "pg_am" => vec![cells! {"oid": BTREE, "amname": "btree", "amtype": "i"}],
        "pg_attribute" => objects.relations.iter().flat_map(Relation::attributes).map(attribute).collect(),
        "pg_class" => objects.relations.iter().map(|relation| class(relation, catalog.lists_matviews)).collect(),
        "pg_constraint" => objects.indexes().filter(|index| index.kind == Kind::Key).map(constraint).collect(),
        "pg_database" => vec![cells! {
            "oid": DATABASE, "datname": &*catalog.run.name, "datdba": OWNER, "encoding": UTF8, "dattablespace": TABLESPACE,
            "datallowconn": true, "datconnlimit": -1, "datlocprovider": "c", "datcollate datctype": "C",
        }],
        "pg_index" | "pg_indexes" | "pg_stat_user_indexes" => objects.indexes().map(index).collect(),
        "pg_matviews" if !catalog.lists_matviews => Vec::new(),
        // A query that adds up both lists must find each view once.
        "pg_views" if catalog.lists_matviews => Vec::new(),
        "pg_matviews" | "pg_views" | "pg_stat_all_tables" | "pg_stat_user_tables" | "pg_statio_all_tables" | "pg_statio_user_tables" => {
            Vec::from_iter(objects.views().map(|view| cells! {
                "relid": view.oid, "schemaname": "public", "matviewname viewname relname": &*view.name, "matviewowner viewowner": role,
                "hasindexes": view.has_index, "ispopulated": true, "n_live_tup": view.rows, "definition": VIEW_DEFINITION,
            }))
        }
        "pg_namespace" => SCHEMAS.map(|(oid, name)| cells! {"oid": oid, "nspname": name, "nspowner": OWNER}).into(),
        "pg_opclass" => vec![cells! {
            "oid": OPERATOR_CLASS, "opcname": "default_ops", "opcmethod": BTREE, "opcnamespace": PG_CATALOG, "opcowner": OWNER,
            "opcdefault": true,
        }],
        "pg_proc" => Vec::from_iter(objects.procedures.iter().map(|(oid, name)| cells! {
            "oid": *oid, "proname prosrc": &**name, "pronamespace": PG_CATALOG, "proowner": OWNER, "prokind": "f", "provolatile": "i",
        })),
        // A client sees no role but its own.
        "pg_roles" | "pg_user" => vec![cells! {
            "oid usesysid": OWNER, "rolname usename": role, "rolcanlogin rolinherit": true, "rolconnlimit": -1,
            "rolsuper rolcreaterole rolcreatedb rolreplication rolbypassrls usecreatedb usesuper userepl usebypassrls": false,
        }],
        "pg_settings" => catalog.settings.all().map(setting).collect(),
        "pg_stat_activity" => connections::rows(catalog),
        "pg_tablespace" => vec![cells! {"oid": TABLESPACE, "spcname": "pg_default", "spcowner": OWNER}],
        "pg_type" => TYPES.iter().flat_map(|info| [&info.scalar, &info.array].map(|pg_type| data_type(objects, info, pg_type))).collect(),
        _ => Vec::new(),
    }
}

fn class(relation: &Relation, is_materialized: bool) -> Cells {
    let view_kind = if is_materialized { "m" } else { "v" };
    let (kind, method) = if relation.is_view() { (view_kind, 0) } else { ("i", BTREE) };
    cells! {
        "oid": relation.oid, "relname": &*relation.name, "relnamespace": PUBLIC, "relowner": OWNER, "relkind": kind, "relam": method,
        "reltuples": relation.rows, "relnatts": relation.columns.len() as i64, "relhasindex": relation.has_index,
        "relispopulated": true, "relpersistence": "p", "relreplident": "d",
    }
}

fn attribute(Attribute { relation, number, field, pg_type }: Attribute<'_>) -> Cells {
    cells! {
        "attrelid": relation.oid, "attname": &**field.name(), "attnum": number, "atttypid": pg_type.oid(),
        "atttypmod": types::modifier(field), "attlen": types::length(&pg_type), "attndims": i64::from(types::element(&pg_type).is_some()),
        "attstattarget attcacheoff": -1, "attnotnull": !field.is_nullable(), "attislocal": true, "attstorage": "p", "attalign": "i",
    }
}

fn column_numbers(index: &Relation) -> Value {
    Value::list(index.columns.iter().map(|column| *column as i64 + 1))
}

fn index(index: &Relation) -> Cells {
    let each = |number: i64| Value::list(vec![number; index.columns.len()]);
    cells! {
        "indexrelid": index.oid, "indrelid relid": index.view_oid, "indnatts indnkeyatts": index.columns.len() as i64,
        "indisunique indisprimary": index.kind == Kind::Key, "indimmediate indisvalid indisready indislive": true,
        "indkey": column_numbers(index), "indoption indcollation": each(0), "indclass": each(OPERATOR_CLASS), "schemaname": "public",
        "tablename relname": &*index.view, "indexname indexrelname": &*index.name, "indexdef": index.index_definition(),
    }
}

fn constraint(key: &Relation) -> Cells {
    cells! {
        "oid conindid": key.oid, "conname": &*key.name, "connamespace": PUBLIC, "contype": "p", "conrelid": key.view_oid,
        "conkey": column_numbers(key), "convalidated conislocal connoinherit": true, "confupdtype confdeltype confmatchtype": " ",
    }
}

fn data_type(objects: &Objects, info: &TypeInfo, pg_type: &Type) -> Cells {
    let (category, element, array) =
        if *pg_type == info.array { ("A", info.scalar.oid(), 0) } else { (info.category, 0, info.array.oid()) };
    let procedure = |action| objects.oid(&Type::REGPROC, &procedure_name(pg_type, action).into());

    cells! {
        "oid": pg_type.oid(), "typname": pg_type.name(), "typnamespace": PG_CATALOG, "typowner": OWNER, "typlen": types::length(pg_type),
        "typcategory": category, "typelem": element, "typarray": array, "typtypmod": -1, "typisdefined": true, "typtype": "b",
        "typdelim": ",", "typstorage": "p", "typalign": "i", "typinput": procedure("in"), "typoutput": procedure("out"),
        "typreceive": procedure("recv"), "typsend": procedure("send"),
    }
}

/// Durations and sizes are numbers of a unit.
fn setting((name, value): (&str, &str)) -> Cells {
    let kilobytes = || {
        ["kB", "MB", "GB"]
            .iter()
            .zip(0..)
            .find_map(|(unit, power)| Some(u128::from(value.strip_suffix(unit)?.trim().parse::<u32>().ok()?) << (10 * power)))
    };

    let (number, unit) = match name {
        "work_mem" => (kilobytes(), Some("kB")),
        _ if name.ends_with("_timeout") => (parse_duration(value).map(|duration| duration.as_millis()), Some("ms")),
        _ => (None, None),
    };

    let value = number.map_or_else(|| value.to_owned(), |number| number.to_string());
    let kind = match &*value {
        "on" | "off" => "bool",
        text if text.parse::<u64>().is_ok() => "integer",
        _ => "string",
    };
    cells! {"name": name, "setting reset_val": value, "unit": unit, "context": "user", "vartype": kind, "pending_restart": false}
}
