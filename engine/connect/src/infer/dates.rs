//! Recognizes dates and times that the decoders don't parse, such as `1/31/2026 1:05 PM`, as patterns for `TO_TIMESTAMP`.

use chrono::NaiveDate;

/// Date patterns. If several match a column and not all have a month name, the order of day and month is ambiguous.
const DATES: [&str; 16] = [
    "yyyy-M-d",
    "yyyy/M/d",
    "d.M.yyyy",
    "d/M/yyyy",
    "M/d/yyyy",
    "d-M-yyyy",
    "M-d-yyyy",
    "d-MMM-yyyy",
    "d/MMM/yyyy",
    "d MMM yyyy",
    "d MMMM yyyy",
    "MMM d, yyyy",
    "MMMM d, yyyy",
    "MMM d yyyy",
    "MMMM d yyyy",
    "EEE, d MMM yyyy",
];
/// Patterns for the time of day after a date.
const CLOCKS: [&str; 9] =
    ["", " H:mm", " H:mm:ss", " H:mm:ss.SSSSSS", " h:mm a", " h:mm:ss a", ", H:mm", ", H:mm:ss", ", h:mm:ss a"];
/// Patterns that are reported but not converted, because the century or the date is missing.
const INCOMPLETE: [&str; 7] = ["d/M/yy", "M/d/yy", "d.M.yy", "d-MMM-yy", "d MMM yy", "h:mm a", "h:mm:ss a"];
const MONTHS: [&str; 12] =
    ["January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November", "December"];

/// The patterns of a column, as bit sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patterns {
    /// The date patterns that match every cell.
    dates: u16,
    /// The time patterns that match some cell: spreadsheets omit midnight.
    clocks: u16,
}

impl Patterns {
    /// The patterns of a column without cells.
    pub const ANY: Self = Self { dates: u16::MAX, clocks: 0 };

    /// Keeps the patterns that also match `text`.
    #[must_use]
    pub fn narrowed(self, text: &str) -> Self {
        let mut narrowed = Self { dates: 0, ..self };
        for (at, pattern) in members(&DATES, self.dates) {
            if let Some(clock) = strip(pattern, text).and_then(clock) {
                narrowed.dates |= 1 << at;
                narrowed.clocks |= 1 << clock;
            }
        }
        narrowed
    }

    /// The patterns of a column with the cells of both.
    #[must_use]
    pub fn merged(self, other: Self) -> Self {
        Self { dates: self.dates & other.dates, clocks: self.clocks | other.clocks }
    }

    /// Whether no pattern matches all cells.
    pub fn is_empty(self) -> bool {
        self.dates == 0
    }

    /// Whether day and month could be swapped.
    pub fn is_ambiguous(self) -> bool {
        members(&DATES, self.dates).filter(|(_, pattern)| !pattern.contains("MMM")).count() > 1
    }

    /// The SQL expression that converts the string expression `text`.
    pub fn conversion(self, text: &str) -> Option<String> {
        let (_, date) = members(&DATES, self.dates).next()?;
        if self.clocks == 1 {
            return Some(format!("TO_DATE({text}, '{date}')"));
        }
        let calls = members(&CLOCKS, self.clocks).map(|(_, clock)| format!("TO_TIMESTAMP({text}, '{date}{clock}')"));
        // The innermost call is strict, so a cell that matches no pattern is an error rather than NULL.
        calls.reduce(|others, call| format!("COALESCE(TRY_{call}, {others})"))
    }
}

/// Whether `text` is a date with a two-digit year, or a 12-hour time without a date.
pub fn is_incomplete(text: &str) -> bool {
    INCOMPLETE.iter().any(|pattern| strip(pattern, text).and_then(clock).is_some())
}

fn members(patterns: &'static [&'static str], set: u16) -> impl Iterator<Item = (usize, &'static str)> {
    patterns.iter().copied().enumerate().filter(move |(at, _)| set & (1 << at) != 0)
}

fn clock(text: &str) -> Option<usize> {
    CLOCKS.iter().position(|pattern| strip(pattern, text) == Some(""))
}

/// Returns the rest of `text` after a valid match of `pattern`.
fn strip<'t>(pattern: &str, mut text: &'t str) -> Option<&'t str> {
    let mut year = 2000;
    let mut month = 1;
    let mut day = 1;
    for field in pattern.as_bytes().chunk_by(|a, b| a == b) {
        match field {
            b"yyyy" | b"yy" => year = number(&mut text, field.len(), field.len())?,
            b"M" => month = number(&mut text, 1, 2)?,
            b"MMM" => month = word(&mut text, &MONTHS.map(|name| &name[..3]))?,
            b"MMMM" => month = word(&mut text, &MONTHS)?,
            b"d" => day = number(&mut text, 1, 2)?,
            b"H" => _ = number(&mut text, 1, 2).filter(|hour| *hour < 24)?,
            b"h" => _ = number(&mut text, 1, 2).filter(|hour| (1..=12).contains(hour))?,
            b"mm" | b"ss" => _ = number(&mut text, 2, 2).filter(|count| *count < 60)?,
            b"SSSSSS" => _ = number(&mut text, 1, 6)?,
            b"a" => _ = word(&mut text, &["AM", "PM"])?,
            b"EEE" => _ = word(&mut text, &["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"])?,
            _ => text = text.strip_prefix(char::from(field[0]))?,
        }
    }

    NaiveDate::from_ymd_opt(i32::try_from(year).ok()?, month, day).map(|_| text)
}

fn number(text: &mut &str, digits_min: usize, digits_max: usize) -> Option<u32> {
    let (digits, rest) = text.split_at(text.bytes().take(digits_max).take_while(u8::is_ascii_digit).count());
    *text = rest;
    digits.parse().ok().filter(|_| digits.len() >= digits_min)
}

/// Consumes one of `words`, in any case, and returns its position, counted from 1.
fn word(text: &mut &str, words: &[&str]) -> Option<u32> {
    let at = words.iter().position(|word| text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word)))?;
    *text = &text[words[at].len()..];
    u32::try_from(at + 1).ok()
}
