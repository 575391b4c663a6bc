//! Infers the delimiter and header of a CSV file, and samples its cells.

use super::given::Given;
use super::header::{LeadingRecord, has_rival, is_value, looks_like_names, names_years, table_start};
use super::kind::Kind;
use super::texts::Texts;
use super::{Column, Sample};
use crate::error::Result;
use crate::format::csv::cut::{Cell, Cut, Marks};
use crate::format::csv::header::{DELIMITERS, bare_line, separator_line, unnamed_column};
use crate::format::csv::{REPEATED_HEADER, SKIP_LINES};

/// The number of records used to detect the delimiter.
const JUDGED_RECORDS_MAX: usize = 500;
/// The header must be within this many lines.
const HEADER_RECORDS_MAX: usize = 30;
/// The maximum number of columns.
const COLUMNS_MAX: usize = 10_000;

/// The inference result for one file.
#[derive(Debug)]
pub struct Found {
    /// Its columns, in order.
    pub columns: Vec<Column>,
    /// The required table options.
    pub options: Vec<(String, String)>,
    /// Whether columns are found by the names that the file gives them.
    pub has_names: bool,
    /// Guesses about the layout that the user should know of.
    pub notes: Vec<String>,
}

/// The cells of a record, trimmed.
fn texts<'t>(text: &'t str, cells: &[Cell]) -> Vec<&'t str> {
    cells.iter().map(|cell| text.get(cell.start..cell.end).unwrap_or_default().trim()).collect()
}

/// Up to `most` records from the start of `text`, without blank lines.
fn records(marks: Marks, text: &str, from: usize, is_last: bool, most: usize) -> Vec<LeadingRecord<'_>> {
    let mut at = from;
    let mut cells = Vec::new();
    let mut found = Vec::new();
    while at < text.len() && found.len() < most {
        let next = match marks.cut(text.as_bytes(), at, is_last, &mut cells) {
            Cut::Record { next } => next,
            Cut::Open if !is_last => break,
            _ => {
                cells.clear();
                text[at..].find('\n').map_or(text.len(), |end| at + end + 1)
            }
        };

        let record = texts(text, &cells);
        if record.iter().any(|cell| !cell.is_empty()) {
            let is_prose = marks.delimiter == b','
                && record.len() > 1
                && text[at..next].split(',').skip(1).all(|rest| rest.starts_with(' '));
            found.push(LeadingRecord { range: at..next, cells: record, is_prose });
        }

        at = next;
    }

    found
}

/// Returns the number of records with the most common cell count, the total number, and that cell count.
fn evenness(records: &[LeadingRecord<'_>]) -> (usize, usize, usize) {
    let mut counts: Vec<usize> = records.iter().map(|record| record.cells.len()).collect();
    counts.sort_unstable();
    let runs = counts.chunk_by(|a, b| a == b).map(|run| (run.len(), run[0]));
    let (most, width) = runs.filter(|(_, width)| *width > 1).max().unwrap_or((0, 1));
    (most, counts.len(), width)
}

/// Inspects a file. `None` if its lines don't have several cells and nothing else indicates CSV.
pub fn inspect(sample: Sample<'_>, given: &Given, is_named_csv: bool) -> Result<Option<Found>> {
    let skip = given.get(SKIP_LINES).and_then(|lines| lines.parse::<usize>().ok());
    let Sample { path, content, mut text, bytes } = skip_lines(sample, skip.unwrap_or(0))?;
    let mut notes = Vec::new();
    let mut note = |note: &str| notes.push(format!("'{}': {note}", path.display()));

    let character =
        |key: &str| given.get(key).map(|text| if text == "\\t" { b'\t' } else { text.bytes().next().unwrap_or(b',') });
    let quote = character("csv.quote-character").unwrap_or(b'"');
    let separator = separator_line(text.as_bytes()).filter(|(delimiter, _)| *delimiter != quote);
    let from = separator.map_or(0, |(_, next)| next);
    let is_last = content.is_at_end();
    let delimiter = match character("csv.field-delimiter").or(separator.map(|(delimiter, _)| delimiter)) {
        Some(delimiter) => delimiter,
        None if is_one_number_column(&text) => {
            note("read as one column with decimal commas, since the header has one name");
            b';'
        }
        None => match detect_delimiter(&text, from, is_last, quote, is_named_csv) {
            Some(delimiter) => delimiter,
            None => return Ok(None),
        },
    };

    let marks = Marks { delimiter, quote };
    let mut options = Vec::new();
    if delimiter != b',' {
        let shown = if delimiter == b'\t' { "\\t".to_owned() } else { char::from(delimiter).to_string() };
        options.push(("csv.field-delimiter".to_owned(), shown));
    }

    let start = records(marks, &text, from, is_last, HEADER_RECORDS_MAX);
    let candidate = if skip.is_some() { 0 } else { table_start(&start) };
    let above: Vec<Vec<String>> =
        start.iter().take(candidate + 1).map(|record| record.cells.iter().map(|cell| (*cell).to_owned()).collect()).collect();
    let header = above.last().cloned().unwrap_or_default();
    let range = start.get(candidate).map_or(from..from, |record| record.range.clone());
    let below = range.end;
    let line = text[..range.start].matches('\n').count() + 1;

    let is_doubtful = skip.is_none() && has_rival(&start[candidate..]);
    let has_index = start.get(candidate + 1).is_some_and(|row| matches!(row.cells[0], "0" | "1"));
    let has_years = names_years(&start[candidate..]);
    let may_be_concatenated = looks_like_names(&start[candidate..]);

    let mut columns = Cells {
        texts: vec![Texts::default(); header.len()],
        overlong: Vec::new(),
        repeats_name: false,
        repeats_line: false,
        header: &header,
        header_line: bare_line(&text.as_bytes()[range]).to_vec(),
        null_literal: given.get("csv.null-literal"),
    };

    text.drain(..below);
    loop {
        let used = columns.read(marks, &text, content.is_at_end());
        if content.is_at_end() || !given.looks_at_all {
            break;
        }
        text.drain(..used);
        content.read(path, bytes, &mut text)?;
    }

    let is_header = match given.get("csv.header") {
        Some(word) => word.eq_ignore_ascii_case("true"),
        None => columns.are_below_a_header(has_index, may_be_concatenated) || is_doubtful_header(&header, has_years, &mut note),
    };
    let Cells { texts: mut below, overlong, repeats_line, .. } = columns;
    let mut names = header;

    if is_header && candidate > 0 {
        note(&format!("line {line} is the header, and the lines above it are skipped; to choose another: read_csv(…, skip = N)"));
    }

    if is_header && is_doubtful {
        note(&format!("line {line} is read as the header; if it is a title: read_csv(…, skip = {line})"));
    }

    if is_header && repeats_line {
        note("lines that repeat the header are skipped; if they are rows: read_csv(…, header = false)");
    }

    // Below a header, the decoder rejects overlong records.
    if !is_header {
        if !overlong.is_empty() {
            note("some lines have more cells than the first; a value that contains the delimiter must be quoted");
        }
        add_as_rows(&mut below, overlong, &above);
        names = Vec::new();
    }

    // Trailing empty cells are not columns.
    let is_named = |at: usize| names.get(at).is_some_and(|name| !name.is_empty());
    while below.len() > 1 && !is_named(below.len() - 1) && below.last().is_some_and(Texts::is_blank) {
        below.pop();
    }
    names.resize(below.len(), String::new());

    let are_names_good = names.iter().enumerate().all(|(at, name)| name.is_empty() || !names[..at].contains(name));
    let has_names = is_header && (are_names_good || candidate > 0 || separator.is_some());
    if has_names {
        options.push(("csv.header".to_owned(), "true".to_owned()));
    } else if is_header {
        // Columns are matched by position.
        options.push(("csv.ignore-first-line".to_owned(), "true".to_owned()));
    }

    // Concatenated files may repeat their header beyond the sample.
    if is_header && (repeats_line || (names.len() > 1 && !content.is_at_end())) {
        options.push((REPEATED_HEADER.to_owned(), "true".to_owned()));
    }

    if !is_named_csv && matches!(&below[..], [lone] if !lone.is_typed()) {
        return Ok(None);
    }

    let columns =
        unique(names).into_iter().zip(below).map(|(name, texts)| Column { name, kind: Kind::Cells(Box::new(texts)) }).collect();
    Ok(Some(Found { columns, options, has_names, notes }))
}

fn skip_lines(mut sample: Sample<'_>, mut lines: usize) -> Result<Sample<'_>> {
    let Sample { path, content, text, bytes: _ } = &mut sample;
    while lines > 0 && !text.is_empty() {
        let length: usize = text.split_inclusive('\n').take(lines).map(str::len).sum();
        lines -= text.drain(..length).filter(|c| *c == '\n').count();
        content.read(path, length, text)?;
    }
    Ok(sample)
}

/// The delimiter that splits the records after `from` most evenly; `None` if the text is not CSV.
fn detect_delimiter(text: &str, from: usize, is_last: bool, quote: u8, is_named_csv: bool) -> Option<u8> {
    let judged = |delimiter: u8| {
        let records = records(Marks { delimiter, quote }, text, from, is_last, JUDGED_RECORDS_MAX);
        let (most, all, width) = evenness(&records);
        // The commas of a title lose a tie.
        let splits_title = matches!(&records[..], [first, second, ..] if first.is_prose && second.cells.len() == 1);
        (most, (width, !splits_title), all)
    };
    let best = DELIMITERS
        .iter()
        .rev()
        .map(|delimiter| (judged(*delimiter), *delimiter))
        .max_by_key(|((most, rank, _), _)| (*most, *rank));
    let ((most, _, all), delimiter) = best.unwrap_or(((0, (1, true), 0), b','));

    let is_even = if is_named_csv { 2 * most >= all } else { all > 1 && 10 * most >= 9 * all };
    match is_even && most > 0 {
        true => Some(delimiter),
        // A single column of numbers is CSV, whatever the file is called.
        false if is_named_csv || most == 0 => Some(b','),
        false => None,
    }
}

/// Whether a first line that looks like the rows below it is a header all the same. Notes how to override the guess.
fn is_doubtful_header(header: &[String], has_years: bool, note: &mut impl FnMut(&str)) -> bool {
    if has_years {
        note("the line of years is read as the header; if it is a row: read_csv(…, header = false)");
    } else if header.iter().any(|cell| Texts::one(cell).is_word()) {
        note("no header was found; if the first line is one: read_csv(…, header = true)");
    }
    has_years
}

/// Adds the cells that only a file without a header has in its columns.
fn add_as_rows(below: &mut Vec<Texts>, overlong: Vec<Texts>, above: &[Vec<String>]) {
    below.resize_with(below.len().max(overlong.len()), Texts::default);
    for (texts, more) in below.iter_mut().zip(overlong) {
        texts.merge(more);
    }

    for record in above {
        below.resize_with(below.len().max(record.len()), Texts::default);
        for (cell, texts) in record.iter().zip(&mut *below) {
            texts.add(cell);
        }
    }
}

/// Whether a file is one named column of numbers with commas, which would otherwise be split in two.
fn is_one_number_column(text: &str) -> bool {
    let mut lines = text.lines().filter(|line| !line.trim().is_empty()).take(JUDGED_RECORDS_MAX);
    let has_name = lines.next().is_some_and(|name| !name.bytes().any(|byte| DELIMITERS.contains(&byte)) && !is_value(name));
    let mut numbers = Texts::default();
    for line in lines {
        numbers.add(line);
    }
    has_name && numbers.decimal_mark() == Some(',')
}

/// Replaces missing and duplicate names with unique ones.
fn unique(names: Vec<String>) -> Vec<String> {
    let mut given: Vec<String> = Vec::with_capacity(names.len());
    for (at, name) in names.iter().enumerate() {
        let base = if name.is_empty() { unnamed_column(at) } else { name.clone() };
        let is_taken = |name: &String, given: &[String]| given.contains(name) || names[at + 1..].contains(name);
        let mut own = base.clone();
        let mut number = 1;
        while given.contains(&own) || (own != *name && is_taken(&own, &given)) {
            own = format!("{base}_{number}");
            number += 1;
        }
        given.push(own);
    }

    given
}

/// The cells below the line that may be the header.
struct Cells<'h> {
    texts: Vec<Texts>,
    /// The cells of records that are longer than the header.
    overlong: Vec<Texts>,
    /// Whether a cell of the header recurs in its column.
    repeats_name: bool,
    /// Whether the whole header recurs.
    repeats_line: bool,
    header: &'h [String],
    header_line: Vec<u8>,
    null_literal: Option<&'h str>,
}

impl Cells<'_> {
    /// Samples all complete records of `text`; returns where they end.
    fn read(&mut self, marks: Marks, text: &str, is_last: bool) -> usize {
        let mut at = 0;
        let mut cells = Vec::new();
        while at < text.len() {
            let next = match marks.cut(text.as_bytes(), at, is_last, &mut cells) {
                Cut::Record { next } => next,
                Cut::Open if !is_last => break,
                // The decoder rejects such a line too.
                _ => {
                    cells.clear();
                    text[at..].find('\n').map_or(text.len(), |end| at + end + 1)
                }
            };

            // A lone text is a title or a total.
            let is_record = cells.len() > 1 || self.header.len() <= 1;
            if bare_line(&text.as_bytes()[at..next]) == self.header_line {
                self.repeats_line = true;
            } else if is_record {
                let is_overlong = cells.iter().skip(self.header.len()).any(|cell| !cell.is_blank(text.as_bytes()));
                if is_overlong {
                    self.overlong.resize_with(self.overlong.len().max(cells.len().min(COLUMNS_MAX)), Texts::default);
                }

                let columns = if is_overlong { &mut self.overlong } else { &mut self.texts };
                for (at, (cell, texts)) in cells.iter().zip(columns).enumerate() {
                    let value = text.get(cell.start..cell.end).unwrap_or_default();
                    if !value.is_empty() && (cell.is_quoted || self.null_literal != Some(value)) {
                        texts.add(value);
                        self.repeats_name |= self.header.get(at).is_some_and(|name| name == value);
                    }
                }
            }

            at = next;
        }

        at
    }

    /// Whether the first line looks like a header for the lines below. If all cells are text, it counts as the header unless it
    /// looks like a record.
    fn are_below_a_header(&self, has_index: bool, may_be_concatenated: bool) -> bool {
        let mut is_typed = false;
        for (at, (name, texts)) in self.header.iter().zip(&self.texts).enumerate() {
            // An index column has no name.
            if !texts.is_typed() || (has_index && at == 0 && name.is_empty()) {
                continue;
            }
            is_typed = true;
            if !texts.would_take(name) {
                return true;
            }
        }

        let is_twice = |at: usize| !self.header[at].is_empty() && self.header[..at].contains(&self.header[at]);
        !is_typed
            && !self.repeats_name
            && (may_be_concatenated || !self.repeats_line)
            && !self.header.iter().any(|name| is_value(name))
            && !(0..self.header.len()).any(is_twice)
    }
}
