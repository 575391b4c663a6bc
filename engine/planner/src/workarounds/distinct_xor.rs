//! With GROUP BY, DataFusion's `bit_xor` ignores DISTINCT. Its accumulator for a single group doesn't.

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::functions_aggregate::bit_and_or_xor::bit_xor_udaf;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature};

/// Replaces `bit_xor`.
pub(crate) fn bit_xor() -> AggregateUDF {
    Xor(bit_xor_udaf().signature().clone()).into()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Xor(Signature);

impl AggregateUDFImpl for Xor {
    fn name(&self) -> &str {
        "bit_xor"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        bit_xor_udaf().return_type(types)
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        bit_xor_udaf().state_fields(args)
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        bit_xor_udaf().accumulator(args)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_ignores_distinct() {
        let sql = "SELECT bit_xor(DISTINCT x) + bit_xor(x) FROM (VALUES (1, 5), (1, 5)) t(k, x) GROUP BY k";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "0");
    }
}
