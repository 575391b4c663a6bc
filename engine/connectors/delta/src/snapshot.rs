//! A version of a Delta table, for the shared source and sink.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Field};
use delta_kernel::table_features::TableFeature;
use roaring::RoaringTreemap;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_lake::table::{Commit, DataFile, FileRef, Layout, LogEntry, Outcome, SchemaChange, Snapshot, SnapshotRef, Version};

use crate::metadata::properties::{self, Properties};
use crate::metadata::{action_of, partition, schema};
use crate::state::State;
use crate::{history, write};

#[derive(Debug)]
pub(crate) struct DeltaSnapshot {
    pub state: Arc<State>,
    /// The `delta.*` options.
    pub declared: Arc<Properties>,
}

impl DeltaSnapshot {
    /// Options never change an existing table, so they must agree with it.
    fn check_properties(&self) -> Result<()> {
        let actual = |key| properties::value(self.state.metadata.properties(), key);
        let differing = self.declared.iter().filter(|(key, value)| !properties::are_equal(value, actual(key.as_str()))).min();
        let Some((key, value)) = differing else { return Ok(()) };
        let message = format!("option '{key}' is '{value}', but {} has '{}'", self.state.log, actual(key));
        Err(Diagnostic::new(Code::TableMismatch, message)
            .hint("remove the option, or change the table's property with another tool"))
    }
}

impl Snapshot for DeltaSnapshot {
    fn table_id(&self) -> &str {
        self.state.metadata.id()
    }

    fn version(&self) -> Option<Version> {
        Some(self.state.version as Version)
    }

    fn layout(&self) -> &Arc<Layout> {
        &self.state.metadata.layout
    }

    fn property(&self, key: &str) -> Option<&str> {
        self.state.metadata.properties().get(key).map(String::as_str)
    }

    fn files(&self) -> Result<Vec<FileRef>> {
        Ok(self.state.files()?.to_vec())
    }

    fn files_matching(&self, may_match: &dyn Fn(&DataFile) -> bool) -> Result<Vec<FileRef>> {
        self.state.read_files(may_match)
    }

    fn deleted_rows(&self, file: &DataFile) -> Result<RoaringTreemap> {
        let vector = if file.deletes.is_some() { action_of(file)?.deletion_vector.as_ref() } else { None };
        vector.map_or_else(|| Ok(RoaringTreemap::new()), |vector| self.state.log.read_vector(vector))
    }

    fn constants(&self, file: &DataFile) -> Result<Vec<(usize, ArrayRef)>> {
        let constants = self.state.metadata.partitioning.constants(&partition::values_of(&file.partition)?);
        constants.map_err(|reason| self.state.log.corrupt(format!("file '{}': {reason}", file.location)))
    }

    fn lineage_columns(&self) -> Option<[Field; 2]> {
        write::row_tracking::columns(&self.state.metadata)
    }

    fn lineage(&self, file: &DataFile) -> Option<[i64; 2]> {
        let action = action_of(file).ok()?;
        Some([action.base_row_id?, action.default_row_commit_version?])
    }

    fn commits_after(&self, after: Option<Version>, limit: usize) -> Result<Vec<LogEntry>> {
        history::commits_after(&self.state, after, limit)
    }

    fn commit_digest(&self, version: Version) -> Result<Option<u64>> {
        self.state.log.digest(version.unsigned_abs())
    }

    fn parent(&self) -> Option<Version> {
        self.state.version.checked_sub(1).map(|version| version as Version)
    }

    fn check_writable(&self, deletes_rows: bool) -> Result<()> {
        write::check_features(&self.state.log, &self.state.metadata, deletes_rows)?;
        write::check_clustering(&self.state)?;
        self.check_properties()?;
        self.state.log.check_conditional_writes()
    }

    fn marker(&self, key: &str) -> Result<Option<u64>> {
        let negative = |_| self.state.log.corrupt(format!("transaction '{key}' has a negative version"));
        self.state.marker(key)?.map(|version| u64::try_from(version).map_err(negative)).transpose()
    }

    fn can_widen(&self, from: &DataType, to: &DataType) -> bool {
        self.state.metadata.config.is_feature_enabled(&TableFeature::TypeWidening) && schema::is_widening(from, to)
    }

    fn alter(&self, changes: &[SchemaChange]) -> Result<Outcome> {
        write::definition::alter(&self.state, changes)
    }

    fn retyped(&self, columns: &[(usize, DataType)]) -> Result<Option<SnapshotRef>> {
        let state = Arc::new(self.state.retyped(write::definition::retyped(&self.state, columns)?)?);
        Ok(Some(Arc::new(Self { state, declared: self.declared.clone() })))
    }

    fn commit(&self, commit: &Commit) -> Result<Outcome> {
        write::commit::commit(&self.state, commit)
    }

    fn maintain(&self, expires: bool) -> Result<()> {
        write::checkpoint::maintain(&self.state, expires)
    }
}
