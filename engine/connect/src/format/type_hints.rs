//! Hints for values that don't fit their column, one per cause.

use arrow::datatypes::{DataType, Field};

use super::columns::sql_type;
use super::scalar::{ValueError, parse_date, parse_decimal, parse_timestamp};

/// Why `text` is invalid for `field` and how to fix it, to follow "… is no INT: "; `None` if there is no hint.
pub fn advice(field: &Field, error: ValueError, text: &str) -> Option<String> {
    let name = column_name(field.name());
    let is_number = parse_decimal(text, 38, 0).is_ok();
    if let Some((key, _)) = text.trim_start().strip_prefix("{\"$").and_then(|rest| rest.split_once('"')) {
        let kind = sql_type(field);
        return Some(format!(
            "this is MongoDB extended JSON: declare the column {name} ROW<`${key}` {kind}>, and write {name}.`${key}`"
        ));
    }

    if text == r"\N" {
        return Some(r"database exports write NULL this way: set 'csv.null-literal' = '\N'".to_owned());
    }
    if text.starts_with("{\"0\":") && !field.data_type().is_nested() {
        return Some("this is pandas' column layout: write rows with to_json(orient='records', lines=True)".to_owned());
    }

    match field.data_type() {
        DataType::Timestamp(..) | DataType::Time32(_) | DataType::Time64(_) | DataType::Date32 if is_number => {
            Some(number_as_time(field.data_type(), &name, text))
        }
        DataType::Timestamp(..) | DataType::Date32 if is_outside_calendar(text) => {
            Some("only the years 1 to 9999 can be read: declare the column STRING".to_owned())
        }
        DataType::Timestamp(_, None) if parse_timestamp(text, true, None).is_ok() => {
            Some("it has a time zone, but TIMESTAMP has none: declare the column TIMESTAMP_LTZ(3)".to_owned())
        }
        DataType::Timestamp(_, Some(_)) if parse_timestamp(text, false, None).is_ok() => Some(format!(
            "it has no time zone: declare the column TIMESTAMP(3), and write CAST({name} AS TIMESTAMP_LTZ(3)) to interpret it in the session time zone"
        )),
        DataType::Timestamp(_, zone) if parse_timestamp(text, zone.is_some(), None).is_ok() => {
            Some("the table's 'timestamp-format.standard' requires another format: remove that option".to_owned())
        }
        DataType::Timestamp(..) if parse_date(text).is_ok() => Some("it has no time of day: declare the column DATE".to_owned()),
        DataType::Date32 if parse_timestamp(text, false, None).is_ok() => {
            Some(format!("it has a time of day: declare the column TIMESTAMP(3), and write CAST({name} AS DATE)"))
        }
        DataType::Date32 if parse_timestamp(text, true, None).is_ok() => Some(format!(
            "it is a timestamp with a time zone: declare the column TIMESTAMP_LTZ(3), and write CAST({name} AS DATE) for its date in the session time zone"
        )),
        DataType::Timestamp(..) | DataType::Date32
            if error == ValueError::TypeMismatch && text.bytes().any(|b| b.is_ascii_digit()) =>
        {
            let (function, pattern) = match field.data_type() {
                DataType::Date32 => ("TO_DATE", date_pattern(text)),
                _ => ("TO_TIMESTAMP", date_pattern(text)),
            };
            let either = if pattern.starts_with("MM") { " (dd before MM if the day comes first)" } else { "" };
            Some(format!(
                "declare the column STRING, and add a computed column that parses it, such as {0} AS {function}({name}, '{pattern}'){either}",
                column_name(&format!("{}_read", field.name())),
            ))
        }
        kind if is_numeric(kind) && error == ValueError::TypeMismatch => not_a_number(field, &name, text),
        DataType::Int8 | DataType::Int16 | DataType::Int32 if error == ValueError::OutOfRange => {
            Some("declare the column BIGINT".to_owned())
        }
        DataType::Int64 if error == ValueError::OutOfRange => Some("declare the column DECIMAL(38, 0)".to_owned()),
        DataType::Decimal128(precision, scale) if error == ValueError::OutOfRange && *precision < 38 => {
            Some(format!("increase the precision, up to DECIMAL(38, {scale})"))
        }
        DataType::Boolean if is_number => Some(format!("declare the column INT, and compare it, as in {name} = 1")),
        DataType::Boolean => Some(format!("declare the column STRING, and compare it, as in {name} = 'yes'")),
        DataType::Time64(_) if text.ends_with('Z') || parse_timestamp(&format!("2000-01-01 {text}"), true, None).is_ok() => {
            Some("it has a time zone, but TIME has none: declare the column STRING".to_owned())
        }
        DataType::Time64(_) if error == ValueError::TypeMismatch && text.contains(':') => {
            Some(format!("declare the column STRING, and write CAST({name} AS TIME)"))
        }
        DataType::Binary | DataType::BinaryView | DataType::LargeBinary => {
            Some("BYTES must be base64: declare the column STRING".to_owned())
        }
        DataType::Struct(_) | DataType::Map(..) if text.trim_start().starts_with('{') => Some(inner_json(&name, "$.key")),
        DataType::List(_) if text.trim_start().starts_with('[') => Some(inner_json(&name, "$[0]")),
        _ => None,
    }
}

/// Whether it is one of PostgreSQL's dates before the year 1 or after 9999.
fn is_outside_calendar(text: &str) -> bool {
    let has_long_year = text.split_once('-').is_some_and(|(year, rest)| {
        (5..8).contains(&year.len()) && year.bytes().all(|byte| byte.is_ascii_digit()) && rest.as_bytes().get(2) == Some(&b'-')
    });
    has_long_year || text.ends_with(" BC") || matches!(text, "infinity" | "-infinity")
}

/// The hint for JSON embedded in a JSON string.
fn inner_json(name: &str, path: &str) -> String {
    format!("it is JSON inside a string: declare the column STRING, and extract values as in json_value({name}, '{path}')")
}

fn is_numeric(kind: &DataType) -> bool {
    kind.is_integer() || kind.is_floating() || matches!(kind, DataType::Decimal128(..))
}

/// Formats a name as a SQL identifier.
pub fn column_name(name: &str) -> String {
    let is_plain =
        name.chars().all(|ch| ch.is_ascii_alphanumeric() || ch == '_') && !name.starts_with(|ch: char| ch.is_ascii_digit());
    if is_plain { name.to_owned() } else { format!("`{}`", name.replace('`', "``")) }
}

fn number_as_time(kind: &DataType, name: &str, text: &str) -> String {
    let digits = text.trim_start_matches('-').split('.').next().map_or(0, str::len);
    if matches!(digits, 8 | 14) && (text.starts_with("19") || text.starts_with("20")) && !matches!(kind, DataType::Time64(_)) {
        let (column, function) = if *kind == DataType::Date32 { ("day", "TO_DATE") } else { ("at", "TO_TIMESTAMP") };
        let pattern = if digits == 8 { "yyyyMMdd" } else { "yyyyMMddHHmmss" };
        let added = column_name(&format!("{}_{column}", name.trim_matches('`')));
        return format!("declare the column STRING, and add a column {added} AS {function}({name}, '{pattern}')");
    }

    if digits == 5 && !matches!(kind, DataType::Time64(_)) {
        return number_of_days(kind, name);
    }

    // Guess the unit from the number of digits, assuming a present-day time.
    let precision = match digits {
        0..=11 => 0,
        12..=14 => 3,
        _ => 6,
    };

    let instant = format!("TO_TIMESTAMP_LTZ({name}, {precision})");
    let (column, expression) = match kind {
        DataType::Date32 => ("day", format!("CAST({instant} AS DATE)")),
        DataType::Time32(_) | DataType::Time64(_) => ("time", format!("CAST({instant} AS TIME)")),
        _ => ("at", instant),
    };

    let added = column_name(&format!("{}_{column}", name.trim_matches('`')));
    format!(
        "the number's unit is unknown: declare the column BIGINT, and add a column {added} AS {expression} (0 is for seconds, 3 for milliseconds, 6 for microseconds)"
    )
}

/// The hint for a number that looks like a present-day date counted in days.
fn number_of_days(kind: &DataType, name: &str) -> String {
    let plain = name.trim_matches('`');
    let (column, number, expression) = match kind {
        DataType::Date32 => ("day", "INT", format!("DATE '1899-12-30' + {name}")),
        _ => ("at", "DOUBLE", format!("TIMESTAMP '1899-12-30 00:00:00' + {name} * INTERVAL '1' DAY")),
    };
    let added = column_name(&format!("{plain}_{column}"));

    format!(
        "the number's unit is unknown: if it is an Excel date, declare the column {number}, and add a column {added} AS {expression} (use 1970-01-01 for days since 1970)"
    )
}

/// The pattern of a text that has a month's name, as in `Wed, 1 May 2024 12:30`.
fn spelled_pattern(text: &str) -> Option<String> {
    const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
    const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

    let mut pattern = String::new();
    let mut rest = text;
    let mut has_month = false;
    let mut units = ["HH", "mm", "ss"].iter();

    while let Some(first) = rest.chars().next() {
        let is_same = |ch: char| ch.is_ascii_digit() == first.is_ascii_digit() && ch.is_alphabetic() == first.is_alphabetic();
        let end = rest.find(|ch| !is_same(ch)).unwrap_or(rest.len());
        let (part, behind) = rest.split_at(end);
        let start: String = part.chars().take(3).collect::<String>().to_ascii_lowercase();
        if first.is_ascii_digit() {
            let is_time = behind.starts_with(':') || pattern.ends_with(':');
            pattern.push_str(match part.len() {
                _ if is_time => units.next()?,
                4 => "yyyy",
                1 | 2 if pattern.contains('d') => "yy",
                1 | 2 => "d",
                _ => return None,
            });
        } else if !first.is_alphabetic() {
            pattern.push_str(part);
        } else if MONTHS.contains(&start.as_str()) && !has_month {
            has_month = true;
            pattern.push_str(if part.len() == 3 { "MMM" } else { "MMMM" });
        } else if DAYS.contains(&start.as_str()) {
            pattern.push_str(if part.len() == 3 { "EEE" } else { "EEEE" });
        } else {
            return None;
        }

        rest = behind;
    }

    has_month.then_some(pattern)
}

/// The pattern that a text with digits most likely has.
fn date_pattern(text: &str) -> String {
    if let Some(pattern) = spelled_pattern(text) {
        return pattern;
    }

    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, ""));
    let separator = date.chars().find(|ch| !ch.is_ascii_digit());
    let date = match (separator, date.find(|ch: char| !ch.is_ascii_digit())) {
        (Some(at), Some(4)) => format!("yyyy{at}MM{at}dd"),
        (Some('.'), _) => "dd.MM.yyyy".to_owned(),
        (Some(at), Some(end)) if date[..end].parse::<u8>().is_ok_and(|first| first > 12) => format!("dd{at}MM{at}yyyy"),
        (Some(at), _) => format!("MM{at}dd{at}yyyy"),
        (None, _) => "yyyyMMdd".to_owned(),
    };

    match time.matches(':').count() {
        0 => date,
        1 => format!("{date} HH:mm"),
        _ => format!("{date} HH:mm:ss"),
    }
}

fn not_a_number(field: &Field, name: &str, text: &str) -> Option<String> {
    let kind = sql_type(field);
    let is = |text: &str| parse_decimal(text, 38, 0).is_ok();
    if field.data_type().is_integer() && is(text) {
        return Some("it has a fraction: declare the column DOUBLE or DECIMAL".to_owned());
    }

    let lower = text.trim().to_lowercase();
    if NO_VALUES.contains(&lower.as_str()) || lower.starts_with('#') && !lower.contains(' ') {
        return Some(format!("if it means NULL, declare the column STRING and write TRY_CAST({name} AS {kind})"));
    }

    if matches!(lower.trim_start_matches(['+', '-']), "nan" | "inf" | "infinity") {
        return Some(match field.data_type().is_floating() {
            true => format!("declare the column STRING, and write CAST({name} AS {kind})"),
            false => format!("only DOUBLE can hold this value: declare the column STRING, and write CAST({name} AS DOUBLE)"),
        });
    }

    let bare = text.trim().trim_matches(['(', ')', '-']);
    if is(bare) && (text.trim().ends_with('-') || text.trim().starts_with('(') && text.trim().ends_with(')')) {
        let sign = if text.trim().ends_with('-') { "%-" } else { "(%" };
        return Some(format!(
            "declare the column STRING, and write CASE WHEN {name} LIKE '{sign}' THEN -CAST(TRIM(BOTH '()-' FROM {name}) AS {kind}) ELSE CAST({name} AS {kind}) END"
        ));
    }

    // Strip currency symbols, units, and blanks between digits; accept a typographic minus.
    let mut expression = name.to_owned();
    let mut number = text.to_owned();
    if let Some(minus) = text.chars().find(|ch| matches!(ch, '\u{2212}' | '\u{2013}')) {
        number = number.replace(minus, "-");
        expression = format!("REPLACE({expression}, '{minus}', '-')");
    }

    let is_of_number = |ch: char| ch.is_ascii_digit() || matches!(ch, '.' | ',' | '-');
    if !number.chars().all(is_of_number) {
        let inner = number.trim_matches(|ch| !is_of_number(ch));
        let is_spread = inner.chars().any(|ch| !is_of_number(ch) && !" \u{a0}\u{202f}'$€£¥".contains(ch));
        // Anything longer than a unit or currency means that this isn't a number.
        let around: usize = number.split(inner).map(|side| side.trim().chars().count()).sum();
        if inner.is_empty() || is_spread || around > 3 {
            return None;
        }
        number.retain(is_of_number);
        expression = format!("REGEXP_REPLACE({expression}, '[^0-9.,-]', '', 'g')");
    }

    let commas = number.matches(',').count();
    let points = number.matches('.').count();
    let is_point_last = number.rfind('.') > number.rfind(',');

    // `1,234` may be either: nothing is guessed.
    if (commas, points) == (1, 0) && number.len() - number.find(',').unwrap_or(0) == 4 && is(&number.replace(',', "")) {
        return Some(format!(
            "declare the column STRING, and write CAST(REPLACE({expression}, ',', '.') AS {kind}) if that is a decimal comma, or CAST(REPLACE({expression}, ',', '') AS {kind}) if it groups digits"
        ));
    }

    let plain = match (commas, points) {
        (0, 0 | 1) if is(&number) => expression,
        (1.., 1) if is_point_last && is(&number.replace(',', "")) => format!("REPLACE({expression}, ',', '')"),
        (2.., 0) if is(&number.replace(',', "")) => format!("REPLACE({expression}, ',', '')"),
        (0, 2..) if is(&number.replace('.', "")) => format!("REPLACE({expression}, '.', '')"),
        (1, 1..) if is(&number.replace('.', "").replace(',', ".")) => {
            format!("REPLACE(REPLACE({expression}, '.', ''), ',', '.')")
        }
        (1, 0) if is(&number.replace(',', ".")) => format!("REPLACE({expression}, ',', '.')"),
        _ => return None,
    };
    Some(format!("declare the column STRING, and write CAST({plain} AS {kind})"))
}

/// Common placeholders for a missing number; Excel's errors begin with `#`.
const NO_VALUES: [&str; 9] = ["", "null", "none", "nil", "n/a", "na", "-", "--", "?"];

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use arrow::datatypes::TimeUnit;

    use super::*;

    #[test]
    fn each_cause_has_its_own_answer() {
        let local = DataType::Timestamp(TimeUnit::Microsecond, None);
        let instant = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
        for (kind, text, wanted) in [
            (&local, "2024-05-01T10:00:00Z", "declare the column TIMESTAMP_LTZ(3)"),
            (&local, "2024-05-01 10:00:00+0200", "declare the column TIMESTAMP_LTZ(3)"),
            (&instant, "2024-05-01 10:00:00", "no time zone: declare the column TIMESTAMP(3)"),
            (&instant, "1714557600000", "BIGINT, and add a column v_at AS TO_TIMESTAMP_LTZ(v, 3)"),
            (&instant, "1714557600", "TO_TIMESTAMP_LTZ(v, 0)"),
            (&local, "1714557600000000", "TO_TIMESTAMP_LTZ(v, 6)"),
            (&DataType::Date32, "20240501", "v_day AS TO_DATE(v, 'yyyyMMdd')"),
            (&DataType::Date32, "0044-03-15 BC", "years 1 to 9999"),
            (&local, "12024-05-01 10:00:00", "years 1 to 9999"),
            (&instant, "-infinity", "years 1 to 9999"),
            (&local, "2024-05-01", "declare the column DATE"),
            (&local, "01.05.2024 10:00", "v_read AS TO_TIMESTAMP(v, 'dd.MM.yyyy HH:mm')"),
            (&DataType::Date32, "05/01/2024", "v_read AS TO_DATE(v, 'MM/dd/yyyy') (dd before MM"),
            (&DataType::Date32, "31/01/2024", "v_read AS TO_DATE(v, 'dd/MM/yyyy')"),
            (&DataType::Date32, "2024-05-01T00:00:00Z", "with a time zone: declare the column TIMESTAMP_LTZ(3)"),
            (&DataType::Int32, "1.5", "a fraction"),
            (&DataType::Float64, "12,5", "CAST(REPLACE(v, ',', '.') AS DOUBLE)"),
            (&DataType::Decimal128(10, 2), "1,234.50", "CAST(REPLACE(v, ',', '') AS DECIMAL(10, 2))"),
            (&DataType::Decimal128(10, 2), "1.234,50", "REPLACE(REPLACE(v, '.', ''), ',', '.')"),
            (&DataType::Float64, "1,234", "if it groups digits"),
            (&DataType::Int64, "", "TRY_CAST(v AS BIGINT)"),
            (&DataType::Int64, "#DIV/0!", "TRY_CAST(v AS BIGINT)"),
            (&DataType::Int64, "NaN", "CAST(v AS DOUBLE)"),
            (&DataType::Float64, "-inf", "CAST(v AS DOUBLE)"),
            (&DataType::Int64, "10.000.000", "CAST(REPLACE(v, '.', '') AS BIGINT)"),
            (&DataType::Int64, "10,000,000", "CAST(REPLACE(v, ',', '') AS BIGINT)"),
            (&DataType::Int64, "10 000", "CAST(REGEXP_REPLACE(v, '[^0-9.,-]', '', 'g') AS BIGINT)"),
            (&DataType::Float64, "$1,234.50", "CAST(REPLACE(REGEXP_REPLACE(v, '[^0-9.,-]', '', 'g'), ',', '') AS DOUBLE)"),
            (&DataType::Float64, "-$5.00", "CAST(REGEXP_REPLACE(v, '[^0-9.,-]', '', 'g') AS DOUBLE)"),
            (&DataType::Float64, "12,5 €", "CAST(REPLACE(REGEXP_REPLACE(v, '[^0-9.,-]', '', 'g'), ',', '.') AS DOUBLE)"),
            (&DataType::Float64, "\u{2212}17.25", "CAST(REPLACE(v, '\u{2212}', '-') AS DOUBLE)"),
            (&DataType::Float64, "(17.25)", "CASE WHEN v LIKE '(%' THEN -CAST("),
            (&DataType::Float64, "17.25-", "CASE WHEN v LIKE '%-' THEN -CAST("),
            (&DataType::Date32, "1 May 2024", "TO_DATE(v, 'd MMM yyyy')"),
            (&DataType::Date32, "5-September-24", "TO_DATE(v, 'd-MMMM-yy')"),
            (&local, "Wed, 01 May 2024 12:30:00", "TO_TIMESTAMP(v, 'EEE, d MMM yyyy HH:mm:ss')"),
            (&DataType::Date32, "45413", "column INT, and add a column v_day AS DATE '1899-12-30' + v"),
            (&local, "45413.5208", "AS TIMESTAMP '1899-12-30 00:00:00' + v * INTERVAL '1' DAY"),
            (&DataType::Time64(TimeUnit::Microsecond), "08:00:00Z", "a time zone"),
            (&DataType::Time64(TimeUnit::Microsecond), "3:04 PM", "CAST(v AS TIME)"),
            (&instant, r#"{"$date":"2024-05-01T10:00:00Z"}"#, "v ROW<`$date` TIMESTAMP_LTZ>, and write v.`$date`"),
            (&DataType::Boolean, "1", "declare the column INT"),
            (&DataType::Int64, r"\N", r"'csv.null-literal' = '\N'"),
            (&DataType::Int64, r#"{"0":1,"1":2}"#, "orient='records'"),
            (&DataType::BinaryView, "00ff", "base64"),
            (&DataType::Struct(arrow::datatypes::Fields::empty()), r#"{"a": 1}"#, "json_value(v, '$.key')"),
        ] {
            let told = advice(&Field::new("v", kind.clone(), true), ValueError::TypeMismatch, text).unwrap();
            assert!(told.contains(wanted), "{kind} {text:?}: {told}");
        }

        assert!(
            advice(&Field::new("v", DataType::Int32, true), ValueError::OutOfRange, "3000000000").unwrap().contains("BIGINT")
        );
        for other in ["abc", "room 12", "12 of 15"] {
            let told = advice(&Field::new("v", DataType::Int32, true), ValueError::TypeMismatch, other);
            assert_eq!(told, None, "{other}");
        }
    }
}
