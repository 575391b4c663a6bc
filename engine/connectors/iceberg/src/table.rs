//! The lake's traits for an Iceberg table.

use std::fmt;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Field};
use roaring::RoaringTreemap;
use tiderace_base::error::Result;
use tiderace_lake::store::Store;
use tiderace_lake::table::{
    At, Commit, DataFile, Definition, FIELD_ID, FileRef, Layout, LogEntry, Outcome, SchemaChange, Snapshot, SnapshotRef, Table,
    Version,
};

use crate::manifest::Handle;
use crate::metadata::{properties, schema};
use crate::read::{commits, deletes, files, prune};
use crate::state::{Shared, State};
use crate::write::{commit, definition, expiry};

const LINEAGE_COLUMNS: [(&str, i32); 2] = [("_row_id", 2_147_483_540), ("_last_updated_sequence_number", 2_147_483_539)];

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

    fn files_matching(&self, may_match: &dyn Fn(&DataFile) -> bool) -> Result<Vec<FileRef>> {
        self.shared.named(prune::files(self, may_match))
    }

    fn deleted_rows(&self, file: &DataFile) -> Result<RoaringTreemap> {
        self.shared.named(deletes::positions(&self.shared, file))
    }

    fn constants(&self, file: &DataFile) -> Result<Vec<(usize, ArrayRef)>> {
        self.shared.named(files::constants(&self.metadata, file))
    }

    fn lineage_columns(&self) -> Option<[Field; 2]> {
        let column = |(name, id): (&str, i32)| {
            Field::new(name, DataType::Int64, true).with_metadata([(FIELD_ID.to_owned(), id.to_string())].into())
        };
        self.metadata.is_version_3().then(|| LINEAGE_COLUMNS.map(column))
    }

    fn lineage(&self, file: &DataFile) -> Option<[i64; 2]> {
        let entry = &Handle::of(file).ok()?.entry;
        Some([entry.first_row_id?, entry.sequence_number])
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

    fn retyped(&self, columns: &[(usize, DataType)]) -> Result<Option<SnapshotRef>> {
        Ok(Some(Arc::new(self.shared.named(definition::retyped(self, columns))?)))
    }

    fn commit(&self, commit: &Commit) -> Result<Outcome> {
        if self.retyped.is_some() {
            self.shared.named(commit.check_removes_all(self.files()?.len()))?;
        }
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
