//! One core's reader: opens its splits in turn and delivers their rows.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use serde_json::Value;

use super::faulty::FaultyFiles;
use super::position::{Head, HeadHasher, Positions, Skip};
use super::ready::{Ready, Rows};
use super::watch::Watch;
use super::{Shared, Split};
use crate::batch::Weights;
use crate::builtin::filesystem::compression::Compression;
use crate::builtin::filesystem::failure::{Damage, Failure, read_error};
use crate::builtin::filesystem::listing::{FileInfo, stat_file};
use crate::builtin::filesystem::parquet;
use crate::connect::{EventTime, FUTURE_SPLITS, Rejected, SourceBatch, SourceEvent, SourcePoll, SourceReader};
use crate::error::{Code, Diagnostic, Result};
use crate::format::{Decoder, FormatKind};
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
/// The idle split of a reader that never gets files. Without one, it would hold the watermark back.
const NO_FILES: SplitId = SplitId(u32::MAX);

/// A file that is being read.
struct OpenFile {
    id: SplitId,
    file: Arc<FileInfo>,
    /// Rows and bad records that another run has delivered, and which are skipped.
    skip: Skip,
    /// The last decoded row, if it is a retraction and has not been delivered.
    retraction: Option<Rows>,
    content: Box<dyn Read + Send>,
    content_bytes: u64,
    decoded: Box<HeadHasher>,
    compression: Compression,
    decoder: Box<dyn Decoder>,
}

impl OpenFile {
    fn flush_retraction(&mut self, out: &mut Ready) {
        if let Some(retraction) = self.retraction.take() {
            out.push_rows(retraction);
        }
    }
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

pub(super) struct Reader {
    shared: Arc<Shared>,
    announce: Vec<SplitId>,
    positions: Positions,
    queue: VecDeque<(SplitId, Split)>,
    current: Option<Current>,
    /// Open splits that are held; at most [`OPEN_SPLITS_MAX`] with the current one.
    aside: Vec<Current>,
    /// The paused splits, in ascending order.
    held: Vec<SplitId>,
    /// Decoders of finished files, for reuse.
    spare: Vec<Box<dyn Decoder>>,
    has_failed: bool,
    /// The job was stopped while a poll waited for S3. That poll may have half changed the position, so it is never reported.
    is_interrupted: bool,
    ready: Ready,
    /// What to answer once all that is ready has been delivered.
    answer: SourcePoll,
    ended_step: bool,
    /// Whether [`NO_FILES`] has yet to be reported as idle.
    reports_idle: bool,
    block: Vec<u8>,
    read_bytes: Arc<AtomicU64>,
    /// Set if the folder is watched.
    watch: Option<Watch>,
    faulty: Arc<FaultyFiles>,
}

impl SourceReader for Reader {
    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if self.has_failed {
            return Err(Diagnostic::new(
                Code::Internal,
                format!("table '{}': file reader was polled after an error", self.shared.table),
            ));
        }

        if self.is_interrupted {
            return Ok(SourcePoll::Idle);
        }

        if let Some(client) = self.shared.pattern.client() {
            client.retries.wait_out_outages();
        }

        let mut ready = std::mem::take(&mut self.ready);
        let answer = if ready.is_empty() { self.try_poll(rows_max, &mut ready) } else { Ok(self.answer) };
        if answer.as_ref().is_err_and(|error| error.code == Code::SourceUnavailable)
            && self.shared.pattern.client().is_some_and(|client| client.retries.is_stopped())
        {
            self.is_interrupted = true;
            self.ended_step = false;
            self.watch = None;
            self.positions = Positions::default();
            return Ok(SourcePoll::More);
        }

        let noted = ready
            .faulty_splits()
            .filter_map(|split| self.positions.fault_key(split))
            .try_for_each(|key| self.faulty.add_bad_record(key));
        let answer = noted.and(answer);
        self.has_failed = answer.is_err();

        // A checkpoint just before a record that ends the job would cover its text, and the corrected file would be refused.
        let ends_job = self.faulty.ends_job() && ready.faulty_splits().next().is_some();
        let rows_max = if ends_job { usize::MAX } else { rows_max };
        self.ended_step = ready.deliver(&mut self.positions, rows_max, out);
        self.ready = ready;
        self.answer = answer?;
        Ok(if self.ended_step || !self.ready.is_empty() { SourcePoll::More } else { self.answer })
    }

    fn ended_step(&self) -> bool {
        self.ended_step
    }

    fn read_in_order(&mut self, rank: &dyn Fn(SplitId) -> i64) {
        if !self.shared.is_changelog() {
            self.queue.make_contiguous().sort_by_key(|(id, _)| rank(*id));
        }
    }

    fn hold(&mut self, splits: &[SplitId]) {
        if !self.shared.is_changelog() {
            self.held = splits.to_vec();
        }
    }

    fn event_time(&mut self, progress: &mut Vec<(SplitId, EventTime)>) {
        if std::mem::take(&mut self.reports_idle) {
            progress.push((NO_FILES, EventTime::Idle));
        }
        // Rows that are still to be delivered would be late.
        let watermark_us = self.watch.as_mut().filter(|_| self.ready.is_empty()).and_then(Watch::take_watermark_us);
        progress.extend(watermark_us.map(|us| (FUTURE_SPLITS, EventTime::Reached(us))));
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        self.positions.drain_changes(changed);
        if let Some(watch) = &mut self.watch {
            watch.drain_changes(changed);
        }
    }

    fn split_key(&self, split: SplitId) -> Option<u64> {
        self.positions.key(split)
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

impl Reader {
    /// A reader of the splits in `queue`, which `positions` describes.
    pub(super) fn new(
        shared: Arc<Shared>,
        positions: Positions,
        queue: VecDeque<(SplitId, Split)>,
        watch: Option<Watch>,
        faulty: Arc<FaultyFiles>,
    ) -> Self {
        let reports_idle = watch.as_ref().is_some_and(Watch::gets_no_files);
        Self {
            shared,
            announce: queue.iter().map(|(id, _)| *id).chain(reports_idle.then_some(NO_FILES)).collect(),
            positions,
            queue,
            current: None,
            aside: Vec::new(),
            held: Vec::new(),
            spare: Vec::new(),
            has_failed: false,
            is_interrupted: false,
            ready: Ready::default(),
            answer: SourcePoll::More,
            ended_step: false,
            reports_idle,
            block: vec![0; BLOCK_BYTES],
            read_bytes: Arc::default(),
            watch,
            faulty,
        }
    }

    /// Queues the new files of a watched folder.
    fn discover_files(&mut self, out: &mut Ready) -> Result<SourcePoll> {
        let Some(watch) = &mut self.watch else { return Ok(SourcePoll::Finished) };
        for (id, split) in watch.scan(&self.shared, !self.queue.is_empty() || !self.aside.is_empty())? {
            out.push(SourceEvent::SplitOpened(id));
            self.positions.found(id, &split);
            self.queue.push_back((id, split));
        }
        Ok(if self.queue.is_empty() { SourcePoll::Idle } else { SourcePoll::More })
    }

    fn try_poll(&mut self, rows_max: usize, out: &mut Ready) -> Result<SourcePoll> {
        let started = Instant::now();
        for id in self.announce.drain(..) {
            out.push(SourceEvent::SplitOpened(id));
        }

        if let Some(watch) = &mut self.watch {
            watch.verify_sharing()?;
        }

        if self.watch.as_ref().is_some_and(Watch::is_outdated) {
            self.discover_files(out)?;
        }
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
                if self.current.is_none() && (out.records() >= rows_max || started.elapsed() > POLL_TIME) {
                    return Ok(SourcePoll::More);
                }

                continue;
            };

            match current {
                Current::Text(file) => {
                    self.read_block(file, out)?;
                    let Some(Current::Text(file)) = &mut self.current else {
                        // Also bound the total over many small files.
                        if out.records() >= rows_max || started.elapsed() > POLL_TIME {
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

                    let decoded = self.positions.skip(id).apply(decoded);
                    let rows = self.shared.assemble(&decoded.rows, &decoded.lines, &split.file)?;
                    let batch = SourceBatch { split: id, rows, weights: decoded.weights, rejected: decoded.rejected };
                    out.push_rows(Rows { batch, lines: decoded.lines });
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

    /// Switches from a held split to another, if there is one. The last poll has drained its decoder.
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
    fn begin(&mut self, id: SplitId, mut split: Split, out: &mut Ready) -> Result<()> {
        // In a watched folder another file may have taken the name.
        let is_moved = split.file.object.is_none()
            && match stat_file(&split.file.path) {
                Ok(Some(file)) => self.watch.is_some() && file.identity != split.file.identity,
                Ok(None) => true,
                Err(_) => false,
            };

        if is_moved && let Ok(Some(file)) = self.shared.renamed(split.file.identity) {
            split.file = Arc::new(file);
        }

        self.open_split(id, split, out)
    }

    fn open_split(&mut self, id: SplitId, split: Split, out: &mut Ready) -> Result<()> {
        if let Some(damage) = split.damage.clone() {
            self.abandon_split(id, &split, damage, None, out);
            return Ok(());
        }

        let path = &split.file.path;
        if matches!(self.shared.format.kind, FormatKind::Parquet(_)) {
            match parquet::GroupReader::open(&split.file, split.group, &self.shared.data) {
                Ok(reader) => {
                    // An object is recognised by its ETag.
                    if split.file.object.is_none() {
                        self.positions.set_head(id, Head::read(&split.file, Compression::None, Head::BYTES_MAX)?);
                    }
                    self.current = Some(Current::Group { id, split, reader: Box::new(reader) });
                }
                Err(Failure::Damaged(damage)) => self.abandon_split(id, &split, damage, None, out),
                Err(Failure::Other(error)) => return Err(error),
            }

            return Ok(());
        }

        let compression = self.shared.compression_of(path);
        let content = split.file.open().and_then(|file| compression.reader(file, Arc::clone(&self.read_bytes)));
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
            None => self.shared.decoder()?,
        };
        decoder.begin(&path.display().to_string());

        let skip = std::mem::take(self.positions.skip(id));
        let decoded = Box::default();
        if skip.has_old_counts() {
            decoder.keep_old_record_boundaries();
        }

        let file =
            OpenFile { id, file: split.file, skip, retraction: None, content, content_bytes: 0, decoded, compression, decoder };
        self.current = Some(Current::Text(file));
        Ok(())
    }

    /// The rest of a split can't be read: that counts as one bad record, under the table's policy, and ends the split.
    fn abandon_split(&self, id: SplitId, split: &Split, damage: Damage, row: Option<u64>, out: &mut Ready) {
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
    fn read_block(&mut self, mut file: OpenFile, out: &mut Ready) -> Result<()> {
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
            if file.content_bytes == 0 {
                self.positions.set_head(file.id, Head::of(&self.block[..n]));
            }
            file.content_bytes += n as u64;
            file.decoded.push(&self.block[..n]);
            self.positions.set_decoded(file.id, file.decoded.head());
            file.decoder.push(&self.block[..n]);
            self.current = Some(Current::Text(file));
            return Ok(());
        }

        if file.compression == Compression::None && file.content_bytes < file.file.size {
            let path = file.file.path.display();
            let read = file.content_bytes;
            let size = file.file.size;
            let message = format!("file '{path}' was truncated while it was read: expected {size} bytes, got {read}");
            return Err(Diagnostic::new(Code::CorruptFile, message)
                .hint("restore the file and resume; write files under another name, and rename them when they are complete"));
        }

        file.decoder.end();
        self.end_file(file, out)
    }

    fn end_file(&mut self, mut file: OpenFile, out: &mut Ready) -> Result<()> {
        self.shared.deliver(&mut file, out)?;
        file.flush_retraction(out);
        out.push(SourceEvent::SplitFinished(file.id));
        self.spare.push(file.decoder);
        Ok(())
    }
}

impl Shared {
    /// Delivers the decoded rows. A retraction at their end may be the first half of an update, so it waits for the next rows:
    /// an epoch can end between any two polls.
    fn deliver(&self, file: &mut OpenFile, out: &mut Ready) -> Result<()> {
        if file.decoder.rows() == 0 && file.decoder.rejections() == 0 {
            return Ok(());
        }

        let decoded = file.skip.apply(file.decoder.finish()?);
        if decoded.rows.num_rows() == 0 && decoded.rejected.is_empty() {
            return Ok(());
        }

        let rows = self.assemble(&decoded.rows, &decoded.lines, &file.file)?;
        let count = rows.num_rows();
        file.flush_retraction(out);

        let batch = SourceBatch { split: file.id, rows, weights: decoded.weights, rejected: decoded.rejected };
        let mut rows = Rows { batch, lines: decoded.lines };
        if count > 0 && rows.batch.weights.get(count - 1) < 0 {
            file.retraction = Some(rows.split_off(count - 1));
        }
        out.push_rows(rows);
        Ok(())
    }
}
