//! The layout of every table that the program prints. Widths are terminal columns, of which `東` takes two.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

/// The maximum cell width on a terminal, and the minimum to which text is narrowed to fit more columns.
const CELL_WIDTH_MAX: usize = 60;
const CELL_WIDTH_MIN: usize = 12;
/// The width of text cells when some columns are omitted anyway.
const CELL_WIDTH_WITH_GAP: usize = 20;
const SEPARATOR: &str = " | ";
/// Limits a column's width times its rows, so that one huge cell doesn't blow up every line. Wider cells shift their line.
const PADDING_MAX: usize = 1 << 20;

/// The columns that are shown, and their widths.
#[derive(Debug)]
pub(crate) struct Layout {
    columns: Vec<Column>,
    /// How many shown columns precede the omitted ones.
    gap: Option<usize>,
    /// Wider cells are truncated; otherwise they shift the rest of their line.
    truncates: bool,
}

#[derive(Clone, Copy, Debug)]
struct Column {
    index: usize,
    width: usize,
    is_numeric: bool,
}

impl Layout {
    /// Shows all columns at the width of their widest cell.
    pub fn new(headers: &[String], rows: &[Vec<String>], numeric: &[bool]) -> Self {
        let width_max = (PADDING_MAX / rows.len().max(1)).max(2 * CELL_WIDTH_MAX);
        let column = |(index, header): (usize, &String)| Column {
            index,
            width: rows.iter().map(|row| row[index].width()).fold(header.width(), usize::max).min(width_max),
            is_numeric: numeric[index],
        };
        Self { columns: headers.iter().enumerate().map(column).collect(), gap: None, truncates: false }
    }

    /// Fits a ruled table to the screen by narrowing its text columns, and then by omitting columns in the middle.
    pub fn fit(self, screen: usize, is_text: &[bool]) -> Self {
        let narrowed = |most: usize| -> Vec<Column> {
            let narrow = |column: &Column| Column {
                width: if is_text[column.index] { column.width.min(most) } else { column.width },
                ..*column
            };
            self.columns.iter().map(narrow).collect()
        };

        let space = |column: &Column| column.width + SEPARATOR.len();
        let fits = |columns: &Vec<Column>| columns.iter().map(space).sum::<usize>() <= screen + 1;
        if let Some(columns) = (CELL_WIDTH_MIN..=CELL_WIDTH_MAX).rev().map(narrowed).find(fits) {
            return Self { columns, gap: None, truncates: true };
        }

        // Take columns alternately from the start and the end.
        let mut columns = narrowed(CELL_WIDTH_WITH_GAP);
        let mut first = 0;
        let mut last = columns.len();
        let mut used = 1 + SEPARATOR.len();

        while first < last {
            let next = if first <= columns.len() - last { first } else { last - 1 };
            used += space(&columns[next]);
            if used > screen + 1 && first > 0 {
                break;
            }
            if next == first { first += 1 } else { last -= 1 }
        }

        let gap = (last < columns.len()).then_some(first);
        columns.drain(first..last);
        for column in &mut columns {
            column.width = column.width.min(screen);
        }

        Self { columns, gap, truncates: true }
    }

    /// Two tables that together show all columns, each beginning with the first, if both fit the screen.
    pub fn in_two(&self, screen: usize, is_text: &[bool]) -> Option<[Self; 2]> {
        let fitted = |columns: Vec<Column>| {
            let count = columns.len();
            Some(Self { columns, gap: None, truncates: false }.fit(screen, is_text)).filter(|fit| fit.shown_columns() == count)
        };
        let (left, right) = self.columns.split_at(self.columns.len() / 2 + 1);
        Some([fitted(left.to_vec())?, fitted([&left[..1], right].concat())?])
    }

    /// The number of columns that are shown.
    pub fn shown_columns(&self) -> usize {
        self.columns.len()
    }

    /// The headers and the rule below them, as psql prints them.
    pub fn ruled_header(&self, headers: &[String]) -> String {
        let mut rule: Vec<String> = self.columns.iter().map(|column| "-".repeat(column.width + 2)).collect();
        if let Some(gap) = self.gap {
            rule.insert(gap, "---".to_owned());
        }
        format!("{}{}\n", self.ruled_line(headers), rule.join("+"))
    }

    /// A row below [`Self::ruled_header`].
    pub fn ruled_line(&self, cells: &[String]) -> String {
        self.line(cells, " ", SEPARATOR)
    }

    /// A row whose cells are two spaces apart.
    pub fn plain_line(&self, cells: &[String]) -> String {
        self.line(cells, "", "  ")
    }

    fn line(&self, cells: &[String], indent: &str, separator: &str) -> String {
        let mut line = String::new();
        for (position, column) in self.columns.iter().enumerate() {
            line.push_str(if position == 0 { indent } else { separator });
            if self.gap == Some(position) {
                line.extend(["…", separator]);
            }
            let cell = truncate(&cells[column.index], if self.truncates { column.width } else { usize::MAX });
            line.push_str(&pad(&cell, column.width, column.is_numeric));
        }

        line.truncate(line.trim_end().len());
        line + "\n"
    }
}

pub(crate) fn pad(cell: &str, width: usize, is_right_aligned: bool) -> String {
    // Widths in format strings count characters, and are limited to 16 bits.
    let blanks = " ".repeat(width.saturating_sub(cell.width()));
    if is_right_aligned { blanks + cell } else { cell.to_owned() + &blanks }
}

/// Truncates `text` to `width` terminal columns, ending it with `…`.
pub(crate) fn truncate(text: &str, width: usize) -> String {
    if text.len() <= width || text.width() <= width {
        return text.to_owned();
    }

    let mut used = 0;
    let fits = |c: &char| {
        used += c.width().unwrap_or(0);
        used < width
    };
    text.chars().take_while(fits).chain(['…']).collect()
}

/// Whether a terminal would act on the character: move its cursor, or reverse the text that follows.
pub(crate) fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces control characters other than line breaks and tabs.
pub(crate) fn printable(text: &str) -> String {
    text.replace(|c| is_control(c) && !matches!(c, '\n' | '\t'), "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_fits_a_hundred_columns_in_two_parts() {
        let headers = ["column", "type", "count", "nulls", "approx_distinct", "min", "max", "avg", "stddev"].map(str::to_owned);
        let time = "2026-01-01 12:00:05";
        let rows = [["created_at", "TIMESTAMP(6)", "20000", "0", "19874", time, time, "7012.125", "1204.331"]
            .map(str::to_owned)
            .to_vec()];
        let is_text = [true, true, false, false, false, true, true, false, false];
        let layout = || Layout::new(&headers, &rows, &is_text.map(|is_text| !is_text));
        assert!(layout().fit(100, &is_text).shown_columns() < headers.len());

        let [_, right] = layout().in_two(100, &is_text).expect("both halves fit");
        assert_eq!(right.ruled_line(&rows[0]), format!(" created_at | {time} | {time} | 7012.125 | 1204.331\n"));
        assert!(layout().in_two(40, &is_text).is_none());
    }

    #[test]
    fn a_table_is_narrowed_and_then_loses_its_middle_columns() {
        let headers = ["id", "city", "n", "last"].map(str::to_owned);
        let rows = [vec!["1".to_owned(), "東京".repeat(10), "123456789".to_owned(), "7".to_owned()]];
        let line = |screen| {
            let layout = Layout::new(&headers, &rows, &[true, false, true, true]).fit(screen, &[false, true, false, false]);
            layout.ruled_line(&rows[0])
        };
        assert_eq!(line(80), format!("  1 | {} | 123456789 |    7\n", rows[0][1]));
        assert_eq!(line(39), "  1 | 東京東京東京… | 123456789 |    7\n");
        assert_eq!(line(20), "  1 | … |    7\n");
    }
}
