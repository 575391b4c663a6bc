//! Which table features the sink supports, and which a table needs. The kernel checks the reader features.

use std::collections::BTreeSet;

use arrow::datatypes::Schema;
use delta_kernel::KernelResult;
use delta_kernel::actions::Protocol;
use delta_kernel::schema::{DataType, StructType};
use delta_kernel::table_configuration::TableConfiguration;
use delta_kernel::table_features::TableFeature;

use super::properties::{self, Properties};
use super::schema;

/// The features that a protocol without a list implies, each with its first writer version.
const LEGACY: [(&str, i32); 7] = [
    ("appendOnly", 2),
    ("invariants", 2),
    ("checkConstraints", 3),
    ("changeDataFeed", 4),
    ("generatedColumns", 4),
    ("columnMapping", 5),
    ("identityColumns", 6),
];
/// Supported features that readers need too.
const FOR_READERS: [&str; 9] = [
    "columnMapping",
    "deletionVectors",
    "timestampNtz",
    "typeWidening",
    "typeWidening-preview",
    "v2Checkpoint",
    "vacuumProtocolCheck",
    "variantType",
    "variantType-preview",
];
/// The other supported features.
const FOR_WRITERS: [&str; 5] = ["allowColumnDefaults", "clustering", "domainMetadata", "inCommitTimestamp", "rowTracking"];

/// Field metadata that a writer would have to enforce.
const COLUMN_RULES: [(&str, &str); 5] = [
    ("delta.invariants", "the invariant of column"),
    ("delta.generationExpression", "the generated column"),
    ("delta.identity.start", "the identity column"),
    ("CURRENT_DEFAULT", "the default value of column"),
    (schema::SIZED_TYPE, "the length limit of column"),
];

/// Names something in the table that the sink doesn't support. A feature that is listed but not used does no harm.
pub(crate) fn unsupported(config: &TableConfiguration, columns: &Schema, deletes_rows: bool) -> Option<String> {
    unsupported_protocol(config.protocol())
        .or_else(|| unsupported_property(config.metadata().configuration(), deletes_rows))
        .or_else(|| unsupported_rule(&config.logical_schema()))
        .or_else(|| {
            // Rewriting a file would lose its values.
            let unreadable = columns.fields().iter().find(|field| field.data_type().is_null())?;
            Some(format!("the type of column `{}`", unreadable.name()))
        })
}

fn unsupported_protocol(protocol: &Protocol) -> Option<String> {
    if protocol.min_writer_version() > 7 {
        return Some(format!("writer version {}", protocol.min_writer_version()));
    }
    let is_known = |name| FOR_READERS.contains(&name) || FOR_WRITERS.contains(&name) || legacy_version(name).is_some();
    features_of(protocol).into_iter().find(|name| !is_known(name)).map(|name| format!("the feature '{name}'"))
}

fn unsupported_property(set: &Properties, deletes_rows: bool) -> Option<String> {
    if let Some(name) = set.keys().filter_map(|key| key.strip_prefix("delta.constraints.")).min() {
        return Some(format!("the CHECK constraint '{name}'"));
    }
    if set.contains_key(properties::TRANSACTION_RETENTION) {
        return Some(format!("'{}', which expires the record of what a job has committed", properties::TRANSACTION_RETENTION));
    }
    let mut keys = [properties::APPEND_ONLY, properties::CHANGE_DATA_FEED].into_iter();
    keys.find(|key| deletes_rows && properties::is_true(set, key)).map(|key| format!("upserts with '{key}' = 'true'"))
}

fn unsupported_rule(schema: &StructType) -> Option<String> {
    schema::all_fields(schema).find_map(|field| {
        let is_enforced = |key| {
            key == schema::SIZED_TYPE
                && schema::varchar_length(field).is_some()
                && schema.fields().any(|top| std::ptr::eq(top, field))
        };
        let (_, rule) = COLUMN_RULES.iter().find(|(key, _)| field.metadata.contains_key(*key) && !is_enforced(*key))?;
        Some(format!("{rule} `{}`", field.name))
    })
}

/// The lowest protocol for a schema and properties that keeps the features of `current`, so that most readers can open the table.
pub(crate) fn required_protocol(current: Option<&Protocol>, schema: &StructType, set: &Properties) -> KernelResult<Protocol> {
    let is_enabled = |key| current.is_none() && properties::is_true(set, key);
    let needs = [
        ("appendOnly", current.is_none()),
        ("invariants", current.is_none()),
        ("columnMapping", current.is_none() && properties::value(set, properties::COLUMN_MAPPING) != "none"),
        ("changeDataFeed", is_enabled(properties::CHANGE_DATA_FEED)),
        ("deletionVectors", is_enabled(properties::DELETION_VECTORS)),
        ("typeWidening", is_enabled(properties::TYPE_WIDENING)),
        ("timestampNtz", schema::all_types(schema).contains(&&DataType::TIMESTAMP_NTZ)),
    ];

    let mut features = current.map(features_of).unwrap_or_default();
    let count = features.len();
    features.extend(needs.iter().filter(|(_, is_needed)| *is_needed).map(|(name, _)| name));

    match current {
        Some(current) if features.len() == count => Ok(current.clone()),
        _ => lowest_protocol(&features),
    }
}

fn lowest_protocol(features: &BTreeSet<&str>) -> KernelResult<Protocol> {
    const NO_LIST: Option<[&str; 0]> = None;
    match features.iter().try_fold(1, |version, name| Some(legacy_version(name)?.max(version))) {
        Some(writer) => Protocol::try_new(if features.contains("columnMapping") { 2 } else { 1 }, writer, NO_LIST, NO_LIST),
        None => listing_protocol(features),
    }
}

/// Only the features that readers need. The kernel refuses to checkpoint a table that merely lists constraints, for example.
pub(crate) fn checkpoint_protocol(protocol: &Protocol) -> KernelResult<Protocol> {
    listing_protocol(&features_of(protocol).into_iter().filter(|name| FOR_READERS.contains(name)).collect())
}

fn listing_protocol(features: &BTreeSet<&str>) -> KernelResult<Protocol> {
    let all = features.iter().copied();
    Protocol::try_new(3, 7, Some(all.clone().filter(|name| FOR_READERS.contains(name))), Some(all))
}

pub(crate) fn features_of(protocol: &Protocol) -> BTreeSet<&str> {
    match protocol.writer_features() {
        Some(listed) => listed.iter().map(name_of).collect(),
        None => LEGACY.iter().filter(|(_, version)| *version <= protocol.min_writer_version()).map(|(name, _)| *name).collect(),
    }
}

fn name_of(feature: &TableFeature) -> &str {
    if let TableFeature::Unknown(name) = feature { name } else { feature.as_ref() }
}

fn legacy_version(feature: &str) -> Option<i32> {
    LEGACY.iter().find(|(name, _)| *name == feature).map(|(_, version)| *version)
}
