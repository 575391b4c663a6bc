//! Reads a checkpoint and the commits after it, through the kernel.

use delta_kernel::actions::LOG_REMOVE_SCHEMA;
use delta_kernel::engine::to_json_bytes;
use delta_kernel::history_manager::error::LogHistoryError;
use delta_kernel::history_manager::{HistoryCommitType, latest_version_as_of};
use delta_kernel::{FilteredEngineData, KernelError, KernelResult, Snapshot, SnapshotRef};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tiderace_base::error::Result;

use super::Log;
use super::action::{FileAction, Line, TextMap, json_lines};

/// A live file, as the kernel's scan describes it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ScanRow {
    #[serde(flatten)]
    action: FileAction,
    file_constant_values: Constants,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Constants {
    partition_values: Option<TextMap>,
    tags: Option<TextMap>,
    base_row_id: Option<i64>,
    default_row_commit_version: Option<i64>,
    clustering_provider: Option<String>,
}

impl Log {
    /// `None` if the table doesn't exist.
    pub fn open_latest(&self) -> Result<Option<SnapshotRef>> {
        match Snapshot::builder_for(&self.url).build(self.engine()) {
            Err(KernelError::EmptyLog) => Ok(None),
            result => self.checked(result).and_then(|snapshot| self.complete(snapshot)).map(Some),
        }
    }

    pub fn open(&self, version: u64) -> Result<SnapshotRef> {
        use KernelError::{EmptyLog, MissingMetadata, MissingMetadataAndProtocol, MissingProtocol, MissingVersion};
        match Snapshot::builder_for(&self.url).at_version(version).build(self.engine()) {
            Err(EmptyLog | MissingVersion(_) | MissingMetadata | MissingProtocol | MissingMetadataAndProtocol) => {
                Err(self.gone(format!("version {version}")))
            }
            result => self.complete(self.checked(result)?),
        }
    }

    /// A log that has lost its start must not be read as a table with fewer files.
    fn complete(&self, snapshot: SnapshotRef) -> Result<SnapshotRef> {
        let segment = snapshot.log_segment();
        match segment.listed.ascending_commit_files.first() {
            Some(first) if first.version > 0 && segment.checkpoint_version.is_none() => {
                Err(self.gone(format!("checkpoint or commits before version {}", first.version)))
            }
            _ => Ok(snapshot),
        }
    }

    /// The newest version that was committed at or before a time.
    pub fn version_at(&self, latest: &Snapshot, time_ms: i64) -> Result<u64> {
        match latest_version_as_of(latest, self.engine(), time_ms, HistoryCommitType::Recreatable) {
            Err(KernelError::LogHistory(error)) if matches!(*error, LogHistoryError::TimestampOutOfRange { .. }) => {
                let time = chrono::DateTime::from_timestamp_millis(time_ms).unwrap_or_default();
                Err(self.gone(format!("version at or before {time}")))
            }
            result => Ok(self.checked(result)?.version),
        }
    }

    pub fn visit_live_files(&self, snapshot: SnapshotRef, mut visit: impl FnMut(FileAction) -> Result<()>) -> Result<()> {
        let scan = self.checked(snapshot.scan_builder().without_row_transforms().build())?;
        for batch in self.checked(scan.scan_metadata(self.engine()))? {
            for ScanRow { action, file_constant_values } in self.rows(batch.map(|batch| batch.scan_files))? {
                let Constants { partition_values, tags, base_row_id, default_row_commit_version, clustering_provider } =
                    file_constant_values;
                visit(FileAction {
                    partition_values,
                    tags,
                    base_row_id,
                    default_row_commit_version,
                    clustering_provider,
                    ..action
                })?;
            }
        }

        Ok(())
    }

    /// Visits all `remove` actions, including those of files that were added again.
    pub fn visit_tombstones(&self, snapshot: &Snapshot, mut visit: impl FnMut(FileAction) -> Result<()>) -> Result<()> {
        for batch in self.checked(snapshot.log_segment().read_actions(self.engine(), LOG_REMOVE_SCHEMA.clone()))? {
            let lines = self.rows::<Line>(batch.map(|batch| FilteredEngineData::with_all_rows_selected(batch.actions)))?;
            for line in lines.into_iter().filter_map(|line| line.remove) {
                visit(line)?;
            }
        }
        Ok(())
    }

    /// Goes through JSON, so that checkpoints and commit files share one parser.
    fn rows<T: DeserializeOwned>(&self, batch: KernelResult<FilteredEngineData>) -> Result<Vec<T>> {
        let content = self.checked(to_json_bytes(std::iter::once(batch)))?;
        json_lines(&content).map(|row| row.map_err(|error| self.corrupt(error))).collect()
    }
}
