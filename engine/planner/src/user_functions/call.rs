//! A user function as it stands in a typed plan, and its evaluation.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, new_empty_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Fields, SchemaRef};
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TypeSignature, Volatility,
};
use datafusion::physical_plan::PhysicalExpr;

use super::rust::RustFunction;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::functions::{VALUE_BYTES_MAX, longest_value};
use crate::tree::Walk;

/// What computes a function's values.
#[derive(Debug)]
pub(crate) enum Implementation {
    /// A body that is not inlined, compiled over the arguments.
    Sql { body: Arc<dyn PhysicalExpr>, is_partial: bool },
    /// Code that the planner cannot look into. Equal identities give equal values.
    External { code: External, identity: String },
}

#[derive(Debug)]
pub(crate) enum External {
    Wasm(tiderace_wasm::Function),
    /// With the columns of a table function.
    Rust(RustFunction, Fields),
}

#[derive(Debug)]
pub(crate) struct UserCall {
    /// In backquotes, so that no pass takes it for one of the functions that it knows by name.
    name: String,
    parameters: SchemaRef,
    result: FieldRef,
    signature: Signature,
    pub implementation: Implementation,
}

/// A signature that leaves the checking of arguments to the function.
pub(crate) fn any_arguments(is_volatile: bool) -> Signature {
    let volatility = if is_volatile { Volatility::Volatile } else { Volatility::Immutable };
    Signature::one_of(vec![TypeSignature::Nullary, TypeSignature::VariadicAny], volatility)
}

/// Refuses, by name, a user function whose result for a retraction could differ from that for its row.
pub(crate) fn check_immutable(expr: &Expr) -> Result<(), Diagnostic> {
    let mut found = None;
    let _always_walks = expr.exists(|part| {
        if let Expr::ScalarFunction(call) = part {
            found = UserCall::of(&call.func).filter(|_| part.is_volatile_node()).map(|call| call.name.clone());
        }
        Ok(found.is_some())
    });

    let Some(name) = found else { return Ok(()) };
    let message = format!("cannot apply function {name} to rows that may be retracted: it is not IMMUTABLE");
    Err(Diagnostic::new(Code::NonDeterministic, message).hint(
        "declare it IMMUTABLE if its result depends only on its arguments, or call it before the step that updates the rows",
    ))
}

impl UserCall {
    pub(crate) fn new(
        name: &str,
        parameters: SchemaRef,
        result: FieldRef,
        is_volatile: bool,
        implementation: Implementation,
    ) -> Self {
        Self { name: format!("`{name}`"), parameters, result, signature: any_arguments(is_volatile), implementation }
    }

    pub(crate) fn of(function: &ScalarUDF) -> Option<&Self> {
        function.inner().downcast_ref()
    }

    /// Whether `function` is a user's, and may fail for ordinary arguments.
    pub(crate) fn is_partial(function: &ScalarUDF) -> bool {
        Self::of(function).is_some_and(|call| !matches!(call.implementation, Implementation::Sql { is_partial: false, .. }))
    }

    fn call_external(&self, code: &External, batch: &RecordBatch) -> Result<ArrayRef> {
        let failed =
            |why: String| external(Diagnostic::new(Code::FunctionFailed, format!("function {} failed: {why}", self.name)));
        let values = match code {
            External::Wasm(function) => function.call(batch).map_err(|error| failed(error.to_string()))?,
            External::Rust(function, columns) => function.call(batch, self.result.data_type(), columns).map_err(failed)?,
        };
        let is_large = values.get_buffer_memory_size() as u64 > VALUE_BYTES_MAX;
        if is_large && longest_value(&ColumnarValue::Array(values.clone()))? > VALUE_BYTES_MAX {
            return Err(failed(format!("it returned more than {} MiB for one row", VALUE_BYTES_MAX >> 20)));
        }

        Ok(values)
    }
}

impl PartialEq for UserCall {
    fn eq(&self, other: &Self) -> bool {
        let has_same_code = match (&self.implementation, &other.implementation) {
            (Implementation::Sql { body: a, .. }, Implementation::Sql { body: b, .. }) => a == b,
            (Implementation::External { identity: a, .. }, Implementation::External { identity: b, .. }) => a == b,
            _ => false,
        };
        has_same_code
            && (&self.name, &self.parameters, &self.result, &self.signature)
                == (&other.name, &other.parameters, &other.result, &other.signature)
    }
}

impl Eq for UserCall {}

impl Hash for UserCall {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ScalarUDFImpl for UserCall {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(self.result.data_type().clone())
    }

    fn return_field_from_args(&self, _args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(self.result.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let rows = call.number_rows;
        if rows == 0 {
            return Ok(ColumnarValue::Array(new_empty_array(self.result.data_type())));
        }

        // The SQL types are right already, but the optimizer may have chosen another layout.
        let column = |(value, field): (&ColumnarValue, &FieldRef)| -> Result<ArrayRef> {
            let array = value.to_array(rows)?;
            Ok(if array.data_type() == field.data_type() { array } else { cast(&array, field.data_type())? })
        };
        let columns = call.args.iter().zip(self.parameters.fields()).map(column).collect::<Result<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let batch = RecordBatch::try_new_with_options(self.parameters.clone(), columns, &options)?;

        Ok(ColumnarValue::Array(match &self.implementation {
            Implementation::Sql { body, .. } => column((&body.evaluate(&batch)?, &self.result))?,
            Implementation::External { code, .. } => self.call_external(code, &batch)?,
        }))
    }
}
