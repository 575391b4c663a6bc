//! The type of a column that exists, and that of a new one in a key.

use tiderace_connect::connect::column_type::Database::Mysql;
use tiderace_connect::connect::column_type::{ColumnType, MYSQL_EXACT_TEXT};

use crate::column::Column;
use crate::rows::Form;

const LETTER_BYTES_MAX: usize = 4;

/// An integer counts as the type that `tiderace schema` declares it with, so that a table like the source's stays as it is.
pub fn stored(column: &Column) -> ColumnType {
    let [size, scale] = [0, 1].map(|at| u8::try_from(column.size(at)).unwrap_or(u8::MAX));
    match (column.kind.as_str(), column.full_type.contains("unsigned")) {
        ("bit", _) if size == 1 => ColumnType::Boolean,
        ("tinyint", false) => ColumnType::Integer(3),
        ("tinyint" | "year", _) | ("smallint", false) => ColumnType::Integer(5),
        ("smallint" | "mediumint", _) | ("int", false) => ColumnType::Integer(10),
        ("bigint", true) => ColumnType::Decimal(20, 0),
        ("bit", _) if size == 64 => ColumnType::Decimal(20, 0),
        ("int" | "bigint" | "bit", _) => ColumnType::Integer(19),
        ("decimal", _) => ColumnType::Decimal(size.saturating_sub(scale).into(), scale.into()),
        ("float", _) => ColumnType::Float,
        ("double", _) => ColumnType::Double,
        ("date", _) => ColumnType::Date,
        ("time", _) => ColumnType::Time(size),
        (kind @ ("datetime" | "timestamp"), _) => ColumnType::Timestamp(size, kind == "timestamp"),
        ("json" | "enum" | "set", _) => ColumnType::Other,
        _ if column.form() == Some(Form::Bytes) => ColumnType::Bytes,
        _ => ColumnType::Text,
    }
}

/// A type's definition in a key that leaves it this many bytes.
pub fn in_key(kind: &ColumnType, bytes: usize) -> String {
    match kind {
        ColumnType::Text => format!("VARCHAR({}) {MYSQL_EXACT_TEXT}", bytes / LETTER_BYTES_MAX),
        ColumnType::Bytes => format!("VARBINARY({bytes})"),
        _ => Mysql.name_of(kind),
    }
}
