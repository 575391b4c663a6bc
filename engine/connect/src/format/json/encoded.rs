//! Values whose JSON encoding differs from their column's type: see [`Wire`].

use smallvec::SmallVec;

use super::decode::ValueReader;
use super::scan::Scanner;
use crate::error::Code;
use crate::error::record::value;
use crate::format::columns::{Column, Decode, Kind, TextRules, flaw};
use crate::format::scalar::{self, ValueError};
use crate::format::wire::{self, Numbers, Reading, Wire};

/// The connector setting that makes numbers decodable.
const SCHEMAS: &str = "value.converter.schemas.enable=true in the connector, so that each record includes its schema";

impl ValueReader {
    /// Reads the next value according to the column's [`Wire`]. Returns `None` and consumes nothing for a plain value.
    #[inline(never)]
    pub(super) fn encoded_value(
        &mut self,
        scanner: &mut Scanner<'_>,
        column: &mut Column,
        first: Option<u8>,
        depth: usize,
    ) -> Option<Decode<()>> {
        let is_number = matches!(first?, b'-' | b'0'..=b'9');
        let is_text = first? == b'"';
        let has_fraction = column.holds_fractions();
        match (column.wire, &column.kind) {
            (Wire::MySql { .. }, Kind::Bool(_)) if is_number => {
                Some(scanner.number().and_then(|text| mysql_boolean(column, text)))
            }
            (Wire::MySql { is_utc, has_latin1_bytes }, _) if is_text => {
                Some(self.mysql_text(scanner, column, is_utc, has_latin1_bytes))
            }
            (Wire::Decimal(scale), kind)
                if is_text && (has_fraction.is_some() || matches!(kind, Kind::Text(_) | Kind::Json(_))) =>
            {
                Some(self.decimal(scanner, column, scale))
            }
            (Wire::VariableDecimal, Kind::Text(_)) if first? == b'{' => Some(self.variable_decimal(scanner, column, depth)),
            (Wire::VariableDecimal | Wire::Untold(_), _) if first? == b'{' && has_fraction.is_some() => {
                Some(self.variable_decimal(scanner, column, depth))
            }
            (Wire::Untold(shown), _) if is_text && has_fraction.is_some() => {
                Some(self.number_without_schema(scanner, column, shown, has_fraction == Some(true)))
            }
            (Wire::Days | Wire::Untold(_), Kind::Date(_))
            | (Wire::TimeOfDay(_), Kind::Time(_))
            | (Wire::ClockTime(_), Kind::Timestamp(_, false))
                if is_number =>
            {
                Some(counted(scanner, column))
            }
            (Wire::Untold(_), Kind::Time(_) | Kind::Timestamp(..)) if is_number => Some(unknown_unit(scanner, column)),
            (Wire::Days | Wire::TimeOfDay(_) | Wire::ClockTime(_), Kind::Date(_) | Kind::Time(_) | Kind::Timestamp(..))
                if is_number =>
            {
                Some(other_type(scanner, column))
            }
            (Wire::IsoText, Kind::Timestamp(_, false)) | (Wire::IsoText | Wire::Untold(_), Kind::Date(_) | Kind::Time(_))
                if is_text =>
            {
                Some(self.iso_text(scanner, column))
            }
            _ => None,
        }
    }

    fn decimal(&mut self, scanner: &mut Scanner<'_>, column: &mut Column, scale: i32) -> Decode<()> {
        let text = scanner.string(&mut self.scratch)?;
        match wire::decimal(text, scale) {
            Ok(number) => column.append_text(&number, TextRules::default()),
            Err(error) => column.invalid_value(error, text),
        }
    }

    fn variable_decimal(&mut self, scanner: &mut Scanner<'_>, column: &mut Column, depth: usize) -> Decode<()> {
        let text = scanner.skip(depth, &mut self.scratch)?;
        let number = serde_json::from_str::<serde_json::Value>(text).ok().and_then(|parts| {
            let scale = i32::try_from(parts["scale"].as_i64()?).ok()?;
            Some(wire::decimal(parts["value"].as_str()?, scale))
        });
        match number {
            Some(Ok(number)) => column.append_text(&number, TextRules::default()),
            Some(Err(error)) => column.invalid_value(error, text),
            None => column.invalid_value(ValueError::TypeMismatch, text),
        }
    }

    fn number_without_schema(
        &mut self,
        scanner: &mut Scanner<'_>,
        column: &mut Column,
        mut shown: Numbers,
        has_fraction: bool,
    ) -> Decode<()> {
        let text = scanner.string(&mut self.scratch)?.trim();
        let reading = wire::reading(text, has_fraction, &mut shown);
        column.wire = Wire::Untold(shown);

        let (name, text) = match reading {
            Reading::Digits => return column.append_text(text, TextRules::default()),
            Reading::Binary | Reading::Either => (column.field.name(), value(format_args!("'{text}'"))),
        };
        let what = match reading {
            Reading::Either => "could be a plain number or a decimal in Debezium's binary form",
            _ => "is a decimal in Debezium's binary form, but its scale is unknown",
        };

        flaw(
            Code::UntoldEncoding,
            format!(
                "field '{name}': {text} {what}: set decimal.handling.mode=string in the connector, or {SCHEMAS}; if it is set, declare the column STRING and CAST it"
            ),
        )
    }

    fn mysql_text(&mut self, scanner: &mut Scanner<'_>, column: &mut Column, is_utc: bool, has_latin1_bytes: bool) -> Decode<()> {
        let text = scanner.string(&mut self.scratch)?;
        let rules = TextRules { timestamps: self.options.timestamps, raw_bytes: false };
        match &mut column.kind {
            Kind::Bool(_) => return mysql_boolean(column, text),
            Kind::Date(_) | Kind::Timestamp(..) if text.starts_with("0000-00-00") => {
                if !column.field.is_nullable() {
                    let message =
                        format!("field '{}' is a zero date, which is NULL, but its column is NOT NULL", column.field.name());
                    return flaw(Code::MissingField, message);
                }
                column.append_null();
            }
            Kind::Timestamp(times, true) if is_utc => match scalar::parse_timestamp(text, false, rules.timestamps) {
                Ok(us) => times.append_value(us),
                Err(_) => return column.append_text(text, rules),
            },
            Kind::Bytes(bytes) if has_latin1_bytes => {
                match text.chars().map(u8::try_from).collect::<Result<SmallVec<u8, 256>, _>>() {
                    Ok(value) => bytes.append_value(value),
                    Err(_) => return column.invalid_value(ValueError::TypeMismatch, text),
                }
            }
            _ => return column.append_text(text, rules),
        }

        Ok(())
    }

    fn iso_text(&mut self, scanner: &mut Scanner<'_>, column: &mut Column) -> Decode<()> {
        let text = scanner.string(&mut self.scratch)?;
        column.append_text(text.strip_suffix('Z').unwrap_or(text), TextRules::default())
    }
}

/// As in MySQL, any number but 0 is true.
fn mysql_boolean(column: &mut Column, text: &str) -> Decode<()> {
    let word = scalar::parse_integer(text).map_or(text, |number| if number == 0 { "false" } else { "true" });
    column.append_text(word, TextRules::default())
}

/// Reads a count of days or sub-second units, according to the column's encoding.
fn counted(scanner: &mut Scanner<'_>, column: &mut Column) -> Decode<()> {
    let text = scanner.number()?;
    let answer = match (column.wire, &mut column.kind) {
        (Wire::TimeOfDay(unit), Kind::Time(times)) => wire::time_of_day(text, unit).map(|us| times.append_value(us)),
        (Wire::ClockTime(unit), Kind::Timestamp(times, _)) => wire::clock_time(text, unit).map(|us| times.append_value(us)),
        (_, Kind::Date(dates)) => wire::date(text).map(|days| dates.append_value(days)),
        _ => Err(ValueError::TypeMismatch),
    };

    answer.or_else(|_| {
        let name = column.field.name();
        let text = value(text);
        let why = "it is outside the years 1 to 9999, or its unit does not match the column's type";
        flaw(
            Code::FieldRange,
            format!("field '{name}': cannot parse {text} as {}: {why}", super::super::columns::sql_type(&column.field)),
        )
    })
}

fn unknown_unit(scanner: &mut Scanner<'_>, column: &Column) -> Decode<()> {
    let text = value(scanner.number()?);
    let name = column.field.name();
    flaw(
        Code::UntoldEncoding,
        format!(
            "field '{name}': {text} could be milli-, micro- or nanoseconds: set {SCHEMAS}, or set time.precision.mode=isostring and declare the column TIMESTAMP_LTZ(6); or declare the column BIGINT, and add a column AS TO_TIMESTAMP_LTZ({name}, 6) for microseconds (the default for PostgreSQL's TIMESTAMP), or with 3 for milliseconds"
        ),
    )
}

/// The database column and the table column have different temporal types.
fn other_type(scanner: &mut Scanner<'_>, column: &Column) -> Decode<()> {
    let text = value(scanner.number()?);
    let theirs = match column.wire {
        Wire::Days => "DATE",
        Wire::TimeOfDay(_) => "TIME",
        _ => "TIMESTAMP(6)",
    };

    let name = column.field.name();
    let ours = super::super::columns::sql_type(&column.field);
    flaw(
        Code::FieldType,
        format!(
            "field '{name}': cannot parse {text} as {ours}: the database column is a {theirs} without time zone; declare the same type here"
        ),
    )
}
