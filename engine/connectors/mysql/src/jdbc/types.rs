//! The column types that a sink creates, and which of them hold the values of others.

use std::fmt;

use arrow::datatypes::{DataType, Field};
use tiderace_base::types::{TIME_DIGITS_MAX, time_digits};

use crate::column::Column;
use crate::rows::Form;

/// The most digits of the server's DECIMAL, and of those after its point.
const DECIMAL_MAX: (usize, usize) = (65, 30);
/// The most digits of a declared DECIMAL.
const DECLARED_DIGITS_MAX: usize = 38;
/// The only collation that keeps all texts apart, also by their trailing spaces.
const EXACT_TEXT: &str = "CHARACTER SET utf8mb4 COLLATE utf8mb4_0900_bin";
const LETTER_BYTES_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    Boolean,
    /// With the digits of its greatest value.
    Integer(usize),
    /// With its digits before and after the point.
    Decimal(usize, usize),
    Float,
    Double,
    Text,
    Bytes,
    Date,
    Time(usize),
    /// With whether it is the server's TIMESTAMP, which ends in 2038.
    Timestamp(usize, bool),
    /// Such as JSON or ENUM, which a job knows as STRING.
    Other,
}

impl Type {
    pub fn of(field: &Field) -> Self {
        let digits = time_digits(field).unwrap_or(TIME_DIGITS_MAX).into();
        match field.data_type() {
            DataType::Boolean => Self::Boolean,
            DataType::Int8 => Self::Integer(3),
            DataType::UInt8 | DataType::Int16 => Self::Integer(5),
            DataType::UInt16 | DataType::Int32 => Self::Integer(10),
            DataType::UInt32 | DataType::Int64 => Self::Integer(19),
            DataType::UInt64 => Self::Decimal(20, 0),
            DataType::Decimal128(precision, scale) => match usize::try_from(*scale) {
                Ok(scale) if scale <= DECIMAL_MAX.1 => Self::Decimal(usize::from(*precision).saturating_sub(scale), scale),
                _ => Self::Text,
            },
            DataType::Float32 => Self::Float,
            DataType::Float64 => Self::Double,
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView => Self::Bytes,
            DataType::Date32 => Self::Date,
            DataType::Time32(_) | DataType::Time64(_) => Self::Time(digits),
            DataType::Timestamp(..) => Self::Timestamp(digits, false),
            _ => Self::Text,
        }
    }

    /// An integer counts as the type that `tiderace schema` declares it with, so that a table like the source's stays as it is.
    pub fn stored(column: &Column) -> Self {
        let size = column.size(0);
        match (column.kind.as_str(), column.full_type.contains("unsigned")) {
            ("bit", _) if size == 1 => Self::Boolean,
            ("tinyint", false) => Self::Integer(3),
            ("tinyint" | "year", _) | ("smallint", false) => Self::Integer(5),
            ("smallint" | "mediumint", _) | ("int", false) => Self::Integer(10),
            ("bigint", true) => Self::Decimal(20, 0),
            ("bit", _) if size == 64 => Self::Decimal(20, 0),
            ("int" | "bigint" | "bit", _) => Self::Integer(19),
            ("decimal", _) => Self::Decimal(size.saturating_sub(column.size(1)), column.size(1)),
            ("float", _) => Self::Float,
            ("double", _) => Self::Double,
            ("date", _) => Self::Date,
            ("time", _) => Self::Time(size),
            (kind @ ("datetime" | "timestamp"), _) => Self::Timestamp(size, kind == "timestamp"),
            ("json" | "enum" | "set", _) => Self::Other,
            _ if column.form() == Some(Form::Bytes) => Self::Bytes,
            _ => Self::Text,
        }
    }

    /// The type that a column of this one needs for `declared` values, besides those that it has; `None` if there is none.
    pub fn widened(self, declared: Self) -> Option<Self> {
        use Type::{Boolean, Bytes, Date, Decimal, Double, Float, Integer, Other, Text, Time, Timestamp};

        let wider = match (self, declared) {
            _ if self == declared => self,
            (_, Bytes) => return None,
            (Text, _)
            | (Other | Time(_), Text)
            | (Integer(_) | Decimal(1.., _), Boolean)
            | (Float, Integer(..=5))
            | (Timestamp(..), Date) => self,
            // A job knows such numbers as STRING.
            (Decimal(whole, scale), Text) if whole + scale > DECLARED_DIGITS_MAX => self,
            (Boolean, Integer(_)) | (Integer(..=5), Float) | (Date, Timestamp(..)) => declared,
            (Integer(digits), Integer(declared)) => Integer(digits.max(declared)),
            (Decimal(whole, scale), Integer(digits)) | (Integer(digits), Decimal(whole, scale)) => {
                Decimal(whole.max(digits), scale)
            }
            (Decimal(whole, scale), Decimal(other_whole, other_scale)) => Decimal(whole.max(other_whole), scale.max(other_scale)),
            (Float | Double | Integer(..=10), Float | Double | Integer(..=10)) => Double,
            (Time(digits), Time(declared)) => Time(digits.max(declared)),
            (Timestamp(digits, is_instant), Timestamp(declared, _)) => Timestamp(digits.max(declared), is_instant),
            _ => return None,
        };
        Some(wider).filter(|wider| !matches!(wider, Decimal(whole, scale) if whole + scale > DECIMAL_MAX.0))
    }

    /// Its definition in a key that leaves it this many bytes.
    pub fn in_key(self, bytes: usize) -> String {
        match self {
            Self::Text => format!("VARCHAR({}) {EXACT_TEXT}", bytes / LETTER_BYTES_MAX),
            Self::Bytes => format!("VARBINARY({bytes})"),
            _ => self.to_string(),
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Boolean => "BOOLEAN",
            Self::Integer(..=3) => "TINYINT",
            Self::Integer(..=5) => "SMALLINT",
            Self::Integer(..=10) => "INT",
            Self::Integer(_) => "BIGINT",
            Self::Decimal(whole, scale) => return write!(f, "DECIMAL({}, {scale})", whole + scale),
            Self::Float => "FLOAT",
            Self::Double => "DOUBLE",
            Self::Text | Self::Other => return write!(f, "LONGTEXT {EXACT_TEXT}"),
            Self::Bytes => "LONGBLOB",
            Self::Date => "DATE",
            Self::Time(digits) => return write!(f, "TIME({digits})"),
            Self::Timestamp(digits, false) => return write!(f, "DATETIME({digits})"),
            Self::Timestamp(digits, true) => return write!(f, "TIMESTAMP({digits})"),
        })
    }
}
