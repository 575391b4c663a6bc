//! Tells a quoted cell with line breaks from the lines between two stray quotes, when the record has too few or too many cells.

/// What the lines of such a record look like, each on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lines {
    /// No line after the first has a cell for each column, so they are the text of a cell.
    Text,
    /// Every line has, so they are records and the quotes are stray.
    Records,
    /// Some have. Either reading could give wrong rows.
    Mixed,
}

impl Lines {
    pub fn of(record: &[u8], delimiter: u8, columns: usize) -> Self {
        let lines = record.split(|byte| *byte == b'\n').filter(|line| !matches!(line, [] | [b'\r']));
        let are_records = lines.map(|line| memchr::memchr_iter(delimiter, line).count() + 1 == columns);
        if are_records.clone().all(|is_record| is_record) {
            Self::Records
        } else if are_records.skip(1).any(|is_record| is_record) {
            Self::Mixed
        } else {
            Self::Text
        }
    }
}
