//! Reads files. A file (in Parquet a row group) is a split and is read by one core, from its start to its end; see [`assignment`].
//!
//! A file is not cut into several splits: its rows keep their order, so that which rows are late does not depend on the number of cores.

use std::collections::{HashSet, VecDeque};
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arrow::array::{
    ArrayRef, Int64Array, RecordBatch, RecordBatchOptions, StringArray, TimestampMicrosecondArray, new_null_array,
};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use serde_json::Value;

use super::assignment;
use super::compression::{self, Compression};
use super::known::{KnownFiles, name_of};
use super::listing::{FileInfo, Pattern, stat_file};
use super::parquet;
use super::partition;
use super::place::{LeftOut, Places, Traits};
use crate::batch::Weights;
use crate::connect::lookup::Snapshot;
use crate::connect::{
    CoreInit, JobRun, Position, Rejected, Ring, Source, SourceBatch, SourceEvent, SourcePoll, SourceReader, SourceRef, TableSpec,
};
use crate::error::record::with_values;
use crate::error::{Code, Diagnostic, Result};
use crate::format::{Decoder, Format, FormatKind, TextOptions};
use crate::ids::SplitId;

/// Bytes per read.
const BLOCK_BYTES: usize = 256 * 1024;
/// A poll returns what it has after this long.
const POLL_TIME: Duration = Duration::from_millis(50);
/// How many splits a core has open at once when some are held because they are ahead in event time. With more, one is read
/// although it is held: otherwise splits that haven't been started would keep all others waiting.
const OPEN_SPLITS_MAX: usize = 64;
/// A poll returns what it has after this many bad records.
const REJECTIONS_MAX: usize = 1024;

/// Where a column of the source comes from.
#[derive(Clone, Debug, PartialEq)]
enum ColumnOrigin {
    /// This column of the decoded batch.
    Data(usize),
    /// The part `name=value` of the file's path.
    Partition(String),
    /// `file.path`
    Path,
    /// `file.name`
    Name,
    /// `file.size`
    Size,
    /// `file.modification-time`
    ModificationTime,
    /// `file.line`
    Line,
    /// [`super::FILE_RECORD`] in a format that doesn't provide it.
    Nothing,
}

/// The planned source; see [`super::SPEC`].
#[derive(Debug)]
pub struct FileSource {
    shared: Arc<Shared>,
    /// Whether the job has several workers.
    has_peers: AtomicBool,
    /// Whether readers take their splits from a checkpoint instead of the listing.
    is_resumed: AtomicBool,
}

/// State shared by all readers.
#[derive(Clone, Debug)]
struct Shared {
    table: String,
    pattern: Pattern,
    schema: SchemaRef,
    origins: Vec<ColumnOrigin>,
    /// The columns that come from the files' content.
    data: SchemaRef,
    declared: SchemaRef,
    format: Format,
    text: TextOptions,
    compression: Option<Compression>,
    monitor_interval: Option<Duration>,
    /// The value in a path that stands for NULL.
    default_name: String,
    /// Listed once, by the first caller, so that all cores divide the same files.
    splits: OnceLock<Result<Vec<Split>>>,
}

/// A part of the input that is read in order.
#[derive(Clone, Debug)]
pub struct Split {
    pub(super) file: Arc<FileInfo>,
    /// The row group, in Parquet.
    pub(super) group: Option<usize>,
    /// Its share of the file's bytes, for spreading and progress.
    bytes: u64,
    /// Corruption detected when the file was discovered.
    damage: Option<Damage>,
}

impl FileSource {
    /// Plans a source.
    pub fn plan(spec: &TableSpec<'_>) -> Result<SourceRef> {
        let options = spec.options;
        // A table may be both read and written, so sink options are accepted but unused.
        super::pass_over(options, &["sink.", "partition."]);
        let path = options.required("path")?;
        let is_recursive = options.bool("source.recursive")?.unwrap_or(true);
        let pattern = Pattern::parse(path, is_recursive).map_err(|reason| options.invalid("path", reason))?;
        let format = Format::read(options)?;
        let text = TextOptions::read(options, &format)?;
        let compression = options.choice("compression", compression::WORDS)?.and_then(Compression::from_word);
        let monitor_interval = options.duration("source.monitor-interval")?;
        if monitor_interval.is_some_and(|interval| interval < Duration::from_millis(1)) {
            return Err(options.invalid("source.monitor-interval", "must be at least 1 ms"));
        }
        let partitions: Vec<&str> = spec.partitioned_by.iter().map(|i| spec.physical.field(*i).name().as_str()).collect();
        let mut origins = Vec::with_capacity(spec.schema.fields().len());
        let mut data = Vec::new();
        for (index, field) in spec.schema.fields().iter().enumerate() {
            let metadata = spec.metadata.iter().find(|(i, _)| *i == index).map(|(_, key)| key.as_str());
            origins.push(match metadata {
                Some(super::FILE_RECORD) if format.keeps_records() => {
                    data.push(crate::format::record_field(field));
                    ColumnOrigin::Data(data.len() - 1)
                }
                Some(super::FILE_RECORD) => ColumnOrigin::Nothing,
                Some(key) => metadata_origin(key, field.data_type())
                    .map_err(|reason| Diagnostic::new(Code::UnsupportedSchema, format!("column '{}': {reason}", field.name())))?,
                None if partitions.contains(&field.name().as_str()) => ColumnOrigin::Partition(field.name().clone()),
                None => {
                    data.push(Arc::clone(field));
                    ColumnOrigin::Data(data.len() - 1)
                }
            });
        }
        let in_files = spec.physical.fields().iter().filter(|f| !partitions.contains(&f.name().as_str())).cloned();
        let shared = Shared {
            table: spec.name.to_owned(),
            pattern,
            schema: Arc::clone(&spec.schema),
            origins,
            data: Arc::new(Schema::new(data)),
            declared: Arc::new(Schema::new(in_files.collect::<Vec<_>>())),
            format,
            text,
            compression,
            monitor_interval,
            default_name: options.text("partition.default-name").unwrap_or(partition::DEFAULT_NAME).to_owned(),
            splits: OnceLock::new(),
        };
        // Reject columns that the format doesn't support at planning time, not when the first file is opened.
        if !matches!(shared.format.kind, FormatKind::Parquet(_)) {
            shared.text.decoder(&shared.format, &shared.data, &shared.declared)?;
        } else if compression.is_some_and(|c| c != Compression::None) {
            return Err(options.invalid("compression", "does not go with Parquet, which compresses inside"));
        }
        Ok(Self::from_shared(shared))
    }

    fn from_shared(shared: Shared) -> SourceRef {
        Arc::new(Self { shared: Arc::new(shared), has_peers: AtomicBool::new(false), is_resumed: AtomicBool::new(false) })
    }
}

fn metadata_origin(key: &str, data_type: &DataType) -> std::result::Result<ColumnOrigin, String> {
    let is_text = matches!(data_type, DataType::Utf8 | DataType::Utf8View | DataType::LargeUtf8);
    let (origin, fits, wanted) = match key {
        "file.path" => (ColumnOrigin::Path, is_text, "STRING"),
        "file.name" => (ColumnOrigin::Name, is_text, "STRING"),
        "file.size" => (ColumnOrigin::Size, *data_type == DataType::Int64, "BIGINT"),
        "file.line" => (ColumnOrigin::Line, *data_type == DataType::Int64, "BIGINT"),
        "file.modification-time" => {
            (ColumnOrigin::ModificationTime, matches!(data_type, DataType::Timestamp(_, Some(_))), "TIMESTAMP_LTZ(3)")
        }
        _ => {
            let keys: Vec<_> = super::SPEC.metadata.iter().map(|(key, _)| *key).collect();
            return Err(format!("files have no metadata '{key}'; there are: {}", keys.join(", ")));
        }
    };
    if fits { Ok(origin) } else { Err(format!("metadata '{key}' needs a column of type {wanted}")) }
}

impl Shared {
    /// The initial splits, sorted by path; a split's id is its index.
    fn splits(&self) -> Result<&[Split]> {
        let list = || -> Result<Vec<Split>> {
            let files = self.pattern.list()?;
            if files.is_empty() && self.pattern.is_glob() && self.monitor_interval.is_none() {
                return Err(self.pattern.not_found());
            }
            let splits = files.into_iter().map(|file| self.splits_of(file));
            Ok(splits.collect::<Result<Vec<_>>>()?.into_iter().flatten().collect())
        };
        match self.splits.get_or_init(list) {
            Ok(splits) => Ok(splits),
            Err(error) => Err(error.clone()),
        }
    }
}

impl Shared {
    fn traits(&self) -> Traits {
        let has_tombstones = matches!(self.format.kind, FormatKind::DebeziumJson(_));
        Traits { is_watched: self.monitor_interval.is_some(), has_tombstones }
    }

    fn splits_of(&self, file: FileInfo) -> Result<Vec<Split>> {
        let file = Arc::new(file);
        if !matches!(self.format.kind, FormatKind::Parquet(_)) {
            return Ok(vec![Split { bytes: file.size, file, group: None, damage: None }]);
        }
        match parquet::row_groups(&file.path) {
            Ok(groups) => {
                let split = |(group, bytes)| Split { bytes, file: Arc::clone(&file), group: Some(group), damage: None };
                Ok(groups.into_iter().enumerate().map(split).collect())
            }
            Err(Failure::Damaged(damage)) => Ok(vec![Split { bytes: file.size, file, group: None, damage: Some(damage) }]),
            Err(Failure::Other(error)) => Err(error),
        }
    }
}

impl Source for FileSource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.shared.schema)
    }

    fn is_bounded(&self) -> bool {
        self.shared.monitor_interval.is_none()
    }

    fn is_append_only(&self) -> bool {
        self.shared.format.is_append_only()
    }

    fn ring(&self) -> Ring {
        Ring::Io
    }

    fn bytes_hint(&self) -> Option<u64> {
        self.shared.splits().ok().map(|splits| splits.iter().map(|s| s.bytes).sum())
    }

    fn snapshot(&self) -> Result<Option<Snapshot>> {
        let mut version = DefaultHasher::new();
        for file in self.shared.pattern.list()? {
            (file.path, file.size, file.modified_us, file.changed_us, file.identity).hash(&mut version);
        }
        let shared = Shared { splits: OnceLock::new(), ..Shared::clone(&self.shared) };
        Ok(Some(Snapshot { version: version.finish(), source: Self::from_shared(shared) }))
    }

    fn is_resumable(&self) -> bool {
        true
    }

    fn supports_workers(&self) -> bool {
        true
    }

    fn input_digest(&self) -> Option<u64> {
        if !self.is_bounded() || self.is_resumed.load(Ordering::Relaxed) {
            return None;
        }
        self.shared.splits().ok().map(assignment::digest)
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.has_peers.store(run.workers() > 1, Ordering::Relaxed);
        Ok(())
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        let splits = self.shared.splits()?;
        let mut reader = self.reader(init, splits);
        if let Some(watch) = &mut reader.watch {
            for split in splits.iter().filter(|split| split.group.is_none_or(|group| group == 0)) {
                watch.known.see(&split.file, false);
            }
            watch.known.end_look();
        }
        Ok(Box::new(reader))
    }

    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        self.is_resumed.store(true, Ordering::Relaxed);
        let mut reader = self.reader(init, &[]);
        if let Some(watch) = &mut reader.watch {
            (watch.known, watch.next_id) = KnownFiles::resume(position, init)?;
            // The next scan of the folder finds all other files, however many there are.
            reader.resume_at(position, &self.shared.splits_left(position)?)?;
        } else {
            let splits = match self.shared.splits() {
                Err(_) if Places::are_done(position) => &[],
                splits => splits?,
            };
            reader.resume_at(position, splits)?;
        }
        Ok(Box::new(reader))
    }
}

impl FileSource {
    fn reader(&self, init: CoreInit, splits: &[Split]) -> Reader {
        let shared = Arc::clone(&self.shared);
        let core = usize::from(init.core.0);
        let owners = if self.has_peers.load(Ordering::Relaxed) {
            splits.iter().map(|split| assignment::hashed_owner(split, !self.is_bounded(), init.cores)).collect()
        } else {
            assignment::spread(&splits.iter().map(|split| split.bytes).collect::<Vec<_>>(), init.cores)
        };
        let mine = splits.iter().enumerate().filter(|(i, _)| owners[*i] == core).map(|(i, s)| (SplitId(i as u32), s.clone()));
        let queue: VecDeque<_> = mine.collect();
        let watch = shared.monitor_interval.map(|interval| Watch {
            interval,
            known: KnownFiles::new(init),
            next_id: splits.len() + core,
            listed_at: None,
        });
        Reader {
            spare: Vec::new(),
            aside: Vec::new(),
            held: Vec::new(),
            has_failed: false,
            announce: queue.iter().map(|(id, _)| *id).collect(),
            places: Places::new(&queue, shared.traits()),
            queue,
            current: None,
            block: vec![0; BLOCK_BYTES],
            read_bytes: Arc::default(),
            watch,
            init,
            shared,
        }
    }
}

/// A core's state for discovering new files.
struct Watch {
    /// How often the folder is scanned.
    interval: Duration,
    known: KnownFiles,
    /// The number of the next split that this core finds; it grows by the number of cores, so that ids are unique across cores.
    next_id: usize,
    listed_at: Option<Instant>,
}

/// A file that is being read.
struct OpenFile {
    id: SplitId,
    file: Arc<FileInfo>,
    /// Rows and bad records that another run has delivered, and which are skipped.
    passed_over: LeftOut,
    content: Box<dyn Read + Send>,
    content_bytes: u64,
    compression: Compression,
    decoder: Box<dyn Decoder>,
}

/// A split that is being read.
enum Current {
    Text(OpenFile),
    Group { id: SplitId, split: Split, reader: Box<parquet::GroupReader> },
}

impl Current {
    fn id(&self) -> SplitId {
        match self {
            Self::Text(file) => file.id,
            Self::Group { id, .. } => *id,
        }
    }

    fn file(&self) -> &FileInfo {
        match self {
            Self::Text(open) => &open.file,
            Self::Group { split, .. } => &split.file,
        }
    }
}

struct Reader {
    shared: Arc<Shared>,
    init: CoreInit,
    announce: Vec<SplitId>,
    places: Places,
    queue: VecDeque<(SplitId, Split)>,
    current: Option<Current>,
    /// Open splits that are held; at most [`OPEN_SPLITS_MAX`] with the current one.
    aside: Vec<Current>,
    /// The paused splits, in ascending order.
    held: Vec<SplitId>,
    /// Decoders of finished files, for reuse.
    spare: Vec<Box<dyn Decoder>>,
    has_failed: bool,
    block: Vec<u8>,
    read_bytes: Arc<AtomicU64>,
    /// Set if the folder is watched.
    watch: Option<Watch>,
}

impl SourceReader for Reader {
    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if self.has_failed {
            return Err(Diagnostic::new(
                Code::Internal,
                format!("table '{}': a file reader is used after its error", self.shared.table),
            ));
        }
        let first = out.len();
        let answer = self.try_poll(rows_max, out);
        self.has_failed = answer.is_err();
        self.places.note(&out[first..]);
        answer
    }

    fn hold(&mut self, splits: &[SplitId]) {
        self.held = splits.to_vec();
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        self.places.drain_changes(changed);
        if let Some(watch) = &mut self.watch {
            watch.known.drain_changes(watch.next_id, changed);
        }
    }

    fn split_name(&self, split: SplitId) -> Option<String> {
        let begun = self.current.iter().chain(&self.aside).find(|current| current.id() == split).map(Current::file);
        let waiting = || self.queue.iter().find(|(id, _)| *id == split).map(|(_, split)| &*split.file);
        begun.or_else(waiting).map(|file| file.path.display().to_string())
    }

    fn bytes_read(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }
}

/// How many rows and bad records wait in events.
fn rows_in(events: &[SourceEvent]) -> usize {
    let rows = events.iter().map(|event| match event {
        SourceEvent::Rows(batch) => batch.rows.num_rows() + batch.rejected.len(),
        SourceEvent::SplitOpened(_) | SourceEvent::SplitFinished(_) => 0,
    });
    rows.sum()
}

impl Reader {
    /// Resumes at a previous run's position. `splits`: those that exist now.
    fn resume_at(&mut self, position: &Position, splits: &[Split]) -> Result<()> {
        let (places, queue) = Places::resume(position, splits, self.shared.traits())?;
        self.announce = queue.iter().map(|(id, _)| *id).collect();
        (self.places, self.queue) = (places, queue);
        Ok(())
    }

    fn try_poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        let started = Instant::now();
        out.extend(self.announce.drain(..).map(SourceEvent::SplitOpened));
        self.put_aside();
        loop {
            let Some(current) = self.current.take().or_else(|| self.free_aside().map(|at| self.aside.swap_remove(at))) else {
                let Some((id, split)) = self.queue.pop_front() else {
                    return match (&self.watch, self.aside.is_empty()) {
                        (Some(_), _) => self.discover_files(out),
                        (None, true) => Ok(SourcePoll::Finished),
                        (None, false) => Ok(SourcePoll::Idle),
                    };
                };
                self.begin(id, split, out)?;
                if self.current.is_none() && (rows_in(out) >= rows_max || started.elapsed() > POLL_TIME) {
                    return Ok(SourcePoll::More);
                }
                continue;
            };
            match current {
                Current::Text(file) => {
                    self.read_block(file, out)?;
                    let Some(Current::Text(file)) = &mut self.current else {
                        // Also bound the total over many small files.
                        if rows_in(out) >= rows_max || started.elapsed() > POLL_TIME {
                            return Ok(SourcePoll::More);
                        }
                        continue;
                    };
                    let is_enough = file.decoder.rows() >= rows_max || file.decoder.rejections() >= REJECTIONS_MAX;
                    if is_enough || started.elapsed() > POLL_TIME {
                        self.shared.deliver(file, out)?;
                        return Ok(SourcePoll::More);
                    }
                }
                Current::Group { id, split, mut reader } => {
                    let decoded = match reader.next() {
                        Ok(Some(decoded)) => decoded,
                        Ok(None) => {
                            self.read_bytes.fetch_add(split.bytes, Ordering::Relaxed);
                            out.push(SourceEvent::SplitFinished(id));
                            continue;
                        }
                        Err(Failure::Damaged(damage)) => {
                            self.abandon_split(id, &split, damage, Some(reader.row()), out);
                            return Ok(SourcePoll::More);
                        }
                        Err(Failure::Other(error)) => return Err(error),
                    };
                    let decoded = self.places.begun(id).leave_out(decoded);
                    let rows = self.shared.assemble(&decoded.rows, &decoded.lines, &split.file)?;
                    let batch = SourceBatch { split: id, rows, weights: decoded.weights, rejected: decoded.rejected };
                    out.push(SourceEvent::Rows(batch));
                    self.current = Some(Current::Group { id, split, reader });
                    return Ok(SourcePoll::More);
                }
            }
        }
    }

    /// A parked split that is no longer held.
    fn free_aside(&self) -> Option<usize> {
        self.aside.iter().position(|split| self.held.binary_search_by_key(&split.id().0, |held| held.0).is_err())
    }

    /// Switches from a held split to another, if there is one. The last poll has delivered everything that was decoded.
    fn put_aside(&mut self) {
        let Some(current) = self.current.take() else { return };
        if self.held.binary_search_by_key(&current.id().0, |held| held.0).is_err() {
            self.current = Some(current);
        } else if let Some(free) = self.free_aside() {
            self.current = Some(std::mem::replace(&mut self.aside[free], current));
        } else if self.aside.len() + 1 < OPEN_SPLITS_MAX || self.queue.is_empty() {
            self.aside.push(current);
        } else {
            self.current = Some(current);
        }
    }

    /// Opens a split, even if its file was renamed since discovery.
    fn begin(&mut self, id: SplitId, split: Split, out: &mut Vec<SourceEvent>) -> Result<()> {
        let Err(error) = self.open_split(id, split.clone(), out) else { return Ok(()) };
        if error.code != Code::PathNotFound {
            return Err(error);
        }
        match self.shared.renamed(split.file.identity) {
            Ok(Some(file)) => self.open_split(id, Split { file: Arc::new(file), ..split }, out),
            Ok(None) | Err(_) => Err(error),
        }
    }

    fn open_split(&mut self, id: SplitId, split: Split, out: &mut Vec<SourceEvent>) -> Result<()> {
        if let Some(damage) = split.damage.clone() {
            self.abandon_split(id, &split, damage, None, out);
            return Ok(());
        }
        let path = &split.file.path;
        if let Some(group) = split.group {
            match parquet::GroupReader::open(path, group, &self.shared.data) {
                Ok(reader) => self.current = Some(Current::Group { id, split, reader: Box::new(reader) }),
                Err(Failure::Damaged(damage)) => self.abandon_split(id, &split, damage, None, out),
                Err(Failure::Other(error)) => return Err(error),
            }
            return Ok(());
        }
        let compression = self.shared.compression.unwrap_or_else(|| Compression::of_name(path));
        let content = File::open(path).and_then(|file| compression.reader(file, Arc::clone(&self.read_bytes)));
        let content = match content.map_err(|e| read_error(path, compression, &e)) {
            Ok(content) => content,
            Err(Failure::Damaged(damage)) => {
                self.abandon_split(id, &split, damage, None, out);
                return Ok(());
            }
            Err(Failure::Other(error)) => return Err(error),
        };
        let mut decoder = match self.spare.pop() {
            Some(decoder) => decoder,
            None => self.shared.text.decoder(&self.shared.format, &self.shared.data, &self.shared.declared)?,
        };
        decoder.begin(&path.display().to_string());
        let passed_over = std::mem::take(self.places.begun(id));
        let file = OpenFile { id, file: split.file, passed_over, content, content_bytes: 0, compression, decoder };
        self.current = Some(Current::Text(file));
        Ok(())
    }

    /// The rest of a split can't be read: that counts as one bad record, under the table's policy, and ends the split.
    fn abandon_split(&self, id: SplitId, split: &Split, damage: Damage, row: Option<u64>, out: &mut Vec<SourceEvent>) {
        self.read_bytes.fetch_add(split.bytes, Ordering::Relaxed);
        let rejected = Rejected {
            code: Code::CorruptFile,
            message: damage.message,
            origin: split.file.path.display().to_string(),
            position: row,
            raw: String::new(),
        };
        out.push(SourceEvent::Rows(SourceBatch {
            split: id,
            rows: RecordBatch::new_empty(Arc::clone(&self.shared.schema)),
            weights: Weights::Ones(0),
            rejected: vec![rejected],
        }));
        out.push(SourceEvent::SplitFinished(id));
    }

    /// Reads the next block; at end of file, delivers the remaining rows.
    fn read_block(&mut self, mut file: OpenFile, out: &mut Vec<SourceEvent>) -> Result<()> {
        let n = loop {
            match file.content.read(&mut self.block) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => match read_error(&file.file.path, file.compression, &e) {
                    Failure::Other(error) => return Err(error),
                    Failure::Damaged(damage) => {
                        // Complete records are kept; the one that is cut off isn't.
                        file.decoder.break_off(Code::CorruptFile, damage.message);
                        return self.end_file(file, out);
                    }
                },
                Ok(n) => break n,
            }
        };
        if n > 0 {
            file.content_bytes += n as u64;
            file.decoder.push(&self.block[..n]);
            self.current = Some(Current::Text(file));
            return Ok(());
        }
        if file.compression == Compression::None && file.content_bytes < file.file.size {
            let (path, read, size) = (file.file.path.display(), file.content_bytes, file.file.size);
            let message = format!("file '{path}' became shorter while it was read: {read} of {size} bytes are left");
            return Err(Diagnostic::new(Code::CorruptFile, message)
                .hint("write files under another name and rename them when they are complete"));
        }
        file.decoder.end();
        self.end_file(file, out)
    }

    fn end_file(&mut self, mut file: OpenFile, out: &mut Vec<SourceEvent>) -> Result<()> {
        self.shared.deliver(&mut file, out)?;
        out.push(SourceEvent::SplitFinished(file.id));
        self.spare.push(file.decoder);
        Ok(())
    }

    fn discover_files(&mut self, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        let Some(watch) = &mut self.watch else { return Ok(SourcePoll::Finished) };
        if watch.listed_at.is_some_and(|at| at.elapsed() < watch.interval) {
            return Ok(SourcePoll::Idle);
        }
        watch.listed_at = Some(Instant::now());
        let files = self.shared.pattern.list_unless(&mut |path| watch.known.has(path))?;
        let left = self.shared.names_left(files.iter().filter_map(|file| watch.known.name_before(file)).collect())?;
        for file in files {
            // If the old name still exists, treat this as a different file: a copy or a hard link.
            let is_renamed = watch.known.name_before(&file).is_some_and(|name| !left.contains(&name));
            if !watch.known.see(&file, is_renamed) {
                continue;
            }
            for split in self.shared.splits_of(file)? {
                let id = SplitId(u32::try_from(watch.next_id).map_err(|_| {
                    Diagnostic::new(
                        Code::SourceUnavailable,
                        format!("table '{}' has had more than 2^32 splits", self.shared.table),
                    )
                })?);
                watch.next_id += self.init.cores;
                out.push(SourceEvent::SplitOpened(id));
                self.places.found(id, &split);
                self.queue.push_back((id, split));
            }
        }
        watch.known.end_look();
        Ok(if self.queue.is_empty() { SourcePoll::Idle } else { SourcePoll::More })
    }
}

impl Shared {
    /// The splits of the files that a position has yet to read, if they still exist.
    fn splits_left(&self, position: &Position) -> Result<Vec<Split>> {
        let mut splits = Vec::new();
        for (path, identity) in Places::files(position)? {
            let file = stat_file(&path)
                .map_err(|e| Diagnostic::new(Code::SourceUnavailable, format!("file '{}' can't be read: {e}", path.display())))?;
            let file = if file.is_none() { self.renamed(identity)? } else { file };
            splits.extend(file.map_or(Ok(Vec::new()), |file| self.splits_of(file))?);
        }
        Ok(splits)
    }

    /// Finds the file with this identity under its current name.
    fn renamed(&self, identity: Option<u64>) -> Result<Option<FileInfo>> {
        if identity.is_none() {
            return Ok(None);
        }
        Ok(self.pattern.list()?.into_iter().find(|file| file.identity == identity))
    }

    /// Which of these files still exist.
    fn names_left(&self, names: HashSet<u64>) -> Result<HashSet<u64>> {
        let mut left = HashSet::new();
        if !names.is_empty() {
            self.pattern.list_unless(&mut |path| {
                let name = name_of(path);
                if names.contains(&name) {
                    left.insert(name);
                }
                true
            })?;
        }
        Ok(left)
    }
}

impl Shared {
    /// Delivers all decoded rows.
    fn deliver(&self, file: &mut OpenFile, out: &mut Vec<SourceEvent>) -> Result<()> {
        if file.decoder.rows() == 0 && file.decoder.rejections() == 0 {
            return Ok(());
        }
        let decoded = file.passed_over.leave_out(file.decoder.finish()?);
        if decoded.rows.num_rows() == 0 && decoded.rejected.is_empty() {
            return Ok(());
        }
        let rows = self.assemble(&decoded.rows, &decoded.lines, &file.file)?;
        out.push(SourceEvent::Rows(SourceBatch { split: file.id, rows, weights: decoded.weights, rejected: decoded.rejected }));
        Ok(())
    }

    /// Puts decoded columns and those that are the same for a whole file in the order of the schema.
    fn assemble(&self, data: &RecordBatch, lines: &[i64], file: &FileInfo) -> Result<RecordBatch> {
        let rows = data.num_rows();
        let columns = self.schema.fields().iter().zip(&self.origins).map(|(field, origin)| -> Result<ArrayRef> {
            let text = |value: &str| -> ArrayRef { Arc::new(StringArray::from_iter_values(std::iter::repeat_n(value, rows))) };
            let built: ArrayRef = match origin {
                ColumnOrigin::Data(index) => {
                    let column = data.column(*index);
                    if rows > 0 && column.null_count() == rows {
                        self.check_path(field.name(), file)?;
                    }
                    return Ok(Arc::clone(column));
                }
                ColumnOrigin::Path => text(&file.path.display().to_string()),
                ColumnOrigin::Name => text(&file.path.file_name().unwrap_or_default().to_string_lossy()),
                ColumnOrigin::Size => Arc::new(Int64Array::from(vec![file.size as i64; rows])),
                ColumnOrigin::Line => Arc::new(Int64Array::from(lines.to_vec())),
                ColumnOrigin::Nothing => return Ok(new_null_array(field.data_type(), rows)),
                ColumnOrigin::ModificationTime => {
                    Arc::new(TimestampMicrosecondArray::from(vec![file.modified_us; rows]).with_timezone("UTC"))
                }
                ColumnOrigin::Partition(name) => return self.partition_column(field, name, file, rows),
            };
            arrow::compute::cast(&built, field.data_type())
                .map_err(|e| Diagnostic::new(Code::Internal, format!("metadata column '{}': {e}", field.name())))
        });
        let columns = columns.collect::<Result<Vec<_>>>()?;
        RecordBatch::try_new_with_options(
            Arc::clone(&self.schema),
            columns,
            &RecordBatchOptions::new().with_row_count(Some(rows)),
        )
        .map_err(|e| Diagnostic::new(Code::Internal, format!("table '{}': {e}", self.table)))
    }

    /// Refuses NULL for a column whose value is in the file's path, as pandas and Spark write it.
    fn check_path(&self, name: &str, file: &FileInfo) -> Result<()> {
        let is_default = |value: &str| value == partition::DEFAULT_NAME || value == self.default_name;
        if in_path(file, name).is_none_or(is_default) {
            return Ok(());
        }
        let message = format!("file '{}' has no value of column '{name}': it stands in its path", file.path.display());
        Err(Diagnostic::new(Code::MissingField, message)
            .hint(format!("write PARTITIONED BY ({name}) behind the table's columns")))
    }

    /// The constant column of a partition's value, which comes from the file's path.
    fn partition_column(&self, field: &arrow::datatypes::FieldRef, name: &str, file: &FileInfo, rows: usize) -> Result<ArrayRef> {
        let path = file.path.display();
        let Some(value) = in_path(file, name) else {
            return Err(Diagnostic::new(Code::MissingField, format!("file '{path}' lies in no folder '{name}=…'"))
                .hint("the table is PARTITIONED BY that column, so its value must stand in the path"));
        };
        let mut column = crate::format::columns::Column::new(field)?;
        let value = partition::unescape(value);
        for _ in 0..rows {
            if value == self.default_name && field.is_nullable() {
                column.append_null();
            } else {
                let rules = crate::format::columns::TextRules { timestamps: None, raw_bytes: true };
                column
                    .append_text(&value, rules)
                    .map_err(|flaw| Diagnostic::new(flaw.code, format!("path '{path}': {}", with_values(&flaw.message))))?;
            }
        }
        column.finish().map_err(|e| Diagnostic::new(Code::Internal, format!("partition column '{name}': {e}")))
    }
}

/// The value of a `name=value` folder in the file's path.
fn in_path<'a>(file: &'a FileInfo, name: &str) -> Option<&'a str> {
    file.path.parent()?.iter().find_map(|part| {
        let (key, value) = part.to_str()?.split_once('=')?;
        key.eq_ignore_ascii_case(name).then_some(value)
    })
}

/// Corruption in a file.
#[derive(Clone, Debug)]
pub struct Damage {
    /// One sentence, without the file's name.
    pub message: String,
}

/// Why a file can't be read.
#[derive(Debug)]
pub enum Failure {
    /// Its content is damaged: a bad record, handled by the table's error policy.
    Damaged(Damage),
    /// Anything else: the job can't continue.
    Other(Diagnostic),
}

fn read_error(path: &Path, compression: Compression, error: &io::Error) -> Failure {
    let damaged = |message: String| Failure::Damaged(Damage { message });
    let path = path.display();
    match (error.kind(), compression) {
        (io::ErrorKind::NotFound, _) => Failure::Other(
            Diagnostic::new(Code::PathNotFound, format!("file '{path}' is no longer there"))
                .hint("files must stay until they are read"),
        ),
        (io::ErrorKind::UnexpectedEof, Compression::Gzip | Compression::Zstd) => {
            damaged("the file ends in the middle of its compressed data; the record that is cut off is lost".to_owned())
        }
        (_, Compression::Gzip | Compression::Zstd) if error.raw_os_error().is_none() => damaged(format!(
            "the file can't be decompressed: {error} ('compression' = 'none' reads one that only has such a name)"
        )),
        _ => Failure::Other(Diagnostic::new(Code::SourceUnavailable, format!("file '{path}' can't be read: {error}"))),
    }
}
