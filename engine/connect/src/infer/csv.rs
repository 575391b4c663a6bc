//! Infers the delimiter, header and column types of a CSV file.

use super::given::Given;
use super::kind::Kind;
use super::texts::{NullWords, Texts};
use super::{Column, Sample};
use crate::error::Result;
use crate::format::csv::cut::{Cell, Cut, Marks};
use crate::format::csv::header::{DELIMITERS, separator_line};

/// The number of records used to detect the delimiter.
const JUDGED_RECORDS_MAX: usize = 500;
/// The header must be within this many lines.
const HEADER_RECORDS_MAX: usize = 30;
/// The maximum number of columns.
const COLUMNS_MAX: usize = 10_000;
/// The maximum number of columns that get a note.
const NOTES_MAX: usize = 5;

/// The inference result for one file.
#[derive(Debug)]
pub struct Found {
    /// Its columns, in order.
    pub columns: Vec<Column>,
    /// The required table options.
    pub options: Vec<(String, String)>,
    /// Whether columns are found by the names that the file gives them.
    pub has_names: bool,
    /// Why columns that look like numbers or times are texts.
    pub notes: Vec<String>,
}

/// The cells of a record, trimmed.
fn texts<'t>(text: &'t str, cells: &[Cell]) -> Vec<&'t str> {
    cells.iter().map(|cell| text.get(cell.start..cell.end).unwrap_or_default().trim()).collect()
}

/// Up to `most` records from the start of `text`, without blank lines; and where each begins.
fn records(marks: Marks, text: &str, from: usize, is_last: bool, most: usize) -> Vec<(usize, Vec<&str>)> {
    let (mut at, mut cells, mut found) = (from, Vec::new(), Vec::new());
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
            found.push((at, record));
        }
        at = next;
    }
    found
}

/// Returns the number of records with the most common cell count, the total number, and that cell count.
fn evenness(records: &[(usize, Vec<&str>)]) -> (usize, usize, usize) {
    let mut counts: Vec<usize> = records.iter().map(|(_, cells)| cells.len()).collect();
    counts.sort_unstable();
    let runs = counts.chunk_by(|a, b| a == b).map(|run| (run.len(), run[0]));
    let (most, width) = runs.filter(|(_, width)| *width > 1).max().unwrap_or((0, 1));
    (most, counts.len(), width)
}

/// Inspects a file. `None` if its lines don't have several cells and nothing else indicates CSV.
pub fn inspect(sample: Sample<'_>, given: &Given, is_named_csv: bool) -> Result<Option<Found>> {
    let Sample { path, content, mut text, bytes } = sample;
    let character =
        |key: &str| given.get(key).map(|text| if text == "\\t" { b'\t' } else { text.bytes().next().unwrap_or(b',') });
    let quote = character("csv.quote-character").unwrap_or(b'"');
    let separator = separator_line(text.as_bytes()).filter(|(delimiter, _)| *delimiter != quote);
    let from = separator.map_or(0, |(_, next)| next);
    let is_last = content.is_at_end();
    let judged = |delimiter: u8| {
        let (most, all, width) = evenness(&records(Marks { delimiter, quote }, &text, from, is_last, JUDGED_RECORDS_MAX));
        (most, width, all)
    };
    let delimiter = match character("csv.field-delimiter").or(separator.map(|(delimiter, _)| delimiter)) {
        Some(delimiter) => delimiter,
        None => {
            let best = DELIMITERS
                .iter()
                .rev()
                .map(|delimiter| (judged(*delimiter), *delimiter))
                .max_by_key(|((most, width, _), _)| (*most, *width));
            let ((most, _, all), delimiter) = best.unwrap_or(((0, 1, 0), b','));
            let is_even = if is_named_csv { 2 * most >= all } else { all > 1 && 10 * most >= 9 * all };
            match is_even && most > 0 {
                true => delimiter,
                // A single column of numbers is CSV, whatever the file is called.
                false if is_named_csv || most == 0 => b',',
                false => return Ok(None),
            }
        }
    };
    let marks = Marks { delimiter, quote };
    let mut options = Vec::new();
    if delimiter != b',' {
        let shown = if delimiter == b'\t' { "\\t".to_owned() } else { char::from(delimiter).to_string() };
        options.push(("csv.field-delimiter".to_owned(), shown));
    }
    let start = records(marks, &text, from, is_last, HEADER_RECORDS_MAX);
    let candidate = header_place(&start);
    let header: Vec<String> = candidate.map_or_else(Vec::new, |at| start[at].1.iter().map(|cell| (*cell).to_owned()).collect());
    let below = candidate.map_or(from, |at| start.get(at + 1).map_or(text.len(), |(begin, _)| *begin));
    let above: Vec<Vec<String>> = start
        .iter()
        .take(candidate.map_or(0, |at| at + 1))
        .map(|(_, cells)| cells.iter().map(|cell| (*cell).to_owned()).collect())
        .collect();
    drop(start);
    let mut columns = Cells { texts: vec![Texts::default(); header.len()], repeats: vec![false; header.len()], header: &header };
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
        None => columns.are_below_a_header(),
    };
    let Cells { texts: mut below, .. } = columns;
    let mut names = header;
    if !is_header {
        for record in &above {
            below.resize_with(below.len().max(record.len()), Texts::default);
            record.iter().zip(&mut below).for_each(|(cell, texts)| texts.add(cell));
        }
        names = Vec::new();
    }
    // Trailing empty cells are not columns.
    let is_named = |at: usize| names.get(at).is_some_and(|name| !name.is_empty());
    while below.len() > 1 && !is_named(below.len() - 1) && below.last().is_some_and(Texts::is_blank) {
        below.pop();
    }
    names.resize(below.len(), String::new());
    let are_names_good = names.iter().enumerate().all(|(at, name)| !name.is_empty() && !names[..at].contains(name));
    let has_names = is_header && (are_names_good || candidate != Some(0) || separator.is_some());
    if has_names {
        options.push(("csv.header".to_owned(), "true".to_owned()));
    } else if is_header {
        // Columns are matched by position.
        options.push(("csv.ignore-first-line".to_owned(), "true".to_owned()));
    }
    let nulls = null_word(&below);
    match nulls.single() {
        Some(word) => {
            options.push(("csv.null-literal".to_owned(), word.to_owned()));
            options.push(("csv.empty-string-as-null".to_owned(), "true".to_owned()));
        }
        None => options.push(("csv.null-literal".to_owned(), String::new())),
    }
    let kinds = below.iter().map(|texts| texts.kind(nulls));
    let columns: Vec<Column> = unique(names).into_iter().zip(kinds).map(|(name, kind)| Column { name, kind }).collect();
    if !is_named_csv && matches!(&columns[..], [Column { kind: Kind::Text | Kind::Unknown, .. }]) {
        return Ok(None);
    }
    let notes = columns.iter().zip(&below).filter_map(|(Column { name, .. }, texts)| {
        let (path, odd) = (path.display(), texts.odd_one(nulls)?);
        Some(format!("'{path}': `{name}` is read as text because of the cell {odd:?}; TRY_CAST makes NULL of such cells"))
    });
    let notes = notes.take(NOTES_MAX).collect();
    Ok(Some(Found { columns, options, has_names, notes }))
}

/// The index of the header line, if any: the first of the fullest lines. Titles above it have fewer cells.
fn header_place(records: &[(usize, Vec<&str>)]) -> Option<usize> {
    let filled = |at: usize| records[at].1.iter().filter(|cell| !cell.is_empty()).count();
    let most = (0..records.len()).map(filled).max()?;
    let first = (0..records.len()).find(|at| filled(*at) == most)?;
    // A column of row numbers has no name.
    let is_index = |at: usize| {
        let cells = &records[at].1;
        cells.len() == most && cells[0].is_empty() && filled(at) + 1 == most
    };
    Some(if first > 0 && is_index(first - 1) { first - 1 } else { first })
}

/// The single NULL marker that occurs in otherwise typed columns and never as a real value.
fn null_word(columns: &[Texts]) -> NullWords {
    let is_text = |texts: &&Texts| texts.kind(texts.null_words()) == Kind::Text || texts.is_blank();
    let all = |wanted: bool| {
        let words = columns.iter().filter(|texts| is_text(texts) == wanted).map(Texts::null_words);
        words.fold(NullWords::default(), NullWords::and)
    };
    let words = all(false);
    if words.single().is_some() && !words.meets(all(true)) { words } else { NullWords::default() }
}

/// Replaces missing and duplicate names with unique ones.
fn unique(names: Vec<String>) -> Vec<String> {
    let mut given: Vec<String> = Vec::with_capacity(names.len());
    for (at, name) in names.iter().enumerate() {
        let base = if name.is_empty() { format!("column{}", at + 1) } else { name.clone() };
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
    /// Whether the header's text recurs below it.
    repeats: Vec<bool>,
    header: &'h [String],
}

impl Cells<'_> {
    /// Samples all complete records of `text`; returns where they end.
    fn read(&mut self, marks: Marks, text: &str, is_last: bool) -> usize {
        let (mut at, mut cells) = (0, Vec::new());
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
            if cells.len() > 1 || self.header.len() <= 1 {
                let width = cells.len().min(COLUMNS_MAX);
                if self.texts.len() < width {
                    self.texts.resize_with(width, Texts::default);
                }
                for (at, cell) in cells.iter().take(width).enumerate() {
                    let cell = text.get(cell.start..cell.end).unwrap_or_default();
                    self.texts[at].add(cell);
                    if let Some(repeats) = self.repeats.get_mut(at) {
                        *repeats |= self.header[at] == cell;
                    }
                }
            }
            at = next;
        }
        at
    }

    /// Whether the first line looks like a header for the lines below. If all cells are text, it counts as the header unless it
    /// looks like a record.
    fn are_below_a_header(&self) -> bool {
        let mut is_typed = false;
        for (name, texts) in self.header.iter().zip(&self.texts) {
            let kind = texts.kind(texts.null_words());
            if matches!(kind, Kind::Text | Kind::Unknown) {
                continue;
            }
            is_typed = true;
            if !texts.would_take(name) {
                return true;
            }
        }
        let is_value = |name: &String| !name.is_empty() && Texts::one(name).kind(NullWords::default()) != Kind::Text;
        let is_twice = |at: usize| self.header[..at].contains(&self.header[at]);
        !is_typed
            && !self.repeats.iter().any(|repeats| *repeats)
            && !self.header.iter().any(is_value)
            && !(0..self.header.len()).any(is_twice)
    }
}
