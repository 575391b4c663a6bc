//! The `csv` format: RFC 4180 with a choice of delimiter and quote, and the variations found in spreadsheets and reports.
//!
//! A quoted cell may hold line ends. So that a stray quote can't swallow what follows, only the first line of a malformed
//! multi-line record is rejected, and reading resumes at the next.

pub(crate) mod cut;
mod encode;
pub(crate) mod header;
mod options;
mod stray_quotes;
mod vector;

use std::collections::HashSet;

use arrow::datatypes::{DataType, FieldRef, SchemaRef};

use super::cells;
use super::columns::{Column, Decode, FieldSet, Flaw, Kind, TextRules, flaw};
use super::encoding::{not_utf8, record_not_utf8};
use super::lines::rejected;
use super::{Decoded, Decoder, IS_RECORD};
use crate::batch::Weights;
use crate::connect::Rejected;
use crate::error::{Code, Result};
use cut::{Cell, Cut, Marks};
use header::{DELIMITERS, HeaderNames};
use stray_quotes::Lines;
use vector::{Index, Indexer};

pub use encode::CsvEncoder;
pub use options::{CsvOptions, CsvReading, OPTIONS, REPEATED_HEADER, SKIP_LINES};

/// The maximum number of delimiter-only rows buffered until it is known whether a record follows; a spreadsheet's row limit.
const BARE_ROWS_MAX: usize = 1 << 20;

/// The decoder of `csv`.
pub struct CsvDecoder {
    options: CsvOptions,
    reading: CsvReading,
    record_bytes_max: usize,
    fields: FieldSet,
    declared: SchemaRef,
    names: HeaderNames,
    /// For each column of the table: its index in `fields`, if it is needed.
    needed: Vec<Option<usize>>,
    /// For each cell of a record of the current file: the column of `fields` that it fills.
    targets: Vec<Option<usize>>,
    /// How many of a record's first cells are kept; the others are only counted.
    cells_needed: usize,
    /// The column of `fields` that takes the text of the record.
    record_text: Option<usize>,
    /// The column of the table that the first cell of a record fills.
    first: Option<FieldRef>,
    /// If that column is unused and not a STRING: a builder that tests whether a text parses as its type.
    probe: Option<Column>,
    /// Blanks after a delimiter are part of it.
    is_spaced: bool,
    /// The lines with nothing but delimiters since the last record. Spreadsheets leave these below a table; between records they
    /// are rows.
    bare: Vec<u64>,
    /// The columns of the table that were reported missing from a header.
    warned: HashSet<usize>,
    /// Why the current file's records can't be read.
    bad_header: Option<Flaw>,
    /// The current file's header, to recognize its repetitions.
    header_line: Vec<u8>,
    marks: Marks,
    buffer: Vec<u8>,
    /// `None` while an index borrows it, and in tests of the scalar path.
    indexer: Option<Box<Indexer>>,
    cells: Vec<Cell>,
    /// The number of the record's last cells that are missing from `cells`.
    skipped: usize,
    scratch: String,
    origin: String,
    line: u64,
    /// Whether its input is files. Only those may have titles above and empty rows below, and get advice in messages.
    is_file: bool,
    /// Whether the start of the current file's records was found.
    has_begun: bool,
    /// See [`Decoder::keep_old_record_boundaries`].
    has_old_boundaries: bool,
    /// The next record is skipped.
    skips_next: bool,
    /// Inside a line that is too long; its start is in `long_line`.
    is_skipping: bool,
    long_line: Vec<u8>,
    weights: Vec<i64>,
    lines: Vec<i64>,
    rejected: Vec<Rejected>,
}

impl CsvDecoder {
    /// For the columns `schema` of a table with the physical columns `declared`, in the order of the cells.
    pub fn new(schema: &SchemaRef, declared: &SchemaRef, options: CsvOptions, record_bytes_max: usize) -> Result<Self> {
        for field in schema.fields() {
            cells::check_type(field, false)?;
        }

        let names = |s: &SchemaRef| s.fields().iter().map(|f| f.name().clone()).collect::<Vec<_>>();
        let built = names(schema);
        let all = names(declared);

        Ok(Self {
            needed: all.iter().map(|name| built.iter().position(|b| b == name)).collect(),
            names: HeaderNames::new(all),
            record_text: schema.fields().iter().position(|field| field.metadata().contains_key(IS_RECORD)),
            declared: SchemaRef::clone(declared),
            marks: Marks::of(&options),
            options,
            reading: CsvReading::default(),
            record_bytes_max,
            fields: FieldSet::new(schema)?,
            targets: Vec::new(),
            cells_needed: 0,
            first: None,
            probe: None,
            is_spaced: false,
            bare: Vec::new(),
            warned: HashSet::new(),
            bad_header: None,
            header_line: Vec::new(),
            buffer: Vec::new(),
            indexer: Some(Box::default()),
            cells: Vec::new(),
            skipped: 0,
            scratch: String::new(),
            origin: String::new(),
            line: 1,
            is_file: true,
            has_begun: false,
            has_old_boundaries: false,
            skips_next: false,
            is_skipping: false,
            long_line: Vec::new(),
            weights: Vec::new(),
            lines: Vec::new(),
            rejected: Vec::new(),
        })
    }

    /// Sets the source-only options.
    #[must_use]
    pub fn reading(self, reading: CsvReading) -> Self {
        Self { reading, ..self }
    }

    /// See [`super::TextOptions::request_decoder`].
    #[must_use]
    pub fn for_requests(self) -> Self {
        Self { is_file: false, ..self }
    }

    /// Finds where the records of a file begin and which column each cell fills. `None`: more bytes are needed to decide.
    fn find_records(&mut self, buffer: &[u8], is_last: bool) -> Option<usize> {
        if buffer.len() < 16 && !is_last {
            return None;
        }

        let mut marks = Marks::of(&self.options);
        let mut at = 0;
        let mut line = self.line;
        if let Some((delimiter, next)) = header::separator_line(buffer).filter(|(delimiter, _)| *delimiter != marks.quote) {
            marks.delimiter = delimiter;
            at = next;
            line += 1;
        }

        let mut columns: Vec<Option<usize>> = (0..self.needed.len()).map(Some).collect();
        if self.options.header {
            let mut start = header::find(&self.names, marks, buffer, at, line, is_last, self.record_bytes_max)?;
            if !self.is_file {
                start = start.strict(&self.names, buffer, at, line, self.reading.allows_comments);
            }
            marks = start.marks;
            at = start.at;
            line = start.line;
            self.is_spaced = start.is_spaced;
            self.header_line = header::bare_line(&buffer[start.header_at..start.at]).to_vec();

            match start.columns {
                Ok(named) if !self.is_file => columns = named,
                Ok(named) => {
                    self.warn_of_missing_columns(&named);
                    columns = named;
                }
                Err(flaw) => self.bad_header = Some(flaw),
            }
        }

        self.first = columns.first().copied().flatten().map(|column| FieldRef::clone(&self.declared.fields()[column]));
        self.targets = columns.iter().map(|column| column.and_then(|column| self.needed[column])).collect();
        // Two cells tell a record from a blank line.
        self.cells_needed = self.targets.iter().rposition(Option::is_some).map_or(0, |last| last + 1).max(2);

        let is_needed = self.targets.first().copied().flatten().is_some();
        self.probe =
            self.first.as_ref().filter(|field| !is_needed && !is_string(field)).and_then(|field| Column::new(field).ok());
        self.marks = marks;
        self.line = line;
        self.has_begun = true;
        self.skips_next = self.reading.ignores_first && !self.options.header;
        Some(at)
    }

    /// Warns, once for each, about needed columns that a header lacks: a misspelled name would read as NULL unnoticed.
    fn warn_of_missing_columns(&mut self, named: &[Option<usize>]) {
        let named: HashSet<usize> = named.iter().flatten().copied().collect();
        for (column, field) in self.declared.fields().iter().enumerate() {
            if self.needed[column].is_some() && field.is_nullable() && !named.contains(&column) && self.warned.insert(column) {
                tracing::warn!("the header of '{}' has no column '{}', so it is read as NULL", self.origin, field.name());
            }
        }
    }

    /// Takes whole records from the buffer; with `is_last` all of it.
    fn records(&mut self, is_last: bool) {
        if self.line <= self.reading.skip_lines {
            let mut at = 0;
            while self.line <= self.reading.skip_lines {
                let Some(end) = memchr::memchr(b'\n', &self.buffer[at..]) else {
                    self.buffer.clear();
                    return;
                };
                at += end + 1;
                self.line += 1;
            }
            self.buffer.drain(..at);
        }

        let buffer = std::mem::take(&mut self.buffer);
        let mut at = 0;
        if !self.has_begun {
            match self.find_records(&buffer, is_last) {
                Some(first) => at = first,
                None => {
                    self.buffer = buffer;
                    return;
                }
            }
        }

        let mut indexer = self.indexer.take();
        let index = self.index(&mut indexer, &buffer);
        while at < buffer.len() || (is_last && self.is_skipping) {
            if self.is_skipping {
                let newline = memchr::memchr(b'\n', &buffer[at..]);
                if newline.is_none() && !is_last {
                    at = buffer.len();
                    break;
                }

                self.is_skipping = false;
                let long_line = std::mem::take(&mut self.long_line);
                self.reject(
                    Code::RecordTooLong,
                    format!("the record is longer than {} bytes ('max-record-size')", self.record_bytes_max),
                    &long_line,
                );

                self.line += 1;
                at = newline.map_or(buffer.len(), |i| at + i + 1);
                continue;
            }

            let first_line = || memchr::memchr(b'\n', &buffer[at..]).map(|i| at + i);
            if self.reading.allows_comments && buffer[at] == b'#' {
                let Some(end) = first_line().or(is_last.then_some(buffer.len())) else { break };
                self.line += 1;
                at = (end + 1).min(buffer.len());
                continue;
            }

            let (cut, newlines) = self.cut(&index, at, is_last);
            match cut {
                Cut::Record { next } => {
                    let record = trim_end(&buffer[at..next]);
                    let newlines = newlines.unwrap_or_else(|| memchr::memchr_iter(b'\n', record).count() as u64);
                    if record.len() > self.record_bytes_max {
                        at = self.reject_line(&buffer, at, first_line().unwrap_or(buffer.len()));
                        continue;
                    } else if self.is_file && self.is_bare(record) && self.bare.len() < BARE_ROWS_MAX {
                        self.bare.push(self.line);
                    } else if !self.is_blank(&buffer, record) {
                        if !self.bare.is_empty() {
                            self.take_bare();
                        }
                        let is_fine = self.record(&index, at, record, newlines > 0);
                        if !is_fine {
                            at = first_line().map_or(buffer.len(), |i| i + 1);
                            self.line += 1;
                            continue;
                        }
                    }

                    self.line += newlines + 1;
                    at = next;
                }
                Cut::Open if !is_last && buffer.len() - at <= self.record_bytes_max + 2 => break,
                Cut::Open | Cut::Malformed => {
                    let Some(end) = first_line().or(is_last.then_some(buffer.len())) else {
                        if buffer.len() - at <= self.record_bytes_max + 2 {
                            break;
                        }
                        self.is_skipping = true;
                        self.long_line = buffer[at..at + Rejected::RAW_BYTES_MAX.min(buffer.len() - at)].to_vec();
                        continue;
                    };
                    at = self.reject_line(&buffer, at, end);
                }
            }
        }

        let mut rest = buffer;
        rest.drain(..at.min(rest.len()));
        self.buffer = rest;
        self.indexer = indexer;
    }

    fn index<'a>(&self, indexer: &'a mut Option<Box<Indexer>>, buffer: &'a [u8]) -> Index<'a> {
        indexer.as_mut().map_or(Index::unmarked(buffer, self.marks), |indexer| indexer.index(buffer, self.marks))
    }

    /// Splits the record at `at` into `cells`. Also returns the number of line feeds inside it, if they were counted.
    #[inline]
    fn cut(&mut self, index: &Index<'_>, at: usize, is_last: bool) -> (Cut, Option<u64>) {
        let Some(found) = index.cut(at, is_last, self.cells_needed, &mut self.cells) else {
            self.skipped = 0;
            return (self.marks.cut(index.buffer, at, is_last, &mut self.cells), None);
        };
        self.skipped = found.skipped;
        (Cut::Record { next: found.next }, Some(found.newlines))
    }

    /// Adds the skipped cells of the record at `at`, for the checks that look at all.
    fn complete_cells(&mut self, index: &Index<'_>, at: usize) {
        if std::mem::take(&mut self.skipped) > 0 {
            index.cut(at, true, usize::MAX, &mut self.cells);
        }
    }

    fn has_blank_cell(&mut self, index: &Index<'_>, at: usize) -> bool {
        self.complete_cells(index, at);
        self.cells.iter().any(|cell| cell.is_blank(index.buffer))
    }

    /// Whether a line is blank rather than a record. A lone cell of blanks may be a value where the table has one column.
    fn is_blank(&self, buffer: &[u8], record: &[u8]) -> bool {
        record.is_empty() || (self.targets.len() > 1 && matches!(self.cells[..], [lone] if lone.is_blank(buffer)))
    }

    /// Whether a line has nothing but delimiters.
    fn is_bare(&self, record: &[u8]) -> bool {
        !record.is_empty() && record.iter().all(|byte| *byte == self.marks.delimiter)
    }

    /// Emits the buffered delimiter-only rows, since a record follows them.
    fn take_bare(&mut self) {
        let cells = std::mem::take(&mut self.cells);
        let skipped = std::mem::take(&mut self.skipped);
        let line = self.line;
        let record = vec![self.marks.delimiter; self.targets.len().saturating_sub(1)];
        for bare in std::mem::take(&mut self.bare) {
            self.line = bare;
            self.cells.clear();
            self.cells.resize(record.len() + 1, Cell { start: 0, end: 0, is_quoted: false, has_doubled: false });
            self.record(&Index::unmarked(&record, self.marks), 0, &record, false);
        }

        self.cells = cells;
        self.skipped = skipped;
        self.line = line;
    }

    /// Rejects the line from `at` to `end`; returns the start of the next line.
    fn reject_line(&mut self, buffer: &[u8], at: usize, end: usize) -> usize {
        let line = trim_end(&buffer[at..end]);
        if line.len() > self.record_bytes_max {
            self.reject(
                Code::RecordTooLong,
                format!("the record is longer than {} bytes ('max-record-size')", self.record_bytes_max),
                line,
            );
        } else if line.starts_with(b"{\"") && line.ends_with(b"}") {
            let message = "the record is a JSON object: in a new job, set 'format' = 'json'";
            self.reject(Code::BadRecord, message.to_owned(), line);
        } else {
            let quote = char::from(self.marks.quote);
            let message =
                format!("unclosed quote, or text after a closing quote; a {quote} inside a cell is doubled: {quote}{quote}");
            self.reject(Code::BadRecord, message, line);
        }

        self.line += 1;
        (end + 1).min(buffer.len())
    }

    fn reject(&mut self, code: Code, message: String, record: &[u8]) {
        self.rejected.push(rejected(Flaw { code, message }, &self.origin, self.line, record));
    }

    /// Decodes the record at `at`, already split into cells; false if it is malformed and only its first line is rejected.
    fn record(&mut self, index: &Index<'_>, at: usize, record: &[u8], has_newlines: bool) -> bool {
        if std::mem::take(&mut self.skips_next) {
            self.header_line = header::bare_line(record).to_vec();
            return true;
        }

        if self.reading.ignores_repeated_header && header::bare_line(record) == self.header_line {
            return true;
        }

        if let Some(Flaw { code, message }) = &self.bad_header {
            let code = *code;
            let message = message.clone();
            self.reject(code, message, record);
            return true;
        }

        let rows = self.fields.rows();
        let answer = match std::str::from_utf8(record) {
            Ok(text) => self.row(index, at, text, has_newlines),
            Err(_) => flaw(Code::BadUtf8, if self.is_file { not_utf8(record) } else { record_not_utf8(record) }),
        };
        let Err(mut bad) = answer else {
            self.weights.push(1);
            self.lines.push(self.line as i64);
            return true;
        };

        self.fields.kill_from(rows);
        self.weights.resize(self.fields.rows(), 0);
        self.lines.resize(self.fields.rows(), 0);
        if self.is_file && bad.code == Code::FieldType && self.has_blank_cell(index, at) {
            bad.message.push_str("; if the line is a title or a total, remove it from the file");
        }

        let is_misread =
            has_newlines && matches!(bad.code, Code::MissingField | Code::ExtraField) && self.lines_of(record) == Lines::Records;
        let shown = match memchr::memchr(b'\n', record) {
            Some(end) if is_misread => trim_end(&record[..end]),
            _ => record,
        };
        self.reject(bad.code, bad.message, shown);
        !is_misread
    }

    fn lines_of(&self, record: &[u8]) -> Lines {
        if self.has_old_boundaries { Lines::Records } else { Lines::of(record, self.marks.delimiter, self.targets.len()) }
    }

    fn row(&mut self, index: &Index<'_>, at: usize, record: &str, has_newlines: bool) -> Decode<()> {
        match (self.cells.len() + self.skipped).cmp(&self.targets.len()) {
            std::cmp::Ordering::Greater if self.reading.ignores_extra => {}
            std::cmp::Ordering::Greater => {
                self.complete_cells(index, at);
                self.check_extra(index.buffer)?;
            }
            std::cmp::Ordering::Less => self.check_missing(index.buffer, record, has_newlines)?,
            std::cmp::Ordering::Equal => {}
        }

        self.check_total(index, at)?;
        for (cell, column) in self.cells.iter().zip(&self.targets) {
            let Some(column) = column.map(|index| &mut self.fields.columns[index]) else { continue };
            // The record is valid, so only a delimiter or quote that isn't ASCII can split a character.
            let in_record = record.get(cell.start - at..cell.end - at);
            let Some(text) = in_record.or_else(|| std::str::from_utf8(&index.buffer[cell.start..cell.end]).ok()) else {
                return flaw(Code::BadUtf8, "a cell is not UTF-8");
            };

            let text = if self.is_spaced && !cell.is_quoted { text.trim_start_matches(' ') } else { text };
            if cell.has_doubled {
                self.scratch.clear();
                let quote = char::from(self.options.quote);
                let mut was_quote = false;
                for c in text.chars() {
                    was_quote = c == quote && !was_quote;
                    if !was_quote {
                        self.scratch.push(c);
                    }
                }
                append(column, &self.scratch, cell.is_quoted, &self.options, self.reading)?;
            } else {
                append(column, text, cell.is_quoted, &self.options, self.reading)?;
            }
        }

        if let Some(Column { kind: Kind::Text(texts), .. }) = self.record_text.map(|at| &mut self.fields.columns[at]) {
            texts.append_option((record.len() <= Rejected::RAW_BYTES_MAX).then_some(record));
        }

        let rows = self.fields.rows();
        for column in self.fields.columns.iter_mut().filter(|c| c.len() == rows) {
            if !column.field.is_nullable() {
                let name = column.field.name();
                return flaw(Code::MissingField, format!("missing cell for NOT NULL column '{name}'"));
            }
            column.append_null();
        }

        self.fields.end_row();
        Ok(())
    }

    /// `3 cells for 2 columns`
    fn counts(&self) -> String {
        let found = self.cells.len() + self.skipped;
        let wanted = self.targets.len();
        let plural = |n: usize| if n == 1 { "" } else { "s" };
        format!("the record has {found} cell{} for {wanted} column{}", plural(found), plural(wanted))
    }

    /// Checks cells after the last column.
    fn check_extra(&self, buffer: &[u8]) -> Decode<()> {
        let are_blank = self.cells[self.targets.len()..].iter().all(|cell| cell.is_blank(buffer));
        if are_blank && !self.reading.refuses_trailing_comma {
            return Ok(());
        }

        let delimiter = shown(self.marks.delimiter);
        flaw(
            Code::ExtraField,
            format!("{}; a value that contains {delimiter}, such as a decimal comma, must be quoted", self.counts()),
        )
    }

    /// Checks a record that ends before the last column.
    fn check_missing(&self, buffer: &[u8], record: &str, has_newlines: bool) -> Decode<()> {
        let policy = self.reading.fails_on_missing;
        let lines = if has_newlines { self.lines_of(record.as_bytes()) } else { Lines::Text };
        if policy == Some(false) && lines != Lines::Records {
            return Ok(());
        }

        let mut cells = Vec::new();
        for delimiter in DELIMITERS.iter().copied().filter(|byte| *byte != self.marks.delimiter && *byte != self.marks.quote) {
            if memchr::memchr(delimiter, record.as_bytes()).is_some() {
                let marks = Marks { delimiter, ..self.marks };
                let cut = marks.cut(record.as_bytes(), 0, true, &mut cells);
                if matches!(cut, Cut::Record { .. }) && cells.len() == self.targets.len() {
                    let declared = shown(self.marks.delimiter);
                    let found = shown(delimiter);
                    let message = format!(
                        "{} when split at {declared}, but one per column when split at {found}: set 'csv.field-delimiter' = {found}",
                        self.counts()
                    );
                    return flaw(Code::MissingField, message);
                }
            }
        }

        if lines == Lines::Records || policy == Some(true) {
            return flaw(Code::MissingField, self.counts());
        }

        if lines == Lines::Mixed {
            let hint =
                "remove the stray quotes, or set 'csv.fail-on-missing-columns' = 'false' to fill missing columns with NULL";
            return flaw(
                Code::MissingField,
                format!("{}, and a quoted cell has lines that look like records: {hint}", self.counts()),
            );
        }

        match self.cells[..] {
            [lone] if !self.is_file && self.is_text(&buffer[lone.start..lone.end]) => flaw(Code::MissingField, self.counts()),
            [lone] if self.is_text(&buffer[lone.start..lone.end]) => flaw(
                Code::MissingField,
                format!(
                    "{}: if it is a title, a total or a note, remove it from the file ('csv.fail-on-missing-columns' = 'false' fills missing columns with NULL)",
                    self.counts()
                ),
            ),
            _ => Ok(()),
        }
    }

    /// Rejects a totals line (`Total,,18.5`), even if the query doesn't read the column that reveals it.
    fn check_total(&mut self, index: &Index<'_>, at: usize) -> Decode<()> {
        let (Some(_), Some(&first)) = (&self.probe, self.cells.first()) else { return Ok(()) };
        let buffer = index.buffer;
        let is_word =
            buffer[first.start..first.end].first().is_some_and(|byte| !matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b' '));
        let may_be_total = is_word && self.has_blank_cell(index, at);
        let Some(probe) = self.probe.as_mut().filter(|_| may_be_total) else { return Ok(()) };

        let text = std::str::from_utf8(&buffer[first.start..first.end]).unwrap_or_default();
        let is_null = self.options.null_literal.as_deref() == Some(text);
        let answer = if is_null { Ok(()) } else { probe.append_text(text.trim(), TextRules::default()) };
        if probe.len() >= 1024 {
            drop(probe.finish());
        }

        answer
    }

    /// Whether the only cell of a record can be any text, rather than a value of the first column.
    fn is_text(&self, cell: &[u8]) -> bool {
        let text = std::str::from_utf8(cell).unwrap_or_default().trim();
        let Some(first) = &self.first else { return true };
        is_string(first) || Column::new(first).map_or(true, |mut column| column.append_text(text, TextRules::default()).is_err())
    }
}

fn is_string(field: &FieldRef) -> bool {
    matches!(field.data_type(), DataType::Utf8 | DataType::Utf8View | DataType::LargeUtf8)
}

/// Formats a delimiter as an option value.
fn shown(delimiter: u8) -> String {
    if delimiter == b'\t' { "'\\t'".to_owned() } else { format!("'{}'", char::from(delimiter)) }
}

/// A record without its line end.
fn trim_end(record: &[u8]) -> &[u8] {
    let record = record.strip_suffix(b"\n").unwrap_or(record);
    record.strip_suffix(b"\r").unwrap_or(record)
}

/// [`str::trim`], which is slow even where there is nothing to remove.
#[inline]
fn trim(text: &str) -> &str {
    let is_graphic = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_graphic);
    if is_graphic(text.as_bytes().first()) && is_graphic(text.as_bytes().last()) { text } else { text.trim() }
}

fn append(column: &mut Column, text: &str, is_quoted: bool, options: &CsvOptions, reading: CsvReading) -> Decode<()> {
    let is_string = matches!(column.kind, Kind::Text(_));
    let text = if !is_string || (reading.trims && !is_quoted) { trim(text) } else { text };
    let is_null = match (&options.null_literal, is_quoted) {
        (Some(literal), false) if text == literal => true,
        _ if !trim(text).is_empty() => false,
        // Many programs quote every cell, even empty ones.
        _ if is_string => reading.empty_is_null && text.is_empty(),
        _ => !is_quoted || !matches!(column.kind, Kind::Bytes(_)),
    };

    if is_null {
        if !column.field.is_nullable() {
            return flaw(Code::MissingField, format!("column '{}' is NOT NULL, but its cell is empty", column.field.name()));
        }
        column.append_null();
        return Ok(());
    }

    column.append_text(text, TextRules::default())
}

impl Decoder for CsvDecoder {
    fn begin(&mut self, origin: &str) {
        debug_assert!(self.buffer.is_empty(), "the file before was ended");
        origin.clone_into(&mut self.origin);
        self.line = 1;
        self.has_begun = false;
        self.bad_header = None;
        self.is_spaced = false;
        self.has_old_boundaries = false;
        self.bare.clear();
    }

    fn keep_old_record_boundaries(&mut self) {
        self.has_old_boundaries = true;
    }

    fn push(&mut self, block: &[u8]) {
        self.buffer.extend_from_slice(block);
        self.records(false);
    }

    fn end(&mut self) {
        self.records(true);
        self.buffer.clear();
    }

    fn break_off(&mut self, code: Code, message: String) {
        if !self.has_begun {
            // No more input will arrive for header detection: decode the complete records so far.
            let mut begun = std::mem::take(&mut self.buffer);
            let at = self.find_records(&begun, true).unwrap_or(0);
            begun.drain(..at);
            self.buffer = begun;
            self.records(false);
        }

        let begun = std::mem::take(&mut self.buffer);
        let long_line = std::mem::take(&mut self.long_line);
        let shown = if std::mem::take(&mut self.is_skipping) { &long_line } else { &begun };
        self.reject(code, message, &shown[..shown.len().min(Rejected::RAW_BYTES_MAX)]);
    }

    fn rows(&self) -> usize {
        self.weights.len()
    }

    fn rejections(&self) -> usize {
        self.rejected.len()
    }

    fn finish(&mut self) -> Result<Decoded> {
        let mut lines = std::mem::take(&mut self.lines);
        if let Some(alive) = self.fields.alive() {
            let mut keep = alive.values().iter();
            lines.retain(|_| keep.next().unwrap_or(false));
        }

        let rows = self.fields.finish()?;
        self.weights.clear();
        assert_eq!(rows.num_rows(), lines.len(), "a line for each decoded row");

        Ok(Decoded { weights: Weights::Ones(rows.num_rows()), rows, lines, rejected: std::mem::take(&mut self.rejected) })
    }
}

impl super::records::RecordDecoder for CsvDecoder {
    fn push(&mut self, ordinal: u64, record: &[u8]) {
        self.is_file = false;
        if !self.has_begun {
            self.find_records(&[], true);
        }

        self.line = ordinal;
        if record.len() > self.record_bytes_max {
            return self.reject(
                Code::RecordTooLong,
                format!("the record is longer than {} bytes ('max-record-size')", self.record_bytes_max),
                record,
            );
        }

        let mut indexer = self.indexer.take();
        let index = self.index(&mut indexer, record);
        if !record.is_empty() && matches!(self.cut(&index, 0, true), (Cut::Record { next }, _) if next >= record.len()) {
            self.record(&index, 0, trim_end(record), false);
        } else {
            self.reject(Code::BadRecord, "the record is empty, spans several lines, or has an unclosed quote".to_owned(), record);
        }
        self.indexer = indexer;
    }

    fn finish(&mut self) -> Result<Decoded> {
        Decoder::finish(self)
    }
}

#[cfg(test)]
mod tests;
