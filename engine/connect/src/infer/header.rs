//! Tells the first line of a CSV table from the titles above it.

use super::texts::Texts;

/// A non-blank record at the start of a file.
pub struct LeadingRecord<'t> {
    /// Its byte range, including the line end.
    pub range: std::ops::Range<usize>,
    /// Its cells, trimmed.
    pub cells: Vec<&'t str>,
    /// Whether it has commas and a blank follows each, as in a sentence.
    pub is_prose: bool,
}

impl LeadingRecord<'_> {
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
pub fn table_start(records: &[LeadingRecord<'_>]) -> usize {
    (1..records.len()).fold(0, |first, at| if starts_table(records, first, at) { at } else { first })
}

/// Whether the record `at` starts the table, rather than the earlier record `first`.
fn starts_table(records: &[LeadingRecord<'_>], first: usize, at: usize) -> bool {
    let title = &records[first];
    let record = &records[at];
    let below = &records[at + 1..];
    let mostly = |test: &dyn Fn(&LeadingRecord<'_>) -> bool| {
        !below.is_empty() && 2 * below.iter().filter(|row| test(row)).count() >= below.len()
    };
    let is_above_values = |column: usize| mostly(&|row| row.cells.get(column).is_some_and(|cell| is_value(cell)));
    let names_values = || {
        let is_name = |column: usize| !record.cells[column].is_empty() && Texts::one(record.cells[column]).is_word();
        let names = (0..record.cells.len()).filter(|column| is_name(*column) && is_above_values(*column)).count();
        // An unquoted delimiter shifts text into a column of values, but such a row still has its own values.
        (names > 0 && !record.has_value()) || names_years(&records[at..])
    };

    let is_next = at == first + 1;
    let follows_gap = records[at - 1].range.end < record.range.start;
    let is_all_words = record.cells.iter().all(|cell| Texts::one(cell).is_word());
    let fits_below = mostly(&|row| row.cells.len() == record.cells.len());
    if record.filled() <= title.filled() {
        // Column groups above the names: `,Q1,Q2`.
        let is_below_groups = is_next && title.cells[0].is_empty() && is_all_words;
        let is_below_prose =
            title.is_prose && !record.is_prose && fits_below && (follows_gap || title.cells.len() != record.cells.len());
        let is_apart = match record.filled() {
            1 => is_next && is_apart_from_one_column(&records[first..]),
            _ => is_below_groups || is_below_prose || (follows_gap && title.has_value()),
        };

        // Directly below a title, `Year,2024` is part of that title.
        let above = &records[first + usize::from(first > 0)..at];
        return is_apart && !names_years(&records[first..]) && names_values() && !are_rows(above, below);
    }

    let is_wider = mostly(&|row| row.filled() > title.filled() || row.cells.len() > title.cells.len());
    let stays_fuller = below.len() >= at - first && below.iter().all(|row| row.filled() > title.filled());
    if is_all_words && fits_below && (is_next || stays_fuller) {
        return true;
    }

    if title.filled() == 1 {
        return is_wider
            || names_values()
            || (is_next && record.filled() > 2 && !record.has_value())
            || (below.is_empty() && (follows_gap || at == 1));
    }

    let is_apart = follows_gap || title.has_value();
    if names_values() {
        return is_wider || (is_apart && !are_rows(&records[first + 1..at], below));
    }

    let is_short = title.cells.len() < record.cells.len() || (is_next && 2 * title.filled() <= record.filled());
    is_wider && (is_apart || (is_short && !record.has_value()))
}

/// Whether at least half of the records `above` have values of the same types as those `below`.
fn are_rows(above: &[LeadingRecord<'_>], below: &[LeadingRecord<'_>]) -> bool {
    let fits = |(column, cell): (usize, &&str)| {
        let mut values = Texts::default();
        for cell in below.iter().filter_map(|row| row.cells.get(column)).filter(|cell| is_value(cell)) {
            values.add(cell);
        }
        (values.is_typed() && !cell.is_empty()).then(|| values.would_take(cell))
    };

    let is_row = |row: &&LeadingRecord<'_>| row.cells.iter().enumerate().filter_map(fits).reduce(|a, b| a && b) == Some(true);
    !above.is_empty() && 2 * above.iter().filter(is_row).count() >= above.len()
}

/// Whether the records are one column whose only blank lines lie between two words at its top.
fn is_apart_from_one_column(records: &[LeadingRecord<'_>]) -> bool {
    records.len() > 2
        && records.iter().all(|record| record.cells.len() == 1)
        && !records[..2].iter().any(LeadingRecord::has_value)
        && records.windows(2).enumerate().all(|(at, pair)| (pair[0].range.end < pair[1].range.start) == (at == 0))
}

/// Whether the first record of an all-text table differs in style from the others. If it recurs, it is then the header of
/// concatenated files rather than a duplicate row.
pub fn looks_like_names(records: &[LeadingRecord<'_>]) -> bool {
    let Some((first, below)) = records.split_first().filter(|(first, _)| first.cells.len() > 1) else { return false };
    let rows: Vec<_> = below.iter().filter(|row| row.cells != first.cells).collect();
    let only_first =
        |test: &dyn Fn(&LeadingRecord<'_>) -> bool| test(first) && !rows.is_empty() && !rows.iter().any(|row| test(row));
    only_first(&|record| !record.cells.iter().any(|cell| cell.contains(char::is_uppercase)))
        || only_first(&|record| record.cells.iter().any(|cell| cell.eq_ignore_ascii_case("name")))
}

/// Whether the second record could be the header as well as the first.
pub fn has_rival(records: &[LeadingRecord<'_>]) -> bool {
    matches!(records, [first, second, ..] if second.filled() > first.filled() && !second.has_value())
        || is_apart_from_one_column(records)
}

/// Whether the first record is like `country,2023,2024`: its values are evenly spaced years, unlike those below.
pub fn names_years(records: &[LeadingRecord<'_>]) -> bool {
    let years = |record: &LeadingRecord<'_>| -> Option<Vec<i32>> {
        let values = record.cells.iter().filter(|cell| is_value(cell));
        let years = values.map(|cell| cell.parse().ok().filter(|year| (1900..=2100).contains(year)));
        years.collect::<Option<Vec<i32>>>().filter(|years| years.len() > 1)
    };

    let Some(first) = records.first().and_then(years) else { return false };
    let step = first[1] - first[0];
    let is_year = |cell: &&str| cell.parse().is_ok_and(|year: i32| (1500..=2100).contains(&year));
    let mut values = records[1..].iter().flat_map(|row| &row.cells).filter(|cell| is_value(cell)).peekable();

    (1..=10).contains(&step.abs())
        && first.windows(2).all(|pair| pair[1] - pair[0] == step)
        && (values.peek().is_none() || !values.all(is_year))
        && 2 * records[1..].iter().filter_map(years).count() < records.len() - 1
}
