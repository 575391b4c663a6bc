//! Creates tables, changes their schemas, and checks that we can write to them.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::datatypes::DataType;
use iceberg::TableUpdate;
use iceberg::spec::{
    FormatVersion, Literal, NestedFieldRef, PrimitiveType, Schema, TableMetadata, TableMetadataBuilder, Transform, Type,
};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::TableSpec;
use tiderace_lake::table::{Definition, INITIAL_DEFAULT, Outcome, SchemaChange};

use crate::catalog::NewTable;
use crate::error::unsupported;
use crate::metadata::partition;
use crate::metadata::properties::NAME_MAPPING;
use crate::metadata::schema::{extend_mapping, iceberg_field, iceberg_fields, iceberg_type, rejected};
use crate::partitioning;
use crate::state::{Retyped, Shared, State};

/// The IDs of retyped columns follow a multiple of this. So they stay the same if columns are added before their commit.
const RETYPED_IDS_STEP: i32 = 10_000;

pub(crate) fn create(shared: &Shared, definition: &Definition) -> Result<()> {
    let fields = iceberg_fields(definition.schema.fields(), &mut 0).map_err(Diagnostic::internal)?;
    // Upserts also work with a key that Iceberg cannot declare.
    let key = || definition.key.iter().map(|at| &fields[*at]);
    let is_declarable = key().all(|field| field.required && !field.field_type.is_floating_type());
    let key_ids = key().filter(|_| is_declarable).map(|field| field.id);
    let schema = Schema::builder().with_fields(fields.clone()).with_identifier_field_ids(key_ids).build().map_err(rejected)?;

    let identity = |at: &usize| partitioning::Field { column: fields[*at].name.clone(), transform: Transform::Identity };
    let columns = Vec::from_iter(definition.partition_columns.iter().map(identity));
    let spec = partitioning::bind(columns.iter().chain(&shared.partitioning), &schema)?;
    let properties = HashMap::from_iter(definition.properties.clone().into_iter().chain(shared.declared.clone()));
    shared.catalog.create(NewTable { schema, spec, properties, location: shared.location.clone(), version: shared.version })
}

/// Checks declared transforms without I/O, and returns the fields as a table describes them.
pub(crate) fn check_partitioning(shared: &Shared, table: &TableSpec<'_>) -> Result<Option<Vec<String>>> {
    // The sink reports columns without an Iceberg type.
    let (Ok(fields), [_, ..]) = (iceberg_fields(table.schema.fields(), &mut 0), &shared.partitioning[..]) else {
        return Ok(None);
    };
    if !table.partitioned_by.is_empty() {
        return Err(table.options.invalid(partitioning::OPTION, "cannot be combined with PARTITIONED BY"));
    }

    let schema = Schema::builder().with_fields(fields).build().map_err(rejected)?;
    let spec =
        partitioning::bind(&shared.partitioning, &schema).map_err(|error| error.at(table.options.span(partitioning::OPTION)))?;
    Ok(Some(partition::describe(&spec, &schema)))
}

pub(crate) fn alter(base: &State, changes: &[SchemaChange]) -> Result<Outcome> {
    let table = &base.metadata.table;
    let mut fields = table.current_schema().as_struct().fields().to_vec();
    let mut last_id = table.last_column_id();
    for change in changes {
        match change {
            SchemaChange::Add(field) => {
                let mut added = iceberg_field(field.name(), field, &mut last_id).map_err(Diagnostic::internal)?;
                let default = field.metadata().get(INITIAL_DEFAULT).map(|text| literal(text, &added.field_type)).transpose()?;
                Arc::make_mut(&mut added).initial_default = default.flatten();
                fields.push(added);
            }
            SchemaChange::Relax(at) => Arc::make_mut(&mut fields[*at]).required = false,
            SchemaChange::Widen(at, to) => {
                *Arc::make_mut(&mut fields[*at]).field_type = iceberg_type(to, &mut last_id).map_err(Diagnostic::internal)?;
            }
        }
    }

    let added = &fields[base.metadata.layout.schema.fields().len()..];
    let mapping = base.metadata.property(NAME_MAPPING).map(|mapping| extend_mapping(mapping, added)).transpose()?;
    let mut updates = set_schema(table, fields, table.current_schema().identifier_field_ids().collect())?;
    updates.extend(mapping.map(|mapping| TableUpdate::SetProperties { updates: [(NAME_MAPPING.to_owned(), mapping)].into() }));
    base.shared.catalog.commit(&base.metadata, base.unchanged(), updates)
}

fn literal(text: &str, kind: &Type) -> Result<Option<Literal>> {
    let json = match kind.as_primitive_type() {
        Some(PrimitiveType::String | PrimitiveType::Decimal { .. }) => text.into(),
        _ => serde_json::from_str(text).map_err(Diagnostic::internal)?,
    };
    Literal::try_from_json(json, kind).map_err(rejected)
}

/// Iceberg lets a field only be widened, so each of the columns becomes a new field of the same name.
pub(crate) fn retyped(base: &State, columns: &[(usize, DataType)]) -> Result<State> {
    let table = &base.metadata.table;
    let mut fields = table.current_schema().as_struct().fields().to_vec();
    let mut key = Vec::from_iter(table.current_schema().identifier_field_ids());
    let mut last_id = (table.last_column_id() / RETYPED_IDS_STEP + 1) * RETYPED_IDS_STEP;
    for (at, data_type) in columns {
        let field = base.metadata.layout.schema.field(*at).clone().with_data_type(data_type.clone());
        let new = iceberg_field(field.name(), &field, &mut last_id).map_err(Diagnostic::internal)?;
        for id in key.iter_mut().filter(|id| **id == fields[*at].id) {
            *id = new.id;
        }
        fields[*at] = new;
    }

    let updates = set_schema(table, fields, key)?;
    Ok(State {
        shared: base.shared.clone(),
        metadata: Arc::new(base.metadata.updated(updates.clone())?),
        record: base.record.clone(),
        retyped: Some(Retyped { stored: base.metadata.clone(), updates }),
    })
}

/// `key` has the IDs of the identifier fields.
fn set_schema(table: &TableMetadata, fields: Vec<NestedFieldRef>, key: Vec<i32>) -> Result<Vec<TableUpdate>> {
    let schema = Schema::builder()
        .with_schema_id(table.schemas_iter().map(|schema| schema.schema_id() + 1).max().unwrap_or(0))
        .with_fields(fields)
        .with_identifier_field_ids(key);
    Ok(vec![
        TableUpdate::AddSchema { schema: schema.build().map_err(rejected)? },
        TableUpdate::SetCurrentSchema { schema_id: TableMetadataBuilder::LAST_ADDED },
    ])
}

pub(crate) fn check_writable(state: &State) -> Result<()> {
    let table = &state.metadata.table;
    match table.format_version() {
        FormatVersion::V1 => return Err(unsupported("writing format version 1").hint("upgrade the table to format version 2")),
        FormatVersion::V2 => {}
        FormatVersion::V3 => check_columns(table.current_schema())?,
    }
    check_options(state)?;

    let mut transforms = table.default_partition_spec().fields().iter().map(|field| field.transform);
    if let Some(transform) =
        transforms.find(|it| matches!(it, Transform::Unknown | Transform::Bucket(0) | Transform::Truncate(0)))
    {
        return Err(unsupported(format!("the transform '{transform}'")));
    }

    state.shared.catalog.check_writable(&state.metadata)
}

/// Options never move or upgrade an existing table.
fn check_options(State { shared, metadata, .. }: &State) -> Result<()> {
    let mismatch =
        |message: String| Err(Diagnostic::new(Code::TableMismatch, message).hint("remove the option, or write to a new table"));
    match &shared.location {
        Some(location) if *location != metadata.layout.root => {
            mismatch(format!("option 'location' is '{location}', but the table is in '{}'", metadata.layout.root))
        }
        _ if shared.version > metadata.table.format_version() => {
            mismatch("option 'format-version' is 3, but the table has 2".to_owned())
        }
        _ => Ok(()),
    }
}

/// Refuses what version 3 adds to columns and the sink cannot write.
fn check_columns(schema: &Schema) -> Result<()> {
    for (id, name) in schema.field_id_to_name_map() {
        let Some(field) = schema.field_by_id(*id) else { continue };
        if matches!(field.field_type.as_primitive_type(), Some(PrimitiveType::TimestampNs | PrimitiveType::TimestamptzNs)) {
            return Err(unsupported(format!("writing the nanosecond timestamps of `{name}`")));
        }
        if field.write_default.is_some() && schema.as_struct().field_by_id(*id).is_none() {
            return Err(unsupported(format!("writing the nested field `{name}`, which has a default value,")));
        }
    }

    Ok(())
}
