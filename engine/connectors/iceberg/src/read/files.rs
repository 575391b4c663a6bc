//! Matches data files with the delete files that apply to them.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::ArrayRef;
use iceberg::spec::{DataContentType, DataFileFormat};
use tiderace_base::error::Result;
use tiderace_lake::table::{DataFile, Deletes, EqualityDeletes, FileRef};

use crate::error::{corrupt, corrupt_file, unsupported};
use crate::manifest::{FILE_PATH_ID, Handle, Listed};
use crate::metadata::history::SnapshotRecord;
use crate::metadata::partition::Tuple;
use crate::metadata::{Metadata, value};
use crate::state::State;

/// The data files of any snapshot, or of the empty table.
pub(crate) fn of(state: &State, record: Option<&Arc<SnapshotRecord>>) -> Result<Vec<FileRef>> {
    with_deletes(&state.metadata, &state.live(&state.list(record)?)?)
}

pub(super) fn with_deletes(metadata: &Metadata, all: &[&Listed]) -> Result<Vec<FileRef>> {
    let mut index = DeleteIndex::default();
    for listed in all {
        check_readable(listed)?;
        index.add(metadata, listed)?;
    }
    Ok(all.iter().filter(|listed| listed.entry.is_data()).map(|listed| index.attach(listed)).collect())
}

pub(crate) fn constants(metadata: &Metadata, file: &DataFile) -> Result<Vec<(usize, ArrayRef)>> {
    let partition = Tuple::from_key(&file.partition)?;
    let spec = metadata.spec(partition.spec)?;
    let mut constants = Vec::new();
    for (at, column) in metadata.table.current_schema().as_struct().fields().iter().enumerate() {
        let default = || column.initial_default.as_ref()?.as_primitive_literal().map(value::from_literal);
        if let Some(constant) = partition.identity(spec, column.id).cloned().or_else(default) {
            constants
                .push((at, value::to_array(constant.as_ref(), metadata.layout.schema.field(at).data_type()).map_err(corrupt)?));
        }
    }

    Ok(constants)
}

fn check_readable(listed: &Listed) -> Result<()> {
    let file = &listed.entry.file;
    match file.file_format() {
        _ if file.key_metadata().is_some_and(|key| !key.is_empty()) => Err(unsupported("encryption")),
        DataFileFormat::Parquet => Ok(()),
        DataFileFormat::Puffin if file.referenced_data_file().is_some() => Ok(()),
        other => {
            Err(unsupported(format!("the format '{other}' of '{}'", listed.file.location)).hint("rewrite the file as Parquet"))
        }
    }
}

#[derive(Default)]
struct DeleteIndex<'a> {
    by_target: HashMap<String, Vec<&'a Listed>>,
    by_partition: HashMap<&'a str, Vec<&'a Listed>>,
    /// With their sequence numbers. Those without a partition apply in all.
    equality: HashMap<Option<&'a str>, Vec<(i64, Arc<EqualityDeletes>)>>,
}

impl<'a> DeleteIndex<'a> {
    fn add(&mut self, metadata: &Metadata, listed: &'a Listed) -> Result<()> {
        let Listed { entry, file } = listed;
        match entry.file.content_type() {
            DataContentType::Data => {}
            DataContentType::PositionDeletes => match entry.target() {
                Some(target) => self.by_target.entry(target).or_default().push(listed),
                None => self.by_partition.entry(&file.partition).or_default().push(listed),
            },
            DataContentType::EqualityDeletes => {
                let field_ids = entry.file.equality_ids().filter(|ids| !ids.is_empty());
                let field_ids = field_ids.ok_or_else(|| corrupt_file(&file.location, "it names no columns to compare"))?;
                let deletes = Arc::new(EqualityDeletes { location: file.location.clone(), bytes: file.bytes, field_ids });
                let scope = (!metadata.spec(entry.partition.spec)?.is_unpartitioned()).then_some(file.partition.as_str());
                self.equality.entry(scope).or_default().push((entry.sequence_number, deletes));
            }
        }

        Ok(())
    }

    fn attach(&self, data: &'a Listed) -> FileRef {
        let position_deletes = self.position_deletes(data);
        let equality_deletes = self.equality_deletes(data);
        if position_deletes.is_empty() && equality_deletes.is_empty() {
            return data.file.clone();
        }

        let files = || position_deletes.iter().map(|listed| &listed.entry.file);
        let deletes = (!position_deletes.is_empty()).then(|| Deletes {
            id: Vec::from_iter(position_deletes.iter().map(|listed| listed.entry.name())).join(" "),
            rows: files().fold(0, |rows, file| file.record_count().saturating_add(rows)),
        });
        let entry = Arc::new(Handle { entry: data.entry.clone(), position_deletes });
        Arc::new(DataFile { deletes, equality_deletes, entry, ..DataFile::clone(&data.file) })
    }

    fn position_deletes(&self, data: &Listed) -> Vec<Listed> {
        let path = data.entry.file.file_path();
        let shared = self.by_partition.get(data.file.partition.as_str()).into_iter().flatten().filter(|deletes| {
            let [lower, upper] = deletes.entry.bounds(FILE_PATH_ID);
            lower.is_none_or(|lower| lower <= path.as_bytes()) && upper.is_none_or(|upper| path.as_bytes() <= upper)
        });
        let mut found: Vec<Listed> = self.by_target.get(path).into_iter().flatten().chain(shared).copied().cloned().collect();
        found.retain(|deletes| deletes.entry.sequence_number >= data.entry.sequence_number);

        // A vector replaces all delete files.
        let is_vector = |deletes: &Listed| deletes.entry.file.file_format() == DataFileFormat::Puffin;
        if found.iter().any(is_vector) {
            found.retain(is_vector);
        }
        found.sort_by(|left, right| left.file.location.cmp(&right.file.location));
        found
    }

    fn equality_deletes(&self, data: &'a Listed) -> Vec<Arc<EqualityDeletes>> {
        let in_scope = [None, Some(data.file.partition.as_str())].into_iter().filter_map(|scope| self.equality.get(&scope));
        let later = in_scope.flatten().filter(|(sequence_number, _)| *sequence_number > data.entry.sequence_number);
        let mut found: Vec<_> = later.map(|(_, deletes)| deletes.clone()).collect();
        found.sort_by(|left, right| left.location.cmp(&right.location));
        found
    }
}
