//! Metadata columns: a request's headers and its arrival time.

use std::sync::Arc;

use arrow::array::{ArrayRef, MapArray, MapBuilder, MapFieldNames, StringViewBuilder, TimestampMicrosecondArray, UInt32Array};
use arrow::compute::{cast, take};
use arrow::datatypes::{DataType, Field, TimeUnit};
use arrow::error::ArrowError;
use axum::http::{HeaderMap, HeaderName};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::types::sql_name;

use crate::record::Headers;

const HEADERS_TYPE: &str = "MAP<STRING, STRING>";
pub(crate) const KEYS: &[(&str, &str)] = &[("headers", HEADERS_TYPE), ("timestamp", "TIMESTAMP_LTZ(6)")];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metadata {
    Headers,
    Timestamp,
}

impl Metadata {
    pub fn plan(key: &str, field: &Field) -> Result<Self> {
        match (key, field.data_type()) {
            ("headers", _) if sql_name(field) == HEADERS_TYPE => Ok(Self::Headers),
            ("timestamp", DataType::Timestamp(TimeUnit::Microsecond, _)) => Ok(Self::Timestamp),
            _ => {
                let message = format!("column `{}` cannot hold metadata '{key}' as {}", field.name(), sql_name(field));
                let hint = KEYS.iter().find(|(known, _)| *known == key).map(|(_, kind)| format!("declare it as {kind}"));
                Err(Diagnostic { hint, ..Diagnostic::new(Code::UnsupportedSchema, message) })
            }
        }
    }

    pub fn column(self, field: &Field, rows: usize, time_us: i64, headers: &Headers) -> Result<ArrayRef, ArrowError> {
        match self {
            Self::Timestamp => {
                Ok(Arc::new(TimestampMicrosecondArray::from_value(time_us, rows).with_data_type(field.data_type().clone())))
            }
            Self::Headers => take(&cast(&as_map(headers)?, field.data_type())?, &UInt32Array::from_value(0, rows), None),
        }
    }
}

/// The chosen headers. The values of a repeated one are joined.
pub(crate) fn joined_headers(sent: &HeaderMap, is_chosen: impl Fn(&HeaderName) -> bool) -> Headers {
    let joined =
        |name| Vec::from_iter(sent.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()))).join(", ");
    sent.keys().filter(|name| is_chosen(name)).map(|name| (name.to_string(), joined(name))).collect()
}

/// A column of one row.
pub(crate) fn as_map(headers: &Headers) -> Result<MapArray, ArrowError> {
    let names = MapFieldNames { entry: "entries".into(), key: "key".into(), value: "value".into() };
    let mut map = MapBuilder::new(Some(names), StringViewBuilder::new(), StringViewBuilder::new());
    for (name, value) in headers {
        map.keys().append_value(name);
        map.values().append_value(value);
    }
    map.append(true).map(|()| map.finish())
}
