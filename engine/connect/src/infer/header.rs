//! Tells the first line of a CSV table from the titles above it.

use super::texts::Texts;

/// A non-blank record at the start of a file.
pub struct Record<'t> {
    /// Its byte range, including the line end.
    pub range: std::ops::Range<usize>,
    /// Its cells, trimmed.
    pub cells: Vec<&'t str>,
}

impl Record<'_> {
    /// The number of non-empty cells. The unnamed index column that pandas writes counts, too.
    fn filled(&self) -> usize {
        let filled = self.cells.iter().filter(|cell| !cell.is_empty()).count();
        filled + usize::from(self.cells[0].is_empty() && filled + 1 == self.cells.len())
    }

    fn has_value(&self) -> bool {
        self.cells.iter().any(|cell| is_value(cell))
    }
}

/// Whether a cell is a number, a time or a boolean.
pub fn is_value(cell: &str) -> bool {
    Texts::one(cell).is_typed()
}

/// The index of the table's first record, which may be its header.
///
/// A fuller line is not enough to make titles of the lines above it: it may be a row with a remark or an unquoted delimiter.
pub fn table_start(records: &[Record<'_>]) -> usize {
    (1..records.len()).fold(0, |first, at| if starts_table(records, first, at) { at } else { first })
}

/// Whether the record `at` starts the table, rather than the earlier record `first`.
fn starts_table(records: &[Record<'_>], first: usize, at: usize) -> bool {
    let (title, record, below) = (&records[first], &records[at], &records[at + 1..]);
    let mostly =
        |test: &dyn Fn(&Record<'_>) -> bool| !below.is_empty() && 2 * below.iter().filter(|row| test(row)).count() >= below.len();
    let is_above_values = |column: usize| mostly(&|row| row.cells.get(column).is_some_and(|cell| is_value(cell)));
    let names_values = || {
        let is_name = |column: usize| !record.cells[column].is_empty() && Texts::one(record.cells[column]).is_word();
        let names = (0..record.cells.len()).filter(|column| is_name(*column) && is_above_values(*column)).count();
        // An unquoted delimiter shifts text into a column of values, but such a row still has its own values.
        (names > 0 && !record.has_value()) || names_years(&records[at..])
    };
    let is_next = at == first + 1;
    let follows_gap = records[at - 1].range.end < record.range.start;
    if record.filled() <= title.filled() {
        // Column groups above the names: `,Q1,Q2`.
        let is_below_groups = is_next && title.cells[0].is_empty() && record.cells.iter().all(|cell| Texts::one(cell).is_word());
        let is_apart = is_below_groups || (follows_gap && title.has_value());
        return is_apart && record.filled() > 1 && !names_years(&records[first..]) && names_values();
    }
    let is_wider = mostly(&|row| row.filled() > title.filled() || row.cells.len() > title.cells.len());
    if title.filled() == 1 {
        return is_wider
            || names_values()
            || (is_next && record.filled() > 2 && !record.has_value())
            || (below.is_empty() && (follows_gap || at == 1));
    }
    let is_apart = follows_gap || title.has_value();
    if names_values() {
        return is_wider || is_apart;
    }
    let is_short = title.cells.len() < record.cells.len() || (is_next && 2 * title.filled() <= record.filled());
    is_wider && (is_apart || (is_short && !record.has_value()))
}

/// Whether the second record could be the header as well as the first.
pub fn has_rival(records: &[Record<'_>]) -> bool {
    matches!(records, [first, second, ..] if second.filled() > first.filled() && !second.has_value())
}

/// Whether the first record is like `country,2023,2024`: its values are evenly spaced years, unlike those below.
pub fn names_years(records: &[Record<'_>]) -> bool {
    let years = |record: &Record<'_>| -> Option<Vec<i32>> {
        let values = record.cells.iter().filter(|cell| is_value(cell));
        let years = values.map(|cell| cell.parse().ok().filter(|year| (1900..=2100).contains(year)));
        years.collect::<Option<Vec<i32>>>().filter(|years| years.len() > 1)
    };
    let Some(first) = records.first().and_then(years) else { return false };
    let step = first[1] - first[0];
    (1..=10).contains(&step.abs())
        && first.windows(2).all(|pair| pair[1] - pair[0] == step)
        && 2 * records[1..].iter().filter_map(years).count() < records.len() - 1
}
