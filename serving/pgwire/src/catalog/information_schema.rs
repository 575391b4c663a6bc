//! The rows of `information_schema`.

use arrow::datatypes::DataType;
use pgwire::api::Type;

use super::definitions::{Cells, cells};
use super::objects::{Objects, SCHEMAS};
use super::relations::{Attribute, Kind, Relation};
use crate::values::types;

pub(super) fn rows(objects: &Objects, table: &str) -> Vec<Cells> {
    let keys = objects.indexes().filter(|index| index.kind == Kind::Key);
    let rows: Vec<Cells> = match table {
        "schemata" => SCHEMAS.map(|(_, name)| cells! {"schema_name": name}).into(),
        "character_sets" => vec![cells! {"character_set_name form_of_use": "UTF8", "character_repertoire": "UCS"}],
        "tables" | "views" | "table_privileges" | "role_table_grants" => objects.views().map(relation).collect(),
        "columns" | "column_privileges" => objects.views().flat_map(Relation::attributes).map(column).collect(),
        "table_constraints" => keys.map(relation).collect(),
        "key_column_usage" | "constraint_column_usage" => keys.flat_map(Relation::attributes).map(column).collect(),
        _ => Vec::new(),
    };

    let shared = cells! {
        "catalog_name table_catalog constraint_catalog udt_catalog": &*objects.catalog.run.name,
        "table_schema constraint_schema": "public", "schema_owner grantor grantee": objects.catalog.login.role(),
        "table_type": "VIEW", "constraint_type": "PRIMARY KEY", "privilege_type": "SELECT", "check_option": "NONE", "enforced": "YES",
        "is_insertable_into is_updatable is_typed is_identity is_self_referencing identity_cycle": "NO",
        "is_grantable is_deferrable initially_deferred": "NO", "is_generated": "NEVER", "udt_schema": "pg_catalog",
    };
    rows.into_iter().map(|own| [own, shared.clone()].concat()).collect()
}

fn relation(relation: &Relation) -> Cells {
    cells! {"table_name": &*relation.view, "constraint_name": &*relation.name}
}

fn column(Attribute { relation: owner, number, field, pg_type }: Attribute<'_>) -> Cells {
    let (precision, radix, scale) = match (field.data_type(), &pg_type) {
        (DataType::Decimal128(precision, scale), _) => (Some(i16::from(*precision)), Some(10), Some(i16::from(*scale))),
        (_, &Type::INT2 | &Type::INT4 | &Type::INT8) => (Some(8 * types::length(&pg_type)), Some(2), Some(0)),
        (_, &Type::FLOAT4) => (Some(24), Some(2), None),
        (_, &Type::FLOAT8) => (Some(53), Some(2), None),
        _ => (None, None, None),
    };

    let own = cells! {
        "column_name": &**field.name(), "ordinal_position": number, "dtd_identifier": number.to_string(), "udt_name": pg_type.name(),
        "is_nullable": if field.is_nullable() { "YES" } else { "NO" },
        "data_type": types::lookup(&pg_type).filter(|info| info.scalar == pg_type).map_or("ARRAY", |info| info.sql_name),
        "numeric_precision": precision, "numeric_precision_radix": radix, "numeric_scale": scale,
        "datetime_precision": field.data_type().is_temporal().then_some(if pg_type == Type::DATE { 0 } else { 6 }),
    };
    [own, relation(owner)].concat()
}
