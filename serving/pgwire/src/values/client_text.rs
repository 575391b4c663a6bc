//! Casts to text, with the output that the value itself would have.

use std::sync::Arc;

use arrow::array::StringViewBuilder;
use arrow::datatypes::DataType;
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use tiderace_base::time::Zone;
use tiderace_views::CLIENT_TEXT;

use super::encode::Encoder;
use super::types;

pub(crate) fn function(zone: Zone) -> Arc<ScalarUDF> {
    Arc::new(ClientText { zone, signature: Signature::any(1, Volatility::Immutable) }.into())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ClientText {
    zone: Zone,
    signature: Signature,
}

impl ScalarUDFImpl for ClientText {
    fn name(&self) -> &str {
        CLIENT_TEXT
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8View)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let values = call.args[0].to_array(call.number_rows)?;
        let encoder = Encoder::new(&values, &types::of_data_type(values.data_type()), false, self.zone);
        let mut encoder = encoder.map_err(|error| DataFusionError::External(Box::new(error.diagnostic)))?;
        let (mut texts, mut text) = (StringViewBuilder::with_capacity(values.len()), Vec::new());
        for row in 0..values.len() {
            if encoder.is_null(row) {
                texts.append_null();
                continue;
            }
            text.clear();
            (encoder.write)(row, &mut text)?;
            texts.append_value(String::from_utf8_lossy(&text));
        }
        Ok(ColumnarValue::Array(Arc::new(texts.finish())))
    }
}
