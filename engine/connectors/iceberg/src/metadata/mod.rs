//! A table's metadata file, and what follows from it without I/O.

pub(crate) mod history;
pub(crate) mod partition;
pub(crate) mod properties;
pub(crate) mod schema;
pub(crate) mod transform;
pub(crate) mod value;

use std::collections::BTreeMap;
use std::sync::Arc;

use iceberg::TableUpdate;
use iceberg::spec::{FormatVersion, NestedFieldRef, PartitionSpecRef, TableMetadata, Transform, Type};
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value as Json, json};
use tiderace_base::error::{Diagnostic, Result};
use tiderace_lake::store;
use tiderace_lake::table::Layout;

use self::history::History;
use self::partition::SpecPartitioner;
use crate::error::{corrupt, corrupt_file, unsupported};

pub(crate) struct Metadata {
    /// Everything except the history.
    pub table: TableMetadata,
    pub history: History,
    pub layout: Arc<Layout>,
    pub id: String,
}

impl Metadata {
    pub fn new(table: TableMetadata, history: History) -> Result<Self> {
        if table.properties().contains_key(properties::ENCRYPTION_KEY) || table.encryption_keys_iter().len() > 0 {
            return Err(unsupported("encryption"));
        }
        Ok(Self { layout: Arc::new(layout(&table)?), id: table.uuid().to_string(), table, history })
    }

    /// `origin` names the file in errors.
    pub fn parse(json: &[u8], origin: &str) -> Result<Self> {
        let invalid = |error| corrupt_file(origin, error);
        let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(json).map_err(invalid)?;
        let mut rest = Map::new();
        for (key, value) in fields.iter().filter(|(key, _)| !History::KEYS.contains(&key.as_str())) {
            rest.insert(key.clone(), serde_json::from_str(value.get()).map_err(invalid)?);
        }
        rest.insert(History::LAST_SEQUENCE.to_owned(), 0.into());
        rest.extend(fields.get(History::NEXT_ROW_ID).map(|_| (History::NEXT_ROW_ID.to_owned(), 0.into())));

        let rest = Json::Object(rest);
        check_features(&rest)?;
        Self::new(serde_json::from_value(rest).map_err(invalid)?, History::parse(&fields).map_err(invalid)?)
    }

    pub fn to_json(&self) -> Result<Vec<u8>> {
        #[derive(Serialize)]
        struct Document<'a> {
            #[serde(flatten)]
            rest: Map<String, Json>,
            #[serde(flatten)]
            history: &'a History,
        }

        let mut rest: Map<_, _> =
            serde_json::to_value(&self.table).and_then(serde_json::from_value).map_err(Diagnostic::internal)?;
        rest.retain(|key, _| !History::KEYS.contains(&key.as_str()));

        // Readers reject a file that is older than its logs, which another writer's clock may cause.
        rest.insert("last-updated-ms".to_owned(), self.updated_ms().into());
        serde_json::to_vec(&Document { rest, history: &self.history }).map_err(Diagnostic::internal)
    }

    pub fn updated_ms(&self) -> i64 {
        let logged = [self.history.log.last().map(|it| it.timestamp_ms), self.history.files.last().map(|it| it.timestamp_ms)];
        logged.into_iter().flatten().fold(self.table.last_updated_ms(), i64::max)
    }

    /// What a catalog server would make of the updates.
    pub fn updated(&self, updates: Vec<TableUpdate>) -> Result<Self> {
        let mut table = self.table.clone().into_builder(None);
        let mut history = self.history.clone();
        for update in updates {
            match update {
                TableUpdate::AddSnapshot { .. } => history.add(&update).map_err(Diagnostic::internal)?,
                TableUpdate::SetSnapshotRef { ref_name, reference } => history.set_ref(ref_name, reference),
                TableUpdate::RemoveSnapshots { snapshot_ids } => {
                    history.remove(&snapshot_ids);
                    table = snapshot_ids.iter().fold(table, |it, id| it.remove_statistics(*id).remove_partition_statistics(*id));
                }
                other => table = other.apply(table).map_err(schema::rejected)?,
            }
        }

        Self::new(table.build().map_err(schema::rejected)?.metadata, history)
    }

    /// For reading with an earlier schema. Today's partitioning and order may need later columns, so it has neither.
    pub fn with_schema(&self, id: i32) -> Result<Self> {
        let mut table = serde_json::to_value(&self.table).map_err(Diagnostic::internal)?;
        let unpartitioned = json!({"spec-id": i32::MAX, "fields": []});
        table["partition-specs"] = items(&table["partition-specs"]).cloned().chain([unpartitioned]).collect();
        table["default-spec-id"] = i32::MAX.into();
        table["default-sort-order-id"] = 0.into();
        table["current-schema-id"] = id.into();
        Self::new(serde_json::from_value(table).map_err(corrupt)?, self.history.clone())
    }

    /// Whether rows have IDs, and their deletes are vectors.
    pub fn is_version_3(&self) -> bool {
        self.table.format_version() == FormatVersion::V3
    }

    pub fn spec(&self, id: i32) -> Result<&PartitionSpecRef> {
        self.table.partition_spec_by_id(id).ok_or_else(|| corrupt(format!("there is no partition spec {id}")))
    }

    /// The latest form of a field, which may have been dropped.
    pub fn field(&self, id: i32) -> Option<&NestedFieldRef> {
        self.table.current_schema().field_by_id(id).or_else(|| {
            let schemas = self.table.schemas_iter().filter(|schema| schema.field_by_id(id).is_some());
            schemas.max_by_key(|schema| schema.schema_id())?.field_by_id(id)
        })
    }

    /// The folder for manifests.
    pub fn folder(&self) -> Result<String> {
        location_of(&self.table.metadata_location().map_err(corrupt)?)
    }

    /// Spells a location like the table's own, since other engines compare paths as text.
    pub fn path_of(&self, location: &str) -> String {
        let below = location.strip_prefix(&self.layout.root);
        below.map_or_else(|| location.to_owned(), |rest| format!("{}{rest}", self.table.location()))
    }
}

/// The store's location for a path in metadata.
pub(crate) fn location_of(path: &str) -> Result<String> {
    store::normalize(path).map_err(|reason| {
        let scheme = path.split_once("://").map_or("file", |(scheme, _)| scheme);
        unsupported(format!("the location '{scheme}://…'")).hint(format!("the path {reason}"))
    })
}

pub(crate) fn now_ms() -> i64 {
    chrono::Utc::now().timestamp_millis()
}

fn layout(table: &TableMetadata) -> Result<Layout> {
    let schema = table.current_schema();
    let root = location_of(table.location())?;
    let data_path = table.properties().get(properties::DATA_PATH);
    let is_key = |field: &NestedFieldRef| schema.identifier_field_ids().any(|id| id == field.id);

    Ok(Layout {
        schema: Arc::new(schema::to_arrow(table)?),
        unstored_columns: Vec::new(),
        key: schema.as_struct().fields().iter().enumerate().filter(|(_, field)| is_key(field)).map(|(at, _)| at).collect(),
        partitioned_by: partition::describe(table.default_partition_spec(), schema),
        partitioner: Arc::new(SpecPartitioner { spec: table.default_partition_spec().clone(), schema: schema.clone() }),
        data_folder: data_path.map_or_else(|| Ok(format!("{root}/data")), |path| location_of(path))?,
        root,
        has_position_deletes: true,
    })
}

/// The library would reject these too, but without saying why.
fn check_features(table: &Json) -> Result<()> {
    if let Some(version @ 4..) = table["format-version"].as_u64() {
        return Err(unsupported(format!("format version {version}")));
    }

    for field in items(&table["partition-specs"]).chain(items(&table["sort-orders"])).flat_map(|spec| items(&spec["fields"])) {
        let name = field["transform"].as_str().unwrap_or_default();
        if field["source-id"].is_null() || name.parse::<Transform>().is_err() {
            return Err(unsupported(format!("the transform '{name}'")));
        }
    }

    items(&table["schemas"]).try_for_each(check_type)
}

fn check_type(kind: &Json) -> Result<()> {
    match kind {
        Json::String(name) => {
            serde_json::from_value::<Type>(kind.clone()).map(drop).map_err(|_| unsupported(format!("the type '{name}'")))
        }
        Json::Object(_) => {
            let fields = items(&kind["fields"]).map(|field| &field["type"]);
            fields.chain(["element", "key", "value"].map(|part| &kind[part])).try_for_each(check_type)
        }
        _ => Ok(()),
    }
}

fn items(array: &Json) -> impl Iterator<Item = &Json> {
    array.as_array().into_iter().flatten()
}
