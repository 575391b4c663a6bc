//! The columns that Parquet files declare.

use arrow::datatypes::{DataType, Field};

use super::Column;
use super::kind::Kind;
use crate::connect::filesystem::listing::FileInfo;
use crate::connect::filesystem::parquet;
use crate::error::Result;
use crate::types;

/// The columns of a file, and the names of unsupported ones.
pub fn inspect(file: &FileInfo) -> Result<(Vec<Column>, Vec<String>)> {
    let schema = parquet::columns(file)?;
    let mut columns = Vec::new();
    let mut unsupported = Vec::new();
    for field in schema.fields() {
        match kind(field) {
            Some(kind) => columns.push(Column { name: field.name().clone(), kind }),
            None => unsupported.push(field.name().clone()),
        }
    }

    Ok((columns, unsupported))
}

/// The type that holds all values of a field.
pub(super) fn kind(field: &Field) -> Option<Kind> {
    Some(match field.data_type() {
        DataType::Null => Kind::Unknown,
        DataType::Boolean => Kind::Boolean,
        DataType::Int64 => Kind::Integer,
        DataType::Float64 => Kind::Double,
        DataType::Float16 => Kind::Declared("REAL".to_owned()),
        DataType::Decimal32(precision, scale)
        | DataType::Decimal64(precision, scale)
        | DataType::Decimal128(precision, scale)
            if *scale >= 0 =>
        {
            Kind::Declared(format!("DECIMAL({precision}, {scale})"))
        }
        // Such as BigQuery's BIGNUMERIC: keeping the scale would leave almost no digits before the point.
        DataType::Decimal256(precision @ 39.., scale @ 29..) => {
            let whole_digits = (i16::from(*precision) - i16::from(*scale)).clamp(0, 20);
            Kind::Declared(format!("DECIMAL(38, {})", 38 - whole_digits))
        }
        DataType::Decimal256(precision, scale) if *scale >= 0 => {
            Kind::Declared(format!("DECIMAL({}, {scale})", precision.min(&38)))
        }
        DataType::Date32 | DataType::Date64 => Kind::Date,
        DataType::Time32(_) | DataType::Time64(_) => Kind::Time,
        DataType::Timestamp(_, None) => Kind::Timestamp,
        DataType::Timestamp(_, Some(_)) => Kind::Instant,
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => Kind::Text,
        DataType::FixedSizeBinary(_) => Kind::Declared("BYTES".to_owned()),
        DataType::Dictionary(_, value) => return kind(&Field::new(field.name(), value.as_ref().clone(), true)),
        DataType::List(element)
        | DataType::LargeList(element)
        | DataType::FixedSizeList(element, _)
        | DataType::ListView(element)
        | DataType::LargeListView(element) => Kind::List(Box::new(kind(element)?)),
        DataType::Struct(fields) => {
            let fields = fields.iter().map(|field| Some((field.name().clone(), kind(field)?)));
            Kind::Row(fields.collect::<Option<_>>()?)
        }
        DataType::Map(entries, _) => {
            let DataType::Struct(pair) = entries.data_type() else { return None };
            let [key, value] = &pair[..] else { return None };
            Kind::Declared(format!("MAP<{}, {}>", kind(key)?, kind(value)?))
        }
        DataType::Duration(_)
        | DataType::Interval(_)
        | DataType::Union(..)
        | DataType::RunEndEncoded(..)
        | DataType::Decimal32(..)
        | DataType::Decimal64(..)
        | DataType::Decimal128(..)
        | DataType::Decimal256(..) => return None,
        other => Kind::Declared(types::data_type_name(other)),
    })
}
