//! Reads files. A file (in Parquet a row group) is a split and is read by one core, from its start to its end; see [`assignment`].
//!
//! A file is not cut into several splits: its rows keep their order, so that which rows are late does not depend on the number of cores.
//! The files of a changelog must keep their order too, so the first core reads them all.

mod assignment;
mod columns;
mod faulty;
mod growth;
mod known;
mod lull;
mod position;
mod reader;
mod ready;
mod replay;
mod rescale;
mod sharing;
mod watch;

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use arrow::datatypes::{FieldRef, Schema, SchemaRef};

use self::columns::{ColumnOrigin, metadata_origin};
use self::faulty::FaultyFiles;
use self::known::KnownFiles;
use self::lull::Lull;
use self::position::{Positions, Skip, Traits};
use self::reader::Reader;
use self::sharing::{Mailbox, Verifier};
use self::watch::Watch;
use super::compression::{self, Compression};
use super::failure::{Damage, Failure, unreadable};
use super::listing::{FileInfo, Pattern, stat_file};
use super::{ALLOW_SHORTER, parquet, partition};
use crate::connect::lookup::Snapshot;
use crate::connect::replay::Replayable;
use crate::connect::{
    ConnectorStatus, CoreInit, JobRun, KnownInput, LookupSource, PeerMessages, PlannedSource, Position, Pushdown, Resumable,
    SourceCapabilities, SourceReader, SourceRef, TableSpec,
};
use crate::error::{Code, Diagnostic, Result};
use crate::format::filter::RowFilter;
use crate::format::{Decoder, FormatKind, TableFormat, TextOptions};
use crate::ids::{CoreId, SplitId};
use crate::s3::{Access, in_parallel};

/// How many Parquet footers are requested from S3 at once.
const FOOTERS_MAX: usize = 16;

/// The planned source; see [`super::SPEC`].
#[derive(Debug)]
pub struct FileSource {
    shared: Arc<Shared>,
    /// Set if the current run has several workers.
    mailbox: Mutex<Option<Arc<Mailbox>>>,
    /// Whether readers take their splits from a checkpoint instead of the listing.
    is_resumed: AtomicBool,
    lull: Arc<Lull>,
    faulty: Mutex<Arc<FaultyFiles>>,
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
    /// The metadata columns that come from the envelopes of change events, with their keys.
    envelope: Vec<(FieldRef, String)>,
    format: TableFormat,
    text: TextOptions,
    filter: Option<RowFilter>,
    compression: Option<Compression>,
    monitor_interval: Option<Duration>,
    allows_shorter_files: bool,
    /// The value in a path that stands for NULL.
    default_name: String,
    /// Listed once, by the first caller, so that all cores divide the same files.
    splits: OnceLock<Result<Vec<Split>>>,
    /// In a replay, the splits that end early.
    ends: Arc<HashMap<SplitId, Skip>>,
}

/// A part of the input that is read in order.
#[derive(Clone, Debug)]
struct Split {
    file: Arc<FileInfo>,
    /// The row group of a Parquet file that has several; `None`: the whole file.
    group: Option<usize>,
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
        let pattern = match super::s3_client(options, Access::Read)? {
            Some(client) => Pattern::on_s3(client, is_recursive, options.text("source.monitor-interval").is_some()),
            None => Pattern::parse(path, is_recursive),
        };
        let pattern = pattern.map_err(|reason| options.invalid("path", reason))?;
        let format = TableFormat::read(options)?;
        let text = TextOptions::read(options, &format)?;
        let compression = options.choice("compression", compression::WORDS)?.and_then(Compression::from_word);

        let monitor_interval = options.duration("source.monitor-interval")?;
        if monitor_interval.is_some_and(|interval| interval < Duration::from_millis(1)) {
            return Err(options.invalid("source.monitor-interval", "must be at least 1 ms"));
        }

        let partitions: Vec<&str> = spec.partitioned_by.iter().map(|i| spec.physical.field(*i).name().as_str()).collect();
        let mut origins = Vec::with_capacity(spec.schema.fields().len());
        let mut data = Vec::new();
        let mut envelope = Vec::new();
        for (index, field) in spec.schema.fields().iter().enumerate() {
            let metadata = spec.metadata.iter().find(|(i, _)| *i == index).map(|(_, key)| key.as_str());
            origins.push(match metadata {
                Some(super::FILE_RECORD) if format.keeps_records() => {
                    data.push(crate::format::record_field(field));
                    ColumnOrigin::Data(data.len() - 1)
                }
                Some(super::FILE_RECORD) => ColumnOrigin::Nothing,
                Some(key) if format.metadata().contains(&key) => {
                    envelope.push((Arc::clone(field), key.to_owned()));
                    ColumnOrigin::Envelope(envelope.len() - 1)
                }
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
            envelope,
            format,
            text,
            filter: None,
            compression,
            monitor_interval,
            allows_shorter_files: options.bool(ALLOW_SHORTER)?.unwrap_or(false),
            default_name: options.text("partition.default-name").unwrap_or(partition::DEFAULT_NAME).to_owned(),
            splits: OnceLock::new(),
            ends: Arc::default(),
        };

        // Reject columns that the format doesn't support at planning time, not when the first file is opened.
        if !matches!(shared.format.kind, FormatKind::Parquet(_)) {
            shared.decoder()?;
        } else if compression.is_some_and(|c| c != Compression::None) {
            return Err(options.invalid("compression", "does not apply to Parquet, which has its own compression"));
        }

        Ok(Self::from_shared(shared))
    }

    fn from_shared(shared: Shared) -> SourceRef {
        Arc::new(Self {
            shared: Arc::new(shared),
            mailbox: Mutex::default(),
            is_resumed: AtomicBool::new(false),
            lull: Lull::new(),
            faulty: Mutex::default(),
        })
    }

    pub fn is_on_s3(&self) -> bool {
        self.shared.pattern.client().is_some()
    }

    fn faulty(&self) -> Arc<FaultyFiles> {
        self.faulty.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn mailbox(&self) -> Option<Arc<Mailbox>> {
        self.mailbox.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn verifier(&self, init: CoreInit) -> Option<Verifier> {
        // All workers see the same bucket.
        let mailbox = self.mailbox().filter(|_| !self.is_on_s3());
        mailbox.map(|mailbox| Verifier::new(mailbox, init, self.shared.pattern.base()))
    }

    /// The first core reads all files of a changelog, and the others are idle.
    fn following(&self, watch: Watch) -> Watch {
        if self.shared.is_changelog() { watch } else { watch.following(self.lull.clone()) }
    }

    fn owners(&self, splits: &[Split], cores: usize) -> Vec<usize> {
        self.shared.owners(splits, cores, self.mailbox().is_some())
    }

    fn is_bounded(&self) -> bool {
        self.shared.monitor_interval.is_none()
    }
}

impl Shared {
    /// The core that reads each split.
    fn owners(&self, splits: &[Split], cores: usize, has_workers: bool) -> Vec<usize> {
        if self.is_changelog() {
            vec![0; splits.len()]
        } else if has_workers {
            splits.iter().map(|split| assignment::hashed_owner(split, self.monitor_interval.is_some(), cores)).collect()
        } else {
            assignment::spread(&splits.iter().map(|split| split.bytes).collect::<Vec<_>>(), cores)
        }
    }

    /// Finds the splits that a position has yet to read; fails if one is gone or has changed.
    fn resume(&self, position: &Position, faulty: Option<&FaultyFiles>) -> Result<(Positions, VecDeque<(SplitId, Split)>)> {
        let resume =
            |splits: &[Split]| Positions::resume(position, splits, self.traits(), &|path| self.compression_of(path), faulty);
        if self.monitor_interval.is_some() || self.pattern.client().is_some() || Positions::are_done(position) {
            resume(&self.splits_left(position)?)
        } else {
            resume(self.splits()?)
        }
    }

    fn is_changelog(&self) -> bool {
        !self.format.is_append_only()
    }

    /// Puts files that are sorted by path in the order in which they are read.
    fn sort(&self, files: &mut [FileInfo]) {
        if self.is_changelog() {
            files.sort_by_cached_key(|file| assignment::numbered(&file.path));
        }
    }

    /// The initial splits, in the order in which they are read; a split's id is its index.
    fn splits(&self) -> Result<&[Split]> {
        let list = || -> Result<Vec<Split>> {
            let mut files = self.pattern.list()?;
            self.sort(&mut files);
            if files.is_empty() && self.pattern.is_glob() && self.monitor_interval.is_none() {
                return Err(self.pattern.not_found());
            }
            self.splits_of_all(files)
        };

        match self.splits.get_or_init(list) {
            Ok(splits) => Ok(splits),
            Err(error) => Err(error.clone()),
        }
    }

    /// The splits of the files that a position has yet to read, under their current names, if they still exist.
    fn splits_left(&self, position: &Position) -> Result<Vec<Split>> {
        if let Some(client) = self.pattern.client().filter(|_| !Positions::are_done(position)) {
            let paths: HashSet<_> = Positions::files(position)?.into_iter().map(|(path, _)| path).collect();
            return self.splits_of_all(self.pattern.objects_among(client, &|path| paths.contains(path))?);
        }

        let mut by_identity: Option<HashMap<u64, FileInfo>> = None;
        let mut splits = Vec::new();
        for (path, identity) in Positions::files(position)? {
            let mut file = stat_file(&path).map_err(|error| unreadable(&path, &error))?;
            if let Some(identity) = identity
                && file.as_ref().is_none_or(|file| file.identity != Some(identity))
            {
                if by_identity.is_none() {
                    by_identity =
                        Some(self.pattern.list()?.into_iter().filter_map(|file| Some((file.identity?, file))).collect());
                }
                file = by_identity.as_ref().and_then(|files| files.get(&identity)).cloned().or(file);
            }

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

    fn decoder(&self) -> Result<Box<dyn Decoder>> {
        let mut decoder = self.format.decoder(&self.text, &self.data, &self.declared, &self.envelope)?;
        if let Some(filter) = &self.filter {
            decoder.set_filter(filter);
        }
        Ok(decoder)
    }

    fn compression_of(&self, path: &Path) -> Compression {
        match self.format.kind {
            FormatKind::Parquet(_) => Compression::None,
            _ => self.compression.unwrap_or_else(|| Compression::of_name(path)),
        }
    }

    fn traits(&self) -> Traits {
        let is_debezium = matches!(self.format.kind, FormatKind::DebeziumJson(_));
        Traits {
            is_watched: self.monitor_interval.is_some(),
            has_tombstones: is_debezium,
            has_updates: self.format.has_updates(),
            allows_shorter_files: self.allows_shorter_files,
        }
    }

    fn splits_of_all(&self, files: Vec<FileInfo>) -> Result<Vec<Split>> {
        let splits = if self.pattern.client().is_some() && matches!(self.format.kind, FormatKind::Parquet(_)) {
            in_parallel(&files, FOOTERS_MAX, |file| self.splits_of(file.clone()))
        } else {
            files.into_iter().map(|file| self.splits_of(file)).collect()
        };
        Ok(splits?.into_iter().flatten().collect())
    }

    fn splits_of(&self, file: FileInfo) -> Result<Vec<Split>> {
        let file = Arc::new(file);
        if !matches!(self.format.kind, FormatKind::Parquet(_)) {
            return Ok(vec![Split { bytes: file.size, file, group: None, damage: None }]);
        }

        match parquet::row_groups(&file) {
            Ok(groups) => {
                let has_several = groups.len() > 1;
                let split =
                    |(group, bytes)| Split { bytes, file: Arc::clone(&file), group: has_several.then_some(group), damage: None };
                Ok(groups.into_iter().enumerate().map(split).collect())
            }
            Err(Failure::Damaged(damage)) => Ok(vec![Split { bytes: file.size, file, group: None, damage: Some(damage) }]),
            Err(Failure::Other(error)) => Err(error),
        }
    }
}

impl PlannedSource for FileSource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.shared.schema)
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.is_bounded = self.is_bounded();
        capabilities.is_append_only = self.shared.format.is_append_only();
        capabilities.supports_workers = true;
        capabilities.can_drop_read_ahead = true;
        capabilities.resumable = Some(self);
        capabilities.peer_messages = Some(self);
        capabilities.pushdown = Some(self);
        capabilities.lookups = Some(self);
        capabilities.known_input = Some(self);
        capabilities.replayable = Some(self);
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        *self.mailbox.lock().unwrap_or_else(PoisonError::into_inner) = (run.workers() > 1).then(|| Arc::new(Mailbox::new(run)));
        self.lull.begin(run.worker(), run.workers());
        *self.faulty.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(FaultyFiles::load(run)?);
        let Some(client) = self.shared.pattern.client() else { return Ok(()) };
        client.retries.begin(run);
        // Only files that are gone may look like no files to `fixed_splits`, not an outage.
        let failure = self.is_bounded().then(|| self.shared.splits().err()).flatten();
        failure.filter(|error| error.code != Code::PathNotFound).map_or(Ok(()), Err)
    }

    fn status(&self) -> ConnectorStatus {
        self.shared.pattern.client().map(|client| client.status()).unwrap_or_default()
    }

    fn watermark_reached(&self, watermark_us: i64) {
        self.lull.reach(watermark_us);
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        let splits = self.shared.splits()?;
        let owners = self.owners(splits, init.cores);
        let own = splits.iter().enumerate().filter(|(i, _)| owners[*i] == usize::from(init.core.0));
        let queue: VecDeque<_> = own.map(|(i, split)| (SplitId(i as u32), split.clone())).collect();
        let known = || if self.shared.is_changelog() { KnownFiles::on_first_core(init) } else { KnownFiles::new(init) };
        let watch = self.shared.monitor_interval.map(|interval| Watch::new(interval, init, known(), splits, self.verifier(init)));
        let watch = watch.map(|watch| self.following(watch));

        let mut positions = Positions::new(&queue, self.shared.traits());
        positions.listing = (self.is_bounded() && init.core.0 == 0).then(|| assignment::digest(splits));
        for (id, end) in &*self.shared.ends {
            *positions.skip(*id) = *end;
        }
        Ok(Box::new(Reader::new(Arc::clone(&self.shared), positions, queue, watch, self.faulty())))
    }

    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        self.is_resumed.store(true, Ordering::Relaxed);
        let shared = &self.shared;
        let watch = shared.monitor_interval.map(|interval| Watch::resume(interval, init, position, self.verifier(init)));
        let watch = watch.transpose()?.map(|watch| self.following(watch));
        let (positions, queue) = shared.resume(position, Some(&self.faulty()))?;
        Ok(Box::new(Reader::new(Arc::clone(shared), positions, queue, watch, self.faulty())))
    }
}

impl Resumable for FileSource {
    fn redistribute(&self, positions: &[Position], cores: usize, workers: usize) -> Result<Vec<Position>> {
        rescale::redistribute(&self.shared, positions, cores, workers > 1)
    }

    fn check_positions(&self, positions: &[Position], _is_new_job: bool) -> Result<()> {
        positions.iter().try_for_each(|position| self.shared.resume(position, None).map(drop))
    }
}

impl Replayable for FileSource {
    fn until(&self, positions: &[Position]) -> Result<SourceRef> {
        replay::until(&self.shared, positions).map(Self::from_shared)
    }
}

impl PeerMessages for FileSource {
    fn take_peer_messages(&self) -> Vec<(usize, Vec<u8>)> {
        let Some(mailbox) = self.mailbox() else { return Vec::new() };
        if !self.is_bounded() {
            mailbox.announce(self.lull.activity());
        }
        mailbox.take()
    }

    fn receive_peer_message(&self, from: usize, message: &[u8]) -> Result<()> {
        self.mailbox().map_or(Ok(()), |mailbox| mailbox.receive(from, message, &self.lull))
    }
}

impl Pushdown for FileSource {
    fn with_row_filter(&self, filter: &RowFilter) -> Option<SourceRef> {
        matches!(self.shared.format.kind, FormatKind::Json(_) | FormatKind::DebeziumJson(_))
            .then(|| Self::from_shared(Shared { filter: Some(filter.clone()), ..Shared::clone(&self.shared) }))
    }
}

impl LookupSource for FileSource {
    fn snapshot(&self) -> Result<Option<Snapshot>> {
        let mut version = DefaultHasher::new();
        for file in self.shared.pattern.list()? {
            (file.path, file.size, file.modified_us, file.changed_us, file.identity).hash(&mut version);
        }
        let shared = Shared { splits: OnceLock::new(), ..Shared::clone(&self.shared) };
        Ok(Some(Snapshot { version: version.finish(), source: Self::from_shared(shared) }))
    }
}

impl KnownInput for FileSource {
    fn bytes_hint(&self) -> Option<u64> {
        self.shared.splits().ok().map(|splits| splits.iter().map(|s| s.bytes).sum())
    }

    fn input_digest(&self) -> Option<u64> {
        if !self.is_bounded() || self.is_resumed.load(Ordering::Relaxed) {
            return None;
        }
        self.shared.splits().ok().map(assignment::digest)
    }

    fn fixed_splits(&self, cores: usize) -> Option<Vec<CoreId>> {
        // Files may be gone once they have been read. Otherwise the reader reports the error.
        let splits = self.is_bounded().then(|| self.shared.splits().unwrap_or_default())?;
        // A pipe's windows can't wait for a whole step.
        let is_pipe = |split: &Split| split.file.size == 0 && split.file.path.metadata().is_ok_and(|found| !found.is_file());
        (!splits.iter().any(is_pipe)).then(|| self.owners(splits, cores).into_iter().map(|core| CoreId(core as u16)).collect())
    }
}
