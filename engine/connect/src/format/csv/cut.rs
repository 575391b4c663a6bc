//! Finds record and cell boundaries.

use super::CsvOptions;

/// A cell of the record that is being read: offsets into the buffer, quotes left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    pub start: usize,
    pub end: usize,
    pub is_quoted: bool,
    /// The cell contains doubled quotes.
    pub has_doubled: bool,
}

impl Cell {
    /// Whether the cell is blank and unquoted.
    pub fn is_blank(&self, buffer: &[u8]) -> bool {
        !self.is_quoted && buffer[self.start..self.end].iter().all(|b| matches!(b, b' ' | b'\t'))
    }
}

/// Where a record ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// It ends, and the next one starts at this offset.
    Record { next: usize },
    /// More input is needed.
    Open,
    /// Something other than a delimiter or line end follows a closing quote.
    Malformed,
}

/// The delimiter and quote of the current file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marks {
    /// Between cells.
    pub delimiter: u8,
    /// Around cells.
    pub quote: u8,
}

/// The result of parsing a quoted cell.
enum Quoted {
    /// The cell, and the offset after it.
    Cell(Cell, usize),
    Open,
    Malformed,
}

impl Marks {
    /// The delimiter and quote from the table's options.
    pub fn of(options: &CsvOptions) -> Self {
        Self { delimiter: options.delimiter, quote: options.quote }
    }

    /// Finds the end of the record at `at` and its cells. `is_last`: no input follows `buffer`.
    pub fn cut(self, buffer: &[u8], mut at: usize, is_last: bool, cells: &mut Vec<Cell>) -> Cut {
        let Self { delimiter, quote } = self;
        cells.clear();

        loop {
            let open = self.blanks(buffer, at);
            if buffer.get(open).is_none() && open > at && !is_last {
                return Cut::Open;
            }

            let quoted = (buffer.get(open) == Some(&quote)).then(|| self.quoted(buffer, open, is_last));
            match quoted {
                Some(Quoted::Open) => return Cut::Open,
                Some(Quoted::Malformed) if open == at => return Cut::Malformed,
                Some(Quoted::Cell(cell, next)) => {
                    cells.push(cell);
                    at = next;
                }
                // With a blank before it, a quote that ends inside a cell is text.
                Some(Quoted::Malformed) | None => {
                    let start = at;
                    at = match memchr::memchr2(delimiter, b'\n', &buffer[at..]) {
                        Some(i) => at + i,
                        None if is_last => buffer.len(),
                        None => return Cut::Open,
                    };
                    let has_return = buffer.get(at).is_none_or(|b| *b == b'\n') && at > start && buffer[at - 1] == b'\r';
                    cells.push(Cell { start, end: at - usize::from(has_return), is_quoted: false, has_doubled: false });
                }
            }

            match buffer.get(at) {
                Some(byte) if *byte == delimiter => at += 1,
                Some(_) => return Cut::Record { next: at + 1 },
                None => return Cut::Record { next: at },
            }
        }
    }

    /// The offset after the blanks at `at`.
    fn blanks(self, buffer: &[u8], at: usize) -> usize {
        let blanks = buffer[at..].iter().take_while(|byte| **byte == b' ' && self.delimiter != b' ').count();
        at + blanks
    }

    /// The cell whose quote opens at `open`.
    fn quoted(self, buffer: &[u8], open: usize, is_last: bool) -> Quoted {
        let mut cell = Cell { start: open + 1, end: open + 1, is_quoted: true, has_doubled: false };
        let mut at = open + 1;
        loop {
            match memchr::memchr(self.quote, &buffer[at..]) {
                None => return Quoted::Open,
                Some(i) => at += i,
            }
            if buffer.get(at + 1) != Some(&self.quote) {
                break;
            }
            cell.has_doubled = true;
            at += 2;
        }

        cell.end = at;
        at = self.blanks(buffer, at + 1);

        // Whether a doubled quote or a `\r\n` follows is only known with the next byte.
        match (buffer.get(at), buffer.get(at + 1)) {
            (None, _) | (Some(b'\r'), None) if !is_last => Quoted::Open,
            (Some(b'\r'), Some(b'\n') | None) => Quoted::Cell(cell, at + 1),
            (None | Some(b'\n'), _) => Quoted::Cell(cell, at),
            (Some(byte), _) if *byte == self.delimiter => Quoted::Cell(cell, at),
            _ => Quoted::Malformed,
        }
    }
}
