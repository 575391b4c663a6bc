//! Creates tables, changes their schemas, and checks that we can write to them.

use std::collections::HashMap;
use std::sync::Arc;

use iceberg::TableUpdate;
use iceberg::spec::{FormatVersion, PartitionSpec, Schema, TableMetadataBuilder, Transform};
use tiderace_base::error::{Diagnostic, Result};
use tiderace_lake::table::{Definition, Outcome, SchemaChange};

use crate::catalog::NewTable;
use crate::error::unsupported;
use crate::metadata::properties::NAME_MAPPING;
use crate::metadata::schema::{extend_mapping, iceberg_field, iceberg_fields, iceberg_type, rejected};
use crate::state::{Shared, State};

pub(crate) fn create(shared: &Shared, definition: &Definition) -> Result<()> {
    let fields = iceberg_fields(definition.schema.fields(), &mut 0).map_err(Diagnostic::internal)?;
    // Upserts also work with a key that Iceberg cannot declare.
    let key = || definition.key.iter().map(|at| &fields[*at]);
    let is_declarable = key().all(|field| field.required && !field.field_type.is_floating_type());
    let key_ids = key().filter(|_| is_declarable).map(|field| field.id);
    let schema = Schema::builder().with_fields(fields.clone()).with_identifier_field_ids(key_ids).build().map_err(rejected)?;
    let mut spec = PartitionSpec::builder(schema.clone());
    for name in definition.partition_columns.iter().map(|at| &fields[*at].name) {
        spec = spec.add_partition_field(name, name, Transform::Identity).map_err(rejected)?;
    }
    let properties = HashMap::from_iter(definition.properties.clone().into_iter().chain(shared.declared.clone()));
    shared.catalog.create(NewTable { schema, spec: spec.build().map_err(rejected)?, properties })
}

pub(crate) fn alter(base: &State, changes: &[SchemaChange]) -> Result<Outcome> {
    let table = &base.metadata.table;
    let (mut fields, mut last_id) = (table.current_schema().as_struct().fields().to_vec(), table.last_column_id());
    for change in changes {
        match change {
            SchemaChange::Add(field) => {
                fields.push(iceberg_field(field.name(), field, &mut last_id).map_err(Diagnostic::internal)?)
            }
            SchemaChange::Relax(at) => Arc::make_mut(&mut fields[*at]).required = false,
            SchemaChange::Widen(at, to) => {
                *Arc::make_mut(&mut fields[*at]).field_type = iceberg_type(to, &mut last_id).map_err(Diagnostic::internal)?;
            }
        }
    }
    let added = &fields[base.metadata.layout.schema.fields().len()..];
    let mapping = base.metadata.property(NAME_MAPPING).map(|mapping| extend_mapping(mapping, added)).transpose()?;
    let schema = Schema::builder()
        .with_schema_id(table.schemas_iter().map(|schema| schema.schema_id() + 1).max().unwrap_or(0))
        .with_fields(fields)
        .with_identifier_field_ids(table.current_schema().identifier_field_ids());
    let mut updates = vec![
        TableUpdate::AddSchema { schema: schema.build().map_err(rejected)? },
        TableUpdate::SetCurrentSchema { schema_id: TableMetadataBuilder::LAST_ADDED },
    ];
    updates.extend(mapping.map(|mapping| TableUpdate::SetProperties { updates: [(NAME_MAPPING.to_owned(), mapping)].into() }));
    base.shared.catalog.commit(&base.metadata, base.unchanged(), updates)
}

pub(crate) fn check_writable(state: &State) -> Result<()> {
    let table = &state.metadata.table;
    match table.format_version() {
        FormatVersion::V1 => return Err(unsupported("writing format version 1").hint("upgrade the table to format version 2")),
        FormatVersion::V2 => {}
        FormatVersion::V3 => {
            return Err(unsupported("writing format version 3 (row lineage)").hint("write to a table of format version 2"));
        }
    }
    let mut transforms = table.default_partition_spec().fields().iter().map(|field| field.transform);
    if let Some(transform) =
        transforms.find(|it| matches!(it, Transform::Unknown | Transform::Bucket(0) | Transform::Truncate(0)))
    {
        return Err(unsupported(format!("the transform '{transform}'")));
    }
    state.shared.catalog.check_writable(&state.metadata)
}
