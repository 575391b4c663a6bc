//! Infers the type that parses all texts of a column without losing a digit.

use crate::format::scalar;
use crate::types::TIME_DIGITS_MAX;

use super::kind::{DateOrder, Kind};

/// Bit flags for the types that a text can be parsed as.
struct TypeFlags;

impl TypeFlags {
    const BOOLEAN: u16 = 1;
    /// A BIGINT.
    const INTEGER: u16 = 1 << 1;
    /// Digits with or without a point: a DECIMAL of enough digits.
    const DECIMAL: u16 = 1 << 2;
    /// A DOUBLE that round-trips.
    const DOUBLE: u16 = 1 << 3;
    const DATE: u16 = 1 << 4;
    const TIME: u16 = 1 << 5;
    const TIMESTAMP: u16 = 1 << 6;
    const INSTANT: u16 = 1 << 7;
    /// `31.12.2025`
    const DOTTED_DATE: u16 = 1 << 8;
    /// `31/12/2025`
    const DAY_FIRST: u16 = 1 << 9;
    /// `12/31/2025`
    const MONTH_FIRST: u16 = 1 << 10;
    /// `1.234,50`
    const DECIMAL_COMMA: u16 = 1 << 11;
    /// `1,234.50`
    const GROUPED: u16 = 1 << 12;
    const ALL: u16 = (1 << 13) - 1;
}

/// Common NULL markers.
const NULL_WORDS: &[&str] = &["NULL", "null", "\\N", "NA", "N/A", "n/a", "#N/A", "nan", "None", "-"];

/// A set of [NULL markers](NULL_WORDS).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NullWords(u16);

impl NullWords {
    /// The marker, if there is exactly one.
    pub fn single(self) -> Option<&'static str> {
        (self.0.count_ones() == 1).then(|| NULL_WORDS[self.0.trailing_zeros() as usize])
    }

    /// The union of both sets.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether they have a word in common.
    pub fn meets(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

/// The texts of a column so far.
#[derive(Clone, Debug)]
pub struct Texts {
    /// The readings common to all texts, ignoring NULL markers.
    common: u16,
    /// Whether any text was neither blank nor a NULL marker.
    has_any: bool,
    words: NullWords,
    /// The maximum digits before and after the point.
    whole_digits: usize,
    fraction_digits: usize,
    /// How many are numbers, times or booleans, how many are not, and the first of the latter.
    typed: usize,
    untyped: usize,
    first_untyped: Option<String>,
}

impl Default for Texts {
    fn default() -> Self {
        Self {
            common: TypeFlags::ALL,
            has_any: false,
            words: NullWords::default(),
            whole_digits: 0,
            fraction_digits: 0,
            typed: 0,
            untyped: 0,
            first_untyped: None,
        }
    }
}

impl Texts {
    /// Adds a text.
    pub fn add(&mut self, text: &str) {
        let text = text.trim();
        if text.is_empty() {
            return;
        }
        if text.len() <= 4
            && let Some(word) = NULL_WORDS.iter().position(|word| *word == text)
        {
            self.words.0 |= 1 << word;
            return;
        }
        self.has_any = true;
        // Once it is plainly a column of texts, no cell is parsed.
        if self.untyped <= self.typed + 100 {
            let (readings, whole, fraction) = readings(text);
            // A postal code with a leading zero is no mistake.
            if readings != 0 {
                self.typed += 1;
            } else if !text.bytes().all(|byte| byte.is_ascii_digit()) {
                self.untyped += 1;
                self.first_untyped.get_or_insert_with(|| text.chars().take(40).collect());
            }
            self.common &= readings;
            self.whole_digits = self.whole_digits.max(whole);
            self.fraction_digits = self.fraction_digits.max(fraction);
        }
    }

    /// The first of the few cells that turn a column of numbers or times into a text column, where `nulls` are NULL.
    pub fn odd_one(&self, nulls: NullWords) -> Option<&str> {
        let word = NULL_WORDS.get((self.words.0 & !nulls.0).trailing_zeros() as usize).copied();
        self.first_untyped.as_deref().or(word).filter(|_| self.typed >= 2 * self.untyped.max(1))
    }

    /// One text alone.
    pub fn one(text: &str) -> Self {
        let mut one = Self::default();
        one.add(text);
        one
    }

    /// Whether there was nothing but blanks.
    pub fn is_blank(&self) -> bool {
        !self.has_any && self.words == NullWords::default()
    }

    /// Whether adding `text` would leave the type unchanged.
    pub fn would_take(&self, text: &str) -> bool {
        let text = text.trim();
        text.is_empty() || self.common == 0 || readings(text).0 & self.common != 0
    }

    /// The NULL markers seen.
    pub fn null_words(&self) -> NullWords {
        self.words
    }

    /// The type that reads all of them, where `nulls` are NULL.
    pub fn kind(&self, nulls: NullWords) -> Kind {
        match (self.has_any, self.words.0 & !nulls.0 != 0) {
            (_, true) => Kind::Text,
            (false, false) => Kind::Unknown,
            (true, false) => self.of(self.common),
        }
    }

    /// As [`Self::kind`], for JSON strings: quoted numbers and locally formatted times stay text.
    pub fn kind_in_json(&self) -> Kind {
        match self.kind(NullWords::default()) {
            kind @ (Kind::Date | Kind::Time | Kind::Timestamp | Kind::Instant) => kind,
            _ => Kind::Text,
        }
    }

    fn of(&self, common: u16) -> Kind {
        let has = |reading: u16| common & reading != 0;
        if has(TypeFlags::BOOLEAN) {
            Kind::Boolean
        } else if has(TypeFlags::INTEGER) {
            Kind::Integer
        } else if has(TypeFlags::DOUBLE) {
            Kind::Double
        } else if has(TypeFlags::DECIMAL) && self.whole_digits + self.fraction_digits <= 38 {
            Kind::Decimal(self.fraction_digits as u8)
        } else if has(TypeFlags::DATE) {
            Kind::Date
        } else if has(TypeFlags::TIME) {
            Kind::Time
        } else if has(TypeFlags::TIMESTAMP) {
            Kind::Timestamp
        } else if has(TypeFlags::INSTANT) {
            Kind::Instant
        } else if has(TypeFlags::DOTTED_DATE) {
            Kind::LocalDate(DateOrder::Dotted)
        } else {
            match (has(TypeFlags::DAY_FIRST), has(TypeFlags::MONTH_FIRST)) {
                (true, false) => return Kind::LocalDate(DateOrder::DayFirst),
                (false, true) => return Kind::LocalDate(DateOrder::MonthFirst),
                // 01/02/2025 is ambiguous.
                (true, true) => return Kind::Text,
                (false, false) => {}
            }
            match (has(TypeFlags::DECIMAL_COMMA), has(TypeFlags::GROUPED)) {
                (true, false) => Kind::LocalNumber { has_decimal_comma: true },
                (false, true) => Kind::LocalNumber { has_decimal_comma: false },
                // 1,234 is ambiguous.
                _ => Kind::Text,
            }
        }
    }
}

/// The readings of a non-blank text, and its digits before and after the point.
fn readings(text: &str) -> (u16, usize, usize) {
    let bytes = text.as_bytes();
    match bytes[0] {
        b't' | b'T' | b'f' | b'F' if text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false") => {
            (TypeFlags::BOOLEAN, 0, 0)
        }
        b'N' | b'I' if matches!(text, "NaN" | "Infinity") => (TypeFlags::DOUBLE, 0, 0),
        b'0'..=b'9' | b'-' | b'.' if bytes.len() <= 64 => {
            if text == "-Infinity" {
                return (TypeFlags::DOUBLE, 0, 0);
            }
            if let Some((readings, whole, fraction)) = number(text) {
                return (readings, whole, fraction);
            }
            (time(text) | local(text), 0, 0)
        }
        _ => (0, 0, 0),
    }
}

/// Parses a number by JSON's grammar, allowing a missing digit next to the point. A leading zero, or a bare `E` between digits,
/// indicates an identifier such as a postal code or article number.
fn number(text: &str) -> Option<(u16, usize, usize)> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (mantissa, exponent) = digits.find(['e', 'E']).map_or((digits, None), |at| (&digits[..at], Some(&digits[at + 1..])));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let are_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    let is_name = whole.len() > 1 && whole.starts_with('0');
    if !are_digits(whole) || !are_digits(fraction) || (whole.is_empty() && fraction.is_empty()) || is_name {
        return None;
    }
    if let Some(exponent) = exponent {
        let size = exponent.strip_prefix(['+', '-']);
        let is_sure = size.is_some() || mantissa.contains('.');
        let size = size.unwrap_or(exponent);
        return (is_sure && !size.is_empty() && are_digits(size) && text.parse::<f64>().is_ok_and(f64::is_finite)).then_some((
            TypeFlags::DOUBLE,
            0,
            0,
        ));
    }
    let mut readings = TypeFlags::DECIMAL;
    if whole.len() + fraction.len() <= 15 || round_trips(text, whole, fraction) {
        readings |= TypeFlags::DOUBLE;
    }
    if !mantissa.contains('.') {
        // It is also valid in a column with decimal commas or digit groups.
        readings |= TypeFlags::DECIMAL_COMMA | TypeFlags::GROUPED;
        if whole.len() <= 18 || text.parse::<i64>().is_ok() {
            readings |= TypeFlags::INTEGER;
        }
    } else if whole.len() <= 3 && fraction.len() == 3 {
        readings |= TypeFlags::DECIMAL_COMMA;
    }
    if mantissa.contains('.') {
        readings |= TypeFlags::GROUPED;
    }
    Some((readings, whole.len(), fraction.len()))
}

/// Whether a long number round-trips through DOUBLE, as it does if it was printed from one.
fn round_trips(text: &str, whole: &str, fraction: &str) -> bool {
    if whole.len() + fraction.len() > 40 || (fraction.is_empty() && whole.len() > 15) {
        return false;
    }
    let Ok(value) = text.parse::<f64>() else { return false };
    let again = format!("{}", value.abs());
    let (again_whole, again_fraction) = again.split_once('.').unwrap_or((&again, ""));
    again_whole == if whole.is_empty() { "0" } else { whole } && again_fraction == fraction.trim_end_matches('0')
}

fn time(text: &str) -> u16 {
    let bytes = text.as_bytes();
    match bytes.get(4) {
        Some(b'-') if bytes.len() == 10 && scalar::parse_date(text).is_ok() => TypeFlags::DATE,
        Some(b'-') if bytes.len() > 10 => {
            if scalar::parse_timestamp(text, false, None).is_ok() && fraction_digits(text) <= TIME_DIGITS_MAX as usize {
                TypeFlags::TIMESTAMP
            } else if scalar::parse_timestamp(text, true, None).is_ok() {
                TypeFlags::INSTANT
            } else {
                0
            }
        }
        // `12:30` could also be a duration.
        _ if bytes.len() >= 8 && bytes[2] == b':' && scalar::parse_time(text).is_ok() => TypeFlags::TIME,
        _ => 0,
    }
}

/// The digits of a second's fraction: more than six would be cut off.
fn fraction_digits(text: &str) -> usize {
    text.rsplit_once('.').map_or(0, |(_, fraction)| fraction.trim_end_matches('0').len())
}

/// The readings of locale-specific dates and numbers.
fn local(text: &str) -> u16 {
    let parts: Vec<&str> = text.split(['.', '/']).collect();
    if let [first, second, year] = parts[..]
        && year.len() == 4
        && (1..=2).contains(&first.len())
        && (1..=2).contains(&second.len())
    {
        let is_date = |day: &str, month: &str| scalar::parse_date(&format!("{year}-{month:0>2}-{day:0>2}")).is_ok();
        return match (text.matches('.').count(), text.matches('/').count()) {
            (2, 0) if is_date(first, second) => TypeFlags::DOTTED_DATE,
            (0, 2) => {
                let day_first = if is_date(first, second) { TypeFlags::DAY_FIRST } else { 0 };
                day_first | if is_date(second, first) { TypeFlags::MONTH_FIRST } else { 0 }
            }
            _ => 0,
        };
    }
    let digits = text.strip_prefix('-').unwrap_or(text);
    let has_form = |group: char, point: char| {
        let (whole, fraction) = digits.split_once(point).unwrap_or((digits, ""));
        let mut groups = whole.split(group);
        let first = groups.next().unwrap_or_default();
        let mut is_grouped = false;
        let are_groups = groups.all(|part| {
            is_grouped = true;
            part.len() == 3 && part.bytes().all(|byte| byte.is_ascii_digit())
        });
        let is_first = !first.is_empty() && first.bytes().all(|byte| byte.is_ascii_digit()) && (!is_grouped || first.len() <= 3);
        let is_name = first.len() > 1 && first.starts_with('0');
        are_groups && is_first && !is_name && fraction.bytes().all(|byte| byte.is_ascii_digit()) && !digits.ends_with(point)
    };
    let comma = if has_form('.', ',') { TypeFlags::DECIMAL_COMMA } else { 0 };
    comma | if has_form(',', '.') { TypeFlags::GROUPED } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(texts: &[&str]) -> Kind {
        let mut all = Texts::default();
        texts.iter().for_each(|text| all.add(text));
        all.kind(NullWords::default())
    }

    #[test]
    fn each_column_has_the_narrowest_type_that_loses_nothing() {
        for (texts, wanted) in [
            (&["1", "-20", ""][..], Kind::Integer),
            (&["true", "FALSE"], Kind::Boolean),
            (&["1", "2.50"], Kind::Double),
            (&["1e-05", "2.5", "NaN"], Kind::Double),
            (&["0.30000000000000004"], Kind::Double),
            (&["12345678901234567890"], Kind::Decimal(0)),
            (&["1234567890123456.789", "1"], Kind::Decimal(3)),
            (&["01067", "80331"], Kind::Text),
            (&["1E5", "2E7"], Kind::Text),
            (&["+49 30 1234"], Kind::Text),
            (&["2025-01-01", "2025-02-28"], Kind::Date),
            (&["2025-02-30"], Kind::Text),
            (&["12:30:00", "23:59:59.5"], Kind::Time),
            (&["12:30"], Kind::Text),
            (&["2025-01-01 12:00:00", "2025-01-01T12:00:00.123456"], Kind::Timestamp),
            (&["2025-01-01T12:00:00Z", "2025-01-01 12:00:00+02:00"], Kind::Instant),
            (&["2025-01-01", "2025-01-01 12:00:00"], Kind::Text),
            (&["31.12.2025", "1.2.2025"], Kind::LocalDate(DateOrder::Dotted)),
            (&["31/12/2025", "01/02/2025"], Kind::LocalDate(DateOrder::DayFirst)),
            (&["12/31/2025", "01/02/2025"], Kind::LocalDate(DateOrder::MonthFirst)),
            (&["01/02/2025"], Kind::Text),
            (&["2,5", "1.234,50", "7", "-3"], Kind::LocalNumber { has_decimal_comma: true }),
            (&["2.5", "1,234.50", "7"], Kind::LocalNumber { has_decimal_comma: false }),
            (&["1,234"], Kind::Text),
            (&["1", "x"], Kind::Text),
            (&["", " "], Kind::Unknown),
        ] {
            assert_eq!(kind(texts), wanted, "{texts:?}");
        }
    }

    #[test]
    fn the_cell_that_spoils_a_column_is_known() {
        for (cells, wanted) in
            [(["tbd", "1", "2"], Some("tbd")), (["1", "2", "NA"], Some("NA")), (["a", "b", "2"], None), (["01", "2", "3"], None)]
        {
            let mut texts = Texts::default();
            cells.iter().for_each(|cell| texts.add(cell));
            assert_eq!(texts.odd_one(NullWords::default()), wanted);
        }
    }

    #[test]
    fn words_for_no_value_are_told_apart_from_texts() {
        let mut texts = Texts::default();
        ["1", "NULL", "3", "NULL"].iter().for_each(|text| texts.add(text));
        let words = texts.null_words();
        assert_eq!(
            (words.single(), texts.kind(words), texts.kind(NullWords::default())),
            (Some("NULL"), Kind::Integer, Kind::Text)
        );
        texts.add("N/A");
        assert_eq!((texts.null_words().single(), texts.kind(words)), (None, Kind::Text));
    }
}
