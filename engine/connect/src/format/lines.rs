//! Cuts bytes into lines and hands each to a decoder of its format; what it can't decode becomes a [`Rejected`].

use std::fmt::Write as _;
use std::ops::Range;

use arrow::array::{BooleanArray, RecordBatch};
use tiderace_base::record_stamp::RowImage;

use super::scalar::as_text;
use crate::batch::Weights;
use crate::connect::Rejected;
use crate::error::{Code, Result};
use crate::format::builders::take_and_reserve;
use crate::format::columns::{Decode, FieldSet, Flaw, flaw};
use crate::format::encoding::{not_utf8, record_not_utf8};
use crate::format::filter::RowFilter;
use crate::format::run::{Framing, Run};
use crate::format::{Decoded, Decoder};

/// A format whose record is a line.
pub trait LineDecoder: Send {
    /// Whether a record's key may precede it, with a tab between them.
    const HAS_KEYS: bool = false;
    /// Whether it implements [`Self::run`].
    const HAS_RUNS: bool = false;
    /// Decodes records for as long as it can do so in place. The next one goes to [`Self::line`].
    fn run(&mut self, _run: &mut Run<'_>) {}
    /// Decodes one line, without its end, as any number of rows: appends them to the fields and a weight for each to `weights`.
    /// After an error the caller drops what it appended.
    fn line(&mut self, text: &str, weights: &mut Vec<i64>) -> Decode<()>;
    /// Like `line`, for a line that is not UTF-8.
    fn bytes_line(&mut self, line: &[u8], _weights: &mut Vec<i64>) -> Decode<()> {
        flaw(Code::BadUtf8, not_utf8(line))
    }
    /// The columns that are filled.
    fn fields(&mut self) -> &mut FieldSet;
    /// Called at the start of a file.
    fn begin(&mut self) {}
    /// The part of a bad record to keep: all of it, or the most useful part if it is too long.
    fn kept<'a>(&self, record: &'a [u8]) -> &'a [u8] {
        record
    }
    /// Decodes the deferred record, if any, now that another one follows.
    fn decode_deferred(&mut self, _weights: &mut Vec<i64>) {}
    /// Called at end of file. Returns the deferred record if it is invalid on its own.
    fn end(&mut self) -> Option<(Box<Flaw>, String)> {
        None
    }
    /// Appends columns to a finished batch. `alive`: which of the appended rows it has, if some were discarded.
    fn append_columns(&mut self, rows: RecordBatch, _alive: Option<&BooleanArray>) -> Result<RecordBatch> {
        Ok(rows)
    }
    /// Lets updates lack unchanged values from now on; see [`RecordDecoder::push_upsert`](super::records::RecordDecoder::push_upsert).
    fn accept_unchanged(&mut self) {}
    /// The columns that the last line lacks, if it was such an update.
    fn take_unchanged(&mut self) -> Option<Vec<usize>> {
        None
    }
    /// Appends the image of each row of a line that was decoded, if the format has old rows.
    #[doc(hidden)]
    fn row_images(&mut self, _text: &str, _images: &mut Vec<RowImage>) -> Decode<()> {
        Ok(())
    }
    /// Whether a line of nothing but white space is a record too.
    fn takes_blank_lines(&self) -> bool {
        false
    }
}

/// The decoder of a line-based format. Lines end with `\n` or `\r\n`, the last one may lack it.
pub struct LineFramer<D> {
    decoder: D,
    /// The longest record, in bytes without the line's end.
    record_bytes_max: usize,
    origin: String,
    /// The start of a line whose end is in a later block; at most `record_bytes_max + 2` bytes.
    carry: Vec<u8>,
    /// Inside a line that is too long: skip everything up to its end.
    is_skipping: bool,
    /// The number of the line that is read next, from 1.
    line: u64,
    /// The line of the file's first record; 0: none yet.
    first: u64,
    weights: Vec<i64>,
    lines: Vec<i64>,
    rejected: Vec<Rejected>,
}

impl<D: LineDecoder> LineFramer<D> {
    /// For lines of at most `record_bytes_max` bytes.
    pub fn new(decoder: D, record_bytes_max: usize) -> Self {
        Self {
            decoder,
            record_bytes_max,
            origin: String::new(),
            carry: Vec::new(),
            is_skipping: false,
            line: 1,
            first: 0,
            weights: Vec::new(),
            lines: Vec::new(),
            rejected: Vec::new(),
        }
    }

    fn reject(&mut self, flaw: Flaw, line: &[u8]) {
        self.rejected.push(rejected(flaw, &self.origin, self.line, self.decoder.kept(line)));
    }

    /// Decodes a record framed by the caller, which starts on `line`.
    pub fn record(&mut self, line: u64, record: &[u8]) {
        self.line = line;
        self.line(record);
    }

    /// Rejects a record of which only the start is known.
    pub fn refuse(&mut self, line: u64, flaw: Flaw, start: &[u8]) {
        self.line = line;
        self.reject(flaw, start);
    }

    /// One line without `\n`.
    fn line(&mut self, line: &[u8]) {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.len() > self.record_bytes_max {
            self.reject(too_long(line, self.record_bytes_max), line);
        } else if !line.iter().all(|b| matches!(b, b' ' | b'\t' | b'\r')) || self.decoder.takes_blank_lines() {
            if self.first == 0 {
                self.first = self.line;
            } else {
                self.decoder.decode_deferred(&mut self.weights);
                self.lines.resize(self.weights.len(), self.first as i64);
            }
            self.decode(line);
        }

        self.line += 1;
    }

    #[inline]
    fn decode(&mut self, line: &[u8]) {
        let rows = self.decoder.fields().rows();
        let answer = match as_text(line) {
            Some(text) => self.decoder.line(text, &mut self.weights),
            None => self.decoder.bytes_line(line, &mut self.weights),
        };
        if let Err(flaw) = answer {
            self.decoder.fields().kill_from(rows);
            self.weights.truncate(rows);
            self.weights.resize(self.decoder.fields().rows(), 0);
            self.reject(*flaw, line);
        }

        self.lines.resize(self.weights.len(), self.line as i64);
    }

    /// The end of a line that started in an earlier block.
    fn end_carried(&mut self, rest: &[u8]) {
        if self.is_skipping {
            self.is_skipping = false;
            let message = format!("the record is longer than {} bytes ('max-record-size')", self.record_bytes_max);
            let carry = std::mem::take(&mut self.carry);
            self.reject(Flaw { code: Code::RecordTooLong, message }, &carry);
            self.line += 1;
            return;
        }

        let mut carry = std::mem::take(&mut self.carry);
        carry.extend_from_slice(rest);
        self.line(&carry);
        carry.clear();
        self.carry = carry;
    }

    fn whole_lines(&mut self, block: &[u8]) {
        let mut next = 0;
        while let Some(start) = self.run(block, Framing::Lines(next))
            && let Some(length) = memchr::memchr(b'\n', &block[start..])
        {
            self.line(&block[start..start + length]);
            next = start + length + 1;
        }
    }

    /// Returns the start of the first record that the decoder has left.
    #[inline]
    fn run(&mut self, input: &[u8], framing: Framing<'_>) -> Option<usize> {
        let Self { record_bytes_max, line, ref mut weights, ref mut lines, .. } = *self;
        let mut run = Run { input, framing, record_bytes_max, line, weights, lines };
        self.decoder.run(&mut run);
        self.line = run.line;
        run.start()
    }
}

impl<D: LineDecoder> Decoder for LineFramer<D> {
    fn begin(&mut self, origin: &str) {
        debug_assert!(self.carry.is_empty(), "the file before was ended");
        origin.clone_into(&mut self.origin);
        self.decoder.begin();
        self.line = 1;
        self.first = 0;
    }

    fn set_filter(&mut self, filter: &RowFilter) {
        self.decoder.fields().set_filter(filter);
    }

    fn push(&mut self, mut block: &[u8]) {
        if !self.carry.is_empty() || self.is_skipping {
            match memchr::memchr(b'\n', block) {
                Some(end) => {
                    self.end_carried(&block[..end]);
                    block = &block[end + 1..];
                }
                None => return self.carry_on(block),
            }
        }

        let end = memchr::memrchr(b'\n', block).map_or(0, |i| i + 1);
        self.whole_lines(&block[..end]);
        self.carry_on(&block[end..]);
    }

    fn end(&mut self) {
        if !self.carry.is_empty() || self.is_skipping {
            self.end_carried(&[]);
        }
        if let Some((flaw, record)) = self.decoder.end() {
            self.rejected.push(rejected(*flaw, &self.origin, self.first, record.as_bytes()));
        }
    }

    fn break_off(&mut self, code: Code, message: String) {
        self.is_skipping = false;
        let begun = std::mem::take(&mut self.carry);
        self.end();
        self.reject(Flaw { code, message }, &begun);
    }

    fn rows(&self) -> usize {
        self.weights.len()
    }

    fn rejections(&self) -> usize {
        self.rejected.len()
    }

    fn finish(&mut self) -> Result<Decoded> {
        let fields = self.decoder.fields();
        let alive = fields.alive();
        let rows = fields.finish()?;
        let rows = self.decoder.append_columns(rows, alive.as_ref())?;

        let mut weights = take_and_reserve(&mut self.weights);
        let mut lines = take_and_reserve(&mut self.lines);
        if let Some(alive) = alive {
            let mut keep = alive.values().iter();
            weights.retain(|_| keep.next().unwrap_or(false));
            let mut keep = alive.values().iter();
            lines.retain(|_| keep.next().unwrap_or(false));
        }

        assert_eq!(rows.num_rows(), weights.len(), "a weight for each decoded row");
        Ok(Decoded { rows, weights: Weights::from_vec(weights), lines, rejected: std::mem::take(&mut self.rejected) })
    }
}

impl<D: LineDecoder> LineFramer<D> {
    /// Keeps the start of a line for the next block.
    fn carry_on(&mut self, block: &[u8]) {
        if self.is_skipping {
            return;
        }

        // Two extra bytes: one for "\r", and one so that `line` can detect an overlong record.
        let room = (self.record_bytes_max + 2).saturating_sub(self.carry.len());
        if block.len() > room {
            self.is_skipping = true;
            self.carry.truncate(Rejected::RAW_BYTES_MAX);
            let room = Rejected::RAW_BYTES_MAX - self.carry.len();
            self.carry.extend_from_slice(&block[..room.min(block.len())]);
        } else {
            self.carry.extend_from_slice(block);
        }
    }
}

impl<D: LineDecoder> super::records::RecordDecoder for LineFramer<D> {
    fn push(&mut self, ordinal: u64, record: &[u8]) {
        self.line = ordinal;
        if record.len() > self.record_bytes_max {
            return self.reject(too_long(record, self.record_bytes_max), record);
        }

        let rejected = self.rejected.len();
        self.decode(record);

        // Advice on a file's encoding doesn't apply.
        if let Some(bad) = self.rejected.get_mut(rejected).filter(|_| std::str::from_utf8(record).is_err()) {
            bad.message = record_not_utf8(record);
        }
    }

    fn push_run(&mut self, first: u64, input: &[u8], records: &[Range<usize>]) -> usize {
        self.line = first;
        self.run(input, Framing::Spans(records));
        (self.line - first) as usize
    }

    fn set_filter(&mut self, filter: &RowFilter) -> bool {
        Decoder::set_filter(self, filter);
        D::HAS_RUNS
    }

    fn push_upsert(&mut self, ordinal: u64, record: &[u8]) -> Option<Vec<usize>> {
        self.decoder.accept_unchanged();
        super::records::RecordDecoder::push(self, ordinal, record);
        self.decoder.take_unchanged()
    }

    fn row_images(&mut self, record: &[u8], images: &mut Vec<RowImage>) {
        if let Some(text) = as_text(record) {
            // A record that was decoded has no flaw, and its rows could do without images.
            let _ = self.decoder.row_images(text, images);
        }
    }

    fn finish(&mut self) -> Result<Decoded> {
        Decoder::finish(self)
    }
}

fn too_long(record: &[u8], bytes_max: usize) -> Flaw {
    Flaw {
        code: Code::RecordTooLong,
        message: format!("the record has {} bytes, but 'max-record-size' is {bytes_max}", record.len()),
    }
}

/// A bad record, with as much of it as is kept.
#[must_use]
#[doc(hidden)]
pub fn rejected(flaw: Flaw, origin: &str, line: u64, record: &[u8]) -> Rejected {
    Rejected { code: flaw.code, message: flaw.message, origin: origin.to_owned(), position: Some(line), raw: raw_text(record) }
}

/// A record as [`Rejected::raw`]. Bytes that aren't UTF-8 are escaped.
#[doc(hidden)]
#[must_use]
#[doc(hidden)]
pub fn raw_text(record: &[u8]) -> String {
    let kept = &record[..record.len().min(Rejected::RAW_BYTES_MAX)];
    let mut raw = match std::str::from_utf8(kept) {
        Ok(text) => text.to_owned(),
        // The limit fell inside a character.
        Err(error) if error.error_len().is_none() && kept.len() == Rejected::RAW_BYTES_MAX => {
            String::from_utf8_lossy(&kept[..error.valid_up_to()]).into_owned()
        }
        Err(_) => escaped(kept),
    };
    raw.truncate(raw.floor_char_boundary(Rejected::RAW_BYTES_MAX));
    raw
}

/// Writes invalid bytes as `\xNN` and doubles backslashes, so that the record can be recovered.
fn escaped(record: &[u8]) -> String {
    let mut text = String::with_capacity(record.len());
    for chunk in record.utf8_chunks() {
        text.push_str(&chunk.valid().replace('\\', r"\\"));
        for byte in chunk.invalid() {
            let _infallible = write!(text, r"\x{byte:02X}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_that_is_not_utf8_is_found_at_any_place() {
        for (length, at) in (1..100).flat_map(|length| (0..length).map(move |at| (length, at))) {
            let mut bytes = vec![b'a'; length];
            assert_eq!(as_text(&bytes).map(str::len), Some(length));
            bytes[at] = 0x80;
            assert_eq!(as_text(&bytes), None, "{at} of {length}");
        }
    }

    #[test]
    fn a_rejected_record_keeps_bytes_that_are_not_utf8() {
        let raw = |record: &[u8]| rejected(Flaw { code: Code::BadUtf8, message: String::new() }, "", 1, record).raw;
        assert_eq!(raw(b"Z\xFCrich \\xFC \xC3\xA4\xC3"), r"Z\xFCrich \\xFC ä\xC3");
        assert_eq!(raw(br"a\n"), r"a\n");
        assert_eq!(raw(format!(r"\{}", "ä".repeat(10_000)).as_bytes()), format!(r"\{}", "ä".repeat(8191)));
        assert_eq!(raw(&[0xFF; 10_000]).len(), Rejected::RAW_BYTES_MAX);
    }
}
