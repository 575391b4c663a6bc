//! Reading a DECIMAL rounds it to its column's scale. An expected value must keep its digits, or 1.254 would match 1.25.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};
use serde_json::Value;

use super::cells::type_of;
use super::sink_rows::SinkRow;

/// `schema` with strings in place of decimals; `None` if it has no decimals.
pub(super) fn as_strings(schema: &SchemaRef) -> Option<SchemaRef> {
    fn convert(field: &FieldRef) -> FieldRef {
        Arc::new(field.as_ref().clone().with_data_type(match field.data_type() {
            DataType::Decimal128(..) => DataType::Utf8View,
            DataType::List(inner) => DataType::List(convert(inner)),
            DataType::Map(inner, is_sorted) => DataType::Map(convert(inner), *is_sorted),
            DataType::Struct(fields) => DataType::Struct(fields.iter().map(convert).collect()),
            other => other.clone(),
        }))
    }

    let converted = Schema::new(schema.fields().iter().map(convert).collect::<Vec<_>>());
    (converted.fields() != schema.fields()).then(|| Arc::new(converted))
}

/// Restores the cells that were rounded. `written` holds the same rows, read with [`as_strings`].
pub(super) fn restore(rows: &mut [SinkRow], written: &[SinkRow], schema: &Schema) {
    for (row, written) in rows.iter_mut().zip(written) {
        for ((cell, written), field) in row.cells.iter_mut().zip(&written.cells).zip(schema.fields()) {
            if serde_json::from_str(written).is_ok_and(|value| is_rounded(&value, field.data_type())) {
                cell.clone_from(written);
            }
        }
    }
}

fn is_rounded(value: &Value, kind: &DataType) -> bool {
    match (value, kind) {
        (Value::String(text), DataType::Decimal128(_, scale)) => {
            let (digits, exponent) = text.trim().split_once(['e', 'E']).unwrap_or((text.trim(), "0"));
            let point = digits.find('.').unwrap_or(digits.len()) as i64;
            let last = digits.replace('.', "").rfind(|digit| ('1'..='9').contains(&digit));
            last.is_some_and(|last| (last as i64 + 1 - point).saturating_sub(exponent.parse().unwrap_or(0)) > i64::from(*scale))
        }
        (Value::Array(items), DataType::List(inner)) => items.iter().any(|item| is_rounded(item, inner.data_type())),
        (Value::Object(entries), _) => entries.iter().any(|(key, value)| is_rounded(value, type_of(kind, key))),
        _ => false,
    }
}
