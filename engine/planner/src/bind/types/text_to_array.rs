//! The cast of a column's text to an array.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, ListBuilder, StringViewBuilder};
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, cast};

use crate::diagnostics::external;
use crate::parse::expressions::literals::array_values;

/// The elements of `text` as strings. Text without braces is one element, as in plan version 1.
pub(in crate::bind) fn elements(text: Expr, is_try: bool) -> Expr {
    let signature = Signature::exact(vec![DataType::Utf8View], Volatility::Immutable);
    ScalarUDF::new_from_impl(Elements { signature, is_try }).call(vec![cast(text, DataType::Utf8View)])
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Elements {
    signature: Signature,
    is_try: bool,
}

impl ScalarUDFImpl for Elements {
    fn name(&self) -> &'static str {
        if self.is_try { "try_text_to_array" } else { "text_to_array" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(DataType::new_list(DataType::Utf8View, true))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let texts = args.args[0].to_array(args.number_rows)?;
        let mut out = ListBuilder::new(StringViewBuilder::new());
        for text in texts.as_string_view() {
            match text
                .map(|text| if text.trim_start().starts_with('{') { array_values(text) } else { Ok(vec![Some(text.to_owned())]) })
            {
                Some(Ok(values)) => out.append_value(values),
                Some(Err(error)) if !self.is_try => return Err(external(error)),
                None | Some(Err(_)) => out.append_null(),
            }
        }

        Ok(ColumnarValue::Array(Arc::new(out.finish()) as ArrayRef))
    }
}
