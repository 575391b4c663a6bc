//! Brings the rows of bare queries and of materialized views from the workers to the parent, as Arrow files.
//!
//! A query's rows are published with checkpoints like those of any exactly-once sink, so its table is right after restarts.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use tiderace_engine::batch::{DeltaBatch, Weights};
use tiderace_engine::connect::{
    ChangelogMode, Changes, CoreInit, PlannedSink, RowKind, SinkCapabilities, SinkWriter, TwoPhaseCommit,
};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::ids::{CoreId, Epoch};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::graph::Role;
use tiderace_node::local::WorkerDirectory;
use tiderace_storage::{create_directory, sync_directory};

/// A kind of change is stored as its index here.
const KINDS: [RowKind; 4] = [RowKind::Insert, RowKind::UpdateBefore, RowKind::UpdateAfter, RowKind::Delete];

/// Sends the rows of the plan's bare queries to files of this worker, instead of to its memory.
pub(super) fn redirect(plan: &mut JobPlan, directory: &WorkerDirectory) {
    for index in 0..plan.results.len() {
        let name = format!("result{}", index + 1);
        // A table of that name may have taken it; the query's sink is then refused, as it is for one process only.
        for node in plan.graph.nodes.iter_mut().filter(|node| node.name == name) {
            if let Role::Sink(spec) = &mut node.role
                && !spec.sink.capabilities().supports_workers
            {
                spec.sink = Arc::new(ResultSink { folder: directory.result(index), run: AtomicU64::new(0) });
            }
        }
    }
}

/// Reads the published rows of all workers into the plan's results.
pub(super) fn import_results(plan: &JobPlan, workers: &[WorkerDirectory]) -> Result<()> {
    for (index, result) in plan.results.iter().enumerate() {
        let mut parts = Vec::new();
        for folder in workers.iter().map(|worker| worker.result(index)) {
            // The changes of a key all come from one core, whose files sort in the order they were written.
            for name in file_names(&folder)?.iter().filter(|name| !name.starts_with('.')) {
                parts.extend(read(&folder.join(name))?);
            }
        }

        let schema = parts.first().map_or_else(|| result.schema.clone(), |(rows, _)| rows.schema());
        let mut writer = result.output.sink().open(CoreInit { core: CoreId(0), cores: 1 }, schema, ChangelogMode::Retract)?;
        for (rows, tags) in parts {
            let kinds = tags.iter().map(|tag| KINDS.get(*tag as usize).copied()).collect::<Option<_>>();
            let kinds = kinds.ok_or_else(|| Diagnostic::new(Code::CheckpointDamaged, "a worker's result file is damaged"))?;
            writer.write(Epoch(1), &Changes { rows, kinds: Some(kinds) })?;
        }
        writer.end_epoch(Epoch(1))?;
    }

    Ok(())
}

/// Writes this worker's final parts of the views. Returns `false` if its cores did not run to a last mark.
pub(super) fn export_views(plan: &JobPlan, directory: &WorkerDirectory) -> Result<bool> {
    let folder = directory.views();
    create_directory(&folder).map_err(|error| failed(&folder, &error))?;

    for (index, view) in plan.views.values().enumerate() {
        let Some(parts) = view.final_rows() else { return Ok(false) };
        let mut file = RowFile::create(folder.join(index.to_string()), view.schema())?;
        for part in parts {
            file.write(&part.rows, (0..part.num_rows()).map(|row| part.weights.get(row)))?;
        }
        file.finish()?;
    }

    Ok(true)
}

/// Fills the plan's views with the parts of all workers.
pub(super) fn import_views(plan: &JobPlan, workers: &[WorkerDirectory]) -> Result<()> {
    for (index, view) in plan.views.values().enumerate() {
        let mut parts = Vec::new();
        for worker in workers {
            let batches = read(&worker.views().join(index.to_string()))?;
            parts.extend(batches.into_iter().map(|(rows, weights)| DeltaBatch::new(rows, Weights::from_vec(weights))));
        }
        view.set_final_rows(parts);
    }

    Ok(())
}

fn failed(path: &Path, error: &dyn std::error::Error) -> Diagnostic {
    Diagnostic::new(Code::CheckpointFailed, format!("cannot access the results in {}: {error}", path.display()))
        .hint("check the permissions and free space of the checkpoint directory, then resume the job")
}

fn file_names(folder: &Path) -> Result<Vec<String>> {
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    let names: io::Result<Vec<String>> = fs::read_dir(folder).and_then(|entries| entries.map(name).collect());
    let mut names = names.map_err(|error| failed(folder, &error))?;
    names.sort_unstable();
    Ok(names)
}

/// An Arrow stream whose last column is a tag: a row's weight, or its kind of change.
struct RowFile {
    path: PathBuf,
    schema: SchemaRef,
    writer: StreamWriter<BufWriter<File>>,
}

impl RowFile {
    fn create(path: PathBuf, schema: &Schema) -> Result<Self> {
        let tag = Arc::new(Field::new("tag", DataType::Int64, false));
        let schema = Arc::new(Schema::new(schema.fields().iter().cloned().chain([tag]).collect::<Vec<_>>()));
        let writer = File::create(&path).map_err(ArrowError::from).and_then(|file| StreamWriter::try_new_buffered(file, &schema));
        Ok(Self { writer: writer.map_err(|error| failed(&path, &error))?, path, schema })
    }

    fn write(&mut self, rows: &RecordBatch, tags: impl Iterator<Item = i64>) -> Result<()> {
        // A slice of a view column would be written with all the text of the batch that it came from.
        let compact = |column: &ArrayRef| column.as_string_view_opt().map_or_else(|| column.clone(), |text| Arc::new(text.gc()));
        let tags: ArrayRef = Arc::new(Int64Array::from_iter_values(tags));
        let batch = RecordBatch::try_new(self.schema.clone(), rows.columns().iter().map(compact).chain([tags]).collect());
        batch.and_then(|batch| self.writer.write(&batch)).map_err(|error| failed(&self.path, &error))
    }

    /// The content is durable when this returns.
    fn finish(mut self) -> Result<()> {
        self.writer.finish().and_then(|()| self.writer.flush()).map_err(|error| failed(&self.path, &error))?;
        self.writer.get_ref().get_ref().sync_all().map_err(|error| failed(&self.path, &error))
    }
}

/// The batches of a [`RowFile`], with their tags.
fn read(path: &Path) -> Result<Vec<(RecordBatch, Vec<i64>)>> {
    let split = |batch: std::result::Result<RecordBatch, ArrowError>| {
        let mut rows = batch?;
        let tags = rows.columns().last().and_then(|tags| tags.as_primitive_opt::<Int64Type>()).map(|tags| tags.values().to_vec());
        let tags = tags.ok_or_else(|| ArrowError::SchemaError("expected a last column of integers".to_owned()))?;
        rows.remove_column(rows.num_columns() - 1);
        Ok((rows, tags))
    };

    let reader = File::open(path).map_err(ArrowError::from).and_then(|file| StreamReader::try_new(BufReader::new(file), None));
    reader.and_then(|reader| reader.map(split).collect()).map_err(|error| failed(path, &error))
}

/// Writes one file per core and checkpoint. Until the checkpoint is committed, its name begins with a dot.
#[derive(Debug)]
struct ResultSink {
    folder: PathBuf,
    run: AtomicU64,
}

impl PlannedSink for ResultSink {
    fn accepts(&self, _mode: ChangelogMode) -> bool {
        true
    }

    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        capabilities.supports_workers = true;
        capabilities.two_phase_commit = Some(self);
    }

    fn open(&self, init: CoreInit, schema: SchemaRef, _mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        let prefix = format!("{:020}-{}", self.run.load(Ordering::Relaxed), init.core);
        Ok(Box::new(ResultWriter { folder: self.folder.clone(), prefix, schema, pieces: 0, file: None }))
    }
}

impl TwoPhaseCommit for ResultSink {
    fn begin_checkpoints(&self, _job: &str, run: u64) -> Result<bool> {
        self.run.store(run, Ordering::Relaxed);
        create_directory(&self.folder).map_err(|error| failed(&self.folder, &error))?;
        Ok(true)
    }

    fn remove_uncommitted(&self) -> Result<()> {
        let mut hidden = file_names(&self.folder)?.into_iter().filter(|name| name.starts_with('.'));
        hidden.try_for_each(|name| fs::remove_file(self.folder.join(name))).map_err(|error| failed(&self.folder, &error))
    }

    fn commit(&self, _version: u64, pieces: &[String]) -> Result<()> {
        if pieces.is_empty() {
            return Ok(());
        }

        for published in pieces.iter().map(|piece| (self.folder.join(format!(".{piece}")), self.folder.join(piece))) {
            match fs::rename(&published.0, &published.1) {
                Err(_) if published.1.is_file() => {}
                renamed => renamed.map_err(|error| failed(&published.0, &error))?,
            }
        }

        sync_directory(&self.folder).map_err(|error| failed(&self.folder, &error))
    }
}

struct ResultWriter {
    folder: PathBuf,
    prefix: String,
    schema: SchemaRef,
    /// How many were prepared.
    pieces: u64,
    file: Option<RowFile>,
}

impl ResultWriter {
    fn piece(&self) -> String {
        format!("{}-{:020}", self.prefix, self.pieces)
    }
}

impl SinkWriter for ResultWriter {
    fn write(&mut self, _epoch: Epoch, changes: &Changes) -> Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None => RowFile::create(self.folder.join(format!(".{}", self.piece())), &self.schema)?,
        };
        let kind = |row: usize| changes.kinds.as_ref().map_or(RowKind::Insert, |kinds| kinds[row]);
        let tag = |row| KINDS.iter().take_while(|other| **other != kind(row)).count() as i64;
        self.file.insert(file).write(&changes.rows, (0..changes.rows.num_rows()).map(tag))
    }

    fn prepare(&mut self) -> Result<Vec<String>> {
        let Some(file) = self.file.take() else { return Ok(Vec::new()) };
        file.finish()?;
        sync_directory(&self.folder).map_err(|error| failed(&self.folder, &error))?;
        let piece = self.piece();
        self.pieces += 1;
        Ok(vec![piece])
    }

    fn finish(&mut self) -> Result<()> {
        // The last checkpoint publishes the rest.
        Ok(())
    }
}
