//! The function that marks a time join until the optimizer turns it into a node.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::parse::time_join::MARKER;

pub(crate) fn malformed() -> DataFusionError {
    external(invalid(
        "invalid combination of join clauses",
        "combine the conditions of an ASOF join with AND, and use only one of ASOF, TEMPORAL PROBE, FOR SYSTEM_TIME and BROADCAST per join",
    ))
}

/// The function [`MARKER`], if `name` is its name.
pub(crate) fn marker(name: &str) -> Option<Arc<ScalarUDF>> {
    (name == MARKER).then(|| Arc::new(ScalarUDF::from(Marker(Signature::variadic_any(Volatility::Volatile)))))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Marker(Signature);

impl ScalarUDFImpl for Marker {
    fn name(&self) -> &str {
        MARKER
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(malformed())
    }
}

pub(crate) fn invalid(what: impl Into<String>, hint: impl Into<String>) -> Diagnostic {
    Diagnostic::new(Code::InvalidTimeJoin, what).hint(hint)
}
