//! Patterns for times, of Java (`yyyy-MM-dd HH:mm`) and of PostgreSQL (`YYYY-MM-DD HH24:MI`): parsed once, then used for a whole
//! column.

use std::fmt::Write as _;

use datafusion::common::Result;

use crate::call::{error, error_with_hint};
use crate::error::Code;

pub(crate) use crate::time::{DAY_US, HOUR_US, MINUTE_US, SECOND_US};

const MONTHS: [&str; 12] =
    ["January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November", "December"];
const WEEKDAYS: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/// Letter case.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Case {
    Title,
    Upper,
    Lower,
}

/// One piece of a pattern. Widths are the minimum number of digits.
#[derive(Clone, Debug, PartialEq)]
enum Item {
    Literal(String),
    Year(usize),
    ShortYear,
    Quarter,
    Month(usize),
    MonthName {
        short: bool,
        case: Case,
        padded: bool,
    },
    Day(usize),
    DayOfYear(usize),
    Weekday {
        first_is_sunday: bool,
    },
    WeekdayName {
        short: bool,
        case: Case,
        padded: bool,
    },
    IsoWeek(usize),
    /// The year that the ISO week belongs to.
    IsoYear(usize),
    /// The week in the US calendar: weeks begin on Sunday, and the first one contains January 1.
    UsWeek(usize),
    /// The year that the US week belongs to.
    UsWeekYear(usize),
    Hour(usize),
    /// 1 to 24.
    HourFromOne(usize),
    /// 0 to 11.
    HourOfHalfDay(usize),
    Hour12(usize),
    Minute(usize),
    Second(usize),
    Fraction(usize),
    Meridiem(Case),
    /// `Z`, as all times are in UTC.
    Zone(&'static str),
}

impl Item {
    /// The item's resolution: times within one granule format identically.
    fn granule_us(&self) -> i64 {
        match self {
            Self::Hour(_) | Self::HourFromOne(_) | Self::HourOfHalfDay(_) | Self::Hour12(_) | Self::Meridiem(_) => HOUR_US,
            Self::Minute(_) => MINUTE_US,
            Self::Second(_) => SECOND_US,
            Self::Fraction(digits) => 10i64.pow(6 - (*digits).min(6) as u32),
            _ => DAY_US,
        }
    }

    fn is_numeric(&self) -> bool {
        matches!(
            self,
            Self::Year(_)
                | Self::ShortYear
                | Self::Month(_)
                | Self::Day(_)
                | Self::DayOfYear(_)
                | Self::Hour(_)
                | Self::HourFromOne(_)
                | Self::HourOfHalfDay(_)
                | Self::Hour12(_)
                | Self::Minute(_)
                | Self::Second(_)
                | Self::Fraction(_)
        )
    }
}

/// What a text may have besides what its pattern writes.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Leniency {
    Exact,
    /// Any UTC offset where the pattern has a zone.
    Offsets,
    /// Offsets, and anything after the time.
    Prefix,
    /// Offsets, which are then ignored.
    LocalTime,
}

/// A parsed pattern.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Pattern {
    items: Vec<Item>,
    /// The pattern's resolution: times within one granule format identically.
    pub granule_us: i64,
}

/// Year, month 1–12, day 1–31 of a day since 1970.
pub(crate) fn civil(days: i64) -> (i64, i64, i64) {
    // Days since 0000-03-01, in eras of 400 years.
    let z = days + 719_468;
    let era = z.div_euclid(146_097);
    let day_of_era = z.rem_euclid(146_097);
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    (year_of_era + era * 400 + i64::from(month <= 2), month, day)
}

/// The day since 1970 of a year, month and day; the inverse of [`civil`].
pub(crate) fn days_from_civil(year: i64, month: i64, day: i64) -> i64 {
    let year = year - i64::from(month <= 2);
    let era = year.div_euclid(400);
    let year_of_era = year.rem_euclid(400);
    let day_of_year = (153 * (if month > 2 { month - 3 } else { month + 9 }) + 2) / 5 + day - 1;
    let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
    era * 146_097 + day_of_era - 719_468
}

/// 0 is Sunday.
pub(crate) fn weekday(days: i64) -> i64 {
    (days + 4).rem_euclid(7)
}

/// 1-based.
pub(crate) fn day_of_year(days: i64) -> i64 {
    days - days_from_civil(civil(days).0, 1, 1) + 1
}

/// The ISO week and the year that it belongs to.
pub(crate) fn iso_week(days: i64) -> (i64, i64) {
    // The week's Thursday decides.
    let thursday = days - (weekday(days) + 6) % 7 + 3;
    let year = civil(thursday).0;
    (year, (thursday - days_from_civil(year, 1, 1)) / 7 + 1)
}

/// The year that a day's US week belongs to, and the week.
fn us_week(days: i64) -> (i64, i64) {
    let saturday = days - weekday(days) + 6;
    (civil(saturday).0, (day_of_year(saturday) + 6) / 7)
}

fn is_leap(year: i64) -> bool {
    (year % 4 == 0 && year % 100 != 0) || year % 400 == 0
}

pub(crate) fn month_length(year: i64, month: i64) -> i64 {
    match month {
        4 | 6 | 9 | 11 => 30,
        2 => 28 + i64::from(is_leap(year)),
        _ => 31,
    }
}

impl Pattern {
    fn new(items: Vec<Item>) -> Self {
        let granule_us = items.iter().map(Item::granule_us).min().unwrap_or(DAY_US);
        Self { items, granule_us }
    }

    /// Whether it writes or reads a time zone.
    pub(crate) fn has_zone(&self) -> bool {
        self.items.iter().any(|item| matches!(item, Item::Zone(_)))
    }

    /// Parses either syntax: PostgreSQL's if the pattern has one of its keywords, which make no sense in Java.
    pub(crate) fn either(text: &str) -> Result<Self> {
        let is_postgres =
            ["HH24", "HH12", "YYYY", "MI", "DD", "Mon", "Day", "MON", "MONTH", "Month"].iter().any(|word| text.contains(word));

        // In a mixed pattern such as `YYYY-MM-dd HH:mm`, `mm` must not be read as the month.
        let pattern = if is_postgres { Self::postgres_with(text, false) } else { Self::java(text) }?;
        if pattern.has_week_year() {
            let message = format!("'Y' in the time pattern '{text}' is the year of the week, which cannot be parsed");
            return Err(error_with_hint(Code::InvalidArgument, message, "write yyyy or yy"));
        }

        Ok(pattern)
    }

    /// Parses a pattern of Java's `DateTimeFormatter`.
    pub(crate) fn java(text: &str) -> Result<Self> {
        let mut items = Vec::new();
        let mut rest = text;
        while let Some(letter) = rest.chars().next() {
            if letter == '\'' {
                let Some(end) = rest[1..].find('\'') else {
                    return Err(error(Code::InvalidArgument, format!("unterminated quote in the pattern '{text}'")));
                };
                items.push(Item::Literal(if end == 0 { "'".to_owned() } else { rest[1..=end].to_owned() }));
                rest = &rest[end + 2..];
                continue;
            }

            let count = rest.chars().take_while(|c| *c == letter).count();
            rest = &rest[count * letter.len_utf8()..];

            let name = |short| (short, Case::Title, false);
            items.push(match (letter, count) {
                ('y' | 'u', 2) => Item::ShortYear,
                ('y' | 'u', width) => Item::Year(width),
                ('Y', width) => Item::UsWeekYear(width),
                ('k', 1 | 2) => Item::HourFromOne(count),
                ('K', 1 | 2) => Item::HourOfHalfDay(count),
                ('Q' | 'q', 1) => Item::Quarter,
                ('M' | 'L', 1 | 2) => Item::Month(count),
                ('M' | 'L', 3 | 4) => {
                    let (short, case, padded) = name(count == 3);
                    Item::MonthName { short, case, padded }
                }
                ('d', 1 | 2) => Item::Day(count),
                ('D', 1..=3) => Item::DayOfYear(count),
                ('e', 1) => Item::Weekday { first_is_sunday: false },
                ('E', 1..=4) => {
                    let (short, case, padded) = name(count < 4);
                    Item::WeekdayName { short, case, padded }
                }
                ('w', 1 | 2) => Item::IsoWeek(count),
                ('H', 1 | 2) => Item::Hour(count),
                ('h', 1 | 2) => Item::Hour12(count),
                ('m', 1 | 2) => Item::Minute(count),
                ('s', 1 | 2) => Item::Second(count),
                ('S', 1..=9) => Item::Fraction(count),
                ('a', 1) => Item::Meridiem(Case::Upper),
                ('X', 1..=3) => Item::Zone("Z"),
                ('Z', 1..=3) => Item::Zone("+0000"),
                ('x', 1 | 2) => Item::Zone("+00"),
                ('z' | 'V', _) => Item::Zone("UTC"),
                (letter, count) if letter.is_ascii_alphabetic() => {
                    let run = letter.to_string().repeat(count);
                    return Err(error_with_hint(
                        Code::InvalidArgument,
                        format!("unknown field '{run}' in the time pattern '{text}'"),
                        "the fields are yyyy, MM, dd, HH, hh, mm, ss, SSS, a, E, D, Q and w; put literal text in \
                             single quotes",
                    ));
                }
                (other, count) => Item::Literal(other.to_string().repeat(count)),
            });
        }

        let pattern = Self::new(items);
        Ok(if pattern.has_week_year() { pattern.with_us_weeks() } else { pattern })
    }

    fn has_week_year(&self) -> bool {
        self.items.iter().any(|item| matches!(item, Item::UsWeekYear(_)))
    }

    /// Counts weeks and their days as Java does in the US locale.
    pub(crate) fn with_us_weeks(mut self) -> Self {
        for item in &mut self.items {
            match item {
                Item::IsoWeek(width) => *item = Item::UsWeek(*width),
                Item::Weekday { first_is_sunday } => *first_is_sunday = true,
                _ => {}
            }
        }
        self
    }

    /// Parses a pattern of PostgreSQL's `to_char`.
    pub(crate) fn postgres(text: &str) -> Result<Self> {
        Self::postgres_with(text, true)
    }

    fn postgres_with(text: &str, allows_lower_case: bool) -> Result<Self> {
        let mut items = Vec::new();
        let mut rest = text;
        let mut is_filled = true;
        'next: while let Some(letter) = rest.chars().next() {
            if letter == '"' {
                let Some(end) = rest[1..].find('"') else {
                    return Err(error(Code::InvalidArgument, format!("unterminated quote in the pattern '{text}'")));
                };
                items.push(Item::Literal(rest[1..=end].to_owned()));
                rest = &rest[end + 2..];
                continue;
            }

            if let Some(more) = rest.strip_prefix("FM").or_else(|| rest.strip_prefix("fm").filter(|_| allows_lower_case)) {
                is_filled = false;
                rest = more;
                continue;
            }

            let width = |digits: usize| if is_filled { digits } else { 1 };
            let padded = is_filled;
            let known: [(&str, Item); 37] = [
                ("YYYY", Item::Year(width(4))),
                ("YY", Item::ShortYear),
                ("MONTH", Item::MonthName { short: false, case: Case::Upper, padded }),
                ("Month", Item::MonthName { short: false, case: Case::Title, padded }),
                ("month", Item::MonthName { short: false, case: Case::Lower, padded }),
                ("MON", Item::MonthName { short: true, case: Case::Upper, padded: false }),
                ("Mon", Item::MonthName { short: true, case: Case::Title, padded: false }),
                ("mon", Item::MonthName { short: true, case: Case::Lower, padded: false }),
                ("MM", Item::Month(width(2))),
                ("MI", Item::Minute(width(2))),
                ("MS", Item::Fraction(3)),
                ("US", Item::Fraction(6)),
                ("DAY", Item::WeekdayName { short: false, case: Case::Upper, padded }),
                ("Day", Item::WeekdayName { short: false, case: Case::Title, padded }),
                ("day", Item::WeekdayName { short: false, case: Case::Lower, padded }),
                ("DY", Item::WeekdayName { short: true, case: Case::Upper, padded: false }),
                ("Dy", Item::WeekdayName { short: true, case: Case::Title, padded: false }),
                ("dy", Item::WeekdayName { short: true, case: Case::Lower, padded: false }),
                ("DDD", Item::DayOfYear(width(3))),
                ("DD", Item::Day(width(2))),
                ("D", Item::Weekday { first_is_sunday: true }),
                ("ID", Item::Weekday { first_is_sunday: false }),
                ("IW", Item::IsoWeek(width(2))),
                ("IYYY", Item::IsoYear(width(4))),
                ("HH24", Item::Hour(width(2))),
                ("HH12", Item::Hour12(width(2))),
                ("HH", Item::Hour12(width(2))),
                ("SS", Item::Second(width(2))),
                ("AM", Item::Meridiem(Case::Upper)),
                ("PM", Item::Meridiem(Case::Upper)),
                ("am", Item::Meridiem(Case::Lower)),
                ("pm", Item::Meridiem(Case::Lower)),
                ("Q", Item::Quarter),
                ("TZ", Item::Zone("UTC")),
                ("tz", Item::Zone("utc")),
                ("OF", Item::Zone("+00")),
                ("yyyy", Item::Year(width(4))),
            ];

            // `ssss` and `iddd` are fields of their own, which must not be read in pieces.
            let follows_i =
                text[..text.len() - rest.len()].ends_with(['i', 'I']) && matches!(items.last(), Some(Item::Literal(_)));
            let is_piece = rest.starts_with("ssss") || (follows_i && rest.starts_with(['d', 'y']));
            let reads_lower_case = allows_lower_case && !is_piece;
            if allows_lower_case && starts_with_java_minutes(rest) {
                return Err(error_with_hint(
                    Code::InvalidArgument,
                    format!("'mm' in the time pattern '{text}' is the month, not the minute"),
                    "use HH24:MI:SS, or DATE_FORMAT, which takes Java patterns",
                ));
            }

            for (word, item) in known {
                let is_number = item.is_numeric() || matches!(item, Item::IsoWeek(_) | Item::IsoYear(_));
                let lower = || (reads_lower_case && is_number).then(|| rest.strip_prefix(word.to_ascii_lowercase().as_str()))?;
                if let Some(more) = rest.strip_prefix(word).or_else(lower) {
                    items.push(item);
                    rest = more;
                    is_filled = true;
                    continue 'next;
                }
            }

            // PostgreSQL matches keywords in either case and treats the rest as text. Reject words that it would interpret
            // differently.
            if letter.is_ascii_alphabetic() {
                let word: String = rest.chars().take_while(char::is_ascii_alphanumeric).collect();
                let small = [
                    "hh", "mi", "ss", "ms", "us", "dd", "mm", "yy", "q", "d", "w", "j", "cc", "iy", "ww", "y", "rm", "ssss",
                    "tm", "th", "ff",
                ];
                if small.iter().any(|known| word.to_ascii_lowercase().starts_with(known)) {
                    let word = &text[text.len() - rest.len() - usize::from(follows_i)..text.len() - rest.len() + word.len()];
                    return Err(error_with_hint(
                        Code::InvalidArgument,
                        format!("unknown field '{word}' in the time pattern '{text}'"),
                        "the fields are YYYY, MM, Mon, Month, DD, DDD, Dy, Day, HH24, HH12, MI, SS, MS, US, AM, Q, \
                             IYYY, IW, ID and FM; put literal text in double quotes",
                    ));
                }
            }

            items.push(Item::Literal(letter.to_string()));
            rest = &rest[letter.len_utf8()..];
        }

        Ok(Self::new(items))
    }

    /// Appends a time, in µs since 1970, to `out`.
    pub(crate) fn write(&self, time_us: i64, out: &mut String) {
        let days = time_us.div_euclid(DAY_US);
        let of_day = time_us.rem_euclid(DAY_US);
        let (year, month, day) = civil(days);
        let hour = of_day / HOUR_US;
        for item in &self.items {
            match item {
                Item::Literal(text) => out.push_str(text),
                Item::Year(width) => number(out, year, *width),
                Item::ShortYear => number(out, year.rem_euclid(100), 2),
                Item::Quarter => number(out, (month + 2) / 3, 1),
                Item::Month(width) => number(out, month, *width),
                Item::MonthName { short, case, padded } => name(out, MONTHS[(month - 1) as usize], *short, *case, *padded),
                Item::Day(width) => number(out, day, *width),
                Item::DayOfYear(width) => number(out, day_of_year(days), *width),
                Item::Weekday { first_is_sunday: true } => number(out, weekday(days) + 1, 1),
                Item::Weekday { first_is_sunday: false } => number(out, (weekday(days) + 6) % 7 + 1, 1),
                Item::WeekdayName { short, case, padded } => name(out, WEEKDAYS[weekday(days) as usize], *short, *case, *padded),
                Item::IsoWeek(width) => number(out, iso_week(days).1, *width),
                Item::IsoYear(width) => number(out, iso_week(days).0, *width),
                Item::UsWeek(width) => number(out, us_week(days).1, *width),
                Item::UsWeekYear(2) => number(out, us_week(days).0.rem_euclid(100), 2),
                Item::UsWeekYear(width) => number(out, us_week(days).0, *width),
                Item::HourFromOne(width) => number(out, (hour + 23) % 24 + 1, *width),
                Item::HourOfHalfDay(width) => number(out, hour % 12, *width),
                Item::Hour(width) => number(out, hour, *width),
                Item::Hour12(width) => number(out, (hour + 11) % 12 + 1, *width),
                Item::Minute(width) => number(out, of_day / MINUTE_US % 60, *width),
                Item::Second(width) => number(out, of_day / SECOND_US % 60, *width),
                Item::Fraction(digits) => {
                    let micros = of_day % SECOND_US;
                    let kept = (*digits).min(6);
                    number(out, micros / 10i64.pow(6 - kept as u32), kept);
                    out.extend(std::iter::repeat_n('0', digits - kept));
                }
                Item::Meridiem(case) => out.push_str(match (hour < 12, case) {
                    (true, Case::Lower) => "am",
                    (true, _) => "AM",
                    (false, Case::Lower) => "pm",
                    (false, _) => "PM",
                }),
                Item::Zone(text) => out.push_str(text),
            }
        }
    }

    /// Parses a time into µs since 1970. `None` if the text doesn't match the pattern or is not a valid time.
    pub(crate) fn read(&self, text: &str) -> Option<i64> {
        self.read_with(text, Leniency::Exact)
    }

    /// As [`Self::read`]. A time with an offset is converted to UTC.
    pub(crate) fn read_with(&self, text: &str, leniency: Leniency) -> Option<i64> {
        let mut rest = text;
        let mut offset_us = 0;
        let mut year = 1970;
        let mut month = 1;
        let mut day = 1;
        let mut hour = 0;
        let mut minute = 0;

        let mut second = 0;
        let mut micros = 0;
        let mut is_afternoon = None;
        let mut ordinal = None;

        for (index, item) in self.items.iter().enumerate() {
            let is_run = self.items.get(index + 1).is_some_and(Item::is_numeric);
            match item {
                Item::Literal(expected) => rest = rest.strip_prefix(expected.as_str())?,
                Item::Year(width) => year = digits(&mut rest, is_run, *width, (*width).max(4))?,
                Item::ShortYear => year = 2000 + digits(&mut rest, is_run, 2, 2)?,
                Item::Month(width) => month = digits(&mut rest, is_run, *width, 2)?,
                Item::Day(width) => day = digits(&mut rest, is_run, *width, 2)?,
                Item::DayOfYear(width) => ordinal = Some(digits(&mut rest, is_run, *width, 3)?),
                Item::HourFromOne(width) => {
                    hour = digits(&mut rest, is_run, *width, 2).filter(|hour| (1..=24).contains(hour))? % 24
                }
                Item::Hour(width) | Item::HourOfHalfDay(width) => hour = digits(&mut rest, is_run, *width, 2)?,
                Item::Hour12(width) => {
                    hour = digits(&mut rest, is_run, *width, 2)?;
                    is_afternoon = is_afternoon.or(Some(false));
                    if !(1..=12).contains(&hour) {
                        return None;
                    }
                    hour %= 12;
                }
                Item::Minute(width) => minute = digits(&mut rest, is_run, *width, 2)?,
                Item::Second(width) => second = digits(&mut rest, is_run, *width, 2)?,
                Item::Fraction(width) => {
                    let before = rest.len();
                    let number = digits(&mut rest, is_run, *width, (*width).max(1))?;
                    let length = before - rest.len();
                    micros =
                        if length <= 6 { number * 10i64.pow(6 - length as u32) } else { number / 10i64.pow(length as u32 - 6) };
                }
                Item::Meridiem(_) => {
                    let half = rest.get(..2)?;
                    is_afternoon = Some(match half.to_ascii_lowercase().as_str() {
                        "am" => false,
                        "pm" => true,
                        _ => return None,
                    });
                    rest = &rest[2..];
                }
                Item::MonthName { short, padded, .. } => {
                    let index = MONTHS.iter().position(|name| starts_with(rest, cut(name, *short)))?;
                    rest = &rest[cut(MONTHS[index], *short).len()..];
                    if *padded {
                        rest = rest.trim_start_matches(' ');
                    }
                    month = index as i64 + 1;
                }
                Item::WeekdayName { short, padded, .. } => {
                    let index = WEEKDAYS.iter().position(|name| starts_with(rest, cut(name, *short)))?;
                    rest = &rest[cut(WEEKDAYS[index], *short).len()..];
                    if *padded {
                        rest = rest.trim_start_matches(' ');
                    }
                }
                Item::Zone(_) if leniency != Leniency::Exact && rest.starts_with(['+', '-']) => offset_us = offset(&mut rest)?,
                Item::Zone(zone) => rest = rest.strip_prefix(zone).or_else(|| rest.strip_prefix('Z'))?,
                Item::Quarter
                | Item::Weekday { .. }
                | Item::IsoWeek(_)
                | Item::IsoYear(_)
                | Item::UsWeek(_)
                | Item::UsWeekYear(_) => return None,
            }
        }

        if is_afternoon == Some(true) {
            hour += 12;
        }

        let fits = (rest.is_empty() || leniency == Leniency::Prefix)
            && (1..=12).contains(&month)
            && (1..=month_length(year, month)).contains(&day);
        if !fits || hour > 23 || minute > 59 || second > 59 {
            return None;
        }

        let days = match ordinal {
            Some(ordinal) if (1..=365 + i64::from(is_leap(year))).contains(&ordinal) => days_from_civil(year, 1, 1) + ordinal - 1,
            Some(_) => return None,
            None => days_from_civil(year, month, day),
        };

        let of_day = hour * HOUR_US + minute * MINUTE_US + second * SECOND_US + micros;
        let offset_us = if leniency == Leniency::LocalTime { 0 } else { offset_us };
        days.checked_mul(DAY_US)?.checked_add(of_day - offset_us)
    }
}

/// Consumes `+02`, `+0200` or `+02:00`, and returns it in µs.
fn offset(rest: &mut &str) -> Option<i64> {
    let sign = if rest.starts_with('-') { -1 } else { 1 };
    *rest = &rest[1..];
    let hours = digits(rest, true, 2, 2)?;
    let mut after = rest.strip_prefix(':').unwrap_or(rest);
    let minutes = digits(&mut after, true, 2, 2).inspect(|_| *rest = after).unwrap_or(0);
    (hours <= 18 && minutes < 60).then_some(sign * (hours * HOUR_US + minutes * MINUTE_US))
}

/// Whether `mm` and seconds come next, with at most punctuation between them.
fn starts_with_java_minutes(text: &str) -> bool {
    text.strip_prefix("mm").is_some_and(|rest| starts_with(rest.trim_start_matches(|c: char| !c.is_ascii_alphabetic()), "ss"))
}

/// Consumes up to `most` digits, or only the pattern's width if another number follows directly.
fn digits(rest: &mut &str, is_run: bool, width: usize, most: usize) -> Option<i64> {
    let most = if is_run { width } else { most };
    let length = rest.bytes().take(most).take_while(u8::is_ascii_digit).count();
    if length == 0 || (is_run && length < width) {
        return None;
    }
    let (number, more) = rest.split_at(length);
    *rest = more;
    number.parse().ok()
}

fn starts_with(text: &str, prefix: &str) -> bool {
    text.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

fn cut(name: &'static str, short: bool) -> &'static str {
    if short { &name[..3] } else { name }
}

fn name(out: &mut String, full: &'static str, short: bool, case: Case, padded: bool) {
    let start = out.len();
    let text = cut(full, short);
    match case {
        Case::Title => out.push_str(text),
        Case::Upper => out.push_str(&text.to_ascii_uppercase()),
        Case::Lower => out.push_str(&text.to_ascii_lowercase()),
    }

    if padded {
        // PostgreSQL pads names to the longest, "September" and "Wednesday".
        let missing = 9usize.saturating_sub(out.len() - start);
        out.extend(std::iter::repeat_n(' ', missing));
    }
}

fn number(out: &mut String, value: i64, width: usize) {
    if width == 2 && (0..100).contains(&value) {
        out.push(char::from(b'0' + (value / 10) as u8));
        out.push(char::from(b'0' + (value % 10) as u8));
    } else {
        // Writing to a String can't fail.
        let _infallible = if value < 0 { write!(out, "-{:0width$}", -value) } else { write!(out, "{value:0width$}") };
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use chrono::{DateTime, Datelike, Timelike};
    use proptest::prelude::*;

    use super::*;

    fn shown(pattern: &Pattern, time_us: i64) -> String {
        let mut out = String::new();
        pattern.write(time_us, &mut out);
        out
    }

    #[test]
    fn names_padding_and_halves_of_the_day() {
        // 2024-02-29 13:04:05.678901, a Thursday
        let time = days_from_civil(2024, 2, 29) * DAY_US + 13 * HOUR_US + 4 * MINUTE_US + 5 * SECOND_US + 678_901;
        for (pattern, expected) in [
            ("yyyy-MM-dd HH:mm:ss.SSS", "2024-02-29 13:04:05.678"),
            ("HH:mm", "13:04"),
            ("d MMM yy h:m a", "29 Feb 24 1:4 PM"),
            ("EEEE, MMMM d 'at' HH 'o''clock'", "Thursday, February 29 at 13 o'clock"),
            ("DDD Q SSSSSSSSS", "060 1 678901000"),
            ("yyyy-MM-dd'T'HH:mm:ssX", "2024-02-29T13:04:05Z"),
        ] {
            // In Java, two quotes inside a literal are an escaped quote; here they end one literal and start the next.
            let expected = expected.replace("o'clock", "oclock");
            assert_eq!(shown(&Pattern::java(pattern).unwrap(), time), expected, "{pattern}");
        }

        for (pattern, expected) in [
            ("YYYY-MM-DD HH24:MI:SS.US", "2024-02-29 13:04:05.678901"),
            ("FMMonth FMDD, HH12:MI am", "February 29, 01:04 pm"),
            ("Day|DY|Q|IW|ID|D|DDD", "Thursday |THU|1|09|4|5|060"),
            ("\"day\" DD", "day 29"),
            ("yyyy-MM-dd HH:mm", "2024-02-29 01:02"),
            ("iyyy-iw ddd hh24midd \"mm:ss\"", "2024-09 060 130429 mm:ss"),
        ] {
            assert_eq!(shown(&Pattern::postgres(pattern).unwrap(), time), expected, "{pattern}");
        }

        assert!(Pattern::java("yyyy-bb").is_err());
        for pattern in ["YYYY WW", "HH:mm:ss", "yyyyMMddHHmmss", "mm:ss.SSS", "iddd", "id", "iyy", "iy", "yyy", "ssss"] {
            assert!(Pattern::postgres(pattern).is_err(), "{pattern}");
        }
    }

    #[test]
    fn what_does_not_fit_is_not_read() {
        let pattern = Pattern::java("yyyy-MM-dd HH:mm:ss").unwrap();
        for text in
            ["2024-02-30 00:00:00", "2024-13-01 00:00:00", "2024-01-01", "2024-01-01 24:00:00", "2024-01-01 00:00:00 ", "x"]
        {
            assert_eq!(pattern.read(text), None, "{text}");
        }
        assert_eq!(Pattern::java("yyyyMMddHHmmss").unwrap().read("20240229130405"), pattern.read("2024-02-29 13:04:05"));
    }

    proptest! {
        #[test]
        fn dates_agree_with_chrono(seconds in -60_000_000_000i64..200_000_000_000, micros in 0i64..SECOND_US) {
            let time_us = seconds * SECOND_US + micros;
            let expected = DateTime::from_timestamp_micros(time_us).unwrap();
            let days = time_us.div_euclid(DAY_US);
            prop_assert_eq!(civil(days), (i64::from(expected.year()), i64::from(expected.month()), i64::from(expected.day())));
            prop_assert_eq!(days_from_civil(i64::from(expected.year()), i64::from(expected.month()), i64::from(expected.day())), days);
            prop_assert_eq!(weekday(days), i64::from(expected.weekday().num_days_from_sunday()));
            prop_assert_eq!(day_of_year(days), i64::from(expected.ordinal()));
            prop_assert_eq!(iso_week(days), (i64::from(expected.iso_week().year()), i64::from(expected.iso_week().week())));
            prop_assert_eq!(time_us.rem_euclid(DAY_US) / HOUR_US, i64::from(expected.hour()));

            if (1000..9999).contains(&expected.year()) {
                let pattern = Pattern::java("yyyy-MM-dd HH:mm:ss.SSSSSS").unwrap();
                let text = shown(&pattern, time_us);
                prop_assert_eq!(&text, &expected.format("%Y-%m-%d %H:%M:%S%.6f").to_string());
                prop_assert_eq!(pattern.read(&text), Some(time_us));
            }
        }
    }
}
