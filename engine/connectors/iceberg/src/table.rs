//! The lake's traits for an Iceberg table.

use std::fmt;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use roaring::RoaringTreemap;
use tiderace_base::error::Result;
use tiderace_lake::store::Store;
use tiderace_lake::table::{
    At, Commit, DataFile, Definition, FileRef, Layout, LogEntry, Outcome, SchemaChange, Snapshot, SnapshotRef, Table, Version,
};

use crate::metadata::{properties, schema};
use crate::read::{commits, deletes, files};
use crate::state::{Shared, State};
use crate::write::{commit, definition, expiry};

pub(crate) struct IcebergTable(pub Arc<Shared>);

impl Table for IcebergTable {
    fn name(&self) -> String {
        self.0.name()
    }

    fn store(&self) -> &Store {
        &self.0.store
    }

    fn stored_type(&self, declared: &DataType) -> Result<DataType, String> {
        schema::stored_type(declared)
    }

    fn load(&self, at: At) -> Result<Option<SnapshotRef>> {
        Ok(self.0.named(commits::load(&self.0, at))?.map(|state| Arc::new(state) as SnapshotRef))
    }

    fn create(&self, definition: &Definition) -> Result<()> {
        self.0.named(definition::create(&self.0, definition))
    }
}

impl Snapshot for State {
    fn table_id(&self) -> &str {
        &self.metadata.id
    }

    fn version(&self) -> Option<Version> {
        self.id()
    }

    fn layout(&self) -> &Arc<Layout> {
        &self.metadata.layout
    }

    fn property(&self, key: &str) -> Option<&str> {
        self.metadata.property(key)
    }

    fn files(&self) -> Result<Vec<FileRef>> {
        self.shared.named(files::of(self, self.record.as_ref()))
    }

    fn deleted_rows(&self, file: &DataFile) -> Result<RoaringTreemap> {
        self.shared.named(deletes::positions(&self.shared, file))
    }

    fn constants(&self, file: &DataFile) -> Result<Vec<(usize, ArrayRef)>> {
        self.shared.named(files::constants(&self.metadata, file))
    }

    fn commits_after(&self, after: Option<Version>, limit: usize) -> Result<Vec<LogEntry>> {
        self.shared.named(commits::after(self, after, limit))
    }

    fn parent(&self) -> Option<Version> {
        self.record.as_ref()?.parent
    }

    fn check_writable(&self, _deletes_rows: bool) -> Result<()> {
        self.shared.named(definition::check_writable(self))
    }

    fn marker(&self, key: &str) -> Result<Option<u64>> {
        self.shared.named(self.metadata.parsed(&properties::marker(key)))
    }

    fn can_widen(&self, from: &DataType, to: &DataType) -> bool {
        schema::can_widen(from, to)
    }

    fn alter(&self, changes: &[SchemaChange]) -> Result<Outcome> {
        self.shared.named(definition::alter(self, changes))
    }

    fn commit(&self, commit: &Commit) -> Result<Outcome> {
        self.shared.named(commit::publish(self, commit))
    }

    /// Commits merge manifests themselves, so only expiry is left.
    fn maintain(&self, expires: bool) -> Result<()> {
        if expires { self.shared.named(expiry::run_if_due(self)) } else { Ok(()) }
    }
}

impl fmt::Debug for IcebergTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {:?}", self.shared.name(), self.id())
    }
}
