//! Which PostgreSQL type stands for which of ours.

use arrow::array::{Array, ArrayRef};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, IntervalUnit, TimeUnit};
use pgwire::api::Type;
use tiderace_base::types::{JSON, TYPE_METADATA, is_uuid, time_digits, timestamp, timestamp_ltz};
use tiderace_connect::format::columns::is_json;

use crate::error::Result;

pub(crate) struct TypeInfo {
    pub scalar: Type,
    pub array: Type,
    pub sql_name: &'static str,
    /// In bytes; -1 if it varies.
    pub length: i16,
    /// As in `pg_type.typcategory`.
    pub category: &'static str,
}

const fn info(scalar: Type, array: Type, sql_name: &'static str, length: i16, category: &'static str) -> TypeInfo {
    TypeInfo { scalar, array, sql_name, length, category }
}

pub(crate) static TYPES: [TypeInfo; 31] = [
    info(Type::BOOL, Type::BOOL_ARRAY, "boolean", 1, "B"),
    info(Type::INT2, Type::INT2_ARRAY, "smallint", 2, "N"),
    info(Type::INT4, Type::INT4_ARRAY, "integer", 4, "N"),
    info(Type::INT8, Type::INT8_ARRAY, "bigint", 8, "N"),
    info(Type::FLOAT4, Type::FLOAT4_ARRAY, "real", 4, "N"),
    info(Type::FLOAT8, Type::FLOAT8_ARRAY, "double precision", 8, "N"),
    info(Type::NUMERIC, Type::NUMERIC_ARRAY, "numeric", -1, "N"),
    info(Type::TEXT, Type::TEXT_ARRAY, "text", -1, "S"),
    info(Type::BYTEA, Type::BYTEA_ARRAY, "bytea", -1, "U"),
    info(Type::JSON, Type::JSON_ARRAY, "json", -1, "U"),
    info(Type::DATE, Type::DATE_ARRAY, "date", 4, "D"),
    info(Type::TIME, Type::TIME_ARRAY, "time without time zone", 8, "D"),
    info(Type::TIMESTAMP, Type::TIMESTAMP_ARRAY, "timestamp without time zone", 8, "D"),
    info(Type::TIMESTAMPTZ, Type::TIMESTAMPTZ_ARRAY, "timestamp with time zone", 8, "D"),
    info(Type::INTERVAL, Type::INTERVAL_ARRAY, "interval", 16, "T"),
    // Of these, a column of a view can only have `jsonb`.
    info(Type::VARCHAR, Type::VARCHAR_ARRAY, "character varying", -1, "S"),
    info(Type::BPCHAR, Type::BPCHAR_ARRAY, "character", -1, "S"),
    info(Type::NAME, Type::NAME_ARRAY, "name", 64, "S"),
    info(Type::OID, Type::OID_ARRAY, "oid", 4, "N"),
    info(Type::JSONB, Type::JSONB_ARRAY, "jsonb", -1, "U"),
    info(Type::UUID, Type::UUID_ARRAY, "uuid", 16, "U"),
    info(Type::CHAR, Type::CHAR_ARRAY, "\"char\"", 1, "Z"),
    info(Type::XID, Type::XID_ARRAY, "xid", 4, "U"),
    info(Type::INT2_VECTOR, Type::INT2_VECTOR_ARRAY, "int2vector", -1, "A"),
    info(Type::OID_VECTOR, Type::OID_VECTOR_ARRAY, "oidvector", -1, "A"),
    info(Type::REGCLASS, Type::REGCLASS_ARRAY, "regclass", 4, "N"),
    info(Type::REGTYPE, Type::REGTYPE_ARRAY, "regtype", 4, "N"),
    info(Type::REGPROC, Type::REGPROC_ARRAY, "regproc", 4, "N"),
    info(Type::REGPROCEDURE, Type::REGPROCEDURE_ARRAY, "regprocedure", 4, "N"),
    info(Type::REGNAMESPACE, Type::REGNAMESPACE_ARRAY, "regnamespace", 4, "N"),
    info(Type::REGROLE, Type::REGROLE_ARRAY, "regrole", 4, "N"),
];

/// The entry of a type, or of its elements.
pub(crate) fn lookup(pg_type: &Type) -> Option<&'static TypeInfo> {
    TYPES.iter().find(|info| info.scalar == *pg_type || info.array == *pg_type)
}

pub(crate) fn element(pg_type: &Type) -> Option<&'static Type> {
    lookup(pg_type).filter(|info| info.array == *pg_type).map(|info| &info.scalar)
}

pub(crate) fn length(pg_type: &Type) -> i16 {
    lookup(pg_type).filter(|info| info.scalar == *pg_type).map_or(-1, |info| info.length)
}

/// By its name in SQL or in `pg_type`.
pub(crate) fn named(written: &str) -> Option<Type> {
    let written = written.to_lowercase().replace('"', "");
    match written.trim_start_matches("pg_catalog.") {
        "int" => Some(Type::INT4),
        name if name.ends_with("[]") => Some(lookup(&named(name.trim_end_matches("[]"))?)?.array.clone()),
        name => {
            let mut all = TYPES.iter().flat_map(|info| {
                [(info.sql_name, &info.scalar), (info.scalar.name(), &info.scalar), (info.array.name(), &info.array)]
            });
            all.find(|(known, _)| *known == name).map(|(_, pg_type)| pg_type.clone())
        }
    }
}

/// A column of this type. One that its Arrow type doesn't imply is marked with its OID.
pub(crate) fn field(name: &str, pg_type: &Type) -> Field {
    let field = Field::new(name, storage(pg_type), true);
    if of_field(&field) == *pg_type {
        return field;
    }
    field.with_metadata([(TYPE_METADATA.to_owned(), pg_type.oid().to_string())].into())
}

/// The type that [`field`] has marked a column with.
pub(crate) fn marked(field: &Field) -> Option<Type> {
    Type::from_oid(field.metadata().get(TYPE_METADATA)?.parse().ok()?)
}

pub(crate) fn of_field(field: &Field) -> Type {
    let fits = |marked: &Type| match field.data_type() {
        DataType::List(item) => element(marked).is_some_and(|element| storage(element) == *item.data_type()),
        other => storage(marked) == *other,
    };
    match marked(field).filter(fits).unwrap_or_else(|| of_data_type(field.data_type())) {
        Type::TEXT if is_uuid(field) => Type::UUID,
        Type::TEXT if is_json(field) || field.metadata().get(TYPE_METADATA).is_some_and(|name| name == JSON) => Type::JSONB,
        other => other,
    }
}

pub(crate) fn of_data_type(data_type: &DataType) -> Type {
    match data_type {
        DataType::Boolean => Type::BOOL,
        DataType::Int8 | DataType::UInt8 | DataType::Int16 => Type::INT2,
        DataType::UInt16 | DataType::Int32 => Type::INT4,
        DataType::UInt32 | DataType::Int64 => Type::INT8,
        DataType::Float16 | DataType::Float32 => Type::FLOAT4,
        DataType::Float64 => Type::FLOAT8,
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView | DataType::FixedSizeBinary(_) => Type::BYTEA,
        DataType::Date32 | DataType::Date64 => Type::DATE,
        DataType::Time32(_) | DataType::Time64(_) => Type::TIME,
        DataType::Timestamp(_, None) => Type::TIMESTAMP,
        DataType::Timestamp(_, Some(_)) => Type::TIMESTAMPTZ,
        DataType::Interval(_) | DataType::Duration(_) => Type::INTERVAL,
        DataType::Dictionary(_, values) => of_data_type(values),
        // PostgreSQL's arrays of arrays must be rectangular, so ours are JSON.
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) if !item.data_type().is_nested() => {
            lookup(&of_field(item)).map_or(Type::JSON, |info| info.array.clone())
        }
        other if other.is_numeric() => Type::NUMERIC,
        other if other.is_nested() => Type::JSON,
        _ => Type::TEXT,
    }
}

/// The Arrow type that holds every value of a type. For `numeric` that is text.
pub(crate) fn storage(pg_type: &Type) -> DataType {
    match *pg_type {
        Type::BOOL => DataType::Boolean,
        Type::INT2 => DataType::Int16,
        Type::INT4 => DataType::Int32,
        Type::INT8 | Type::OID => DataType::Int64,
        Type::FLOAT4 => DataType::Float32,
        Type::FLOAT8 => DataType::Float64,
        Type::BYTEA => DataType::Binary,
        Type::DATE => DataType::Date32,
        Type::TIME => DataType::Time64(TimeUnit::Microsecond),
        Type::TIMESTAMP => timestamp(),
        Type::TIMESTAMPTZ => timestamp_ltz(),
        Type::INTERVAL => DataType::Interval(IntervalUnit::MonthDayNano),
        _ => element(pg_type).map_or(DataType::Utf8View, |element| DataType::new_list(storage(element), true)),
    }
}

/// A cast that fails where a value doesn't fit.
pub(crate) fn cast(array: &dyn Array, to: &DataType) -> Result<ArrayRef> {
    Ok(cast_with_options(array, to, &CastOptions { safe: false, ..CastOptions::default() })?)
}

/// As in `pg_attribute.atttypmod`.
pub(crate) fn modifier(field: &Field) -> i32 {
    match *field.data_type() {
        DataType::Decimal128(precision, scale @ 0..) => (i32::from(precision) << 16) + i32::from(scale) + 4,
        _ => time_digits(field).filter(|digits| *digits < 6).map_or(-1, i32::from),
    }
}

/// As `format_type` gives it.
pub(crate) fn sql_name(pg_type: &Type, modifier: i32) -> String {
    let name = lookup(pg_type).map_or(pg_type.name(), |info| info.sql_name);
    match *pg_type {
        Type::NUMERIC if modifier >= 4 => format!("{name}({},{})", (modifier - 4) >> 16, (modifier - 4) & 0xffff),
        Type::TIME | Type::TIMESTAMP | Type::TIMESTAMPTZ if modifier >= 0 => name.replacen(' ', &format!("({modifier}) "), 1),
        Type::VARCHAR | Type::BPCHAR if modifier > 4 => format!("{name}({})", modifier - 4),
        _ if element(pg_type).is_some() => format!("{name}[]"),
        _ => name.to_owned(),
    }
}
