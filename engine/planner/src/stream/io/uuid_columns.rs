//! Checks the values of a table's UUID columns, and gives them the usual spelling, so that equal UUIDs are equal texts.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{AsArray, StringViewBuilder};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use tiderace_functions::postgres::uuid;

use crate::bind::table::PlannedTable;
use crate::diagnostics::external;
use crate::error::Diagnostic;
use crate::parse::types::{TYPE_METADATA, UUID, is_uuid};

/// The names of the UUID columns that the table's connector delivers.
pub(super) fn stored(table: &PlannedTable) -> HashSet<&str> {
    let columns = table.def.columns.iter().filter(|column| is_uuid(&column.field));
    columns.map(|column| column.field.name().as_str()).collect()
}

/// `text` as a value of the UUID column `table.column`.
pub(super) fn canonical(text: Expr, table: &str, column: &str) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    ScalarUDF::from(Canonical { column: format!("{table}.{column}"), signature }).call(vec![text])
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Canonical {
    column: String,
    signature: Signature,
}

impl Canonical {
    fn in_column(&self, error: Diagnostic) -> Diagnostic {
        Diagnostic { message: format!("column {}: {}", self.column, error.message), ..error }
    }
}

impl ScalarUDFImpl for Canonical {
    fn name(&self) -> &str {
        "canonical_uuid"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8View)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let is_nullable = args.arg_fields.iter().any(|field| field.is_nullable());
        let mark = [(TYPE_METADATA.to_owned(), UUID.to_owned())];
        Ok(Arc::new(Field::new(self.name(), DataType::Utf8View, is_nullable).with_metadata(mark.into())))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let values = cast(&args.args[0].to_array(args.number_rows)?, &DataType::Utf8View)?;
        let mut out = StringViewBuilder::with_capacity(args.number_rows);
        let mut text = String::new();
        for value in values.as_string_view() {
            let Some(value) = value else {
                out.append_null();
                continue;
            };

            text.clear();
            uuid::canonical(value, &mut text).map_err(|error| external(self.in_column(error)))?;
            out.append_value(&text);
        }

        Ok(ColumnarValue::Array(Arc::new(out.finish())))
    }
}
