//! Writes part files into a folder, or into one folder per partition.

mod bucket;
mod destination;
mod folder;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arrow::array::{RecordBatch, UInt32Array};
use arrow::datatypes::{Schema, SchemaRef};

use self::bucket::Bucket;
use self::destination::Destination;
use self::folder::Folder;
use super::commit::{CommitRule, Commits, Trigger};
use super::compression::{self, Compression};
use super::listing::strip_scheme;
use super::part::PartFile;
use super::partition;
use crate::connect::{
    ChangelogMode, Changes, CommitRecovery, ConnectorStatus, CoreInit, HeldPieces, JobRun, PARTIAL_COMMITS, PlannedSink, RowKind,
    RunCheckpoints, SinkCapabilities, SinkRef, SinkWriter, TableSpec, TwoPhaseCommit,
};
use crate::error::{Code, Diagnostic, Result};
use crate::format::cells::{self, Cells};
use crate::format::scalar::TimestampStandard;
use crate::format::{FormatKind, TableFormat};
use crate::ids::Epoch;
use crate::s3::{Access, Service};
use crate::time::Watermark;

/// The planned sink; see [`super::SPEC`].
#[derive(Debug)]
pub struct FileSink {
    shared: Arc<Shared>,
}

/// State shared by all writers.
#[derive(Debug)]
struct Shared {
    table: String,
    destination: Box<dyn Destination>,
    /// The columns stored in the files: all but the partition columns.
    data: SchemaRef,
    data_columns: Vec<usize>,
    partition_columns: Vec<usize>,
    partition_names: Vec<String>,
    default_name: String,
    partitions_open_max: usize,
    format: TableFormat,
    compression: Compression,
    file_bytes: u64,
    rollover_interval: Duration,
    check_interval: Duration,
    commit: Option<(CommitRule, Commits)>,
    allows_partial_commits: bool,
    held: HeldPieces,
    /// Different in each run.
    run: String,
    checkpoints: OnceLock<Checkpoints>,
    /// The checkpoint that the run resumes from.
    resumed_version: AtomicU64,
    /// How many files were begun in this run.
    files: AtomicU64,
    started: Instant,
}

/// How a job that keeps checkpoints names its parts.
#[derive(Debug)]
struct Checkpoints {
    job: String,
    run: u64,
    /// What follows `part-` in the names of this sink's parts.
    name: String,
}

impl FileSink {
    /// Plans a sink.
    pub fn plan(spec: &TableSpec<'_>) -> Result<SinkRef> {
        let options = spec.options;
        // A table may be both read and written, so source options are accepted but unused.
        super::pass_over(options, &["source."]);

        let mut path = options.required("path")?;
        let client = super::s3_client(options, Access::Write)?;
        if client.is_none() {
            path = strip_scheme(path).map_err(|reason| options.invalid("path", reason))?;
        }

        if path.is_empty() || path.contains(['*', '?']) {
            return Err(options.invalid("path", "must be a folder for a sink"));
        }

        if let Some((_, key)) = spec.metadata.first() {
            return Err(Diagnostic::new(
                Code::UnsupportedSchema,
                format!("table '{}': metadata '{key}' is read-only", spec.name),
            )
            .hint("remove the column from the sink table"));
        }

        let format = TableFormat::read(options)?;
        let compression = match options.choice("compression", compression::WORDS)?.and_then(Compression::from_word) {
            Some(compression) if compression != Compression::None && matches!(format.kind, FormatKind::Parquet(_)) => {
                return Err(options
                    .invalid("compression", "does not apply to Parquet, which has its own compression")
                    .hint("set 'parquet.compression'"));
            }
            compression => compression.unwrap_or(Compression::None),
        };

        let columns = spec.schema.fields();
        let is_partition = |i: &usize| spec.partitioned_by.contains(i);
        let data_columns: Vec<usize> = (0..columns.len()).filter(|i| !is_partition(i)).collect();
        let data: SchemaRef = Arc::new(Schema::new(data_columns.iter().map(|i| Arc::clone(&columns[*i])).collect::<Vec<_>>()));

        for index in &spec.partitioned_by {
            cells::check_type(&columns[*index], false)?;
        }

        if data_columns.is_empty() {
            return Err(Diagnostic::new(Code::UnsupportedSchema, format!("table '{}' has only partition columns", spec.name)));
        }

        format.check_sink(&data, options)?;
        let partition_names: Vec<String> = spec.partitioned_by.iter().map(|i| columns[*i].name().clone()).collect();
        let commit = CommitRule::read(options, &partition_names)?.map(|rule| (rule, Commits::default()));
        let positive = |key: &str, value: Option<Duration>, default: Duration| match value {
            Some(Duration::ZERO) => Err(options.invalid(key, "must be greater than 0")),
            value => Ok(value.unwrap_or(default)),
        };

        let rollover = "sink.rolling-policy.rollover-interval";
        let check = "sink.rolling-policy.check-interval";
        let partitions_open_max = options.integer("sink.open-partitions-max")?.unwrap_or(64);
        if !(1..=4096).contains(&partitions_open_max) {
            return Err(options.invalid("sink.open-partitions-max", "must be between 1 and 4096"));
        }

        let file_bytes = options.bytes("sink.rolling-policy.file-size")?.unwrap_or(128 << 20);
        if file_bytes == 0 {
            return Err(options.invalid("sink.rolling-policy.file-size", "must be greater than 0"));
        }

        let shared = Shared {
            table: spec.name.to_owned(),
            destination: match client {
                Some(client) => Box::new(Bucket::new(client, !format.is_append_only())),
                None => Box::new(Folder::new(spec.name, path, partition_names.len())),
            },
            data,
            data_columns,
            partition_columns: spec.partitioned_by.clone(),
            partition_names,
            default_name: options.text("partition.default-name").unwrap_or(partition::DEFAULT_NAME).to_owned(),
            partitions_open_max: partitions_open_max as usize,
            format,
            compression,
            file_bytes,
            rollover_interval: positive(rollover, options.duration(rollover)?, Duration::from_secs(30 * 60))?,
            check_interval: positive(check, options.duration(check)?, Duration::from_secs(60))?,
            commit,
            allows_partial_commits: options.bool(PARTIAL_COMMITS)?.unwrap_or(false),
            held: HeldPieces::default(),
            run: run_name(),
            checkpoints: OnceLock::new(),
            resumed_version: AtomicU64::new(0),
            files: AtomicU64::new(0),
            started: Instant::now(),
        };
        Ok(Arc::new(Self { shared: Arc::new(shared) }))
    }

    fn may_hold_back(&self) -> bool {
        // Appended rows are final; only a changelog has totals that are corrected later.
        !self.shared.format.is_append_only() && !self.shared.allows_partial_commits
    }
}

/// A unique run name, from the start time and the process id.
fn run_name() -> String {
    let since_1970 = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    // Two sinks of one job may be planned in the same microsecond.
    static SINKS: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
    let number = SINKS.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    format!("{:x}{:x}{number:x}", since_1970.as_micros(), std::process::id())
}

impl PlannedSink for FileSink {
    fn target(&self) -> Option<String> {
        Some(format!("folder '{}'", self.shared.destination.root().display()))
    }

    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        // A success file would have to wait for the cores of other workers.
        capabilities.supports_workers = self.shared.commit.is_none();
        capabilities.folder = self.shared.destination.folder();
        capabilities.may_hold_back = self.may_hold_back();
        capabilities.two_phase_commit = Some(self);
        capabilities.commit_recovery = Some(self);
        capabilities.may_start_offline = capabilities.folder.is_none();
        capabilities.commits_without_version = true;
    }

    fn accepts(&self, mode: ChangelogMode) -> bool {
        match mode {
            ChangelogMode::Append => true,
            ChangelogMode::Retract => !self.shared.format.is_append_only(),
            // Without old images a reader of the files could not retract rows.
            ChangelogMode::Upsert => false,
        }
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        if let Some(checkpoints) = &run.checkpoints {
            self.shared.resumed_version.store(checkpoints.version, Ordering::Relaxed);
        }
        self.shared.destination.begin(run)
    }

    fn end(&self) {
        self.shared.destination.end();
    }

    fn status(&self) -> ConnectorStatus {
        self.shared.destination.status()
    }

    fn open(&self, init: CoreInit, schema: SchemaRef, mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        let columns = self.shared.data_columns.len() + self.shared.partition_columns.len();
        if schema.fields().len() != columns || !self.accepts(mode) {
            return Err(Diagnostic::new(
                Code::Internal,
                format!("table '{}': the plan does not match the sink's schema", self.shared.table),
            ));
        }

        if let Some((_, commits)) = &self.shared.commit {
            commits.join(usize::from(init.core.0), init.cores);
        }
        self.shared.destination.open();

        Ok(Box::new(Writer {
            shared: Arc::clone(&self.shared),
            core: usize::from(init.core.0),
            open: BTreeMap::new(),
            closed: Vec::new(),
            version: self.shared.resumed_version.load(Ordering::Relaxed) + 1,
            writes: 0,
            watermark: Watermark::MIN,
            checked: Instant::now(),
            has_failed: false,
        }))
    }
}

impl TwoPhaseCommit for FileSink {
    fn checkpoint_obstacle(&self) -> Option<Diagnostic> {
        self.shared.commit.as_ref()?;
        let message = format!("table '{}': partition success files are not supported with checkpoints", self.shared.table);
        let error = Diagnostic::new(Code::CheckpointUnsupported, message);
        Some(error.hint("remove the 'sink.partition-commit.*' options, or disable checkpoints"))
    }

    fn begin_checkpoints(&self, job: &str, run: u64) -> Result<bool> {
        let shared = &self.shared;
        self.checkpoint_obstacle().map_or(Ok(()), Err)?;
        // Two sinks of one job may write to one table.
        shared.checkpoints.get_or_init(|| Checkpoints { job: job.to_owned(), run, name: format!("{job}-{run}-{}", shared.run) });
        Ok(true)
    }

    fn piece_bytes(&self, pieces: &[String]) -> u64 {
        self.shared.destination.piece_bytes(pieces)
    }

    fn holds_back(&self, pieces: &[String]) -> Result<bool> {
        if self.may_hold_back() { self.shared.held.hold(&self.shared.table, pieces).map(|()| true) } else { Ok(false) }
    }

    fn remove_uncommitted(&self) -> Result<()> {
        let Some(own) = self.shared.checkpoints.get() else { return Ok(()) };
        self.shared.destination.remove_uncommitted(&own.job, own.run, &self.shared.held.pieces())
    }

    fn commit(&self, _version: u64, pieces: &[String]) -> Result<()> {
        if pieces.is_empty() {
            return Ok(());
        }
        self.shared.held.release();
        self.shared.destination.commit(self.shared.checkpoints.get().map(|own| own.job.as_str()), pieces)
    }
}

impl CommitRecovery for FileSink {
    fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        self.shared.destination.commit_earlier(earlier, pieces)
    }

    fn take_missing_output(&self) -> Option<Diagnostic> {
        self.shared.destination.take_missing_output()
    }

    fn published_version(&self, run: &JobRun) -> Result<Option<u64>> {
        let Some(RunCheckpoints { job, .. }) = &run.checkpoints else { return Ok(None) };
        self.shared.destination.published_version(job).map(Some)
    }

    fn remove_uncommitted_of(&self, job: &str) -> Result<()> {
        self.shared.destination.remove_uncommitted_of(job)
    }
}

/// A partition with a part file.
struct OpenPart {
    part: PartFile,
    /// Its final name.
    path: PathBuf,
    /// When the partition is complete, by the clock of its rule.
    due_us: i64,
    /// The number of the write that used it last.
    used: u64,
}

struct Writer {
    shared: Arc<Shared>,
    core: usize,
    /// By folder.
    open: BTreeMap<PathBuf, OpenPart>,
    /// The pieces of closed parts, which wait for a checkpoint.
    closed: Vec<String>,
    /// The checkpoint that will publish the current parts.
    version: u64,
    writes: u64,
    watermark: Watermark,
    checked: Instant,
    has_failed: bool,
}

impl Writer {
    /// Runs a step; after a failure all later steps fail too, and unfinished files are removed.
    fn guarded<T>(&mut self, step: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.has_failed {
            return Err(Diagnostic::new(Code::SinkPoisoned, format!("table '{}': an earlier write failed", self.shared.table)));
        }

        let answer = step(self);
        if answer.is_err() {
            self.has_failed = true;
            self.open.clear();
        }

        answer
    }

    fn write_part(&mut self, values: &[Option<String>], rows: &RecordBatch, kinds: Option<&[RowKind]>) -> Result<()> {
        let shared = Arc::clone(&self.shared);
        let mut folder = shared.destination.root().to_owned();
        let is_on_azure = Service::of_canonical_url(&folder.to_string_lossy()) == Some(Service::Azure);
        let escape = if is_on_azure { partition::escape_for_azure } else { partition::escape };
        for (name, value) in shared.partition_names.iter().zip(values) {
            let value = value.as_deref().filter(|v| !v.is_empty()).map_or_else(|| shared.default_name.clone(), escape);
            folder.push(format!("{}={value}", partition::escape_column(name)));
        }
        self.writes += 1;

        if !self.open.contains_key(&folder) {
            if self.open.len() >= shared.partitions_open_max {
                let oldest = self.open.iter().min_by_key(|(_, open)| open.used).map(|(folder, _)| folder.clone());
                oldest.map_or(Ok(()), |folder| self.close(&folder))?;
            }

            let due_us = match &shared.commit {
                Some((rule, commits)) => commits.expect(&folder, rule.due_us(&shared.partition_names, values, self.wall_us())?),
                None => i64::MAX,
            };

            // Counted over all writers of the table: several statements may write it on one core.
            let number = shared.files.fetch_add(1, Ordering::Relaxed);
            let core = self.core;
            let extension = shared.extension();
            let name = match shared.checkpoints.get() {
                Some(checkpoints) => format!("part-{}-{core}-{number}-v{}{extension}", checkpoints.name, self.version),
                None => format!("part-{}-{core}-{number}{extension}", shared.run),
            };
            let (local_folder, local_name) = shared.destination.local_name(&folder, &name)?;
            let part = PartFile::create(&local_folder, &local_name, &shared.format, &shared.data, shared.compression)?;
            self.open.insert(folder.clone(), OpenPart { part, path: folder.join(name), due_us, used: 0 });
        }

        let Some(open) = self.open.get_mut(&folder) else {
            return Err(Diagnostic::internal(format!("partition '{}' is not open", folder.display())));
        };

        open.used = self.writes;
        open.part.write(rows, kinds)?;
        if open.part.size_bytes() >= shared.file_bytes { self.close(&folder) } else { Ok(()) }
    }

    fn close(&mut self, folder: &PathBuf) -> Result<()> {
        let Some(open) = self.open.remove(folder) else { return Ok(()) };
        if self.shared.checkpoints.get().is_none() {
            return self.shared.destination.publish(open.part, &open.path);
        }
        self.closed.push(self.shared.destination.prepare(open.part, &open.path)?);
        Ok(())
    }

    fn close_where(&mut self, is_due: impl Fn(&OpenPart) -> bool) -> Result<()> {
        let due: Vec<PathBuf> = self.open.iter().filter(|(_, open)| is_due(open)).map(|(folder, _)| folder.clone()).collect();
        due.iter().try_for_each(|folder| self.close(folder))
    }

    /// The wall clock of process-time commits: µs since the sink was created.
    fn wall_us(&self) -> i64 {
        i64::try_from(self.shared.started.elapsed().as_micros()).unwrap_or(i64::MAX)
    }

    fn commit(&mut self, clock_us: i64) -> Result<()> {
        let shared = Arc::clone(&self.shared);
        let Some((rule, commits)) = &shared.commit else { return Ok(()) };
        self.close_where(|open| open.due_us <= clock_us)?;
        commits.pass(self.core, clock_us, &|folder| shared.destination.create_empty(&folder.join(&rule.success_file)))
    }

    /// Splits rows by partition and writes each share.
    fn write_partitioned(&mut self, changes: &Changes) -> Result<()> {
        let shared = Arc::clone(&self.shared);
        let schema = changes.rows.schema();
        let columns = shared.partition_columns.iter().map(|i| Cells::new(schema.field(*i), changes.rows.column(*i)));
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let mut shares: BTreeMap<Vec<Option<String>>, Vec<u32>> = BTreeMap::new();

        // Adjacent rows usually share a partition, so its name is built once per run of rows.
        let runs = arrow::compute::partition(project(&changes.rows, &shared.partition_columns)?.columns());
        let runs = runs.map_or_else(|_| (0..changes.rows.num_rows()).map(|row| row..row + 1).collect(), |runs| runs.ranges());
        for run in runs {
            let row = run.start;
            let value = |cells: &Cells| {
                let mut text = String::new();
                cells.write_text(row, TimestampStandard::Sql, &mut text);
                text
            };
            let values: Vec<_> = columns.iter().map(|cells| (!cells.is_null(row)).then(|| value(cells))).collect();
            shares.entry(values).or_default().extend(row as u32..run.end as u32);
        }

        let data = project(&changes.rows, &shared.data_columns)?;
        for (values, rows) in shares {
            let kinds: Option<Vec<RowKind>> =
                changes.kinds.as_ref().map(|kinds| rows.iter().map(|row| kinds[*row as usize]).collect());
            let share = arrow::compute::take_record_batch(&data, &UInt32Array::from(rows))
                .map_err(|e| Diagnostic::internal(format!("table '{}': {e}", shared.table)))?;
            self.write_part(&values, &share, kinds.as_deref())?;
        }

        Ok(())
    }
}

/// Some columns of a batch.
fn project(rows: &RecordBatch, columns: &[usize]) -> Result<RecordBatch> {
    rows.project(columns).map_err(|e| Diagnostic::internal(format!("cannot select the sink's columns: {e}")))
}

impl Shared {
    fn extension(&self) -> String {
        let format = match self.format.kind {
            FormatKind::Json(_) | FormatKind::DebeziumJson(_) | FormatKind::ChangelogJson(_) => ".json",
            FormatKind::Csv(_) => ".csv",
            FormatKind::Parquet(_) => ".parquet",
            FormatKind::Raw => "",
        };

        let compression = match self.compression {
            Compression::None => "",
            Compression::Gzip => ".gz",
            Compression::Zstd => ".zst",
        };
        format!("{format}{compression}")
    }
}

impl SinkWriter for Writer {
    fn write(&mut self, _epoch: Epoch, changes: &Changes) -> Result<()> {
        self.guarded(|writer| {
            if changes.rows.num_rows() == 0 {
                return Ok(());
            }
            if writer.shared.partition_columns.is_empty() {
                writer.write_part(&[], &changes.rows, changes.kinds.as_deref())
            } else {
                writer.write_partitioned(changes)
            }
        })
    }

    fn watermark(&mut self, watermark: Watermark) -> Result<()> {
        self.watermark = self.watermark.max(watermark);
        Ok(())
    }

    fn end_epoch(&mut self, _epoch: Epoch) -> Result<()> {
        self.guarded(|writer| {
            if writer.checked.elapsed() >= writer.shared.check_interval.min(writer.shared.rollover_interval) {
                writer.checked = Instant::now();
                let interval = writer.shared.rollover_interval;
                writer.close_where(|open| open.part.opened().elapsed() >= interval)?;
            }

            let clock_us = match writer.shared.commit.as_ref().map(|(rule, _)| &rule.trigger) {
                Some(Trigger::PartitionTime { .. }) => writer.watermark.0,
                Some(Trigger::ProcessTime) => writer.wall_us(),
                None => return Ok(()),
            };

            // The end of the input completes partitions only in `finish`.
            writer.commit(clock_us.min(i64::MAX - 1))
        })
    }

    fn prepare(&mut self) -> Result<Vec<String>> {
        self.guarded(|writer| {
            writer.close_where(|_| true)?;
            writer.version += 1;
            Ok(std::mem::take(&mut writer.closed))
        })
    }

    fn finish(&mut self) -> Result<()> {
        self.guarded(|writer| {
            writer.close_where(|_| true)?;
            writer.commit(i64::MAX)
        })
    }
}
