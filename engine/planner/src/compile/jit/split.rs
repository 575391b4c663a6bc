//! Splits a step into compiled code, and what the kernels compute before and after it.
//!
//! In `round(length(name) * price + fee, 2)`, `length(name)` is an input of the code, and `round` reads its output.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::physical_expr::expressions::{CaseExpr, CastExpr, Column, TryCastExpr, lit};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::PhysicalExpr;
use tiderace_jit::{Expr, Program};

use super::translate::{NODES_MAX, Physical, Translator, call_of};
use crate::operators::chain::evaluate_all;

/// Deeper expressions stay with the kernels: finding the type of each part takes quadratic time.
const DEPTH_MAX: usize = 128;

pub(super) struct CompiledStep {
    inputs: Vec<Physical>,
    program: Program,
    /// The columns of the step's input, and then the outputs of the program.
    extended: SchemaRef,
    /// The step's expressions, over `extended`.
    results: Vec<Physical>,
}

impl CompiledStep {
    /// `None` if no part of `exprs` can be compiled.
    pub(super) fn new(exprs: &[Physical], schema: &Schema) -> Option<Self> {
        let mut splitter = Splitter { translator: Translator::new(schema), outputs: Vec::new(), nodes: 0 };
        // A volatile part must not be copied, merged with its twin or computed for more rows.
        let is_eligible = |expr: &Physical| is_within_depth(expr, DEPTH_MAX) && !is_volatile(expr);
        let results: Vec<Physical> = exprs
            .iter()
            .map(|expr| if is_eligible(expr) { splitter.split(expr) } else { Some(expr.clone()) })
            .collect::<Option<_>>()?;
        let Splitter { translator, outputs, .. } = splitter;
        if outputs.is_empty() {
            return None;
        }

        let inputs = translator.into_inputs();
        let types: Vec<DataType> = inputs.iter().map(|input| input.data_type(schema).ok()).collect::<Option<_>>()?;
        let program = Program::compile(&types, &outputs).ok()?;
        let computed = outputs.into_iter().map(|(_, data_type)| Arc::new(Field::new("", data_type, true)));
        let extended = Arc::new(Schema::new(schema.fields().iter().cloned().chain(computed).collect::<Vec<_>>()));
        Some(Self { inputs, program, extended, results })
    }

    /// `None` after any failure, so that errors are always those of the step as it was planned.
    pub(super) fn run(&self, rows: &RecordBatch) -> Option<Vec<ArrayRef>> {
        let computed = self.program.run(&evaluate_all(&self.inputs, rows).ok()?, rows.num_rows())?;
        let columns = rows.columns().iter().cloned().chain(computed).collect();
        evaluate_all(&self.results, &RecordBatch::try_new(self.extended.clone(), columns).ok()?).ok()
    }
}

struct Splitter<'s> {
    translator: Translator<'s>,
    outputs: Vec<(Expr, DataType)>,
    /// The size of all outputs.
    nodes: usize,
}

impl Splitter<'_> {
    /// `expr` with outputs of the program in place of its largest compilable parts.
    fn split(&mut self, expr: &Physical) -> Option<Physical> {
        if expr.children().is_empty() {
            return Some(expr.clone());
        }

        let data_type = expr.data_type(self.translator.schema).ok()?;
        if let Some(column) = self.output(data_type, |translator| translator.operation(expr, false)) {
            return Some(column);
        }
        if let Some(case) = expr.downcast_ref::<CaseExpr>() {
            return Some(self.by_branch_number(case).unwrap_or_else(|| expr.clone()));
        }

        // These compute all their arguments for all rows.
        if call_of(expr).is_some() || expr.is::<CastExpr>() || expr.is::<TryCastExpr>() {
            let arguments = expr.children().into_iter().map(|argument| self.split(argument)).collect::<Option<_>>()?;
            return expr.clone().with_new_children(arguments).ok();
        }

        Some(expr.clone())
    }

    /// For a CASE whose values cannot be compiled, such as strings: compiled code picks the branch.
    fn by_branch_number(&mut self, case: &CaseExpr) -> Option<Physical> {
        if case.expr().is_some() {
            return None;
        }

        let number = self.output(DataType::Int32, |translator| {
            let numbered = case.when_then_expr().iter().zip(0..);
            let branches = numbered.map(|((when, _), at)| Some((translator.operand(when, at > 0)?, Expr::Integer(at))));
            Some(Expr::Case(branches.collect::<Option<_>>()?, Box::new(Expr::Integer(-1))))
        })?;

        let branches = case.when_then_expr().iter().zip(0_i32..).map(|((_, then), at)| (lit(at), then.clone())).collect();
        Some(Arc::new(CaseExpr::try_new(Some(number), branches, case.else_expr().cloned()).ok()?))
    }

    /// Adds an output to the program, and returns its column.
    fn output(&mut self, data_type: DataType, translate: impl FnOnce(&mut Translator<'_>) -> Option<Expr>) -> Option<Physical> {
        let room = NODES_MAX - self.nodes;
        // A constant must stay a scalar: some functions accept nothing else.
        let is_wanted = |expr: &Expr| expr.nodes() <= room && expr.nodes() > 1 && expr.reads_input();
        let expr = self.translator.attempt(|translator| translate(translator).filter(is_wanted))?;
        let column = Column::new("", self.translator.schema.fields().len() + self.outputs.len());
        self.nodes += expr.nodes();
        self.outputs.push((expr, data_type));
        Some(Arc::new(column))
    }
}

fn is_within_depth(expr: &Arc<dyn PhysicalExpr>, depth: usize) -> bool {
    depth > 0 && expr.children().into_iter().all(|child| is_within_depth(child, depth - 1))
}
