//! Runs the numeric parts of a chain's steps as machine code. See `docs/design/expressions.md`.
//!
//! The steps themselves stay as planned. Nothing is translated until a step is compiled.

mod casts;
mod split;
#[cfg(test)]
mod tests;
mod translate;

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::Schema;
use datafusion::common::{DataFusionError, Result};
use datafusion::physical_plan::PhysicalExpr;
use tiderace_jit::{Adaptive, Computation};

use self::split::CompiledStep;
use crate::operators::chain::{Evaluator, FusedChain, evaluate_all};
use crate::settings::compilation::Compilation;

/// Lets `chain` and its later clones compile their expressions.
pub(crate) fn enable(chain: &mut FusedChain, compilation: Compilation) {
    let adaptive = match compilation {
        Compilation::Auto => Adaptive::where_faster,
        Compilation::Always => Adaptive::always,
        Compilation::Never => return,
    };

    chain.set_evaluators(|step| {
        let computes = step.expressions().iter().any(|expr| !expr.children().is_empty());
        computes.then(|| Arc::new(StepEvaluator(adaptive(Expressions(step.expressions().to_vec())))) as Arc<dyn Evaluator>)
    });
}

#[derive(Debug)]
struct StepEvaluator(Adaptive<Expressions>);

impl Evaluator for StepEvaluator {
    fn evaluate(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        self.0.evaluate(rows)
    }

    fn compiled_rows(&self) -> u64 {
        self.0.compiled_rows()
    }
}

/// The expressions of one step.
struct Expressions(Vec<Arc<dyn PhysicalExpr>>);

impl Computation for Expressions {
    type Compiled = CompiledStep;
    type Error = DataFusionError;

    fn interpret(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        evaluate_all(&self.0, rows)
    }

    fn compile(&self, schema: &Schema) -> Option<CompiledStep> {
        CompiledStep::new(&self.0, schema)
    }

    fn run(&self, compiled: &CompiledStep, rows: &RecordBatch) -> Option<Vec<ArrayRef>> {
        compiled.run(rows)
    }
}
