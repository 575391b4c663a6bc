//! The column types that sinks create in databases, what each database calls them, and which hold the values of others.

use arrow::datatypes::{DataType, Field};
use tiderace_base::types::{TIME_DIGITS_MAX, is_uuid, time_digits};

use ColumnType::{AnyNumber, Array, Boolean, Bytes, Date, Decimal, Double, Float, Integer, Other, Text, Time, Timestamp, Uuid};

/// The most digits of a declared DECIMAL.
const DECLARED_DIGITS_MAX: i32 = 38;
/// The most digits of MySQL's DECIMAL, and of those after its point.
const MYSQL_DIGITS_MAX: i32 = 65;
const MYSQL_SCALE_MAX: i32 = 30;
/// The only collation of MySQL that keeps all texts apart, also by their trailing spaces.
pub const MYSQL_EXACT_TEXT: &str = "CHARACTER SET utf8mb4 COLLATE utf8mb4_0900_bin";
/// PostgreSQL's types that a job knows as STRING, and that a copy into PostgreSQL keeps.
pub const POSTGRES_KEPT_TYPES: [&str; 3] = ["numeric", "uuid", "jsonb"];

/// The kind of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Database {
    Postgres,
    Mysql,
}

/// The type of a target's column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColumnType {
    Boolean,
    /// With the digits of its greatest value.
    Integer(i32),
    /// With its digits before and after the point.
    Decimal(i32, i32),
    /// `numeric` without a precision.
    AnyNumber,
    Float,
    Double,
    Text,
    Bytes,
    Date,
    Time(u8),
    /// With whether it is an instant.
    Timestamp(u8, bool),
    /// Of any dimensions, which PostgreSQL doesn't tell apart.
    Array(Box<ColumnType>),
    Uuid,
    /// Such as JSON or an enum, which a job knows as STRING.
    Other,
}

impl Database {
    /// The type that a new column gets.
    #[must_use]
    pub fn type_of(self, field: &Field) -> ColumnType {
        let is_postgres = self == Self::Postgres;
        let digits = time_digits(field).unwrap_or(TIME_DIGITS_MAX);
        match field.data_type() {
            DataType::Boolean => Boolean,
            DataType::Int8 => Integer(3),
            DataType::UInt8 | DataType::Int16 => Integer(5),
            DataType::UInt16 | DataType::Int32 => Integer(10),
            DataType::UInt32 | DataType::Int64 => Integer(19),
            DataType::UInt64 => Decimal(20, 0),
            DataType::Decimal128(precision, scale) if is_postgres || (0..=MYSQL_SCALE_MAX).contains(&i32::from(*scale)) => {
                Decimal(i32::from(*precision) - i32::from(*scale), i32::from(*scale).max(0))
            }
            DataType::Float32 => Float,
            DataType::Float64 => Double,
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView => Bytes,
            DataType::Date32 => Date,
            DataType::Time32(_) | DataType::Time64(_) => Time(digits),
            // MySQL's instants end in 2038.
            DataType::Timestamp(_, zone) => Timestamp(digits, is_postgres && zone.is_some()),
            DataType::List(item) if is_postgres => match self.type_of(item) {
                array @ Array(_) => array,
                item => Array(Box::new(item)),
            },
            _ if is_postgres && is_uuid(field) => Uuid,
            _ => Text,
        }
    }

    /// What it calls a type.
    #[must_use]
    pub fn name_of(self, kind: &ColumnType) -> String {
        let long_text = format!("LONGTEXT {MYSQL_EXACT_TEXT}");
        let (postgres, mysql, sizes) = match kind {
            Boolean => ("boolean", "BOOLEAN", None),
            Integer(..=3) => ("smallint", "TINYINT", None),
            Integer(..=5) => ("smallint", "SMALLINT", None),
            Integer(..=10) => ("integer", "INT", None),
            Integer(_) => ("bigint", "BIGINT", None),
            Decimal(whole, scale) => ("numeric", "DECIMAL", Some(format!("{},{scale}", whole + scale))),
            AnyNumber => ("numeric", long_text.as_str(), None),
            Float => ("real", "FLOAT", None),
            Double => ("double precision", "DOUBLE", None),
            Text | Other => ("text", long_text.as_str(), None),
            Uuid => ("uuid", long_text.as_str(), None),
            Bytes => ("bytea", "LONGBLOB", None),
            Date => ("date", "DATE", None),
            Time(digits) => ("time", "TIME", Some(digits.to_string())),
            Timestamp(digits, false) => ("timestamp", "DATETIME", Some(digits.to_string())),
            Timestamp(digits, true) => ("timestamptz", "TIMESTAMP", Some(digits.to_string())),
            Array(item) => return self.name_of(item) + "[]",
        };

        let name = if self == Self::Postgres { postgres } else { mysql };
        sizes.map_or_else(|| name.to_owned(), |sizes| format!("{name}({sizes})"))
    }

    /// The type that a `stored` column needs for `declared` values, besides those that it has; `None` if there is none.
    #[must_use]
    pub fn widened(self, stored: &ColumnType, declared: &ColumnType) -> Option<ColumnType> {
        let is_mysql = self == Self::Mysql;
        let wider = match (stored, declared) {
            _ if stored == declared => stored.clone(),
            (Array(item), Array(declared)) => Array(Box::new(self.widened(item, declared)?)),
            (_, Array(_) | Bytes) => return None,
            (Text, _)
            | (Other | AnyNumber | Uuid, Text)
            | (Other, Uuid)
            | (AnyNumber, Integer(_) | Decimal(..) | Float | Double)
            | (Float, Integer(..=5))
            | (Timestamp(..), Date) => stored.clone(),
            // A job knows such numbers as STRING.
            (Decimal(whole, scale), Text) if whole + scale > DECLARED_DIGITS_MAX || *whole < 0 || *scale < 0 => stored.clone(),
            // MySQL's TIME may exceed a day, and its BOOLEAN is a number.
            (Time(_), Text) | (Integer(_) | Decimal(1.., _), Boolean) if is_mysql => stored.clone(),
            (Boolean, Integer(_)) if is_mysql => declared.clone(),
            (Integer(..=5), Float) | (Date, Timestamp(_, false)) => declared.clone(),
            (Integer(digits), Integer(declared)) => Integer(*digits.max(declared)),
            (Decimal(whole, scale), Integer(digits)) | (Integer(digits), Decimal(whole, scale)) => {
                Decimal(*whole.max(digits), *scale.max(&0))
            }
            (Decimal(whole, scale), Decimal(other_whole, other_scale)) => {
                Decimal(*whole.max(other_whole), *scale.max(other_scale))
            }
            (Float | Double | Integer(..=10), Float | Double | Integer(..=10)) => Double,
            (Time(digits), Time(declared)) => Time(*digits.max(declared)),
            (Timestamp(digits, is_instant), Timestamp(declared, _)) => Timestamp(*digits.max(declared), *is_instant),
            _ => return None,
        };

        let is_too_long = is_mysql && matches!(wider, Decimal(whole, scale) if whole + scale > MYSQL_DIGITS_MAX);
        (!is_too_long).then_some(wider)
    }
}
