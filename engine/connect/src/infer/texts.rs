//! Infers the type that parses all texts of a column without losing a digit.

use crate::format::scalar;
use crate::types::TIME_DIGITS_MAX;

use super::dates::{self, Patterns};
use super::kind::Kind;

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
    /// `1.234,50`
    const DECIMAL_COMMA: u16 = 1 << 8;
    /// `1,234.50`
    const GROUPED: u16 = 1 << 9;
    const ALL: u16 = (1 << 10) - 1;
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
#[derive(Clone, Debug, PartialEq)]
pub struct Texts {
    /// The readings common to all texts, ignoring NULL markers.
    common: u16,
    patterns: Patterns,
    /// `+49` is a dialling code, unless the column also has negative numbers or fractions.
    has_plus: bool,
    has_minus_or_fraction: bool,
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
    /// How many of the untyped ones look like values all the same: `$5`, `12%`, `1/31/26`.
    formatted: usize,
    /// Whether some text is digits with a leading zero.
    has_code: bool,
    /// Whether some text is like `1,234` or `100,050`, which unlike `101,102` is hardly a list.
    has_uneven_groups: bool,
}

impl Default for Texts {
    fn default() -> Self {
        Self {
            common: TypeFlags::ALL,
            patterns: Patterns::ANY,
            has_plus: false,
            has_minus_or_fraction: false,
            formatted: 0,
            has_code: false,
            has_uneven_groups: false,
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
            self.patterns = self.patterns.narrowed(text);
            self.has_plus |= text.starts_with('+');
            self.has_minus_or_fraction |= text.bytes().any(|byte| matches!(byte, b'-' | b'.' | b','));
            self.has_uneven_groups |= text.split_once(',').is_some_and(|(first, rest)| first.len() != 3 || rest.starts_with('0'));

            // A postal code with a leading zero is no mistake.
            if readings != 0 || !self.patterns.is_empty() || !Patterns::ANY.narrowed(text).is_empty() {
                self.typed += 1;
            } else if text.bytes().all(|byte| byte.is_ascii_digit()) {
                self.has_code = true;
            } else {
                self.untyped += 1;
                self.formatted += usize::from(is_formatted(text));
                self.first_untyped.get_or_insert_with(|| text.chars().take(40).collect());
            }

            self.common &= readings;
            self.whole_digits = self.whole_digits.max(whole);
            self.fraction_digits = self.fraction_digits.max(fraction);
        }
    }

    /// Adds the texts of the same column in another file.
    pub fn merge(&mut self, other: Self) {
        self.common &= other.common;
        self.patterns = self.patterns.merged(other.patterns);
        self.has_plus |= other.has_plus;
        self.has_minus_or_fraction |= other.has_minus_or_fraction;
        self.has_any |= other.has_any;
        self.words = self.words.and(other.words);
        self.whole_digits = self.whole_digits.max(other.whole_digits);

        self.fraction_digits = self.fraction_digits.max(other.fraction_digits);
        self.typed += other.typed;
        self.untyped += other.untyped;
        self.formatted += other.formatted;
        self.has_code |= other.has_code;
        self.has_uneven_groups |= other.has_uneven_groups;
        self.first_untyped = self.first_untyped.take().or(other.first_untyped);
    }

    /// Whether all texts but NULL markers have a reading in common, even an ambiguous one.
    pub fn is_typed(&self) -> bool {
        self.has_any && (self.common != 0 || !self.patterns.is_empty())
    }

    /// Whether some text is neither a value, nor digits, nor a NULL marker.
    pub fn is_word(&self) -> bool {
        self.untyped > self.formatted
    }

    /// Whether the texts are dates whose day and month could be swapped.
    pub fn has_ambiguous_dates(&self) -> bool {
        self.has_any && self.patterns.is_ambiguous()
    }

    /// The decimal separator, if the texts are numbers that allow only one.
    pub fn decimal_mark(&self) -> Option<char> {
        match self.common & (TypeFlags::DECIMAL_COMMA | TypeFlags::GROUPED) {
            TypeFlags::DECIMAL_COMMA => Some(','),
            TypeFlags::GROUPED => Some('.'),
            _ => None,
        }
    }

    /// The separator in numbers such as `1.234` or `1,234`, if it could mark either decimals or thousands.
    pub fn ambiguous_mark(&self, nulls: NullWords) -> Option<char> {
        let both = TypeFlags::DECIMAL_COMMA | TypeFlags::GROUPED;
        if self.common & both != both || self.words.0 & !nulls.0 != 0 {
            return None;
        }
        if self.common & TypeFlags::DECIMAL == 0 { Some(',') } else { (self.fraction_digits > 0).then_some('.') }
    }

    /// Whether the texts with a comma could all be lists, like `101,102`.
    pub fn may_be_lists(&self) -> bool {
        !self.has_uneven_groups
    }

    /// Why texts that look like numbers or times are a STRING, to follow "because".
    pub fn why_text(&self, nulls: NullWords) -> Option<String> {
        if self.kind(nulls) != Kind::Text {
            return None;
        }

        if let Some(cell) = self.first_untyped.as_ref().filter(|_| !self.is_word()) {
            return Some(format!(
                "of cells like {cell:?}; convert them with REPLACE and CAST, or with TO_TIMESTAMP and a pattern"
            ));
        }

        if let Some(cell) = self.odd_one(nulls) {
            let advice = if self.first_untyped.is_none() {
                format!("if it means NULL: read_csv(…, nullstr = '{cell}')")
            } else if cell.contains(|ch: char| ch.is_ascii_digit()) {
                // TRY_CAST would drop what is probably a value.
                "convert such cells with REPLACE and CAST".to_owned()
            } else {
                "TRY_CAST turns such cells into NULL".to_owned()
            };
            return Some(format!("of the cell {cell:?}; {advice}"));
        }

        let reason = if self.typed == 0 || self.untyped > 0 || self.has_code {
            return None;
        } else if self.has_ambiguous_dates() {
            "the order of day and month is ambiguous; TO_DATE and TO_TIMESTAMP take a pattern such as 'd/M/yyyy'"
        } else if self.ambiguous_mark(nulls).is_some() {
            "its commas may mark decimals, thousands or lists; convert it with REPLACE and CAST"
        } else if self.common != 0 {
            "its numbers may be codes; CAST converts them"
        } else {
            "its numbers or times have mixed formats"
        };
        Some(reason.to_owned())
    }

    /// The first of the few cells that turn a column of numbers or times into a text column, where `nulls` are NULL.
    pub fn odd_one(&self, nulls: NullWords) -> Option<&str> {
        let word = NULL_WORDS.get((self.words.0 & !nulls.0).trailing_zeros() as usize).copied();
        self.first_untyped.as_deref().or(word).filter(|_| self.typed >= (2 * self.untyped).max(1))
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
        text.is_empty() || readings(text).0 & self.common != 0 || !self.patterns.narrowed(text).is_empty()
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
        if self.has_plus && !self.has_minus_or_fraction {
            Kind::Text
        } else if has(TypeFlags::BOOLEAN) {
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
        } else if !self.patterns.is_empty() && !self.patterns.is_ambiguous() {
            Kind::LocalTime(self.patterns)
        } else {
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
        // A longer run of digits is a telephone number.
        b'+' if bytes.get(1).is_some_and(u8::is_ascii_digit)
            && bytes.split(|byte| !byte.is_ascii_digit()).all(|run| run.len() < 8) =>
        {
            number(&text[1..]).unwrap_or_else(|| (local(&text[1..]), 0, 0))
        }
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

/// Whether `text` is an amount, a percentage or an incomplete time.
fn is_formatted(text: &str) -> bool {
    let number = text.trim_matches(['$', '€', '£', '¥', '₹', '%', '(', ')', '-', '\u{2212}', '\u{2013}', ' ', '\u{a0}']);
    let is_amount = number.starts_with(|c: char| c.is_ascii_digit())
        && (local(number) != 0 || local(&number.replace([' ', '\u{a0}', '\u{202f}'], ".")) & TypeFlags::DECIMAL_COMMA != 0);
    is_amount || dates::is_incomplete(text)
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
    } else if (1..=3).contains(&whole.len()) && whole != "0" && fraction.len() == 3 {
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

/// The readings of locale-specific numbers.
fn local(text: &str) -> u16 {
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
        let is_name = (first.len() > 1 || is_grouped) && first.starts_with('0');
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
        for text in texts {
            all.add(text);
        }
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
            (&["+49", "+1"], Kind::Text),
            (&["+49", "-1"], Kind::Integer),
            (&["31/12/2025", "12/31/2025"], Kind::Text),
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
            for cell in &cells {
                texts.add(cell);
            }
            assert_eq!(texts.odd_one(NullWords::default()), wanted);
        }
    }

    #[test]
    fn words_for_no_value_are_told_apart_from_texts() {
        let mut texts = Texts::default();
        for text in &["1", "NULL", "3", "NULL"] {
            texts.add(text);
        }

        let words = texts.null_words();
        assert_eq!(
            (words.single(), texts.kind(words), texts.kind(NullWords::default())),
            (Some("NULL"), Kind::Integer, Kind::Text)
        );

        texts.add("N/A");
        assert_eq!((texts.null_words().single(), texts.kind(words)), (None, Kind::Text));
    }
}
