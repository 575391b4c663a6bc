//! Which column of a source a sink's column passes through, so that `tiderace verify` can ask the source for some keys.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef, SchemaRef};
use datafusion::physical_expr::expressions::{CastExpr, Column};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use tiderace_base::types::{TIME_DIGITS_MAX, with_time_digits};

use super::JobPlan;
use crate::functions::{CheckedCall, TIME_CUT, least_digits};
use crate::operators::PORT_MAIN;
use crate::operators::chain::{FusedChain, Step};
use crate::stream::io::{declared_length, not_null};
use crate::stream::op::StreamOp;
use crate::stream::plan::Edge;

#[doc(hidden)]
impl JobPlan {
    /// The source's column that has the values of a sink's `column`, apart from a wider type and the truncation of times to the
    /// result's precision. If it is set, the sink has one source, whose rows with other values don't affect the rows with one value.
    #[must_use]
    pub fn column_origin(&self, sink: usize, column: usize) -> Option<FieldRef> {
        let [result] = self.result_nodes(sink)?[..] else { return None };
        let mut node = &self.stream[result];
        let mut trace = Trace { at: column, time_digits: TIME_DIGITS_MAX };
        if !keeps_values(node.schema.fields().get(column)?.data_type(), self.stream.nodes[sink].schema.field(column).data_type())
        {
            return None;
        }

        loop {
            if let StreamOp::Source(source) = &node.op {
                let schema = source.spec.source.planned().schema();
                if let Some(chain) = &source.spec.chain {
                    trace.through(chain, &schema)?;
                }
                let field = schema.fields().get(trace.at)?.as_ref().clone();
                let is_cut = trace.time_digits < least_digits(&field);
                return Some(Arc::new(if is_cut { with_time_digits(field, trace.time_digits) } else { field }));
            }

            let [Edge { from, port: PORT_MAIN, .. }] = node.inputs[..] else { return None };
            let input = &self.stream[from];
            match &node.op {
                StreamOp::Chain { chain, .. } => trace.through(chain, &input.schema)?,
                StreamOp::UpsertNormalize { key, .. } if key.contains(&trace.at) => {}
                StreamOp::LastChanges(plan) if plan.key.contains(&trace.at) => {}
                StreamOp::KnownRows { .. } | StreamOp::NetChanges | StreamOp::Untimed => {}
                _ => return None,
            }
            node = input;
        }
    }
}

/// Follows a column upstream.
struct Trace {
    at: usize,
    /// The fewest to which its times are truncated on the way.
    time_digits: u8,
}

impl Trace {
    fn through(&mut self, chain: &FusedChain, input: &SchemaRef) -> Option<()> {
        let steps = chain.steps();
        for (at, step) in steps.iter().enumerate().rev() {
            let before = match steps[..at].last() {
                Some(Step::Filter { schema, .. } | Step::Project { schema, .. }) => schema,
                None => input,
            };
            self.at = match step {
                Step::Filter { keep, .. } => *keep.get(self.at)?,
                Step::Project { exprs, .. } => self.column_of(exprs.get(self.at)?, before)?,
            };
        }

        Some(())
    }

    fn column_of(&mut self, expr: &Arc<dyn PhysicalExpr>, input: &SchemaRef) -> Option<usize> {
        if let Some(column) = expr.downcast_ref::<Column>() {
            return Some(column.index());
        }

        if let Some(cast) = expr.downcast_ref::<CastExpr>() {
            let at = self.column_of(cast.expr(), input)?;
            return keeps_values(&cast.expr().data_type(input).ok()?, cast.cast_type()).then_some(at);
        }

        let call =
            expr.downcast_ref::<CheckedCall>().map(CheckedCall::call).or_else(|| expr.downcast_ref::<ScalarFunctionExpr>())?;
        let [value] = call.args() else { return None };
        if call.name() == TIME_CUT {
            self.time_digits = self.time_digits.min(least_digits(&*call.return_field(input).ok()?));
        } else if !declared_length::only_checks(call.fun()) && !not_null::is_guard(call.fun()) {
            return None;
        }
        self.column_of(value, input)
    }
}

fn keeps_values(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (DataType::Decimal128(digits, scale), DataType::Decimal128(kept_digits, kept_scale)) => {
            digits <= kept_digits && scale == kept_scale
        }
        _ if from.is_signed_integer() && to.is_signed_integer() => from.primitive_width() <= to.primitive_width(),
        _ => from == to || from.is_string() && to.is_string(),
    }
}
