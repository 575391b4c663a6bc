//! What is known about a table and about one of its snapshots.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use iceberg::spec::FormatVersion;
use iceberg::{TableRequirement, TableUpdate};
use roaring::RoaringTreemap;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_lake::store::Store;
use tiderace_lake::table::WrittenDeletes;

use crate::catalog::{Catalog, Snapshots};
use crate::manifest::{self, List, Listed, Manifest};
use crate::metadata::Metadata;
use crate::metadata::history::SnapshotRecord;
use crate::partitioning;
use crate::recent::Recent;

/// Deleted positions, by the path of their data file.
pub(crate) type Positions = HashMap<String, RoaringTreemap>;

/// What all snapshots of a table share.
pub(crate) struct Shared {
    pub store: Store,
    pub catalog: Arc<dyn Catalog>,
    /// The branch or tag in use.
    pub reference: String,
    /// Whether a snapshot has the columns that it was written with, instead of today's.
    pub is_time_travel: bool,
    /// Sinks don't need the history.
    pub snapshots: Snapshots,
    /// The table properties among the options.
    pub declared: BTreeMap<String, String>,
    /// These three are for a new table.
    pub location: Option<String>,
    pub partitioning: Vec<partitioning::Field>,
    pub version: FormatVersion,
    pub written_deletes: WrittenDeletes,
    pub lists: Recent<List>,
    /// Only those that serve several data files.
    pub delete_files: Recent<Arc<Positions>>,
    pub last_expiry: Mutex<Option<Instant>>,
}

impl Shared {
    pub fn name(&self) -> String {
        format!("Iceberg table '{}'", self.catalog.table_name())
    }

    /// Puts the table's name into an error.
    pub fn named<T>(&self, result: Result<T>) -> Result<T> {
        result.map_err(|error| Diagnostic { message: format!("{}: {}", self.name(), error.message), ..error })
    }
}

pub(crate) struct State {
    pub shared: Arc<Shared>,
    pub metadata: Arc<Metadata>,
    /// `None` before the first commit.
    pub record: Option<Arc<SnapshotRecord>>,
    /// Set if `metadata` has a schema that the table has yet to get.
    pub retyped: Option<Retyped>,
}

/// See [`tiderace_lake::table::Snapshot::retyped`].
pub(crate) struct Retyped {
    /// As the catalog has it.
    pub stored: Arc<Metadata>,
    pub updates: Vec<TableUpdate>,
}

impl State {
    pub fn id(&self) -> Option<i64> {
        self.record.as_ref().map(|record| record.id)
    }

    /// The manifests of any snapshot, or of the empty table.
    pub fn list(&self, record: Option<&Arc<SnapshotRecord>>) -> Result<List> {
        let Some(record) = record else { return Ok(List::default()) };
        let list = self.list_once(record)?;
        self.shared.lists.put(manifest::list_path(record)?, &list);
        Ok(list)
    }

    /// Doesn't push other lists out of the cache.
    pub fn list_once(&self, record: &SnapshotRecord) -> Result<List> {
        manifest::read_list(record, &self.shared.lists, &self.shared.store, &self.metadata)
    }

    pub fn live<'a>(&self, manifests: &'a [Arc<Manifest>]) -> Result<Vec<&'a Listed>> {
        manifest::live_files(manifests, &self.shared.store, &self.metadata)
    }

    /// The newest state with its whole history, unless the table was dropped.
    pub fn reload(&self) -> Result<Option<Self>> {
        let metadata = self.shared.catalog.load(Snapshots::All)?.filter(|newest| newest.id == self.metadata.id);
        Ok(metadata.map(|metadata| {
            let record = metadata.history.head(&self.shared.reference).cloned();
            Self { shared: self.shared.clone(), metadata, record, retyped: None }
        }))
    }

    /// The metadata that the catalog has.
    pub fn stored(&self) -> &Arc<Metadata> {
        self.retyped.as_ref().map_or(&self.metadata, |retyped| &retyped.stored)
    }

    /// Requires that this snapshot and its schema are still the newest.
    pub fn unchanged(&self) -> Vec<TableRequirement> {
        let table = &self.stored().table;
        vec![
            TableRequirement::UuidMatch { uuid: table.uuid() },
            TableRequirement::RefSnapshotIdMatch { r#ref: self.shared.reference.clone(), snapshot_id: self.id() },
            TableRequirement::CurrentSchemaIdMatch { current_schema_id: table.current_schema_id() },
            TableRequirement::LastAssignedFieldIdMatch { last_assigned_field_id: table.last_column_id() },
        ]
    }
}
