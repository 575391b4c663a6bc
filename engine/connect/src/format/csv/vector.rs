//! Finds the cells of well-formed records from [marks](crate::format::marks), and only counts those that aren't needed.
//!
//! It gives up on anything unusual, such as blanks around quotes. [`Marks::cut`] defines the syntax, and decides those cases.

use super::cut::{Cell, Marks};
use crate::format::marks::{self, Marker};

/// Memory for the marks of one buffer at a time.
#[derive(Default)]
pub struct Indexer {
    delimiters: Marker,
    stops: Marker,
}

/// A buffer with its marks.
#[derive(Clone, Copy)]
pub struct Index<'a> {
    pub buffer: &'a [u8],
    marks: Marks,
    delimiters: marks::Marks<'a>,
    /// Quotes and line feeds. Between two of them, all delimiters separate cells, or none does.
    stops: marks::Marks<'a>,
}

/// A complete record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    /// Where the next record starts.
    pub next: usize,
    /// The number of its last cells that were only counted.
    pub skipped: usize,
    /// The number of line feeds inside its cells.
    pub newlines: u64,
}

impl Indexer {
    pub fn index<'a>(&'a mut self, buffer: &'a [u8], marks: Marks) -> Index<'a> {
        let Marks { delimiter, quote } = marks;
        // These bytes have a second meaning.
        if matches!(quote, b' ' | b'\r' | b'\n') || matches!(delimiter, b'\r' | b'\n') || delimiter == quote {
            return Index::unmarked(buffer, marks);
        }
        let delimiters = self.delimiters.mark(buffer, delimiter);
        let stops = self.stops.mark(buffer, [quote, b'\n']);
        Index { buffer, marks, delimiters, stops }
    }
}

impl<'a> Index<'a> {
    /// An index in which no record is found.
    pub fn unmarked(buffer: &'a [u8], marks: Marks) -> Self {
        Self { buffer, marks, delimiters: marks::Marks::default(), stops: marks::Marks::default() }
    }

    /// Like [`Marks::cut`], but keeps only the first `cells_max` cells. `None` leaves the record to that function.
    #[inline]
    pub fn cut(&self, at: usize, is_last: bool, cells_max: usize, cells: &mut Vec<Cell>) -> Option<Found> {
        let buffer = self.buffer;
        let Marks { delimiter, quote } = self.marks;
        let mut start = at;
        let mut from = at;
        let mut skipped = 0;
        let mut newlines = 0;
        cells.clear();

        loop {
            let stop = self.stops.find(from)?;
            for (base, mut word) in self.delimiters.words(from, stop) {
                while word != 0 && cells.len() < cells_max {
                    let end = base + word.trailing_zeros() as usize;
                    cells.push(Cell { start, end, is_quoted: false, has_doubled: false });
                    start = end + 1;
                    word &= word - 1;
                }
                if word != 0 {
                    skipped += word.count_ones() as usize;
                    start = base + (u64::BITS - word.leading_zeros()) as usize;
                }
            }

            let (cell, after) = if buffer.get(stop) != Some(&quote) {
                let has_return = stop > start && buffer[stop - 1] == b'\r';
                (Cell { start, end: stop - usize::from(has_return), is_quoted: false, has_doubled: false }, stop)
            } else if stop == start {
                let cell = self.quoted(stop, &mut newlines)?;
                (cell, cell.end + 1 + usize::from(buffer[cell.end + 1..].starts_with(b"\r\n")))
            } else if buffer[start] == b' ' {
                return None;
            } else {
                // A quote inside a cell is text.
                from = stop + 1;
                continue;
            };

            if cells.len() < cells_max {
                cells.push(cell);
            } else {
                skipped += 1;
            }

            match buffer.get(after) {
                Some(b'\n') => return Some(Found { next: after + 1, skipped, newlines }),
                Some(byte) if *byte == delimiter => {
                    start = after + 1;
                    from = after + 1;
                }
                Some(_) => return None,
                None => return is_last.then_some(Found { next: after, skipped, newlines }),
            }
        }
    }

    /// The cell whose quote opens at `open`, if it is closed. Adds its line feeds to `newlines`.
    #[inline]
    fn quoted(&self, open: usize, newlines: &mut u64) -> Option<Cell> {
        let mut from = open + 1;
        let mut has_doubled = false;
        loop {
            let stop = self.stops.find(from)?;
            if *self.buffer.get(stop)? == b'\n' {
                *newlines += 1;
                from = stop + 1;
            } else if self.buffer.get(stop + 1) == Some(&self.marks.quote) {
                from = stop + 2;
                has_doubled = true;
            } else {
                return Some(Cell { start: open + 1, end: stop, is_quoted: true, has_doubled });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use super::super::cut::Cut;
    use super::*;

    /// What the scalar path finds.
    fn expected(marks: Marks, buffer: &[u8], at: usize, is_last: bool, cells_max: usize) -> Option<(Found, Vec<Cell>)> {
        let mut cells = Vec::new();
        let Cut::Record { next } = marks.cut(buffer, at, is_last, &mut cells) else { return None };
        let newlines = cells.iter().flat_map(|cell| &buffer[cell.start..cell.end]).filter(|byte| **byte == b'\n').count() as u64;
        let skipped = cells.split_off(cells_max.min(cells.len())).len();
        Some((Found { next, skipped, newlines }, cells))
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn a_record_that_is_found_is_that_of_the_scalar_path(
            pieces in prop::collection::vec(
                prop_oneof![
                    30 => select(&["a", ",", ",", ";", " ", "\"", "'", "\"\"", ",\"", "\",", "\n", "\r", "\r\n", "\t", "é"][..])
                        .prop_map(str::to_owned),
                    1 => "[a,]{0,200}",
                ],
                0..120,
            ),
            delimiter in select(&b",,,,; \t\r\n\""[..]),
            quote in select(&b"\"\"\"\"\"' \r\n"[..]),
            cells_max in prop_oneof![0..6usize, Just(usize::MAX)],
            is_last: bool,
        ) {
            let buffer = pieces.concat().into_bytes();
            let marks = Marks { delimiter, quote };
            let mut indexer = Indexer::default();
            let mut cells = Vec::new();
            let index = indexer.index(&buffer, marks);
            for at in 0..=buffer.len() {
                if let Some(found) = index.cut(at, is_last, cells_max, &mut cells) {
                    prop_assert_eq!(Some((found, cells.clone())), expected(marks, &buffer, at, is_last, cells_max), "at {}", at);
                }
            }
        }

        #[test]
        fn standard_records_do_not_need_the_scalar_path(
            records in prop::collection::vec(
                (prop::collection::vec("[a ]{0,70}|a[a\"]{0,9}|\"([a,\r\n]|\"\"){0,70}\"", 1..9), "\r?\n"),
                1..9,
            ),
        ) {
            let buffer = String::from_iter(records.iter().map(|(cells, end)| cells.join(",") + end)).into_bytes();
            let marks = Marks { delimiter: b',', quote: b'"' };
            let mut indexer = Indexer::default();
            let mut cells = Vec::new();
            let index = indexer.index(&buffer, marks);

            let mut at = 0;
            while at < buffer.len() && marks::is_marked(buffer.len()) {
                let found = index.cut(at, false, 3, &mut cells).expect("the record is standard");
                prop_assert_eq!(Some((found, cells.clone())), expected(marks, &buffer, at, false, 3));
                at = found.next;
            }
        }
    }
}
