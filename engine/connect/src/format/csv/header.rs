//! Finds the line of a file that names its columns: people and programs put titles, dates and empty rows above it, and Excel a line `sep=;`.

use std::collections::HashMap;

use super::cut::{Cell, Cut, Marks};
use crate::error::Code;
use crate::format::columns::Flaw;

/// Except for the first line, a header must start within this many bytes.
const SEARCH_BYTES: usize = 32 * 1024;
/// Common delimiters, tried regardless of the table's options.
pub const DELIMITERS: &[u8] = b",;\t|";
/// The maximum characters of a line that a message shows.
const SHOWN_CHARS: usize = 80;

/// The columns of a table by their names in headers.
pub struct HeaderNames {
    names: Vec<String>,
    exact: HashMap<String, usize>,
    /// Keyed by normalized name.
    folded: HashMap<String, Vec<usize>>,
}

/// `Order-ID `, `order id`, `ORDER_ID` and `#order_id` are one name.
#[must_use]
pub fn folded(name: &str) -> String {
    let lower = name.trim_matches(|c: char| c.is_whitespace() || c == '#').to_lowercase();
    lower.chars().map(|c| if c == '-' || c.is_whitespace() { '_' } else { c }).collect()
}

/// The name of the column whose header cell, at index `at`, is empty.
pub fn unnamed_column(at: usize) -> String {
    format!("column{}", at + 1)
}

/// A line without its line end and byte order mark, which concatenated files have in the middle.
pub fn bare_line(line: &[u8]) -> &[u8] {
    super::trim_end(line.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(line))
}

impl HeaderNames {
    /// For a table with the columns `names`.
    pub fn new(names: Vec<String>) -> Self {
        let exact = names.iter().cloned().zip(0..).collect();
        let mut by_folded: HashMap<String, Vec<usize>> = HashMap::new();
        for (index, name) in names.iter().enumerate() {
            by_folded.entry(folded(name)).or_default().push(index);
        }
        Self { names, exact, folded: by_folded }
    }

    /// How many columns of the table a line names.
    fn count(&self, line: &[String]) -> usize {
        let mut found: Vec<&usize> =
            line.iter().filter_map(|name| self.exact.get(name).or_else(|| self.folded.get(&folded(name))?.first())).collect();
        found.sort_unstable();
        found.dedup();
        found.len()
    }

    /// Maps each header name to a table column. An exact match wins over one that differs in case, blanks or `-`. Ambiguity in
    /// either direction is an error.
    pub fn resolve(&self, header: &[String]) -> Result<Vec<Option<usize>>, Flaw> {
        let bad = |message: String| Err(Flaw { code: Code::BadRecord, message });
        let short = |name: &str| name.chars().take(SHOWN_CHARS).collect::<String>();
        let mut named_by: Vec<Option<usize>> = vec![None; self.names.len()];
        let mut columns: Vec<Option<usize>> = header.iter().map(|name| self.exact.get(name).copied()).collect();
        for (cell, column) in columns.iter().enumerate() {
            let Some(column) = *column else { continue };
            if named_by[column].replace(cell).is_some() {
                return bad(format!("the file's header names column '{}' twice", short(&header[cell])));
            }
        }

        let exact = named_by.clone();
        for (cell, name) in header.iter().enumerate() {
            if columns[cell].is_some() {
                continue;
            }

            let near = self.folded.get(&folded(name)).into_iter().flatten().copied();
            match near.filter(|column| exact[*column].is_none()).collect::<Vec<_>>()[..] {
                [] => {}
                [column] => {
                    if let Some(other) = named_by[column].replace(cell) {
                        let one = short(&header[other]);
                        let two = short(name);
                        let column = &self.names[column];
                        return bad(format!("the file's header names column '{column}' twice: as '{one}' and as '{two}'"));
                    }
                    columns[cell] = Some(column);
                }
                [one, two, ..] => {
                    let name = short(name);
                    let one = &self.names[one];
                    let two = &self.names[two];
                    return bad(format!("'{name}' in the file's header matches both column '{one}' and '{two}'"));
                }
            }
        }

        Ok(columns)
    }
}

/// The layout detected at the start of a file.
pub struct Start {
    /// The file's delimiter and quote.
    pub marks: Marks,
    /// Where its header begins.
    pub header_at: usize,
    /// Where its records begin.
    pub at: usize,
    /// The line number at `at`.
    pub line: u64,
    /// A blank follows each delimiter in the header, and so counts as part of the delimiter.
    pub is_spaced: bool,
    /// For each cell of a record the column of the table, or why the records can't be read.
    pub columns: Result<Vec<Option<usize>>, Flaw>,
}

impl Start {
    /// Refuses a header that may cost a row, with all lines from where the search began: offset `from_at`, line `from_line`.
    pub fn strict(self, names: &HeaderNames, buffer: &[u8], from_at: usize, from_line: u64, allows_comments: bool) -> Self {
        let is_ignored = |line: &[u8]| line.trim_ascii().is_empty() || (allows_comments && line.starts_with(b"#"));
        let is_first = buffer[from_at..self.header_at].split(|byte| *byte == b'\n').all(is_ignored);
        let is_certain = match &self.columns {
            // A row with a value that equals a column's name has neither all columns nor only columns.
            Ok(columns) => [names.names.len(), columns.len()].contains(&columns.iter().flatten().count()),
            Err(flaw) => flaw.code != Code::MissingField,
        };

        if is_first && is_certain {
            return self;
        }

        let message = format!(
            "the first line must be a header with all of the table's columns ({}), or with some and no other names",
            names.names.join(", ")
        );
        Self {
            header_at: from_at,
            at: from_at,
            line: from_line,
            columns: Err(Flaw { code: Code::MissingField, message }),
            ..self
        }
    }
}

/// A line that may be the header.
struct Candidate {
    named: usize,
    header: Vec<String>,
    /// The number of its cells, including trailing empty ones.
    width: usize,
    is_spaced: bool,
    /// Where it begins, and on which line.
    at: (usize, u64),
    /// The offset and number of the next line.
    next: (usize, u64),
    /// It is followed by a line with as many cells that names no column: a record, if this is the header.
    has_records: bool,
    /// A later line that names more columns, below such records.
    rival: Option<u64>,
}

/// The delimiter that a line `sep=;` at the start of `buffer` names, and where the next line begins.
pub fn separator_line(buffer: &[u8]) -> Option<(u8, usize)> {
    let end = memchr::memchr(b'\n', &buffer[..buffer.len().min(16)])?;
    let line = buffer[..end].strip_suffix(b"\r").unwrap_or(&buffer[..end]);
    // Spreadsheet programs quote it and append the rest of the row.
    let line = line.strip_prefix(b"\"").unwrap_or(line);
    let (name, rest) = line.split_at_checked(4)?;
    let (delimiter, rest) = rest.split_first()?;
    let is_whole = rest.iter().all(|byte| *byte == b'"' || byte == delimiter);
    (name.eq_ignore_ascii_case(b"sep=") && is_whole && !delimiter.is_ascii_alphanumeric()).then_some((*delimiter, end + 1))
}

/// Looks for the header from `from` on. `None`: more bytes are needed to decide. `longest`: the maximum record length.
pub fn find(
    names: &HeaderNames,
    marks: Marks,
    buffer: &[u8],
    from: usize,
    line: u64,
    is_last: bool,
    longest: usize,
) -> Option<Start> {
    let search = |marks: Marks| Search { names, marks, buffer, from, line, is_last, longest }.best();
    if let Some(found) = search(marks)? {
        return Some(found.start(names, marks));
    }

    for delimiter in DELIMITERS.iter().copied().filter(|byte| *byte != marks.delimiter && *byte != marks.quote) {
        let marks = Marks { delimiter, ..marks };
        // A single match among many columns may be a coincidence.
        if let Some(found) = search(marks)?.filter(|found| found.named >= names.names.len().min(2)) {
            return Some(found.start(names, marks));
        }
    }

    let wanted: Vec<&str> = names.names.iter().map(String::as_str).collect();
    let message = format!(
        "found no header that names the table's columns, which are {}: use the file's column names, or remove 'csv.header' if it has no header; if the file does not belong to this table, narrow 'path', as in '…/*.csv'. To resume from a checkpoint, correct the file or remove all its lines instead",
        wanted.join(", ")
    );

    Some(Start {
        marks,
        header_at: from,
        at: from,
        line,
        is_spaced: false,
        columns: Err(Flaw { code: Code::MissingField, message }),
    })
}

impl Candidate {
    fn start(mut self, names: &HeaderNames, marks: Marks) -> Start {
        for at in 0..self.width {
            if self.header.get(at).is_some_and(|name| !name.is_empty()) {
                continue;
            }

            // As in schema inference, a name that another cell has gets a suffix.
            let mut name = unnamed_column(at);
            let mut suffix = 0;
            while self.header.contains(&name) {
                suffix += 1;
                name = format!("{}_{suffix}", unnamed_column(at));
            }

            let is_rival = |other: &String| !names.exact.contains_key(other) && folded(other) == name;
            if names.exact.contains_key(&name) && !self.header.iter().any(is_rival) {
                self.header.resize(self.header.len().max(at + 1), String::new());
                self.header[at] = name;
            }
        }

        let columns = match self.rival {
            Some(rival) => Err(Flaw {
                code: Code::BadRecord,
                message: format!(
                    "lines {} and {rival} of the file may both be its header: remove the lines above the correct one",
                    self.at.1
                ),
            }),
            None => names.resolve(&self.header),
        };

        // A bad header is refused with all that follows it.
        let (at, line) = if columns.is_ok() { self.next } else { self.at };
        Start { marks, header_at: self.at.0, at, line, is_spaced: self.is_spaced, columns }
    }
}

struct Search<'a> {
    names: &'a HeaderNames,
    marks: Marks,
    buffer: &'a [u8],
    from: usize,
    line: u64,
    is_last: bool,
    longest: usize,
}

impl Search<'_> {
    /// The first line that names columns; or a later one that names more, if no records are in between: then the first belongs to
    /// a title (`Date,2024-05-01`). The outer `None`: more bytes are needed to decide.
    fn best(&self) -> Option<Option<Candidate>> {
        let buffer = self.buffer;
        let mut at = self.from;
        let mut line = self.line;
        let mut cells: Vec<Cell> = Vec::new();
        let mut best: Option<Candidate> = None;
        let mut is_first = true;

        while at < buffer.len() || !self.is_last {
            let searched = at - self.from;
            let reach = if is_first { self.longest + 2 } else { SEARCH_BYTES.saturating_sub(searched) };
            if reach == 0 || searched > SEARCH_BYTES + self.longest {
                break;
            }

            let may_wait = !self.is_last && buffer.len() - at <= reach;
            let next = match self.marks.cut(buffer, at, self.is_last, &mut cells) {
                Cut::Record { next } if next - at <= reach => next,
                Cut::Open if may_wait => return None,
                // Skip a title with a stray quote, or a very long line.
                _ => {
                    cells.clear();
                    match memchr::memchr(b'\n', &buffer[at..]) {
                        Some(end) => at + end + 1,
                        None if may_wait => return None,
                        None => break,
                    }
                }
            };

            let here = (at, line);
            line += memchr::memchr_iter(b'\n', &buffer[at..next]).count().max(1) as u64;
            at = next;

            let width = cells.len();
            while cells.last().is_some_and(|cell| cell.is_blank(buffer)) {
                cells.pop();
            }

            if cells.is_empty() {
                continue;
            }

            is_first = false;
            let text = |cell: &Cell| String::from_utf8_lossy(&buffer[cell.start..cell.end]).trim().to_owned();
            let header: Vec<String> = cells.iter().map(text).collect();
            let named = self.names.count(&header);
            match &mut best {
                Some(best) if named <= best.named => best.has_records |= named == 0 && header.len() >= best.header.len(),
                Some(best) if best.has_records => {
                    best.rival = Some(here.1);
                    break;
                }
                // A table with only metadata columns needs no cells.
                _ if named > 0 || self.names.names.is_empty() => {
                    let is_spaced = cells.len() > 1
                        && cells[1..].iter().all(|cell| buffer[..cell.start].ends_with(b" ") || buffer[cell.start] == b' ');
                    best = Some(Candidate {
                        named,
                        header,
                        width,
                        is_spaced,
                        at: here,
                        next: (at, line),
                        has_records: false,
                        rival: None,
                    });

                    if named == self.names.names.len() {
                        break;
                    }
                }
                _ => {}
            }
        }

        Some(best)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn names(names: &[&str]) -> HeaderNames {
        HeaderNames::new(names.iter().map(|name| (*name).to_owned()).collect())
    }

    fn header(names: &HeaderNames, text: &str) -> Result<Vec<Option<usize>>, String> {
        let header: Vec<String> = text.split(',').map(str::to_owned).collect();
        names.resolve(&header).map_err(|flaw| flaw.message)
    }

    #[test]
    fn a_name_is_found_however_people_write_it() {
        let table = names(&["order_id", "City"]);
        for text in ["order_id,City", "Order ID,city", "ORDER-ID,CITY", " order-Id ,City"] {
            assert_eq!(header(&table, text).unwrap(), [Some(0), Some(1)], "{text}");
        }

        assert_eq!(header(&table, "Order ID,order_id,x").unwrap(), [None, Some(0), None], "the same name wins");
        assert!(header(&table, "Order ID,order-id").unwrap_err().contains("twice: as 'Order ID' and as 'order-id'"));
        assert!(header(&table, "City,City").unwrap_err().contains("'City' twice"));

        let alike = names(&["a_b", "a-b"]);
        assert_eq!(header(&alike, "a-b,a_b").unwrap(), [Some(1), Some(0)]);
        assert_eq!(header(&alike, "a-b,A B").unwrap(), [Some(1), Some(0)], "the other one is taken");
        assert!(header(&alike, "A B").unwrap_err().contains("matches both column 'a_b' and 'a-b'"));
    }

    #[test]
    fn a_line_names_the_delimiter() {
        assert_eq!(separator_line(b"sep=;\nid;x\n"), Some((b';', 6)));
        assert_eq!(separator_line(b"\"sep=;\"\r\nid;x\n"), Some((b';', 9)));
        assert_eq!(separator_line(b"SEP=\t\r\nid\tx\n"), Some((b'\t', 7)));
        assert_eq!(separator_line(b"sep=,,,\nid,x,y,z\n"), Some((b',', 8)));
        for none in [&b"sep=1\n"[..], b"sep=", b"separator\n", b"id,x\n", b"\n", b"sep=;x\n"] {
            assert_eq!(separator_line(none), None);
        }
    }
}
