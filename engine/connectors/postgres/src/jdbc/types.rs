//! The type of a column that exists.

use tiderace_base::types::TIME_DIGITS_MAX;
use tiderace_connect::connect::column_type::ColumnType;

/// Parses what `format_type` prints.
pub fn parse(text: &str) -> ColumnType {
    if let Some(item) = text.strip_suffix("[]") {
        return ColumnType::Array(Box::new(parse(item)));
    }

    let (name, sizes, rest) = match text.split(['(', ')']).collect::<Vec<_>>()[..] {
        [name, sizes, rest] => (name, sizes, rest),
        _ => (text, "", ""),
    };

    let digits = sizes.parse().unwrap_or(TIME_DIGITS_MAX);
    match format!("{name}{rest}").as_str() {
        "boolean" => ColumnType::Boolean,
        "smallint" => ColumnType::Integer(5),
        "integer" => ColumnType::Integer(10),
        "bigint" | "oid" => ColumnType::Integer(19),
        "numeric" => match sizes.split_once(',').map(|(precision, scale)| (precision.parse::<i32>(), scale.parse())) {
            Some((Ok(precision), Ok(scale))) => ColumnType::Decimal(precision - scale, scale),
            _ => ColumnType::AnyNumber,
        },
        "real" => ColumnType::Float,
        "double precision" => ColumnType::Double,
        "text" | "character varying" if sizes.is_empty() => ColumnType::Text,
        "uuid" => ColumnType::Uuid,
        "bytea" => ColumnType::Bytes,
        "date" => ColumnType::Date,
        "time without time zone" => ColumnType::Time(digits),
        "timestamp without time zone" => ColumnType::Timestamp(digits, false),
        "timestamp with time zone" => ColumnType::Timestamp(digits, true),
        _ => ColumnType::Other,
    }
}

#[cfg(test)]
mod tests {
    use tiderace_connect::connect::column_type::Database::Postgres;

    use super::*;

    #[test]
    fn columns_are_only_widened() {
        for (stored, declared, expected) in [
            ("bigint", "integer", Some("bigint")),
            ("smallint[]", "bigint[]", Some("bigint[]")),
            ("bigint", "numeric(5,2)", Some("numeric(21,2)")),
            ("numeric(38,0)", "numeric(12,10)", Some("numeric(48,10)")),
            ("real", "integer", Some("double precision")),
            ("timestamp(3) with time zone", "timestamp without time zone", Some("timestamptz(6)")),
            ("time without time zone", "time(0) without time zone", Some("time(6)")),
            ("numeric", "text", Some("numeric")),
            ("bigint", "double precision", None),
            ("numeric(9,2)", "text", None),
            ("character varying(3)", "integer", None),
            ("uuid", "text", Some("uuid")),
            ("text", "uuid", Some("text")),
            ("text", "bytea", None),
            ("integer", "integer[]", None),
        ] {
            let widened = Postgres.widened(&parse(stored), &parse(declared));
            assert_eq!(widened.map(|kind| Postgres.name_of(&kind)).as_deref(), expected, "{stored} for {declared}");
        }
    }
}
