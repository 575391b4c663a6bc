//! Functions that wrap a condition that can fail, to control where it is computed.

use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::common::utils::take_function_args;
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};

use crate::tree::Walk;

/// What a wrapper says about its condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Mark {
    /// The optimizer must not move it. Removed after optimization.
    Pinned,
    /// The optimizer must not compute a part of it ahead. Removed after that rule.
    Whole,
    /// Like `Pinned`, for the physical optimizer of a batch query, which leaves volatile conditions in place.
    Volatile,
    /// It is true for a row for which it fails, so it may be computed for any row.
    TrueIfError,
}

impl Mark {
    pub(crate) fn on(self, condition: Expr) -> Expr {
        let volatility = if self == Self::Volatile { Volatility::Volatile } else { Volatility::Immutable };
        ScalarUDF::from(Marked(self, Signature::any(1, volatility))).call(vec![condition])
    }

    /// The mark at the root of `expr`.
    pub(crate) fn of(expr: &Expr) -> Option<Self> {
        let Expr::ScalarFunction(call) = expr else { return None };
        Self::of_function(&call.func)
    }

    pub(crate) fn of_function(function: &ScalarUDF) -> Option<Self> {
        function.inner().downcast_ref::<Marked>().map(|marked| marked.0)
    }

    /// Removes this mark everywhere in `expr`.
    pub(crate) fn remove(self, expr: Expr) -> Result<Transformed<Expr>> {
        expr.transform_up(|part| match part {
            Expr::ScalarFunction(mut call) if Self::of_function(&call.func) == Some(self) => {
                Ok(Transformed::yes(call.args.remove(0)))
            }
            other => Ok(Transformed::no(other)),
        })
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Marked(Mark, Signature);

impl ScalarUDFImpl for Marked {
    fn name(&self) -> &str {
        match self.0 {
            Mark::Pinned | Mark::Volatile => "pinned",
            Mark::Whole => "whole",
            Mark::TrueIfError => "true_if_error",
        }
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    /// Keeps the elimination of common subexpressions from computing a part of the condition outside the mark.
    fn short_circuits(&self) -> bool {
        true
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        take_function_args(self.name(), args.args).map(|[value]| value)
    }
}
