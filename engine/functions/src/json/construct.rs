//! JSON_OBJECT and JSON_ARRAY: build JSON strings from values. The parser rewrites the standard syntax (`KEY 'a' VALUE x`,
//! `ABSENT ON NULL`) into plain calls, and wraps values that are already JSON in a struct with one field, [`EMBEDDED`].

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, StringViewBuilder};
use arrow::datatypes::{DataType, Field};
use datafusion::common::Result;

use crate::call::{Call, Function, error, is_text};
use crate::error::Code;
use crate::format::cells::{Cells, check_type, write_json_string};
use crate::format::scalar::TimestampStandard;
use crate::properties::Properties;

/// The name of the field that wraps a value to be embedded verbatim.
pub const EMBEDDED: &str = "$json";

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "json_object",
        aliases: &[],
        family: "json",
        signature: "json_object(key VALUE value, … [NULL|ABSENT ON NULL])",
        doc: "Builds a JSON object from keys and values; also json_object('key', value, …). NULL values become null, or \
             are omitted with ABSENT ON NULL.",
        properties: Properties::PLAIN,
        types: |types| pairs(types),
        eval: |call| object(call, false),
    },
    Function {
        name: "json_object_absent",
        aliases: &[],
        family: "json",
        signature: "json_object_absent(key, value, …)",
        doc: "The same as json_object(… ABSENT ON NULL).",
        properties: Properties::PLAIN,
        types: |types| pairs(types),
        eval: |call| object(call, true),
    },
    Function {
        name: "json_array",
        aliases: &[],
        family: "json",
        signature: "json_array(value, … [NULL|ABSENT ON NULL])",
        doc: "Builds a JSON array. NULL values are omitted, or become null with NULL ON NULL.",
        properties: Properties::PLAIN,
        types: |types| types.iter().all(is_writable).then(|| (types.iter().map(plain).collect(), DataType::Utf8View)),
        eval: |call| array(call, true),
    },
    Function {
        name: "json_array_null",
        aliases: &[],
        family: "json",
        signature: "json_array_null(value, …)",
        doc: "The same as json_array(… NULL ON NULL).",
        properties: Properties::PLAIN,
        types: |types| types.iter().all(is_writable).then(|| (types.iter().map(plain).collect(), DataType::Utf8View)),
        eval: |call| array(call, false),
    },
    Function {
        name: "json_string",
        aliases: &[],
        family: "json",
        signature: "json_string(value)",
        doc: "A value as JSON, with times in ISO 8601; NULL for NULL.",
        properties: Properties::PLAIN,
        types: |types| matches!(types, [one] if is_writable(one)).then(|| (vec![plain(&types[0])], DataType::Utf8View)),
        eval: string,
    },
];

/// The type that a value is coerced to before it is written.
fn plain(data_type: &DataType) -> DataType {
    if is_text(data_type) { DataType::Utf8View } else { data_type.clone() }
}

/// Whether JSON has a form for values of a type.
fn is_writable(data_type: &DataType) -> bool {
    data_type.is_null() || check_type(&Field::new("value", plain(data_type), true), true).is_ok()
}

fn pairs(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    let is_right =
        types.len().is_multiple_of(2) && types.iter().step_by(2).all(is_text) && types.iter().skip(1).step_by(2).all(is_writable);
    is_right.then(|| (types.iter().map(plain).collect(), DataType::Utf8View))
}

/// A value argument, ready to be written.
enum Value {
    Cells(Cells),
    /// JSON already.
    Embedded(ArrayRef),
}

impl Value {
    fn new(call: &Call<'_>, index: usize) -> Result<Self> {
        let column = call.column(index)?;
        if let DataType::Struct(fields) = column.data_type()
            && let [only] = fields.as_ref()
            && only.name() == EMBEDDED
        {
            let inner = column.as_struct().column(0).clone();
            return Ok(Self::Embedded(arrow::compute::cast(&inner, &DataType::Utf8View)?));
        }

        let field = Field::new(format!("value {}", index + 1), column.data_type().clone(), true);
        let cells = Cells::new(&field, &column).map_err(|e| error(e.code, e.message))?;
        Ok(Self::Cells(cells))
    }

    /// Appends a row's value. Returns false, appending nothing, if it is NULL.
    fn write(&self, row: usize, standard: TimestampStandard, out: &mut String) -> bool {
        match self {
            Self::Cells(cells) if cells.is_null(row) => false,
            Self::Cells(cells) => {
                cells.write_json(row, standard, false, out);
                true
            }
            Self::Embedded(texts) => {
                use arrow::array::Array as _;
                let texts = texts.as_string_view();
                if texts.is_null(row) {
                    return false;
                }
                out.push_str(texts.value(row));
                true
            }
        }
    }
}

fn string(call: &Call<'_>) -> Result<ArrayRef> {
    let value = Value::new(call, 0)?;
    call.map_to_text(&mut |row, out| Ok(value.write(row.index, TimestampStandard::Iso8601, out)))
}

fn object(call: &Call<'_>, leaves_null_out: bool) -> Result<ArrayRef> {
    let values = (1..call.arity()).step_by(2).map(|index| Value::new(call, index)).collect::<Result<Vec<_>>>()?;
    let mut out = StringViewBuilder::with_capacity(call.rows);
    let mut text = String::new();
    for row in 0..call.rows {
        text.clear();
        text.push('{');

        for (at, value) in values.iter().enumerate() {
            let Some(key) = call.text(at * 2)?.get(row) else {
                return Err(error(Code::RowExpression, "json_object: a key cannot be NULL"));
            };

            let start = text.len();
            if start > 1 {
                text.push(',');
            }
            write_json_string(key, &mut text);
            text.push(':');

            if !value.write(row, TimestampStandard::Sql, &mut text) {
                if leaves_null_out {
                    text.truncate(start);
                } else {
                    text.push_str("null");
                }
            }
        }

        text.push('}');
        out.try_append_value(&text)?;
    }

    Ok(Arc::new(out.finish()))
}

fn array(call: &Call<'_>, leaves_null_out: bool) -> Result<ArrayRef> {
    let values = (0..call.arity()).map(|index| Value::new(call, index)).collect::<Result<Vec<_>>>()?;
    let mut out = StringViewBuilder::with_capacity(call.rows);
    let mut text = String::new();
    for row in 0..call.rows {
        text.clear();
        text.push('[');

        for value in &values {
            let start = text.len();
            if start > 1 {
                text.push(',');
            }

            if !value.write(row, TimestampStandard::Sql, &mut text) {
                if leaves_null_out {
                    text.truncate(start);
                } else {
                    text.push_str("null");
                }
            }
        }

        text.push(']');
        out.try_append_value(&text)?;
    }

    Ok(Arc::new(out.finish()))
}
