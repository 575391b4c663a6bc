//! The tables of `information_schema`. Unlike PostgreSQL's they list materialized views, so that tools offer them.

use arrow::array::RecordBatch;
use arrow::datatypes::DataType;

use super::Catalog;
use super::pg_catalog::SCHEMAS;
use super::relations::{Attribute, Relation};
use super::table::Table;
use crate::error::Result;
use crate::values::types;

pub(super) fn table(catalog: &Catalog, name: &str) -> Option<Result<RecordBatch>> {
    let views = Table::of(catalog.views())
        .constant("table_catalog", &catalog.run.name)
        .constant("table_schema", "public")
        .text("table_name", |view| &view.name);
    Some(match name {
        "schemata" => {
            Table::of(SCHEMAS).constant("catalog_name", &catalog.run.name).text("schema_name", |(_, name)| name).finish()
        }
        "tables" => views.constant("table_type", "VIEW").constant("is_insertable_into", "NO").finish(),
        "views" => views.null_text("view_definition").constant("is_updatable is_insertable_into", "NO").finish(),
        "columns" => columns(catalog),
        _ => return None,
    })
}

fn columns(catalog: &Catalog) -> Result<RecordBatch> {
    let relations = Relation::all(catalog);
    Table::of(relations.iter().filter(|relation| relation.is_view()).flat_map(Relation::attributes))
        .constant("table_catalog", &catalog.run.name)
        .constant("table_schema", "public")
        .text("table_name", |column| &column.relation.name)
        .text("column_name", |column| column.field.name())
        .number("ordinal_position", |column| column.number)
        .null_text("column_default")
        .text("is_nullable", |column| if column.field.is_nullable() { "YES" } else { "NO" })
        .text("data_type", |column| {
            types::lookup(&column.pg_type).filter(|info| info.scalar == column.pg_type).map_or("ARRAY", |info| info.sql_name)
        })
        .number("character_maximum_length", |_| None::<i64>)
        .number("numeric_precision", |column| decimal_digits(column).map(|(precision, _)| precision))
        .number("numeric_scale", |column| decimal_digits(column).map(|(_, scale)| scale))
        .constant("udt_schema", "pg_catalog")
        .text("udt_name", |column| column.pg_type.name())
        .constant("is_identity is_updatable", "NO")
        .finish()
}

fn decimal_digits(column: &Attribute<'_>) -> Option<(i64, i64)> {
    let DataType::Decimal128(precision, scale) = *column.field.data_type() else { return None };
    Some((precision.into(), scale.into()))
}
