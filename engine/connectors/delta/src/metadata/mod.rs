//! Interprets a table's schema, properties and protocol. Does no I/O.

pub(crate) mod features;
pub(crate) mod partition;
pub(crate) mod properties;
pub(crate) mod schema;
pub(crate) mod stats;

use std::sync::Arc;

use delta_kernel::table_configuration::TableConfiguration;
use delta_kernel::table_features::TableFeature;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_lake::table::{DataFile, Deletes, FileRef, Layout};

use self::partition::Partitioning;
use crate::log::Log;
use crate::log::action::FileAction;

/// What stays the same from one commit to the next, until the table is altered.
#[derive(Debug)]
pub(crate) struct TableMetadata {
    pub config: TableConfiguration,
    pub layout: Arc<Layout>,
    pub partitioning: Arc<Partitioning>,
}

impl TableMetadata {
    pub fn new(log: &Log, config: TableConfiguration) -> Self {
        let schema = Arc::new(schema::to_arrow(&config));
        let partitioned_by = config.logical_partition_columns().to_vec();
        let columns: Vec<_> = partitioned_by.iter().filter_map(|name| schema.index_of(name).ok()).collect();
        let partitioning = Arc::new(Partitioning::new(log.to_string(), schema.clone(), columns.clone()));
        let layout = Layout {
            schema,
            unstored_columns: columns,
            key: Vec::new(),
            partitioned_by,
            partitioner: partitioning.clone(),
            root: log.root.clone(),
            data_folder: log.root.clone(),
            has_position_deletes: config.is_feature_supported(&TableFeature::DeletionVectors)
                && properties::is_true(config.metadata().configuration(), properties::DELETION_VECTORS),
        };
        Self { config, layout: Arc::new(layout), partitioning }
    }

    pub fn id(&self) -> &str {
        self.config.metadata().id()
    }

    pub fn properties(&self) -> &properties::Properties {
        self.config.metadata().configuration()
    }

    pub fn data_file(&self, log: &Log, action: FileAction) -> Result<FileRef> {
        let (rows, stats) = stats::read(&action, &self.layout.schema);
        Ok(Arc::new(DataFile {
            location: log.location(&action.path)?,
            bytes: action.size.ok_or_else(|| log.corrupt("a data file has no size"))?,
            rows,
            partition: self.partitioning.key(action.partition_values.clone().unwrap_or_default()),
            stats,
            deletes: action.deletion_vector.as_ref().map(|vector| Deletes { id: vector.id(), rows: vector.cardinality }),
            equality_deletes: Vec::new(),
            entry: Arc::new(action),
        }))
    }
}

/// The action that a committed file was made from.
pub(crate) fn action_of(file: &DataFile) -> Result<&FileAction> {
    file.entry.downcast_ref().ok_or_else(|| Diagnostic::internal(format!("'{}' is not from a Delta log", file.location)))
}
