//! Creates tables and changes their schemas.

use std::fmt::Display;
use std::sync::Arc;

use delta_kernel::actions::{Metadata, Protocol};
use delta_kernel::schema::{DataType, MetadataValue, StructField, StructType};
use delta_kernel::table_configuration::TableConfiguration;
use delta_kernel::table_features::{assign_column_mapping_metadata, find_max_column_id_in_schema};
use serde_json::{Value, json};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_lake::table::{Definition, Outcome, SchemaChange};

use super::{check_features, publish_next};
use crate::log::action::Action;
use crate::log::{Log, now_ms};
use crate::metadata::properties::{self, COLUMN_MAPPING, DELETION_VECTORS, MAX_COLUMN_ID, Properties};
use crate::metadata::{TableMetadata, features, schema};
use crate::state::State;

/// Spark cannot read columns with these characters in their names, unless the table has column mapping.
const RESERVED_CHARACTERS: [char; 10] = [' ', ',', ';', '{', '}', '(', ')', '\n', '\t', '='];
const TYPE_CHANGES: &str = "delta.typeChanges";

pub(crate) fn create(log: &Log, definition: &Definition, mut set: Properties) -> Result<Outcome> {
    let has_upserts = !definition.key.is_empty();
    set.extend(definition.properties.clone());
    if has_upserts {
        set.entry(DELETION_VECTORS.to_owned()).or_insert_with(|| "true".to_owned());
    }

    let fields = definition.schema.fields().iter().map(|field| schema::delta_field(field)).collect::<Result<_, _>>();
    let schema = with_mapping(log, fields.map_err(|reason| invalid(log, reason))?, &mut set)?;
    check_names(log, &schema, &set)?;

    let protocol = log.checked(features::required_protocol(None, &schema, &set))?;
    let partitions = definition.partition_columns.iter().map(|column| definition.schema.field(*column).name().clone()).collect();
    let metadata = log.checked(Metadata::try_new(None, None, Arc::new(schema), partitions, now_ms(), set))?;
    log.publish(0, json!({"operation": "CREATE TABLE"}), &checked_actions(log, metadata, protocol, has_upserts)?)
}

pub(crate) fn alter(state: &State, changes: &[SchemaChange]) -> Result<Outcome> {
    let log = &state.log;
    let config = &state.metadata.config;
    let mut set = state.metadata.properties().clone();
    check_features(log, &state.metadata, false)?;

    let mut fields: Vec<_> = config.logical_schema().fields().cloned().collect();
    let old_count = fields.len();
    changes.iter().try_for_each(|change| apply(change, &mut fields)).map_err(|reason| invalid(log, reason))?;
    check_names(log, &StructType::new_unchecked(fields[old_count..].to_vec()), &set)?;

    let schema = with_mapping(log, fields, &mut set)?;
    let protocol = log.checked(features::required_protocol(Some(config.protocol()), &schema, &set))?;
    let metadata = replace(config.metadata(), json!(schema).to_string(), set);
    publish_next(state, json!({"operation": "UPDATE SCHEMA"}), &checked_actions(log, metadata, protocol, false)?)
}

/// The metadata with other types for these columns, which only new files can have.
pub(crate) fn retyped(state: &State, columns: &[(usize, arrow::datatypes::DataType)]) -> Result<TableMetadata> {
    let log = &state.log;
    let config = &state.metadata.config;
    let set = state.metadata.properties().clone();
    let mut fields: Vec<_> = config.logical_schema().fields().cloned().collect();
    for (at, data_type) in columns {
        fields[*at].data_type = schema::delta_type(data_type).map_err(|reason| invalid(log, reason))?;
        fields[*at].metadata.remove(TYPE_CHANGES);
    }

    let schema = StructType::try_new(fields).map_err(|error| invalid(log, error))?;
    let protocol = log.checked(features::required_protocol(Some(config.protocol()), &schema, &set))?;
    let metadata = replace(config.metadata(), json!(schema).to_string(), set);
    let config = TableConfiguration::try_new(metadata, protocol, log.url.clone(), state.version);
    Ok(TableMetadata::new(log, config.map_err(|error| invalid(log, error))?))
}

/// The same table with another schema and other properties.
pub(super) fn replace(old: &Metadata, schema: String, set: Properties) -> Metadata {
    Metadata::from_parts(
        old.id().to_owned(),
        old.name().map(str::to_owned),
        old.description().map(str::to_owned),
        old.format_provider().to_owned(),
        old.format_options().clone(),
        schema,
        old.partition_columns().to_vec(),
        old.created_time(),
        set,
    )
}

fn apply(change: &SchemaChange, fields: &mut Vec<StructField>) -> Result<(), String> {
    match change {
        SchemaChange::Add(field) => fields.push(StructField { nullable: true, ..schema::delta_field(field)? }),
        SchemaChange::Relax(column) => fields[*column].nullable = true,
        SchemaChange::Widen(column, to) => widen(&mut fields[*column], schema::delta_type(to)?),
    }
    Ok(())
}

fn widen(field: &mut StructField, to: DataType) {
    let mut history = match field.metadata.remove(TYPE_CHANGES) {
        Some(MetadataValue::Other(Value::Array(history))) => history,
        _ => Vec::new(),
    };
    history.push(json!({"fromType": field.data_type, "toType": to}));
    field.metadata.insert(TYPE_CHANGES.to_owned(), MetadataValue::Other(history.into()));
    field.data_type = to;
}

/// Gives new fields an ID and a physical name, if the table has column mapping.
fn with_mapping(log: &Log, fields: Vec<StructField>, set: &mut Properties) -> Result<StructType> {
    let schema = StructType::try_new(fields).map_err(|error| invalid(log, error))?;
    if !has_mapping(set) {
        return Ok(schema);
    }

    let recorded = set.get(MAX_COLUMN_ID).and_then(|id| id.parse().ok());
    let mut max_id = find_max_column_id_in_schema(&schema).max(recorded).unwrap_or(0);
    let schema = assign_column_mapping_metadata(&schema, &mut max_id, false).map_err(|error| invalid(log, error))?;
    set.insert(MAX_COLUMN_ID.to_owned(), max_id.to_string());
    Ok(schema)
}

fn has_mapping(set: &Properties) -> bool {
    properties::value(set, COLUMN_MAPPING) != "none"
}

fn check_names(log: &Log, schema: &StructType, set: &Properties) -> Result<()> {
    match schema::all_fields(schema).find(|field| field.name.contains(RESERVED_CHARACTERS)) {
        Some(field) if !has_mapping(set) => Err(invalid(log, format!("the name `{}` needs column mapping", field.name))
            .hint(format!("rename the column, or create the table with '{COLUMN_MAPPING}' = 'name'"))),
        _ => Ok(()),
    }
}

/// Nothing is committed that we could not read and write afterwards.
fn checked_actions(log: &Log, metadata: Metadata, protocol: Protocol, deletes_rows: bool) -> Result<[Action; 2]> {
    let config = TableConfiguration::try_new(metadata.clone(), protocol.clone(), log.url.clone(), 0);
    check_features(log, &TableMetadata::new(log, config.map_err(|error| invalid(log, error))?), deletes_rows)?;
    Ok([Action::Protocol(protocol), Action::MetaData(metadata)])
}

fn invalid(log: &Log, reason: impl Display) -> Diagnostic {
    Diagnostic::new(Code::UnsupportedSchema, format!("invalid schema for {log}: {reason}")).hint("change the declared columns")
}
